//! In-sync members of this node's slots: copies slots to new replicas, proposes replicas as in sync, and
//! removes replicas that have fallen behind.
//!
//! Replies wait for a replica from before it is proposed as in sync (R7) until the slot table shows that it is
//! not (R6). The result of a proposal may be unknown. Then the replica counts until a later proposal is
//! decided, because that one voids all earlier ones.
//!
//! A copy is [detached](larder_hub::mailboxes::replication) from the stop of its member, or of this node, on. It stays in sync until a
//! write misses it. When both nodes run again, the stream *resumes* its slots, and a [`Repair`] compares them. They stay
//! detached until its end: the copy may have a key that this node has evicted, and the log would not show its deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::replication::anti_entropy::Repair;
use crate::replication::checksum::next_slots;
use crate::replication::copy_batches::CopyBatches;
use crate::replication::copy_source::FirstCopy;
use crate::replication::error::TransferError;
use crate::replication::sender;
use crate::replication::streams::ReplicaStreams;
use crate::slots::ownership::UnloggedSlots;
use crate::table_client::SubmitError;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::in_sync::ReplicaChange;
use larder_cluster::slot_table::{Member, SlotTable, TableChange};
use larder_config::choices::EvictionPolicy;

/// Time between two checks while there is work, and between two proposals of this node.
const PERIOD_MS: u64 = 100;
/// The same for proposals in a large cluster, for each member. All nodes together add replicas 20 times a second.
const PERIOD_PER_MEMBER_MS: u64 = 50;
/// Time without a new slot table before the replicas are planned, unless `PERIOD_MS` has passed. A plan takes
/// milliseconds. New tables come in bursts during hand-overs, whose paused clients would wait for each plan.
const SETTLE_MS: u64 = 20;
/// Concurrent first copies from this node.
const COPIES_MAX: usize = 2;
/// Time for which the plan avoids a node that has refused even a one-slot batch for lack of memory.
const OUT_OF_MEMORY_MS: u64 = 10_000;
/// Hash slots that a detached copy leaves one by one. After further writes it leaves all, because each proposal delays a
/// reply and splits a range.
const MISSED_SLOTS_MAX: usize = 32;
/// Comparisons that fail in a row, although the stream works, until their slots get a new copy instead.
const FAILED_COMPARISONS_MAX: u32 = 3;
/// Pause after a failed comparison.
const COMPARISON_RETRY_MS: u64 = 500;

/// Keeps the in-sync members of this node's slots as the slot table wants them.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut copies = node.ownership().subscribe_to_changes();
    let mut activity = node.streams().subscribe_to_activity();
    let mut sets = InSyncSets::new(Arc::clone(&node));
    loop {
        sets.follow_tables(&mut tables).await;
        copies.mark_unchanged();
        let is_active = *activity.borrow_and_update();
        sets.step();
        let has_work = sets.table.replicas > 0 || !sets.replicas.is_empty();
        let is_at_rest = !is_active && sets.is_settled();
        let next_check = async {
            if is_at_rest {
                tokio::select! {
                    biased;
                    _ = copies.changed() => {}
                    _ = activity.changed() => {}
                }
            }
            sleep(Duration::from_millis(PERIOD_MS)).await;
        };
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            Some(Ok((process, result))) = sets.copies.join_next() => sets.end_copy(process, result),
            Some(Ok((process, result))) = sets.comparisons.join_next() => sets.end_comparison(process, result),
            Some(_) = sets.proposal.join_next() => {}
            () = node.hub().replication.wait_for_missed() => {}
            () = next_check, if has_work => {}
        }
    }
}

/// The replicas of this node's slots.
struct InSyncSets {
    node: Arc<Node>,
    table: Arc<SlotTable>,
    /// Slots of this process in that table.
    owned: SlotSet,
    /// Slots of which this node should be a replica; `None` until the plan for that table is known.
    planned: Option<SlotSet>,
    replicas: BTreeMap<NodeProcess, Replica>,
    copies: JoinSet<(NodeProcess, Result<(), TransferError>)>,
    /// At most one for each replica, with the result of [`Repair::after_restart`].
    comparisons: JoinSet<(NodeProcess, Option<SlotSet>)>,
    /// Nodes that the plan avoids, each until a time on the monotonic clock.
    out_of_memory: BTreeMap<NodeId, u64>,
    /// At most one.
    proposal: JoinSet<()>,
    /// Table version on which the last proposal was based.
    proposed_on: u64,
    /// Time of the last proposal, on the monotonic clock.
    proposed_ns: u64,
}

/// A node that replicates own slots, or should.
#[derive(Default)]
struct Replica {
    /// Slots of which it is an in-sync member, except the detached ones.
    in_sync: SlotSet,
    /// Slots of which it is an in-sync member without getting their changes.
    detached: SlotSet,
    /// Slots in which a write has missed its detached copy.
    missed: SlotSet,
    /// Detached slots that its stream has again.
    resumed: SlotSet,
    /// The resumed slots of the comparison in progress.
    comparing: Option<SlotSet>,
    failed_comparisons: u32,
    /// Detached slots whose copy it has lost, or which cannot be compared.
    unusable: SlotSet,
    /// See [`SlotTable::uncompared_slots`].
    uncompared: SlotSet,
    /// Slots whose in-sync members it should join, and leave.
    joins: SlotSet,
    leaves: SlotSet,
    /// Slots with a proposal to add it whose result is unknown.
    proposed: SlotSet,
    /// Slots for which replies wait for it.
    counted: SlotSet,
    /// Counted slots of which it has every acknowledged write.
    ready: SlotSet,
    /// Counted slots that are ready when it has applied the blocks in `ready_at`, one for each shard.
    waiting: SlotSet,
    ready_at: Vec<u64>,
    is_stalled: bool,
    /// Last time at which it was not stalled, on the boot clock.
    responsive_ns: u64,
    batches: CopyBatches,
}

impl Replica {
    /// Slots that its stream should have.
    fn used(&self) -> SlotSet {
        self.in_sync.union(&self.joins).union(&self.proposed).union(&self.resumed)
    }

    /// Takes resumed slots out of its stream, where they would pass for a complete first copy.
    fn suspend(&mut self, streams: &ReplicaStreams, process: NodeProcess, slots: &SlotSet) {
        streams.remove_slots(process, &self.resumed.intersection(slots));
        self.resumed = self.resumed.without(slots);
        self.comparing = self.comparing.take().map(|comparing| comparing.without(slots));
    }

    /// Slots in which its copy must leave the in-sync members if it is detached.
    fn ending_slots(&self) -> SlotSet {
        let ending = self.missed.union(&self.leaves).union(&self.unusable);
        let is_many = self.missed.hash_part().len() > MISSED_SLOTS_MAX;
        if is_many { ending.union(&SlotSet::hash_slots()) } else { ending }
    }
}

impl InSyncSets {
    fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            table: Arc::default(),
            owned: SlotSet::default(),
            planned: None,
            replicas: BTreeMap::new(),
            copies: JoinSet::new(),
            comparisons: JoinSet::new(),
            out_of_memory: BTreeMap::new(),
            proposal: JoinSet::new(),
            proposed_on: 0,
            proposed_ns: 0,
        }
    }

    /// Whether the in-sync members are those of the plan, so that only a change can call for another step.
    fn is_settled(&self) -> bool {
        let is_settled = |(process, replica): (&NodeProcess, &Replica)| {
            let pending =
                replica.joins.union(&replica.leaves).union(&replica.proposed).union(&replica.uncompared);
            let is_at_rest = match self.table.current_member(process.id, process.incarnation) {
                Some(_) => !replica.in_sync.is_empty() && replica.detached.is_empty() && !replica.is_stalled,
                None => !replica.detached.intersects(&replica.ending_slots()),
            };
            pending.is_empty() && is_at_rest
        };
        !self.node.hub().replication.lacks_room()
            && self.out_of_memory.is_empty()
            && self.replicas.iter().all(is_settled)
    }

    /// Applies new slot tables until none has arrived for `SETTLE_MS`, `PERIOD_MS` has passed, or a write misses a copy.
    async fn follow_tables(&mut self, tables: &mut watch::Receiver<Arc<SlotTable>>) {
        let deadline_ns = self.node.clock().mono_ns() + PERIOD_MS * 1_000_000;
        loop {
            let table = tables.borrow_and_update().clone();
            if !self.follow_table(table) || self.node.clock().mono_ns() >= deadline_ns {
                return;
            }
            tokio::select! {
                biased;
                () = self.node.hub().replication.wait_for_missed() => return,
                // The next round sees whether the table has changed.
                _ = timeout(Duration::from_millis(SETTLE_MS), tables.changed()) => {}
            }
        }
    }

    /// Takes the in-sync members from a slot table, and drops the slots with a new epoch. Returns false if the table
    /// is not new.
    fn follow_table(&mut self, table: Arc<SlotTable>) -> bool {
        if table.full_version() == self.table.full_version() {
            return false;
        }
        let before = std::mem::replace(&mut self.table, Arc::clone(&table));
        let id = self.node.id();
        let owned = table
            .current_member(id, self.node.incarnation())
            .map(|_| table.owned_slots(id))
            .unwrap_or_default();
        let is_recovery = table.generation != before.generation;
        let unchanged = table
            .slots_where(|range| range.epoch <= before.version && !is_recovery)
            .intersection(&owned)
            .intersection(&self.owned);
        let changed = self.owned.union(&owned).without(&unchanged);
        for slot in changed.iter() {
            self.node.hub().replication.record_new_owner(slot);
        }
        for member in table.owned_ranges(id).flat_map(|range| table.in_sync_members(range)) {
            self.replicas.entry(member.process()).or_default();
        }
        let undecided =
            table.slots_where(|range| range.decided_at <= self.proposed_on).intersection(&unchanged);
        for (process, replica) in &mut self.replicas {
            let member = table.current_member(process.id, process.incarnation);
            let own = member.map(|_| owned.clone()).unwrap_or_default();
            let is_listed = table.member(process.id).is_some_and(|member| member.process() == *process);
            let listed = if is_listed {
                table.in_sync_slots(process.id).intersection(&owned)
            } else {
                SlotSet::default()
            };
            if !replica.detached.is_subset(&listed) {
                // The next stream tells the member that it can drop these copies.
                self.node.streams().close(*process);
            }
            replica.detached = replica.detached.intersection(&unchanged).intersection(&listed);
            replica.suspend(
                self.node.streams(),
                *process,
                &SlotSet::all().without(&replica.detached.intersection(&own)),
            );
            replica.uncompared =
                member.map(|member| table.uncompared_slots(member)).unwrap_or_default().intersection(&own);
            replica.in_sync = listed.without(&replica.detached);
            replica.proposed = replica.proposed.intersection(&undecided).intersection(&own);
            replica.joins = replica.joins.intersection(&unchanged).intersection(&own);
            self.node.streams().remove_slots(*process, &changed);
        }
        self.owned = owned;
        self.planned = None;
        self.update_streams();
        if is_recovery && before.cluster.is_bootstrapped() {
            // The recovered table may list a copy that this node has removed, and that has missed writes since.
            self.node.hub().replication.note_writes(|_| true);
        }
        true
    }

    fn plan(&mut self) -> SlotSet {
        let mut plan = self.table.replica_plan(&self.out_of_memory.keys().copied().collect::<Vec<_>>());
        if self.node.hub().config.load().cluster_announce_replicas && self.out_of_memory.is_empty() {
            plan.group_by_primary();
        }
        for replica in self.replicas.values_mut() {
            (replica.joins, replica.leaves) = Default::default();
        }
        for change in plan.changes(self.node.id()) {
            let replica = self.replicas.entry(change.process()).or_default();
            let slots = if change.joins { &mut replica.joins } else { &mut replica.leaves };
            *slots = SlotSet::from_ranges(&change.slots).intersection(&self.owned);
        }
        plan.slots_of(self.node.id())
    }

    fn step(&mut self) {
        let now_ns = self.node.clock().mono_ns();
        let avoided = self.out_of_memory.len();
        self.out_of_memory.retain(|_, until_ns| now_ns < *until_ns);
        self.planned.take_if(|_| self.out_of_memory.len() < avoided);
        let planned = self.planned.take().unwrap_or_else(|| self.plan());
        self.node.ownership().set_planned_copies(&self.table, self.planned.insert(planned));
        self.update_streams();
        for (process, replica) in &mut self.replicas {
            self.node.streams().remove_slots(*process, &SlotSet::all().without(&replica.used()));
            update_ready(&self.node, *process, replica);
        }
        self.compare_copies();
        self.publish_uncopied();
        self.start_copies();
        self.propose();
    }

    /// Tells the commands which slots get no new replica for lack of memory.
    fn publish_uncopied(&self) {
        let hub = self.node.hub();
        // A node that evicts refuses copies only for some minutes, in which its cluster must stay writable.
        let is_refusal_final = hub.config.load().maxmemory_policy == EvictionPolicy::NoEviction;
        let mut held = SlotSet::default();
        let mut awaiting = SlotSet::default();
        let mut arriving = SlotSet::default();
        for (process, replica) in &self.replicas {
            awaiting = awaiting.union(&replica.joins);
            if hub.replication.is_full(process.id) {
                // It may drop these copies, and no write must get through before the next plan.
                awaiting = awaiting.union(&replica.in_sync);
                continue;
            }
            held = held.union(&replica.in_sync);
            if !(is_refusal_final && self.out_of_memory.contains_key(&process.id)) {
                arriving = arriving.union(&replica.joins);
            }
        }
        hub.replication.set_uncopied(&awaiting.without(&arriving), &awaiting.without(&held));
    }

    /// Opens and ends streams, and serves the slots that arrived with their replicas.
    fn update_streams(&mut self) {
        let node = Arc::clone(&self.node);
        let unlogged = node.ownership().unlogged();
        self.detach_copies(&unlogged);
        // An unused stream stays until it has told its node to drop the last copies.
        let is_needed = |process: &NodeProcess, replica: &Replica| {
            let is_member = self.table.current_member(process.id, process.incarnation).is_some();
            is_member
                && (!replica.used().union(&replica.detached).is_empty()
                    || !replica.is_stalled && !node.streams().is_idle(*process))
        };
        let processes: Vec<NodeProcess> = self
            .replicas
            .iter()
            .filter(|(process, replica)| is_needed(process, replica))
            .map(|(process, _)| *process)
            .collect();
        for process in node.streams().set_replicas(&processes) {
            tokio::spawn(sender::send_changes(Arc::clone(&node), process));
        }
        if !unlogged.all.is_empty() {
            let continued = |(process, replica): (&NodeProcess, &Replica)| {
                (*process, replica.in_sync.intersection(&unlogged.continued))
            };
            let replicas: Vec<(NodeProcess, SlotSet)> = self.replicas.iter().map(continued).collect();
            node.streams().adopt(&unlogged.all.intersection(&self.owned), &replicas);
        }
        self.update_counted();
        self.replicas.retain(|process, replica| {
            processes.contains(process) || !replica.detached.is_empty() || replica.comparing.is_some()
        });
        if !unlogged.all.is_empty() {
            node.ownership().serve_logged(&unlogged.all);
        }
    }

    /// Detaches the copies that get no changes because of a stop. Call it while replies still wait for them.
    fn detach_copies(&mut self, unlogged: &UnloggedSlots) {
        // A restored process keeps the state of its snapshot until a table lists it.
        let Some(own) = self.table.current_member(self.node.id(), self.node.incarnation()) else { return };
        let streams = self.node.streams();
        let mut detached = SlotSet::default();
        let mut added = SlotSet::default();
        for (process, replica) in &mut self.replicas {
            let member = self.table.current_member(process.id, process.incarnation);
            // The copies were equal at the hand-over, but one of the two nodes may have restarted since.
            let joined_at = own.joined_at.max(member.map_or(0, |member| member.joined_at));
            let continued =
                self.table.slots_where(|range| range.epoch > joined_at).intersection(&unlogged.continued);
            let unattached = replica.in_sync.without(&streams.slots(*process)).without(&continued);
            let is_stalled = || streams.is_stalled(*process, self.node.local().lease_ns() / 2);
            let slots = match member {
                None => replica.in_sync.clone(),
                Some(member) if member.is_restarting() && !replica.counted.is_empty() && is_stalled() => {
                    replica.in_sync.clone()
                }
                Some(member) if member.is_restarting() => unattached,
                // A copy that has had a stream is lost, and one of a slot that is still arriving will get a stream.
                Some(_) if unattached.is_subset(&replica.counted) => SlotSet::default(),
                Some(_) => {
                    unattached.without(&replica.counted).intersection(&self.node.ownership().taken_over())
                }
            };
            replica.in_sync = replica.in_sync.without(&slots);
            replica.detached = replica.detached.union(&slots);
            detached = detached.union(&replica.detached);
            added = added.union(&slots);
        }
        let hub = self.node.hub();
        // Commands note their writes from here on, and the logs show the earlier ones.
        hub.replication.set_detached(&detached);
        let emptied = unlogged.all.without(&unlogged.continued);
        let missed = hub.replication.unreplicated(&hub.keyspace, &added).union(&emptied);
        hub.replication.note_writes(|slot| missed.contains(slot));
    }

    /// Resumes the detached copies of the members that run, and compares them batch by batch.
    fn compare_copies(&mut self) {
        let hub = self.node.hub();
        let streams = self.node.streams();
        for (&process, replica) in &mut self.replicas {
            if replica.detached.is_empty() {
                replica.missed = SlotSet::default();
            }
            let member = self.table.current_member(process.id, process.incarnation);
            if replica.detached.is_empty() || member.is_none_or(Member::is_restarting) {
                // A member that has stopped reports no copies, although its snapshot has them.
                replica.unusable = SlotSet::default();
                replica.suspend(streams, process, &SlotSet::all());
                continue;
            }
            let is_cut = self.table.is_link_broken(self.node.id(), process.id);
            let lost = if is_cut {
                replica.detached.clone()
            } else {
                replica.resumed.without(&streams.slots(process))
            };
            replica.unusable = replica.unusable.union(&lost);
            let waiting = replica.detached.without(&replica.resumed).without(&replica.ending_slots());
            let slots = waiting.intersection(&hub.cluster.router.served());
            if !slots.is_empty() {
                streams.adopt(&slots, &[(process, slots.clone())]);
                replica.resumed = replica.resumed.union(&slots);
            }
            // Later changes must not be applied to a copy that lacks a write from before the log. That stream is not open yet.
            replica.missed = replica.missed.union(&replica.detached.intersection(&hub.replication.missed()));
            replica.suspend(streams, process, &replica.ending_slots());
            if replica.comparing.is_none() && !replica.resumed.is_empty() && !replica.is_stalled {
                let slots = replica.comparing.insert(next_slots(hub, &replica.resumed)).clone();
                let repair = Repair::new(Arc::clone(&self.node), process, slots);
                let comparing = async move { (process, compare_slots(repair).await) };
                self.comparisons.spawn_on(comparing, self.node.threads().sending(process.id));
            }
        }
    }

    /// Attaches the copies that are equal now. There is no `unrepaired` set if the comparison has failed.
    fn end_comparison(&mut self, process: NodeProcess, unrepaired: Option<SlotSet>) {
        let streams = self.node.streams();
        let Some(replica) = self.replicas.get_mut(&process) else { return };
        let slots = replica.comparing.take().unwrap_or_default();
        if unrepaired.is_none() {
            // A member that is down may have a snapshot, and its absence may not be recorded yet.
            replica.failed_comparisons +=
                u32::from(!replica.is_stalled && streams.open_stream(process).is_some());
            if replica.failed_comparisons < FAILED_COMPARISONS_MAX {
                return;
            }
        }
        replica.failed_comparisons = 0;
        replica.unusable = replica.unusable.union(unrepaired.as_ref().unwrap_or(&slots));
        let ending = replica.ending_slots().union(&self.node.hub().replication.missed());
        let equal = slots.without(&ending).intersection(&streams.slots(process));
        replica.resumed = replica.resumed.without(&equal);
        replica.detached = replica.detached.without(&equal);
        replica.in_sync = replica.in_sync.union(&equal);
        // Replies must wait for these copies before the next step lets writes pass (R7).
        self.update_counted();
    }

    /// The detached copies that should leave the in-sync members, above all those that a write has `missed`. The copies of
    /// `withheld` slots are the only ones, so they leave for no other reason.
    fn ending_copies(&mut self, missed: &SlotSet, withheld: &SlotSet) -> Vec<ReplicaChange> {
        let mut changes = Vec::new();
        for (process, replica) in &mut self.replicas {
            replica.missed = replica.missed.union(&replica.detached.intersection(missed));
            let slots =
                replica.detached.intersection(&replica.ending_slots()).without(&withheld.without(missed));
            let NodeProcess { id: replica, incarnation: replica_incarnation } = *process;
            let change =
                ReplicaChange { replica, replica_incarnation, joins: false, slots: slots.to_ranges() };
            changes.extend(Some(change).filter(|_| !slots.is_empty()));
        }
        changes
    }

    /// The slots in which a present member has a detached copy.
    fn slots_to_compare(&self) -> SlotSet {
        let replicas = self.table.present().filter_map(|member| self.replicas.get(&member.process()));
        replicas.fold(SlotSet::default(), |slots, replica| slots.union(&replica.detached))
    }

    /// Makes replies wait for each replica in its in-sync slots, and in those that it should join and has a copy of.
    fn update_counted(&mut self) {
        let streams = self.node.streams();
        let replication = &self.node.hub().replication;
        let mut changed = SlotSet::default();
        let mut awaited = SlotSet::default();
        for (process, replica) in &mut self.replicas {
            replica.is_stalled = streams.is_stalled(*process, self.node.local().lease_ns() / 2);
            if !replica.is_stalled {
                replica.responsive_ns = self.node.clock().boot_ns();
            }
            let attached = streams.slots(*process);
            let mut counted = replica.in_sync.union(&replica.proposed);
            if !counted.is_subset(&attached) {
                replica.batches.note_loss(self.node.clock().mono_ns());
            }
            if !replica.is_stalled {
                counted = counted.union(&replica.joins.intersection(&attached));
            }
            streams.set_counted(*process, &counted);
            changed =
                changed.union(&counted.without(&replica.counted)).union(&replica.counted.without(&counted));
            awaited = awaited.union(&counted);
            let valid = counted.intersection(&attached);
            replica.ready = replica.ready.intersection(&valid);
            replica.waiting = replica.waiting.intersection(&valid);
            replica.counted = counted;
        }
        replication
            .set_active(!awaited.is_empty() || self.table.replicas > 0 && self.table.present().count() > 1);
        let mut nodes: Vec<NodeId> = Vec::new();
        for slot in changed.iter() {
            nodes.clear();
            nodes.extend(
                self.replicas
                    .iter()
                    .filter(|(_, replica)| replica.counted.contains(slot))
                    .map(|(process, _)| process.id),
            );
            replication.set_replicas(slot, &nodes);
        }
        streams.set_awaited(awaited);
    }

    /// Proposes the replicas that should leave the in-sync members of some slots, and those that can join.
    fn propose(&mut self) {
        let now_ns = self.node.clock().mono_ns();
        let missed = self.node.hub().replication.missed();
        // The replicas of these slots have the only copies.
        let withheld = self.node.ownership().withheld();
        let mut changes = self.ending_copies(&missed, &withheld);
        let mut is_urgent = !changes.is_empty();
        let lease_ns = self.node.local().lease_ns();
        let renewed_ns = self.node.hub().cluster.router.lease_until_ns().saturating_sub(lease_ns);
        // The table would take any decision on these slots for the end of their comparison.
        let to_compare = self.slots_to_compare();
        for (process, replica) in &self.replicas {
            // If the leader has not answered during the stall either, this node may be the one
            // that receives nothing. It is about to fail then, and its replicas must stay to take over.
            if replica.is_stalled && renewed_ns + lease_ns / 4 < replica.responsive_ns {
                continue;
            }
            let healthy =
                if replica.is_stalled { SlotSet::default() } else { self.node.streams().slots(*process) };
            let listed = replica.in_sync.union(&replica.proposed).without(&withheld);
            // Replies wait for a lost replica until it has left.
            is_urgent |= !listed.is_subset(&healthy);
            let leaves = replica.leaves.without(&to_compare);
            let staying = replica.in_sync.union(&replica.joins).without(&leaves).intersection(&healthy);
            let mut joining = replica.joins.intersection(&replica.ready);
            // One proposal for all batches keeps the ranges whole.
            if replica.resumed.is_empty() {
                joining = joining.union(&replica.uncompared.without(&to_compare));
            }
            let joining = joining.intersection(&staying);
            for (joins, slots) in [(false, listed.without(&staying)), (true, joining)] {
                let NodeProcess { id: replica, incarnation: replica_incarnation } = *process;
                changes.push(ReplicaChange { replica, replica_incarnation, joins, slots: slots.to_ranges() });
            }
        }
        changes.retain(|change| !change.slots.is_empty());
        let period_ms =
            if is_urgent { PERIOD_MS } else { PERIOD_PER_MEMBER_MS * self.table.members.len() as u64 };
        if changes.is_empty()
            || !self.proposal.is_empty()
            || missed.is_empty() && now_ns < self.proposed_ns + period_ms * 1_000_000
        {
            return;
        }
        self.log_lost_replicas();
        for change in changes.iter().filter(|change| change.joins) {
            let replica = self.replicas.entry(change.process()).or_default();
            replica.proposed =
                replica.proposed.union(&SlotSet::from_ranges(&change.slots).intersection(&replica.joins));
        }
        self.proposed_on = self.table.version;
        self.proposed_ns = now_ns;
        let node = Arc::clone(&self.node);
        let known = self.table.version;
        let change =
            TableChange::SetInSync { id: node.id(), incarnation: node.incarnation(), changes, known };
        self.proposal.spawn(async move {
            match node.tables().submit(change).await {
                Ok(version) => node.tables().wait_for_version(version).await,
                // An earlier attempt may have been accepted, although its response was lost.
                Err(SubmitError::Rejected(_)) => node.tables().refresh().await,
                Err(SubmitError::NoLeader) => {}
            }
        });
    }

    fn log_lost_replicas(&self) {
        for (process, replica) in &self.replicas {
            let (lost, reason) = match replica.is_stalled {
                true => (replica.in_sync.len(), "it does not keep up or does not respond"),
                false => (
                    replica.in_sync.without(&self.node.streams().slots(*process)).len(),
                    "it needs a new copy",
                ),
            };
            if lost > 0 {
                tracing::debug!(
                    "node {} is no longer in sync with {lost} slots: {reason}",
                    process.id.short()
                );
            }
        }
    }

    /// Copies slots to replicas that should have them.
    fn start_copies(&mut self) {
        if !self.table.is_placed() {
            return;
        }
        let hub = self.node.hub();
        let streams = self.node.streams();
        let copying = self.replicas.values().map(|replica| replica.batches.current());
        let mut free = copying.fold(hub.cluster.router.served(), |free, copying| free.without(copying));
        for (&process, replica) in &mut self.replicas {
            if self.copies.len() >= COPIES_MAX || replica.is_stalled {
                continue;
            }
            // A copy replaces the keys of a replica, which may be about to become an in-sync member with them.
            let missing = replica.joins.without(&streams.slots(process)).without(&replica.proposed);
            let missing = missing.intersection(&free);
            // A full node may refuse other copies, and each refusal delays the next one.
            let due = missing.intersection(&self.table.slots_due_to(process.id));
            let missing = if due.is_empty() { missing } else { due };
            let Some(slots) = replica.batches.begin(&hub.keyspace, &missing, hub.clock.mono_ns()) else {
                continue;
            };
            free = free.without(&slots);
            let node = Arc::clone(&self.node);
            let copying = async move { (process, copy_slots(&node, process, slots).await) };
            self.copies.spawn_on(copying, self.node.threads().sending(process.id));
        }
    }

    fn end_copy(&mut self, process: NodeProcess, result: Result<(), TransferError>) {
        let Some(replica) = self.replicas.get_mut(&process) else {
            return;
        };
        let now_ns = self.node.clock().mono_ns();
        if matches!(result, Err(TransferError::NoRoom)) && replica.batches.current().len() == 1 {
            self.out_of_memory.insert(process.id, now_ns + OUT_OF_MEMORY_MS * 1_000_000);
            self.planned = None;
        }
        replica.batches.end(process.id, result, now_ns);
    }
}

async fn copy_slots(node: &Node, to: NodeProcess, slots: SlotSet) -> Result<(), TransferError> {
    FirstCopy::begin(node, to, slots).await?.send().await
}

async fn compare_slots(repair: Repair) -> Option<SlotSet> {
    let unrepaired = repair.after_restart().await;
    if unrepaired.is_none() {
        sleep(Duration::from_millis(COMPARISON_RETRY_MS)).await;
    }
    unrepaired
}

/// Finds the counted slots of which a replica has every acknowledged write. These are the writes from before it was
/// counted, because replies to all later ones wait for it.
fn update_ready(node: &Node, process: NodeProcess, replica: &mut Replica) {
    if replica.waiting.is_empty() {
        replica.waiting = replica.counted.intersection(&replica.joins).without(&replica.ready);
        replica.ready_at = node.streams().log_positions(&replica.waiting);
    }
    if node.streams().has_applied(process, &replica.ready_at) {
        replica.ready = replica.ready.union(&std::mem::take(&mut replica.waiting));
    }
}
