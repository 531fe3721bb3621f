//! The counters of the tier, and its health.

/// The upper bounds of the buckets of [`FlashStats::read_latency`], inclusive. The last bucket has none.
pub const LATENCY_BOUNDS_US: [u64; 8] = [100, 250, 500, 1_000, 2_500, 10_000, 100_000, 1_000_000];

/// The state of the tier, and its counts since it was opened.
#[derive(Clone, Debug, Default)]
pub struct FlashStats {
    /// The size of the file.
    pub size_bytes: u64,
    /// Whether reads and writes bypass the page cache.
    pub is_direct: bool,
    /// Records that were appended, without the reused ones.
    pub spilled_values: u64,
    /// The bytes of these records.
    pub spilled_bytes: u64,
    /// Records that were in the ring already.
    pub reused_values: u64,
    /// Records that were refused because of the budget, or of a disk that fails.
    pub refused_values: u64,
    /// The bytes that were written to the ring.
    pub written_bytes: u64,
    /// The budget; 0 if there is none.
    pub daily_bytes: u64,
    /// The bytes that the budget allows now; 0 if there is no budget.
    pub budget_left_bytes: u64,
    /// Reads from the disk, failed ones included.
    pub reads: u64,
    /// Reads that the write buffers answered.
    pub buffer_reads: u64,
    /// The sum of the durations of the reads from the disk, without their time in the queue.
    pub read_ns: u64,
    /// The reads from the disk in each bucket of [`LATENCY_BOUNDS_US`]; not cumulative.
    pub read_latency: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// Reads from the disk that failed or had a wrong hash.
    pub read_errors: u64,
    /// Writes and syncs that failed.
    pub write_errors: u64,
    /// `None` while the tier is healthy.
    pub trouble: Option<Trouble>,
}

impl FlashStats {
    /// Whether the disk has errors, or is stalled.
    pub fn is_failing(&self) -> bool {
        matches!(self.trouble, Some(Trouble::Slow | Trouble::Failing(_)))
    }

    pub(crate) fn count_read(&mut self, duration_ns: u64) {
        self.reads += 1;
        self.read_ns += duration_ns;
        self.read_latency[LATENCY_BOUNDS_US.partition_point(|bound_us| bound_us * 1000 < duration_ns)] += 1;
    }
}

/// A reason for the health status `degraded`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// The disk is stalled.
    #[error("the flash disk does not answer, so its values are misses; check the disk")]
    Slow,
    /// There were errors in the last minute. The text is that of the last one.
    #[error("the flash disk has errors ({0}); check the disk")]
    Failing(String),
    /// The budget is spent, or nearly so.
    #[error("flash-daily-writes is spent")]
    Spent,
}
