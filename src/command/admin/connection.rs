//! Connection commands: AUTH, HELLO, PING, ECHO, QUIT, RESET, SELECT, READONLY, READWRITE and
//! ASKING.
//!
//! READONLY, READWRITE and ASKING fail outside a cluster. ASKING has no effect, as there are no
//! `-ASK` redirections.
//!
//! `command::acl` checks the passwords.

use crate::acl::login::{self, authenticate};
use crate::admin::tracking;
use crate::cluster::gateway::hold_for_this_node;
use crate::core::context::Cx;
use crate::core::session::{Closing, ReplyMode};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ALLOW_BUSY, FAST, Flags, LOADING, NO_AUTH, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, MultiRule, SentinelRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::keyspace;
use crate::dispatch::{redact, restrictions};
use crate::pubsub;
use crate::reply_parts::{write_integer, write_text};
use crate::transaction;
use larder_base::num::parse_i64;
use larder_base::wait::Wait;
use larder_hub::clients::{Client, flag};
use larder_hub::mailboxes::persistence::Restriction;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Proto;
use larder_resp::reply_schema::Schema;
use std::sync::Arc;

/// Longest name of a client or of its library.
const LABEL_MAX_BYTES: usize = 4096;
/// Flags of commands that are allowed in every state of a connection.
const ALWAYS: Flags = NOSCRIPT | LOADING | STALE | FAST | NO_AUTH | ALLOW_BUSY;

const CREDENTIALS: &[Arg] = &[Arg::string("username"), Arg::string("password")];

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    row("auth", auth)
        .arity(-2)
        .flags(ALWAYS)
        .since("1.0.0")
        .secret_args(redact::auth)
        .summary("Authenticates the connection.")
        .history(&[("6.0.0", "Added the username.")])
        .args(&[Arg::string("username").optional().since("6.0.0"), Arg::string("password")])
        .reply(Schema::Ok)
        .finish(),
    row("hello", hello)
        .arity(-1)
        .flags(ALWAYS)
        .since("6.0.0")
        .secret_args(redact::hello)
        .summary("Sets the protocol version and returns information about the server.")
        .history(&[("6.2.0", "The protocol version became optional.")])
        .args(&[Arg::block(
            "arguments",
            &[
                Arg::integer("protover"),
                Arg::block("auth", CREDENTIALS).token("AUTH").optional(),
                Arg::string("clientname").token("SETNAME").optional(),
            ],
        )
        .optional()])
        .reply(Schema::Map(&Schema::Bulk, &Schema::Any))
        .finish(),
    row("ping", ping)
        .arity(-1)
        .flags(FAST)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .since("1.0.0")
        .for_subscribers()
        .sentinel(SentinelRule::Discovery)
        .gateway(GatewayRule::AnyNode)
        .summary("Returns PONG, or the given message, to show that the server is alive.")
        .args(&[Arg::string("message").optional()])
        .reply(Schema::OneOf(&[
            Schema::Exactly("PONG"),
            Schema::Bulk,
            Schema::Tuple(&[Schema::Bulk, Schema::Bulk]),
        ]))
        .finish(),
    row("echo", echo)
        .arity(2)
        .flags(LOADING | STALE | FAST)
        .since("1.0.0")
        .gateway(GatewayRule::AnyNode)
        .summary("Returns the given message.")
        .args(&[Arg::string("message")])
        .reply(Schema::Bulk)
        .finish(),
    row("quit", quit)
        .arity(-1)
        .flags(ALWAYS)
        .since("1.0.0")
        .multi(MultiRule::RunAtOnce)
        .for_subscribers()
        .summary("Closes the connection.")
        .deprecated("7.2.0", "just closing the connection")
        .reply(Schema::Ok)
        .finish(),
    row("reset", reset)
        .arity(1)
        .flags(ALWAYS)
        .since("6.2.0")
        .multi(MultiRule::RunAtOnce)
        .for_subscribers()
        .summary("Resets the connection to its initial state.")
        .reply(Schema::Exactly("RESET"))
        .finish(),
    row("select", select)
        .arity(2)
        .flags(LOADING | STALE | FAST)
        .since("1.0.0")
        .gateway(GatewayRule::Select)
        .summary("Selects the database of the connection.")
        .args(&[Arg::integer("index")])
        .reply(Schema::Ok)
        .finish(),
    cluster_row("readonly", readonly)
        .flags(LOADING | STALE | FAST)
        .summary("Enables reads from replicas, whose values may be outdated.")
        .finish(),
    cluster_row("readwrite", readwrite)
        .flags(LOADING | STALE | FAST)
        .summary("Disables reads from replicas.")
        .finish(),
    cluster_row("asking", ok_in_cluster)
        .flags(FAST)
        .summary(
            "Announces a request after an ASK redirection. It has no effect, and fails outside a cluster.",
        )
        .finish(),
];

/// The row of a command for all clients.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .gateway(GatewayRule::Connection)
        .group(CommandGroup::Connection)
        .complexity("O(1).")
}

/// The row of a command that only the clients of a cluster send.
const fn cluster_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .gateway(GatewayRule::Connection)
        .arity(1)
        .group(CommandGroup::Cluster)
        .categories_exactly(crate::core::spec::category::CONNECTION)
        .since("3.0.0")
        .complexity("O(1).")
        .reply(Schema::Ok)
}

fn auth(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    match args.len() {
        2 if cx.hub.security.users.default_user().has_no_password => {
            return Err(Error::AuthNotConfigured);
        }
        2 => authenticate(cx, b"default", &args[1])?,
        3 => authenticate(cx, &args[1], &args[2])?,
        _ => return Err(Error::Syntax),
    }
    cx.reply.ok();
    Ok(())
}

fn hello(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let protocol = match args.get(1).map(parse_i64) {
        None => None,
        Some(Some(2)) => Some(Proto::Resp2),
        Some(Some(3)) => Some(Proto::Resp3),
        Some(Some(_)) => return Err(Error::NoProto),
        Some(None) => return Err(Error::ProtoNotAnInteger),
    };

    let mut credentials = None;
    let mut name = None;
    let mut at = 2;
    while let Some(option) = args.get(at) {
        let left = args.len() - at - 1;
        if option.eq_ignore_ascii_case(b"auth") && left >= 2 {
            credentials = Some((&args[at + 1], &args[at + 2]));
            at += 3;
        } else if option.eq_ignore_ascii_case(b"setname") && left >= 1 {
            if !is_label(&args[at + 1]) {
                return Err(Error::ClientName);
            }
            name = Some(&args[at + 1]);
            at += 2;
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(Error::err(format_args!(
                "Syntax error in HELLO option '{option}'"
            )));
        }
    }

    if let Some((user, password)) = credentials {
        authenticate(cx, user, password)?;
    }
    if !cx.session.authenticated && !cx.hub.allows_anonymous_discovery(&cx.session.client) {
        return Err(Error::NoAuthHello);
    }

    // The name and the protocol change only after all checks, so a failed HELLO leaves them as they
    // were.
    if let Some(name) = name {
        set_name(&cx.session.client, name);
    }
    if let Some(protocol) = protocol {
        switch_protocol(cx, protocol);
    }
    describe_server(cx);
    Ok(())
}

/// Switches the protocol from the next reply on.
fn switch_protocol(cx: &mut Cx<'_>, protocol: Proto) {
    let number = if protocol == Proto::Resp3 { 3 } else { 2 };
    let client = Arc::clone(&cx.session.client);
    let out = pubsub::push_reply(cx.session, cx.reply);
    client.set_protocol(number, |frame| out.raw_message(frame));
    cx.reply.set_proto(protocol);
}

fn describe_server(cx: &mut Cx<'_>) {
    let is_sentinel = cx.session.client.has(flag::SENTINEL_PORT);
    let mode = if is_sentinel {
        "sentinel"
    } else if cx.shows_cluster() {
        "cluster"
    } else {
        "standalone"
    };
    let is_replica = cx.hub.persistence.status().primary.is_some();
    let zone = &cx.worker.config().cluster_zone;

    let reply = &mut *cx.reply;
    reply.map(6 + usize::from(!is_sentinel) + usize::from(!zone.is_empty()));
    write_text(reply, "server", "redis");
    let version = cx.worker.config().redis_version.to_string();
    write_text(reply, "version", version);
    let protocol = if reply.proto() == Proto::Resp3 { 3 } else { 2 };
    write_integer(reply, "proto", protocol);
    write_integer(reply, "id", cx.session.client.id as i64);
    write_text(reply, "mode", mode);
    if !is_sentinel {
        write_text(reply, "role", if is_replica { "replica" } else { "master" });
    }
    reply.bulk_str("modules");
    reply.array(0);
    if !zone.is_empty() {
        write_text(reply, "availability_zone", zone);
    }
}

/// Whether CLIENT LIST can show a text that a client has sent: it has no spaces and no unprintable
/// characters.
pub(crate) fn is_label(text: &[u8]) -> bool {
    text.len() <= LABEL_MAX_BYTES && text.iter().all(u8::is_ascii_graphic)
}

/// Sets a client's name, which must satisfy [`is_label`].
pub(crate) fn set_name(client: &Client, name: &[u8]) {
    client.update_labels(|labels| labels.name = String::from_utf8_lossy(name).into_owned());
}

fn ping(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let message = args.get(1);
    if args.len() > 2 {
        return Err(Error::wrong_arity("ping"));
    }

    // Load balancers in front of gateways must avoid a node that cannot serve, as they avoid a
    // replica with outdated data in Redis. The client port still answers, because clients of the
    // cluster and liveness probes rely on it.
    if cx.session.via_gateway() && cx.hub.cluster.is_gateway_cut_off() {
        return Err(Error::ClusterDown);
    }
    if cx.session.via_gateway() && cx.worker.is_cluster_member && !cx.worker.has_lease {
        // Many applications send PING on each new connection, and an election must not fail them.
        if !cx.data.keeps_locks {
            hold_for_this_node(cx.hub, cx.session)?;
            return Err(Error::wait(Wait::Outage));
        }
        return Err(Error::ClusterDown);
    }

    // Health checks wait for PONG before they start the services that need the keys.
    if cx.hub.persistence.is_restricted() && !cx.session.is_internal() {
        if cx.hub.persistence.has(Restriction::Loading) {
            return Err(Error::Loading);
        }
        restrictions::check_not_refused(cx.hub)?;
    }

    if cx.session.client.has(flag::PUBSUB) && cx.reply.proto() == Proto::Resp2 {
        cx.reply.array(2);
        cx.reply.bulk_str("pong");
        cx.reply.bulk(message.unwrap_or_default());
        return Ok(());
    }
    match message {
        None => cx.reply.simple("PONG"),
        Some(message) => cx.reply.bulk(message),
    }
    Ok(())
}

fn echo(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    cx.reply.bulk(&args[1]);
    Ok(())
}

fn quit(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.session.closing = Some(Closing::AfterReply);
    cx.reply.ok();
    Ok(())
}

fn reset(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    transaction::discard(cx.hub, cx.session);
    tracking::stop(cx);
    let client = &cx.session.client;
    cx.hub.clients.set_monitor(client, false);
    cx.hub.set_import_source(client, false);
    client.set(flag::NO_TOUCH | flag::NO_EVICT, false);
    client.update_labels(|labels| labels.name.clear());
    cx.session.no_touch = false;
    cx.session.reads_replicas = false;
    pubsub::unsubscribe_all(cx.hub, cx.session);
    // As in Redis, CLIENT REPLY SKIP may suppress this reply.
    if cx.session.reply_mode != ReplyMode::Skip {
        cx.session.reply_mode = ReplyMode::On;
    }
    login::reset(cx.hub, cx.session);
    let db = cx.session.default_database(cx.worker.config());
    cx.session.select(db);
    switch_protocol(cx, Proto::Resp2);
    cx.reply.simple("RESET");
    Ok(())
}

fn select(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let number = keyspace::parse_database_number(&args[1])?;
    if number != 0 && cx.is_cluster_client() {
        return Err(Error::SelectInCluster);
    }
    let index = keyspace::existing_database(cx.worker.config(), cx.session, number)?;
    switch_database(cx, index)
}

/// Selects an existing database, and replies OK.
pub(super) fn switch_database(cx: &mut Cx<'_>, index: usize) -> Result<(), Error> {
    if index != cx.session.db && cx.data.keeps_locks && cx.worker.is_cluster_member {
        return Err(Error::SelectOtherNode);
    }
    cx.session.select(index);
    cx.reply.ok();
    Ok(())
}

fn readonly(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    ok_in_cluster(cx, args)?;
    cx.session.reads_replicas = true;
    Ok(())
}

fn readwrite(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    ok_in_cluster(cx, args)?;
    cx.session.reads_replicas = false;
    Ok(())
}

fn ok_in_cluster(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if !cx.shows_cluster() {
        return Err(Error::ClusterDisabled);
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::is_label;

    #[test]
    fn labels_are_printable_and_without_spaces() {
        assert!(is_label(b"") && is_label(b"worker:1~!"));
        for label in [&b"a b"[..], b"a\n", b"\x7f", "é".as_bytes()] {
            assert!(!is_label(label));
        }
    }
}
