//! Keys that changed since a snapshot began, for a Redis that replicates this server.
//!
//! The replica gets the current value of each such key, or the [edits](super::collection_edits) of
//! a large collection, but not the commands. So the snapshot needs no common moment for all slots,
//! and a key that changes often is sent once. One replica at a time can follow.

use crate::db::Db;
use crate::entry_table::ValueBuffer;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::snapshot::collection_edits::{CollectionEdit, EditSteps};
use crate::snapshot::pending_keys::PendingKeys;
use crate::snapshot::records::put_attributes;
use crate::value::dirty_elements::Tracker;
use crate::value::rdb::{self, Dialect};

/// Keys that one step reads.
const KEYS_PER_STEP: usize = 64;
/// Bytes of values after which a step reads no further key.
const BYTES_PER_STEP: usize = 128 * 1024;

/// What the replica must do with a key.
#[derive(Debug)]
pub enum KeyUpdate {
    Remove,
    /// A DUMP payload without its footer.
    Restore(Vec<u8>),
    /// If more follow, the next update is of the same key, and no client may see it before that.
    Edit {
        edits: Vec<CollectionEdit>,
        has_more: bool,
    },
}

/// A key that has changed.
#[derive(Debug)]
pub struct ChangedKey {
    pub db: usize,
    pub name: Box<[u8]>,
    pub update: KeyUpdate,
    /// Unix ms.
    pub expires_at_ms: Option<u64>,
}

/// The replica needs a new snapshot: a database was flushed or swapped, or clients change more
/// than it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangesLost;

/// The keys of one shard that had changed at one moment, and are not read yet.
#[derive(Debug)]
pub struct ShardChanges<'a> {
    keyspace: &'a Keyspace,
    shard: usize,
    /// The databases that have such keys.
    databases: Vec<usize>,
    /// The key of the last database that is being read, with its edits so far.
    current: Option<(Box<[u8]>, EditSteps)>,
    /// The bytes by which the edits of a collection may exceed twice its size.
    max_bytes: usize,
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
    /// Begins the record in the first `databases`, for each slot when a
    /// [walk for the replica](super::walk::SnapshotWalk::for_replica) reaches it. The names take at
    /// most `max_bytes` in each database.
    pub fn begin(keyspace: &'a Keyspace, databases: usize, max_bytes: usize) -> Self {
        let record = Self {
            keyspace,
            databases,
            max_bytes,
        };

        record.for_each_db(|number, db| {
            let shard_map = keyspace.map_of(number);
            let max_bytes = max_bytes / shard_map.database_shards().len();
            let pending = PendingKeys::new(max_bytes, shard_map.slots_per_shard());
            db.observers_mut().activate().changed_keys = Some(Box::new(pending));
        });
        record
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

    fn for_each_db(&self, visit: impl Fn(usize, &mut Db)) {
        for shard in 0..self.keyspace.shards() {
            let mut guard = self.keyspace.lock(shard);
            for number in self.databases_in(shard) {
                visit(number, guard.db(number));
            }
        }
    }

    /// Begins to read the keys of a shard that have changed until now.
    ///
    /// # Errors
    /// See [`ChangesLost`].
    pub fn take(&self, shard: usize) -> Result<ShardChanges<'a>, ChangesLost> {
        let mut guard = self.keyspace.lock(shard);
        let mut databases = Vec::new();
        for number in self.databases_in(shard) {
            if pending_keys(guard.db(number))?.names.len() > 0 {
                databases.push(number);
            }
        }

        Ok(ShardChanges {
            keyspace: self.keyspace,
            shard,
            databases,
            current: None,
            max_bytes: self.max_bytes,
        })
    }
}

impl Drop for ChangedKeys<'_> {
    fn drop(&mut self) {
        self.for_each_db(|_, db| {
            let pending = db.observers_mut().activate().changed_keys.take();
            for name in pending.iter().flat_map(|pending| pending.trackers.keys()) {
                let key = db.table.shard_map.key(name);
                db.encoder()
                    .with_object(&key, 0, |value| value.stop_tracking(Tracker::Redis));
            }
            db.observers.release_if_idle();
        });
    }
}

fn pending_keys(db: &mut Db) -> Result<&mut PendingKeys, ChangesLost> {
    db.observers.changed_keys_mut().ok_or(ChangesLost)
}

impl ShardChanges<'_> {
    /// Whether all keys are read.
    pub fn is_empty(&self) -> bool {
        self.databases.is_empty()
    }

    /// Reads the next keys under one hold of the shard's lock, and none while a script has reserved
    /// the shard. A string is encoded as a whole.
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

        while changed.len() < KEYS_PER_STEP
            && bytes < BYTES_PER_STEP
            && let Some(&number) = self.databases.last()
        {
            let db = guard.db(number);
            db.has_changed = true;
            let (name, mut steps) = match self.current.take() {
                Some(current) => current,
                None => (take_name(db)?, EditSteps::default()),
            };

            let key = db.table.shard_map.key(&name);
            let earlier_bytes = steps.bytes;
            let update = match self.next_edits(db, &key, &mut steps, now_ms)? {
                Some(edits) => edits,
                None => whole_value(db, &key, dialect, now_ms, &mut buffer),
            };
            let found = db.peek_live(&key, now_ms);

            bytes += steps.bytes - earlier_bytes;
            match &update {
                KeyUpdate::Edit { has_more: true, .. } => {
                    self.current = Some((name.clone(), steps))
                }
                KeyUpdate::Restore(value) => bytes += value.len(),
                KeyUpdate::Edit { .. } | KeyUpdate::Remove => {}
            }
            changed.push(ChangedKey {
                db: number,
                name,
                update,
                expires_at_ms: found.and_then(|found| db.expires_at_ms(found)),
            });

            if self.current.is_none() && pending_keys(db)?.names.is_between_rounds() {
                self.databases.pop();
            }
        }

        Ok(changed)
    }

    /// Takes one step over a large collection; `None` if the key has another value or none.
    fn next_edits(
        &self,
        db: &mut Db,
        key: &Key<'_>,
        steps: &mut EditSteps,
        now_ms: u64,
    ) -> Result<Option<KeyUpdate>, ChangesLost> {
        let copy = pending_keys(db)?.trackers.remove(key.bytes);
        let stepped = db.encoder().with_object(key, now_ms, |value| {
            let mut copy = copy
                .filter(|copy| copy.follows(value))
                .or_else(|| steps.start_over(value))?;
            let is_done = steps.step(value, &mut copy);
            Some((copy, is_done, value.plain_bytes()))
        });
        let Some((copy, is_done, plain_bytes)) = stepped.flatten() else {
            return Ok(None);
        };
        pending_keys(db)?.add_tracker(key.bytes, copy);

        // The replica holds all edits until the last one.
        if steps.bytes > 2 * plain_bytes + self.max_bytes {
            return Err(ChangesLost);
        }
        Ok(Some(KeyUpdate::Edit {
            edits: std::mem::take(&mut steps.edits),
            has_more: !is_done,
        }))
    }
}

/// Takes the name of the next changed key.
fn take_name(db: &mut Db) -> Result<Box<[u8]>, ChangesLost> {
    let mut batch = pending_keys(db)?.names.take(1);
    let is_complete = !batch.flushed && !batch.overflowed;
    batch.keys.pop().filter(|_| is_complete).ok_or(ChangesLost)
}

fn whole_value(
    db: &Db,
    key: &Key<'_>,
    dialect: Dialect,
    now_ms: u64,
    buffer: &mut ValueBuffer,
) -> KeyUpdate {
    let Some(found) = db.peek_live(key, now_ms) else {
        return KeyUpdate::Remove;
    };
    let Some(plain) = db.plain_value(found, buffer) else {
        return KeyUpdate::Remove;
    };

    let mut value = Vec::new();
    rdb::encode(plain, dialect, &mut value);
    put_attributes(&mut value, db.attributes(found));
    KeyUpdate::Restore(value)
}
