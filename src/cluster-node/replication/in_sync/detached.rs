//! Copies that stay in sync while their node or this one is stopped.
//!
//! A copy is [detached](larder_hub::replication) from the stop of its member, or of this
//! node, on. It stays in sync until a write misses it. When both nodes run again, the stream
//! *resumes* its slots, and a [`Repair`] compares them. They stay detached until its end: the copy
//! may have a key that this node has evicted, and the log would not show its deletion.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{InSyncSets, ReplicaCopies};
use crate::replication::primary::ReplicaStreams;
use crate::replication::repair::Repair;
use crate::slots::ownership::UnloggedSlots;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_copy_states::{CopyEvent, CopyState, Liveness};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::in_sync::ReplicaChange;
use larder_cluster_rules::slot_table::{Member, TableVersion};

/// Hash slots that a detached copy leaves one by one. After further writes it leaves all, because
/// each proposal delays a reply and splits a range.
const MISSED_SLOTS_MAX: usize = 32;
/// Comparisons that fail in a row, although the stream works, until their slots get a new copy
/// instead.
const FAILED_COMPARISONS_MAX: u32 = 3;
/// Slots of one comparison.
const COMPARED_SLOTS_MAX: usize = 512;
/// Pause after a failed comparison.
const COMPARISON_RETRY: Duration = Duration::from_millis(500);

impl ReplicaCopies {
    /// Records the slots that commands have written while they had a detached copy.
    fn apply_missed_writes(&mut self, streams: &ReplicaStreams, written: &SlotSet) {
        let intact = self
            .states
            .slots(|state| state.is_detached() && state != CopyState::Missed);
        if intact.intersects(written) {
            self.missed_slots += intact.intersection(written).hash_part().len();
            self.apply(streams, written, CopyEvent::Write);
        }
    }

    /// Slots in which its detached copy must leave the in-sync members.
    pub(super) fn ending_slots(&self) -> SlotSet {
        let mut unwanted = self.leaves.clone();
        if self.missed_slots > MISSED_SLOTS_MAX {
            unwanted = unwanted.union(&SlotSet::hash_slots());
        }
        self.states
            .slots(CopyState::is_detached)
            .intersection(&unwanted)
            .union(&self.states.slots(CopyState::is_ending))
    }
}

impl InSyncSets {
    /// Detaches the copies that get no changes because of a stop. Call it while replies still wait
    /// for them.
    pub(super) fn detach_copies(&mut self, unlogged: &UnloggedSlots) {
        // A restored process keeps the state of its snapshot until a table lists it.
        let Some(own) = self
            .table
            .current_member(self.node.id(), self.node.incarnation())
        else {
            return;
        };

        let streams = self.node.streams();
        // `taken_over` scans all slots, and only inherited copies depend on its result.
        let has_inherited = self
            .replicas
            .values()
            .any(|replica| replica.states.any(|state| state == CopyState::Inherited));
        let taken_over = if has_inherited {
            self.node.ownership().taken_over()
        } else {
            SlotSet::default()
        };

        let mut detached = SlotSet::default();
        let mut added = SlotSet::default();
        for (process, replica) in &mut self.replicas {
            let member = self.table.current_member(process.id, process.incarnation);
            // All copies were equal at the hand-over that began the epoch. If either node has
            // returned since, its copy must be compared first.
            let joined_at = own
                .joined_at
                .max(member.map_or(TableVersion::NONE, |member| member.joined_at));
            let continued = self
                .table
                .slots_where(|range| range.epoch > joined_at)
                .intersection(&unlogged.continued);
            let attached = streams.slots(*process).union(&continued);

            // A member that has announced a restart still takes changes for a while. So while it is
            // present, it counts as stopped only if its stream has stalled.
            let detect_stall = || streams.detect_stall(*process, self.node.limits().stall);
            let liveness = match member {
                Some(member) if !member.is_restarting() => Liveness::Running,
                Some(_) if replica.published.is_empty() || !detect_stall() => Liveness::Stopping,
                // Its absence may not be recorded yet. As a stalled replica it would be removed,
                // although its snapshot is valid.
                _ => Liveness::Stopped,
            };

            // A copy may lack writes from before its detachment, which no command has noted. So the
            // newly detached slots are collected for the check of the logs below.
            let before = replica.states.slots(CopyState::is_detached);
            replica.apply_by(
                streams,
                [&attached, &taken_over],
                |[is_in_stream, is_taken_over]| {
                    Some(CopyEvent::Member {
                        liveness,
                        is_in_stream,
                        is_taken_over,
                    })
                },
            );
            let after = replica.states.slots(CopyState::is_detached);
            detached = detached.union(&after);
            added = added.union(&after.without(&before));
        }

        let hub = self.node.hub();
        // Commands note their writes from here on, and the logs show the earlier ones. In the other
        // order, a write between the two steps would be in neither.
        hub.replication.set_detached(&detached);
        // This node serves these slots without their keys, so no other copy equals them.
        let emptied = unlogged.all.without(&unlogged.continued);
        let missed = hub
            .replication
            .unreplicated(&hub.keyspace, &added)
            .union(&emptied);
        hub.replication.note_writes(|slot| missed.contains(slot));
    }

    /// Gives up the detached copies that cannot return. Resumes those of the members that run, and
    /// compares them batch by batch.
    pub(super) fn advance_detached_copies(&mut self) {
        let hub = self.node.hub();
        let streams = self.node.streams();
        for (&process, replica) in &mut self.replicas {
            // `MISSED_SLOTS_MAX` applies to one detachment, so the count ends with the last
            // detached copy.
            if !replica.states.any(CopyState::is_detached) {
                replica.missed_slots = 0;
                continue;
            }

            // A member that has stopped reports no copies, although its snapshot has them. So a
            // stop is handled before the next step could take it for a loss.
            if self
                .table
                .current_member(process.id, process.incarnation)
                .is_none_or(Member::is_restarting)
            {
                replica.apply_to_all(streams, CopyEvent::Stop);
                continue;
            }

            // A copy behind a broken path can never be compared, and would block each hand-over of
            // its slots. A resumed slot that has left the stream was lost by the member, or its
            // changesets were dropped. Both are given up first, so that the next steps neither
            // resume nor compare them.
            let is_cut = self.table.is_path_broken(self.node.id(), process.id);
            let lost = if is_cut {
                SlotSet::all()
            } else {
                replica
                    .states
                    .slots(CopyState::is_resumed)
                    .without(&streams.slots(process))
            };
            replica.apply(streams, &lost, CopyEvent::Loss);

            // A comparison repairs a copy through the log, so the stream must have its slot first.
            // A copy that is about to leave would be compared in vain.
            let waiting = replica
                .states
                .slots(|state| state == CopyState::Detached)
                .without(&replica.ending_slots());
            // A withheld slot is empty here, so a comparison would delete the last keys at the
            // replica (R18).
            let slots = waiting.intersection(&hub.cluster.router.served());
            if !slots.is_empty() {
                streams.adopt(&slots, &[(process, slots.clone())]);
                replica.apply(streams, &slots, CopyEvent::Resume);
            }

            // A write from before the log is in no changeset, so later changes would be applied to
            // an outdated copy. The check follows `adopt`, which has held each shard, so each such
            // write is noted by now. It is still in time, because the stream opens on this thread,
            // and so has sent no changeset of these slots yet.
            replica.apply_missed_writes(streams, &hub.replication.missed());

            // These writes may have exceeded `MISSED_SLOTS_MAX`, or a new plan may have dropped a
            // copy. So copies that are resumed already may be about to leave, too.
            replica.apply(streams, &replica.ending_slots(), CopyEvent::Suspend);

            // The comparison comes last, so that it takes only the copies that are still resumed.
            // Its result applies to all slots in `Comparing`, so a replica has one at a time.
            if !replica.is_comparing
                && replica.states.any(CopyState::is_resumed)
                && !replica.is_stalled()
            {
                let slots = replica
                    .states
                    .slots(CopyState::is_resumed)
                    .iter()
                    .take(COMPARED_SLOTS_MAX)
                    .collect();
                replica.is_comparing = true;
                replica.apply(streams, &slots, CopyEvent::BeginComparison);
                let repair = Repair::new(Arc::clone(&self.node), process, slots);
                let comparing = async move { (process, compare_slots(repair).await) };
                self.comparisons
                    .spawn_on(comparing, self.node.threads().sending(process.id));
            }
        }
    }

    /// Attaches the copies that are equal now. `unrepaired` has the slots that may still differ,
    /// and is `None` if the comparison has failed.
    pub(super) fn end_comparison(&mut self, process: NodeProcess, unrepaired: Option<SlotSet>) {
        let streams = self.node.streams();
        let Some(replica) = self.replicas.get_mut(&process) else {
            return;
        };
        replica.is_comparing = false;

        // These may be fewer than the task has compared, because the comparison of some may be
        // void.
        let slots = replica.states.slots(|state| state == CopyState::Comparing);
        if unrepaired.is_none() {
            // Only failures with a working stream count. A member that is down may have a valid
            // snapshot, and its absence may not be recorded yet.
            if !replica.is_stalled() && streams.attachment(process).is_some() {
                replica.failed_comparisons += 1;
            }
            if replica.failed_comparisons < FAILED_COMPARISONS_MAX {
                return replica.apply_to_all(streams, CopyEvent::EndComparison { is_equal: false });
            }
        }

        replica.failed_comparisons = 0;
        replica.apply(
            streams,
            unrepaired.as_ref().unwrap_or(&slots),
            CopyEvent::Loss,
        );

        // A write may have missed a copy since the last step. One that follows this check is in the
        // log of the resumed stream, and its reply waits for that.
        replica.apply_missed_writes(streams, &self.node.hub().replication.missed());
        let equal = streams.slots(process).without(&replica.ending_slots());
        replica.apply_by(streams, [&equal], |[is_equal]| {
            Some(CopyEvent::EndComparison { is_equal })
        });

        // The next step ends the detachment, which releases the waiting replies. They must wait for
        // these copies by then (R7).
        self.update_counted();
    }

    /// The detached copies that should leave the in-sync members, above all those that a write has
    /// `missed`. The copies of `withheld` slots are the only ones, so they leave for no other
    /// reason.
    pub(super) fn ending_copies(
        &mut self,
        missed: &SlotSet,
        withheld: &SlotSet,
    ) -> Vec<ReplicaChange> {
        let mut changes = Vec::new();
        for replica in self.replicas.values_mut() {
            replica.apply_missed_writes(self.node.streams(), missed);
            let slots = replica.ending_slots().without(&withheld.without(missed));
            if !slots.is_empty() {
                changes.push(replica.change(false, &slots));
            }
        }
        changes
    }

    /// The slots in which a present member has a detached copy.
    pub(super) fn slots_to_compare(&self) -> SlotSet {
        let mut slots = SlotSet::default();
        for replica in self
            .table
            .present()
            .filter_map(|member| self.replicas.get(&member.process()))
        {
            slots = slots.union(&replica.states.slots(CopyState::is_detached));
        }
        slots
    }
}

async fn compare_slots(repair: Repair) -> Option<SlotSet> {
    let unrepaired = repair.after_restart().await;
    if unrepaired.is_none() {
        sleep(COMPARISON_RETRY).await;
    }
    unrepaired
}
