//! Removals: names of absent keys, in slots of which another node has an old copy.
//!
//! A node that was declared dead may return with the keys of its slots. The interim owner started them empty, and
//! gives them back by a migration that completes the old copy. The migration sends all keys that the interim owner
//! has. The other keys are unchanged in the old copy, with two exceptions, which are recorded here: keys that the
//! interim owner removed, and absent keys that a client deleted. Without a record, their old values would return.
//!
//! The bounds are those of a dirty-key set. Beyond them the record ends, and the old copy is replaced as a whole.

use std::collections::HashMap;

use ahash::RandomState;

use crate::store::local_slot::LocalSlot;
use crate::store::transfer::dirty_keys::{DIRTY_KEYS_MAX, DIRTY_KEYS_MAX_BYTES, KEY_OVERHEAD_BYTES};

/// The removals of one database in one shard.
#[derive(Debug, Default)]
pub(in crate::store) struct Removals {
    /// Keys with their slots.
    keys: HashMap<Box<[u8]>, LocalSlot, RandomState>,
    bytes: usize,
}

impl Removals {
    /// Adds a key. Returns false if there is no room for it.
    #[must_use]
    pub(in crate::store) fn record(&mut self, slot: LocalSlot, key: &[u8]) -> bool {
        if self.keys.contains_key(key) {
            return true;
        }
        let bytes = self.bytes + key.len() + KEY_OVERHEAD_BYTES;
        if bytes > DIRTY_KEYS_MAX_BYTES || self.keys.len() == DIRTY_KEYS_MAX {
            return false;
        }
        self.bytes = bytes;
        self.keys.insert(key.into(), slot);
        true
    }

    /// Drops the keys of all slots for which `is_kept` returns false.
    pub(in crate::store) fn retain_slots(&mut self, is_kept: impl Fn(LocalSlot) -> bool) {
        let Self { keys, bytes } = self;
        keys.retain(|key, slot| {
            let is_kept = is_kept(*slot);
            *bytes -= if is_kept { 0 } else { key.len() + KEY_OVERHEAD_BYTES };
            is_kept
        });
    }

    /// The keys with their slots, unordered.
    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = (&[u8], LocalSlot)> {
        self.keys.iter().map(|(key, slot)| (&**key, *slot))
    }

    /// Memory of the keys in bytes.
    pub(in crate::store) fn bytes(&self) -> usize {
        self.bytes
    }
}
