//! The data that a command sees: the session's database in the shards that the command has locked.
//!
//! [`Data::count_read`] defines hits and misses for all statistics: the lookups that Redis counts
//! in `keyspace_hits` and `keyspace_misses`. The lookup of a key that a command is about to change,
//! as LPOP does, is neither.

use std::cell::Cell;
use std::collections::VecDeque;

use crate::core::hot_keys::HotKeys;
use crate::core::locked_shards::{LockedShards, ShardLock};
use larder_base::slot::Slot;
use larder_cache_policy::prefix_rules::lookup::Rule;
use larder_hub::cache::rules::RuleReader;
use larder_hub::clients::blocked::BlockedKey;
use larder_hub::pubsub::keyspace_events::{EventClass, KeyspaceEvent};
use larder_hub::stats::usage::ReadSample;
use larder_store::db::{Db, Found, ReadEntry};
use larder_store::hit_ratio_curve::SampledKey;
use larder_store::index::prefetch::PrefetchTarget;
use larder_store::key::{Key, ShardMap};
use larder_store::keyspace::Keyspace;
use larder_store::keyspace::guard::ShardGuard;
use larder_store::shard::Shard;
use larder_store::shard_set::ShardSet;

const UNDECLARED_KEY: &str = "a command uses only keys that its spec declares";

/// Bits of `Data::read_mode`. They share a byte, so that an ordinary read checks them all at once.
mod read_mode {
    /// CLIENT NO-TOUCH: reads do not update the access time.
    pub(crate) const NO_TOUCH: u8 = 1;
    /// The command is a sample for the statistics of prefixes.
    pub(crate) const SAMPLED: u8 = 2;
    /// An earlier run of the request has counted its reads.
    pub(crate) const COUNTED: u8 = 4;
}

/// A command's view of the data: the session's database in the locked shards.
#[derive(Debug)]
pub struct Data<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) locked: LockedShards<'a>,
    /// Shards reserved by a long script, which then needs no locks between its commands.
    reserved_shards: ShardSet,
    /// The command's only key, hashed before it was locked.
    hashed_key: Option<(&'a [u8], &'a PrefetchTarget)>,
    /// The same for a command with several keys.
    pub(crate) hashed_keys: &'a [PrefetchTarget],
    /// The worker's hot keys. A read adds its key if it left the entry unchanged. `None` unless the
    /// command may use [shared locks](crate::core::spec::Spec::shares_locks).
    pub(crate) hot_keys: Option<&'a HotKeys>,
    /// EXEC or a script holds the locks across several commands.
    pub keeps_locks: bool,
    pub db: usize,
    /// The prefix rules as of the start of the command, transaction or script; `None` if there are
    /// none.
    pub rules: Option<&'a RuleReader>,
    now_ms: u64,
    /// Bits of [`read_mode`]; 0 for ordinary reads.
    read_mode: u8,
    /// Present while a sampled command runs.
    sample: Option<ReadSample<'a>>,
    /// Expired entries are skipped, not removed, because CLIENT PAUSE forbids changes or an import
    /// may need them.
    pub keeps_expired: bool,
    /// Reads that found their key.
    pub hits: Cell<u64>,
    /// Reads that did not find their key.
    pub misses: Cell<u64>,
    /// Changed keys, counted as for INFO's `rdb_changes_since_last_save`.
    pub dirty: u64,
    /// Event classes with subscribers, as bits of `notify-keyspace-events`.
    pub(crate) event_classes: u32,
    pub(crate) events: Vec<KeyspaceEvent>,
}

impl<'a> Data<'a> {
    /// Creates a view without locks.
    #[inline(always)]
    pub fn new(keyspace: &'a Keyspace, db: usize, now_ms: u64, counts_access: bool) -> Self {
        Self {
            keyspace,
            locked: LockedShards::default(),
            reserved_shards: ShardSet::EMPTY,
            hashed_key: None,
            hashed_keys: &[],
            hot_keys: None,
            keeps_locks: false,
            db,
            rules: None,
            now_ms,
            read_mode: if counts_access {
                0
            } else {
                read_mode::NO_TOUCH
            },
            sample: None,
            keeps_expired: false,
            hits: Cell::new(0),
            misses: Cell::new(0),
            dirty: 0,
            event_classes: 0,
            events: Vec::new(),
        }
    }

    /// The time by which keys and hash fields have expired, in Unix ms. A TTL begins at
    /// [`Cx::now_ms`](super::context::Cx::now_ms).
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The prefix rule of a key in the session's database.
    #[inline]
    pub(crate) fn rule(&self, key: &[u8]) -> Option<&'a Rule> {
        self.rules?.find(self.db, key)
    }

    /// Makes expired keys and hash fields count as present.
    pub(crate) fn ignore_expiry(&mut self) {
        self.keyspace.follow_time(self.now_ms);
        self.now_ms = 0;
    }

    /// Returns the session's database in the key's shard, if the shard is locked and the database
    /// exists.
    #[inline(always)]
    pub(crate) fn existing_db(&self, key: &Key<'_>) -> Option<&Db> {
        self.locked_part(key.shard)
    }

    /// As [`Data::existing_db`], by the number of the shard.
    #[inline(always)]
    pub(crate) fn locked_part(&self, shard: usize) -> Option<&Db> {
        self.locked.get(shard)?.shard().existing_db(self.db)
    }

    /// Locks the shard of a command's only key, which `target` describes. A script may lock more
    /// shards later.
    #[inline(always)]
    pub(crate) fn lock_key(&mut self, bytes: &'a [u8], target: &'a PrefetchTarget) {
        self.hold_key(
            ShardLock::Exclusive(self.keyspace.lock(target.shard())),
            bytes,
            target,
        );
    }

    /// Takes over the lock of a command's only key.
    #[inline(always)]
    pub(crate) fn hold_key(
        &mut self,
        lock: ShardLock<'a>,
        bytes: &'a [u8],
        target: &'a PrefetchTarget,
    ) {
        self.locked.hold(lock);
        self.hashed_key = Some((bytes, target));
    }

    /// Locks some shards exclusively, in ascending order.
    pub(crate) fn lock_shards(&mut self, shards: ShardSet) {
        self.locked.lock(self.keyspace, shards, ShardSet::EMPTY);
    }

    pub(crate) fn locked_shards(&self) -> ShardSet {
        self.locked.shards()
    }

    /// Whether any shard is locked.
    #[inline]
    pub(crate) fn has_locks(&self) -> bool {
        !self.locked.is_empty()
    }

    /// Whether it holds neither locks nor allocations.
    #[inline(always)]
    pub(crate) fn owns_nothing(&self) -> bool {
        self.locked.is_empty() && self.events.capacity() == 0
    }

    pub(crate) fn reserved_shards(&self) -> ShardSet {
        self.reserved_shards
    }

    /// Reserves more shards, whose locks must be held.
    pub(crate) fn reserve_shards(&mut self, shards: ShardSet) {
        self.reserved_shards |= shards;
    }

    /// Ends the reservation, and returns its shards.
    pub(crate) fn release_reserved(&mut self) -> ShardSet {
        std::mem::take(&mut self.reserved_shards)
    }

    /// Locks the reserved shards, unless locks are held.
    pub(crate) fn relock_reserved(&mut self) {
        if !self.has_locks() {
            self.lock_shards(self.reserved_shards);
        }
    }

    /// Locks one more shard without waiting. Returns false if it is locked or reserved by others.
    pub(crate) fn try_lock_shard(&mut self, shard: usize) -> bool {
        if self.locked.get(shard).is_some() {
            return true;
        }
        let Some(guard) = self.keyspace.try_lock(shard) else {
            return false;
        };
        if self.keyspace.is_reserved(shard) {
            return false;
        }
        self.locked.insert(guard);
        true
    }

    /// Moves the changed keys that clients wait for to `into`: shard by shard, each in the order of
    /// change.
    pub(crate) fn take_ready_keys(&mut self, into: &mut VecDeque<BlockedKey>) {
        self.for_each_locked(|_, shard| shard.take_ready_keys(into));
    }

    /// Visits the exclusively locked shards and their numbers in ascending order.
    #[inline]
    pub(crate) fn for_each_locked(&mut self, mut visit: impl FnMut(usize, &mut ShardGuard<'a>)) {
        for guard in self.locked.exclusive() {
            visit(guard.number(), guard);
        }
    }

    #[inline(always)]
    pub(crate) fn unlock(&mut self) {
        self.locked.release();
    }

    /// Returns the shard of a slot, if there is one.
    pub(crate) fn shards_of(&self, slot: Option<Slot>) -> ShardSet {
        self.keyspace.shard_map().shards_of(slot.into_iter())
    }

    /// Returns the map of the session's database.
    #[inline]
    pub fn shard_map(&self) -> &'a ShardMap {
        self.keyspace.map_of(self.db)
    }

    /// Returns the hash of the command's only key; `None` for other commands, and in a transaction
    /// or script.
    #[inline]
    pub(crate) fn only_hash(&self) -> Option<u64> {
        self.hashed_key
            .filter(|_| !self.keeps_locks)
            .map(|(_, target)| target.hash())
    }

    /// Returns slot, shard and hash of a key.
    #[inline(always)]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        match self.hashed_key {
            Some((known, target)) if std::ptr::eq(known, bytes) => target.key(bytes),
            _ => self.other_key(bytes),
        }
    }

    /// As [`Data::key`], for the key at this position among those of a command with several.
    #[inline(always)]
    pub(crate) fn nth_key<'k>(&self, position: usize, bytes: &'k [u8]) -> Key<'k> {
        match self.hashed_keys.get(position) {
            Some(target) if target.is_for(self.db, bytes) => target.key(bytes),
            _ => self.other_key(bytes),
        }
    }

    #[inline(never)]
    fn other_key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        let target = match self.hashed_key {
            // Commands of a script use a copy of the declared key.
            Some((known, target)) => (known == bytes).then_some(target),
            None => PrefetchTarget::find(self.hashed_keys, self.db, bytes),
        };
        target.map_or_else(|| self.shard_map().key(bytes), |target| target.key(bytes))
    }

    /// Returns the session's database in the key's shard.
    ///
    /// # Panics
    /// If the shard is not locked exclusively, because the command's spec does not declare the key
    /// or shares locks.
    #[inline(always)]
    pub fn db(&mut self, key: &Key<'_>) -> &mut Db {
        self.db_by_number(key, self.db)
    }

    /// Returns another database in the key's shard.
    ///
    /// # Panics
    /// As [`Data::db`].
    #[inline(always)]
    pub(crate) fn db_by_number(&mut self, key: &Key<'_>, number: usize) -> &mut Db {
        self.guard(key.shard).expect(UNDECLARED_KEY).db(number)
    }

    /// As [`Data::db`], for reading. A shared lock suffices.
    #[inline(always)]
    pub(crate) fn read_db(&mut self, key: &Key<'_>) -> &Db {
        let number = self.db;
        match self.locked.get_mut(key.shard).expect(UNDECLARED_KEY) {
            ShardLock::Exclusive(guard) => guard.db(number),
            ShardLock::Shared(guard) => guard
                .existing_db(number)
                .expect("a hot key was found under this lock"),
        }
    }

    /// Returns the guard of a shard, if it is locked exclusively.
    #[inline(always)]
    pub(crate) fn guard(&mut self, shard: usize) -> Option<&mut ShardGuard<'a>> {
        match self.locked.get_mut(shard)? {
            ShardLock::Exclusive(guard) => Some(guard),
            ShardLock::Shared(_) => None,
        }
    }

    /// Finds a key to read its value. Counts a hit or miss, and an access.
    #[inline]
    pub fn get(&mut self, key: &Key<'_>) -> Option<Found> {
        self.read(key, |entry| entry.found)
    }

    /// As [`Data::get`], and counts an access also after CLIENT NO-TOUCH.
    pub(crate) fn get_touching(&mut self, key: &Key<'_>) -> Option<Found> {
        let mode = self.read_mode;
        self.read_mode &= !read_mode::NO_TOUCH;
        let found = self.get(key);
        self.read_mode = mode;
        found
    }

    /// As [`Data::get`], and passes the entry to `with`.
    #[inline(always)]
    pub fn read<R>(&mut self, key: &Key<'_>, with: impl FnOnce(ReadEntry<'_>) -> R) -> Option<R> {
        let visited = match self.locked.get_mut(key.shard) {
            Some(ShardLock::Exclusive(guard)) if self.read_mode == 0 && !self.keeps_expired => {
                guard.db(self.db).read(
                    key,
                    self.now_ms,
                    #[inline(always)]
                    |entry| (entry.found, entry.is_hot, with(entry)),
                )
            }
            _ => return self.read_unusually(key, with),
        };
        let Some((found, is_hot, result)) = visited else {
            self.miss(key);
            return None;
        };
        if is_hot && let Some(hot_keys) = self.hot_keys {
            hot_keys.insert(key.hashed.hash);
        }
        self.count_ordinary_read(key, Some(found), true);
        Some(result)
    }

    #[inline(never)]
    fn read_unusually<R>(
        &mut self,
        key: &Key<'_>,
        with: impl FnOnce(ReadEntry<'_>) -> R,
    ) -> Option<R> {
        if let Some(ShardLock::Shared(guard)) = self.locked.get(key.shard) {
            // The entry was fresh under this lock, and has recorded an access like this one.
            let db = guard.existing_db(self.db)?;
            let found = db.peek(key)?;
            self.count_read(key, Some(found), false);
            return Some(with(db.read_entry(found)));
        }
        let found = self.get_unusually(key)?;
        Some(with(self.read_db(key).read_entry(found)))
    }

    /// As [`Data::get`], for a read that must keep expired entries, or has a [`read_mode`].
    #[inline(never)]
    fn get_unusually(&mut self, key: &Key<'_>) -> Option<Found> {
        let counts_access = self.read_mode & read_mode::NO_TOUCH == 0;
        let now_ms = self.now_ms;
        let found = self.find(key);
        if let Some(found) = found.filter(|_| counts_access) {
            self.db(key).touch(found, now_ms);
        }
        if found.is_none() && self.read_mode & read_mode::COUNTED == 0 {
            self.announce_miss(key);
        }
        self.count_read(key, found, counts_access);
        found
    }

    #[inline(never)]
    fn miss(&mut self, key: &Key<'_>) {
        self.announce_miss(key);
        self.count_ordinary_read(key, None, true);
    }

    /// Tells the detection of stampedes and the subscribers that a value is missing.
    #[inline(always)]
    fn announce_miss(&mut self, key: &Key<'_>) {
        let now_ms = self.now_ms;
        self.db(key).recent_misses.note(key.hashed.hash, now_ms);
        self.notify(EventClass::Miss, "keymiss", key.bytes);
    }

    /// Finds a key to read its metadata. Counts a hit or miss, but no access.
    #[inline]
    pub(crate) fn get_untouched(&mut self, key: &Key<'_>) -> Option<Found> {
        let found = self.find(key);
        self.count_read(key, found, false);
        found
    }

    /// Counts a hit or a miss: for INFO, the key's rule, its sampled prefix and the simulations.
    /// `counts_access` says whether the read protects the entry from eviction.
    #[inline(always)]
    pub(crate) fn count_read(&self, key: &Key<'_>, found: Option<Found>, counts_access: bool) {
        if self.read_mode & read_mode::COUNTED != 0 {
            return;
        }
        if let Some(sample) = &self.sample {
            sample.record(self.db, key.bytes, found.is_some());
        }
        self.count_ordinary_read(key, found, counts_access);
    }

    /// All that [`Data::count_read`] does without a [`read_mode`].
    #[inline(always)]
    fn count_ordinary_read(&self, key: &Key<'_>, found: Option<Found>, counts_access: bool) {
        let count = if found.is_some() {
            &self.hits
        } else {
            &self.misses
        };
        count.set(count.get() + 1);
        if let Some(rules) = self.rules {
            rules.count_read(self.db, key.bytes, found.is_some());
        }
        if self.keyspace.curve.samples(key.hashed.hash) {
            self.simulate_read(key, found, counts_access);
        }
    }

    /// Reports the read of a sampled key to the [simulations](larder_store::hit_ratio_curve).
    #[cold]
    fn simulate_read(&self, key: &Key<'_>, found: Option<Found>, counts_access: bool) {
        // Every simulated cache has a hot key too, and its readers would all wait for the
        // simulations' lock.
        if matches!(self.locked.get(key.shard), Some(ShardLock::Shared(_))) {
            return;
        }
        if let Some(db) = self.existing_db(key) {
            let sampled = SampledKey {
                db: self.db,
                hash: key.hashed.hash,
                now_ms: self.now_ms,
            };
            self.keyspace.curve.read(sampled, db, found, counts_access);
        }
    }

    /// Sends the following reads to the statistics of prefixes; `None` ends that.
    pub(crate) fn set_sample(&mut self, sample: Option<ReadSample<'a>>) {
        self.read_mode &= !read_mode::SAMPLED;
        if sample.is_some() {
            self.read_mode |= read_mode::SAMPLED;
        }
        self.sample = sample;
    }

    /// Counts no further reads, because the request has waited for a fill and was counted when it
    /// arrived.
    pub(crate) fn stop_counting_reads(&mut self) {
        self.read_mode |= read_mode::COUNTED;
    }

    /// As [`Data::find`], to change or delete the key. A stale entry is removed, because it is
    /// outdated from now on.
    #[inline(always)]
    pub(crate) fn find_for_update(&mut self, key: &Key<'_>) -> Option<Found> {
        let now_ms = self.now_ms;
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        if keeps_expired {
            return db.peek_live(key, now_ms);
        }
        let found = db.find(key, now_ms);
        if found.is_none() {
            db.remove_stale(key);
        }
        found
    }

    /// As [`Data::find_for_update`], for a write that may leave the value as it is. That is a use
    /// for LRU, as in Redis. It does not raise the frequency, because many clients send EXPIRE
    /// after each write.
    pub(crate) fn find_and_use(&mut self, key: &Key<'_>) -> Option<Found> {
        let found = self.find_for_update(key)?;
        if self.read_mode & read_mode::NO_TOUCH == 0 {
            let now_ms = self.now_ms;
            self.db(key).reset_idle_time(found, now_ms);
        }
        Some(found)
    }

    /// Finds a key. Counts neither a hit or miss nor an access.
    #[inline]
    pub fn find(&mut self, key: &Key<'_>) -> Option<Found> {
        let now_ms = self.now_ms;
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        if keeps_expired {
            db.peek_live(key, now_ms)
        } else {
            db.find(key, now_ms)
        }
    }

    /// Visits the parts of the session's database that exist, with the numbers of their shards. It
    /// locks them as [`Data::for_each_shard`] does.
    pub(crate) fn for_each_part(&mut self, mut visit: impl FnMut(usize, &mut Db)) {
        let db = self.db;
        for number in self.shard_map().database_shards() {
            self.with_shard(number, |shard| {
                shard.existing_db_mut(db).map(|part| visit(number, part))
            });
        }
    }

    /// Visits the shards of all databases in ascending order. Each shard that is not locked yet is
    /// locked during its visit.
    pub(crate) fn for_each_shard(&mut self, mut visit: impl FnMut(usize, &mut Shard)) {
        for number in 0..self.keyspace.shards() {
            self.with_shard(number, |shard| visit(number, shard));
        }
    }

    /// Visits one shard, which is locked during the visit unless it is already.
    pub(crate) fn with_shard<R>(
        &mut self,
        number: usize,
        visit: impl FnOnce(&mut Shard) -> R,
    ) -> R {
        match self.guard(number) {
            Some(guard) => visit(guard),
            None => {
                debug_assert!(
                    !self.keeps_locks,
                    "the spec of this command needs .all_shards()"
                );
                visit(&mut self.keyspace.lock(number))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use super::{Data, PrefetchTarget, ShardSet};
    use larder_cache_policy::eviction_policy::Policy;
    use larder_store::key::ShardMap;
    use larder_store::keyspace::Keyspace;

    #[test]
    fn a_locked_shard_is_not_locked_twice() {
        let (visited, is_visited) = channel();
        thread::spawn(move || {
            let keyspace = Keyspace::new(ShardMap::new(1), Policy::NoEviction, 0, 1, 0);
            let key = keyspace.shard_map().key(b"k");
            let target = PrefetchTarget::new(0, &key, false);
            let mut data = Data::new(&keyspace, 0, 0, true);
            data.lock_key(b"k", &target);
            data.with_shard(key.shard, |_| visited.send("the only one"))
                .expect("the test waits");
            data.unlock();
            data.lock_shards(ShardSet::of_range(0..2));
            data.with_shard(key.shard, |_| visited.send("one of several"))
                .expect("the test waits");
        });
        for expected in ["the only one", "one of several"] {
            assert_eq!(
                is_visited.recv_timeout(Duration::from_secs(30)),
                Ok(expected),
                "the shard is locked twice"
            );
        }
    }
}
