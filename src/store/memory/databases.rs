//! The memory of the whole databases on a cluster node.
//!
//! A database cannot spread over more nodes, so without a bound it would displace the node's hash
//! slots and the copies of other nodes' slots. Yet it may use memory that they leave free, as on a
//! single server. So the databases of a node, including their copies, may always fill a *share* of
//! `maxmemory`. They may exceed it while the node has room, and while no replica reports that it is
//! full.
//!
//! Beyond that, the largest databases have *outgrown* the node. A write to such a database evicts
//! in that database alone, or fails if the policy finds no victim there. Otherwise all shards take
//! part in eviction alike (`eviction/search.rs`).

use std::sync::atomic::Ordering;

use crate::eviction::search::VictimSearch;
use crate::keyspace::{Keyspace, OutOfMemory};
use larder_base::limits::DATABASES_MAX;
use larder_base::slot::Slot;

impl Keyspace {
    /// Whether a write to a database must evict first.
    #[inline]
    pub fn is_full_for(&self, db: usize) -> bool {
        self.ledger.is_full()
            || db != self.spread().number()
                && self.outgrown_bytes(self.map_of(db).database_shards().start, 0) > 0
    }

    /// Bytes of the database with this slot on a cluster node, without free cells. It takes no
    /// lock.
    pub fn database_bytes(&self, slot: Slot) -> u64 {
        self.live_bytes(self.shard_map().shard_of(slot))
            .cast_unsigned()
    }

    /// As [`Self::database_bytes`], for the whole databases together, whether the node owns or
    /// replicates them.
    pub fn all_databases_bytes(&self) -> u64 {
        (self.shard_map().hash_shards()..self.shards())
            .map(|shard| self.live_bytes(shard).cast_unsigned())
            .sum()
    }

    /// The part of [`Self::all_databases_bytes`] that the policy may not evict. It waits for the
    /// shard of each database.
    pub fn unevictable_databases_bytes(&self) -> u64 {
        if !self.evicts() {
            return self.all_databases_bytes();
        }
        let mut bytes = 0;
        for shard in self.shard_map().hash_shards()..self.shards() {
            for (_, db) in self.lock(shard).dbs() {
                // A copy has no entries of its own. Only its primary sums up those with a TTL.
                bytes += if self.evicts_any_key() || db.entries() == 0 {
                    db.eviction.pinned_bytes()
                } else {
                    db.used_bytes().saturating_sub(
                        db.reusable_bytes() + db.overhead_bytes() + db.evictable_bytes(),
                    )
                };
            }
        }
        bytes as u64
    }

    /// The databases that have no room to grow on this node, as primaries or as copies. Eviction
    /// keeps them just short of outgrowing it, so they are judged with one more transaction.
    pub fn filling_databases(&self) -> Vec<usize> {
        let allowance = self.ledger.budget().allowance();
        let fills = |db: &usize| {
            let shard = self.map_of(*db).database_shards().start;
            self.live_bytes(shard) > 0 && self.outgrown_bytes(shard, allowance) > 0
        };
        (0..DATABASES_MAX).filter(fills).collect()
    }

    /// The data that this node holds at most while its databases exceed their share. They leave
    /// room in which the other keys can grow.
    pub(crate) fn room_beyond_share(&self) -> i64 {
        let budget = self.ledger.budget();
        budget.level.min(budget.limit - budget.last_eighth())
    }

    fn live_bytes(&self, shard: usize) -> i64 {
        let shared = &self.shards[shard];
        (shared.used.load(Ordering::Relaxed) - shared.reusable.load(Ordering::Relaxed)).max(0)
    }

    /// Bytes by which a shard's database outgrows the node with `added` more; 0 for a hash shard.
    #[inline(never)]
    pub(super) fn outgrown_bytes(&self, shard: usize, added: i64) -> i64 {
        let database_shards = self.shard_map().hash_shards()..self.shards();
        if !database_shards.contains(&shard) {
            return 0;
        }
        let budget = self.ledger.budget();
        let beyond_share = self.all_databases_bytes().cast_signed() - budget.share();
        if beyond_share + added <= 0 {
            return 0;
        }
        let live_bytes = self
            .used_bytes()
            .saturating_sub(self.reusable_bytes())
            .cast_signed();
        let beyond_room = live_bytes - self.room_beyond_share();
        // A small database must not lose keys because its neighbour is too large.
        let used_databases = database_shards
            .filter(|&other| self.live_bytes(other) > 0)
            .count()
            .max(1);
        let beyond_own_part = self.live_bytes(shard) - budget.share() / used_databases as i64;
        (beyond_share.min(beyond_room).min(beyond_own_part) + added).max(0)
    }

    /// Evicts in a shard for at most `slices`, while its database has outgrown the node. The caller
    /// must hold no lock.
    ///
    /// # Errors
    /// The database has no entry that may be evicted.
    pub(crate) fn shrink_database(&self, shard: usize, slices: usize) -> Result<(), OutOfMemory> {
        if self.outgrown_bytes(shard, 0) == 0 {
            return Ok(());
        }
        self.require_compression();
        let sweep = || {
            self.sweep_for(shard, slices, &|| self.outgrown_bytes(shard, 0), &|other| {
                Some(self.lock(other))
            })
        };
        if self.compression.spares_keys() && sweep() {
            return Ok(());
        }
        let mut search = VictimSearch::within(self, shard);
        for _ in 0..slices {
            let bytes = self.outgrown_bytes(shard, 0);
            if bytes == 0 {
                break;
            }
            if search
                .run_slice(bytes, &|shard| Some(self.lock(shard)))
                .is_none()
            {
                // The write will wait for the script. And a node that has only a copy forwards it.
                if self.is_reserved(shard)
                    || self.lock(shard).dbs().all(|(_, db)| db.entries() == 0)
                {
                    break;
                }
                let has_swept = self.hurry_sweep() && sweep();
                return if has_swept || self.outgrown_bytes(shard, 0) == 0 {
                    Ok(())
                } else {
                    Err(OutOfMemory)
                };
            }
        }
        Ok(())
    }
}
