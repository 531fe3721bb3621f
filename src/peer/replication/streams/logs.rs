//! The replication logs that the streams read: their begin and end, the sealing of their
//! changesets, and the backlog.

use super::{ReplicaStreams, StreamsState};
use crate::replication::stream::Stream;
use crate::task_yield::LOCK_WAIT;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_store::local_slot::LocalSlot;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::log::SealCost;

/// Replicas lag once the backlog exceeds its bound divided by this, because a bulk load can fill it
/// within milliseconds.
const LAGGING_BACKLOG_SHARE: usize = 4;

/// Shards that were not sealed completely, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsealedShards {
    /// Shards with a long atomic batch. Continue after a short pause.
    pub unfinished: ShardSet,
    /// Shards that a script has reserved, or that a long command has locked.
    pub reserved: ShardSet,
    /// Shards with a large collection to encode. Seal them on another thread. The next call
    /// publishes their changesets.
    pub long: ShardSet,
}

impl UnsealedShards {
    /// All these shards.
    pub fn all(self) -> ShardSet {
        self.unfinished | self.reserved | self.long
    }
}

impl StreamsState {
    /// Records that slots are logged from the changesets in `first` on: shards and numbers.
    pub(super) fn note_logged(&mut self, slots: &SlotSet, first: &[(usize, u64)]) {
        for &(shard, first) in first {
            self.sealed[shard] = self.sealed[shard].max(first);
        }
        self.logged = self.logged.union(slots);
        // Earlier changesets may have been sealed just now.
        for (_, wake) in self.streams.values() {
            wake.notify_one();
        }
    }
}

impl ReplicaStreams {
    /// Begins the log of slots that this node has taken over, or that have a detached copy. The
    /// `replicas` have every write in their slots, so their streams continue without a copy.
    pub fn adopt(&self, slots: &SlotSet, replicas: &[(NodeProcess, SlotSet)]) {
        let keyspace = &self.hub.keyspace;
        let mut state = self.state.lock();
        let mut first = Vec::new();
        for (shard, numbers) in self.by_shard(slots) {
            first.push((shard, keyspace.lock(shard).log_slots(&numbers)));
        }
        state.note_logged(slots, &first);
        for (to, slots) in replicas.iter().filter(|(_, slots)| !slots.is_empty()) {
            let shards = keyspace.shard_map().shards_of(slots.iter());
            self.with_locked_stream(&mut state, *to, |(stream, ..)| {
                stream.adopt(
                    slots,
                    first
                        .iter()
                        .copied()
                        .filter(|(shard, _)| shards.contains(*shard)),
                )
            });
        }
    }

    /// Seals the changes of these shards, and wakes the tasks that send them.
    pub fn seal(&self, shards: ShardSet) -> UnsealedShards {
        let mut state = self.state.lock();
        let keyspace = &self.hub.keyspace;
        let StreamsState {
            streams,
            sealed,
            backlog,
            unreleased,
            ..
        } = &mut *state;

        // Shards without new changes are visited, too, as long as they have changesets to release.
        let shards = shards | *unreleased;
        let mut unsealed = UnsealedShards::default();
        let mut has_changes = false;
        for shard in shards {
            // Waiting for one shard would delay the replication of all others. In a reserved shard
            // a script is under way, and a changeset would end in the middle of its changes.
            let guard = keyspace.try_lock_for(shard, LOCK_WAIT);
            let Some(mut guard) = guard.filter(|_| !keyspace.is_reserved(shard)) else {
                unsealed.reserved.insert(shard);
                continue;
            };

            // Encoding a large collection here would keep the lock of all streams for too long.
            if guard.seal_cost() > SealCost::Low {
                unsealed.long.insert(shard);
            } else if guard.seal().is_some_and(|changeset| !changeset.ends_batch) {
                unsealed.unfinished.insert(shard);
            }

            // Another thread may have sealed changesets, and the log may have dropped its changes.
            let end = guard.open_changeset();
            if end > sealed[shard] {
                sealed[shard] = end;
                has_changes = true;
            }

            // The backlog keeps a changeset as long as any replica needs it.
            let needed = streams
                .values()
                .filter_map(|(stream, _)| stream.first_needed(shard))
                .min()
                .unwrap_or(end);
            guard.release_changesets(needed);
            backlog[shard] = guard.backlog_bytes();

            let is_too_long = backlog.iter().sum::<usize>() > keyspace.backlog_bytes_max();
            if is_too_long && backlog.iter().all(|bytes| *bytes <= backlog[shard]) {
                // The shard with the largest backlog drops the changesets that only its slowest
                // replica needs. That replica loses its copies, and the others keep theirs.
                let others = streams
                    .values()
                    .filter_map(|(stream, _)| stream.first_needed(shard));
                guard.release_changesets(
                    others.filter(|first| *first > needed).min().unwrap_or(end),
                );
                backlog[shard] = guard.backlog_bytes();
            }

            if needed < end {
                unreleased.insert(shard)
            } else {
                unreleased.remove(shard)
            }
        }

        if has_changes {
            for (_, wake) in streams.values() {
                wake.notify_one();
            }
        }
        self.update_lagging(&mut state);
        self.update_activity(&mut state);
        unsealed
    }

    /// Makes SETs of new keys wait while a replica that counts lags, or has lost its copy.
    fn update_lagging(&self, state: &mut StreamsState) {
        let now = self.hub.clock.mono_time();
        state.history.record(&state.sealed, now);
        let due = state.history.due_changesets(now);

        let is_backlog_long = state.backlog.iter().sum::<usize>()
            > self.hub.keyspace.backlog_bytes_max() / LAGGING_BACKLOG_SHARE;
        // A replica that is still receiving its first copy does not count, and must not slow the
        // clients.
        let lags = |stream: &Stream| {
            !stream.counted.is_empty()
                && (is_backlog_long
                    || !stream.has_applied(due)
                    || !stream.counted.is_subset(&stream.slots))
        };

        // Without a log, there is no position for which a write could wait.
        let is_lagging =
            state.streams.values().any(|(stream, _)| lags(stream)) && !state.logged.is_empty();
        self.hub.replication.set_lagging(is_lagging);
    }

    /// For each shard of these slots, the changeset that has all changes until now; 0 for other
    /// shards.
    pub(crate) fn log_positions(&self, slots: &SlotSet) -> Vec<u64> {
        let keyspace = &self.hub.keyspace;
        let shards = keyspace.shard_map().shards_of(slots.iter());
        let mut positions = vec![0; keyspace.shards()];
        for shard in shards {
            positions[shard] = keyspace.lock(shard).log_position().unwrap_or(0);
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
        let StreamsState {
            streams,
            joining,
            logged,
            awaited,
            ..
        } = state;
        let used = streams
            .values()
            .map(|(stream, _)| &stream.slots)
            .chain(joining.values());
        // Replies still wait for a replica that has lost its copy (R6), and they need positions in
        // the log for that.
        let mut unused = logged.without(awaited);
        for slots in used {
            unused = unused.without(slots);
        }
        for (shard, numbers) in self.by_shard(&unused) {
            self.hub.keyspace.lock(shard).unlog_slots(&numbers);
        }
        *logged = logged.without(&unused);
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
