//! The numbers of INFO, MEMORY STATS and the metrics that come from the shards.
//!
//! The parts of all databases in all shards may be thousands, and do not fit into a core's cache.
//! So one walk reads all their counters.

use crate::core::context::Cx;
use crate::core::database::Data;
use larder_base::limits::DATABASES_MAX;
use larder_hub::stats::AverageTtl;
use larder_store::keyspace::Keyspace;
use larder_store::memory::stats::RemovalStats;

/// Keys of a database that are drawn for its average TTL, at most.
const TTL_SAMPLES: u64 = 32;
/// Time for which a sample serves. Redis renews its estimate as often.
const TTL_SAMPLE_AGE_MAX_MS: u64 = 100;

/// The sums over the parts of one database.
#[derive(Clone, Copy, Default)]
pub struct DatabaseCounts {
    pub keys: u64,
    pub expiring: u64,
    /// Hashes with a field that expires.
    pub with_expiring_fields: u64,
    /// The memory of the indexes and queues.
    pub overhead_bytes: u64,
    /// The part of `overhead_bytes` that expirations take.
    pub expiry_index_bytes: u64,
}

/// The sums over all shards.
#[derive(Default)]
pub struct Census {
    /// By their number.
    pub databases: [DatabaseCounts; DATABASES_MAX],
    pub log_bytes: u64,
    pub removals: RemovalStats,
    /// The keys with a TTL, by shard and database.
    expiring: Vec<[u64; DATABASES_MAX]>,
}

impl Census {
    /// Reads the counters, and locks one shard at a time.
    pub fn of(keyspace: &Keyspace) -> Self {
        Self::take(&mut Data::new(keyspace, 0, 0, false))
    }

    /// As [`Self::of`], for a command, which may hold locks.
    pub(crate) fn take(data: &mut Data<'_>) -> Self {
        let mut census = Self {
            expiring: vec![Default::default(); data.keyspace.shards()],
            ..Self::default()
        };
        data.for_each_shard(|shard_number, shard| {
            for (number, db) in shard.dbs() {
                let expiring = db.entries_with_ttl() as u64;
                census.expiring[shard_number][number] = expiring;

                let counts = &mut census.databases[number];
                counts.keys += db.entries() as u64;
                counts.expiring += expiring;
                counts.with_expiring_fields += db.hashes_with_field_ttl() as u64;
                counts.overhead_bytes += db.overhead_bytes() as u64;
                counts.expiry_index_bytes += db.expiry_index_bytes() as u64;
            }
            census.log_bytes += shard.log_buffer_bytes() as u64;
            census.removals = census.removals + shard.removals();
        });
        census
    }

    /// The sum of a count over all databases.
    pub(crate) fn sum(&self, count: fn(&DatabaseCounts) -> u64) -> u64 {
        self.databases.iter().map(count).sum()
    }

    /// The average TTL in a sample of a database's keys that have one, or 0.
    pub(super) fn average_ttl_ms(&self, cx: &mut Cx<'_>, database: usize) -> u64 {
        let stride = self.databases[database].expiring.div_ceil(TTL_SAMPLES);
        if stride == 0 {
            return 0;
        }
        let last = cx.hub.stats.average_ttls.lock()[database];
        if cx.now_ms.abs_diff(last.drawn_at_ms) < TTL_SAMPLE_AGE_MAX_MS {
            return last.ttl_ms;
        }

        let mut passed = 0;
        let mut sum_ms = 0;
        let mut drawn = 0;

        // A shard contributes in proportion to its keys, because one hash tag may have most.
        for (shard, expiring) in self.expiring.iter().enumerate() {
            passed += expiring[database];
            while passed >= stride {
                passed -= stride;
                let expiration = cx.data.with_shard(shard, |shard| {
                    shard
                        .existing_db(database)?
                        .random_expires_at_ms(&mut cx.worker.rng)
                });
                if let Some(expires_at_ms) = expiration {
                    sum_ms += u128::from(expires_at_ms.saturating_sub(cx.now_ms));
                    drawn += 1;
                }
            }
        }

        let ttl_ms = sum_ms.checked_div(drawn).unwrap_or(0) as u64;
        cx.hub.stats.average_ttls.lock()[database] = AverageTtl {
            drawn_at_ms: cx.now_ms,
            ttl_ms,
        };
        ttl_ms
    }
}
