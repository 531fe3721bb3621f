//! Names of modified keys, for the invalidation messages of client-side caching.
//!
//! While enabled ([`crate::shard::Shard::set_modified_keys_enabled`]), each change of a key in a
//! visible slot is recorded: by commands, expiry, eviction or a slot's purge. Commands take the
//! names under the shards' locks. The release of a lock moves remaining names to the keyspace, so
//! none is lost.
//!
//! Each name carries a sequence number of its thread, by which the changes of one command in
//! several shards can be ordered.
//!
//! A list that would exceed [`MODIFIED_KEYS_MAX_BYTES`] drops its names and reports an overflow:
//! any key may have changed.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::lock::Mutex;

/// Largest size of one list, including `HEAD_BYTES` for every name.
const MODIFIED_KEYS_MAX_BYTES: usize = 4 << 20;
/// Header of a name: its length, whether the server itself changed the key, and the sequence
/// number.
const HEAD_BYTES: usize = 8;
/// Larger buffers are released when they are emptied.
const RETAINED_BYTES_MAX: usize = 64 * 1024;

thread_local! {
    /// Sequence number of this thread's next change.
    static CHANGES: Cell<u32> = const { Cell::new(0) };
}

/// A key that was modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModifiedKey<'a> {
    pub key: &'a [u8],
    /// The key expired or was evicted.
    pub by_server: bool,
    /// Grows with every change by the same thread, and wraps around.
    pub sequence: u32,
}

/// Names of modified keys, in order.
#[derive(Debug, Default)]
pub struct ModifiedKeys {
    bytes: Vec<u8>,
    overflowed: bool,
}

impl ModifiedKeys {
    /// Adds a name. `by_server` means that the key expired or was evicted.
    pub fn push(&mut self, key: &[u8], by_server: bool) {
        if self.overflowed {
            return;
        }
        if self.bytes.len() + HEAD_BYTES + key.len() > MODIFIED_KEYS_MAX_BYTES {
            return self.overflow();
        }
        const { assert!(MODIFIED_KEYS_MAX_BYTES < 1 << 31) };
        let length = key.len() as u32;
        let sequence = CHANGES.replace(CHANGES.get().wrapping_add(1));
        let head = u64::from(length << 1 | u32::from(by_server)) | u64::from(sequence) << 32;
        self.bytes.extend_from_slice(&head.to_le_bytes());
        self.bytes.extend_from_slice(key);
    }

    pub(crate) fn overflow(&mut self) {
        self.bytes = Vec::new();
        self.overflowed = true;
    }

    /// Moves the names of another list to the end of this one.
    pub fn append(&mut self, other: &mut Self) {
        if self.overflowed
            || other.overflowed
            || self.bytes.len() + other.bytes.len() > MODIFIED_KEYS_MAX_BYTES
        {
            self.overflow();
        } else {
            self.bytes.extend_from_slice(&other.bytes);
        }
        other.clear();
    }

    /// Keeps the allocation up to `RETAINED_BYTES_MAX`.
    pub fn clear(&mut self) {
        self.overflowed = false;
        self.bytes.clear();
        if self.bytes.capacity() > RETAINED_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }

    /// Whether no key was modified.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.overflowed
    }

    /// Whether names were dropped, so that any key may have been modified.
    pub fn is_overflowed(&self) -> bool {
        self.overflowed
    }

    pub fn iter(&self) -> impl Iterator<Item = ModifiedKey<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (head, behind) = rest.split_first_chunk::<HEAD_BYTES>()?;
            let head = u64::from_le_bytes(*head);
            let (key, behind) = behind.split_at_checked((head as u32 >> 1) as usize)?;
            rest = behind;
            Some(ModifiedKey {
                key,
                by_server: head & 1 != 0,
                sequence: (head >> 32) as u32,
            })
        })
    }
}

/// Modified keys that were not taken before their shard's lock was released.
#[derive(Debug, Default)]
pub(crate) struct PendingModifiedKeys {
    keys: Mutex<ModifiedKeys>,
    is_pending: AtomicBool,
}

impl PendingModifiedKeys {
    /// Queues names until [`Self::take`].
    pub(crate) fn add(&self, modified: &mut ModifiedKeys) {
        if !modified.is_empty() {
            self.keys.lock().append(modified);
            self.is_pending.store(true, Ordering::Release);
        }
    }

    /// Takes all queued names.
    pub(super) fn take(&self) -> ModifiedKeys {
        let mut modified = self.keys.lock();
        self.is_pending.store(false, Ordering::Relaxed);
        std::mem::take(&mut *modified)
    }

    #[inline]
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::{MODIFIED_KEYS_MAX_BYTES, ModifiedKey, ModifiedKeys};
    use crate::db::{ExpiryUpdate, NewString};
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use larder_cache_policy::eviction_policy::Policy;

    fn names(modified: &ModifiedKeys) -> Vec<(String, bool)> {
        let shown = |change: ModifiedKey<'_>| {
            (
                String::from_utf8_lossy(change.key).into_owned(),
                change.by_server,
            )
        };
        modified.iter().map(shown).collect()
    }

    #[test]
    fn names_keep_their_order() {
        let mut modified = ModifiedKeys::default();
        let mut other = ModifiedKeys::default();
        assert!(modified.is_empty());
        modified.push(b"a", false);
        other.push(b"", true);
        other.push(b"long name", false);
        modified.append(&mut other);
        assert!(other.is_empty());
        assert_eq!(
            names(&modified),
            [
                ("a".into(), false),
                (String::new(), true),
                ("long name".into(), false)
            ]
        );
        assert!(
            modified.iter().is_sorted_by_key(|change| change.sequence),
            "one thread's changes"
        );
        modified.clear();
        assert!(modified.is_empty());
    }

    #[test]
    fn too_many_names_are_an_overflow() {
        let mut modified = ModifiedKeys::default();
        let key = vec![b'k'; MODIFIED_KEYS_MAX_BYTES / 4];
        for _ in 0..4 {
            modified.push(&key, false);
        }
        assert!(
            modified.is_overflowed() && !modified.is_empty() && modified.iter().next().is_none()
        );
        modified.push(b"k", false);
        assert!(modified.is_overflowed());
        let mut sum = ModifiedKeys::default();
        sum.append(&mut modified);
        assert!(sum.is_overflowed() && modified.is_empty());
    }

    fn set(keyspace: &Keyspace, db: usize, key: &[u8], expiry: ExpiryUpdate, now_ms: u64) {
        let key = keyspace.shard_map().key(key);
        let mut shard = keyspace.lock(key.shard);
        let found = shard.db(db).find(&key, now_ms);
        shard
            .db(db)
            .set_string(
                &key,
                found,
                NewString {
                    bytes: b"v",
                    raw: false,
                },
                expiry,
                now_ms,
            )
            .unwrap();
    }

    #[test]
    fn every_change_is_recorded_and_none_is_lost_at_release() {
        let keyspace = Keyspace::new(ShardMap::seeded(2, 1), Policy::AllkeysLru, 0, 1, 1_000);
        set(&keyspace, 0, b"before", ExpiryUpdate::Clear, 1_000);
        for shard in 0..keyspace.shards() {
            keyspace.lock(shard).set_modified_keys_enabled(true);
        }
        assert!(!keyspace.has_modified_keys(), "recording was off");
        set(&keyspace, 0, b"a", ExpiryUpdate::At(2_000), 1_000);
        set(&keyspace, 3, b"b", ExpiryUpdate::Clear, 1_000);
        set(&keyspace, 0, b"a", ExpiryUpdate::At(2_000), 1_000);
        assert!(keyspace.has_modified_keys());
        let modified = keyspace.take_modified_keys();
        assert_eq!(
            names(&modified),
            [
                ("a".into(), false),
                ("b".into(), false),
                ("a".into(), false)
            ]
        );
        assert!(!keyspace.has_modified_keys());
        for shard in 0..keyspace.shards() {
            keyspace.maintain(shard, 2_000, true);
        }
        assert_eq!(
            names(&keyspace.take_modified_keys()),
            [("a".into(), true)],
            "it expired"
        );
        let key = keyspace.shard_map().key(b"before");
        let mut taken = ModifiedKeys::default();
        {
            let mut shard = keyspace.lock(key.shard);
            let found = shard.db(0).find(&key, 2_000).unwrap();
            shard.db(0).remove(key.hashed, found);
            shard.take_modified_keys(&mut taken);
        }
        assert_eq!(names(&taken), [("before".into(), false)]);
        assert!(!keyspace.has_modified_keys(), "it was taken under the lock");
        keyspace.hide_slots([key.slot]);
        set(&keyspace, 0, b"before", ExpiryUpdate::Clear, 1_000);
        assert!(
            !keyspace.has_modified_keys(),
            "no client sees a hidden slot"
        );
        keyspace.show_slots([key.slot]);
        for shard in 0..keyspace.shards() {
            keyspace.lock(shard).set_modified_keys_enabled(false);
        }
        set(&keyspace, 0, b"a", ExpiryUpdate::Clear, 1_000);
        assert!(!keyspace.has_modified_keys());
    }
}
