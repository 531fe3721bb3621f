//! Example tables and changes, for the tests of this crate and of others.

use std::collections::BTreeSet;

use crate::replica_placement::Partners;
use larder_base::clock::UnixTime;
use larder_base::slot::SLOT_COUNT;

use super::in_sync::ReplicaChange;
use super::{
    ClientAddress, ClusterId, Member, MembershipState, NewAbsence, NodeId, NodeProcess, SlotRange,
    SlotTable, TableChange, TableVersion,
};
use crate::rebalance;
use crate::slot_set::SlotSet;

/// First process of node `number`.
pub fn member(number: u8) -> Member {
    let process = NodeProcess {
        id: NodeId([number; 20]),
        incarnation: 1,
    };
    let client = ClientAddress {
        host: "127.0.0.1".to_owned(),
        port: 7000 + u16::from(number),
        ..Default::default()
    };
    Member {
        name: format!("node-{number}"),
        client_address: client,
        lease_ms: 2_000,
        has_dir: true,
        ..Member::new(process, ([127, 0, 0, 1], 17000 + u16::from(number)).into())
    }
}

/// Table after the bootstrap with nodes 0 to `count - 1`, and the first placement. No replica is in
/// sync yet.
pub fn new_cluster(count: u8, replicas: u8) -> SlotTable {
    let mut table = SlotTable::default();
    let members = (0..count).map(member).collect();
    commit(
        &mut table,
        &TableChange::Bootstrap {
            cluster: ClusterId(7),
            spread: Default::default(),
            members,
            replicas,
        },
    );
    table
}

/// Table of a new cluster whose replicas are all in sync.
pub fn replicated(count: u8, replicas: u8) -> SlotTable {
    let mut table = new_cluster(count, replicas);
    assert_eq!(
        table.under_replicated(),
        if replicas == 0 { 0 } else { SLOT_COUNT }
    );
    settle(&mut table);
    table
}

/// Table after node 0 has created the cluster, the others have joined one by one, and all slots
/// have migrated.
pub fn table_of(count: u8) -> SlotTable {
    let mut table = new_cluster(1, 0);
    for number in 1..count {
        commit(&mut table, &TableChange::Join(member(number)));
    }
    settle(&mut table);
    table
}

/// Applies a change that fits, and the leader's placement if the change calls for one.
#[track_caller]
pub fn commit(table: &mut SlotTable, change: &TableChange) {
    table.apply(change).expect("a change that fits");
    if !table.is_placed() {
        table
            .apply(&TableChange::Place(rebalance::place(table)))
            .expect("the leader's placement");
    }
}

/// The absence of these members from now on.
pub fn absent(
    table: &SlotTable,
    numbers: &[u8],
    state: MembershipState,
    wait_s: u32,
) -> TableChange {
    let begin = |number: &u8| {
        let id = member(*number).id;
        let joined_at = table
            .member(id)
            .map_or(TableVersion::NONE, |known| known.joined_at);
        NewAbsence {
            id,
            joined_at,
            state,
            since: UnixTime::ZERO,
            wait_s,
            has_failed: state == MembershipState::Active,
        }
    };
    TableChange::SetAbsent(numbers.iter().map(begin).collect())
}

/// Declares members dead. Their slots without a replica wait for 10 s.
#[track_caller]
pub fn fail(table: &mut SlotTable, numbers: &[u8]) {
    commit(table, &absent(table, numbers, MembershipState::Active, 10));
}

/// The end of the wait for the present absence of a member.
pub(crate) fn end_of_wait(table: &SlotTable, number: u8) -> TableChange {
    let id = member(number).id;
    let absence = table
        .member(id)
        .and_then(|known| known.absence)
        .unwrap_or_default();
    TableChange::EndWait {
        id,
        absence: absence.version,
        forgets: false,
    }
}

/// Declares a member dead, and ends the wait for it.
#[track_caller]
pub fn lose(table: &mut SlotTable, number: u8) {
    fail(table, &[number]);
    commit(table, &end_of_wait(table, number));
}

/// A new state for the process that the table lists.
pub fn new_state(table: &SlotTable, number: u8, state: MembershipState) -> TableChange {
    let id = member(number).id;
    let incarnation = table.member(id).map_or(1, |known| known.incarnation);
    TableChange::SetMemberState {
        id,
        incarnation,
        state,
    }
}

/// The join of a member's next process, with the snapshot of the one that the table lists.
pub fn resumed(table: &SlotTable, number: u8) -> TableChange {
    let predecessor = table
        .member(member(number).id)
        .map_or(0, |known| known.incarnation);
    TableChange::Resume {
        member: Member {
            incarnation: predecessor + 1,
            ..member(number)
        },
        predecessor,
    }
}

/// Executes the next steps of all primaries: comparisons, changes of the in-sync members, then
/// hand-overs. Adds the number of slots that each member has received as copies to `copied`.
pub(super) fn step(table: &mut SlotTable, newcomers: &BTreeSet<NodeId>, copied: &mut [usize]) {
    for primary in table.present().cloned().collect::<Vec<_>>() {
        let NodeProcess { id, incarnation } = primary.process();
        compare_copies(table, primary.process());
        let mut changes = table.replica_plan(&[], Partners::Two).changes(id);
        for change in changes.iter_mut().filter(|change| change.joins) {
            // Copies arrive in batches, and the plan must not change its mind in between.
            let batch: SlotSet = SlotSet::from_ranges(&change.slots)
                .iter()
                .take(700)
                .collect();
            change.slots = batch.to_ranges();
            copied[table.index_of(change.replica).expect("a member")] += batch.len();
        }

        if !changes.is_empty() {
            commit(
                table,
                &TableChange::SetInSync {
                    id,
                    incarnation,
                    changes,
                    known: table.version,
                },
            );
        }

        for (to, slots) in rebalance::hand_overs(table, &primary, newcomers) {
            let slots = slots.to_ranges();
            commit(
                table,
                &TableChange::HandOver {
                    id,
                    incarnation,
                    to: to.id,
                    slots,
                    known: table.version,
                },
            );
        }
    }

    table.validate().expect("a valid table");
}

/// Proposes the copies again that a primary has to compare after a return.
fn compare_copies(table: &mut SlotTable, primary: NodeProcess) {
    let NodeProcess { id, incarnation } = primary;
    let own = table.owned_slots(id);
    let mut changes = Vec::new();
    for replica in table.present() {
        let slots = table
            .uncompared_slots(replica)
            .intersection(&own)
            .to_ranges();
        if !slots.is_empty() {
            let replica_incarnation = replica.incarnation;
            changes.push(ReplicaChange {
                replica: replica.id,
                replica_incarnation,
                joins: true,
                slots,
            });
        }
    }

    if !changes.is_empty() {
        commit(
            table,
            &TableChange::SetInSync {
                id,
                incarnation,
                changes,
                known: table.version,
            },
        );
    }
}

/// Executes the steps of the primaries until there are none. Returns the number of slots that were
/// copied to each member.
pub fn run_primaries(table: &mut SlotTable, newcomers: &BTreeSet<NodeId>) -> Vec<usize> {
    let mut copied = vec![0; table.members.len()];
    for _ in 0..1_000 {
        let before = table.version;
        step(table, newcomers, &mut copied);
        if table.version == before {
            return copied;
        }
    }
    panic!("the primaries never finish");
}

/// As [`run_primaries`], for a cluster in which all slots reach their targets and get their
/// replicas.
#[track_caller]
pub fn settle(table: &mut SlotTable) -> Vec<usize> {
    let copied = run_primaries(table, &BTreeSet::new());
    assert_eq!(
        (table.under_replicated(), table.misplaced_slots().len()),
        (0, 0)
    );
    copied
}

/// Copies a slot to a member, and hands it over.
#[track_caller]
pub fn migrate(table: &mut SlotTable, slot: u16, to: NodeId) {
    let NodeProcess { id, incarnation } = table.owner(slot).expect("an owner").process();
    let replica_incarnation = table.member(to).expect("a member").incarnation;
    let slots = vec![(slot, slot)];
    let changes = vec![ReplicaChange {
        replica: to,
        replica_incarnation,
        joins: true,
        slots: slots.clone(),
    }];

    commit(
        table,
        &TableChange::SetInSync {
            id,
            incarnation,
            changes,
            known: table.version,
        },
    );

    commit(
        table,
        &TableChange::HandOver {
            id,
            incarnation,
            to,
            slots,
            known: table.version,
        },
    );
}

/// The range of a slot.
pub fn range(table: &SlotTable, slot: u16) -> SlotRange {
    *table.range_containing(slot).expect("a range")
}

/// Number of entries in CLUSTER SLOTS.
pub fn cluster_slots_entries(table: &SlotTable) -> usize {
    table
        .members
        .iter()
        .map(|member| table.merged_ranges(member.id).len())
        .sum()
}

/// Slots that have started empty after this version, and have not moved since.
pub fn emptied_since(table: &SlotTable, version: TableVersion) -> SlotSet {
    table.slots_where(|range| range.epoch > version && range.continues == TableVersion::NONE)
}
