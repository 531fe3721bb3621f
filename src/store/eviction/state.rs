//! The entries of one database in one shard that this node may evict: the policy, the rules and the
//! queues.
//!
//! A change of a slot's role, of the policy or of the rules changes who belongs in which queue. The
//! *rebuild* then visits the keys of just the slots concerned, in slices. Eviction ends it before
//! it takes the next victim.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::clock::tick_of;
use super::ghost::GhostQueue;
use super::queue::{NO_RANK, Rank, RankedQueue, Verdict};
use super::s3fifo;
use crate::entry::{self, Queue};
use crate::entry_table::EntryTable;
use crate::index::{KeyHash, ScanPosition};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{Arena, Handle};
use crate::stored_string::StoredString;
use larder_base::num::parse_i64;
use larder_cache_policy::eviction_policy::Policy;
use larder_cache_policy::prefix_rules::lookup::RuleTable;

/// Estimated bytes of a pinned entry in the index and the expiry index.
const PINNED_INDEX_BYTES: usize = 12;

/// A pinned entry of this size is remembered, because a sample would miss it among many small ones.
const LARGE_ENTRY_BYTES: usize = 256 << 10;

/// Whether a policy that evicts other entries keeps this one.
#[inline(always)]
fn is_kept_by_policy(policy: Policy, table: &EntryTable, cell: &[u8]) -> bool {
    if entry::has_expiration(cell) {
        return false;
    }
    if policy != Policy::VolatileOrStringLru {
        return policy.is_volatile();
    }

    match StoredString::of(cell, &table.objects, &table.compressed_values) {
        Some(StoredString::Compressed(_)) => false,
        Some(StoredString::Inline(string)) => is_counter(string),
        Some(StoredString::Shared(string)) => is_counter(string),
        None => true,
    }
}

/// Whether a string holds an integer.
#[inline(always)]
pub(crate) fn is_counter(string: &[u8]) -> bool {
    parse_i64(string).is_some()
}

/// The eviction state of one database in one shard.
#[derive(Debug)]
pub(crate) struct EvictionState {
    pub(crate) policy: Policy,
    small: RankedQueue,
    main: RankedQueue,
    /// Entries in both queues.
    entries: usize,
    /// Memory of the entries in [`Queue::Pinned`].
    pinned_bytes: usize,
    /// Those that have had at least [`LARGE_ENTRY_BYTES`] in their present cells.
    pub(crate) large_pinned: BTreeSet<Handle>,
    ghosts: GhostQueue,
    /// The prefix rules of this database, and whether one of them has `EVICT no`.
    rules: Option<Arc<RuleTable>>,
    pins_any: bool,
    /// The slots that the rebuild has yet to visit, each with its progress.
    pub(super) rebuild: BTreeMap<LocalSlot, ScanPosition>,
    /// A [bound](Self::bound) has fallen or the queues have grown, so the release of the lock must
    /// renew the shard's [report](super::reports).
    pub(crate) needs_report: bool,
}

impl EvictionState {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            small: RankedQueue::new(Queue::Small),
            main: RankedQueue::new(Queue::Main),
            entries: 0,
            pinned_bytes: 0,
            large_pinned: BTreeSet::new(),
            ghosts: GhostQueue::default(),
            rules: None,
            pins_any: false,
            rebuild: BTreeMap::new(),
            needs_report: false,
        }
    }

    /// Changes the policy, and starts the rebuild if that has other queues or ranks.
    pub(crate) fn set_policy(&mut self, table: &mut EntryTable, policy: Policy) {
        let kind = |policy: Policy| {
            let keeps_state = policy == Policy::VolatileOrStringLru;
            [policy.is_volatile(), keeps_state, policy.is_lfu()]
        };
        if kind(policy) != kind(self.policy) {
            self.ghosts = GhostQueue::default();
            self.rebuild_all(table);
        }
        self.policy = policy;
        table.clock.is_lfu = policy.is_lfu();
    }

    pub(super) fn set_rules(&mut self, table: &EntryTable, rules: &Arc<RuleTable>) {
        if self.pins_any || rules.pins_any() {
            self.rebuild_all(table);
        }
        self.pins_any = rules.pins_any();
        self.rules = Some(Arc::clone(rules));
    }

    fn rebuild_all(&mut self, table: &EntryTable) {
        for slot in table.shard_map.local_slots() {
            self.rebuild_slot(table, slot);
        }
    }

    /// Lets the rebuild visit the keys of a slot.
    pub(crate) fn rebuild_slot(&mut self, table: &EntryTable, slot: LocalSlot) {
        if table.index.slot_len(slot) > 0 {
            self.rebuild.insert(slot, ScanPosition::default());
            self.needs_report = true;
        }
    }

    /// Heap memory of queues and ghosts in bytes.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.small.heap_bytes() + self.main.heap_bytes() + self.ghosts.bytes()
    }

    /// Memory of the pinned entries in bytes.
    pub(crate) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    /// Bytes of the entries in the small or in the main queue.
    #[inline]
    pub(crate) fn queued_bytes(&self, queue: Queue) -> usize {
        self.ranked(queue).map_or(0, |queue| queue.entry_bytes)
    }

    /// No entry that belongs in a queue has a lower rank; [`NO_RANK`] if there is none.
    #[inline]
    pub(super) fn bound(&self, queue: Queue) -> Rank {
        if self.rebuild.is_empty() {
            self.ranked(queue).map_or(NO_RANK, RankedQueue::bound)
        } else {
            0
        }
    }

    #[inline]
    fn ranked(&self, queue: Queue) -> Option<&RankedQueue> {
        match queue {
            Queue::None | Queue::Pinned => None,
            Queue::Small => Some(&self.small),
            Queue::Main => Some(&self.main),
        }
    }

    #[inline]
    fn ranked_mut(&mut self, queue: Queue) -> Option<&mut RankedQueue> {
        match queue {
            Queue::None | Queue::Pinned => None,
            Queue::Small => Some(&mut self.small),
            Queue::Main => Some(&mut self.main),
        }
    }

    /// See [`RankedQueue::visit`].
    #[inline]
    pub(super) fn visit(
        &mut self,
        table: &EntryTable,
        queue: Queue,
        decide: impl FnMut(Handle) -> Verdict,
    ) {
        if let Some(queue) = self.ranked_mut(queue) {
            queue.visit(&table.arena, table.clock.now(), decide);
        }
    }

    /// Whether the policy or a rule forbids the eviction of an entry.
    #[inline(always)]
    fn is_pinned(&self, table: &EntryTable, handle: Handle) -> bool {
        is_kept_by_policy(self.policy, table, table.arena.cell(handle))
            || self.pins_any && self.has_pinning_rule(table, handle)
    }

    /// Whether an entry needs an [update](Self::update) after a new value in the same cell.
    #[inline(always)]
    pub(crate) fn is_misplaced(&self, table: &EntryTable, handle: Handle) -> bool {
        let cell = table.arena.cell(handle);
        self.policy == Policy::VolatileOrStringLru
            && !entry::has_expiration(cell)
            && self.is_pinned(table, handle) != (entry::queue(cell) == Queue::Pinned)
    }

    #[inline(never)]
    fn has_pinning_rule(&self, table: &EntryTable, handle: Handle) -> bool {
        let rule = self
            .rules
            .as_ref()
            .and_then(|rules| rules.find(table.key(handle)));
        rule.is_some_and(|rule| rule.options.is_pinned)
    }

    /// Records the eviction of an entry that has left `queue`: for its rule if no command has
    /// accessed it, and for S3-FIFO.
    #[inline]
    pub(super) fn record_eviction(
        &mut self,
        table: &EntryTable,
        hashed: KeyHash,
        handle: Handle,
        queue: Queue,
    ) {
        if let Some(rules) = &self.rules
            && queue == Queue::Small
            && entry::frequency(table.arena.cell(handle)) == 0
            && let Some(rule) = rules.find(table.key(handle))
        {
            rule.stats.unread_evictions.increment();
        }

        if self.policy.is_lfu() {
            s3fifo::remember_evicted(&mut self.ghosts, queue, hashed.hash, self.entries);
        }
    }

    /// Where an entry belongs. That is `by_s3fifo` if an LFU policy may evict it. The copy of a
    /// primary's key belongs in no queue, because only the primary evicts it.
    #[inline(always)]
    fn queue_for(
        &self,
        table: &EntryTable,
        handle: Handle,
        is_copy: bool,
        by_s3fifo: Queue,
    ) -> Queue {
        // This comes first, because no node can evict a pinned copy.
        if self.is_pinned(table, handle) {
            Queue::Pinned
        } else if is_copy {
            Queue::None
        } else if self.policy.is_lfu() {
            by_s3fifo
        } else {
            Queue::Small
        }
    }

    /// Adds a new entry of `bytes` to its queue, if it belongs in one.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        table: &mut EntryTable,
        hashed: KeyHash,
        handle: Handle,
        bytes: usize,
        is_copy: bool,
    ) {
        let mut queue = self.queue_for(table, handle, is_copy, Queue::Small);
        if queue == Queue::Small && self.policy.is_lfu() {
            queue = s3fifo::first_queue(&mut self.ghosts, hashed.hash);
        }
        self.push(table, queue, handle, bytes);
    }

    /// Puts an entry where it belongs, after a change of its cell, its expiration or its slot's
    /// role.
    pub(crate) fn update(&mut self, table: &mut EntryTable, handle: Handle, is_copy: bool) {
        let cell = table.arena.cell(handle);
        let by_s3fifo = match entry::queue(cell) {
            queue @ (Queue::Small | Queue::Main) => queue,
            // A replica learns only of the first access, so that has to suffice.
            _ if entry::frequency(cell) > 0 => Queue::Main,
            _ => Queue::Small,
        };
        self.move_to(table, handle, is_copy, by_s3fifo);
    }

    /// As [`Self::update`], for an entry whose queue under S3-FIFO is known.
    pub(crate) fn move_to(
        &mut self,
        table: &mut EntryTable,
        handle: Handle,
        is_copy: bool,
        by_s3fifo: Queue,
    ) {
        let wanted = self.queue_for(table, handle, is_copy, by_s3fifo);
        let cell = table.arena.cell_mut(handle);
        if by_s3fifo == Queue::Main && wanted != Queue::Main {
            // With a frequency, the entry returns to the main queue when it may be evicted again.
            entry::set_frequency(cell, entry::frequency(cell).max(1));
        }

        if entry::queue(cell) == wanted {
            self.cover(table, handle);
        } else {
            let bytes = table.footprint(handle);
            self.remove(&mut table.arena, handle, bytes);
            self.push(table, wanted, handle, bytes);
        }
    }

    /// Adds an entry of `bytes` that is in no queue, at the place of its rank.
    #[inline]
    pub(super) fn push(
        &mut self,
        table: &mut EntryTable,
        queue: Queue,
        handle: Handle,
        bytes: usize,
    ) {
        entry::set_queue(table.arena.cell_mut(handle), queue);
        self.cover(table, handle);
        if let Some(queue) = self.ranked_mut(queue) {
            queue.entry_bytes += bytes;
            self.entries += 1;
        } else if queue == Queue::Pinned {
            self.pinned_bytes += bytes + PINNED_INDEX_BYTES;
            self.note_pinned_size(handle, bytes);
        }
    }

    /// See [`RankedQueue::cover`].
    #[inline]
    pub(crate) fn cover(&mut self, table: &EntryTable, handle: Handle) {
        let cell = table.arena.cell(handle);
        if let Some(queue) = self.ranked_mut(entry::queue(cell)) {
            let rank = tick_of(cell, table.clock.now());
            let is_head = rank < queue.bound();
            queue.cover(&table.arena, handle, rank);
            self.needs_report |= is_head;
        } else if entry::queue(cell) == Queue::Pinned {
            self.note_pinned_size(handle, table.footprint(handle));
        }
    }

    /// Removes an entry of `bytes` from its queue, if it is in one.
    #[inline]
    pub(crate) fn remove(&mut self, arena: &mut Arena, handle: Handle, bytes: usize) {
        let cell = arena.cell_mut(handle);
        if let Some(queue) = self.ranked_mut(entry::queue(cell)) {
            queue.entry_bytes -= bytes;
            self.entries -= 1;
        } else if entry::queue(cell) == Queue::Pinned {
            self.pinned_bytes -= bytes + PINNED_INDEX_BYTES;
        }
        entry::set_queue(cell, Queue::None);
    }

    /// Follows a change of an entry's size.
    pub(crate) fn resized(
        &mut self,
        arena: &Arena,
        handle: Handle,
        bytes_before: usize,
        bytes: usize,
    ) {
        let queue = entry::queue(arena.cell(handle));
        if let Some(queue) = self.ranked_mut(queue) {
            queue.entry_bytes = queue.entry_bytes + bytes - bytes_before;
        } else if queue == Queue::Pinned {
            self.pinned_bytes = self.pinned_bytes + bytes - bytes_before;
            if bytes_before < LARGE_ENTRY_BYTES {
                self.note_pinned_size(handle, bytes);
            }
        }
    }

    #[inline]
    fn note_pinned_size(&mut self, handle: Handle, bytes: usize) {
        if bytes >= LARGE_ENTRY_BYTES {
            self.large_pinned.insert(handle);
        }
    }

    /// Frees the cell of an entry that was removed or has moved.
    #[inline]
    pub(crate) fn free_cell(&mut self, arena: &mut Arena, handle: Handle) {
        if !self.large_pinned.is_empty() {
            self.large_pinned.remove(&handle);
        }
        let was_last = arena.free(handle);
        if was_last {
            self.small.forget_slab(handle.slab());
            self.main.forget_slab(handle.slab());
        }
    }

    /// Checks every invariant; for tests.
    #[cfg(test)]
    pub(crate) fn validate(
        &self,
        table: &EntryTable,
        observers: &crate::key_observers::registry::ObserverRegistry,
    ) {
        let mut bytes = [0; 4];
        let mut entries = [0; 4];
        for handle in (0..table.arena.slab_count()).flat_map(|slab| table.arena.used_cells(slab, 0))
        {
            let cell = table.arena.cell(handle);
            let queue = entry::queue(cell);
            bytes[queue as usize] += table.footprint(handle);
            entries[queue as usize] += 1;

            let slot = table.slot(handle);
            if self.rebuild.contains_key(&slot) || observers.is_paused(slot) {
                continue;
            }
            let by_s3fifo = if queue == Queue::Main {
                queue
            } else {
                Queue::Small
            };
            assert_eq!(
                queue,
                self.queue_for(table, handle, observers.is_replica_slot(slot), by_s3fifo)
            );
            if let Some(queue) = self.ranked(queue) {
                let rank = tick_of(cell, table.clock.now());
                assert!(queue.covers(handle, rank) && queue.bound() <= rank);
            }
        }

        let [_, small, main, pinned] = entries;
        assert_eq!(self.entries, small + main);
        let pinned_bytes = self.pinned_bytes - pinned * PINNED_INDEX_BYTES;
        assert_eq!(
            bytes[1..],
            [self.small.entry_bytes, self.main.entry_bytes, pinned_bytes]
        );
    }
}
