//! Pause of slots: commands on them wait while their last changes reach the next owner.

use crate::slots::ownership::SlotOwnership;
use larder_base::clock::MonoTime;
use larder_cluster_rules::slot_set::SlotSet;

/// Paused slots. When the value is dropped, this node serves those that it still owns.
pub struct Pause<'a> {
    ownership: &'a SlotOwnership,
    slots: &'a SlotSet,
    began: MonoTime,
}

impl<'a> Pause<'a> {
    /// Pauses slots. `None` if this node does not serve all of them, or if a long script runs in
    /// their shards.
    pub fn begin(ownership: &'a SlotOwnership, slots: &'a SlotSet) -> Option<Self> {
        if ownership.has_running_script(slots) || !ownership.pause(slots) {
            return None;
        }
        let pause = Self {
            ownership,
            slots,
            began: ownership.hub.clock.mono_time(),
        };
        // A script may have begun before the slots were withdrawn.
        if ownership.has_running_script(slots) {
            None
        } else {
            Some(pause)
        }
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let hub = &self.ownership.hub;
        let pause = hub.clock.mono_time().since(self.began);
        hub.cluster.record_pause(pause);
        self.ownership.resume(self.slots);
        tracing::debug!(
            "paused {} slots for {} us",
            self.slots.len(),
            pause.as_micros()
        );
    }
}

impl SlotOwnership {
    /// Whether a script runs in a shard of these slots without holding its lock.
    pub(crate) fn has_running_script(&self, slots: &SlotSet) -> bool {
        let keyspace = &self.hub.keyspace;
        keyspace
            .reserved_shards()
            .intersects(keyspace.shard_map().shards_of(slots.iter()))
    }
}
