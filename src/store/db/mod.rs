//! One logical database in one shard. [`Db`] owns the parts below, and keeps them consistent
//! through each change of a key.
//!
//! ```text
//! EntryTable        entry_table.rs             the entries, and the index that finds them
//! ExpiryIndex       expiry/by_time.rs          the entries by their expiration
//! FieldExpiry       expiry/hash_fields.rs      the hashes by the expiration of their next field
//! AttributeIndex    index/cache_tags.rs        the entries by their cache tags
//! EvictionState     eviction/state.rs          policy, rules and queues
//! Compressor        compression/               the dictionary for new strings, and the sweep
//! ObserverRegistry  key_observers/registry.rs  WATCH, blocked clients, hidden slots, the log, snapshots and fill leases
//! ```
//!
//! This folder has the whole interface of `Db`. Work over many keys has types of its own, which
//! borrow the database.
//!
//! ```text
//! read         look-ups, and all that an entry tells, including its string
//! put          writes of whole entries
//! compress     writes of compressed values, and changes of a value's form
//! string_edit  edits of strings
//! hyperloglog  edits of HyperLogLogs that need a copy
//! collections  typed editing of the other values
//! rename       RENAME, COPY and MOVE
//! remove       removal of keys and of whole slots, and the end of a TTL
//! notify       the way of a change to the observers
//! ```
//!
//! Single-threaded and without a clock: callers pass `now_ms`, and `keyspace` puts the database
//! behind the shard's lock. Replaced and removed values go to `garbage`. The holder of the lock
//! drops them after its release.
//!
//! Invariants (`Db::validate` recounts them): every used cell of the arena is in the index once,
//! under its key's hash. An entry is in the expiry index if and only if it has an expiration, there
//! under its deadline (`expiry/stale.rs`). It is in an eviction queue if and only if the policy may
//! evict it, except in the slots that await the rebuild of the queues.

pub mod collections;
pub(crate) mod compress;
pub mod hyperloglog;
mod notify;
pub mod put;
mod read;
mod remove;
pub(crate) mod rename;
pub mod string_edit;

pub use self::read::{PlainHash, ReadEntry};
use crate::compression::compressor::Compressor;
use crate::entry::Queue;
use crate::entry_table::EntryTable;
use crate::eviction::state::EvictionState;
use crate::expiry::by_time::ExpiryIndex;
use crate::expiry::hash_fields::FieldExpiry;
use crate::index::cache_tags::AttributeIndex;
use crate::index::hash_index::Version;
use crate::index::scan::{KeySampler, KeyScanner};
use crate::key::ShardMap;
use crate::key_observers::recent_misses::RecentMisses;
use crate::key_observers::registry::ObserverRegistry;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::memory::object::Object;
use crate::memory::sparse_slabs::DefragState;
use crate::memory::stats::{MemoryUsage, RemovalStats};
pub use crate::stored_string::{PlainString, StoredString};
pub use crate::value::ExpiryUpdate;
use larder_cache_policy::eviction_policy::Policy;

/// Free cells of an index that count as used. They are spread over its size classes, where no
/// defragmentation recovers them. In a small shard they would take the whole allowance for free
/// cells, and each write would move an entry.
const INDEX_SLACK_BYTES: usize = 64 * 1024;

/// A key's entry, valid until the index next changes. Debug builds check this at every use.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    pub(crate) handle: Handle,
    version: Version,
}

/// A string to be stored.
#[derive(Clone, Copy, Debug)]
pub struct NewString<'a> {
    pub bytes: &'a [u8],
    /// The string was edited in place, so OBJECT ENCODING reports `raw`.
    pub raw: bool,
}

/// One logical database in one shard; see the module.
#[derive(Debug)]
pub struct Db {
    /// Memory usage or garbage may have changed since the last release of the shard's lock.
    pub(crate) has_changed: bool,
    /// Memory usage that the keyspace's totals contain.
    pub(crate) published_usage: MemoryUsage,
    pub(crate) table: EntryTable,
    pub(crate) expiry: ExpiryIndex,
    pub(crate) field_expiry: FieldExpiry,
    pub(crate) attribute_index: AttributeIndex,
    pub(crate) eviction: EvictionState,
    pub(crate) observers: ObserverRegistry,
    pub(crate) compressor: Compressor,
    /// Source and progress of the entries' defragmentation.
    pub(crate) defrag: DefragState,
    /// The next defragmentation slice begins with the index, not with the entries.
    pub(crate) defrag_index_next: bool,
    pub(crate) garbage: Vec<Object>,
    pub(crate) removals: RemovalStats,
    /// The misses of commands, which show stampedes.
    pub recent_misses: RecentMisses,
    /// Buffers that operations reuse.
    pub(crate) handle_buffer: Vec<Handle>,
    pub(crate) scratch: Vec<u8>,
}

impl Db {
    /// Creates an empty database. Expirations near `expiry_origin_ms` (Unix ms) take the fewest
    /// bytes.
    pub fn new(shard_map: ShardMap, policy: Policy, expiry_origin_ms: u64) -> Self {
        let mut table = EntryTable::new(shard_map, expiry_origin_ms);
        table.clock.is_lfu = policy.is_lfu();
        Self {
            has_changed: true,
            published_usage: MemoryUsage::default(),
            table,
            expiry: ExpiryIndex::default(),
            field_expiry: FieldExpiry::default(),
            attribute_index: AttributeIndex::default(),
            eviction: EvictionState::new(policy),
            observers: ObserverRegistry::default(),
            compressor: Compressor::default(),
            defrag: DefragState::default(),
            defrag_index_next: false,
            garbage: Vec::new(),
            removals: RemovalStats::default(),
            recent_misses: RecentMisses::default(),
            handle_buffer: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Number of entries, including stale ones and expired ones that were not removed yet. Entries
    /// of hidden slots do not count.
    pub fn entries(&self) -> usize {
        self.table.index.entries() - self.observers.hidden_counts().0
    }

    /// Number of entries with an expiration. Entries of hidden slots do not count.
    pub fn entries_with_ttl(&self) -> usize {
        self.expiry
            .entries()
            .saturating_sub(self.observers.hidden_counts().1)
    }

    /// Number of entries of a slot; 0 if the slot is hidden.
    pub fn slot_entries(&self, slot: LocalSlot) -> usize {
        if self.observers.is_hidden(slot) {
            0
        } else {
            self.table.index.slot_len(slot)
        }
    }

    /// The entry in a used cell.
    #[inline]
    pub(crate) fn found(&self, handle: Handle) -> Found {
        Found {
            handle,
            version: self.table.index.version(),
        }
    }

    /// The arena handle of an entry.
    #[inline]
    pub(crate) fn handle(&self, found: Found) -> Handle {
        debug_assert!(
            self.table.index.version() == found.version,
            "the entry was found before the database changed"
        );
        found.handle
    }

    /// Number of hashes with an expiring field. Entries of hidden slots do not count.
    pub fn hashes_with_field_ttl(&self) -> usize {
        if self.observers.hidden_counts().0 == 0 {
            return self.field_expiry.index.entries();
        }
        let slots = self
            .table
            .shard_map
            .local_slots()
            .zip(&self.field_expiry.by_slot);
        let visible = slots.filter(|&(slot, &count)| count > 0 && !self.observers.is_hidden(slot));
        visible.map(|(_, &count)| count as usize).sum()
    }

    /// Iterates over the visible keys.
    pub fn scanner(&mut self) -> KeyScanner<'_> {
        KeyScanner {
            table: &self.table,
            observers: &self.observers,
            handles: &mut self.handle_buffer,
        }
    }

    /// Draws from the visible keys at random.
    pub fn sampler(&self) -> KeySampler<'_> {
        KeySampler {
            table: &self.table,
            observers: &self.observers,
        }
    }

    /// Resident memory of this database in bytes, including free cells.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.table.arena.touched_bytes() + self.overhead_bytes() + self.table.objects.bytes()
    }

    /// Bytes of the indexes, eviction queues and observers: everything except entries and objects.
    #[inline]
    pub fn overhead_bytes(&self) -> usize {
        let indexes =
            self.table.index.bytes() + self.expiry_index_bytes() + self.attribute_index.bytes();
        indexes + self.eviction.heap_bytes() + self.observers.bytes()
    }

    /// The part of [`Db::overhead_bytes`] that expirations take.
    pub fn expiry_index_bytes(&self) -> usize {
        self.expiry.bytes() + self.field_expiry.index.bytes()
    }

    /// The part of [`Db::overhead_bytes`] that eviction queues and ghosts take.
    pub fn ghost_bytes(&self) -> usize {
        self.eviction.heap_bytes()
    }

    /// Bytes of free cells: resident memory that new entries fill first.
    pub fn reusable_bytes(&self) -> usize {
        let in_index = self.table.index.arena.free_bytes();
        in_index.saturating_sub(INDEX_SLACK_BYTES) + self.table.arena.free_bytes()
    }

    /// Bytes of the entries that this node may evict, if its policy evicts at all.
    pub fn evictable_bytes(&self) -> usize {
        self.eviction.queued_bytes(Queue::Small) + self.eviction.queued_bytes(Queue::Main)
    }

    /// Whether only another node may evict the keys of a slot.
    #[inline]
    pub fn is_replica_slot(&self, slot: LocalSlot) -> bool {
        self.observers.is_replica_slot(slot)
    }

    /// Number of entries of a slot, hidden or not.
    #[inline]
    pub fn stored_slot_entries(&self, slot: LocalSlot) -> usize {
        self.table.index.slot_len(slot)
    }

    /// Memory of the mean entry in bytes, with its share of the indexes.
    pub fn mean_entry_bytes(&self) -> usize {
        (self.used_bytes() - self.reusable_bytes()) / self.table.index.entries().max(1)
    }

    /// Memory of a slot in bytes, estimated from the mean entry.
    pub fn slot_bytes(&self, slot: LocalSlot) -> usize {
        self.mean_entry_bytes() * self.stored_slot_entries(slot)
    }

    /// As [`Db::slot_bytes`], if no value were compressed. A checksum has so much to read.
    pub fn plain_slot_bytes(&self, slot: LocalSlot) -> usize {
        (self.plain_bytes() - self.reusable_bytes()) / self.table.index.entries().max(1)
            * self.table.index.slot_len(slot)
    }

    /// As [`Db::used_bytes`], if no value were compressed.
    pub(crate) fn plain_bytes(&self) -> usize {
        self.used_bytes() + self.table.compressed_totals().saved_bytes()
    }

    /// Checks every invariant; for tests.
    #[cfg(test)]
    pub fn validate(&self) {
        let table = &self.table;
        table.arena.validate(self.defrag.retired_slab());
        table.index.validate(|handle| table.key_hash(handle).hash);
        self.expiry
            .validate(|handle| table.deadline_ms(handle).unwrap());
        self.eviction.validate(table, &self.observers);
        assert_eq!(table.index.entries(), table.arena.live_count());
        let used =
            || (0..table.arena.slab_count()).flat_map(|slab| table.arena.used_cells(slab, 0));
        self.field_expiry.validate(table, used());
        self.attribute_index.validate(table, used());
        let mut with_ttl = 0;
        let mut objects = 0;
        for handle in used() {
            let indexed = table
                .index
                .find(table.key_hash(handle), |other| other == handle);
            assert!(indexed.is_some(), "an entry is missing in the index");
            with_ttl += usize::from(table.expires_at_ms(handle).is_some());
            objects += usize::from(table.belongings(handle).object.is_some());
        }
        table.objects.validate(objects);
        table
            .compressed_values
            .validate(used().filter_map(|handle| table.compressed(handle)));
        self.observers.validate(table);
        assert_eq!(with_ttl, self.expiry.entries());
    }
}
