//! In-sync members: the replicas that have every acknowledged write of a slot.
//!
//! The primary acknowledges a write when all of them have it. So each of them can take the slot
//! over with its keys: at once if the primary dies or restarts, and after a pause if the primary
//! hands the slot over.
//!
//! The primary proposes which replicas join (R7) and leave (R6) the in-sync members, and a failed
//! member leaves them if the owner is present. A stopped one stays until a write misses it. A
//! proposal names the table version on which it is based. The table ignores it for slots with a
//! later decision. Otherwise, a delayed proposal could add a replica that has missed writes since.
//!
//! After a failover the new owner starts without in-sync members, because the other replicas may
//! have writes that it lacks. After a hand-over all copies are equal, so the former owner and the
//! other replicas stay in sync.

pub(super) mod batch;

use serde::{Deserialize, Serialize};

use super::validate::InvalidTable;
use super::{ChangeError, Member, SlotRange, SlotTable, TableVersion};
use crate::id::{NodeId, NodeProcess};
use crate::slot_placement::NO_OWNER;
use crate::slot_set::SlotSet;
use larder_base::limits::REPLICAS_MAX;

/// Places of a slot without replicas.
pub const NO_REPLICAS: [u16; REPLICAS_MAX] = [NO_OWNER; REPLICAS_MAX];

/// Step of a primary towards the wanted replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    pub replica: NodeId,
    pub replica_incarnation: u64,
    /// Whether the replica should join the in-sync members, once it has all keys, or leave them.
    pub joins: bool,
    /// First and last slots of ascending ranges.
    pub slots: Vec<(u16, u16)>,
}

impl ReplicaChange {
    /// The process that joins or leaves.
    pub fn process(&self) -> NodeProcess {
        NodeProcess {
            id: self.replica,
            incarnation: self.replica_incarnation,
        }
    }
}

impl SlotTable {
    /// The in-sync members that receive the changes of a slot: they are present, and their copies
    /// have been compared since the last restart.
    pub fn in_sync(&self, slot: u16) -> impl Iterator<Item = &Member> {
        self.range_containing(slot)
            .into_iter()
            .flat_map(move |range| {
                self.in_sync_members(range).filter(move |member| {
                    member.is_present() && !self.awaits_comparison(range, member)
                })
            })
    }

    /// All members that have the acknowledged writes of a range, also in a snapshot, without its
    /// owner.
    pub fn in_sync_members<'a>(
        &'a self,
        range: &SlotRange,
    ) -> impl Iterator<Item = &'a Member> + use<'a> {
        range
            .in_sync
            .into_iter()
            .filter_map(|index| self.member_at(index))
    }

    /// The members with all keys of a range, whether they run or not: its in-sync members and its
    /// owner.
    pub(crate) fn holders(&self, range: &SlotRange) -> impl Iterator<Item = &Member> {
        self.in_sync_members(range)
            .chain(self.member_at(range.owner))
    }

    /// Slots of which a member has all acknowledged writes, and which it does not own.
    pub fn in_sync_slots(&self, id: NodeId) -> SlotSet {
        let index = self.index_of(id);
        self.slots_where(|range| index.is_some_and(|index| range.in_sync.contains(&(index as u16))))
    }

    /// Slots with an in-sync replica that can take them over from an owner that is about to stop,
    /// if need be after the comparison of its copy.
    pub fn slots_with_successor(&self) -> SlotSet {
        self.slots_where(|range| self.in_sync_members(range).any(Member::accepts_slots))
    }

    /// Number of the [slots with too few replicas](Self::under_replicated_slots). A database counts
    /// as one.
    pub fn under_replicated(&self) -> usize {
        self.under_replicated_slots().len()
    }

    /// Slots that have fewer in-sync members than they should have and the cluster can provide.
    pub fn under_replicated_slots(&self) -> SlotSet {
        let candidates = self.replica_candidates();
        let can_follow = candidates
            .iter()
            .filter(|candidate| candidate.weight > 0)
            .count();
        let is_lacking = |range: &SlotRange| {
            let Some(owner) = candidates.get(usize::from(range.owner)) else {
                return false;
            };
            let others = can_follow - usize::from(owner.weight > 0);
            self.in_sync(range.start).count() < others.min(usize::from(self.replicas))
        };
        self.slots_where(is_lacking)
    }

    pub(super) fn set_replicas(&mut self, replicas: u8) -> Result<(), ChangeError> {
        let replicas = replicas.min(REPLICAS_MAX as u8);
        if replicas == self.replicas {
            return Err(ChangeError::NoChange);
        }
        self.replicas = replicas;
        Ok(())
    }

    /// Executes [`SetInSync`](super::TableChange::SetInSync) for a primary.
    pub(super) fn set_in_sync(
        &mut self,
        primary: NodeProcess,
        changes: &[ReplicaChange],
        known: TableVersion,
    ) -> Result<(), ChangeError> {
        for change in changes {
            check_ranges(&change.slots, self.all_slots_count())?;
        }
        let owner = self.current_index(primary)?;

        let decided_at = self.version.next();
        let mut result = Err(ChangeError::NoChange);
        for replica in changes {
            let is_listed = |at: &usize| self.members[*at].process() == replica.process();
            let Some(index) = self.index_of(replica.replica).filter(is_listed) else {
                continue;
            };

            // The primary stops waiting for a proposed replica that it sees absent, so that must
            // not join after its return.
            let has_returned = self.members[index].joined_at > known;
            let is_present = self.members[index].is_present() && !(has_returned && replica.joins);
            let change = |range: &mut SlotRange| {
                // An earlier change of this proposal may have decided on the range, which does not
                // make the later ones outdated.
                let is_outdated = range.decided_at > known && range.decided_at != decided_at;
                let is_possible =
                    is_present || !replica.joins && range.in_sync.contains(&(index as u16));
                if usize::from(range.owner) != owner
                    || is_outdated
                    || index == owner
                    || !is_possible
                {
                    return false;
                }

                range.decided_at = decided_at;
                match replica.joins {
                    true => range.add_replica(index as u16),
                    false => range.remove_replica(index, decided_at),
                }
                true
            };

            if let Some(ranges) = self.edited_ranges(&replica.slots, change) {
                self.set_ranges(ranges);
                result = Ok(());
            }
        }

        result
    }

    /// Executes [`HandOver`](super::TableChange::HandOver) for a primary.
    pub(super) fn hand_over(
        &mut self,
        primary: NodeProcess,
        to: NodeId,
        slots: &[(u16, u16)],
        known: TableVersion,
    ) -> Result<(), ChangeError> {
        check_ranges(slots, self.all_slots_count())?;
        let owner = self.current_index(primary)? as u16;
        let successor = self.index_of(to).ok_or(ChangeError::Stale)? as u16;

        let change = |range: &mut SlotRange| {
            if range.owner != owner
                || range.decided_at > known
                || !range.in_sync.contains(&successor)
            {
                return false;
            }
            *range = range.handed_to(successor, self.replicas > 0, self.version.next());
            true
        };

        let ranges = self
            .edited_ranges(slots, change)
            .ok_or(ChangeError::NoChange)?;
        self.set_ranges(ranges);
        Ok(())
    }

    pub(super) fn validate_in_sync(&self) -> Result<(), InvalidTable> {
        if usize::from(self.replicas) > REPLICAS_MAX {
            return Err(InvalidTable("there are too many replicas".to_owned()));
        }
        let is_valid = |range: &SlotRange| {
            let members = range
                .in_sync
                .iter()
                .take_while(|index| usize::from(**index) < self.members.len());
            let count = members.clone().count();
            members.clone().is_sorted_by(|left, right| left < right)
                && range.in_sync[count..]
                    .iter()
                    .all(|index| *index == NO_OWNER)
                && !range.in_sync[..count].contains(&range.owner)
        };
        match self.ranges.iter().find(|range| !is_valid(range)) {
            Some(range) => Err(InvalidTable(format!(
                "the in-sync members of slots {}-{} are invalid",
                range.start, range.end
            ))),
            None => Ok(()),
        }
    }
}

fn check_ranges(slots: &[(u16, u16)], count: usize) -> Result<(), ChangeError> {
    let is_valid = |(start, end): &(u16, u16)| start <= end && usize::from(*end) < count;
    let is_ascending =
        slots.iter().all(is_valid) && slots.is_sorted_by(|left, right| left.1 < right.0);
    if is_ascending {
        Ok(())
    } else {
        Err(ChangeError::InvalidSlots)
    }
}

/// Encodes unused places as 0, which takes one byte instead of three.
pub(super) mod encoding {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use larder_base::limits::REPLICAS_MAX;

    pub(crate) fn serialize<S: Serializer>(
        in_sync: &[u16; REPLICAS_MAX],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        in_sync
            .map(|index| index.wrapping_add(1))
            .serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<[u16; REPLICAS_MAX], D::Error> {
        let places = <[u16; REPLICAS_MAX]>::deserialize(deserializer)?;
        Ok(places.map(|place| place.wrapping_sub(1)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::proptest as property;

    use super::{NO_REPLICAS, ReplicaChange};
    use crate::id::{NodeId, NodeProcess};
    use crate::rebalance;
    use crate::slot_table::examples::{
        absent, cluster_slots_entries, commit, emptied_since, end_of_wait, fail, lose, member,
        migrate, new_cluster, range, replicated, run_primaries, settle,
    };
    use crate::slot_table::{
        ChangeError, Member, MembershipState, SlotTable, TableChange, TableVersion,
    };
    use larder_base::slot::SLOT_COUNT;

    const SLOTS: std::ops::Range<u16> = 0..SLOT_COUNT as u16;

    /// Proposal of the slot's primary for a replica.
    fn proposal(
        table: &SlotTable,
        slot: u16,
        replica: NodeId,
        joins: bool,
        known: TableVersion,
    ) -> TableChange {
        let process = |member: Option<&Member>| {
            member.map_or((replica, 0), |found| (found.id, found.incarnation))
        };
        let (id, incarnation) = process(table.owner(slot));
        let (replica, replica_incarnation) = process(table.member(replica));
        let changes = vec![ReplicaChange {
            replica,
            replica_incarnation,
            joins,
            slots: vec![(slot, slot)],
        }];
        TableChange::SetInSync {
            id,
            incarnation,
            changes,
            known,
        }
    }

    /// The primary has stopped waiting for the replica when it saw its absence.
    #[test]
    fn a_proposal_from_before_the_absence_of_its_replica_is_void() {
        let mut table = replicated(3, 1);
        let replica = member(2);
        let has_copy = table
            .owned_slots(replica.id)
            .union(&table.in_sync_slots(replica.id));
        let slot = crate::slot_set::SlotSet::hash_slots()
            .without(&has_copy)
            .to_ranges()[0]
            .0;
        let delayed = proposal(&table, slot, replica.id, true, table.version);
        let absence = absent(&table, &[2], MembershipState::Active, 10);
        commit(&mut table, &absence);
        commit(&mut table, &TableChange::Join(replica));
        assert_eq!(table.apply(&delayed), Err(ChangeError::NoChange));
    }

    #[test]
    fn replicas_take_over_the_slots_of_a_dead_or_restarted_primary() {
        for restarts in [false, true] {
            let mut table = replicated(4, 1);
            let before = table.clone();
            let lost = member(1).id;
            let change = match restarts {
                true => TableChange::Join(Member {
                    incarnation: 2,
                    ..member(1)
                }),
                false => absent(&table, &[1], MembershipState::Active, 10),
            };
            commit(&mut table, &change);
            let version = table.version;
            table.validate().expect("a valid table");
            for slot in SLOTS {
                let old = range(&before, slot);
                let new = range(&table, slot);
                let old_owner = before.owner(slot).expect("an owner").id;
                let owner = table.owner(slot).expect("an owner").id;
                if old_owner == lost {
                    assert_eq!(
                        Some(owner),
                        before.in_sync(slot).next().map(|replica| replica.id)
                    );
                    assert_eq!(
                        (new.continues, new.epoch, new.in_sync),
                        (old.epoch, version, NO_REPLICAS)
                    );
                } else {
                    assert_eq!((owner, new.epoch), (old_owner, old.epoch));
                    assert!(table.in_sync(slot).all(|replica| replica.id != lost));
                }
            }
            assert!(table.under_replicated() > 0);
            settle(&mut table);
        }
    }

    #[test]
    fn no_silent_replica_takes_over_while_another_is_alive() {
        let mut table = replicated(4, 2);
        let before = table.version;
        fail(&mut table, &[0, 1]);
        assert!(
            emptied_since(&table, before).is_empty(),
            "one replica of each slot is alive"
        );
        assert!(table.unserved_slots().is_empty());
    }

    #[test]
    fn two_replicas_share_the_slots_of_their_primary() {
        let mut table = replicated(3, 2);
        fail(&mut table, &[1]);
        assert!(table.misplaced_slots().is_empty());
        assert_eq!(table.slot_counts(), [8192, 0, 8192]);
    }

    /// The other nodes may be full, so they must not need more copies than they had.
    #[test]
    fn a_replacement_gets_the_copies_that_were_lost() {
        for count in [3, 4, 5] {
            let mut table = replicated(count, 1);
            for number in 0..2 * count {
                lose(&mut table, number);
                commit(&mut table, &TableChange::Join(member(count + number)));
                let mut copied = settle(&mut table);
                let new =
                    copied.remove(table.index_of(member(count + number).id).expect("a member"));
                assert!(
                    new < 2 * SLOT_COUNT / usize::from(count) + 100,
                    "{count} nodes: {new}"
                );
                assert!(
                    copied.iter().all(|slots| *slots <= 128),
                    "{count} nodes, step {number}: {copied:?}"
                );
            }
        }
    }

    /// Each range costs clients an entry in CLUSTER SLOTS, and a migration when it moves.
    #[test]
    fn ranges_stay_long_while_members_join_and_leave() {
        let mut table = replicated(3, 1);
        for number in 0..10 {
            for joins in [true, false] {
                match joins {
                    true => commit(&mut table, &TableChange::Join(member(3 + number))),
                    false => lose(&mut table, number),
                }
                let version = table.version;
                settle(&mut table);
                let ranges = cluster_slots_entries(&table);
                let changes = table.version.0 - version.0;
                assert!(
                    ranges < 40 && changes < 80,
                    "{ranges} ranges after {changes} changes"
                );
            }
        }
    }

    #[test]
    fn a_join_does_not_move_slots_whose_only_copy_is_on_a_failed_node() {
        let mut table = replicated(5, 1);
        fail(&mut table, &[0, 1]);
        let before = table.unserved_slots();
        assert!(!before.is_empty());
        commit(&mut table, &TableChange::Join(member(5)));
        run_primaries(&mut table, &BTreeSet::new());
        assert!(table.unserved_slots() == before);
    }

    /// Rounding moves a slot now and then, which adds a range.
    #[test]
    fn rollouts_add_few_ranges() {
        let mut table = replicated(5, 1);
        for number in 0..20 {
            lose(&mut table, number);
            commit(&mut table, &TableChange::Join(member(5 + number)));
            settle(&mut table);
        }
        assert!(
            cluster_slots_entries(&table) <= 20,
            "{} ranges",
            cluster_slots_entries(&table)
        );
    }

    #[test]
    fn a_join_copies_little_more_than_the_share_of_the_new_member() {
        for count in [2, 3, 5, 9] {
            let mut table = replicated(count, 1);
            commit(&mut table, &TableChange::Join(member(count)));
            let copied: usize = settle(&mut table).iter().sum();
            // It gets slots and replicas, and its slots need replicas at its partners.
            let share = 3 * SLOT_COUNT / usize::from(count + 1);
            assert!(
                copied < share * 11 / 10,
                "{count} nodes: {copied} slots for a share of {share}"
            );
            let ranges = cluster_slots_entries(&table);
            assert!(
                ranges <= 2 * table.members.len(),
                "{count} nodes: {ranges} ranges"
            );
        }
    }

    #[test]
    fn a_primary_hands_all_slots_over_at_once() {
        let mut table = replicated(2, 1);
        let before = table.clone();
        let id = member(0).id;
        let to = member(1).id;
        let known = table.version;
        let slots = before.merged_ranges(id);
        let hand_over = |known: TableVersion| TableChange::HandOver {
            id,
            incarnation: 1,
            to,
            slots: slots.clone(),
            known,
        };
        assert_eq!(
            table.apply(&hand_over(TableVersion::FIRST)),
            Err(ChangeError::NoChange),
            "there are later decisions"
        );
        let version = table.apply(&hand_over(known)).expect("replicas in sync");
        table.validate().expect("a valid table");
        assert_eq!(table.slot_counts(), [0, SLOT_COUNT as u32]);
        for (start, _) in &slots {
            let new = range(&table, *start);
            assert_eq!(
                (new.continues, new.epoch),
                (range(&before, *start).epoch, version)
            );
        }
        assert_eq!(
            table.apply(&hand_over(version)),
            Err(ChangeError::NoChange),
            "it is no longer the primary"
        );

        // A primary that does not know the result proposes the present state.
        let mut table = before;
        let (slot, _) = slots[0];
        table
            .apply(&proposal(&table, slot, to, true, known))
            .expect("a new decision");
        let late = TableChange::HandOver {
            id,
            incarnation: 1,
            to,
            slots: vec![(slot, slot)],
            known,
        };
        assert_eq!(table.apply(&late), Err(ChangeError::NoChange));
    }

    #[test]
    fn all_copies_stay_in_sync_through_a_migration() {
        let mut table = replicated(3, 2);
        let [source, target, other] = [0, 1, 2].map(|number| member(number).id);
        let slot = table.merged_ranges(source)[0].0;
        migrate(&mut table, slot, target);
        assert!(
            table
                .in_sync(slot)
                .map(|replica| replica.id)
                .eq([source, other])
        );
    }

    #[test]
    fn a_change_of_the_number_of_replicas_adds_or_removes_some() {
        let mut table = replicated(5, 3);
        for replicas in [1, 3, 0] {
            table
                .apply(&TableChange::SetReplicas(replicas))
                .expect("another number");
            settle(&mut table);
            assert!(
                SLOTS
                    .map(|slot| table.in_sync(slot).count())
                    .all(|count| count == usize::from(replicas))
            );
        }
        assert_eq!(
            table.apply(&TableChange::SetReplicas(0)),
            Err(ChangeError::NoChange)
        );
        // All places of the slots are taken, so a replica leaves before the new member joins.
        let mut table = replicated(6, 3);
        commit(&mut table, &TableChange::Join(member(6)));
        settle(&mut table);
    }

    #[test]
    fn ranges_of_slots_must_be_ascending() {
        let mut table = replicated(2, 1);
        let Member {
            id, incarnation, ..
        } = member(0);
        for slots in [
            vec![(5, 4)],
            vec![(0, 3), (3, 4)],
            vec![(8, 9), (0, 1)],
            vec![(0, SLOT_COUNT as u16)],
        ] {
            let replica = member(1).id;
            let known = table.version;
            let hand_over = TableChange::HandOver {
                id,
                incarnation,
                to: replica,
                slots: slots.clone(),
                known,
            };
            assert_eq!(table.apply(&hand_over), Err(ChangeError::InvalidSlots));
            let changes = vec![ReplicaChange {
                replica,
                replica_incarnation: 1,
                joins: false,
                slots,
            }];
            let leaves = TableChange::SetInSync {
                id,
                incarnation,
                changes,
                known,
            };
            assert_eq!(table.apply(&leaves), Err(ChangeError::InvalidSlots));
        }
    }

    /// Each node receives every version of the table.
    #[test]
    fn the_table_of_a_large_cluster_is_small() {
        let mut table = new_cluster(32, 1);
        table.version = TableVersion(1 << 20);
        settle(&mut table);
        let encoded = postcard::to_vec(&table).expect("encodes");
        assert!(table.ranges.len() <= 1024, "{} ranges", table.ranges.len());
        assert!(encoded.len() < 20_000, "{} bytes", encoded.len());
        assert_eq!(
            postcard::from_bytes::<SlotTable>(&encoded).expect("decodes"),
            table
        );
    }

    /// Owner and in-sync members of a slot.
    fn copies(table: &SlotTable, slot: u16) -> (Option<NodeProcess>, BTreeSet<NodeProcess>) {
        let in_sync = table.in_sync_members(&range(table, slot));
        (
            table.owner(slot).map(Member::process),
            in_sync.map(Member::process).collect(),
        )
    }

    /// Checks one slot after a change. `known` is the version that a proposal names.
    fn check(before: &SlotTable, table: &SlotTable, slot: u16, known: Option<TableVersion>) {
        let (old_owner, old_in_sync) = copies(before, slot);
        let (owner, in_sync) = copies(table, slot);
        let old = range(before, slot);
        let new = range(table, slot);
        if (old.epoch, old_owner, &old_in_sync) == (new.epoch, owner, &in_sync) {
            return;
        }
        assert_eq!(new.decided_at, table.version, "slot {slot}");
        assert!(
            known.is_none_or(|known| old.decided_at <= known),
            "slot {slot}: the proposal is stale"
        );
        if old.epoch == new.epoch {
            return;
        }
        let stays = |process: &NodeProcess| known.is_some() && Some(*process) != owner;
        let expected = old_in_sync
            .iter()
            .copied()
            .chain(old_owner)
            .filter(stays)
            .collect();
        assert_eq!(
            in_sync, expected,
            "slot {slot}: only a hand-over keeps the other copies"
        );
        if before
            .in_sync_members(&old)
            .any(|replica| replica.is_present() || replica.is_awaited())
            || new.continues != TableVersion::NONE
        {
            assert!(
                owner.is_some_and(|owner| old_in_sync.contains(&owner)),
                "slot {slot}"
            );
            assert_eq!(new.continues, old.epoch, "slot {slot}");
        }
    }

    property! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(128))]
        /// Members die, return and restart, and proposals of the primaries arrive late.
        #[test]
        fn only_in_sync_members_continue_a_slot(
            events in vec((0..12u8, 0..5u8, 0..8u16, 0..6u64), 1..60),
        ) {
            let slots: Vec<u16> = (0..8).map(|number| number * (SLOT_COUNT / 8) as u16).collect();
            let mut table = new_cluster(5, 2);
            let mut incarnations = [1; 5];
            for (kind, number, slot, age) in events {
                let id = member(number).id;
                let slot = slots[usize::from(slot)];
                incarnations[usize::from(number)] += u64::from(kind == 1);
                let incarnation = incarnations[usize::from(number)];
                let known = TableVersion(table.version.0.saturating_sub(age));
                let change = match (kind, table.owner(slot)) {
                    (0, _) => absent(&table, &[number], MembershipState::Active, 10),
                    (8, _) => end_of_wait(&table, number),
                    (9.., _) => TableChange::Place(rebalance::place(&table)),
                    (3..=5, Some(_)) => proposal(&table, slot, id, kind != 3, known),
                    (6..=7, Some(owner)) => TableChange::HandOver {
                        id: owner.id,
                        incarnation: owner.incarnation,
                        to: id,
                        slots: vec![(slot, slot)],
                        known,
                    },
                    _ => TableChange::Join(Member { incarnation, ..member(number) }),
                };
                let before = table.clone();
                if table.apply(&change).is_err() {
                    assert_eq!(table, before);
                    continue;
                }
                table.validate().expect("a valid table");
                let known = match change {
                    TableChange::SetInSync { known, .. } | TableChange::HandOver { known, .. } => Some(known),
                    _ => None,
                };
                for slot in &slots {
                    check(&before, &table, *slot, known);
                }
            }
        }
    }
}
