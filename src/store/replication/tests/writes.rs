//! Random writes of clients, also for the tests of replication.

use super::operations::RandomEdits;
use super::{MIGRATING, set};
use crate::db::collections::EditError;
use crate::db::put::NewValue;
use crate::db::{Db, ExpiryUpdate, Found};
use crate::entry::Metadata;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::replication::record::PART_BYTES;
use crate::string_attributes::{AttributesBuf, CacheTag};
use crate::value::ValueType;
use larder_base::rng::Rng;

/// Hash tag of keys that do not migrate.
pub(crate) const STAYING: &str = "{stays}";

/// One of `keys` keys. A few are longer than an entry holds, fewer longer than a record holds.
pub(crate) fn any_key(rng: &mut Rng, keys: u64) -> Vec<u8> {
    let number = rng.below(keys);
    let tag = if number.is_multiple_of(9) {
        STAYING
    } else {
        MIGRATING[number as usize % MIGRATING.len()]
    };
    let length = match number {
        3 => PART_BYTES + 77,
        5 => PART_BYTES * 2,
        _ if number.is_multiple_of(50) => 400,
        _ => 0,
    };
    format!("{tag}{number}{}", "x".repeat(length)).into_bytes()
}

fn any_value(rng: &mut Rng) -> Vec<u8> {
    let max = match rng.below(400) {
        0 => PART_BYTES as u64 * 3,
        1..=20 => 9000,
        _ => 150,
    };
    let length = rng.below(max) as usize;
    vec![rng.next_u64() as u8; length]
}

fn any_expiry(rng: &mut Rng, now_ms: u64) -> ExpiryUpdate {
    match rng.below(6) {
        0..=2 => ExpiryUpdate::Clear,
        3 => ExpiryUpdate::Keep,
        4 => ExpiryUpdate::At(now_ms + 1 + rng.below(3000)),
        _ => ExpiryUpdate::At(now_ms + 3_600_000),
    }
}

fn any_attributes(rng: &mut Rng) -> AttributesBuf {
    let names = [&b"red"[..], b"blue", &[b't'; 100]]
        .map(|name| CacheTag::new(name).filter(|_| rng.below(2) == 0));
    AttributesBuf::new(
        rng.below(3) as u32,
        rng.below(2) as u16,
        names.into_iter().flatten(),
    )
}

/// Runs a random write command on a key.
pub(crate) fn change_key(keyspace: &Keyspace, rng: &mut Rng, now_ms: u64, key: &[u8]) {
    let value = any_value(rng);
    let expiry = any_expiry(rng, now_ms);
    let choice = rng.below(20);
    if choice < 6 {
        return edit_collection(keyspace, rng, now_ms, key, &value);
    }
    if choice < 10 {
        set(keyspace, key, &value, expiry, now_ms);
        return;
    }
    let key = keyspace.shard_map().key(key);
    let mut shard = keyspace.lock(key.shard);
    let db = shard.db(0);
    let found = db.find(&key, now_ms);
    if choice < 12 {
        let expires_at_ms = expiry.resolve(|| None);
        let attributes = any_attributes(rng)
            .as_attributes()
            .for_expiration(expires_at_ms);
        let metadata = Metadata {
            expires_at_ms,
            raw: false,
            attributes: attributes.as_attributes(),
        };
        return db
            .put(
                &key,
                found,
                NewValue::String(value.into()),
                metadata,
                now_ms,
            )
            .expect("room");
    }
    let is_string = found.is_none_or(|found| db.value_type(found) == ValueType::String);
    match (choice, found) {
        (12..=14, _) if !is_string => {}
        (12, _) => {
            db.edit_string(&key, found, now_ms, |buffer| buffer.append(&value))
                .expect("room");
        }
        (13, _) => write_range(db, &key, found, rng.below(10_000) as usize, &value, now_ms),
        (14, Some(found)) => {
            let same: Vec<u8> = db
                .plain_string(found)
                .expect("a string")
                .iter()
                .map(|byte| !byte)
                .collect();
            db.overwrite(&key, found, &same, now_ms);
        }
        (15..=16, Some(found)) => {
            let expires_at_ms = if let ExpiryUpdate::At(expires_at_ms) = expiry {
                Some(expires_at_ms)
            } else {
                None
            };
            db.set_expiry(&key, found, expires_at_ms).expect("room");
        }
        (17, Some(found)) => db.touch(found, now_ms),
        (_, Some(found)) => db.remove(key.hashed, found),
        _ => {}
    }
}

/// Writes bytes into a string as SETRANGE does.
fn write_range(
    db: &mut Db,
    key: &Key<'_>,
    found: Option<Found>,
    offset: usize,
    bytes: &[u8],
    now_ms: u64,
) {
    if !found.is_some_and(|found| db.write_range(key, found, offset, bytes, now_ms)) {
        db.edit_string(key, found, now_ms, |buffer| buffer.write_at(offset, bytes))
            .expect("room");
    }
}

/// Edits a collection, or creates one.
fn edit_collection(keyspace: &Keyspace, rng: &mut Rng, now_ms: u64, key: &[u8], value: &[u8]) {
    let key = keyspace.shard_map().key(key);
    let mut shard = keyspace.lock(key.shard);
    let db = shard.db(0);
    let found = db.find(&key, now_ms);

    let mut edits = RandomEdits { rng, value, now_ms };
    let edited = match key.hashed.hash % 5 {
        0 => db.edit_value(&key, found, now_ms, |list| {
            edits.edit(list, RandomEdits::list)
        }),
        1 => db.edit_value(&key, found, now_ms, |set| edits.edit(set, RandomEdits::set)),
        2 => db.edit_value(&key, found, now_ms, |set| {
            edits.edit(set, RandomEdits::sorted_set)
        }),
        3 => db.edit_value(&key, found, now_ms, |hash| {
            edits.edit(hash, RandomEdits::hash)
        }),
        _ => db.edit_value(&key, found, now_ms, |stream| {
            edits.edit(stream, RandomEdits::stream)
        }),
    };
    if let (Err(EditError::WrongType), Some(found)) = (edited, found) {
        db.remove(key.hashed, found);
    }
}
