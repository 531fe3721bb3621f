//! Pause of slots: commands on them wait while their last changes reach the next owner.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use crate::base::cpu_yield::suspend_yielding;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::SlotTable;
use crate::peer::slots::ownership::SlotOwnership;

/// Longest wait of background work after each new slot table, so that a stuck hand-over does not stop it.
const HAND_OVER_WAIT_NS: u64 = 40_000_000;

/// Paused slots. When the value is dropped, this node serves those that it still owns.
pub struct Pause<'a> {
    ownership: &'a SlotOwnership,
    slots: &'a SlotSet,
    /// On the monotonic clock.
    began_ns: u64,
}

impl<'a> Pause<'a> {
    /// Pauses slots. `None` if this node does not serve all of them, or if a long script runs in their shards.
    pub fn begin(ownership: &'a SlotOwnership, slots: &'a SlotSet) -> Option<Self> {
        if ownership.has_running_script(slots) || !ownership.pause(slots) {
            return None;
        }
        suspend_yielding();
        let pause = Self { ownership, slots, began_ns: ownership.hub.clock.mono_ns() };
        // A script may have begun before the slots were withdrawn.
        Some(pause).filter(|_| !ownership.has_running_script(slots))
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let hub = &self.ownership.hub;
        let pause_ns = hub.clock.mono_ns().saturating_sub(self.began_ns);
        hub.cluster.record_pause(pause_ns);
        self.ownership.resume(self.slots);
        tracing::debug!("paused {} slots for {} us", self.slots.len(), pause_ns / 1_000);
    }
}

impl SlotOwnership {
    pub(super) fn note_hand_overs(&self, table: &SlotTable) {
        let until_ns = if table.has_hand_over() { self.hub.clock.mono_ns() + HAND_OVER_WAIT_NS } else { 0 };
        self.hand_over_until_ns.store(until_ns, Ordering::Relaxed);
    }

    /// Time for which background work should still wait for hand-overs; 0 if none is expected.
    pub fn hand_over_wait_ns(&self) -> u64 {
        self.hand_over_until_ns.load(Ordering::Relaxed).saturating_sub(self.hub.clock.mono_ns())
    }

    /// Delays background work while any node hands slots over. Paused clients wait for the source, the target and the
    /// voters, which all do this work on the same thread.
    pub async fn wait_for_hand_overs(&self) {
        let left_ns = self.hand_over_wait_ns();
        if left_ns > 0 {
            let mut tables = self.subscribe();
            // The work continues either way.
            let _ =
                timeout(Duration::from_nanos(left_ns), tables.wait_for(|table| !table.has_hand_over())).await;
        }
    }

    /// Whether a script runs in a shard of these slots without holding its lock.
    pub fn has_running_script(&self, slots: &SlotSet) -> bool {
        let keyspace = &self.hub.keyspace;
        keyspace.reserved_shards() & keyspace.shard_map().shards_of(slots.iter()) != 0
    }
}
