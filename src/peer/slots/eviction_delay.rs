//! Eviction delay: the time for which a full node refuses new copies, before it evicts its own keys for them.
//!
//! A missing node may return and take its slots, and then all keys fit again. But the nodes of a cache are usually full,
//! and slots must not stay without replicas for good. So the delay is some minutes while a node is missing. Otherwise it
//! only gives the nodes the time to drop their surplus copies.
//!
//! The delay begins with the first refusal of each shortage. In a rolling restart, the refusals for one node must not
//! count for the next.

use larder_cluster::slot_table::SlotTable;

/// The delay while a node is missing or about to stop.
const LONG_DELAY_MS: u64 = 5 * 60 * 1000;
/// The delay while all nodes are active.
const SHORT_DELAY_MS: u64 = 30 * 1000;
/// Time without a refusal after which the copies have found room elsewhere. A primary tries other nodes in between.
const REFUSAL_GAP_MAX_MS: u64 = 60 * 1000;

/// The state of the delay; see the module. Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct EvictionDelay {
    /// The most members that a table of this process has had. The table forgets a node without `dir` when it stops.
    most_members: usize,
    is_node_missing: bool,
    /// The refusals of the present shortage; `None` before the first.
    refusals: Option<Refusals>,
}

#[derive(Clone, Copy)]
struct Refusals {
    first_ms: u64,
    last_ms: u64,
}

impl EvictionDelay {
    /// Follows a new slot table. A shortage ends when a node goes or returns, and when no slot lacks a copy.
    pub(super) fn follow(&mut self, table: &SlotTable) {
        self.most_members = self.most_members.max(table.members.len());
        // A draining node is still present, but the primaries already replace its copies.
        let active_members = table.members.iter().filter(|member| member.is_active()).count();
        let is_node_missing = active_members < self.most_members;
        if self.refusals.is_some() && (is_node_missing != self.is_node_missing || has_all_copies(table)) {
            self.refusals = None;
        }
        self.is_node_missing = is_node_missing;
    }

    /// Records that a copy does not fit. Returns whether the delay is over.
    pub(super) fn record_refusal(&mut self, now_ms: u64) -> bool {
        let first_ms = match self.refusals {
            Some(earlier) if now_ms.saturating_sub(earlier.last_ms) <= REFUSAL_GAP_MAX_MS => earlier.first_ms,
            _ => now_ms,
        };
        self.refusals = Some(Refusals { first_ms, last_ms: now_ms });
        let delay_ms = if self.is_node_missing { LONG_DELAY_MS } else { SHORT_DELAY_MS };
        now_ms.saturating_sub(first_ms) >= delay_ms
    }
}

/// Whether each slot is at its target and has its replicas.
fn has_all_copies(table: &SlotTable) -> bool {
    table.misplaced_slots().is_empty() && table.under_replicated() == 0
}
