//! Digests of entries, by which a primary and a replica compare their copies of a slot.
//!
//! A digest covers the key, the value, the attributes, and whether the key has a TTL. The TTL
//! itself differs between nodes by the transmission time.
//!
//! The checksum of a slot reads a large value or a stream in several steps, which bounds the time
//! under the lock. Slots with many keys are compared in samples, key by key.
//!
//! A checksum counts its *cost*: the plain bytes that it reads, and a surcharge for each step,
//! entry and element. That does not depend on the compression, so both nodes have the same.

use crate::compression::STRING_BYTES_MAX;
use crate::db::Db;
use crate::entry::INLINE_KEY_MAX;
use crate::entry_table::{EntryTable, ValueBuffer};
use crate::index::ScanPosition;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::string_attributes::Freshness;
use crate::value::ValueRef;
use crate::value::digest::{ELEMENT_COST_BYTES, StepwiseDigest, content_bytes, of_bytes, of_value};

/// Largest collection whose content is read in one step: about 100 µs.
const CONTENT_BYTES_MAX: usize = 256 * 1024;
const ELEMENTS_MAX: usize = 2048;
/// Approximate entries of one step.
const ENTRIES_PER_STEP: usize = 16;
/// Cost of a step beyond its entries: the lock, and the yield to other threads.
const STEP_COST_BYTES: usize = 1024;
/// Cost of an entry beyond its name and its value: the cache misses, and the start of a
/// decompression.
const ENTRY_COST_BYTES: usize = 256;
/// In the size of a sample or a batch, an entry counts as one key more for each time that it has
/// this many bytes.
pub const KEY_BYTES: usize = 512;
/// Approximate cost of a sample, in keys. Its names are listed in some 200 µs.
const SAMPLE_KEYS: usize = 2048;
/// Longest name that a sample has in full. A longer one is cut one byte behind that, so its key
/// cannot be compared.
pub const SAMPLED_NAME_MAX: usize = 64 * 1024;

/// The part of a key with a TTL that is sent to the replicas again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resent {
    WholeKey,
    /// The replicas must have the key. A hash with TTLs of fields is sent as a whole all the same.
    Expiration,
}

/// Digest of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EntryDigest {
    digest: u64,
    /// The length of a large value. The digest then omits the content, which takes several steps to
    /// read.
    large_length: Option<usize>,
    /// The cost of reading the entry.
    cost_bytes: usize,
}

impl EntryDigest {
    /// `None` if the entry has expired or is damaged.
    fn of(table: &EntryTable, handle: Handle, seed: u64, now_ms: u64) -> Option<Self> {
        if table.freshness(handle, now_ms) == Freshness::Expired {
            return None;
        }

        let key = table.key(handle);
        let mut buffer = ValueBuffer::default();
        let value = table.plain_value(handle, &mut buffer)?;
        let attributes = table.attributes(handle);

        let (length, is_short) = match value {
            ValueRef::Str(bytes) => (bytes.len(), true),
            ValueRef::List(list) => (list.len(), list.len() <= ELEMENTS_MAX),
            ValueRef::Set(set) => (set.len(), set.len() <= ELEMENTS_MAX),
            ValueRef::SortedSet(set) => (set.len(), set.len() <= ELEMENTS_MAX),
            ValueRef::Hash(hash) => (hash.len(now_ms), hash.len(now_ms) <= ELEMENTS_MAX),
            ValueRef::Stream(stream) => (stream.entries().length() as usize, false),
        };
        let short_bytes = is_short.then(|| content_bytes(value, now_ms));
        // A compressed string would be expanded again in each further step, so strings have a bound
        // of their own.
        let bytes_max = match value {
            ValueRef::Str(_) => STRING_BYTES_MAX,
            _ => CONTENT_BYTES_MAX,
        };
        let read_bytes = short_bytes.filter(|bytes| *bytes <= bytes_max);
        let has_content = read_bytes.is_some();

        let mut cost_bytes = key.len() + attributes.as_bytes().len() + read_bytes.unwrap_or(0);
        if is_short && !matches!(value, ValueRef::Str(_)) {
            cost_bytes += length * ELEMENT_COST_BYTES;
        }

        let mut content = if has_content {
            of_value(value, seed, now_ms)
        } else {
            of_bytes(seed, length as u64, value.value_type().name().as_bytes())
        };
        if !attributes.is_empty() {
            content = of_bytes(seed, content, attributes.as_bytes());
        }
        let digest = of_bytes(
            seed,
            content ^ u64::from(table.expires_at_ms(handle).is_some()),
            &key[..key.len().min(INLINE_KEY_MAX)],
        );

        Some(Self {
            digest,
            large_length: (!has_content).then_some(length),
            cost_bytes,
        })
    }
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
    /// The cost until now; see the module.
    pub cost_bytes: usize,
}

impl SlotChecksum {
    /// Begins with the first entry of a slot.
    pub fn new(slot: LocalSlot, seed: u64) -> Self {
        Self {
            slot,
            seed,
            next: Some(ScanPosition::default()),
            large: Vec::new(),
            sum: 0,
            cost_bytes: 0,
        }
    }

    /// Whether `sum` covers all entries.
    pub fn is_complete(&self) -> bool {
        self.next.is_none() && self.large.is_empty()
    }

    /// Begins the checksum of one key, which is 0 if the key does not exist. That of a large value
    /// needs further [steps](Self::step).
    pub fn of_key(db: &Db, name: &[u8], seed: u64, now_ms: u64) -> Self {
        let key = db.table.shard_map.key(name);
        let mut checksum = Self {
            next: None,
            ..Self::new(key.hashed.slot, seed)
        };
        if let Some(handle) = db.table.peek(&key) {
            checksum.add_entry(&db.table, handle, now_ms);
        }
        checksum
    }

    /// Adds some entries of the slot, or a part of a large value.
    pub fn step(&mut self, db: &Db, now_ms: u64) {
        let table = &db.table;
        self.cost_bytes += STEP_COST_BYTES;
        if let Some((name, mut digest)) = self.large.pop() {
            let mut has_more = false;
            if let Some(handle) = table.peek(&table.shard_map.key(&name))
                && let Some(value) = table.plain_value(handle, &mut ValueBuffer::default())
            {
                has_more = digest.add_part(value, now_ms);
                self.cost_bytes += digest.part_cost_bytes();
            }
            if has_more {
                self.large.push((name, digest));
            } else {
                self.sum = self.sum.wrapping_add(digest.sum);
            }
            return;
        }

        let Some(from) = self.next else { return };
        let mut handles = Vec::new();
        self.next = table
            .index
            .scan(self.slot, from, ENTRIES_PER_STEP, &mut handles);
        for handle in handles {
            self.add_entry(table, handle, now_ms);
        }
    }

    fn add_entry(&mut self, table: &EntryTable, handle: Handle, now_ms: u64) {
        self.cost_bytes += ENTRY_COST_BYTES;
        let Some(entry) = EntryDigest::of(table, handle, self.seed, now_ms) else {
            return;
        };
        self.cost_bytes += entry.cost_bytes;
        if let Some(length) = entry.large_length {
            let content = StepwiseDigest::new(entry.digest, length);
            self.large.push((table.key(handle).to_vec(), content));
        }
        self.sum = self.sum.wrapping_add(entry.digest);
    }
}

/// The steps by which a database's copy of a slot is compared key by key, and repaired.
#[derive(Debug)]
pub struct CopyRepair<'a> {
    db: &'a mut Db,
}

impl<'a> CopyRepair<'a> {
    /// Borrows a database for one step.
    pub fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Appends the names of the next keys of a slot, up to [`SAMPLED_NAME_MAX`]. Returns the
    /// position of the next sample, or `None` at the slot's end.
    pub fn sample_keys(
        &self,
        slot: LocalSlot,
        from: ScanPosition,
        names: &mut Vec<Vec<u8>>,
    ) -> Option<ScanPosition> {
        let mut next = Some(from);
        let mut cost = 0;
        while cost < SAMPLE_KEYS
            && let Some(from) = next
        {
            let mut handles = Vec::new();
            next = self
                .db
                .table
                .index
                .scan(slot, from, ENTRIES_PER_STEP, &mut handles);
            for handle in handles {
                cost += self.cost(handle);
                let name = self.db.table.key(handle);
                names.push(name[..name.len().min(SAMPLED_NAME_MAX + 1)].to_vec());
            }
        }
        next
    }

    /// Sends some keys of a slot to its replicas again: those with a TTL of their own or of a
    /// field. Adds their cost in keys to `cost`. Returns the next position, or `None` at the slot's
    /// end.
    pub fn log_expiring_step(
        &mut self,
        slot: LocalSlot,
        from: ScanPosition,
        resent: Resent,
        now_ms: u64,
        cost: &mut usize,
    ) -> Option<ScanPosition> {
        let mut handles = Vec::new();
        let next = self
            .db
            .table
            .index
            .scan(slot, from, ENTRIES_PER_STEP, &mut handles);
        for handle in handles {
            let has_field_ttls = matches!(self.db.table.collection(handle), Some(ValueRef::Hash(hash)) if hash.next_expiry_ms().is_some());
            let has_ttl = has_field_ttls || self.db.table.metadata(handle).expires_at_ms.is_some();
            if !has_ttl || self.db.table.freshness(handle, now_ms) == Freshness::Expired {
                continue;
            }
            if resent == Resent::Expiration
                && !has_field_ttls
                && self.db.table.key(handle).len() <= INLINE_KEY_MAX
            {
                self.db.log_expiry(handle);
                *cost += 1;
            } else {
                let name = self.db.table.key(handle).to_vec();
                *cost += self.log_again(&name);
            }
        }
        next
    }

    /// Sends a key to its replicas as a whole, or its deletion if it does not exist. Returns its
    /// cost in keys.
    pub fn log_again(&mut self, name: &[u8]) -> usize {
        let key = self.db.table.shard_map.key(name);
        self.db.log_whole_key(&key);
        self.db
            .table
            .peek(&key)
            .map_or(1, |handle| self.cost(handle))
    }

    /// The cost of an entry in keys.
    fn cost(&self, handle: Handle) -> usize {
        1 + (self.db.table.footprint(handle) + self.db.table.saved_bytes(handle)) / KEY_BYTES
    }
}
