//! Iteration over a database in a stable order and in bounded steps, for SCAN, KEYS and slot listings.
//!
//! The order (slot, then [position](crate::index::position)) depends on the key alone. An entry that exists
//! throughout a scan is therefore visited, perhaps twice, whatever grows, shrinks, splits or merges. Hidden slots
//! are skipped. Scans never remove entries, not even expired ones.

use std::iter::successors;

use crate::attributes::Freshness;
use crate::db::{Db, Found};
use crate::index::ScanPosition;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::value::ValueType;
use larder_base::rng::Rng;

/// Random entries examined to find one that has not expired.
const RANDOM_TRIES: usize = 100;

/// The position at which a scan continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ScanCursor {
    pub slot: LocalSlot,
    pub position: ScanPosition,
}

impl Db {
    /// Visits about `count` entries from `from` on, without expired ones and those of other types than `wanted`.
    /// Returns the next position (`None` at the end) and the number of examined entries.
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

    /// Like [`Db::scan`], but visits only the slot of `from`. If it has no visible entries, it visits none and
    /// returns the next slot that has.
    pub fn scan_slot(
        &mut self,
        from: ScanCursor,
        count: usize,
        now_ms: u64,
        wanted: Option<ValueType>,
        mut visit: impl FnMut(&[u8]),
    ) -> (Option<ScanCursor>, usize) {
        let Some(slot) = self.next_visible_slot(from.slot) else { return (None, 0) };
        if slot != from.slot {
            return (Some(ScanCursor { slot, position: ScanPosition::default() }), 0);
        }
        let mut handles = std::mem::take(&mut self.handle_buffer);
        handles.clear();
        let next = match self.index.scan(slot, from.position, count, &mut handles) {
            Some(position) => ScanCursor { slot, position },
            None => ScanCursor { slot: slot.next(), position: ScanPosition::default() },
        };
        self.prefetch_keys(&handles);
        for &handle in &handles {
            if self.freshness(handle, now_ms) == Freshness::Fresh
                && wanted.is_none_or(|wanted| self.type_at(handle) == wanted)
            {
                visit(self.key_of(handle));
            }
        }
        let seen = handles.len();
        self.handle_buffer = handles;
        (Some(next), seen)
    }

    /// A random entry of the visible slots, roughly uniform. It may have expired.
    pub fn random_entry(&self, rng: &mut Rng) -> Option<Found> {
        let handle = self.random_handle(rng, |slot| !self.is_hidden(slot))?;
        Some(self.find_by_handle(handle)?.1)
    }

    /// Samples a few slots in proportion to their entries, then one entry of the chosen slot. Only slots that
    /// `is_eligible` accepts count.
    pub(crate) fn random_handle(
        &self,
        rng: &mut Rng,
        is_eligible: impl Fn(LocalSlot) -> bool,
    ) -> Option<Handle> {
        const SLOTS_TRIED: usize = 8;
        let mut chosen = None;
        let mut seen = 0;
        for _ in 0..SLOTS_TRIED {
            let slot = self.random_slot(rng, &is_eligible)?;
            let entries = self.index.slot_len(slot) as u64;
            seen += entries;
            if rng.below(seen) < entries {
                chosen = Some(slot);
            }
        }
        self.index.sample(chosen?, rng.next_u64())
    }

    /// A random slot with entries, uniform if not only few slots are eligible. In a cluster, a node owns ranges of
    /// slots, so the next slot after a random number would often be the first of a range.
    fn random_slot(&self, rng: &mut Rng, is_eligible: &impl Fn(LocalSlot) -> bool) -> Option<LocalSlot> {
        const DRAWS: usize = 64;
        let slots = self.shard_map.slots_per_shard() as u64;
        let mut drawn = LocalSlot::FIRST;
        for _ in 0..DRAWS {
            drawn = LocalSlot::from_index(rng.below(slots) as usize);
            if self.index.slot_len(drawn) > 0 && is_eligible(drawn) {
                return Some(drawn);
            }
        }
        let next = |slot| self.index.next_occupied(slot);
        let from = |slot| successors(next(slot), |&slot| next(slot.next())).find(|&slot| is_eligible(slot));
        from(drawn).or_else(|| from(LocalSlot::FIRST))
    }

    /// The expiration of a random entry, roughly uniform over all entries; `None` if it has none.
    pub fn random_expires_at_ms(&self, rng: &mut Rng) -> Option<u64> {
        self.expires_at_ms(self.random_entry(rng)?)
    }

    /// A random key that has not expired, roughly uniform. `None` if the database is empty or only expired entries
    /// were drawn.
    pub fn random_key(&self, rng: &mut Rng, now_ms: u64) -> Option<&[u8]> {
        (0..RANDOM_TRIES).find_map(|_| {
            let found = self.random_entry(rng)?;
            self.is_fresh(found, now_ms).then(|| self.key(found))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use crate::db::{Db, ExpiryUpdate, NewString};
    use crate::eviction::policy::Policy;
    use crate::key::ShardMap;
    use larder_base::rng::Rng;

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
                let new = NewString { bytes: b"value", raw: false };
                db.set_string(&key, None, new, ExpiryUpdate::Clear, 0).expect("room");
            }
        }
        let mut rng = Rng::seeded(2);
        let mut drawn = HashMap::new();
        for _ in 0..DRAWS {
            let slot = shard_map.key(db.random_key(&mut rng, 0).expect("there are keys")).hashed.slot;
            *drawn.entry(slot).or_insert(0) += 1;
        }
        let most = drawn.values().max().copied().unwrap_or(DRAWS);
        assert!(drawn.len() > 1000 && most < DRAWS / 50, "{} slots, one {most} times", drawn.len());
    }
}
