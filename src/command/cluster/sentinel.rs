//! SENTINEL: the subcommands with which clients find a master. The master is a gateway, which `hub::cluster::sentinel`
//! chooses.
//!
//! The command exists on the Sentinel port only. `acl::check` keeps other commands off that port.

use crate::cluster::slot_table::Member;
use crate::command::admin::introspect::help_row;
use crate::command::cluster::is_leased;
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{ALLOW_BUSY, LOADING, NOSCRIPT, STALE};
use crate::command::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::hub::clients::flag;
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::reply::Reply;
use crate::resp::shape::Shape;

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[Spec::container("sentinel", SUBCOMMANDS)
    .group(CommandGroup::Cluster)
    .since("2.8.4")
    .complexity("Depends on the subcommand.")
    .summary("Names a gateway as the master, on the Sentinel port only.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    named_row("get-master-addr-by-name", master_address)
        .summary("Returns the host and the port of the gateway that clients should use.")
        .reply(Shape::ArrayOrNull(&Shape::Bulk))
        .finish(),
    named_row("master", master)
        .summary("Describes the gateway that clients should use.")
        .reply(FIELDS)
        .finish(),
    row("masters", masters)
        .arity(2)
        .summary("Returns a list with the reply of SENTINEL MASTER.")
        .reply(Shape::Array(&FIELDS))
        .finish(),
    named_row("sentinels", sentinels)
        .summary("Lists the Sentinel ports of the other nodes.")
        .reply(Shape::Array(&FIELDS))
        .finish(),
    named_row("replicas", replicas).summary(NO_REPLICAS).reply(Shape::Array(&FIELDS)).finish(),
    named_row("slaves", replicas)
        .summary(NO_REPLICAS)
        .deprecated("5.0.0", "`SENTINEL REPLICAS`")
        .reply(Shape::Array(&FIELDS))
        .finish(),
    help_row("6.2.0", CommandGroup::Cluster, 0),
];

const MASTER_NAME: &[Arg] = &[Arg::string("master-name")];
const FIELDS: Shape = Shape::Map(&Shape::Bulk, &Shape::Bulk);
const NO_REPLICAS: &str = "Returns an empty list, because no replica has all keys.";
const NO_SUCH_MASTER: Error = Error::Fixed("ERR No such master with that name");

const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(NOSCRIPT | LOADING | STALE | ALLOW_BUSY)
        .for_sentinel_port()
        .group(CommandGroup::Cluster)
        .since("2.8.4")
        .complexity("O(N), N the number of nodes.")
}

/// The row of a subcommand whose argument is the name of the master.
const fn named_row(name: &'static str, handler: Handler) -> SpecBuilder {
    row(name, handler).arity(3).args(MASTER_NAME)
}

/// The master, unless the request has another name for it.
///
/// A node without a lease may have an outdated slot table, so it knows no master. Clients then ask the next node, which
/// some would not do after an error.
fn find_master(cx: &Cx<'_>, args: Args<'_>) -> Result<Option<Member>, Error> {
    if !cx.session.client.has(flag::SENTINEL_PORT) {
        return Err(Error::unknown_command(args));
    }
    let is_meant =
        args.get(2).is_none_or(|name| name == cx.hub.config.load().sentinel_master_name.as_bytes());
    let is_current = is_leased(cx) || cx.hub.cluster.router.is_stopped();
    Ok(cx.hub.sentinel.master().filter(|_| is_meant && is_current))
}

/// The other members that have a Sentinel port and are present.
fn other_sentinels(cx: &Cx<'_>) -> Vec<Member> {
    let view = cx.hub.cluster.router.view();
    let others = view.table.members.iter().filter(|member| member.id != view.node_id);
    others.filter(|member| member.is_present() && member.client_address.sentinel_port != 0).cloned().collect()
}

fn master_address(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let Some(master) = find_master(cx, args)? else {
        cx.reply.null_array();
        return Ok(());
    };
    cx.reply.array(2);
    cx.reply.bulk_str(master.client_address.name_or_host());
    cx.reply.bulk_display(master.client_address.gateway_port);
    Ok(())
}

fn master(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let master = find_master(cx, args)?.ok_or(NO_SUCH_MASTER)?;
    write_master(cx, &master);
    Ok(())
}

fn masters(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let master = find_master(cx, args)?;
    cx.reply.array(usize::from(master.is_some()));
    if let Some(master) = master {
        write_master(cx, &master);
    }
    Ok(())
}

fn sentinels(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    find_master(cx, args)?.ok_or(NO_SUCH_MASTER)?;
    let others = other_sentinels(cx);
    cx.reply.array(others.len());
    for member in &others {
        let id = member.id.to_string();
        let fields = [
            ("name", id.as_str()),
            ("ip", member.client_address.name_or_host()),
            ("port", &member.client_address.sentinel_port.to_string()),
            ("runid", &id),
            ("flags", "sentinel"),
        ];
        write_fields(cx.reply, &fields);
    }
    Ok(())
}

fn replicas(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    find_master(cx, args)?.ok_or(NO_SUCH_MASTER)?;
    cx.reply.array(0);
    Ok(())
}

fn write_master(cx: &mut Cx<'_>, master: &Member) {
    let name = cx.hub.config.load().sentinel_master_name.clone();
    let fields = [
        ("name", name.as_str()),
        ("ip", master.client_address.name_or_host()),
        ("port", &master.client_address.gateway_port.to_string()),
        ("runid", &master.id.to_string()),
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &other_sentinels(cx).len().to_string()),
        // The answer of one node is enough, because the cluster has agreed on it.
        ("quorum", "1"),
    ];
    write_fields(cx.reply, &fields);
}

fn write_fields(reply: &mut Reply, fields: &[(&str, &str)]) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk_str(name);
        reply.bulk_str(value);
    }
}
