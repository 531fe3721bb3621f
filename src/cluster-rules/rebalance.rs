//! Rebalance: the leader's placement after a change of the members, and the hand-overs by which
//! primaries follow it.
//!
//! Both are pure functions of the slot table. The placement starts from the earlier targets, not
//! from the owners. So a member that restarts stays the target of its slots, and gets exactly these
//! back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::id::{NodeId, NodeProcess};
use crate::databases;
use crate::slot_placement::{self, Candidate, NO_OWNER};
use crate::slot_set::SlotSet;
use crate::slot_table::{
    Assignment, Member, MembershipState, Placement, SlotRange, SlotTable, TableVersion,
};
use larder_base::clock::UnixTime;
use larder_base::slot::SLOT_COUNT;
use larder_base::sort::ColdSort;

/// Chooses the target of each slot, and new owners for the slots that no node serves and that need
/// not wait.
pub fn place(table: &SlotTable) -> Placement {
    let mut slots = table.slots();
    slots.truncate(SLOT_COUNT);
    // A drain must not wait for a member that restarts.
    let has_drain = table
        .present()
        .any(|member| member.state == MembershipState::Draining);
    let has_share = |member: &Member| member.is_active() || member.is_restarting() && !has_drain;
    let mut targets = shares(table, &slots, &table.candidates(has_share));
    let homes_of_empty = shares(table, &slots, &table.candidates(Member::is_active));

    let mut owners = vec![NO_OWNER; slots.len()];
    for (number, slot) in slots.iter().enumerate() {
        if !table.is_served(slot.owner) {
            owners[number] = match table.has_valid_copy(slot) {
                true => heir(table, slot, targets[number]),
                false => homes_of_empty[number],
            };
        }

        let owner = if owners[number] == NO_OWNER {
            slot.owner
        } else {
            owners[number]
        };
        // A slot that waits for a failed member stays there after its return.
        let waits = table
            .member_at(owner)
            .is_some_and(|owner| !owner.is_present() && !has_share(owner));
        if waits || targets[number] == NO_OWNER {
            targets[number] = owner;
        }
    }

    let mut placement = Placement {
        targets: assignments(&targets),
        owners: assignments(&owners),
        known: table.version,
        now: UnixTime::ZERO,
    };
    databases::extend_placement(table, &mut placement);
    placement
}

/// The member that should own each slot; [`NO_OWNER`] if no candidate has a weight.
fn shares(table: &SlotTable, slots: &[SlotRange], candidates: &[Candidate]) -> Vec<u16> {
    let mut targets: Vec<u16> = slots.iter().map(|slot| slot.target).collect();
    if table.replicas > 0 {
        move_towards_quotas(&mut targets, slots, candidates);
    }
    slot_placement::place(&targets, candidates)
}

/// The in-sync member that takes over a slot that no node serves; [`NO_OWNER`] if the slot waits
/// for its owner.
pub(super) fn heir(table: &SlotTable, slot: &SlotRange, target: u16) -> u16 {
    let awaited = table
        .member_at(slot.owner)
        .filter(|owner| owner.is_awaited());

    let is_fit = |replica: &Member| match awaited {
        None => replica.is_present() || replica.is_awaited(),
        // If both have stopped together, they are about to return together, and no slot needs to
        // move.
        Some(owner) if owner.is_restarting() => {
            replica.is_active()
                && owner
                    .absence
                    .is_some_and(|absence| replica.joined_at < absence.version)
                && !table.awaits_comparison(slot, replica)
        }
        // The owner has failed. A replica takes over at once, and only the slots without one wait
        // for the owner.
        Some(_) => replica.is_present() && !replica.is_restarting(),
    };

    let replicas = slot
        .in_sync
        .into_iter()
        .filter_map(|index| Some((index, table.member_at(index)?)));
    let fit = replicas.filter(|(_, replica)| is_fit(replica));
    let best = fit.min_by_key(|(index, replica)| {
        (
            !replica.is_present(),
            !replica.accepts_slots(),
            *index != target,
        )
    });
    best.map_or(NO_OWNER, |(index, _)| index)
}

/// The runs of slots with the same member, except those with [`NO_OWNER`].
fn assignments(members: &[u16]) -> Vec<Assignment> {
    slot_placement::owner_ranges(members)
        .filter(|(member, _)| *member != NO_OWNER)
        .map(|(member, slots)| Assignment {
            start: slots.start as u16,
            end: slots.end as u16 - 1,
            member,
        })
        .collect()
}

/// Moves `targets` towards the quotas, before the placement assigns the slots without any copy.
///
/// Replicas take the slots of a member that leaves. A member above its quota then loses its most
/// recently acquired slots, so a node that returns, or replaces another, takes over the same
/// ranges. Rollouts do not fragment the ranges, and the other nodes need no more memory than
/// before.
fn move_towards_quotas(targets: &mut [u16], slots: &[SlotRange], candidates: &[Candidate]) {
    let has_weight = |index: &u16| {
        candidates
            .get(usize::from(*index))
            .is_some_and(|candidate| candidate.weight > 0)
    };
    let holders = |slot: &SlotRange| {
        [slot.owner]
            .into_iter()
            .chain(slot.in_sync)
            .filter(has_weight)
    };

    let mut needs = Needs::new(targets, candidates);
    for (target, slot) in targets
        .iter_mut()
        .zip(slots)
        .filter(|(target, _)| !has_weight(target))
    {
        let successor = needs.first_in_need(holders(slot)).or(holders(slot).next());
        needs.transfer(target, successor);
    }

    let mut members = 0..candidates.len() as u16;
    for number in slots_by_recency(targets, slots).into_iter().flatten() {
        if needs.of(targets[number]) < 0 {
            let Some(next) = needs.first_in_need(members.clone()) else {
                return;
            };
            members.start = next;
            needs.transfer(&mut targets[number], Some(next));
        }
    }
}

/// Ranges of all slot numbers, most recently acquired first.
fn slots_by_recency(targets: &[u16], slots: &[SlotRange]) -> Vec<Range<usize>> {
    let mut ranges: Vec<(TableVersion, Range<usize>)> = Vec::new();
    for (number, (target, slot)) in targets.iter().zip(slots).enumerate() {
        let epoch = if *target == slot.owner {
            slot.epoch
        } else {
            TableVersion::MAX
        };
        match ranges.last_mut() {
            Some((last, range)) if *last == epoch => range.end += 1,
            _ => ranges.push((epoch, number..number + 1)),
        }
    }
    ranges.cold_sort_by_key(|(epoch, _)| Reverse(*epoch));
    ranges.into_iter().map(|(_, range)| range).collect()
}

/// For each member, the number of slots below its quota; negative for a surplus.
struct Needs(Vec<i64>);

impl Needs {
    fn new(owners: &[u16], candidates: &[Candidate]) -> Self {
        let mut needs = Self(
            slot_placement::quotas(candidates)
                .into_iter()
                .map(i64::from)
                .collect(),
        );
        for owner in owners {
            needs.add(*owner, -1);
        }
        needs
    }

    fn of(&self, member: u16) -> i64 {
        self.0.get(usize::from(member)).copied().unwrap_or(0)
    }

    fn add(&mut self, member: u16, slots: i64) {
        if let Some(need) = self.0.get_mut(usize::from(member)) {
            *need += slots;
        }
    }

    fn first_in_need(&self, mut members: impl Iterator<Item = u16>) -> Option<u16> {
        members.find(|member| self.of(*member) > 0)
    }

    fn transfer(&mut self, owner: &mut u16, to: Option<u16>) {
        if let Some(to) = to {
            self.add(std::mem::replace(owner, to), 1);
            self.add(to, -1);
        }
    }
}

/// The slots that a primary can hand over now, by their next owner.
///
/// A slot goes to its target when that is in sync. A primary that is sick or about to stop takes
/// any in-sync replica that it can reach. [Newcomers](crate::owner_ages::OwnerAges::newcomers) get
/// a single slot from one of the other primaries, and their share when clients know them. Databases
/// need not wait for that, because only gateways use them.
pub fn hand_overs(
    table: &SlotTable,
    primary: &Member,
    newcomers: &BTreeSet<NodeId>,
) -> BTreeMap<NodeProcess, SlotSet> {
    let mut hand_overs = BTreeMap::<NodeProcess, SlotSet>::new();
    let gives_first_slot = |to: NodeId| {
        let first = table
            .migrations()
            .into_iter()
            .find(|migration| migration.target == to);
        first.is_some_and(|first| first.source == primary.id)
    };
    let is_urgent = !primary.is_active() || primary.is_sick();

    for range in table.owned_ranges(primary.id) {
        let target = table.member_at(range.target).map(|target| target.id);
        let replicas = table.in_sync(range.start).filter(|replica| {
            replica.accepts_slots() && !table.is_path_broken(primary.id, replica.id)
        });
        let fit = replicas.filter(|replica| is_urgent || Some(replica.id) == target);
        let Some(successor) = fit.min_by_key(|replica| Some(replica.id) != target) else {
            continue;
        };

        let is_limited = !is_urgent && !range.is_database() && newcomers.contains(&successor.id);
        if !is_limited {
            hand_overs
                .entry(successor.process())
                .or_default()
                .insert_range(range.start, range.end);
        } else if table.merged_ranges(successor.id).is_empty() && gives_first_slot(successor.id) {
            hand_overs
                .entry(successor.process())
                .or_insert_with(|| SlotSet::from_ranges(&[(range.start, range.start)]));
        }
    }
    hand_overs
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Member, MembershipState, SlotSet, SlotTable, hand_overs};
    use crate::slot_table::TableChange;
    use crate::slot_table::examples::{
        absent, cluster_slots_entries, commit, emptied_since, end_of_wait, fail, member, new_state,
        replicated, resumed, run_primaries, settle, table_of,
    };

    fn announce(table: &mut SlotTable, number: u8, state: MembershipState) {
        commit(table, &new_state(table, number, state));
    }

    fn stop(table: &mut SlotTable, numbers: &[u8]) {
        commit(
            table,
            &absent(table, numbers, MembershipState::Restarting, 30),
        );
    }

    fn resume(table: &mut SlotTable, number: u8) {
        commit(table, &resumed(table, number));
    }

    /// Restarts members together. Returns the number of slots that were copied before their return.
    fn restart(table: &mut SlotTable, numbers: &[u8]) -> usize {
        for number in numbers {
            announce(table, *number, MembershipState::Restarting);
        }
        let mut copied = run_primaries(table, &BTreeSet::new());
        for number in numbers {
            stop(table, &[*number]);
        }
        copied.extend(run_primaries(table, &BTreeSet::new()));
        for number in numbers {
            resume(table, *number);
        }
        assert!(table.unserved_slots().is_empty());
        copied.iter().sum()
    }

    #[test]
    fn a_new_member_gets_its_share_and_no_other_slot_moves() {
        for replicas in [0, 1] {
            let mut table = replicated(3, replicas);
            commit(&mut table, &TableChange::Join(member(3)));
            assert_eq!(
                (
                    table.misplaced_slots().len(),
                    table.slots_due_to(member(3).id).len()
                ),
                (4096, 4096)
            );
            settle(&mut table);
            assert_eq!(table.slot_counts(), [4096; 4]);
        }
    }

    /// This is a rollout, too.
    #[test]
    fn a_restarting_member_gets_exactly_its_slots_back() {
        for (count, replicas) in [(2, 1), (3, 0), (3, 1), (5, 1), (5, 2)] {
            let mut table = replicated(count, replicas);
            let before = table.clone();
            for number in (0..count).chain(0..count) {
                assert_eq!(
                    restart(&mut table, &[number]),
                    0,
                    "its copies are not replaced"
                );
                assert!(emptied_since(&table, before.version).is_empty());
                settle(&mut table);
                assert!(
                    table.owners() == before.owners(),
                    "{count} members, {replicas} replicas"
                );
            }
            let ranges = table.ranges.len();
            assert!(
                ranges <= 2 * before.ranges.len(),
                "{ranges} ranges after {}",
                before.ranges.len()
            );
        }
    }

    #[test]
    fn replicas_serve_the_slots_of_a_restarting_member() {
        let mut table = replicated(3, 1);
        announce(&mut table, 1, MembershipState::Restarting);
        run_primaries(&mut table, &BTreeSet::new());
        assert_eq!(table.slot_counts()[1], 0);
        stop(&mut table, &[1]);
        assert!(table.unserved_slots().is_empty());
    }

    #[test]
    fn members_that_restart_together_get_their_slots_back() {
        for replicas in [0, 1] {
            let mut table = replicated(3, replicas);
            let before = table.clone();
            restart(&mut table, &[0, 2]);
            assert!(emptied_since(&table, before.version).is_empty());
            settle(&mut table);
            assert!(table.owners() == before.owners(), "{replicas} replicas");
        }
    }

    #[test]
    fn a_restart_of_all_members_moves_no_slot() {
        for replicas in [0, 1, 2] {
            // Without a quorum, the table does not learn of the last stops.
            for stopped in [&[][..], &[1], &[1, 2], &[0, 1, 2]] {
                let mut table = replicated(3, replicas);
                let before = table.clone();
                for number in 0..3 {
                    announce(&mut table, number, MembershipState::Restarting);
                }
                run_primaries(&mut table, &BTreeSet::new());
                for number in stopped {
                    stop(&mut table, &[*number]);
                }
                for number in 0..3 {
                    resume(&mut table, number);
                    // A member that the table still lists as restarting has stopped, so it must
                    // take no step.
                    if table.present().all(Member::is_active) {
                        run_primaries(&mut table, &BTreeSet::new());
                    }
                }
                settle(&mut table);
                let moved = table
                    .slots_where(|range| range.epoch > before.version)
                    .len();
                assert_eq!(moved, 0, "{replicas} replicas, {stopped:?} stopped");
            }
        }
    }

    #[test]
    fn a_replica_takes_over_with_its_snapshot_if_the_owner_does_not_return() {
        let mut table = replicated(2, 1);
        let version = table.version;
        stop(&mut table, &[0, 1]);
        resume(&mut table, 1);
        assert_eq!(table.slot_counts(), [8192, 8192]);
        let end = end_of_wait(&table, 0);
        commit(&mut table, &end);
        assert_eq!(table.slot_counts(), [0, 16_384]);
        assert!(emptied_since(&table, version).is_empty());
    }

    #[test]
    fn a_member_that_returns_after_a_failover_gets_its_old_slots() {
        for count in [2, 3, 6] {
            let mut table = replicated(count, 1);
            let before = table.clone();
            fail(&mut table, &[1]);
            commit(&mut table, &TableChange::Join(member(1)));
            settle(&mut table);
            let moved = table
                .owners()
                .iter()
                .zip(before.owners())
                .filter(|(now, then)| *now != then)
                .count();
            // Rounding may move a slot for each member.
            assert!(
                moved <= usize::from(count),
                "{count} members: {moved} slots have another owner"
            );
        }
    }

    #[test]
    fn a_rollout_with_new_nodes_adds_few_ranges() {
        for replicas in [0, 1] {
            let mut table = replicated(5, replicas);
            for number in 0..10 {
                announce(&mut table, number, MembershipState::Draining);
                settle(&mut table);
                commit(
                    &mut table,
                    &TableChange::Leave {
                        id: member(number).id,
                        incarnation: 1,
                        may_return: false,
                    },
                );
                commit(&mut table, &TableChange::Join(member(5 + number)));
                settle(&mut table);
            }
            let ranges = cluster_slots_entries(&table);
            assert!(ranges <= 40, "{replicas} replicas: {ranges} ranges");
        }
    }

    #[test]
    fn a_drain_does_not_wait_for_a_member_that_restarts() {
        let mut table = table_of(3);
        let waiting = table.owned_slots(member(0).id);
        stop(&mut table, &[0]);
        announce(&mut table, 1, MembershipState::Draining);
        run_primaries(&mut table, &BTreeSet::new());
        assert_eq!(table.slot_counts()[1], 0);
        assert!(table.unserved_slots() == waiting);
    }

    #[test]
    fn a_newcomer_gets_one_slot_unless_the_primary_stops() {
        let mut table = replicated(2, 1);
        commit(&mut table, &TableChange::Join(member(2)));
        let new = member(2).process();
        let newcomers = BTreeSet::from([new.id]);
        assert!(
            hand_overs(&table, &table.members[0], &newcomers).is_empty(),
            "it has no copy yet"
        );
        run_primaries(&mut table, &newcomers);
        assert_eq!(table.slot_counts()[2], 1);
        let due = table
            .slots_due_to(new.id)
            .intersection(&table.owned_slots(member(0).id));
        assert!(hand_overs(&table, &table.members[0], &BTreeSet::new())[&new] == due);

        let stopping = Member {
            state: MembershipState::Restarting,
            ..table.members[0].clone()
        };
        let all = hand_overs(&table, &stopping, &newcomers);
        assert!(
            due.is_subset(&all[&new]),
            "the target comes before other replicas"
        );
        assert_eq!(
            all.values().map(SlotSet::len).sum::<usize>(),
            table.owned_slots(stopping.id).len()
        );
    }
}
