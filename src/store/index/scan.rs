//! Iteration over a database in a stable order and in bounded steps, for SCAN, KEYS and slot
//! listings, and random keys.
//!
//! The order (slot, then [position](crate::index::position)) depends on the key alone. An entry
//! that exists throughout a scan is therefore visited, perhaps twice, whatever grows, shrinks,
//! splits or merges. Hidden slots are skipped. Scans never remove entries, not even expired ones.

use crate::entry_table::EntryTable;
use crate::index::ScanPosition;
use crate::key_observers::registry::ObserverRegistry;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::value::ValueType;
use larder_base::rng::Rng;

/// Random entries examined to find one that has not expired.
const RANDOM_TRIES: usize = 100;
/// A walk over whole buckets takes further slots until it has this many entries.
const BATCH_ENTRIES: usize = 32;

/// The position at which a scan continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ScanCursor {
    pub slot: LocalSlot,
    pub position: ScanPosition,
}

impl ScanCursor {
    /// The position before the first entry of a slot.
    fn start_of(slot: LocalSlot) -> Self {
        Self {
            slot,
            position: ScanPosition::default(),
        }
    }
}

/// The position at which a walk over whole buckets continues.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketCursor {
    slot: LocalSlot,
    hash: u64,
}

/// Iterates over the visible keys of a database.
#[derive(Debug)]
pub struct KeyScanner<'a> {
    pub(crate) table: &'a EntryTable,
    pub(crate) observers: &'a ObserverRegistry,
    /// A buffer for reuse.
    pub(crate) handles: &'a mut Vec<Handle>,
}

impl KeyScanner<'_> {
    /// Visits the keys of the next buckets, without expired ones and those that are not wanted.
    /// Returns the next position and the number of examined entries, or `None` if no bucket is
    /// left.
    ///
    /// `visit` also gets the lowest hash that the walk has not passed in the slot. After a merge,
    /// the bucket has keys below it. A caller that skips these sees no key twice.
    pub fn scan_buckets(
        &mut self,
        from: BucketCursor,
        now_ms: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], u64),
    ) -> Option<(BucketCursor, usize)> {
        let index = &self.table.index;
        let mut slot = self.observers.next_visible_slot(index, from.slot)?;
        let lowest_hash = if slot == from.slot { from.hash } else { 0 };

        let handles = &mut *self.handles;
        handles.clear();
        let next = loop {
            if let Some(hash) = index.scan_whole_bucket(slot, lowest_hash, handles) {
                break BucketCursor { slot, hash };
            }

            // The slots of a small database have a few entries each, which load faster together.
            slot = slot.next();
            if lowest_hash == 0
                && handles.len() < BATCH_ENTRIES
                && let Some(following) = self.observers.next_visible_slot(index, slot)
            {
                slot = following;
            } else {
                break BucketCursor { slot, hash: 0 };
            }
        };

        self.table.prefetch_keys(handles);
        for &handle in handles.iter() {
            let key = self.table.key(handle);
            if is_wanted(key) && self.table.is_fresh(handle, now_ms) {
                visit(key, lowest_hash);
            }
        }
        Some((next, handles.len()))
    }

    /// Visits about `count` entries from `from` on, without expired ones and those of other types
    /// than `wanted`. Returns the next position (`None` at the end) and the number of examined
    /// entries.
    pub fn scan(
        &mut self,
        from: ScanCursor,
        count: usize,
        now_ms: u64,
        wanted: Option<ValueType>,
        mut visit: impl FnMut(&[u8]),
    ) -> (Option<ScanCursor>, usize) {
        let mut next = Some(from);
        let mut seen = 0;
        while let Some(step) = next
            && seen < count
        {
            let (following, more) = self.scan_slot(step, count - seen, now_ms, wanted, &mut visit);
            next = following;
            seen += more;
        }
        (next, seen)
    }

    /// Like [`Self::scan`], but visits only the slot of `from`. If it has no visible entries, it
    /// visits none and returns the next slot that has.
    pub fn scan_slot(
        &mut self,
        from: ScanCursor,
        count: usize,
        now_ms: u64,
        wanted: Option<ValueType>,
        mut visit: impl FnMut(&[u8]),
    ) -> (Option<ScanCursor>, usize) {
        let Some(slot) = self
            .observers
            .next_visible_slot(&self.table.index, from.slot)
        else {
            return (None, 0);
        };
        if slot != from.slot {
            return (Some(ScanCursor::start_of(slot)), 0);
        }

        let handles = &mut *self.handles;
        handles.clear();
        let next = match self.table.index.scan(slot, from.position, count, handles) {
            Some(position) => ScanCursor { slot, position },
            None => ScanCursor::start_of(slot.next()),
        };

        self.table.prefetch_keys(handles);
        for &handle in handles.iter() {
            if self.table.is_fresh(handle, now_ms)
                && wanted.is_none_or(|wanted| self.table.value_type(handle) == wanted)
            {
                visit(self.table.key(handle));
            }
        }
        (Some(next), handles.len())
    }
}

/// Draws from the visible keys of a database at random.
#[derive(Clone, Copy, Debug)]
pub struct KeySampler<'a> {
    pub(crate) table: &'a EntryTable,
    pub(crate) observers: &'a ObserverRegistry,
}

impl<'a> KeySampler<'a> {
    /// A random entry, roughly uniform. It may have expired.
    fn random_entry(self, rng: &mut Rng) -> Option<Handle> {
        self.table
            .random_handle(rng, |slot| !self.observers.is_hidden(slot))
    }

    /// A random key that has not expired, roughly uniform. `None` if the database is empty or only
    /// expired entries were drawn.
    pub fn random_key(self, rng: &mut Rng, now_ms: u64) -> Option<&'a [u8]> {
        let mut drawn = (0..RANDOM_TRIES).filter_map(|_| self.random_entry(rng));
        Some(
            self.table
                .key(drawn.find(|&handle| self.table.is_fresh(handle, now_ms))?),
        )
    }

    /// Draws one in `stride` entries, or with a stride of 1 up to `slot_max` of each slot. Each
    /// slot contributes in proportion to its entries, because the keys of one hash tag may be most
    /// of the database.
    pub(super) fn sample(self, stride: usize, slot_max: usize, rng: &mut Rng) -> Vec<Handle> {
        let mut passed = rng.below(stride as u64) as usize;
        let mut handles = Vec::new();
        let mut from = LocalSlot::FIRST;
        while let Some(slot) = self.observers.next_visible_slot(&self.table.index, from) {
            from = slot.next();
            passed += self.table.index.slot_len(slot);
            if stride == 1 {
                self.table
                    .index
                    .scan(slot, ScanPosition::default(), slot_max, &mut handles);
            } else {
                handles.extend(
                    (0..passed / stride)
                        .filter_map(|_| self.table.index.sample(slot, rng.next_u64())),
                );
            }
            passed %= stride;
        }
        self.table.prefetch_keys(&handles);
        handles
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use crate::db::{Db, ExpiryUpdate, NewString};
    use crate::key::ShardMap;
    use larder_base::rng::Rng;
    use larder_cache_policy::eviction_policy::Policy;

    #[test]
    fn random_keys_are_uniform_on_a_node_with_a_tenth_of_the_slots() {
        const DRAWS: usize = 10_000;
        let shard_map = ShardMap::seeded(0, 1);
        let mut db = Db::new(shard_map.clone(), Policy::AllkeysLru, 0);
        let slots = shard_map.slots_per_shard();
        for number in 0..50_000 {
            let name = number.to_string();
            let key = shard_map.key(name.as_bytes());
            if (slots / 2..slots / 2 + slots / 10).contains(&key.hashed.slot.index()) {
                let new = NewString {
                    bytes: b"value",
                    raw: false,
                };
                db.set_string(&key, None, new, ExpiryUpdate::Clear, 0)
                    .expect("room");
            }
        }
        let mut rng = Rng::seeded(2);
        let mut drawn = HashMap::new();
        for _ in 0..DRAWS {
            let slot = shard_map
                .key(
                    db.sampler()
                        .random_key(&mut rng, 0)
                        .expect("there are keys"),
                )
                .hashed
                .slot;
            *drawn.entry(slot).or_insert(0) += 1;
        }
        let most = drawn.values().max().copied().unwrap_or(DRAWS);
        assert!(
            drawn.len() > 1000 && most < DRAWS / 50,
            "{} slots, one {most} times",
            drawn.len()
        );
    }
}
