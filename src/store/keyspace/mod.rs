//! The keyspace: all shards with their locks, and their maintenance.
//!
//! A thread that waits for several shard locks takes them in ascending order. Eviction for a write
//! runs before the write takes its lock, so it can evict from another shard without holding two
//! locks.
//!
//! Memory: a shard publishes its usage when its lock is released. It corrects the total over all
//! shards only once it differs by `UNPUBLISHED_BYTES_MAX`, so writes on different cores seldom
//! share a cache line. The totals are in the [`Ledger`]. Database 0 has its tables from the start,
//! and an emptied database keeps them. A limit set relative to an empty keyspace is therefore
//! entirely available to entries.
//!
//! - [`dropper`]: frees large values and flushed databases in the background
//! - [`guard`]: the exclusive and the shared lock of a shard
//! - [`log_signals`]: tells the readers of the replication logs which shards have changes

pub mod dropper;
pub mod guard;
pub mod log_signals;

use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::dropper::Dropper;
use self::guard::{ShardGuard, SharedGuard};
use self::log_signals::LogSignals;
use super::db::Db;
use super::key::{Key, ShardMap};
use super::shard::{REUSABLE_MIN_BYTES, Shard};
use super::shard_set::{AtomicShardSet, ShardSet};
use crate::compression::shared::Compression;
use crate::eviction::clock::SharedClock;
use crate::eviction::reports::Reports;
use crate::eviction::victims::{EvictionSlice, Evictor};
use crate::expiry::active::{ActiveExpiry, EXPIRED_PER_SLICE};
use crate::hit_ratio_curve::Curve;
use crate::hit_ratio_curve::forecast::{ReadTotals, Setup};
use crate::key_observers::invalidation::PendingModifiedKeys;
use crate::memory::ledger::Ledger;
use crate::memory::stats::{MemoryUsage, RemovalStats};
use larder_base::limits::{DATABASES_MAX, SHARDS_MAX};
use larder_base::lock::{Mutex, RwLock, debug_assert_may_wait_for_shards};
use larder_base::slot::Slot;
use larder_base::slot::SpreadDatabase;
use larder_cache_policy::eviction_policy::Policy;
use larder_cache_policy::memory_budget::Budget;

/// Longest wait of background work for a shard. Ordinary commands hold one for microseconds.
pub const BACKGROUND_LOCK_WAIT: Duration = Duration::from_millis(2);
/// Expired hash fields that one slice removes.
const FIELDS_PER_SLICE: usize = 128;
/// Largest difference between a shard's usage and its share of the totals.
pub(crate) const UNPUBLISHED_BYTES_MAX: i64 = 1024;

/// A shard with its lock. All that a command writes here lies in the cache line of the lock.
#[derive(Debug)]
#[repr(C, align(128))]
pub(super) struct SharedShard {
    /// Memory usage of the shard in bytes, written only under its lock.
    pub(super) used: AtomicI64,
    pub(super) reusable: AtomicI64,
    /// Difference to the shard's share of the totals, written only under its lock.
    used_unpublished: AtomicI64,
    reusable_unpublished: AtomicI64,
    pub(super) shard: RwLock<Shard>,
}

/// The background work that a shard still has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingWork {
    None,
    /// Defragmentation, a sweep, or a rebuild of the eviction queues. None of them is
    /// urgent.
    Housekeeping,
    /// Expired entries, memory above the limit, or sparse slabs just below it. Without this work,
    /// writers must soon free the memory themselves.
    MemoryPressure,
}

/// All shards; see the module.
#[derive(Debug)]
pub struct Keyspace {
    /// The map of each database.
    shard_maps: [ShardMap; DATABASES_MAX],
    spread_map: ShardMap,
    pub(super) shards: Box<[SharedShard]>,
    pub ledger: Arc<Ledger>,
    /// Highest memory usage at any maintenance tick.
    peak: AtomicU64,
    pub(super) policy: Mutex<Policy>,
    evicts: AtomicBool,
    pub(super) reports: Reports,
    pub(super) clock: Arc<SharedClock>,
    /// See [`Keyspace::set_expiry_delay_ms`].
    expiry_delay_ms: AtomicU64,
    /// The number of [`ExpiryPause`] values.
    expiry_pauses: AtomicU64,
    pub(super) pinned_bytes: AtomicI64,
    pub(super) compression: Compression,
    /// The simulations of other limits, to which commands report their sampled keys.
    pub curve: Curve,
    /// Whether expired entries are removed before they are accessed. Only tests turn it off (DEBUG
    /// SET-ACTIVE-EXPIRE).
    active_expire: AtomicBool,
    /// Set during an import, whose source removes the expired keys.
    keeps_expired: AtomicBool,
    pub dropper: Dropper,
    /// Shards reserved by long scripts ([`Keyspace::reserve_shards`]), and their number.
    reserved_shards: AtomicShardSet,
    reserved_count: AtomicUsize,
    /// Shards with events of background work.
    pub(super) shards_with_events: AtomicShardSet,
    pub log_signals: Arc<LogSignals>,
    copy_losses: Arc<AtomicU64>,
    /// For each slot, [how often it has left this node](Keyspace::slot_losses). It is allocated at
    /// the first loss.
    pub(super) slot_losses: OnceLock<Box<[AtomicU32]>>,
    /// Number of the slot that a snapshot has saved in part; `u16::MAX` for none.
    open_slot: AtomicU16,
    pub(super) pending_modified_keys: PendingModifiedKeys,
}

/// Memory is full, and no entry may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfMemory;

/// See [`Keyspace::pause_expiry_of_copies`].
pub struct ExpiryPause<'a>(&'a Keyspace);

impl Drop for ExpiryPause<'_> {
    fn drop(&mut self) {
        self.0.expiry_pauses.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Keyspace {
    /// Creates a keyspace, and the thread that drops large values. Expirations are stored relative
    /// to `now_ms` (Unix ms): those within 49 days take a byte less than later ones.
    pub fn new(
        shard_map: ShardMap,
        policy: Policy,
        limit_bytes: u64,
        seed: u64,
        now_ms: u64,
    ) -> Self {
        assert!(shard_map.shards() <= SHARDS_MAX);

        let copy_losses = Arc::default();
        let clock = Arc::default();
        let shards = (0..shard_map.shards())
            .map(|number| SharedShard {
                shard: RwLock::new(Shard::new(
                    shard_map.of_shard(number),
                    policy,
                    seed ^ number as u64,
                    now_ms,
                    Arc::clone(&copy_losses),
                    Arc::clone(&clock),
                )),
                used: AtomicI64::new(0),
                reusable: AtomicI64::new(0),
                used_unpublished: AtomicI64::new(0),
                reusable_unpublished: AtomicI64::new(0),
            })
            .collect();

        let keyspace = Self {
            reports: Reports::new(shard_map.shards(), policy),
            spread_map: shard_map.clone(),
            shard_maps: std::array::from_fn(|db| shard_map.of_database(db)),
            shards,
            ledger: Arc::new(Ledger::new(REUSABLE_MIN_BYTES * shard_map.hash_shards())),
            peak: AtomicU64::new(0),
            policy: Mutex::new(policy),
            evicts: AtomicBool::new(policy != Policy::NoEviction),
            clock,
            expiry_delay_ms: AtomicU64::new(0),
            expiry_pauses: AtomicU64::new(0),
            pinned_bytes: AtomicI64::new(0),
            compression: Compression::default(),
            curve: Curve::default(),
            active_expire: AtomicBool::new(true),
            keeps_expired: AtomicBool::new(false),
            dropper: Dropper::spawn(),
            reserved_shards: AtomicShardSet::default(),
            reserved_count: AtomicUsize::new(0),
            shards_with_events: AtomicShardSet::default(),
            log_signals: Arc::default(),
            copy_losses,
            slot_losses: OnceLock::new(),
            open_slot: AtomicU16::new(u16::MAX),
            pending_modified_keys: PendingModifiedKeys::default(),
        };

        keyspace.set_limit_bytes(limit_bytes);
        for number in 0..shard_map.hash_shards() {
            keyspace.lock(number).allocate_tables(0);
        }
        keyspace
    }

    /// The map of the spread database, and on a single server of all databases.
    #[inline]
    pub fn shard_map(&self) -> &ShardMap {
        &self.spread_map
    }

    /// The database that a cluster spreads over its nodes; 0 on a single server.
    #[inline]
    pub fn spread(&self) -> SpreadDatabase {
        self.spread_map.spread()
    }

    /// The map of the database that has a slot.
    pub fn map_of_slot(&self, slot: Slot) -> &ShardMap {
        self.map_of(self.spread().database_of(slot))
    }

    /// The distribution of a database's keys over slots and shards.
    #[inline]
    pub fn map_of(&self, db: usize) -> &ShardMap {
        &self.shard_maps[db]
    }

    /// Runs `with` under the lock of a key's shard; `None` if the database does not exist there.
    pub fn with_key<R>(
        &self,
        db: usize,
        name: &[u8],
        with: impl FnOnce(&mut Db, &Key<'_>) -> R,
    ) -> Option<R> {
        let key = self.map_of(db).key(name);
        Some(with(self.lock(key.shard).existing_db_mut(db)?, &key))
    }

    /// Number of shards, of all databases.
    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Blocks until the shard is free. Several shards must be locked in ascending order.
    #[inline(always)]
    pub fn lock(&self, shard: usize) -> ShardGuard<'_> {
        debug_assert_may_wait_for_shards();
        let shared = &self.shards[shard];
        ShardGuard::new(self, shard, shared, shared.shard.write())
    }

    /// Locks a shard; `None` if its lock is taken.
    pub fn try_lock(&self, shard: usize) -> Option<ShardGuard<'_>> {
        let shared = &self.shards[shard];
        let locked = shared.shard.try_write()?;
        Some(ShardGuard::new(self, shard, shared, locked))
    }

    /// Locks a shard; `None` if its lock stays taken for this long.
    pub fn try_lock_for(&self, shard: usize, limit: Duration) -> Option<ShardGuard<'_>> {
        debug_assert_may_wait_for_shards();
        let shared = &self.shards[shard];
        // A wait first yields the core several times, even with a limit of zero. On a busy host,
        // each of these costs a time slice.
        let locked = if limit.is_zero() {
            shared.shard.try_write()?
        } else {
            shared.shard.try_write_for(limit)?
        };
        Some(ShardGuard::new(self, shard, shared, locked))
    }

    /// As [`Self::lock`], for reads that change nothing. They do not exclude each other.
    #[inline]
    pub fn lock_shared(&self, shard: usize) -> SharedGuard<'_> {
        debug_assert_may_wait_for_shards();
        SharedGuard::new(shard, self.shards[shard].shard.read())
    }

    /// Reserves shards for a long script that does not hold their locks all the time. Expiry and
    /// eviction pause there, and commands that find the reservation under the shard's lock retry
    /// later (`command::execute`). The caller must hold the shards' locks, and none of them may be
    /// reserved.
    pub fn reserve_shards(&self, shards: ShardSet) {
        self.reserved_shards.add(shards);
        self.reserved_count
            .fetch_add(shards.into_iter().count(), Ordering::Relaxed);
    }

    /// Ends a reservation. The caller must hold the shards' locks.
    pub fn end_reservation(&self, shards: ShardSet) {
        let ended = self.reserved_shards.take(shards);
        self.reserved_count
            .fetch_sub(ended.into_iter().count(), Ordering::Relaxed);
    }

    /// The reserved shards; exact for shards whose locks the caller holds.
    #[inline]
    pub fn reserved_shards(&self) -> ShardSet {
        self.reserved_shards.load()
    }

    /// Whether a shard is in [`Self::reserved_shards`].
    #[inline]
    pub fn is_reserved(&self, shard: usize) -> bool {
        self.reserved_shards.contains(shard)
    }

    /// Whether there are [reserved shards](Self::reserved_shards); one atomic load.
    #[inline]
    pub fn has_reservations(&self) -> bool {
        self.reserved_count.load(Ordering::Relaxed) != 0
    }

    /// Takes one bit for each database in which a large flush or a panic has removed copies of
    /// other nodes' slots. The bit is set under the shard's lock.
    pub fn take_copy_losses(&self) -> u64 {
        self.copy_losses.swap(0, Ordering::AcqRel)
    }

    /// Whether [`Self::take_copy_losses`] would return a database.
    pub fn has_copy_losses(&self) -> bool {
        self.copy_losses.load(Ordering::Acquire) != 0
    }

    /// The slot that a snapshot has saved in part. Only writes to it may have to
    /// [wait](Db::delays_write).
    pub fn open_slot(&self) -> Option<Slot> {
        Slot::new(self.open_slot.load(Ordering::Relaxed))
    }

    pub(super) fn set_open_slot(&self, slot: Option<Slot>) {
        self.open_slot
            .store(slot.map_or(u16::MAX, Slot::number), Ordering::Relaxed);
    }

    /// The shards of all databases.
    pub fn all_shards(&self) -> ShardSet {
        ShardSet::of_range(0..self.shards.len())
    }

    /// Resident bytes of all entries and their structures, including free cells. Exact while no
    /// command writes.
    pub fn used_bytes(&self) -> u64 {
        let in_shards: i64 = self
            .shards
            .iter()
            .map(|shared| shared.used.load(Ordering::Relaxed))
            .sum();
        in_shards.max(0) as u64 + self.compression.bytes()
    }

    /// Bytes of free cells, which new entries fill first. Exact while no command writes.
    pub fn reusable_bytes(&self) -> u64 {
        self.shards
            .iter()
            .map(|shared| shared.reusable.load(Ordering::Relaxed))
            .sum::<i64>()
            .max(0) as u64
    }

    pub fn policy(&self) -> Policy {
        *self.policy.lock()
    }

    /// Changes the eviction policy of every database.
    pub fn set_policy(&self, policy: Policy) {
        let mut current = self.policy.lock();
        *current = policy;
        self.reports.set_policy(policy);
        self.evicts
            .store(policy != Policy::NoEviction, Ordering::Relaxed);
        for number in 0..self.shards.len() {
            let mut shard = self.lock(number);
            shard.policy = policy;
            for db in shard.dbs_mut() {
                db.has_changed = true;
                db.eviction.set_policy(&mut db.table, policy);
            }
        }
    }

    /// Whether the policy evicts keys.
    pub fn evicts(&self) -> bool {
        self.evicts.load(Ordering::Relaxed)
    }

    /// Turns active expiry on or off.
    pub fn set_active_expire(&self, on: bool) {
        self.active_expire.store(on, Ordering::Relaxed);
    }

    /// Sets how long a replica keeps the expired keys of its primary's slots. It must be longer
    /// than a change takes from the primary to an in-sync replica.
    pub fn set_expiry_delay_ms(&self, delay_ms: u64) {
        self.expiry_delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    /// Keeps the expired keys and fields of replica slots until the result is dropped.
    pub fn pause_expiry_of_copies(&self) -> ExpiryPause<'_> {
        self.expiry_pauses.fetch_add(1, Ordering::Relaxed);
        ExpiryPause(self)
    }

    /// Suspends active expiry for an import, or resumes it. Eviction continues.
    pub fn set_keeps_expired(&self, on: bool) {
        self.keeps_expired.store(on, Ordering::Relaxed);
    }

    /// `maxmemory` in bytes; 0 means no limit.
    #[inline]
    pub fn limit_bytes(&self) -> u64 {
        self.ledger.limit_bytes()
    }

    /// Changes the limit. Later writes and maintenance evict any excess.
    pub fn set_limit_bytes(&self, limit_bytes: u64) {
        self.prepare_for_limit(Budget::of(limit_bytes).limit);
        self.ledger.set_limit_bytes(limit_bytes);
        self.clock
            .set_limit(self.ledger.budget().limit.cast_unsigned());
    }

    /// Tells the access clock the Unix time, for a command that passes another one with its keys.
    pub fn follow_time(&self, now_ms: u64) {
        self.clock.follow(now_ms);
    }

    /// Memory usage that counts towards the limit: resident bytes without the free cells that count
    /// as available.
    pub fn counted_bytes(&self) -> u64 {
        self.ledger.data_bytes().max(0).cast_unsigned()
    }

    /// Highest value of [`Keyspace::counted_bytes`] at any maintenance tick.
    pub fn peak_bytes(&self) -> u64 {
        self.peak
            .fetch_max(self.counted_bytes(), Ordering::Relaxed)
            .max(self.counted_bytes())
    }

    /// Tells the [simulations](crate::hit_ratio_curve) the present limit, policy and reads. Call it
    /// a few times per second.
    pub fn tick_curve(&self, reads: ReadTotals, now_ms: u64) {
        let budget = self.ledger.budget();
        let usable_bytes = self.limit_bytes() as f64;
        // With another limit, the copies would take about the same share.
        let room_bytes = usable_bytes * (1.0 - budget.copies as f64 / budget.data.max(1) as f64);
        let room_bytes = (room_bytes - self.compression.bytes() as f64).max(0.0);
        let setup = Setup {
            limit_bytes: self.limit_bytes(),
            policy: self.policy(),
            compression: self.compression.generation(),
        };
        self.curve.tick(setup, room_bytes, reads, now_ms);
    }

    /// Runs one slice of maintenance on a shard: expiry and eviction if `may_remove`, queue
    /// rebuild, sweep and defragmentation. Returns the kind of work that remains.
    pub fn maintain(&self, shard: usize, now_ms: u64, may_remove: bool) -> PendingWork {
        // A long command must not stop the worker that only maintains its shard.
        let Some(mut guard) = self.try_lock_for(shard, BACKGROUND_LOCK_WAIT) else {
            return PendingWork::None;
        };

        let is_reserved = self.is_reserved(shard);
        let is_active = self.active_expire.load(Ordering::Relaxed)
            && !self.keeps_expired.load(Ordering::Relaxed);
        let expire = may_remove && !is_reserved && is_active;

        let mut removals = false;
        let mut housekeeping = false;
        let is_tight = self.ledger.budget().is_nearly_full();
        for db in guard.dbs_mut() {
            if expire && db.observers.has_replica_slots() {
                let delay_ms = match self.expiry_pauses.load(Ordering::Relaxed) {
                    0 => self.expiry_delay_ms.load(Ordering::Relaxed),
                    _ => u64::MAX,
                };
                removals |= self.expire_by_role(db, now_ms, delay_ms);
                removals |=
                    ActiveExpiry::new(db).expire_fields_by_role(now_ms, delay_ms, FIELDS_PER_SLICE);
            } else if expire {
                removals |=
                    ActiveExpiry::new(db).expire(now_ms, EXPIRED_PER_SLICE) == EXPIRED_PER_SLICE;
                removals |= ActiveExpiry::new(db).expire_fields(now_ms, FIELDS_PER_SLICE);
            }

            housekeeping |= db.fill_leases().forget_slice(now_ms);
            housekeeping |= Evictor::new(db).rebuild(&mut EvictionSlice::default());
        }
        housekeeping |= self.sweep_slice(&mut guard);

        // During mass removals, most entries that defragmentation would move are about to be
        // removed.
        let entries = guard.dbs().map(|(_, db)| db.entries()).sum();
        let in_burst = guard.deletion_burst.is_ongoing(entries, now_ms);
        // In a full cache, the next writes fill the free cells, as long as these count as
        // available.
        let is_worthwhile = if is_tight {
            self.ledger.is_fragmented()
        } else {
            !in_burst
        };
        housekeeping |= !removals && is_worthwhile && guard.defrag_if_sparse();

        self.reports.renew(shard, &mut guard);
        guard.publish_pinned_bytes(&self.pinned_bytes);

        // Eviction locks the shards of its victims, and this shard may be one of them.
        drop(guard);
        removals |= may_remove && self.reclaimer(shard).drain();

        // Housekeeping can free memory, so it is urgent if the cache is nearly full.
        match (removals || housekeeping && is_tight, housekeeping) {
            (true, _) => PendingWork::MemoryPressure,
            (false, true) => PendingWork::Housekeeping,
            (false, false) => PendingWork::None,
        }
    }

    /// A slice of expiry that keeps the entries of replica slots for `delay_ms` more. Returns
    /// whether more remain.
    fn expire_by_role(&self, db: &mut Db, now_ms: u64, delay_ms: u64) -> bool {
        let live_bytes = |db: &Db| (db.used_bytes() - db.reusable_bytes()) as i64;
        let before = live_bytes(db);
        let expired =
            ActiveExpiry::new(db).expire(now_ms.saturating_sub(delay_ms), EXPIRED_PER_SLICE);
        // These are copies, because the node's own entries have gone earlier. Their arrival has
        // raised the level.
        if expired > 0 && self.follows_copies() {
            self.ledger.follow_copies(live_bytes(db) - before);
        }
        expired == EXPIRED_PER_SLICE || ActiveExpiry::new(db).expire_own(now_ms, EXPIRED_PER_SLICE)
    }

    /// Lets the replicas learn of the next read of each key. Call it when a replica follows the log
    /// again with keys that it has kept, because it has missed the reads in between.
    pub fn replicate_next_reads(&self) {
        self.clock.begin_era();
    }

    /// Whether a change of the copies moves the level. Ask before the change is published.
    pub(crate) fn follows_copies(&self) -> bool {
        self.evicts() && self.ledger.budget().is_at_level()
    }

    /// Expired and evicted entries since the start.
    pub fn removals(&self) -> RemovalStats {
        let shards = (0..self.shards.len()).map(|shard| self.lock(shard).removals());
        shards.fold(RemovalStats::default(), |sum, shard| sum + shard)
    }

    /// As [`Self::removals`], but `None` while a long command holds a shard.
    pub fn removals_unless_busy(&self) -> Option<RemovalStats> {
        let mut shards =
            (0..self.shards.len()).map(|shard| self.try_lock_for(shard, BACKGROUND_LOCK_WAIT));
        shards.try_fold(RemovalStats::default(), |sum, shard| {
            Some(sum + shard?.removals())
        })
    }

    /// Number of entries of a database, including expired ones that were not removed yet, without
    /// those of hidden slots.
    pub fn entries(&self, db: usize) -> usize {
        self.map_of(db)
            .database_shards()
            .map(|shard| {
                self.lock(shard)
                    .existing_db_mut(db)
                    .map_or(0, |db| db.entries())
            })
            .sum()
    }

    /// As [`Self::entries`], but `None` while a long command holds a shard.
    pub fn entries_unless_busy(&self, db: usize) -> Option<u64> {
        let mut entries = 0;
        for number in self.map_of(db).database_shards() {
            let mut shard = self.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
            entries += shard.existing_db_mut(db).map_or(0, |db| db.entries());
        }
        Some(entries as u64)
    }

    /// Publishes a shard's change of memory usage. The caller must hold its lock.
    #[inline]
    pub(super) fn publish(&self, shared: &SharedShard, delta: MemoryUsage, exact: bool) {
        for (sum, own, unpublished, delta) in [
            (
                &self.ledger.totals.used,
                &shared.used,
                &shared.used_unpublished,
                delta.bytes,
            ),
            (
                &self.ledger.totals.reusable,
                &shared.reusable,
                &shared.reusable_unpublished,
                delta.reusable,
            ),
        ] {
            // Only the lock's holder writes these, so separate loads and stores suffice.
            own.store(own.load(Ordering::Relaxed) + delta, Ordering::Relaxed);
            let total = unpublished.load(Ordering::Relaxed) + delta;
            if total != 0 && (exact || total.abs() >= UNPUBLISHED_BYTES_MAX) {
                sum.fetch_add(total, Ordering::Relaxed);
                unpublished.store(0, Ordering::Relaxed);
            } else {
                unpublished.store(total, Ordering::Relaxed);
            }
        }
    }
}
