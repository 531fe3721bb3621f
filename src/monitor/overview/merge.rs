//! Merges the reports of all nodes into the overview.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::overview::advice::{advise, describe_use};
use crate::overview::history::{self, HOUR, RECENT};
use crate::overview::nodes::{ClusterSources, Layout, member_row, reported_row};
use crate::overview::{checks, gain, waits};
use larder_base::sort::ColdSort;
use larder_cluster_rules::health::Health;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::{Obstacle, Situation};
use larder_cluster_rules::slot_table::SlotTable;
use larder_hub::events;
use larder_hub::overview::keys::{ROWS_MAX, main_prefixes};
use larder_hub::overview::model::{
    CompressionEffect, Condition, Connect, Load, NodeRow, Overview, PrefixRow, Series,
};
use larder_hub::overview::report::Report;

/// Processes that have ended or do not answer, whose last report is kept for its history and
/// events.
const FORMER_REPORTS_MAX: usize = 32;

/// The part of an overview that the collecting node knows without any report.
pub(crate) struct OwnView<'a> {
    pub health: Health,
    pub connect: Connect,
    /// Host and port for clients.
    pub address: String,
    /// `None` for a single server.
    pub table: Option<&'a SlotTable>,
    pub situation: Option<Situation<'a>>,
    pub leader: Option<NodeId>,
    /// The forecast for the stop of any node.
    pub stop_obstacle: Option<Obstacle>,
    /// Unix time.
    pub now_ms: u64,
}

/// The latest report of each process that this node has asked.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// Those of the last round. The first one is that of this node.
    current: Vec<Arc<Report>>,
    /// The oldest first.
    former: Vec<Arc<Report>>,
}

impl Reports {
    /// Takes the reports of a new round: that of this node, and those of the other nodes that have
    /// answered.
    pub(crate) fn update(&mut self, own: Arc<Report>, others: &[Arc<Report>]) {
        self.former.append(&mut self.current);
        self.current.push(own);
        self.current.extend_from_slice(others);
        self.former.retain(|former| {
            self.current
                .iter()
                .all(|report| report.run_id != former.run_id)
        });
        self.former
            .drain(..self.former.len().saturating_sub(FORMER_REPORTS_MAX));
    }

    /// The overview of the last round, with all names.
    pub(crate) fn merge(&self, view: OwnView<'_>) -> Overview {
        let Self { current, former } = self;
        let sum_series = |resolution, series_of: fn(&Arc<Report>) -> &Series| {
            let current: Vec<&Series> = current.iter().map(series_of).collect();
            let former: Vec<&Series> = former.iter().map(series_of).collect();
            history::sum(resolution, &current, &former)
        };

        let nodes = node_rows(&view, current, former);
        let layout = view.table.map(|table| Layout::new(table, &nodes));
        let prefixes = merge_prefixes(current);
        // A sum of all limits would suggest that another node gains as much as a higher limit.
        let filled = current
            .iter()
            .filter(|report| !report.usage.filling_databases.is_empty())
            .min_by_key(|report| (report.load.limit_bytes, &report.name));
        let health = worst_health(&view.health, current);

        let mut overview = Overview {
            at_ms: view.now_ms,
            source: current
                .first()
                .map(|own| own.name.clone())
                .unwrap_or_default(),
            is_cluster: view.table.is_some(),
            health: health.status,
            reason: health.reason.clone(),
            next_step: health.next_step.clone(),
            survivable_failures: view.health.survivable_failures,
            stop_obstacle: None,
            connect: view.connect,
            has_names: true,
            total: total_load(current),
            compression: total_compression(current),
            saved_loads: current
                .iter()
                .map(|report| report.saved_loads)
                .fold(0, u64::saturating_add),
            recent: sum_series(RECENT, |report| &report.recent),
            hour: sum_series(HOUR, |report| &report.hour),
            events: events::merge(
                current
                    .iter()
                    .chain(former)
                    .flat_map(|report| &report.events),
            ),
            slots: layout.as_ref().map(Layout::slot_runs).unwrap_or_default(),
            spread_database: view.table.map_or(0, |table| table.spread.number()),
            databases: layout.as_ref().map(Layout::databases).unwrap_or_default(),
            nodes,
            hot_keys: greatest(
                current,
                |report| &report.usage.hot_keys,
                |key| key.per_second,
            ),
            largest_keys: greatest(
                current,
                |report| &report.usage.largest_keys,
                |key| key.bytes,
            ),
            slow_commands: greatest(
                current,
                |report| &report.slow_commands,
                |command| command.at_ms,
            ),
            clients: greatest(
                current,
                |report| &report.clients,
                |client| client.per_second,
            ),
            checks: checks::run(current, view.situation.as_ref(), view.now_ms),
            advice: advise(
                current.iter().map(|report| &report.usage.curve),
                filled.map(|report| &report.usage.curve),
                &prefixes,
            ),
            prefixes,
            waits: waits::merge(current.iter().flat_map(|report| &report.waits)),
        };

        overview
            .checks
            .splice(..0, checks::check_losses(&overview.events, view.now_ms));

        waits::add_advice(&mut overview.advice, &overview.waits);
        if let Some((report, finding)) = filled.zip(checks::describe_filled(current)) {
            let sentence = format!(
                "{finding}. Raise maxmemory on all nodes alike, or keep a plain cache in the spread \
                 database {}. A prediction's sizes are those of {}.",
                overview.spread_database, report.name
            );
            overview.advice.sentences.insert(0, sentence);
        } else if overview.advice.curve.is_empty() {
            overview
                .advice
                .sentences
                .splice(..0, describe_use(&overview.total, &overview.hour));
        }
        gain::add_advice(
            &mut overview.advice,
            current.iter().map(|report| report.storage.gain),
        );
        gain::add_warnings(
            &mut overview.advice,
            current.iter().map(|report| report.storage),
        );

        overview.stop_obstacle = stop_obstacle(&overview, health, view.stop_obstacle);
        overview
    }
}

/// The health status of this node, unless that is ok and another serving node has a problem of its
/// own.
fn worst_health<'a>(own: &'a Health, reports: &'a [Arc<Report>]) -> &'a Health {
    let mut others = reports
        .iter()
        .skip(1)
        .filter(|report| report.condition == Condition::Up);
    let problem = others.find_map(|report| report.problem.as_ref());
    problem
        .filter(|_| own.is_ok_apart_from_zones())
        .unwrap_or(own)
}

fn node_rows(view: &OwnView<'_>, current: &[Arc<Report>], former: &[Arc<Report>]) -> Vec<NodeRow> {
    let mut rows = Vec::new();
    if let Some(table) = view.table {
        let sources = ClusterSources {
            table,
            leader: view.leader,
            current,
            former,
            now_ms: view.now_ms,
        };
        rows.extend(
            table
                .members
                .iter()
                .map(|member| member_row(member, &sources)),
        );
    }

    // A single server has no table, and a node is not in it before it has joined.
    if let Some(own) = current.first()
        && view
            .table
            .is_none_or(|table| table.member(own.id).is_none())
    {
        let id = view.table.map(|_| own.id.to_string()).unwrap_or_default();
        rows.push(NodeRow {
            id,
            address: view.address.clone(),
            ..reported_row(own)
        });
    }

    // The length comes first, so that `cache-10` follows `cache-9`.
    rows.cold_sort_by_key(|row| (row.name.len(), row.name.clone(), row.id.clone()));
    rows
}

fn total_load(reports: &[Arc<Report>]) -> Load {
    let mut total = Load::default();
    for load in reports.iter().map(|report| &report.load) {
        total.requests += load.requests;
        total.hits += load.hits;
        total.misses += load.misses;
        total.evictions += load.evictions;
        total.errors += load.errors;
        total.p99_us = total.p99_us.max(load.p99_us);
        total.keys = total.keys.saturating_add(load.keys);
        total.clients = total.clients.saturating_add(load.clients);
        total.used_bytes = total.used_bytes.saturating_add(load.used_bytes);
        total.limit_bytes = total.limit_bytes.saturating_add(load.limit_bytes);
    }
    if reports.iter().any(|report| report.load.limit_bytes == 0) {
        total.limit_bytes = 0;
    }
    total
}

fn total_compression(reports: &[Arc<Report>]) -> CompressionEffect {
    let mut total = CompressionEffect::default();
    for effect in reports.iter().map(|report| report.storage.compression) {
        total.saved_bytes = total.saved_bytes.saturating_add(effect.saved_bytes);
        total.cores += effect.cores;
    }
    total
}

/// The rows of all nodes with the greatest value, the greatest first.
fn greatest<T: Clone>(
    reports: &[Arc<Report>],
    rows_of: fn(&Arc<Report>) -> &Vec<T>,
    value: fn(&T) -> u64,
) -> Vec<T> {
    let mut rows: Vec<&T> = reports.iter().flat_map(rows_of).collect();
    rows.cold_sort_by_key(|row| Reverse(value(row)));
    rows.into_iter().take(ROWS_MAX).cloned().collect()
}

fn merge_prefixes(reports: &[Arc<Report>]) -> Vec<PrefixRow> {
    let mut sums: BTreeMap<(usize, &str), PrefixRow> = BTreeMap::new();
    for row in reports.iter().flat_map(|report| &report.usage.prefixes) {
        let empty = || PrefixRow {
            prefix: row.prefix.clone(),
            db: row.db,
            ..PrefixRow::default()
        };
        let sum = sums.entry((row.db, &row.prefix)).or_insert_with(empty);
        sum.keys = sum.keys.saturating_add(row.keys);
        sum.keys_without_ttl = sum.keys_without_ttl.saturating_add(row.keys_without_ttl);
        sum.bytes = sum.bytes.saturating_add(row.bytes);
        sum.hits = sum.hits.saturating_add(row.hits);
        sum.misses = sum.misses.saturating_add(row.misses);
        sum.repeated_misses = sum.repeated_misses.saturating_add(row.repeated_misses);
        sum.is_guarded |= row.is_guarded;
    }
    main_prefixes(sums.into_values().collect())
}

/// The reason why no node should be stopped now, if there is one. The forecast does not know the
/// reports of the nodes.
fn stop_obstacle(
    overview: &Overview,
    health: &Health,
    forecast: Option<Obstacle>,
) -> Option<String> {
    if !health.is_ok_apart_from_zones() {
        return Some(overview.reason.clone());
    }
    if let Some(node) = overview
        .nodes
        .iter()
        .find(|node| !node.waits_for.is_empty())
    {
        return Some(format!("{} waits for {}", node.name, node.waits_for));
    }
    if let Some(node) = overview
        .nodes
        .iter()
        .find(|node| node.condition != Condition::Up)
    {
        return Some(format!("{} is {}", node.name, node.condition.name()));
    }
    forecast.map(|obstacle| obstacle.reason)
}
