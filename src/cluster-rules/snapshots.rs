//! With `save`, a slot that has lost its last copy starts from its newest snapshot (R20). The
//! leader gives it to the member that has this snapshot, so no file travels. The slot moves on from
//! there like any other.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::slot_placement::{NO_OWNER, owner_ranges};
use crate::slot_set::SlotSet;
use crate::slot_table::{Assignment, Placement, SlotTable, TableVersion};
use larder_base::slot::{ALL_SLOTS_COUNT, SLOT_COUNT};
use larder_base::sort::ColdSort;

/// What a node has in one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSlots {
    /// The Unix time in seconds at which the snapshot began.
    pub saved_s: u64,
    /// As inclusive ranges.
    pub slots: Vec<(u16, u16)>,
}

/// The slots that have been in use, and would start empty at the next placement.
pub fn slots_without_copy(table: &SlotTable) -> SlotSet {
    table.slots_where(|range| range.epoch != TableVersion::NONE && !table.has_valid_copy(range))
}

/// Changes a placement, so that each of these slots goes to the member with its newest snapshot.
pub fn assign(table: &SlotTable, snapshots: &[(NodeId, SavedSlots)], placement: &mut Placement) {
    let mut owners = vec![NO_OWNER; ALL_SLOTS_COUNT];
    for assignment in &placement.owners {
        owners[assignment.start.into()..=assignment.end.into()].fill(assignment.member);
    }

    let lost = slots_without_copy(table);
    let mut snapshots = Vec::from_iter(snapshots);
    snapshots.cold_sort_by_key(|(_, saved)| saved.saved_s);
    for (id, saved) in snapshots {
        let Some(index) = table
            .index_of(*id)
            .filter(|at| table.members[*at].is_active())
        else {
            continue;
        };
        for slot in SlotSet::from_ranges(&saved.slots)
            .intersection(&lost)
            .iter()
        {
            owners[usize::from(slot.number())] = index as u16;
        }
    }

    let assignment = |member, start: usize, end: usize| Assignment {
        start: start as u16,
        end: end as u16,
        member,
    };
    let hashed = owner_ranges(&owners[..SLOT_COUNT])
        .map(|(member, slots)| assignment(member, slots.start, slots.end - 1));
    let databases = (SLOT_COUNT..ALL_SLOTS_COUNT).map(|slot| assignment(owners[slot], slot, slot));
    placement.owners = hashed
        .chain(databases)
        .filter(|it| it.member != NO_OWNER)
        .collect();

    // A database stays where it starts.
    let restored = lost.database_part();
    let is_restored = |it: &&Assignment| restored.iter().any(|slot| slot.number() == it.start);
    placement
        .targets
        .extend(placement.owners.iter().filter(is_restored));
}

#[cfg(test)]
mod tests {
    use super::{SavedSlots, assign};
    use crate::rebalance;
    use crate::slot_set::SlotSet;
    use crate::slot_table::examples::{member, new_cluster};
    use crate::slot_table::{Member, TableChange};

    #[test]
    fn the_newest_snapshot_gets_a_lost_slot_and_no_served_one() {
        let mut table = new_cluster(3, 0);
        let lost = table.owned_slots(member(0).id);
        let served = table.owned_slots(member(1).id);
        let restarted = Member {
            incarnation: 2,
            ..member(0)
        };
        table.apply(&TableChange::Join(restarted)).expect("a join");

        let first = lost.iter().next().expect("a slot").number();
        let saved = |saved_s, slots: &SlotSet| SavedSlots {
            saved_s,
            slots: slots.to_ranges(),
        };
        let newest = SlotSet::from_ranges(&[(first, first)]);
        let snapshots = [
            (member(2).id, saved(30, &newest.union(&served))),
            (member(1).id, saved(20, &lost)),
            (member(0).id, saved(10, &lost)),
        ];
        let mut placement = rebalance::place(&table);
        assign(&table, &snapshots, &mut placement);
        table
            .apply(&TableChange::Place(placement))
            .expect("a placement");

        assert_eq!(
            table.owned_slots(member(1).id),
            served.union(&lost.without(&newest))
        );
        assert!(newest.is_subset(&table.owned_slots(member(2).id)));
        assert_eq!(table.slots_due_to(member(0).id), lost);
    }
}
