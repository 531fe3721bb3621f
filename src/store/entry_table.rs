//! The entries of one database in one shard: their cells and objects, and the index that finds them
//! by key.
//!
//! The table only answers questions about entries, which it names by their [`Handle`]. Each change
//! of a key also concerns the other parts of a [database](crate::db), and so goes through that.

use std::iter::successors;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::compression::values::{self, CompressedValue, CompressedValues, CountedValue, Head};
use crate::cpu;
use crate::entry::{self, EntryKind, Metadata};
use crate::eviction::clock::AccessClock;
use crate::expiry::stale;
use crate::index::{Index, KeyHash};
use crate::key::{Key, ShardMap};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{Arena, ArenaFull, Handle};
use crate::memory::object::{Object, ObjectTable};
use crate::stored_string::StoredString;
use crate::string_attributes::{Attributes, Freshness};
use crate::value::compressed::CompressedTotals;
use crate::value::hash::Hash;
use crate::value::{Value, ValueRef, ValueType};
use larder_base::rng::Rng;

/// Entries that are removed together. More would not stay in the cache between the steps.
pub(crate) const REMOVALS_MAX: usize = 64;
/// Prefetched bytes of an entry for its header, its expiration and most keys.
const KEY_PREFETCH_BYTES: usize = 64;
/// Prefetched bytes of an entry that is read as a whole. The processor's own prefetcher continues
/// with longer ones.
const ENTRY_PREFETCH_BYTES: usize = 256;

/// The entries of one database in one shard; see the module.
#[derive(Debug)]
pub(crate) struct EntryTable {
    pub(crate) shard_map: ShardMap,
    /// Base of the short form of expirations ([`entry::expires_at_ms`]).
    pub(crate) expiry_origin_ms: u64,
    pub(crate) clock: AccessClock,
    pub(crate) arena: Arena,
    pub(crate) index: Index,
    pub(crate) objects: ObjectTable,
    pub(crate) compressed_values: CompressedValues,
}

/// The parts of an entry outside of its cell.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Belongings {
    pub(crate) object: Option<u32>,
    pub(crate) compressed: Option<CountedValue>,
}

/// Holds an expanded value while it is read.
#[derive(Debug, Default)]
pub struct ValueBuffer {
    string: Vec<u8>,
    hash: Option<Hash>,
}

impl EntryTable {
    pub(crate) fn new(shard_map: ShardMap, expiry_origin_ms: u64) -> Self {
        Self {
            index: Index::new(shard_map.slots_per_shard()),
            shard_map,
            expiry_origin_ms,
            clock: AccessClock::default(),
            arena: Arena::default(),
            objects: ObjectTable::default(),
            compressed_values: CompressedValues::default(),
        }
    }

    /// Finds the key's entry, even an expired one.
    #[inline(always)]
    pub(crate) fn peek(&self, key: &Key<'_>) -> Option<Handle> {
        // A key has only one entry, and every used cell is in the index.
        if self
            .arena
            .peek(key.probable_entry)
            .is_some_and(|cell| entry::holds_key(cell, key.bytes))
        {
            return Some(key.probable_entry);
        }
        self.search(key)
    }

    /// As [`Self::peek`], without a look at the key's probable entry.
    #[inline(never)]
    pub(crate) fn search(&self, key: &Key<'_>) -> Option<Handle> {
        self.index
            .find(key.hashed, |handle| self.key(handle) == key.bytes)
    }

    /// Finds an entry whose key has this hash.
    pub(crate) fn by_hash(&self, key: KeyHash) -> Option<Handle> {
        self.index.find(key, |handle| self.key_hash(handle) == key)
    }

    /// Finds the key's entry if it is fresh or stale, as a copy of the slot needs it.
    pub(crate) fn peek_unexpired(&self, key: &Key<'_>, now_ms: u64) -> Option<Handle> {
        self.peek(key)
            .filter(|&handle| self.freshness(handle, now_ms) != Freshness::Expired)
    }

    /// Adds a new cell to the index. If that fails, the cell is freed.
    #[inline]
    pub(crate) fn link(&mut self, hashed: KeyHash, handle: Handle) -> Result<(), ArenaFull> {
        let linked = self.index.insert(hashed, handle, |other| {
            self.shard_map
                .hash(key_in(&self.arena, &self.objects, other))
        });
        if linked.is_err() {
            self.arena.free(handle);
        }
        linked
    }

    #[inline]
    pub(crate) fn key(&self, handle: Handle) -> &[u8] {
        key_in(&self.arena, &self.objects, handle)
    }

    #[inline]
    pub(crate) fn key_hash(&self, handle: Handle) -> KeyHash {
        self.shard_map.key(self.key(handle)).hashed
    }

    #[inline]
    pub(crate) fn slot(&self, handle: Handle) -> LocalSlot {
        self.shard_map
            .slot_in_shard(self.shard_map.slot_of(self.key(handle)))
    }

    #[inline(always)]
    pub(crate) fn value_type(&self, handle: Handle) -> ValueType {
        let cell = self.arena.cell(handle);
        match entry::kind(cell) {
            EntryKind::Compressed if Head::decode(entry::payload(cell)).0.is_hash => {
                ValueType::Hash
            }
            EntryKind::Inline | EntryKind::Compressed => ValueType::String,
            EntryKind::Packed => entry::packed(cell).0.value_type(),
            EntryKind::Object => self.objects.of_entry(cell).value.value_type(),
        }
    }

    /// An entry's string; `None` if the value has another type.
    #[inline(always)]
    pub(crate) fn string(&self, handle: Handle) -> Option<StoredString<'_>> {
        StoredString::of(
            self.arena.cell(handle),
            &self.objects,
            &self.compressed_values,
        )
    }

    /// An entry's value if it is compressed.
    #[inline]
    pub(crate) fn compressed(&self, handle: Handle) -> Option<CompressedValue<'_>> {
        let cell = self.arena.cell(handle);
        if entry::kind(cell) != EntryKind::Compressed {
            return None;
        }
        Some(
            self.compressed_values
                .get(entry::payload(cell), &self.objects),
        )
    }

    /// An entry's value if it is a compressed hash.
    #[inline]
    pub(crate) fn compressed_hash(&self, handle: Handle) -> Option<CompressedValue<'_>> {
        self.compressed(handle).filter(|value| value.is_hash)
    }

    /// An entry's value; `None` if it is a string or compressed.
    #[inline]
    pub(crate) fn collection(&self, handle: Handle) -> Option<ValueRef<'_>> {
        let cell = self.arena.cell(handle);
        match entry::kind(cell) {
            EntryKind::Inline | EntryKind::Compressed => None,
            EntryKind::Packed => {
                let (encoding, bytes) = entry::packed(cell);
                Some(ValueRef::from_packed(encoding, bytes))
            }
            EntryKind::Object => match &self.objects.of_entry(cell).value {
                Value::Str(_) => None,
                value => Some(value.as_ref()),
            },
        }
    }

    /// An entry's value of any type. A compressed one is expanded into `buffer`; `None` if it is
    /// damaged.
    #[inline]
    pub(crate) fn plain_value<'a>(
        &'a self,
        handle: Handle,
        buffer: &'a mut ValueBuffer,
    ) -> Option<ValueRef<'a>> {
        if let Some(string) = self.string(handle) {
            return string.plain_in(&mut buffer.string).map(ValueRef::Str);
        }
        match self.compressed_hash(handle) {
            Some(compressed) => Some(ValueRef::Hash(Hash::as_ref(
                buffer.hash.insert(compressed.expand_hash()?),
            ))),
            None => self.collection(handle),
        }
    }

    /// The number of an entry's object; `None` if the value is stored in the entry or is
    /// compressed.
    #[inline]
    pub(crate) fn object_number(&self, handle: Handle) -> Option<u32> {
        let cell = self.arena.cell(handle);
        if entry::kind(cell) == EntryKind::Object {
            Some(entry::object_number(cell))
        } else {
            None
        }
    }

    /// All that an entry holds outside of its cell.
    #[inline]
    pub(crate) fn belongings(&self, handle: Handle) -> Belongings {
        let cell = self.arena.cell(handle);
        match entry::kind(cell) {
            EntryKind::Inline | EntryKind::Packed => Belongings::default(),
            EntryKind::Object => Belongings {
                object: Some(entry::object_number(cell)),
                compressed: None,
            },
            EntryKind::Compressed => {
                let payload = entry::payload(cell);
                let compressed = Some(self.compressed_values.get(payload, &self.objects).share());
                Belongings {
                    object: values::object_number(payload),
                    compressed,
                }
            }
        }
    }

    /// Removes the belongings of an entry that is gone or replaced, and returns its object.
    #[inline]
    pub(crate) fn release(&mut self, belongings: Belongings) -> Option<Object> {
        if let Some(share) = belongings.compressed {
            self.compressed_values.remove(share);
        }
        self.objects.remove(belongings.object?)
    }

    /// The value of an entry's object; `None` if the value is stored in the entry or is compressed.
    #[inline]
    pub(crate) fn object_value(&self, handle: Handle) -> Option<&Value> {
        Some(&self.objects.existing(self.object_number(handle)?).value)
    }

    /// Memory of a key's value in bytes if that is an object, and otherwise 0.
    pub(crate) fn object_bytes(&self, key: &Key<'_>, now_ms: u64) -> usize {
        let value = self
            .peek_unexpired(key, now_ms)
            .and_then(|handle| self.object_value(handle));
        value.map_or(0, Value::heap_bytes)
    }

    #[inline]
    pub(crate) fn attributes(&self, handle: Handle) -> Attributes<'_> {
        entry::attributes(self.arena.cell(handle))
    }

    #[inline]
    pub(crate) fn metadata(&self, handle: Handle) -> Metadata<'_> {
        entry::metadata(self.arena.cell(handle), self.expiry_origin_ms)
    }

    /// When the entry's TTL ends, in Unix ms.
    #[inline]
    pub(crate) fn expires_at_ms(&self, handle: Handle) -> Option<u64> {
        entry::expires_at_ms(self.arena.cell(handle), self.expiry_origin_ms)
    }

    /// The entry's place in the expiry index ([`stale`]), in Unix ms.
    #[inline]
    pub(crate) fn deadline_ms(&self, handle: Handle) -> Option<u64> {
        stale::deadline_ms(self.arena.cell(handle), self.expiry_origin_ms)
    }

    #[inline(always)]
    pub(crate) fn freshness(&self, handle: Handle, now_ms: u64) -> Freshness {
        Freshness::of(
            self.expires_at_ms(handle),
            || self.attributes(handle).stale_seconds(),
            now_ms,
        )
    }

    /// Whether an entry is neither stale nor expired.
    #[inline(always)]
    pub(crate) fn is_fresh(&self, handle: Handle, now_ms: u64) -> bool {
        self.freshness(handle, now_ms) == Freshness::Fresh
    }

    /// The Unix time of the last access; see [`AccessClock::accessed_ms`].
    #[inline]
    pub(crate) fn accessed_ms(&self, handle: Handle) -> u64 {
        self.clock.accessed_ms(self.arena.cell(handle))
    }

    /// Seconds since the last access.
    pub(crate) fn idle_seconds(&self, handle: Handle, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.accessed_ms(handle)) / 1000
    }

    /// Bytes of cell and object.
    #[inline(always)]
    pub(crate) fn footprint(&self, handle: Handle) -> usize {
        let cell = self.arena.cell(handle);
        match entry::kind(cell) {
            EntryKind::Inline | EntryKind::Packed => cell.len(),
            EntryKind::Compressed | EntryKind::Object => cell.len() + self.heap_bytes(cell),
        }
    }

    /// Bytes of the object of an entry that is compressed or has one.
    #[inline(never)]
    fn heap_bytes(&self, cell: &[u8]) -> usize {
        any_object_number(cell)
            .and_then(|number| self.objects.get(number))
            .map_or(0, Object::heap_bytes)
    }

    /// The content of a compressed entry, if an object has it.
    #[inline]
    pub(crate) fn compressed_object(&self, handle: Handle) -> Option<&Bytes> {
        let number = any_object_number(self.arena.cell(handle))?;
        match &self.objects.existing(number).value {
            Value::Str(content) => Some(content),
            _ => None,
        }
    }

    /// The bytes that an entry's value would take in addition if it were plain.
    #[inline]
    pub(crate) fn saved_bytes(&self, handle: Handle) -> usize {
        match self.compressed(handle) {
            Some(compressed) if compressed.is_hash => compressed
                .plain_bytes()
                .saturating_sub(compressed.content().len()),
            Some(compressed) => compressed.share().totals.saved_bytes(),
            None => self
                .object_value(handle)
                .map_or(0, |value| value.as_ref().saved_bytes()),
        }
    }

    /// The sums over all compressed values and elements.
    pub(crate) fn compressed_totals(&self) -> CompressedTotals {
        let mut totals = self.compressed_values.totals;
        totals.add(self.objects.sums.elements);
        totals
    }

    #[inline]
    fn prefetch(&self, handle: Handle, bytes: usize) {
        let cell = self.arena.cell(handle);
        cpu::prefetch(&cell[..cell.len().min(bytes)]);
    }

    /// Prefetches an entry that is about to be read as a whole.
    #[inline]
    pub(crate) fn prefetch_entry(&self, handle: Handle) {
        self.prefetch(handle, ENTRY_PREFETCH_BYTES);
    }

    /// Prefetches the keys of entries, so that their cache misses overlap.
    pub(crate) fn prefetch_keys(&self, handles: &[Handle]) {
        for &handle in handles {
            self.prefetch(handle, KEY_PREFETCH_BYTES);
        }
    }

    /// Prefetches what the removal of up to [`REMOVALS_MAX`] entries reads, and returns the hashes
    /// of their keys. The steps are the entries, the path to their index buckets, the tags there,
    /// and the handles.
    #[inline]
    pub(crate) fn prepare_removals(
        &self,
        handles: impl Iterator<Item = Handle> + Clone,
    ) -> SmallVec<KeyHash, REMOVALS_MAX> {
        for handle in handles.clone() {
            self.prefetch(handle, KEY_PREFETCH_BYTES);
        }
        let hashes: SmallVec<KeyHash, REMOVALS_MAX> =
            handles.map(|handle| self.key_hash(handle)).collect();
        self.index.prefetch_removals(&hashes);
        hashes
    }

    /// Samples a few slots in proportion to their entries, then one entry of the chosen slot. Only
    /// slots that `is_eligible` accepts count.
    pub(crate) fn random_handle(
        &self,
        rng: &mut Rng,
        is_eligible: impl Fn(LocalSlot) -> bool,
    ) -> Option<Handle> {
        const SLOTS_TRIED: usize = 8;
        let mut chosen = None;
        let mut seen = 0;
        for _ in 0..SLOTS_TRIED {
            let slot = self.random_slot(rng, &is_eligible)?;
            let entries = self.index.slot_len(slot) as u64;
            seen += entries;
            if rng.below(seen) < entries {
                chosen = Some(slot);
            }
        }
        self.index.sample(chosen?, rng.next_u64())
    }

    /// A random slot with entries, uniform if not only few slots are eligible. In a cluster, a node
    /// owns ranges of slots, so the next slot after a random number would often be the first of a
    /// range.
    fn random_slot(
        &self,
        rng: &mut Rng,
        is_eligible: &impl Fn(LocalSlot) -> bool,
    ) -> Option<LocalSlot> {
        const DRAWS: usize = 64;
        let slots = self.shard_map.slots_per_shard() as u64;
        let mut drawn = LocalSlot::FIRST;
        for _ in 0..DRAWS {
            drawn = LocalSlot::from_index(rng.below(slots) as usize);
            if self.index.slot_len(drawn) > 0 && is_eligible(drawn) {
                return Some(drawn);
            }
        }
        let next = |slot| self.index.next_occupied(slot);
        let from = |slot| {
            successors(next(slot), |&slot| next(slot.next())).find(|&slot| is_eligible(slot))
        };
        from(drawn).or_else(|| from(LocalSlot::FIRST))
    }
}

/// The key of an entry, for callers that have borrowed other parts of the table.
#[inline(always)]
fn key_in<'a>(arena: &'a Arena, objects: &'a ObjectTable, handle: Handle) -> &'a [u8] {
    let cell = arena.cell(handle);
    let key = entry::key(cell);
    if key.is_empty() {
        key_in_object(cell, objects)
    } else {
        key
    }
}

/// An object has the key only if that is too long for the entry. Otherwise the key is really empty.
#[inline(never)]
fn key_in_object<'a>(cell: &[u8], objects: &'a ObjectTable) -> &'a [u8] {
    any_object_number(cell)
        .and_then(|number| objects.existing(number).key.as_deref())
        .unwrap_or(&[])
}

/// The number of an entry's object, whether its value is plain or compressed.
#[inline]
fn any_object_number(cell: &[u8]) -> Option<u32> {
    match entry::kind(cell) {
        EntryKind::Inline | EntryKind::Packed => None,
        EntryKind::Compressed => values::object_number(entry::payload(cell)),
        EntryKind::Object => Some(entry::object_number(cell)),
    }
}
