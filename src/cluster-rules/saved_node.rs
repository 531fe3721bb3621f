//! The state that a cluster node saves with its keys at a shutdown. With it, the next process
//! continues like one that was suspended (R15). Slots are given as inclusive ranges.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::slot_set::SlotSet;
use crate::slot_table::{SlotRange, SlotTable, TableVersion};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNode {
    pub id: NodeId,
    /// The last process that the cluster knows, and whose keys these are.
    pub incarnation: u64,
    /// The last table that the process has followed. It names the slots that the process owned.
    pub table: SlotTable,
    /// Slots of which it was a replica with all keys, and own ones of which all in-sync members had
    /// every write.
    pub complete: Vec<(u16, u16)>,
    /// Slots with other copies. They only shorten the next copy. Own slots among them were withheld
    /// for lack of a copy.
    pub outdated: Vec<(u16, u16)>,
}

impl SavedNode {
    /// Whether its cluster had no other member.
    pub fn was_only_member(&self) -> bool {
        matches!(self.table.members.as_slice(), [only] if only.id == self.id)
    }

    /// The slots of this snapshot that have started empty since, by the `table` that lists the next
    /// process.
    pub fn lost_slots(&self, table: &SlotTable) -> SlotSet {
        let emptied = table.slots_where(|range| {
            range.epoch > self.table.version && range.continues == TableVersion::NONE
        });
        let held = SlotSet::from_ranges(&self.complete).union(&self.table.owned_slots(self.id));
        held.intersection(&emptied)
            .without(&table.in_sync_slots(self.id))
    }

    /// Its own slots that `table` does not show to continue. A table knows only the last change of
    /// the owner, so a slot that has moved twice may have started empty or not.
    pub fn untraced_slots(&self, table: &SlotTable) -> SlotSet {
        let is_own = |range: &SlotRange| table.index_of(self.id) == Some(usize::from(range.owner));
        let mut untraced = SlotSet::default();
        for saved in self.table.owned_ranges(self.id) {
            let continued = table.slots_where(|range| {
                range.continues == saved.epoch || range.epoch == saved.epoch && is_own(range)
            });
            untraced = untraced
                .union(&SlotSet::from_ranges(&[(saved.start, saved.end)]).without(&continued));
        }
        untraced.without(&table.in_sync_slots(self.id))
    }
}

#[cfg(test)]
mod tests {
    use super::SavedNode;
    use crate::slot_table::examples::{lose, member, replicated};

    #[test]
    fn only_slots_that_no_copy_continues_are_lost() {
        for replicas in [0, 1] {
            let mut table = replicated(3, replicas);
            let node = SavedNode {
                id: member(1).id,
                table: table.clone(),
                ..SavedNode::default()
            };
            assert!(node.lost_slots(&table).is_empty());
            lose(&mut table, 1);
            let expected = if replicas == 0 {
                node.table.owned_slots(node.id).len()
            } else {
                0
            };
            assert_eq!(node.lost_slots(&table).len(), expected);
        }
    }
}
