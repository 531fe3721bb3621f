//! Migration between two keyspaces; the tests of single cases, and helpers that the tests of
//! replication share.

mod compressed;
mod edits;
pub(crate) mod large;
mod log;
mod operations;
mod random;
pub(crate) mod writes;

use std::collections::HashMap;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use crate::compression::Mode;
use crate::db::{Db, ExpiryUpdate, NewString};
use crate::entry::{self, Metadata};
use crate::entry_table::ValueBuffer;
use crate::eviction::tests::evict_one;
use crate::expiry::active::ActiveExpiry;
use crate::index::ScanPosition;
use crate::key::ShardMap;
use crate::keyspace::Keyspace;
use crate::replication::export::SlotExport;
use crate::replication::incoming::{ApplyError, IncomingSlots};
use crate::replication::journal::Checkpoint;
use crate::replication::record::{BodyKind, Record, RecordError};
use crate::replication::send_buffer::SLICE_BYTES;
use crate::replication::send_buffer::SendBuffer;
use crate::replication::slots::PURGED_PER_STEP;
use crate::value::listpack::Element;
use crate::value::{ValueRef, rdb};
use larder_base::rng::Rng;
use larder_base::slot::{Slot, slot_of};
use larder_cache_policy::eviction_policy::Policy;

pub(crate) const START_MS: u64 = 1_800_000_000_000;
/// A call that takes longer has hung.
const HANG: Duration = Duration::from_secs(30);
/// Hash tags of migrating keys.
pub(crate) const MIGRATING: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];
/// Hash tag of the target's own keys.
const OWN: &str = "{own}";

pub(crate) fn migrating_slots() -> Vec<Slot> {
    MIGRATING
        .iter()
        .map(|tag| slot_of(tag.as_bytes()))
        .collect()
}

pub(crate) fn keyspace(shard_bits: u32, policy: Policy, seed: u64) -> Keyspace {
    Keyspace::new(
        ShardMap::seeded(shard_bits, seed),
        policy,
        0,
        seed,
        START_MS,
    )
}

pub(crate) fn set(
    keyspace: &Keyspace,
    key: &[u8],
    value: &[u8],
    expiry: ExpiryUpdate,
    now_ms: u64,
) {
    let key = keyspace.shard_map().key(key);
    let mut shard = keyspace.lock(key.shard);
    let db = shard.db(0);
    let found = db.find(&key, now_ms);
    let new = NewString {
        bytes: value,
        raw: false,
    };
    db.set_string(&key, found, new, expiry, now_ms)
        .expect("the arena is not full");
}

fn remove(keyspace: &Keyspace, key: &[u8], now_ms: u64) {
    let key = keyspace.shard_map().key(key);
    let mut shard = keyspace.lock(key.shard);
    if let Some(found) = shard.db(0).find(&key, now_ms) {
        shard.db(0).remove(key.hashed, found);
    }
}

pub(crate) type Entries = HashMap<Vec<u8>, (Vec<u8>, Option<u64>, bool)>;

/// The contents of slots, including hidden and expired entries. A value includes its attributes,
/// and an expiration its stale window.
pub(crate) fn entries(keyspace: &Keyspace, slots: &[Slot]) -> Entries {
    let mut entries = Entries::new();
    for &slot in slots {
        let mut shard = keyspace.lock(keyspace.shard_map().shard_of(slot));
        let db = shard.db(0);
        for handle in db
            .table
            .index
            .handles(keyspace.shard_map().slot_in_shard(slot))
        {
            let found = db.found(handle);
            let Metadata {
                expires_at_ms,
                raw,
                attributes,
            } = db.metadata(found);
            let kept_until_ms =
                expires_at_ms.map(|ms| ms + u64::from(attributes.stale_seconds()) * 1000);
            let value = (
                [
                    &content(
                        db.plain_value(found, &mut ValueBuffer::default())
                            .expect("it is intact"),
                    ),
                    attributes.as_bytes(),
                ]
                .concat(),
                kept_until_ms,
                // Each node's own sweep clears the flag of a hash.
                raw && db.string(found).is_some(),
            );
            entries.insert(db.table.key(handle).to_vec(), value);
        }
    }
    entries
}

/// The contents of a value, independent of its encoding and order.
fn content(value: ValueRef<'_>) -> Vec<u8> {
    let joined =
        |parts: &[Vec<u8>]| [value.value_type().name().as_bytes(), &parts.join(&b'|')].concat();
    let mut parts: Vec<Vec<u8>> = Vec::new();
    match value {
        ValueRef::Str(bytes) => return bytes.to_vec(),
        ValueRef::List(list) => {
            parts.extend(list.iter().map(|element| element.to_vec()));
            return joined(&parts);
        }
        ValueRef::Set(set) => parts.extend(set.iter().map(|member| member.to_vec())),
        ValueRef::SortedSet(set) => {
            let part = |(member, score): (Element<'_>, f64)| {
                [member.to_vec(), score.to_le_bytes().to_vec()].concat()
            };
            parts.extend(set.iter().map(part));
        }
        ValueRef::Hash(hash) => hash.for_each_field(|field, value, expires_at_ms| {
            parts.push(
                [
                    field.to_vec(),
                    value.to_vec(),
                    expires_at_ms.unwrap_or(0).to_le_bytes().to_vec(),
                ]
                .concat(),
            );
        }),
        ValueRef::Stream(_) => {
            let mut dump = Vec::new();
            rdb::encode(value, rdb::Dialect::Internal, &mut dump);
            return dump;
        }
    }
    parts.sort();
    joined(&parts)
}

pub(crate) fn each_shard(keyspace: &Keyspace, mut visit: impl FnMut(&mut Db)) {
    for shard in 0..keyspace.shards() {
        visit(keyspace.lock(shard).db(0));
    }
}

pub(crate) fn flush(keyspace: &Keyspace) {
    for mut shard in keyspace
        .all_shards()
        .into_iter()
        .map(|number| keyspace.lock(number))
    {
        shard.take_db(0);
    }
}

/// Empties and shows the migrating slots, as after a cancelled migration.
fn purge(keyspace: &Keyspace) {
    for slot in migrating_slots() {
        while !keyspace.purge_slot(slot, usize::MAX) {}
        keyspace.show_slots([slot]);
    }
}

pub(crate) fn deliver(
    incoming: &mut IncomingSlots,
    target: &Keyspace,
    frame: &[u8],
    now_ms: u64,
) -> Result<(), ApplyError> {
    let mut rest = frame;
    while !rest.is_empty() {
        rest = &rest[incoming.apply(target, rest, now_ms)?..];
    }
    Ok(())
}

/// Sends everything that is left.
pub(crate) fn send_all(
    export: &mut SlotExport,
    incoming: &mut IncomingSlots,
    source: &Keyspace,
    target: &Keyspace,
    now_ms: u64,
) {
    let mut buffer = SendBuffer::default();
    loop {
        let more = export.scan_step(source, now_ms, &mut buffer)
            | (export.dirty_keys_step(source, now_ms, &mut buffer) > 0);
        if !more && buffer.is_empty() {
            return;
        }
        deliver(incoming, target, &drain(&mut buffer), now_ms).expect("the records are valid");
    }
}

/// Gives a keyspace the dictionary of another, unless it has too many old ones.
fn take_dictionary(target: &Arc<Keyspace>, source: &Keyspace) {
    // A keyspace without a dictionary takes an offer at once.
    target.set_compression(Mode::No);
    target.set_compression(Mode::Yes);
    assert!(target.consider_offer(&source.make_offer().expect("a dictionary")));
}

/// The number of the records that have stored bytes.
fn stored_records(mut records: &[u8]) -> usize {
    let mut count = 0;
    while let Ok((record, length)) = Record::decode(records) {
        if matches!(record, Record::Entry { meta, .. } if meta.body == BodyKind::Compressed) {
            count += 1;
        }
        records = &records[length..];
    }
    count
}

/// All records of a buffer.
fn drain(buffer: &mut SendBuffer) -> Vec<u8> {
    let mut records = Vec::new();
    buffer.fill(&mut records, usize::MAX);
    records
}

#[test]
fn clients_on_other_threads_lose_nothing() {
    let source = keyspace(2, Policy::AllkeysLru, 1);
    let target = keyspace(1, Policy::AllkeysLru, 2);
    let name = |number: u64| {
        format!("{}{number}", MIGRATING[number as usize % MIGRATING.len()]).into_bytes()
    };
    for number in 0..20_000 {
        set(
            &source,
            &name(number),
            b"before",
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    let slots = migrating_slots();
    let mut export = SlotExport::begin(&source, &slots).expect("no migration is in progress");
    let mut incoming = IncomingSlots::begin(&target, &slots);
    std::thread::scope(|scope| {
        for seed in 0..2 {
            let source = &source;
            scope.spawn(move || {
                let mut rng = Rng::seeded(seed);
                for round in 0..40_000u64 {
                    let key = name(rng.below(30_000));
                    match rng.below(5) {
                        0 => remove(source, &key, START_MS),
                        _ => set(
                            source,
                            &key,
                            &round.to_le_bytes(),
                            ExpiryUpdate::Clear,
                            START_MS,
                        ),
                    }
                }
            });
        }
        send_all(&mut export, &mut incoming, &source, &target, START_MS);
    });
    send_all(&mut export, &mut incoming, &source, &target, START_MS);
    assert!(entries(&source, &slots) == entries(&target, &slots));
}

#[test]
fn the_bound_of_dirty_keys_grows_with_the_memory_limit() {
    for (limit_bytes, overflows) in [(1 << 30, 0), (8 << 20, 1)] {
        let source = keyspace(1, Policy::AllkeysLru, 1);
        let target = keyspace(0, Policy::AllkeysLru, 2);
        source.set_limit_bytes(limit_bytes);
        let slots = migrating_slots();
        let mut export = SlotExport::begin(&source, &slots).expect("no migration is in progress");
        let mut incoming = IncomingSlots::begin(&target, &slots);
        for number in 0..100_000 {
            let name = format!("{}{number}", MIGRATING[0]);
            set(
                &source,
                name.as_bytes(),
                b"v",
                ExpiryUpdate::Clear,
                START_MS,
            );
        }
        send_all(&mut export, &mut incoming, &source, &target, START_MS);
        assert_eq!(export.overflows(), overflows);
        assert!(entries(&source, &slots) == entries(&target, &slots));
    }
}

/// A source with one entry in several parts, and the migration's records of it.
fn parts() -> (Keyspace, Vec<Vec<u8>>) {
    let source = keyspace(0, Policy::AllkeysLru, 1);
    let key = format!("{}{}", MIGRATING[0], "k".repeat(SLICE_BYTES / 2));
    let value: Vec<u8> = (0..SLICE_BYTES * 2).map(|at| (at / 251) as u8).collect();
    set(
        &source,
        key.as_bytes(),
        &value,
        ExpiryUpdate::At(START_MS + 5000),
        START_MS,
    );
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    let mut buffer = SendBuffer::default();
    while export.scan_step(&source, START_MS, &mut buffer) {}
    export.end(&source);
    let mut records = Vec::new();
    while !buffer.is_empty() {
        let mut record = Vec::new();
        buffer.fill(&mut record, 1);
        records.push(record);
    }
    (source, records)
}

#[test]
fn parts_are_put_together_or_refused() {
    let (source, records) = parts();
    assert_eq!(records.len(), 3);
    let target = keyspace(1, Policy::AllkeysLru, 2);
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    incoming.set_clock_offset(START_MS, START_MS + 70);
    let mut absent = Vec::new();
    Record::Absent {
        key: MIGRATING[1].as_bytes(),
    }
    .encode_into(&mut absent);
    let out_of_sequence = Err(ApplyError::OutOfSequence);
    for at in 0..records.len() {
        let mut send = |record: &[u8]| incoming.apply(&target, record, START_MS + 70).map(drop);
        // Sends a part without its beginning, one too many, and a record in between.
        if at > 0 {
            assert_eq!(send(&absent), Ok(()));
            assert_eq!(send(&records[at]), out_of_sequence);
        }
        for record in &records[..=at] {
            assert_eq!(send(record), Ok(()));
        }
        if at + 1 == records.len() {
            assert_eq!(send(&records[at]), out_of_sequence);
        }
        if at == 1 {
            assert_eq!(send(&records[0]), Ok(()), "the entry starts over");
            assert_eq!(send(&records[1]), Ok(()));
            assert_eq!(send(&records[1]), out_of_sequence, "longer than announced");
        }
    }
    let mut expected = entries(&source, &migrating_slots());
    for entry in expected.values_mut() {
        entry.1 = entry.1.map(|expires_at_ms| expires_at_ms + 70);
    }
    assert!(entries(&target, &migrating_slots()) == expected);
    each_shard(&target, |db| db.validate());
}

#[test]
fn nothing_is_written_outside_the_slots_that_arrive() {
    let target = keyspace(1, Policy::AllkeysLru, 2);
    set(&target, b"{d}", b"there", ExpiryUpdate::Clear, START_MS);

    let slots = [slot_of(b"{a}"), slot_of(b"{b}")];
    let mut incoming = IncomingSlots::begin(&target, &slots);

    IncomingSlots::begin(&target, &[slot_of(b"{c}")]);
    for tag in ["{d}", "{c}"] {
        let mut frame = Vec::new();
        Record::Absent {
            key: tag.as_bytes(),
        }
        .encode_into(&mut frame);
        let slot = slot_of(tag.as_bytes());
        assert_eq!(
            incoming.apply(&target, &frame, START_MS),
            Err(ApplyError::UnexpectedSlot(slot))
        );
    }
    let mut clear = Vec::new();
    Record::Clear {
        slot: slot_of(b"{d}"),
    }
    .encode_into(&mut clear);
    assert_eq!(
        incoming.apply(&target, &clear, START_MS),
        Err(ApplyError::UnexpectedSlot(slot_of(b"{d}")))
    );
    let version = Err(ApplyError::Malformed(RecordError::UnsupportedVersion));
    assert_eq!(incoming.apply(&target, &[0xFF], START_MS), version);
    // Late records are rejected once the slot is owned.
    let mut late = Vec::new();
    Record::Absent { key: b"{a}" }.encode_into(&mut late);
    assert_eq!(incoming.apply(&target, &late, START_MS), Ok(late.len()));
    target.show_slots([slots[0]]);
    assert_eq!(
        incoming.apply(&target, &late, START_MS),
        Err(ApplyError::UnexpectedSlot(slots[0]))
    );
    target.show_slots([slot_of(b"{c}")]);
    target.show_slots(slots.iter().copied());
    assert_eq!(target.entries(0), 1);
}

#[test]
fn without_room_nothing_arrives_under_noeviction() {
    let (_, records) = parts();
    let target = keyspace(0, Policy::NoEviction, 2);
    target.set_limit_bytes(target.used_bytes() + 10_000);
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    set(
        &target,
        OWN.as_bytes(),
        &[7; 30_000],
        ExpiryUpdate::Clear,
        START_MS,
    );
    assert_eq!(
        incoming.apply(&target, &records[0], START_MS),
        Err(ApplyError::OutOfMemory)
    );
    purge(&target);
    // With eviction the same records are applied, and hidden entries may be evicted.
    let target = keyspace(0, Policy::AllkeysLru, 2);
    target.set_limit_bytes(target.used_bytes() + 4_000_000);
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    for _ in 0..3 {
        for record in &records {
            incoming
                .apply(&target, record, START_MS)
                .expect("the records are valid");
        }
    }
    assert_eq!(entries(&target, &migrating_slots()).len(), 1);
    while evict_one(target.lock(0).db(0), &mut Rng::seeded(1)) {}
    assert_eq!(entries(&target, &migrating_slots()).len(), 0);
    each_shard(&target, |db| db.validate());
}

#[test]
fn what_was_hot_stays_hot() {
    let source = keyspace(0, Policy::AllkeysLfu, 1);
    let target = keyspace(0, Policy::AllkeysLfu, 2);
    let hot = b"{a}hot";
    let cold = b"{a}cold";
    set(&source, hot, b"v", ExpiryUpdate::Clear, START_MS - 90_000);
    let key = source.shard_map().key(hot);
    let mut shard = source.lock(0);
    let found = shard.db(0).peek(&key).expect("it was set");
    for _ in 0..3 {
        shard.db(0).touch(found, START_MS - 60_000);
    }
    drop(shard);
    // The other entries are evicted first, and the hot one moves to the main queue.
    for number in 0..100 {
        set(
            &source,
            format!("{number}").as_bytes(),
            b"v",
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    for _ in 0..50 {
        evict_one(source.lock(0).db(0), &mut Rng::seeded(1));
    }
    set(&source, cold, b"v", ExpiryUpdate::Clear, START_MS);
    let mut export =
        SlotExport::begin(&source, &migrating_slots()).expect("no migration is in progress");
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    send_all(&mut export, &mut incoming, &source, &target, START_MS);
    let meta = |keyspace: &Keyspace, key: &[u8]| {
        let mut shard = keyspace.lock(0);
        let db = shard.db(0);
        let found = db
            .peek(&keyspace.shard_map().key(key))
            .expect("it is there");
        (
            entry::queue(db.table.arena.cell(found.handle)),
            db.frequency(found),
            db.idle_seconds(found, START_MS),
        )
    };
    assert_eq!(meta(&source, hot).0, entry::Queue::Main);
    for key in [&hot[..], cold] {
        assert_eq!(meta(&source, key), meta(&target, key));
    }
}

#[test]
fn a_hidden_slot_is_silent_and_keeps_its_counts() {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    let slot = slot_of(MIGRATING[0].as_bytes());
    let number = keyspace.shard_map().slot_in_shard(slot);
    for at in 0..1000 {
        let expiry = if at % 2 == 0 {
            ExpiryUpdate::At(START_MS + 10)
        } else {
            ExpiryUpdate::Clear
        };
        set(
            &keyspace,
            format!("{}{at}", MIGRATING[0]).as_bytes(),
            b"v",
            expiry,
            START_MS,
        );
    }
    keyspace.hide_slots([slot]);
    keyspace.hide_slots([slot]);
    let counts = |keyspace: &Keyspace| {
        let mut shard = keyspace.lock(0);
        (
            shard.db(0).entries(),
            shard.db(0).entries_with_ttl(),
            shard.db(0).slot_entries(number),
        )
    };
    assert_eq!(counts(&keyspace), (0, 0, 0));
    // Half of the entries expire. Their owner counts that, not this node.
    assert_eq!(
        ActiveExpiry::new(keyspace.lock(0).db(0)).expire(START_MS + 10, 2000),
        500
    );
    assert_eq!(keyspace.removals(), Default::default());
    keyspace.show_slots([slot]);
    assert_eq!(counts(&keyspace), (500, 0, 500));
    // A purge takes no more entries than each step allows.
    keyspace.hide_slots([slot]);
    assert!(!keyspace.purge_slot(slot, 100));
    let left = keyspace.lock(0).db(0).table.index.slot_len(number);
    assert!((390..=400).contains(&left), "{left} left");
    while !keyspace.purge_slot(slot, PURGED_PER_STEP) {}
    keyspace.show_slots([slot]);
    assert!(keyspace.lock(0).db(0).observers.get().is_none());
    let mut handles = Vec::new();
    assert_eq!(
        keyspace
            .lock(0)
            .db(0)
            .table
            .index
            .scan(number, ScanPosition::default(), 10, &mut handles),
        None
    );
    assert!(handles.is_empty());
}

/// The thread that applies them serves the streams of all primaries.
#[test]
fn checkpoints_do_not_wait_for_a_slow_command() {
    let target = keyspace(2, Policy::AllkeysLru, 1);
    let slot = migrating_slots()[0];
    let mut incoming = IncomingSlots::begin(&target, &[slot]);
    let mut records = Vec::new();
    let checkpoint = Record::Checkpoint {
        slot,
        checkpoint: Checkpoint {
            id: 1,
            wall_ms: START_MS,
        },
        trims: false,
    };
    checkpoint.encode_into(&mut records);

    let (report, result) = mpsc::channel();
    thread::scope(|scope| {
        let _command = target.lock(target.shard_map().shard_of(slot));
        scope.spawn(|| report.send(incoming.apply(&target, &records, START_MS)));
        assert_eq!(result.recv_timeout(HANG), Ok(Ok(0)));
    });
    assert_eq!(
        incoming.apply(&target, &records, START_MS),
        Ok(records.len())
    );
}
