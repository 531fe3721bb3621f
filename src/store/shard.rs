//! One shard of the keyspace: its databases, their memory usage and defragmentation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::db::Db;
use super::key::ShardMap;
use crate::compression::shared::ShardCompression;
use crate::eviction::clock::SharedClock;
use crate::eviction::report_tree::DbReports;
use crate::memory::defrag::Defragmenter;
use crate::memory::object::Object;
use crate::memory::sparse_slabs::DeletionBurst;
use crate::memory::stats::{MemoryUsage, RemovalStats};
use crate::replication::changeset::ChangesetNumber;
use larder_base::limits::DATABASES_MAX;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_cache_policy::eviction_policy::Policy;
use larder_cache_policy::prefix_rules::lookup::RuleSet;

/// A number for the only database that a shard of a cluster node has. Every number names it there.
pub const ONLY_DB: usize = 0;

/// A shard's sparse slabs are emptied once its free cells exceed its used bytes divided by this: a
/// little before they cease to count as available.
const SPARSE_SHARE: usize = 72;
/// Free cells of a shard that always count as available: fewer are not worth defragmenting.
pub(super) const REUSABLE_MIN_BYTES: usize = 64 * 1024;

/// One shard: the same hash slots of every logical database, or on a cluster node a part of one
/// database. Every number names that database there.
///
/// The first three fields share the cache line of the lock, so a command finds its database without
/// another miss.
#[derive(Debug)]
#[repr(C)]
pub struct Shard {
    /// One bit for each index of `dbs` that was accessed mutably since the lock was taken.
    pub(super) touched_dbs: u16,
    /// Turns the number of a database into its index: no bits on a cluster node, else all.
    index_mask: usize,
    pub(super) dbs: [Option<Box<Db>>; DATABASES_MAX],
    /// The database at index 0 of `dbs`.
    pub(super) first_db: usize,
    shard_map: ShardMap,
    expiry_origin_ms: u64,
    pub(super) policy: Policy,
    clock: Arc<SharedClock>,
    pub(super) rules: Option<Arc<RuleSet>>,
    /// This shard's part of [`Keyspace::pinned_bytes`](super::keyspace::Keyspace::pinned_bytes).
    pub(super) published_pinned_bytes: i64,
    pub(super) rng: Rng,
    /// Whether the shard's [report](crate::eviction::reports) is outdated.
    pub(super) needs_report: bool,
    /// One bit for each index of `dbs` that has changed since its entry in `db_reports`.
    pub(super) unreported_dbs: u16,
    pub(super) db_reports: Box<DbReports>,
    pub(super) removals: RemovalStats,
    /// Whether databases record keyspace events ([`crate::key_observers::events`]).
    pub(super) events_enabled: bool,
    /// Whether databases record modified keys ([`crate::key_observers::invalidation`]).
    pub(super) modified_keys_enabled: bool,
    /// Whether a database has a [replication log](crate::replication).
    pub(super) has_log: bool,
    /// Number of the first changeset of the next log. No number is used twice.
    pub(super) next_changeset: ChangesetNumber,
    /// See `Keyspace::take_copy_losses`.
    copy_losses: Arc<AtomicU64>,
    /// Change of memory usage that was not published yet.
    pub(super) unpublished_usage: MemoryUsage,
    pub(super) deletion_burst: DeletionBurst,
    pub(super) compression: ShardCompression,
}

const _: () = assert!(DATABASES_MAX <= u16::BITS as usize);

impl Shard {
    pub(super) fn new(
        shard_map: ShardMap,
        policy: Policy,
        seed: u64,
        expiry_origin_ms: u64,
        copy_losses: Arc<AtomicU64>,
        clock: Arc<SharedClock>,
    ) -> Self {
        let slot = shard_map.database_slot().unwrap_or(Slot::FIRST);
        Self {
            dbs: Default::default(),
            first_db: shard_map.spread().database_of(slot),
            index_mask: if shard_map.has_database_shards() {
                0
            } else {
                usize::MAX
            },
            shard_map,
            expiry_origin_ms,
            policy,
            clock,
            rules: None,
            published_pinned_bytes: 0,
            rng: Rng::seeded(seed),
            needs_report: false,
            unreported_dbs: 0,
            db_reports: Box::default(),
            removals: RemovalStats::default(),
            events_enabled: false,
            modified_keys_enabled: false,
            has_log: false,
            next_changeset: ChangesetNumber::START.next(),
            copy_losses,
            touched_dbs: 0,
            unpublished_usage: MemoryUsage::default(),
            deletion_burst: DeletionBurst::default(),
            compression: ShardCompression::default(),
        }
    }

    /// A database of this shard, created on first use.
    #[inline(always)]
    pub fn db(&mut self, number: usize) -> &mut Db {
        let index = number & self.index_mask;
        self.touched_dbs |= 1 << index;
        if self.dbs[index].is_none() {
            self.make_db(index);
        }
        self.dbs[index]
            .as_mut()
            .expect("the database was just created")
    }

    #[cold]
    fn make_db(&mut self, index: usize) {
        let mut db = Box::new(Db::new(
            self.shard_map.clone(),
            self.policy,
            self.expiry_origin_ms,
        ));
        if self.events_enabled {
            db.observers.set_events_enabled(true);
        }
        if self.modified_keys_enabled {
            db.observers.set_modified_keys_enabled(true);
        }
        db.table.clock.shared = Arc::clone(&self.clock);
        db.compressor.set(&self.compression.setting);
        self.dbs[index] = Some(db);
        self.pass_rules(index);
    }

    /// A database of this shard, if it exists, for changes.
    #[inline]
    pub fn existing_db_mut(&mut self, number: usize) -> Option<&mut Db> {
        let index = number & self.index_mask;
        self.touched_dbs |= 1 << index;
        self.dbs[index].as_deref_mut()
    }

    /// A database of this shard, if it exists, for reading.
    #[inline]
    pub fn existing_db(&self, number: usize) -> Option<&Db> {
        self.dbs[number & self.index_mask].as_deref()
    }

    /// Appends the modified keys that clients block on, with their database numbers.
    pub fn take_ready_keys(&mut self, into: &mut impl Extend<(usize, Box<[u8]>)>) {
        for (db, number) in self.dbs.iter_mut().zip(self.first_db..) {
            if let Some(db) = db {
                into.extend(
                    db.observers
                        .take_ready_keys()
                        .into_iter()
                        .map(|key| (number, key)),
                );
            }
        }
    }

    /// All existing databases, for changes.
    pub(super) fn dbs_mut(&mut self) -> impl Iterator<Item = &mut Box<Db>> {
        self.touched_dbs = u16::MAX;
        self.dbs.iter_mut().flatten()
    }

    /// All existing databases with their numbers.
    pub fn dbs(&self) -> impl Iterator<Item = (usize, &Db)> {
        self.dbs
            .iter()
            .zip(self.first_db..)
            .filter_map(|(db, number)| Some((number, db.as_deref()?)))
    }

    /// Removes all entries of a database at once and returns them. O(1) except for watched keys.
    /// Migrations and hidden slots stay.
    pub fn take_db(&mut self, number: usize) -> Option<Box<Db>> {
        self.note_dropped(self.existing_db(number)?);
        self.detach_db(number)
    }

    /// As [`Self::take_db`], but copies of other nodes' slots do not count as lost.
    pub(super) fn detach_db(&mut self, number: usize) -> Option<Box<Db>> {
        let mut taken = self.dbs[number & self.index_mask].take()?;
        self.unpublished_usage = self.unpublished_usage - taken.published_usage;
        taken.published_usage = MemoryUsage::default();
        self.needs_report = true;
        self.unreported_dbs |= 1 << (number & self.index_mask);
        self.removals = self.removals + taken.removals;
        if let Some(open) = taken.observers.open_slot_mut() {
            open.end_early(&taken.table);
        }
        if let Some(observers) = taken.observers.take() {
            self.db(number).adopt_observers(observers, Some(&taken), 0);
        }
        if taken.used_bytes() > 0 {
            self.allocate_tables(number);
        }
        Some(taken)
    }

    /// Reports the loss of the copies in a database that is dropped as a whole.
    pub(super) fn note_dropped(&self, db: &Db) {
        if db.observers.has_replica_slots() {
            self.copy_losses
                .fetch_or(1 << self.first_db, Ordering::AcqRel);
        }
    }

    /// Allocates a database's index tables in advance.
    pub(super) fn allocate_tables(&mut self, number: usize) {
        let db = self.db(number);
        db.has_changed = true;
        db.table.index.allocate_tables();
    }

    /// Swaps two databases (SWAPDB). Invalidates WATCH for keys that exist in either one. An
    /// expired key on one side alone does not count.
    pub fn swap_dbs(&mut self, a: usize, b: usize, now_ms: u64) {
        let observers_a = self.db(a).observers_mut().take();
        let observers_b = self.db(b).observers_mut().take();
        self.dbs.swap(a, b);
        self.unreported_dbs |= 1 << a | 1 << b;
        for (number, other, observers) in [(a, b, observers_a), (b, a, observers_b)] {
            self.pass_rules(number);
            if let Some(observers) = observers {
                let aside = self.dbs[other].take();
                self.db(number)
                    .adopt_observers(observers, aside.as_deref(), now_ms);
                self.dbs[other] = aside;
            }
        }
    }

    /// Expired and evicted entries since the start.
    pub fn removals(&self) -> RemovalStats {
        self.dbs()
            .fold(self.removals, |sum, (_, db)| sum + db.removals)
    }

    /// Whether a database changed or was removed since the lock was taken.
    #[inline]
    pub(super) fn is_changed(&self) -> bool {
        let has_changed = |db: &Option<Box<Db>>| db.as_ref().is_some_and(|db| db.has_changed);
        let mut touched = self.touched_dbs;
        while touched != 0 {
            if has_changed(&self.dbs[touched.trailing_zeros() as usize % DATABASES_MAX]) {
                return true;
            }
            touched &= touched - 1;
        }
        self.unpublished_usage != MemoryUsage::default()
    }

    /// Returns the change of memory usage since the lock was taken, and moves values to be dropped
    /// into `garbage`.
    pub(super) fn take_deltas(&mut self, garbage: &mut Vec<Object>) -> MemoryUsage {
        let mut delta = std::mem::take(&mut self.unpublished_usage);
        // Only databases that were accessed mutably can have changed.
        let mut touched = self.touched_dbs;
        self.unreported_dbs |= touched;
        while touched != 0 {
            let number = touched.trailing_zeros() as usize;
            touched &= touched - 1;
            let Some(Some(db)) = self.dbs.get_mut(number) else {
                continue;
            };
            if std::mem::take(&mut db.has_changed) {
                let used = MemoryUsage {
                    bytes: db.used_bytes() as i64,
                    reusable: db.reusable_bytes() as i64,
                };
                delta = delta + (used - std::mem::replace(&mut db.published_usage, used));
                self.needs_report |= std::mem::take(&mut db.eviction.needs_report);
                if !db.garbage.is_empty() {
                    garbage.append(&mut db.garbage);
                }
            }
        }
        delta
    }

    /// Defragments databases whose free cells exceed their share. Returns true if work remains.
    pub(super) fn defrag_if_sparse(&mut self) -> bool {
        let mut more = false;
        for db in self.dbs_mut() {
            let free = db.reusable_bytes();
            let sparse = free > REUSABLE_MIN_BYTES && free > db.used_bytes() / SPARSE_SHARE;
            if sparse || db.table.index.is_sparse() {
                more |= Defragmenter::new(db).defrag_slice(sparse);
            }
        }
        more
    }
}
