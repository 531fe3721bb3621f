//! CONFIG: reads and changes the parameters of [`crate::config::params`] at run time.

use crate::command::admin::introspect::help_row;
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{ADMIN, LOADING, NOSCRIPT, STALE};
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::data::elements::checked_pattern;
use crate::command::dispatch::locks;
use crate::command::dispatch::redact;
use crate::metrics::workers::Totals;
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::shape::Shape;

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[Spec::container("config", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("2.0.0")
    .complexity("Depends on the subcommand.")
    .summary("Shows and changes configuration parameters.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("get", get)
        .arity(-3)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .group(CommandGroup::Server)
        .since("2.0.0")
        .complexity("O(N) where N is the number of parameters times the number of patterns.")
        .summary("Returns the parameters whose names match one of the patterns.")
        .history(&[("7.0.0", "Added support for several patterns.")])
        .args(&[Arg::string("parameter").multiple()])
        .reply(Shape::Map(&Shape::Bulk, &Shape::Bulk))
        .finish(),
    Spec::new("set", set)
        .arity(-4)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .group(CommandGroup::Server)
        .since("2.0.0")
        .secret_args(redact::config_set)
        .complexity("O(N) where N is the number of parameters given.")
        .summary("Sets configuration parameters: all of them, or none if one is invalid.")
        .history(&[("7.0.0", "Added support for several parameters.")])
        .args(&[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()])
        .reply(Shape::Ok)
        .finish(),
    Spec::new("resetstat", resetstat)
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .group(CommandGroup::Server)
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Resets the statistics that INFO shows.")
        .reply(Shape::Ok)
        .finish(),
    Spec::new("rewrite", rewrite)
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .group(CommandGroup::Server)
        .since("2.8.0")
        .complexity("O(1).")
        .summary("Writes the current configuration to the file and keeps its comments.")
        .reply(Shape::Ok)
        .finish(),
    help_row("5.0.0", CommandGroup::Server, 0),
];

fn get(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let patterns: Vec<&[u8]> = args.from_index(2).iter().map(checked_pattern).collect::<Result<_, _>>()?;
    let found = cx.hub.config.get(&patterns);
    cx.reply.map(found.len());
    for (name, value) in &found {
        cx.reply.bulk_str(name);
        cx.reply.bulk_str(value);
    }
    Ok(())
}

fn set(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if !args.len().is_multiple_of(2) {
        return Err(Error::wrong_arity("config|set"));
    }
    let words: Vec<&[u8]> = args.from_index(2).iter().collect();
    let pairs: Vec<(&[u8], &[u8])> = words.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    // A parameter may affect every shard.
    let hub = cx.hub;
    let outcome = locks::with_reservation(cx, || hub.config.set(&pairs));
    outcome.map_err(|error| Error::Custom(error.to_string()))?;
    cx.worker.config.refresh();
    cx.data.event_classes = hub.keyspace_events.enabled_classes();
    cx.reply.ok();
    Ok(())
}

fn resetstat(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let totals = Totals::of(cx.hub.stats.threads());
    cx.hub.stats.baseline.set(totals, cx.data.removal_stats());
    cx.hub.clients.reset_counters();
    cx.hub.stats.errors.reset();
    cx.hub.scripting.cache.reset_stats();
    cx.reply.ok();
    Ok(())
}

fn rewrite(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    // A concurrent CONFIG SET locks shards while it holds the lock that this call needs.
    let hub = cx.hub;
    let outcome = locks::with_reservation(cx, || hub.config.rewrite());
    outcome.map_err(|error| Error::Custom(error.to_string()))?;
    cx.reply.ok();
    Ok(())
}
