//! Forecasts for clusters with nodes that are away, new or full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Awaited, CopyProgress, KeyCount, NodeMemory, NodeSize, Situation, Step};
use crate::id::NodeId;
use crate::slot_table::examples::{
    commit, fail, lose, member, new_cluster, new_state, replicated, settle,
};
use crate::slot_table::{MembershipState, SlotTable, TableChange};
use larder_base::clock::UnixTime;

static NO_SIZES: BTreeMap<NodeId, NodeSize> = BTreeMap::new();

fn id(number: u8) -> NodeId {
    member(number).id
}

fn seen<'a>(table: &'a SlotTable, voters: &'a [NodeId]) -> Situation<'a> {
    Situation {
        table,
        voters,
        are_voters_changing: false,
        unreachable: Vec::new(),
        unable_to_vote: &[],
        sizes: &NO_SIZES,
    }
}

/// Three nodes with 1,000 keys each, which use this many percent of their memory.
fn sizes(table: &SlotTable, used_bytes: u64) -> BTreeMap<NodeId, NodeSize> {
    let size = |id| NodeSize {
        memory: NodeMemory {
            used_bytes,
            limit_bytes: 100,
        },
        key_count: KeyCount {
            keys: 1_000,
            slots: table.owned_slots(id).len() as u64,
        },
    };
    (0..3)
        .map(|number| (id(number), size(id(number))))
        .collect()
}

#[track_caller]
fn refuses(situation: &Situation<'_>, step: Step, reason: &str) {
    let obstacle = situation.forecast(step);
    assert!(
        obstacle
            .as_ref()
            .is_some_and(|obstacle| obstacle.reason.contains(reason)),
        "{obstacle:?}"
    );
}

#[test]
fn a_replacement_is_complete_when_the_new_node_votes() {
    let mut table = replicated(3, 1);
    lose(&mut table, 0);
    commit(&mut table, &TableChange::Join(member(3)));
    settle(&mut table);
    let voters = [0, 1, 2, 3].map(id);
    for step in [
        Step::Proceed(None),
        Step::Proceed(Some(id(3))),
        Step::StopAny,
    ] {
        let awaited =
            |situation: Situation<'_>| situation.forecast(step).map(|obstacle| obstacle.awaited);
        for incomplete in [&voters[..3], &voters[1..3], &voters, &[]] {
            assert_eq!(
                awaited(seen(&table, incomplete)),
                Some(Some(Awaited::Voters)),
                "{incomplete:?}"
            );
        }
        let complete = seen(&table, &voters[1..]);
        assert!(
            awaited(Situation {
                are_voters_changing: true,
                ..complete.clone()
            })
            .is_some()
        );
        assert!(
            awaited(Situation {
                unable_to_vote: &voters[3..],
                ..complete.clone()
            })
            .is_some()
        );
        assert_eq!(awaited(complete), None);
    }
}

#[test]
fn a_node_that_is_away_keeps_the_others_from_restarting() {
    let mut table = replicated(3, 1);
    let voters = [0, 1, 2].map(id);
    lose(&mut table, 0);
    settle(&mut table);
    let situation = seen(&table, &voters);
    assert_eq!(situation.forecast(Step::Proceed(None)), None);
    refuses(&situation, Step::StopAny, "node-0 is down");
    assert_eq!(situation.forecast(Step::Drain(id(0))), None);
    assert_eq!(
        situation.forecast(Step::Drain(id(1))),
        None,
        "two members have one voter"
    );
}

#[test]
fn the_only_voter_of_two_nodes_may_stop() {
    let table = replicated(2, 1);
    let voters = [id(0)];
    for step in [Step::StopAny, Step::Drain(id(0))] {
        assert_eq!(seen(&table, &voters).forecast(step), None);
    }
}

#[test]
fn the_only_voter_needs_a_successor_that_can_vote() {
    let table = replicated(2, 1);
    let voters = [id(0)];
    let situation = Situation {
        unable_to_vote: &[id(1)],
        ..seen(&table, &voters)
    };
    refuses(&situation, Step::Drain(id(0)), "voters would be left");
}

#[test]
fn the_last_node_cannot_drain() {
    let table = new_cluster(1, 1);
    let voters = [id(0)];
    refuses(
        &seen(&table, &voters),
        Step::Drain(id(0)),
        "the users and rules",
    );
    refuses(&seen(&table, &voters), Step::StopAny, "no other node");
}

#[test]
fn keys_without_another_copy_are_counted() {
    let mut table = new_cluster(3, 0);
    let voters = [0, 1, 2].map(id);
    let sizes = sizes(&table, 10);
    let alone = Situation {
        sizes: &sizes,
        unreachable: voters[1..].to_vec(),
        ..seen(&table, &voters)
    };
    refuses(&alone, Step::Recover, "about 2,000 keys would be lost");
    fail(&mut table, &[0]);
    let situation = Situation {
        sizes: &sizes,
        ..seen(&table, &voters)
    };
    refuses(
        &situation,
        Step::Drain(id(0)),
        "about 1,000 keys would be lost; start the node again",
    );
}

#[test]
fn nodes_that_drain_together_need_room_together() {
    let mut table = new_cluster(3, 0);
    let voters = [0, 1, 2].map(id);
    let sizes = sizes(&table, 50);
    assert_eq!(
        Situation {
            sizes: &sizes,
            ..seen(&table, &voters)
        }
        .forecast(Step::Drain(id(0))),
        None
    );
    let drain = new_state(&table, 1, MembershipState::Draining);
    commit(&mut table, &drain);
    let situation = Situation {
        sizes: &sizes,
        ..seen(&table, &voters)
    };
    refuses(&situation, Step::Drain(id(0)), "about 1000 keys");
}

#[test]
fn the_loss_of_a_zone_may_cost_the_quorum_or_keys() {
    let harm = |zones: [&str; 4], voters: [u8; 3]| {
        // The replicas are placed before the members have zones.
        let mut table = replicated(4, 1);
        for (number, zone) in (0..).zip(zones) {
            let index = table.index_of(id(number)).expect("a member");
            table.members[index].zone = zone.to_owned();
        }
        seen(&table, &voters.map(id))
            .harm_of_zone_loss()
            .unwrap_or_default()
    };
    assert_eq!(
        harm([""; 4], [0, 1, 2]) + &harm(["a", "b", "c", "d"], [0, 1, 2]),
        ""
    );
    assert!(harm(["a", "a", "b", "b"], [0, 1, 2]).starts_with("without the zone a, 1 of 3 voters"));
    assert!(harm(["a", "a", "b", "c"], [1, 2, 3]).contains("no copy on a node that stays"));
}

#[test]
fn full_nodes_show_their_wait_for_a_missing_one_instead_of_an_estimate() {
    let mut table = replicated(3, 1);
    fail(&mut table, &[2]);
    let mut progress = CopyProgress::default();
    progress.record(&Arc::new(table.clone()), UnixTime::ZERO);

    // Some slots happen to fit.
    let (start, _) = table.under_replicated_slots().to_ranges()[0];
    let mut ranges = table.ranges.iter_mut();
    let range = ranges.find(|range| range.start == start);
    let range = range.expect("a range begins there");
    range.in_sync[0] = 1 - range.owner;
    let now = UnixTime::ZERO + Duration::from_secs(60);
    progress.record(&Arc::new(table.clone()), now);

    let shown = |used_percent, evicts| {
        let sizes = sizes(&table, used_percent);
        let situation = Situation {
            sizes: &sizes,
            ..seen(&table, &[])
        };
        let progress = progress.clone().with_room(&situation, evicts);
        let mut line = String::new();
        progress.append_to(&mut line, now);
        (line, progress.time_left(now).is_some())
    };
    for (used_percent, evicts, end, has_estimate) in [
        (100, true, "until 00:05:00 UTC; then they evict keys", false),
        (100, false, "their policy allows no evictions", false),
        (30, true, "left, probably without evictions", true),
    ] {
        let (line, is_estimated) = shown(used_percent, evicts);
        assert!(line.ends_with(end), "{line}");
        assert_eq!(is_estimated, has_estimate, "{line}");
    }
}
