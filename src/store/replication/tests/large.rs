//! Migration of large collections in parts, during writes, removals and flushes.

use std::cell::Cell;
use std::sync::mpsc;
use std::thread;

use super::{
    HANG, MIGRATING, START_MS, drain, entries, flush, keyspace, migrating_slots, remove, send_all,
    set,
};
use crate::db::ExpiryUpdate;
use crate::db::collections::EditOutcome;
use crate::entry::Queue;
use crate::keyspace::Keyspace;
use crate::replication::export::SlotExport;
use crate::replication::incoming::{ApplyError, IncomingSlots};
use crate::replication::log::ATOMIC_BATCH_BYTES_MAX;
use crate::replication::record::{BodyKind, EntryMeta, PART_BYTES, Record, RecordError};
use crate::replication::send_buffer::SendBuffer;
use crate::tests::half_or_all;
use crate::value::edit::{Editable, Editor, GroupEditor};
use crate::value::hash::Hash;
use crate::value::list::{List, ListEnd};
use crate::value::set::Set;
use crate::value::stream::{ConsumerGroup, Nack, NewId, Stream, StreamEntries, StreamId};
use crate::value::zset::{AddOptions, SortedSet, ZaddOutcome};
use crate::value::{Thresholds, Typed, Value, ValueRef};
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

/// Members of a large collection.
const MEMBERS: u64 = 30_000;
/// Longest record of a part with small elements.
const RECORD_BYTES: usize = 80 * 1024;

pub(super) fn name(kind: &str) -> Vec<u8> {
    format!("{}{kind}", MIGRATING[0]).into_bytes()
}

/// One large collection of each type that is sent in parts, with its key.
fn large() -> Vec<(Vec<u8>, Value)> {
    let thresholds = Thresholds::default();
    let mut list = List::new();
    let mut set = Set::new();
    let mut sorted = SortedSet::new();
    let mut hash = Hash::new();
    for number in 0..MEMBERS {
        let member = format!("member:{number}");
        list.push(
            ListEnd::Right,
            std::iter::once(member.as_bytes()),
            &thresholds,
        );
        set.add(member.as_bytes(), &thresholds);
        sorted.add(
            member.as_bytes(),
            (number / 3) as f64,
            AddOptions::default(),
            &thresholds,
        );
        let expiry = if number % 2 == 0 {
            ExpiryUpdate::At(START_MS + 1_000 + number)
        } else {
            ExpiryUpdate::Clear
        };
        hash.set(member.as_bytes(), b"value", expiry, &thresholds, START_MS);
    }
    vec![
        (name("list"), list.into_value()),
        (name("set"), set.into_value()),
        (name("sorted"), sorted.into_value()),
        (name("hash"), hash.into_value()),
        (name("stream"), stream().into_value()),
    ]
}

fn add_entry(stream: &mut Editor<'_, Box<Stream>>, ms: u64) {
    let id = NewId::Explicit(StreamId::new(ms, 1));
    let pairs = [(&b"field"[..], &b"value"[..])].into_iter();
    stream
        .add(id, pairs, &Thresholds::default())
        .expect("behind the last");
}

/// A stream with deleted entries, and a group whose two consumers have all entries pending.
fn stream() -> Box<Stream> {
    let mut stream = Box::<Stream>::default();
    let mut group = ConsumerGroup::new(StreamId::new(MEMBERS, 1), Some(MEMBERS));
    let consumers = ["one", "two"].map(|name| {
        group
            .create_consumer(name.as_bytes(), START_MS)
            .expect("new")
    });
    for ms in 1..=MEMBERS {
        Editor::run(&mut stream, None, |stream| add_entry(stream, ms));
        let nack = Nack {
            delivery_ms: START_MS + ms,
            deliveries: ms % 7,
            consumer: consumers[ms as usize % 2],
        };
        group.assign(StreamId::new(ms, 1), nack);
    }
    for ms in (1..MEMBERS).step_by(5) {
        assert!(stream.entries_mut().delete(StreamId::new(ms, 1)));
    }
    assert!(
        stream.add_group(b"readers", group)
            && stream.add_group(b"late", ConsumerGroup::new(StreamId::MIN, None))
    );
    stream
}

/// A keyspace with these collections and some small entries.
pub(crate) fn source() -> Keyspace {
    let source = keyspace(1, Policy::AllkeysLru, 1);
    for (key, value) in large() {
        let key = source.shard_map().key(&key);
        let expiry = ExpiryUpdate::At(START_MS + 90_000);
        source
            .lock(key.shard)
            .db(0)
            .set_value(&key, None, value, expiry, START_MS)
            .expect("room");
    }
    for number in 0..300 {
        set(
            &source,
            format!("{}{number}", MIGRATING[1]).as_bytes(),
            b"small",
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    source
}

fn add_member(keyspace: &Keyspace, member: &[u8]) {
    let name = name("sorted");
    let key = keyspace.shard_map().key(&name);
    let mut shard = keyspace.lock(key.shard);
    let found = shard.db(0).find(&key, START_MS);
    let added = shard
        .db(0)
        .edit_value(&key, found, START_MS, |set: &mut Editor<'_, SortedSet>| {
            set.add(member, 1.5, AddOptions::default(), &Thresholds::default());
            EditOutcome::changed(())
        });
    added.expect("a sorted set");
}

fn edit_stream(keyspace: &Keyspace, edit: impl FnOnce(&mut Editor<'_, Box<Stream>>)) {
    let name = name("stream");
    let key = keyspace.shard_map().key(&name);
    let mut shard = keyspace.lock(key.shard);
    let found = shard.db(0).find(&key, START_MS);
    let edited = shard.db(0).edit_value(
        &key,
        found,
        START_MS,
        |stream: &mut Editor<'_, Box<Stream>>| {
            edit(stream);
            EditOutcome::changed(())
        },
    );
    edited.expect("a stream");
}

/// Runs steps of the scan until `until` returns true. Returns false if the scan ends first.
fn scan_until(
    export: &mut SlotExport,
    source: &Keyspace,
    out: &mut SendBuffer,
    until: impl Fn(u64) -> bool,
) -> bool {
    for step in 0.. {
        if until(step) {
            return true;
        }
        if !export.scan_step(source, START_MS, out) {
            return false;
        }
    }
    false
}

#[test]
fn large_collections_are_sent_in_small_records() {
    let source = source();
    let target = keyspace(2, Policy::AllkeysLru, 2);
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    let mut buffer = SendBuffer::default();
    let mut records = 0;
    let mut longest = 0;
    loop {
        let more = export.scan_step(&source, START_MS, &mut buffer);
        let mut frame = Vec::new();
        while buffer.fill(&mut frame, 1) || !frame.is_empty() {
            records += 1;
            longest = longest.max(frame.len());
            let mut rest = &frame[..];
            while !rest.is_empty() {
                rest = &rest[incoming.apply(&target, rest, START_MS).expect("records")..];
            }
            frame.clear();
        }
        if !more {
            break;
        }
    }
    assert!(longest <= RECORD_BYTES, "{longest} bytes");
    assert!(records > 30, "{records} records");
    assert_eq!(incoming.entries(), 305);
    assert!(entries(&source, &migrating_slots()) == entries(&target, &migrating_slots()));
    export.end(&source);
}

/// Offers each record twice: while a command holds all shards, and again after that command.
fn deliver_between_commands(incoming: &mut IncomingSlots, target: &Keyspace, mut records: &[u8]) {
    while !records.is_empty() {
        let command = Vec::from_iter((0..target.shards()).map(|shard| target.lock(shard)));
        let mut done = incoming.apply(target, records, START_MS).expect("records");
        drop(command);

        if done == 0 {
            done = incoming.apply(target, records, START_MS).expect("records");
        }
        records = &records[done..];
    }
}

/// The thread that applies the records serves the streams of all primaries.
#[test]
fn no_record_waits_for_a_slow_command() {
    let (report, outcome) = mpsc::channel();
    thread::spawn(move || {
        let source = source();
        let target = keyspace(2, Policy::AllkeysLru, 2);
        let long = vec![b'x'; 3 * PART_BYTES];
        set(&source, &name("long"), &long, ExpiryUpdate::Clear, START_MS);
        let mut export = SlotExport::begin(&source, &migrating_slots()).expect("it is the first");
        let mut incoming = IncomingSlots::begin(&target, &migrating_slots());

        let long_member = |source: &Keyspace| add_member(source, &[b'm'; 2 * PART_BYTES]);
        let changes: [fn(&Keyspace); 4] = [
            |_| {},
            |source| add_member(source, b"new"),
            long_member,
            flush,
        ];
        for change in changes {
            change(&source);
            let mut buffer = SendBuffer::default();
            while export.scan_step(&source, START_MS, &mut buffer) {}
            while export.dirty_keys_step(&source, START_MS, &mut buffer) > 0 {}

            deliver_between_commands(&mut incoming, &target, &drain(&mut buffer));
            assert!(entries(&source, &migrating_slots()) == entries(&target, &migrating_slots()));
        }
        export.end(&source);
        report.send(incoming.take_lost_keys())
    });
    assert_eq!(outcome.recv_timeout(HANG), Ok(Vec::new()));
}

/// Hash fields are sent with absolute expirations, which the target must convert to its own clock.
#[test]
fn a_clock_difference_does_not_expire_fields() {
    const CLOCK_OFFSET_MS: u64 = 3_600_000;
    let source = source();
    let target = keyspace(2, Policy::AllkeysLru, 2);
    let few = name("few");
    let thresholds = Thresholds::default();
    let mut hash = Hash::new();
    hash.set(
        b"first",
        b"1",
        ExpiryUpdate::At(START_MS + 500),
        &thresholds,
        START_MS,
    );
    hash.set(b"last", b"2", ExpiryUpdate::Clear, &thresholds, START_MS);
    let key = source.shard_map().key(&few);
    source
        .lock(key.shard)
        .db(0)
        .set_value(&key, None, hash.into_value(), ExpiryUpdate::Clear, START_MS)
        .expect("room");
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    let mut buffer = SendBuffer::default();
    let mut frame = Vec::new();
    while export.scan_step(&source, START_MS, &mut buffer) {}
    buffer.fill(&mut frame, usize::MAX);
    let now_ms = START_MS + CLOCK_OFFSET_MS;
    incoming.set_clock_offset(START_MS, now_ms);
    let mut rest = &frame[..];
    while !rest.is_empty() {
        rest = &rest[incoming.apply(&target, rest, now_ms).expect("records")..];
    }
    for (hash, field, expires_at_ms) in [
        (name("hash"), &b"member:0"[..], Some(now_ms + 1_000)),
        (name("hash"), b"member:1", None),
        (few.clone(), b"first", Some(now_ms + 500)),
        (few, b"last", None),
    ] {
        let key = target.shard_map().key(&hash);
        let mut shard = target.lock(key.shard);
        let found = shard.db(0).peek(&key).expect("it has arrived");
        let Some(ValueRef::Hash(hash)) = shard.db(0).collection(found) else {
            panic!("it is a hash")
        };
        assert_eq!(
            hash.expires_at_ms(field, now_ms),
            Some(expires_at_ms),
            "{}",
            String::from_utf8_lossy(field)
        );
    }
    export.end(&source);
}

#[test]
fn changes_during_the_transfer_are_applied() {
    // Each change happens between two parts, and after the last part.
    let changes: [fn(&Keyspace); 7] = [
        |source| add_member(source, b"late"),
        |source| remove(source, &name("sorted"), START_MS),
        |source| {
            set(
                source,
                &name("set"),
                b"a string by now",
                ExpiryUpdate::Clear,
                START_MS,
            )
        },
        flush,
        |source| {
            flush(source);
            add_member(source, b"alone");
        },
        |source| edit_stream(source, |stream| add_entry(stream, MEMBERS + 1)),
        |source| {
            edit_stream(source, |stream| {
                let acknowledge = |_: &StreamEntries, group: &mut GroupEditor<'_, '_>| {
                    for ms in (1..MEMBERS).step_by(2) {
                        assert!(group.acknowledge(StreamId::new(ms, 1)));
                    }
                };
                stream.edit_group(b"readers", acknowledge).expect("a group");
                assert!(stream.remove_group(b"late"));
            });
        },
    ];
    for (number, change) in changes.iter().enumerate() {
        for at_step in [1, 2, 5, 9, 20, 40, 80, u64::MAX] {
            let source = source();
            let target = keyspace(0, Policy::AllkeysLru, 2);
            let mut export = SlotExport::begin(&source, &migrating_slots())
                .expect("no migration is in progress");
            let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
            let mut buffer = SendBuffer::default();
            let steps = Cell::new(0);
            let is_inside = scan_until(&mut export, &source, &mut buffer, |step| {
                steps.set(step);
                step == at_step
            });
            assert_eq!(
                is_inside,
                at_step != u64::MAX,
                "after {} steps",
                steps.get()
            );
            change(&source);
            let mut frame = Vec::new();
            buffer.fill(&mut frame, usize::MAX);
            let mut rest = &frame[..];
            while !rest.is_empty() {
                rest = &rest[incoming.apply(&target, rest, START_MS).expect("records")..];
            }
            send_all(&mut export, &mut incoming, &source, &target, START_MS);
            let slots = migrating_slots();
            assert!(
                entries(&source, &slots) == entries(&target, &slots),
                "change {number} at step {at_step} makes them differ"
            );
            export.end(&source);
        }
    }
}

#[test]
fn parts_out_of_sequence_are_rejected() {
    let target = keyspace(0, Policy::AllkeysLru, 2);
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    let bytes_of = |value: Value| value.encode();
    let mut one = Set::new();
    one.add(b"one", &Thresholds::default());
    let mut field = Hash::new();
    field.set(b"one", b"1", ExpiryUpdate::Clear, &Thresholds::default(), 0);
    let set = bytes_of(one.into_value());
    let hash = bytes_of(field.into_value());
    let meta = |is_first, is_last| EntryMeta {
        body: BodyKind::PartOf { is_first, is_last },
        raw: false,
        expires_at_ms: None,
        queue: Queue::None,
        frequency: 0,
        accessed_ms: 0,
    };
    let part = |key: &str, value: &[u8], is_first: bool, is_last: bool| {
        let mut record = Vec::new();
        Record::Entry {
            meta: meta(is_first, is_last),
            attributes: Default::default(),
            key: &name(key),
            value,
        }
        .encode_into(&mut record);
        record
    };
    let mut send = |record: &[u8]| incoming.apply(&target, record, START_MS).map(drop);
    let out_of_sequence = Err(ApplyError::OutOfSequence);
    let unknown = Err(ApplyError::Malformed(RecordError::Unknown));
    assert_eq!(
        send(&part("a", &set, false, true)),
        out_of_sequence,
        "without a first part"
    );
    assert_eq!(send(&part("a", &set, true, false)), Ok(()));
    assert_eq!(
        send(&part("b", &set, false, true)),
        out_of_sequence,
        "of another key"
    );
    assert_eq!(
        send(&part("a", &set, false, true)),
        out_of_sequence,
        "the first part was dropped"
    );
    assert_eq!(send(&part("a", &set, true, false)), Ok(()));
    assert_eq!(
        send(&part("a", &hash, false, false)),
        unknown,
        "of another type"
    );
    assert_eq!(send(&part("a", b"\xFFgarbage", true, true)), unknown);
    assert_eq!(send(&part("a", &set, true, true)), Ok(()));
    let mut foreign = Vec::new();
    Record::Entry {
        meta: meta(true, true),
        attributes: Default::default(),
        key: b"elsewhere",
        value: &set,
    }
    .encode_into(&mut foreign);
    assert!(matches!(send(&foreign), Err(ApplyError::UnexpectedSlot(_))));
    assert_eq!(entries(&target, &migrating_slots()).len(), 1);
}

/// Writes a list at both ends and in the middle, and a stream as producers and consumers do.
pub(crate) fn write_queues(source: &Keyspace, rng: &mut Rng, count: u64) {
    let thresholds = Thresholds::default();
    for _ in 0..count {
        let text = format!("late:{}", rng.below(MEMBERS)).into_bytes();
        let end = if rng.below(2) == 0 {
            ListEnd::Left
        } else {
            ListEnd::Right
        };
        let index = rng.below(MEMBERS) as i64;
        let choice = rng.below(20);
        edit(source, "list", |list: &mut Editor<'_, List>| match choice {
            0 => list.set(index, &text, &thresholds),
            1..10 => list.take(end, &thresholds, |_| ()),
            _ => {
                list.push(end, std::iter::once(&text[..]), &thresholds);
                true
            }
        });
        edit(source, "stream", |stream: &mut Editor<'_, Box<Stream>>| {
            let last_id = stream.entries().meta().last_id;
            let first_id = stream.entries().meta().first_id;
            if choice < 10 {
                add_entry(stream, last_id.ms + 1);
            } else {
                stream.delete(first_id);
            }
            let read = |log: &StreamEntries, group: &mut GroupEditor<'_, '_>| {
                let consumer = group.find_consumer(b"one").expect("the consumer exists");
                group.record_read(log, last_id);
                group.assign(
                    last_id,
                    Nack {
                        delivery_ms: START_MS,
                        deliveries: 1,
                        consumer,
                    },
                );
                group.acknowledge(StreamId::new(index as u64, 1));
            };
            stream.edit_group(b"readers", read).expect("a group");
            true
        });
    }
}

/// Changes random elements of the set, the hash and the sorted set.
pub(crate) fn change_elements(source: &Keyspace, rng: &mut Rng, count: u64) {
    let thresholds = Thresholds::default();
    for _ in 0..count {
        let number = rng.below(MEMBERS * 2);
        let score = rng.below(MEMBERS) as f64;
        let member = format!("member:{number}").into_bytes();
        let is_removed = rng.below(3) == 0;
        edit(source, "set", |set: &mut Editor<'_, Set>| {
            if is_removed {
                set.remove(&member)
            } else {
                set.add(&member, &thresholds)
            }
        });
        edit(source, "sorted", |set: &mut Editor<'_, SortedSet>| {
            if is_removed {
                set.remove(&member)
            } else {
                set.add(&member, score, AddOptions::default(), &thresholds)
                    != ZaddOutcome::Unchanged(score)
            }
        });
        edit(source, "hash", |hash: &mut Editor<'_, Hash>| {
            if is_removed {
                return hash.remove(&member, START_MS).is_some();
            }
            let expiry = if number.is_multiple_of(3) {
                ExpiryUpdate::At(START_MS + 70_000 + number)
            } else {
                ExpiryUpdate::Keep
            };
            hash.set(
                &member,
                score.to_string().as_bytes(),
                expiry,
                &thresholds,
                START_MS,
            );
            true
        });
    }
}

pub(super) fn edit<T: Editable>(
    source: &Keyspace,
    kind: &str,
    edit: impl FnOnce(&mut Editor<'_, T>) -> bool,
) {
    let name = name(kind);
    let key = source.shard_map().key(&name);
    let mut shard = source.lock(key.shard);
    let found = shard.db(0).find(&key, START_MS);
    let edited = shard.db(0).edit_value(&key, found, START_MS, |value| {
        EditOutcome::changed_if(edit(value), ())
    });
    edited.expect("a value of this type");
}

/// Drops all that is left to send, and returns its length.
fn discard_all(export: &mut SlotExport, source: &Keyspace) -> usize {
    let mut buffer = SendBuffer::default();
    let mut records = Vec::new();
    let mut bytes = 0;
    while export.scan_step(source, START_MS, &mut buffer)
        | (export.dirty_keys_step(source, START_MS, &mut buffer) > 0)
        || !buffer.is_empty()
    {
        buffer.fill(&mut records, usize::MAX);
        bytes += records.len();
        records.clear();
    }
    bytes
}

#[test]
fn a_busy_queue_among_many_large_collections_is_sent_again_only_once() {
    const LISTS: usize = 300;
    let source = keyspace(0, Policy::AllkeysLru, 1);
    let element = [b'x'; 4_000];
    let push = |list: &mut Editor<'_, List>, count| {
        list.push(
            ListEnd::Right,
            std::iter::repeat_n(&element[..], count),
            &Thresholds::default(),
        );
    };
    for number in 0..LISTS {
        let mut list = List::new();
        Editor::run(&mut list, None, |list| push(list, 70));
        let name = name(&number.to_string());
        let key = source.shard_map().key(&name);
        source
            .lock(0)
            .db(0)
            .set_value(&key, None, list.into_value(), ExpiryUpdate::Clear, START_MS)
            .expect("room");
    }
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    let mut rounds = Vec::new();
    for _ in 0..3 {
        rounds.push(discard_all(&mut export, &source));
        for number in 0..LISTS {
            edit(
                &source,
                &number.to_string(),
                |list: &mut Editor<'_, List>| {
                    push(list, 1);
                    true
                },
            );
        }
    }
    assert!(rounds[2] < LISTS * 3 * element.len(), "{rounds:?} bytes");
}

#[test]
fn long_strings_that_are_left_to_the_log_fit_into_an_atomic_batch() {
    let source = keyspace(0, Policy::AllkeysLru, 1);
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    export.defer_long_strings(usize::MAX);
    let value = vec![b'v'; ATOMIC_BATCH_BYTES_MAX / 32];
    for number in 0..36 {
        set(
            &source,
            &name(&number.to_string()),
            &value,
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    discard_all(&mut export, &source);
    let first = export
        .hand_to_log(&source, 0, START_MS, &mut SendBuffer::default())
        .expect("all is sent");
    while source.lock(0).seal().is_some() {}
    let changesets = source
        .lock(0)
        .changesets_from(first)
        .expect("the log was not dropped");
    let bytes: usize = changesets.iter().map(|changeset| changeset.bytes()).sum();
    assert!(
        (value.len()..ATOMIC_BATCH_BYTES_MAX).contains(&bytes),
        "{bytes} bytes"
    );
}

/// Permanent writes to a leaderboard or a queue must not restart its transfer.
#[test]
fn permanent_writes_do_not_restart_the_transfer() {
    for seed in half_or_all(0..8) {
        let mut rng = Rng::seeded(seed);
        let source = source();
        let target = keyspace(0, Policy::AllkeysLru, 2);
        let mut export =
            SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
        let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
        let mut buffer = SendBuffer::default();
        let mut sent = 0;
        let mut steps = 0;
        let mut is_walking = true;
        while is_walking {
            is_walking = export.scan_step(&source, START_MS, &mut buffer);
            let mut frame = Vec::new();
            buffer.fill(&mut frame, usize::MAX);
            sent += frame.len();
            let mut rest = &frame[..];
            while !rest.is_empty() {
                rest = &rest[incoming.apply(&target, rest, START_MS).expect("records")..];
            }
            change_elements(&source, &mut rng, 40);
            write_queues(&source, &mut rng, 40);
            steps += 1;
            assert!(steps < 1_000, "the scan does not end");
        }
        assert_eq!(export.take_restarted_bytes(), 0, "seed {seed}");
        assert!(sent < 5_000_000, "{sent} bytes");
        // These changes exceed what tracking holds, so the collection is sent again.
        if seed % 2 == 1 {
            change_elements(&source, &mut rng, 40_000);
            write_queues(&source, &mut rng, 40_000);
        }
        send_all(&mut export, &mut incoming, &source, &target, START_MS);
        let slots = migrating_slots();
        assert!(
            entries(&source, &slots) == entries(&target, &slots),
            "seed {seed}: they differ"
        );
        export.end(&source);
    }
}

#[test]
fn an_edit_that_reports_no_change_does_not_shorten_the_copy_of_a_list() {
    type ListChange<'a> = dyn Fn(&mut Editor<'_, List>) -> bool + 'a;
    const ELEMENTS: usize = 800;
    const ELEMENT: &[u8] = &[b'e'; 4_000];
    let thresholds = Thresholds::default();
    let remove_absent = |list: &mut Editor<'_, List>| {
        list.remove(b"absent", ListEnd::Left, usize::MAX, &thresholds) > 0
    };
    let rewrite_all = |list: &mut Editor<'_, List>| {
        for index in 0..ELEMENTS {
            list.set(index as i64, ELEMENT, &thresholds);
        }
        false
    };
    let idle_edits: [&ListChange<'_>; 2] = [&remove_absent, &rewrite_all];
    for (idle_edit, steps) in idle_edits
        .into_iter()
        .flat_map(|edit| [10, 30, 50, 70].map(|steps| (edit, steps)))
    {
        let source = keyspace(0, Policy::AllkeysLru, 1);
        let target = keyspace(0, Policy::AllkeysLru, 2);
        // While the scan sends one list, it also sends the changes of the other.
        let kinds = ["first", "second"];
        for kind in kinds {
            edit(&source, kind, |list: &mut Editor<'_, List>| {
                list.push(
                    ListEnd::Right,
                    std::iter::repeat_n(ELEMENT, ELEMENTS),
                    &thresholds,
                );
                true
            });
        }
        let slots = migrating_slots();
        let mut export = SlotExport::begin(&source, &slots).expect("no migration is in progress");
        let mut incoming = IncomingSlots::begin(&target, &slots);
        let mut buffer = SendBuffer::default();
        scan_until(&mut export, &source, &mut buffer, |step| step == steps);
        let mut frame = Vec::new();
        buffer.fill(&mut frame, usize::MAX);
        super::deliver(&mut incoming, &target, &frame, START_MS).expect("the records are valid");
        for kind in kinds {
            edit(&source, kind, idle_edit);
        }
        send_all(&mut export, &mut incoming, &source, &target, START_MS);
        assert!(
            entries(&target, &slots) == entries(&source, &slots),
            "the copy differs after {steps} steps"
        );
        export.end(&source);
    }
}

/// If the target lost a collection, changed elements must not create an incomplete one.
#[test]
fn a_collection_that_the_target_lost_is_reported() {
    let source = source();
    let target = keyspace(0, Policy::AllkeysLru, 2);
    let slots = migrating_slots();
    let mut rng = Rng::seeded(1);
    let mut export = SlotExport::begin(&source, &slots).expect("no migration is in progress");
    let mut incoming = IncomingSlots::begin(&target, &slots);
    send_all(&mut export, &mut incoming, &source, &target, START_MS);
    remove(&target, &name("set"), START_MS);
    change_elements(&source, &mut rng, 10);
    send_all(&mut export, &mut incoming, &source, &target, START_MS);
    assert_eq!(
        incoming
            .take_lost_keys()
            .first()
            .map(|key| key.name.clone()),
        Some(name("set"))
    );
    assert!(
        !entries(&target, &slots).contains_key(&name("set")),
        "changes alone create no collection"
    );
    export.end(&source);
}

/// All times of a stream's consumer groups.
pub(super) fn group_times(keyspace: &Keyspace, name: &[u8]) -> Vec<u64> {
    let key = keyspace.shard_map().key(name);
    let mut shard = keyspace.lock(key.shard);
    let db = shard.db(0);
    let Some(ValueRef::Stream(stream)) = db.collection(db.peek(&key).expect("it exists")) else {
        panic!("no stream")
    };
    let mut times = Vec::new();
    for (_, group) in stream.groups() {
        times.extend(
            group
                .pending_from(StreamId::MIN)
                .map(|(_, nack)| nack.delivery_ms),
        );
        times.extend(group.consumers().map(|consumer| consumer.seen_ms));
        times.extend(group.consumers().filter_map(|consumer| consumer.active_ms));
    }
    times
}

/// Adds a group with one pending entry, an active consumer, and one that has never been active.
pub(super) fn add_busy_group(stream: &mut Editor<'_, Box<Stream>>) {
    assert!(stream.add_group(b"workers", StreamId::new(2, 1), None));
    stream.edit_group(b"workers", |_, group| {
        group.create_consumer(b"idle", START_MS - 3).expect("new");
        let consumer = group.create_consumer(b"busy", START_MS - 2).expect("new");
        group.set_active(consumer, START_MS - 1);
        let nack = Nack {
            delivery_ms: START_MS,
            deliveries: 1,
            consumer,
        };
        group.assign(StreamId::new(2, 1), nack);
    });
}

#[test]
fn the_times_of_consumer_groups_are_converted_to_the_clock_of_the_target() {
    for target_ms in [START_MS + 3_600_000, START_MS - 3_600_000] {
        let source = source();
        let target = keyspace(2, Policy::AllkeysLru, 2);
        let mut small = Box::<Stream>::default();
        Editor::run(&mut small, None, |small| {
            add_entry(small, 2);
            add_busy_group(small);
        });
        let small_name = name("small");
        let key = source.shard_map().key(&small_name);
        let value = small.into_value();
        source
            .lock(key.shard)
            .db(0)
            .set_value(&key, None, value, ExpiryUpdate::Clear, START_MS)
            .expect("room");
        let mut export =
            SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
        let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
        incoming.set_clock_offset(START_MS, target_ms);
        let mut send_and_compare = || {
            send_all(
                &mut export,
                &mut incoming,
                &source,
                &target,
                START_MS.min(target_ms),
            );
            for name in [name("small"), name("stream")] {
                let sent = group_times(&source, &name);
                let expected: Vec<u64> = sent.iter().map(|ms| ms + target_ms - START_MS).collect();
                assert!(!sent.is_empty() && group_times(&target, &name) == expected);
            }
            incoming.entries()
        };
        let entries = send_and_compare();
        edit_stream(&source, add_busy_group);
        assert_eq!(send_and_compare(), entries, "the change is sent as a delta");
    }
}

#[test]
fn a_collection_without_room_for_its_records_leaves_the_log_to_a_copy() {
    let source = keyspace(0, Policy::NoEviction, 1);
    source.set_limit_bytes(64 << 20);
    let slot = source.shard_map().key(&name("list")).hashed.slot;
    let first = source.lock(0).log_slots(&[slot]);
    let push = |count: usize| {
        let key = name("list");
        let key = source.shard_map().key(&key);
        let edit = |list: &mut Editor<'_, List>| {
            for _ in 0..count {
                list.push(
                    ListEnd::Right,
                    [&[b'x'; 1_000][..]].into_iter(),
                    &Thresholds::default(),
                );
            }
            EditOutcome::changed(())
        };
        let mut shard = source.lock(0);
        let db = shard.db(0);
        db.edit_value(&key, db.peek(&key), START_MS, edit)
            .expect("room");
        drop(shard);
        source.lock(0).seal()
    };

    // The ceiling is 84 MB. A list stays in the log as long as its edits fit below it.
    for _ in 0..3 {
        assert!(push(10_000).is_some());
    }
    assert_eq!(push(30_000), None);

    assert!(push(1).is_some_and(|changeset| changeset.bytes() < 20_000));
    source
        .lock(0)
        .log_key(&source.shard_map().key(&name("list")));
    assert_eq!(source.lock(0).seal(), None);
    assert_eq!(source.lock(0).changesets_from(first), None);
}
