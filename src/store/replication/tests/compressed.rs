//! Compressed values in copies and logs: they travel as their stored bytes to a target with the
//! same dictionary, and plain to any other.

use std::cell::Cell;
use std::sync::Arc;

use super::log::changes_for;
use super::{START_MS, deliver, drain, entries, stored_records, take_dictionary};
use crate::compression::{DictionaryName, Mode, STRING_BYTES_MAX};
use crate::db::{Db, ExpiryUpdate, Found};
use crate::entry::INLINE_KEY_MAX;
use crate::key::ShardMap;
use crate::keyspace::{Keyspace, PendingWork};
use crate::replication::changeset::ChangesetReader;
use crate::replication::export::SlotExport;
use crate::replication::incoming::{ApplyError, IncomingSlots};
use crate::replication::log::ATOMIC_BATCH_BYTES_MAX;
use crate::replication::record::{PART_BYTES, RecordError};
use crate::replication::send_buffer::{Piece, SendBuffer};
use crate::value::hash::Hash;
use crate::value::{Thresholds, Value};
use larder_base::rng::Rng;
use larder_base::slot::{Slot, SpreadDatabase};
use larder_cache_policy::eviction_policy::Policy;

const SHORT: &str = "{a}short";
/// Number of the keys that [`Source::write_all`] writes.
const KEYS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Route {
    Copy,
    Log,
}

const ROUTES: [Route; 2] = [Route::Copy, Route::Log];

/// The keyspace of a cluster node.
fn node(seed: u64) -> Keyspace {
    let shard_map = ShardMap::seeded(0, seed).with_databases(Default::default());
    Keyspace::new(shard_map, Policy::NoEviction, 0, seed, START_MS)
}

fn text(length: usize) -> Vec<u8> {
    let line = |number: usize| format!("<li class='row'>Row {} of the table</li>\n", number % 997);
    let bytes = (0..).flat_map(|number| line(number).into_bytes());
    bytes.take(length).collect()
}

fn string(bytes: Vec<u8>) -> Value {
    Value::Str(bytes.into())
}

/// A keyspace that compresses all values, and logs the slot of the hash tag `{a}` in one database.
struct Source {
    keyspace: Keyspace,
    slot: Slot,
}

impl Source {
    fn new(database: usize) -> Self {
        let source = Self {
            keyspace: node(1),
            slot: SpreadDatabase::default().slot_in(database, b"{a}"),
        };
        // The dictionary is made of this value.
        source.write(SHORT, string(text(500)));
        source.keyspace.set_compression(Mode::Always);

        source.log(source.slot);
        source
    }

    fn log(&self, slot: Slot) {
        let shard_map = self.keyspace.shard_map();
        let mut shard = self.keyspace.lock(shard_map.shard_of(slot));
        shard.log_slots(&[shard_map.slot_in_shard(slot)]);
    }

    fn shard_map(&self) -> &ShardMap {
        self.keyspace.map_of_slot(self.slot)
    }

    fn write(&self, name: &str, value: Value) {
        let key = self.shard_map().key(name.as_bytes());
        let expiry = ExpiryUpdate::At(START_MS + 5_000);
        let written = self.keyspace.with_slot(key.slot, |db, _| {
            db.set_value(&key, db.peek(&key), value, expiry, START_MS)
        });
        written.expect("room");
    }

    /// Writes a short string, a long key, a hash, and a string that needs several plain records.
    fn write_all(&self) {
        let mut hash = Hash::default();
        for field in [b"first", b"other"] {
            let expiry = ExpiryUpdate::Clear;
            hash.set(field, &text(300), expiry, &Thresholds::default(), START_MS);
        }

        self.write(SHORT, string(text(600)));
        self.write(&"{a}".repeat(INLINE_KEY_MAX), string(text(700)));
        self.write("{a}hash", Value::Hash(hash));
        self.write("{a}long", string(text(3 * PART_BYTES)));
    }

    /// The records for a target that has named this dictionary.
    fn records(&self, route: Route, dictionary: Option<DictionaryName>) -> Vec<u8> {
        let keyspace = &self.keyspace;
        let mut records = Vec::new();
        match route {
            Route::Copy => {
                let mut export = SlotExport::begin(keyspace, &[self.slot]).expect("no other copy");
                let mut buffer = SendBuffer::default();
                buffer.dictionary = dictionary;
                while export.scan_step(keyspace, START_MS, &mut buffer) {}
                export.end(keyspace);
                records = drain(&mut buffer);
            }
            Route::Log => {
                let mut shard = keyspace.lock(keyspace.shard_map().shard_of(self.slot));
                while let Some(changeset) = shard.seal() {
                    for (_, record) in changes_for(&changeset, dictionary, self.shard_map()) {
                        records.extend(record);
                    }
                }
            }
        }
        records
    }

    /// An empty keyspace with the same dictionary.
    fn twin(&self) -> Arc<Keyspace> {
        let target = Arc::new(node(2));
        take_dictionary(&target, &self.keyspace);
        assert_eq!(target.dictionary_name(), self.keyspace.dictionary_name());
        target
    }

    /// Prepares a target for the records of the slot, with its present dictionary.
    fn incoming(&self, target: &Keyspace) -> IncomingSlots {
        let mut incoming = IncomingSlots::begin(target, &[self.slot]);
        incoming.dictionary = target.dictionary();
        incoming
    }

    /// Sends the slot, and returns its records.
    fn send(&self, route: Route, target: &Keyspace) -> Vec<u8> {
        let records = self.records(route, target.dictionary_name());
        deliver(&mut self.incoming(target), target, &records, START_MS).expect("valid records");
        records
    }

    fn assert_equal(&self, target: &Keyspace) {
        let found = entries(target, &[self.slot]);
        assert_eq!(found.len(), KEYS);
        assert!(found == entries(&self.keyspace, &[self.slot]));
        target.with_slot(self.slot, |db, _| db.validate());
    }
}

/// Runs `with` on the entry of [`SHORT`] in database 0; `None` if that does not exist.
fn with_short<R>(keyspace: &Keyspace, with: impl FnOnce(&mut Db, Found) -> R) -> Option<R> {
    keyspace.with_key(0, SHORT.as_bytes(), |db, key| {
        db.peek(key).map(|found| with(db, found))
    })?
}

#[test]
fn only_a_target_with_the_same_dictionary_gets_stored_bytes() {
    for (route, database) in ROUTES.into_iter().flat_map(|it| [(it, 0), (it, 3)]) {
        // The target with `Mode::Always` has another dictionary.
        for mode in [None, Some(Mode::Always), Some(Mode::No)] {
            let source = Source::new(database);
            source.write_all();
            let target = source.twin();
            if let Some(mode) = mode {
                target.set_compression(mode);
            }

            let records = source.send(route, &target);
            let case = format!("{route:?} of database {database} to {mode:?}");
            if mode.is_none() {
                assert_eq!(stored_records(&records), KEYS, "{case}");
                assert!(records.len() < PART_BYTES / 2, "{case}");
            } else {
                assert_eq!(stored_records(&records), 0, "{case}");
                assert!(records.len() > 3 * PART_BYTES, "{case}");
            }
            source.assert_equal(&target);
        }
    }
}

#[test]
fn a_changeset_keeps_its_dictionary_when_the_source_has_another() {
    let source = Source::new(0);
    let before = source.twin();
    source.write_all();
    source.keyspace.change_test_dictionary();
    source.write("{a}hash", string(text(800)));
    let after = source.twin();
    assert_ne!(before.dictionary_name(), after.dictionary_name());

    let mut changesets = Vec::new();
    while let Some(changeset) = source.keyspace.lock(0).seal() {
        changesets.push(changeset);
    }
    // The log has all writes, and only the last one has the later dictionary.
    for (target, stored_values) in [(before, KEYS), (after, 1)] {
        let mut records = Vec::new();
        for changeset in &changesets {
            let changes = changes_for(changeset, target.dictionary_name(), source.shard_map());
            records.extend(changes.into_iter().flat_map(|(_, record)| record));
        }

        assert_eq!(stored_records(&records), stored_values);
        deliver(&mut source.incoming(&target), &target, &records, START_MS).expect("valid records");
        source.assert_equal(&target);
    }
}

/// No sweep would convert the values that arrive after its end.
#[test]
fn a_target_that_has_changed_its_dictionary_does_not_keep_the_old_one() {
    for mode in [Mode::Always, Mode::No] {
        let source = Source::new(0);
        source.write_all();
        let target = source.twin();
        let old = Arc::downgrade(&target.dictionary().expect("a dictionary"));
        let mut incoming = source.incoming(&target);
        let records = source.records(Route::Copy, target.dictionary_name());
        assert_eq!(stored_records(&records), KEYS);

        target.set_compression(mode);
        deliver(&mut incoming, &target, &records, START_MS).expect("valid records");
        drop(incoming);
        assert_eq!(old.strong_count(), 0, "{mode:?}");
        source.assert_equal(&target);
    }
}

#[test]
fn stored_bytes_without_a_dictionary_are_malformed() {
    let source = Source::new(0);
    source.write(SHORT, string(text(600)));
    let target = source.twin();
    let records = source.records(Route::Copy, target.dictionary_name());

    let mut incoming = IncomingSlots::begin(&target, &[source.slot]);
    let malformed = Err(ApplyError::Malformed(RecordError::Unknown));
    assert_eq!(incoming.apply(&target, &records, START_MS), malformed);
    assert!(entries(&target, &[source.slot]).is_empty());
}

/// A source whose only value is damaged. Its log has the intact value before.
fn damaged_source() -> Source {
    let source = Source::new(0);
    source.write(SHORT, string(text(600)));
    with_short(&source.keyspace, |db, found| db.damage(found)).expect("it exists");

    let key = source.shard_map().key(SHORT.as_bytes());
    source.keyspace.lock(key.shard).log_key(&key);
    source
}

/// This also shows that the target neither expands nor compresses what it stores.
#[test]
fn damaged_stored_bytes_are_a_counted_miss_at_the_target() {
    for route in ROUTES {
        let source = damaged_source();
        let target = source.twin();
        source.send(route, &target);
        target.show_slots([source.slot]);
        assert_eq!(target.compression_stats().unreadable_values, 0);

        let is_miss = with_short(&target, |db, found| db.plain_string(found).is_none());
        assert_eq!(is_miss, Some(true), "{route:?}");
        assert_eq!(target.compression_stats().unreadable_values, 1);

        assert!((0..1_000).any(|_| target.maintain(0, START_MS, true) == PendingWork::None));
        assert_eq!(with_short(&target, |_, _| ()), None, "{route:?}");
    }
}

#[test]
fn a_damaged_value_that_must_travel_plain_is_removed_at_the_target() {
    for route in ROUTES {
        let source = damaged_source();
        let target = node(2);
        source.send(route, &target);

        assert_eq!(with_short(&target, |_, _| ()), None, "{route:?}");
        assert_eq!(source.keyspace.compression_stats().unreadable_values, 1);
    }
}

#[test]
fn a_slot_may_leave_its_stream_within_an_expanded_entry() {
    let source = Source::new(0);
    let other = SpreadDatabase::default().slot_in(0, b"{b}");
    source.log(other);
    source.write("{a}long", string(vec![b'a'; 3 * PART_BYTES]));
    source.write("{b}long", string(vec![b'b'; 3 * PART_BYTES]));

    let leaving = source.shard_map().slot_in_shard(source.slot);
    let has_left = Cell::new(false);
    let select = |slot| (slot != leaving || !has_left.get()).then_some(slot);
    let mut records = Vec::new();
    while let Some(changeset) = source.keyspace.lock(0).seal() {
        let mut reader = ChangesetReader::new(changeset, None, source.shard_map());
        assert!(reader.read(select, |slot, record| {
            if slot == leaving {
                assert!(!has_left.replace(true));
            } else {
                records.extend_from_slice(record);
            }
            true
        }));
    }

    let target = node(2);
    let mut incoming = IncomingSlots::begin(&target, &[other]);
    deliver(&mut incoming, &target, &records, START_MS).expect("valid records");
    assert!(has_left.get() && entries(&target, &[other]) == entries(&source.keyspace, &[other]));
}

/// Text of which about half remains, so that its stored bytes need several records.
fn half_random(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = Rng::seeded(seed);
    let words = (0..).flat_map(|_| format!("{:016x}", rng.next_u64()).into_bytes());
    words.take(length).collect()
}

#[test]
fn stored_bytes_that_need_several_records_arrive_in_either_form() {
    for (route, has_dictionary) in ROUTES.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let source = Source::new(0);
        source.write_all();
        source.write("{a}long", string(half_random(1, 4 * PART_BYTES)));
        let target = source.twin();
        if !has_dictionary {
            target.set_compression(Mode::No);
        }

        let records = source.send(route, &target);
        assert_eq!(records.len() < 3 * PART_BYTES, has_dictionary, "{route:?}");
        source.assert_equal(&target);
    }
}

/// A step of the scan takes dozens of entries, whatever their length.
#[test]
fn a_copy_of_many_long_strings_has_short_messages_and_expands_one_at_a_time() {
    let source = Source::new(0);
    for number in 0..24 {
        let value = string(half_random(number, PART_BYTES * 3 / 2));
        source.write(&format!("{{a}}{number}"), value);
    }

    for dictionary in [source.keyspace.dictionary_name(), None] {
        let scan = || {
            let keyspace = &source.keyspace;
            let mut export = SlotExport::begin(keyspace, &[source.slot]).expect("no other copy");
            let mut buffer = SendBuffer::default();
            buffer.dictionary = dictionary;
            while export.scan_step(keyspace, START_MS, &mut buffer) {}
            export.end(keyspace);
            buffer
        };

        for piece in scan().into_pieces() {
            if let Piece::Shared(entry, _) = piece {
                assert!(entry.bytes() < PART_BYTES, "it was expanded under the lock");
            }
        }

        let mut buffer = scan();
        while !buffer.is_empty() {
            let mut message = Vec::new();
            buffer.fill(&mut message, PART_BYTES);
            assert!(message.len() < 3 * PART_BYTES, "{} bytes", message.len());
        }
    }
}

/// A replica with another dictionary would have to hold the whole batch plain.
#[test]
fn an_atomic_batch_is_bounded_by_its_plain_bytes() {
    let source = Source::new(0);
    let value = text(STRING_BYTES_MAX);
    for number in 0..3 * ATOMIC_BATCH_BYTES_MAX / 2 / STRING_BYTES_MAX + 16 {
        source.write(&format!("{{a}}{number}"), string(value.clone()));
    }

    let mut shard = source.keyspace.lock(0);
    let first = shard.open_changeset().expect("a log");
    while shard.seal().is_some() {}
    assert!(shard.changesets_from(first).is_none(), "the log is dropped");
}
