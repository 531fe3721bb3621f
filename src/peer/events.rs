//! Records the events of the cluster as this node sees them: changes of the slot table, and times without a quorum.

use std::pin::pin;
use std::sync::Arc;

use crate::base::text::duration;
use crate::cluster::forecast::KeyCount;
use crate::cluster::slot_table::SlotTable;
use crate::hub::cluster::NodeState;
use crate::hub::events::slots::SlotWatch;
use crate::hub::events::{Event, EventKind, members};
use crate::peer::node::Node;
use crate::peer::tick;

/// Time between two counts of this node's keys.
const COUNT_PERIOD_MS: u64 = 1_000;
/// Longest time between two checks of this node's state.
const STATE_PERIOD_MS: u64 = tick::TICK_MS;
/// Time after which a node that does not serve yet logs the reason, and the time between further such lines.
const FIRST_REMINDER_MS: u64 = 5_000;
const REMINDER_PERIOD_MS: u64 = 60_000;

/// Records the events of each new slot table.
pub async fn follow_tables(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut before: Arc<SlotTable> = Arc::default();
    let mut slots = SlotWatch::default();
    let mut next_count = pin!(tick::within_ms(0));
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        if table.full_version() != before.full_version() {
            for event in changes(&node, &mut slots, &before, &table) {
                node.hub().events.record(event);
            }
        }
        before = table;
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = &mut next_count => {
                exchange_key_counts(&node, &before, &mut slots);
                next_count.set(tick::within_ms(COUNT_PERIOD_MS));
            }
        }
    }
}

fn changes(node: &Node, slots: &mut SlotWatch, before: &SlotTable, table: &SlotTable) -> Vec<Event> {
    let now_ms = node.clock().wall_ms();
    let lists_this_process =
        |table: &SlotTable| table.member(node.id()).is_some_and(|own| own.process() == node.process());
    let mut events = members::changes(before, table, now_ms);
    if lists_this_process(before) {
        events.extend(slots.changes(before, table, now_ms));
        return events;
    }
    slots.start_at(table);
    // The first tables of a process may be old, and the other nodes have recorded their changes at the right time.
    // A restarted process cannot tell its return from a join without an earlier table.
    let is_known =
        before.cluster.is_bootstrapped() || table.member(node.id()).is_some_and(|own| own.joined_at == 1);
    let name = node.local().properties().name;
    let is_own_arrival =
        |event: &Event| event.node == name && matches!(event.kind, EventKind::Joined | EventKind::Restarted);
    events.retain(|event| is_known && lists_this_process(table) && is_own_arrival(event));
    events
}

/// Announces the number of this node's keys, and takes those of the others.
fn exchange_key_counts(node: &Node, table: &SlotTable, slots: &mut SlotWatch) {
    if table.current_member(node.id(), node.incarnation()).is_some()
        && let Some(keys) = node.hub().keyspace.entries_unless_busy(0)
    {
        let count = KeyCount { keys, slots: table.owned_slots(node.id()).hash_part().len() as u64 };
        slots.note_keys(table, node.id(), count);
        node.gossip().update_metadata(|metadata| {
            if count.has_changed_since(metadata.key_count) {
                metadata.key_count = count;
            }
        });
    }
    let view = node.gossip().view().borrow().clone();
    for peer in view.alive().filter(|peer| peer.id != node.id()) {
        slots.note_keys(table, peer.id, peer.metadata.key_count);
    }
}

/// Logs when this node first serves, or why it does not. Then records each time without a quorum.
pub async fn follow_state(node: Arc<Node>) {
    let hub = node.hub();
    let is_serving = |state| matches!(state, NodeState::Serving | NodeState::Draining);
    let mut reminder_at_ms = node.now_ms() + FIRST_REMINDER_MS;
    while !is_serving(hub.cluster.status().state) {
        if node.now_ms() >= reminder_at_ms {
            let status = hub.cluster.status();
            let reason = if status.reason.is_empty() { status.state.name() } else { &status.reason };
            tracing::info!("this node does not serve yet: {reason}");
            reminder_at_ms = node.now_ms() + REMINDER_PERIOD_MS;
        }
        tick::within_ms(STATE_PERIOD_MS).await;
    }
    tracing::info!("ready to serve");
    let mut lost_ms = None;
    loop {
        let status = hub.cluster.status();
        // The nodes of a cluster that stops as a whole lose their quorum, which is no fault.
        if status.state == NodeState::LeaseExpired
            && lost_ms.is_none()
            && hub.shutdown_signal.requested().is_none()
        {
            lost_ms = Some(node.now_ms());
            let text = |name: &str| {
                format!("{name} serves no keys, because its lease has expired: {}", status.reason)
            };
            hub.events.record(Event { is_warning: true, ..hub.own_event(EventKind::QuorumLost, text) });
        } else if let Some(lost_ms) = lost_ms.take_if(|_| is_serving(status.state)) {
            let took = duration(node.now_ms() - lost_ms);
            let text = |name: &str| format!("{name} serves again after {took} without a lease");
            hub.events.record(hub.own_event(EventKind::QuorumBack, text));
        }
        tick::within_ms(STATE_PERIOD_MS).await;
    }
}
