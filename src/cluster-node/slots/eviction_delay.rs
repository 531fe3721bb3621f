//! Eviction delay: the time for which a full node refuses new copies, before it evicts its own keys
//! for them.
//!
//! A missing node may return and take its slots, and then all keys fit again. But the nodes of a
//! cache are usually full, and slots must not stay without replicas for good. So the delay lasts
//! while the slot table awaits a node. Otherwise it only gives the nodes the time to drop their
//! surplus copies.
//!
//! The delay begins with the first refusal of each shortage. In a rolling restart, the refusals for
//! one node must not count for the next.

use larder_base::clock::MonoTime;
use larder_cache_policy::memory_budget::COPY_WAIT;
use larder_cluster_rules::slot_table::SlotTable;

/// The state of the delay; see the module.
#[derive(Default)]
pub(super) struct EvictionDelay {
    /// The refusals of the present shortage; `None` before the first.
    refusals: Option<Refusals>,
}

#[derive(Clone, Copy)]
struct Refusals {
    first: MonoTime,
    last: MonoTime,
}

impl EvictionDelay {
    /// Follows a new slot table. A shortage ends when a node goes or returns, and when no slot
    /// lacks a copy.
    pub(super) fn follow(&mut self, before: &SlotTable, table: &SlotTable) {
        if self.refusals.is_some() && (table.size != before.size || has_all_copies(table)) {
            self.refusals = None;
        }
    }

    /// Records that a copy does not fit. Returns whether the delay is over, unless a node is
    /// missing.
    pub(super) fn record_refusal(&mut self, now: MonoTime) -> bool {
        let first = match self.refusals {
            // A primary tries other nodes in between. After a longer gap, its copies have found
            // room elsewhere.
            Some(earlier) if now.since(earlier.last) <= 2 * COPY_WAIT => earlier.first,
            _ => now,
        };
        self.refusals = Some(Refusals { first, last: now });
        now.since(first) >= COPY_WAIT
    }
}

/// Whether each slot is at its target and has its replicas.
fn has_all_copies(table: &SlotTable) -> bool {
    table.misplaced_slots().is_empty() && table.under_replicated() == 0
}
