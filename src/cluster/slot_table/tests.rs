//! Tests of the slot table, and example tables for other tests.

use std::collections::BTreeSet;

use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::proptest as property;

use super::{
    ChangeError, ClientAddress, ClientNetwork, ClusterId, Member, MembershipState, NodeId, SlotTable,
    TableChange, TableVersion, VERSIONS_PER_GENERATION,
};
use crate::base::slot::{SLOT_COUNT, UNITS_MAX};
use crate::cluster::generation::Generation;
use crate::cluster::migration_backoff::MigrationBackoff;
use crate::cluster::rebalance;
use crate::cluster::slot_table::in_sync::ReplicaChange;

/// First process of node `number`.
pub(crate) fn member(number: u8) -> Member {
    let client =
        ClientAddress { host: "127.0.0.1".to_owned(), port: 7000 + u16::from(number), ..Default::default() };
    Member {
        id: NodeId([number; 20]),
        incarnation: 1,
        client_address: client,
        peer_address: ([127, 0, 0, 1], 17000 + u16::from(number)).into(),
        zone: String::new(),
        weight: 1,
        state: MembershipState::Active,
        lease_ms: 2_000,
    }
}

/// Table after node 0 has created the cluster, the others have joined one by one, and all slots have migrated.
pub(crate) fn table_of(count: u8) -> SlotTable {
    let mut table = SlotTable::default();
    let bootstrap = TableChange::Bootstrap { cluster: ClusterId(7), members: vec![member(0)], replicas: 0 };
    table.apply(&bootstrap).expect("the first change");
    for number in 1..count {
        table.apply(&TableChange::Join(member(number))).expect("a new member");
    }
    finish_migrations(&mut table);
    table
}

/// Runs all planned migrations until the slots are balanced.
pub(crate) fn finish_migrations(table: &mut SlotTable) {
    while let Some(&(start, end, source, target)) =
        rebalance::plan(table, &BTreeSet::new(), &MigrationBackoff::default(), 0).first()
    {
        let begin = TableChange::StartMigration { start, end, source, target };
        let id = table.apply(&begin).expect("a planned migration");
        table.apply(&TableChange::CommitMigration { id }).expect("a running migration");
    }
}

#[test]
fn clients_get_addresses_of_their_network() {
    let mut client = ClientAddress {
        host: "10.0.0.1".to_owned(),
        port: 6379,
        hostname: "one".to_owned(),
        ..ClientAddress::default()
    };
    assert_eq!(client.endpoint_for(ClientNetwork::Internal), ("10.0.0.1", 6379));
    assert_eq!(
        client.endpoint_for(ClientNetwork::External),
        ("10.0.0.1", 6379),
        "no other address is announced"
    );
    assert_eq!(client.hostname_for(ClientNetwork::External), Some("one"));
    client.external_host = "203.0.113.5".to_owned();
    client.external_port = 7001;
    assert_eq!(client.endpoint_for(ClientNetwork::Internal), ("10.0.0.1", 6379));
    assert_eq!(client.endpoint_for(ClientNetwork::External), ("203.0.113.5", 7001));
    assert_eq!(client.hostname_for(ClientNetwork::Internal), Some("one"));
    assert_eq!(
        client.hostname_for(ClientNetwork::External),
        None,
        "the name belongs to the internal address"
    );
}

#[test]
fn slots_are_shared_equally() {
    let table = table_of(3);
    table.validate().expect("a valid table");
    let counts = table.slot_counts();
    assert_eq!(counts.iter().sum::<u32>() as usize, SLOT_COUNT);
    assert!(counts.iter().all(|count| (5461..=5462).contains(count)), "{counts:?}");
    assert_eq!(table.target_owners(), table.owners());
}

#[test]
fn the_first_members_share_the_slots_without_migrations() {
    let mut table = SlotTable::default();
    let members = vec![member(2), member(0), member(1)];
    table
        .apply(&TableChange::Bootstrap { cluster: ClusterId(1), members, replicas: 0 })
        .expect("the first change");
    table.validate().expect("a valid table");
    assert!(table.slot_counts().iter().all(|count| (5461..=5462).contains(count)));
    assert_eq!(table.ranges.len(), 3, "one range per member");
    assert_eq!(
        table.apply(&TableChange::Bootstrap { cluster: ClusterId(2), members: vec![], replicas: 0 }),
        Err(ChangeError::AlreadyBootstrapped)
    );
}

#[test]
fn the_slots_of_a_leaving_member_go_to_the_others() {
    let mut table = table_of(3);
    let before = table.owners();
    table.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 }).expect("a member");
    table.validate().expect("a valid table");
    assert_eq!(table.members.len(), 2);
    for (slot, owner) in before.iter().enumerate() {
        let now = table.owner(slot as u16).expect("an owner").id;
        assert!(
            *owner == 1 || now == member(*owner as u8).id,
            "slot {slot} moved although its owner is alive"
        );
    }
    let second = table.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 });
    assert_eq!(second, Err(ChangeError::Stale));
}

#[test]
fn a_restarted_member_owns_its_slots_empty() {
    let mut table = table_of(2);
    let slot = table.merged_ranges(member(1).id)[0].0;
    assert_ne!(table.range_containing(slot).expect("a range").continues, 0, "a migration brought it");
    let mut restarted = member(1);
    restarted.incarnation = 2;
    let version = table.apply(&TableChange::Join(restarted.clone())).expect("a newer process");
    let range = *table.range_containing(slot).expect("a range");
    assert_eq!((range.epoch, range.continues), (version, 0));
    assert_eq!(table.apply(&TableChange::Join(restarted)), Err(ChangeError::NoChange));
    assert_eq!(table.apply(&TableChange::Join(member(1))), Err(ChangeError::Stale));
}

/// Metadata that was sent before a drain may arrive after it. It must not cancel the drain.
#[test]
fn late_metadata_does_not_cancel_a_drain() {
    let mut table = table_of(2);
    let id = member(1).id;
    let drains = MembershipState::Draining;
    table.apply(&TableChange::SetMemberState { id, incarnation: 1, state: drains }).expect("a member");
    assert_eq!(table.apply(&TableChange::Join(member(1))), Err(ChangeError::NoChange));
    let moved = Member { zone: "b".to_owned(), ..member(1) };
    table.apply(&TableChange::Join(moved)).expect("another zone");
    let known = table.member(id).expect("a member");
    assert_eq!((known.zone.as_str(), known.state), ("b", drains));
    let restarted = Member { incarnation: 2, ..member(1) };
    table.apply(&TableChange::Join(restarted)).expect("a newer process");
    assert_eq!(table.member(id).expect("a member").state, MembershipState::Active);
}

#[test]
fn a_migration_is_committed_once_and_only_between_live_processes() {
    let mut table = table_of(2);
    let source = member(0).id;
    let target = member(1).id;
    let (start, _) = table.merged_ranges(source)[0];
    let begin = TableChange::StartMigration { start, end: start + 3, source, target };
    let id = table.apply(&begin).expect("a migration");
    assert_eq!(table.apply(&begin), Err(ChangeError::NotMigratable), "the slots are migrating");
    let version = table.apply(&TableChange::CommitMigration { id }).expect("a running migration");
    assert_eq!(table.apply(&TableChange::CommitMigration { id }), Err(ChangeError::UnknownMigration));
    let range = table.range_containing(start).expect("a range");
    assert_eq!(
        (table.owner(start).expect("an owner").id, range.epoch, range.continues),
        (target, version, 1)
    );

    let begin = TableChange::StartMigration { start: start + 4, end: start + 4, source, target };
    let id = table.apply(&begin).expect("a migration");
    let mut restarted = member(1);
    restarted.incarnation = 2;
    table.apply(&TableChange::Join(restarted)).expect("a newer process");
    assert_eq!(table.apply(&TableChange::CommitMigration { id }), Err(ChangeError::UnknownMigration));
}

#[test]
fn a_draining_member_loses_all_slots() {
    let mut table = table_of(3);
    let drain =
        TableChange::SetMemberState { id: member(2).id, incarnation: 1, state: MembershipState::Draining };
    table.apply(&drain).expect("a member");
    finish_migrations(&mut table);
    assert_eq!(table.slot_counts()[2], 0);
    table.validate().expect("a valid table");
}

#[test]
fn a_recovery_outranks_every_version() {
    let mut table = table_of(2);
    let survivors = table_of(1);
    let version = table.version + VERSIONS_PER_GENERATION;
    let recovery = TableChange::Recover { generation: Generation(1), table: Box::new(survivors) };
    assert_eq!(table.apply(&recovery), Ok(version));
    let recovered = TableVersion { generation: Generation(1), version };
    assert_eq!((table.full_version(), table.members.len()), (recovered, 1));
    assert_eq!(table.apply(&recovery), Err(ChangeError::Stale));
}

fn any_change() -> impl Strategy<Value = TableChange> {
    let ids = (0..6u8, 0..6u8);
    let known = 0..80u64;
    let slots = (0..SLOT_COUNT as u16, 0..64u16);
    prop_oneof![
        (0..6u8, 1..4u64, 0..4u64).prop_map(|(number, incarnation, weight)| {
            TableChange::Join(Member { incarnation, weight, ..member(number) })
        }),
        (0..6u8, 1..4u64)
            .prop_map(|(number, incarnation)| TableChange::Leave { id: member(number).id, incarnation }),
        (0..6u8, 1..4u64, any::<bool>()).prop_map(|(number, incarnation, drains)| {
            TableChange::SetMemberState {
                id: member(number).id,
                incarnation,
                state: if drains { MembershipState::Draining } else { MembershipState::Active },
            }
        }),
        (slots.clone(), ids.clone()).prop_map(|((start, length), (source, target))| {
            TableChange::StartMigration {
                start,
                end: start.saturating_add(length),
                source: member(source).id,
                target: member(target).id,
            }
        }),
        (slots.clone(), ids.clone(), known.clone(), any::<bool>()).prop_map(
            |((start, length), ids, known, joins)| {
                TableChange::SetInSync {
                    id: member(ids.0).id,
                    incarnation: 1,
                    changes: vec![ReplicaChange {
                        replica: member(ids.1).id,
                        replica_incarnation: 1,
                        joins,
                        slots: vec![(start, start.saturating_add(length))],
                    }],
                    known,
                }
            }
        ),
        (slots, ids, known).prop_map(|((start, length), ids, known)| TableChange::HandOver {
            id: member(ids.0).id,
            incarnation: 1,
            slots: vec![(start, start.saturating_add(length), member(ids.1).id)],
            known,
        }),
        (0..5u8).prop_map(TableChange::SetReplicas),
        (1..80u64).prop_map(|id| TableChange::CommitMigration { id }),
        (1..80u64).prop_map(|id| TableChange::CancelMigration { id }),
        (1..80u64).prop_map(|removed_at| TableChange::ForgetAbsent { removed_at }),
        Just(TableChange::Bootstrap {
            cluster: ClusterId(9),
            members: (0..3).map(member).collect(),
            replicas: 0
        }),
    ]
}

property! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
    #[test]
    fn any_changes_leave_a_valid_table(changes in proptest::collection::vec(any_change(), 1..60)) {
        let mut table = SlotTable::default();
        assert_eq!(table.apply(&TableChange::Join(member(0))), Err(ChangeError::Stale), "no cluster exists yet");
        let bootstrap = TableChange::Bootstrap { cluster: ClusterId(9), members: vec![member(0)], replicas: 0 };
        table.apply(&bootstrap).expect("the first change");
        for change in &changes {
            let before = table.clone();
            match table.apply(change) {
                Ok(version) => assert_eq!(version, before.version + 1),
                Err(_) => assert_eq!(table, before, "a refused change changes nothing"),
            }
            table.validate().unwrap_or_else(|error| panic!("{error} after {change:?}"));
            if table.members.iter().any(|member| member.weight > 0) && !table.ranges.is_empty() {
                let unowned = table.owners().iter().filter(|owner| **owner == super::NO_OWNER).count();
                assert_eq!(unowned, 0, "slots have no owner after {change:?}");
            }
        }
        let encoded = postcard::to_allocvec(&table).expect("encodes");
        let decoded: SlotTable = postcard::from_bytes(&encoded).expect("decodes");
        assert_eq!((decoded.digest(), &decoded), (table.digest(), &table));
    }
}

#[test]
fn units_behind_the_slots_are_placed_replicated_and_failed_over() {
    let mut table = table_of(3);
    let last = UNITS_MAX as u16 - 1;
    table.ranges.push(super::entries::UNOWNED.to_range(SLOT_COUNT as u16, last));
    table.apply(&TableChange::Join(member(3))).expect("a new member");
    table.apply(&TableChange::SetReplicas(1)).expect("a new number");
    assert_eq!(table.slot_counts().iter().sum::<u32>() as usize, UNITS_MAX);
    assert!(table.validate().is_err(), "no node serves them yet");

    let source = table.owner(last).expect("an owner").id;
    let target = table.members.iter().map(|member| member.id).find(|id| *id != source).expect("another");
    let id = table
        .apply(&TableChange::StartMigration { start: last, end: last, source, target })
        .expect("a start");
    table.apply(&TableChange::CommitMigration { id }).expect("a commit");
    assert_eq!(table.in_sync(last).map(|member| member.id).collect::<Vec<_>>(), [source]);
    let owner = table.owner(last - 1).expect("an owner").id;
    let has_unit = |change: &ReplicaChange| {
        change.slots.iter().any(|(start, end)| (*start..=*end).contains(&(last - 1)))
    };
    assert!(table.replica_plan(&[]).changes(owner).iter().any(has_unit));

    table.apply(&TableChange::Leave { id: target, incarnation: 1 }).expect("a member");
    assert_eq!(table.owner(last).map(|member| member.id), Some(source));
    assert_eq!(table.validate_units(UNITS_MAX), Ok(()));
}
