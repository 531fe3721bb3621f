//! State that all shards share about the roles of the node: [`crate::memory::roles`].

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use crate::shard_set::AtomicShardSet;

/// Time without a new slot table after which a rebalance has probably ended.
const SETTLE_MS: u64 = 500;
/// Calls of `Keyspace::balance_roles` for which a [`ReplicaCeiling`] holds after the last report: about a second.
const CEILING_TICKS: u64 = 10;

/// The state; see the module. Without replica slots and replicas, it stays at its default.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// Time for which expired entries of replica slots are kept.
    pub(super) expiry_delay_ms: AtomicU64,
    /// The shards with replica slots. A shard enters and leaves only under its lock.
    pub(super) shards_with_copies: AtomicShardSet,
    /// Whether the replica slots are fuller than the node's own.
    pub(super) spares_own: AtomicBool,
    /// Whether the node has enough keys of its own to make room for the changes of its primaries.
    pub(super) has_own_keys: AtomicBool,
    /// The part of all entries that replica slots have, in thousandths.
    pub(super) copied_permille: AtomicU64,
    /// Whether no key was evicted since the slots of the cluster last changed.
    pub(super) is_rebalanced: AtomicBool,
    /// See `Keyspace::begin_restore`.
    pub(super) is_restoring: AtomicBool,
    /// Unix time of the last change of the slot table.
    pub(super) table_changed_ms: AtomicU64,
    /// Bytes that replicas ask this node to free.
    pub(super) pressure: AtomicI64,
    pub(super) replica_ceiling: ReplicaCeiling,
}

impl Roles {
    /// Whether the slot table has just changed. The eviction queues are rebuilt later then, because the next change would
    /// restart that work.
    pub(crate) fn is_table_changing(&self, now_ms: u64) -> bool {
        let changed_ms = self.table_changed_ms.load(Ordering::Relaxed);
        changed_ms != 0 && now_ms.abs_diff(changed_ms) < SETTLE_MS
    }

    /// Whether this node has replica slots.
    pub(super) fn has_copies(&self) -> bool {
        !self.shards_with_copies.load().is_empty()
    }

    /// The part of all entries that the node's own slots have, from 0 to 1.
    pub(super) fn own_share(&self) -> f64 {
        let copied = if self.has_copies() { self.copied_permille.load(Ordering::Relaxed) } else { 0 };
        1.0 - copied as f64 / 1e3
    }

    /// Notes that a locked shard has replica slots. Returns the delay of their expiry.
    pub(crate) fn note_copies(&self, shard: usize) -> u64 {
        self.shards_with_copies.insert(shard);
        self.expiry_delay_ms.load(Ordering::Relaxed)
    }
}

/// The size of this node's databases 1 to 15 at which a replica had no more room.
#[derive(Debug, Default)]
pub(super) struct ReplicaCeiling {
    bytes: AtomicU64,
    /// 0 if there is no ceiling.
    ticks_left: AtomicU64,
}

impl ReplicaCeiling {
    /// The ceiling; `u64::MAX` if there is none.
    pub(super) fn bytes(&self) -> u64 {
        if self.ticks_left.load(Ordering::Relaxed) == 0 {
            u64::MAX
        } else {
            self.bytes.load(Ordering::Relaxed)
        }
    }

    /// Records the report of a replica.
    pub(super) fn lower_to(&self, bytes: u64) {
        self.bytes.store(bytes.min(self.bytes()), Ordering::Relaxed);
        self.ticks_left.store(CEILING_TICKS, Ordering::Relaxed);
    }

    /// Counts down to the end of the ceiling.
    pub(super) fn tick(&self) {
        // A report that this overwrites is repeated soon.
        let ticks_left = self.ticks_left.load(Ordering::Relaxed);
        if ticks_left > 0 {
            self.ticks_left.store(ticks_left - 1, Ordering::Relaxed);
        }
    }
}
