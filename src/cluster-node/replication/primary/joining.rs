//! First copies, as the streams know them: the log continues a copy, and then its slots join the
//! streams.

use std::sync::Arc;

use tokio::sync::Mutex as AsyncMutex;

use super::ReplicaStreams;
use crate::replication::error::TransferError;
use crate::replication::stream::Stream;
use crate::rpc::numbers::{AttachmentNumber, CopyNumber};
use larder_base::invariant;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::replication::changeset::ChangesetNumber;

impl ReplicaStreams {
    /// The lock that a first copy to a node holds.
    pub(crate) fn copy_turn(&self, to: NodeId) -> Arc<AsyncMutex<()>> {
        let turns = &mut self.state.lock().copy_turns;
        // A lock that no copy holds or awaits is dropped, so the map does not grow with each node
        // that has ever been a replica.
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(to).or_default())
    }

    /// Records the begin of a first copy, and returns its number.
    pub(crate) fn begin_copy(&self, to: NodeProcess) -> CopyNumber {
        let mut state = self.state.lock();
        let number = CopyNumber(state.next_number());
        let earlier = state.copies.insert(to.id, number);
        invariant::check(earlier.is_none(), "first copies to one node take turns");
        number
    }

    /// Continues a first copy with the log of a shard. `hand_to_log` begins the log and returns its
    /// first changeset, which the stream holds with all later ones until the slots have joined.
    /// Returns false if `hand_to_log` has failed.
    pub fn hold(
        &self,
        to: NodeProcess,
        slots: &SlotSet,
        shard: usize,
        hand_to_log: impl FnOnce() -> Option<ChangesetNumber>,
    ) -> bool {
        let mut state = self.state.lock();
        invariant::check(
            state.copies.contains_key(&to.id),
            "changesets are held only during a first copy",
        );

        // The log begins under the lock of the share. Otherwise its first changeset could be sealed
        // and released before the stream holds it.
        let mut share = self.share_of(shard);
        let Some(first) = hand_to_log() else {
            return false;
        };
        if state.replica(to).is_some() {
            share.change_stream(to.id, |stream| stream.hold(shard, first));
        }
        share.note_logged(shard, first);

        state.joining.insert(to.id, slots.clone());
        let logged = state.logged.union(slots);
        self.set_logged(&mut state, logged);
        true
    }

    /// Adds slots to the streams after their first copy, which the replica completed during this
    /// `attachment`. Returns false while the replica lacks earlier changesets.
    ///
    /// # Errors
    /// The streams have ended for good, or `check_table` has failed. That runs under the lock, so
    /// the slots cannot join after a later table has removed them.
    pub fn join(
        &self,
        to: NodeProcess,
        attachment: Option<AttachmentNumber>,
        slots: &SlotSet,
        check_table: impl FnOnce() -> Result<(), TransferError>,
    ) -> Result<bool, TransferError> {
        let mut state = self.state.lock();
        check_table()?;
        let replica = state.replica(to).ok_or(TransferError::CopyLost)?;

        // The process may have left the slot table and returned since, and its new streams hold
        // nothing.
        for shard in self.hub.keyspace.shard_map().shards_of(slots.iter()) {
            let share = self.share_of(shard);
            if !share.stream(to.id).is_some_and(|to| to.is_held(shard)) {
                return Err(TransferError::CopyLost);
            }
        }
        // The shares are locked one after another. That is enough, because the changesets that a
        // replica has applied never decrease.
        if !self.all_streams(replica, Stream::can_join) {
            return Ok(false);
        }

        replica.slots = replica.slots.union(slots);
        let joined = self.stream_slots(replica);
        self.change_streams(replica, |stream| stream.join(joined.clone()));
        let is_same = |stream: &Stream| stream.is_open() && stream.attachment == attachment;
        if !self.all_streams(replica, is_same) {
            // The next attachment shows whether the replica still has the copy.
            self.close_streams(replica);
        }

        state.joining.remove(&to.id);
        Ok(true)
    }

    /// Records the end of a first copy. If it has not joined, the replica drops it at the next
    /// attachment.
    pub(crate) fn end_copy(&self, to: NodeProcess, has_joined: bool) {
        let mut state = self.state.lock();
        state.copies.remove(&to.id);
        if has_joined {
            return;
        }
        if let Some(replica) = state.replica(to) {
            self.close_streams(replica);
            self.change_streams(replica, Stream::release);
        }
        if state.joining.remove(&to.id).is_some() {
            self.end_unused_logs(&mut state);
        }
    }
}
