//! Placement: assigns each slot to a node by consistent hashing with bounded loads. The bound is
//! the exact fair share, and the previous owners keep as many slots as possible.
//!
//! It guarantees for all previous owners and candidates:
//! - Each candidate owns exactly its quota ([`quotas`]), which is within one slot of its fair
//!   share.
//! - As few slots as possible change their owner: those without a live owner and those above a
//!   quota.
//! - Slots stay in long ranges: one per node in a new cluster, and at most two after one join.
//! - The result depends on the candidates' ids, not on their order.
//!
//! The result depends on the arguments alone. Only the leader computes it, so the algorithm may
//! differ between releases. It takes O(slots × log slots): 0.1 ms for 500 nodes, 0.3 ms for a table
//! in 16,384 pieces.

use larder_base::slot::SLOT_COUNT;
use larder_base::sort::ColdSort;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

/// Owner index of a slot without an owner.
pub const NO_OWNER: u16 = u16::MAX;

/// Node that may own slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Unique among the candidates.
    pub id: [u8; 20],
    /// Share of slots relative to the other candidates; 0 for none.
    pub weight: u64,
    /// Hash of the failure domain. Only the placement of replicas considers it.
    pub zone: u64,
}

/// Computes the owner of each slot as an index into `candidates`, or [`NO_OWNER`] for all if every
/// weight is 0.
///
/// `owners` has the previous owners as [`SLOT_COUNT`] indices into the same `candidates`.
/// [`NO_OWNER`], an index out of range and a missing entry mean that the slot has no live owner.
/// Only the first 65,535 candidates can own a slot, because the indices have 16 bits.
pub fn place(owners: &[u16], candidates: &[Candidate]) -> Vec<u16> {
    let candidates = &candidates[..candidates.len().min(usize::from(NO_OWNER))];
    // From here on, a node is identified by its rank on the ring, which does not depend on the
    // order of `candidates`.
    let ring = ring_order(candidates);
    let quota = quotas(candidates);
    let quota: Vec<u32> = ring.iter().map(|&index| quota[index]).collect();
    if quota.iter().all(|&slots| slots == 0) {
        return vec![NO_OWNER; SLOT_COUNT];
    }
    let mut rank_of = vec![NO_OWNER; candidates.len()];
    for (rank, &index) in ring.iter().enumerate() {
        rank_of[index] = rank as u16;
    }
    let rank_at = |slot: usize| {
        let owner = owners.get(slot).copied().unwrap_or(NO_OWNER);
        rank_of.get(usize::from(owner)).copied().unwrap_or(NO_OWNER)
    };
    let mut table: Vec<u16> = (0..SLOT_COUNT).map(rank_at).collect();
    let mut need = release_surplus(&mut table, &quota);
    if table.iter().all(|&rank| rank == NO_OWNER) {
        cut_arcs(&mut table, &quota);
    } else {
        extend_neighbours(&mut table, &mut need);
        fill(&mut table, &need);
    }
    table
        .iter()
        .map(|&rank| {
            ring.get(usize::from(rank))
                .map_or(NO_OWNER, |&index| index as u16)
        })
        .collect()
}

/// Number of slots for each candidate: its share by weight, rounded by largest remainder. Ties go
/// to the first on the ring. The sum is [`SLOT_COUNT`], or 0 if every weight is 0.
pub(crate) fn quotas(candidates: &[Candidate]) -> Vec<u32> {
    let total: u128 = candidates
        .iter()
        .map(|candidate| u128::from(candidate.weight))
        .sum();
    if total == 0 {
        return vec![0; candidates.len()];
    }
    let share = |index: usize| u128::from(candidates[index].weight) * SLOT_COUNT as u128;
    let mut quota: Vec<u32> = (0..candidates.len())
        .map(|index| (share(index) / total) as u32)
        .collect();
    let left = SLOT_COUNT - quota.iter().sum::<u32>() as usize;
    let mut order = ring_order(candidates);
    // The sort is stable, so equal remainders stay in ring order. More remainders are above zero
    // than slots are left.
    order.cold_sort_by_key(|&index| Reverse(share(index) % total));
    for &index in &order[..left] {
        quota[index] += 1;
    }
    quota
}

/// Indices of the candidates in the order of their hashed ids.
fn ring_order(candidates: &[Candidate]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..candidates.len()).collect();
    order.cold_sort_by_key(|&index| (ring_position(&candidates[index].id), candidates[index].id));
    order
}

/// Position of an id on the ring, hashed so that consecutive ids spread.
pub(super) fn ring_position(id: &[u8; 20]) -> u64 {
    id.chunks(8).fold(0, |hash, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        splitmix64(hash ^ u64::from_le_bytes(word))
    })
}

pub(super) fn splitmix64(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// Maximal ranges of slots with the same owner, ascending.
pub(super) fn owner_ranges(table: &[u16]) -> impl Iterator<Item = (u16, Range<usize>)> {
    let mut start = 0;
    table
        .chunk_by(|left, right| left == right)
        .map(move |slots| {
            let range = start..start + slots.len();
            start = range.end;
            (slots[0], range)
        })
}

/// Frees the slots that each rank owns above its quota. Returns how many slots each rank lacks.
fn release_surplus(table: &mut [u16], quota: &[u32]) -> Vec<u32> {
    let mut owned: Vec<Vec<Range<usize>>> = vec![Vec::new(); quota.len()];
    for (rank, range) in owner_ranges(table) {
        if rank != NO_OWNER {
            owned[usize::from(rank)].push(range);
        }
    }
    let have: Vec<u32> = owned
        .iter()
        .map(|ranges| ranges.iter().map(|range| range.len() as u32).sum())
        .collect();
    let need: Vec<u32> = quota
        .iter()
        .zip(&have)
        .map(|(quota, have)| quota.saturating_sub(*have))
        .collect();
    for (rank, ranges) in owned.into_iter().enumerate() {
        let surplus = have[rank].saturating_sub(quota[rank]);
        if surplus > 0 {
            release(table, &need, ranges, surplus as usize);
        }
    }
    need
}

/// Frees `surplus` slots of the node that owns `ranges`. Ranges next to free slots, or to a rank
/// that lacks slots, come first, then shorter ones. Whole ranges are freed while they fit, and then
/// one is cut. That keeps the number of ranges low on both sides.
fn release(table: &mut [u16], need: &[u32], mut ranges: Vec<Range<usize>>, mut surplus: usize) {
    let is_open = |table: &[u16], slot: Option<usize>| {
        let rank = slot.and_then(|slot| table.get(slot)).copied();
        rank.is_some_and(|rank| rank == NO_OWNER || need[usize::from(rank)] > 0)
    };
    let before = |table: &[u16], range: &Range<usize>| is_open(table, range.start.checked_sub(1));
    let after = |table: &[u16], range: &Range<usize>| is_open(table, Some(range.end));
    ranges.cold_sort_by_key(|range| {
        let touching = u8::from(before(table, range)) + u8::from(after(table, range));
        (Reverse(touching), range.len(), range.start)
    });
    ranges.retain(|range| {
        let whole = range.len() <= surplus;
        if whole {
            surplus -= range.len();
            table[range.clone()].fill(NO_OWNER);
        }
        !whole
    });
    let touching = ranges
        .iter()
        .find(|range| before(table, range) || after(table, range));
    if let Some(range) = touching.or(ranges.first()).cloned() {
        let at_start = before(table, &range) && !after(table, &range);
        let cut = if at_start {
            range.start..range.start + surplus
        } else {
            range.end - surplus..range.end
        };
        table[cut].fill(NO_OWNER);
    }
}

/// Fills a table without owners: one range per rank, in ring order.
fn cut_arcs(table: &mut [u16], quota: &[u32]) {
    let mut rest = table;
    for (rank, &slots) in quota.iter().enumerate() {
        let (arc, after) = rest.split_at_mut(slots as usize);
        arc.fill(rank as u16);
        rest = after;
    }
}

/// Ranges without an owner, longest first.
fn free_ranges(table: &[u16]) -> Vec<Range<usize>> {
    let mut free: Vec<Range<usize>> = owner_ranges(table)
        .filter(|(rank, _)| *rank == NO_OWNER)
        .map(|(_, range)| range)
        .collect();
    free.cold_sort_by_key(|range| (Reverse(range.len()), range.start));
    free
}

/// Extends adjacent ranges into free slots if their owner lacks some. This adds no range.
fn extend_neighbours(table: &mut [u16], need: &mut [u32]) {
    for range in free_ranges(table) {
        let mut start = range.start;
        let mut end = range.end;
        if let Some(rank) = start.checked_sub(1).map(|slot| table[slot]) {
            let taken = claim_slots(need, rank, end - start);
            table[start..start + taken].fill(rank);
            start += taken;
        }
        if let Some(&rank) = table.get(end) {
            let taken = claim_slots(need, rank, end - start);
            table[end - taken..end].fill(rank);
            end -= taken;
        }
        debug_assert!(start <= end);
    }
}

/// Takes up to `free` slots for `rank` and subtracts them from what it lacks.
fn claim_slots(need: &mut [u32], rank: u16, free: usize) -> usize {
    let need = &mut need[usize::from(rank)];
    let taken = free.min(*need as usize);
    *need -= taken as u32;
    taken
}

/// Assigns the longest free ranges to the ranks that lack most. Ties go to the first on the ring.
fn fill(table: &mut [u16], need: &[u32]) {
    let lacking = need.iter().enumerate().filter(|(_, need)| **need > 0);
    let mut lacking: BinaryHeap<(u32, Reverse<u16>)> = lacking
        .map(|(rank, &need)| (need, Reverse(rank as u16)))
        .collect();
    for range in free_ranges(table) {
        let mut rest = &mut table[range];
        while !rest.is_empty()
            && let Some((need, rank)) = lacking.pop()
        {
            let taken = rest.len().min(need as usize);
            let (range, after) = rest.split_at_mut(taken);
            range.fill(rank.0);
            rest = after;
            if need > taken as u32 {
                lacking.push((need - taken as u32, rank));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Candidate, NO_OWNER, owner_ranges, place, quotas};
    use larder_base::rng::Rng;
    use larder_base::slot::SLOT_COUNT;
    use proptest::collection::vec;
    use proptest::prelude::{
        ProptestConfig, any, prop_assert, prop_assert_eq, prop_oneof, proptest,
    };
    use proptest::strategy::{Just, Strategy};

    /// Cluster whose nodes join and leave. The table has node numbers, so that steps can be
    /// compared.
    struct Cluster {
        /// Node numbers and weights.
        members: Vec<(u32, u64)>,
        table: Vec<u32>,
    }

    /// Node number of a slot without an owner.
    const NOBODY: u32 = u32::MAX;

    fn candidate(node: u32, weight: u64) -> Candidate {
        let mut id = [0; 20];
        id[16..].copy_from_slice(&node.to_be_bytes());
        Candidate {
            id,
            weight,
            zone: 0,
        }
    }

    fn candidates_of(weights: &[u64]) -> Vec<Candidate> {
        (0..)
            .zip(weights)
            .map(|(node, &weight)| candidate(node, weight))
            .collect()
    }

    fn counts(owners: &[u16], nodes: usize) -> Vec<u32> {
        let mut counts = vec![0; nodes];
        for &owner in owners {
            if let Some(count) = counts.get_mut(usize::from(owner)) {
                *count += 1;
            }
        }
        counts
    }

    /// Highest ratio of owned slots to the fair share among all nodes.
    fn balance(owners: &[u16], candidates: &[Candidate]) -> f64 {
        let total: u64 = candidates.iter().map(|candidate| candidate.weight).sum();
        let share = |weight: u64| SLOT_COUNT as f64 * weight as f64 / total as f64;
        let have = counts(owners, candidates.len());
        let weighty = candidates
            .iter()
            .zip(have)
            .filter(|(candidate, _)| candidate.weight > 0);
        weighty
            .map(|(candidate, have)| f64::from(have) / share(candidate.weight))
            .fold(0.0, f64::max)
    }

    impl Cluster {
        fn new(weights: &[u64]) -> Self {
            let members = (0..).zip(weights.iter().copied()).collect();
            let mut cluster = Self {
                members,
                table: vec![NOBODY; SLOT_COUNT],
            };
            cluster.place_slots();
            cluster
        }

        fn candidates(&self) -> Vec<Candidate> {
            self.members
                .iter()
                .map(|&(node, weight)| candidate(node, weight))
                .collect()
        }

        fn owners(&self) -> Vec<u16> {
            let index = |node: u32| self.members.iter().position(|&(member, _)| member == node);
            self.table
                .iter()
                .map(|&node| index(node).map_or(NO_OWNER, |index| index as u16))
                .collect()
        }

        /// Places the slots, checks the guarantees, and returns how many slots changed their owner.
        fn place_slots(&mut self) -> usize {
            let owners = self.owners();
            let candidates = self.candidates();
            let placed = place(&owners, &candidates);
            let moved =
                check(&owners, &candidates, &placed).unwrap_or_else(|error| panic!("{error}"));
            self.table = placed
                .iter()
                .map(|&index| self.members[usize::from(index)].0)
                .collect();
            moved
        }

        fn join(&mut self, node: u32, weight: u64) -> usize {
            self.members.push((node, weight));
            self.place_slots()
        }

        fn leave(&mut self, index: usize) -> usize {
            self.members.remove(index);
            self.place_slots()
        }

        fn ranges(&self) -> usize {
            self.table.chunk_by(|left, right| left == right).count()
        }

        fn balance(&self) -> f64 {
            balance(&self.owners(), &self.candidates())
        }
    }

    /// Checks the guarantees for a table with some weight. Returns how many slots changed their
    /// owner.
    fn check(owners: &[u16], candidates: &[Candidate], placed: &[u16]) -> Result<usize, String> {
        let quota = quotas(candidates);
        let have = counts(placed, candidates.len());
        if have != quota {
            return Err(format!("owned {have:?}, quotas {quota:?}"));
        }
        let total: u128 = candidates
            .iter()
            .map(|candidate| u128::from(candidate.weight))
            .sum();
        for (candidate, have) in candidates.iter().zip(&have) {
            let share = u128::from(candidate.weight) * SLOT_COUNT as u128;
            if (u128::from(*have) * total).abs_diff(share) >= total {
                return Err(format!(
                    "{have} slots are not within one slot of the share of {candidate:?}"
                ));
            }
        }
        let before = counts(owners, candidates.len());
        let minimum: u32 = quota
            .iter()
            .zip(&before)
            .map(|(quota, had)| quota.saturating_sub(*had))
            .sum();
        let moved = owners
            .iter()
            .zip(placed)
            .filter(|(old, new)| old != new)
            .count();
        if moved != minimum as usize {
            return Err(format!("{moved} slots moved, although {minimum} suffice"));
        }
        if place(placed, candidates) != placed {
            return Err("a second placement changes the result".to_owned());
        }
        Ok(moved)
    }

    #[test]
    fn a_new_cluster_has_one_range_per_node_and_at_most_two_after_a_join() {
        for nodes in [1, 3, 5, 10, 50, 100, 500] {
            let mut cluster = Cluster::new(&vec![1; nodes]);
            assert_eq!(cluster.ranges(), nodes);
            let bound = if nodes < 500 {
                1.01
            } else {
                1.01 + nodes as f64 / SLOT_COUNT as f64
            };
            assert!(cluster.balance() <= bound, "{nodes}: {}", cluster.balance());
            let moved = cluster.join(10_000, 1);
            assert!(
                moved <= SLOT_COUNT.div_ceil(nodes + 1),
                "{nodes}: {moved} moved"
            );
            assert!(
                cluster.ranges() <= 2 * nodes,
                "{nodes}: {} ranges",
                cluster.ranges()
            );
            let lost = cluster.table.iter().filter(|&&node| node == 0).count();
            assert_eq!(
                cluster.leave(0),
                lost,
                "{nodes}: only the slots of the leaving node move"
            );
        }
    }

    #[test]
    fn a_change_of_weight_moves_only_the_difference() {
        let mut cluster = Cluster::new(&[1, 1, 2, 4]);
        assert_eq!(cluster.ranges(), 4);
        let mut have = counts(&cluster.owners(), 4);
        have.sort_unstable();
        assert_eq!(have, [2048, 2048, 4096, 8192]);
        cluster.members[0].1 = 5;
        assert_eq!(cluster.place_slots(), SLOT_COUNT * 5 / 12 - 2048 + 1);
        for repeats in [1, 2, 12, 25] {
            let cluster = Cluster::new(&[1, 1, 2, 4].repeat(repeats));
            assert!(
                cluster.balance() <= 1.01,
                "{repeats}: {}",
                cluster.balance()
            );
        }
    }

    #[test]
    fn a_node_of_weight_zero_owns_nothing() {
        let mut cluster = Cluster::new(&[1, 1, 1, 0]);
        assert!(!cluster.table.contains(&3));
        cluster.members[0].1 = 0;
        assert_eq!(
            cluster.place_slots(),
            quotas(&candidates_of(&[1, 1, 1]))[0] as usize
        );
        assert!(!cluster.table.contains(&0));
        // Without any previous owner, the result is that of a new cluster.
        cluster.members = vec![(0, 0), (7, 1), (8, 1)];
        assert_eq!(cluster.place_slots(), SLOT_COUNT);
        assert_eq!(cluster.ranges(), 2);

        let weightless = candidates_of(&[0, 0]);
        assert_eq!(
            place(&[0; SLOT_COUNT], &weightless),
            vec![NO_OWNER; SLOT_COUNT]
        );
        assert_eq!(place(&[], &[]), vec![NO_OWNER; SLOT_COUNT]);
        assert_eq!(quotas(&weightless), [0, 0]);
    }

    #[test]
    fn some_of_more_nodes_than_slots_own_nothing() {
        let candidates = candidates_of(&vec![1; SLOT_COUNT + 100]);
        let placed = place(&[], &candidates);
        assert_eq!(
            counts(&placed, candidates.len())
                .iter()
                .filter(|&&have| have == 1)
                .count(),
            SLOT_COUNT
        );
    }

    #[test]
    fn ranges_stay_few_over_sixty_joins_and_leaves() {
        const NODES: usize = 50;
        for seed in 0..10 {
            let mut rng = Rng::seeded(seed);
            let mut cluster = Cluster::new(&[1; NODES]);
            for step in 0..60 {
                let grown = cluster.members.len() >= NODES + 5;
                if cluster.members.len() > NODES - 5 && (grown || rng.below(2) == 0) {
                    let leaver = rng.below(cluster.members.len() as u64) as usize;
                    cluster.leave(leaver);
                } else {
                    cluster.join(10_000 + step, 1);
                }
                assert!(
                    cluster.balance() <= 1.01,
                    "seed {seed}: {}",
                    cluster.balance()
                );
            }
            // About 700 are usual. Hashing without bounds results in more than 15,000.
            assert!(
                cluster.ranges() <= 1_000,
                "seed {seed}: {} ranges",
                cluster.ranges()
            );
        }
    }

    /// Releases must compute identical tables, or a cluster of two releases diverges. Change this
    /// number only together with the protocol version.
    #[test]
    fn all_releases_compute_the_same_result() {
        let mut cluster = Cluster::new(&[1, 1, 2, 4, 3]);
        cluster.join(20, 2);
        cluster.leave(1);
        let folded = cluster.table.iter().fold(0u64, |hash, &node| {
            (hash ^ u64::from(node))
                .wrapping_mul(0x0100_0000_01B3)
                .rotate_left(5)
        });
        assert_eq!(folded, 15_226_443_790_106_394_287);
    }

    /// Previous owners in ranges of random length, some of them gone, and candidates of which some
    /// have no weight.
    fn any_input() -> impl Strategy<Value = (Vec<u16>, Vec<Candidate>)> {
        let weight = prop_oneof![Just(0u64), 1u64..5, Just(u64::MAX), any::<u64>()];
        (vec(weight, 1..40), any::<u64>(), 1usize..2_000).prop_map(|(weights, seed, run)| {
            let candidates = candidates_of(&weights);
            let mut rng = Rng::seeded(seed);
            let mut owners = Vec::with_capacity(SLOT_COUNT + run);
            while owners.len() < SLOT_COUNT {
                let owner = rng.below(candidates.len() as u64 + 2) as u16;
                // The next index stands for an owner that is gone, the one after it for an invalid
                // index.
                let owner = if usize::from(owner) == candidates.len() {
                    NO_OWNER
                } else {
                    owner
                };
                owners.resize(owners.len() + 1 + rng.below(run as u64) as usize, owner);
            }
            owners.truncate(SLOT_COUNT);
            (owners, candidates)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn any_table_is_balanced_with_the_fewest_changes((owners, candidates) in any_input()) {
            let placed = place(&owners, &candidates);
            if candidates.iter().all(|candidate| candidate.weight == 0) {
                prop_assert!(placed.iter().all(|&owner| owner == NO_OWNER));
            } else if let Err(error) = check(&owners, &candidates, &placed) {
                prop_assert!(false, "{}", error);
            }
            let pieces = |table: &[u16]| owner_ranges(table).count();
            prop_assert!(pieces(&placed) <= pieces(&owners) + candidates.len());
        }

        #[test]
        fn the_order_of_candidates_does_not_matter((owners, candidates) in any_input(), seed in any::<u64>()) {
            let mut rng = Rng::seeded(seed);
            let mut order: Vec<usize> = (0..candidates.len()).collect();
            for at in (1..order.len()).rev() {
                order.swap(at, rng.below(at as u64 + 1) as usize);
            }
            let shuffled: Vec<Candidate> = order.iter().map(|&index| candidates[index]).collect();
            let rename = |owner: u16| {
                let at = order.iter().position(|&index| index == usize::from(owner));
                at.map_or(NO_OWNER, |at| at as u16)
            };
            let renamed: Vec<u16> = owners.iter().map(|&owner| rename(owner)).collect();
            let expected: Vec<u16> = place(&owners, &candidates).into_iter().map(rename).collect();
            prop_assert_eq!(place(&renamed, &shuffled), expected);
        }
    }
}
