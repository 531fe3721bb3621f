//! Attributes through all operations of the store, and the index of tags.

use super::{
    ATTRIBUTES_BYTES_MAX, Attributes, AttributesBuf, CacheTag, Freshness, TAG_BYTES_MAX,
    TAG_LINK_BYTES, TAGS_MAX,
};
use crate::db::put::NewValue;
use crate::db::{Db, ExpiryUpdate};
use crate::entry::Metadata;
use crate::expiry::active::ActiveExpiry;
use crate::index::purge::{PurgeStep, PurgeVisitor};
use crate::key::{Key, ShardMap};
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::memory::arena::CELL_BYTES_MAX;
use crate::memory::defrag::Defragmenter;
use crate::replication::digest::SlotChecksum;
use crate::replication::export::SlotExport;
use crate::replication::incoming::IncomingSlots;
use crate::replication::record::PART_BYTES;
use crate::replication::slots::SlotRole;
use crate::replication::tests::{START_MS, keyspace, migrating_slots, send_all, set};
use larder_base::slot::slot_of;
use larder_cache_policy::eviction_policy::Policy;

const COST_MS: u16 = 70;
const STALE_SECONDS: u32 = 60;
const EXPIRES_AT_MS: u64 = START_MS + 1000;
const WINDOW_END_MS: u64 = EXPIRES_AT_MS + STALE_SECONDS as u64 * 1000;

fn tag(name: &str) -> CacheTag<'_> {
    CacheTag::new(name.as_bytes()).expect("a valid name")
}

fn encode(stale_seconds: u32, cost_ms: u16, tags: &[&str]) -> AttributesBuf {
    AttributesBuf::new(stale_seconds, cost_ms, tags.iter().map(|name| tag(name)))
}

fn all_attributes() -> AttributesBuf {
    encode(STALE_SECONDS, COST_MS, &["red", "blue"])
}

fn put(db: &mut Db, name: &[u8], value: &[u8], attributes: &AttributesBuf) {
    let key = db.table.shard_map.key(name);
    let metadata = Metadata {
        expires_at_ms: Some(EXPIRES_AT_MS),
        raw: false,
        attributes: attributes.as_attributes(),
    };
    db.put(
        &key,
        db.peek(&key),
        NewValue::String(value.into()),
        metadata,
        START_MS,
    )
    .expect("room");
}

fn attributes_of(db: &Db, key: &Key<'_>) -> AttributesBuf {
    db.validate();
    db.attributes(db.peek(key).expect("the entry exists"))
        .into()
}

/// Removes all entries with a tag in steps of `max`, and returns the keys that had not expired.
fn purge(
    db: &mut Db,
    name: &str,
    max: usize,
    is_selected: impl Fn(LocalSlot) -> bool,
) -> Vec<Vec<u8>> {
    let mut removed = Vec::new();
    let mut next = Some(LocalSlot::FIRST);
    while let Some(from) = next {
        let before = db.table.index.entries();
        let visitor = PurgeVisitor {
            enter_slot: &is_selected,
            on_removed: |key: &[u8]| removed.push(key.to_vec()),
        };
        next = PurgeStep {
            db,
            now_ms: START_MS,
            visitor,
        }
        .purge_tag(tag(name), from, max);
        assert!(before - db.table.index.entries() <= max);
    }
    db.validate();
    removed
}

/// A key and a value for each form of a string: in its entry, nearly too long for that, as an
/// object, in several records, and with a key that its object holds.
fn forms() -> Vec<(Vec<u8>, Vec<u8>)> {
    let lengths = [
        (1, 10),
        (1, 1000),
        (1, CELL_BYTES_MAX - 35),
        (1, 20_000),
        (1, 2 * PART_BYTES),
        (300, 10),
    ];
    let form = |(key, value): (usize, usize)| {
        (
            format!("{{a}}{}", "k".repeat(key)).into_bytes(),
            vec![b'v'; value],
        )
    };
    lengths.map(form).into()
}

fn new_db() -> Db {
    Db::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, START_MS)
}

#[test]
fn only_valid_bytes_are_attributes() {
    let encoded = encode(STALE_SECONDS, COST_MS, &["red", "blue", "red"]);
    let parsed = Attributes::parse(encoded.as_attributes().as_bytes()).expect("valid");
    assert_eq!(
        (parsed.stale_seconds(), parsed.cost_ms()),
        (STALE_SECONDS, COST_MS)
    );
    assert_eq!(Vec::from_iter(parsed.tags()), [tag("red"), tag("blue")]);
    assert!(encode(0, 0, &[]).as_attributes().is_empty());

    let names: Vec<String> = (0..TAGS_MAX)
        .map(|number| format!("{number:TAG_BYTES_MAX$}"))
        .collect();
    let longest = AttributesBuf::new(1, 1, names.iter().map(|name| tag(name)));
    let longest = longest.as_attributes().as_bytes();
    assert!(longest.len() == ATTRIBUTES_BYTES_MAX && Attributes::parse(longest).is_some());
    let too_many = [longest, b"\x01a"].concat();
    for invalid in [
        &b""[..],
        b"\x04",
        b"\x01\x00",
        b"\x02\x00\x00\x00",
        b"\x00\x00",
        b"\x00\x02a",
        &too_many,
    ] {
        assert_eq!(Attributes::parse(invalid), None, "{invalid:?}");
    }
}

#[test]
fn edits_keep_the_attributes_and_drop_the_cost() {
    for (name, value) in forms() {
        let mut db = new_db();
        let key = db.table.shard_map.key(&name);
        let edits: [fn(&mut Db, &Key<'_>); 3] = [
            |db, key| {
                _ = db.edit_string(key, db.peek(key), START_MS, |string| {
                    string.append(&[b'x'; 40])
                })
            },
            |db, key| {
                assert!(db.write_range(key, db.peek(key).expect("it exists"), 1, b"x", START_MS))
            },
            |db, key| {
                _ = db.edit_string(key, db.peek(key), START_MS, |string| {
                    string.pad(3 * PART_BYTES)
                })
            },
        ];
        for edit in edits {
            put(&mut db, &name, &value, &all_attributes());
            edit(&mut db, &key);
            assert_eq!(attributes_of(&db, &key), all_attributes().without_cost());
        }
        assert_eq!(attributes_of(&db, &key).as_attributes().cost_ms(), 0);

        put(&mut db, &name, &value, &all_attributes());
        // This time takes more bytes, which moves the longest string out of its entry.
        db.set_expiry(&key, db.peek(&key).expect("it exists"), Some(1 << 60))
            .expect("room");
        assert_eq!(attributes_of(&db, &key), all_attributes());
        db.set_expiry(&key, db.peek(&key).expect("it exists"), None)
            .expect("room");
        assert_eq!(
            attributes_of(&db, &key),
            encode(0, COST_MS, &["red", "blue"])
        );
        assert_eq!(
            &*db.plain_string(db.peek(&key).expect("it exists"))
                .expect("a string"),
            value
        );
    }
}

#[test]
fn defragmentation_moves_tags_and_stale_marks() {
    let mut db = new_db();
    let name = |number: u32| format!("key:{number:05}").into_bytes();
    for number in 0..20_000 {
        let attributes = if number % 10 == 0 {
            all_attributes()
        } else {
            encode(STALE_SECONDS, COST_MS, &["old", "grey"])
        };
        put(&mut db, &name(number), &[b'v'; 100], &attributes);
    }
    assert_eq!(purge(&mut db, "old", 100, |_| true).len(), 18_000);
    assert_eq!(ActiveExpiry::new(&mut db).expire(EXPIRES_AT_MS, 1000), 1000);
    let before = db.used_bytes();
    while Defragmenter::new(&mut db).defrag_slice(true) {}
    assert!(db.used_bytes() < before / 2, "no entry has moved");
    assert_eq!(
        (
            attributes_of(&db, &db.table.shard_map.key(&name(19_990))),
            db.attribute_index.stale_entries
        ),
        (all_attributes(), 1000)
    );
    assert_eq!(purge(&mut db, "blue", 100, |_| true).len(), 2000);
    assert_eq!((db.entries(), db.attribute_index.bytes()), (0, 0));
}

/// Copies the slots of a source as a migration does.
fn copy(source: &Keyspace, target: &Keyspace, now_ms: u64) {
    let mut export = SlotExport::begin(source, &migrating_slots()).expect("no copy is in progress");
    let mut incoming = IncomingSlots::begin(target, &migrating_slots());
    send_all(&mut export, &mut incoming, source, target, now_ms);
    export.end(source);
}

#[test]
fn fresh_and_stale_entries_migrate_with_their_attributes() {
    for (name, value) in forms() {
        for (now_ms, freshness) in [
            (START_MS, Freshness::Fresh),
            (EXPIRES_AT_MS, Freshness::Stale),
        ] {
            let [source, target] = [1, 2].map(|seed| keyspace(0, Policy::AllkeysLru, seed));
            put(source.lock(0).db(0), &name, &value, &all_attributes());
            ActiveExpiry::new(source.lock(0).db(0)).expire(now_ms, 1);
            copy(&source, &target, now_ms);
            let key = target.shard_map().key(&name);
            let mut shard = target.lock(0);
            let db = shard.db(0);
            assert_eq!(attributes_of(db, &key), all_attributes());
            assert_eq!(
                db.table
                    .freshness(db.peek(&key).expect("it has arrived").handle, now_ms),
                freshness
            );
            assert!(
                purge(db, "red", 1, |_| true).is_empty(),
                "the slot is hidden"
            );
            SlotRole::new(db, key.hashed.slot).show();
            assert_eq!(purge(db, "red", 1, |_| true), [name.as_slice()]);
        }
    }
}

#[test]
fn the_checksum_of_an_entry_covers_its_attributes() {
    let [source, target] = [1, 2].map(|seed| keyspace(0, Policy::AllkeysLru, seed));
    let key = target.shard_map().key(b"{a}k");
    put(source.lock(0).db(0), key.bytes, b"v", &all_attributes());
    put(
        target.lock(0).db(0),
        key.bytes,
        b"v",
        &encode(STALE_SECONDS, COST_MS, &["red"]),
    );
    let [own, theirs] = [source, target]
        .map(|node| SlotChecksum::of_key(node.lock(0).db(0), key.bytes, 7, START_MS).sum);
    assert_ne!(own, theirs);
}

#[test]
fn a_stale_entry_expires_once_and_stays_until_the_end_of_its_window() {
    let mut db = new_db();
    let [read, swept] = [&b"read"[..], b"swept"].map(|name| db.table.shard_map.key(name));
    for key in [read, swept] {
        put(&mut db, key.bytes, b"v", &all_attributes());
    }
    assert!(db.peek_stale(&read, EXPIRES_AT_MS - 1).is_none());
    for now_ms in [EXPIRES_AT_MS, WINDOW_END_MS - 1] {
        assert!(db.find(&read, now_ms).is_none());
        ActiveExpiry::new(&mut db).expire(now_ms, 10);
        db.validate();
        assert!(
            [read, swept]
                .iter()
                .all(|key| db.peek_stale(key, now_ms).is_some())
        );
        assert_eq!(
            (db.attribute_index.stale_entries, db.removals.expired),
            (2, 2)
        );
    }
    assert!(
        db.peek_stale(&read, WINDOW_END_MS).is_none() && db.find(&read, WINDOW_END_MS).is_none()
    );
    assert_eq!(ActiveExpiry::new(&mut db).expire(WINDOW_END_MS, 10), 1);
    db.validate();
    assert_eq!(
        (
            db.entries(),
            db.removals.expired,
            db.attribute_index.bytes()
        ),
        (0, 2, 0)
    );
}

#[test]
fn a_write_replaces_a_stale_entry() {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    put(keyspace.lock(0).db(0), b"k", b"old", &all_attributes());
    set(&keyspace, b"k", b"new", ExpiryUpdate::Keep, EXPIRES_AT_MS);
    let mut shard = keyspace.lock(0);
    let db = shard.db(0);
    db.validate();
    let found = db.peek(&db.table.shard_map.key(b"k")).expect("it was set");
    assert_eq!(
        (
            db.entries(),
            &*db.plain_string(found).expect("a string"),
            db.metadata(found)
        ),
        (1, &b"new"[..], Metadata::default())
    );
}

#[test]
fn a_purge_removes_only_its_tag_in_the_selected_slots() {
    let mut db = new_db();
    for number in 0..600 {
        let name = format!("{{{}}}{number}", number % 3);
        put(
            &mut db,
            name.as_bytes(),
            b"v",
            &encode(0, 0, &[if number % 2 == 0 { "even" } else { "odd" }]),
        );
    }
    let spared = db.table.shard_map.slot_in_shard(slot_of(b"1"));
    let removed = purge(&mut db, "even", 7, |slot| slot != spared);
    assert!(removed.len() == 200 && removed.iter().all(|key| !key.starts_with(b"{1}")));
    assert_eq!(
        (purge(&mut db, "even", 7, |_| true).len(), db.entries()),
        (100, 300)
    );
}

#[test]
fn a_purge_spares_another_tag_with_the_same_hash() {
    let mut db = new_db();
    let mut names = std::collections::HashMap::new();
    let collision = (0..)
        .map(|number: u32| number.to_string())
        .find_map(|name| {
            Some([
                names.insert(
                    db.table.shard_map.hash(name.as_bytes()) as u32,
                    name.clone(),
                )?,
                name,
            ])
        });
    let [purged, spared] = collision.expect("32 bits collide");
    for number in 0..50 {
        let name = if number == 40 { &purged } else { &spared };
        put(
            &mut db,
            format!("{{a}}{number}").as_bytes(),
            b"v",
            &encode(0, 0, &[name]),
        );
    }
    assert_eq!(purge(&mut db, &purged, 3, |_| true), [b"{a}40"]);
}

#[test]
fn the_tag_index_counts_as_used_memory() {
    let overhead_bytes = |tags: &[&str]| {
        let mut db = new_db();
        put(&mut db, b"k", b"v", &encode(0, 0, tags));
        // The eviction queue depends on the size of the cell.
        db.overhead_bytes() - db.ghost_bytes()
    };
    assert_eq!(
        overhead_bytes(&["a", "b"]),
        overhead_bytes(&[]) + 2 * TAG_LINK_BYTES
    );
}
