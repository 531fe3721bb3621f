//! `larder status`: the health status of an overview, its failed checks and its nodes, as unstyled
//! text.
//!
//! `larder cluster status` shows the same parts.

use std::collections::BTreeMap;

use crate::health::{HealthReport, line};
use crate::output::Output;
use crate::table::Table;
use crate::watch::fetch;
use larder_base::text::{count, counted, size};
use larder_hub::overview::model::{Check, CompressionEffect, Load, NodeRow, Overview};
use larder_redis_client::endpoint::ServerTarget;

/// Keys that a status names.
const LARGEST_KEYS_MAX: usize = 3;

/// Runs `larder status`. The error is one line for the user.
pub(crate) fn status(target: &ServerTarget, json: bool) -> anyhow::Result<Output> {
    let overview = fetch(target)?;
    let report = HealthReport::of(&overview);
    Ok(report.output(if json {
        format!("{}\n", report.json())
    } else {
        format!("{}\n{}", findings(&overview), node_table(&overview).text())
    }))
}

/// The health status, the effect of compression, whether a node may stop, and the failed checks.
pub(crate) fn findings(overview: &Overview) -> String {
    let mut text = HealthReport::of(overview).text(overview.at_ms);
    if let Some(holding) = holding(overview) {
        text += &line("holds", &holding);
    }
    if let Some(safety) = safety(overview) {
        text += &line("safety", &safety);
    }
    for wait in waits(overview) {
        text += &line("waiting", &wait);
    }
    for check in overview.checks.iter().filter(|check| !check.is_ok) {
        text += &line("check", &finding(check));
        if check.subject == Check::PINNED_KEYS && !overview.largest_keys.is_empty() {
            text += &line("largest", &largest_keys(overview));
        }
    }
    text
}

/// As in `jobs (20 MB, database 1), tags (1 MB, database 0)`.
fn largest_keys(overview: &Overview) -> String {
    let keys = overview.largest_keys.iter().take(LARGEST_KEYS_MAX);
    let texts = keys.map(|it| format!("{} ({}, database {})", it.key, size(it.bytes), it.db));
    Vec::from_iter(texts).join(", ")
}

/// The effect of compression, as in `3.4 GB in 1 GB; compression takes 2.5 % of a core`; `None` if
/// it saves nothing.
fn holding(overview: &Overview) -> Option<String> {
    let plain = plain_size(&overview.total, overview.compression)?;
    let percent = overview.compression.cores * 100.0;
    Some(format!(
        "{plain} in {}; compression takes {percent:.1} % of a core",
        size(overview.total.used_bytes)
    ))
}

/// The memory that the keys would use without compression; `None` if that saves nothing.
fn plain_size(load: &Load, compression: CompressionEffect) -> Option<String> {
    (compression.saved_bytes > 0)
        .then(|| size(load.used_bytes.saturating_add(compression.saved_bytes)))
}

/// Whether a node may stop; `None` for a single server.
fn safety(overview: &Overview) -> Option<String> {
    overview.is_cluster.then(|| match &overview.stop_obstacle {
        // The health status has said it already.
        Some(obstacle) if *obstacle == overview.reason => "stop no node now".to_owned(),
        Some(obstacle) => format!("stop no node now: {obstacle}"),
        None => "it is safe to stop one node".to_owned(),
    })
}

/// A line for each node that waits for something. Those that are down have a line of their own.
fn waits(overview: &Overview) -> impl Iterator<Item = String> {
    let waiting = overview
        .nodes
        .iter()
        .filter(|node| !node.waits_for.is_empty() && node.down_since_ms.is_none());
    waiting.map(|node| format!("{} waits for {}", node.name, node.waits_for))
}

/// The result of a check, with the next step.
fn finding(check: &Check) -> String {
    let text = format!("{}: {}", check.subject, check.finding);
    match check.next_step.as_str() {
        "" => text,
        next_step => format!("{text}; {next_step}"),
    }
}

/// The migrations, one text for each pair of nodes, as in `128 slots from cache-1 to cache-4`.
pub(crate) fn migrations(overview: &Overview) -> Vec<String> {
    let mut pairs = BTreeMap::new();
    for run in overview.slots.iter().filter(|run| run.target.is_some()) {
        *pairs.entry((run.owner, run.target)).or_insert(0) +=
            u64::from(run.end.saturating_sub(run.start)) + 1;
    }
    let route = |owner, target| {
        format!(
            "from {} to {}",
            name_of(overview, owner),
            name_of(overview, target)
        )
    };
    let mut texts = Vec::new();
    for ((owner, target), slots) in pairs {
        texts.push(format!(
            "{} {}",
            counted(slots, "slot"),
            route(owner, target)
        ));
    }
    for database in &overview.databases {
        if database.target.is_some() {
            let route = route(database.owner, database.target);
            texts.push(format!("database {} {route}", database.db));
        }
    }
    texts
}

/// The name of the node at a position of [`Overview::nodes`].
pub(crate) fn name_of(overview: &Overview, node: Option<usize>) -> &str {
    node.and_then(|node| overview.nodes.get(node))
        .map_or("no owner", |node| &node.name)
}

/// The nodes with their state, contents and place.
pub(crate) fn node_table(overview: &Overview) -> Table<'_, NodeRow> {
    named_nodes(&overview.nodes)
        .right("memory", measured(memory))
        .right("holds", |node| {
            node.load
                .and_then(|load| plain_size(&load, node.compression))
                .unwrap_or_default()
        })
        .right("keys", measured(|load| count(load.keys)))
        .right("slots", |node| {
            if overview.is_cluster {
                count(node.slots.into())
            } else {
                String::new()
            }
        })
        .left("zone", |node| node.zone.clone())
        .left("version", |node| node.version.clone())
        .left("address", |node| node.address.clone())
}

/// The first columns of a table of the nodes: name and state.
pub(crate) fn named_nodes(nodes: &[NodeRow]) -> Table<'_, NodeRow> {
    Table::new(nodes)
        .left("node", |node| node.name.clone())
        .left("state", |node| node.condition.name().to_owned())
}

/// A cell from the load of a node, which is a dash if the node does not answer.
fn measured(cell: impl Fn(&Load) -> String) -> impl Fn(&NodeRow) -> String {
    move |node| node.load.as_ref().map_or_else(|| "-".to_owned(), &cell)
}

/// The used memory with its limit, as in `120 MB of 1 GB`.
fn memory(load: &Load) -> String {
    match load.limit_bytes {
        0 => size(load.used_bytes),
        limit => format!("{} of {}", size(load.used_bytes), size(limit)),
    }
}
