//! Tests of the slot table.

use std::collections::BTreeSet;

use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::proptest as property;

use super::examples::{
    absent, commit, emptied_since, end_of_wait, lose, member, migrate, new_state, range,
    replicated, resumed, settle, step, table_of,
};
use super::{
    Assignment, ChangeError, ClientAddress, ClientNetwork, ClusterId, FullVersion, Member,
    MembershipState, Placement, SlotTable, TableChange, TableVersion, VERSIONS_PER_GENERATION,
};
use crate::generation::Generation;
use crate::rebalance;
use crate::slot_set::SlotSet;
use crate::slot_table::in_sync::ReplicaChange;
use larder_base::clock::UnixTime;
use larder_base::slot::SLOT_COUNT;

#[test]
fn clients_get_addresses_of_their_network() {
    let mut client = ClientAddress {
        host: "10.0.0.1".to_owned(),
        port: 6379,
        hostname: "one".to_owned(),
        ..ClientAddress::default()
    };
    assert_eq!(
        client.endpoint_for(ClientNetwork::Internal),
        ("10.0.0.1", 6379)
    );
    assert_eq!(
        client.endpoint_for(ClientNetwork::External),
        ("10.0.0.1", 6379),
        "no other address is announced"
    );
    assert_eq!(client.hostname_for(ClientNetwork::External), Some("one"));
    client.external_host = "203.0.113.5".to_owned();
    client.external_port = 7001;
    assert_eq!(
        client.endpoint_for(ClientNetwork::Internal),
        ("10.0.0.1", 6379)
    );
    assert_eq!(
        client.endpoint_for(ClientNetwork::External),
        ("203.0.113.5", 7001)
    );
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
    assert!(
        counts.iter().all(|count| (5461..=5462).contains(count)),
        "{counts:?}"
    );
    assert_eq!(table.target_owners(), table.owners());
}

#[test]
fn the_first_members_share_the_slots_without_migrations() {
    let mut table = SlotTable::default();
    let members = vec![member(2), member(0), member(1)];
    commit(
        &mut table,
        &TableChange::Bootstrap {
            cluster: ClusterId(1),
            spread: Default::default(),
            members,
            replicas: 0,
        },
    );
    table.validate().expect("a valid table");
    assert!(
        table
            .slot_counts()
            .iter()
            .all(|count| (5461..=5462).contains(count))
    );
    assert_eq!(table.ranges.len(), 3, "one range per member");
    assert_eq!(
        table.apply(&TableChange::Bootstrap {
            cluster: ClusterId(2),
            spread: Default::default(),
            members: vec![],
            replicas: 0
        }),
        Err(ChangeError::AlreadyBootstrapped)
    );
}

#[test]
fn the_slots_of_a_lost_member_go_to_the_others() {
    let mut table = table_of(3);
    let before = table.owners();
    lose(&mut table, 1);
    table.validate().expect("a valid table");
    assert_eq!(table.slot_counts(), [8192, 0, 8192]);
    for (slot, owner) in before.iter().enumerate() {
        let now = table.owner(slot as u16).expect("an owner").id;
        assert!(
            *owner == 1 || now == member(*owner as u8).id,
            "slot {slot} moved although its owner is alive"
        );
    }
    let second = table.apply(&absent(&table, &[1], MembershipState::Active, 10));
    assert_eq!(second, Err(ChangeError::Stale));
}

#[test]
fn a_restarted_member_owns_its_slots_empty() {
    let mut table = table_of(2);
    let slot = table.merged_ranges(member(1).id)[0].0;
    assert_ne!(
        table.range_containing(slot).expect("a range").continues,
        TableVersion::NONE,
        "a migration brought it"
    );
    let mut restarted = member(1);
    restarted.incarnation = 2;
    commit(&mut table, &TableChange::Join(restarted.clone()));
    let range = range(&table, slot);
    assert_eq!(
        (range.owner, range.epoch, range.continues),
        (1, table.version, TableVersion::NONE)
    );
    assert_eq!(
        table.apply(&TableChange::Join(restarted)),
        Err(ChangeError::NoChange)
    );
    assert_eq!(
        table.apply(&TableChange::Join(member(1))),
        Err(ChangeError::Stale)
    );
}

/// Metadata that was sent before a drain may arrive after it. It must not cancel the drain.
#[test]
fn late_metadata_does_not_cancel_a_drain() {
    let mut table = table_of(2);
    let id = member(1).id;
    let drains = MembershipState::Draining;
    table
        .apply(&TableChange::SetMemberState {
            id,
            incarnation: 1,
            state: drains,
        })
        .expect("a member");
    assert_eq!(
        table.apply(&TableChange::Join(member(1))),
        Err(ChangeError::NoChange)
    );
    let moved = Member {
        zone: "b".to_owned(),
        ..member(1)
    };
    table
        .apply(&TableChange::Join(moved))
        .expect("another zone");
    let known = table.member(id).expect("a member");
    assert_eq!((known.zone.as_str(), known.state), ("b", drains));
    let restarted = Member {
        incarnation: 2,
        ..member(1)
    };
    table
        .apply(&TableChange::Join(restarted))
        .expect("a newer process");
    assert_eq!(
        table.member(id).expect("a member").state,
        MembershipState::Active
    );
}

#[test]
fn a_hand_over_is_committed_once_and_only_between_live_processes() {
    let mut table = table_of(2);
    let id = member(0).id;
    let to = member(1).id;
    let (start, _) = table.merged_ranges(id)[0];
    let hand_over = |slot| TableChange::HandOver {
        id,
        incarnation: 1,
        to,
        slots: vec![(slot, slot)],
        known: TableVersion::MAX,
    };
    assert_eq!(
        table.apply(&hand_over(start)),
        Err(ChangeError::NoChange),
        "the target is not in sync"
    );
    let before = range(&table, start);
    migrate(&mut table, start, to);
    assert_eq!(table.apply(&hand_over(start)), Err(ChangeError::NoChange));
    let after = range(&table, start);
    assert_eq!(
        (after.owner, after.epoch, after.continues),
        (1, table.version, before.epoch)
    );
    assert_eq!(
        table.in_sync(start).count(),
        0,
        "the cluster has no replicas"
    );

    let slots = vec![(start + 1, start + 1)];
    let changes = vec![ReplicaChange {
        replica: to,
        replica_incarnation: 1,
        joins: true,
        slots,
    }];
    commit(
        &mut table,
        &TableChange::SetInSync {
            id,
            incarnation: 1,
            changes,
            known: TableVersion::MAX,
        },
    );
    let restarted = TableChange::Join(Member {
        incarnation: 2,
        ..member(1)
    });
    for end in [restarted, absent(&table, &[1], MembershipState::Active, 10)] {
        let mut table = table.clone();
        commit(&mut table, &end);
        assert_eq!(
            table.apply(&hand_over(start + 1)),
            Err(ChangeError::NoChange),
            "{end:?}"
        );
    }
    // A target that returns with its snapshot stays in sync, but its return voids an earlier
    // proposal.
    let slots = vec![(start + 1, start + 1)];
    let earlier = TableChange::HandOver {
        id,
        incarnation: 1,
        to,
        slots,
        known: table.version,
    };
    let comes_back = resumed(&table, 1);
    commit(&mut table, &comes_back);
    assert_eq!(table.apply(&earlier), Err(ChangeError::NoChange));
}

#[test]
fn a_draining_member_loses_all_slots_before_it_leaves() {
    for replicas in [0, 1] {
        let mut table = replicated(3, replicas);
        let version = table.version;
        let drain = new_state(&table, 1, MembershipState::Draining);
        commit(&mut table, &drain);
        let leave = TableChange::Leave {
            id: member(1).id,
            incarnation: 1,
            may_return: false,
        };
        assert_eq!(table.apply(&leave), Err(ChangeError::OwnsSlots));
        settle(&mut table);
        assert_eq!(table.slot_counts(), [8192, 0, 8192]);
        commit(&mut table, &leave);
        table.validate().expect("a valid table");
        assert_eq!(table.slot_counts(), [8192, 8192]);
        assert!(emptied_since(&table, version).is_empty());
        assert_eq!(table.apply(&leave), Err(ChangeError::Stale));
    }
}

#[test]
fn the_replicas_of_the_survivor_take_over_after_a_recovery() {
    let before = replicated(3, 1);
    let mut table = SlotTable::default();
    commit(
        &mut table,
        &TableChange::Recover {
            generation: Generation(1),
            table: Box::new(before.clone()),
        },
    );
    let survivor = member(0).id;
    assert!(table.in_sync_slots(survivor) == before.in_sync_slots(survivor));
    assert!(
        table
            .ranges
            .iter()
            .all(|range| range.decided_at == table.version),
        "earlier proposals are stale"
    );
    let lost = absent(&table, &[1, 2], MembershipState::Active, 0);
    commit(&mut table, &lost);
    let kept = before
        .owned_slots(survivor)
        .union(&before.in_sync_slots(survivor));
    assert_eq!(table.owned_slots(survivor).len(), SLOT_COUNT);
    assert!(emptied_since(&table, before.version) == SlotSet::hash_slots().without(&kept));
}

#[test]
fn a_recovery_outranks_every_version() {
    let mut table = table_of(2);
    let survivors = table_of(1);
    let version = TableVersion(table.version.0 + VERSIONS_PER_GENERATION);
    let recovery = TableChange::Recover {
        generation: Generation(1),
        table: Box::new(survivors),
    };
    assert_eq!(table.apply(&recovery), Ok(version));
    let recovered = FullVersion {
        generation: Generation(1),
        version,
    };
    assert_eq!((table.full_version(), table.members.len()), (recovered, 1));
    assert_eq!(table.apply(&recovery), Err(ChangeError::Stale));
}

/// Something that happens to a cluster. The table at that time determines the change.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a test has only some hundred")]
enum Event {
    /// A change that may be for any process, and is often refused.
    Any(TableChange),
    Absence(Vec<u8>, MembershipState, u32),
    EndOfWait(u8),
    Resume(u8),
    State(u8, MembershipState),
    /// The leader's placement.
    Place,
    /// The next steps of the primaries.
    Step,
}

impl Event {
    fn change(&self, table: &SlotTable) -> Option<TableChange> {
        Some(match self {
            Self::Any(change) => change.clone(),
            Self::Absence(numbers, state, wait_s) => absent(table, numbers, *state, *wait_s),
            Self::EndOfWait(number) => end_of_wait(table, *number),
            Self::Resume(number) => resumed(table, *number),
            Self::State(number, state) => new_state(table, *number, *state),
            Self::Place => TableChange::Place(rebalance::place(table)),
            Self::Step => return None,
        })
    }
}

fn any_event() -> impl Strategy<Value = Event> {
    let state = || {
        prop_oneof![
            Just(MembershipState::Active),
            Just(MembershipState::Draining),
            Just(MembershipState::Restarting)
        ]
    };
    let numbers = proptest::collection::vec(0..6u8, 1..4);
    prop_oneof![
        6 => any_change().prop_map(Event::Any),
        2 => (numbers, state(), 0..4u32).prop_map(|(numbers, state, wait_s)| Event::Absence(numbers, state, wait_s)),
        1 => (0..6u8).prop_map(Event::EndOfWait),
        2 => (0..6u8).prop_map(Event::Resume),
        1 => (0..6u8, state()).prop_map(|(number, state)| Event::State(number, state)),
        4 => Just(Event::Place),
        2 => Just(Event::Step),
    ]
}

fn any_change() -> impl Strategy<Value = TableChange> {
    let ids = (0..6u8, 0..6u8);
    let known = (0..200u64).prop_map(TableVersion);
    let slots =
        (0..SLOT_COUNT as u16, 0..64u16).prop_map(|(start, length)| (start, start + length));
    let assignments = (slots.clone(), 0..7u16).prop_map(|((start, end), member)| Assignment {
        start,
        end,
        member,
    });
    let assignments = proptest::collection::vec(assignments, 0..2);
    prop_oneof![
        (0..6u8, 1..4u64, 0..4u64).prop_map(|(number, incarnation, weight)| {
            TableChange::Join(Member {
                incarnation,
                weight,
                ..member(number)
            })
        }),
        (0..6u8, 1..4u64).prop_map(|(number, incarnation)| TableChange::Leave {
            id: member(number).id,
            incarnation,
            may_return: false
        }),
        (assignments.clone(), assignments, known.clone()).prop_map(|(targets, owners, known)| {
            TableChange::Place(Placement {
                targets,
                owners,
                known,
                now: UnixTime::ZERO,
            })
        }),
        (slots.clone(), ids.clone(), known.clone(), any::<bool>()).prop_map(
            |(slots, ids, known, joins)| {
                let replica = member(ids.1).id;
                let changes = vec![ReplicaChange {
                    replica,
                    replica_incarnation: 1,
                    joins,
                    slots: vec![slots],
                }];
                TableChange::SetInSync {
                    id: member(ids.0).id,
                    incarnation: 1,
                    changes,
                    known,
                }
            }
        ),
        (slots, ids, known.clone()).prop_map(|(slots, ids, known)| TableChange::HandOver {
            id: member(ids.0).id,
            incarnation: 1,
            to: member(ids.1).id,
            slots: vec![slots],
            known,
        }),
        (0..5u8).prop_map(TableChange::SetReplicas),
        (0..6u8, known).prop_map(|(number, absence)| {
            TableChange::EndWait {
                id: member(number).id,
                absence,
                forgets: true,
            }
        }),
        Just(TableChange::Bootstrap {
            cluster: ClusterId(9),
            spread: Default::default(),
            members: (0..3).map(member).collect(),
            replicas: 0
        }),
    ]
}

/// Checks that a slot only starts empty if no member with its keys is present or awaited (R13).
fn check_empty_slots(before: &SlotTable, table: &SlotTable) {
    for range in table
        .ranges
        .iter()
        .filter(|range| range.epoch > before.version && range.continues == TableVersion::NONE)
    {
        for slot in range.start..=range.end {
            let mut holders = before.owner(slot).into_iter().chain(before.in_sync(slot));
            let holder = holders.find(|holder| holder.is_present() || holder.is_awaited());
            assert_eq!(holder, None, "slot {slot} has started empty");
        }
    }
}

/// Checks that the leader's placement leaves no slot unserved without a reason.
fn check_unserved_slots(table: &SlotTable) {
    for range in table
        .ranges
        .iter()
        .filter(|range| !table.is_served(range.owner))
    {
        let waits = table.owner(range.start).is_some_and(Member::is_awaited);
        assert!(
            waits || !table.members.iter().any(Member::accepts_slots),
            "{range:?} in {:?}",
            table.members
        );
    }
}

property! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
    #[test]
    fn any_changes_leave_a_valid_table(replicas in 0..3u8, events in proptest::collection::vec(any_event(), 1..60)) {
        let refused = SlotTable::default().apply(&TableChange::Join(member(0)));
        assert_eq!(refused, Err(ChangeError::Stale), "no cluster exists yet");
        let mut table = replicated(3, replicas);
        for event in &events {
            let before = table.clone();
            let Some(change) = event.change(&table) else {
                if table.is_placed() {
                    step(&mut table, &BTreeSet::new(), &mut [0; 6]);
                }
                continue;
            };
            let result = table.apply(&change);
            match result {
                Ok(version) => assert_eq!(version, before.version.next()),
                Err(_) => assert_eq!(table, before, "a refused change changes nothing"),
            }
            table.validate().unwrap_or_else(|error| panic!("{error} after {change:?}"));
            check_empty_slots(&before, &table);
            if matches!(event, Event::Place) && !before.is_placed() {
                result.expect("the leader's placement");
                check_unserved_slots(&table);
            }
        }
        let encoded = postcard::to_vec(&table).expect("encodes");
        let decoded: SlotTable = postcard::from_bytes(&encoded).expect("decodes");
        assert_eq!((decoded.digest(), &decoded), (table.digest(), &table));
    }
}
