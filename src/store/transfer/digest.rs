//! Digests of entries, by which a primary and a replica compare their copies of a slot.
//!
//! A digest covers the key, the value, the attributes, and whether the key has a TTL. The TTL itself differs between
//! nodes by the transmission time.
//!
//! The checksum of a slot reads a large value or a stream in several steps, which bounds the time under the lock.
//! Slots with many keys are compared in samples, key by key.

use crate::attributes::Freshness;
use crate::db::{Db, Found};
use crate::entry::{INLINE_KEY_MAX, Metadata};
use crate::index::ScanPosition;
use crate::local_slot::LocalSlot;
use crate::value::ValueRef;
use crate::value::digest::{StepwiseDigest, content_bytes, of_bytes, of_value};

/// Largest value whose content is read in one step: about 100 µs.
const CONTENT_BYTES_MAX: usize = 256 * 1024;
const ELEMENTS_MAX: usize = 2048;
/// Approximate entries of one step.
const ENTRIES_PER_STEP: usize = 16;
/// In the cost of a comparison, an entry counts as one key more for each time that it has this many bytes.
pub const KEY_BYTES: usize = 512;
/// Approximate cost of a sample, in keys. Its names are listed in some 200 µs.
const SAMPLE_KEYS: usize = 2048;
/// Longest name that a sample has in full. A longer one is cut one byte behind that, so its key cannot be compared.
pub const SAMPLED_NAME_MAX: usize = 64 * 1024;

/// A key with the digest of its entry.
pub type KeyDigest = (Vec<u8>, u64);

/// The part of a key with a TTL that is sent to the replicas again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resent {
    WholeKey,
    /// The replicas must have the key. A hash with TTLs of fields is sent as a whole all the same.
    Expiration,
}

/// Digest of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryDigest {
    /// It covers everything but the length of the TTL.
    Exact(u64),
    /// Entries with the same digest may still differ.
    Partial(u64),
    /// The digest and the length of a large value. The digest omits the content, which takes several steps to read.
    WithoutContent(u64, usize),
}

/// The checksum of a slot or of one of its keys, while it is computed.
#[derive(Debug)]
pub struct SlotChecksum {
    slot: LocalSlot,
    seed: u64,
    /// `None` after the last entry.
    next: Option<ScanPosition>,
    /// Keys of the last step whose content has yet to be read.
    large: Vec<(Vec<u8>, StepwiseDigest)>,
    pub sum: u64,
}

impl SlotChecksum {
    /// Begins with the first entry of a slot.
    pub fn new(slot: LocalSlot, seed: u64) -> Self {
        Self { slot, seed, next: Some(ScanPosition::default()), large: Vec::new(), sum: 0 }
    }

    /// Whether `sum` covers all entries.
    pub fn is_complete(&self) -> bool {
        self.next.is_none() && self.large.is_empty()
    }
}

impl Db {
    /// Digest of an entry; `None` if it has expired.
    pub(crate) fn entry_digest(&self, found: Found, seed: u64, now_ms: u64) -> Option<EntryDigest> {
        let key = self.key_of(self.handle(found));
        let value = self.value(found);
        let Metadata { expires_at_ms, attributes, .. } = self.metadata(found);
        if self.freshness(self.handle(found), now_ms) == Freshness::Expired {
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
        let mut content = match has_content {
            true => of_value(value, seed, now_ms),
            false => of_bytes(seed, length as u64, value.value_type().name().as_bytes()),
        };
        if !attributes.is_empty() {
            content = of_bytes(seed, content, attributes.as_bytes());
        }
        let digest = of_bytes(
            seed,
            content ^ u64::from(expires_at_ms.is_some()),
            &key[..key.len().min(INLINE_KEY_MAX)],
        );
        let has_field_ttls = matches!(value, ValueRef::Hash(hash) if hash.next_expiry_ms().is_some());
        Some(match has_content {
            _ if key.len() > INLINE_KEY_MAX => EntryDigest::Partial(digest),
            false => EntryDigest::WithoutContent(digest, length),
            true if has_field_ttls => EntryDigest::Partial(digest),
            true => EntryDigest::Exact(digest),
        })
    }

    /// Adds some entries of a slot to its checksum, or a part of a large value.
    pub fn checksum_step(&self, checksum: &mut SlotChecksum, now_ms: u64) {
        let SlotChecksum { slot, next, large, sum, .. } = checksum;
        if let Some((name, mut digest)) = large.pop() {
            let found = self.peek(&self.shard_map.key(&name));
            match found.is_some_and(|found| digest.add_part(self.value(found), now_ms)) {
                true => large.push((name, digest)),
                false => *sum = sum.wrapping_add(digest.sum),
            }
            return;
        }
        let mut handles = Vec::new();
        *next = next.and_then(|from| self.index.scan(*slot, from, ENTRIES_PER_STEP, &mut handles));
        for (_, found) in handles.into_iter().filter_map(|handle| self.find_by_handle(handle)) {
            self.add_entry(checksum, found, now_ms);
        }
    }

    /// Begins the checksum of one key, which is 0 if the key does not exist. That of a large value needs further
    /// [steps](Self::checksum_step).
    pub fn key_checksum(&self, name: &[u8], seed: u64, now_ms: u64) -> SlotChecksum {
        let key = self.shard_map.key(name);
        let mut checksum = SlotChecksum { next: None, ..SlotChecksum::new(key.hashed.slot, seed) };
        if let Some(found) = self.peek(&key) {
            self.add_entry(&mut checksum, found, now_ms);
        }
        checksum
    }

    fn add_entry(&self, checksum: &mut SlotChecksum, found: Found, now_ms: u64) {
        let digest = match self.entry_digest(found, checksum.seed, now_ms) {
            None => return,
            Some(EntryDigest::Exact(digest) | EntryDigest::Partial(digest)) => digest,
            Some(EntryDigest::WithoutContent(digest, length)) => {
                checksum.large.push((self.key(found).to_vec(), StepwiseDigest::new(digest, length)));
                digest
            }
        };
        checksum.sum = checksum.sum.wrapping_add(digest);
    }

    /// Appends the names of the next keys of a slot, up to [`SAMPLED_NAME_MAX`]. Returns the position of the next
    /// sample, or `None` at the slot's end.
    pub fn sample_keys(
        &self,
        slot: LocalSlot,
        from: ScanPosition,
        names: &mut Vec<Vec<u8>>,
    ) -> Option<ScanPosition> {
        let mut next = Some(from);
        let mut cost = 0;
        while let Some(from) = next.filter(|_| cost < SAMPLE_KEYS) {
            let mut handles = Vec::new();
            next = self.index.scan(slot, from, ENTRIES_PER_STEP, &mut handles);
            for handle in handles {
                cost += 1 + self.footprint(handle) / KEY_BYTES;
                if let Some((_, found)) = self.find_by_handle(handle) {
                    let name = self.key(found);
                    names.push(name[..name.len().min(SAMPLED_NAME_MAX + 1)].to_vec());
                }
            }
        }
        next
    }

    /// Sends some keys of a slot to its replicas again: those with a TTL of their own or of a field. Adds their cost in
    /// keys to `cost`. Returns the next position, or `None` at the slot's end.
    pub fn log_expiring_step(
        &mut self,
        slot: LocalSlot,
        from: ScanPosition,
        resent: Resent,
        now_ms: u64,
        cost: &mut usize,
    ) -> Option<ScanPosition> {
        let mut handles = Vec::new();
        let next = self.index.scan(slot, from, ENTRIES_PER_STEP, &mut handles);
        for handle in handles {
            let Some((_, found)) = self.find_by_handle(handle) else { continue };
            let has_field_ttls =
                matches!(self.value(found), ValueRef::Hash(hash) if hash.next_expiry_ms().is_some());
            let has_ttl = has_field_ttls || self.metadata(found).expires_at_ms.is_some();
            if !has_ttl || self.freshness(handle, now_ms) == Freshness::Expired {
                continue;
            }
            if resent == Resent::Expiration && !has_field_ttls && self.key(found).len() <= INLINE_KEY_MAX {
                // The record of an access has the expiration.
                self.log_first_access(handle);
                *cost += 1;
            } else {
                let name = self.key(found).to_vec();
                *cost += self.log_again(&name);
            }
        }
        next
    }

    /// Sends a key to its replicas as a whole, or its deletion if it does not exist. Returns its cost in keys.
    pub fn log_again(&mut self, name: &[u8]) -> usize {
        let key = self.shard_map.key(name);
        self.log_whole_key(&key);
        1 + self.peek(&key).map_or(0, |found| self.footprint(self.handle(found)) / KEY_BYTES)
    }

    /// Lists some entries of an outdated copy of a slot for its primary, and removes those without an exact digest.
    /// Returns the next position, or `None` at the slot's end.
    pub fn list_outdated_step(
        &mut self,
        slot: LocalSlot,
        from: ScanPosition,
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
