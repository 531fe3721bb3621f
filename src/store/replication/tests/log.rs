//! Random writes at a primary: after each atomic batch of its log, a replica must have the same
//! keys.
//!
//! Each run depends only on its seed, which the panicking thread's name contains.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::compression::{DictionaryName, Mode};
use crate::db::ExpiryUpdate;
use crate::db::collections::{EditOutcome, KeyOutcome};
use crate::entry::INLINE_KEY_MAX;
use crate::eviction::tests::evict_one;
use crate::expiry::active::ActiveExpiry;
use crate::key::ShardMap;
use crate::keyspace::{Keyspace, PendingWork};
use crate::local_slot::LocalSlot;
use crate::memory::defrag::Defragmenter;
use crate::replication::changeset::{Changeset, ChangesetNumber, ChangesetReader};
use crate::replication::export::SlotExport;
use crate::replication::incoming::IncomingSlots;
use crate::replication::log::ATOMIC_BATCH_BYTES_MAX;
use crate::replication::record::{LONG_VALUE_BYTES, PART_BYTES, Record};
use crate::replication::send_buffer::SendBuffer;
use crate::replication::slots::SlotRole;
use crate::replication::tests::large::{change_elements, name, source, write_queues};
use crate::replication::tests::writes::{any_key, change_key};
use crate::replication::tests::{
    Entries, MIGRATING, OWN, START_MS, deliver, drain, each_shard, entries, flush, keyspace,
    migrating_slots, send_all, set, stored_records, take_dictionary,
};
use crate::shard_set::ShardSet;
use crate::tests::{each_seed, half_or_all, is_compressed_seed, stir_compression};
use crate::value::edit::Editor;
use crate::value::set::Set;
use crate::value::{Thresholds, ValueType};
use larder_base::rng::Rng;
use larder_base::slot::{Slot, slot_of};
use larder_cache_policy::eviction_policy::Policy;

/// A node that replicates the slots of [`MIGRATING`], and the next changeset for it from each
/// shard.
pub(super) struct Replica {
    pub keyspace: Arc<Keyspace>,
    pub incoming: IncomingSlots,
    next_changesets: Vec<Option<ChangesetNumber>>,
    /// Number of the records of the log that have arrived with stored bytes.
    stored_records: usize,
}

impl Replica {
    /// A replica that has the present keys of a primary.
    pub(super) fn of(primary: &Keyspace) -> Self {
        Self::new(primary, Copying::begin(primary, 1), START_MS)
    }

    /// A replica that has received a copy. `log_slots` was called in the same moment.
    fn new(primary: &Keyspace, mut copy: Copying, now_ms: u64) -> Self {
        send_all(
            &mut copy.export,
            &mut copy.incoming,
            primary,
            &copy.keyspace,
            now_ms,
        );
        let log = |shard: usize| {
            let shard_map = primary.shard_map();
            let slots = migrating_slots()
                .into_iter()
                .filter(|&slot| shard_map.shard_of(slot) == shard);
            let slots: Vec<LocalSlot> = slots.map(|slot| shard_map.slot_in_shard(slot)).collect();
            // The copy has the changes of the open changeset, as in `SlotExport::hand_to_log`.
            let mut guard = primary.lock(shard);
            while guard.seal().is_some_and(|changeset| !changeset.ends_batch) {}
            (!slots.is_empty()).then(|| guard.log_slots(&slots))
        };
        let next_changesets = (0..primary.shards()).map(log).collect();
        copy.export.end(primary);
        Self {
            keyspace: copy.keyspace,
            incoming: copy.incoming,
            next_changesets,
            stored_records: 0,
        }
    }

    /// Applies all changes until now. Returns the bytes of their records.
    pub(super) fn catch_up(&mut self, primary: &Keyspace, now_ms: u64) -> usize {
        let mut bytes = 0;
        for shard in 0..primary.shards() {
            while let Some(number) = self.next_changesets[shard] {
                let sealed = primary.lock(shard).seal();
                let changesets = primary
                    .lock(shard)
                    .changesets_from(number)
                    .expect("the replica has kept up");
                assert_eq!(sealed, changesets.last().cloned());
                let is_wanted = |slot| {
                    primary
                        .shard_map()
                        .slot_at(shard, slot)
                        .is_some_and(|slot| migrating_slots().contains(&slot))
                };
                let mut records = Vec::new();
                for changeset in &changesets {
                    let wanted =
                        changes_for(changeset, name_of(&self.incoming), primary.shard_map())
                            .into_iter()
                            .filter(|(slot, _)| is_wanted(*slot));
                    for (_, record) in wanted {
                        records.extend(record);
                    }
                }
                deliver(&mut self.incoming, &self.keyspace, &records, now_ms)
                    .expect("the records are valid");
                bytes += records.len();
                self.stored_records += stored_records(&records);
                let next = changesets
                    .last()
                    .map_or(number, |changeset| changeset.number.next());
                self.next_changesets[shard] = Some(next);
                primary.lock(shard).release_changesets(next);
                if changesets
                    .last()
                    .is_none_or(|changeset| changeset.ends_batch)
                {
                    break;
                }
            }
        }
        bytes
    }

    /// Checks that the replica has the keys of the primary. Expired ones do not count.
    pub(super) fn compare(&self, primary: &Keyspace, now_ms: u64) {
        let live = |keyspace: &Keyspace| {
            let mut found: Entries = entries(keyspace, &migrating_slots());
            found.retain(|_, (_, expires_at_ms, _)| {
                expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms > now_ms)
            });
            found
        };
        let expected = live(primary);
        let mut found = live(&self.keyspace);
        for (key, entry) in &expected {
            let name = String::from_utf8_lossy(&key[..key.len().min(20)]);
            let other = found
                .remove(key)
                .unwrap_or_else(|| panic!("{name} is missing"));
            assert_eq!(
                (entry.1, entry.2),
                (other.1, other.2),
                "{name} has another expiration or encoding"
            );
            assert!(entry.0 == other.0, "{name} has another value");
        }
        assert!(found.is_empty(), "{} removed keys are there", found.len());
    }
}

/// The dictionary whose stored bytes a replica takes.
fn name_of(incoming: &IncomingSlots) -> Option<DictionaryName> {
    Some(incoming.dictionary.as_ref()?.name)
}

/// As [`changes_for`], for a replica without a dictionary, in database 0.
fn changes(changeset: &Arc<Changeset>) -> Vec<(LocalSlot, Vec<u8>)> {
    changes_for(changeset, None, &ShardMap::new(0))
}

/// The records of a changeset with their slots, read one at a time.
pub(super) fn changes_for(
    changeset: &Arc<Changeset>,
    dictionary: Option<DictionaryName>,
    shard_map: &ShardMap,
) -> Vec<(LocalSlot, Vec<u8>)> {
    let mut reader = ChangesetReader::new(Arc::clone(changeset), dictionary, shard_map);
    let mut changes = Vec::new();
    let mut put = |slot, record: &[u8]| {
        assert!(
            record.len() < PART_BYTES + 1024,
            "a record of {} bytes",
            record.len()
        );
        changes.push((slot, record.to_vec()));
        false
    };
    while !reader.read(Some, &mut put) {}
    changes
}

/// A first copy in progress.
struct Copying {
    export: SlotExport,
    keyspace: Arc<Keyspace>,
    incoming: IncomingSlots,
}

impl Copying {
    fn begin(primary: &Keyspace, seed: u64) -> Self {
        let slots = migrating_slots();
        let keyspace = Arc::new(keyspace(seed as u32 % 3, Policy::AllkeysLru, seed));
        keyspace.set_replica_slots(slots.iter().copied(), true);
        if primary.dictionary_name().is_some() {
            take_dictionary(&keyspace, primary);
        }

        let mut incoming = IncomingSlots::begin(&keyspace, &slots);
        incoming.dictionary = keyspace.dictionary();
        Self {
            export: SlotExport::begin(primary, &slots).expect("no migration is in progress"),
            incoming,
            keyspace,
        }
    }

    fn step(&mut self, primary: &Keyspace, now_ms: u64) {
        let mut buffer = SendBuffer::default();
        buffer.dictionary = name_of(&self.incoming);
        self.export.scan_step(primary, now_ms, &mut buffer);
        self.export.dirty_keys_step(primary, now_ms, &mut buffer);
        deliver(
            &mut self.incoming,
            &self.keyspace,
            &drain(&mut buffer),
            now_ms,
        )
        .expect("the records are valid");
    }
}

struct World {
    primary: Keyspace,
    replica: Replica,
    /// The next replica, which takes the place of this one.
    copy: Option<Copying>,
    rng: Rng,
    now_ms: u64,
    keys: u64,
    replicas: u32,
    /// Whether the nodes compress, with the same dictionary for some of the time.
    compresses: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::seeded(seed);
        let policies = [
            Policy::AllkeysLru,
            Policy::AllkeysLfu,
            Policy::VolatileTtl,
            Policy::AllkeysRandom,
        ];
        let primary = keyspace(rng.below(3) as u32, policies[rng.below(4) as usize], seed);
        let compresses = is_compressed_seed(seed);
        if compresses {
            primary.set_compression(Mode::Always);
        }

        let replica = Replica::new(&primary, Copying::begin(&primary, seed), START_MS);
        let keys = 10 + rng.below(1000);
        Self {
            primary,
            replica,
            copy: None,
            rng,
            now_ms: START_MS,
            keys,
            replicas: 1,
            compresses,
        }
    }

    /// Sweeps, and changes the dictionaries of both nodes and that of the records.
    fn change_compression(&mut self) {
        let Replica {
            keyspace, incoming, ..
        } = &mut self.replica;
        stir_compression(&self.primary, &mut self.rng);
        stir_compression(keyspace, &mut self.rng);
        match self.rng.below(200) {
            // The records keep their dictionary, which the replica now replaces.
            0 => keyspace.set_compression(Mode::Always),
            1 => keyspace.set_compression(Mode::No),
            2..=4 => {
                take_dictionary(keyspace, &self.primary);
                incoming.dictionary = keyspace.dictionary();
            }
            _ => {}
        }
    }

    fn step(&mut self) {
        if self.compresses {
            self.change_compression();
        }
        match self.rng.below(200) {
            0..=159 => {
                let key = any_key(&mut self.rng, self.keys);
                change_key(&self.primary, &mut self.rng, self.now_ms, &key);
            }
            160..=169 => self.rename(),
            170..=179 => self.compare(),
            180..=189 => self.copy_step(),
            _ => self.disturb(),
        }
    }

    fn rename(&mut self) {
        let names = [(); 2].map(|()| any_key(&mut self.rng, self.keys));
        let [from, to] = names
            .each_ref()
            .map(|name| self.primary.shard_map().key(name));
        if from.slot != to.slot || from.bytes == to.bytes {
            return;
        }
        let mut shard = self.primary.lock(from.shard);
        let db = shard.db(0);
        let Some(found) = db.find(&from, self.now_ms) else {
            return;
        };
        let detached = if self.rng.below(3) == 0 {
            db.copy_for(&from, found, &to)
        } else {
            db.detach_for(&from, found, &to, db.room().expect("room"))
        };
        let detached = detached.expect("it is intact");
        let replaced = db.find(&to, self.now_ms);
        db.attach(&to, replaced, detached, true, self.now_ms)
            .expect("room");
    }

    fn compare(&mut self) {
        self.replica.catch_up(&self.primary, self.now_ms);
        assert!(self.replica.incoming.take_lost_keys().is_empty());
        self.replica.compare(&self.primary, self.now_ms);
    }

    /// Continues a first copy, completes it or begins another.
    fn copy_step(&mut self) {
        let is_complete = self.rng.below(5) == 0;
        match &mut self.copy {
            None => self.copy = Some(Copying::begin(&self.primary, self.rng.next_u64())),
            Some(copy) if !is_complete => copy.step(&self.primary, self.now_ms),
            Some(_) => {
                if let Some(copy) = self.copy.take() {
                    self.replica = Replica::new(&self.primary, copy, self.now_ms);
                    self.replicas += 1;
                }
            }
        }
    }

    fn disturb(&mut self) {
        let Self {
            primary,
            rng,
            now_ms,
            ..
        } = self;
        match rng.below(50) {
            0..=19 => *now_ms += rng.below(400),
            20..=29 => each_shard(primary, |db| {
                ActiveExpiry::new(db).expire(*now_ms, 50);
                ActiveExpiry::new(db).expire_fields(*now_ms, 50);
            }),
            30..=39 => each_shard(primary, |db| {
                evict_one(db, rng);
            }),
            40..=48 => each_shard(primary, |db| {
                Defragmenter::new(db).defrag_slice(true);
            }),
            _ => flush(primary),
        }
    }

    /// Ends the replication, which must leave nothing behind.
    fn finish(mut self) -> u32 {
        self.compare();
        if let Some(copy) = self.copy.take() {
            copy.export.end(&self.primary);
        }
        for shard in 0..self.primary.shards() {
            let slots: Vec<LocalSlot> = self.primary.shard_map().local_slots().collect();
            self.primary.lock(shard).unlog_slots(&slots);
            assert_eq!(self.primary.lock(shard).log_position(), None);
        }
        each_shard(&self.primary, |db| {
            db.validate();
            assert!(db.observers.get().is_none());
        });
        each_shard(&self.replica.keyspace, |db| db.validate());
        self.replicas
    }
}

#[test]
fn a_replica_has_the_same_keys_after_each_atomic_batch() {
    each_seed(half_or_all(0..24), |seed| {
        let mut world = World::new(seed);
        let mut has_stored_bytes = false;
        for _ in 0..8_000 {
            world.step();
            has_stored_bytes |= world.replica.stored_records > 0;
        }
        assert_eq!(has_stored_bytes, world.compresses);
        assert!(world.finish() > 3, "few replicas have joined");
    });
}

#[test]
fn writes_of_other_threads_are_replicated() {
    let primary = keyspace(2, Policy::AllkeysLru, 1);
    let mut replica = Replica::new(&primary, Copying::begin(&primary, 2), START_MS);
    std::thread::scope(|scope| {
        let writers = [1, 2].map(|seed| {
            let primary = &primary;
            scope.spawn(move || {
                let mut rng = Rng::seeded(seed);
                for _ in 0..20_000 {
                    let key = any_key(&mut rng, 500);
                    change_key(primary, &mut rng, START_MS, &key);
                }
            })
        });
        while writers.iter().any(|writer| !writer.is_finished()) {
            replica.catch_up(&primary, START_MS);
        }
    });
    replica.catch_up(&primary, START_MS);
    assert!(replica.incoming.take_lost_keys().is_empty());
    replica.compare(&primary, START_MS);
}

#[test]
fn only_the_changes_of_large_collections_are_sent() {
    /// Five keys, each with an element or two.
    const CHANGE_BYTES: usize = 600;
    let primary = source();
    let mut rng = Rng::seeded(1);
    let mut replica = Replica::of(&primary);
    for _ in 0..50 {
        change_elements(&primary, &mut rng, 1);
        write_queues(&primary, &mut rng, 1);
        let bytes = replica.catch_up(&primary, START_MS);
        assert!((1..CHANGE_BYTES).contains(&bytes), "{bytes} bytes");
    }
    assert!(replica.incoming.take_lost_keys().is_empty());
    replica.compare(&primary, START_MS);
}

fn rename(keyspace: &Keyspace, from: &[u8], to: &[u8]) {
    let [from, to] = [from, to].map(|name| keyspace.shard_map().key(name));
    let mut shard = keyspace.lock(from.shard);
    let db = shard.db(0);
    let found = db.peek(&from).expect("a key");
    let detached = db.detach_for(&from, found, &to, db.room().expect("room"));
    db.attach(
        &to,
        db.peek(&to),
        detached.expect("a value"),
        true,
        START_MS,
    )
    .expect("room");
}

#[test]
fn a_large_collection_is_renamed_without_its_elements() {
    let primary = source();
    let mut rng = Rng::seeded(1);
    let mut replica = Replica::of(&primary);
    let mut catch_up = || {
        let bytes = replica.catch_up(&primary, START_MS);
        assert!(bytes < 2_000, "{bytes} bytes");
        assert!(replica.incoming.take_lost_keys().is_empty());
        replica.compare(&primary, START_MS);
    };

    for kind in ["set", "sorted", "hash", "list", "stream"].repeat(4) {
        let [own, other] = [name(kind), name("other")];
        change_elements(&primary, &mut rng, 1);
        write_queues(&primary, &mut rng, 1);
        rename(&primary, &own, &other);
        set(&primary, &own, b"replaced", ExpiryUpdate::Clear, START_MS);
        if rng.below(2) == 0 {
            catch_up();
        }

        rename(&primary, &other, &own);
        change_elements(&primary, &mut rng, 1);
        catch_up();
    }
}

/// Clients read the copies of a replica while changes arrive.
#[test]
fn a_collection_is_never_shown_without_its_value() {
    let primary = source();
    let mut rng = Rng::seeded(1);
    let Replica {
        keyspace,
        mut incoming,
        ..
    } = Replica::of(&primary);
    for slot in migrating_slots() {
        let shard = keyspace.shard_map().shard_of(slot);
        SlotRole::new(keyspace.lock(shard).db(0), local_slot(&keyspace, slot)).set_replica(true);
    }
    let name = format!("{}set", MIGRATING[0]);
    let is_over = AtomicBool::new(false);
    let key = keyspace.shard_map().key(name.as_bytes());
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let mut shard = keyspace.lock(key.shard);
                let found = shard.db(0).peek(&key).expect("the set exists");
                assert_eq!(shard.db(0).value_type(found), ValueType::Set);
            }
        });
        for _ in 0..500 {
            change_elements(&primary, &mut rng, 30);
            let mut records = Vec::new();
            for shard in 0..primary.shards() {
                let changeset = primary.lock(shard).seal();
                records.extend(
                    changeset
                        .iter()
                        .flat_map(changes)
                        .flat_map(|(_, record)| record),
                );
            }
            deliver(&mut incoming, &keyspace, &records, START_MS).expect("the records are valid");
        }
        is_over.store(true, Ordering::Relaxed);
        assert!(reader.join().is_ok(), "a client has seen another type");
    });
}

/// Such a key has no records of its own for an expiration, and here no element changes in the same
/// changeset.
#[test]
fn a_new_expiration_of_a_long_key_is_replicated() {
    let primary = keyspace(0, Policy::NoEviction, 1);
    let name = MIGRATING[0].repeat(INLINE_KEY_MAX);
    let key = primary.shard_map().key(name.as_bytes());
    let bounds = Thresholds::default();
    let add = |members: Range<u32>| {
        let mut shard = primary.lock(0);
        let found = shard.db(0).peek(&key);
        let edited = shard
            .db(0)
            .edit_value::<Set, _>(&key, found, START_MS, |set| {
                let is_new =
                    members.map(|member| set.add(format!("member:{member}").as_bytes(), &bounds));
                EditOutcome::changed_if(is_new.filter(|is_new| *is_new).count() > 0, ())
            });
        edited.expect("room").1
    };
    assert_eq!(add(0..1_000), KeyOutcome::Created);
    let mut replica = Replica::of(&primary);
    assert_eq!(add(0..1), KeyOutcome::Untouched);
    let mut shard = primary.lock(0);
    let found = shard.db(0).peek(&key).expect("it was created");
    shard
        .db(0)
        .set_expiry(&key, found, Some(START_MS + 5_000))
        .expect("room");
    drop(shard);
    replica.catch_up(&primary, START_MS);
    replica.compare(&primary, START_MS);
}

fn local_slot(keyspace: &Keyspace, slot: Slot) -> LocalSlot {
    keyspace.shard_map().slot_in_shard(slot)
}

#[test]
fn a_long_atomic_batch_is_sealed_in_steps() {
    let primary = keyspace(0, Policy::NoEviction, 1);
    let slot = migrating_slots()[0];
    let first = primary.lock(0).log_slots(&[local_slot(&primary, slot)]);
    assert_eq!(
        primary.lock(0).log_position(),
        Some(first.previous()),
        "nothing to wait for"
    );
    let write = |number: u32| {
        let name = format!("{}{number}", MIGRATING[0]);
        set(
            &primary,
            name.as_bytes(),
            &[b'v'; 10_000],
            ExpiryUpdate::Clear,
            START_MS,
        );
    };
    for number in 0..100 {
        write(number);
    }
    assert_eq!(primary.lock(0).log_position(), Some(first));
    let mut changesets = Vec::new();
    while changesets
        .last()
        .is_none_or(|changeset: &Arc<Changeset>| !changeset.ends_batch)
    {
        changesets.extend(primary.lock(0).seal());
        // Clients go on writing.
        write(1_000 + changesets.len() as u32);
    }
    assert!(
        (10..20).contains(&changesets.len()),
        "{} changesets",
        changesets.len()
    );
    assert!(
        changesets
            .iter()
            .rev()
            .skip(1)
            .all(|changeset| changeset.bytes() < 100_000)
    );
    assert_eq!(primary.lock(0).changesets_from(first), Some(changesets));
}

/// Writes bytes into a string of the first migrating slot.
fn write_at(primary: &Keyspace, offset: usize, bytes: &[u8]) {
    let key = primary.shard_map().key(MIGRATING[0].as_bytes());
    let edited = primary.with_slot(key.slot, |db, _| {
        db.edit_string(&key, db.peek(&key), START_MS, |string| {
            string.write_at(offset, bytes)
        })
    });
    edited.expect("room");
}

#[test]
fn a_long_string_is_shared_with_its_changeset() {
    let primary = keyspace(0, Policy::NoEviction, 1);
    let mut replica = Replica::of(&primary);
    write_at(&primary, ATOMIC_BATCH_BYTES_MAX, b"x");
    let before = primary.used_bytes();
    // The other listed keys do not fit into the same changeset, which must not drop the log.
    for number in 0..10 {
        let name = format!("{}{number}", MIGRATING[0]);
        set(
            &primary,
            name.as_bytes(),
            &[b'v'; 5_000],
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    assert!(!primary.lock(0).is_slow_to_seal());
    while primary.lock(0).seal().is_some() {}
    assert!(
        primary.used_bytes() < before + (1 << 20),
        "the string counts twice"
    );
    // An edit must not change the sealed changeset.
    write_at(&primary, 0, &vec![b'p'; 3 * PART_BYTES]);
    let bytes = replica.catch_up(&primary, START_MS);
    assert!(
        (ATOMIC_BATCH_BYTES_MAX..ATOMIC_BATCH_BYTES_MAX + 4 * PART_BYTES).contains(&bytes),
        "{bytes} bytes"
    );
    replica.compare(&primary, START_MS);
}

/// Applies the next changeset of the first shard. Returns whether its seal is slow, and the number
/// of long steps.
fn replicate_changeset(primary: &Keyspace, replica: &mut Replica) -> (bool, usize) {
    let is_slow = primary.lock(0).is_slow_to_seal();
    let changeset = primary.lock(0).seal().expect("a change");
    assert!(changeset.ends_batch && !primary.lock(0).is_slow_to_seal());
    let records: Vec<u8> = changes(&changeset)
        .into_iter()
        .flat_map(|(_, record)| record)
        .collect();
    let mut rest = &records[..];
    let mut steps = 0;
    while !rest.is_empty() {
        if replica.incoming.is_long_step(rest) {
            steps += 1;
            let target = &replica.keyspace;
            let _command = Vec::from_iter((0..target.shards()).map(|shard| target.lock(shard)));
            assert_eq!(replica.incoming.apply(target, rest, START_MS), Ok(0));

            // A collection that has found its shard locked is not decoded again.
            let is_edit = matches!(Record::decode(rest), Ok((Record::Entry { .. }, _)));
            assert_eq!(replica.incoming.is_long_step(rest), is_edit);
        }
        rest = &rest[replica
            .incoming
            .apply(&replica.keyspace, rest, START_MS)
            .expect("valid records")..];
    }
    replica.compare(primary, START_MS);
    (is_slow, steps)
}

/// A replication thread leaves such work to another one.
#[test]
fn slow_encoding_and_decoding_are_detected_in_advance() {
    let primary = keyspace(0, Policy::NoEviction, 1);
    let mut replica = Replica::of(&primary);
    let name = format!("{}set", MIGRATING[0]);
    let add = |members: Range<usize>| {
        let key = primary.shard_map().key(name.as_bytes());
        let added = primary.with_slot(key.slot, |db, _| {
            db.edit_value(
                &key,
                db.peek(&key),
                START_MS,
                |set: &mut Editor<'_, Set>| {
                    for number in members {
                        _ = set.add(format!("m{number:0999}").as_bytes(), &Thresholds::default());
                    }
                    EditOutcome::changed(())
                },
            )
        });
        added.expect("a set");
    };
    add(0..LONG_VALUE_BYTES / 900);
    assert_eq!(replicate_changeset(&primary, &mut replica), (true, 1));
    add(LONG_VALUE_BYTES..LONG_VALUE_BYTES + 1);
    assert_eq!(replicate_changeset(&primary, &mut replica), (false, 0));

    write_at(&primary, LONG_VALUE_BYTES, b"x");
    assert_eq!(replicate_changeset(&primary, &mut replica), (false, 0));
    write_at(&primary, 0, b"x");
    assert_eq!(replicate_changeset(&primary, &mut replica), (false, 0));
    write_at(&primary, 1, b"x");
    write_at(&primary, LONG_VALUE_BYTES + 1, b"appended");
    assert_eq!(replicate_changeset(&primary, &mut replica), (false, 1));
}

#[test]
fn changes_of_other_slots_are_not_logged() {
    let primary = keyspace(0, Policy::NoEviction, 1);
    let slots = migrating_slots();
    let first = primary.lock(0).log_slots(&[local_slot(&primary, slots[0])]);
    set(
        &primary,
        MIGRATING[1].as_bytes(),
        b"value",
        ExpiryUpdate::Clear,
        START_MS,
    );
    assert_eq!(primary.lock(0).seal(), None);
    set(
        &primary,
        MIGRATING[0].as_bytes(),
        b"value",
        ExpiryUpdate::Clear,
        START_MS,
    );
    let changed =
        [slots[0], slots[1]].map(|slot| primary.lock(0).last_change(local_slot(&primary, slot)));
    assert_eq!(changed, [Some(first), None]);
    let changeset = primary.lock(0).seal().expect("a change");
    assert_eq!(
        changes(&changeset)
            .into_iter()
            .map(|(slot, _)| slot)
            .collect::<Vec<_>>(),
        [local_slot(&primary, slots[0])]
    );
    assert_eq!(
        primary.log_signals.of_reader(0).take_changed(),
        ShardSet::of(0)
    );
}

#[test]
fn reads_are_logged_late_and_wake_no_reader() {
    let primary = keyspace(0, Policy::AllkeysLru, 1);
    let slot = local_slot(&primary, slot_of(b"read"));
    let key = primary.shard_map().key(b"read");
    set(&primary, b"read", b"value", ExpiryUpdate::Clear, START_MS);
    primary.lock(0).log_slots(&[slot]);

    primary.lock(0).db(0).read(&key, START_MS, |_| ());
    assert!(!primary.log_signals.of_reader(0).has_changes());
    assert_eq!(primary.lock(0).seal(), None);

    primary.lock(0).log_accesses();
    assert!(primary.log_signals.of_reader(0).has_changes());
    let changeset = primary.lock(0).seal().expect("the read");
    assert_eq!(changes(&changeset).len(), 1);
}

#[test]
fn a_small_node_keeps_changesets_for_a_short_pause() {
    let primary = keyspace(4, Policy::NoEviction, 1);
    let slot = migrating_slots()[0];
    primary.set_limit_bytes(64 << 20);
    let shard = primary.shard_map().shard_of(slot);
    let number = local_slot(&primary, slot);
    let first = primary.lock(shard).log_slots(&[number]);
    for _ in 0..50 {
        set(
            &primary,
            MIGRATING[0].as_bytes(),
            &[b'v'; 4_000],
            ExpiryUpdate::Clear,
            START_MS,
        );
        assert!(primary.lock(shard).seal().is_some());
    }
    assert_eq!(
        primary
            .lock(shard)
            .changesets_from(first)
            .map(|changesets| changesets.len()),
        Some(50)
    );
}

#[test]
fn the_writes_of_a_full_replica_do_not_pay_for_the_growth_of_its_copies() {
    const VALUE: &[u8] = &[b'v'; 1_000];
    let primary = keyspace(0, Policy::AllkeysLru, 1);
    let mut replica = Replica::new(&primary, Copying::begin(&primary, 3), START_MS);
    replica.incoming = IncomingSlots::of_hidden(migrating_slots());
    replica.keyspace.set_limit_bytes(16 << 20);
    let write = |keyspace: &Keyspace, number: usize| {
        keyspace.reclaimer(0).before_write(0).expect("a victim");
        set(
            keyspace,
            format!("{OWN}{number}").as_bytes(),
            VALUE,
            ExpiryUpdate::Clear,
            START_MS,
        );
    };
    for number in 0..20_000 {
        write(&replica.keyspace, number);
    }
    let own_keys = |replica: &Replica| replica.keyspace.slot_len(slot_of(OWN.as_bytes()));
    let before = own_keys(&replica);
    for number in 20_000..21_000 {
        set(
            &primary,
            format!("{}{number}", MIGRATING[0]).as_bytes(),
            VALUE,
            ExpiryUpdate::At(START_MS + 1),
            START_MS,
        );
        replica.catch_up(&primary, START_MS);
        write(&replica.keyspace, number);
    }
    assert!(
        own_keys(&replica).abs_diff(before) < 100,
        "{} of {before} keys",
        own_keys(&replica)
    );
    while replica.keyspace.maintain(0, START_MS + 10, true) != PendingWork::None {}
    for number in 21_000..23_000 {
        write(&replica.keyspace, number);
    }
    assert!(
        own_keys(&replica).abs_diff(before) < 100,
        "they have taken the room of expired copies"
    );
}

#[test]
fn only_a_long_backlog_counts_towards_maxmemory() {
    let primary = keyspace(0, Policy::AllkeysLru, 1);
    let slot = migrating_slots()[0];
    primary.lock(0).log_slots(&[local_slot(&primary, slot)]);
    let overwrite = |times: usize| {
        for _ in 0..times {
            set(
                &primary,
                MIGRATING[0].as_bytes(),
                &[b'v'; 1_000],
                ExpiryUpdate::Clear,
                START_MS,
            );
            assert!(primary.lock(0).seal().is_some());
        }
    };
    overwrite(1);
    let before = primary.used_bytes();
    overwrite(1_000);
    assert_eq!(primary.used_bytes(), before, "a full node would evict keys");
    assert!(primary.lock(0).log_buffer_bytes() > 1_000_000);
    overwrite(3_000);
    assert!(primary.used_bytes() > before + 2_000_000);
    // Overwritten values of a long string stay in memory until the replica has them, so they must
    // count.
    for _ in 0..11 {
        set(
            &primary,
            MIGRATING[0].as_bytes(),
            &vec![b'v'; 1 << 20],
            ExpiryUpdate::Clear,
            START_MS,
        );
        assert!(primary.lock(0).seal().is_some());
    }
    assert!(primary.used_bytes() > before + (12 << 20));
}

#[test]
fn a_log_beyond_its_bounds_is_dropped() {
    // Longer values of a hot key are not logged for each write.
    const VALUE_BYTES: usize = 200;
    let primary = keyspace(0, Policy::NoEviction, 1);
    let slot = migrating_slots()[0];
    let number = local_slot(&primary, slot);
    set(
        &primary,
        MIGRATING[0].as_bytes(),
        &[b'v'; VALUE_BYTES],
        ExpiryUpdate::Clear,
        START_MS,
    );
    let before = primary.used_bytes();
    let first = primary.lock(0).log_slots(&[number]);
    for _ in 0..ATOMIC_BATCH_BYTES_MAX / VALUE_BYTES {
        set(
            &primary,
            MIGRATING[0].as_bytes(),
            &[b'w'; VALUE_BYTES],
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    assert!(primary.used_bytes() < before + 3 * ATOMIC_BATCH_BYTES_MAX as u64);
    // A replica that needs the dropped changeset must receive a copy. The next one takes the place
    // of its number.
    set(
        &primary,
        MIGRATING[0].as_bytes(),
        &[b'x'; VALUE_BYTES],
        ExpiryUpdate::Clear,
        START_MS,
    );
    let changeset = primary.lock(0).seal().expect("a change");
    assert!(changeset.number > first && changeset.bytes() < ATOMIC_BATCH_BYTES_MAX / 2);
    assert_eq!(primary.lock(0).changesets_from(first), None);
    assert_eq!(
        primary.lock(0).changesets_from(changeset.number),
        Some(vec![changeset])
    );
    primary.lock(0).unlog_slots(&[number]);
    assert!(
        primary.lock(0).log_slots(&[number]) > first.next(),
        "no number is used twice"
    );
    primary.lock(0).unlog_slots(&[number]);
    assert!(primary.used_bytes() <= before);
}

/// Whole values would multiply the traffic of the clients by a hundred, and no replica would keep
/// up.
#[test]
fn small_changes_of_a_hot_key_make_few_records() {
    let primary = keyspace(0, Policy::AllkeysLru, 1);
    let mut replica = Replica::of(&primary);
    let name = format!("{}hot", MIGRATING[0]);
    let key = primary.shard_map().key(name.as_bytes());
    for appends in [true, false] {
        for number in 0..400u64 {
            let edited = primary.with_slot(key.slot, |db, _| {
                db.edit_string(&key, db.peek(&key), START_MS, |string| {
                    string.write_at(
                        if appends { string.len() } else { 0 },
                        &number.to_le_bytes(),
                    )
                })
            });
            edited.expect("room");
        }
        let bytes = replica.catch_up(&primary, START_MS);
        assert!((3_200..30_000).contains(&bytes), "{bytes} bytes");
        replica.compare(&primary, START_MS);
    }
}
