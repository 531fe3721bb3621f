//! Request traces for benchmarks of miss ratios.
//!
//! A trace depends only on its seed, so that different programs and servers see the same requests.
//! Ranks follow the exact inverse of the cumulative Zipf distribution over [`RANKS`] ranks, as in
//! the measurements that these traces are compared with.

#[path = "random.rs"]
mod random;

pub use random::Random;

/// Distinct keys that the Zipf part of a trace draws from.
pub const RANKS: u32 = 1_000_000;
/// Requests between two scans, and between two shifts of a drifting trace.
const PERIOD: u32 = 100_000;
/// Number of keys in one scan. Each is requested only once.
const SCAN_KEYS: u32 = 50_000;
/// Ranks by which a drifting trace moves at each shift.
const DRIFT_RANKS: u32 = 1_000;
/// Percentage of keys in a one-hit trace that are requested only once.
const ONE_HIT_PERCENT: u64 = 30;

/// The deviation of a trace from pure Zipf requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pattern {
    Pure,
    /// After every 100,000 requests, 50,000 keys that are requested only once.
    Scan,
    /// 30 % of the requests are for keys that are requested only once.
    OneHit,
    /// The popular keys change: ranks move by 1,000 after every 100,000 requests.
    Drifting,
}

/// The parameters of a trace.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The name in tables and on the command line.
    pub name: &'static str,
    /// Exponent of the Zipf distribution.
    pub skew: f64,
    /// The deviation from pure Zipf requests.
    pub pattern: Pattern,
    pub seed: u64,
}

/// The traces of the miss-ratio goals.
pub const SPECS: [Spec; 6] = [
    Spec {
        name: "zipf-0.7",
        skew: 0.7,
        pattern: Pattern::Pure,
        seed: 1,
    },
    Spec {
        name: "zipf-0.99",
        skew: 0.99,
        pattern: Pattern::Pure,
        seed: 2,
    },
    Spec {
        name: "zipf-1.1",
        skew: 1.1,
        pattern: Pattern::Pure,
        seed: 3,
    },
    Spec {
        name: "scan",
        skew: 0.99,
        pattern: Pattern::Scan,
        seed: 4,
    },
    Spec {
        name: "one-hit",
        skew: 0.99,
        pattern: Pattern::OneHit,
        seed: 5,
    },
    Spec {
        name: "drifting",
        skew: 0.99,
        pattern: Pattern::Drifting,
        seed: 6,
    },
];

/// Ranks by the exact inverse of the cumulative Zipf distribution.
struct Zipf {
    /// Probability that a rank is at most the index.
    cumulative: Vec<f64>,
    /// First rank whose cumulative probability exceeds `index / len`: the search starts there.
    guide: Vec<u32>,
}

impl Zipf {
    fn new(skew: f64) -> Self {
        let weights = (1..=RANKS).map(|rank| f64::from(rank).powf(-skew));
        let mut total = 0.0;
        let mut cumulative: Vec<f64> = weights
            .map(|weight| {
                total += weight;
                total
            })
            .collect();
        for sum in &mut cumulative {
            *sum /= total;
        }
        let mut rank = 0;
        let guide = (0..RANKS)
            .map(|step| {
                while cumulative[rank as usize] <= f64::from(step) / f64::from(RANKS)
                    && rank < RANKS - 1
                {
                    rank += 1;
                }
                rank
            })
            .collect();
        Self { cumulative, guide }
    }

    /// The rank for a uniform number in `0.0..1.0`, starting at 0 for the most popular key.
    fn rank(&self, draw: f64) -> u32 {
        let mut rank = self.guide[(draw * f64::from(RANKS)) as usize];
        while self.cumulative[rank as usize] <= draw && rank < RANKS - 1 {
            rank += 1;
        }
        rank
    }
}

/// The endless requests of one [`Spec`]. The goals were measured with ten million of them.
pub struct Trace {
    zipf: Zipf,
    random: Random,
    pattern: Pattern,
    /// Zipf requests so far in this period (every request counts in a drifting or one-hit trace).
    in_period: u32,
    /// Remaining requests of the current scan.
    scan_left: u32,
    shift: u32,
    next_unique: u32,
}

impl Trace {
    /// The trace from its first request.
    pub fn new(spec: &Spec) -> Self {
        Self {
            zipf: Zipf::new(spec.skew),
            random: Random::seeded(spec.seed),
            pattern: spec.pattern,
            in_period: 0,
            scan_left: 0,
            shift: 0,
            next_unique: RANKS,
        }
    }

    fn unique(&mut self) -> u32 {
        self.next_unique += 1;
        self.next_unique - 1
    }
}

impl Iterator for Trace {
    type Item = u32;

    /// The number of the next key. Numbers below [`RANKS`], plus the shift of a drifting trace, may
    /// repeat. Higher ones never do.
    fn next(&mut self) -> Option<u32> {
        if self.scan_left > 0 {
            self.scan_left -= 1;
            return Some(self.unique());
        }
        self.in_period += 1;
        if self.in_period > PERIOD {
            self.in_period = 1;
            self.shift += DRIFT_RANKS;
            if self.pattern == Pattern::Scan {
                self.scan_left = SCAN_KEYS - 1;
                self.in_period = 0;
                return Some(self.unique());
            }
        }
        if self.pattern == Pattern::OneHit && self.random.below(100) < ONE_HIT_PERCENT {
            return Some(self.unique());
        }
        let draw = self.random.unit();
        let rank = self.zipf.rank(draw);
        Some(if self.pattern == Pattern::Drifting {
            rank + self.shift
        } else {
            rank
        })
    }
}
