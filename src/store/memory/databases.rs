//! The memory of the whole databases on a cluster node. They have no bound of their own, so these
//! figures only inform.

use std::sync::atomic::Ordering;

use crate::keyspace::Keyspace;
use larder_base::limits::DATABASES_MAX;
use larder_base::slot::Slot;

impl Keyspace {
    /// Bytes of the database with this slot on a cluster node, without free cells. It takes no
    /// lock.
    pub fn database_bytes(&self, slot: Slot) -> u64 {
        self.live_bytes(self.shard_map().shard_of(slot))
    }

    /// As [`Self::database_bytes`], for the whole databases together, whether the node owns or
    /// replicates them.
    pub fn all_databases_bytes(&self) -> u64 {
        (self.shard_map().hash_shards()..self.shards())
            .map(|shard| self.live_bytes(shard))
            .sum()
    }

    /// The part of [`Self::all_databases_bytes`] that the policy may not evict. It waits for the
    /// shard of each database.
    pub fn unevictable_databases_bytes(&self) -> u64 {
        if !self.evicts() {
            return self.all_databases_bytes();
        }
        let of_shard = |shard| -> usize {
            let shard = self.lock(shard);
            shard.dbs().map(|(_, db)| db.eviction.pinned_bytes()).sum()
        };
        let shards = self.shard_map().hash_shards()..self.shards();
        shards.map(of_shard).sum::<usize>() as u64
    }

    /// The larger databases of a node that is nearly full, and mostly with databases.
    pub fn filling_databases(&self) -> Vec<usize> {
        let budget = self.ledger.budget();
        let all_bytes = self.all_databases_bytes();
        if !budget.is_nearly_full() || all_bytes.cast_signed() <= budget.share() {
            return Vec::new();
        }

        let bytes_of = |db| {
            self.map_of(db)
                .database_slot()
                .map_or(0, |slot| self.database_bytes(slot))
        };
        let largest = (0..DATABASES_MAX).map(bytes_of).max().unwrap_or(0);
        (0..DATABASES_MAX)
            .filter(|db| bytes_of(*db) > largest / 2)
            .collect()
    }

    fn live_bytes(&self, shard: usize) -> u64 {
        let shared = &self.shards[shard];
        let bytes = shared.used.load(Ordering::Relaxed) - shared.reusable.load(Ordering::Relaxed);
        bytes.max(0).cast_unsigned()
    }
}
