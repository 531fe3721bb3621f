//! Restart of a node with its snapshot (R17).
//!
//! The snapshot is taken after the process has stopped serving, so it has the memory of a process that is suspended
//! for good. The next incarnation inherits exactly what the table says about that one: its slots if it is still a
//! member, and its [old copies](super::absent) otherwise. After any other incarnation has joined, the table says
//! nothing about it any more, and the snapshot is worthless.

use super::absent::AbsentMember;
use super::in_sync::NO_REPLICAS;
use super::{ChangeError, Member, SlotTable};
use crate::base::limits::CLUSTER_NODES_MAX;
use crate::cluster::id::{NodeId, NodeProcess};

impl SlotTable {
    /// The nodes that have announced a restart and have not returned yet.
    pub fn restarting(&self) -> impl Iterator<Item = &AbsentMember> {
        self.absent.iter().filter(|process| process.grace_ms > 0 && self.member(process.id).is_none())
    }

    /// Checks whether a member may give its slots up for a restart.
    ///
    /// # Errors
    /// It should stop as a member. As an interim owner, it would end the only copy of another node's keys.
    pub fn check_restart(&self, id: NodeId) -> Result<(), ChangeError> {
        let has_successor = self.members.iter().any(|other| other.id != id && other.accepts_slots());
        let is_interim_owner =
            self.owned_ranges(id).any(|range| range.old_copy.is_some() && range.continues == 0);
        if has_successor && !is_interim_owner { Ok(()) } else { Err(ChangeError::Indispensable) }
    }

    /// Changes the targets of slots whose older keys only a restarting node has, because a migration to any other node
    /// would lose them. They stay until that node has returned, and go to it even beyond its share.
    pub(super) fn reserve_for_restarts(&self, targets: &mut [u16]) {
        for range in self.ranges.iter().filter(|range| range.continues == 0) {
            let holder =
                range.old_copy.and_then(|copy| self.holder(copy)).filter(|holder| holder.grace_ms > 0);
            let Some(holder) = holder else { continue };
            let target = self.index_of(holder.id).unwrap_or(usize::from(range.owner));
            if self.members.get(target).is_some_and(Member::accepts_slots) {
                targets[usize::from(range.start)..=usize::from(range.end)].fill(target as u16);
            }
        }
    }

    /// Executes [`Restart`](super::TableChange::Restart). A delayed proposal must not remove a process that serves
    /// again, so any other change voids it.
    pub(super) fn restart(
        &mut self,
        NodeProcess { id, incarnation }: NodeProcess,
        grace_ms: u32,
        known: u64,
    ) -> Result<(), ChangeError> {
        if known != self.version {
            return Err(ChangeError::Outdated);
        }
        self.check_restart(id)?;
        self.leave(id, incarnation)?;
        let own = self.absent.last_mut().filter(|process| process.removed_at == known + 1);
        if let Some(process) = own {
            process.grace_ms = grace_ms;
        }
        Ok(())
    }

    /// Executes [`Resume`](super::TableChange::Resume).
    pub(super) fn resume(&mut self, member: &Member, predecessor: u64) -> Result<(), ChangeError> {
        let inherits = match self.member(member.id) {
            Some(known) => known.incarnation == predecessor,
            None => self.members.len() < CLUSTER_NODES_MAX,
        };
        if !inherits || predecessor >= member.incarnation {
            return self.join(member);
        }
        let inherited = self
            .absent
            .iter_mut()
            .filter(|process| (process.id, process.incarnation) == (member.id, predecessor));
        for process in inherited {
            process.incarnation = member.incarnation;
        }
        let Some(at) = self.index_of(member.id) else { return self.join(member) };
        self.members[at] = member.clone();
        self.cancel_migrations_of(member.id);
        // The streams have ended with the process, so all its copies and those of its slots must be compared again.
        let mut slots = self.slots();
        let version = self.version + 1;
        for slot in &mut slots {
            slot.remove_replica(at, version);
            if usize::from(slot.owner) == at {
                slot.in_sync = NO_REPLICAS;
                slot.decided_at = version;
            }
        }
        self.assign_unowned_slots(&mut slots);
        self.set_slots(&slots);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::id::ClusterId;
    use crate::cluster::slot_table::tests::member;
    use crate::cluster::slot_table::{ChangeError, Member, SlotTable, TableChange};

    fn table() -> SlotTable {
        let mut table = SlotTable::default();
        let members = (0..3).map(member).collect();
        table
            .apply(&TableChange::Bootstrap { cluster: ClusterId(1), members, replicas: 0 })
            .expect("a cluster");
        table
    }

    fn restart(table: &SlotTable, node: &Member) -> TableChange {
        TableChange::Restart {
            id: node.id,
            incarnation: node.incarnation,
            grace_ms: 30_000,
            known: table.version,
        }
    }

    /// A later process of a node, with the snapshot of `node`.
    fn resume(node: &Member, starts: u64) -> TableChange {
        let member = Member { incarnation: node.incarnation + starts, ..node.clone() };
        TableChange::Resume { member, predecessor: node.incarnation }
    }

    fn epochs(table: &SlotTable, node: &Member) -> Vec<u64> {
        table.owned_ranges(node.id).map(|range| range.epoch).collect()
    }

    #[test]
    fn a_member_keeps_its_epochs_only_with_the_snapshot_of_its_last_process() {
        let mut table = table();
        let node = member(0);
        let before = epochs(&table, &node);
        table.apply(&resume(&node, 1)).expect("a change");
        assert_eq!(epochs(&table, &node), before);
        assert_eq!(table.apply(&resume(&node, 1)), Err(ChangeError::NoChange));
        table.apply(&resume(&node, 2)).expect("a change");
        assert!(
            epochs(&table, &node).iter().all(|epoch| *epoch == table.version),
            "the snapshot is outdated"
        );
    }

    #[test]
    fn slots_wait_for_the_node_that_has_their_keys() {
        let mut table = table();
        let node = member(0);
        let own = table.owned_slots(node.id);
        let targets = |table: &SlotTable| -> Vec<_> {
            let all = table.target_owners();
            own.iter().map(|slot| table.members[usize::from(all[usize::from(slot.number())])].id).collect()
        };
        table.apply(&restart(&table, &node)).expect("a change");
        table.apply(&TableChange::Join(member(3))).expect("a change");
        assert!(!targets(&table).contains(&member(3).id));
        table.apply(&resume(&node, 1)).expect("a change");
        assert!(targets(&table).iter().all(|target| *target == node.id), "although its share is smaller now");
    }

    #[test]
    fn the_next_process_inherits_the_old_copies() {
        let mut table = table();
        let node = member(0);
        let (slot, epoch) =
            table.owned_ranges(node.id).map(|range| (range.start, range.epoch)).next().expect("slots");
        table.apply(&restart(&table, &node)).expect("a change");
        assert_eq!(table.restarting().count(), 1);
        table.apply(&resume(&node, 1)).expect("a change");
        assert_eq!(table.kept_epoch(slot, node.id, node.incarnation + 1), Some(epoch));
        assert_eq!(table.restarting().count(), 0);
        table.apply(&resume(&node, 2)).expect("a change");
        assert!(!table.has_old_copy(slot), "the process in between may have written");
        assert_eq!(table.validate(), Ok(()));
    }

    #[test]
    fn a_delayed_restart_and_that_of_an_interim_owner_are_refused() {
        let mut table = table();
        let delayed = restart(&table, &member(1));
        table.apply(&restart(&table, &member(0))).expect("a change");
        assert_eq!(table.apply(&delayed), Err(ChangeError::Outdated));
        assert_eq!(table.apply(&restart(&table, &member(1))), Err(ChangeError::Indispensable));
    }
}
