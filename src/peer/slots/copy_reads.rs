//! Reads from the copies that this node has as a replica, for clients that accept outdated values.

use crate::base::slot::Slot;
use crate::cluster::routing::SlotSet;
use crate::peer::slots::ownership::{OwnershipState, SlotOwnership};

impl SlotOwnership {
    /// Allows reads from the complete copies that the slot table lists as in sync, and from no others. Call it
    /// after each change of these conditions, and before the keys of a copy are purged.
    ///
    /// During a unit that is applied in several steps, clients would see half of its changes.
    pub(super) fn update_copy_reads(&self, state: &OwnershipState) {
        let (table, mut readable) = (&state.view.table, SlotSet::default());
        let own = table.index_of(self.process.0).map(|index| index as u16);
        let copied = table.ranges.iter().filter(|range| own.is_some_and(|own| range.in_sync.contains(&own)));
        for slot in copied.flat_map(|range| range.start..=range.end).filter_map(Slot::new) {
            if state.followed[usize::from(slot.number())].is_complete && !state.in_unit.contains(slot) {
                readable.insert(slot);
            }
        }
        self.hub.cluster.router.set_copies(&readable);
    }
}
