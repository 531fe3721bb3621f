//! CLUSTER INFO, MYID, LINKS, REPLICAS, GETSLOTMIGRATIONS and similar: the state of this node and
//! its cluster. They also reply without a lease, so that an operator can see why it is missing.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::topology::{digest, epoch_of, is_fully_assigned, replica_lines, unreachable_members};
use super::{is_leased, my_id as id_of, require_cluster};
use crate::core::context::Cx;
use larder_base::clock::millis;
use larder_base::slot::SLOT_COUNT;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::{SlotCounts, Step};
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{Member, SlotTable, TableVersion};
use larder_hub::cluster::NodeStatus;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// `field:value` lines. Clients split them at the first colon.
#[derive(Default)]
struct FieldLines(String);

impl FieldLines {
    fn field(&mut self, name: &str, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }
}

pub(super) fn my_id(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let id = id_of(cx.hub, &cx.hub.cluster.router.view());
    cx.reply.bulk_display(id);
    Ok(())
}

pub(super) fn info(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let view = cx.hub.cluster.router.view();
    let status = cx.hub.cluster.status();
    let mut lines = FieldLines::default();
    write_redis_fields(cx, &view, &mut lines);
    write_larder_fields(cx, &view, &status, &mut lines);
    cx.reply.verbatim("txt", lines.0.as_bytes());
    Ok(())
}

fn write_redis_fields(cx: &Cx<'_>, view: &RoutingView, lines: &mut FieldLines) {
    let table = &*view.table;
    let counts = table.slot_counts();
    let assigned: u32 = counts.iter().sum();
    let unreachable = unreachable_members(cx.hub, table);
    let slots_of = |id: &NodeId| table.index_of(*id).map_or(0, |place| counts[place]);
    let pending: u32 = unreachable.iter().map(slots_of).sum();
    let my_epoch = table
        .index_of(id_of(cx.hub, view))
        .map_or(TableVersion::NONE, |place| epoch_of(table, place));

    let counters = &cx.hub.cluster.counters;
    let serves = is_leased(cx) && is_fully_assigned(table);
    lines.field("cluster_state", if serves { "ok" } else { "fail" });
    lines.field("cluster_slots_assigned", assigned);

    let failed: u32 = table
        .members
        .iter()
        .filter(|member| !member.is_present())
        .map(|member| slots_of(&member.id))
        .sum();
    lines.field("cluster_slots_ok", assigned - pending - failed);
    lines.field("cluster_slots_pfail", pending);
    lines.field("cluster_slots_fail", failed);

    lines.field("cluster_known_nodes", table.members.len().max(1));
    lines.field(
        "cluster_size",
        counts.iter().filter(|count| **count > 0).count(),
    );
    lines.field("cluster_current_epoch", table.version);
    lines.field("cluster_my_epoch", my_epoch);

    lines.field(
        "cluster_stats_messages_sent",
        counters.gossip_sent_messages.load(Ordering::Relaxed),
    );
    lines.field(
        "cluster_stats_messages_received",
        counters.gossip_received_messages.load(Ordering::Relaxed),
    );
    lines.field("total_cluster_links_buffer_limit_exceeded", 0);
}

fn write_larder_fields(
    cx: &mut Cx<'_>,
    view: &RoutingView,
    status: &NodeStatus,
    lines: &mut FieldLines,
) {
    let table = &*view.table;
    let routes = &cx.hub.cluster.router;
    let name = sanitize_value(&cx.worker.config().cluster_name);
    let left = routes.lease_until().since(cx.worker.clock.boot_time());
    let cluster = if table.cluster.is_bootstrapped() {
        table.cluster
    } else {
        status.cluster_id
    };

    lines.field("cluster_name", name);
    lines.field("cluster_id", cluster);
    lines.field("cluster_spread_database", cx.hub.keyspace.spread());

    let (state, reason) = status.state(!left.is_zero());
    let loading = cx.hub.persistence.load_progress(cx.unix_time());
    lines.field("cluster_node_state", state.name());
    lines.field(
        "cluster_node_state_reason",
        sanitize_value(loading.as_deref().unwrap_or(reason)),
    );

    lines.field("cluster_table_version", table.version);
    lines.field("cluster_generation", table.recoveries());
    lines.field(
        "cluster_table_digest",
        format_args!("{:016x}", digest(view)),
    );

    lines.field(
        "cluster_leader",
        status.leader.map_or_else(String::new, |id| id.to_string()),
    );
    lines.field("cluster_term", status.term);
    let voters: Vec<String> = status.voters.iter().map(NodeId::to_string).collect();
    lines.field("cluster_voters", voters.join(","));
    lines.field(
        "cluster_members_alive",
        reachable_member_count(table, status),
    );

    lines.field("cluster_lease_ms", millis(left));
    lines.field(
        "cluster_slots_owned",
        owned_slot_count(table, id_of(cx.hub, view)),
    );
    lines.field("cluster_slots_served", routes.served().hash_part().len());
    lines.field(
        "cluster_placement_pending",
        u8::from(table.unplaced_since.is_some()),
    );
    lines.field("cluster_slots_misplaced", table.misplaced_slots().len());
    lines.field("cluster_replicas", table.replicas);

    let slots = SlotCounts::of(table, id_of(cx.hub, view));
    lines.field("cluster_slots_replicated", slots.owned - slots.unreplicated);
    lines.field("cluster_slots_copied", slots.copied);
    lines.field("cluster_slots_under_replicated", table.under_replicated());
    lines.field("cluster_replica_lag_ms", millis(status.replica_lag));

    let situation = status.situation(table);
    lines.field(
        "cluster_drain_free_bytes",
        situation.drain_free_bytes(status.node_id),
    );
    let mut unfinished = String::new();
    let mut left = Some(Duration::ZERO);
    if let Some(obstacle) = situation.forecast(Step::Proceed(None)) {
        let progress = cx.hub.cluster.copy_progress();
        unfinished = obstacle.reason;
        progress.append_to(&mut unfinished, cx.unix_time());
        left = progress.time_left(cx.unix_time());
    }
    lines.field("cluster_unfinished_work", unfinished);
    lines.field(
        "cluster_rebalance_eta_ms",
        left.map_or_else(String::new, |left| millis(left).to_string()),
    );

    lines.field("cluster_migrations_active", table.migrations().len());
    lines.field("cluster_stats_redirects", cx.hub.stats.redirects());
    for (name, count) in cx.hub.cluster.counters.by_name() {
        lines.field(&format!("cluster_stats_{name}"), count);
    }

    let held = cx.hub.cluster.pause_times();
    lines.field("cluster_stats_migration_pauses", held.count());
    lines.field(
        "cluster_stats_migration_pauses_p99_us",
        held.quantile_us(0.99).round(),
    );
    lines.field(
        "cluster_stats_migration_pauses_max_us",
        held.quantile_us(1.0).round(),
    );
}

/// Counts the members that this node can reach, itself included. Nodes outside the slot table,
/// which have not joined yet or have left, do not count.
pub fn reachable_member_count(table: &SlotTable, status: &NodeStatus) -> usize {
    let reachable = status
        .peers
        .iter()
        .filter(|peer| peer.alive)
        .map(|peer| peer.id);
    reachable
        .chain([status.node_id])
        .filter(|id| table.member(*id).is_some_and(Member::is_present))
        .count()
}

/// Counts the hash slots that a member owns.
pub fn owned_slot_count(table: &SlotTable, id: NodeId) -> u32 {
    table
        .index_of(id)
        .map_or(0, |place| table.slot_counts()[place])
}

/// Replaces line ends and colons, which would start another field.
fn sanitize_value(text: &str) -> String {
    text.replace(['\r', '\n', ':'], " ")
}

pub(super) fn links(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let status = cx.hub.cluster.status();
    cx.reply.array(status.connections.len());
    for link in &status.connections {
        cx.reply.map(6);
        write_text_field(cx, "direction", if link.outgoing { "to" } else { "from" });
        write_text_field(cx, "node", link.node);
        write_integer_field(cx, "create-time", link.opened.as_millis());
        // As in Redis: always readable, writable while output is pending.
        write_text_field(cx, "events", if link.queued_bytes > 0 { "rw" } else { "r" });
        write_integer_field(cx, "send-buffer-allocated", link.allocated_bytes);
        write_integer_field(cx, "send-buffer-used", link.queued_bytes);
    }
    Ok(())
}

/// Parses the node ID in `args[2]`, which must be a member.
fn parse_member(cx: &Cx<'_>, args: Args<'_>) -> Result<NodeId, Error> {
    require_cluster(cx)?;
    let view = cx.hub.cluster.router.view();
    let id = NodeId::parse(&args[2])
        .filter(|id| *id == id_of(cx.hub, &view) || view.table.member(*id).is_some());
    id.ok_or_else(|| unknown_node(&args[2]))
}

/// Returns the error for an unknown node ID.
pub(super) fn unknown_node(id: &[u8]) -> Error {
    Error::err(format_args!("Unknown node {}", String::from_utf8_lossy(id)))
}

pub(super) fn replicas(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let id = parse_member(cx, args)?;
    let lines = replica_lines(cx, &cx.hub.cluster.router.view(), id);
    cx.reply.array(lines.len());
    for line in &lines {
        cx.reply.bulk_str(line);
    }
    Ok(())
}

pub(super) fn failure_reports(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    parse_member(cx, args)?;
    cx.reply.integer(0);
    Ok(())
}

/// The table's version is always the highest epoch, so there is none to bump.
pub(super) fn bump_epoch(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let version = cx.hub.cluster.router.view().table.version;
    cx.reply.simple(&format!("STILL {version}"));
    Ok(())
}

pub(super) fn migrations(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let view = cx.hub.cluster.router.view();
    let me = id_of(cx.hub, &view);
    let started_at = cx
        .hub
        .cluster
        .copy_progress()
        .started_at
        .unwrap_or(cx.unix_time());

    let mut own = view.table.migrations();
    own.retain(|migration| migration.source == me || migration.target == me);
    // CLUSTER DATABASES shows the others.
    own.retain(|migration| usize::from(migration.start) < SLOT_COUNT);

    cx.reply.array(own.len());
    for migration in own {
        let slots = SlotSet::from_ranges(&[(migration.start, migration.end)]);
        let arrived = slots.intersection(&view.table.in_sync_slots(migration.target));
        let ranges = format!("{}-{}", migration.start, migration.end);

        let mut count = |slots: &SlotSet| -> u64 {
            slots
                .to_ranges()
                .into_iter()
                .map(|(start, end)| super::keys::count_entries(cx, start..=end))
                .sum()
        };
        // Only the source shows its keys.
        let keys = count(&arrived);
        let keys_total = count(&slots);

        cx.reply.map(10);
        write_text_field(
            cx,
            "name",
            format_args!("{}:{ranges}", migration.target.short()),
        );
        write_text_field(
            cx,
            "operation",
            if migration.source == me {
                "EXPORT"
            } else {
                "IMPORT"
            },
        );
        write_text_field(cx, "slot_ranges", ranges);
        write_text_field(cx, "source_node", migration.source);
        write_text_field(cx, "target_node", migration.target);
        write_integer_field(cx, "create_time", started_at.as_millis() / 1000);
        write_text_field(
            cx,
            "state",
            if arrived == slots {
                "waiting"
            } else {
                "in_progress"
            },
        );
        write_integer_field(cx, "elapsed_ms", millis(cx.unix_time().since(started_at)));
        write_integer_field(cx, "keys", keys);
        write_integer_field(cx, "keys_total", keys_total);
    }
    Ok(())
}

pub(super) fn write_text_field(cx: &mut Cx<'_>, name: &str, value: impl Display) {
    cx.reply.bulk_str(name);
    cx.reply.bulk_display(value);
}

pub(super) fn write_integer_field(cx: &mut Cx<'_>, name: &str, value: u64) {
    cx.reply.bulk_str(name);
    cx.reply.integer(value as i64);
}
