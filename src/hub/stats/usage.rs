//! The most used keys and prefixes, from a sample of the requests.
//!
//! A request that is not sampled costs a decrement and a branch. A thread samples about a hundred
//! requests a second, so all of them on a quiet server. Under load it samples one of
//! `INTERVAL_MAX`. Each sample stands for all requests of its interval.
//!
//! Bound: the tables take 140 KB, and up to `KEY_MAX_BYTES` more for each of their long keys.

use std::cell::Cell;
use std::time::Duration;

use crate::stats::top::{Counted, Name, TopNames};
use larder_base::clock::{MonoTime, millis};
use larder_base::lock::Mutex;
use larder_base::rng::Rng;
use larder_store::key::{Key, ShardMap};

/// Largest mean number of requests for each sample.
const INTERVAL_MAX: u64 = 256;
/// Time between two samples of a thread, unless its requests are too rare or too frequent for that.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

/// Keys in a reply to HOTKEYS GET, as in Valkey.
pub const HOT_KEYS_MAX: usize = 16;
/// Keys in the table. A key with a thousandth of the requests stays there.
const KEYS: usize = 1024;
const PREFIXES: usize = 256;
/// Longer keys are not counted.
const KEY_MAX_BYTES: usize = 1024;
/// The counts of keys are halved after this time, so that they show the present.
const HALF_LIFE: Duration = Duration::from_secs(5);
/// Rates are averages over at least this time.
const OBSERVED_MIN: Duration = Duration::from_secs(1);

/// Bytes of a key in which its prefix must end.
const PREFIX_MAX_BYTES: usize = 256;
/// Largest number of colons in a prefix.
const PREFIX_PARTS_MAX: usize = 4;
/// A part with a digit is an identifier from the first length on if its letters are hexadecimal,
/// and from the second with any letters.
const HEX_ID_MIN_BYTES: usize = 8;
const ID_MIN_BYTES: usize = 20;

/// Chooses the requests of one thread that are sampled.
#[derive(Debug)]
pub struct Sampler {
    /// Requests up to and including the next sample.
    countdown: u64,
    /// The mean of `countdown` when it was drawn.
    interval: u64,
    sampled_at: MonoTime,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            countdown: 1,
            interval: 1,
            sampled_at: MonoTime::ZERO,
        }
    }
}

impl Sampler {
    /// Counts a request. If this returns true, the request is a sample, and [`Self::restart`] must
    /// follow.
    #[inline]
    pub fn count_request(&mut self) -> bool {
        self.countdown = self.countdown.wrapping_sub(1);
        self.countdown == 0
    }

    /// Chooses the next sample. Returns the number of requests for which the present one stands.
    pub fn restart(&mut self, rng: &mut Rng, now: MonoTime) -> u64 {
        let weight = self.interval;
        let previous = std::mem::replace(&mut self.sampled_at, now);
        self.interval = if now < previous + SAMPLE_PERIOD {
            (weight + 1).min(INTERVAL_MAX)
        } else {
            (weight * SAMPLE_PERIOD.as_nanos() as u64 / now.since(previous).as_nanos() as u64)
                .max(1)
        };
        // A fixed distance would always miss the same keys of a periodic workload.
        self.countdown = 1 + rng.below(2 * self.interval - 1);
        weight
    }
}

/// A sampled use of a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse<'a> {
    pub db: usize,
    pub key: Key<'a>,
    /// The number of uses for which it stands.
    pub weight: u64,
    /// Whether it fills a key that several clients have missed, and that another one has filled
    /// already.
    pub is_repeated_fill: bool,
}

/// Records the hits and misses of a sampled command.
#[derive(Debug)]
pub struct ReadSample<'a> {
    pub usage: &'a Usage,
    pub shard_map: &'a ShardMap,
    /// The number of reads for which a recorded one stands.
    pub weight: u64,
    /// One of so many reads is recorded.
    pub stride: u64,
    /// The number of the last read. It begins at a random one below `stride`.
    pub number: Cell<u64>,
}

impl ReadSample<'_> {
    /// Adds a read of the command.
    pub fn record(&self, db: usize, key: &[u8], is_hit: bool) {
        self.number.set(self.number.get() + 1);
        if !self.number.get().is_multiple_of(self.stride) {
            return;
        }
        let prefix = prefix_of(key);
        let mut prefixes = self.usage.prefixes.lock();
        let reads = prefixes.add(db, &prefix, self.shard_map.hash(&prefix), self.weight);
        let count = if is_hit {
            &mut reads.hits
        } else {
            &mut reads.misses
        };
        *count += self.weight;
    }
}

/// Estimated reads of the keys with a prefix.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrefixReads {
    pub hits: u64,
    pub misses: u64,
    /// Those misses whose load was needless, because another client filled the key first.
    pub repeated_misses: u64,
}

/// A key with its estimated requests per second.
#[derive(Debug)]
pub struct HotKey {
    pub db: usize,
    pub name: Name,
    pub per_second: u64,
}

/// The samples of all threads.
#[derive(Debug)]
pub struct Usage {
    keys: Mutex<RecentKeys>,
    prefixes: Mutex<TopNames<PrefixReads>>,
}

impl Default for Usage {
    fn default() -> Self {
        Self {
            keys: Mutex::new(RecentKeys::new(MonoTime::ZERO)),
            prefixes: Mutex::new(TopNames::new(PREFIXES)),
        }
    }
}

impl Usage {
    /// Adds a sample.
    pub fn record(&self, used: KeyUse<'_>, shard_map: &ShardMap, now: MonoTime) {
        let KeyUse {
            db,
            key,
            weight,
            is_repeated_fill,
        } = used;
        if key.bytes.len() <= KEY_MAX_BYTES {
            let mut keys = self.keys.lock();
            keys.age(now);
            keys.top.add(db, key.bytes, key.hashed.hash, weight);
        }
        let prefix = prefix_of(key.bytes);
        let mut prefixes = self.prefixes.lock();
        let reads = prefixes.add(db, &prefix, shard_map.hash(&prefix), weight);
        if is_repeated_fill {
            reads.repeated_misses += weight;
        }
    }

    /// The keys that were used lately, the most used first.
    pub fn hot_keys(&self, now: MonoTime) -> Vec<HotKey> {
        let mut keys = self.keys.lock();
        keys.age(now);
        let observed = (keys.earlier + now.since(keys.halved_at)).max(OBSERVED_MIN);
        let hot_key = |counted: Counted<()>| HotKey {
            db: counted.db,
            name: counted.name,
            per_second: (counted.count * 1000).div_ceil(millis(observed)),
        };
        keys.top.sorted().into_iter().map(hot_key).collect()
    }

    /// The results of [`prefix_of`] since the last reset, the most used first.
    pub fn prefixes(&self) -> Vec<Counted<PrefixReads>> {
        self.prefixes.lock().sorted()
    }

    pub fn reset_keys(&self, now: MonoTime) {
        *self.keys.lock() = RecentKeys::new(now);
    }

    pub fn reset_prefixes(&self) {
        *self.prefixes.lock() = TopNames::new(PREFIXES);
    }
}

/// Counts of keys that decay, and the time in which they were counted, which decays in the same
/// way.
#[derive(Debug)]
struct RecentKeys {
    top: TopNames<()>,
    halved_at: MonoTime,
    /// The decayed time before `halved_at`.
    earlier: Duration,
}

impl RecentKeys {
    fn new(now: MonoTime) -> Self {
        Self {
            top: TopNames::new(KEYS),
            halved_at: now,
            earlier: Duration::ZERO,
        }
    }

    fn age(&mut self, now: MonoTime) {
        if now >= self.halved_at + HALF_LIFE {
            let periods = millis(now.since(self.halved_at)) / millis(HALF_LIFE);
            let times = u32::try_from(periods).unwrap_or(u32::MAX);
            self.top.halve(times);
            // Each period is added and then halved, so the sum approaches one period.
            self.earlier = HALF_LIFE - (HALF_LIFE - self.earlier) / 2u32.saturating_pow(times);
            self.halved_at += times * HALF_LIFE;
        }
    }
}

/// The key up to its last colon, with `*` for each number or hash between colons. So `user:17:cart`
/// has the prefix `user:*:`. A key without a colon has the empty prefix.
pub fn prefix_of(key: &[u8]) -> Name {
    let mut prefix = Name::new();
    let Some(end) = memchr::memrchr(b':', &key[..key.len().min(PREFIX_MAX_BYTES)]) else {
        return prefix;
    };
    for part in key[..end]
        .split(|&byte| byte == b':')
        .take(PREFIX_PARTS_MAX)
    {
        prefix.extend_from_slice_copy(if is_identifier(part) { b"*" } else { part });
        prefix.push(b':');
    }
    prefix
}

fn is_identifier(part: &[u8]) -> bool {
    let mut letters = part.iter().filter(|byte| byte.is_ascii_alphabetic());
    let has_only_id_letters = match part.len() {
        ..HEX_ID_MIN_BYTES => letters.next().is_none(),
        HEX_ID_MIN_BYTES..ID_MIN_BYTES => letters.all(u8::is_ascii_hexdigit),
        _ => true,
    };
    has_only_id_letters && part.iter().any(u8::is_ascii_digit)
}
