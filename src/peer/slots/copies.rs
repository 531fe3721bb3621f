//! State of the copies that this node has of other nodes' slots. [`replica_slots`](super::replica_slots) changes it.

use larder_base::slot::Slot;
use larder_cluster::slot_set::SlotSet;

/// The slots with copies, by condition.
#[derive(Default)]
pub(super) struct Copies {
    /// Copies that belong to the owner and epoch in the current slot table.
    pub replica_slots: SlotSet,
    /// Replica slots with all keys, to which changes can be applied.
    pub complete: SlotSet,
    /// Complete copies that their primary is handing over to this node.
    pub arriving: SlotSet,
    /// Slots that this node has given back for lack of a copy, and has not copied since.
    pub given_back: SlotSet,
    /// Copies that have missed changes. A later copy needs only their difference.
    pub outdated: SlotSet,
    /// Slots in which an atomic batch was applied in part. Clients do not read them before its end.
    pub in_batch: SlotSet,
    /// Slots of which this node should be a replica.
    pub planned: SlotSet,
    /// Grows with each change of the copies or of the slot table.
    pub revision: u64,
}

impl Copies {
    /// Turns the copy of a slot into the node's own keys. Returns whether there was one.
    pub(crate) fn take(&mut self, slot: Slot) -> bool {
        let is_complete = self.complete.contains(slot);
        for set in [&mut self.replica_slots, &mut self.complete, &mut self.arriving, &mut self.given_back] {
            set.remove(slot);
        }
        is_complete
    }
}
