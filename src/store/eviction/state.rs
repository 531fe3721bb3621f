//! The entries of one database in one shard that this node may evict: the policy, the rules and the
//! queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use super::eras::{Eras, RankScan, is_short};
use super::policy::Policy;
use super::s3fifo::S3Fifo;
use crate::entry::{self, Queue};
use crate::index::KeyHash;
use crate::memory::arena::Handle;
use crate::observe::registry::ObserverRegistry;
use crate::table::EntryTable;
use larder_base::rules::lookup::RuleTable;

/// A database reports the bytes of its new keys to the eras in steps of this size.
const FILL_STEP_BYTES: usize = 16 * 1024;

/// The pinned keys of all shards.
#[derive(Debug, Default)]
pub(crate) struct PinnedTotal {
    /// Whether a rule has `EVICT no`.
    pub(super) has_rule: AtomicBool,
    pub(super) bytes: AtomicI64,
}

/// The eviction state of one database in one shard.
#[derive(Debug)]
pub(crate) struct EvictionState {
    pub(crate) queues: S3Fifo,
    pub(super) policy: Policy,
    pub(crate) eras: Arc<Eras>,
    pub(crate) scan: RankScan,
    /// Bytes of new keys that the eras have not counted yet.
    filled_bytes: usize,
    /// The prefix rules of this database, and whether one of them has `EVICT no`.
    rules: Option<Arc<RuleTable>>,
    pub(super) pins_any: bool,
    /// Next slab of the queue rebuild that follows a change of the policy, the rules or the replica
    /// slots.
    pub(crate) queue_rebuild_slab: Option<usize>,
}

impl EvictionState {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            queues: S3Fifo::new(policy.is_lfu()),
            policy,
            eras: Arc::default(),
            scan: RankScan::default(),
            filled_bytes: 0,
            rules: None,
            pins_any: false,
            queue_rebuild_slab: None,
        }
    }

    /// Changes the policy. The queue rebuild then updates the queues.
    pub(crate) fn set_policy(&mut self, policy: Policy) {
        let membership_changes = policy.is_volatile() != self.policy.is_volatile();
        self.policy = policy;
        self.queues.set_share_fixed(policy.is_lfu());
        if membership_changes {
            self.queue_rebuild_slab = Some(0);
        }
    }

    pub(super) fn set_rules(&mut self, rules: &Arc<RuleTable>) {
        let pinned_before = self.pins_any;
        self.pins_any = rules.pins_any();
        self.rules = Some(Arc::clone(rules));
        if pinned_before || self.pins_any {
            self.queue_rebuild_slab = Some(0);
        }
    }

    /// Whether an entry has the rule `EVICT no`.
    #[inline]
    pub(crate) fn is_pinned(&self, table: &EntryTable, handle: Handle) -> bool {
        self.pins_any && self.has_pinning_rule(table, handle)
    }

    #[inline(never)]
    fn has_pinning_rule(&self, table: &EntryTable, handle: Handle) -> bool {
        let rule = self
            .rules
            .as_ref()
            .and_then(|rules| rules.find(table.key(handle)));
        rule.is_some_and(|rule| rule.options.is_pinned)
    }

    /// Counts the eviction of an entry for its rule, if no command has accessed the entry. It has
    /// left `queue`.
    pub(super) fn count_if_unread(&self, table: &EntryTable, handle: Handle, queue: Queue) {
        let Some(rules) = &self.rules else { return };
        if queue == Queue::Small
            && entry::frequency(table.arena.cell(handle)) == 0
            && let Some(rule) = rules.find(table.key(handle))
        {
            rule.stats.unread_evictions.increment();
        }
    }

    /// Whether an entry belongs in a queue. A copy does not, because only its primary evicts.
    pub(crate) fn is_evictable(
        &self,
        table: &EntryTable,
        observers: &ObserverRegistry,
        handle: Handle,
    ) -> bool {
        (!self.policy.is_volatile() || table.expires_at_ms(handle).is_some())
            && !self.is_pinned(table, handle)
            && !observers.is_replica_entry(table, handle)
    }

    /// Whether short keys outlive older ones.
    #[inline]
    pub(crate) fn keeps_order(&self) -> bool {
        self.policy.is_lru() && self.eras.has_shards()
    }

    /// Tells the scan of an entry that has moved or has become older.
    #[inline(never)]
    pub(crate) fn include_in_scan(&mut self, table: &EntryTable, handle: Handle) {
        self.scan.include(self.eras.rank(table, handle));
    }

    /// Moves an entry that could not be evicted out of the eras that are being cleared. Such
    /// entries keep their order.
    pub(super) fn carry_over(&mut self, table: &mut EntryTable, handle: Handle) {
        let cell = table.arena.cell_mut(handle);
        if self.eras.first_rank(entry::era(cell)) <= self.eras.lowest() {
            entry::set_era(cell, self.eras.oldest_whole());
        }
        self.include_in_scan(table, handle);
    }

    /// Adds a new entry with this expiration to its queue, if it belongs in one.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        table: &mut EntryTable,
        observers: &ObserverRegistry,
        hashed: KeyHash,
        handle: Handle,
        expires_at_ms: Option<u64>,
    ) {
        let bytes = table.footprint(handle);
        let keeps_order = self.keeps_order();
        self.filled_bytes += bytes;
        if self.filled_bytes >= FILL_STEP_BYTES && keeps_order {
            self.eras.fill(std::mem::take(&mut self.filled_bytes));
        }
        if self.is_pinned(table, handle) {
            self.queues
                .push(&mut table.arena, Queue::Pinned, handle, bytes);
        } else if (!self.policy.is_volatile() || expires_at_ms.is_some())
            && !observers.is_replica_slot(hashed.slot)
        {
            // In the small queue a short key would be due at once, and take all older keys with it.
            if keeps_order && is_short(table, handle) {
                self.queues
                    .push(&mut table.arena, Queue::Main, handle, bytes);
            } else {
                self.queues
                    .admit(&mut table.arena, handle, hashed.hash, bytes);
            }
        }
    }

    /// Moves an entry into or out of the queues, which have exactly the evictable entries. One that
    /// is in none joins `new_queue`. Returns whether the entry has moved.
    pub(crate) fn update_queue(
        &mut self,
        table: &mut EntryTable,
        observers: &ObserverRegistry,
        handle: Handle,
        bytes: usize,
        new_queue: Queue,
    ) -> bool {
        let queue = entry::queue(table.arena.cell(handle));
        if self.scan.is_running() {
            self.include_in_scan(table, handle);
        }
        let wanted = match queue {
            // This comes first, because pinned entries count towards their share also in a replica
            // slot.
            _ if self.is_pinned(table, handle) => Queue::Pinned,
            _ if !self.is_evictable(table, observers, handle) => Queue::None,
            Queue::None | Queue::Pinned => new_queue,
            Queue::Small | Queue::Main => queue,
        };
        if wanted == queue {
            return false;
        }
        self.carry_over(table, handle);
        // With a frequency, a later rebuild puts the entry back into the main queue.
        let cell = table.arena.cell_mut(handle);
        entry::set_frequency(
            cell,
            entry::frequency(cell).max(u8::from(queue == Queue::Main)),
        );
        self.queues.remove(&mut table.arena, handle, bytes);
        self.queues.push(&mut table.arena, wanted, handle, bytes);
        true
    }
}
