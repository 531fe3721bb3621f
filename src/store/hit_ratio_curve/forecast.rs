//! The simulations of all sizes, and the hit ratios that follow from them.
//!
//! A simulation does not count its own hit ratio, which depends on whether the few hottest keys are
//! in its sample. It counts the reads in which it differs from the real cache. Their share of all
//! real reads is added to the real hit ratio. The simulation of the present size should not differ,
//! so its difference is subtracted from all as an error.

use serde::{Deserialize, Serialize};

use super::key_table::KeyId;
use super::simulation::{BYTES_PER_KEY, Read, Simulation, Stored};
use larder_cache_policy::eviction_policy::Policy;

/// The simulated multiples of `maxmemory`.
pub const FACTORS: [f64; 7] = [0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 4.0];
/// The position of the factor 1.
pub const PRESENT: usize = 3;
/// A lower `maxmemory` has no room for a useful sample.
pub const LIMIT_MIN_BYTES: u64 = 32 << 20;

/// The simulations take at most `maxmemory` divided by this.
const MEMORY_DIVISOR: u64 = 200;
/// Bound of the memory that does not depend on the number of keys.
const FIXED_BYTES: usize = 4096;
/// Most keys of a simulation: four times as many as an exact prediction needs. All together then
/// take 0.8 MB.
const KEYS_MAX: usize = 3072;
/// Keys that each full simulation needs for any prediction, and for one that is not rough.
const KEYS_MIN: usize = 50;
const EXACT_KEYS_MIN: usize = 700;
/// The same for the reads of each simulation.
const READS_MIN: u64 = 2000;
const EXACT_READS_MIN: u64 = 20_000;
/// A prediction is rough if the simulation of the present size misses the real hit ratio by more
/// than this.
const EXACT_ERROR_MAX: f64 = 0.02;
/// All counts are halved after this time, or later if too few reads would be left.
const HALF_LIFE_MS: u64 = 5 * 60 * 1000;

/// The predicted hit ratios of the recent reads.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Prediction {
    /// For each of [`FACTORS`], from 0 to 1 and never descending. That of the present size is
    /// measured.
    pub hit_ratios: [f64; FACTORS.len()],
    pub reads_per_second: f64,
    /// The sample is small or young, so the hit ratios may be off by several points.
    pub is_rough: bool,
}

/// The reason why there is no prediction. Those that need an operator come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    NoLimit,
    /// The policy is neither LRU nor LFU.
    OtherPolicy,
    /// `maxmemory` is below [`LIMIT_MIN_BYTES`].
    SmallLimit,
    /// The memory holds too few keys for a sample.
    LargeValues,
    FewReads,
}

/// Reads of the real cache since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadTotals {
    pub hits: u64,
    pub misses: u64,
}

/// The parameters that a forecast is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Setup {
    pub limit_bytes: u64,
    pub policy: Policy,
    /// Changes when compression changes the sizes of existing entries.
    pub compression: u64,
}

impl Setup {
    fn obstacle(self) -> Option<Obstacle> {
        if self.limit_bytes == 0 {
            Some(Obstacle::NoLimit)
        } else if !self.policy.is_lru() && !self.policy.is_lfu() {
            Some(Obstacle::OtherPolicy)
        } else {
            (self.limit_bytes < LIMIT_MIN_BYTES).then_some(Obstacle::SmallLimit)
        }
    }

    fn simulations(self) -> [Simulation; FACTORS.len()] {
        let bytes = ((self.limit_bytes / MEMORY_DIVISOR) as usize).saturating_sub(FIXED_BYTES);
        let keys = (bytes / FACTORS.len() / BYTES_PER_KEY).min(KEYS_MAX);
        FACTORS.map(|_| Simulation::new(keys, self.policy))
    }
}

/// The recent reads of one simulation.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    sampled_reads: u64,
    /// Estimated hits beyond those of the real cache, among the reads of all keys; negative for
    /// fewer.
    extra_hits: f64,
}

/// The simulations with their counts; see the module.
#[derive(Debug)]
pub(super) struct Forecast {
    pub setup: Setup,
    simulations: [Simulation; FACTORS.len()],
    tallies: [Tally; FACTORS.len()],
    /// The recent reads of the real cache, and the time that they took. They decay with the
    /// tallies.
    real: ReadTotals,
    observed_ms: u64,
    /// The totals and the Unix time of the last tick.
    ticked: ReadTotals,
    ticked_ms: u64,
    halved_ms: u64,
    /// The tallies at the last tick, which belong to the reads in `real`.
    ticked_tallies: [Tally; FACTORS.len()],
}

const _: () = assert!(size_of::<Forecast>() <= FIXED_BYTES * 3 / 4);

impl Forecast {
    /// Starts with empty caches. [`Self::tick`] gives them their memory.
    pub(crate) fn new(setup: Setup, totals: ReadTotals, now_ms: u64) -> Self {
        Self {
            setup,
            simulations: setup.simulations(),
            tallies: Default::default(),
            real: ReadTotals::default(),
            observed_ms: 0,
            ticked: totals,
            ticked_ms: now_ms,
            halved_ms: now_ms,
            ticked_tallies: Default::default(),
        }
    }

    /// The keys with a lower hash are in the sample of some simulation.
    pub(crate) fn hash_bound(&self) -> u64 {
        if self.setup.obstacle().is_some() {
            return 0;
        }
        self.simulations
            .iter()
            .map(Simulation::hash_bound)
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self
                .simulations
                .iter()
                .map(Simulation::heap_bytes)
                .sum::<usize>()
    }

    /// Simulates a read. `real` describes the real entry; it is only called after a real hit.
    pub(crate) fn read(&mut self, id: KeyId, read: Read, real: impl FnOnce() -> Option<Stored>) {
        let mut needs_fill = [false; FACTORS.len()];
        for (at, simulation) in self.simulations.iter_mut().enumerate() {
            if id.hash >= simulation.hash_bound() {
                continue;
            }
            let tally = &mut self.tallies[at];
            tally.sampled_reads += 1;
            let is_hit = simulation.read(id, read);
            if is_hit != read.is_real_hit {
                tally.extra_hits += if is_hit {
                    simulation.weight()
                } else {
                    -simulation.weight()
                };
                needs_fill[at] = !is_hit;
            }
        }
        if needs_fill.contains(&true)
            && let Some(stored) = real()
        {
            self.fill(id, stored, needs_fill, read.now_ms);
        }
    }

    /// Stores a key in the caches that alone have missed it, as their clients would.
    fn fill(
        &mut self,
        id: KeyId,
        mut stored: Stored,
        needs_fill: [bool; FACTORS.len()],
        now_ms: u64,
    ) {
        // A fill gives the whole TTL, of which the real entry has only the rest.
        if let Some(seconds) = self
            .simulations
            .iter_mut()
            .find_map(|simulation| simulation.ttl_seconds(id))
        {
            stored.ttl_seconds = stored.ttl_seconds.max(seconds);
            stored.expires_at_ms = stored.expires_at_ms.max(now_ms + u64::from(seconds) * 1000);
        }
        for (simulation, needs_fill) in self.simulations.iter_mut().zip(needs_fill) {
            if needs_fill {
                simulation.insert(id, stored);
            }
        }
    }

    /// The simulations that have a key in their sample.
    pub(crate) fn sampling(&mut self, id: KeyId) -> impl Iterator<Item = &mut Simulation> {
        self.simulations
            .iter_mut()
            .filter(move |simulation| id.hash < simulation.hash_bound())
    }

    pub(crate) fn remove_database(&mut self, db: u8) {
        for simulation in &mut self.simulations {
            simulation.remove_database(db);
        }
    }

    /// Counts the real reads, and lets keys expire and counts decay. `room_bytes` is the present
    /// memory for entries.
    pub(crate) fn tick(&mut self, room_bytes: f64, totals: ReadTotals, now_ms: u64) {
        // A sample cannot grow, because the past of the added keys is unknown. So all begin again.
        if self.simulations.iter().any(Simulation::is_sparse) {
            self.simulations = self.setup.simulations();
        }
        for (simulation, factor) in self.simulations.iter_mut().zip(FACTORS) {
            simulation.set_room(room_bytes * factor);
            simulation.expire(now_ms);
        }
        self.real.hits += totals.hits.saturating_sub(self.ticked.hits);
        self.real.misses += totals.misses.saturating_sub(self.ticked.misses);
        self.observed_ms += now_ms.saturating_sub(self.ticked_ms);
        self.ticked = totals;
        self.ticked_ms = now_ms;
        if now_ms.abs_diff(self.halved_ms) >= HALF_LIFE_MS
            && self.fewest_reads() >= 3 * EXACT_READS_MIN
        {
            self.halved_ms = now_ms;
            self.halve();
        }
        self.ticked_tallies = self.tallies;
    }

    fn halve(&mut self) {
        self.real.hits /= 2;
        self.real.misses /= 2;
        self.observed_ms /= 2;
        for tally in &mut self.tallies {
            tally.sampled_reads /= 2;
            tally.extra_hits /= 2.0;
        }
    }

    fn fewest_reads(&self) -> u64 {
        self.ticked_tallies
            .iter()
            .map(|tally| tally.sampled_reads)
            .min()
            .unwrap_or(0)
    }

    /// The hit ratios as of the last tick.
    pub(crate) fn predict(&self) -> Result<Prediction, Obstacle> {
        if let Some(obstacle) = self.setup.obstacle() {
            return Err(obstacle);
        }
        let keys = self
            .simulations
            .iter()
            .filter_map(Simulation::keys_when_full);
        let fewest_keys = keys.min().unwrap_or(usize::MAX);
        if fewest_keys < KEYS_MIN {
            return Err(Obstacle::LargeValues);
        }
        let reads = (self.real.hits + self.real.misses) as f64;
        if self.fewest_reads() < READS_MIN || reads == 0.0 {
            return Err(Obstacle::FewReads);
        }
        let error = self.ticked_tallies[PRESENT].extra_hits / reads;
        let measured = self.real.hits as f64 / reads;
        let mut hit_ratios = self
            .ticked_tallies
            .map(|tally| (measured + (tally.extra_hits / reads - error)).clamp(0.0, 1.0));
        // A descent is noise of the samples.
        for at in (0..PRESENT).rev() {
            hit_ratios[at] = hit_ratios[at].min(hit_ratios[at + 1]);
        }
        for at in PRESENT + 1..FACTORS.len() {
            hit_ratios[at] = hit_ratios[at].max(hit_ratios[at - 1]);
        }
        Ok(Prediction {
            hit_ratios,
            reads_per_second: reads * 1e3 / self.observed_ms.max(1) as f64,
            is_rough: fewest_keys < EXACT_KEYS_MIN
                || self.fewest_reads() < EXACT_READS_MIN
                || error.abs() > EXACT_ERROR_MAX,
        })
    }
}
