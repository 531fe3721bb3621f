//! The copies that are current, for S11. This account trusts the slot table when it adds a copy,
//! but not when it removes one.
//!
//! A copy ends with a write that it misses, a failure of its node or its path, or a failover of its
//! slot. It is also surplus once the slot has all its replicas without it.

use std::collections::BTreeMap;

use larder::base::slot::Slot;
use larder::cluster_rules::id::NodeId;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::{SlotTable, TableVersion};

use crate::host::Host;

#[derive(Default)]
pub struct CurrentCopies {
    /// For each node, the slots of which its memory or its snapshot has a current copy.
    slots: BTreeMap<NodeId, SlotSet>,
    /// The ends of the path that is cut.
    pub cut: Option<[NodeId; 2]>,
}

impl CurrentCopies {
    /// Checks S11 for the next table, and notes its copies.
    pub fn follow(&mut self, before: &SlotTable, table: &SlotTable, hosts: &[Host]) {
        let emptied = table.slots_where(|range| {
            range.epoch > before.version && range.continues == TableVersion::NONE
        });
        let failed_over = table.slots_where(|range| {
            let owner = before
                .owner(range.start)
                .and_then(|owner| table.member(owner.id));
            let was_present = owner.is_some_and(|owner| {
                owner
                    .absence
                    .is_none_or(|absence| absence.version > range.epoch)
            });
            range.epoch > before.version && !was_present
        });
        let replicated = table
            .slots_where(|range| table.in_sync(range.start).count() >= usize::from(table.replicas));
        for member in &table.members {
            let is_running = hosts
                .iter()
                .filter_map(Host::node)
                .any(|node| node.process() == member.process());
            let current = self.slots.entry(member.id).or_default();
            if is_running
                && before
                    .current_member(member.id, member.incarnation)
                    .is_some()
            {
                let lost = current.intersection(&emptied).to_ranges();
                assert!(
                    lost.is_empty(),
                    "S11: {lost:?} have started empty, although {} has them",
                    member.name
                );
            }
            let ended = match self.cut {
                _ if !member.is_present() && !member.is_restarting() && member.is_awaited() => {
                    SlotSet::all()
                }
                Some([one, other]) if member.id == one => table.owned_slots(other),
                Some([one, other]) if member.id == other => table.owned_slots(one),
                _ => SlotSet::default(),
            };
            let listed = listed_slots(table, member.id);
            let ended = ended
                .union(&emptied)
                .union(&failed_over)
                .union(&replicated)
                .without(&listed);
            *current = current.without(&ended);
            if is_running {
                *current = current.union(&listed);
            }
        }
    }

    /// Records an acknowledged write, which the copies in `table` have.
    pub fn note_write(&mut self, table: &SlotTable, slot: Slot) {
        for (id, current) in &mut self.slots {
            if !listed_slots(table, *id).contains(slot) {
                current.remove(slot);
            }
        }
    }

    /// Records that a node has lost its keys.
    pub fn note_crash(&mut self, id: NodeId) {
        self.slots.remove(&id);
    }
}

fn listed_slots(table: &SlotTable, id: NodeId) -> SlotSet {
    table.owned_slots(id).union(&table.in_sync_slots(id))
}
