//! Batched prefetching: loads the cache lines that a batch of commands will read, so that their
//! cache misses overlap.
//!
//! A look-up is a chain of dependent cache lines, but look-ups of different commands are
//! independent. Each step therefore runs for all keys of the batch before the next one: index
//! bucket, entry, and as far as [`PrefetchDepth`] asks, the object and its contents. With a
//! pipeline of 16, this cuts the CPU time of an RPOP from 1.53 to 1.26 µs, and of a SISMEMBER from
//! 1.79 to 1.30 µs.
//!
//! Prefetching holds one lock at a time, and only for one step of the keys in its shard. A step
//! reads what the one before has asked for, and asks for the next cache line. That line loads while
//! the shard is free again, because a prefetch does not delay the release of a lock. Prefetching
//! never waits for a lock: it skips a shard that is taken.

use std::ops::RangeInclusive;

use crate::db::{Db, Found};
use crate::entry::{self, EntryKind};
use crate::index::KeyHash;
use crate::index::bucket::BucketView;
use crate::index::hash_index::PATH_STEPS;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::value::Value;
use larder_base::limits::SHARDS_MAX;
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
        Self {
            address: key.bytes.as_ptr().addr(),
            length: key.bytes.len(),
            db,
            slot: key.slot,
            shard: key.shard,
            hashed: key.hashed,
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
        Key {
            bytes,
            slot: self.slot,
            shard: self.shard,
            hashed: self.hashed,
            probable_entry: self.entry,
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

/// Some targets of a batch, with one bit for each.
type TargetSet = u16;
const _: () = assert!(PREFETCHED_KEYS_MAX <= TargetSet::BITS as usize);

/// The targets of [`Keyspace::prefetch_batch`], grouped by their shards.
struct ShardGroups<'a> {
    keyspace: &'a Keyspace,
    targets: &'a mut [PrefetchTarget],
    by_shard: [TargetSet; SHARDS_MAX],
}

impl Keyspace {
    /// Prefetches the cache lines that up to [`PREFETCHED_KEYS_MAX`] commands will read.
    pub fn prefetch_batch(&self, targets: &mut [PrefetchTarget], depth: PrefetchDepth) {
        let mut batch = ShardGroups::new(self, targets);
        let cold = batch.group_cold();

        let in_directories = batch.step(cold, |db, target| {
            prefetch_log(db, target);
            db.table.index.prefetch_step(target.hashed, 0)
        });
        if in_directories != 0 {
            batch.steps(in_directories, 1..=PATH_STEPS, |db, target, step| {
                db.table.index.prefetch_step(target.hashed, step)
            });
        }

        let found = batch.step(cold, |db, target| {
            prefetch_entry(db, target, db.table.index.bucket_view(target.hashed))
        });
        if depth != PrefetchDepth::Entry {
            batch.steps(found, 0..=VALUE_STEPS_MAX, |db, target, step| {
                prefetch_value(db, target, depth, step)
            });
        }
    }
}

impl<'a> ShardGroups<'a> {
    #[inline(always)]
    fn new(keyspace: &'a Keyspace, targets: &'a mut [PrefetchTarget]) -> Self {
        Self {
            keyspace,
            targets,
            by_shard: [0; _],
        }
    }

    /// Groups the targets that are not hot, and returns them.
    #[inline(always)]
    fn group_cold(&mut self) -> TargetSet {
        let mut cold = 0;
        for (number, target) in self.targets.iter().take(PREFETCHED_KEYS_MAX).enumerate() {
            let bit = TargetSet::from(!target.is_hot) << number;
            self.by_shard[target.shard % SHARDS_MAX] |= bit;
            cold |= bit;
        }
        cold
    }

    /// Runs one step for some targets, and takes the lock of each shard once. The step returns
    /// whether its target needs another one, and this function returns those targets.
    #[inline(always)]
    fn step(
        &mut self,
        mut selected: TargetSet,
        step: impl Fn(&Db, &mut PrefetchTarget) -> bool,
    ) -> TargetSet {
        let mut unfinished = 0;
        while selected != 0 {
            let number = self.targets[selected.trailing_zeros() as usize].shard;
            let mut group = selected & self.by_shard[number % SHARDS_MAX];
            selected ^= group;

            // The exclusive lock takes fewer instructions than the shared one.
            let Some(shard) = self.keyspace.shards[number].shard.try_write() else {
                continue;
            };
            while group != 0 {
                let position = group.trailing_zeros();
                group &= group - 1;
                let target = &mut self.targets[position as usize];
                let db = shard.existing_db(target.db);
                unfinished |= TargetSet::from(db.is_some_and(|db| step(db, target))) << position;
            }
        }
        unfinished
    }

    /// Runs the steps with these numbers, for each target as long as it asks for more.
    #[inline(never)]
    fn steps(
        &mut self,
        mut selected: TargetSet,
        numbers: RangeInclusive<usize>,
        step: impl Fn(&Db, &PrefetchTarget, usize) -> bool,
    ) {
        for number in numbers {
            selected = self.step(selected, |db, target| step(db, target, number));
        }
    }
}

/// Prefetches the index buckets of a batch, and then the probable entries, which it notes in the
/// targets. It is for a command that holds the locks of all these keys anyway.
pub fn prefetch_entries(targets: &mut [PrefetchTarget], parts: &BatchParts<'_>) {
    let mut buckets = [BucketView::default(); PREFETCHED_KEYS_MAX];
    for ((target, part), bucket) in targets.iter().zip(parts).zip(&mut buckets) {
        if let Some(db) = part {
            *bucket = db.table.index.prefetch(target.hashed);
            prefetch_log(db, target);
        }
    }
    for ((target, part), &bucket) in targets.iter_mut().zip(parts).zip(&buckets) {
        if let Some(db) = part {
            prefetch_entry(db, target, bucket);
        }
    }
}

/// Prefetches the index buckets of keys in one database, and then their probable entries.
pub(crate) fn prefetch_keys(db: &Db, keys: impl Iterator<Item = KeyHash> + Clone) {
    for hashed in keys.clone() {
        db.table.index.prefetch(hashed);
    }
    for hashed in keys {
        let bucket = db.table.index.bucket_view(hashed);
        if let Some((_, handle)) = bucket.find(hashed.tag(), |_| true) {
            db.table.prefetch_entry(handle);
        }
    }
}

/// Prefetches what a write changes in the replication log.
#[inline(always)]
fn prefetch_log(db: &Db, target: &PrefetchTarget) {
    if let Some(log) = db.observers.log() {
        log.prefetch(target.hashed.slot);
    }
}

/// Prefetches the probable entry of a target, and notes it there. Returns whether there is one.
#[inline(always)]
fn prefetch_entry(db: &Db, target: &mut PrefetchTarget, bucket: BucketView<'_>) -> bool {
    // The first entry with the key's tag is most likely the key's own.
    let Some((_, handle)) = bucket.find(target.hashed.tag(), |_| true) else {
        return false;
    };
    db.table.prefetch_entry(handle);
    target.entry = handle;
    true
}

/// Prefetches a target's object in step 0, and its contents in the later ones. Returns whether
/// another step follows.
#[inline]
fn prefetch_value(db: &Db, target: &PrefetchTarget, depth: PrefetchDepth, step: usize) -> bool {
    let Some(number) = probable_object(db, target) else {
        return false;
    };
    let Some(step) = step.checked_sub(1) else {
        db.table.objects.prefetch(number);
        return true;
    };

    let value = db.table.objects.get(number).map(|object| &object.value);
    match (value, depth) {
        (Some(Value::List(list)), PrefetchDepth::ListEnds) => list.prefetch_ends(step),
        (Some(Value::Set(set)), PrefetchDepth::Member) => set.prefetch(target.member_hash, step),
        _ => false,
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

#[cfg(test)]
mod tests {
    use super::{PREFETCHED_KEYS_MAX, PrefetchDepth, PrefetchTarget, ShardGroups};
    use crate::db::ExpiryUpdate;
    use crate::keyspace::Keyspace;
    use crate::replication::tests::{START_MS, keyspace, set};
    use larder_cache_policy::eviction_policy::Policy;

    /// Writes keys, and returns the targets of some. Half of them are in a slot with a directory.
    fn targets_in(keyspace: &Keyspace) -> Vec<PrefetchTarget> {
        let mut targets = Vec::new();
        for number in 0..1000 {
            let name = format!("{}{number}", ["key", "{tag}"][number % 2]);
            let name = name.as_bytes();
            set(keyspace, name, b"value", ExpiryUpdate::Clear, START_MS);
            let key = keyspace.shard_map().key(name);
            targets.push(PrefetchTarget::new(0, &key, false));
        }
        targets.truncate(PREFETCHED_KEYS_MAX);
        targets
    }

    #[test]
    fn a_step_holds_only_the_lock_of_its_own_shard() {
        let keyspace = keyspace(3, Policy::AllkeysLru, 1);
        let mut targets = targets_in(&keyspace);
        let mut batch = ShardGroups::new(&keyspace, &mut targets);
        let all = batch.group_cold();

        let has_run = batch.step(all, |_, target| {
            for shard in 0..keyspace.shards() {
                assert_eq!(keyspace.try_lock(shard).is_none(), shard == target.shard);
            }
            true
        });

        assert_eq!(has_run.count_ones() as usize, PREFETCHED_KEYS_MAX);
    }

    #[test]
    fn a_batch_finds_the_entries_of_all_shards_that_are_free() {
        let keyspace = keyspace(3, Policy::AllkeysLru, 1);
        let mut targets = targets_in(&keyspace);
        let taken = (targets[1].shard + 1) % keyspace.shards();

        let guard = keyspace.lock(taken);
        keyspace.prefetch_batch(&mut targets, PrefetchDepth::Member);
        drop(guard);

        for target in &targets {
            let mut shard = keyspace.lock(target.shard);
            let entry = shard.db(0).table.index.find(target.hashed, |_| true);
            assert_eq!(entry == Some(target.entry), target.shard != taken);
        }
    }
}
