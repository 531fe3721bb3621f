//! Replica plan: the replicas that each slot should have, and the steps of each primary towards them.
//!
//! Every node computes the plan from the slot table, and follows it for its own slots. A slot reaches a new owner in
//! three steps: the owner becomes a replica, the leader starts a migration that only hands the slot over, and a surplus
//! replica leaves. So the slot never has too few copies.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::entries::SlotEntry;
use super::in_sync::{NO_REPLICAS, ReplicaChange};
use super::{Member, SlotTable};
use crate::base::limits::REPLICAS_MAX;
use crate::base::slot::Slot;
use crate::cluster::id::NodeId;
use crate::cluster::placement::{self, Candidate, NO_OWNER};
use crate::cluster::replica_placement::{Rebalance, place_replicas};
use crate::cluster::slot_set::SlotSet;

/// Indices into [`SlotTable::members`]. Unused places have [`NO_OWNER`].
type Replicas = [u16; REPLICAS_MAX];

/// The replicas that each slot should have while it stays at its present owner.
pub struct ReplicaPlan<'a> {
    table: &'a SlotTable,
    wanted: Vec<Replicas>,
}

impl SlotTable {
    /// Computes the plan in O(slots). Once no slot has to move, new replicas avoid the members that are
    /// `out_of_memory`.
    pub fn replica_plan(&self, out_of_memory: &[NodeId]) -> ReplicaPlan<'_> {
        let mut present = vec![NO_REPLICAS; self.unit_count()];
        if self.replicas == 0 {
            return ReplicaPlan { table: self, wanted: present };
        }
        for range in &self.ranges {
            present[range.numbers()].fill(range.in_sync);
        }
        let owners = self.owners();
        let targets = self.target_owners();
        let misplaced: Vec<usize> =
            (0..owners.len()).filter(|slot| owners[*slot] != targets[*slot]).collect();
        for &slot in &misplaced {
            present[slot] = replaced(present[slot], targets[slot], owners[slot]);
        }
        let out_of_memory: &Vec<u16> =
            &out_of_memory.iter().filter_map(|id| Some(self.index_of(*id)? as u16)).collect();
        // Replicas are rebalanced after the owners, because each hand-over changes the replica counts of two nodes.
        let rebalance =
            if misplaced.is_empty() { Rebalance::Now { out_of_memory } } else { Rebalance::Later };
        let mut wanted =
            place_replicas(&targets, &self.candidates(), usize::from(self.replicas), &present, rebalance);
        for slot in misplaced {
            let completes_copy = self.completes_copy(slot as u16, usize::from(targets[slot]));
            wanted[slot] =
                replaced(wanted[slot], owners[slot], if completes_copy { NO_OWNER } else { targets[slot] });
        }
        ReplicaPlan { table: self, wanted }
    }

    /// Moves slots in `owners` towards the quotas, before the placement assigns those without any copy.
    ///
    /// Replicas take the slots of a member that leaves. A member above its quota then loses its most recently
    /// acquired slots, so a new node takes over the ranges of the node that it replaces. Rollouts do not fragment the
    /// ranges, and the other nodes need no more memory than before.
    pub(super) fn move_towards_quotas(
        &self,
        owners: &mut [u16],
        slots: &[SlotEntry],
        candidates: &[Candidate],
    ) {
        let has_weight =
            |index: &u16| candidates.get(usize::from(*index)).is_some_and(|candidate| candidate.weight > 0);
        let holders = |slot: &SlotEntry| slot.in_sync.into_iter().chain([slot.owner]).filter(has_weight);
        let mut needs = Needs::new(owners, candidates);
        for (owner, slot) in owners.iter_mut().zip(slots).filter(|(owner, _)| !has_weight(owner)) {
            let successor = needs.first_in_need(holders(slot)).or(holders(slot).next());
            needs.transfer(owner, successor);
        }
        let mut members = 0..candidates.len() as u16;
        for number in slots_by_recency(owners, slots).into_iter().flatten() {
            if needs.of(owners[number]) < 0 {
                let Some(next) = needs.first_in_need(members.clone()) else { return };
                members.start = next;
                needs.transfer(&mut owners[number], Some(next));
            }
        }
    }
}

/// Ranges of all slot numbers, most recently acquired first. Slots whose older keys exist only in an old copy come last,
/// because a migration to a third node would invalidate that copy.
fn slots_by_recency(owners: &[u16], slots: &[SlotEntry]) -> Vec<Range<usize>> {
    let mut ranges: Vec<(u64, Range<usize>)> = Vec::new();
    for (number, (owner, slot)) in owners.iter().zip(slots).enumerate() {
        let epoch = match slot.old_copy {
            Some(_) if slot.continues == 0 => 0,
            _ if *owner == slot.owner => slot.epoch,
            _ => u64::MAX,
        };
        match ranges.last_mut() {
            Some((last, range)) if *last == epoch => range.end += 1,
            _ => ranges.push((epoch, number..number + 1)),
        }
    }
    ranges.sort_by_key(|(epoch, _)| Reverse(*epoch));
    ranges.into_iter().map(|(_, range)| range).collect()
}

/// For each member, the number of slots below its quota; negative for a surplus.
struct Needs(Vec<i64>);

impl Needs {
    fn new(owners: &[u16], candidates: &[Candidate]) -> Self {
        let mut needs =
            Self(placement::unit_quotas(candidates, owners.len()).into_iter().map(i64::from).collect());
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

impl ReplicaPlan<'_> {
    /// Slots of which a member should be a replica.
    pub fn slots_of(&self, replica: NodeId) -> SlotSet {
        let Some(index) = self.table.index_of(replica) else { return SlotSet::default() };
        let wanted = (0..).zip(&self.wanted).filter(|(_, wanted)| wanted.contains(&(index as u16)));
        wanted.filter_map(|(number, _)| Slot::new(number)).collect()
    }

    /// Changes of the in-sync members that a primary should work towards. Surplus replicas leave a slot after all
    /// wanted ones have joined. The replicas of a migrating slot stay as they are.
    pub fn changes(&self, primary: NodeId) -> Vec<ReplicaChange> {
        let mut changes: BTreeMap<(u16, bool), SlotSet> = BTreeMap::new();
        for range in self.table.owned_ranges(primary) {
            let mut start = range.start;
            for same in self.wanted[range.numbers()].chunk_by(|left, right| left == right) {
                let end = start + same.len() as u16 - 1;
                for step in next_steps(&range.in_sync, &same[0]) {
                    changes.entry(step).or_default().insert_range(start, end);
                }
                start = end + 1;
            }
        }
        let migrating = self.table.migrating_slots(|_| true);
        let change = |((index, joins), slots): ((u16, bool), SlotSet)| {
            let Member { id, incarnation, .. } = self.table.members[usize::from(index)];
            let slots = slots.without(&migrating).to_ranges();
            ReplicaChange { replica: id, replica_incarnation: incarnation, joins, slots }
        };
        changes.into_iter().map(change).filter(|change| !change.slots.is_empty()).collect()
    }
}

/// The members that should join (true) or leave (false) the in-sync members next.
fn next_steps(in_sync: &Replicas, wanted: &Replicas) -> impl Iterator<Item = (u16, bool)> {
    let is_lacking = difference(*wanted, *in_sync).next().is_some();
    let vacancies = in_sync.iter().filter(|index| **index == NO_OWNER).count();
    let joins = is_lacking && vacancies > 0;
    let members = match joins {
        true => difference(*wanted, *in_sync).take(vacancies),
        // If all places are taken, one replica leaves before another can join.
        false => difference(*in_sync, *wanted).take(if is_lacking { 1 } else { REPLICAS_MAX }),
    };
    members.map(move |index| (index, joins))
}

/// Members that are among `these`, but not among `others`.
fn difference(these: Replicas, others: Replicas) -> impl Iterator<Item = u16> {
    these.into_iter().filter(move |index| *index != NO_OWNER && !others.contains(index))
}

/// The replicas with `new` in the place of `old`, or else in the last place.
fn replaced(mut replicas: Replicas, old: u16, new: u16) -> Replicas {
    replicas[replicas.iter().position(|index| *index == old).unwrap_or(REPLICAS_MAX - 1)] = new;
    replicas.sort_unstable();
    replicas
}
