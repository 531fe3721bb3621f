//! Batched prefetching: loads the cache lines that a batch of commands will read, so that their cache misses
//! overlap.
//!
//! A look-up is a chain of dependent cache lines, but look-ups of different commands are independent. Each step
//! therefore runs for all keys of the batch before the next one: index bucket, entry, and as far as
//! [`PrefetchDepth`] asks, the object and its contents. With a pipeline of 16, this cuts the CPU time of an RPOP
//! from 1.53 to 1.26 µs, and of a SISMEMBER from 1.79 to 1.30 µs.
//!
//! Prefetching never waits: it skips locked shards, and entries that were removed between two steps.

use crate::store::db::Db;
use crate::store::entry::{self, EntryKind};
use crate::store::index::KeyHash;
use crate::store::keyspace::Keyspace;
use crate::store::memory::arena::Handle;
use crate::store::value::Value;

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
    pub shard: usize,
    pub hashed: KeyHash,
    /// Hash of the member to look up.
    member_hash: u64,
    /// The key's probable entry, once the index was read.
    entry: Handle,
}

impl PrefetchTarget {
    /// A key, and a member of its value. `member_hash` matters only for [`PrefetchDepth::Member`].
    #[inline]
    pub fn new(shard: usize, hashed: KeyHash, member_hash: u64) -> Self {
        Self { shard, hashed, member_hash, entry: Handle::NONE }
    }
}

impl Keyspace {
    /// Prefetches the cache lines that the commands of a batch will read.
    pub fn prefetch_batch(&self, db: usize, targets: &mut [PrefetchTarget], depth: PrefetchDepth) {
        self.try_peek(db, targets, |db, target, _| {
            db.prefetch_index(target.hashed);
            db.prefetch_log(target.hashed.slot);
            true
        });
        self.try_peek(db, targets, |db, target, previous| {
            target.entry = match previous {
                Some(previous) if previous.hashed == target.hashed => previous.entry,
                _ => db.prefetch_entry(target.hashed).unwrap_or(Handle::NONE),
            };
            true
        });
        if depth == PrefetchDepth::Entry {
            return;
        }
        let any = self.try_peek(db, targets, |db, target, _| {
            let is_object = db.prefetch_object(target.entry);
            if !is_object {
                target.entry = Handle::NONE;
            }
            is_object
        });
        let mut more = any;
        for step in 0..VALUE_STEPS_MAX {
            if !more {
                break;
            }
            more = self.try_peek(db, targets, |db, target, _| {
                let value = if target.entry == Handle::NONE { None } else { db.object_at(target.entry) };
                match (value, depth) {
                    (Some(Value::List(list)), PrefetchDepth::ListEnds) => list.prefetch_ends(step),
                    (Some(Value::Set(set)), PrefetchDepth::Member) => set.prefetch(target.member_hash, step),
                    _ => false,
                }
            });
        }
    }

    /// Prefetches the path to the index bucket that a command will read.
    #[inline]
    pub fn prefetch_index_path(&self, db: usize, mut target: PrefetchTarget) {
        self.try_peek(db, std::slice::from_mut(&mut target), |db, target, _| {
            db.prefetch_index_path(target.hashed);
            true
        });
    }

    /// Prefetches the index bucket that a command will read.
    #[inline]
    pub fn prefetch_index(&self, db: usize, mut target: PrefetchTarget) {
        self.try_peek(db, std::slice::from_mut(&mut target), |db, target, _| {
            db.prefetch_index(target.hashed);
            true
        });
    }

    /// Prefetches the entry that a command will read. The index bucket should already be in the cache.
    #[inline]
    pub fn prefetch_entry(&self, db: usize, mut target: PrefetchTarget) {
        self.try_peek(db, std::slice::from_mut(&mut target), |db, target, _| {
            db.prefetch_entry(target.hashed).is_some()
        });
    }

    /// Calls `look` for each target whose shard is not locked, without changing the database. `look` also receives
    /// the previous target if it is in the same shard. Returns whether any call returned true.
    #[inline]
    fn try_peek(
        &self,
        db: usize,
        targets: &mut [PrefetchTarget],
        mut look: impl FnMut(&Db, &mut PrefetchTarget, Option<PrefetchTarget>) -> bool,
    ) -> bool {
        let mut any = false;
        for run in targets.chunk_by_mut(|one, next| one.shard == next.shard) {
            let shared = run.first().and_then(|target| self.shards.get(target.shard));
            if let Some(shard) = shared.and_then(|shared| shared.shard.try_lock())
                && let Some(db) = shard.existing_db(db)
            {
                let mut previous = None;
                for target in run {
                    any |= look(db, target, previous);
                    previous = Some(*target);
                }
            }
        }
        any
    }
}

impl Db {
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
