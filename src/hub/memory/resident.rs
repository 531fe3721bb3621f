//! Keeps resident memory near the counted memory. It never evicts a key.
//!
//! jemalloc holds two kinds of unused memory:
//!
//! - **Free pages** return to the system within a second, and at once while resident memory is
//!   above its target. In a full cache, those of large allocations always do, except for
//!   [long values](allocator::with_reused_pages).
//! - **Free cells** stay resident while their slab has one allocation. If there are many, a
//!   [pass](RelocationPass) allocates all values in the sparse size classes anew. jemalloc always
//!   fills its oldest slab that has room, so the other slabs become empty.
//!
//! The timer runs the pass. While resident memory grows above its target all the same, writers must
//! work on it, too.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::memory::allocator::{self, UncachedThread};
use larder_base::clock::MonoTime;
use larder_base::lock::Mutex;
use larder_base::os::{OS, OperatingSystem};
use larder_cache_policy::memory_budget::{Budget, WASTE_MIN_BYTES, WASTE_SHARE};
use larder_store::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use larder_store::memory::relocation::{RelocationPass, STEP_BYTES};

/// Redis samples its memory for INFO as often.
const SAMPLE_AGE_MAX: Duration = Duration::from_millis(100);
/// The steps of a pass that one tick runs.
const STEPS_PER_TICK: usize = 128;

/// The resident memory of the process; see the module.
#[derive(Debug)]
pub struct ResidentMemory {
    /// The anonymous memory at the start.
    baseline_bytes: u64,
    /// Writers do nothing before the first tick. So a hub that shares its process with others can
    /// leave it alone.
    has_ticked: AtomicBool,
    is_release_immediate: Mutex<bool>,
    /// Its holder waits only briefly for a shard, so the holder of a shard may wait for it.
    defrag: Mutex<Defragmentation>,
    last_sample: Mutex<Option<(MonoTime, MemorySample)>>,
}

/// What the system and the allocator report about the process.
#[derive(Clone, Copy, Debug)]
pub struct MemorySample {
    pub resident_bytes: u64,
    /// The program's own part of that. As in Redis, resident memory beyond it and the data is
    /// fragmentation. Otherwise an almost empty server would seem fragmented.
    pub program_bytes: u64,
    pub allocator: allocator::AllocatorBytes,
}

/// The countdown of one thread: the bytes that it may still write before it checks resident memory.
#[derive(Debug, Default)]
pub struct Turnover {
    remaining_bytes: usize,
}

impl ResidentMemory {
    /// The present anonymous memory becomes the baseline of the program itself.
    pub(crate) fn with_current_baseline() -> Self {
        Self {
            baseline_bytes: OS.anonymous_bytes(),
            has_ticked: AtomicBool::new(false),
            is_release_immediate: Mutex::new(false),
            defrag: Mutex::default(),
            last_sample: Mutex::new(None),
        }
    }

    /// Asks the system and the allocator, which takes about a tenth of a millisecond.
    pub fn sample(&self) -> MemorySample {
        // The system loads the program's code as it is used, so the baseline cannot include it.
        let resident_bytes = OS.resident_bytes();
        let code_bytes = resident_bytes.saturating_sub(OS.anonymous_bytes());
        MemorySample {
            resident_bytes,
            program_bytes: self.baseline_bytes + code_bytes,
            allocator: allocator::bytes(),
        }
    }

    /// A sample that may be [`SAMPLE_AGE_MAX`] old.
    pub fn recent_sample(&self, now: MonoTime) -> MemorySample {
        let mut last = self.last_sample.lock();
        last.take_if(|(taken, _)| now.since(*taken) >= SAMPLE_AGE_MAX);
        last.get_or_insert_with(|| (now, self.sample())).1
    }

    /// Purges and defragments if that is needed. Call it from one thread, about ten times per
    /// second.
    pub fn tick(&self, keyspace: &Keyspace) {
        self.has_ticked.store(true, Ordering::Relaxed);
        let anonymous_bytes = purge_above(target_bytes(keyspace.limit_bytes()));
        self.choose_release(keyspace);
        let mut defrag = self.defrag.lock();
        if defrag.backoff.tick() {
            defrag.examined = MemoryUsage::default();
        }
        defrag.begin_if_needed(keyspace, anonymous_bytes);
        if defrag.pass.is_none() {
            return;
        }
        drop(defrag);
        let _uncached = UncachedThread::begin();
        for _ in 0..STEPS_PER_TICK {
            let mut defrag = self.defrag.lock();
            if !defrag.step(keyspace, Duration::ZERO)
                && !defrag.step(keyspace, BACKGROUND_LOCK_WAIT)
            {
                break;
            }
        }
    }

    /// A buffer that grows frees as much as it keeps, within one command. A full cache has no room
    /// for both.
    fn choose_release(&self, keyspace: &Keyspace) {
        let budget = keyspace.ledger.budget();
        let is_full = budget.data + budget.clients + budget.margin() > budget.limit;
        let mut is_immediate = self.is_release_immediate.lock();
        // This fails while the arena of large allocations does not exist.
        if *is_immediate != is_full && allocator::set_immediate_release(is_full).is_ok() {
            *is_immediate = is_full;
        }
    }

    /// Counts a write before it takes its memory, and checks resident memory from time to time. The
    /// caller may hold shards.
    #[inline]
    pub fn count_write(&self, keyspace: &Keyspace, turnover: &mut Turnover, bytes: usize) {
        turnover.remaining_bytes = turnover.remaining_bytes.saturating_sub(bytes);
        if turnover.remaining_bytes == 0 {
            turnover.remaining_bytes = self.check_for_write(keyspace, bytes);
        }
    }

    /// As [`Self::count_write`], for callers without a countdown, such as the receivers of other
    /// nodes' changes.
    pub fn count_incoming(&self, keyspace: &Keyspace, bytes: usize) {
        thread_local! {
            static TURNOVER: RefCell<Turnover> = RefCell::default();
        }
        TURNOVER.with_borrow_mut(|turnover| self.count_write(keyspace, turnover, bytes));
    }

    /// Returns the bytes that the thread may write until its next check, which reads a file of
    /// `/proc`.
    #[cold]
    fn check_for_write(&self, keyspace: &Keyspace, bytes: usize) -> usize {
        let limit_bytes = keyspace.limit_bytes();
        if limit_bytes == 0 || !self.has_ticked.load(Ordering::Relaxed) {
            return STEP_BYTES;
        }
        self.choose_release(keyspace);
        let target_bytes = target_bytes(limit_bytes);
        let goal_bytes = target_bytes.saturating_sub(bytes as u64);
        let work_bytes = bytes.saturating_mul(WASTE_SHARE as usize);

        // The write may count on the room of a large value that is evicted, but not freed yet.
        if keyspace.dropper.pending() > 0 && OS.anonymous_bytes() > goal_bytes {
            keyspace.dropper.wait(work_bytes);
        }

        let anonymous_bytes = purge_above(goal_bytes);
        if anonymous_bytes <= target_bytes {
            // Other threads write, too, a value may take far more memory than its request, and the
            // limit may be lowered.
            let share_bytes = (target_bytes - anonymous_bytes) / WASTE_SHARE;
            return (share_bytes.min(WASTE_MIN_BYTES) as usize).max(STEP_BYTES);
        }
        let mut defrag = self.defrag.lock();
        defrag.begin_if_needed(keyspace, anonymous_bytes);
        if !defrag.is_behind(anonymous_bytes, target_bytes) {
            return STEP_BYTES;
        }
        let _uncached = UncachedThread::begin();
        for _ in 0..=work_bytes / STEP_BYTES {
            if !defrag.step(keyspace, Duration::ZERO)
                || !defrag.is_behind(anonymous_bytes, target_bytes)
            {
                return STEP_BYTES;
            }
        }
        // The work of a write is bounded by its size, so the next one continues.
        0
    }
}

/// The anonymous memory that a limit allows without work.
fn target_bytes(limit_bytes: u64) -> u64 {
    let budget = Budget::of(limit_bytes);
    (budget.limit + budget.margin() / 2).cast_unsigned()
}

/// Returns free pages to the system if anonymous memory exceeds the target. The result is the
/// anonymous memory after that.
fn purge_above(target_bytes: u64) -> u64 {
    let anonymous_bytes = OS.anonymous_bytes();
    if anonymous_bytes <= target_bytes {
        return anonymous_bytes;
    }
    // After a failure the pages return a little later.
    let _ = allocator::purge();
    OS.anonymous_bytes()
}

/// The waste that is worth a pass. It is half the share, because the classes that are not sparse
/// have free cells, too.
fn worthwhile_bytes(used_bytes: u64) -> u64 {
    (used_bytes / WASTE_SHARE / 2).max(WASTE_MIN_BYTES)
}

#[derive(Debug, Default)]
struct MemoryUsage {
    anonymous_bytes: u64,
    used_bytes: u64,
}

#[derive(Debug, Default)]
struct Defragmentation {
    pass: Option<Pass>,
    /// The memory when the size classes were last examined. That is costly, so it is repeated only
    /// after a change.
    examined: MemoryUsage,
    backoff: Backoff,
}

#[derive(Debug)]
struct Pass {
    relocation: RelocationPass,
    initial_anonymous_bytes: u64,
    initial_waste_bytes: u64,
}

impl Defragmentation {
    fn begin_if_needed(&mut self, keyspace: &Keyspace, anonymous_bytes: u64) {
        let used_bytes = keyspace.used_bytes();
        let worthwhile_bytes = worthwhile_bytes(used_bytes);
        let changed_bytes = anonymous_bytes.abs_diff(self.examined.anonymous_bytes)
            + used_bytes.abs_diff(self.examined.used_bytes);
        if self.pass.is_some() || changed_bytes < worthwhile_bytes / 2 {
            return;
        }
        // A background drop frees cells without a change of either number.
        if keyspace.dropper.pending() == 0 {
            self.examined = MemoryUsage {
                anonymous_bytes,
                used_bytes,
            };
        }
        let sparse = allocator::sparse_classes(WASTE_SHARE);
        if self
            .backoff
            .allows_pass(sparse.free_bytes, worthwhile_bytes)
        {
            self.pass = Some(Pass {
                relocation: RelocationPass::new(keyspace, &sparse.sizes),
                initial_anonymous_bytes: anonymous_bytes,
                initial_waste_bytes: sparse.free_bytes,
            });
        }
    }

    /// Whether resident memory has grown by more than the work of the pass has earned.
    fn is_behind(&self, anonymous_bytes: u64, target_bytes: u64) -> bool {
        let Some(pass) = &self.pass else { return false };
        let grown_bytes =
            anonymous_bytes.saturating_sub(pass.initial_anonymous_bytes.max(target_bytes));
        grown_bytes * WASTE_SHARE > pass.relocation.work_bytes()
    }

    /// Runs a step of the pass. Returns false if the pass is over, or its shards are busy.
    fn step(&mut self, keyspace: &Keyspace, wait: Duration) -> bool {
        let Some(pass) = &mut self.pass else {
            return false;
        };
        let has_worked = pass.relocation.step(keyspace, wait);
        if !pass.relocation.is_finished() {
            return has_worked;
        }
        self.backoff.record_pass(
            pass.initial_waste_bytes,
            allocator::sparse_classes(WASTE_SHARE).free_bytes,
        );
        self.pass = None;
        self.examined = MemoryUsage::default();
        false
    }
}

/// Exponential backoff after passes that do not halve the waste. Such waste may lie between
/// allocations that do not move, such as those of clients. But it may also have arisen during the
/// pass, so it is not ignored for good.
#[derive(Debug, Default)]
struct Backoff {
    /// The waste that begins no pass until the delay ends.
    ignored_bytes: u64,
    delay_ticks: u64,
    remaining_ticks: u64,
}

impl Backoff {
    /// Returns whether the delay ends with this tick.
    fn tick(&mut self) -> bool {
        let ends = self.remaining_ticks == 1;
        self.remaining_ticks = self.remaining_ticks.saturating_sub(1);
        ends
    }

    fn allows_pass(&mut self, waste_bytes: u64, worthwhile_bytes: u64) -> bool {
        self.ignored_bytes = self.ignored_bytes.min(waste_bytes);
        if waste_bytes - self.ignored_bytes >= worthwhile_bytes {
            *self = Self::default();
        }
        self.remaining_ticks == 0 && waste_bytes >= worthwhile_bytes
    }

    fn record_pass(&mut self, before_bytes: u64, after_bytes: u64) {
        self.delay_ticks = if after_bytes > before_bytes / 2 {
            2 * self.delay_ticks + 1
        } else {
            0
        };
        self.remaining_ticks = self.delay_ticks;
        self.ignored_bytes = before_bytes.min(after_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::Backoff;

    const WORTHWHILE_BYTES: u64 = 100;
    const TICKS_PER_DAY: usize = 864_000;

    fn futile_passes_in_a_day(backoff: &mut Backoff, waste_bytes: u64) -> usize {
        let mut passes = 0;
        for _ in 0..TICKS_PER_DAY {
            backoff.tick();
            if backoff.allows_pass(waste_bytes, WORTHWHILE_BYTES) {
                backoff.record_pass(waste_bytes, waste_bytes);
                passes += 1;
            }
        }
        passes
    }

    #[test]
    fn little_waste_begins_no_pass() {
        assert_eq!(
            futile_passes_in_a_day(&mut Backoff::default(), WORTHWHILE_BYTES - 1),
            0
        );
    }

    #[test]
    fn futile_passes_become_rare_until_there_is_new_waste() {
        let mut backoff = Backoff::default();
        assert!((2..=20).contains(&futile_passes_in_a_day(&mut backoff, 1000)));
        assert!(!backoff.allows_pass(1000 + WORTHWHILE_BYTES - 1, WORTHWHILE_BYTES));
        assert!(!backoff.allows_pass(500, WORTHWHILE_BYTES));
        assert!(backoff.allows_pass(500 + WORTHWHILE_BYTES, WORTHWHILE_BYTES));
    }
}
