//! Batched prefetching: loads the cache lines that a batch of commands will read, so that their cache misses
//! overlap.
//!
//! A look-up is a chain of dependent cache lines, but look-ups of different commands are independent. Each step
//! therefore runs for all keys of the batch before the next one: index bucket, entry, and as far as
//! [`PrefetchDepth`] asks, the object and its contents. With a pipeline of 16, this cuts the CPU time of an RPOP
//! from 1.53 to 1.26 µs, and of a SISMEMBER from 1.79 to 1.30 µs.
//!
//! Prefetching never waits: it skips locked shards, and entries that were removed between two steps.

use smallvec::SmallVec;

use crate::base::slot::Slot;
use crate::store::db::Db;
use crate::store::entry::{self, EntryKind};
use crate::store::index::KeyHash;
use crate::store::key::Key;
use crate::store::keyspace::Keyspace;
use crate::store::local_slot::LocalSlot;
use crate::store::memory::arena::Handle;
use crate::store::value::Value;

/// Keys in a batch, about as many as the cache lines that a core can load at once.
pub const PREFETCHED_KEYS_MAX: usize = 16;
/// Entries that are removed together. More would not stay in the cache between the steps.
pub(in crate::store) const REMOVALS_MAX: usize = 64;
/// Prefetched bytes of such an entry: header, expiration and most keys.
const REMOVED_PREFETCH_BYTES: usize = 64;
/// Steps of [`crate::store::index::Index::prefetch_path`].
const INDEX_PATH_STEPS: usize = 3;
/// Most steps from an object to the data that a command reads: those of a member of a large set.
const VALUE_STEPS_MAX: usize = 5;

/// How much a command reads beyond its key's entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrefetchDepth {
    /// Only the entry: strings and small collections.
    #[default]
    Entry,
    /// The ends of a list.
    ListEnds,
    /// A member with a known hash.
    Member,
}

/// The data that one command is about to read.
#[derive(Clone, Copy, Debug)]
pub struct PrefetchTarget {
    /// Address and length of the key's bytes, which identify it.
    address: usize,
    length: usize,
    db: usize,
    slot: Slot,
    shard: usize,
    hashed: KeyHash,
    /// Hash of the member to look up, for [`PrefetchDepth::Member`].
    pub member_hash: u64,
    /// The key's probable entry, once the index was read.
    entry: Handle,
}

impl PrefetchTarget {
    /// Stands for a request without a key.
    pub const NONE: Self = Self {
        address: 0,
        length: 0,
        db: 0,
        slot: Slot::FIRST,
        shard: usize::MAX,
        hashed: KeyHash { slot: LocalSlot::FIRST, hash: 0 },
        member_hash: 0,
        entry: Handle::NONE,
    };

    /// A key of a database.
    #[inline]
    pub fn new(db: usize, key: &Key<'_>) -> Self {
        let Key { bytes, slot, shard, hashed, .. } = *key;
        Self { address: bytes.as_ptr().addr(), length: bytes.len(), db, slot, shard, hashed, ..Self::NONE }
    }

    /// The key with its probable entry, if these are the very bytes that the target was made for.
    #[inline]
    pub fn key<'a>(&self, db: usize, bytes: &'a [u8]) -> Option<Key<'a>> {
        let is_same = self.address == bytes.as_ptr().addr() && self.length == bytes.len() && self.db == db;
        let Self { slot, shard, hashed, entry, .. } = *self;
        is_same.then_some(Key { bytes, slot, shard, hashed, probable_entry: entry })
    }

    /// Finds a key among the targets of one request, which must be in the order of their arguments.
    #[inline]
    pub fn find<'a>(targets: &[Self], db: usize, bytes: &'a [u8]) -> Option<Key<'a>> {
        let at = targets.partition_point(|target| target.address < bytes.as_ptr().addr());
        targets.get(at)?.key(db, bytes)
    }
}

impl Keyspace {
    /// Prefetches the cache lines that the commands of a batch will read.
    pub fn prefetch_batch(&self, targets: &mut [PrefetchTarget], depth: PrefetchDepth) {
        self.try_peek(targets, |db, target| {
            db.index.prefetch(target.hashed);
            db.prefetch_log(target.hashed.slot);
            true
        });
        self.try_peek(targets, |db, target| {
            target.entry = db.prefetch_entry(target.hashed).unwrap_or(Handle::NONE);
            true
        });
        if depth != PrefetchDepth::Entry {
            self.prefetch_values(targets, depth);
        }
    }

    #[inline(never)]
    fn prefetch_values(&self, targets: &mut [PrefetchTarget], depth: PrefetchDepth) {
        let mut more = self.try_peek(targets, |db, target| db.prefetch_object(target.entry));
        for step in 0..VALUE_STEPS_MAX {
            if !more {
                break;
            }
            more = self.try_peek(targets, |db, target| match (db.object_at(target.entry), depth) {
                (Some(Value::List(list)), PrefetchDepth::ListEnds) => list.prefetch_ends(step),
                (Some(Value::Set(set)), PrefetchDepth::Member) => set.prefetch(target.member_hash, step),
                _ => false,
            });
        }
    }

    /// Calls `look` for each target whose shard is not locked, without changing the database. Returns whether any call
    /// returned true.
    #[inline(always)]
    fn try_peek(
        &self,
        targets: &mut [PrefetchTarget],
        mut look: impl FnMut(&Db, &mut PrefetchTarget) -> bool,
    ) -> bool {
        let mut any = false;
        for target in targets {
            if let Some(shard) = self.shards.get(target.shard).and_then(|shared| shared.shard.try_lock())
                && let Some(db) = shard.existing_db(target.db)
            {
                any |= look(db, target);
            }
        }
        any
    }
}

impl Db {
    /// Prefetches what the removal of up to [`REMOVALS_MAX`] entries reads, and returns them with the hashes of their
    /// keys. The steps are the entries, the path to their index buckets, the tags there, and the handles.
    pub(in crate::store) fn prepare_removals(
        &self,
        handles: &[Handle],
    ) -> SmallVec<[(Handle, KeyHash); REMOVALS_MAX]> {
        for &handle in handles {
            self.prefetch_entry_bytes(handle, REMOVED_PREFETCH_BYTES);
        }
        let mut entries: SmallVec<[(Handle, KeyHash); REMOVALS_MAX]> = SmallVec::new();
        for &handle in handles {
            let hashed = self.key_hash(handle);
            self.index.prefetch_path(hashed, 0);
            entries.push((handle, hashed));
        }
        for step in 1..INDEX_PATH_STEPS {
            for (_, hashed) in &entries {
                self.index.prefetch_path(*hashed, step);
            }
        }
        for (_, hashed) in &entries {
            self.index.prefetch_tags(*hashed);
        }
        for (_, hashed) in &entries {
            self.index.prefetch_handle(*hashed);
        }
        entries
    }

    /// Prefetches the place of an entry's object in its table; false if the entry has no object.
    #[inline]
    fn prefetch_object(&self, handle: Handle) -> bool {
        let cell = self.arena.peek(handle).filter(|cell| entry::kind(cell) == EntryKind::Object);
        cell.inspect(|cell| self.objects.prefetch(entry::object_number(cell))).is_some()
    }

    /// The value of an entry's object; `None` if the entry has no object.
    #[inline]
    fn object_at(&self, handle: Handle) -> Option<&Value> {
        let cell = self.arena.peek(handle).filter(|cell| entry::kind(cell) == EntryKind::Object)?;
        self.objects.get(entry::object_number(cell)).map(|object| &object.value)
    }
}
