//! Keys that changed since a snapshot began, for a Redis that replicates this server.
//!
//! The replica gets the current value of each such key, not the commands. So the snapshot needs no common moment for
//! all slots, and a key that changes often is sent once. One replica at a time can follow.

use crate::store::keyspace::Keyspace;
use crate::store::transfer::dirty_keys::DirtyKeys;
use crate::store::value::rdb::{self, Dialect};

/// Keys that one step reads.
const KEYS_PER_STEP: usize = 64;
/// Bytes of values after which a step reads no further key.
const BYTES_PER_STEP: usize = 128 * 1024;

/// The current state of a key that has changed.
#[derive(Debug, PartialEq, Eq)]
pub struct ChangedKey {
    pub db: usize,
    pub name: Box<[u8]>,
    /// Type byte and body in RDB format; empty if the key does not exist.
    pub value: Vec<u8>,
    /// Unix ms.
    pub expires_at_ms: Option<u64>,
}

/// The replica needs a new snapshot: a database was flushed or swapped, or too many keys have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangesLost;

/// The record of changed keys. Dropping it ends the record.
#[derive(Debug)]
pub struct ChangedKeys<'a> {
    keyspace: &'a Keyspace,
    databases: usize,
}

impl<'a> ChangedKeys<'a> {
    /// Begins the record in the first `databases`. The names take at most `max_bytes` in each of them.
    pub fn begin(keyspace: &'a Keyspace, databases: usize, max_bytes: usize) -> Self {
        let record = Self { keyspace, databases };
        record.set_all(|| Some(Box::new(DirtyKeys::with_limit(max_bytes / keyspace.shards()))));
        record
    }

    fn set_all(&self, keys: impl Fn() -> Option<Box<DirtyKeys>>) {
        for shard in 0..self.keyspace.shards() {
            let mut shard = self.keyspace.lock(shard);
            for number in 0..self.databases {
                let db = shard.db(number);
                db.observers.get_or_insert_default().changed_keys = keys();
                db.release_idle_observers();
            }
        }
    }

    /// Takes some changed keys of a shard, under one hold of its lock. A large value is encoded as a whole.
    ///
    /// # Errors
    /// See [`ChangesLost`].
    pub fn take(&self, shard: usize, now_ms: u64) -> Result<Vec<ChangedKey>, ChangesLost> {
        let mut guard = self.keyspace.lock(shard);
        let mut changed = Vec::new();
        let mut bytes = 0;
        if self.keyspace.reserved_shards() >> shard & 1 != 0 {
            return Ok(changed);
        }
        for number in 0..self.databases {
            let db = guard.db(number);
            for _ in 0..KEYS_PER_STEP {
                let keys = db.observers.as_mut().and_then(|observers| observers.changed_keys.as_mut());
                let keys = keys.ok_or(ChangesLost)?;
                if keys.len() == 0 || bytes >= BYTES_PER_STEP {
                    break;
                }
                let mut batch = keys.take(1);
                let name =
                    batch.keys.pop().filter(|_| !batch.flushed && !batch.overflowed).ok_or(ChangesLost)?;
                let found = db.peek_live(&db.shard_map.key(&name), now_ms);
                let mut value = Vec::new();
                if let Some(found) = found {
                    rdb::encode(db.value(found), Dialect::Redis, &mut value);
                }
                let expires_at_ms = found.and_then(|found| db.expires_at_ms(found));
                bytes += value.len();
                db.has_changed = true;
                changed.push(ChangedKey { db: number, name, value, expires_at_ms });
            }
        }
        Ok(changed)
    }
}

impl Drop for ChangedKeys<'_> {
    fn drop(&mut self) {
        self.set_all(|| None);
    }
}
