//! Records the events of the cluster as this node sees them: changes of the slot table, losses, and
//! times without a quorum. The same task exchanges the nodes' key counts and totals.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::gossip::metadata::NodeMetadata;
use crate::node::Node;
use crate::tick;
use larder_base::clock::millis;
use larder_base::text::duration;
use larder_cluster_rules::node_removal::KeyCount;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableVersion};
use larder_hub::cluster::NodeState;
use larder_hub::events::key_estimates::KeyEstimates;
use larder_hub::events::losses::lost_slots;
use larder_hub::events::slots::SlotWatch;
use larder_hub::events::{Event, EventKind, members, paths};
use larder_hub::stats::cluster::{Announcement, NodeTotals, add};

/// Time between two counts of this node's keys.
const COUNT_PERIOD: Duration = Duration::from_secs(1);
/// Longest time between two checks of this node's state.
const STATE_PERIOD: Duration = tick::TICK;
/// Time after which a node that does not serve yet logs the reason, and the time between further
/// such lines.
const FIRST_REMINDER: Duration = Duration::from_secs(5);
const REMINDER_PERIOD: Duration = Duration::from_secs(60);

/// The end of the description of lost slots without an estimate.
const UNKNOWN_KEYS: &str = " with an unknown number of keys";

/// Records the events of each new slot table.
pub(crate) async fn follow_tables(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut before: Arc<SlotTable> = Arc::default();
    let mut slots = SlotWatch::default();
    let mut keys = KeyEstimates::from_runs(&node.hub().events.subscribe_to_losses().borrow().keys);
    let mut next_count = pin!(tick::within(Duration::ZERO));

    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        if table.full_version() != before.full_version() {
            for event in changes(&node, &mut slots, &keys, &before, &table) {
                node.hub().events.record(event);
            }

            let since = known_version(&node, &before, &table);
            for (version, lost) in lost_slots(&before, &table, since) {
                let slots = keys.describe(&table, &lost, UNKNOWN_KEYS);
                let text = if node.hub().config.load().keeps_snapshots() {
                    format!("no node had a copy of {slots}, so only their snapshots were left")
                } else {
                    format!("the cluster lost {slots}, because no node had a copy")
                };
                let event = Event::new(
                    format!("lost-{version}"),
                    node.clock().unix_time(),
                    EventKind::KeysLost,
                    text,
                );
                record_loss(&node, &mut keys, &lost, event);
            }
        }

        record_unannounced_loss(&node, &mut keys);
        collect_totals(&node, &table);
        before = table;

        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = &mut next_count => {
                exchange_key_counts(&node, &before, &mut keys);
                next_count.set(tick::within(COUNT_PERIOD));
            }
        }
    }
}

/// The version after which losses are new to this process. Those before its join are old, or others
/// have recorded them.
fn known_version(node: &Node, before: &SlotTable, table: &SlotTable) -> TableVersion {
    match table.member(node.id()) {
        _ if before.lists(node.process()) => before.version,
        Some(own) if own.process() == node.process() => own.joined_at,
        _ => TableVersion::MAX,
    }
}

fn record_unannounced_loss(node: &Node, keys: &mut KeyEstimates) {
    let lost = node.ownership().take_unannounced_losses();
    if !lost.is_empty() {
        let slots = keys.describe(&node.ownership().table(), &lost, UNKNOWN_KEYS);
        let text = |name: &str| {
            format!("the cluster lost {slots}, because the new owner {name} had no copy")
        };
        record_loss(
            node,
            keys,
            &lost,
            node.hub().own_event(EventKind::KeysLost, text),
        );
    }
}

/// Records the event of a loss. Each node counts only its own slots, so that the counters of all
/// nodes add up.
fn record_loss(node: &Node, keys: &mut KeyEstimates, lost: &SlotSet, event: Event) {
    let hub = node.hub();
    let own = lost.intersection(&node.ownership().table().owned_slots(node.id()));
    let counters = &hub.cluster.counters;
    counters
        .slots_lost
        .fetch_add(own.hash_part().len() as u64, Ordering::Relaxed);
    counters
        .databases_lost
        .fetch_add(own.database_part().len() as u64, Ordering::Relaxed);
    counters
        .keys_lost
        .fetch_add(keys.sum(own.iter()), Ordering::Relaxed);
    keys.set(lost, 0.0);
    hub.events.record(Event {
        is_warning: true,
        ..event
    });
}

fn changes(
    node: &Node,
    slots: &mut SlotWatch,
    keys: &KeyEstimates,
    before: &SlotTable,
    table: &SlotTable,
) -> Vec<Event> {
    let now = node.clock().unix_time();

    let mut events = members::changes(before, table, now);
    if before.lists(node.process()) {
        events.extend(paths::changes(before, table, now));
        events.extend(slots.change(before, table, keys, now));
        return events;
    }

    slots.start_at(table);
    // The first tables of a process may be old, and the other nodes have recorded their changes at
    // the right time. A restarted process cannot tell its return from a join without an earlier
    // table.
    let is_known = before.cluster.is_bootstrapped()
        || table
            .member(node.id())
            .is_some_and(|own| own.joined_at == TableVersion::FIRST);
    let name = node.local().properties().name;
    let is_own_arrival = |event: &Event| {
        event.node == name && matches!(event.kind, EventKind::Joined | EventKind::Restarted)
    };
    events.retain(|event| is_known && table.lists(node.process()) && is_own_arrival(event));
    events
}

/// Announces the numbers of this node's keys, and takes those of the others.
fn exchange_key_counts(node: &Node, table: &SlotTable, keys: &mut KeyEstimates) {
    if let Some(totals) = NodeTotals::measure(node.hub()) {
        let is_member = table.is_current(node.process());
        node.gossip().update_metadata(|metadata| {
            metadata.totals = totals;
            if is_member {
                announce_key_counts(node, table, metadata);
                keys.note(
                    table,
                    node.id(),
                    metadata.key_count,
                    &metadata.database_keys,
                );
            }
        });
    }

    let view = node.gossip().view().borrow().clone();
    // The count of a new process says nothing about the slots that the table gives to its
    // predecessor.
    for peer in view.alive() {
        if peer.id != node.id() && table.is_current(peer.process()) {
            keys.note(
                table,
                peer.id,
                peer.metadata.key_count,
                &peer.metadata.database_keys,
            );
        }
    }

    node.hub().events.set_key_estimates(keys.to_runs());
}

/// Sums up the totals that the other nodes have announced, for INFO at the gateway.
fn collect_totals(node: &Node, table: &SlotTable) {
    let view = node.gossip().view().borrow().clone();
    let mut announcements = Vec::new();
    for peer in view.peers.values().filter(|peer| peer.id != node.id()) {
        announcements.push(Announcement {
            process: peer.process(),
            is_member: table.is_current(peer.process()),
            totals: &peer.metadata.totals,
            cluster_counters: peer.metadata.cluster_counters,
        });
    }

    node.gossip().update_metadata(|metadata| {
        let mut others = node.hub().stats.other_nodes.lock();
        others.update(metadata.totals.counters, &announcements);
        others.is_known |=
            table.present().count() == 1 || announcements.iter().any(|other| other.is_member);
        metadata.cluster_counters = add(metadata.totals.counters, others.sum.counters);
    });
}

/// Replaces the announced key counts that have changed enough for a new estimate.
fn announce_key_counts(node: &Node, table: &SlotTable, metadata: &mut NodeMetadata) {
    let owned = table.owned_slots(node.id());
    let keys_of = metadata.totals.databases.map(|[keys, ..]| keys);
    let hash_slots = KeyCount {
        keys: keys_of[table.spread.number()],
        slots: owned.hash_part().len() as u64,
    };
    if hash_slots.has_changed_since(metadata.key_count) {
        metadata.key_count = hash_slots;
    }

    let databases = owned.database_part();
    let db_of = |slot| table.spread.database_of(slot);
    let keys = databases
        .iter()
        .map(|slot| (db_of(slot), keys_of[db_of(slot)]));
    announce_by_database(&mut metadata.database_keys, keys);
    let bytes = databases
        .iter()
        .map(|slot| (db_of(slot), node.hub().keyspace.database_bytes(slot)));
    announce_by_database(&mut metadata.database_bytes, bytes);
}

/// Replaces a figure of each database, unless the announced one is close to it.
fn announce_by_database(
    announced: &mut BTreeMap<usize, u64>,
    figures: impl Iterator<Item = (usize, u64)>,
) {
    let in_one_slot = |keys| KeyCount { keys, slots: 1 };
    let renew = |(db, figure)| {
        let is_close = |old: &u64| !in_one_slot(figure).has_changed_since(in_one_slot(*old));
        (
            db,
            announced
                .get(&db)
                .copied()
                .filter(is_close)
                .unwrap_or(figure),
        )
    };
    *announced = figures.map(renew).collect();
}

/// Logs when this node first serves, or why it does not. Then records each time without a quorum.
pub(crate) async fn follow_state(node: Arc<Node>) {
    let hub = node.hub();
    let is_serving = |state| matches!(state, NodeState::Serving | NodeState::Draining);
    let mut reminder_at = node.boot_time() + FIRST_REMINDER;
    while !is_serving(hub.cluster.status().state) {
        if node.boot_time() >= reminder_at {
            let status = hub.cluster.status();
            let reason = if status.reason.is_empty() {
                status.state.name()
            } else {
                &status.reason
            };
            tracing::info!("this node does not serve yet: {reason}");
            reminder_at = node.boot_time() + REMINDER_PERIOD;
        }
        tick::within(STATE_PERIOD).await;
    }
    tracing::info!("ready to serve");

    let mut lost_at = None;
    loop {
        let status = hub.cluster.status();
        // The nodes of a cluster that stops as a whole lose their quorum, which is no fault.
        if status.state == NodeState::LeaseExpired
            && lost_at.is_none()
            && hub.shutdown_signal.requested().is_none()
        {
            lost_at = Some(node.boot_time());
            let text = |name: &str| {
                format!(
                    "{name} serves no keys, because its lease has expired: {}",
                    status.reason
                )
            };
            hub.events.record(Event {
                is_warning: true,
                ..hub.own_event(EventKind::QuorumLost, text)
            });
        } else if is_serving(status.state)
            && let Some(lost_at) = lost_at.take()
        {
            let took = duration(millis(node.boot_time().since(lost_at)));
            let text = |name: &str| format!("{name} serves again after {took} without a lease");
            hub.events
                .record(hub.own_event(EventKind::QuorumBack, text));
        }

        tick::within(STATE_PERIOD).await;
    }
}
