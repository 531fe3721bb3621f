//! SLOWLOG: records and lists slow commands.

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, LOADING, SKIP_SLOWLOG, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::dispatch::redact::{REDACTED, is_secret};
use crate::reply_parts::write_strings;
use larder_base::num::parse_i64;
use larder_base::text::printable;
use larder_hub::stats::slowlog::{ARG_BYTES_MAX, ARGS_MAX, SlowlogEntry};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Entries that SLOWLOG GET returns without a count.
const COUNT_DEFAULT: usize = 10;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("slowlog", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("2.2.12")
    .summary("Shows the log of slow commands.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("get", get)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(ReportMerge::Log)))
        .arity(-2)
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .complexity("O(N) where N is the number of entries returned.")
        .summary("Returns the latest entries of the slow log.")
        .history(&[("4.0.0", "Added address, port and name of the client.")])
        .args(&[Arg::integer("count").optional()])
        .reply(Schema::Array(&ENTRY))
        .finish(),
    row("len", len)
        .gateway(GatewayRule::AllNodes(NodeMerge::Sum))
        .arity(2)
        .tips(&[
            "request_policy:all_nodes",
            "response_policy:agg_sum",
            "nondeterministic_output",
        ])
        .complexity("O(1).")
        .summary("Returns the number of entries in the slow log.")
        .reply(Schema::Integer)
        .finish(),
    row("reset", reset)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .arity(2)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .complexity("O(N) where N is the number of entries.")
        .summary("Removes all entries from the slow log.")
        .reply(Schema::Ok)
        .finish(),
    help_row("6.2.0", CommandGroup::Server, 0),
];

const ENTRY: Schema = Schema::Tuple(&[
    Schema::Integer,
    Schema::Integer,
    Schema::Integer,
    Schema::Array(&Schema::Bulk),
    Schema::Bulk,
    Schema::Bulk,
]);

/// What the rows of all subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(ADMIN | LOADING | STALE)
        .group(CommandGroup::Server)
        .since("2.2.12")
}

fn get(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = match args.get(2) {
        None => COUNT_DEFAULT,
        Some(_) if args.len() > 3 => return Err(Error::bad_subcommand("slowlog", &args[1])),
        Some(word) => match parse_i64(word) {
            Some(-1) => usize::MAX,
            Some(count) if count >= 0 => count as usize,
            _ => {
                return Err(Error::Fixed(
                    "ERR count should be greater than or equal to -1",
                ));
            }
        },
    };
    let entries = cx.hub.stats.slowlog.newest(count);
    cx.reply.array(entries.len());
    for slow in &entries {
        cx.reply.array(6);
        cx.reply.integer(slow.id as i64);
        cx.reply.integer(slow.at_seconds as i64);
        cx.reply.integer(slow.took_us as i64);
        write_strings(cx.reply, &slow.args);
        cx.reply.bulk_str(&slow.peer);
        cx.reply.bulk_str(&slow.name);
    }
    Ok(())
}

fn len(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.reply.integer(cx.hub.stats.slowlog.entries() as i64);
    Ok(())
}

fn reset(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.hub.stats.slowlog.reset();
    cx.reply.ok();
    Ok(())
}

/// Adds a command to the slow log if it took at least `slowlog-log-slower-than`.
#[inline]
pub(crate) fn record(cx: &mut Cx<'_>, entry: &Command, args: &Args<'_>, took_ns: u64) {
    // A negative time, which turns the log off, becomes one that no command reaches.
    let slower_than_ns = cx
        .worker
        .config()
        .slowlog_log_slower_than
        .cast_unsigned()
        .saturating_mul(1000);
    if took_ns < slower_than_ns || entry.spec.has(SKIP_SLOWLOG) {
        return;
    }
    push(cx, entry, *args, took_ns / 1000);
}

#[cold]
fn push(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, took_us: u64) {
    let spec = command.spec;
    let shown = args.iter().take(ARGS_MAX).enumerate();
    let mut kept: Vec<Vec<u8>> = shown
        .map(|(at, arg)| {
            if is_secret(spec, args, at) {
                REDACTED.into()
            } else {
                truncate_arg(arg)
            }
        })
        .collect();
    if args.len() > ARGS_MAX {
        kept[ARGS_MAX - 1] =
            format!("... ({} more arguments)", args.len() - ARGS_MAX + 1).into_bytes();
    }
    let client = &cx.session.client;
    let slow = SlowlogEntry {
        id: 0,
        at_seconds: cx.now_ms / 1000,
        took_us,
        args: kept,
        summary: summary(command, args),
        peer: client.peer.clone(),
        name: client.labels().name,
    };
    let max = cx.worker.config().slowlog_max_len as usize;
    cx.hub.stats.slowlog.push(slow, max);
}

fn summary(command: &Command, args: Args<'_>) -> String {
    let name = command.full_name.replace('|', " ").to_ascii_uppercase();
    match key_positions::first_routing_arg(command.spec, args).and_then(|at| args.get(at)) {
        Some(key) => format!("{name} {}", printable(key)),
        None => name,
    }
}

fn truncate_arg(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= ARG_BYTES_MAX {
        return arg.to_vec();
    }
    let mut kept = arg[..ARG_BYTES_MAX].to_vec();
    kept.extend_from_slice(format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX).as_bytes());
    kept
}
