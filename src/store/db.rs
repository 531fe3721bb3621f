//! One logical database in one shard: entries with their index, eviction queues, expiry index and memory
//! accounting.
//!
//! Single-threaded and without a clock: callers pass `now_ms`, and `keyspace` puts the database behind the shard's
//! lock. Replaced and removed values go to `garbage`. The holder of the lock drops them after its release.
//!
//! Invariants (`Db::validate` recounts them): every used cell of the arena is in the index once, under its key's
//! hash. An entry is in the expiry index if and only if it has an expiration, there under its
//! deadline (`expiry/stale.rs`). It is in an eviction queue if and only if the policy may evict it;
//! during a queue rebuild, evictable entries may be missing.

use std::sync::Arc;

use bytes::Bytes;

use super::attributes::Attributes;
use super::entry::{self, EntryKind, Metadata, Queue};
use super::expiry::ExpiryIndex;
use super::index::cache_tags::TagIndex;
use super::index::{Index, KeyHash, Version};
use super::key::{Key, ShardMap};
use super::local_slot::LocalSlot;
use super::value::Value;
use crate::cpu;
use crate::eviction::policy::Policy;
use crate::eviction::s3fifo::S3Fifo;
use crate::index::bucket::ShrinkMode;
use crate::memory::arena::{Arena, Handle};
use crate::memory::object::{Object, ObjectTable};
use crate::memory::sparse_blocks::DefragState;
use crate::memory::stats::{MemoryUsage, RemovalStats};
use crate::observe::change::{Change, Edit, KeyState};
use crate::observe::observers::Observers;
use crate::observe::recent_misses::RecentMisses;
use larder_base::rules::lookup::RuleTable;

/// A key's entry, valid until the index next changes. Debug builds check this at every use.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    pub(super) handle: Handle,
    version: Version,
}

/// The expiration of a key whose value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryUpdate {
    /// Keeps the present expiration, and the attributes as an edit does. A new entry has none.
    Keep,
    Clear,
    /// Expires the key at this Unix time in ms.
    At(u64),
}

/// A string to be stored.
#[derive(Clone, Copy, Debug)]
pub struct NewString<'a> {
    pub bytes: &'a [u8],
    /// The string was edited in place, so OBJECT ENCODING reports `raw`.
    pub raw: bool,
}

/// A stored string.
#[derive(Clone, Copy, Debug)]
pub enum StringValue<'a> {
    Inline(&'a [u8]),
    /// It can be shared without copying.
    Shared(&'a Bytes),
}

/// A fresh entry that a read has found.
#[derive(Clone, Copy, Debug)]
pub struct ReadEntry<'a> {
    pub found: Found,
    /// The read has found the highest frequency and the present access clock, and so has changed nothing.
    pub is_hot: bool,
    cell: &'a [u8],
    objects: &'a ObjectTable,
}

impl<'a> ReadEntry<'a> {
    /// The entry's string; `None` if the value has another type.
    #[inline(always)]
    pub fn string(self) -> Option<StringValue<'a>> {
        string_in(self.cell, self.objects)
    }
}

/// One logical database in one shard; see the module.
#[derive(Debug)]
pub struct Db {
    /// Memory usage or garbage may have changed since the last release of the shard's lock.
    pub(super) has_changed: bool,
    /// Memory usage that the keyspace's totals contain.
    pub(super) published_usage: MemoryUsage,
    pub(super) shard_map: ShardMap,
    /// Base of the short form of expirations ([`entry::expires_at_ms`]).
    pub(super) expiry_origin_ms: u64,
    pub(super) arena: Arena,
    pub(super) index: Index,
    pub(super) queues: S3Fifo,
    pub(super) expiry: ExpiryIndex,
    /// Hashes by their next field expiration ([`crate::expiry::hash_fields`]).
    pub(super) field_expiry: ExpiryIndex,
    pub(super) tags: TagIndex,
    /// Number of entries with a stale mark.
    pub(super) stale_entries: usize,
    pub(super) objects: ObjectTable,
    pub(super) policy: Policy,
    /// The prefix rules of this database, and whether one of them has `EVICT no`.
    pub(super) rules: Option<Arc<RuleTable>>,
    pub(super) pins_any: bool,
    /// Next block of the queue rebuild that follows a change of policy.
    pub(super) queue_rebuild_block: Option<usize>,
    /// Source and progress of the entries' defragmentation.
    pub(super) defrag: DefragState,
    /// The next defragmentation slice begins with the index, not with the entries.
    pub(super) defrag_index_next: bool,
    pub(super) garbage: Vec<Object>,
    pub(super) removals: RemovalStats,
    /// Watched keys, blocked clients, migrations and hidden slots; usually none.
    pub(super) observers: Option<Box<Observers>>,
    /// The misses of commands, which show stampedes.
    pub recent_misses: RecentMisses,
    /// Buffers that operations reuse.
    pub(super) handle_buffer: Vec<Handle>,
    pub(super) scratch: Vec<u8>,
}

impl Db {
    /// Creates an empty database. Expirations near `expiry_origin_ms` (Unix ms) take the fewest bytes.
    pub fn new(shard_map: ShardMap, policy: Policy, expiry_origin_ms: u64) -> Self {
        Self {
            has_changed: true,
            published_usage: MemoryUsage::default(),
            arena: Arena::default(),
            index: Index::new(shard_map.slots_per_shard()),
            queues: S3Fifo::new(policy.is_lfu()),
            expiry: ExpiryIndex::default(),
            field_expiry: ExpiryIndex::default(),
            tags: TagIndex::default(),
            stale_entries: 0,
            objects: ObjectTable::default(),
            shard_map,
            expiry_origin_ms,
            policy,
            rules: None,
            pins_any: false,
            queue_rebuild_block: None,
            defrag: DefragState::default(),
            defrag_index_next: false,
            garbage: Vec::new(),
            removals: RemovalStats::default(),
            observers: None,
            recent_misses: RecentMisses::default(),
            handle_buffer: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Number of entries, including stale ones and expired ones that were not removed yet. Entries of hidden slots
    /// do not count.
    pub fn entries(&self) -> usize {
        self.index.entries() - self.hidden_counts().0
    }

    /// Number of entries with an expiration. Entries of hidden slots do not count.
    pub fn entries_with_ttl(&self) -> usize {
        self.expiry.entries().saturating_sub(self.hidden_counts().1)
    }

    /// Number of entries of a slot; 0 if the slot is hidden.
    pub fn slot_entries(&self, slot: LocalSlot) -> usize {
        if self.is_hidden(slot) { 0 } else { self.index.slot_len(slot) }
    }

    /// Finds the key's entry, even an expired one.
    #[inline(always)]
    pub fn peek(&self, key: &Key<'_>) -> Option<Found> {
        // A key has only one entry, and every used cell is in the index.
        if self.arena.peek(key.probable_entry).is_some_and(|cell| entry::holds_key(cell, key.bytes)) {
            return Some(self.found(key.probable_entry));
        }
        self.search(key)
    }

    #[inline(never)]
    fn search(&self, key: &Key<'_>) -> Option<Found> {
        Some(self.found(self.index.find(key.hashed, |handle| self.key_of(handle) == key.bytes)?))
    }

    /// The entry in a used cell.
    #[inline]
    pub(super) fn found(&self, handle: Handle) -> Found {
        Found { handle, version: self.index.version() }
    }

    /// The arena handle of an entry.
    #[inline]
    pub(super) fn handle(&self, found: Found) -> Handle {
        debug_assert!(
            self.index.version() == found.version,
            "the entry was found before the database changed"
        );
        found.handle
    }

    /// Prefetches the first `bytes` of an entry.
    #[inline]
    pub(super) fn prefetch_entry_bytes(&self, handle: Handle, bytes: usize) {
        let cell = self.arena.cell(handle);
        cpu::prefetch(&cell[..cell.len().min(bytes)]);
    }

    /// Finds the key's entry if it is fresh. An expired entry is removed. A stale one stays, until a write replaces it.
    #[inline(always)]
    pub fn find(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        let found = self.peek(key)?;
        if self.is_fresh(found, now_ms) {
            return Some(found);
        }
        self.expire_found(key.hashed, found, now_ms);
        None
    }

    /// Finds the key's entry if it is fresh, and if [`Db::touch`] would change nothing.
    pub fn peek_touched(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        let is_touched =
            |found: &Found| entry::is_touched(self.arena.cell(found.handle), access_clock(now_ms));
        self.peek(key).filter(|found| self.is_fresh(*found, now_ms) && is_touched(found))
    }

    /// Records an access: frequency and access clock.
    pub fn touch(&mut self, found: Found, now_ms: u64) {
        let handle = self.handle(found);
        let cell = self.arena.cell_mut(handle);
        let is_first = is_unread(cell);
        entry::touch(cell, access_clock(now_ms));
        if is_first && self.observers.is_some() {
            self.log_first_access(handle);
        }
    }

    /// [`Db::find`] and [`Db::touch`] in one step. Passes the entry to `with`.
    #[inline(always)]
    pub fn read<R>(
        &mut self,
        key: &Key<'_>,
        now_ms: u64,
        with: impl FnOnce(ReadEntry<'_>) -> R,
    ) -> Option<R> {
        let mut found = self.found(key.probable_entry);
        let cell = match self.arena.peek_mut(found.handle).filter(|cell| entry::holds_key(cell, key.bytes)) {
            Some(cell) => cell,
            None => {
                found = self.search(key)?;
                self.arena.cell_mut(found.handle)
            }
        };
        if entry::expires_at_ms(cell, self.expiry_origin_ms)
            .is_some_and(|expires_at_ms| expires_at_ms <= now_ms)
        {
            self.expire_found(key.hashed, found, now_ms);
            return None;
        }
        let is_first = self.observers.is_some() && is_unread(cell);
        let is_hot = !entry::touch(cell, access_clock(now_ms));
        let result = with(ReadEntry { found, is_hot, cell, objects: &self.objects });
        if is_first {
            self.log_first_access(found.handle);
        }
        Some(result)
    }

    /// As [`Db::read`], for an entry that was found in another way. It records no access.
    pub fn read_entry(&self, found: Found) -> ReadEntry<'_> {
        ReadEntry { found, is_hot: false, cell: self.arena.cell(self.handle(found)), objects: &self.objects }
    }

    /// The string that an entry holds; empty if the value has another type.
    #[inline]
    pub fn string(&self, found: Found) -> &[u8] {
        self.string_at(self.handle(found))
    }

    #[inline]
    pub(super) fn string_at(&self, handle: Handle) -> &[u8] {
        let cell = self.arena.cell(handle);
        match entry::kind(cell) {
            EntryKind::Inline => entry::payload(cell),
            EntryKind::Object | EntryKind::Packed => {
                shared_in(cell, &self.objects).map_or(&[], |bytes| bytes.as_ref())
            }
        }
    }

    /// The string that an entry holds; `None` if the value has another type.
    #[inline(always)]
    pub fn string_value(&self, found: Found) -> Option<StringValue<'_>> {
        string_in(self.arena.cell(self.handle(found)), &self.objects)
    }

    /// The entry's string if it is an object, and can be shared without copying.
    #[inline]
    pub fn shared_string(&self, found: Found) -> Option<&Bytes> {
        shared_in(self.arena.cell(self.handle(found)), &self.objects)
    }

    /// The entry's object; `None` if the value is stored in the entry.
    pub(super) fn object_of(&self, cell: &[u8]) -> Option<&Object> {
        (entry::kind(cell) == EntryKind::Object).then(|| self.objects.existing(entry::object_number(cell)))
    }

    /// Whether the string was edited in place, so that OBJECT ENCODING reports `raw`.
    pub fn is_raw(&self, found: Found) -> bool {
        entry::is_raw(self.arena.cell(self.handle(found)))
    }

    /// The attributes of an entry.
    #[inline]
    pub fn attributes(&self, found: Found) -> Attributes<'_> {
        self.attributes_at(self.handle(found))
    }

    #[inline]
    pub(super) fn attributes_at(&self, handle: Handle) -> Attributes<'_> {
        entry::attributes(self.arena.cell(handle))
    }

    /// The expiration, encoding and attributes of an entry.
    pub fn metadata(&self, found: Found) -> Metadata<'_> {
        entry::metadata(self.arena.cell(self.handle(found)), self.expiry_origin_ms)
    }

    /// When the entry's TTL ends, in Unix ms.
    #[inline]
    pub fn expires_at_ms(&self, found: Found) -> Option<u64> {
        self.handle_expires_at_ms(self.handle(found))
    }

    #[inline]
    pub(super) fn handle_expires_at_ms(&self, handle: Handle) -> Option<u64> {
        entry::expires_at_ms(self.arena.cell(handle), self.expiry_origin_ms)
    }

    /// Sets the access clock of an entry, and leaves its frequency as it is.
    pub fn reset_idle_time(&mut self, found: Found, now_ms: u64) {
        let handle = self.handle(found);
        entry::set_access_clock(self.arena.cell_mut(handle), access_clock(now_ms));
    }

    /// Seconds since the last access. The 16-bit access clock wraps after 18 hours.
    pub fn idle_seconds(&self, found: Found, now_ms: u64) -> u64 {
        self.idle_seconds_at(self.handle(found), now_ms)
    }

    pub(super) fn idle_seconds_at(&self, handle: Handle, now_ms: u64) -> u64 {
        u64::from(access_clock(now_ms).wrapping_sub(entry::access_clock(self.arena.cell(handle))))
    }

    /// Accesses since eviction last examined the entry, 0 to 3.
    pub fn frequency(&self, found: Found) -> u8 {
        entry::frequency(self.arena.cell(self.handle(found)))
    }

    /// Memory of an entry in bytes: cell, object, and its share of the indexes.
    pub fn entry_bytes(&self, found: Found) -> usize {
        let expiry = if self.expires_at_ms(found).is_some() { size_of::<Handle>() } else { 0 };
        self.footprint(self.handle(found)) + 6 + expiry + self.attributes(found).index_bytes()
    }

    /// Removes an entry, and its expiration from the expiry index.
    pub fn remove(&mut self, hashed: KeyHash, found: Found) {
        let handle = self.handle(found);
        if let Some(deadline_ms) = self.deadline_ms(handle) {
            self.expiry.remove(deadline_ms, handle);
        }
        self.remove_unscheduled(hashed, found, ShrinkMode::Eager);
    }

    /// Removes an entry that is no longer in the expiry index.
    pub(super) fn remove_unscheduled(&mut self, hashed: KeyHash, found: Found, mode: ShrinkMode) {
        self.has_changed = true;
        let handle = self.handle(found);
        self.before_removal(hashed, handle);
        self.unindex_fields(handle, self.next_field_expiry_ms(handle));
        if self.observers.is_some() {
            let before = KeyState::of(self.expires_at_ms(found));
            // Clients have seen the end of a stale entry at its TTL.
            let is_stale = entry::is_marked_stale(self.arena.cell(handle));
            let key: Box<[u8]> = self.key_of(handle).into();
            self.notify_change(Change {
                slot: hashed.slot,
                key: &key,
                before,
                after: KeyState::Absent,
                entry: None,
                edit: if is_stale { Edit::Unwatched } else { Edit::Whole },
            });
        }
        if entry::has_attributes(self.arena.cell(handle)) {
            self.unlink_attributes(hashed.slot, handle);
        }
        let bytes = self.footprint(handle);
        self.queues.remove(&mut self.arena, handle, bytes);
        self.index.remove(hashed, handle, mode);
        let cell = self.arena.cell(handle);
        if entry::kind(cell) == EntryKind::Object {
            let object = self.objects.remove(entry::object_number(cell));
            self.garbage.extend(object);
        }
        self.arena.free(handle);
    }

    #[inline]
    pub(super) fn key_of(&self, handle: Handle) -> &[u8] {
        key_in(&self.arena, &self.objects, handle)
    }

    pub(super) fn key_hash(&self, handle: Handle) -> KeyHash {
        let key = self.key_of(handle);
        self.shard_map.key(key).hashed
    }

    /// The key of an entry.
    pub fn key(&self, found: Found) -> &[u8] {
        self.key_of(self.handle(found))
    }

    /// The entry in a used cell, with the hash of its key.
    pub(super) fn entry_at(&self, handle: Handle) -> (KeyHash, Found) {
        (self.key_hash(handle), self.found(handle))
    }

    /// As [`Db::entry_at`], but `None` if the index does not have the cell under its key.
    pub(super) fn find_by_handle(&self, handle: Handle) -> Option<(KeyHash, Found)> {
        let (hashed, found) = self.entry_at(handle);
        self.index.find(hashed, |other| other == handle).map(|_| (hashed, found))
    }

    /// Bytes of cell and object.
    #[inline]
    pub(super) fn footprint(&self, handle: Handle) -> usize {
        footprint(&self.arena, &self.objects, handle)
    }

    /// Checks every invariant; for tests.
    #[cfg(test)]
    pub fn validate(&self) {
        self.arena.validate(self.defrag.retired_block());
        self.index.validate(|handle| self.key_hash(handle).hash);
        self.expiry.validate(|handle| self.deadline_ms(handle).unwrap());
        let queued = self.queues.validate(&self.arena, |_, handle| self.footprint(handle));
        assert_eq!(self.index.entries(), self.arena.live_count());
        let used = || (0..self.arena.block_count()).flat_map(|block| self.arena.used_cells(block, 0));
        self.validate_fields(used());
        self.validate_attributes(used());
        let mut with_ttl = 0;
        let mut evictable = 0;
        let mut objects = 0;
        for block in 0..self.arena.block_count() {
            for handle in self.arena.used_cells(block, 0) {
                assert!(self.find_by_handle(handle).is_some(), "an entry is missing in the index");
                let cell = self.arena.cell(handle);
                with_ttl += usize::from(self.handle_expires_at_ms(handle).is_some());
                evictable += usize::from(self.is_handle_evictable(handle));
                objects += usize::from(entry::kind(cell) == EntryKind::Object);
            }
        }
        self.objects.validate(objects);
        self.validate_observers();
        assert_eq!(with_ttl, self.expiry.entries());
        assert!(
            self.queue_rebuild_block.is_some() || evictable == queued,
            "{evictable} evictable, {queued} queued"
        );
    }
}

/// Time after which the access clock wraps.
pub const ACCESS_CLOCK_PERIOD_MS: u64 = 1000 << u16::BITS;

/// The access clock: seconds modulo 2^16.
pub(super) fn access_clock(now_ms: u64) -> u16 {
    (now_ms / 1000) as u16
}

/// Whether the next access is the first one of a new entry, which replicas must learn of.
#[inline(always)]
fn is_unread(cell: &[u8]) -> bool {
    entry::frequency(cell) == 0 && entry::queue(cell) != Queue::Main
}

#[inline(always)]
fn string_in<'a>(cell: &'a [u8], objects: &'a ObjectTable) -> Option<StringValue<'a>> {
    match entry::kind(cell) {
        EntryKind::Inline => Some(StringValue::Inline(entry::payload(cell))),
        EntryKind::Object | EntryKind::Packed => shared_in(cell, objects).map(StringValue::Shared),
    }
}

fn shared_in<'a>(cell: &[u8], objects: &'a ObjectTable) -> Option<&'a Bytes> {
    if entry::kind(cell) != EntryKind::Object {
        return None;
    }
    match &objects.existing(entry::object_number(cell)).value {
        Value::Str(bytes) => Some(bytes),
        _ => None,
    }
}

/// Bytes of an entry's cell and object.
#[inline]
pub(super) fn footprint(arena: &Arena, objects: &ObjectTable, handle: Handle) -> usize {
    let cell = arena.cell(handle);
    match entry::kind(cell) {
        EntryKind::Inline | EntryKind::Packed => cell.len(),
        EntryKind::Object => {
            cell.len() + objects.get(entry::object_number(cell)).map_or(0, Object::heap_bytes)
        }
    }
}

/// The key of an entry, for callers that have borrowed other parts of the database.
#[inline(always)]
pub(super) fn key_in<'a>(arena: &'a Arena, objects: &'a ObjectTable, handle: Handle) -> &'a [u8] {
    let cell = arena.cell(handle);
    let key = entry::key(cell);
    if !key.is_empty() || entry::kind(cell) != EntryKind::Object {
        return key;
    }
    // An object has the key only if that is too long for the entry. Otherwise the key is really empty.
    objects.existing(entry::object_number(cell)).key.as_deref().unwrap_or(&[])
}
