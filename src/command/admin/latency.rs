//! LATENCY: samples of slow events, and the latency distribution of each command.
//!
//! Events are recorded where they are measured: commands here, background work in the worker's
//! maintenance loop, and eviction in the memory check before a write.

use std::fmt::Write;

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::registry::{self, Command};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, FAST, Flags, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_hub::stats::histogram::Distribution;
use larder_hub::stats::latency::{LatencyEvent, LatencySample};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("latency", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("2.8.13")
    .summary("Shows latency events and the latency distribution of commands.")
    .finish()];

const FLAGS: Flags = ADMIN | NOSCRIPT | LOADING | STALE;
const TIPS: &[&str] = &[
    "nondeterministic_output",
    "request_policy:all_nodes",
    "response_policy:special",
];
/// Height of LATENCY GRAPH.
const GRAPH_ROWS: u64 = 8;
/// Maximum number of samples that LATENCY GRAPH shows, one per column. Older ones are omitted.
const GRAPH_COLUMNS: usize = 80;

const SUBCOMMANDS: &[Spec] = &[
    row("latest", latest)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(
            ReportMerge::LatestSpikes,
        )))
        .arity(2)
        .complexity("O(N) where N is the number of events.")
        .summary("Returns the latest and the longest sample of every event.")
        .reply(Schema::Array(&Schema::Tuple(&[
            Schema::Bulk,
            Schema::Integer,
            Schema::Integer,
            Schema::Integer,
        ])))
        .finish(),
    row("history", history)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(
            ReportMerge::SpikeHistory,
        )))
        .arity(3)
        .complexity("O(N) where N is the number of samples.")
        .summary(
            "Returns the samples of an event, oldest first: Unix time in seconds, latency in \
             milliseconds.",
        )
        .args(&[Arg::string("event")])
        .reply(Schema::Array(&Schema::Tuple(&[
            Schema::Integer,
            Schema::Integer,
        ])))
        .finish(),
    row("reset", reset)
        .gateway(GatewayRule::AllNodes(NodeMerge::Sum))
        .arity(-2)
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .complexity("O(1).")
        .summary(
            "Removes the samples of the given events, or of all, and returns the number of events.",
        )
        .args(&[Arg::string("event").optional().multiple()])
        .reply(Schema::Integer)
        .finish(),
    row("doctor", doctor)
        .gateway(GatewayRule::OneNode)
        .arity(2)
        .complexity("O(N) where N is the number of samples.")
        .summary("Returns a report about the events, with advice.")
        .reply(Schema::Verbatim)
        .finish(),
    row("graph", graph)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .complexity("O(N) where N is the number of samples.")
        .summary("Draws the samples of an event as a graph.")
        .args(&[Arg::string("event")])
        .reply(Schema::Verbatim)
        .finish(),
    row("histogram", histogram)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(
            ReportMerge::Histograms,
        )))
        .arity(-2)
        .since("7.0.0")
        .complexity("O(N) where N is the number of commands.")
        .summary("Returns the cumulative latency distribution of the given commands, or of all.")
        .args(&[Arg::string("command").optional().multiple()])
        .reply(Schema::Map(
            &Schema::Bulk,
            &Schema::Map(&Schema::Bulk, &Schema::Any),
        ))
        .finish(),
    help_row("2.8.13", CommandGroup::Server, 0),
];

/// What the rows of most subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(FLAGS)
        .tips(TIPS)
        .group(CommandGroup::Server)
        .since("2.8.13")
}

/// Adds a command to the latency monitor if it took at least `latency-monitor-threshold`.
#[cold]
pub(crate) fn record(cx: &mut Cx<'_>, entry: &Command, took_ns: u64) {
    let threshold_ms = cx.worker.config().latency_monitor_threshold;
    let event = if entry.spec.has(FAST) {
        "fast-command"
    } else {
        "command"
    };
    let monitor = &cx.hub.stats.latency;
    monitor.record(event, threshold_ms, took_ns, cx.unix_time());
}

fn latest(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let events = cx.hub.stats.latency.events();
    cx.reply.array(events.len());
    for event in &events {
        let last = newest(event);
        cx.reply.array(4);
        cx.reply.bulk_str(event.name);
        cx.reply.integer(last.at_seconds as i64);
        cx.reply.integer(last.took_ms as i64);
        cx.reply.integer(event.longest_ms as i64);
    }
    Ok(())
}

fn newest(event: &LatencyEvent) -> LatencySample {
    event.samples.back().copied().unwrap_or(LatencySample {
        at_seconds: 0,
        took_ms: 0,
    })
}

fn history(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let samples = cx
        .hub
        .stats
        .latency
        .event(&args[2])
        .map(|event| event.samples)
        .unwrap_or_default();
    cx.reply.array(samples.len());
    for sample in &samples {
        cx.reply.array(2);
        cx.reply.integer(sample.at_seconds as i64);
        cx.reply.integer(sample.took_ms as i64);
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let names = args.from_index(2);
    let forgotten = cx.hub.stats.latency.reset(|event| {
        args.len() == 2
            || names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(event.as_bytes()))
    });
    cx.reply.integer(forgotten as i64);
    Ok(())
}

fn doctor(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let threshold_ms = cx.worker.config().latency_monitor_threshold;
    let events = cx.hub.stats.latency.events();
    let mut text = String::new();
    if threshold_ms == 0 {
        text.push_str(
            "The latency monitor is disabled. CONFIG SET latency-monitor-threshold 10 enables it for \
             events of 10 ms and more.\n",
        );
    } else if events.is_empty() {
        let _ = writeln!(
            text,
            "No event took {threshold_ms} ms or more since the last reset."
        );
    }

    for event in &events {
        let count = event.samples.len() as u64;
        let mean_ms = event
            .samples
            .iter()
            .map(|sample| sample.took_ms)
            .sum::<u64>()
            / count.max(1);
        let ago_s = (cx.now_ms / 1000).saturating_sub(newest(event).at_seconds);
        let _ = writeln!(
            text,
            "{}: {count} samples, last {ago_s} s ago, average {mean_ms} ms, maximum {} ms. {}",
            event.name,
            event.longest_ms,
            advice(event.name)
        );
    }

    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn advice(event: &str) -> &'static str {
    match event {
        "command" => {
            "SLOWLOG GET lists the slow commands. Use SCAN instead of KEYS, and smaller batches."
        }
        "fast-command" => {
            "These commands do little work. Either the machine lacks CPU time, or a slow command locks their \
             shard: see SLOWLOG GET."
        }
        "expire-cycle" => "Many keys expired at the same time. Spread their expiration times.",
        "eviction-cycle" => {
            "Memory is full and writes are large. Raise maxmemory or write smaller values."
        }
        _ => "",
    }
}

/// Draws a column for each sample, oldest first. Its height is proportional to the latency.
fn graph(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let Some(event) = cx.hub.stats.latency.event(&args[2]) else {
        let name = String::from_utf8_lossy(&args[2]);
        return Err(Error::err(format_args!(
            "No samples available for event '{name}'"
        )));
    };

    let left_out = event.samples.len().saturating_sub(GRAPH_COLUMNS);
    let shown: Vec<LatencySample> = event.samples.iter().skip(left_out).copied().collect();
    let highest_ms = shown
        .iter()
        .map(|sample| sample.took_ms)
        .max()
        .unwrap_or(0)
        .max(1);
    let lowest_ms = shown.iter().map(|sample| sample.took_ms).min().unwrap_or(0);

    let mut text = format!(
        "{} - high {highest_ms} ms, low {lowest_ms} ms\n\n",
        event.name
    );
    for row in (1..=GRAPH_ROWS).rev() {
        let height = |sample: &LatencySample| (sample.took_ms * GRAPH_ROWS).div_ceil(highest_ms);
        let line: String = shown
            .iter()
            .map(|sample| if height(sample) >= row { '#' } else { ' ' })
            .collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }

    let ago_s = |at: Option<&LatencySample>| {
        at.map_or(0, |sample| {
            (cx.now_ms / 1000).saturating_sub(sample.at_seconds)
        })
    };
    let first_s = ago_s(shown.first());
    let last_s = ago_s(shown.last());
    let _ = writeln!(
        text,
        "{} samples, from {first_s} s ago to {last_s} s ago",
        shown.len()
    );

    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn histogram(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let recent = cx.hub.stats.commands_since_reset();

    let mut selected: Vec<&Command> = Vec::new();
    if args.len() == 2 {
        selected.extend(registry::table().all());
    }
    for name in args.from_index(2).iter() {
        let Some(entry) = registry::table().find_full(name) else {
            continue;
        };
        selected.push(entry);
        selected.extend(registry::table().subcommands(entry));
    }

    let mark = cx.reply.deferred_array();
    let mut shown = 0;
    for entry in selected {
        let Some(row) = recent.get(entry.id).filter(|row| !row.latency.is_empty()) else {
            continue;
        };
        cx.reply.bulk_str(&entry.full_name);
        write_distribution(cx, &row.latency);
        shown += 1;
    }
    cx.reply.close_map(mark, shown);
    Ok(())
}

/// Omits bounds at which the count does not rise, as Redis does.
fn write_distribution(cx: &mut Cx<'_>, latency: &Distribution) {
    let mut rows = latency.powers_of_two();
    rows.dedup_by_key(|(_, up_to)| *up_to);
    cx.reply.map(2);
    cx.reply.bulk_str("calls");
    cx.reply.integer(latency.count() as i64);
    cx.reply.bulk_str("histogram_usec");
    cx.reply.map(rows.len());
    for (bound_us, up_to) in rows {
        cx.reply.integer(bound_us as i64);
        cx.reply.integer(up_to as i64);
    }
}
