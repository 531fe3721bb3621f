//! The placement in the slot table: the target of each slot, and the check of the leader's new
//! owners.

use serde::{Deserialize, Serialize};

use super::{ChangeError, Member, SlotRange, SlotTable, TableVersion};
use crate::id::NodeId;
use crate::slot_placement::NO_OWNER;
use crate::slot_set::SlotSet;
use larder_base::clock::UnixTime;

/// The leader's answer to a change of the members. [`rebalance`](crate::rebalance) computes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// New targets. Other slots keep theirs.
    pub targets: Vec<Assignment>,
    /// New owners of slots that no node serves.
    pub owners: Vec<Assignment>,
    /// Version of the table on which it is based.
    pub known: TableVersion,
    /// Time at which the leader proposes it.
    #[serde(rename = "now_ms")]
    pub now: UnixTime,
}

/// Consecutive slots, and a member for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    /// Index into [`SlotTable::members`].
    pub member: u16,
}

/// Consecutive slots on their way from one present member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMigration {
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    pub source: NodeId,
    pub target: NodeId,
}

impl SlotTable {
    /// Whether the targets and owners reflect the present members.
    pub fn is_placed(&self) -> bool {
        self.cluster.is_bootstrapped() && self.unplaced_since.is_none()
    }

    /// Target of each slot as an index into [`Self::members`], or [`NO_OWNER`].
    pub(crate) fn target_owners(&self) -> Vec<u16> {
        self.per_slot(NO_OWNER, |range| range.target)
    }

    /// Slots whose target is not their owner.
    pub fn misplaced_slots(&self) -> SlotSet {
        self.slots_where(|range| range.owner != range.target)
    }

    /// Slots that a member should own, and does not yet.
    pub fn slots_due_to(&self, id: NodeId) -> SlotSet {
        let index = self.index_of(id);
        self.slots_where(|range| {
            range.owner != range.target && Some(usize::from(range.target)) == index
        })
    }

    /// Slots that no present member owns.
    pub fn unserved_slots(&self) -> SlotSet {
        self.slots_where(|range| !self.is_served(range.owner))
    }

    /// The misplaced slots that can move now, ascending. Each database is a migration of its own.
    pub fn migrations(&self) -> Vec<SlotMigration> {
        let mut migrations: Vec<SlotMigration> = Vec::new();
        for range in self
            .ranges
            .iter()
            .filter(|range| range.owner != range.target)
        {
            let source = self
                .member_at(range.owner)
                .filter(|owner| owner.is_present());
            let target = self
                .member_at(range.target)
                .filter(|target| target.accepts_slots());
            let (Some(source), Some(target)) = (source, target) else {
                continue;
            };
            match migrations.last_mut() {
                Some(last)
                    if !range.is_database()
                        && (last.end + 1, last.source, last.target)
                            == (range.start, source.id, target.id) =>
                {
                    last.end = range.end;
                }
                _ => migrations.push(SlotMigration {
                    start: range.start,
                    end: range.end,
                    source: source.id,
                    target: target.id,
                }),
            }
        }
        migrations
    }

    /// Whether the owner with this index gets leases.
    pub(crate) fn is_served(&self, owner: u16) -> bool {
        self.member_at(owner).is_some_and(Member::is_present)
    }

    /// Whether a member with the keys of a slot is present, or may return. The slot must not start
    /// empty then (R13).
    pub(crate) fn has_valid_copy(&self, slot: &SlotRange) -> bool {
        self.holders(slot)
            .any(|holder| holder.is_present() || holder.is_awaited())
    }

    /// Executes [`Place`](super::TableChange::Place).
    pub(super) fn place(&mut self, placement: &Placement) -> Result<(), ChangeError> {
        // The indices are valid only for the same members.
        if self.unplaced_since.ok_or(ChangeError::NoChange)? > placement.known {
            return Err(ChangeError::Outdated);
        }
        let mut slots = self.slots();
        for assignment in &placement.targets {
            for slot in self.assigned_slots(&mut slots, assignment)? {
                slot.target = assignment.member;
            }
        }
        for assignment in &placement.owners {
            for slot in self.assigned_slots(&mut slots, assignment)? {
                let loses_keys =
                    !slot.in_sync.contains(&assignment.member) && self.has_valid_copy(slot);
                if self.is_served(slot.owner) || loses_keys {
                    return Err(ChangeError::InvalidPlacement);
                }
                *slot = slot.assigned_to(assignment.member, self.version.next());
            }
        }
        self.set_slots(&slots);
        self.count_members(placement.now);
        self.unplaced_since = None;
        Ok(())
    }

    fn assigned_slots<'a>(
        &self,
        slots: &'a mut [SlotRange],
        assignment: &Assignment,
    ) -> Result<&'a mut [SlotRange], ChangeError> {
        let assigned = slots.get_mut(usize::from(assignment.start)..=usize::from(assignment.end));
        assigned
            .filter(|_| usize::from(assignment.member) < self.members.len())
            .ok_or(ChangeError::InvalidPlacement)
    }
}

#[cfg(test)]
mod tests {
    use super::{Assignment, ChangeError, Placement, SlotMigration, SlotTable, UnixTime};
    use crate::rebalance;
    use crate::slot_table::examples::{absent, commit, fail, member, new_cluster, replicated};
    use crate::slot_table::{MembershipState, TableChange};
    use larder_base::slot::SLOT_COUNT;

    fn new_owner(table: &SlotTable, slot: u16, member: u16) -> TableChange {
        let owners = vec![Assignment {
            start: slot,
            end: slot,
            member,
        }];
        TableChange::Place(Placement {
            targets: Vec::new(),
            owners,
            known: table.version,
            now: UnixTime::ZERO,
        })
    }

    #[test]
    fn a_placement_is_for_the_members_that_the_leader_has_seen() {
        let mut table = new_cluster(2, 0);
        table
            .apply(&TableChange::Join(member(3)))
            .expect("a new member");
        let early = TableChange::Place(rebalance::place(&table));
        table
            .apply(&TableChange::Join(member(2)))
            .expect("a new member");
        assert_eq!(table.apply(&early), Err(ChangeError::Outdated));
        let current = TableChange::Place(rebalance::place(&table));
        table
            .apply(&TableChange::SetReplicas(1))
            .expect("another number");
        table.apply(&current).expect("the same members");
        assert_eq!(table.apply(&current), Err(ChangeError::NoChange));
    }

    #[test]
    fn a_placement_takes_no_slot_from_a_member_that_serves_it_or_has_its_keys() {
        let mut table = replicated(3, 1);
        let slot = table.merged_ranges(member(0).id)[0].0;
        let replica = table.range_containing(slot).expect("a range").in_sync[0];
        let other = 3 - replica;
        table
            .apply(&TableChange::Join(member(3)))
            .expect("a new member");
        assert_eq!(
            table.apply(&new_owner(&table, slot, replica)),
            Err(ChangeError::InvalidPlacement)
        );
        table
            .apply(&absent(&table, &[0], MembershipState::Active, 0))
            .expect("a member");
        for (slot, owner) in [(slot, other), (slot, 4), (SLOT_COUNT as u16, replica)] {
            assert_eq!(
                table.apply(&new_owner(&table, slot, owner)),
                Err(ChangeError::InvalidPlacement)
            );
        }
        table
            .apply(&new_owner(&table, slot, replica))
            .expect("a replica in sync");

        let mut table = new_cluster(3, 0);
        table
            .apply(&absent(&table, &[0], MembershipState::Active, 10))
            .expect("a member");
        assert_eq!(
            table.apply(&new_owner(&table, slot, 1)),
            Err(ChangeError::InvalidPlacement)
        );
    }

    #[test]
    fn migrations_run_between_present_members() {
        let mut table = new_cluster(1, 0);
        commit(&mut table, &TableChange::Join(member(1)));
        let due = table.slots_due_to(member(1).id);
        assert!(due.len() == SLOT_COUNT / 2 && due == table.misplaced_slots());
        let (start, end) = due.to_ranges()[0];
        assert_eq!(
            table.migrations(),
            [SlotMigration {
                start,
                end,
                source: member(0).id,
                target: member(1).id
            }]
        );
        for number in [0, 1] {
            let mut table = table.clone();
            fail(&mut table, &[number]);
            assert_eq!(table.migrations(), []);
        }
    }
}
