//! Proposals for the slot table: the replicas that join and leave the in-sync members of this
//! node's slots.

use std::sync::Arc;
use std::time::Duration;

use super::{InSyncSets, PERIOD, Replica};
use crate::replication::streams::ReplicaStreams;
use crate::table_client::SubmitError;
use larder_cluster::copies::{CopyEvent, CopyState};
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::in_sync::ReplicaChange;
use larder_cluster::slot_table::{Sickness, TableChange};

/// Time between two proposals that are not urgent, for each member. So all nodes together make 20 a
/// second.
const PERIOD_PER_MEMBER: Duration = Duration::from_millis(50);
/// A shard that stays locked for this long has a long command.
const LONG_COMMAND: Duration = Duration::from_millis(50);

impl InSyncSets {
    /// Proposes the replicas that should leave the in-sync members of some slots, and those that
    /// can join.
    pub(super) fn propose(&mut self) {
        self.check_for_long_command();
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
            if replica.is_stalled && !self.may_remove(replica) {
                continue;
            }
            let healthy = if replica.is_stalled {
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
                .union(&replica.joins)
                .without(&leaves)
                .intersection(&healthy);
            let mut joining = replica
                .joins
                .intersection(&replica.states.slots(CopyState::may_join));
            // Compared copies are proposed together after the last batch, because each proposal
            // would split a range.
            if !replica.states.any(CopyState::is_resumed) {
                joining = joining.union(&replica.uncompared.without(&to_compare));
            }
            let joining = joining.intersection(&staying);
            for (joins, slots) in [(false, listed.without(&staying)), (true, joining)] {
                let NodeProcess {
                    id: replica,
                    incarnation: replica_incarnation,
                } = *process;
                changes.push(ReplicaChange {
                    replica,
                    replica_incarnation,
                    joins,
                    slots: slots.to_ranges(),
                });
            }
        }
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
                .or_insert_with_key(Replica::new);
            let slots = SlotSet::from_ranges(&change.slots);
            replica.apply(self.node.streams(), &slots, CopyEvent::Propose);
            // A copy that must not be proposed has left the stream by now.
            change.slots = slots
                .intersection(&self.node.streams().slots(replica.process))
                .to_ranges();
        }
        self.proposed_on = self.table.version;
        self.proposed_at = now;
        let node = Arc::clone(&self.node);
        let known = self.table.version;
        let change = TableChange::SetInSync {
            id: node.id(),
            incarnation: node.incarnation(),
            changes,
            known,
        };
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
    fn may_remove(&self, replica: &Replica) -> bool {
        let node = &self.node;
        let id = replica.process.id;
        let sickness = |id| self.table.member(id)?.sickness;
        if node.streams().is_gone(replica.process) || sickness(id).is_some() {
            return true;
        }

        let limits = node.limits();
        let now = node.now();
        // The leader's probes do not show a long command, which stalls the streams of its node.
        if now < self.blocked_at + limits.stall {
            return false;
        }

        let is_cut = self.table.is_link_broken(node.id(), id);
        let is_overdue = now > replica.responsive_at + limits.observation.saturating_mul(2);
        let stall_began = replica.responsive_at - limits.stall;
        match sickness(node.id()) {
            // Its slots can go around a broken link only without that replica.
            Some(Sickness::CutOff) => is_cut,
            // A link that loses many packets may pass as broken for a moment.
            Some(Sickness::Slow) => is_cut && is_overdue,
            // The leader finds nobody well or sick if it has no link to compare with, as with two
            // nodes. Replies must not wait for ever then.
            None => node.suspicions().well_since() >= Some(stall_began) || is_overdue,
        }
    }

    /// Records whether a long command may have kept this node from serving its streams: it holds a
    /// shard now, or has delayed this step.
    fn check_for_long_command(&mut self) {
        let keyspace = &self.node.hub().keyspace;
        let is_held = |shard| keyspace.try_lock_for(shard, LONG_COMMAND).is_none();
        let is_blocked = self.replicas.values().any(|replica| replica.is_slow)
            && (0..keyspace.shards()).any(is_held);

        let now = self.node.now();
        if is_blocked || now > self.checked_at + self.node.limits().stall / 2 {
            self.blocked_at = now;
        }
        self.checked_at = now;
    }

    fn log_lost_replicas(&self) {
        for (process, replica) in &self.replicas {
            let in_sync = replica.states.slots(CopyState::is_in_sync);
            let (lost, reason) = match replica.is_stalled {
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
pub(super) fn update_ready(streams: &ReplicaStreams, replica: &mut Replica) {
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
