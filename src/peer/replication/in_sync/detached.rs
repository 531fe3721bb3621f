//! Copies that stay in sync while their node or this one is stopped.
//!
//! A copy is [detached](larder_hub::mailboxes::replication) from the stop of its member, or of this node, on. It stays in
//! sync until a write misses it. When both nodes run again, the stream *resumes* its slots, and a [`Repair`] compares them.
//! They stay detached until its end: the copy may have a key that this node has evicted, and the log would not show its
//! deletion.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{InSyncSets, Replica};
use crate::replication::checksum::next_slots;
use crate::replication::repair::Repair;
use crate::replication::streams::ReplicaStreams;
use crate::slots::ownership::UnloggedSlots;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::Member;
use larder_cluster::slot_table::in_sync::ReplicaChange;

/// Hash slots that a detached copy leaves one by one. After further writes it leaves all, because each proposal delays a
/// reply and splits a range.
const MISSED_SLOTS_MAX: usize = 32;
/// Comparisons that fail in a row, although the stream works, until their slots get a new copy instead.
const FAILED_COMPARISONS_MAX: u32 = 3;
/// Pause after a failed comparison.
const COMPARISON_RETRY_MS: u64 = 500;

impl Replica {
    /// Takes resumed slots out of its stream, where they would pass for a complete first copy.
    pub(super) fn suspend(&mut self, streams: &ReplicaStreams, process: NodeProcess, slots: &SlotSet) {
        streams.remove_slots(process, &self.resumed.intersection(slots));
        self.resumed = self.resumed.without(slots);
        self.comparing = self.comparing.take().map(|comparing| comparing.without(slots));
    }

    /// Slots in which its copy must leave the in-sync members if it is detached.
    pub(super) fn ending_slots(&self) -> SlotSet {
        let ending = self.missed.union(&self.leaves).union(&self.unusable);
        let is_many = self.missed.hash_part().len() > MISSED_SLOTS_MAX;
        if is_many { ending.union(&SlotSet::hash_slots()) } else { ending }
    }
}

impl InSyncSets {
    /// Detaches the copies that get no changes because of a stop. Call it while replies still wait for them.
    pub(super) fn detach_copies(&mut self, unlogged: &UnloggedSlots) {
        // A restored process keeps the state of its snapshot until a table lists it.
        let Some(own) = self.table.current_member(self.node.id(), self.node.incarnation()) else { return };
        let streams = self.node.streams();
        let mut detached = SlotSet::default();
        let mut added = SlotSet::default();
        for (process, replica) in &mut self.replicas {
            let member = self.table.current_member(process.id, process.incarnation);
            // All copies were equal at the hand-over that began the epoch. If either node has returned since, its copy
            // must be compared first.
            let joined_at = own.joined_at.max(member.map_or(0, |member| member.joined_at));
            let continued =
                self.table.slots_where(|range| range.epoch > joined_at).intersection(&unlogged.continued);
            let unattached = replica.in_sync.without(&streams.slots(*process)).without(&continued);
            let is_stalled = || streams.is_stalled(*process, self.node.local().lease_ns() / 2);
            let slots = match member {
                // The member is absent and still in sync, so it has stopped with a snapshot.
                None => replica.in_sync.clone(),
                // The member has stopped replicating, but its absence is not recorded yet. As a stalled replica it
                // would be removed from all slots, although its snapshot is valid.
                Some(member) if member.is_restarting() && !replica.counted.is_empty() && is_stalled() => {
                    replica.in_sync.clone()
                }
                Some(member) if member.is_restarting() => unattached,
                // A counted copy has had a stream and lost it. It may lack writes, so it must leave the in-sync
                // members.
                Some(_) if unattached.is_subset(&replica.counted) => SlotSet::default(),
                // One of the two nodes has returned. A slot that is not taken over yet is left out, because
                // `update_streams` will adopt its copies.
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
        // Commands note their writes from here on, and the logs show the earlier ones. In the other order, a write
        // between the two steps would be in neither.
        hub.replication.set_detached(&detached);
        // This node serves these slots without their keys, so no other copy equals them.
        let emptied = unlogged.all.without(&unlogged.continued);
        let missed = hub.replication.unreplicated(&hub.keyspace, &added).union(&emptied);
        hub.replication.note_writes(|slot| missed.contains(slot));
    }

    /// Resumes the detached copies of the members that run, and compares them batch by batch.
    pub(super) fn compare_copies(&mut self) {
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
            // A copy behind a broken link can never be compared, and would block each hand-over of its slots. A resumed
            // slot that has left the stream was lost by the member, or its changesets were dropped.
            let lost = if is_cut {
                replica.detached.clone()
            } else {
                replica.resumed.without(&streams.slots(process))
            };
            replica.unusable = replica.unusable.union(&lost);
            let waiting = replica.detached.without(&replica.resumed).without(&replica.ending_slots());
            // A withheld slot is empty here, so a comparison would delete the last keys at the replica (R18).
            let slots = waiting.intersection(&hub.cluster.router.served());
            if !slots.is_empty() {
                streams.adopt(&slots, &[(process, slots.clone())]);
                replica.resumed = replica.resumed.union(&slots);
            }
            // A write from before the log is in no changeset, so later changes would be applied to an outdated copy. Each
            // such write is noted by now, because `adopt` has held its shard. The stream opens on this thread, so it
            // has sent no changeset of these slots yet.
            replica.missed = replica.missed.union(&replica.detached.intersection(&hub.replication.missed()));
            replica.suspend(streams, process, &replica.ending_slots());
            if replica.comparing.is_none() && !replica.resumed.is_empty() && !replica.is_stalled {
                let slots = next_slots(hub, &replica.resumed);
                replica.comparing = Some(slots.clone());
                let repair = Repair::new(Arc::clone(&self.node), process, slots);
                let comparing = async move { (process, compare_slots(repair).await) };
                self.comparisons.spawn_on(comparing, self.node.threads().sending(process.id));
            }
        }
    }

    /// Attaches the copies that are equal now. `unrepaired` has the slots that may still differ, and is `None` if the
    /// comparison has failed.
    pub(super) fn end_comparison(&mut self, process: NodeProcess, unrepaired: Option<SlotSet>) {
        let streams = self.node.streams();
        let Some(replica) = self.replicas.get_mut(&process) else { return };
        // These may be fewer than the task has compared: `suspend` removes the slots whose comparison is void.
        let slots = replica.comparing.take().unwrap_or_default();
        if unrepaired.is_none() {
            // Only failures with a working stream count. A member that is down may have a valid snapshot, and its
            // absence may not be recorded yet.
            if !replica.is_stalled && streams.open_stream(process).is_some() {
                replica.failed_comparisons += 1;
            }
            if replica.failed_comparisons < FAILED_COMPARISONS_MAX {
                return;
            }
        }
        replica.failed_comparisons = 0;
        replica.unusable = replica.unusable.union(unrepaired.as_ref().unwrap_or(&slots));
        // A write may have missed a copy since the last step. One that follows this check is in the log of the resumed
        // stream, and its reply waits for that.
        let ending = replica.ending_slots().union(&self.node.hub().replication.missed());
        let equal = slots.without(&ending).intersection(&streams.slots(process));
        replica.resumed = replica.resumed.without(&equal);
        replica.detached = replica.detached.without(&equal);
        replica.in_sync = replica.in_sync.union(&equal);
        // The next step ends the detachment, which releases the waiting replies. They must wait for these copies by
        // then (R7).
        self.update_counted();
    }

    /// The detached copies that should leave the in-sync members, above all those that a write has `missed`. The copies of
    /// `withheld` slots are the only ones, so they leave for no other reason.
    pub(super) fn ending_copies(&mut self, missed: &SlotSet, withheld: &SlotSet) -> Vec<ReplicaChange> {
        let mut changes = Vec::new();
        for (process, replica) in &mut self.replicas {
            replica.missed = replica.missed.union(&replica.detached.intersection(missed));
            let slots =
                replica.detached.intersection(&replica.ending_slots()).without(&withheld.without(missed));
            if !slots.is_empty() {
                let NodeProcess { id: replica, incarnation: replica_incarnation } = *process;
                changes.push(ReplicaChange {
                    replica,
                    replica_incarnation,
                    joins: false,
                    slots: slots.to_ranges(),
                });
            }
        }
        changes
    }

    /// The slots in which a present member has a detached copy.
    pub(super) fn slots_to_compare(&self) -> SlotSet {
        let mut slots = SlotSet::default();
        for replica in self.table.present().filter_map(|member| self.replicas.get(&member.process())) {
            slots = slots.union(&replica.detached);
        }
        slots
    }
}

async fn compare_slots(repair: Repair) -> Option<SlotSet> {
    let unrepaired = repair.after_restart().await;
    if unrepaired.is_none() {
        sleep(Duration::from_millis(COMPARISON_RETRY_MS)).await;
    }
    unrepaired
}
