//! The counters of a rule on this node. They only grow, as Prometheus requires.
//!
//! Each thread counts reads in its own cache line. The other events are rare beside them, and share
//! their counters.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::prefix_rules::counts::{COST_BUCKETS, RuleCounts};
use larder_base::lock::Mutex;

/// A counter that any thread may increase.
#[derive(Debug, Default)]
pub struct SharedCount(AtomicU64);

impl SharedCount {
    pub fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The reads of one thread.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Reads {
    hits: AtomicU64,
    misses: AtomicU64,
}

/// The counters of a rule.
#[derive(Debug, Default)]
pub struct RuleStats {
    reads: Box<[Reads]>,
    /// Writes that have ended a fill lease.
    pub fills: SharedCount,
    /// Waits for a fill that have ended.
    waits: SharedCount,
    /// Waits that have ended without a fill, and the sum of their lengths.
    wait_timeouts: SharedCount,
    timed_out_wait_ms: AtomicU64,
    /// Reads that were chosen to reload a key before its TTL has ended.
    pub early_refreshes: SharedCount,
    /// Writes with a fill lease that was no longer valid.
    pub refused_fills: SharedCount,
    /// Evicted keys that no command has accessed since they were created.
    pub unread_evictions: SharedCount,
    costs: [SharedCount; COST_BUCKETS],
    cost_sum_ms: AtomicU64,
    /// The counts at the last PREFIX RESETSTAT.
    baseline: Mutex<RuleCounts>,
}

impl RuleStats {
    /// Creates the counters for this many threads that run commands.
    pub fn new(threads: usize) -> Self {
        Self {
            reads: (0..threads).map(|_| Reads::default()).collect(),
            ..Self::default()
        }
    }

    /// Counts a read, without a locked instruction. Two threads with the same number may lose
    /// counts.
    #[inline]
    pub fn count_read(&self, thread: usize, is_hit: bool) {
        if let Some(reads) = self.reads.get(thread) {
            let count = if is_hit { &reads.hits } else { &reads.misses };
            count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
    }

    /// The sum of a count of reads over all threads.
    fn sum_reads(&self, count: impl Fn(&Reads) -> &AtomicU64) -> u64 {
        let load = |reads| count(reads).load(Ordering::Relaxed);
        self.reads.iter().map(load).sum()
    }

    /// Counts a wait for a fill that has ended. `timed_out_ms` is its length if it has ended
    /// without one.
    pub fn record_wait(&self, timed_out_ms: Option<u64>) {
        self.waits.increment();
        if let Some(timed_out_ms) = timed_out_ms {
            self.wait_timeouts.increment();
            self.timed_out_wait_ms
                .fetch_add(timed_out_ms, Ordering::Relaxed);
        }
    }

    /// Records the time between a miss and its fill.
    pub fn record_cost(&self, cost_ms: u64) {
        let bucket = (u64::BITS - cost_ms.leading_zeros()) as usize;
        self.costs[bucket.min(COST_BUCKETS - 1)].increment();
        self.cost_sum_ms.fetch_add(cost_ms, Ordering::Relaxed);
    }

    /// The number of loads in each of the [`COST_BUCKETS`].
    pub fn costs(&self) -> [u64; COST_BUCKETS] {
        self.costs.each_ref().map(SharedCount::get)
    }

    /// All counts since the rule was created.
    pub fn counts(&self) -> RuleCounts {
        RuleCounts {
            hits: self.sum_reads(|reads| &reads.hits),
            misses: self.sum_reads(|reads| &reads.misses),
            fills: self.fills.get(),
            waits: self.waits.get(),
            wait_timeouts: self.wait_timeouts.get(),
            timed_out_wait_ms: self.timed_out_wait_ms.load(Ordering::Relaxed),
            early_refreshes: self.early_refreshes.get(),
            refused_fills: self.refused_fills.get(),
            unread_evictions: self.unread_evictions.get(),
            costs: self.costs(),
            cost_sum_ms: self.cost_sum_ms.load(Ordering::Relaxed),
        }
    }

    /// All counts since the last [`Self::reset`].
    pub fn counts_since_reset(&self) -> RuleCounts {
        self.counts().since(&self.baseline.lock())
    }

    /// Sets [`Self::counts_since_reset`] to zero.
    pub fn reset(&self) {
        *self.baseline.lock() = self.counts();
    }
}
