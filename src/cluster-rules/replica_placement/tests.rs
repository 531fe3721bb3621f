//! Placements of new clusters, and those that follow joins and failures.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

use super::{Partners, Rebalance, place_replicas};
use crate::slot_placement::{self, Candidate, NO_OWNER};
use larder_base::limits::REPLICAS_MAX;
use larder_base::rng::Rng;
use larder_base::slot::SLOT_COUNT;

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
    let owners = slot_placement::place(&[], &candidates);
    let placed = place_replicas(&owners, &candidates, 1, &[], NOW, Partners::Two);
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
            Partners::Two,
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
        let owners = slot_placement::place(&[], &candidates);
        let placed = place_replicas(&owners, &candidates, count, &[], NOW, Partners::Two);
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
            place_replicas(&owners, &candidates, count, &placed, NOW, Partners::Two),
            placed,
            "{name}"
        );
    }
}

#[test]
fn with_one_partner_all_slots_of_a_primary_have_the_same_replicas() {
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
        let owners = slot_placement::place(&[], &candidates);
        let placed = place_replicas(&owners, &candidates, count, &[], NOW, Partners::One);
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
}

/// A cluster that has followed its plans to their end.
struct Scene {
    candidates: Vec<Candidate>,
    count: usize,
    owners: Vec<u16>,
    placed: Vec<[u16; REPLICAS_MAX]>,
}

impl Scene {
    /// All `candidates` take slots, except the last one.
    fn new(mut candidates: Vec<Candidate>, count: usize) -> Self {
        if let Some(spare) = candidates.last_mut() {
            spare.weight = 0;
        }
        let mut scene = Self {
            candidates,
            count,
            owners: Vec::new(),
            placed: vec![NONE; SLOT_COUNT],
        };
        scene.settle();
        scene
    }

    /// Returns the number of copies that are made for the change.
    fn set_weight(&mut self, node: usize, weight: u64) -> usize {
        self.candidates[node].weight = weight;
        self.settle()
    }

    fn settle(&mut self) -> usize {
        let owners = slot_placement::place(&self.owners, &self.candidates);
        for ((old, new), places) in self.owners.iter().zip(&owners).zip(&mut self.placed) {
            // The former owner of a slot keeps its copy.
            if old != new {
                let place = places.iter().position(|index| index == new);
                places[place.unwrap_or(REPLICAS_MAX - 1)] = *old;
                places.sort_unstable();
            }
        }
        self.owners = owners;

        // Each plan is followed only for some slots, as by primaries with different speeds.
        let mut copies = 0;
        let mut rng = Rng::seeded(1);
        for round in 0..200 {
            let rebalance = if round < 3 { Rebalance::Later } else { NOW };
            let plan = self.plan(rebalance);
            if plan == self.placed && rebalance == NOW {
                return copies;
            }

            let mut steps = Vec::from_iter(self.candidates.iter().map(|_| rng.below(1_500)));
            for (slot, wanted) in plan.into_iter().enumerate() {
                let steps = &mut steps[usize::from(self.owners[slot])];
                if wanted != self.placed[slot] && *steps > 0 {
                    *steps -= 1;
                    let is_new = |index: &usize| !self.placed[slot].contains(&(*index as u16));
                    copies += replicas(&wanted).filter(is_new).count();
                    self.placed[slot] = wanted;
                }
            }
        }
        panic!("the replicas move for ever");
    }

    fn plan(&self, rebalance: Rebalance<'_>) -> Vec<[u16; REPLICAS_MAX]> {
        let Self {
            candidates,
            count,
            owners,
            placed,
        } = self;
        place_replicas(owners, candidates, *count, placed, rebalance, Partners::Two)
    }

    /// The numbers of partners that the owners have.
    fn partner_counts(&self) -> BTreeSet<usize> {
        let mut partners = BTreeMap::<u16, BTreeSet<usize>>::new();
        for (owner, places) in self.owners.iter().zip(&self.placed) {
            partners.entry(*owner).or_default().extend(replicas(places));
        }
        partners.values().map(BTreeSet::len).collect()
    }
}

#[test]
fn a_primary_has_two_partners_for_each_replica_after_any_change() {
    for (nodes, zones, count) in [(4, 1, 1), (8, 1, 1), (32, 1, 1), (9, 3, 1), (8, 1, 2)] {
        let mut scene = Scene::new(candidates(nodes + 1, zones), count);
        assert_eq!(scene.partner_counts(), [2 * count].into());

        let spare = nodes as usize;
        for (node, weight) in [(spare, 1), (1, 0), (spare, 0), (1, 1), (2, 0), (spare, 1)] {
            let copies = scene.set_weight(node, weight);
            let name = format!("{nodes} in {zones} zones, {count} replicas, {node} has {weight}");
            assert_eq!(scene.partner_counts(), [2 * count].into(), "{name}");

            // A node has a share of the replicas, and its slots need theirs at its partners. The
            // border between two runs moves, too, and a lost replica may be replaced twice.
            let members = scene
                .candidates
                .iter()
                .filter(|node| node.weight > 0)
                .count();
            let share = SLOT_COUNT * count / members;
            assert!(
                2 * copies < 7 * share,
                "{name}: {copies} copies, the share is {share}"
            );
            let highest = loads(spare + 1, &scene.placed).into_iter().max();
            assert!(highest <= Some(share + 19), "{name}: {highest:?}");
        }
    }
}

#[test]
fn a_node_that_returns_gets_the_copies_that_it_had() {
    for nodes in [3, 5, 8] {
        let mut scene = Scene::new(candidates(nodes + 1, 1), 1);
        let before = scene.placed.clone();
        scene.set_weight(1, 0);
        scene.set_weight(1, 1);
        let is_lost = |(old, new): &(&[u16; _], &[u16; _])| old[0] == 1 && new[0] != 1;
        let lost = before.iter().zip(&scene.placed).filter(is_lost).count();
        assert!(lost < 100, "{nodes} nodes: {lost}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_replicas_of_unequal_nodes_come_to_rest(
        weights in vec(1u64..6, 4..10),
        zones in 1u32..4,
        count in 1usize..=2,
    ) {
        let mut candidates = candidates(weights.len() as u32, zones);
        for (candidate, weight) in candidates.iter_mut().zip(&weights) {
            candidate.weight = *weight;
        }
        let mut scene = Scene::new(candidates, count);
        scene.set_weight(weights.len() - 1, 3);
        scene.set_weight(0, 0);
    }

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
        let placed = place_replicas(&owners, &candidates, count, &present, NOW, Partners::Two);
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
