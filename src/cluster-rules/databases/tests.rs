//! Tests of the placement of databases.

use larder_base::slot::SpreadDatabase;
use std::collections::BTreeSet;

use super::{first_placement, relief};
use crate::generation::Generation;
use crate::health::{HealthStatus, Observations, assess};
use crate::id::NodeId;
use crate::rebalance;
use crate::slot_table::examples::{
    absent, commit, emptied_since, end_of_wait, fail, member, new_cluster, new_state, range,
    replicated, resumed, run_primaries, settle,
};
use crate::slot_table::{ChangeError, Member, MembershipState, SlotTable, TableChange};
use larder_base::slot::{SLOT_COUNT, Slot};

fn slot(database: usize) -> Slot {
    SpreadDatabase::default()
        .slot_of_database(database)
        .expect("a database")
}

fn first_use(table: &SlotTable, database: usize) -> TableChange {
    TableChange::PlaceDatabase(first_placement(table, slot(database), None).expect("a member"))
}

fn with_databases(mut table: SlotTable, databases: &[usize]) -> SlotTable {
    for &database in databases {
        let change = first_use(&table, database);
        commit(&mut table, &change);
    }
    table.validate().expect("a valid table");
    table
}

/// The number of the node that owns a database.
fn owner(table: &SlotTable, database: usize) -> u8 {
    table.owner(slot(database).number()).expect("an owner").id.0[0]
}

fn replicas(table: &SlotTable, database: usize) -> Vec<u8> {
    table
        .in_sync(slot(database).number())
        .map(|replica| replica.id.0[0])
        .collect()
}

fn move_to(database: usize, number: u8) -> TableChange {
    TableChange::MoveDatabase {
        slot: slot(database).number(),
        to: member(number).id,
    }
}

#[test]
fn databases_are_placed_apart_with_replicas_in_sync_and_change_no_hash_slot() {
    let before = replicated(3, 1);
    let mut table = with_databases(before.clone(), &[15, 1, 2]);
    assert_eq!(
        [15, 1, 2].map(|database| owner(&table, database)),
        [0, 2, 1]
    );
    assert_eq!(
        [15, 1, 2].map(|database| replicas(&table, database).len()),
        [1; 3]
    );
    assert!(table.range_containing(slot(3).number()).is_none());
    assert_eq!(
        table
            .used_databases()
            .iter()
            .map(|slot| table.spread.database_of(slot))
            .collect::<Vec<_>>(),
        [1, 2, 15]
    );
    assert_eq!(settle(&mut table), [0; 3]);
    assert_eq!(
        (table.hash_ranges(), table.slot_counts()),
        (&before.ranges[..], before.slot_counts())
    );
}

#[test]
fn a_first_use_is_for_the_databases_and_members_that_the_node_has_seen() {
    let mut table = replicated(3, 1);
    let [first, second] = [1, 2].map(|database| first_use(&table, database));
    commit(&mut table, &first);
    assert_eq!(table.apply(&first), Err(ChangeError::NoChange));
    assert_eq!(table.apply(&second), Err(ChangeError::Outdated));
    let second = first_use(&table, 2);
    fail(&mut table, &[2]);
    assert_eq!(table.apply(&second), Err(ChangeError::Outdated));
}

#[test]
fn replicas_of_databases_are_in_other_zones() {
    let mut table = new_cluster(4, 1);
    for (member, zone) in table.members.iter_mut().zip(["a", "a", "a", "b"]) {
        member.zone = zone.to_owned();
    }
    let table = with_databases(table, &[1, 2]);
    assert_eq!([replicas(&table, 1), replicas(&table, 2)], [[3], [3]]);
}

#[test]
fn joins_and_weights_move_no_database_and_no_replica() {
    let mut table = with_databases(replicated(2, 1), &[1, 2, 3, 4]);
    let before = table.database_ranges().to_vec();
    for joining in [
        member(2),
        Member {
            weight: 50,
            ..member(3)
        },
    ] {
        commit(&mut table, &TableChange::Join(joining));
        settle(&mut table);
    }
    assert_eq!(table.database_ranges(), before);
    assert_eq!(table.slot_counts().iter().sum::<u32>() as usize, SLOT_COUNT);
}

#[test]
fn a_drain_moves_a_database_to_the_node_with_the_fewest() {
    for count in [0, 1] {
        let mut table = with_databases(replicated(3, count), &[1, 2]);
        let before = table.clone();
        let leaving = owner(&table, 2);
        commit(
            &mut table,
            &new_state(&before, leaving, MembershipState::Draining),
        );
        settle(&mut table);
        commit(
            &mut table,
            &TableChange::Leave {
                id: member(leaving).id,
                incarnation: 1,
                may_return: false,
            },
        );
        assert_eq!(owner(&table, 1), owner(&before, 1));
        assert_ne!(owner(&table, 2), owner(&table, 1));
        assert!(emptied_since(&table, before.version).is_empty());
    }
}

#[test]
fn a_database_stays_with_its_replica_after_a_failover() {
    for is_noticed in [true, false] {
        let mut table = with_databases(replicated(3, 1), &[1]);
        let heir = replicas(&table, 1)[0];
        let version = table.version;
        if is_noticed {
            fail(&mut table, &[0]);
        }
        commit(
            &mut table,
            &TableChange::Join(Member {
                incarnation: 2,
                ..member(0)
            }),
        );
        settle(&mut table);
        assert_eq!((owner(&table, 1), replicas(&table, 1).len()), (heir, 1));
        assert!(emptied_since(&table, version).is_empty());
    }
}

#[test]
fn a_database_is_handed_over_for_a_restart_and_returns() {
    let mut table = with_databases(replicated(3, 1), &[1]);
    let before = table.clone();
    commit(
        &mut table,
        &new_state(&before, 0, MembershipState::Restarting),
    );
    run_primaries(&mut table, &BTreeSet::new());
    assert_eq!(owner(&table, 1), replicas(&before, 1)[0]);
    commit(
        &mut table,
        &absent(&before, &[0], MembershipState::Restarting, 60),
    );
    commit(&mut table, &resumed(&before, 0));
    settle(&mut table);
    assert_eq!(owner(&table, 1), 0);
    assert!(emptied_since(&table, before.version).is_empty());
}

#[test]
fn a_restart_of_all_nodes_and_a_recovery_keep_the_databases() {
    let before = with_databases(replicated(3, 1), &[1, 2, 3]);
    let mut table = before.clone();
    commit(
        &mut table,
        &absent(&before, &[0, 1, 2], MembershipState::Restarting, 60),
    );
    for number in [2, 0, 1] {
        commit(&mut table, &resumed(&before, number));
    }
    let recovery = TableChange::Recover {
        generation: Generation(1 << 20),
        table: Box::new(table.clone()),
    };
    commit(&mut table, &recovery);
    settle(&mut table);
    for number in (1..=3).map(|database| slot(database).number()) {
        let [now, then] = [&table, &before].map(|table| range(table, number));
        assert_eq!((now.owner, now.epoch), (then.owner, then.epoch));
    }
}

#[test]
fn a_database_without_a_copy_waits_for_its_owner_and_then_starts_empty() {
    let mut table = new_cluster(3, 0);
    commit(&mut table, &TableChange::Join(member(3)));
    let new = first_placement(&table, slot(1), Some(member(3).id)).expect("a member");
    commit(&mut table, &TableChange::PlaceDatabase(new));
    let version = table.version;
    fail(&mut table, &[3]);
    let seen = Observations {
        table: &table,
        voters: &[],
        unreachable: &[],
        unable_to_vote: &[],
        distant_voters: &[],
        missing_lease: None,
    };
    let health = assess(&seen);
    assert_eq!(health.status, HealthStatus::Down);
    assert!(
        health
            .reason
            .starts_with("database 1 is not served, because node-3"),
        "{}",
        health.reason
    );
    let end = end_of_wait(&table, 3);
    commit(&mut table, &end);
    assert!(table.unserved_slots().is_empty() && emptied_since(&table, version).contains(slot(1)));
}

#[test]
fn an_operator_moves_a_database_to_a_node_that_accepts_slots() {
    let mut table = with_databases(replicated(3, 1), &[1]);
    assert_eq!(table.apply(&move_to(1, 0)), Err(ChangeError::NoChange));
    assert_eq!(table.apply(&move_to(1, 9)), Err(ChangeError::NoTarget));
    assert_eq!(
        table.apply(&move_to(2, 1)),
        Err(ChangeError::InvalidPlacement)
    );
    table
        .apply(&TableChange::Join(member(3)))
        .expect("a new member");
    let placement = TableChange::Place(rebalance::place(&table));
    table.apply(&move_to(1, 3)).expect("a member");
    commit(&mut table, &placement);
    // A new node gets its first hash slot although it has a database.
    let newcomers: BTreeSet<NodeId> = [member(3).id].into();
    run_primaries(&mut table, &newcomers);
    assert_eq!(
        (
            owner(&table, 1),
            replicas(&table, 1).len(),
            table.slot_counts()[3]
        ),
        (3, 1, 1)
    );
}

#[test]
fn a_join_relieves_only_crowded_nodes_and_comes_to_rest() {
    for (bytes, expected_moves) in [(10, 0), (20, 2)] {
        let mut table = with_databases(replicated(3, 1), &[1, 2, 3, 4, 5]);
        let next = |table: &SlotTable| relief::next_move(table, |_| Some(bytes), |_| 100);
        assert_eq!(next(&table), None);

        commit(&mut table, &TableChange::Join(member(3)));
        settle(&mut table);
        let mut moves = 0;
        while let Some(change) = next(&table) {
            commit(&mut table, &change);
            settle(&mut table);
            moves += 1;
        }

        assert_eq!(moves, expected_moves);
        assert_eq!((1..=5).filter(|db| owner(&table, *db) == 3).count(), moves);
    }
}
