//! Server commands: TIME, WAIT, WAITAOF, MODULE and LOLWUT.
//!
//! There is no append-only file, and there are no modules. The replies say so in the format that
//! clients expect.

use std::time::Duration;

use crate::admin::introspect::help_row;
use crate::cluster::fewest_replicas;
use crate::core::context::Cx;
use crate::core::session::Origin;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, FAST, LOADING, NOSCRIPT, READONLY, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Spec, category};
use crate::core::wait::Progress;
use crate::dispatch::acks;
use larder_base::num::parse_i64;
use larder_base::version::LARDER_VERSION;
use larder_base::wait::Wait;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("time", time)
        .arity(1)
        .flags(LOADING | STALE | FAST)
        .tips(&["nondeterministic_output"])
        .group(CommandGroup::Server)
        .since("2.6.0")
        .gateway(GatewayRule::AnyNode)
        .complexity("O(1).")
        .summary("Returns the server time: Unix time in seconds, and the microseconds.")
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::Bulk]))
        .finish(),
    Spec::new("wait", wait)
        .arity(3)
        .categories_exactly(category::CONNECTION | category::BLOCKING)
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .group(CommandGroup::Generic)
        .since("3.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::FewestReplicas))
        .complexity("O(1).")
        .summary("Waits until a number of replicas have all writes of the client, and returns how many do.")
        .args(&[Arg::integer("numreplicas"), Arg::integer("timeout")])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("waitaof", waitaof)
        .arity(4)
        .categories_exactly(category::CONNECTION | category::BLOCKING)
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .group(CommandGroup::Generic)
        .since("7.2.0")
        .gateway(GatewayRule::Shared)
        .complexity("O(1).")
        .summary("Returns the numbers of local and replicated append-only files: always 0, at once.")
        .args(&[Arg::integer("numlocal"), Arg::integer("numreplicas"), Arg::integer("timeout")])
        .reply(Schema::Tuple(&[Schema::Integer, Schema::Integer]))
        .finish(),
    Spec::container(
        "module",
        &[
            Spec::new("list", no_modules)
                .arity(2)
                .flags(ADMIN | NOSCRIPT)
                .tips(&["nondeterministic_output_order"])
                .group(CommandGroup::Server)
                .since("4.0.0")
                .gateway(GatewayRule::AnyNode)
                .complexity("O(1).")
                .summary("Lists the loaded modules: always none.")
                .reply(Schema::Array(&Schema::Any))
                .finish(),
            help_row("5.0.0", CommandGroup::Server, 0),
        ],
    )
    .group(CommandGroup::Server)
    .since("4.0.0")
    .summary("Lists modules. None can be loaded.")
    .finish(),
    Spec::new("lolwut", lolwut)
        .arity(-1)
        .flags(READONLY | FAST)
        .group(CommandGroup::Server)
        .since("5.0.0")
        .gateway(GatewayRule::Shared)
        .complexity("O(1).")
        .summary("Displays a random larder shelf and the server version.")
        .args(&[Arg::integer("version").token("VERSION").optional()])
        .reply(Schema::Verbatim)
        .finish(),
];

fn time(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    // As in Redis, the time stands still in a script until that is busy, so a script that waits for
    // a later time ends. Its keys still expire by the time of its start.
    let now_us = if cx.session.in_script && !cx.session.is_script_busy {
        cx.now_ms * 1000
    } else {
        cx.worker.clock.wall_us()
    };
    cx.reply.array(2);
    cx.reply.bulk_integer((now_us / 1_000_000) as i64);
    cx.reply.bulk_integer((now_us % 1_000_000) as i64);
    Ok(())
}

/// Replies at once within a transaction or script, and if neither a node nor a Redis replicates
/// this server.
///
/// Otherwise the connection repeats the command until enough replicas have the writes, or the
/// timeout expires.
fn wait(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut wanted = parse_i64(&args[1]).ok_or(Error::NotAnInteger)?;
    let timeout_ms = parse_timeout_ms(&args[2])?;
    let redis_copies = redis_copies(cx);
    if !cx.hub.replication.is_active() {
        return reply_or_retry(cx, redis_copies, wanted, timeout_ms);
    }
    let view = cx.hub.cluster.router.view();
    let in_sync = fewest_replicas(&view).len();
    let session = &mut *cx.session;
    let is_first_attempt = session.retrying_since().is_none();
    let copies = match &mut session.origin {
        // A gateway's client may have written over any link. The in-sync count caps the replicas
        // wanted, so that WAIT cannot block a pooled link forever.
        Origin::Link(link) if !cx.data.keeps_locks => {
            if is_first_attempt {
                link.awaited_writes = None;
                acks::note_all_writes(cx.hub, &mut link.awaited_writes);
            }
            let writes = link.awaited_writes.get_or_insert_default();
            wanted = wanted.min(in_sync as i64);
            writes
                .copies(&cx.hub.replication, &session.client)
                .map(|copies| copies.min(in_sync))
        }
        _ => {
            // Clients compare the reply with `connected_slaves`. Further copies, as during a
            // migration, count only if the client wants them and slots should have that many.
            let copies_max = in_sync.max(wanted.clamp(0, view.table.replicas.into()) as usize);
            let writes = session.replicated_writes.get_or_insert_default();
            writes
                .copies(&cx.hub.replication, &session.client)
                .map(|copies| copies.min(copies_max))
        }
    };
    // A Redis takes over no slots in a failover, so it must not stand in for a node.
    let copies =
        copies.map(|copies| copies + redis_copies.filter(|_| copies >= in_sync).unwrap_or(0));
    reply_or_retry(cx, copies, wanted, timeout_ms)
}

/// 1 if a Redis that replicates this server has all writes before WAIT, else 0. `None` if the
/// client sees no such replica.
fn redis_copies(cx: &mut Cx<'_>) -> Option<usize> {
    let feed = &cx.hub.persistence.replica_feed;
    if !feed.is_open() || cx.session.via_gateway() {
        return None;
    }
    let ticket = match cx.session.progress() {
        Some(&Progress::RedisReplica { ticket }) => ticket,
        _ => feed.new_ticket(),
    };
    cx.session.waiting_mut().progress = Some(Progress::RedisReplica { ticket });
    Some(feed.is_confirmed(ticket).into())
}

/// Ends an attempt of WAIT. `copies` is `None` if waiting does not help.
fn reply_or_retry(
    cx: &mut Cx<'_>,
    copies: Option<usize>,
    wanted: i64,
    timeout_ms: u64,
) -> Result<(), Error> {
    let waited = cx.session.note_retry(cx.hub.run_time());
    let has_expired = timeout_ms != 0 && waited >= Duration::from_millis(timeout_ms);
    let is_waiting = copies.is_some_and(|copies| (copies as i64) < wanted);
    if is_waiting && !has_expired && !cx.data.keeps_locks {
        return Err(Error::wait(Wait::Replicas));
    }
    // The next command of a transaction or script must not find this ticket.
    cx.session.take_progress();
    // After a failover, the writes may be lost, and waiting does not help.
    cx.reply.integer(copies.unwrap_or(0) as i64);
    Ok(())
}

/// Parses a timeout in ms; 0 for none.
fn parse_timeout_ms(text: &[u8]) -> Result<u64, Error> {
    let timeout_ms = parse_i64(text).ok_or(Error::TimeoutNotAnInteger)?;
    u64::try_from(timeout_ms).map_err(|_| Error::TimeoutNegative)
}

fn waitaof(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let local = parse_i64(&args[1]).ok_or(Error::NotAnInteger)?;
    if !(0..=1).contains(&local) {
        return Err(Error::Fixed(
            "ERR value is out of range, value must between 0 and 1",
        ));
    }
    parse_i64(&args[2])
        .filter(|&replicas| replicas >= 0)
        .ok_or(Error::MustBePositive)?;
    parse_timeout_ms(&args[3])?;
    if local > 0 {
        return Err(Error::Fixed(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    cx.reply.array(2);
    cx.reply.integer(0);
    cx.reply.integer(0);
    Ok(())
}

fn no_modules(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.reply.array(0);
    Ok(())
}

fn lolwut(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 1 {
        let is_version = args.len() == 3 && args[1].eq_ignore_ascii_case(b"version");
        if !is_version {
            return Err(Error::Syntax);
        }
        parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    }
    const GOODS: [&str; 6] = ["(_)", "[=]", "{~}", "|#|", "<o>", "   "];
    let mut text = String::new();
    for _ in 0..3 {
        for _ in 0..12 {
            text.push_str(GOODS[cx.worker.rng.below(GOODS.len() as u64) as usize]);
            text.push(' ');
        }
        text.push('\n');
        text.push_str(&"=".repeat(48));
        text.push('\n');
    }
    text.push_str("\nLarder ver. ");
    text.push_str(LARDER_VERSION);
    text.push('\n');
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}
