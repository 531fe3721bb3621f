//! Proposals for the slot table: the replicas that join and leave the in-sync members of this
//! node's slots.

use std::sync::Arc;
use std::time::Duration;

use super::{InSyncSets, PERIOD, ReplicaCopies};
use crate::replication::primary::ReplicaStreams;
use crate::table_client::SubmitError;
use larder_base::clock::RunTime;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_copy_states::{CopyEvent, CopyState};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{Sickness, TableChange};

/// Time between two proposals that are not urgent, for each member. So all nodes together make 20 a
/// second.
const PERIOD_PER_MEMBER: Duration = Duration::from_millis(50);
/// A stalled replica leaves after this many of the leader's observations, whatever that has found.
/// It finds nobody well or sick if it has no path to compare with, as with two nodes.
const STALL_DEADLINE: u32 = 2;
/// The same at a sick primary, which would be left with the only copy. It needs the time to hand
/// its slots over.
const SICK_STALL_DEADLINE: u32 = 8;

impl InSyncSets {
    /// Proposes the replicas that should leave the in-sync members of some slots, and those that
    /// can join.
    pub(super) fn propose(&mut self) {
        let now = self.node.clock().mono_time();
        let missed = self.node.hub().replication.missed();
        // The replicas of a withheld slot have its only keys, so they stay in sync even without a
        // stream (R18).
        let withheld = self.node.ownership().withheld();
        let mut changes = self.ending_copies(&missed, &withheld);
        let mut is_urgent = !changes.is_empty();

        // The table takes any decision on a slot for the end of its comparison. So planned removals
        // wait for that end, and so does the proposal of another compared copy.
        let to_compare = self.slots_to_compare();
        for (process, replica) in &self.replicas {
            if let Some(since) = replica.stalled_since
                && !self.may_remove(*process, since)
            {
                continue;
            }

            // A stalled replica delays the replies in all its slots, so it stays in none of them.
            let healthy = if replica.is_stalled() {
                SlotSet::default()
            } else {
                self.node.streams().slots(*process)
            };
            let listed = replica
                .states
                .slots(CopyState::may_be_in_sync)
                .without(&withheld);
            // Replies wait for a lost replica until it has left.
            is_urgent |= !listed.is_subset(&healthy);

            let leaves = replica.leaves.without(&to_compare);
            let staying = replica
                .states
                .slots(CopyState::is_in_sync)
                .union(&replica.planned_joins)
                .without(&leaves)
                .intersection(&healthy);

            let mut joining = replica
                .planned_joins
                .intersection(&replica.states.slots(CopyState::may_be_proposed));
            // Compared copies are proposed together after the last batch, because each proposal
            // would split a range.
            if !replica.states.any(CopyState::is_resumed) {
                joining = joining.union(&replica.uncompared.without(&to_compare));
            }
            let joining = joining.intersection(&staying);

            changes.push(replica.change(false, &listed.without(&staying)));
            changes.push(replica.change(true, &joining));
        }

        // All members propose to the same leader, so the pause grows with their number, unless a
        // copy is lost or must end.
        changes.retain(|change| !change.slots.is_empty());
        let period = if is_urgent {
            PERIOD
        } else {
            PERIOD_PER_MEMBER * self.table.members.len() as u32
        };

        // Only one proposal is open at a time, because `proposed_on` has one version. A write that
        // has missed a copy waits for the proposal, so it skips the pause.
        if changes.is_empty()
            || !self.proposal.is_empty()
            || missed.is_empty() && now < self.proposed_at + period
        {
            return;
        }

        self.log_lost_replicas();
        // The proposal may be accepted even if its response is lost, so it is recorded before it is
        // sent.
        for change in changes.iter_mut().filter(|change| change.joins) {
            let replica = self
                .replicas
                .entry(change.process())
                .or_insert_with_key(ReplicaCopies::new);
            let slots = SlotSet::from_ranges(&change.slots);
            replica.apply(self.node.streams(), &slots, CopyEvent::Propose);
            // A copy that must not be proposed has left the stream by now.
            change.slots = slots
                .intersection(&self.node.streams().slots(replica.process))
                .to_ranges();
        }

        // The proposal may add a replica until a table shows a later decision on the slot.
        // `follow_table` tells that by this version.
        self.proposed_on = self.table.full_version();
        self.proposed_at = now;
        let node = Arc::clone(&self.node);
        let known = self.table.version;
        let change = TableChange::SetInSync {
            id: node.id(),
            incarnation: node.incarnation(),
            changes,
            known,
        };

        // The next proposal waits for this task, so the task also waits for the table that shows
        // the result.
        self.proposal.spawn(async move {
            match node.tables().submit(change).await {
                Ok(version) => node.tables().wait_for_version(version).await,
                // An earlier attempt may have been accepted, although its response was lost.
                Err(SubmitError::Rejected(_)) => node.tables().refresh().await,
                Err(SubmitError::NoLeader) => {}
            }
        });
    }

    /// Whether a stalled replica may leave the in-sync members. If this node is the sick end of the
    /// stream, its replicas must stay to take over. Only the leader can tell.
    fn may_remove(&self, replica: NodeProcess, stalled_since: RunTime) -> bool {
        let node = &self.node;
        let limits = node.limits();
        let sickness = |id| self.table.member(id)?.sickness;
        let is_cut = self.table.is_path_broken(node.id(), replica.id);

        // No slot can be handed over across a broken path, so the longer wait would be in vain.
        let deadline = match sickness(node.id()) {
            Some(_) if !is_cut => SICK_STALL_DEADLINE,
            _ => STALL_DEADLINE,
        };
        if node.run_time() > stalled_since + limits.observation * deadline {
            return true;
        }

        let is_cleared = match sickness(node.id()) {
            // A path that loses many packets may pass as broken for a moment, so a slow node waits.
            Some(own) => is_cut && own == Sickness::CutOff,
            None => node.suspicions.well_since() >= Some(stalled_since - limits.stall),
        };
        is_cleared || node.streams().is_gone(replica) || sickness(replica.id).is_some()
    }

    fn log_lost_replicas(&self) {
        for (process, replica) in &self.replicas {
            let in_sync = replica.states.slots(CopyState::is_in_sync);
            let (lost, reason) = match replica.is_stalled() {
                true => (in_sync.len(), "it does not keep up or does not respond"),
                false => (
                    in_sync.without(&self.node.streams().slots(*process)).len(),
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
}

/// Finds the counted slots of which a replica has every acknowledged write. These are the writes
/// from before it was counted, because replies to all later ones wait for it.
pub(super) fn update_ready(streams: &ReplicaStreams, replica: &mut ReplicaCopies) {
    // The positions stay fixed until the replica has reached them. Under steady writes it would
    // never reach the newest ones.
    if !replica.states.any(|state| state == CopyState::CatchingUp) {
        replica.mark =
            streams.log_positions(&replica.states.slots(|state| state == CopyState::Counted));
        replica.apply_to_all(streams, CopyEvent::LogsMarked);
    }
    if streams.has_applied(replica.process, &replica.mark) {
        replica.apply_to_all(streams, CopyEvent::MarkReached);
    }
}
