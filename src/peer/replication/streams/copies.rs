//! First copies, as the streams know them: the log continues a copy, and then its slots join the
//! stream.

use std::sync::Arc;

use tokio::sync::Mutex as AsyncMutex;

use super::ReplicaStreams;
use crate::replication::error::TransferError;
use larder_base::invariant;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_set::SlotSet;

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
    pub(crate) fn begin_copy(&self, to: NodeProcess) -> u64 {
        let mut state = self.state.lock();
        let number = state.next_number();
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
        hand_to_log: impl FnOnce() -> Option<u64>,
    ) -> bool {
        let mut state = self.state.lock();
        // The log begins under the lock of the streams. Otherwise its first changeset could be
        // sealed and released before the stream holds it.
        invariant::check(
            state.copies.contains_key(&to.id),
            "changesets are held only during a first copy",
        );
        let Some(first) = hand_to_log() else {
            return false;
        };
        self.with_locked_stream(&mut state, to, |(stream, ..)| stream.hold(shard, first));
        state.joining.insert(to.id, slots.clone());
        state.note_logged(slots, &[(shard, first)]);
        true
    }

    /// Adds slots to a stream after their first copy, which the replica completed during the stream
    /// `number`. Returns false while the replica lacks earlier changesets.
    ///
    /// # Errors
    /// The stream has ended for good, or `check_table` has failed. That runs under the lock, so the
    /// slots cannot join after a later table has removed them.
    pub fn join(
        &self,
        to: NodeProcess,
        number: Option<u64>,
        slots: &SlotSet,
        check_table: impl FnOnce() -> Result<(), TransferError>,
    ) -> Result<bool, TransferError> {
        let shard_map = self.hub.keyspace.shard_map();
        let mut state = self.state.lock();
        check_table()?;
        let has_joined = self.with_locked_stream(&mut state, to, |(stream, _, wake)| {
            // The process may have left the slot table and returned since, and its new stream holds
            // nothing.
            let is_held = slots
                .iter()
                .all(|slot| stream.is_held(shard_map.shard_of(slot)));
            wake.notify_one();
            if !is_held {
                return None;
            }
            let has_joined = stream.join(slots);
            if has_joined && !(stream.is_open && number == Some(stream.number)) {
                // The next stream shows whether the replica still has the copy.
                stream.close();
            }
            Some(has_joined)
        });
        let has_joined = has_joined.flatten().ok_or(TransferError::CopyLost)?;
        if has_joined {
            state.joining.remove(&to.id);
        }
        Ok(has_joined)
    }

    /// Records the end of a first copy. If it has not joined, the replica drops it when the next
    /// stream opens.
    pub(crate) fn end_copy(&self, to: NodeProcess, has_joined: bool) {
        let mut state = self.state.lock();
        state.copies.remove(&to.id);
        if has_joined {
            return;
        }
        self.with_locked_stream(&mut state, to, |(stream, _, wake)| {
            stream.release();
            stream.close();
            wake.notify_one();
        });
        if state.joining.remove(&to.id).is_some() {
            self.end_unused_logs(&mut state);
        }
    }
}
