//! Stores the keys of a snapshot. Eviction runs first, as for a client's write.

use std::borrow::Cow;

use crate::store::capture::records::KeyMeta;
use crate::store::db::{Db, ExpiryUpdate, NewString, access_clock};
use crate::store::key::Key;
use crate::store::keyspace::{Keyspace, OutOfMemory};
use crate::store::value::Value;

/// Keys that are stored under one hold of a shard's lock.
pub const LOADED_PER_STEP: usize = 256;
/// Approximate memory of an entry beyond key and value.
const ENTRY_OVERHEAD_BYTES: usize = 24;

/// A decoded value. A string is copied from the file into its entry.
#[derive(Debug)]
pub enum LoadedValue<'a> {
    String(Cow<'a, [u8]>),
    Collection(Value),
}

/// A key of a snapshot.
#[derive(Debug)]
pub struct LoadedKey<'a> {
    pub db: usize,
    pub name: Cow<'a, [u8]>,
    pub meta: KeyMeta,
    pub value: LoadedValue<'a>,
}

impl LoadedKey<'_> {
    /// Approximate memory of the entry.
    pub fn bytes(&self) -> usize {
        let value_bytes = match &self.value {
            LoadedValue::String(string) => string.len(),
            LoadedValue::Collection(value) => value.heap_bytes(),
        };
        self.name.len() + value_bytes + ENTRY_OVERHEAD_BYTES
    }
}

impl Keyspace {
    /// Stores keys that belong to one shard, under one hold of its lock, and empties the list. Returns the number of
    /// keys for which there is no room.
    pub fn load_keys(&self, shard: usize, keys: &mut Vec<LoadedKey<'_>>, now_ms: u64) -> usize {
        let wanted_bytes = keys.iter().map(LoadedKey::bytes).sum();
        let lock = |victim| Some(self.lock(victim));
        if self.evict_to(self.tolerated_import_bytes(), shard, wanted_bytes, lock) == Err(OutOfMemory) {
            return keys.drain(..).count();
        }
        let mut guard = self.lock(shard);
        let mut refused = 0;
        for LoadedKey { db, name, meta, value } in keys.drain(..) {
            refused +=
                usize::from(!guard.db(db).put_loaded(&self.shard_map().key(&name), meta, value, now_ms));
        }
        refused
    }
}

impl Db {
    /// Returns whether the key was stored.
    fn put_loaded(&mut self, key: &Key<'_>, meta: KeyMeta, value: LoadedValue<'_>, now_ms: u64) -> bool {
        let found = self.peek(key);
        let expiry = meta.expires_at_ms.map_or(ExpiryUpdate::Clear, ExpiryUpdate::At);
        // The access clock cannot tell longer idle times apart.
        let accessed_ms = now_ms.saturating_sub(meta.idle_seconds.min(u64::from(u16::MAX)) * 1000);
        let stored = match value {
            LoadedValue::String(bytes) => {
                self.set_string(key, found, NewString { bytes: &bytes, raw: false }, expiry, accessed_ms)
            }
            LoadedValue::Collection(value) => self.set_value(key, found, value, expiry, accessed_ms),
        };
        if meta.counter.is_some() {
            let (queue, frequency) = meta.queue_and_frequency();
            self.restore_access_stats(key, queue, frequency, access_clock(accessed_ms));
        }
        stored.is_ok()
    }
}
