//! Fuzz target: the dictionary that another node offers, and the stored bytes that it sends.
//!
//! The input is a sequence of pieces, each behind its length in two bytes. The first piece is the
//! offer, and each other one the payload of a compressed value.
//!
//! No input may cause a panic. A string has its announced length or is a counted miss. No
//! dictionary changes a value that is compressed with it, or stays after its last value.

use std::sync::{Arc, OnceLock};

use larder::base::slot::slot_of;
use larder::cache_policy::eviction_policy::Policy;
use larder::store::compression::Mode;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::entry::Queue;
use larder::store::entry_table::ValueBuffer;
use larder::store::key::ShardMap;
use larder::store::keyspace::Keyspace;
use larder::store::replication::incoming::IncomingSlots;
use larder::store::replication::record::{BodyKind, EntryMeta, Record};

const NOW_MS: u64 = 1_800_000_000_000;
const KEY: &[u8] = b"a";
/// Values of one input. Each may expand to megabytes.
const VALUES_MAX: usize = 8;

static KEYSPACE: OnceLock<Arc<Keyspace>> = OnceLock::new();

pub fn run(input: &[u8]) {
    let keyspace = KEYSPACE.get_or_init(|| {
        let shard_map = ShardMap::seeded(0, 1);
        Arc::new(Keyspace::new(shard_map, Policy::AllkeysLru, 0, 1, NOW_MS))
    });
    let mut pieces = pieces(input);
    // A keyspace without a dictionary takes an offer at once.
    keyspace.set_compression(Mode::Yes);
    keyspace.consider_offer(pieces.next().unwrap_or_default());

    let slot = slot_of(KEY);
    let mut incoming = IncomingSlots::begin(keyspace, &[slot]);
    incoming.dictionary = keyspace.dictionary();
    for payload in pieces.take(VALUES_MAX) {
        if incoming.apply(keyspace, &record(payload), NOW_MS).is_ok() {
            assert!(incoming.dictionary.is_some());
            read(keyspace);
        }
    }
    drop(incoming);
    keyspace.show_slots([slot]);
    write_and_read(keyspace, &input.repeat(2));

    while !keyspace.purge_slot(slot, usize::MAX) {}
    keyspace.set_compression(Mode::No);
    assert_eq!(keyspace.compression_stats().dictionary_bytes, 0);
}

/// A length beyond the end stands for the rest, so that most changes of an input keep its pieces.
fn pieces(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, behind) = rest.split_first_chunk()?;
        let length = usize::from(u16::from_le_bytes(*length)).min(behind.len());
        rest = &behind[length..];
        Some(&behind[..length])
    })
}

fn record(payload: &[u8]) -> Vec<u8> {
    let meta = EntryMeta {
        body: BodyKind::Compressed,
        raw: false,
        expires_at_ms: None,
        queue: Queue::Small,
        frequency: 0,
        accessed_ms: NOW_MS,
    };
    let entry = Record::Entry {
        meta,
        attributes: Default::default(),
        key: KEY,
        value: payload,
    };

    let mut bytes = Vec::new();
    entry.encode_into(&mut bytes);
    bytes
}

fn read(keyspace: &Keyspace) {
    let unreadable_values = || keyspace.compression_stats().unreadable_values;
    let before = unreadable_values();
    let key = keyspace.shard_map().key(KEY);
    let is_missed = keyspace.with_slot(key.slot, |db, _| {
        let found = db.peek(&key).expect("the value was stored");
        let Some(string) = db.string(found) else {
            let _ = db.plain_value(found, &mut ValueBuffer::default());
            return false;
        };

        let length = db.plain_string(found).map(|plain| plain.len());
        assert!(length.is_none_or(|length| length == string.len()));
        length.is_none()
    });
    assert!(!is_missed || unreadable_values() > before);
}

fn write_and_read(keyspace: &Keyspace, bytes: &[u8]) {
    let key = keyspace.shard_map().key(KEY);
    keyspace.with_slot(key.slot, |db, _| {
        let new = NewString { bytes, raw: false };
        db.set_string(&key, db.peek(&key), new, ExpiryUpdate::Clear, NOW_MS)
            .expect("room");

        let plain = db.plain_string(db.peek(&key).expect("it was written"));
        assert!(plain.is_none_or(|plain| *plain == *bytes));
    });
}
