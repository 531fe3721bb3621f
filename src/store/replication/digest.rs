//! Digests of entries, by which a primary and a replica compare their copies of a slot.
//!
//! A digest covers the key, the value, and whether the key has a TTL. The TTL itself differs between nodes by the
//! transmission time. A large value or a stream counts only by type and length, which bounds the time under the lock.

use crate::store::db::{Db, Found};
use crate::store::entry::INLINE_KEY_MAX;
use crate::store::index::ScanPosition;
use crate::store::value::ValueRef;
use crate::store::value::digest::{content_bytes, of_bytes, of_value};

/// Largest value whose content is compared: about 100 µs.
const CONTENT_BYTES_MAX: usize = 256 * 1024;
const ELEMENTS_MAX: usize = 2048;
/// Approximate entries of one step.
const ENTRIES_PER_STEP: usize = 16;

/// A key with the digest of its entry.
pub type KeyDigest = (Vec<u8>, u64);

/// Digest of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum EntryDigest {
    /// It covers everything but the length of the TTL.
    Exact(u64),
    /// Entries with the same digest may still differ.
    Partial(u64),
}

impl Db {
    /// Digest of an entry; `None` if it has expired.
    pub(in crate::store) fn entry_digest(&self, found: Found, seed: u64, now_ms: u64) -> Option<EntryDigest> {
        let (key, value) = (self.key_of(self.handle(found)), self.value(found));
        let expires_at_ms = self.expires_at_ms(found);
        if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms) {
            return None;
        }
        let (length, is_short) = match value {
            ValueRef::Str(bytes) => (bytes.len(), true),
            ValueRef::List(list) => (list.len(), list.len() <= ELEMENTS_MAX),
            ValueRef::Set(set) => (set.len(), set.len() <= ELEMENTS_MAX),
            ValueRef::SortedSet(set) => (set.len(), set.len() <= ELEMENTS_MAX),
            ValueRef::Hash(hash) => (hash.len(now_ms), hash.len(now_ms) <= ELEMENTS_MAX),
            ValueRef::Stream(stream) => (stream.entries().length() as usize, false),
        };
        let has_content = is_short && content_bytes(value, now_ms) <= CONTENT_BYTES_MAX;
        let content = match has_content {
            true => of_value(value, seed, now_ms),
            false => of_bytes(seed, length as u64, value.value_type().name().as_bytes()),
        };
        let digest = of_bytes(
            seed,
            content ^ u64::from(expires_at_ms.is_some()),
            &key[..key.len().min(INLINE_KEY_MAX)],
        );
        let has_field_ttls = matches!(value, ValueRef::Hash(hash) if hash.next_expiry_ms().is_some());
        let is_exact = has_content && !has_field_ttls && key.len() <= INLINE_KEY_MAX;
        Some(if is_exact { EntryDigest::Exact(digest) } else { EntryDigest::Partial(digest) })
    }

    /// Adds the digests of some entries of a slot (numbered within the shard) to `sum`. Returns the next position,
    /// or `None` at the slot's end.
    pub fn checksum_step(
        &self,
        (slot, from): (u32, ScanPosition),
        seed: u64,
        now_ms: u64,
        sum: &mut u64,
    ) -> Option<ScanPosition> {
        let mut handles = Vec::new();
        let next = self.index.scan(slot, from, ENTRIES_PER_STEP, &mut handles);
        let entries = handles.into_iter().filter_map(|handle| self.find_by_handle(handle));
        for digest in entries.filter_map(|(_, found)| self.entry_digest(found, seed, now_ms)) {
            let (EntryDigest::Exact(digest) | EntryDigest::Partial(digest)) = digest;
            *sum = sum.wrapping_add(digest);
        }
        next
    }

    /// Lists some entries of an outdated copy of a slot for its primary, and removes those without an exact digest.
    /// Returns the next position, or `None` at the slot's end.
    pub fn list_outdated_step(
        &mut self,
        (slot, from): (u32, ScanPosition),
        seed: u64,
        now_ms: u64,
        out: &mut Vec<KeyDigest>,
    ) -> Option<ScanPosition> {
        let mut handles = Vec::new();
        let next = self.index.scan(slot, from, ENTRIES_PER_STEP, &mut handles);
        for handle in handles {
            let Some((hashed, found)) = self.find_by_handle(handle) else { continue };
            if let Some(EntryDigest::Exact(digest)) = self.entry_digest(found, seed, now_ms) {
                out.push((self.key_of(handle).to_vec(), digest));
            } else {
                self.remove(hashed, found);
            }
        }
        next
    }
}
