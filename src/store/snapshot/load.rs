//! Stores the keys of a snapshot. They may use the overdraft until the indexes are packed, so all
//! keys of a full server fit again.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;

use crate::db::Db;
use crate::db::put::NewValue;
use crate::entry::Metadata;
use crate::expiry::by_time::FIRST;
use crate::key::ShardMap;
use crate::keyspace::Keyspace;
use crate::snapshot::records::KeyMeta;

/// Keys that are stored under one hold of a shard's lock.
pub const LOADED_PER_STEP: usize = 256;
/// Approximate memory of an entry beyond key and value.
const ENTRY_OVERHEAD_BYTES: usize = 24;

/// A key of a snapshot.
#[derive(Debug)]
pub struct LoadedKey<'a> {
    pub db: usize,
    pub name: Cow<'a, [u8]>,
    pub meta: KeyMeta<'a>,
    pub value: NewValue<'a>,
}

impl LoadedKey<'_> {
    /// Approximate memory of the entry.
    pub fn bytes(&self) -> usize {
        self.name.len()
            + self.value.bytes()
            + self.meta.attributes.memory_bytes()
            + ENTRY_OVERHEAD_BYTES
    }

    /// Returns whether the key was stored.
    fn store(self, db: &mut Db, shard_map: &ShardMap, now_ms: u64) -> bool {
        let Self {
            name, meta, value, ..
        } = self;
        let key = &shard_map.key(&name);
        let found = db.peek(key);
        let metadata = Metadata {
            expires_at_ms: meta.expires_at_ms,
            raw: meta.raw,
            attributes: meta.attributes,
        };
        db.put_transferred(
            key,
            found,
            value,
            metadata,
            meta.access_stats(now_ms),
            now_ms,
        )
        .is_ok()
    }
}

impl Keyspace {
    /// Runs `load`, which stores all keys of a snapshot. The caller must hold no lock.
    pub fn load_snapshot(&self, load: impl FnOnce()) {
        self.ledger.is_loading.store(true, Relaxed);
        load();

        // Clients write keys about in the order of their expirations, and a snapshot has them in
        // that of their hashes. So the expiry indexes are larger now than they were before.
        if self.ledger.budget().is_nearly_full() {
            for shard in 0..self.shards() {
                let numbers: Vec<usize> = self.lock(shard).dbs().map(|(db, _)| db).collect();
                for number in numbers {
                    self.pack_expiry_index(shard, number);
                }
            }
        }
        self.ledger.is_loading.store(false, Relaxed);
    }

    /// Packs one set under each hold of the lock.
    fn pack_expiry_index(&self, shard: usize, number: usize) {
        let mut next = Some(FIRST);
        while let Some(from) = next {
            let mut guard = self.lock(shard);
            guard.exact = true;
            let db = guard.db(number);
            db.has_changed = true;
            next = db
                .expiry
                .pack(from, |handle| db.table.deadline_ms(handle).unwrap_or(0));
        }
    }

    /// Stores keys that belong to one shard, under one hold of its lock, and empties the list.
    /// Returns the number of keys for which the arena of the shard has no room.
    pub fn load_keys(&self, shard: usize, keys: &mut Vec<LoadedKey<'_>>, now_ms: u64) -> usize {
        let wanted_bytes = keys.iter().map(LoadedKey::bytes).sum();
        self.train_if_needed(wanted_bytes);
        // As in Redis, the keys are loaded even if none can be evicted. Writes are refused then.
        let _ = self.reclaimer(shard).before_load(wanted_bytes);
        let mut guard = self.lock(shard);
        let mut refused = 0;
        for key in keys.drain(..) {
            let number = key.db;
            if !key.store(guard.db(number), self.map_of(number), now_ms) {
                refused += 1;
            }
        }
        refused
    }
}
