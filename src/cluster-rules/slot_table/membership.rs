//! Changes of the members: joins, absences and returns. None of them gives a slot a new owner.
//!
//! A member that stops or fails stays in the table as an absent one. It keeps its vote unless
//! another member can take that over, and it keeps the slots that no replica takes over. It is
//! forgotten when a new node or an operator replaces it.

use serde::{Deserialize, Serialize};

use super::in_sync::NO_REPLICAS;
use super::stopped::StoppedCopies;
use super::{Absence, ChangeError, Member, MembershipState, SlotTable, TableVersion};
use crate::id::{ClusterId, NodeId, NodeProcess};
use crate::slot_placement::NO_OWNER;
use larder_base::clock::UnixTime;
use larder_base::limits::{CLUSTER_NODES_MAX, REPLICAS_MAX};
use larder_base::sort::ColdSort;
use larder_cache_policy::memory_budget::MISSING_NODE_WAIT;

/// Absent members that the table lists after their wait. It forgets the oldest first.
const ABSENT_MAX: usize = 32;

/// The begin of an absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAbsence {
    pub id: NodeId,
    /// [`Member::joined_at`], because the member may have returned from an absence or restarted
    /// since.
    pub joined_at: TableVersion,
    /// Its state from now on.
    pub state: MembershipState,
    #[serde(rename = "since_ms")]
    pub since: UnixTime,
    /// See [`Absence::wait_s`].
    pub wait_s: u32,
    /// See [`Absence::has_failed`].
    pub has_failed: bool,
}

/// The number of active members, as of the last placement. A node without `dir` leaves the table
/// when it stops, so the members alone do not show that one is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSize {
    active: u16,
    /// It falls when an operator removes a node, and after [`MISSING_NODE_WAIT`].
    expected: u16,
    /// Time at which the last node went missing, by the leader's clock.
    #[serde(rename = "missing_since_ms")]
    missing_since: UnixTime,
}

impl ClusterSize {
    fn awaits_node(self, now: UnixTime) -> bool {
        let distance = now
            .since(self.missing_since)
            .max(self.missing_since.since(now));
        self.active < self.expected && distance < MISSING_NODE_WAIT
    }
}

impl SlotTable {
    /// Whether a node is missing, sick or about to stop, and is still expected back at
    /// this time. One that saves or loads its snapshot is expected for as long as that makes
    /// progress.
    pub fn awaits_node(&self, now: UnixTime) -> bool {
        self.size.awaits_node(now)
            || self.active_members() < self.size.active
            || self.members.iter().any(Member::is_awaited)
    }

    /// The end of [that wait](Self::awaits_node), unless a save or load prolongs it.
    pub(crate) fn node_awaited_until(&self) -> UnixTime {
        let absences = self.members.iter().filter_map(|member| member.absence);
        absences
            .map(|absence| absence.since + absence.wait())
            .fold(self.size.missing_since + MISSING_NODE_WAIT, UnixTime::max)
    }

    /// A sick member counts as missing.
    fn active_members(&self) -> u16 {
        self.members
            .iter()
            .filter(|member| member.accepts_slots())
            .count() as u16
    }

    /// Updates the size at a placement.
    pub(super) fn count_members(&mut self, now: UnixTime) {
        let active = self.active_members();
        let size = &mut self.size;
        size.expected = active.max(if size.awaits_node(now) {
            size.expected
        } else {
            size.active
        });
        if active < size.active {
            size.missing_since = now;
        }
        size.active = active;
    }

    /// Records that an operator has removed a node that is no longer active.
    fn expect_one_less(&mut self) {
        self.size.active = self.active_members();
        self.size.expected = self.size.expected.saturating_sub(1).max(self.size.active);
    }

    /// Whether this process was declared dead, and has not returned.
    pub fn lists_as_dead(&self, process: NodeProcess) -> bool {
        let member = self
            .member(process.id)
            .filter(|member| member.process() == process);
        member
            .and_then(|member| member.absence)
            .is_some_and(|absence| absence.has_failed)
    }

    /// The processes that were declared dead or replaced since an earlier table, also if they have
    /// returned.
    pub fn deaths_since(&self, earlier: &Self) -> impl Iterator<Item = NodeProcess> {
        let has_died = |known: &&Member| match self.member(known.id) {
            Some(member) => {
                member.joined_at != known.joined_at || self.lists_as_dead(known.process())
            }
            // Only a draining member leaves by itself.
            None => known.state != MembershipState::Draining,
        };
        earlier.present().filter(has_died).map(Member::process)
    }

    pub(super) fn bootstrap(
        &mut self,
        cluster: ClusterId,
        members: &[Member],
        replicas: u8,
    ) -> Result<(), ChangeError> {
        if self.cluster.is_bootstrapped() {
            return Err(ChangeError::AlreadyBootstrapped);
        }
        if members.len() > CLUSTER_NODES_MAX {
            return Err(ChangeError::TooManyNodes);
        }
        self.cluster = cluster;
        self.replicas = replicas.min(REPLICAS_MAX as u8);
        self.members = members.iter().map(|member| self.joining(member)).collect();
        self.members.cold_sort_by_key(|member| member.id);
        self.members.dedup_by_key(|member| member.id);
        self.set_slots(&self.slots());
        self.note_changed_members();
        Ok(())
    }

    /// A member as the next version lists it after its join or return.
    fn joining(&self, member: &Member) -> Member {
        let known = self.member(member.id);
        let same = known.filter(|known| known.incarnation == member.incarnation);
        Member {
            joined_at: self.version.next(),
            absence: None,
            sickness: same.and_then(|same| same.sickness),
            ..member.clone()
        }
    }

    /// Executes [`Join`](super::TableChange::Join) and [`Resume`](super::TableChange::Resume).
    pub(super) fn join(
        &mut self,
        member: &Member,
        predecessor: Option<u64>,
    ) -> Result<(), ChangeError> {
        match self
            .members
            .binary_search_by_key(&member.id, |member| member.id)
        {
            Ok(at) => self.rejoin(at, member, predecessor)?,
            Err(_) if self.members.len() >= CLUSTER_NODES_MAX => {
                return Err(ChangeError::TooManyNodes);
            }
            Err(at) => {
                self.renumber_members(|index| index + u16::from(usize::from(index) >= at));
                self.members.insert(at, self.joining(member));

                // The new node replaces its own former self if there is one, or else the node that
                // is absent longest.
                let is_open =
                    |other: &&mut Member| other.absence.is_some_and(|absence| !absence.is_replaced);
                let absent = self.members.iter_mut().filter(is_open);
                let rank = |other: &&mut Member| {
                    (
                        !has_place_of(member, other),
                        other.absence.map(|absence| absence.version),
                    )
                };
                if let Some(replaced) = absent.min_by_key(rank) {
                    replace(replaced, member);
                }
            }
        }

        self.note_changed_members();
        Ok(())
    }

    fn rejoin(
        &mut self,
        at: usize,
        member: &Member,
        predecessor: Option<u64>,
    ) -> Result<(), ChangeError> {
        let known = &self.members[at];
        if member.incarnation < known.incarnation {
            return Err(ChangeError::Stale);
        }

        if member.incarnation == known.incarnation && known.is_present() {
            // The properties may have been sent before a drain began.
            let member = Member {
                state: known.state,
                joined_at: known.joined_at,
                absence: None,
                sickness: known.sickness,
                ..member.clone()
            };
            if member == *known {
                return Err(ChangeError::NoChange);
            }
            self.members[at] = member;
            return Ok(());
        }

        let has_keys =
            member.incarnation == known.incarnation || predecessor == Some(known.incarnation);
        self.members[at] = self.joining(member);
        if !has_keys {
            self.drop_keys_of(at);
            return Ok(());
        }

        // Its streams have ended, so its copies and those of its slots must be compared again.
        let version = self.version.next();
        if predecessor.is_some() {
            self.edit_all(|slot| {
                if usize::from(slot.owner) == at || slot.in_sync.contains(&(at as u16)) {
                    slot.decided_at = version;
                }
            });
            return Ok(());
        }

        self.record_lost_replica(at, StoppedCopies::Leave);
        self.edit_all(|slot| {
            if usize::from(slot.owner) == at {
                slot.in_sync = NO_REPLICAS;
                slot.decided_at = version;
            }
        });
        Ok(())
    }

    pub(super) fn leave(
        &mut self,
        process: NodeProcess,
        may_return: bool,
    ) -> Result<(), ChangeError> {
        let at = self.current_index(process)?;
        // It has a lease, so no other member may get its slots.
        if self.owned_ranges(process.id).next().is_some() {
            return Err(ChangeError::OwnsSlots);
        }
        self.remove(at);
        if !may_return {
            self.expect_one_less();
        }
        self.note_changed_members();
        Ok(())
    }

    pub(super) fn set_member_state(
        &mut self,
        process: NodeProcess,
        state: MembershipState,
    ) -> Result<(), ChangeError> {
        let at = self.current_index(process)?;
        if self.members[at].state == state {
            return Err(ChangeError::NoChange);
        }
        self.members[at].state = state;
        self.note_changed_members();
        Ok(())
    }

    /// Executes [`SetAbsent`](super::TableChange::SetAbsent).
    pub(super) fn set_absent(&mut self, absences: &[NewAbsence]) -> Result<(), ChangeError> {
        let mut changed = Vec::new();
        for &NewAbsence {
            id,
            joined_at,
            state,
            since,
            wait_s,
            has_failed,
        } in absences
        {
            let is_meant = |at: &usize| {
                self.members[*at].joined_at == joined_at && self.members[*at].is_present()
            };
            let Some(at) = self.index_of(id).filter(is_meant) else {
                continue;
            };

            let is_replaced = state == MembershipState::Draining;
            self.members[at].state = state;
            self.members[at].absence = Some(Absence {
                version: self.version.next(),
                since,
                wait_s,
                is_replaced,
                has_failed,
            });

            // A node without a directory restarts as a new one, which may have joined already.
            let is_successor = |other: &&Member| {
                other.joined_at > joined_at && has_place_of(other, &self.members[at])
            };
            let successor = self.present().find(is_successor).cloned();
            if let Some(successor) = successor {
                replace(&mut self.members[at], &successor);
            }
            changed.push(at);
        }

        if changed.is_empty() {
            return Err(ChangeError::Stale);
        }

        // `record_lost_replica` leaves the slots of absent owners alone. So it runs when all
        // absences are recorded, and members that fail together keep their copies of each other's
        // slots.
        for at in changed {
            let has_snapshot = self.members[at].is_restarting();
            self.record_lost_replica(
                at,
                if has_snapshot {
                    StoppedCopies::Stay
                } else {
                    StoppedCopies::Leave
                },
            );
        }

        self.note_changed_members();
        Ok(())
    }

    /// Executes [`EndWait`](super::TableChange::EndWait).
    pub(super) fn end_wait(
        &mut self,
        id: NodeId,
        version: TableVersion,
        forgets: bool,
    ) -> Result<(), ChangeError> {
        let absence = self
            .index_of(id)
            .and_then(|at| self.members[at].absence.as_mut());
        let absence = absence
            .filter(|absence| absence.version == version)
            .ok_or(ChangeError::Stale)?;
        if absence.wait_s == 0 && !forgets {
            return Err(ChangeError::NoChange);
        }
        absence.wait_s = 0;
        absence.is_replaced |= forgets;
        if forgets {
            self.expect_one_less();
        }
        self.note_changed_members();
        Ok(())
    }

    /// Removes a member from the in-sync sets of present owners, whose next writes it misses,
    /// unless `copies` says that they stay. If it stays in sync, this is a decision all the same,
    /// which voids a hand-over to it. A slot with an absent owner gets no writes, so the copy stays
    /// valid.
    fn record_lost_replica(&mut self, at: usize, copies: StoppedCopies) {
        let version = self.version.next();
        let is_present: Vec<bool> = self.members.iter().map(Member::is_present).collect();
        self.edit_all(|slot| {
            if is_present.get(usize::from(slot.owner)) == Some(&true)
                && slot.in_sync.contains(&(at as u16))
            {
                match copies {
                    StoppedCopies::Leave => slot.remove_replica(at, version),
                    StoppedCopies::Stay => slot.decided_at = version,
                }
            }
        });
    }

    /// Records that the keys of a member are gone. Its slots keep their epochs, which their
    /// replicas continue.
    fn drop_keys_of(&mut self, at: usize) {
        let version = self.version.next();
        self.edit_all(|slot| {
            slot.remove_replica(at, version);
            if usize::from(slot.owner) == at {
                slot.owner = NO_OWNER;
                slot.decided_at = version;
            }
        });
    }

    fn remove(&mut self, at: usize) {
        self.drop_keys_of(at);
        self.edit_all(|slot| {
            if usize::from(slot.target) == at {
                slot.target = slot.owner;
            }
        });
        self.renumber_members(|index| index - u16::from(usize::from(index) > at));
        self.members.remove(at);
    }

    /// Forgets the absent members that will not return, and asks the leader for a placement.
    pub(super) fn note_changed_members(&mut self) {
        let mut lost: Vec<(Absence, NodeId)> = Vec::new();
        for member in self.members.iter().filter(|member| !member.is_awaited()) {
            lost.extend(member.absence.map(|absence| (absence, member.id)));
        }
        lost.cold_sort_by_key(|(absence, _)| (!absence.is_replaced, absence.version));
        let replaced = lost
            .iter()
            .filter(|(absence, _)| absence.is_replaced)
            .count();
        for (_, id) in lost
            .iter()
            .take(replaced.max(lost.len().saturating_sub(ABSENT_MAX)))
        {
            if let Some(at) = self.index_of(*id) {
                self.remove(at);
            }
        }
        self.unplaced_since = Some(self.version.next());
    }
}

/// Whether a node runs where another one has run.
fn has_place_of(new: &Member, old: &Member) -> bool {
    new.peer_address == old.peer_address || new.name == old.name
}

/// Records that a new node takes the place of an absent one.
fn replace(absent: &mut Member, new: &Member) {
    // The old process has closed its port. A node with a directory may still return at another
    // address, unless the new one has its name, too: then it has lost its directory.
    let is_gone =
        new.peer_address == absent.peer_address && (!absent.has_dir || new.name == absent.name);
    if let Some(absence) = &mut absent.absence {
        absence.is_replaced = true;
        if is_gone {
            absence.wait_s = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ABSENT_MAX, ChangeError, Member, MembershipState, SlotTable};
    use crate::slot_table::TableChange;
    use crate::slot_table::examples::{
        absent, commit, emptied_since, end_of_wait, fail, lose, member, new_cluster, replicated,
        resumed,
    };

    fn is_listed(table: &SlotTable, number: u8) -> bool {
        table.member(member(number).id).is_some()
    }

    #[test]
    fn slots_without_a_replica_wait_for_their_member_and_keep_their_epochs() {
        let before = new_cluster(3, 0);
        for comes_back in [TableChange::Join(member(1)), resumed(&before, 1)] {
            let mut table = before.clone();
            fail(&mut table, &[1]);
            assert!(table.unserved_slots() == before.owned_slots(member(1).id));
            assert!(table.current_member(member(1).id, 1).is_none() && is_listed(&table, 1));
            commit(&mut table, &comes_back);
            assert!(
                table.unserved_slots().is_empty()
                    && emptied_since(&table, before.version).is_empty()
            );
            assert_eq!(
                (table.owners(), table.target_owners()),
                (before.owners(), before.owners())
            );
        }
    }

    #[test]
    fn slots_start_empty_after_the_wait_whatever_the_member_brings_back() {
        let before = new_cluster(3, 0);
        let own = before.owned_slots(member(1).id);
        let mut table = before.clone();
        lose(&mut table, 1);
        assert!(table.unserved_slots().is_empty() && emptied_since(&table, before.version) == own);
        assert_eq!(
            table.apply(&end_of_wait(&table, 1)),
            Err(ChangeError::NoChange)
        );
        let change = resumed(&table, 1);
        commit(&mut table, &change);
        assert!(
            table.owned_slots(member(1).id).is_empty()
                && table.in_sync_slots(member(1).id).is_empty()
        );
    }

    /// The process in between may have written (R15).
    #[test]
    fn only_the_snapshot_of_the_last_process_keeps_the_epochs() {
        let mut before = new_cluster(3, 0);
        let second = resumed(&before, 1);
        commit(&mut before, &second);
        assert_eq!(before.apply(&second), Err(ChangeError::NoChange));
        fail(&mut before, &[1]);
        let third = Member {
            incarnation: 3,
            ..member(1)
        };
        for change in [
            TableChange::Join(third.clone()),
            TableChange::Resume {
                member: third,
                predecessor: 1,
            },
        ] {
            let mut table = before.clone();
            commit(&mut table, &change);
            assert!(
                emptied_since(&table, before.version) == before.unserved_slots(),
                "{change:?}"
            );
            assert_eq!(table.owners(), before.owners());
        }
    }

    #[test]
    fn late_changes_do_not_affect_a_member_that_has_returned() {
        let mut table = new_cluster(3, 0);
        let first_absence = absent(&table, &[1], MembershipState::Active, 10);
        commit(&mut table, &first_absence);
        let first_end = end_of_wait(&table, 1);
        commit(&mut table, &TableChange::Join(member(1)));
        assert_eq!(table.apply(&first_absence), Err(ChangeError::Stale));
        assert_eq!(table.apply(&first_end), Err(ChangeError::Stale));
        fail(&mut table, &[1]);
        assert_eq!(
            table.apply(&first_end),
            Err(ChangeError::Stale),
            "this is another absence"
        );
    }

    #[test]
    fn an_absent_replica_stays_in_sync_only_while_its_primary_is_absent() {
        let mut table = replicated(3, 1);
        let [first, second] = [0, 1].map(|number| member(number).id);
        let shared = table
            .in_sync_slots(second)
            .intersection(&table.owned_slots(first));
        assert!(!shared.is_empty());
        fail(&mut table, &[0, 1]);
        assert!(table.in_sync_slots(second) == shared);
        commit(&mut table, &TableChange::Join(member(0)));
        assert!(
            table.in_sync_slots(second).is_empty(),
            "it misses the next writes"
        );
    }

    #[test]
    fn a_new_node_replaces_the_longest_absent_member_after_its_wait() {
        let mut table = new_cluster(4, 0);
        fail(&mut table, &[2]);
        fail(&mut table, &[1]);
        let waiting = table.unserved_slots();
        commit(&mut table, &TableChange::Join(member(4)));
        assert!(is_listed(&table, 2) && table.unserved_slots() == waiting);
        for number in [1, 2] {
            let end = end_of_wait(&table, number);
            commit(&mut table, &end);
        }
        assert!(is_listed(&table, 1) && !is_listed(&table, 2));
        assert!(table.unserved_slots().is_empty() && table.validate().is_ok());
    }

    #[test]
    fn a_new_node_at_the_same_address_ends_the_wait_if_the_keys_are_gone() {
        for (has_dir, name, is_gone) in [
            (false, "other", true),
            (true, "node-1", true),
            (true, "other", false),
        ] {
            // The new node may join before or after the lease of the old one has expired.
            for joins_first in [false, true] {
                let mut table = new_cluster(3, 0);
                table.members[1].has_dir = has_dir;
                let new = Member {
                    peer_address: member(1).peer_address,
                    name: name.to_owned(),
                    ..member(9)
                };
                let mut changes = [
                    absent(&table, &[1], MembershipState::Active, 10),
                    TableChange::Join(new),
                ];
                changes.rotate_left(usize::from(joins_first));
                for change in &changes {
                    commit(&mut table, change);
                }
                let found = (!is_listed(&table, 1), table.unserved_slots().is_empty());
                assert_eq!(
                    found,
                    (is_gone, is_gone),
                    "{has_dir}, {name}, {joins_first}"
                );
            }
        }
    }

    #[test]
    fn an_operator_ends_the_wait_and_the_membership() {
        let mut table = new_cluster(3, 0);
        let absence = table
            .apply(&absent(&table, &[0], MembershipState::Active, 10))
            .expect("a member");
        commit(
            &mut table,
            &TableChange::EndWait {
                id: member(0).id,
                absence,
                forgets: true,
            },
        );
        assert_eq!(table.slot_counts(), [8192, 8192]);
    }

    #[test]
    fn the_oldest_absent_members_are_forgotten() {
        let count = ABSENT_MAX as u8 + 3;
        let mut table = new_cluster(count, 0);
        for number in (1..count).rev() {
            lose(&mut table, number);
        }
        assert!(
            table
                .members
                .iter()
                .map(|known| known.id)
                .eq((0..count - 2).map(|number| member(number).id))
        );
        table.validate().expect("a valid table");
    }
}
