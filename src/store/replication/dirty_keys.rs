//! Dirty keys: the keys that changed during the first copy of their slots, and must be sent again.
//!
//! A set stores names, not values: the copy reads the current value when it takes a key. A key that
//! changes often occurs once. The size is bounded in bytes. Beyond that, the set drops all names
//! and reports `overflowed` once. The replica must then clear the slots, and the source scans them
//! again.

use ahash::RandomState;
use indexmap::IndexSet;

/// Default bound of one set's keys, including `KEY_OVERHEAD_BYTES` for each.
pub(crate) const DIRTY_KEYS_MAX_BYTES: usize = 1024 * 1024;
/// Concurrent sets on one database of one shard.
pub(crate) const DIRTY_KEY_SETS_MAX: usize = 8;
/// Memory of a key beyond its own bytes: its allocation and its place in the set.
pub(crate) const KEY_OVERHEAD_BYTES: usize = 48;

/// Names an open set of one database in one shard, until it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirtyKeysId(pub(crate) u8);

/// Changes taken from a set.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DirtyBatch {
    /// Keys that were set, modified or removed, unordered.
    pub keys: Vec<Box<[u8]>>,
    /// All keys were removed. `keys` changed after that.
    pub flushed: bool,
    /// The set dropped its keys: the target must clear the slots, and the source must scan them
    /// again.
    pub overflowed: bool,
}

/// The keys that changed since they were last taken.
#[derive(Debug)]
pub(crate) struct DirtyKeys {
    keys: IndexSet<Box<[u8]>, RandomState>,
    /// Keys that [`DirtyKeys::take`] returns next. If one changes again, it is also added to
    /// `keys`.
    taken: IndexSet<Box<[u8]>, RandomState>,
    bytes: usize,
    flushed: bool,
    overflowed: bool,
    max_bytes: usize,
}

impl Default for DirtyKeys {
    fn default() -> Self {
        Self::with_limit(DIRTY_KEYS_MAX_BYTES)
    }
}

impl DirtyKeys {
    /// An empty set that overflows beyond `max_bytes`.
    pub(crate) fn with_limit(max_bytes: usize) -> Self {
        Self {
            keys: IndexSet::default(),
            taken: IndexSet::default(),
            bytes: 0,
            flushed: false,
            overflowed: false,
            max_bytes,
        }
    }

    /// Number of keys to take; at least 1 while a flush or an overflow is unreported.
    pub(crate) fn len(&self) -> usize {
        (self.keys.len() + self.taken.len()).max(usize::from(self.flushed || self.overflowed))
    }

    /// Whether an overflow is unreported.
    pub(crate) fn is_overflowed(&self) -> bool {
        self.overflowed
    }

    /// Whether a key has changed since it was last taken, or may have.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.overflowed || self.keys.contains(key) || self.taken.contains(key)
    }

    /// Whether the next [`Self::take`] begins a round, which has all keys that are in the set then.
    pub(crate) fn is_between_rounds(&self) -> bool {
        self.taken.is_empty()
    }

    /// Memory of the keys in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a key that changed.
    pub(crate) fn record(&mut self, key: &[u8]) {
        if self.overflowed || self.keys.contains(key) {
            return;
        }
        let bytes = self.bytes + key.len() + KEY_OVERHEAD_BYTES;
        if bytes > self.max_bytes {
            self.clear();
            self.overflowed = true;
            return;
        }
        self.bytes = bytes;
        self.keys.insert(key.into());
    }

    /// Records that all keys were removed.
    pub(crate) fn mark_flushed(&mut self) {
        self.clear();
        self.flushed = true;
    }

    /// Records that the whole database was replaced.
    pub(crate) fn mark_replaced(&mut self) {
        self.clear();
        self.overflowed = true;
    }

    fn clear(&mut self) {
        self.keys = IndexSet::default();
        self.taken = IndexSet::default();
        self.bytes = 0;
    }

    /// Takes up to `max` keys. The time depends on `max`, not on the size of the set.
    pub(crate) fn take(&mut self, max: usize) -> DirtyBatch {
        if self.is_between_rounds() {
            self.taken = std::mem::take(&mut self.keys);
        }
        let keys: Vec<Box<[u8]>> = std::iter::from_fn(|| self.taken.pop()).take(max).collect();
        self.bytes -= keys
            .iter()
            .map(|key| key.len() + KEY_OVERHEAD_BYTES)
            .sum::<usize>();
        if self.len() == 0 {
            self.clear();
        }
        DirtyBatch {
            keys,
            flushed: std::mem::take(&mut self.flushed),
            overflowed: std::mem::take(&mut self.overflowed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DIRTY_KEYS_MAX_BYTES, DirtyKeys, KEY_OVERHEAD_BYTES};

    #[test]
    fn each_key_is_stored_and_taken_once() {
        let mut dirty_keys = DirtyKeys::default();
        for number in 0..100u32 {
            dirty_keys.record(&(number % 10).to_le_bytes());
        }
        assert_eq!(dirty_keys.len(), 10);
        let first = dirty_keys.take(4);
        assert_eq!((first.keys.len(), dirty_keys.len()), (4, 6));
        // A key changes after it was taken, or between two calls.
        dirty_keys.record(&first.keys[0]);
        let mut rest = dirty_keys.take(100).keys;
        rest.extend(dirty_keys.take(100).keys);
        assert!(rest.contains(&first.keys[0]));
        assert_eq!(
            (rest.len(), dirty_keys.len(), dirty_keys.bytes()),
            (7, 0, 0)
        );
    }

    #[test]
    fn an_overflow_is_reported_once() {
        for key_bytes in [8, DIRTY_KEYS_MAX_BYTES / 10] {
            let mut dirty_keys = DirtyKeys::default();
            for number in 0..=(DIRTY_KEYS_MAX_BYTES / (key_bytes + KEY_OVERHEAD_BYTES)) as u64 {
                let mut key = vec![0; key_bytes];
                key[..8].copy_from_slice(&number.to_le_bytes());
                dirty_keys.record(&key);
                assert!(dirty_keys.bytes() <= DIRTY_KEYS_MAX_BYTES);
            }
            let changes = dirty_keys.take(1);
            assert!(changes.overflowed && changes.keys.is_empty());
            assert_eq!(dirty_keys.len(), 0);
            dirty_keys.record(b"after");
            let changes = dirty_keys.take(1);
            assert!(!changes.overflowed && changes.keys.len() == 1);
        }
    }

    #[test]
    fn a_flush_drops_earlier_keys() {
        let mut dirty_keys = DirtyKeys::default();
        dirty_keys.record(b"before");
        dirty_keys.mark_flushed();
        assert_eq!(dirty_keys.len(), 1, "a flush must be reported");
        dirty_keys.record(b"after");
        let changes = dirty_keys.take(10);
        assert!(changes.flushed && !changes.overflowed);
        assert_eq!(changes.keys, [Box::from(&b"after"[..])]);
        assert!(!dirty_keys.take(10).flushed);
    }
}
