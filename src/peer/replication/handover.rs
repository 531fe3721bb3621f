//! Hand-over: a node that drains gives its slots to their in-sync replicas, all at once.
//!
//! Commands on the slots wait until the replicas have the last changes, which takes some milliseconds, and
//! until the slot table names the new owners. As in a migration, the slots stay paused once the change is
//! proposed, until the table shows a decision. Slots without an in-sync replica migrate.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::slot::Slot;
use crate::cluster::id::NodeId;
use crate::cluster::routing::SlotSet;
use crate::cluster::slot_table::in_sync::NO_REPLICAS;
use crate::cluster::slot_table::{MembershipState, SlotTable, TableChange};
use crate::peer::migration::source::has_running_script;
use crate::peer::node::Node;
use crate::peer::replication::slot_sets::to_set;
use crate::peer::replication::streams::Process;
use crate::peer::table_client::SubmitError;

/// Maximum pause of the slots before the change is proposed.
const PAUSE_MAX_MS: u64 = 200;
/// Time between two checks whether the replicas have all changes.
const CHECK_MS: u64 = 1;
/// Pause before a retry.
const RETRY_MS: u64 = 20;
/// Time between two attempts, in which clients are served.
const ATTEMPT_MS: u64 = 500;

/// Reason that the slots stay at this node.
#[derive(Debug)]
enum HandOverError {
    NotServed,
    ScriptsRunning,
    /// The replicas did not have all changes in time.
    ReplicasBehind,
    /// The replicas have changed since.
    Outdated,
}

impl fmt::Display for HandOverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotServed => f.write_str("this node does not serve the slots"),
            Self::ScriptsRunning => f.write_str("scripts run in the slots"),
            Self::ReplicasBehind => {
                write!(f, "the replicas did not have all changes after {PAUSE_MAX_MS} ms")
            }
            Self::Outdated => f.write_str("the replicas have changed"),
        }
    }
}

/// Hands over the slots of this node whenever it drains.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    loop {
        let table = tables.borrow_and_update().clone();
        let own = table.current_member(node.id(), node.incarnation());
        let is_draining = own.is_some_and(|own| own.state == MembershipState::Draining);
        let has_replicas = is_draining && table.ranges.iter().any(|range| range.in_sync != NO_REPLICAS);
        let slots = if has_replicas { successors(&node, &table) } else { Vec::new() };
        if !slots.is_empty() {
            match hand_over(&node, &table, &slots).await {
                Ok(()) => tracing::info!("handed {} slots over to their replicas", slots.len()),
                Err(error) => tracing::info!("cannot hand over {} slots yet: {error}", slots.len()),
            }
        }
        let is_open = match is_draining {
            // Further replicas may get in sync.
            true => {
                let changed = timeout(Duration::from_millis(ATTEMPT_MS), tables.changed()).await;
                changed.is_ok_and(|changed| changed.is_ok()) || tables.has_changed().is_ok()
            }
            false => tables.changed().await.is_ok(),
        };
        if !is_open {
            return;
        }
    }
}

/// The own slots that an active in-sync member can take over, with that member. It is the one to which the slot
/// would migrate, if possible.
fn successors(node: &Node, table: &SlotTable) -> Vec<(Slot, NodeId)> {
    let (targets, served) = (table.target_owners(), node.hub().cluster.router.served());
    let is_migrating = |slot: u16| {
        table.migrations.iter().any(|migration| (migration.start..=migration.end).contains(&slot))
    };
    let successor = |slot: Slot| {
        let number = slot.number();
        let target = table.members.get(usize::from(targets[usize::from(number)])).map(|target| target.id);
        let is_active = |id: &NodeId| {
            table
                .member(*id)
                .is_some_and(|member| member.state == MembershipState::Active && member.weight > 0)
        };
        let mut replicas = table.in_sync(number).map(|member| member.id).filter(is_active);
        let first = replicas.next()?;
        Some((slot, target.filter(|id| *id != first && replicas.any(|other| other == *id)).unwrap_or(first)))
    };
    let owned = table.owned_ranges(node.id()).flat_map(|range| range.start..=range.end);
    let slots = owned.filter(|slot| !is_migrating(*slot)).filter_map(Slot::new);
    slots.filter(|slot| served.contains(*slot)).filter_map(successor).collect()
}

async fn hand_over(
    node: &Arc<Node>,
    table: &SlotTable,
    slots: &[(Slot, NodeId)],
) -> Result<(), HandOverError> {
    let set = to_set(slots.iter().map(|(slot, _)| *slot));
    // Any of them may take over if this node dies now.
    let mut replicas: BTreeMap<Process, SlotSet> = BTreeMap::new();
    for (slot, _) in slots {
        for member in table.in_sync(slot.number()) {
            replicas.entry((member.id, member.incarnation)).or_default().insert(*slot);
        }
    }
    // The pause is short only if the replicas have almost all changes before it.
    wait_until_applied(node, &replicas).await?;
    if has_running_script(node, &set) {
        return Err(HandOverError::ScriptsRunning);
    }
    if !node.ownership().pause(&set) {
        return Err(HandOverError::NotServed);
    }
    let paused_ns = node.clock().mono_ns();
    let result = match has_running_script(node, &set) {
        true => Err(HandOverError::ScriptsRunning),
        false => commit(node, table, (slots, &set), &replicas).await,
    };
    node.ownership().resume(&set);
    node.hub().cluster.record_pause(node.clock().mono_ns().saturating_sub(paused_ns));
    result
}

/// Waits until the replicas have all changes until now. Each is given with its slots.
async fn wait_until_applied(
    node: &Arc<Node>,
    replicas: &BTreeMap<Process, SlotSet>,
) -> Result<(), HandOverError> {
    let streams = node.streams();
    let deadline_ns = node.clock().boot_ns() + PAUSE_MAX_MS * 1_000_000;
    let positions = streams.log_positions();
    // A replica that has lost its place has an old copy, until the slot table no longer lists it.
    let has_changes = |(replica, slots): (&Process, &SlotSet)| {
        let followed = streams.slots(*replica);
        slots.iter().all(|slot| followed.contains(slot)) && streams.has_applied(*replica, &positions)
    };
    while !replicas.iter().all(has_changes) {
        if node.clock().boot_ns() >= deadline_ns {
            return Err(HandOverError::ReplicasBehind);
        }
        node.hub().replication.flush_requests().notify_one();
        sleep(Duration::from_millis(CHECK_MS)).await;
    }
    Ok(())
}

/// Proposes the new owners of paused slots until the slot table shows a decision.
async fn commit(
    node: &Arc<Node>,
    table: &SlotTable,
    (slots, set): (&[(Slot, NodeId)], &SlotSet),
    replicas: &BTreeMap<Process, SlotSet>,
) -> Result<(), HandOverError> {
    wait_until_applied(node, replicas).await?;
    node.ownership().note_replicated(set);
    let known = table.version;
    let change = TableChange::HandOver {
        id: node.id(),
        incarnation: node.incarnation(),
        slots: to_owned_ranges(slots),
        known,
    };
    let is_decided = |table: &SlotTable| {
        let decided =
            |slot: Slot| table.range_containing(slot.number()).is_none_or(|range| range.decided_at > known);
        slots.iter().all(|(slot, _)| decided(*slot))
    };
    while !is_decided(&node.ownership().table()) {
        match node.tables().submit(change.clone()).await {
            Ok(version) => node.tables().wait_for_version(version).await,
            // There was another decision, which the slot table will show.
            Err(SubmitError::Rejected(_)) => node.tables().refresh().await,
            Err(SubmitError::NoLeader) => sleep(Duration::from_millis(RETRY_MS)).await,
        }
    }
    let table = node.ownership().table();
    let is_own = |slot: Slot| table.owner(slot.number()).is_some_and(|owner| owner.id == node.id());
    if slots.iter().any(|(slot, _)| is_own(*slot)) { Err(HandOverError::Outdated) } else { Ok(()) }
}

/// Ascending ranges of slots with the same new owner.
fn to_owned_ranges(slots: &[(Slot, NodeId)]) -> Vec<(u16, u16, NodeId)> {
    let mut ranges: Vec<(u16, u16, NodeId)> = Vec::new();
    for &(slot, owner) in slots {
        match ranges.last_mut() {
            Some(last) if last.1 + 1 == slot.number() && last.2 == owner => last.1 = slot.number(),
            _ => ranges.push((slot.number(), slot.number(), owner)),
        }
    }
    ranges
}
