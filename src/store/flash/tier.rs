//! The state of the flash tier that all shards share, and its statistics.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::lock::Mutex;
use larder_flash::{Flash, FlashStats, RECORD_BYTES_MAX};

/// Shortest stored form that is spilled. A shorter one frees little beside its key and its stub.
const SPILLED_BYTES_MIN: usize = 512;
/// A value that expires sooner is not worth a write.
const TTL_MS_MIN: u64 = 60_000;

/// Sums over stubs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StubTotals {
    pub values: u64,
    /// The length of their records.
    pub record_bytes: u64,
    /// An estimate of the memory of their entries.
    pub memory_bytes: u64,
}

impl StubTotals {
    pub(crate) fn add(&mut self, other: Self) {
        self.values += other.values;
        self.record_bytes += other.record_bytes;
        self.memory_bytes += other.memory_bytes;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.values -= other.values;
        self.record_bytes -= other.record_bytes;
        self.memory_bytes -= other.memory_bytes;
    }
}

/// The statistics of a keyspace's tier.
#[derive(Clone, Debug, Default)]
pub struct TierStats {
    pub disk: FlashStats,
    /// As of the last maintenance of each shard.
    pub stubs: StubTotals,
    /// Memory of the write buffers. It is a part of the used memory.
    pub buffer_bytes: u64,
    /// Values that commands have got from the tier.
    pub hits: u64,
    /// Reads for which a thread has waited with the lock of a shard.
    pub blocking_reads: u64,
    /// Keys that were evicted because their values could not be read.
    pub unreadable_values: u64,
}

/// The state that a shard has published in its last maintenance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardReport {
    pub(super) stubs: StubTotals,
    /// The shard has evicted its stubs below this position.
    pub(super) floor: u64,
}

/// The flash tier of a keyspace.
#[derive(Debug)]
pub(crate) struct Tier {
    pub(crate) flash: Flash,
    /// For tests: commands spill each string that may be evicted, whatever its length and its TTL.
    pub(crate) spills_all: bool,
    /// Unix time of the last maintenance.
    pub(super) now_ms: AtomicU64,
    /// One for each shard. This lock comes after those of the shards.
    pub(super) reports: Mutex<Vec<ShardReport>>,
    /// Present after the tier was closed: its checkpoint, unless that has failed.
    pub(super) checkpoint: OnceLock<Option<String>>,
    /// Held by a thread while it loads keys of a snapshot. This lock comes before those of the shards.
    pub(super) load_turn: Mutex<()>,
    pub(crate) hits: AtomicU64,
    pub(crate) blocking_reads: AtomicU64,
    pub(crate) unreadable_values: AtomicU64,
}

impl Tier {
    pub(super) fn new(flash: Flash, spills_all: bool, shards: usize, now_ms: u64) -> Self {
        Self {
            flash,
            spills_all,
            now_ms: AtomicU64::new(now_ms),
            reports: Mutex::new(vec![ShardReport::default(); shards]),
            checkpoint: OnceLock::new(),
            load_turn: Mutex::default(),
            hits: AtomicU64::new(0),
            blocking_reads: AtomicU64::new(0),
            unreadable_values: AtomicU64::new(0),
        }
    }

    /// Whether a record of this length, with this expiration, is worth a write.
    pub(crate) fn wants(&self, record_bytes: usize, expires_at_ms: Option<u64>) -> bool {
        let is_lasting =
            expires_at_ms.is_none_or(|ms| ms >= self.now_ms.load(Ordering::Relaxed) + TTL_MS_MIN);
        record_bytes <= RECORD_BYTES_MAX
            && (self.spills_all || record_bytes >= SPILLED_BYTES_MIN && is_lasting)
    }

    /// The stubs of all shards, and the lowest floor that they have all reached.
    pub(super) fn summary(&self) -> ShardReport {
        let mut summary = ShardReport { stubs: StubTotals::default(), floor: u64::MAX };
        for report in self.reports.lock().iter() {
            summary.stubs.add(report.stubs);
            summary.floor = summary.floor.min(report.floor);
        }
        summary
    }

    pub(super) fn stats(&self) -> TierStats {
        TierStats {
            disk: self.flash.stats(),
            stubs: self.summary().stubs,
            buffer_bytes: self.flash.memory_bytes(),
            hits: self.hits.load(Ordering::Relaxed),
            blocking_reads: self.blocking_reads.load(Ordering::Relaxed),
            unreadable_values: self.unreadable_values.load(Ordering::Relaxed),
        }
    }
}
