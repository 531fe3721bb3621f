//! Active expiry: removes expired keys before a command finds them. Slices are bounded because they run under the
//! shard's lock.
//!
//! A replica removes the expired keys of its primary's slots on its own, which saves their removals in the stream.
//! It does so late: until then the primary may have prolonged a key, and that change may still be on its way.

use crate::db::Db;
use crate::expiry::stale;
use crate::index::bucket::ShrinkMode;
use crate::index::prefetch::REMOVALS_MAX;
use crate::memory::arena::Handle;

/// Expired entries removed under one hold of a shard's lock: about 10 µs. More would not stay in the cache between
/// the steps of [`Db::prepare_removals`].
pub(crate) const EXPIRED_PER_SLICE: usize = REMOVALS_MAX;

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
    pub(crate) fn expire_by_role(&mut self, now_ms: u64, delay_ms: u64, max: usize) -> bool {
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
            let hashes = self.prepare_removals(batch.iter().copied());
            for (&handle, &hashed) in batch.iter().zip(&hashes) {
                self.pass_deadline(hashed, self.found(handle), now_ms, mode);
            }
        }
        self.handle_buffer = expired;
    }
}
