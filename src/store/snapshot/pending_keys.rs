//! What a Redis that replicates this server lacks of one database in one shard.

use std::collections::HashMap;

use ahash::RandomState;

use crate::local_slot::LocalSlot;
use crate::replication::dirty_keys::DirtyKeys;
use crate::snapshot::collection_edits::TrackedCopy;

/// The state behind [`ChangedKeys`](super::changed_keys::ChangedKeys).
#[derive(Debug)]
pub(crate) struct PendingKeys {
    /// The keys that have changed since the replica got them.
    pub(crate) names: DirtyKeys,
    /// The large collections that have changed since the snapshot. A tracker that is still on its
    /// value has all that the replica lacks.
    pub(super) trackers: HashMap<Box<[u8]>, TrackedCopy, RandomState>,
    /// For each slot, whether the snapshot has taken it. It has the earlier changes itself.
    is_saved: Vec<bool>,
}

impl PendingKeys {
    /// The names take at most `max_bytes`.
    pub(super) fn new(max_bytes: usize, slots: usize) -> Self {
        Self {
            names: DirtyKeys::with_limit(max_bytes),
            trackers: HashMap::default(),
            is_saved: vec![false; slots],
        }
    }

    /// Notes that the replica's snapshot has the slot as it is now.
    pub(super) fn begin_slot(&mut self, slot: LocalSlot) {
        self.is_saved[slot.index()] = true;
    }

    /// Records that a key has changed.
    pub(crate) fn record(&mut self, slot: LocalSlot, key: &[u8]) {
        if self.is_saved[slot.index()] {
            self.names.record(key);
        }
    }

    /// Whether the replica has the present value of a key, which has no tracker yet.
    pub(crate) fn needs_tracker(&self, slot: LocalSlot, key: &[u8]) -> bool {
        self.is_saved[slot.index()] && !self.trackers.contains_key(key) && !self.names.contains(key)
    }

    pub(crate) fn add_tracker(&mut self, key: &[u8], copy: TrackedCopy) {
        self.trackers.insert(key.into(), copy);
    }
}
