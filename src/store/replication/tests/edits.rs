//! Edits in the log: their length, their times, and those that do not fit a replica's copy.

use std::iter::once;

use super::large::{add_busy_group, edit, group_times, name};
use super::log::Replica;
use super::operations::RandomEdits;
use super::{START_MS, each_shard, entries, keyspace, migrating_slots, remove, set};
use crate::db::ExpiryUpdate;
use crate::keyspace::Keyspace;
use crate::replication::record::PART_BYTES;
use crate::value::edit::{EditRecord, Editable, Editor, Raise, Replay};
use crate::value::hash::Hash;
use crate::value::list::{List, ListEnd};
use crate::value::set::Set;
use crate::value::stream::{NewId, Stream};
use crate::value::zset::{AddOptions, SortedSet};
use crate::value::{Thresholds, ValueRef, hll};
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

const KINDS: [&str; 5] = ["list", "set", "sorted", "hash", "stream"];

fn primary() -> Keyspace {
    keyspace(0, Policy::NoEviction, 1)
}

/// Adds an element to the collection of a kind.
fn add(keyspace: &Keyspace, kind: &str, element: &[u8]) {
    let bounds = &Thresholds::default();
    match kind {
        "list" => edit::<List>(keyspace, kind, |list| {
            list.push(ListEnd::Right, once(element), bounds);
            true
        }),
        "set" => edit::<Set>(keyspace, kind, |set| set.add(element, bounds)),
        "sorted" => edit::<SortedSet>(keyspace, kind, |set| {
            set.add(element, 1.0, AddOptions::default(), bounds);
            true
        }),
        "hash" => edit::<Hash>(keyspace, kind, |hash| {
            hash.set(element, b"1", ExpiryUpdate::Clear, bounds, START_MS)
        }),
        _ => edit::<Box<Stream>>(keyspace, kind, |stream| {
            let id = NewId::Auto { now_ms: START_MS };
            stream.add(id, once((element, &b"1"[..])), bounds).is_ok()
        }),
    }
}

/// Sends each key that the replica has lost again, and returns their names.
fn repair(primary: &Keyspace, replica: &mut Replica) -> Vec<Vec<u8>> {
    let names = Vec::from_iter(
        replica
            .incoming
            .take_lost_keys()
            .into_iter()
            .map(|it| it.name),
    );
    for name in &names {
        let key = primary.shard_map().key(name);
        primary.lock(key.shard).log_key(&key);
    }
    replica.catch_up(primary, START_MS);
    names
}

#[test]
fn the_length_of_an_edit_does_not_depend_on_its_value() {
    let primary = primary();
    let mut replica = Replica::of(&primary);
    for kind in KINDS {
        for number in 0..1_000 {
            add(&primary, kind, format!("element:{number:04}").as_bytes());
            let bytes = replica.catch_up(&primary, START_MS);
            assert!(
                number == 0 || bytes < 64,
                "{kind} of {number}: {bytes} bytes"
            );
        }
    }
    replica.compare(&primary, START_MS);
}

#[test]
fn a_dense_counter_sends_only_its_changed_registers() {
    let primary = primary();
    let mut dense = hll::empty();
    hll::to_dense(&mut dense).expect("it is intact");
    let name = name("counter");
    set(&primary, &name, &dense, ExpiryUpdate::Clear, START_MS);
    let mut replica = Replica::of(&primary);

    let key = primary.shard_map().key(&name);
    for number in 0..500u32 {
        primary.with_slot(key.slot, |db, _| {
            let found = db.peek(&key).expect("it was set");
            db.edit_in_place(&key, found, START_MS, |string| {
                hll::add_dense(string, once(&number.to_le_bytes()[..]))
            })
        });
        assert!(replica.catch_up(&primary, START_MS) < 48);
    }
    replica.compare(&primary, START_MS);
}

/// Adds an element to a counter that becomes dense at 600 bytes.
fn count(keyspace: &Keyspace, element: u32) {
    let (index, value) = hll::register_for(&element.to_le_bytes());
    let raise = Raise {
        index,
        value,
        sparse_max: 600,
    };
    let name = name("counter");
    let key = keyspace.shard_map().key(&name);
    keyspace
        .with_slot(key.slot, |db, _| {
            db.raise_registers(&key, db.peek(&key), once(raise), START_MS)
        })
        .expect("it is intact");
}

#[test]
fn a_sparse_counter_sends_only_its_changed_registers() {
    let primary = primary();
    let mut replica = Replica::of(&primary);
    for element in 0..500 {
        count(&primary, element);
        assert!(replica.catch_up(&primary, START_MS) < 64);
        assert!(replica.incoming.take_lost_keys().is_empty());
    }
    replica.compare(&primary, START_MS);
}

#[test]
fn a_register_that_does_not_rise_at_the_replica_does_not_fit() {
    let primary = primary();
    count(&primary, 1);
    let mut replica = Replica::of(&primary);
    count(&replica.keyspace, 2);

    count(&primary, 2);
    replica.catch_up(&primary, START_MS);

    assert_eq!(repair(&primary, &mut replica), [name("counter")]);
    replica.compare(&primary, START_MS);
}

#[test]
fn an_edit_may_be_longer_than_a_record() {
    let primary = primary();
    let mut replica = Replica::of(&primary);
    for kind in KINDS {
        add(&primary, kind, &vec![b'a'; 10 * PART_BYTES]);
        replica.catch_up(&primary, START_MS);

        add(&primary, kind, b"before");
        add(&primary, kind, &vec![b'b'; 2 * PART_BYTES]);
        add(&primary, kind, b"after");
        assert!(
            replica.catch_up(&primary, START_MS) < 3 * PART_BYTES,
            "{kind}"
        );
    }
    assert!(replica.incoming.take_lost_keys().is_empty());
    replica.compare(&primary, START_MS);
}

#[test]
fn a_copy_within_a_slot_sends_only_the_names() {
    let primary = primary();
    for number in 0..1_000 {
        add(&primary, "list", format!("element:{number}").as_bytes());
    }
    let mut replica = Replica::of(&primary);

    let names = [name("list"), name("copy")];
    let [from, to] = names.each_ref().map(|name| primary.shard_map().key(name));
    primary.with_slot(from.slot, |db, _| {
        // The deletion of a missing key lists it.
        db.record_deletion(&to, START_MS);
        let copy = db.copy_for(&from, db.peek(&from).expect("a list"), &to);
        db.attach(&to, None, copy.expect("it is intact"), true, START_MS)
            .expect("room");
    });
    add(&primary, "list", b"only here");

    assert!(replica.catch_up(&primary, START_MS) < 80);
    replica.compare(&primary, START_MS);
}

#[test]
fn an_edit_that_does_not_fit_removes_the_copy_until_it_arrives_whole() {
    let faults: [fn(&Keyspace, &str); 3] = [
        |replica, kind| add(replica, kind, b"stray"),
        |replica, kind| remove(replica, &name(kind), START_MS),
        |replica, kind| set(replica, &name(kind), b"text", ExpiryUpdate::Clear, START_MS),
    ];
    for (kind, fault) in KINDS
        .into_iter()
        .flat_map(|kind| faults.map(|fault| (kind, fault)))
    {
        let primary = primary();
        add(&primary, kind, b"first");
        let mut replica = Replica::of(&primary);
        fault(&replica.keyspace, kind);

        add(&primary, kind, b"second");
        replica.catch_up(&primary, START_MS);
        assert!(
            entries(&replica.keyspace, &migrating_slots()).is_empty(),
            "{kind}"
        );

        assert_eq!(repair(&primary, &mut replica), [name(kind)]);
        replica.compare(&primary, START_MS);
        each_shard(&replica.keyspace, |db| db.validate());
    }
}

/// Otherwise the field would return without its TTL.
#[test]
fn a_field_that_the_replica_has_expired_does_not_keep_its_ttl_there() {
    let primary = primary();
    let write = |expiry| {
        edit::<Hash>(&primary, "hash", |hash| {
            hash.set(b"timed", b"1", expiry, &Thresholds::default(), START_MS);
            true
        });
    };
    add(&primary, "hash", b"lasting");
    write(ExpiryUpdate::At(START_MS + 10));
    let mut replica = Replica::of(&primary);
    edit::<Hash>(&replica.keyspace, "hash", |hash| {
        hash.expire_fields(u64::MAX, 9) == 1
    });

    write(ExpiryUpdate::Keep);
    replica.catch_up(&primary, START_MS);

    assert_eq!(repair(&primary, &mut replica), [name("hash")]);
    replica.compare(&primary, START_MS);
}

#[test]
fn the_times_of_an_edit_follow_the_clock_of_the_replica() {
    for replica_ms in [START_MS + 3_600_000, START_MS - 3_600_000] {
        let primary = primary();
        add(&primary, "hash", b"field");
        add(&primary, "stream", b"field");
        let mut replica = Replica::of(&primary);
        replica.incoming.set_clock_offset(START_MS, replica_ms);

        edit::<Hash>(&primary, "hash", |hash| {
            hash.set_expiry(b"field", Some(START_MS + 500))
        });
        edit::<Box<Stream>>(&primary, "stream", |stream| {
            add_busy_group(stream);
            true
        });
        replica.catch_up(&primary, replica_ms);

        let sent = group_times(&primary, &name("stream"));
        let shifted = Vec::from_iter(sent.iter().map(|ms| ms + replica_ms - START_MS));
        assert_eq!(group_times(&replica.keyspace, &name("stream")), shifted);

        let name = name("hash");
        let key = replica.keyspace.shard_map().key(&name);
        let expiry =
            replica
                .keyspace
                .with_slot(key.slot, |db, _| match db.collection(db.peek(&key)?)? {
                    ValueRef::Hash(hash) => hash.expires_at_ms(b"field", replica_ms)?,
                    _ => None,
                });
        assert_eq!(expiry, Some(replica_ms + 500));
    }
}

/// Repeats random edits with one damaged byte each, and returns how many of them were refused.
fn repeat_damaged<T: Editable + Clone>(
    operation: for<'a> fn(&mut RandomEdits<'a>, &mut Editor<'_, T>),
) -> usize {
    let mut rng = Rng::seeded(1);
    let mut value = T::default();
    let replay = Replay {
        thresholds: &Thresholds::default(),
        clock_offset_ms: -1,
    };

    let mut refused = 0;
    for round in 0..3_000 {
        if round % 100 == 0 {
            value = T::default();
        }
        let mut copy = value.clone();
        let mut record = EditRecord::new(T::TYPE, Vec::new(), usize::MAX);
        let mut edits = RandomEdits {
            rng: &mut rng,
            value: b"value",
            now_ms: START_MS,
        };
        Editor::run(&mut value, Some(&mut record), |value| {
            edits.edit(value, operation)
        });

        let bytes = record.finish().expect("it is short");
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] = [0, 0x81, 0xFF, rng.next_u64() as u8][rng.below(4) as usize];
        refused += usize::from(!Editor::run(&mut copy, None, |copy| {
            copy.repeat(bytes, replay)
        }));
    }
    refused
}

#[test]
fn damaged_edits_cause_no_panic() {
    let refused = [
        repeat_damaged(|edits, list| edits.list(list)),
        repeat_damaged(|edits, set| edits.set(set)),
        repeat_damaged(|edits, set| edits.sorted_set(set)),
        repeat_damaged(|edits, hash| edits.hash(hash)),
        repeat_damaged(|edits, stream| edits.stream(stream)),
    ];
    assert!(refused.iter().all(|count| *count > 300), "{refused:?}");
}
