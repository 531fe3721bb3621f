//! The bounds on the result of a write, for commands, transactions and scripts alike.
//!
//! Eviction runs before a write takes its locks, for the size of the request. A result may be much larger, and a
//! transaction or script cannot evict between its commands. So the memory may exceed `maxmemory` up to a *ceiling*, and
//! the writer evicts afterwards. A write that would pass the ceiling or the share of the pinned keys is refused.
//!
//! A transaction or script must not fail halfway because other clients have filled the memory. So it may always add a
//! *slight* amount. Pinned keys then exceed their share by an eighth of `maxmemory` at most.

use crate::keyspace::Keyspace;
use larder_base::limits::{BUFFER_MIN_BYTES, buffer_bytes};

/// The ceiling is above the limit by the limit divided by this,
const CEILING_SHARE: u64 = 4;
/// and at least by this.
const CEILING_MIN_BYTES: u64 = 8 << 20;
/// A slight growth is the limit divided by this,
const SLIGHT_SHARE: u64 = 32;
/// and at least this.
const SLIGHT_MIN_BYTES: u64 = 256 << 10;
/// Slight growth takes the pinned keys beyond their share by the limit divided by this.
const PINNED_SLACK_SHARE: u64 = 8;

impl Keyspace {
    /// The bytes that a write may add now. Its transaction or script has added `earlier_bytes` before.
    pub fn room_bytes(&self, earlier_bytes: usize, is_script: bool) -> usize {
        if self.limit_bytes() == 0 {
            return usize::MAX;
        }
        // The heap of a script may grow after its writes, so the ceiling keeps a place for it.
        let heap_bytes = if is_script { buffer_bytes(self.limit_bytes()) - BUFFER_MIN_BYTES } else { 0 };
        let taken_bytes = self.counted_bytes() + heap_bytes;
        // Under a small limit the ceiling is far above it, but a result larger than the limit could never stay.
        let free_bytes = self.ceiling_bytes().saturating_sub(taken_bytes).min(self.limit_bytes());
        // The slight growth is granted even above the ceiling, and only once for a whole transaction or script.
        free_bytes.max(self.slight_bytes().saturating_sub(earlier_bytes as u64)) as usize
    }

    /// Whether pinned keys may grow by `bytes`. `earlier_bytes` is `None` outside of transactions and scripts.
    #[inline]
    pub fn has_pinned_room(&self, bytes: usize, earlier_bytes: Option<usize>) -> bool {
        let is_slight = |earlier_bytes: usize| (earlier_bytes + bytes) as u64 <= self.slight_bytes();
        // A single command can fail without harm. Only a transaction or script gets the slack, so that it can end.
        !self.exceeds_pinned_share(bytes)
            || earlier_bytes.is_some_and(is_slight)
                && !self.exceeds_share(bytes as u64, self.limit_bytes() / PINNED_SLACK_SHARE)
    }

    /// Whether slight growth has added up to more than the ceiling. Only memory that cannot be evicted gets there.
    pub fn is_above_ceiling(&self) -> bool {
        self.limit_bytes() != 0 && self.counted_bytes() > self.ceiling_bytes()
    }

    /// The bytes by which the memory exceeds the limit and a slight growth.
    #[inline]
    pub fn overflow_bytes(&self) -> usize {
        if self.limit_bytes() == 0 {
            return 0;
        }
        self.counted_bytes().saturating_sub(self.limit_bytes().saturating_add(self.slight_bytes())) as usize
    }

    /// Whether a transaction may add this many bytes whatever others do.
    pub fn is_slight(&self, bytes: usize) -> bool {
        self.limit_bytes() == 0 || bytes as u64 <= self.slight_bytes()
    }

    /// Evicts for a write that has added `bytes`, so that the next one finds room below the ceiling. Later writes evict a
    /// slight excess. The caller must hold no lock.
    pub fn evict_after(&self, shard: usize, bytes: usize) {
        // The bytes are counted already, so they only bound the work.
        let bytes = bytes.min(self.limit_bytes() as usize);
        let tolerated_bytes = self.tolerated_bytes() + self.slight_bytes() as i64 + bytes as i64;
        // If no key may be evicted, the next write gets the error.
        let _ = self.evict_to(tolerated_bytes, shard, bytes, |victim| Some(self.lock(victim)));
    }

    fn ceiling_bytes(&self) -> u64 {
        self.limit_bytes().saturating_add((self.limit_bytes() / CEILING_SHARE).max(CEILING_MIN_BYTES))
    }

    #[inline]
    fn slight_bytes(&self) -> u64 {
        (self.limit_bytes() / SLIGHT_SHARE).max(SLIGHT_MIN_BYTES)
    }
}
