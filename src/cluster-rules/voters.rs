//! Choice of the voters: one for up to two members, three for up to four, five for more, spread
//! over as many zones as possible. Absent members count, so a voter that stops or fails stays one
//! until it is drained or replaced.
//!
//! Voters stay as long as they can. Each change costs a Raft round, and the cluster tolerates fewer
//! failures until it is complete.

use super::id::NodeId;
use larder_base::sort::ColdSort;

/// Member as a candidate for voting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterCandidate {
    pub id: NodeId,
    /// Failure domain; empty for none.
    pub zone: String,
    /// Whether the member is alive and not about to stop.
    pub is_eligible: bool,
}

/// Number of voters for this number of members.
pub fn voter_count(members: usize) -> usize {
    match members {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Chooses the voters, sorted by id, from the current ones and all members.
///
/// If too few members are eligible, ineligible voters stay: a smaller set would not tolerate more
/// failures. The result is empty only if there are no members.
pub fn choose(current: &[NodeId], members: &[VoterCandidate]) -> Vec<NodeId> {
    let count = voter_count(members.len());
    let mut chosen: Vec<&VoterCandidate> = members
        .iter()
        .filter(|member| current.contains(&member.id))
        .collect();
    chosen.cold_sort_by_key(|member| member.id);
    let mut spare: Vec<&VoterCandidate> = members
        .iter()
        .filter(|member| member.is_eligible && !current.contains(&member.id))
        .collect();
    spare.cold_sort_by_key(|member| member.id);

    // Eligible members replace ineligible voters first.
    while let Some(at) = chosen.iter().position(|member| !member.is_eligible) {
        if chosen.len() <= count && spare.is_empty() {
            break;
        }
        chosen.remove(at);
        if chosen.len() < count
            && let Some(best) = least_represented(&spare, &chosen)
        {
            chosen.push(spare.remove(best));
        }
    }

    while chosen.len() > count {
        chosen.remove(most_represented(&chosen));
    }
    while chosen.len() < count
        && let Some(best) = least_represented(&spare, &chosen)
    {
        chosen.push(spare.remove(best));
    }

    // An even number of voters tolerates no more failures than one voter less, and needs one more
    // to be up.
    if chosen.len().is_multiple_of(2) && chosen.len() > current.len() {
        spare.extend(chosen.pop());
    }

    // A zone with at least two voters more than another gives one of them up.
    while let Some(best) = least_represented(&spare, &chosen) {
        let last = most_represented(&chosen);
        if count_in_zone(&chosen, &chosen[last].zone)
            < count_in_zone(&chosen, &spare[best].zone) + 2
        {
            break;
        }
        chosen[last] = spare.remove(best);
    }

    if chosen.is_empty() {
        // No member is eligible.
        chosen.extend(members.iter().min_by_key(|member| member.id));
    }

    let mut ids: Vec<NodeId> = chosen.iter().map(|member| member.id).collect();
    ids.cold_sort();
    ids
}

fn count_in_zone(chosen: &[&VoterCandidate], zone: &str) -> usize {
    chosen.iter().filter(|member| member.zone == zone).count()
}

/// Index of the candidate whose zone has the fewest voters; ties go to the lowest id.
fn least_represented(spare: &[&VoterCandidate], chosen: &[&VoterCandidate]) -> Option<usize> {
    (0..spare.len()).min_by_key(|at| (count_in_zone(chosen, &spare[*at].zone), spare[*at].id))
}

/// Index of the voter to remove: the highest id in the zone with the most voters.
fn most_represented(chosen: &[&VoterCandidate]) -> usize {
    (0..chosen.len())
        .max_by_key(|at| (count_in_zone(chosen, &chosen[*at].zone), chosen[*at].id))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::proptest as property;

    use super::{NodeId, VoterCandidate, choose, voter_count};

    fn id(number: u8) -> NodeId {
        NodeId([number; 20])
    }

    fn candidates_in(zones: &[&str]) -> Vec<VoterCandidate> {
        let candidate = |(number, zone): (usize, &&str)| VoterCandidate {
            id: id(number as u8),
            zone: (*zone).to_owned(),
            is_eligible: true,
        };
        zones.iter().enumerate().map(candidate).collect()
    }

    #[track_caller]
    fn check(current: &[u8], members: &[VoterCandidate], expected: &[u8]) {
        let current: Vec<NodeId> = current.iter().map(|number| id(*number)).collect();
        let expected: Vec<NodeId> = expected.iter().map(|number| id(*number)).collect();
        assert_eq!(choose(&current, members), expected);
    }

    #[test]
    fn a_cluster_has_one_three_or_five_voters() {
        for (members, voters) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (500, 5)] {
            assert_eq!(voter_count(members), voters, "{members} members");
        }
        check(&[], &candidates_in(&[""; 4]), &[0, 1, 2]);
        check(&[1], &candidates_in(&[""; 4]), &[0, 1, 2]);
        check(&[0, 1, 2, 3, 4], &candidates_in(&[""; 4]), &[0, 1, 2]);
        check(&[1, 2, 5], &candidates_in(&[""; 2]), &[1]);
        check(&[], &[], &[]);
    }

    #[test]
    fn dead_voters_are_replaced_and_live_ones_stay() {
        let mut members = candidates_in(&[""; 4]);
        check(&[1, 2, 3], &members, &[1, 2, 3]);
        members[2].is_eligible = false;
        check(&[1, 2, 3], &members, &[0, 1, 3]);
        members[0].is_eligible = false;
        check(&[1, 2, 3], &members, &[1, 2, 3]);
        for member in &mut members {
            member.is_eligible = false;
        }
        check(&[], &members, &[0]);
    }

    /// With fewer voters, the next failure could stop a cluster of which a majority runs.
    #[test]
    fn absent_voters_stay() {
        for voters in [&[0, 1, 2][..], &[0, 1, 2, 3, 4]] {
            let mut members = candidates_in(&vec![""; voters.len()]);
            for absent in 1..members.len() {
                members[absent].is_eligible = false;
                check(voters, &members, voters);
            }
        }
    }

    #[test]
    fn voters_do_not_grow_to_an_even_number() {
        let mut members = candidates_in(&[""; 5]);
        members[0].is_eligible = false;
        check(&[2, 3, 4], &members, &[2, 3, 4]);
        check(&[4], &members, &[1, 2, 4]);
        members.truncate(3);
        check(&[2], &members, &[2]);
    }

    #[test]
    fn a_single_voter_that_drains_is_replaced() {
        let mut members = candidates_in(&[""; 2]);
        members[0].is_eligible = false;
        check(&[0], &members, &[1]);
    }

    #[test]
    fn voters_are_spread_over_zones() {
        check(&[], &candidates_in(&["a", "a", "b", "c"]), &[0, 2, 3]);
        check(
            &[0, 1, 2],
            &candidates_in(&["a", "a", "b", "c"]),
            &[0, 2, 3],
        );
        check(
            &[0, 1, 3],
            &candidates_in(&["a", "a", "a", "b"]),
            &[0, 1, 3],
        );
        check(
            &[],
            &candidates_in(&["a", "a", "a", "b", "b", "b", "c"]),
            &[0, 1, 3, 4, 6],
        );
    }

    property! {
        #[test]
        fn a_choice_is_valid_and_stable(
            members in proptest::collection::vec((0..4u8, proptest::bool::weighted(0.8)), 1..12),
            current in proptest::collection::btree_set(0..14u8, 0..6),
        ) {
            let members: Vec<VoterCandidate> = members
                .iter()
                .enumerate()
                .map(|(number, (zone, is_eligible))| VoterCandidate {
                    id: id(number as u8),
                    zone: zone.to_string(),
                    is_eligible: *is_eligible,
                })
                .collect();
            let current: Vec<NodeId> = current.into_iter().map(id).collect();
            let chosen = choose(&current, &members);
            assert!(!chosen.is_empty() && chosen.len() <= voter_count(members.len()));
            assert!(chosen.is_sorted() && chosen.windows(2).all(|pair| pair[0] != pair[1]));
            let eligible = members.iter().filter(|member| member.is_eligible).count();
            let is_chosen = |member: &&VoterCandidate| member.is_eligible && chosen.contains(&member.id);
            let chosen_eligible = members.iter().filter(is_chosen).count();
            let wanted = eligible.min(voter_count(members.len()));
            let is_odd = chosen.len() % 2 == 1;
            assert!(is_odd || chosen.len() <= current.len(), "the number grows only to an odd one");
            let would_be_even = is_odd && chosen.len() >= current.len() && chosen.len() < voter_count(members.len());
            assert!(chosen_eligible + usize::from(would_be_even) >= wanted, "eligible members come first");
            assert_eq!(choose(&chosen, &members), chosen, "the choice is stable");
        }
    }
}
