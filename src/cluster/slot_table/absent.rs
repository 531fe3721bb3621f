//! Old copies: keys that a process still has after it was declared dead.
//!
//! A suspended process loses its slots, but not its memory. The table records which epoch its keys belong to.
//! When the same process returns, [placement](crate::cluster::placement) gives it the same slots, and a
//! migration brings only the changes since then.
//!
//! A copy is valid while the next owner of the slot, the interim owner, keeps the slot and does not restart.
//! Only this process knows the changes. A slot has at most one old copy: a second failover replaces it, and a
//! migration or a restart of the interim owner ends it.

use serde::{Deserialize, Serialize};

use super::entries::SlotEntry;
use super::validate::InvalidTable;
use super::{ChangeError, Member, SlotTable};
use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::placement::Candidate;

/// Removed processes whose copies the table remembers. The oldest are dropped first. Each takes up to 45 bytes
/// of the encoded table, and a copy adds up to 21 bytes to its range.
pub const ABSENT_MAX: usize = 8;

/// Process that was declared dead while it owned slots. It may be a member again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentMember {
    pub id: NodeId,
    pub incarnation: u64,
    /// Table version that removed it. It identifies the removal, because a process may be removed repeatedly.
    pub removed_at: u64,
    /// Time for which its replicas are not replaced, because it has announced a restart; 0 after a failure.
    pub grace_ms: u32,
}

impl AbsentMember {
    /// The process that was removed.
    pub fn process(&self) -> NodeProcess {
        NodeProcess { id: self.id, incarnation: self.incarnation }
    }
}

/// Copy of a range of slots at an absent member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCopy {
    /// Names the [`AbsentMember`].
    pub removed_at: u64,
    /// Epoch in which it owned the slots.
    pub epoch: u64,
}

impl SlotTable {
    /// Epoch of the keys that a process may keep although it does not own the slot; `None` if they are
    /// outdated.
    ///
    /// The copy ends with any change of the slot's owner, or when the table forgets the process. That may
    /// happen during the migration that completes the copy.
    pub fn kept_epoch(&self, slot: u16, id: NodeId, incarnation: u64) -> Option<u64> {
        let copy = self.range_containing(slot)?.old_copy?;
        let holder = self.holder(copy)?;
        (holder.id == id && holder.incarnation == incarnation).then_some(copy.epoch)
    }

    /// Whether the member with this index has the only copy of a slot's older keys, because no replica took the
    /// slot over. A migration to the member completes that copy.
    pub fn completes_copy(&self, slot: u16, index: usize) -> bool {
        let (Some(range), Some(member)) = (self.range_containing(slot), self.members.get(index)) else {
            return false;
        };
        range.continues == 0
            && !range.in_sync.contains(&(index as u16))
            && self.kept_epoch(slot, member.id, member.incarnation).is_some()
    }

    /// Whether the owner of the slot must record removed keys, because an absent process may return with a
    /// copy.
    pub fn has_old_copy(&self, slot: u16) -> bool {
        self.range_containing(slot).is_some_and(|range| range.old_copy.is_some())
    }

    /// Owners of the slots as input of the placement. A returned member counts as the owner of the slots of
    /// which it has a copy, so it receives the slots that it had.
    pub(super) fn owners_with_returned(&self, slots: &[SlotEntry], candidates: &[Candidate]) -> Vec<u16> {
        let returned = |process: &AbsentMember| {
            let index = self.current_index(process.id, process.incarnation).ok()?;
            (candidates[index].weight > 0).then_some((process.removed_at, index as u16))
        };
        let returned: Vec<(u64, u16)> = self.absent.iter().filter_map(returned).collect();
        let owner = |slot: &SlotEntry| {
            let holder =
                slot.old_copy.and_then(|copy| returned.iter().find(|(at, _)| *at == copy.removed_at));
            holder.map_or(slot.owner, |(_, index)| *index)
        };
        slots.iter().map(owner).collect()
    }

    /// Entry of a slot without an owner when it goes to the member with index `owner`. The last owner continues
    /// its epoch, because all its keys are valid: no process has served the slot since. Others start with an
    /// empty slot.
    pub(super) fn assigned(&self, slot: SlotEntry, owner: u16) -> SlotEntry {
        let Member { id, incarnation, .. } = self.members[usize::from(owner)];
        let is_own = |copy: &OldCopy| {
            self.holder(*copy).is_some_and(|holder| (holder.id, holder.incarnation) == (id, incarnation))
        };
        let entry = SlotEntry::assigned_to(owner, self.version + 1);
        match slot.old_copy.filter(is_own) {
            Some(copy) => SlotEntry { epoch: copy.epoch, ..entry },
            None => SlotEntry { old_copy: slot.old_copy, ..entry },
        }
    }

    /// Removes processes from the list that have no copy any more, have restarted, or are too many, and their
    /// copies from the ranges.
    pub(super) fn forget_outdated_copies(&mut self) {
        let mut absent = std::mem::take(&mut self.absent);
        absent.retain(|process| {
            let is_replaced =
                self.member(process.id).is_some_and(|member| member.incarnation != process.incarnation);
            let is_copy = |copy: OldCopy| copy.removed_at == process.removed_at;
            !is_replaced && self.ranges.iter().any(|range| range.old_copy.is_some_and(is_copy))
        });
        let surplus = absent.len().saturating_sub(ABSENT_MAX);
        absent.drain(..surplus);
        for range in &mut self.ranges {
            let is_known =
                |copy: &OldCopy| absent.iter().any(|process| process.removed_at == copy.removed_at);
            range.old_copy = range.old_copy.filter(is_known);
        }
        self.absent = absent;
    }

    /// Drops the copies of one removal.
    pub(super) fn forget_absent(&mut self, removed_at: u64) -> Result<(), ChangeError> {
        let at = self.absent.iter().position(|process| process.removed_at == removed_at);
        self.absent.remove(at.ok_or(ChangeError::NoChange)?);
        self.set_ranges(self.ranges.clone());
        Ok(())
    }

    pub(super) fn validate_absent(&self) -> Result<(), InvalidTable> {
        let is_ascending = self.absent.is_sorted_by(|a, b| a.removed_at < b.removed_at);
        if !is_ascending || self.absent.len() > ABSENT_MAX {
            return Err(InvalidTable("the absent members are not sorted, or there are too many".to_owned()));
        }
        let mut copies = self.ranges.iter().filter_map(|range| range.old_copy);
        match copies.find(|copy| self.holder(*copy).is_none()) {
            Some(copy) => {
                Err(InvalidTable(format!("no absent member was removed at version {}", copy.removed_at)))
            }
            None => Ok(()),
        }
    }

    pub(super) fn holder(&self, copy: OldCopy) -> Option<&AbsentMember> {
        self.absent.iter().find(|process| process.removed_at == copy.removed_at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest as property;

    use super::{ABSENT_MAX, AbsentMember, OldCopy};
    use crate::base::slot::SLOT_COUNT;
    use crate::cluster::id::{ClusterId, NodeId};
    use crate::cluster::slot_table::tests::{finish_migrations, member, table_of};
    use crate::cluster::slot_table::{Member, SlotTable, TableChange};

    #[test]
    fn a_returned_member_gets_its_old_slots() {
        for count in [2, 3, 6] {
            let mut table = table_of(count);
            let id = member(1).id;
            let before = table.owners();
            let range = *table.owned_ranges(id).next().expect("a range");
            table.apply(&TableChange::Leave { id, incarnation: 1 }).expect("a member");
            assert_eq!(table.kept_epoch(range.start, id, 1), Some(range.epoch));
            assert_eq!(table.kept_epoch(range.start, id, 2), None, "another process has none of the keys");

            table.apply(&TableChange::Join(member(1))).expect("the same process");
            assert_eq!(table.target_owners(), before, "{count} members");
            finish_migrations(&mut table);
            assert_eq!(table.owners(), before);
            assert!(table.absent.is_empty() && !table.has_old_copy(range.start));
        }
    }

    /// No process has served the slots since, so all keys are valid.
    #[test]
    fn the_only_data_node_continues_its_epochs() {
        let mut table = SlotTable::default();
        let members = vec![Member { weight: 0, ..member(0) }, member(1)];
        table
            .apply(&TableChange::Bootstrap { cluster: ClusterId(1), members, replicas: 0 })
            .expect("the first change");
        let epochs = |table: &SlotTable| -> Vec<(u16, u64)> {
            table.ranges.iter().map(|range| (range.owner, range.epoch)).collect()
        };
        let before = epochs(&table);
        table.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 }).expect("a member");
        assert!(table.owner(0).is_none());
        let without = table.clone();
        table.apply(&TableChange::Join(member(1))).expect("the same process");
        assert_eq!(epochs(&table), before);

        table = without;
        let version = table.apply(&TableChange::Join(member(2))).expect("a new member");
        assert_eq!(table.range_containing(0).expect("a range").epoch, version, "the slots start empty");
        assert!(table.kept_epoch(0, member(1).id, 1).is_some());
    }

    #[test]
    fn few_removals_are_remembered() {
        let mut table = table_of(12);
        for number in 1..=9 {
            table.apply(&TableChange::Leave { id: member(number).id, incarnation: 1 }).expect("a member");
            table.validate().expect("a valid table");
        }
        assert_eq!((table.absent.len(), table.absent[0].id), (ABSENT_MAX, member(2).id));
        while let Some(&AbsentMember { removed_at, .. }) = table.absent.first() {
            table.apply(&TableChange::ForgetAbsent { removed_at }).expect("a known removal");
            table.validate().expect("a valid table");
        }
        assert!(table.ranges.iter().all(|range| range.old_copy.is_none()));

        let process = AbsentMember {
            id: member(0).id,
            incarnation: u64::MAX,
            grace_ms: u32::MAX,
            removed_at: u64::MAX,
        };
        let copy = Some(OldCopy { removed_at: u64::MAX, epoch: u64::MAX });
        assert_eq!(postcard::to_allocvec(&process).expect("encodes").len(), 45);
        assert_eq!(postcard::to_allocvec(&copy).expect("encodes").len(), 21);
    }

    /// Id and incarnation of a slot's owner, and its epoch.
    type Ownership = (NodeId, u64, u64);

    fn ownership(table: &SlotTable, slot: u16) -> Option<Ownership> {
        let owner = table.owner(slot)?;
        Some((owner.id, owner.incarnation, table.range_containing(slot)?.epoch))
    }

    /// Derives the copy of a slot from the owners before and after a change.
    fn next_copy(
        copy: Option<Ownership>,
        before: Option<Ownership>,
        after: Option<Ownership>,
        is_removal: bool,
    ) -> Option<Ownership> {
        match before {
            _ if before == after => copy,
            Some(_) if is_removal => before,
            Some(_) => None,
            None => copy.filter(|_| copy != after),
        }
    }

    property! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
        /// Members die, return, restart and get slots of others.
        #[test]
        fn a_copy_is_valid_while_one_process_owns_the_slot(events in vec((0..4u8, 0..5u8, 0..8u16), 1..40)) {
            let slots: Vec<u16> = (0..8).map(|number| number * (SLOT_COUNT / 8) as u16).collect();
            let mut table = SlotTable::default();
            let members = (0..5).map(member).collect();
            let bootstrap = TableChange::Bootstrap { cluster: ClusterId(1), members, replicas: 0 };
            table.apply(&bootstrap).expect("the first change");
            let mut incarnations = [1; 5];
            let mut copies: Vec<Option<Ownership>> = vec![None; slots.len()];
            let mut was_full = false;
            for (kind, number, slot) in events {
                let id = member(number).id;
                let slot = slots[usize::from(slot)];
                incarnations[usize::from(number)] += u64::from(kind == 1);
                let incarnation = incarnations[usize::from(number)];
                let before = table.clone();
                let result = match (kind, table.owner(slot).map(|owner| owner.id)) {
                    (0, _) => table.apply(&TableChange::Leave { id, incarnation }),
                    (3, Some(source)) => table
                        .apply(&TableChange::StartMigration { start: slot, end: slot, source, target: id })
                        .and_then(|id| table.apply(&TableChange::CommitMigration { id })),
                    _ => table.apply(&TableChange::Join(Member { incarnation, ..member(number) })),
                };
                if result.is_err() {
                    continue;
                }
                was_full |= table.absent.len() == ABSENT_MAX;
                for (&slot, copy) in slots.iter().zip(&mut copies) {
                    *copy = next_copy(*copy, ownership(&before, slot), ownership(&table, slot), kind == 0)
                        .filter(|(id, incarnation, _)| {
                            table.member(*id).is_none_or(|member| member.incarnation == *incarnation)
                        });
                    let found = copy.and_then(|(id, incarnation, _)| table.kept_epoch(slot, id, incarnation));
                    let is_forgotten = was_full && !table.has_old_copy(slot);
                    assert!(found == copy.map(|(.., epoch)| epoch) || is_forgotten, "slot {slot}: {copy:?}");
                    assert_eq!(table.has_old_copy(slot), found.is_some());
                }
            }
        }
    }
}
