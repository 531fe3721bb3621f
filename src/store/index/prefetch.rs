//! Batched prefetching: loads the cache lines that a batch of commands will read, so that their
//! cache misses overlap.
//!
//! A look-up is a chain of dependent cache lines, but look-ups of different commands are
//! independent. Each step therefore runs for all keys of the batch before the next one: index
//! bucket, entry, and as far as [`PrefetchDepth`] asks, the object and its contents. With a
//! pipeline of 16, this cuts the CPU time of an RPOP from 1.53 to 1.26 µs, and of a SISMEMBER from
//! 1.79 to 1.30 µs.
//!
//! Prefetching never waits. It takes one shared lock for all steps of a key, and skips a shard that
//! a writer holds.

use crate::db::{Db, Found};
use crate::entry::{self, EntryKind};
use crate::index::KeyHash;
use crate::index::bucket::BucketView;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::value::Value;
use larder_base::slot::Slot;

/// Keys in a batch, about as many as the cache lines that a core can load at once.
pub const PREFETCHED_KEYS_MAX: usize = 16;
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
    /// The key is in the CPU's cache already, and all workers want the cache line of its lock. So
    /// [`Keyspace::prefetch_batch`] skips it.
    pub is_hot: bool,
    /// Hash of the member to look up, for [`PrefetchDepth::Member`].
    pub member_hash: u64,
    /// The key's probable entry, once the index was read.
    entry: Handle,
}

impl PrefetchTarget {
    /// Stands for a request without a key. It counts as hot, so that nothing is loaded.
    pub const NONE: Self = Self {
        address: 0,
        length: 0,
        db: 0,
        slot: Slot::FIRST,
        shard: 0,
        is_hot: true,
        hashed: KeyHash {
            slot: LocalSlot::FIRST,
            hash: 0,
        },
        member_hash: 0,
        entry: Handle::NONE,
    };

    /// A key of a database.
    #[inline(always)]
    pub fn new(db: usize, key: &Key<'_>, is_hot: bool) -> Self {
        let Key {
            bytes,
            slot,
            shard,
            hashed,
            ..
        } = *key;
        let address = bytes.as_ptr().addr();
        Self {
            address,
            length: bytes.len(),
            db,
            slot,
            shard,
            hashed,
            is_hot,
            ..Self::NONE
        }
    }

    #[inline]
    pub fn shard(&self) -> usize {
        self.shard
    }

    /// The hash of the key.
    #[inline]
    pub fn hash(&self) -> u64 {
        self.hashed.hash
    }

    /// Whether these are the very bytes that the target was made for.
    #[inline(always)]
    pub fn is_for(&self, db: usize, bytes: &[u8]) -> bool {
        self.address == bytes.as_ptr().addr() && self.length == bytes.len() && self.db == db
    }

    /// The key with its probable entry. `bytes` must equal those that the target was made for.
    #[inline(always)]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        let Self {
            slot,
            shard,
            hashed,
            entry,
            ..
        } = *self;
        Key {
            bytes,
            slot,
            shard,
            hashed,
            probable_entry: entry,
        }
    }

    /// Notes the key's entry, at which the next look-up begins.
    pub fn set_entry(&mut self, found: Found) {
        self.entry = found.handle;
    }

    /// Finds a key among the targets of one request, which must be in the order of their arguments.
    pub fn find<'t>(targets: &'t [Self], db: usize, bytes: &[u8]) -> Option<&'t Self> {
        let at = targets.partition_point(|target| target.address < bytes.as_ptr().addr());
        targets.get(at).filter(|target| target.is_for(db, bytes))
    }
}

/// The databases of a batch's targets, where their locks are held.
pub type BatchParts<'a> = [Option<&'a Db>; PREFETCHED_KEYS_MAX];

impl Keyspace {
    /// Prefetches the cache lines that up to [`PREFETCHED_KEYS_MAX`] commands will read.
    pub fn prefetch_batch(&self, targets: &mut [PrefetchTarget], depth: PrefetchDepth) {
        let mut guards = [const { None }; PREFETCHED_KEYS_MAX];
        let mut parts: BatchParts<'_> = [None; PREFETCHED_KEYS_MAX];
        for ((target, guard), part) in targets.iter().zip(&mut guards).zip(&mut parts) {
            if !target.is_hot
                && let Some(shard) = self.shards[target.shard].shard.try_read()
            {
                *part = guard.insert(shard).existing_db(target.db);
            }
        }
        prefetch_entries(targets, &parts);
        if depth != PrefetchDepth::Entry {
            prefetch_values(targets, &parts, depth);
        }
    }
}

/// Prefetches the index buckets of a batch, and then the probable entries, which it notes in the
/// targets.
pub fn prefetch_entries(targets: &mut [PrefetchTarget], parts: &BatchParts<'_>) {
    let mut buckets = [BucketView::default(); PREFETCHED_KEYS_MAX];
    for ((target, part), bucket) in targets.iter().zip(parts).zip(&mut buckets) {
        if let Some(db) = part {
            *bucket = db.table.index.prefetch(target.hashed);
            if let Some(log) = db.observers.log() {
                log.prefetch(target.hashed.slot);
            }
        }
    }
    for ((target, part), bucket) in targets.iter_mut().zip(parts).zip(&buckets) {
        // The first entry with the key's tag is most likely the key's own.
        if let Some(db) = part
            && let Some((_, handle)) = bucket.find(target.hashed.tag(), |_| true)
        {
            db.table.prefetch_entry(handle);
            target.entry = handle;
        }
    }
}

#[inline(never)]
fn prefetch_values(targets: &[PrefetchTarget], parts: &BatchParts<'_>, depth: PrefetchDepth) {
    let held = || {
        targets
            .iter()
            .zip(parts)
            .filter_map(|(target, part)| Some((target, (*part)?)))
    };
    let mut has_more = false;
    for (target, db) in held() {
        if let Some(number) = probable_object(db, target) {
            db.table.objects.prefetch(number);
            has_more = true;
        }
    }
    for step in 0..VALUE_STEPS_MAX {
        if !std::mem::take(&mut has_more) {
            break;
        }
        for (target, db) in held() {
            let object =
                probable_object(db, target).and_then(|number| db.table.objects.get(number));
            has_more |= match (object.map(|object| &object.value), depth) {
                (Some(Value::List(list)), PrefetchDepth::ListEnds) => list.prefetch_ends(step),
                (Some(Value::Set(set)), PrefetchDepth::Member) => {
                    set.prefetch(target.member_hash, step)
                }
                _ => false,
            };
        }
    }
}

/// The number of the object of a target's probable entry; `None` if there is no such entry, or it
/// has no object.
#[inline]
fn probable_object(db: &Db, target: &PrefetchTarget) -> Option<u32> {
    let cell = db
        .table
        .arena
        .peek(target.entry)
        .filter(|cell| entry::kind(cell) == EntryKind::Object)?;
    Some(entry::object_number(cell))
}
