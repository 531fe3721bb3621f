//! The access clock, which orders the accesses of all shards.
//!
//! It follows the wall clock in steps of [`STEP_MS`], and never goes back. It also gains about a
//! second whenever new keys have filled the memory once, in 256 ticks. So the order stays fine in a
//! cache that turns over within seconds, and after the wall clock was set back.
//!
//! An entry has the low 32 bits of the clock as its *stamp*. They wrap after 199 days, and Redis's
//! LRU clock after 194. Files and other nodes get Unix times instead.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::entry;

/// Between two steps, the reads of a hot key change nothing, and so can share a lock.
const STEP_MS: u64 = 100;
/// The unit of the clock.
pub(super) const TICK_MS: u64 = 4;
/// The clock gains this much while new keys fill the limit.
const GAIN_PER_LIMIT_MS: u64 = 1024;
/// The most that the clock gains at once. That matters when a limit is set for keys that were
/// written without one.
const GAIN_MAX_MS: u64 = 64;
/// Replicas learn of the first read of a key in each *era*. An era ends when replicated writes have
/// renewed this many 1024ths of the limit, because these keys get ahead of the others there.
const PARTS_PER_ERA: u64 = 64;
/// The tick of Unix time 0. It leaves room for the highest age of a stamp.
const FIRST_TICK: u64 = 1 << u32::BITS;
/// The clock stops in the year 2527, so that its ticks fit into a rank.
const WALL_MS_MAX: u64 = 1 << 44;
/// An older access from elsewhere gets this age, so that its stamp does not wrap soon.
const RESTORED_AGE_MAX_MS: u64 = TICK_MS << (u32::BITS - 1);

/// The clock of a keyspace. Every access reads it, so it has a cache line for itself.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct SharedClock {
    wall_ms: AtomicU64,
    gain_ms: AtomicU64,
    /// The first tick of the present era.
    era_start: AtomicU64,
    /// Counts the parts of all eras.
    era_parts: AtomicU64,
    /// A 1024th of the limit, rounded down.
    part_bytes: AtomicUsize,
}

impl SharedClock {
    /// Lets the clock follow the Unix time of a command.
    #[inline(always)]
    pub(crate) fn follow(&self, now_ms: u64) {
        if now_ms >= self.wall_ms.load(Relaxed) + STEP_MS {
            self.advance_to(now_ms);
        }
    }

    #[cold]
    fn advance_to(&self, now_ms: u64) {
        self.wall_ms.fetch_max(now_ms.min(WALL_MS_MAX), Relaxed);
    }

    /// Begins an era after the present tick, so that it is new to all entries.
    pub(crate) fn begin_era(&self) {
        self.era_start.fetch_max(self.now() + 1, Relaxed);
    }

    /// The present tick.
    #[inline(always)]
    pub(super) fn now(&self) -> u64 {
        self.tick_at(self.wall_ms.load(Relaxed))
    }

    #[inline(always)]
    fn tick_at(&self, wall_ms: u64) -> u64 {
        FIRST_TICK + (wall_ms + self.gain_ms.load(Relaxed)) / TICK_MS
    }

    /// Takes whole 1024ths of the limit out of `bytes`, and returns their number.
    #[inline]
    fn take_parts(&self, bytes: &mut usize) -> u64 {
        let part_bytes = self.part_bytes.load(Relaxed) + 1;
        if *bytes < part_bytes {
            return 0;
        }
        let parts = *bytes / part_bytes;
        *bytes %= part_bytes;
        parts as u64
    }

    pub(crate) fn set_limit(&self, limit_bytes: u64) {
        let bytes = limit_bytes / GAIN_PER_LIMIT_MS;
        self.part_bytes.store(bytes as usize, Relaxed);
    }
}

/// A database's use of the [`SharedClock`].
#[derive(Debug, Default)]
pub(crate) struct AccessClock {
    pub(crate) shared: Arc<SharedClock>,
    /// Under S3-FIFO an access leaves the stamp, which is the entry's place in a FIFO queue.
    pub(crate) is_lfu: bool,
    /// Bytes for which the clock has not gained yet.
    filled_bytes: usize,
    /// Bytes that the era has not counted yet.
    written_bytes: usize,
}

impl AccessClock {
    /// See [`SharedClock::follow`].
    #[inline(always)]
    pub(crate) fn follow(&self, now_ms: u64) {
        self.shared.follow(now_ms);
    }

    /// Counts an entry that joins the end of a queue. Returns whether the clock has gained.
    #[inline]
    pub(crate) fn fill(&mut self, bytes: usize) -> bool {
        self.filled_bytes += bytes;
        let gain_ms = self.shared.take_parts(&mut self.filled_bytes);
        if gain_ms > 0 {
            self.shared
                .gain_ms
                .fetch_add(gain_ms.min(GAIN_MAX_MS), Relaxed);
        }
        gain_ms > 0
    }

    /// Counts the `bytes` of a replicated write, be its entry new or not.
    #[inline]
    pub(crate) fn count_for_era(&mut self, bytes: usize) {
        self.written_bytes += bytes;
        let parts = self.shared.take_parts(&mut self.written_bytes);
        if parts > 0
            && self.shared.era_parts.fetch_add(parts, Relaxed) % PARTS_PER_ERA + parts
                >= PARTS_PER_ERA
        {
            self.shared.era_start.fetch_max(self.now(), Relaxed);
        }
    }

    /// The present tick.
    #[inline(always)]
    pub(crate) fn now(&self) -> u64 {
        self.shared.now()
    }

    /// The stamp that an entry has after an access.
    #[inline(always)]
    pub(crate) fn stamp_after_access(&self, cell: &[u8]) -> u32 {
        if self.is_lfu {
            entry::stamp(cell)
        } else {
            self.now() as u32
        }
    }

    /// Records an access, after [`Self::follow`]. Returns whether that has changed the entry.
    #[inline(always)]
    pub(crate) fn touch(&self, cell: &mut [u8]) -> bool {
        entry::touch(cell, self.stamp_after_access(cell))
    }

    /// Whether the next access moves an entry into the present era.
    #[inline]
    pub(crate) fn enters_era(&self, cell: &[u8]) -> bool {
        !self.is_lfu && tick_of(cell, self.now()) < self.shared.era_start.load(Relaxed)
    }

    /// The Unix time of an entry's stamp. It is too early by what the clock has gained since.
    #[inline]
    pub(crate) fn accessed_ms(&self, cell: &[u8]) -> u64 {
        let ticks = tick_of(cell, self.now()).saturating_sub(FIRST_TICK);
        (ticks * TICK_MS).saturating_sub(self.shared.gain_ms.load(Relaxed))
    }

    /// The reverse of [`Self::accessed_ms`]. A time in the future counts as `now_ms`.
    #[inline]
    pub(crate) fn stamp_at(&self, accessed_ms: u64, now_ms: u64) -> u32 {
        let wall_ms = self.shared.wall_ms.load(Relaxed);
        let now_ms = now_ms.clamp(wall_ms, WALL_MS_MAX);
        let accessed_ms = accessed_ms.clamp(now_ms.saturating_sub(RESTORED_AGE_MAX_MS), now_ms);
        // A stamp that is ahead of the clock would be taken for the oldest.
        if accessed_ms > wall_ms {
            self.shared.advance_to(now_ms);
        }
        self.shared.tick_at(accessed_ms) as u32
    }
}

/// The tick of an entry's stamp: the last one with these bits up to `now`.
#[inline(always)]
pub(crate) fn tick_of(cell: &[u8], now: u64) -> u64 {
    now - u64::from((now as u32).wrapping_sub(entry::stamp(cell)))
}
