//! `larder status`: the verdict of an overview, its failed checks and its nodes, as plain text.

use crate::health::{HealthReport, MemberHealth, Output, line};
use crate::table::Table;
use crate::watch::fetch;
use larder_base::text::{count, size};
use larder_client::endpoint::ServerTarget;
use larder_cluster::health::Health;
use larder_hub::overview::model::{Check, Load, NodeRow, Overview};

/// Runs `larder status`. The error is one line for the user.
pub fn status(target: &ServerTarget, json: bool) -> anyhow::Result<Output> {
    let overview = fetch(target)?;
    let report = health(&overview);
    Ok(report.output(if json { report.render(true) } else { summary(&overview) }))
}

/// The verdict of an overview, in the form that `larder cluster status` shares.
pub fn health(overview: &Overview) -> HealthReport {
    let member = |node: &NodeRow| MemberHealth {
        id: node.id.clone(),
        name: node.name.clone(),
        address: node.address.clone(),
        state: node.condition.name().to_owned(),
        down_since_ms: node.down_since_ms,
        shortfall: None,
    };
    HealthReport {
        // The overview has it among its checks.
        loss: None,
        health: Health {
            verdict: overview.health,
            reason: overview.reason.clone(),
            next_step: overview.next_step.clone(),
            survivable_failures: overview.survivable_failures,
        },
        members: overview.nodes.iter().filter(|_| overview.is_cluster).map(member).collect(),
        client_address: None,
    }
}

/// The verdict, the state of a rollout, the failed checks, and the table of the nodes.
pub fn summary(overview: &Overview) -> String {
    let mut text = health(overview).text(overview.at_ms);
    if let Some(rollout) = rollout(overview) {
        text += &line("rollout", &rollout);
    }
    for wait in waits(overview) {
        text += &line("waiting", &wait);
    }
    for check in overview.checks.iter().filter(|check| !check.is_ok) {
        text += &line("check", &finding(check));
    }
    format!("{text}\n{}", node_table(overview).text())
}

/// Whether the next node may stop; `None` for a single server.
pub fn rollout(overview: &Overview) -> Option<String> {
    overview.is_cluster.then(|| match &overview.stop_obstacle {
        // The verdict has said it already.
        Some(obstacle) if *obstacle == overview.reason => "stop no node now".to_owned(),
        Some(obstacle) => format!("stop no node now: {obstacle}"),
        None => "the next node may stop".to_owned(),
    })
}

/// A line for each node that waits for something. Those that are down have a line of their own.
pub fn waits(overview: &Overview) -> impl Iterator<Item = String> {
    let waiting =
        overview.nodes.iter().filter(|node| !node.waits_for.is_empty() && node.down_since_ms.is_none());
    waiting.map(|node| format!("{} waits for {}", node.name, node.waits_for))
}

/// The result of a check, with the next step.
pub fn finding(check: &Check) -> String {
    let Check { subject, finding, next_step, .. } = check;
    if next_step.is_empty() {
        format!("{subject}: {finding}")
    } else {
        format!("{subject}: {finding}; {next_step}")
    }
}

/// The nodes with their state, contents and place.
pub fn node_table(overview: &Overview) -> Table<'_, NodeRow> {
    named_nodes(overview)
        .right("memory", measured(memory))
        .right("keys", measured(|load| count(load.keys)))
        .right("slots", |node| if overview.is_cluster { count(node.slots.into()) } else { String::new() })
        .left("zone", |node| node.zone.clone())
        .left("version", |node| node.version.clone())
        .left("address", |node| node.address.clone())
}

/// The first columns of a table of the nodes: name and state.
pub fn named_nodes(overview: &Overview) -> Table<'_, NodeRow> {
    Table::new(&overview.nodes)
        .left("node", |node| node.name.clone())
        .left("state", |node| node.condition.name().to_owned())
}

/// A cell from the load of a node, which is a dash if the node does not answer.
pub fn measured(cell: impl Fn(&Load) -> String) -> impl Fn(&NodeRow) -> String {
    move |node| node.load.as_ref().map_or_else(|| "-".to_owned(), &cell)
}

/// The used memory with its limit, as in `120 MB of 1 GB`.
pub fn memory(load: &Load) -> String {
    match load.limit_bytes {
        0 => size(load.used_bytes),
        limit => format!("{} of {}", size(load.used_bytes), size(limit)),
    }
}
