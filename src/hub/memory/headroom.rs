//! Memory headroom: reserves a part of `maxmemory` while resident memory exceeds its target.
//!
//! `maxmemory` limits the counted size of the data. Fragmentation, allocator metadata, client buffers and scripts
//! come on top, and a container is killed for the sum. So resident memory may grow by `maxmemory`,
//! 1/`ALLOWANCE_DIVISOR` of it and `ALLOWANCE_BYTES`. Beyond that target, freed pages return to the system. If that
//! is not enough, the reserve grows and the store evicts keys. Neither the pages of the program's file nor the start of its
//! threads count as growth. Together they would use up the allowance, and a small cache would lose an eighth of its keys.
//!
//! The reserve shrinks while resident memory is below its target. A new server has none, so that it has room for the keys of
//! any full server with the same limit.
//!
//! The memory of clients, functions and Lua interpreters is reserved in addition, beyond `ALLOWANCE_BYTES`. This part
//! grows as soon as a client reports more, and shrinks slowly. While it exceeds the allowance, freed pages return to the
//! system at once. The buffers of evicted clients would otherwise add a fifth of `maxmemory` for a moment.
//!
//! A timer adjusts the reserve a few times per second. In between, fast writes can evict many values, and new values often do not
//! fit into the freed pages. So each thread that writes also checks resident memory, and returns freed pages to the system if it
//! is too high. A value that is read back from the flash tier counts as a write, because it displaces other values.
//!
//! The two parts never exceed 1/`RESERVED_MAX_DIVISOR` and 1/`CLIENTS_MAX_DIVISOR` of `maxmemory`. The reserve is 0 for
//! limits below `LIMIT_MIN_BYTES`. The store ignores it unless its policy may evict any key, so it never causes a rejected write.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::memory::allocator::{self, PageRelease, set_page_release};
use larder_base::lock::Mutex;
use larder_base::os::{OS, OperatingSystem};
use larder_store::compression::State;
use larder_store::keyspace::Keyspace;

/// Resident memory may exceed `maxmemory` by this part of it,
const ALLOWANCE_DIVISOR: u64 = 32;
/// and by this constant.
const ALLOWANCE_BYTES: u64 = 4 << 20;
/// After a rebalance, resident memory may exceed `maxmemory` by this part of it and these bytes before the reserve grows.
const REBALANCE_DIVISOR: u64 = 8;
const REBALANCE_BYTES: u64 = 16 << 20;
/// A node with replicas keeps this much free for the next rebalance, but at most this part of `maxmemory`. Its new slots
/// and copies may be larger than the old ones by chance. In a small cache, that exceeds the excess which a node tolerates.
const SPARE_BYTES: u64 = 3 << 19;
const SPARE_DIVISOR: u64 = 16;
/// The first adjustments measure the memory of the empty server. The first one precedes the start of the workers.
const BASELINE_ADJUSTMENTS: u64 = 2;
/// The server counts as empty while its data and clients have less memory than this.
const EMPTY_BYTES_MAX: u64 = 1 << 20;
/// Smaller limits have no reserve: they are negligible beside the program itself.
const LIMIT_MIN_BYTES: u64 = 8 << 20;
/// Maximum reserve, as a part of `maxmemory`.
const RESERVED_MAX_DIVISOR: u64 = 8;
/// Maximum reserve for clients, as a part of `maxmemory`.
const CLIENTS_MAX_DIVISOR: u64 = 4;
/// Each adjustment releases at most this part of it, because buffers grow faster than evictions free pages.
const CLIENTS_RELEASE_DIVISOR: u64 = 64;
/// Up to this limit, freed pages return to the system at once. Fast writes free more than the allowance before they would.
const SMALL_LIMIT_BYTES: u64 = 32 << 20;
/// Freed pages are kept longer while resident memory is below this part of `maxmemory`.
const TIGHT_DIVISOR: u64 = 2;
/// Each adjustment adds this part of the excess to the reserve. The whole would evict too many keys, because
/// evictions release their pages with a delay.
const GROWTH_DIVISOR: u64 = 4;
/// Part of the unused headroom that each adjustment releases from the reserve.
const RELEASE_DIVISOR: u64 = 16;

/// A thread checks resident memory each time it has written `maxmemory` divided by this.
const TURNOVER_DIVISOR: u64 = 128;
/// The least that a thread writes between two checks. Each check reads a file of `/proc`.
const TURNOVER_MIN_BYTES: u64 = 512 << 10;
/// A check purges only if resident memory is above its target, and also exceeds `maxmemory` by `maxmemory` divided by this.
/// An earlier purge would cost a large cache many page faults, because large values could not reuse the freed pages.
const TOLERATED_DIVISOR: u64 = 12;
/// The data grows by this much between two purges of the gaps behind large values.
const PEAK_STEP_BYTES: u64 = 4 << 20;

/// State of the reserve.
#[derive(Debug)]
pub struct MemoryHeadroom {
    baseline_bytes: u64,
    /// The anonymous memory of the empty server, from which growth is measured.
    empty_bytes: AtomicU64,
    /// The part of the reserve for clients. It changes under the lock of `last`.
    client_bytes: AtomicU64,
    /// The size of the data at the last purge of gaps.
    purged_peak_bytes: AtomicU64,
    /// A purge holds this lock, too. It changes the allocator's settings for a moment, so it must not overlap with an adjustment.
    last: Mutex<LastAdjustment>,
}

/// The countdown of one thread: the bytes that it may still write before it checks resident memory.
#[derive(Debug, Default)]
pub struct Turnover {
    remaining_bytes: usize,
}

#[derive(Debug, Default)]
struct LastAdjustment {
    /// Adjustments since the start.
    count: u64,
    limit_bytes: u64,
    /// Evicted keys since the start.
    evicted: u64,
    /// Spilled strings since the start.
    spilled: u64,
    /// Whether resident memory was near enough to the limit that freed pages must return soon.
    is_tight: bool,
    /// Whether this node has been in a cluster with replicas.
    has_replicas: bool,
    /// The part of the reserve that a rebalance may use.
    spare_bytes: u64,
}

impl MemoryHeadroom {
    /// Starts without a reserve. The present resident memory becomes the baseline of the program itself.
    pub(crate) fn with_current_baseline() -> Self {
        Self {
            baseline_bytes: OS.resident_bytes(),
            empty_bytes: AtomicU64::new(OS.anonymous_bytes()),
            client_bytes: AtomicU64::new(0),
            purged_peak_bytes: AtomicU64::new(0),
            last: Mutex::default(),
        }
    }

    /// Memory of the data and, as in Redis, of the program. Resident memory beyond it is fragmentation. Without the
    /// program's share, an almost empty server would seem fragmented.
    pub fn accounted_bytes(&self, used_bytes: u64) -> u64 {
        self.baseline_bytes + used_bytes
    }

    /// Adjusts the reserve to the present resident memory and that of clients, and the part that replicas take. Returns the number of
    /// keys evicted since the last call. Call it from one thread, a few times per second.
    pub fn adjust(&self, keyspace: &Keyspace, client_bytes: u64) -> u64 {
        let Some(removals) = keyspace.removals_unless_busy() else { return 0 };
        keyspace.balance_roles();
        let mut last = self.last.lock();
        last.count += 1;
        // The second adjustment may be late. The memory of data and clients must not become part of the baseline then.
        let data_bytes = keyspace.used_bytes() - keyspace.flash_buffer_bytes();
        if last.count <= BASELINE_ADJUSTMENTS && data_bytes + client_bytes < EMPTY_BYTES_MAX {
            self.empty_bytes.store(OS.anonymous_bytes(), Ordering::Relaxed);
        }
        let limit_bytes = keyspace.limit_bytes();
        last.limit_bytes = limit_bytes;
        let recent_bytes = self.client_bytes.load(Ordering::Relaxed);
        let needed_bytes = client_reserve_bytes(client_bytes, limit_bytes);
        let client_bytes = needed_bytes
            .max(recent_bytes - recent_bytes.div_ceil(CLIENTS_RELEASE_DIVISOR))
            .min(client_reserve_bytes(u64::MAX, limit_bytes));
        // These come before the measurement, because the load or the training may end in between.
        let is_restoring = keyspace.is_restoring();
        let is_training = keyspace.compression_stats().state == State::Training;
        let mut grown_bytes = self.grown_bytes();
        // No key must be evicted for freed pages. jemalloc may keep those of a load or a burst for seconds.
        if limit_bytes >= LIMIT_MIN_BYTES && grown_bytes > target_bytes(limit_bytes) {
            let _ = allocator::purge();
            grown_bytes = self.grown_bytes();
        }
        last.is_tight = limit_bytes != 0 && grown_bytes + ALLOWANCE_BYTES > limit_bytes / TIGHT_DIVISOR;
        self.set_client_bytes(&last, client_bytes);
        let before_bytes = keyspace.reserved_bytes().saturating_sub(recent_bytes + last.spare_bytes);
        // Clients may take their unused reserve at any moment, so the other part must not shrink for it.
        let grown_bytes = grown_bytes + (client_bytes - needed_bytes);
        let evicted = removals.evicted.saturating_sub(std::mem::replace(&mut last.evicted, removals.evicted));
        last.has_replicas |= keyspace.is_rebalanced();
        let has_spilled = std::mem::replace(&mut last.spilled, removals.spilled) < removals.spilled;
        if evicted > 0 || has_spilled {
            keyspace.set_rebalanced(false);
        }
        let next_bytes = if is_restoring {
            // The buffers of the load are gone when a reserve would take effect.
            0
        } else if is_training {
            // The buffers of a training are freed within seconds, so no key is evicted for them.
            before_bytes
        } else if keyspace.is_rebalanced() {
            reserved_bytes_after_rebalance(before_bytes, grown_bytes, limit_bytes)
        } else {
            next_reserved_bytes(before_bytes, grown_bytes, limit_bytes)
        };
        let keeps_spare = last.has_replicas && !keyspace.is_rebalanced() && limit_bytes >= LIMIT_MIN_BYTES;
        last.spare_bytes = if keeps_spare { SPARE_BYTES.min(limit_bytes / SPARE_DIVISOR) } else { 0 };
        keyspace.reserve_bytes(limit_bytes, next_bytes + client_bytes + last.spare_bytes);
        evicted
    }

    /// Raises the reserve for clients between two adjustments, in which their buffers can grow by all of
    /// `maxmemory-clients`. Returns whether clients have a reserve.
    pub(crate) fn reserve_for_clients(&self, keyspace: &Keyspace, client_bytes: u64) -> bool {
        let limit_bytes = keyspace.limit_bytes();
        let needed_bytes = client_reserve_bytes(client_bytes, limit_bytes);
        if needed_bytes > self.client_bytes.load(Ordering::Relaxed)
            && let Some(last) = self.last.try_lock().filter(|last| last.limit_bytes == limit_bytes)
        {
            let kept_bytes =
                keyspace.reserved_bytes().saturating_sub(self.client_bytes.load(Ordering::Relaxed));
            self.set_client_bytes(&last, needed_bytes);
            keyspace.reserve_bytes(limit_bytes, kept_bytes + needed_bytes);
        }
        needed_bytes > 0 && keyspace.reserved_bytes() > 0
    }

    /// Counts a write before it takes its memory. From time to time, returns freed pages to the system if the server has too many.
    #[inline]
    pub fn count_write(&self, keyspace: &Keyspace, turnover: &mut Turnover, bytes: usize) {
        turnover.remaining_bytes = turnover.remaining_bytes.saturating_sub(bytes);
        if turnover.remaining_bytes == 0 {
            self.check_between_adjustments(keyspace.limit_bytes(), turnover);
        }
    }

    #[cold]
    fn check_between_adjustments(&self, limit_bytes: u64, turnover: &mut Turnover) {
        turnover.remaining_bytes = (limit_bytes / TURNOVER_DIVISOR).max(TURNOVER_MIN_BYTES) as usize;
        let tolerated_bytes = limit_bytes.saturating_add(limit_bytes / TOLERATED_DIVISOR);
        // Up to `SMALL_LIMIT_BYTES`, jemalloc returns freed pages at once. This also skips a limit of 0, which means none.
        if limit_bytes > SMALL_LIMIT_BYTES
            && self.grown_bytes() > target_bytes(limit_bytes).max(tolerated_bytes)
            && let Some(_alone) = self.last.try_lock()
        {
            // After a failure the pages return a little later.
            let _ = allocator::purge();
        }
    }

    /// Purges the unused pages behind large values. Call it before a large write takes its memory.
    ///
    /// When jemalloc takes new pages for a large value, it keeps the rest of the size class as freed pages, although they
    /// were never touched. The next values would move into these gaps, with page faults for up to a quarter of the data.
    /// So the gaps are purged while the data grows to a new peak, when there is little else to reuse.
    pub fn purge_gaps(&self, keyspace: &Keyspace) {
        let data_bytes = keyspace.counted_bytes();
        if data_bytes >= self.purged_peak_bytes.load(Ordering::Relaxed) + PEAK_STEP_BYTES
            && let Some(_alone) = self.last.try_lock()
        {
            self.purged_peak_bytes.store(data_bytes, Ordering::Relaxed);
            let _ = allocator::purge_large();
        }
    }

    /// The growth of resident memory since the server was empty.
    fn grown_bytes(&self) -> u64 {
        OS.anonymous_bytes().saturating_sub(self.empty_bytes.load(Ordering::Relaxed))
    }

    fn set_client_bytes(&self, last: &LastAdjustment, bytes: u64) {
        let is_small = (1..=SMALL_LIMIT_BYTES).contains(&last.limit_bytes);
        let release = if is_small || bytes > last.limit_bytes / ALLOWANCE_DIVISOR {
            PageRelease::Immediate
        } else if last.is_tight {
            PageRelease::Delayed
        } else {
            PageRelease::Late
        };
        set_page_release(release);
        self.client_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// The reserve for clients with this much memory. It is 1.5 times the excess over `ALLOWANCE_BYTES`, because
/// a buffer that grows is copied.
fn client_reserve_bytes(client_bytes: u64, limit_bytes: u64) -> u64 {
    let max_bytes = if limit_bytes < LIMIT_MIN_BYTES { 0 } else { limit_bytes / CLIENTS_MAX_DIVISOR };
    let excess_bytes = client_bytes.saturating_sub(ALLOWANCE_BYTES);
    excess_bytes.saturating_add(excess_bytes / 2).min(max_bytes)
}

/// The growth of resident memory that a limit allows.
fn target_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_add(limit_bytes / ALLOWANCE_DIVISOR).saturating_add(ALLOWANCE_BYTES)
}

/// The next reserve, from the present one and the growth of resident memory since the start.
fn next_reserved_bytes(reserved_bytes: u64, grown_bytes: u64, limit_bytes: u64) -> u64 {
    if limit_bytes < LIMIT_MIN_BYTES {
        return 0;
    }
    let target_bytes = target_bytes(limit_bytes);
    let rise = grown_bytes.saturating_sub(target_bytes) / GROWTH_DIVISOR;
    let fall = target_bytes.saturating_sub(grown_bytes).div_ceil(RELEASE_DIVISOR);
    (reserved_bytes + rise).saturating_sub(fall).min(limit_bytes / RESERVED_MAX_DIVISOR)
}

/// As [`next_reserved_bytes`], between a change of the slot table and the next eviction. The keys of a full cluster must
/// fit again, so the memory that moves and copies take for a while causes no reserve.
fn reserved_bytes_after_rebalance(reserved_bytes: u64, grown_bytes: u64, limit_bytes: u64) -> u64 {
    let next_bytes = next_reserved_bytes(reserved_bytes, grown_bytes, limit_bytes);
    let allowance_bytes = limit_bytes / REBALANCE_DIVISOR + REBALANCE_BYTES;
    let is_tolerable = grown_bytes <= limit_bytes.saturating_add(allowance_bytes);
    if is_tolerable { next_bytes.min(reserved_bytes) } else { next_bytes }
}

#[cfg(test)]
mod tests {
    use super::{
        ALLOWANCE_BYTES, ALLOWANCE_DIVISOR, LIMIT_MIN_BYTES, RESERVED_MAX_DIVISOR, next_reserved_bytes,
        reserved_bytes_after_rebalance,
    };

    const LIMIT_BYTES: u64 = 256 << 20;

    /// Adjusts until the reserve is stable, with resident memory at `times` the size of the data.
    fn settle(times: f64, mut reserved_bytes: u64) -> (u64, u64) {
        for _ in 0..1000 {
            let grown_bytes = ((LIMIT_BYTES - reserved_bytes) as f64 * times) as u64;
            reserved_bytes = next_reserved_bytes(reserved_bytes, grown_bytes, LIMIT_BYTES);
        }
        (reserved_bytes, ((LIMIT_BYTES - reserved_bytes) as f64 * times) as u64)
    }

    #[test]
    fn resident_memory_settles_at_its_target() {
        let target_bytes = LIMIT_BYTES + LIMIT_BYTES / ALLOWANCE_DIVISOR + ALLOWANCE_BYTES;
        for start in [0, LIMIT_BYTES / RESERVED_MAX_DIVISOR] {
            let (reserved_bytes, grown_bytes) = settle(1.12, start);
            assert!(reserved_bytes > 0);
            assert!(grown_bytes.abs_diff(target_bytes) < 4096, "{grown_bytes} {target_bytes}");
        }
    }

    #[test]
    fn low_resident_memory_needs_no_reserve() {
        assert_eq!(settle(1.03, 0).0, 0);
        assert_eq!(settle(1.03, LIMIT_BYTES / RESERVED_MAX_DIVISOR).0, 0);
        assert_eq!(next_reserved_bytes(0, 0, LIMIT_BYTES), 0);
    }

    #[test]
    fn small_limits_have_no_reserve() {
        // The reserve of an earlier, larger limit is released, too. Otherwise it could take up a limit of 300 KB.
        assert_eq!(next_reserved_bytes(u64::MAX / 4, u64::MAX / 2, 300 << 10), 0);
        assert_eq!(next_reserved_bytes(1000, 64 << 20, LIMIT_MIN_BYTES - 1), 0);
        assert!(next_reserved_bytes(1000, 64 << 20, LIMIT_MIN_BYTES) > 1000);
    }

    #[test]
    fn only_a_large_growth_raises_the_reserve_after_a_rebalance() {
        let next = |reserved_bytes, percent| {
            reserved_bytes_after_rebalance(reserved_bytes, LIMIT_BYTES * percent / 100, LIMIT_BYTES)
        };
        assert_eq!(next(LIMIT_BYTES / 16, 0), 0);
        assert_eq!(next(1000, 115), 1000);
        assert!(next(1000, 125) > 1000);
    }

    #[test]
    fn the_reserve_is_bounded() {
        assert_eq!(settle(3.0, 0).0, LIMIT_BYTES / RESERVED_MAX_DIVISOR);
        assert_eq!(next_reserved_bytes(0, u64::MAX, u64::MAX), 0);
    }
}
