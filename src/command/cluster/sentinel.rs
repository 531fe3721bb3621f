//! SENTINEL: the subcommands with which clients find a master, and monitors watch it. The master is
//! a gateway, which `hub::cluster::sentinel` chooses.
//!
//! The command exists on the Sentinel port only. `acl::check` keeps other commands off that port.

use crate::admin::introspect::help_row;
use crate::cluster::{is_leased, my_id};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ALLOW_BUSY, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, SentinelRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::checked_pattern;
use larder_base::glob;
use larder_base::num::parse_i64;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::Member;
use larder_hub::clients::flag;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("sentinel", SUBCOMMANDS)
    .group(CommandGroup::Cluster)
    .since("2.8.4")
    .summary("Names a gateway as the master, on the Sentinel port only.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    named_row("get-master-addr-by-name", master_address)
        .summary("Returns the host and the port of the gateway that clients should use.")
        .reply(Schema::ArrayOrNull(&Schema::Bulk))
        .finish(),
    named_row("master", master)
        .summary("Describes the gateway that clients should use.")
        .reply(FIELDS)
        .finish(),
    row("masters", masters)
        .arity(2)
        .summary("Returns a list with the reply of SENTINEL MASTER.")
        .reply(Schema::Array(&FIELDS))
        .finish(),
    named_row("sentinels", sentinels)
        .summary("Lists the Sentinel ports of the other nodes.")
        .reply(Schema::Array(&FIELDS))
        .finish(),
    named_row("replicas", replicas).summary(NO_REPLICAS).reply(Schema::Array(&FIELDS)).finish(),
    named_row("slaves", replicas)
        .summary(NO_REPLICAS)
        .deprecated("5.0.0", "`SENTINEL REPLICAS`")
        .reply(Schema::Array(&FIELDS))
        .finish(),
    named_row("ckquorum", check_quorum)
        .summary("Checks that the cluster has the quorum to name another master.")
        .reply(Schema::Simple)
        .finish(),
    row("myid", own_id).arity(2).summary("Returns the ID of this node.").reply(Schema::Bulk).finish(),
    row("is-master-down-by-addr", is_master_down)
        .arity(6)
        .args(&[Arg::string("ip"), Arg::integer("port"), Arg::integer("current-epoch"), Arg::string("runid")])
        .summary("Says whether this node cannot confirm the master with this address. It never casts a vote.")
        .reply(Schema::Tuple(&[Schema::Integer, Schema::Bulk, Schema::Integer]))
        .finish(),
    row("info-cache", info_cache)
        .arity(-3)
        .args(&[Arg::string("master-name").multiple()])
        .summary("Returns the name of the master with an empty entry, because no INFO is cached.")
        .reply(Schema::Array(&Schema::Any))
        .finish(),
    row("pending-scripts", pending_scripts)
        .arity(2)
        .summary("Returns an empty list, because a failover runs no scripts.")
        .reply(Schema::Array(&Schema::Any))
        .finish(),
    row("config", config)
        .arity(-4)
        .args(&[Arg::pattern("parameter").token("GET").multiple()])
        .secret_args(|args, at| at > 2 && !args[2].eq_ignore_ascii_case(b"get"))
        .summary("Returns the address that this node announces. SET is not supported.")
        .reply(FIELDS)
        .finish(),
    refused_row("failover", refuse_failover),
    refused_row("monitor", refuse_change),
    refused_row("remove", refuse_change),
    refused_row("reset", refuse_change),
    refused_row("set", refuse_change),
    refused_row("flushconfig", refuse_change),
    refused_row("debug", refuse_change),
    refused_row("simulate-failure", refuse_failover),
    Spec { sentinel: SentinelRule::Discovery, ..help_row("6.2.0", CommandGroup::Cluster, 0) },
];

const MASTER_NAME: &[Arg] = &[Arg::string("master-name")];
const FIELDS: Schema = Schema::Map(&Schema::Bulk, &Schema::Bulk);
const NO_REPLICAS: &str = "Returns an empty list, because no replica has all keys.";
const NO_SUCH_MASTER: Error = Error::Fixed("ERR No such master with that name");
const NOT_CONFIGURABLE: Error = Error::Fixed(
    "ERR this port only names a gateway of its cluster, and has no settings to change; set sentinel-master-name and \
    cluster-node-timeout in the configuration of the nodes",
);

const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .gateway(GatewayRule::Shared)
        .flags(NOSCRIPT | LOADING | STALE | ALLOW_BUSY)
        .sentinel(SentinelRule::Discovery)
        .group(CommandGroup::Cluster)
        .since("2.8.4")
        .complexity("O(N), N the number of nodes.")
}

/// The row of a subcommand whose argument is the name of the master.
const fn named_row(name: &'static str, handler: Handler) -> SpecBuilder {
    row(name, handler).arity(3).args(MASTER_NAME)
}

/// The row of a subcommand that would change a Sentinel. Its arguments may include passwords.
const fn refused_row(name: &'static str, handler: Handler) -> Spec {
    const ANY: &[Arg] = &[Arg::string("argument").optional().multiple()];
    row(name, handler)
        .arity(-2)
        .args(ANY)
        .secret_args(|_, at| at > 1)
        .summary("Not supported. Returns an error that names the alternative.")
        .reply(Schema::Nothing)
        .finish()
}

fn require_port(cx: &Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.session.client.has(flag::SENTINEL_PORT) {
        Ok(())
    } else {
        Err(Error::unknown_command(args))
    }
}

fn is_master_name(cx: &Cx<'_>, name: &[u8]) -> bool {
    name == cx.hub.config.load().sentinel_master_name.as_bytes()
}

/// Whether the master that this node has chosen last is the present one. Without a lease, its slot
/// table may be outdated.
pub(crate) fn knows_master(cx: &Cx<'_>) -> bool {
    is_leased(cx) || cx.hub.cluster.router.is_stopped()
}

/// The master, unless the request has another name for it.
///
/// A node that does not know the master names none. Clients then ask the next node, which some
/// would not do after an error.
fn find_master(cx: &Cx<'_>, args: Args<'_>) -> Result<Option<Member>, Error> {
    require_port(cx, args)?;
    let is_meant = args.get(2).is_none_or(|name| is_master_name(cx, name));
    Ok(cx
        .hub
        .sentinel
        .master()
        .filter(|_| is_meant && knows_master(cx)))
}

/// The other members that have a Sentinel port and are present.
pub(crate) fn other_sentinels(cx: &Cx<'_>) -> Vec<Member> {
    let view = cx.hub.cluster.router.view();
    let others = view
        .table
        .members
        .iter()
        .filter(|member| member.id != view.node_id);
    others
        .filter(|member| member.is_present() && member.client_address.sentinel_port != 0)
        .cloned()
        .collect()
}

/// Writes the reply to ROLE.
pub(crate) fn write_role(cx: &mut Cx<'_>) {
    cx.reply.array(2);
    cx.reply.bulk_str("sentinel");
    cx.reply.array(1);
    cx.reply
        .bulk_str(&cx.hub.config.load().sentinel_master_name);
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

/// The voters of the cluster decide a failover, whether or not they have a Sentinel port.
fn check_quorum(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    if !is_master_name(cx, &args[2]) {
        return Err(NO_SUCH_MASTER);
    }
    let status = cx.hub.cluster.status();
    let is_reachable = |id: &NodeId| *id == status.node_id || status.reachable.contains(id);
    let votes = status
        .voters
        .iter()
        .filter(|id| is_reachable(id) && !status.unable_to_vote.contains(id))
        .count();
    let usable = other_sentinels(cx)
        .iter()
        .filter(|member| is_reachable(&member.id))
        .count()
        + 1;
    if !is_leased(cx) || votes * 2 <= status.voters.len() {
        return Err(Error::Custom(format!(
            "NOQUORUM {usable} usable Sentinels. This node does not reach a majority of its cluster; run larder cluster status"
        )));
    }
    cx.reply.simple(&format!(
        "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
    ));
    Ok(())
}

fn own_id(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    cx.reply
        .bulk_display(my_id(cx.hub, &cx.hub.cluster.router.view()));
    Ok(())
}

fn is_master_down(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    let port = parse_i64(&args[3]).ok_or(Error::NotAnInteger)?;
    parse_i64(&args[4]).ok_or(Error::NotAnInteger)?;
    let is_meant = cx
        .hub
        .sentinel
        .master()
        .is_some_and(|Member { client_address, .. }| {
            client_address.name_or_host().as_bytes() == &args[2]
                && i64::from(client_address.gateway_port) == port
        });
    let is_down = is_meant && !knows_master(cx);
    cx.reply.array(3);
    cx.reply.integer(i64::from(is_down));
    cx.reply.bulk_str("*");
    cx.reply.integer(0);
    Ok(())
}

fn info_cache(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    let Some(name) = args.iter().skip(2).find(|name| is_master_name(cx, name)) else {
        cx.reply.array(0);
        return Ok(());
    };
    cx.reply.array(2);
    cx.reply.bulk(name);
    // One server, with the age of its INFO and no text.
    cx.reply.array(1);
    cx.reply.array(2);
    cx.reply.integer(0);
    cx.reply.null();
    Ok(())
}

fn pending_scripts(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    cx.reply.array(0);
    Ok(())
}

fn config(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    if !args[2].eq_ignore_ascii_case(b"get") {
        return Err(NOT_CONFIGURABLE);
    }
    let patterns: Vec<&[u8]> = args
        .iter()
        .skip(3)
        .map(checked_pattern)
        .collect::<Result<_, _>>()?;
    let view = cx.hub.cluster.router.view();
    let address = view
        .table
        .member(view.node_id)
        .map(|own| own.client_address.clone())
        .unwrap_or_default();
    let has_hostname = if address.hostname.is_empty() {
        "no"
    } else {
        "yes"
    };
    let port = address.sentinel_port.to_string();
    let mut fields = vec![
        ("resolve-hostnames", has_hostname),
        ("announce-hostnames", has_hostname),
        ("announce-ip", address.name_or_host()),
        ("announce-port", port.as_str()),
    ];
    fields.retain(|(name, _)| {
        patterns
            .iter()
            .any(|pattern| glob::matches(pattern, name.as_bytes(), true))
    });
    write_fields(cx.reply, &fields);
    Ok(())
}

fn refuse_failover(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    Err(Error::Fixed(
        "ERR the cluster chooses the master; to make it name another one, restart or drain the master's node",
    ))
}

fn refuse_change(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_port(cx, args)?;
    Err(NOT_CONFIGURABLE)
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
        (
            "down-after-milliseconds",
            &cx.hub.config.load().cluster_node_timeout.to_string(),
        ),
        ("num-slaves", "0"),
        (
            "num-other-sentinels",
            &other_sentinels(cx).len().to_string(),
        ),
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
