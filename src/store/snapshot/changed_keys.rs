//! Keys that changed since a snapshot began, for a Redis that replicates this server.
//!
//! The replica gets the current value of each such key, not the commands. So the snapshot needs no
//! common moment for all slots, and a key that changes often is sent once. One replica at a time
//! can follow.

use crate::entry_table::ValueBuffer;
use crate::keyspace::Keyspace;
use crate::replication::dirty_keys::DirtyKeys;
use crate::snapshot::records::put_attributes;
use crate::value::rdb::{self, Dialect};

/// Keys that one step reads.
const KEYS_PER_STEP: usize = 64;
/// Bytes of values after which a step reads no further key.
const BYTES_PER_STEP: usize = 128 * 1024;

/// The current state of a key that has changed.
#[derive(Debug, PartialEq, Eq)]
pub struct ChangedKey {
    pub db: usize,
    pub name: Box<[u8]>,
    /// A DUMP payload without its footer; empty if the key does not exist.
    pub value: Vec<u8>,
    /// Unix ms.
    pub expires_at_ms: Option<u64>,
}

/// The replica needs a new snapshot: a database was flushed or swapped, or too many keys have
/// changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangesLost;

/// The keys of one shard that had changed at one moment, and are not read yet.
#[derive(Debug)]
pub struct ShardChanges<'a> {
    keyspace: &'a Keyspace,
    shard: usize,
    /// The keys of each database that has any, with its number.
    keys: Vec<(usize, Box<DirtyKeys>)>,
}

/// The record of changed keys. Dropping it ends the record.
#[derive(Debug)]
pub struct ChangedKeys<'a> {
    keyspace: &'a Keyspace,
    databases: usize,
    /// Bound for the names in one database.
    max_bytes: usize,
}

impl<'a> ChangedKeys<'a> {
    /// Begins the record in the first `databases`. The names take at most `max_bytes` in each of
    /// them.
    pub fn begin(keyspace: &'a Keyspace, databases: usize, max_bytes: usize) -> Self {
        let record = Self {
            keyspace,
            databases,
            max_bytes,
        };
        record.set_all(|number| Some(record.empty_set(number)));
        record
    }

    /// The set for one shard of a database.
    fn empty_set(&self, number: usize) -> Box<DirtyKeys> {
        Box::new(DirtyKeys::with_limit(
            self.max_bytes / self.keyspace.map_of(number).database_shards().len(),
        ))
    }

    /// The recorded databases that have keys in a shard.
    fn databases_in(&self, shard: usize) -> impl Iterator<Item = usize> {
        (0..self.databases).filter(move |&number| {
            self.keyspace
                .map_of(number)
                .database_shards()
                .contains(&shard)
        })
    }

    fn set_all(&self, keys: impl Fn(usize) -> Option<Box<DirtyKeys>>) {
        for shard in 0..self.keyspace.shards() {
            let mut guard = self.keyspace.lock(shard);
            for number in self.databases_in(shard) {
                let db = guard.db(number);
                db.observers_mut().activate().changed_keys = keys(number);
                db.observers.release_if_idle();
            }
        }
    }

    /// Takes the names of all changed keys of a shard, in constant time.
    ///
    /// # Errors
    /// See [`ChangesLost`].
    pub fn take(&self, shard: usize) -> Result<ShardChanges<'a>, ChangesLost> {
        let mut guard = self.keyspace.lock(shard);
        let mut changes = ShardChanges {
            keyspace: self.keyspace,
            shard,
            keys: Vec::new(),
        };

        for number in self.databases_in(shard) {
            let db = guard.db(number);
            let keys = db
                .observers
                .get_mut()
                .and_then(|observers| observers.changed_keys.as_mut());
            let keys = keys.ok_or(ChangesLost)?;
            if keys.len() > 0 {
                changes
                    .keys
                    .push((number, std::mem::replace(keys, self.empty_set(number))));
                db.has_changed = true;
            }
        }
        Ok(changes)
    }
}

impl ShardChanges<'_> {
    /// Whether all keys are read.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Reads the next keys under one hold of the shard's lock, and none while a script has reserved
    /// the shard. A large value is encoded as a whole.
    ///
    /// # Errors
    /// See [`ChangesLost`].
    pub fn read(&mut self, dialect: Dialect, now_ms: u64) -> Result<Vec<ChangedKey>, ChangesLost> {
        let mut guard = self.keyspace.lock(self.shard);
        let mut changed = Vec::new();
        let mut bytes = 0;
        let mut buffer = ValueBuffer::default();

        // A script that has reserved the shard may have done only some of its writes.
        if self.keyspace.is_reserved(self.shard) {
            return Ok(changed);
        }

        while changed.len() < KEYS_PER_STEP && bytes < BYTES_PER_STEP {
            let Some((number, keys)) = self.keys.last_mut() else {
                break;
            };
            let mut batch = keys.take(1);
            if batch.flushed || batch.overflowed {
                return Err(ChangesLost);
            }
            let name = batch.keys.pop().ok_or(ChangesLost)?;

            let db = guard.db(*number);
            let found = db.peek_live(&db.table.shard_map.key(&name), now_ms);
            let mut value = Vec::new();
            if let Some(found) = found
                && let Some(plain) = db.plain_value(found, &mut buffer)
            {
                rdb::encode(plain, dialect, &mut value);
                put_attributes(&mut value, db.attributes(found));
            }
            let expires_at_ms = found.and_then(|found| db.expires_at_ms(found));

            bytes += value.len();
            changed.push(ChangedKey {
                db: *number,
                name,
                value,
                expires_at_ms,
            });

            if keys.len() == 0 {
                self.keys.pop();
            }
        }

        Ok(changed)
    }
}

impl Drop for ChangedKeys<'_> {
    fn drop(&mut self) {
        self.set_all(|_| None);
    }
}
