//! Model test: random operations on a shard are compared with a hash map.
//!
//! Each run depends only on its seed, which the panicking thread's name contains. `Db::validate`
//! runs every few operations, so a broken invariant is detected soon after its cause. Some seeds
//! compress every string.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::db::{Db, ExpiryUpdate, Found, NewString};
use super::entry;
use super::index::ScanPosition;
use super::key::ShardMap;
use super::keyspace::Keyspace;
use super::keyspace::guard::ShardGuard;
use super::local_slot::LocalSlot;
use crate::compression::Mode;
use crate::eviction::tests::evict_one;
use crate::eviction::victims::{EvictionSlice, Evictor};
use crate::expiry::active::ActiveExpiry;
use crate::memory::defrag::Defragmenter;
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

const DBS: u64 = 3;
const POLICIES: [Policy; 8] = [
    Policy::NoEviction,
    Policy::AllkeysLru,
    Policy::AllkeysLfu,
    Policy::AllkeysRandom,
    Policy::VolatileLru,
    Policy::VolatileLfu,
    Policy::VolatileRandom,
    Policy::VolatileTtl,
];
/// Start of the tests' time: Unix ms in 2027.
const START_MS: u64 = 1_800_000_000_000;
/// Length of the longest value that an operation writes.
const VALUE_BYTES_MAX: u64 = 20_000;

type Entries = HashMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

/// All of the seeds with `LARDER_TEST_FULL=1`, and otherwise their first half.
pub(super) fn half_or_all(seeds: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let is_full = std::env::var_os("LARDER_TEST_FULL").is_some();
    if is_full {
        seeds
    } else {
        seeds.start..seeds.start.midpoint(seeds.end)
    }
}

/// Runs `test` for each seed, in a thread named after it.
pub(super) fn each_seed(seeds: std::ops::Range<u64>, test: fn(u64)) {
    for seed in seeds {
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        let joined = thread
            .spawn(move || test(seed))
            .expect("a thread starts")
            .join();
        assert!(joined.is_ok(), "seed {seed} failed");
    }
}

/// Whether a random test compresses every string: with one seed in three, or with all if
/// `LARDER_TEST_COMPRESS` is set.
pub(super) fn is_compressed_seed(seed: u64) -> bool {
    seed % 3 == 2 || std::env::var_os("LARDER_TEST_COMPRESS").is_some()
}

/// Sometimes changes the dictionary of [`Mode::Always`], and sometimes continues a sweep.
pub(super) fn stir_compression(keyspace: &Keyspace, rng: &mut Rng) {
    match rng.below(100) {
        0 => keyspace.change_test_dictionary(),
        1..20 => {
            _ = keyspace
                .sweep_slice(&mut keyspace.lock(rng.below(keyspace.shards() as u64) as usize))
        }
        _ => {}
    }
}

/// A shard and its expected contents.
struct World {
    keyspace: Keyspace,
    model: Vec<Entries>,
    rng: Rng,
    now_ms: u64,
    /// Number of distinct keys: few cause many overwrites, many cause bucket splits.
    keys: u64,
    value_max: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::seeded(seed);
        let shard_map = ShardMap::seeded(0, seed);
        let policy = POLICIES[rng.below(8) as usize];
        Self {
            keyspace: Keyspace::new(shard_map, policy, 0, seed, START_MS),
            model: vec![Entries::new(); DBS as usize],
            keys: 20 + rng.below(3000),
            value_max: [16, 100, 1000, VALUE_BYTES_MAX][rng.below(4) as usize],
            now_ms: START_MS,
            rng,
        }
    }

    fn guard(&self) -> ShardGuard<'_> {
        self.keyspace.lock(0)
    }

    /// Most keys share one hash tag, so that one slot needs a directory. Some are longer than an
    /// entry can hold.
    fn key(&mut self) -> Vec<u8> {
        let number = self.rng.below(self.keys);
        match number % 16 {
            0 => format!(
                "{{long}}{number}{}",
                "x".repeat(200 + number as usize % 300)
            )
            .into_bytes(),
            1..=3 => format!("key:{number}").into_bytes(),
            4 => format!("{{other}}{number}").into_bytes(),
            _ => format!("{{big}}{number}").into_bytes(),
        }
    }

    fn value(&mut self) -> Vec<u8> {
        let max = if self.rng.below(50) == 0 {
            VALUE_BYTES_MAX
        } else {
            self.value_max
        };
        let length = self.rng.below(max + 1) as usize;
        let byte = self.rng.next_u64() as u8;
        (0..length).map(|at| byte.wrapping_add(at as u8)).collect()
    }

    fn expires_at_ms(&mut self) -> Option<u64> {
        match self.rng.below(8) {
            0..=3 => None,
            4..=5 => Some(self.now_ms + 3_600_000),
            6 => Some(self.now_ms + 1 + self.rng.below(20_000)),
            // Beyond the narrow forms of an expiration.
            _ => Some(self.now_ms + (1 << 42) + self.rng.below(1000)),
        }
    }

    fn forget_expired(&mut self, db: usize) {
        let now_ms = self.now_ms;
        self.model[db].retain(|_, (_, expires_at_ms)| {
            expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms > now_ms)
        });
    }

    fn step(&mut self) {
        let db = self.rng.below(DBS) as usize;
        match self.rng.below(100) {
            0..=39 => self.on_key(db, Self::set),
            40..=54 => self.on_key(db, Self::edit),
            55..=59 => self.on_key(db, Self::overwrite),
            60..=66 => self.on_key(db, Self::set_expiry),
            67..=76 => self.on_key(db, Self::remove),
            77..=86 => self.on_key(db, Self::read),
            87 => self.now_ms += self.rng.below(4000),
            88 => self.expire(db),
            89..=92 => self.evict(db),
            93..=97 => {
                Defragmenter::new(self.guard().db(db)).defrag_slice(true);
            }
            98 => self.change_policy(),
            _ => self.swap_dbs(db),
        }
    }

    /// Runs an operation on a random key.
    fn on_key(&mut self, db: usize, operation: fn(&mut Self, usize, &[u8])) {
        let name = self.key();
        operation(self, db, &name);
    }

    fn set(&mut self, db: usize, key: &[u8]) {
        let value = self.value();
        let expires_at_ms = self.expires_at_ms();
        let keep = self.rng.below(4) == 0;
        let now_ms = self.now_ms;
        self.forget_expired(db);
        let kept = self.model[db]
            .get(key)
            .and_then(|&(_, expires_at_ms)| expires_at_ms);
        let expiry = if keep {
            ExpiryUpdate::Keep
        } else {
            expires_at_ms.map_or(ExpiryUpdate::Clear, ExpiryUpdate::At)
        };
        let mut guard = self.guard();
        let shard_map = self.keyspace.shard_map();
        let held = guard.db(db);
        let found = held.find(&shard_map.key(key), now_ms);
        assert_eq!(found.is_some(), self.model[db].contains_key(key));
        let new = NewString {
            bytes: &value,
            raw: false,
        };
        held.set_string(&shard_map.key(key), found, new, expiry, now_ms)
            .expect("the arena is not full");
        drop(guard);
        self.model[db].insert(
            key.to_vec(),
            (value, if keep { kept } else { expires_at_ms }),
        );
    }

    fn edit(&mut self, db: usize, key: &[u8]) {
        let value = self.value();
        let now_ms = self.now_ms;
        let offset = (self.rng.below(2) == 0).then(|| self.rng.below(200) as usize);
        self.forget_expired(db);
        let mut guard = self.keyspace.lock(0);
        let shard_map = self.keyspace.shard_map();
        let held = guard.db(db);
        let found = held.find(&shard_map.key(key), now_ms);
        let length = held.edit_string(&shard_map.key(key), found, now_ms, |buffer| match offset {
            Some(offset) => buffer.write_at(offset, &value),
            None => buffer.append(&value),
        });
        drop(guard);
        let entry = self.model[db].entry(key.to_vec()).or_default();
        match offset {
            Some(offset) => {
                entry.0.resize(entry.0.len().max(offset + value.len()), 0);
                entry.0[offset..offset + value.len()].copy_from_slice(&value);
            }
            None => entry.0.extend_from_slice(&value),
        }
        assert_eq!(length, Ok(entry.0.len()));
    }

    fn overwrite(&mut self, db: usize, key: &[u8]) {
        let now_ms = self.now_ms;
        self.forget_expired(db);
        let mut guard = self.keyspace.lock(0);
        let key_in = self.keyspace.shard_map().key(key);
        let held = guard.db(db);
        let Some(found) = held.find(&key_in, now_ms) else {
            return;
        };
        let Some((value, _)) = self.model[db].get_mut(key) else {
            panic!("found what was never set")
        };
        for byte in value.iter_mut() {
            *byte ^= 0x55;
        }
        if !held.overwrite(&key_in, found, value, now_ms) {
            let is_compressed = held.expansion_bytes(found).is_some();
            assert!(
                is_compressed || value.len() + key.len() > 200,
                "a short string must be overwritten in place"
            );
            for byte in value.iter_mut() {
                *byte ^= 0x55;
            }
        }
    }

    fn set_expiry(&mut self, db: usize, key: &[u8]) {
        let expires_at_ms = self.expires_at_ms();
        let now_ms = self.now_ms;
        self.forget_expired(db);
        let mut guard = self.keyspace.lock(0);
        let key_in = self.keyspace.shard_map().key(key);
        let held = guard.db(db);
        let Some(found) = held.find(&key_in, now_ms) else {
            return;
        };
        held.set_expiry(&key_in, found, expires_at_ms)
            .expect("the arena is not full");
        drop(guard);
        self.model[db].get_mut(key).expect("found what was set").1 = expires_at_ms;
    }

    fn remove(&mut self, db: usize, key: &[u8]) {
        let now_ms = self.now_ms;
        self.forget_expired(db);
        let mut guard = self.keyspace.lock(0);
        let key_in = self.keyspace.shard_map().key(key);
        let held = guard.db(db);
        let found = held.find(&key_in, now_ms);
        assert_eq!(found.is_some(), self.model[db].remove(key).is_some());
        if let Some(found) = found {
            held.remove(key_in.hashed, found);
        }
    }

    fn read(&mut self, db: usize, key: &[u8]) {
        let now_ms = self.now_ms;
        self.forget_expired(db);
        let mut guard = self.keyspace.lock(0);
        let held = guard.db(db);
        let found = held.find(&self.keyspace.shard_map().key(key), now_ms);
        let read = found.map(|found| {
            held.touch(found, now_ms);
            (
                held.plain_string(found).expect("a string").to_vec(),
                held.expires_at_ms(found),
            )
        });
        assert_eq!(read.as_ref(), self.model[db].get(key));
    }

    fn expire(&mut self, db: usize) {
        self.forget_expired(db);
        let slice = 1 + self.rng.below(50) as usize;
        let mut guard = self.keyspace.lock(0);
        while ActiveExpiry::new(guard.db(db)).expire(self.now_ms, slice) == slice {
            guard.db(db).validate();
        }
        assert_eq!(guard.db(db).entries(), self.model[db].len());
    }

    fn evict(&mut self, db: usize) {
        let keyspace = &self.keyspace;
        let now_ms = self.now_ms;
        let mut guard = keyspace.lock(0);
        let policy = keyspace.policy();
        let before = guard.db(db).entries();
        let evicted = evict_one(guard.db(db), &mut self.rng);
        assert_eq!(before - guard.db(db).entries(), usize::from(evicted));
        if policy == Policy::NoEviction {
            assert!(!evicted);
        }
        let held = guard.db(db);
        if !policy.is_volatile() && policy != Policy::NoEviction {
            assert_eq!(evicted, before > 0, "there was something to evict");
        }
        self.model[db].retain(|key, (_, expires_at_ms)| {
            let found = held.peek(&keyspace.shard_map().key(key)).is_some();
            assert!(
                found
                    || evicted
                    || expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms),
                "an entry disappeared without eviction"
            );
            assert!(
                found || !policy.is_volatile() || expires_at_ms.is_some(),
                "evicted without an expiration"
            );
            found
        });
    }

    fn change_policy(&mut self) {
        self.keyspace
            .set_policy(POLICIES[self.rng.below(8) as usize]);
        let mut guard = self.keyspace.lock(0);
        for db in 0..DBS as usize {
            // Sometimes the queue rebuild continues during the next operations.
            if self.rng.below(3) > 0 {
                while Evictor::new(guard.db(db)).rebuild(&mut EvictionSlice::default()) {}
            }
        }
    }

    fn swap_dbs(&mut self, db: usize) {
        let other = self.rng.below(DBS) as usize;
        let watched: Vec<Vec<u8>> = vec![self.key(), self.key()];
        let mut guard = self.keyspace.lock(0);
        let shard_map = self.keyspace.shard_map();
        let flags: Vec<Arc<AtomicBool>> = watched.iter().map(|_| Arc::default()).collect();
        for (key, flag) in watched.iter().zip(&flags) {
            guard.db(db).observers_mut().watch(key, Arc::clone(flag));
        }
        if self.rng.below(4) == 0 {
            let had: Vec<bool> = watched
                .iter()
                .map(|key| guard.db(db).peek(&shard_map.key(key)).is_some())
                .collect();
            drop(guard.take_db(db));
            self.model[db].clear();
            for (flag, had) in flags.iter().zip(had) {
                assert_eq!(flag.load(Ordering::Relaxed), had, "a watched key vanished");
            }
        } else if other != db {
            guard.swap_dbs(db, other, self.now_ms);
            self.model.swap(db, other);
        }
        for (key, flag) in watched.iter().zip(&flags) {
            guard.db(db).observers_mut().unwatch(key, flag);
        }
    }

    fn check(&mut self) {
        let mut guard = self.keyspace.lock(0);
        for (db, model) in self.model.iter().enumerate() {
            let held = guard.db(db);
            held.validate();
            for (key, (value, expires_at_ms)) in model {
                let Some(found) = held.peek(&self.keyspace.shard_map().key(key)) else {
                    assert!(
                        expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= self.now_ms),
                        "a live entry is gone"
                    );
                    continue;
                };
                assert_eq!(held.expires_at_ms(found), *expires_at_ms);
                assert_eq!(
                    &*held.plain_string(found).expect("a readable string"),
                    &value[..]
                );
            }
            assert_eq!(scan_all(held).len(), held.entries());
        }
        drop(guard);
        let guard = self.keyspace.lock(0);
        let used: usize = guard.dbs().map(|(_, db)| db.used_bytes()).sum();
        let reusable: usize = guard.dbs().map(|(_, db)| db.reusable_bytes()).sum();
        assert_eq!(
            (self.keyspace.used_bytes(), self.keyspace.reusable_bytes()),
            (
                used as u64 + self.keyspace.compression.bytes(),
                reusable as u64
            ),
            "the published memory usage is wrong"
        );
    }
}

/// All keys of a complete scan without changes, each exactly once.
fn scan_all(db: &Db) -> HashSet<Vec<u8>> {
    let mut keys = HashSet::new();
    let mut slot = db.table.index.next_occupied(LocalSlot::FIRST);
    while let Some(number) = slot {
        let mut position = Some(ScanPosition::default());
        while let Some(from) = position {
            let mut handles = Vec::new();
            position = db.table.index.scan(number, from, 7, &mut handles);
            for handle in handles {
                assert!(
                    keys.insert(db.table.key(handle).to_vec()),
                    "returned twice without a change"
                );
            }
        }
        slot = db.table.index.next_occupied(number.next());
    }
    keys
}

#[test]
fn random_operations_match_the_model() {
    each_seed(0..24, |seed| {
        let mut world = World::new(seed);
        let check_every = 1 + world.rng.below(400);
        let compresses = is_compressed_seed(seed);
        if compresses {
            world.keyspace.set_compression(Mode::Always);
        }
        for step in 0..6_000 {
            world.step();
            if compresses {
                stir_compression(&world.keyspace, &mut world.rng);
            }
            if step % check_every == 0 {
                world.check();
            }
        }
        world.check();
        for db in 0..DBS as usize {
            drop(world.guard().take_db(db));
        }
        let empty = Keyspace::new(
            world.keyspace.shard_map().clone(),
            Policy::AllkeysLru,
            0,
            seed,
            START_MS,
        );
        assert_eq!(
            (world.keyspace.used_bytes(), world.keyspace.reusable_bytes()),
            (
                DBS * empty.used_bytes() + world.keyspace.compression.bytes(),
                0
            ),
            "an emptied database keeps only its tables"
        );
    });
}

/// Adds or removes a key of one slot.
fn mutate(
    db: &mut Db,
    shard_map: &ShardMap,
    rng: &mut Rng,
    held: &mut BTreeMap<u64, Vec<u8>>,
    grow: bool,
) {
    if grow {
        let number = rng.next_u64() >> 20;
        let key = format!("{{one}}{number}").into_bytes();
        let found = db.find(&shard_map.key(&key), START_MS);
        let new = NewString {
            bytes: b"v",
            raw: false,
        };
        db.set_string(
            &shard_map.key(&key),
            found,
            new,
            ExpiryUpdate::Clear,
            START_MS,
        )
        .expect("the arena is not full");
        held.insert(number, key);
    } else if let Some((&number, _)) = held.range(rng.next_u64() >> 20..).next() {
        let key = held.remove(&number).expect("it was just found");
        let key = shard_map.key(&key);
        let found = db.find(&key, START_MS).expect("it was set");
        db.remove(key.hashed, found);
    }
}

#[test]
fn a_scan_returns_every_key_that_exists_throughout() {
    each_seed(half_or_all(100..140), |seed| {
        let mut rng = Rng::seeded(seed);
        let shard_map = ShardMap::seeded(0, seed);
        let mut db = Db::new(shard_map.clone(), Policy::AllkeysLru, START_MS);
        let mut held = BTreeMap::new();
        for _ in 0..[10, 120, 300, 5000][rng.below(4) as usize] {
            mutate(&mut db, &shard_map, &mut rng, &mut held, true);
        }
        let slot = shard_map.key(b"{one}").hashed.slot;
        let mut always: HashSet<Vec<u8>> = held.values().cloned().collect();
        let mut seen: HashSet<Vec<u8>> = HashSet::new();
        let mut position = Some(ScanPosition::default());
        let mut steps = 0;
        let grows = rng.below(40);
        let shrinks = rng.below(60);
        let count = 1 + rng.below(20) as usize;
        // Growth must end, or the scan might not.
        while let Some(from) = position {
            let mut handles = Vec::new();
            position = db.table.index.scan(slot, from, count, &mut handles);
            // The position travels to the client and back.
            position = position.map(|position| ScanPosition::from_bits(position.to_bits()));
            seen.extend(handles.iter().map(|&handle| db.table.key(handle).to_vec()));
            for _ in 0..if steps < 400 { grows } else { 0 } {
                mutate(&mut db, &shard_map, &mut rng, &mut held, true);
            }
            for _ in 0..shrinks {
                mutate(&mut db, &shard_map, &mut rng, &mut held, false);
            }
            always.retain(|key| db.peek(&shard_map.key(key)).is_some());
            steps += 1;
            assert!(steps < 100_000, "the scan does not end");
        }
        db.validate();
        let missed = always.difference(&seen).count();
        assert_eq!(
            missed,
            0,
            "of {} keys that existed throughout",
            always.len()
        );
    });
}

/// A database with a string that is too long for a cell, and its entry.
fn db_with_object(name: &[u8]) -> (Db, Found) {
    let shard_map = ShardMap::seeded(0, 1);
    let key = shard_map.key(name);
    let mut db = Db::new(shard_map, Policy::AllkeysLru, START_MS);
    let new = NewString {
        bytes: &vec![7; 100_000],
        raw: false,
    };
    db.set_string(&key, None, new, ExpiryUpdate::Clear, START_MS)
        .expect("room");
    let found = db.find(&key, START_MS).expect("it was set");
    (db, found)
}

fn lose_object(db: &mut Db, found: Found) {
    let number = entry::object_number(db.table.arena.cell(found.handle));
    assert!(db.table.objects.remove(number).is_some());
}

#[test]
#[should_panic(expected = "the object of an entry exists")]
fn a_missing_object_does_not_read_as_an_empty_string() {
    let (mut db, found) = db_with_object(b"k");
    lose_object(&mut db, found);
    db.string(found);
}

#[test]
#[should_panic(expected = "the object of an entry exists")]
fn a_long_key_without_its_object_does_not_read_as_empty() {
    let (mut db, found) = db_with_object(&[b'k'; entry::INLINE_KEY_MAX + 1]);
    lose_object(&mut db, found);
    db.table.key(found.handle);
}

#[test]
fn the_empty_key_may_have_an_object() {
    let (db, found) = db_with_object(b"");
    assert_eq!(db.table.key(found.handle), b"");
}

#[test]
fn a_removed_value_is_dropped_after_the_lock_is_released() {
    let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, 0, 1, START_MS);
    let key = keyspace.shard_map().key(b"k");
    let mut guard = keyspace.lock(0);
    let big = vec![7; 100_000];
    let db = guard.db(0);
    db.set_string(
        &key,
        None,
        NewString {
            bytes: &big,
            raw: false,
        },
        ExpiryUpdate::Clear,
        START_MS,
    )
    .expect("room");
    let found = db.find(&key, START_MS).expect("it was set");
    assert_eq!(
        entry::kind(db.table.arena.cell(found.handle)),
        entry::EntryKind::Object
    );
    db.remove(key.hashed, found);
    assert_eq!(db.garbage.len(), 1);
    drop(guard);
    let mut guard = keyspace.lock(0);
    assert!(guard.db(0).garbage.is_empty());
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "the entry was found before the database changed")]
fn a_stale_entry_is_detected() {
    let shard_map = ShardMap::seeded(0, 1);
    let mut db = Db::new(shard_map.clone(), Policy::AllkeysLru, START_MS);
    let first = shard_map.key(b"first");
    let second = shard_map.key(b"second");
    let value = NewString {
        bytes: b"value",
        raw: false,
    };
    db.set_string(&first, None, value, ExpiryUpdate::Clear, START_MS)
        .expect("room");
    let found = db.find(&first, START_MS).expect("it was stored");
    db.touch(found, START_MS);
    assert_eq!(
        &*db.plain_string(found).expect("a string"),
        b"value",
        "an access is no change"
    );
    db.set_string(&second, None, value, ExpiryUpdate::Clear, START_MS)
        .expect("room");
    db.string(found);
}
