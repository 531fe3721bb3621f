//! In-sync members of this node's slots: copies slots to new replicas, proposes replicas as in sync, and
//! removes replicas that have fallen behind.
//!
//! Replies wait for a replica from before it is proposed as in sync (R7) until the slot table shows that it is
//! not (R6). The result of a proposal may be unknown. Then the replica counts until a later proposal is
//! decided, because that one voids all earlier ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::base::limits::MIGRATION_SLOTS_MAX;
use crate::base::lock::Mutex;
use crate::base::slot::{SLOT_COUNT, Slot};
use crate::cluster::id::NodeId;
use crate::cluster::routing::SlotSet;
use crate::cluster::slot_table::in_sync::{NO_REPLICAS, ReplicaChange};
use crate::cluster::slot_table::{SlotRange, SlotTable, TableChange, TableVersion};
use crate::peer::node::Node;
use crate::peer::replication::sender;
use crate::peer::replication::slot_sets::{from_ranges, to_ranges, to_set};
use crate::peer::replication::streams::Process;
use crate::peer::replication::sync::copy_slots;
use crate::peer::table_client::SubmitError;

/// Time between two checks, and between two proposals of this node.
const PERIOD_MS: u64 = 100;
/// The same for proposals in a large cluster, for each member.
const PERIOD_PER_MEMBER_MS: u64 = 10;
/// Concurrent first copies from this node.
const COPIES_MAX: usize = 2;
/// Pause after a failed copy.
const COPY_RETRY_MS: u64 = 1_000;
/// Pause after an in-sync replica has lost copies. It may be too slow for the writes, and copies would not help.
const LOSS_PAUSE_MS: u64 = 3_000;

/// Keeps the in-sync members of this node's slots as the slot table wants them.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut keeper = Keeper::new(Arc::clone(&node));
    loop {
        let table = tables.borrow_and_update().clone();
        let has_replicas = keeper.step(&table).await;
        let is_open = tokio::select! {
            changed = tables.changed() => changed.is_ok(),
            () = sleep(Duration::from_millis(PERIOD_MS)), if has_replicas => true,
        };
        if !is_open {
            return;
        }
    }
}

struct Keeper {
    node: Arc<Node>,
    /// Table version to which the epochs and the targets of the replicas belong.
    version: TableVersion,
    /// Epoch of each own slot; 0 for other slots.
    epochs: Vec<u64>,
    replicas: BTreeMap<NodeId, Replica>,
    /// The replicas for which replies wait, as the connections know them.
    awaited: BTreeMap<Slot, Vec<NodeId>>,
    /// Slots that are being copied, by replica.
    copying: Arc<Mutex<BTreeMap<NodeId, SlotSet>>>,
    /// Time of the next proposal, on the monotonic clock.
    propose_ns: u64,
    /// The replica of the last proposal. The others have their turn first.
    last_proposed: NodeId,
}

/// A node that replicates own slots, or should.
struct Replica {
    incarnation: u64,
    targets: Targets,
    /// Slots for which replies wait for this replica.
    counted: SlotSet,
    /// Counted slots of which the replica has every acknowledged write.
    ready: SlotSet,
    /// Counted slots that will be ready when the replica has applied the blocks in `ready_at`, one for each
    /// shard.
    waiting: SlotSet,
    ready_at: Vec<u64>,
    /// Slots with a proposal to add the replica whose result is unknown.
    proposed: SlotSet,
    /// Time of the next copy, on the monotonic clock.
    copy_ns: u64,
    has_copy_failed: Arc<AtomicBool>,
}

/// The place of a replica in the slot table.
#[derive(Default)]
struct Targets {
    /// Slots of which it is an in-sync member.
    in_sync: SlotSet,
    /// Slots of which it should become one.
    joins: SlotSet,
    /// Slots that it should leave.
    leaves: SlotSet,
}

impl Targets {
    fn new(table: &SlotTable, primary: NodeId, replica: NodeId, changes: &[ReplicaChange]) -> Self {
        let index = table.index_of(replica).map(|index| index as u16);
        let has_replica = |range: &&SlotRange| range.in_sync.iter().any(|member| Some(*member) == index);
        let ranges = table.owned_ranges(primary).filter(has_replica).map(|range| (range.start, range.end));
        let slots_of = |joins: bool| {
            let changes = changes.iter().filter(|change| change.replica == replica && change.joins == joins);
            from_ranges(&changes.flat_map(|change| change.slots.iter().copied()).collect::<Vec<_>>())
        };
        Self {
            in_sync: from_ranges(&ranges.collect::<Vec<_>>()),
            joins: slots_of(true),
            leaves: slots_of(false),
        }
    }
}

impl Keeper {
    fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            version: TableVersion::default(),
            epochs: vec![0; SLOT_COUNT],
            replicas: BTreeMap::new(),
            awaited: BTreeMap::new(),
            copying: Arc::default(),
            propose_ns: 0,
            last_proposed: NodeId::default(),
        }
    }

    /// Performs the next steps. Returns whether this node has replicas, or should have some.
    async fn step(&mut self, table: &Arc<SlotTable>) -> bool {
        let has_none = |range: &SlotRange| range.in_sync == NO_REPLICAS;
        if self.replicas.is_empty() && table.replicas == 0 && table.ranges.iter().all(has_none) {
            return false;
        }
        let mut is_changed = self.version != table.full_version();
        if is_changed {
            self.follow_table(table);
        }
        let processes: Vec<Process> =
            self.replicas.iter().map(|(id, known)| (*id, known.incarnation)).collect();
        for process in &processes {
            is_changed |= self.update_counted(*process);
        }
        if is_changed {
            self.publish_awaited();
        }
        for process in &processes {
            self.update_ready(*process);
            self.copy(*process);
        }
        let now_ns = self.node.clock().mono_ns();
        if now_ns >= self.propose_ns
            && let Some((process, joins, slots)) = self.next_proposal(&processes)
        {
            // All nodes together change the table a hundred times a second at most.
            let pause_ms = PERIOD_MS.max(PERIOD_PER_MEMBER_MS * table.members.len() as u64);
            (self.propose_ns, self.last_proposed) = (now_ns + pause_ms * 1_000_000, process.0);
            self.propose(table, process, joins, &slots).await;
        }
        !self.replicas.is_empty()
    }

    /// Drops slots that have a new epoch, and opens streams to new replicas.
    fn follow_table(&mut self, table: &SlotTable) {
        let id = self.node.id();
        let is_member = table.current_member(id, self.node.incarnation()).is_some();
        let mut epochs = vec![0; SLOT_COUNT];
        for range in table.owned_ranges(id).filter(|_| is_member) {
            epochs[usize::from(range.start)..=usize::from(range.end)].fill(range.epoch);
        }
        let changed = (0..).zip(self.epochs.iter().zip(&epochs)).filter(|(_, (old, new))| old != new);
        let changed = to_set(changed.filter_map(|(number, _)| Slot::new(number)));
        (self.epochs, self.version) = (epochs, table.full_version());
        let wanted = if is_member { table.replica_changes(id) } else { Vec::new() };
        let mut processes: Vec<Process> =
            wanted.iter().map(|change| (change.replica, change.replica_incarnation)).collect();
        for range in table.owned_ranges(id).filter(|_| is_member) {
            processes.extend(table.in_sync(range.start).map(|member| (member.id, member.incarnation)));
        }
        for (replica, known) in &mut self.replicas {
            known.proposed = without(&known.proposed, &changed);
            // The proposal may still be accepted.
            let is_current = table.current_member(*replica, known.incarnation).is_some();
            if is_current && !known.proposed.is_empty() {
                processes.push((*replica, known.incarnation));
            }
        }
        processes.sort_unstable();
        processes.dedup();
        let streams = self.node.streams();
        for process in streams.set_replicas(&processes) {
            tokio::spawn(sender::send_changes(Arc::clone(&self.node), process));
        }
        self.replicas.retain(|id, known| processes.contains(&(*id, known.incarnation)));
        for process in processes {
            let known = self.replicas.entry(process.0).or_insert_with(|| Replica::new(process.1));
            known.targets = Targets::new(table, id, process.0, &wanted);
            streams.remove_slots(process, |slot| changed.contains(slot));
        }
    }

    fn is_stalled(&self, process: Process) -> bool {
        self.node.streams().is_stalled(process, self.node.local().lease_ns() / 2)
    }

    /// Counts a replica for its in-sync slots, and for those that it should join and has a copy of. Returns
    /// whether this has changed.
    fn update_counted(&mut self, process: Process) -> bool {
        let is_stalled = self.is_stalled(process);
        let streams = self.node.streams();
        let Some(known) = self.replicas.get_mut(&process.0) else { return false };
        let Targets { in_sync, joins, .. } = &known.targets;
        let used = to_set(in_sync.iter().chain(joins.iter()).chain(known.proposed.iter()));
        streams.remove_slots(process, |slot| !used.contains(slot));
        let attached = streams.slots(process);
        let joining = joins.iter().filter(|slot| !is_stalled && attached.contains(*slot));
        let counted = to_set(in_sync.iter().chain(known.proposed.iter()).chain(joining));
        let is_changed = counted != known.counted;
        streams.set_counted(process, &counted);
        if counted.iter().any(|slot| !attached.contains(slot)) {
            known.copy_ns = self.node.clock().mono_ns() + LOSS_PAUSE_MS * 1_000_000;
        }
        known.counted = counted;
        is_changed
    }

    /// Makes replies wait for the counted replicas.
    fn publish_awaited(&mut self) {
        let replication = &self.node.hub().replication;
        let mut awaited: BTreeMap<Slot, Vec<NodeId>> = BTreeMap::new();
        for (id, known) in &self.replicas {
            known.counted.iter().for_each(|slot| awaited.entry(slot).or_default().push(*id));
        }
        for (slot, nodes) in awaited.iter().filter(|(slot, nodes)| self.awaited.get(slot) != Some(nodes)) {
            replication.set_replicas(*slot, nodes);
        }
        for slot in self.awaited.keys().filter(|slot| !awaited.contains_key(slot)) {
            replication.set_replicas(*slot, &[]);
        }
        self.node.streams().set_awaited(to_set(awaited.keys().copied()));
        self.awaited = awaited;
    }

    /// Finds the counted slots of which a replica has every acknowledged write. These are the writes from
    /// before it was counted, because replies to all later ones wait for it.
    fn update_ready(&mut self, process: Process) {
        let streams = self.node.streams();
        let Some(known) = self.replicas.get_mut(&process.0) else { return };
        let Replica { counted, ready, waiting, ready_at, .. } = known;
        if streams.has_applied(process, ready_at) {
            *ready = to_set(ready.iter().chain(waiting.iter()));
            *waiting = SlotSet::default();
        }
        let is_counted = |slot: &Slot| counted.contains(*slot);
        *ready = to_set(ready.iter().filter(is_counted));
        *waiting = to_set(waiting.iter().filter(is_counted));
        if waiting.is_empty() {
            *waiting = without(counted, ready);
            // This locks all shards.
            if !waiting.is_empty() {
                *ready_at = streams.log_positions();
            }
        }
    }

    /// The next replica that should join the in-sync members of some slots or leave them. Replies may wait for
    /// one that should leave, so it comes first.
    fn next_proposal(&self, processes: &[Process]) -> Option<(Process, bool, SlotSet)> {
        let mut proposals: Vec<(Process, bool, SlotSet)> =
            processes.iter().filter_map(|process| self.proposal(*process)).collect();
        proposals.sort_by_key(|(process, joins, _)| (*joins, process.0 <= self.last_proposed, process.0));
        proposals.into_iter().next()
    }

    /// The slots that a replica should leave, or else those that it can join now.
    fn proposal(&self, process: Process) -> Option<(Process, bool, SlotSet)> {
        let (streams, is_stalled) = (self.node.streams(), self.is_stalled(process));
        let (attached, known) = (streams.slots(process), self.replicas.get(&process.0)?);
        let Targets { in_sync, joins, leaves } = &known.targets;
        let is_unwanted = |slot: &Slot| {
            is_stalled
                || !attached.contains(*slot)
                || leaves.contains(*slot)
                || !in_sync.contains(*slot) && !joins.contains(*slot)
        };
        let leaving = to_set(in_sync.iter().chain(known.proposed.iter()).filter(is_unwanted));
        if !leaving.is_empty() {
            return Some((process, false, leaving));
        }
        let is_ready = |slot: &Slot| !is_stalled && attached.contains(*slot) && known.ready.contains(*slot);
        let joining = to_set(joins.iter().filter(is_ready));
        (!joining.is_empty()).then_some((process, true, joining))
    }

    /// Proposes that a replica joins the in-sync members of slots or leaves them.
    async fn propose(&mut self, table: &SlotTable, process: Process, joins: bool, slots: &SlotSet) {
        let Some(known) = self.replicas.get_mut(&process.0) else { return };
        if joins {
            slots.iter().for_each(|slot| known.proposed.insert(slot));
        }
        let change = TableChange::SetInSync {
            id: self.node.id(),
            incarnation: self.node.incarnation(),
            replica: process.0,
            replica_incarnation: process.1,
            joins,
            slots: to_ranges(slots),
            known: table.version,
        };
        match self.node.tables().submit(change).await {
            Ok(version) => self.node.tables().wait_for_version(version).await,
            // An earlier attempt may have been accepted, although its response was lost.
            Err(SubmitError::Rejected(_)) => self.node.tables().refresh().await,
            Err(SubmitError::NoLeader) => {}
        }
        let latest = self.node.ownership().table();
        known.proposed = without_decided(&known.proposed, &latest, table.version);
    }

    /// Copies slots to a replica that should have them.
    fn copy(&mut self, process: Process) {
        let (streams, now_ns) = (self.node.streams(), self.node.clock().mono_ns());
        let Some(known) = self.replicas.get_mut(&process.0) else { return };
        if known.has_copy_failed.swap(false, Ordering::Relaxed) {
            known.copy_ns = now_ns + COPY_RETRY_MS * 1_000_000;
        }
        let mut copying = self.copying.lock();
        let is_possible = known.copy_ns <= now_ns
            && copying.len() < COPIES_MAX
            && !copying.contains_key(&process.0)
            && streams.open_stream(process).is_some();
        if !is_possible {
            return;
        }
        let attached = streams.slots(process);
        let is_busy = |slot: &Slot| copying.values().any(|slots| slots.contains(*slot));
        // A copy replaces the keys of a replica, which may be about to become an in-sync member with them.
        let is_missing = |slot: &Slot| !attached.contains(*slot) && !known.proposed.contains(*slot);
        let missing = known.targets.joins.iter().filter(|slot| is_missing(slot) && !is_busy(slot));
        let slots: Vec<Slot> = missing.take(MIGRATION_SLOTS_MAX).collect();
        if slots.is_empty() {
            return;
        }
        copying.insert(process.0, to_set(slots.iter().copied()));
        drop(copying);
        let (node, copying) = (Arc::clone(&self.node), Arc::clone(&self.copying));
        let has_failed = Arc::clone(&known.has_copy_failed);
        tokio::spawn(async move {
            if let Err(error) = copy_slots(&node, process, &slots).await {
                tracing::info!("cannot copy {} slots to node {}: {error}", slots.len(), process.0.short());
                has_failed.store(true, Ordering::Relaxed);
            }
            copying.lock().remove(&process.0);
        });
    }
}

impl Replica {
    fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            targets: Targets::default(),
            counted: SlotSet::default(),
            ready: SlotSet::default(),
            waiting: SlotSet::default(),
            ready_at: Vec::new(),
            proposed: SlotSet::default(),
            copy_ns: 0,
            has_copy_failed: Arc::default(),
        }
    }
}

/// The slots of a set without a decision after the version `known`. Such a decision shows the result of the
/// proposals that are based on this version or an earlier one, or makes them void.
fn without_decided(slots: &SlotSet, table: &SlotTable, known: u64) -> SlotSet {
    let is_decided =
        |slot: &Slot| table.range_containing(slot.number()).is_some_and(|range| range.decided_at > known);
    to_set(slots.iter().filter(|slot| !is_decided(slot)))
}

/// The slots of a set that are not in the other.
fn without(slots: &SlotSet, others: &SlotSet) -> SlotSet {
    to_set(slots.iter().filter(|slot| !others.contains(*slot)))
}

#[cfg(test)]
mod tests {
    use super::{from_ranges, without_decided};
    use crate::cluster::slot_table::TableChange;
    use crate::cluster::slot_table::tests::{member, table_of};

    /// The response to a proposal may be lost, and a second attempt is refused then.
    #[test]
    fn a_proposal_is_open_until_there_is_a_later_decision() {
        let mut table = table_of(2);
        let (known, id) = (table.version, table.owner(0).expect("an owner").id);
        let replica = [0, 1].map(|number| member(number).id).into_iter().find(|other| *other != id);
        let proposed = from_ranges(&[(0, 1)]);
        assert_eq!(without_decided(&proposed, &table, known), proposed);
        let change = TableChange::SetInSync {
            id,
            incarnation: 1,
            replica: replica.expect("another node"),
            replica_incarnation: 1,
            joins: true,
            slots: vec![(0, 0)],
            known,
        };
        table.apply(&change).expect("a replica");
        assert_eq!(without_decided(&proposed, &table, known), from_ranges(&[(1, 1)]));
    }
}
