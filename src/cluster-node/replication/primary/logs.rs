//! The begin and the end of the replication logs that the streams read.

use std::sync::atomic::Ordering;

use super::{ReplicaStreams, StreamsState};
use crate::replication::stream::StreamSlots;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::local_slot::LocalSlot;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::shard_set::ShardSet;

/// A replica whose streams continue in slots that this node has taken over.
struct Adopter {
    id: NodeId,
    /// The shards of these slots.
    shards: ShardSet,
    /// All its slots, with these.
    slots: StreamSlots,
}

impl ReplicaStreams {
    /// Begins the log of slots that this node has taken over, or that have a detached copy. The
    /// `replicas` have every write in their slots, so their streams continue without a copy.
    pub fn adopt(&self, slots: &SlotSet, replicas: &[(NodeProcess, SlotSet)]) {
        let keyspace = &self.hub.keyspace;
        let mut state = self.state.lock();

        let mut adopters = Vec::new();
        for (to, added) in replicas.iter().filter(|(_, added)| !added.is_empty()) {
            let Some(replica) = state.replica(*to) else {
                continue;
            };
            // Only an attachment names the slots, so the replica learns of the added ones from the
            // next one.
            self.close_streams(replica);
            replica.slots = replica.slots.union(added);
            adopters.push(Adopter {
                id: to.id,
                shards: keyspace.shard_map().shards_of(added.iter()),
                slots: self.stream_slots(replica),
            });
        }

        for (shard, numbers) in self.by_shard(slots) {
            // The log begins under the lock of the share. Otherwise its first changeset could be
            // sealed and released before the streams need it.
            let mut share = self.share_of(shard);
            let first = keyspace.lock(shard).log_slots(&numbers);
            share.note_logged(shard, first);
            for adopter in &adopters {
                if adopter.shards.contains(shard) {
                    share.change_stream(adopter.id, |stream| stream.adopt(shard, first));
                }
            }
        }

        for Adopter { id, slots, .. } in adopters {
            for mut share in self.each_share() {
                share.change_stream(id, |stream| stream.set_slots(slots.clone()));
            }
        }

        let logged = state.logged.union(slots);
        self.set_logged(&mut state, logged);
    }

    /// For each shard of these slots, the changeset that has all changes and reads until now;
    /// [`ChangesetNumber::START`] for other shards.
    pub(crate) fn log_positions(&self, slots: &SlotSet) -> Vec<ChangesetNumber> {
        let keyspace = &self.hub.keyspace;
        let shards = keyspace.shard_map().shards_of(slots.iter());
        let mut positions = vec![ChangesetNumber::START; keyspace.shards()];
        for shard in shards {
            let mut guard = keyspace.lock(shard);
            // After a hand-over, the next owner needs them for the order of eviction.
            guard.log_accesses();
            positions[shard] = guard.log_position().unwrap_or_default();
        }
        positions
    }

    /// Sets the slots for which replies wait for replicas. Their changes are logged at least as
    /// long, because a reply waits for a position in the log.
    pub(crate) fn set_awaited(&self, slots: SlotSet) {
        let mut state = self.state.lock();
        state.awaited = slots;
        self.end_unused_logs(&mut state);
    }

    /// Ends the logs of slots that no replica follows any more.
    pub(super) fn end_unused_logs(&self, state: &mut StreamsState) {
        // Replies still wait for a replica that has lost its copy (R6), and they need positions in
        // the log for that.
        let mut unused = state.logged.without(&state.awaited);
        let followed = state.replicas.values().map(|replica| &replica.slots);
        for slots in followed.chain(state.joining.values()) {
            unused = unused.without(slots);
        }
        if unused.is_empty() {
            return;
        }

        for (shard, numbers) in self.by_shard(&unused) {
            self.hub.keyspace.lock(shard).unlog_slots(&numbers);
        }
        let logged = state.logged.without(&unused);
        self.set_logged(state, logged);
    }

    pub(super) fn set_logged(&self, state: &mut StreamsState, logged: SlotSet) {
        self.totals
            .has_logs
            .store(!logged.is_empty(), Ordering::Relaxed);
        state.logged = logged;
    }

    /// The shards of some slots, each with the numbers that the slots have there.
    fn by_shard(&self, slots: &SlotSet) -> impl Iterator<Item = (usize, Vec<LocalSlot>)> + use<> {
        let shard_map = self.hub.keyspace.shard_map();
        let mut shards = vec![Vec::new(); shard_map.shards()];
        for slot in slots.iter() {
            shards[shard_map.shard_of(slot)].push(shard_map.slot_in_shard(slot));
        }
        shards
            .into_iter()
            .enumerate()
            .filter(|(_, numbers)| !numbers.is_empty())
    }
}
