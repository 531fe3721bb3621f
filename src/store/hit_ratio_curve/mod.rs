//! The hit ratio that the cache would have with a quarter to four times its memory.
//!
//! Miniature simulations (Waldspurger et al., ATC 2017) run the eviction policy on a sample of the
//! keys. They see the reads, writes, deletions and flushes of commands. Keys from a snapshot or
//! from another node enter at their first read. A request for a key outside the sample costs one
//! comparison; the others take one more lock, always last.
//!
//! Bound: the simulations take at most 0.5 % of `maxmemory` and 0.8 MB, and less while they have
//! few keys.
//!
//! - [`forecast`]: the simulations of all sizes, and the hit ratios that follow from them
//! - `simulation`: one simulated cache
//! - `key_table`: its keys and queues

pub mod forecast;
mod key_table;
mod simulation;

use std::sync::atomic::{AtomicU64, Ordering};

use crate::db::{Db, Found};
use crate::entry::{self, Queue};
use crate::hit_ratio_curve::forecast::{Forecast, Obstacle, Prediction, ReadTotals, Setup};
use crate::hit_ratio_curve::key_table::KeyId;
use crate::hit_ratio_curve::simulation::{Read, Stored};
use larder_base::lock::Mutex;

/// Memory of an entry in the eviction queue, which [`Db::entry_bytes`] leaves out.
const LRU_BYTES: usize = 1;
/// The same for the two queues and the ghosts of S3-FIFO.
const LFU_BYTES: usize = 4;

/// A command's use of a key for which [`Curve::samples`] is true.
#[derive(Clone, Copy, Debug)]
pub struct SampledKey {
    pub db: usize,
    pub hash: u64,
    /// Unix time.
    pub now_ms: u64,
}

impl SampledKey {
    fn id(self) -> KeyId {
        KeyId {
            hash: self.hash,
            db: self.db as u8,
        }
    }

    fn stored(self, db: &Db, found: Found) -> Stored {
        let expires_at_ms = db.expires_at_ms(found).unwrap_or(u64::MAX);
        let ttl_seconds = db
            .expires_at_ms(found)
            .map_or(0, |at_ms| at_ms.saturating_sub(self.now_ms) / 1000);
        let queue = entry::queue(db.table.arena.cell(db.handle(found)));
        let queue_bytes = if db.eviction.policy.is_lfu() {
            LFU_BYTES
        } else {
            LRU_BYTES
        };
        Stored {
            bytes: db.entry_bytes(found) + queue_bytes,
            expires_at_ms,
            ttl_seconds: u16::try_from(ttl_seconds).unwrap_or(u16::MAX),
            is_evictable: matches!(queue, Queue::Small | Queue::Main),
        }
    }
}

/// The simulations of a keyspace; see the module. Every request reads `hash_bound`, so it has a
/// cache line for itself.
#[derive(Debug)]
#[repr(align(128))]
pub struct Curve {
    hash_bound: AtomicU64,
    forecast: Box<Mutex<Forecast>>,
}

impl Default for Curve {
    /// Samples no key until the first tick.
    fn default() -> Self {
        let forecast = Forecast::new(Setup::default(), ReadTotals::default(), 0);
        Self {
            hash_bound: AtomicU64::new(0),
            forecast: Box::new(Mutex::new(forecast)),
        }
    }
}

impl Curve {
    /// Whether the uses of the key with this hash must be reported.
    #[inline(always)]
    pub fn samples(&self, hash: u64) -> bool {
        hash < self.hash_bound.load(Ordering::Relaxed)
    }

    /// Reports a read that counts as a hit or a miss, with the entry that it has found.
    pub fn read(&self, key: SampledKey, db: &Db, found: Option<Found>, counts_access: bool) {
        let read = Read {
            now_ms: key.now_ms,
            is_real_hit: found.is_some(),
            counts_access,
        };
        self.forecast
            .lock()
            .read(key.id(), read, || Some(key.stored(db, found?)));
    }

    /// Reports a write, with the entry that it has left.
    pub fn write(&self, key: SampledKey, db: &Db, found: Found) {
        let stored = key.stored(db, found);
        for simulation in self.forecast.lock().sampling(key.id()) {
            simulation.write(key.id(), stored, key.now_ms);
        }
    }

    /// Reports a deletion, also of a key that the real cache did not have.
    pub fn delete(&self, key: SampledKey) {
        for simulation in self.forecast.lock().sampling(key.id()) {
            simulation.remove(key.id());
        }
    }

    /// Reports that a database has lost all its keys.
    pub fn flush(&self, db: usize) {
        self.forecast.lock().remove_database(db as u8);
    }

    /// The hit ratios of the recent reads, as of the last tick.
    ///
    /// # Errors
    /// The reason why there are none.
    pub fn predict(&self) -> Result<Prediction, Obstacle> {
        self.forecast.lock().predict()
    }

    /// Memory of the simulations.
    pub fn bytes(&self) -> usize {
        self.forecast.lock().bytes()
    }

    /// Follows the real cache. The simulations begin again after a change of the limit, the policy
    /// or the dictionary. `room_bytes` is the part of the limit that is left for the entries of the
    /// node's own slots.
    pub(crate) fn tick(&self, setup: Setup, room_bytes: f64, reads: ReadTotals, now_ms: u64) {
        let mut forecast = self.forecast.lock();
        if forecast.setup != setup {
            *forecast = Forecast::new(setup, reads, now_ms);
        }
        forecast.tick(room_bytes, reads, now_ms);
        self.hash_bound
            .store(forecast.hash_bound(), Ordering::Relaxed);
    }
}
