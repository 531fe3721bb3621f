//! In-sync members: the replicas that have every acknowledged write of a slot.
//!
//! The primary acknowledges a write when all of them have it. So each of them can take the slot over with its
//! keys: at once if the primary dies or restarts, and after a pause if the primary hands the slot over.
//!
//! The primary proposes who joins (R7) and leaves (R6) the in-sync members, and the leader removes dead
//! processes. A proposal names the table version on which it is based. The table ignores it for slots with a
//! later decision. Otherwise, a delayed proposal could add a replica that has missed writes since.
//!
//! A new owner starts without in-sync members, because the other replicas may have writes that it has not. It
//! attaches them like new ones.
//!
//! A promoted slot keeps the copy of its [absent](super::absent) owner. That copy ends when its holder is in
//! sync.

use std::collections::BTreeMap;

use super::entries::SlotEntry;
use super::{ChangeError, Member, SlotRange, SlotTable, TableChange};
use crate::base::limits::REPLICAS_MAX;
use crate::base::slot::SLOT_COUNT;
use crate::cluster::id::NodeId;
use crate::cluster::placement::NO_OWNER;
use crate::cluster::replica_placement::{STRIPE_SLOTS, place_replicas};

/// Places of a slot without replicas.
pub const NO_REPLICAS: [u16; REPLICAS_MAX] = [NO_OWNER; REPLICAS_MAX];

/// Step of a primary towards the wanted replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaChange {
    pub replica: NodeId,
    pub replica_incarnation: u64,
    /// Whether the replica should join the in-sync members, once it has all keys, or leave them.
    pub joins: bool,
    /// First and last slots of ascending ranges.
    pub slots: Vec<(u16, u16)>,
}

impl SlotTable {
    /// Members that have all acknowledged writes of a slot, without its owner.
    pub fn in_sync(&self, slot: u16) -> impl Iterator<Item = &Member> {
        let in_sync = self.range_containing(slot).map_or(NO_REPLICAS, |range| range.in_sync);
        in_sync.into_iter().filter_map(|index| self.members.get(usize::from(index)))
    }

    /// Replicas that each slot should have, as ascending indices into [`Self::members`]. Unused places have
    /// [`NO_OWNER`].
    pub fn wanted_replicas(&self) -> Vec<[u16; REPLICAS_MAX]> {
        if self.replicas == 0 {
            return vec![NO_REPLICAS; SLOT_COUNT];
        }
        let in_sync: Vec<[u16; REPLICAS_MAX]> = self.slots().iter().map(|slot| slot.in_sync).collect();
        place_replicas(&self.owners(), &self.candidates(), usize::from(self.replicas), &in_sync)
    }

    /// Changes of the in-sync members that a primary should work towards. Surplus replicas leave a slot after all
    /// wanted ones have joined. Migrating slots are left out: their next owner attaches replicas.
    pub fn replica_changes(&self, primary: NodeId) -> Vec<ReplicaChange> {
        let is_migrating =
            |slot: u16| self.migrations.iter().any(|other| (other.start..=other.end).contains(&slot));
        let wanted = self.wanted_replicas();
        let mut changes: BTreeMap<(u16, bool), Vec<(u16, u16)>> = BTreeMap::new();
        for range in self.owned_ranges(primary) {
            for slot in (range.start..=range.end).filter(|slot| !is_migrating(*slot)) {
                let wanted = wanted[usize::from(slot)];
                let is_lacking = difference(&wanted, &range.in_sync).next().is_some();
                let vacancies = range.in_sync.iter().filter(|index| **index == NO_OWNER).count();
                let joins = is_lacking && vacancies > 0;
                let (these, others, limit) = match joins {
                    true => (&wanted, &range.in_sync, vacancies),
                    // If all places are taken, one replica leaves before another can join.
                    false => (&range.in_sync, &wanted, if is_lacking { 1 } else { REPLICAS_MAX }),
                };
                for index in difference(these, others).take(limit) {
                    let slots = changes.entry((index, joins)).or_default();
                    match slots.last_mut() {
                        Some(last) if last.1 + 1 == slot => last.1 = slot,
                        _ => slots.push((slot, slot)),
                    }
                }
            }
        }
        let change = |((index, joins), slots): ((u16, bool), Vec<(u16, u16)>)| {
            let Member { id, incarnation, .. } = self.members[usize::from(index)];
            ReplicaChange { replica: id, replica_incarnation: incarnation, joins, slots }
        };
        changes.into_iter().map(change).collect()
    }

    /// Number of slots that have fewer in-sync members than they should have and the cluster can provide.
    pub fn under_replicated(&self) -> usize {
        let candidates = self.candidates();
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

    /// Changes by which the processes in `silent`, which may be dead, leave the in-sync members of a dead
    /// primary's slots. Otherwise one of them could take a slot over although another replica is alive. If all
    /// replicas of a slot are silent, they stay.
    pub fn silent_replicas(&self, primary: (NodeId, u64), silent: &[(NodeId, u64)]) -> Vec<TableChange> {
        let silent: Vec<&Member> =
            silent.iter().filter_map(|(id, incarnation)| self.current_member(*id, *incarnation)).collect();
        let is_silent = |index: u16| {
            self.members
                .get(usize::from(index))
                .is_none_or(|member| silent.iter().any(|other| *other == member))
        };
        let removal = |replica: &&Member| {
            let index = self.index_of(replica.id)? as u16;
            let is_affected = |range: &&SlotRange| {
                range.in_sync.contains(&index) && !range.in_sync.iter().all(|other| is_silent(*other))
            };
            let affected = self.owned_ranges(primary.0).filter(is_affected);
            let slots: Vec<(u16, u16)> = affected.map(|range| (range.start, range.end)).collect();
            (!slots.is_empty()).then_some(TableChange::SetInSync {
                id: primary.0,
                incarnation: primary.1,
                replica: replica.id,
                replica_incarnation: replica.incarnation,
                joins: false,
                slots,
                // A replica may leave whatever was decided since.
                known: u64::MAX,
            })
        };
        silent.iter().filter_map(removal).collect()
    }

    pub(super) fn set_replicas(&mut self, replicas: u8) -> Result<(), ChangeError> {
        let replicas = replicas.min(REPLICAS_MAX as u8);
        if replicas == self.replicas {
            return Err(ChangeError::NoChange);
        }
        self.replicas = replicas;
        Ok(())
    }

    /// Executes [`SetInSync`](super::TableChange::SetInSync). Both processes are given by id and incarnation.
    pub(super) fn set_in_sync(
        &mut self,
        primary: (NodeId, u64),
        replica: (NodeId, u64),
        joins: bool,
        slots: &[(u16, u16)],
        known: u64,
    ) -> Result<(), ChangeError> {
        check_ranges(slots)?;
        let owner = self.current_index(primary.0, primary.1)? as u16;
        let index = self.current_index(replica.0, replica.1)? as u16;
        // A migration replaces the keys of its target.
        let is_target = |range: &SlotRange| {
            let overlaps = |start: u16, end: u16| start <= range.end && range.start <= end;
            self.migrations.iter().any(|other| other.target == replica.0 && overlaps(other.start, other.end))
        };
        let change = |_, range: &mut SlotRange| {
            if range.owner != owner || range.decided_at > known || index == owner {
                return false;
            }
            let place = range.in_sync.iter().position(|known| *known == index);
            match (place, joins) {
                (None, true) if is_target(range) || range.in_sync[REPLICAS_MAX - 1] != NO_OWNER => {
                    return false;
                }
                (None, true) => {
                    range.in_sync[REPLICAS_MAX - 1] = index;
                    // The replica has the current keys instead of its old copy.
                    let is_kept = self.kept_epoch(range.start, replica.0, replica.1).is_some();
                    range.old_copy = range.old_copy.filter(|_| !is_kept);
                }
                (Some(place), false) => range.in_sync[place] = NO_OWNER,
                (Some(_), true) | (None, false) => {}
            }
            range.in_sync.sort_unstable();
            range.decided_at = self.version + 1;
            true
        };
        let ranges = self.edited_ranges(slots, change).ok_or(ChangeError::NoChange)?;
        self.set_ranges(ranges);
        Ok(())
    }

    /// Executes [`HandOver`](super::TableChange::HandOver) for a primary, given by id and incarnation.
    pub(super) fn hand_over(
        &mut self,
        primary: (NodeId, u64),
        slots: &[(u16, u16, NodeId)],
        known: u64,
    ) -> Result<(), ChangeError> {
        let parts: Vec<(u16, u16)> = slots.iter().map(|(start, end, _)| (*start, *end)).collect();
        check_ranges(&parts)?;
        let owner = self.current_index(primary.0, primary.1)? as u16;
        let targets: Vec<Option<usize>> = slots.iter().map(|(.., target)| self.index_of(*target)).collect();
        let change = |part: usize, range: &mut SlotRange| {
            let is_target = |index: &&u16| Some(usize::from(**index)) == targets[part];
            let target = range.in_sync.iter().find(is_target).copied();
            let Some(target) = target.filter(|_| range.owner == owner && range.decided_at <= known) else {
                return false;
            };
            let entry = SlotEntry::assigned_to(target, self.version + 1);
            *range = SlotEntry { continues: range.epoch, ..entry }.to_range(range.start, range.end);
            true
        };
        let ranges = self.edited_ranges(&parts, change).ok_or(ChangeError::NoChange)?;
        self.set_ranges(ranges);
        // Migrations of slots that the primary no longer owns have ended.
        let mut migrations = std::mem::take(&mut self.migrations);
        migrations.retain(|migration| {
            let mut slots = migration.start..=migration.end;
            slots.all(|slot| self.owner(slot).is_some_and(|owner| owner.id == migration.source))
        });
        self.migrations = migrations;
        Ok(())
    }

    /// Excludes the target of a new migration from the in-sync members of its slots, because the migration
    /// replaces its keys. Earlier proposals to add it become invalid, also if the migration is cancelled.
    pub(super) fn remove_migration_target(&mut self, start: u16, end: u16, target: usize) {
        let decided_at = self.version + 1;
        let change = |_, range: &mut SlotRange| {
            let mut slot = SlotEntry { decided_at, ..SlotEntry::from(&*range) };
            slot.remove_replica(target, decided_at);
            *range = slot.to_range(range.start, range.end);
            true
        };
        if let Some(ranges) = self.edited_ranges(&[(start, end)], change) {
            self.set_ranges(ranges);
        }
    }

    /// Gives slots without an owner to their in-sync members. It prefers the owner in `target_owners`, then the
    /// member with the smallest share for its weight.
    pub(super) fn promote_replicas(&self, slots: &mut [SlotEntry], target_owners: &[u16]) {
        let candidates = self.candidates();
        let mut counts = vec![0u32; self.members.len()];
        for slot in slots.iter() {
            if let Some(count) = counts.get_mut(usize::from(slot.owner)) {
                *count += 1;
            }
        }
        let mut last = (NO_REPLICAS, NO_OWNER);
        for (number, (slot, target)) in slots.iter_mut().zip(target_owners).enumerate() {
            if slot.owner != NO_OWNER || !slot.has_replicas() {
                continue;
            }
            let in_sync = slot.in_sync;
            let share = |index: u16| {
                let (count, weight) = (counts[usize::from(index)], candidates[usize::from(index)].weight);
                (u128::from(count) << u64::BITS).checked_div(u128::from(weight)).unwrap_or(u128::MAX)
            };
            // One owner for the slots of a stripe keeps the ranges long.
            let is_same_stripe = last.0 == in_sync && number % STRIPE_SLOTS != 0;
            let members = in_sync.into_iter().filter(|index| *index != NO_OWNER);
            let owner = match members.clone().find(|index| index == target) {
                Some(target) => target,
                None if is_same_stripe => last.1,
                None => match members.min_by_key(|index| share(*index)) {
                    Some(index) => index,
                    None => continue,
                },
            };
            last = (in_sync, owner);
            counts[usize::from(owner)] += 1;
            let entry = SlotEntry::assigned_to(owner, self.version + 1);
            *slot = SlotEntry { continues: slot.continues, old_copy: slot.old_copy, ..entry };
        }
    }

    pub(super) fn validate_in_sync(&self) -> Result<(), String> {
        if usize::from(self.replicas) > REPLICAS_MAX {
            return Err("there are too many replicas".to_owned());
        }
        let is_valid = |range: &SlotRange| {
            let members = range.in_sync.iter().take_while(|index| usize::from(**index) < self.members.len());
            let count = members.clone().count();
            members.clone().is_sorted_by(|left, right| left < right)
                && range.in_sync[count..].iter().all(|index| *index == NO_OWNER)
                && !range.in_sync[..count].contains(&range.owner)
                && (range.owner != NO_OWNER || count == 0)
        };
        match self.ranges.iter().find(|range| !is_valid(range)) {
            Some(range) => {
                Err(format!("the in-sync members of slots {}-{} are invalid", range.start, range.end))
            }
            None => Ok(()),
        }
    }
}

/// Members that are among `these`, but not among `others`.
fn difference(these: &[u16; REPLICAS_MAX], others: &[u16; REPLICAS_MAX]) -> impl Iterator<Item = u16> {
    these.iter().copied().filter(|index| *index != NO_OWNER && !others.contains(index))
}

fn check_ranges(slots: &[(u16, u16)]) -> Result<(), ChangeError> {
    let is_valid = |(start, end): &(u16, u16)| start <= end && usize::from(*end) < SLOT_COUNT;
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

    use super::{NO_REPLICAS, ReplicaChange, SLOT_COUNT};
    use crate::cluster::id::{ClusterId, NodeId};
    use crate::cluster::placement::NO_OWNER;
    use crate::cluster::rebalance::misplaced;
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

    /// Executes the changes that the primaries plan, until there are none.
    fn attach_all(table: &mut SlotTable) {
        loop {
            let before = table.version;
            for Member { id, incarnation, .. } in table.members.clone() {
                for change in table.replica_changes(id) {
                    let ReplicaChange { replica, replica_incarnation, joins, slots } = change;
                    let known = table.version;
                    let change = TableChange::SetInSync {
                        id,
                        incarnation,
                        replica,
                        replica_incarnation,
                        joins,
                        slots,
                        known,
                    };
                    table.apply(&change).expect("a planned change");
                }
            }
            table.validate().expect("a valid table");
            if table.version == before {
                break;
            }
        }
        assert_eq!(table.under_replicated(), 0);
    }

    /// Proposal of the slot's primary for a replica.
    fn proposal(table: &SlotTable, slot: u16, replica: NodeId, joins: bool, known: u64) -> TableChange {
        let process =
            |member: Option<&Member>| member.map_or((replica, 0), |found| (found.id, found.incarnation));
        let (id, incarnation) = process(table.owner(slot));
        let (replica, replica_incarnation) = process(table.member(replica));
        let slots = vec![(slot, slot)];
        TableChange::SetInSync { id, incarnation, replica, replica_incarnation, joins, slots, known }
    }

    fn range(table: &SlotTable, slot: u16) -> SlotRange {
        *table.range_containing(slot).expect("a range")
    }

    #[test]
    fn replicas_take_over_the_slots_of_a_dead_or_restarted_primary() {
        for restarts in [false, true] {
            let mut table = replicated(4, 1);
            let (before, lost) = (table.clone(), member(1).id);
            let change = match restarts {
                true => TableChange::Join(Member { incarnation: 2, ..member(1) }),
                false => TableChange::Leave { id: lost, incarnation: 1 },
            };
            let version = table.apply(&change).expect("a member");
            table.validate().expect("a valid table");
            for slot in SLOTS {
                let (old, new) = (range(&before, slot), range(&table, slot));
                let (old_owner, owner) =
                    (before.owner(slot).expect("an owner").id, table.owner(slot).expect("an owner").id);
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
        let [first, second] = [0, 1].map(|number| (member(number).id, 1));
        for removal in table.silent_replicas(first, &[first, second]) {
            table.apply(&removal).expect("a replica that leaves");
        }
        for (id, incarnation) in [first, second] {
            table.apply(&TableChange::Leave { id, incarnation }).expect("a member");
        }
        let is_lost = |range: &SlotRange| range.epoch > before && range.continues == 0;
        assert!(!table.ranges.iter().any(is_lost), "one replica of each slot is alive");

        let table = replicated(3, 2);
        let all = [0, 1, 2].map(|number| (member(number).id, 1));
        assert!(table.silent_replicas(first, &all).is_empty(), "one of them may be alive");
    }

    #[test]
    fn two_replicas_share_the_slots_of_their_primary() {
        let mut table = replicated(3, 2);
        table.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 }).expect("a member");
        assert_eq!(misplaced(&table), 0);
        assert!(table.ranges.iter().all(|range| range.owner != NO_OWNER));
    }

    /// The node follows these slots now, so its old keys are gone.
    #[test]
    fn an_old_copy_ends_when_its_holder_is_in_sync() {
        let mut table = replicated(4, 1);
        let id = member(1).id;
        table.apply(&TableChange::Leave { id, incarnation: 1 }).expect("a member");
        let copies: Vec<u16> = SLOTS.filter(|slot| table.kept_epoch(*slot, id, 1).is_some()).collect();
        table.apply(&TableChange::Join(member(1))).expect("the same process");
        attach_all(&mut table);
        let is_followed = |slot: &&u16| table.in_sync(**slot).any(|replica| replica.id == id);
        let (followed, others): (Vec<&u16>, Vec<&u16>) = copies.iter().partition(is_followed);
        assert!(!followed.is_empty() && !others.is_empty());
        assert!(followed.into_iter().all(|slot| !table.has_old_copy(*slot)));
        assert!(others.into_iter().all(|slot| table.kept_epoch(*slot, id, 1).is_some()));
    }

    #[test]
    fn a_primary_hands_all_slots_over_at_once() {
        let mut table = replicated(3, 1);
        let (before, id, known) = (table.clone(), member(0).id, table.version);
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
        let (mut table, (slot, _, replica)) = (before, slots[0]);
        table.apply(&proposal(&table, slot, replica, true, known)).expect("a new decision");
        let late = TableChange::HandOver { id, incarnation: 1, slots: vec![(slot, slot, replica)], known };
        assert_eq!(table.apply(&late), Err(ChangeError::NoChange));
    }

    #[test]
    fn the_target_of_a_migration_is_not_in_sync() {
        let mut table = replicated(3, 2);
        let [source, target, other] = [0, 1, 2].map(|number| member(number).id);
        let slot = table.merged_ranges(source)[0].0;
        let begin = TableChange::StartMigration { start: slot, end: slot, source, target };
        let before = table.version;
        let id = table.apply(&begin).expect("a possible migration");
        table.validate().expect("a valid table");
        assert!(table.in_sync(slot).map(|replica| replica.id).eq([other]));
        assert_eq!(table.in_sync(slot + 1).count(), 2, "this slot does not migrate");
        let joins = proposal(&table, slot, target, true, table.version);
        assert_eq!(table.apply(&joins), Err(ChangeError::NoChange));
        table.apply(&TableChange::CancelMigration { id }).expect("a running migration");
        let late = proposal(&table, slot, target, true, before);
        assert_eq!(table.apply(&late), Err(ChangeError::NoChange), "the target has purged its keys since");
        attach_all(&mut table);

        table.apply(&begin).expect("a possible migration");
        let (slots, known) = (vec![(slot, slot, other)], table.version);
        table
            .apply(&TableChange::HandOver { id: source, incarnation: 1, slots, known })
            .expect("a replica in sync");
        table.validate().expect("a valid table");
        assert!(table.migrations.is_empty(), "the source does not own the slot any more");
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
            let (replica, known) = (member(1).id, table.version);
            let targets = slots.iter().map(|(start, end)| (*start, *end, replica)).collect();
            let hand_over = TableChange::HandOver { id, incarnation, slots: targets, known };
            assert_eq!(table.apply(&hand_over), Err(ChangeError::InvalidSlots));
            let leaves = TableChange::SetInSync {
                id,
                incarnation,
                replica,
                replica_incarnation: 1,
                joins: false,
                slots,
                known,
            };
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

    type Process = (NodeId, u64);

    /// Owner and in-sync members of a slot.
    fn copies(table: &SlotTable, slot: u16) -> (Option<Process>, BTreeSet<Process>) {
        let process = |member: &Member| (member.id, member.incarnation);
        (table.owner(slot).map(process), table.in_sync(slot).map(process).collect())
    }

    /// Checks one slot after a change. `known` is the version that a proposal names.
    fn check(before: &SlotTable, table: &SlotTable, slot: u16, known: Option<u64>) {
        let ((old_owner, old_in_sync), (owner, in_sync)) = (copies(before, slot), copies(table, slot));
        let (old, new) = (range(before, slot), range(table, slot));
        if owner.is_none() || (old_owner, &old_in_sync) == (owner, &in_sync) {
            return;
        }
        assert_eq!(new.decided_at, table.version, "slot {slot}");
        assert!(known.is_none_or(|known| old.decided_at <= known), "slot {slot}: the proposal is stale");
        if old_owner == owner {
            return;
        }
        assert!(in_sync.is_empty(), "slot {slot}: a new owner starts alone");
        let is_alive = |(id, incarnation): &Process| table.current_member(*id, *incarnation).is_some();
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
                let (id, slot) = (member(number).id, slots[usize::from(slot)]);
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
                slots.iter().for_each(|slot| check(&before, &table, *slot, known));
            }
        }
    }
}
