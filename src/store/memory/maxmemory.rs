//! The `maxmemory` limit, and the part of it that is temporarily reserved for the process's other memory.
//!
//! Limit and reserve change together, under the policy's lock, because a reserve that suits one limit may exceed
//! another. If the policy may find nothing to evict, nothing is reserved: writes would fail although no client
//! caused the pressure.

use std::sync::atomic::Ordering;

use crate::curve::RealCache;
use crate::curve::forecast::ReadTotals;
use crate::keyspace::Keyspace;
use larder_base::slot::Slot;

impl Keyspace {
    /// `maxmemory` in bytes; 0 means no limit.
    #[inline]
    pub fn limit_bytes(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes the limit and removes the reserve. Later writes and maintenance ticks evict any excess.
    pub fn set_limit_bytes(&self, limit_bytes: u64) {
        let _policy = self.policy.lock();
        self.limit.store(limit_bytes, Ordering::Relaxed);
        self.effective_limit.store(limit_bytes, Ordering::Relaxed);
    }

    /// Bytes of the database with this slot on a cluster node, without free cells. It takes no lock.
    pub fn database_bytes(&self, slot: Slot) -> u64 {
        self.live_bytes(self.shard_map().shard_of(slot))
    }

    /// As [`Self::database_bytes`], for the databases 1 to 15 together, whether the node owns or replicates them.
    pub fn all_databases_bytes(&self) -> u64 {
        (self.shard_map().hash_shards()..self.shards()).map(|shard| self.live_bytes(shard)).sum()
    }

    pub(super) fn live_bytes(&self, shard: usize) -> u64 {
        let shared = &self.shards[shard];
        (shared.used.load(Ordering::Relaxed) - shared.reusable.load(Ordering::Relaxed)).max(0).cast_unsigned()
    }

    /// Bytes of the limit that entries may not use.
    pub fn reserved_bytes(&self) -> u64 {
        self.limit_bytes().saturating_sub(self.effective_limit.load(Ordering::Relaxed))
    }

    /// Tells the [simulations](crate::curve) the present limit, policy and reads. Call it a few times per
    /// second.
    pub fn tick_curve(&self, reads: ReadTotals, now_ms: u64) {
        // With another limit, the reserve and the copies would take about the same share.
        let room_bytes = self.effective_limit.load(Ordering::Relaxed) as f64 * self.roles.own_share();
        let real = RealCache {
            limit_bytes: self.limit_bytes(),
            policy: self.policy(),
            compression: self.compression.generation(),
            room_bytes: (room_bytes - self.compression.bytes() as f64).max(0.0),
            reads,
        };
        self.curve.tick(real, now_ms);
    }

    /// Reserves bytes of the limit if the policy may evict any key. Does nothing if the limit is no longer
    /// `limit_bytes`. At least one byte remains, because a limit of 0 means none.
    pub fn reserve_bytes(&self, limit_bytes: u64, bytes: u64) {
        let policy = self.policy.lock();
        if self.limit_bytes() == limit_bytes {
            let bytes = if policy.is_allkeys() { bytes } else { 0 };
            let bound = limit_bytes.saturating_sub(bytes).max(limit_bytes.min(1));
            self.effective_limit.store(bound, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::eviction::policy::Policy;
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;

    const LARGE_BYTES: u64 = 8 << 30;
    const SMALL_BYTES: u64 = 300 << 10;

    fn keyspace(policy: Policy) -> Keyspace {
        Keyspace::new(ShardMap::seeded(1, 7), policy, LARGE_BYTES, 7, 0)
    }

    #[test]
    fn a_reserve_applies_only_to_its_own_limit() {
        let keyspace = keyspace(Policy::AllkeysLru);
        keyspace.reserve_bytes(LARGE_BYTES, LARGE_BYTES / 16);
        assert_eq!(keyspace.reserved_bytes(), LARGE_BYTES / 16);
        keyspace.set_limit_bytes(SMALL_BYTES);
        assert_eq!((keyspace.limit_bytes(), keyspace.reserved_bytes()), (SMALL_BYTES, 0));
        assert!(!keyspace.is_over_limit() && keyspace.evict_for(0, 1000).is_ok());
        // A reserve computed for the previous limit is ignored.
        keyspace.reserve_bytes(LARGE_BYTES, LARGE_BYTES / 8);
        assert_eq!(keyspace.reserved_bytes(), 0);
        keyspace.reserve_bytes(SMALL_BYTES, LARGE_BYTES);
        assert_eq!(keyspace.reserved_bytes(), SMALL_BYTES - 1);
        keyspace.set_limit_bytes(0);
        keyspace.reserve_bytes(0, 1000);
        assert!(!keyspace.is_over_limit() && keyspace.reserved_bytes() == 0);
    }

    #[test]
    fn policies_that_may_find_nothing_to_evict_reserve_nothing() {
        for policy in [Policy::NoEviction, Policy::VolatileLru, Policy::VolatileRandom, Policy::VolatileTtl] {
            let keyspace = keyspace(Policy::AllkeysRandom);
            keyspace.reserve_bytes(LARGE_BYTES, LARGE_BYTES / 8);
            keyspace.set_policy(policy);
            assert_eq!(keyspace.reserved_bytes(), 0);
            keyspace.reserve_bytes(LARGE_BYTES, LARGE_BYTES / 8);
            assert_eq!(keyspace.reserved_bytes(), 0);
        }
    }
}
