//! Copies of stopped members: a member that stops with a snapshot stays in sync until a write
//! misses it (R6).
//!
//! Neither its absence nor its return removes it from the in-sync members. Only the primary does,
//! before it acknowledges a write. After the return it compares the copy in place, and then
//! proposes it once more. So nodes may stop and start in any order without losing a copy.

use super::{Member, SlotRange, SlotTable, TableVersion};
use crate::slot_set::SlotSet;

/// The effect of an absence or a return on the in-sync members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoppedCopies {
    Leave,
    Stay,
}

impl SlotTable {
    /// The slots whose primary has yet to propose the copy of a member again, because one of the
    /// two has returned.
    pub fn uncompared_slots(&self, replica: &Member) -> SlotSet {
        self.slots_where(|range| self.awaits_comparison(range, replica))
            .intersection(&self.in_sync_slots(replica.id))
    }

    /// Whether a copy of a range is as its member, or the owner, has loaded it from a snapshot: the
    /// return of one of them was the last decision. The copy is valid, but no reply waits for it
    /// until the primary has compared it.
    pub(crate) fn awaits_comparison(&self, range: &SlotRange, replica: &Member) -> bool {
        let has_returned = |member: &Member| member.joined_at == range.decided_at;
        let owner = self.member_at(range.owner);
        range.decided_at != TableVersion::NONE
            && (has_returned(replica) || owner.is_some_and(has_returned))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::slot_table::examples::{
        absent, commit, emptied_since, end_of_wait, fail, member, new_state, replicated, resumed,
        run_primaries, settle,
    };
    use crate::slot_table::in_sync::ReplicaChange;
    use crate::slot_table::{ChangeError, MembershipState, SlotTable, TableChange};
    use larder_base::slot::SLOT_COUNT;

    fn propose(table: &mut SlotTable, change: impl FnOnce(&SlotTable) -> TableChange) {
        let change = change(table);
        commit(table, &change);
    }

    fn stop(table: &mut SlotTable, number: u8) {
        propose(table, |table| {
            new_state(table, number, MembershipState::Restarting)
        });
        run_primaries(table, &BTreeSet::new());
        propose(table, |table| {
            absent(table, &[number], MembershipState::Restarting, 30)
        });
    }

    #[test]
    fn the_first_two_nodes_to_stop_have_all_slots_without_the_last() {
        let mut table = replicated(3, 1);
        let version = table.version;
        for number in [0, 1] {
            stop(&mut table, number);
        }
        for number in [0, 1] {
            propose(&mut table, |table| resumed(table, number));
        }
        assert_eq!(
            table.under_replicated(),
            SLOT_COUNT,
            "no copy has been compared"
        );
        let waiting = table.owned_slots(member(2).id);
        propose(&mut table, |table| {
            absent(table, &[2], MembershipState::Restarting, 30)
        });
        assert!(
            table.unserved_slots() == waiting,
            "the owner may be about to return, too"
        );
        propose(&mut table, |table| end_of_wait(table, 2));
        assert!(table.unserved_slots().is_empty() && emptied_since(&table, version).is_empty());
    }

    #[test]
    fn a_stopped_copy_stays_beside_its_replacement_until_the_primary_removes_it() {
        let mut table = replicated(3, 1);
        let Some(stopped) = table.members.first().map(|first| first.process()) else {
            panic!("no member")
        };
        let held = table
            .owned_slots(stopped.id)
            .union(&table.in_sync_slots(stopped.id));
        stop(&mut table, 0);
        assert_eq!(table.under_replicated(), held.len());
        propose(&mut table, |table| end_of_wait(table, 0));
        settle(&mut table);
        assert!(table.in_sync_slots(stopped.id) == held);

        let slot = held.iter().next().expect("a slot");
        let primary = table.owner(slot.number()).expect("an owner").process();
        let change = |joins, known| TableChange::SetInSync {
            id: primary.id,
            incarnation: primary.incarnation,
            changes: vec![ReplicaChange {
                replica: stopped.id,
                replica_incarnation: stopped.incarnation,
                joins,
                slots: vec![(slot.number(), slot.number())],
            }],
            known,
        };
        table
            .apply(&change(false, table.version))
            .expect("a removal");
        assert_eq!(table.in_sync_slots(stopped.id).len(), held.len() - 1);
        assert_eq!(
            table.apply(&change(true, table.version)),
            Err(ChangeError::NoChange)
        );
    }

    #[test]
    fn stopped_copies_make_room_for_replicas_and_failed_ones_leave_at_once() {
        let mut table = replicated(6, 3);
        stop(&mut table, 0);
        propose(&mut table, |table| end_of_wait(table, 0));
        settle(&mut table);
        assert!(table.in_sync_slots(member(0).id).is_empty());
        let mut failed = table.clone();
        fail(&mut failed, &[1]);
        propose(&mut table, |table| {
            absent(table, &[1], MembershipState::Active, 10)
        });
        assert_eq!(table, failed);
    }
}
