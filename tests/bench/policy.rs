//! Miss ratios of the LRU and LFU policies within this process, beside an exact LRU that holds as
//! many keys as the LRU policy does.
//!
//! Keys have 16 bytes and values 100, in sixteen shards. The wall clock stands still, which is the
//! worst case for the order. The exit status is 1 if the LRU policy misses 1 % more than the exact
//! one.
//!
//! Last, it reads all keys of one large shard, and shows the longest eviction after that.
//!
//! `cargo bench --bench policy [-- TRACE…]` runs only these traces.

mod traces;

use std::collections::{HashMap, VecDeque};
use std::process::ExitCode;

use larder::base::clock::thread_cpu_ns;
use larder::cache_policy::eviction_policy::Policy;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::key::ShardMap;
use larder::store::keyspace::Keyspace;

use traces::{SPECS, Spec, Trace};

/// The server's allocator, so that the costs are comparable.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const REQUESTS: usize = 2_000_000;
const LIMITS_MB: [u64; 2] = [4, 16];
/// Largest accepted quotient of the misses of the LRU policy and of an exact LRU.
const ACCEPTED: f64 = 1.01;
const NOW_MS: u64 = 1_800_000_000_000;
const VALUE: NewString<'static> = NewString {
    bytes: &[b'v'; 100],
    raw: false,
};

fn cache(shard_bits: u32, policy: Policy, limit_bytes: u64) -> Keyspace {
    Keyspace::new(
        ShardMap::seeded(shard_bits, 1),
        policy,
        limit_bytes,
        1,
        NOW_MS,
    )
}

/// A cache-aside read, which stores a missing key. Returns whether it was a hit.
fn request(cache: &Keyspace, number: u32, now_ms: u64) -> bool {
    let bytes = key_bytes(number);
    let key = cache.shard_map().key(&bytes);
    if cache
        .lock(key.shard)
        .db(0)
        .read(&key, now_ms, |_| ())
        .is_some()
    {
        return true;
    }

    cache
        .reclaimer(key.shard)
        .before_write(VALUE.bytes.len())
        .expect("an entry can be evicted");
    cache
        .lock(key.shard)
        .db(0)
        .set_string(&key, None, VALUE, ExpiryUpdate::Clear, now_ms)
        .expect("the arena is not full");
    false
}

/// The number as 16 decimal digits.
fn key_bytes(number: u32) -> [u8; 16] {
    let mut bytes = *b"key:000000000000";
    let mut rest = number;
    let mut at = 16;
    while rest > 0 {
        at -= 1;
        bytes[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    bytes
}

fn miss_percent(trace: &[u32], mut is_hit: impl FnMut(u32) -> bool) -> f64 {
    let misses = trace.iter().filter(|&&number| !is_hit(number)).count();
    misses as f64 * 100.0 / trace.len() as f64
}

/// An exact LRU is a window of the last requests that has at most `capacity` distinct keys.
fn exact_lru(capacity: usize) -> impl FnMut(u32) -> bool {
    let mut window = VecDeque::new();
    let mut counts = HashMap::<u32, usize>::new();
    move |number| {
        let is_hit = counts.contains_key(&number);
        window.push_back(number);
        *counts.entry(number).or_default() += 1;
        while counts.len() > capacity
            && let Some(oldest) = window.pop_front()
        {
            if let Some(count @ 2..) = counts.remove(&oldest) {
                counts.insert(oldest, count - 1);
            }
        }
        is_hit
    }
}

/// Prints the results of a trace. Returns false if the LRU policy misses too often.
fn run(spec: &Spec) -> bool {
    let trace: Vec<u32> = Trace::new(spec).take(REQUESTS).collect();
    let mut is_met = true;
    for limit_mb in LIMITS_MB {
        let caches =
            [Policy::AllkeysLru, Policy::AllkeysLfu].map(|policy| cache(4, policy, limit_mb << 20));
        let [lru, lfu] = caches
            .each_ref()
            .map(|cache| miss_percent(&trace, |number| request(cache, number, NOW_MS)));
        let keys = caches[0].entries(0);
        let exact = miss_percent(&trace, exact_lru(keys));

        is_met &= lru <= exact * ACCEPTED;
        println!(
            "{:<10} {keys:>9} {exact:>9.2} {lru:>9.2} {lfu:>9.2}",
            spec.name
        );
    }
    is_met
}

/// Measures CPU time, which depends little on other load.
fn evict_after_reads_of_all_keys(policy: Policy) {
    const KEYS: u32 = 20_000_000;
    const WRITES: u32 = 1_000_000;
    let cache = cache(0, policy, 0);
    for step in 0..3 * KEYS {
        request(&cache, step % KEYS, NOW_MS + u64::from(step / 100));
    }
    cache.set_limit_bytes(cache.counted_bytes());

    let mut times_ns = Vec::new();
    let mut peak_bytes = 0;
    for number in KEYS..KEYS + WRITES {
        let started_ns = thread_cpu_ns();
        request(&cache, number, NOW_MS + u64::from(number));
        times_ns.push(thread_cpu_ns() - started_ns);
        peak_bytes = peak_bytes.max(cache.counted_bytes());
    }

    times_ns.sort_unstable();
    println!(
        "{policy:?}, {KEYS} keys that were all read: writes take {} ns on average, {} µs at p99.99 and {} µs at most, and exceed the limit by {} KB",
        times_ns.iter().sum::<u64>() / u64::from(WRITES),
        times_ns[times_ns.len() - times_ns.len() / 10_000] / 1000,
        times_ns[times_ns.len() - 1] / 1000,
        peak_bytes.saturating_sub(cache.limit_bytes()) >> 10
    );
}

fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| !argument.starts_with("--"))
        .collect();
    println!("misses, %       keys exact LRU       LRU       LFU");
    let mut is_met = true;
    for spec in &SPECS {
        if wanted.is_empty() || wanted.iter().any(|name| name == spec.name) {
            is_met &= run(spec);
        }
    }

    if wanted.is_empty() {
        evict_after_reads_of_all_keys(Policy::AllkeysLru);
        evict_after_reads_of_all_keys(Policy::AllkeysLfu);
    }

    if is_met {
        ExitCode::SUCCESS
    } else {
        println!("the LRU policy misses more often than an exact LRU");
        ExitCode::FAILURE
    }
}
