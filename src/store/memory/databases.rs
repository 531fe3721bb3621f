//! The memory of the databases 1 to 15 on a cluster node.
//!
//! A database cannot spread over more nodes, so without a bound it would displace the node's hash slots and the copies of
//! other nodes' slots. Yet it may use memory that they leave free, as on a single server. So the databases of a node,
//! including their copies, may always fill a *share* of `maxmemory`. They may exceed it while the node has room, and while
//! no replica reports that it is full.
//!
//! Beyond that, the largest databases have *outgrown* the node. A write to such a database evicts in that database alone,
//! or fails if the policy finds no victim there. Otherwise all shards take part in eviction alike
//! (`keyspace/rounds.rs`).
//!
//! A database that grows fast can displace all keys that a node may evict, before the primaries of its copies have made
//! room. The node then *overdraws* its limit for a while, and does not refuse writes. It overdraws most for the copy of a
//! database, so the copies of hash slots fail first, and free their memory.
//!
//! Under an `allkeys` policy, the writes of clients have a still larger overdraft, so that they do not get `OOM`. They do not
//! use it up, because each write evicts the key of the previous one.

use std::sync::atomic::Ordering;

use crate::eviction::s3fifo::EvictionSlice;
use crate::keyspace::{Keyspace, OutOfMemory};

/// The share of the databases: `maxmemory` divided by this.
const DATABASES_SHARE: u64 = 2;
/// Databases beyond their share leave the limit divided by this free, so that the other keys can grow.
const FREE_SHARE: u64 = 8;
/// The overdraft of a node whose own keys are displaced: the limit divided by this.
const OVERDRAFT_SHARE: u64 = 8;
/// The overdraft for the copy of a database.
const COPY_OVERDRAFT_SHARE: u64 = 4;
/// The overdraft for a client, under a policy for all keys.
const CLIENT_OVERDRAFT_SHARE: u64 = 3;

impl Keyspace {
    /// Whether a write to a database must evict first ([`Keyspace::evict_for`]).
    #[inline]
    pub fn is_full_for(&self, db: usize) -> bool {
        self.is_over_limit() || db != 0 && self.outgrown_bytes(self.map_of(db).database_shards().start) > 0
    }

    /// The memory that the databases 1 to 15 may take from other keys, in bytes; 0 without a limit.
    pub fn databases_share_bytes(&self) -> u64 {
        self.limit_bytes() / DATABASES_SHARE
    }

    /// Whether the databases 1 to 15 of this node are larger than their share.
    pub(super) fn databases_exceed_share(&self) -> bool {
        self.limit_bytes() != 0 && self.all_databases_bytes() > self.databases_share_bytes()
    }

    /// Stops the growth of the databases beyond their share, because a replica is over its limit by `excess_bytes`.
    pub(super) fn note_full_replica(&self, excess_bytes: u64) {
        self.roles.replica_ceiling.lower_to(self.all_databases_bytes().saturating_sub(excess_bytes));
    }

    /// Bytes by which the database of a shard has outgrown the node; 0 for a hash shard.
    #[inline(never)]
    fn outgrown_bytes(&self, shard: usize) -> u64 {
        let database_shards = self.shard_map().hash_shards()..self.shards();
        if !database_shards.contains(&shard) || !self.databases_exceed_share() {
            return 0;
        }
        let share_bytes = self.databases_share_bytes();
        let databases_bytes = self.all_databases_bytes();
        let limit_bytes = self.effective_limit.load(Ordering::Relaxed);
        let others_bytes = self.used_bytes().saturating_sub(self.reusable_bytes() + databases_bytes);
        let room_bytes = (limit_bytes - limit_bytes / FREE_SHARE).saturating_sub(others_bytes);
        let allowed_bytes = room_bytes.min(self.roles.replica_ceiling.bytes()).max(share_bytes);
        // A small database must not lose keys because its neighbour is too large.
        let used_databases = database_shards.filter(|&other| self.live_bytes(other) > 0).count().max(1);
        let own_excess_bytes = self.live_bytes(shard).saturating_sub(share_bytes / used_databases as u64);
        databases_bytes.saturating_sub(allowed_bytes).min(own_excess_bytes)
    }

    /// Admits a client's write for which nothing can be evicted, if copies have displaced the node's own keys.
    ///
    /// # Errors
    /// They have not, or the overdraft is used up.
    #[cold]
    pub(crate) fn overdraw_for_client(&self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        // The comparison of the roles is a tenth of a second old. But a policy for all keys lacks victims for no other reason.
        if self.roles.has_copies() && self.evicts_any_key() {
            return self.overdraw(wanted_bytes, CLIENT_OVERDRAFT_SHARE);
        }
        self.overdraw_while_displaced(wanted_bytes)
    }

    /// Admits a change for which nothing can be evicted, if databases and copies have displaced the node's own keys.
    fn overdraw_while_displaced(&self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        let has_mostly_copies = self.roles.has_copies()
            && self.roles.spares_own.load(Ordering::Relaxed)
            && !self.roles.has_own_keys.load(Ordering::Relaxed);
        if !(has_mostly_copies && self.evicts() && self.all_databases_bytes() > 0) {
            return Err(OutOfMemory);
        }
        self.overdraw(wanted_bytes, OVERDRAFT_SHARE)
    }

    /// As [`Self::overdraw_for_client`], for a change that another node sends to a shard.
    #[cold]
    pub(crate) fn overdraw_for_incoming(&self, shard: usize, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        if shard < self.shard_map().hash_shards() {
            return self.overdraw_while_displaced(wanted_bytes);
        }
        self.overdraw(wanted_bytes, COPY_OVERDRAFT_SHARE)
    }

    /// Whether this node would soon drop the copies that grow further, so that their primaries should refuse writes.
    pub fn is_full_as_replica(&self) -> bool {
        // A node that evicts often overdraws for a while. It is full halfway from there to the end of the overdraft for copies.
        let overdrafts_bytes =
            self.limit_bytes() / OVERDRAFT_SHARE + self.limit_bytes() / COPY_OVERDRAFT_SHARE;
        let tolerated_bytes = if self.evicts() { overdrafts_bytes / 2 } else { 0 };
        self.excess_bytes() > tolerated_bytes.cast_signed()
    }

    fn overdraw(&self, wanted_bytes: usize, share: u64) -> Result<(), OutOfMemory> {
        let excess_bytes = i128::from(self.excess_bytes()) + wanted_bytes as i128;
        if excess_bytes <= i128::from(self.limit_bytes() / share) { Ok(()) } else { Err(OutOfMemory) }
    }

    /// Evicts in a shard for at most `slices`, while its database has outgrown the node. The caller must hold no lock.
    ///
    /// # Errors
    /// The database has no entry that may be evicted.
    pub(crate) fn shrink_database(&self, shard: usize, slices: usize) -> Result<(), OutOfMemory> {
        if self.compression.spares_keys() {
            let outgrown_bytes = || self.outgrown_bytes(shard).cast_signed();
            if outgrown_bytes() == 0
                || self.sweep_for(shard, slices, 0, &outgrown_bytes, &|other| Some(self.lock(other)))
            {
                return Ok(());
            }
        }
        for _ in 0..slices {
            let bytes = self.outgrown_bytes(shard);
            if bytes == 0 {
                break;
            }
            let mut guard = self.lock(shard);
            // The write will wait for the script. And a node that has only a copy forwards it.
            if self.is_reserved(shard) || guard.dbs().all(|(_, db)| db.entries() == 0) {
                break;
            }
            let mut slice = EvictionSlice::default();
            guard.evict_bytes(bytes.cast_signed(), &mut slice);
            if slice.evicted == 0 && !slice.is_exhausted() {
                return Err(OutOfMemory);
            }
        }
        Ok(())
    }
}
