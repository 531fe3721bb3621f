//! In-sync members: the replicas that have every acknowledged write of a slot.
//!
//! The primary acknowledges a write when all of them have it. So each of them can take the slot over with its
//! keys: at once if the primary dies or restarts, and after a pause if the primary hands the slot over.
//!
//! The primary proposes which replicas join (R7) and leave (R6) the in-sync members, and an absent member leaves
//! them if the owner is present. A proposal names the table version on which it is based. The table ignores it for slots with a
//! later decision. Otherwise, a delayed proposal could add a replica that has missed writes since.
//!
//! After a failover the new owner starts without in-sync members, because the other replicas may have writes that
//! it lacks. After a hand-over all copies are equal, so the former owner and the other replicas stay in sync.

use serde::{Deserialize, Serialize};

use super::entries::SlotEntry;
use super::validate::InvalidTable;
use super::{ChangeError, Member, SlotRange, SlotTable};
use crate::base::limits::REPLICAS_MAX;
use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::placement::NO_OWNER;
use crate::cluster::slot_set::SlotSet;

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
        NodeProcess { id: self.replica, incarnation: self.replica_incarnation }
    }
}

impl SlotTable {
    /// Members that have all acknowledged writes of a slot, without its owner.
    pub fn in_sync(&self, slot: u16) -> impl Iterator<Item = &Member> {
        let in_sync = self.range_containing(slot).map_or(NO_REPLICAS, |range| range.in_sync);
        in_sync.into_iter().filter_map(|index| self.members.get(usize::from(index)))
    }

    /// Slots of which a member is an in-sync replica.
    pub fn in_sync_slots(&self, id: NodeId) -> SlotSet {
        let index = self.index_of(id);
        self.slots_where(|range| index.is_some_and(|index| range.in_sync.contains(&(index as u16))))
    }

    /// Slots with an in-sync replica that can take them over from an owner that is about to stop.
    pub fn slots_with_successor(&self) -> SlotSet {
        self.slots_where(|range| self.in_sync(range.start).any(Member::accepts_slots))
    }

    /// Number of slots that have fewer in-sync members than they should have and the cluster can provide.
    pub fn under_replicated(&self) -> usize {
        let candidates = self.replica_candidates();
        let can_follow = candidates.iter().filter(|candidate| candidate.weight > 0).count();
        let is_lacking = |range: &&SlotRange| {
            let Some(owner) = candidates.get(usize::from(range.owner)) else {
                return false;
            };
            let others = can_follow - usize::from(owner.weight > 0);
            let in_sync = range.in_sync.iter().filter(|index| **index != NO_OWNER).count();
            in_sync < others.min(usize::from(self.replicas))
        };
        self.ranges.iter().filter(is_lacking).map(|range| usize::from(range.end - range.start) + 1).sum()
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
        known: u64,
    ) -> Result<(), ChangeError> {
        for change in changes {
            check_ranges(&change.slots, self.unit_count())?;
        }
        let owner = self.current_index(primary)?;
        let decided_at = self.version + 1;
        let mut result = Err(ChangeError::NoChange);
        for replica in changes {
            let Ok(index) = self.current_index(replica.process()) else { continue };
            let change = |range: &mut SlotRange| {
                let is_outdated = range.decided_at > known && range.decided_at != decided_at;
                if usize::from(range.owner) != owner || is_outdated || index == owner {
                    return false;
                }
                let mut slot = SlotEntry { decided_at, ..SlotEntry::from(&*range) };
                match replica.joins {
                    true => slot.add_replica(index as u16),
                    false => slot.remove_replica(index, decided_at),
                }
                *range = slot.to_range(range.start, range.end);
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
        known: u64,
    ) -> Result<(), ChangeError> {
        check_ranges(slots, self.unit_count())?;
        let owner = self.current_index(primary)? as u16;
        let successor = self.index_of(to).ok_or(ChangeError::Stale)? as u16;
        let change = |range: &mut SlotRange| {
            if range.owner != owner || range.decided_at > known || !range.in_sync.contains(&successor) {
                return false;
            }
            let slot = SlotEntry::from(&*range).handed_to(successor, self.replicas > 0, self.version + 1);
            *range = slot.to_range(range.start, range.end);
            true
        };
        let ranges = self.edited_ranges(slots, change).ok_or(ChangeError::NoChange)?;
        self.set_ranges(ranges);
        Ok(())
    }

    pub(super) fn validate_in_sync(&self) -> Result<(), InvalidTable> {
        if usize::from(self.replicas) > REPLICAS_MAX {
            return Err(InvalidTable("there are too many replicas".to_owned()));
        }
        let is_valid = |range: &SlotRange| {
            let members = range.in_sync.iter().take_while(|index| usize::from(**index) < self.members.len());
            let count = members.clone().count();
            members.clone().is_sorted_by(|left, right| left < right)
                && range.in_sync[count..].iter().all(|index| *index == NO_OWNER)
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

fn check_ranges(slots: &[(u16, u16)], units: usize) -> Result<(), ChangeError> {
    let is_valid = |(start, end): &(u16, u16)| start <= end && usize::from(*end) < units;
    let is_ascending = slots.iter().all(is_valid) && slots.is_sorted_by(|left, right| left.1 < right.0);
    if is_ascending { Ok(()) } else { Err(ChangeError::InvalidSlots) }
}

/// Encodes unused places as 0, which takes one byte instead of three.
pub(super) mod encoding {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::base::limits::REPLICAS_MAX;

    pub fn serialize<S: Serializer>(in_sync: &[u16; REPLICAS_MAX], serializer: S) -> Result<S::Ok, S::Error> {
        in_sync.map(|index| index.wrapping_add(1)).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u16; REPLICAS_MAX], D::Error> {
        let places = <[u16; REPLICAS_MAX]>::deserialize(deserializer)?;
        Ok(places.map(|place| place.wrapping_sub(1)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::proptest as property;

    use super::{NO_REPLICAS, ReplicaChange, SlotSet};
    use crate::base::slot::SLOT_COUNT;
    use crate::cluster::id::{ClusterId, NodeId, NodeProcess};
    use crate::cluster::migration_backoff::MigrationBackoff;
    use crate::cluster::placement::NO_OWNER;
    use crate::cluster::rebalance::{misplaced, plan};
    use crate::cluster::slot_table::tests::member;
    use crate::cluster::slot_table::{ChangeError, Member, SlotRange, SlotTable, TableChange};

    const SLOTS: std::ops::Range<u16> = 0..SLOT_COUNT as u16;

    fn new_cluster(count: u8, replicas: u8) -> SlotTable {
        let mut table = SlotTable::default();
        let members = (0..count).map(member).collect();
        let bootstrap = TableChange::Bootstrap { cluster: ClusterId(7), members, replicas };
        table.apply(&bootstrap).expect("the first change");
        table
    }

    /// Table of a cluster whose replicas are all in sync.
    fn replicated(count: u8, replicas: u8) -> SlotTable {
        let mut table = new_cluster(count, replicas);
        assert_eq!(table.under_replicated(), if replicas == 0 { 0 } else { SLOT_COUNT });
        attach_all(&mut table);
        table
    }

    /// Executes the changes that the primaries and the leader plan, until there are none. Returns the number of
    /// slots that were copied to each member.
    fn attach_all(table: &mut SlotTable) -> Vec<usize> {
        let mut copied = vec![0; table.members.len()];
        loop {
            let before = table.version;
            for Member { id, incarnation, .. } in table.members.clone() {
                let mut changes = table.replica_plan(&[]).changes(id);
                let known = table.version;
                for change in changes.iter_mut().filter(|change| change.joins) {
                    // Copies arrive in batches, and the plan must not change its mind in between.
                    change.slots =
                        SlotSet::from_ranges(&change.slots).iter().take(700).collect::<SlotSet>().to_ranges();
                    let index = table.index_of(change.replica).expect("a member");
                    copied[index] += SlotSet::from_ranges(&change.slots).len();
                }
                if !changes.is_empty() {
                    table
                        .apply(&TableChange::SetInSync { id, incarnation, changes, known })
                        .expect("a planned change");
                }
            }
            for (start, end, source, target) in plan(table, &BTreeSet::new(), &MigrationBackoff::default(), 0)
            {
                let id = table
                    .apply(&TableChange::StartMigration { start, end, source, target })
                    .expect("a planned migration");
                table.apply(&TableChange::CommitMigration { id }).expect("a running migration");
            }
            table.validate().expect("a valid table");
            if table.version == before {
                assert_eq!((table.under_replicated(), misplaced(table)), (0, 0));
                return copied;
            }
        }
    }

    /// Proposal of the slot's primary for a replica.
    fn proposal(table: &SlotTable, slot: u16, replica: NodeId, joins: bool, known: u64) -> TableChange {
        let process =
            |member: Option<&Member>| member.map_or((replica, 0), |found| (found.id, found.incarnation));
        let (id, incarnation) = process(table.owner(slot));
        let (replica, replica_incarnation) = process(table.member(replica));
        let changes = vec![ReplicaChange { replica, replica_incarnation, joins, slots: vec![(slot, slot)] }];
        TableChange::SetInSync { id, incarnation, changes, known }
    }

    /// Number of entries in CLUSTER SLOTS.
    fn cluster_slots_entries(table: &SlotTable) -> usize {
        table.members.iter().map(|member| table.merged_ranges(member.id).len()).sum()
    }

    fn range(table: &SlotTable, slot: u16) -> SlotRange {
        *table.range_containing(slot).expect("a range")
    }

    #[test]
    fn replicas_take_over_the_slots_of_a_dead_or_restarted_primary() {
        for restarts in [false, true] {
            let mut table = replicated(4, 1);
            let before = table.clone();
            let lost = member(1).id;
            let change = match restarts {
                true => TableChange::Join(Member { incarnation: 2, ..member(1) }),
                false => TableChange::Leave { id: lost, incarnation: 1 },
            };
            let version = table.apply(&change).expect("a member");
            table.validate().expect("a valid table");
            for slot in SLOTS {
                let old = range(&before, slot);
                let new = range(&table, slot);
                let old_owner = before.owner(slot).expect("an owner").id;
                let owner = table.owner(slot).expect("an owner").id;
                if old_owner == lost {
                    assert_eq!(Some(owner), before.in_sync(slot).next().map(|replica| replica.id));
                    assert_eq!((new.continues, new.epoch, new.in_sync), (old.epoch, version, NO_REPLICAS));
                    assert_eq!(table.kept_epoch(slot, lost, 1), (!restarts).then_some(old.epoch));
                } else {
                    assert_eq!((owner, new.epoch), (old_owner, old.epoch));
                    assert!(table.in_sync(slot).all(|replica| replica.id != lost));
                }
            }
            assert!(table.under_replicated() > 0);
            attach_all(&mut table);
        }
    }

    /// Their leases end a little later.
    #[test]
    fn no_silent_replica_takes_over_while_another_is_alive() {
        let mut table = replicated(4, 2);
        let before = table.version;
        let [first, second] = [0, 1].map(|number| member(number).process());
        let removal = table.silent_replicas(first, &[first, second]).expect("a silent replica");
        table.apply(&removal).expect("a replica that leaves");
        for NodeProcess { id, incarnation } in [first, second] {
            table.apply(&TableChange::Leave { id, incarnation }).expect("a member");
        }
        let is_lost = |range: &SlotRange| range.epoch > before && range.continues == 0;
        assert!(!table.ranges.iter().any(is_lost), "one replica of each slot is alive");

        let table = replicated(3, 2);
        let all = [0, 1, 2].map(|number| member(number).process());
        assert!(table.silent_replicas(first, &all).is_none(), "one of them may be alive");
    }

    #[test]
    fn two_replicas_share_the_slots_of_their_primary() {
        let mut table = replicated(3, 2);
        table.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 }).expect("a member");
        assert_eq!(misplaced(&table), 0);
        assert!(table.ranges.iter().all(|range| range.owner != NO_OWNER));
    }

    /// The other nodes may be full, so they must not need more copies than they had.
    #[test]
    fn a_replacement_gets_the_copies_that_were_lost() {
        for count in [3, 4, 5] {
            let mut table = replicated(count, 1);
            for number in 0..2 * count {
                table.apply(&TableChange::Leave { id: member(number).id, incarnation: 1 }).expect("a member");
                table.apply(&TableChange::Join(member(count + number))).expect("a new member");
                let mut copied = attach_all(&mut table);
                let new = copied.remove(table.index_of(member(count + number).id).expect("a member"));
                assert!(new < 2 * SLOT_COUNT / usize::from(count) + 100, "{count} nodes: {new}");
                assert!(copied.iter().all(|slots| *slots <= 128), "{count} nodes, step {number}: {copied:?}");
            }
        }
    }

    /// Each range costs clients an entry in CLUSTER SLOTS, and a migration when it moves.
    #[test]
    fn ranges_stay_long_while_members_join_and_leave() {
        let mut table = replicated(3, 1);
        for number in 0..10 {
            for change in [
                TableChange::Join(member(3 + number)),
                TableChange::Leave { id: member(number).id, incarnation: 1 },
            ] {
                let version = table.apply(&change).expect("a change that fits");
                attach_all(&mut table);
                let ranges = cluster_slots_entries(&table);
                let changes = table.version - version;
                assert!(ranges < 40 && changes < 80, "{ranges} ranges after {changes} changes");
            }
        }
    }

    #[test]
    fn a_join_does_not_move_slots_whose_only_copy_is_on_a_failed_node() {
        let mut table = replicated(5, 1);
        for number in [0, 1] {
            table.apply(&TableChange::Leave { id: member(number).id, incarnation: 1 }).expect("a member");
        }
        let awaited =
            |table: &SlotTable| table.slots_where(|range| range.old_copy.is_some() && range.continues == 0);
        let before = awaited(&table);
        assert!(!before.is_empty());
        table.apply(&TableChange::Join(member(5))).expect("a new member");
        attach_all(&mut table);
        assert_eq!(awaited(&table), before);
    }

    /// Rounding moves a slot now and then, which adds a range.
    #[test]
    fn rollouts_add_few_ranges() {
        let mut table = replicated(5, 1);
        for number in 0..20 {
            table.apply(&TableChange::Leave { id: member(number).id, incarnation: 1 }).expect("a member");
            table.apply(&TableChange::Join(member(5 + number))).expect("a new member");
            attach_all(&mut table);
        }
        assert!(cluster_slots_entries(&table) <= 20, "{} ranges", cluster_slots_entries(&table));
    }

    #[test]
    fn a_join_copies_little_more_than_the_share_of_the_new_member() {
        for count in [2, 3, 5, 9] {
            let mut table = replicated(count, 1);
            table.apply(&TableChange::Join(member(count))).expect("a new member");
            let copied: usize = attach_all(&mut table).iter().sum();
            let share = 2 * SLOT_COUNT / usize::from(count + 1);
            assert!(copied < share * 11 / 10, "{count} nodes: {copied} slots for a share of {share}");
            let ranges = cluster_slots_entries(&table);
            assert!(ranges <= 2 * table.members.len(), "{count} nodes: {ranges} ranges");
        }
    }

    #[test]
    fn a_primary_hands_all_slots_over_at_once() {
        let mut table = replicated(3, 1);
        let before = table.clone();
        let id = member(0).id;
        let known = table.version;
        let target = |range: &SlotRange| before.in_sync(range.start).next().expect("a replica").id;
        let slots: Vec<(u16, u16, NodeId)> =
            before.owned_ranges(id).map(|range| (range.start, range.end, target(range))).collect();
        let hand_over =
            |known: u64| TableChange::HandOver { id, incarnation: 1, slots: slots.clone(), known };
        assert_eq!(table.apply(&hand_over(1)), Err(ChangeError::NoChange), "there are later decisions");
        let version = table.apply(&hand_over(known)).expect("replicas in sync");
        table.validate().expect("a valid table");
        assert_eq!(table.slot_counts()[0], 0);
        for (start, _, target) in &slots {
            let new = range(&table, *start);
            assert_eq!(table.owner(*start).map(|owner| owner.id), Some(*target));
            assert_eq!((new.continues, new.epoch), (range(&before, *start).epoch, version));
        }
        assert_eq!(
            table.apply(&hand_over(version)),
            Err(ChangeError::NoChange),
            "it is no longer the primary"
        );

        // A primary that does not know the result proposes the present state.
        let mut table = before;
        let (slot, _, replica) = slots[0];
        table.apply(&proposal(&table, slot, replica, true, known)).expect("a new decision");
        let late = TableChange::HandOver { id, incarnation: 1, slots: vec![(slot, slot, replica)], known };
        assert_eq!(table.apply(&late), Err(ChangeError::NoChange));
    }

    #[test]
    fn all_copies_stay_in_sync_through_a_migration() {
        let mut table = replicated(3, 2);
        let [source, target, other] = [0, 1, 2].map(|number| member(number).id);
        let slot = table.merged_ranges(source)[0].0;
        let id = table
            .apply(&TableChange::StartMigration { start: slot, end: slot, source, target })
            .expect("a possible migration");
        let mut drained = table.clone();
        table.apply(&TableChange::CommitMigration { id }).expect("a running migration");
        assert!(table.in_sync(slot).map(|replica| replica.id).eq([source, other]));

        let slots = vec![(slot, slot, other)];
        let known = drained.version;
        drained
            .apply(&TableChange::HandOver { id: source, incarnation: 1, slots, known })
            .expect("a replica in sync");
        assert!(drained.migrations.is_empty(), "the source does not own the slot any more");
    }

    #[test]
    fn a_change_of_the_number_of_replicas_adds_or_removes_some() {
        let mut table = replicated(5, 3);
        for replicas in [1, 3, 0] {
            table.apply(&TableChange::SetReplicas(replicas)).expect("another number");
            attach_all(&mut table);
            assert!(
                SLOTS.map(|slot| table.in_sync(slot).count()).all(|count| count == usize::from(replicas))
            );
        }
        assert_eq!(table.apply(&TableChange::SetReplicas(0)), Err(ChangeError::NoChange));
        // All places of the slots are taken, so a replica leaves before the new member joins.
        let mut table = replicated(6, 3);
        table.apply(&TableChange::Join(member(6))).expect("a new member");
        attach_all(&mut table);
    }

    #[test]
    fn ranges_of_slots_must_be_ascending() {
        let mut table = replicated(2, 1);
        let Member { id, incarnation, .. } = member(0);
        for slots in [vec![(5, 4)], vec![(0, 3), (3, 4)], vec![(8, 9), (0, 1)], vec![(0, SLOT_COUNT as u16)]]
        {
            let replica = member(1).id;
            let known = table.version;
            let targets = slots.iter().map(|(start, end)| (*start, *end, replica)).collect();
            let hand_over = TableChange::HandOver { id, incarnation, slots: targets, known };
            assert_eq!(table.apply(&hand_over), Err(ChangeError::InvalidSlots));
            let changes = vec![ReplicaChange { replica, replica_incarnation: 1, joins: false, slots }];
            let leaves = TableChange::SetInSync { id, incarnation, changes, known };
            assert_eq!(table.apply(&leaves), Err(ChangeError::InvalidSlots));
        }
    }

    /// Each node receives every version of the table.
    #[test]
    fn the_table_of_a_large_cluster_is_small() {
        let mut table = new_cluster(32, 1);
        table.version = 1 << 20;
        attach_all(&mut table);
        let encoded = postcard::to_allocvec(&table).expect("encodes");
        assert!(table.ranges.len() <= 1024, "{} ranges", table.ranges.len());
        assert!(encoded.len() < 20_000, "{} bytes", encoded.len());
        assert_eq!(postcard::from_bytes::<SlotTable>(&encoded).expect("decodes"), table);
    }

    /// Owner and in-sync members of a slot.
    fn copies(table: &SlotTable, slot: u16) -> (Option<NodeProcess>, BTreeSet<NodeProcess>) {
        (table.owner(slot).map(Member::process), table.in_sync(slot).map(Member::process).collect())
    }

    /// Checks one slot after a change. `known` is the version that a proposal names.
    fn check(before: &SlotTable, table: &SlotTable, slot: u16, known: Option<u64>) {
        let (old_owner, old_in_sync) = copies(before, slot);
        let (owner, in_sync) = copies(table, slot);
        let old = range(before, slot);
        let new = range(table, slot);
        if owner.is_none() || (old_owner, &old_in_sync) == (owner, &in_sync) {
            return;
        }
        assert_eq!(new.decided_at, table.version, "slot {slot}");
        assert!(known.is_none_or(|known| old.decided_at <= known), "slot {slot}: the proposal is stale");
        if old_owner == owner {
            return;
        }
        let stays = |process: &NodeProcess| known.is_some() && Some(*process) != owner;
        let expected = old_in_sync.iter().copied().chain(old_owner).filter(stays).collect();
        assert_eq!(in_sync, expected, "slot {slot}: only a hand-over keeps the other copies");
        let is_alive =
            |process: &NodeProcess| table.current_member(process.id, process.incarnation).is_some();
        if old_in_sync.iter().any(is_alive) {
            assert!(owner.is_some_and(|owner| old_in_sync.contains(&owner)), "slot {slot}");
            assert_eq!(new.continues, old.epoch, "slot {slot}");
        } else {
            assert_eq!(new.continues, 0, "slot {slot}");
        }
    }

    property! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(128))]
        /// Members die, return and restart, and proposals of the primaries arrive late.
        #[test]
        fn only_in_sync_members_continue_a_slot(
            events in vec((0..8u8, 0..5u8, 0..8u16, 0..6u64), 1..60),
        ) {
            let slots: Vec<u16> = (0..8).map(|number| number * (SLOT_COUNT / 8) as u16).collect();
            let mut table = new_cluster(5, 2);
            let mut incarnations = [1; 5];
            for (kind, number, slot, age) in events {
                let id = member(number).id;
                let slot = slots[usize::from(slot)];
                incarnations[usize::from(number)] += u64::from(kind == 1);
                let incarnation = incarnations[usize::from(number)];
                let known = table.version.saturating_sub(age);
                let change = match (kind, table.owner(slot)) {
                    (0, _) => TableChange::Leave { id, incarnation },
                    (3..=5, Some(_)) => proposal(&table, slot, id, kind != 3, known),
                    (6.., Some(owner)) => TableChange::HandOver {
                        id: owner.id,
                        incarnation: owner.incarnation,
                        slots: vec![(slot, slot, id)],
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
