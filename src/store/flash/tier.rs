//! The state of the flash tier that all shards share, and its statistics.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::hand::{Hand, Obstacle, Survey};
use larder_base::lock::Mutex;
use larder_flash::{Flash, FlashStats};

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
    /// The length of their plain values.
    pub plain_bytes: u64,
}

impl StubTotals {
    pub(crate) fn add(&mut self, other: Self) {
        self.values += other.values;
        self.record_bytes += other.record_bytes;
        self.plain_bytes += other.plain_bytes;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.values -= other.values;
        self.record_bytes -= other.record_bytes;
        self.plain_bytes -= other.plain_bytes;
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
    /// What keeps the entries in memory from the disk.
    pub survey: Survey,
}

/// The flash tier of a keyspace.
#[derive(Debug)]
pub(crate) struct Tier {
    pub(crate) flash: Flash,
    /// For tests: commands spill each value that may be evicted, whatever its length and its TTL.
    pub(crate) spills_all: bool,
    /// Unix time of the last maintenance.
    pub(super) now_ms: AtomicU64,
    /// The stubs of each shard, as of its last maintenance. This lock comes after those of the shards.
    pub(super) reports: Mutex<Vec<StubTotals>>,
    /// Present after the tier was closed: its checkpoint, unless that has failed.
    pub(super) checkpoint: OnceLock<Option<String>>,
    /// This lock comes after those of the shards.
    pub(super) hand: Mutex<Hand>,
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
            reports: Mutex::new(vec![StubTotals::default(); shards]),
            checkpoint: OnceLock::new(),
            hand: Mutex::default(),
            hits: AtomicU64::new(0),
            blocking_reads: AtomicU64::new(0),
            unreadable_values: AtomicU64::new(0),
        }
    }

    /// Checks that a record of this length, with this expiration, is worth a write.
    pub(crate) fn check(&self, record_bytes: usize, expires_at_ms: Option<u64>) -> Result<(), Obstacle> {
        if record_bytes > self.flash.record_bytes_max() {
            Err(Obstacle::Form)
        } else if self.spills_all {
            Ok(())
        } else if record_bytes < SPILLED_BYTES_MIN {
            Err(Obstacle::Short)
        } else if expires_at_ms.is_some_and(|ms| ms < self.now_ms.load(Ordering::Relaxed) + TTL_MS_MIN) {
            Err(Obstacle::Expiring)
        } else {
            Ok(())
        }
    }

    pub(super) fn stats(&self) -> TierStats {
        let mut stubs = StubTotals::default();
        for report in self.reports.lock().iter() {
            stubs.add(*report);
        }
        let survey = self.hand.lock().survey;
        TierStats {
            disk: self.flash.stats(),
            stubs,
            survey,
            buffer_bytes: self.flash.memory_bytes(),
            hits: self.hits.load(Ordering::Relaxed),
            blocking_reads: self.blocking_reads.load(Ordering::Relaxed),
            unreadable_values: self.unreadable_values.load(Ordering::Relaxed),
        }
    }
}
