//! Runs a trace against the real store, as a client that fills each missing key, and feeds the
//! simulations.

use larder::cache_policy::eviction_policy::Policy;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::hit_ratio_curve::SampledKey;
use larder::store::hit_ratio_curve::forecast::{Prediction, ReadTotals};
use larder::store::key::ShardMap;
use larder::store::keyspace::{Keyspace, PendingWork};

/// Largest accepted difference between a predicted and a measured hit ratio, in points.
pub const ACCEPTED_POINTS: f64 = 1.5;

const START_MS: u64 = 1_800_000_000_000;
const REQUESTS_PER_MS: usize = 100;
/// Requests between two ticks of the background work.
const REQUESTS_PER_TICK: usize = 100 * REQUESTS_PER_MS;
const SHARD_BITS: u32 = 2;

/// The requests of a run.
#[derive(Clone, Copy)]
pub struct Workload<'a> {
    pub trace: &'a [u32],
    /// Values have from half to one and a half times this size.
    pub value_bytes: usize,
    pub ttl_ms: Option<u64>,
}

/// The result of a run.
pub struct Outcome {
    pub hit_ratio: f64,
    pub predictions: Vec<Prediction>,
    /// Most memory of the simulations at any tick.
    pub simulation_bytes: usize,
}

fn keyspace(limit_bytes: u64) -> Keyspace {
    Keyspace::new(
        ShardMap::seeded(SHARD_BITS, 1),
        Policy::AllkeysLru,
        limit_bytes,
        1,
        START_MS,
    )
}

/// Runs a workload with a limit. A server's sample depends on its random hash seed, so this makes
/// several predictions, each from another sample.
pub fn replay(workload: Workload<'_>, limit_bytes: u64, samples: u64) -> Outcome {
    let real = keyspace(limit_bytes);
    // These keyspaces stay empty. Only their simulations are used.
    let samplers: Vec<Keyspace> = (0..samples).map(|_| keyspace(limit_bytes)).collect();
    let value = vec![b'v'; 2 * workload.value_bytes];
    let mut reads = ReadTotals::default();
    let mut simulation_bytes = 0;
    let mut now_ms = START_MS;
    for requests in workload.trace.chunks(REQUESTS_PER_TICK) {
        for sampler in &samplers {
            sampler.tick_curve(reads, now_ms);
            simulation_bytes = simulation_bytes.max(sampler.curve.bytes());
        }
        for shard in 0..real.shards() {
            while real.maintain(shard, now_ms, true) == PendingWork::MemoryPressure {}
        }
        for (at, &number) in requests.iter().enumerate() {
            now_ms += u64::from(at.is_multiple_of(REQUESTS_PER_MS));
            let length = workload.value_bytes * (4 + number as usize % 9) / 8;
            let expiry = workload.ttl_ms.map_or(ExpiryUpdate::Clear, |ttl_ms| {
                ExpiryUpdate::At(now_ms + ttl_ms)
            });
            let is_hit = request(
                &real,
                &samplers,
                Request {
                    number,
                    value: &value[..length],
                    expiry,
                    now_ms,
                },
            );
            reads.hits += u64::from(is_hit);
            reads.misses += u64::from(!is_hit);
        }
    }
    let predict = |sampler: &Keyspace| {
        sampler.tick_curve(reads, now_ms);
        sampler
            .curve
            .predict()
            .expect("the trace is long enough for a prediction")
    };
    let hit_ratio = reads.hits as f64 / workload.trace.len() as f64;
    Outcome {
        hit_ratio,
        predictions: samplers.iter().map(predict).collect(),
        simulation_bytes,
    }
}

/// A read, and the fill that follows a miss.
struct Request<'a> {
    number: u32,
    value: &'a [u8],
    expiry: ExpiryUpdate,
    now_ms: u64,
}

/// Returns whether the read was a hit.
fn request(real: &Keyspace, samplers: &[Keyspace], request: Request<'_>) -> bool {
    let Request {
        number,
        value,
        expiry,
        now_ms,
    } = request;
    let name = number.to_be_bytes();
    let key = real.shard_map().key(&name);
    let sampled = || {
        samplers.iter().zip(0..).filter_map(|(sampler, sample)| {
            // The high bits select the sample, so each rotation selects another.
            let hash = key.hashed.hash.rotate_left(sample * 7);
            sampler.curve.samples(hash).then_some((
                &sampler.curve,
                SampledKey {
                    db: 0,
                    hash,
                    now_ms,
                },
            ))
        })
    };
    let mut shard = real.lock(key.shard);
    let found = shard.db(0).find(&key, now_ms);
    for (curve, sampled_key) in sampled() {
        curve.read(sampled_key, shard.db(0), found, true);
    }
    if let Some(found) = found {
        shard.db(0).touch(found, now_ms);
        return true;
    }
    drop(shard);
    real.reclaimer(key.shard)
        .before_write(value.len())
        .expect("a key can be evicted");
    let mut shard = real.lock(key.shard);
    let db = shard.db(0);
    db.set_string(
        &key,
        None,
        NewString {
            bytes: value,
            raw: false,
        },
        expiry,
        now_ms,
    )
    .expect("there is room");
    for (curve, sampled_key) in sampled() {
        curve.write(
            sampled_key,
            db,
            db.peek(&key).expect("the key was just stored"),
        );
    }
    false
}
