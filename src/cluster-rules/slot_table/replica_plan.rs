//! Replica plan: the replicas that each slot should have, and the steps of each primary towards
//! them.
//!
//! Every node computes the plan from the slot table, and follows it for its own slots. A slot
//! reaches a new owner in three steps: its target becomes a replica, the primary hands the slot
//! over, and a surplus replica leaves. So the slot never has too few copies. The plan counts on
//! members that restart, so their copies are not replaced. It avoids [broken paths](super::paths).
//! The copy of a stopped member stands in for no replica. It stays in sync until another member
//! needs its place.

use std::collections::BTreeMap;

use super::in_sync::{NO_REPLICAS, ReplicaChange};
use super::paths::BrokenPath;
use super::{Member, MembershipState, SlotRange, SlotTable};
use crate::databases;
use crate::id::NodeId;
use crate::replica_placement::{Partners, Rebalance, place_replicas};
use crate::slot_placement::{Candidate, NO_OWNER};
use crate::slot_set::SlotSet;
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::{SLOT_COUNT, Slot};

/// Indices into [`SlotTable::members`]. Unused places have [`NO_OWNER`].
type Replicas = [u16; REPLICAS_MAX];

/// The replicas that each slot should have while it stays at its present owner.
pub struct ReplicaPlan<'a> {
    table: &'a SlotTable,
    wanted: Vec<Replicas>,
    broken_paths: Vec<BrokenPath<'a>>,
}

impl SlotTable {
    /// Computes the plan in O(slots). Once no slot has to move, new replicas avoid the members that
    /// are `out_of_memory`.
    pub fn replica_plan(&self, out_of_memory: &[NodeId], partners: Partners) -> ReplicaPlan<'_> {
        let mut present = self.per_slot(NO_REPLICAS, |range| {
            self.without_stopped_copies(range).in_sync
        });

        let owners = self.owners();
        let targets = self.target_owners();
        let misplaced: Vec<usize> = (0..owners.len())
            .filter(|slot| owners[*slot] != targets[*slot])
            .collect();

        // Replicas are placed as if each slot were at its target already, where the present owner
        // has a copy in the target's place. The two change places again below.
        for &slot in &misplaced {
            present[slot] = replaced(present[slot], targets[slot], owners[slot]);
        }

        let out_of_memory: &Vec<u16> = &out_of_memory
            .iter()
            .filter_map(|id| Some(self.index_of(*id)? as u16))
            .collect();
        // Replicas are rebalanced after the owners, because each hand-over changes the replica
        // counts of two nodes.
        let is_settled = misplaced.first().is_none_or(|slot| *slot >= SLOT_COUNT);
        let rebalance = if is_settled {
            Rebalance::Now { out_of_memory }
        } else {
            Rebalance::Later
        };

        let candidates = self.replica_candidates();
        let count = usize::from(self.replicas);
        let (hash_targets, database_targets) = targets.split_at(SLOT_COUNT);
        let (hash_present, database_present) = present.split_at(SLOT_COUNT);
        let mut wanted = match count {
            0 => vec![NO_REPLICAS; SLOT_COUNT],
            _ => place_replicas(
                hash_targets,
                &candidates,
                count,
                hash_present,
                rebalance,
                partners,
            ),
        };
        wanted.extend(databases::place_replicas(
            database_targets,
            &candidates,
            count,
            database_present,
            out_of_memory,
            |at, index| {
                self.range_containing((SLOT_COUNT + at) as u16)
                    .is_some_and(|range| {
                        self.members[usize::from(index)].joined_at > range.decided_at
                    })
            },
        ));

        for slot in misplaced {
            wanted[slot] = replaced(wanted[slot], owners[slot], targets[slot]);
        }

        let broken_paths = self.broken_paths();
        if !broken_paths.is_empty() {
            for range in &self.ranges {
                for replicas in &mut wanted[range.numbers()] {
                    *replicas = self.with_reachable_replicas(&broken_paths, range, *replicas);
                }
            }
        }

        ReplicaPlan {
            table: self,
            wanted,
            broken_paths,
        }
    }

    /// Replaces the replicas that the owner of a range cannot reach by members that it can reach,
    /// as far as there are any.
    fn with_reachable_replicas(
        &self,
        paths: &[BrokenPath<'_>],
        range: &SlotRange,
        mut replicas: Replicas,
    ) -> Replicas {
        let Some(owner) = self.member_at(range.owner) else {
            return replicas;
        };
        let is_cut = |to: &Member| {
            paths
                .iter()
                .any(|path| path.from.id == owner.id && path.to.id == to.id)
        };

        for place in 0..REPLICAS_MAX {
            let planned = replicas[place];
            if !self.member_at(planned).is_some_and(is_cut) {
                continue;
            }

            let member = |index: &u16| &self.members[usize::from(*index)];
            let is_possible = |index: &u16| {
                *index != range.owner
                    && !replicas.contains(index)
                    && member(index).accepts_slots()
                    && !is_cut(member(index))
            };
            let rank = |index: &u16| {
                (
                    member(index).zone == owner.zone,
                    !range.in_sync.contains(index),
                )
            };

            let others = (planned + 1..self.members.len() as u16).chain(0..planned);
            replicas[place] = others
                .filter(is_possible)
                .min_by_key(rank)
                .unwrap_or(NO_OWNER);
        }

        replicas.sort_unstable();
        replicas
    }

    /// A range without its absent in-sync members, if it is served.
    fn without_stopped_copies(&self, range: &SlotRange) -> SlotRange {
        let stays = |index: u16| self.is_served(index) || !self.is_served(range.owner);
        let mut in_sync = range
            .in_sync
            .map(|index| if stays(index) { index } else { NO_OWNER });
        in_sync.sort_unstable();
        SlotRange { in_sync, ..*range }
    }

    pub(super) fn replica_candidates(&self) -> Vec<Candidate> {
        self.candidates(|member| member.is_active() || member.is_restarting())
    }
}

impl ReplicaPlan<'_> {
    /// Slots of which a member should be a replica.
    pub fn slots_of(&self, replica: NodeId) -> SlotSet {
        let Some(index) = self.table.index_of(replica) else {
            return SlotSet::default();
        };
        let wanted = (0..)
            .zip(&self.wanted)
            .filter(|(_, wanted)| wanted.contains(&(index as u16)));
        wanted.filter_map(|(number, _)| Slot::new(number)).collect()
    }

    /// Changes of the in-sync members that a primary should work towards. Surplus replicas leave a
    /// slot after all wanted ones have joined.
    pub fn changes(&self, primary: NodeId) -> Vec<ReplicaChange> {
        let mut changes: BTreeMap<(u16, bool), SlotSet> = BTreeMap::new();
        for listed in self.table.owned_ranges(primary) {
            let range = &self.table.without_stopped_copies(listed);
            // Replies wait for a slow replica, so it does not stay until another one has joined.
            let is_slow = |index: &u16| self.table.members[usize::from(*index)].is_slow();
            if let Some(slow) = difference(range.in_sync, NO_REPLICAS).find(is_slow) {
                let leaving = changes.entry((slow, false)).or_default();
                leaving.insert_range(range.start, range.end);
                continue;
            }

            let stopped = difference(listed.in_sync, range.in_sync).next();
            let displaced = stopped.filter(|_| !listed.in_sync.contains(&NO_OWNER));
            let mut start = range.start;
            for same in self.wanted[range.numbers()].chunk_by(|left, right| left == right) {
                let end = start + same.len() as u16 - 1;
                for (index, joins) in next_steps(&range.in_sync, &self.wanted_now(range, same[0])) {
                    let needs_place =
                        joins && self.table.members[usize::from(index)].accepts_slots();
                    let step = displaced
                        .filter(|_| needs_place)
                        .map_or((index, joins), |index| (index, false));
                    changes.entry(step).or_default().insert_range(start, end);
                }
                start = end + 1;
            }
        }

        let change = |((index, joins), slots): ((u16, bool), SlotSet)| {
            let member = &self.table.members[usize::from(index)];
            let slots = slots.to_ranges();
            let change = ReplicaChange {
                replica: member.id,
                replica_incarnation: member.incarnation,
                joins,
                slots,
            };
            (!joins || member.accepts_slots()).then_some(change)
        };
        changes.into_iter().filter_map(change).collect()
    }

    /// The replicas that the owner of a range provides. One that is slow or about to stop copies
    /// only what it would lose.
    fn wanted_now(&self, range: &SlotRange, planned: Replicas) -> Replicas {
        let has_successor = || self.table.in_sync(range.start).any(Member::accepts_slots);
        let owner = &self.table.members[usize::from(range.owner)];
        match owner.state {
            MembershipState::Active if owner.is_slow() && has_successor() => range.in_sync,
            MembershipState::Active => planned,
            MembershipState::Draining if range.target != range.owner && !has_successor() => {
                let with_target = replaced(range.in_sync, range.target, range.target);
                self.table
                    .with_reachable_replicas(&self.broken_paths, range, with_target)
            }
            MembershipState::Draining | MembershipState::Restarting => range.in_sync,
        }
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
    these
        .into_iter()
        .filter(move |index| *index != NO_OWNER && !others.contains(index))
}

/// The replicas with `new` in the place of `old`, or else in the last place.
fn replaced(mut replicas: Replicas, old: u16, new: u16) -> Replicas {
    replicas[replicas
        .iter()
        .position(|index| *index == old)
        .unwrap_or(REPLICAS_MAX - 1)] = new;
    replicas.sort_unstable();
    replicas
}
