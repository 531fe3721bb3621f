//! Tests of the walk: each slot is saved as it was at its first step, whatever is written between
//! the steps.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use crate::db::collections::EditOutcome;
use crate::db::{Db, ExpiryUpdate, NewString};
use crate::entry_table::ValueBuffer;
use crate::key::ShardMap;
use crate::keyspace::Keyspace;
use crate::snapshot::changed_keys::{ChangedKey, ChangedKeys, ChangesLost, KeyUpdate};
use crate::snapshot::records::RecordBuffer;
use crate::snapshot::walk::{SnapshotWalk, WalkInterrupted, WalkStep};
use crate::value::Thresholds;
use crate::value::digest::of_value;
use crate::value::edit::Editor;
use crate::value::rdb::{self, Dialect, RdbReader, kind, opcode};
use crate::value::set::Set;
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

/// Keys of the slot under test in each of two databases. They need several steps.
const KEYS: u64 = 6_000;
/// The first keys are sets that need several steps each.
const LARGE_SETS: u64 = 3;
const NOW_MS: u64 = 0;

/// Digests of the values by database and key.
type Contents = BTreeMap<(usize, Vec<u8>), u64>;

fn name(number: u64) -> Vec<u8> {
    format!("{{tag}}{number}").into_bytes()
}

fn set_string(db: &mut Db, name: &[u8], bytes: &[u8]) {
    let key = db.table.shard_map.key(name);
    db.set_string(
        &key,
        db.peek(&key),
        NewString { bytes, raw: false },
        ExpiryUpdate::Clear,
        0,
    )
    .expect("room");
}

fn add_members(db: &mut Db, name: &[u8], members: std::ops::Range<u64>) {
    let key = db.table.shard_map.key(name);
    let add = |set: &mut Editor<'_, Set>| {
        for member in members {
            set.add(
                format!("member:{member}").as_bytes(),
                &Thresholds::default(),
            );
        }
        EditOutcome::changed(())
    };
    // The key may hold a string by now.
    let _ = db.edit_value(&key, db.peek(&key), 0, add);
}

fn filled() -> Keyspace {
    let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, 0, 1, 0);
    for db in [0, 3] {
        let mut shard = keyspace.lock(0);
        for number in 0..LARGE_SETS {
            add_members(shard.db(db), &name(number), 0..20_000);
        }
        for number in LARGE_SETS..KEYS {
            set_string(shard.db(db), &name(number), &name(number));
        }
    }
    keyspace
}

fn contents(keyspace: &Keyspace) -> Contents {
    let shard = keyspace.lock(0);
    let keys = shard
        .dbs()
        .flat_map(|(number, db)| (0..2 * KEYS).map(move |key| (number, db, name(key))));
    let digest = |(number, db, name): (usize, &Db, Vec<u8>)| {
        let found = db.peek(&db.table.shard_map.key(&name))?;
        Some((
            (number, name),
            of_value(db.plain_value(found, &mut ValueBuffer::default())?, 1, 0),
        ))
    };
    keys.filter_map(digest).collect()
}

/// Changes a random key in one of the ways that the store has.
fn write(keyspace: &Keyspace, rng: &mut Rng) {
    let mut shard = keyspace.lock(0);
    let db = shard.db([0, 3][rng.below(2) as usize]);
    let name = name(if rng.below(2_000) == 0 {
        rng.below(LARGE_SETS)
    } else {
        LARGE_SETS + rng.below(2 * KEYS - LARGE_SETS)
    });
    let key = db.table.shard_map.key(&name);
    match (rng.below(7), db.peek(&key)) {
        (0 | 1, Some(found)) => db.remove(key.hashed, found),
        (2, Some(found)) => _ = db.overwrite(&key, found, &vec![b'x'; name.len()], 0),
        (3, Some(found)) => _ = db.write_range(&key, found, 0, b"y", 0),
        (4, _) => add_members(db, &name, 20_000..20_000 + rng.below(9)),
        _ => set_string(db, &name, &rng.next_u64().to_le_bytes()),
    }
}

/// Decodes records of strings and sets. Panics if a key appears twice.
fn decode(records: &mut RecordBuffer) -> Contents {
    let mut bytes = Vec::new();
    let mut found = Contents::new();
    let mut db = 0;
    records
        .drain(|chunk| std::io::Write::write_all(&mut bytes, chunk))
        .expect("no error");
    let mut reader = RdbReader::new(&bytes);
    while let Ok(first) = reader.byte() {
        match first {
            opcode::SELECT_DB => db = reader.length().expect("a database"),
            opcode::FREQUENCY => _ = reader.byte(),
            kind => {
                let name = reader.string().expect("a key").into_owned();
                let body = reader.rest();
                let strings = if kind == kind::SET {
                    reader.number().expect("a length")
                } else {
                    1
                };
                for _ in 0..strings {
                    reader.skip_string().expect("a string");
                }
                let value = rdb::decode_body(
                    kind,
                    RdbReader::new(&body[..body.len() - reader.rest().len()]),
                    &Thresholds::default(),
                    None,
                    &mut |_| {},
                );
                assert_eq!(
                    found.insert((db, name), of_value(value.expect("a value").as_ref(), 1, 0)),
                    None
                );
            }
        }
    }
    found
}

/// Steps until the slot of the keys is open.
fn open<'a>(keyspace: &'a Keyspace, records: &mut RecordBuffer) -> SnapshotWalk<'a> {
    let mut walk = SnapshotWalk::new(keyspace, Dialect::Redis);
    while walk.step(NOW_MS, |_| true, records) == Ok(WalkStep::AfterSlot) {}
    walk
}

#[test]
fn a_slot_is_saved_as_it_was_at_its_first_step() {
    for seed in 0..6 {
        let keyspace = filled();
        let mut rng = Rng::seeded(seed);
        let mut records = RecordBuffer::default();
        let expected = contents(&keyspace);
        let mut walk = open(&keyspace, &mut records);
        while keyspace.open_slot().is_some() {
            for _ in 0..rng.below(10 << seed) {
                write(&keyspace, &mut rng);
            }
            walk.step(NOW_MS, |_| true, &mut records)
                .expect("no interruption");
        }
        assert!(decode(&mut records) == expected, "seed {seed}");
        assert!(contents(&keyspace) != expected);
        assert!(
            keyspace
                .lock(0)
                .dbs()
                .all(|(_, db)| db.observers.get().is_none()),
            "writes cost no more than before"
        );
    }
}

#[test]
fn a_large_collection_is_saved_next_if_a_writer_waits_for_it() {
    let keyspace = filled();
    let mut records = RecordBuffer::default();
    let mut walk = open(&keyspace, &mut records);
    let names = Vec::from_iter((0..=LARGE_SETS).map(name));
    let delays = |number: u64| {
        keyspace
            .lock(0)
            .db(0)
            .delays_write(&keyspace.shard_map().key(&names[number as usize]))
    };
    assert!(!delays(LARGE_SETS), "a string is copied at once");
    assert!((0..LARGE_SETS).any(delays));
    while (0..LARGE_SETS).any(delays) {
        let before = records.bytes();
        walk.step(NOW_MS, |_| true, &mut records)
            .expect("no interruption");
        assert!(records.bytes() - before < 100_000);
    }
    assert!(
        records.keys < KEYS / 2,
        "the writers have not waited for the whole slot"
    );
}

#[test]
fn a_flush_at_any_step_costs_only_keys_of_its_database() {
    let mut flushes_in_a_record = 0;
    for (steps, flushed) in [(0, 0), (0, 3), (1, 0), (40, 0)] {
        let keyspace = filled();
        let expected = contents(&keyspace);
        let mut records = RecordBuffer::default();
        let mut walk = open(&keyspace, &mut records);
        for _ in 0..steps {
            // A waiting writer makes the walk begin the record of its key.
            let key = keyspace.shard_map().key(b"{tag}0");
            keyspace.lock(0).db(0).delays_write(&key);
            walk.step(NOW_MS, |_| true, &mut records)
                .expect("no interruption");
        }
        flushes_in_a_record += usize::from(keyspace.lock(0).db(flushed).delays_flush());
        drop(keyspace.lock(0).take_db(flushed));
        set_string(keyspace.lock(0).db(flushed), &name(0), b"new");
        while walk
            .step(NOW_MS, |_| true, &mut records)
            .expect("no interruption")
            != WalkStep::Done
        {}

        let saved = decode(&mut records);
        assert!(
            saved
                .iter()
                .all(|(key, digest)| expected.get(key) == Some(digest))
        );
        assert!(
            expected
                .keys()
                .all(|key| key.0 == flushed || saved.contains_key(key))
        );
    }
    assert!(flushes_in_a_record > 0);
}

#[test]
fn a_swap_interrupts_an_open_slot() {
    let keyspace = filled();
    let mut records = RecordBuffer::default();
    let mut walk = open(&keyspace, &mut records);
    keyspace.lock(0).swap_dbs(0, 1, NOW_MS);
    assert_eq!(
        walk.step(NOW_MS, |_| true, &mut records),
        Err(WalkInterrupted)
    );
    drop(walk);
    assert!(
        keyspace.open_slot().is_none()
            && keyspace
                .lock(0)
                .dbs()
                .all(|(_, db)| db.observers.get().is_none())
    );
}

/// A keyspace of a cluster node, and the shard of its database 3.
fn with_databases() -> (Keyspace, usize) {
    let keyspace = Keyspace::new(
        ShardMap::seeded(0, 1).with_databases(Default::default()),
        Policy::NoEviction,
        0,
        1,
        0,
    );
    let shard = keyspace.map_of(3).database_shards().start;
    (keyspace, shard)
}

#[test]
fn a_busy_database_is_saved_at_one_moment_in_bounded_memory() {
    let (keyspace, shard) = with_databases();
    let job = |number: u64| format!("job:{number}").into_bytes();
    for number in 0..KEYS {
        set_string(keyspace.lock(shard).db(3), &job(number), b"");
    }
    let mut records = RecordBuffer::default();
    let mut walk = open(&keyspace, &mut records);
    let mut guard = keyspace.lock(shard);
    let db = guard.db(3);
    for number in 0..3 * KEYS {
        set_string(db, &job(number + KEYS), b"");
        let name = job(number);
        let key = db.table.shard_map.key(&name);
        db.remove(key.hashed, db.peek(&key).expect("a job"));
    }
    assert!(
        db.observers
            .open_slot_mut()
            .expect("an open slot")
            .handled
            .len() as u64
            <= KEYS
    );
    drop(guard);
    while walk
        .step(NOW_MS, |_| true, &mut records)
        .expect("no interruption")
        != WalkStep::Done
    {}
    let expected: BTreeSet<_> = (0..KEYS).map(|number| (3, job(number))).collect();
    assert!(decode(&mut records).into_keys().eq(expected));
}

/// Begins the record of changes, and takes the replica's snapshot.
fn follow(keyspace: &Keyspace, databases: usize) -> ChangedKeys<'_> {
    let changed = ChangedKeys::begin(keyspace, databases, 1_000);
    let mut walk = SnapshotWalk::for_replica(keyspace, Dialect::Redis);
    while walk.step(NOW_MS, |_| true, &mut RecordBuffer::default()) != Ok(WalkStep::Done) {}
    changed
}

#[test]
fn a_changed_key_of_a_cluster_node_has_its_database() {
    let (keyspace, shard) = with_databases();
    let changed = follow(&keyspace, 16);
    set_string(keyspace.lock(shard).db(3), b"key", b"value");
    let keys = changed
        .take(shard)
        .and_then(|mut keys| keys.read(Dialect::Redis, 0))
        .expect("no loss");
    assert_eq!(Vec::from_iter(keys.iter().map(|key| key.db)), [3]);
}

#[test]
fn a_changed_key_is_reported_once_and_within_the_bound() {
    let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, 0, 1, 0);
    let changed = follow(&keyspace, 2);
    for value in &[b"old", b"new"] {
        set_string(keyspace.lock(0).db(1), b"key", *value);
    }
    let read = || changed.take(0)?.read(Dialect::Redis, 0);
    assert_matches!(
        &read().expect("no loss")[..],
        [ChangedKey { db: 1, update: KeyUpdate::Restore(value), .. }] if value == b"\x00\x03new"
    );
    assert!(read().expect("no loss").is_empty());
    for number in 0..100 {
        set_string(keyspace.lock(0).db(0), &name(number), b"");
    }
    assert_matches!(read(), Err(ChangesLost));
}
