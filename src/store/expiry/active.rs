//! Active expiry: removes expired keys before a command finds them. Slices are bounded because they run under the
//! shard's lock.
//!
//! A replica removes the expired keys of its primary's slots on its own, which saves their removals in the stream.
//! It does so late: until then the primary may have prolonged a key, and that change may still be on its way.

use smallvec::SmallVec;

use crate::store::db::{Db, Found};
use crate::store::expiry::stale;
use crate::store::index::bucket::ShrinkMode;
use crate::store::index::{EntryLocation, KeyHash};
use crate::store::memory::arena::Handle;

/// Expired entries removed under one hold of a shard's lock: about 10 µs. More would not stay in the cache between
/// the steps of [`Db::remove_batch`].
pub(in crate::store) const EXPIRED_PER_SLICE: usize = 64;
/// Steps of [`crate::store::index::Index::prefetch_path`].
const INDEX_PATH_STEPS: usize = 3;
/// Prefetched bytes of an expired entry: header, expiration and most keys.
const EXPIRED_PREFETCH_BYTES: usize = 64;

/// An expired entry, on its way out of the database.
struct ExpiredEntry {
    handle: Handle,
    hashed: KeyHash,
    /// The probable location in the index.
    place: Option<EntryLocation>,
}

impl Db {
    /// Removes up to `max` expired entries, or marks them as stale, and returns their number.
    pub fn expire(&mut self, now_ms: u64, max: usize) -> usize {
        let mut expired = std::mem::take(&mut self.handle_buffer);
        expired.clear();
        let arena = &self.arena;
        let origin_ms = self.expiry_origin_ms;
        let expiry_of = |handle| stale::deadline_ms(arena.cell(handle), origin_ms).unwrap_or(0);
        self.expiry.take_expired(now_ms, max, &mut expired, expiry_of);
        let count = expired.len();
        self.remove_expired(expired, count == max, now_ms);
        count
    }

    /// As [`Db::expire`], but keeps entries of followed slots until `delay_ms` after their expiration. Returns
    /// whether more remain.
    pub(in crate::store) fn expire_by_role(&mut self, now_ms: u64, delay_ms: u64, max: usize) -> bool {
        if self.expire(now_ms.saturating_sub(delay_ms), max) == max {
            return true;
        }
        let mut expired = std::mem::take(&mut self.handle_buffer);
        expired.clear();
        let mut expiry = std::mem::take(&mut self.expiry);
        let is_own = |handle| {
            self.deadline_ms(handle).is_some_and(|deadline_ms| deadline_ms <= now_ms)
                && !self.is_handle_followed(handle)
        };
        let has_more = expiry.take_selected(now_ms, max, &mut expired, is_own);
        self.expiry = expiry;
        self.remove_expired(expired, has_more, now_ms);
        has_more
    }

    /// Removes expired entries, which are no longer in the expiry index.
    fn remove_expired(&mut self, expired: Vec<Handle>, has_more: bool, now_ms: u64) {
        self.has_changed |= !expired.is_empty();
        let mode = if has_more { ShrinkMode::Lazy } else { ShrinkMode::Eager };
        for batch in expired.chunks(EXPIRED_PER_SLICE) {
            self.remove_batch(batch, mode, now_ms);
        }
        self.handle_buffer = expired;
    }

    /// Removes up to [`EXPIRED_PER_SLICE`] of them. The steps run for the whole batch in turn, so that cache
    /// misses overlap: entries first, then the path to their index buckets, then the tags, then the handles.
    fn remove_batch(&mut self, expired: &[Handle], mode: ShrinkMode, now_ms: u64) {
        for &handle in expired {
            self.prefetch_entry_bytes(handle, EXPIRED_PREFETCH_BYTES);
        }
        let mut entries: SmallVec<[ExpiredEntry; EXPIRED_PER_SLICE]> = SmallVec::new();
        for &handle in expired {
            let hashed = self.key_hash(handle);
            self.index.prefetch_path(hashed, 0);
            entries.push(ExpiredEntry { handle, hashed, place: None });
        }
        for step in 1..INDEX_PATH_STEPS {
            for entry in &entries {
                self.index.prefetch_path(entry.hashed, step);
            }
        }
        for entry in &entries {
            self.index.prefetch_tags(entry.hashed);
        }
        for entry in &mut entries {
            entry.place = self.index.guess_location(entry.hashed);
        }
        for ExpiredEntry { handle, hashed, place } in entries {
            if let Some(place) = self.index.locate(hashed, handle, place) {
                self.pass_deadline(hashed, Found { handle, place }, now_ms, mode);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EXPIRED_PER_SLICE;
    use crate::store::db::{Db, ExpiryUpdate, NewString};
    use crate::store::eviction::policy::Policy;
    use crate::store::key::ShardMap;

    const NOW_MS: u64 = 1_800_000_000_000;

    /// Most keys of one slot with a directory, and some of other slots, expire together.
    #[test]
    fn mass_expiry_keeps_the_other_keys() {
        let shard_map = ShardMap::seeded(0, 3);
        let mut db = Db::new(shard_map.clone(), Policy::AllkeysLru, NOW_MS);
        let name = |number: u32| {
            if number.is_multiple_of(4) { format!("{number}") } else { format!("{{a}}{number}") }
        };
        for number in 0..8000 {
            let key = name(number);
            let expiry = if number % 7 == 0 {
                ExpiryUpdate::Clear
            } else {
                ExpiryUpdate::At(NOW_MS + u64::from(number % 5))
            };
            let new = NewString { bytes: b"value", raw: false };
            db.set_string(&shard_map.key(key.as_bytes()), None, new, expiry, NOW_MS).expect("room");
        }
        let mut slices = 0;
        while db.expire(NOW_MS + 5, EXPIRED_PER_SLICE) == EXPIRED_PER_SLICE {
            slices += 1;
            if slices % 16 == 0 {
                db.validate();
            }
        }
        db.validate();
        let lasting = 8000_usize.div_ceil(7);
        assert_eq!((db.entries(), db.removals.expired), (lasting, 8000 - lasting as u64));
        for number in (0..8000).step_by(7) {
            assert!(db.find(&shard_map.key(name(number).as_bytes()), NOW_MS + 5).is_some());
        }
    }
}
