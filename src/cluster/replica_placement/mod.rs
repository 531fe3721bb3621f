//! Replica placement: chooses the replicas of each slot, with a bounded load for each node.
//!
//! - The slots of a node are cut into one run for each of the other nodes, at most 16. So they
//!   share the load of a dead node evenly, and all take part in the repair. Three nodes need 6
//!   ranges in the slot table.
//! - The copies of a slot are in as many zones as possible. This outranks the bound of the load.
//! - Present replicas stay, unless one of these rules is violated. So the result changes little
//!   while the replicas that it lacks are attached one after the other.
//! - Slots differ in size, so a node may run out of memory below its bound. The others then take a
//!   few slots more.
//!
//! [`place_by_primary`] is the alternative for clients that read from replicas.
//!
//! The result depends on the arguments alone. It takes O(slots), plus
//! O(candidates) for each stripe whose replicas change.

use crate::placement::{self, Candidate, NO_OWNER};
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::SLOT_COUNT;

/// Nodes over which the replicas of one primary are spread. Each costs a stream and a range of the
/// slot table.
const PARTNERS_MAX: usize = 16;
/// Consecutive slots that get their replicas together.
const STRIPE_SLOTS: usize = 16;
/// Stripe in large clusters. A node has few slots there, so long stripes would make its load
/// uneven.
const SHORT_STRIPE_SLOTS: usize = 4;
/// Number of candidates from which on the stripes are short.
const SHORT_STRIPES_FROM: usize = 33;
/// While some nodes have no memory left, the others may exceed their number of replica slots by
/// 1/32.
const OVERFLOW_DIVISOR: u32 = 32;
/// If all slots of a primary have the same replicas, a node may exceed its number of replica slots
/// by 1/2.
const BY_PRIMARY_OVERFLOW_DIVISOR: u32 = 2;

/// Whether present replicas move from nodes above their limit to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rebalance<'a> {
    Now {
        /// Candidates that have refused copies for lack of memory. They get new replicas last.
        out_of_memory: &'a [u16],
    },
    Later,
}

/// Computes `count` replicas for each slot as ascending indices into `candidates`. Unused places
/// have [`NO_OWNER`]: the cluster is too small, or the slot has no owner.
///
/// `owners` and `present` have the owner and the present replicas of each slot. Candidates without
/// weight become no replicas.
pub(crate) fn place_replicas(
    owners: &[u16],
    candidates: &[Candidate],
    count: usize,
    present: &[[u16; REPLICAS_MAX]],
    rebalance: Rebalance<'_>,
) -> Vec<[u16; REPLICAS_MAX]> {
    let count = count.min(REPLICAS_MAX);
    let stripe_slots = if candidates.len() < SHORT_STRIPES_FROM {
        STRIPE_SLOTS
    } else {
        SHORT_STRIPE_SLOTS
    };
    let mut placement = Placement::new(candidates, count, stripe_slots as u32);
    if let Rebalance::Now {
        out_of_memory: out_of_memory @ [_, ..],
    } = rebalance
    {
        placement.avoid_full_nodes(out_of_memory);
    }

    let mut parts = parts_of(owners, present, stripe_slots);
    parts.retain(|part| usize::from(part.owner) < candidates.len());
    set_positions(&mut parts, candidates.len());
    // In this order, the slots of all owners fill the nodes evenly.
    parts.sort_by_key(|part| part.position);

    // Parts with a choice among their present replicas come second, when the loads of the others
    // are known.
    let (surplus, others): (Vec<&mut Part>, Vec<&mut Part>) = parts
        .iter_mut()
        .partition(|part| part.present_replicas().count() > count);
    for part in others.into_iter().chain(surplus) {
        placement.fill(part, true);
    }
    // New replicas are chosen last, because each costs a copy, and their choice needs the loads of
    // all present ones.
    for part in &mut parts {
        placement.fill(part, false);
    }

    if rebalance != Rebalance::Later {
        // Moves to the preferred node come first: they restore the runs, and a returned node has
        // these copies.
        for rank_max in [0, usize::MAX] {
            for part in &mut parts {
                placement.relieve(part, rank_max);
            }
        }
    }

    let mut placed = vec![[NO_OWNER; REPLICAS_MAX]; SLOT_COUNT];
    for part in &mut parts {
        part.replicas.resize(REPLICAS_MAX, NO_OWNER);
        part.replicas.sort_unstable();
        for slot in &mut placed[part.start..part.start + part.slots as usize] {
            slot.copy_from_slice(&part.replicas);
        }
    }
    placed
}

/// As [`place_replicas`], but all slots of an owner get the same replicas: the next nodes in a ring
/// in which the zones alternate. Returns `None` if that would overload a node, because the weights
/// differ too much.
pub(crate) fn place_by_primary(
    owners: &[u16],
    candidates: &[Candidate],
    count: usize,
) -> Option<Vec<[u16; REPLICAS_MAX]>> {
    let mut placement = Placement::new(candidates, count.min(REPLICAS_MAX), STRIPE_SLOTS as u32);
    let mut ring: Vec<u16> = (0..candidates.len() as u16).collect();
    ring.sort_by_cached_key(|index| {
        let zone = placement.zone(*index);
        let earlier = candidates[..usize::from(*index)].iter();
        (
            earlier
                .filter(|other| other.zone == zone && other.weight > 0)
                .count(),
            zone,
        )
    });

    let mut by_owner = vec![[NO_OWNER; REPLICAS_MAX]; candidates.len()];
    for (at, &owner) in ring.iter().enumerate() {
        let slots = owners.iter().filter(|other| **other == owner).count() as u32;
        let present = [NO_OWNER; REPLICAS_MAX];
        let mut part = Part {
            start: 0,
            slots,
            position: 0,
            owner,
            present,
            replicas: Vec::new(),
        };

        while part.replicas.len() < placement.count {
            let needs_new_zone = placement.needs_new_zone(&part);
            let mut following = ring[at..].iter().chain(&ring[..at]).copied();
            let Some(next) =
                following.find(|index| placement.is_possible(&part, *index, needs_new_zone))
            else {
                break;
            };
            placement.nodes[usize::from(next)].load += slots;
            part.replicas.push(next);
        }

        part.replicas.sort_unstable();
        by_owner[usize::from(owner)][..part.replicas.len()].copy_from_slice(&part.replicas);
    }

    let fits = |node: &Node| node.load <= node.limit + node.limit / BY_PRIMARY_OVERFLOW_DIVISOR;
    let replicas_of = |owner: &u16| {
        by_owner
            .get(usize::from(*owner))
            .copied()
            .unwrap_or([NO_OWNER; REPLICAS_MAX])
    };
    placement
        .nodes
        .iter()
        .all(fits)
        .then(|| owners.iter().map(replicas_of).collect())
}

/// Consecutive slots of a stripe with the same owner and the same present replicas.
struct Part {
    start: usize,
    slots: u32,
    /// Position of its middle among the slots of its owner, in units of 2^-32.
    position: u32,
    owner: u16,
    present: [u16; REPLICAS_MAX],
    /// Replicas chosen so far.
    replicas: Vec<u16>,
}

impl Part {
    fn present_replicas(&self) -> impl Iterator<Item = u16> {
        self.present
            .iter()
            .copied()
            .filter(|index| *index != NO_OWNER)
    }
}

fn parts_of(owners: &[u16], present: &[[u16; REPLICAS_MAX]], stripe_slots: usize) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for start in 0..SLOT_COUNT {
        let owner = owners.get(start).copied().unwrap_or(NO_OWNER);
        let present = present
            .get(start)
            .copied()
            .unwrap_or([NO_OWNER; REPLICAS_MAX]);
        match parts.last_mut() {
            Some(last)
                if start % stripe_slots != 0 && (last.owner, last.present) == (owner, present) =>
            {
                last.slots += 1;
            }
            _ => {
                parts.push(Part {
                    start,
                    slots: 1,
                    position: 0,
                    owner,
                    present,
                    replicas: Vec::new(),
                });
            }
        }
    }
    parts
}

fn set_positions(parts: &mut [Part], nodes: usize) {
    let mut owned = vec![0; nodes];
    let mut passed = vec![0; nodes];
    for part in parts.iter() {
        owned[usize::from(part.owner)] += u64::from(part.slots);
    }
    for part in parts {
        let owner = usize::from(part.owner);
        let slots = u64::from(part.slots);
        part.position = (((passed[owner] + slots / 2) << u32::BITS) / owned[owner]) as u32;
        passed[owner] += slots;
    }
}

/// Candidate with its load.
struct Node {
    zone: u64,
    weight: u64,
    /// Slots of which it is a replica.
    load: u32,
    limit: u32,
    is_out_of_memory: bool,
}

/// Possible replica of a part. The preferred one is the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Choice {
    /// Whether the part would exceed the limit or the memory of the node.
    is_full: bool,
    is_new: bool,
    /// Distance from the node to whose run the part belongs.
    rank: usize,
    index: u16,
}

struct Placement {
    nodes: Vec<Node>,
    /// Zones of all nodes with weight.
    zones: Vec<u64>,
    /// Replicas of each slot.
    count: usize,
}

impl Placement {
    /// The limit of a node is `count` times its share of the slots, and one stripe more. If a zone
    /// owns many slots, the nodes of other zones have a higher limit, because all its replicas are
    /// there.
    fn new(candidates: &[Candidate], count: usize, stripe_slots: u32) -> Self {
        let quotas = placement::quotas(candidates);
        let has_weight = candidates.iter().filter(|candidate| candidate.weight > 0);
        let mut zones: Vec<u64> = has_weight.map(|candidate| candidate.zone).collect();
        zones.sort_unstable();
        zones.dedup();

        let owned_by = |zone: &u64| -> u32 {
            let members = candidates
                .iter()
                .zip(&quotas)
                .filter(|(candidate, _)| candidate.zone == *zone);
            members.map(|(_, quota)| quota).sum()
        };
        let owned: Vec<(u64, u32)> = zones.iter().map(|zone| (*zone, owned_by(zone))).collect();

        let node = |(candidate, quota): (&Candidate, &u32)| {
            let other_zones = owned.iter().filter(|(zone, _)| *zone != candidate.zone);
            let share =
                other_zones.map(|(_, slots)| quota * slots / (SLOT_COUNT as u32 - slots).max(1));
            Node {
                zone: candidate.zone,
                weight: candidate.weight,
                load: 0,
                limit: share.max().unwrap_or(0).max(quota * count as u32) + stripe_slots,
                is_out_of_memory: false,
            }
        };

        Self {
            nodes: candidates.iter().zip(&quotas).map(node).collect(),
            zones,
            count,
        }
    }

    /// Shifts new replicas from these nodes to the others.
    fn avoid_full_nodes(&mut self, out_of_memory: &[u16]) {
        for (index, node) in (0..).zip(&mut self.nodes) {
            node.is_out_of_memory = out_of_memory.contains(&index);
            node.limit += node.limit / OVERFLOW_DIVISOR;
        }
    }

    fn zone(&self, index: u16) -> u64 {
        self.nodes[usize::from(index)].zone
    }

    /// Whether the next replica of a part must be in a zone without a copy.
    fn needs_new_zone(&self, part: &Part) -> bool {
        let other_zones = self
            .zones
            .iter()
            .filter(|zone| **zone != self.zone(part.owner));
        let has_replica = |zone: &&u64| {
            part.replicas
                .iter()
                .any(|index| self.zone(*index) == **zone)
        };
        other_zones.clone().filter(has_replica).count() < other_zones.count().min(self.count)
    }

    /// Whether a node may be the next replica of a part.
    fn is_possible(&self, part: &Part, index: u16, needs_new_zone: bool) -> bool {
        let has_copy = |zone: u64| {
            part.replicas
                .iter()
                .chain([&part.owner])
                .any(|index| self.zone(*index) == zone)
        };
        self.nodes
            .get(usize::from(index))
            .is_some_and(|node| node.weight > 0 && !(needs_new_zone && has_copy(node.zone)))
            && index != part.owner
            && !part.replicas.contains(&index)
    }

    /// Chooses the next replica of a part among the present ones or all nodes.
    fn best_choice(&self, part: &Part, is_present: bool) -> Option<Choice> {
        let needs_new_zone = self.needs_new_zone(part);
        let is_possible = |index: &u16| self.is_possible(part, *index, needs_new_zone);
        let choice = |(rank, index): (usize, u16)| {
            let node = &self.nodes[usize::from(index)];
            let is_new = !part.present.contains(&index);
            let is_full = node.load + part.slots > node.limit || is_new && node.is_out_of_memory;
            Choice {
                is_full,
                is_new,
                rank,
                index,
            }
        };

        if is_present && part.present_replicas().count() <= self.count {
            return part
                .present_replicas()
                .filter(is_possible)
                .enumerate()
                .map(choice)
                .min();
        }

        let others = (part.owner + 1..self.nodes.len() as u16).chain(0..part.owner);
        let mut ranked: Vec<u16> = others.filter(is_possible).collect();
        let first = self.run_of(part, &ranked[..ranked.len().min(PARTNERS_MAX)]);
        ranked.rotate_left(first);
        ranked
            .into_iter()
            .enumerate()
            .map(choice)
            .filter(|choice| !(is_present && choice.is_new))
            .min()
    }

    /// Cuts the slots of a part's owner into runs by the weights of `partners`. Returns the number
    /// of the part's run.
    fn run_of(&self, part: &Part, partners: &[u16]) -> usize {
        let weights = partners
            .iter()
            .map(|index| u128::from(self.nodes[usize::from(*index)].weight));
        let position = (weights.clone().sum::<u128>() * u128::from(part.position)) >> u32::BITS;
        let mut end = 0;
        for (run, weight) in weights.enumerate() {
            end += weight;
            if end > position {
                return run;
            }
        }
        0
    }

    /// Chooses the missing replicas of a part, among the present ones or all nodes.
    fn fill(&mut self, part: &mut Part, is_present: bool) {
        while part.replicas.len() < self.count
            && let Some(choice) = self.best_choice(part, is_present)
        {
            self.nodes[usize::from(choice.index)].load += part.slots;
            part.replicas.push(choice.index);
        }
    }

    /// Moves replicas from nodes above their limit to others that have room and at most this rank.
    fn relieve(&mut self, part: &mut Part, rank_max: usize) {
        for place in 0..part.replicas.len() {
            let index = part.replicas[place];
            let node = &self.nodes[usize::from(index)];
            if node.load <= node.limit {
                continue;
            }
            part.replicas.remove(place);
            let better = self
                .best_choice(part, false)
                .filter(|choice| !choice.is_full && choice.rank <= rank_max);
            let next = better.map_or(index, |choice| choice.index);
            self.nodes[usize::from(index)].load -= part.slots;
            self.nodes[usize::from(next)].load += part.slots;
            part.replicas.insert(place, next);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

    use super::{
        Candidate, NO_OWNER, REPLICAS_MAX, Rebalance, SLOT_COUNT, place_by_primary, place_replicas,
        placement,
    };
    use larder_base::rng::Rng;

    const NONE: [u16; REPLICAS_MAX] = [NO_OWNER; REPLICAS_MAX];
    const NOW: Rebalance<'_> = Rebalance::Now { out_of_memory: &[] };

    /// Nodes of equal weight, spread over some zones.
    fn candidates(nodes: u32, zones: u32) -> Vec<Candidate> {
        let candidate = |node: u32| {
            let mut id = [0; 20];
            id[16..].copy_from_slice(&node.to_be_bytes());
            Candidate {
                id,
                weight: 1,
                zone: u64::from(node % zones),
            }
        };
        (0..nodes).map(candidate).collect()
    }

    fn replicas(places: &[u16; REPLICAS_MAX]) -> impl Iterator<Item = usize> {
        places
            .iter()
            .filter(|index| **index != NO_OWNER)
            .map(|index| usize::from(*index))
    }

    fn zones_of(candidates: &[Candidate], owner: u16, places: &[u16; REPLICAS_MAX]) -> usize {
        let copies = replicas(places).chain([usize::from(owner)]);
        copies
            .map(|index| candidates[index].zone)
            .collect::<BTreeSet<u64>>()
            .len()
    }

    /// Numbers of slots of which the nodes are replicas.
    fn loads(nodes: usize, placed: &[[u16; REPLICAS_MAX]]) -> Vec<usize> {
        let mut loads = vec![0; nodes];
        for index in placed.iter().flat_map(replicas) {
            loads[index] += 1;
        }
        loads
    }

    #[test]
    fn a_node_without_memory_keeps_its_replicas_and_the_others_take_a_few_more() {
        let candidates = candidates(5, 1);
        let owners = placement::place(&[], &candidates);
        let placed = place_replicas(&owners, &candidates, 1, &[], NOW);
        let before = loads(5, &placed);
        for (missing, is_avoided) in [(160, true), (1_600, false)] {
            let mut present = placed.clone();
            for places in present
                .iter_mut()
                .filter(|places| places[0] == 2)
                .take(missing)
            {
                *places = NONE;
            }
            let next = place_replicas(
                &owners,
                &candidates,
                1,
                &present,
                Rebalance::Now {
                    out_of_memory: &[2],
                },
            );
            assert!(
                present
                    .iter()
                    .zip(&next)
                    .all(|(old, new)| *new != NONE && (*old == NONE || old == new))
            );
            let after = loads(5, &next);
            assert_eq!(after[2] == before[2] - missing, is_avoided, "{after:?}");
            assert!(
                !is_avoided || after.iter().all(|load| *load < SLOT_COUNT / 5 * 104 / 100),
                "{after:?}"
            );
        }
    }

    #[test]
    fn replicas_are_balanced_and_stay() {
        for (nodes, zones, count) in [
            (2, 1, 1),
            (3, 1, 1),
            (3, 1, 2),
            (5, 1, 1),
            (9, 3, 1),
            (9, 3, 2),
            (10, 1, 3),
            (32, 1, 1),
            (50, 3, 1),
        ] {
            let name = format!("{nodes} nodes in {zones} zones, {count} replicas");
            let candidates = candidates(nodes, zones);
            let owners = placement::place(&[], &candidates);
            let placed = place_replicas(&owners, &candidates, count, &[], NOW);
            let fair = SLOT_COUNT as f64 * count as f64 / f64::from(nodes);
            let highest = loads(nodes as usize, &placed)
                .into_iter()
                .max()
                .unwrap_or(0) as f64;
            assert!(
                highest <= fair + 17.0,
                "{name}: {highest} slots, {fair} would be fair"
            );
            for (owner, places) in owners.iter().zip(&placed) {
                assert_eq!(replicas(places).count(), count, "{name}");
                assert_eq!(
                    zones_of(&candidates, *owner, places),
                    (count + 1).min(zones as usize),
                    "{name}"
                );
            }
            assert_eq!(
                place_replicas(&owners, &candidates, count, &placed, NOW),
                placed,
                "{name}"
            );
        }
    }

    #[test]
    fn primaries_get_whole_replicas_unless_that_overloads_a_node() {
        for (nodes, zones, count) in [
            (2, 1, 1),
            (3, 3, 1),
            (3, 1, 2),
            (6, 3, 1),
            (9, 3, 2),
            (10, 1, 3),
            (10, 2, 1),
        ] {
            let name = format!("{nodes} nodes in {zones} zones, {count} replicas");
            let mut candidates = candidates(nodes, zones);
            candidates.sort_by_key(|candidate| candidate.zone);
            let owners = placement::place(&[], &candidates);
            let placed = place_by_primary(&owners, &candidates, count).expect("equal weights");
            assert_eq!(
                owners.iter().zip(&placed).collect::<BTreeSet<_>>().len(),
                nodes as usize,
                "{name}"
            );
            let fair = SLOT_COUNT.div_ceil(nodes as usize) * count;
            assert!(
                loads(nodes as usize, &placed)
                    .iter()
                    .all(|load| *load <= fair),
                "{name}"
            );
            for (owner, places) in owners.iter().zip(&placed) {
                assert_eq!(replicas(places).count(), count, "{name}");
                assert_eq!(
                    zones_of(&candidates, *owner, places),
                    (count + 1).min(zones as usize),
                    "{name}"
                );
            }
        }
        let mut unequal = candidates(4, 1);
        unequal[0].weight = 2;
        assert_eq!(
            place_by_primary(&placement::place(&[], &unequal), &unequal, 1),
            None
        );
    }

    #[test]
    fn all_nodes_share_the_slots_of_a_dead_one() {
        let candidates = candidates(10, 1);
        let owners = placement::place(&[], &candidates);
        let placed = place_replicas(&owners, &candidates, 1, &[], NOW);
        for dead in 0..10 {
            let lost: Vec<_> = owners
                .iter()
                .zip(&placed)
                .filter(|(owner, _)| **owner == dead)
                .collect();
            let taken = loads(
                10,
                &lost.iter().map(|(_, places)| **places).collect::<Vec<_>>(),
            );
            let highest = taken.iter().max().copied().unwrap_or(0);
            assert!(
                highest * 7 < lost.len(),
                "one node takes {highest} of {} slots",
                lost.len()
            );
        }
    }

    #[test]
    fn a_new_node_gets_only_its_share() {
        for (nodes, zones) in [(3, 1), (5, 1), (9, 3)] {
            let before = candidates(nodes, zones);
            let after = candidates(nodes + 1, zones);
            let old_owners = placement::place(&[], &before);
            let placed = place_replicas(&old_owners, &before, 1, &[], NOW);
            let owners = placement::place(&old_owners, &after);
            // The new owner of a slot starts without replicas.
            let slots = old_owners.iter().zip(&owners).zip(&placed);
            let present: Vec<_> = slots
                .map(|((old, new), places)| if old == new { *places } else { NONE })
                .collect();
            let next = place_replicas(&owners, &after, 1, &present, NOW);
            let moved = present
                .iter()
                .zip(&next)
                .filter(|(old, new)| **old != NONE && old != new)
                .count();
            let share = SLOT_COUNT / (nodes as usize + 1);
            assert!(
                moved < share * 6 / 5,
                "{nodes} nodes: {moved} replicas moved, the share is {share}"
            );
            let load = loads(nodes as usize + 1, &next)[nodes as usize];
            assert!(
                load > share * 4 / 5,
                "{nodes} nodes: the new one has {load} replicas of {share}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Owners, present replicas, weights and zones are random, and some refer to no candidate.
        #[test]
        fn any_replicas_are_distinct_nodes_in_many_zones(
            weights in vec(0u64..4, 1..12),
            zones in 1u32..5,
            count in 0usize..=REPLICAS_MAX,
            run in 1u64..400,
            seed in any::<u64>(),
        ) {
            let mut rng = Rng::seeded(seed);
            let mut candidates = candidates(weights.len() as u32, zones);
            for (candidate, weight) in candidates.iter_mut().zip(&weights) {
                candidate.weight = *weight;
            }
            let mut any_node = || match rng.below(candidates.len() as u64 + 2) as u16 {
                node if usize::from(node) <= candidates.len() => node,
                _ => NO_OWNER,
            };
            let mut owners = Vec::new();
            let mut present = Vec::new();
            while owners.len() < SLOT_COUNT {
                let owner = any_node();
                let mut places = [any_node(), any_node(), any_node()];
                places.sort_unstable();
                let length = owners.len() + run as usize;
                owners.resize(length, owner);
                present.resize(length, places);
            }
            let placed = place_replicas(&owners, &candidates, count, &present, NOW);
            prop_assert_eq!(placed.len(), SLOT_COUNT);
            for (owner, places) in owners.iter().zip(&placed) {
                let Some(own) = candidates.get(usize::from(*owner)) else {
                    prop_assert_eq!(*places, NONE);
                    continue;
                };
                let chosen: BTreeSet<usize> = replicas(places).collect();
                let can_follow = |index: &usize| *index != usize::from(*owner) && candidates[*index].weight > 0;
                let possible: Vec<usize> = (0..candidates.len()).filter(can_follow).collect();
                prop_assert_eq!(chosen.len(), count.min(possible.len()));
                prop_assert_eq!(chosen.len(), replicas(places).count());
                prop_assert!(chosen.iter().all(|index| possible.contains(index)) && places.is_sorted());
                let all_zones: BTreeSet<u64> =
                    possible.iter().map(|index| candidates[*index].zone).chain([own.zone]).collect();
                prop_assert_eq!(zones_of(&candidates, *owner, places), all_zones.len().min(chosen.len() + 1));
            }
        }
    }
}
