//! Holds back the slots that have lost their last copy, until their keys are loaded from a snapshot
//! of this node (R20). The load itself belongs to a higher layer.

use std::sync::Arc;

use crate::slots::ownership::SlotOwnership;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::SlotTable;

/// Slots whose keys must be loaded now.
pub struct SnapshotLoad {
    pub slots: SlotSet,
    /// The table that has given them to this node.
    table: Arc<SlotTable>,
}

impl SlotOwnership {
    /// The slots of all snapshots that this node could load.
    pub(super) fn saved_slots(&self) -> SlotSet {
        let snapshots = self.hub.saved_slots().into_iter();
        snapshots.fold(SlotSet::default(), |all, saved| {
            all.union(&SlotSet::from_ranges(&saved.slots))
        })
    }

    /// Waits for slots that start from a snapshot. One load runs at a time.
    pub async fn next_snapshot_load(&self) -> SnapshotLoad {
        loop {
            self.wants_snapshot.notified().await;
            let mut state = self.state.lock();
            // Each load reads a whole file, so it waits until all its slots are free of other keys.
            let busy = state.dirty.union(&self.claims.read(&state.copies));
            if !state.loads.wanted.is_empty() && !state.loads.wanted.intersects(&busy) {
                let slots = std::mem::take(&mut state.loads.wanted);
                state.loads.running = slots.clone();
                let table = Arc::clone(&state.view.table);
                return SnapshotLoad { slots, table };
            }
        }
    }

    /// Serves the slots of a load, or purges those that have had another owner since.
    pub fn end_snapshot_load(&self, load: &SnapshotLoad) {
        let mut state = self.state.lock();
        let table = Arc::clone(&state.view.table);
        let is_same_generation = table.generation == load.table.generation;
        let unchanged =
            table.slots_where(|range| is_same_generation && range.epoch <= load.table.version);
        let kept = table.owned_slots(self.process.id).intersection(&unchanged);

        let stale = load.slots.without(&kept);
        self.hub.keyspace.hide_slots(stale.iter());
        state.dirty = state.dirty.union(&stale);
        self.has_dirty_slots.notify_one();

        state.loads.running = SlotSet::default();
        state.loads.done = load.slots.intersection(&kept);
        self.serve_acquired(&mut state);
        state.loads.done = SlotSet::default();
        self.publish_copies(&mut state);
        drop(state);
        self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
    }
}
