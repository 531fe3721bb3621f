//! Latency histogram with a relative error of at most 1/16 (6 %): log-linear buckets, one writer,
//! any number of readers.
//!
//! Durations are counted in ticks of 1/1024 µs. Bucket bounds therefore include the powers of two
//! of a microsecond that Redis prints and Prometheus uses. Each octave has `BUCKETS_PER_OCTAVE`
//! buckets of equal width.
//!
//! Recording costs a multiplication, a bit count, two loads and two stores. Two concurrent writers
//! would lose counts but corrupt nothing.

use std::sync::atomic::{AtomicU64, Ordering};

/// Buckets between two powers of two.
const BUCKETS_PER_OCTAVE: usize = 1 << OCTAVE_BITS;
const OCTAVE_BITS: u32 = 4;
/// Longer durations (2^37 ticks, 134 s) share the last bucket.
const TICK_BITS_MAX: u32 = 37;
/// Number of buckets of a histogram.
const BUCKET_COUNT: usize = (TICK_BITS_MAX - OCTAVE_BITS + 1) as usize * BUCKETS_PER_OCTAVE;
/// Ticks per microsecond, as a power of two.
const MICROSECOND_BITS: u32 = 10;
/// Powers of two of a microsecond that [`Distribution::count_below_power`] can distinguish: 1 µs to
/// 67 s.
const POWERS_OF_TWO: u32 = TICK_BITS_MAX - MICROSECOND_BITS;

const _: () = assert!(BUCKET_COUNT == 544);

/// 1.0244 × ns, within 0.05 % of 1024 / 1000.
#[inline]
fn ticks(ns: u64) -> u64 {
    (ns.min(1 << 40) * 1049) >> 10
}

#[inline]
fn bucket_of(ticks: u64) -> usize {
    if ticks < BUCKETS_PER_OCTAVE as u64 {
        return ticks as usize;
    }
    let exponent = ticks.ilog2();
    if exponent >= TICK_BITS_MAX {
        return BUCKET_COUNT - 1;
    }
    let shift = exponent - OCTAVE_BITS;
    let within = (ticks >> shift) as usize - BUCKETS_PER_OCTAVE;
    (shift as usize + 1) * BUCKETS_PER_OCTAVE + within
}

/// The first tick above the bucket.
fn bucket_end(class: usize) -> u64 {
    let octave = class / BUCKETS_PER_OCTAVE;
    if octave == 0 {
        return class as u64 + 1;
    }
    let within = (class % BUCKETS_PER_OCTAVE + BUCKETS_PER_OCTAVE + 1) as u64;
    within << (octave - 1)
}

/// The histogram that one worker writes.
#[derive(Debug)]
pub struct Histogram {
    sum_ns: AtomicU64,
    counts: [AtomicU64; BUCKET_COUNT],
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            sum_ns: AtomicU64::new(0),
            counts: [const { AtomicU64::new(0) }; BUCKET_COUNT],
        }
    }
}

impl Histogram {
    /// Records a duration. Only the owning worker may call it.
    #[inline(always)]
    pub fn record(&self, ns: u64) {
        let count = &self.counts[bucket_of(ticks(ns))];
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.sum_ns.store(
            self.sum_ns.load(Ordering::Relaxed).wrapping_add(ns),
            Ordering::Relaxed,
        );
    }

    /// Adds the recorded durations to `into`.
    pub fn add_to(&self, into: &mut Distribution) {
        into.sum_ns = into
            .sum_ns
            .wrapping_add(self.sum_ns.load(Ordering::Relaxed));
        for (sum, count) in into.counts_mut().iter_mut().zip(&self.counts) {
            *sum += count.load(Ordering::Relaxed);
        }
    }
}

/// A copy of one or more histograms, summed over workers. An empty one allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Either empty or [`BUCKET_COUNT`] long.
    counts: Vec<u64>,
    pub sum_ns: u64,
}

impl Distribution {
    fn counts_mut(&mut self) -> &mut [u64] {
        self.counts.resize(BUCKET_COUNT, 0);
        &mut self.counts
    }

    /// Number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Whether it has no durations.
    pub fn is_empty(&self) -> bool {
        self.counts.iter().all(|&count| count == 0)
    }

    pub fn merge(&mut self, other: &Self) {
        self.sum_ns = self.sum_ns.wrapping_add(other.sum_ns);
        if other.counts.is_empty() {
            return;
        }
        for (sum, count) in self.counts_mut().iter_mut().zip(&other.counts) {
            *sum += count;
        }
    }

    /// The durations recorded after `earlier`, an older copy of the same histograms.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut later = self.clone();
        later.sum_ns = self.sum_ns.saturating_sub(earlier.sum_ns);
        for (count, before) in later.counts.iter_mut().zip(&earlier.counts) {
            *count = count.saturating_sub(*before);
        }
        later
    }

    /// The `quantile` (0 to 1) in microseconds; 0 without durations.
    pub fn quantile_us(&self, quantile: f64) -> f64 {
        let count = self.count();
        if count == 0 {
            return 0.0;
        }
        let rank = ((quantile * count as f64).ceil() as u64).clamp(1, count);
        let mut seen = 0;
        for (class, &number) in self.counts.iter().enumerate() {
            seen += number;
            if seen >= rank {
                return bucket_end(class) as f64 / f64::from(1 << MICROSECOND_BITS);
            }
        }
        0.0
    }

    /// Number of durations below 2^`power` µs; all of them if `power` is not below
    /// [`POWERS_OF_TWO`].
    pub fn count_below_power(&self, power: u32) -> u64 {
        if power >= POWERS_OF_TWO {
            return self.count();
        }
        let first_above = bucket_of(1 << (MICROSECOND_BITS + power));
        self.counts.iter().take(first_above).sum()
    }

    /// The pairs of LATENCY HISTOGRAM: 2^n µs and the cumulative count up to it. Starts at the
    /// first count above zero and ends at the total.
    pub fn powers_of_two(&self) -> Vec<(u64, u64)> {
        let count = self.count();
        let mut rows = Vec::new();
        for power in 0..=POWERS_OF_TWO {
            let up_to = self.count_below_power(power);
            if up_to > 0 {
                rows.push((1u64 << power, up_to));
            }
            if up_to == count {
                break;
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::{BUCKET_COUNT, Distribution, Histogram, POWERS_OF_TWO, bucket_end, bucket_of};
    use larder_base::rng::Rng;

    fn of(durations_ns: &[u64]) -> Distribution {
        let histogram = Histogram::default();
        let mut distribution = Distribution::default();
        for &ns in durations_ns {
            histogram.record(ns);
        }
        histogram.add_to(&mut distribution);
        distribution
    }

    #[test]
    fn buckets_are_contiguous_and_within_a_sixteenth() {
        for class in 0..BUCKET_COUNT - 1 {
            let end = bucket_end(class);
            assert_eq!(bucket_of(end - 1), class);
            assert_eq!(bucket_of(end), class + 1);
        }
        let mut rng = Rng::seeded(7);
        for _ in 0..10_000 {
            let ticks = 1 + rng.below(1 << 36);
            let end = bucket_end(bucket_of(ticks));
            assert!(
                end > ticks && end - ticks <= ticks / 16 + 1,
                "{ticks} {end}"
            );
        }
        assert_eq!(bucket_of(u64::MAX), BUCKET_COUNT - 1);
    }

    #[test]
    fn quantiles_are_near_the_exact_ones() {
        let durations: Vec<u64> = (1..=10_000).map(|us| us * 1000).collect();
        let distribution = of(&durations);
        assert_eq!(distribution.count(), 10_000);
        for (quantile, exact) in [
            (0.5, 5000.0),
            (0.99, 9900.0),
            (0.999, 9990.0),
            (0.0, 1.0),
            (1.0, 10_000.0),
        ] {
            let got = distribution.quantile_us(quantile);
            assert!(
                (got / exact - 1.0).abs() < 0.07,
                "{quantile}: {got} against {exact}"
            );
        }
        assert_eq!(Distribution::default().quantile_us(0.5), 0.0);
    }

    #[test]
    fn powers_of_two_begin_and_end_where_the_counts_do() {
        let distribution = of(&[900, 3_500, 3_600, 30_000]);
        assert_eq!(
            distribution.powers_of_two(),
            [(1, 1), (2, 1), (4, 3), (8, 3), (16, 3), (32, 4)]
        );
        assert_eq!(of(&[]).powers_of_two(), []);
        assert_eq!(of(&[u64::MAX]).powers_of_two(), [(1 << POWERS_OF_TWO, 1)]);
    }

    #[test]
    fn since_reverses_merge() {
        let a = of(&[10, 20_000]);
        let b = of(&[5_000_000]);
        let mut both = a.clone();
        both.merge(&b);
        assert_eq!((both.count(), both.sum_ns), (3, 5_020_010));
        let rest = both.since(&a);
        assert_eq!((rest.count(), rest.sum_ns), (1, 5_000_000));
        assert_eq!(rest.powers_of_two(), b.powers_of_two());
        assert!(both.since(&both).is_empty());
    }
}
