//! A node becomes the owner of slots although it has lost the copy for which the slot table lists
//! it.

use std::sync::Arc;

use larder::base::slot::Slot;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_table::{TableChange, TableVersion};

use crate::in_process::nodes;
use crate::in_process::replicas::{Pair, eventually, run};

#[test]
fn an_owner_without_its_copy_gives_the_slots_back() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 2_000);
        pair.wait_until_equal().await;
        let [primary, replica] = &pair.nodes;
        let keys = primary.hub().keyspace.entries(0);
        let table = primary.ownership().table();
        let slots = table.owned_slots(primary.id());
        // The nodes run on this thread, so the proposal precedes all that they make of the loss.
        replica.ownership().discard_copies(&slots);
        let NodeProcess { id, incarnation } = primary.process();
        let change = TableChange::HandOver {
            id,
            incarnation,
            to: replica.id(),
            slots: slots.to_ranges(),
            known: TableVersion::MAX,
        };
        let version = primary
            .tables()
            .submit(change)
            .await
            .expect("the replica counts as in sync");
        eventually("the first owner serves the slots again", || {
            primary.ownership().table().version > version
                && slots.is_subset(&primary.hub().cluster.router.served())
        })
        .await;
        assert_eq!(primary.hub().keyspace.entries(0), keys);
        pair.wait_until_equal().await;
    });
}

#[test]
fn a_slot_starts_empty_after_each_in_sync_member_has_given_it_back() {
    let node = nodes::start_node(1);
    let [other, own] = [0, 1].map(nodes::id);
    let ownership = SlotOwnership::new(
        Arc::clone(&node.hub),
        NodeProcess {
            id: own,
            incarnation: 1,
        },
        ClusterId::default(),
    );
    let mut table = nodes::bootstrapped_table(vec![nodes::member(0, 1), nodes::member(1, 2)]);
    nodes::commit(&mut table, &TableChange::SetReplicas(1));
    let number = table.merged_ranges(other)[0].0;
    let slot = Slot::new(number).expect("a slot");
    nodes::add_replica(&mut table, &[(number, number)], own);
    for (id, to, is_withheld) in [(other, own, true), (own, other, false), (other, own, false)] {
        let slots = vec![(number, number)];
        nodes::commit(
            &mut table,
            &TableChange::HandOver {
                id,
                incarnation: 1,
                to,
                slots,
                known: TableVersion::MAX,
            },
        );
        ownership.install(Arc::new(table.clone()));
        ownership.serve_logged(&ownership.unlogged().all);
        assert_eq!(ownership.withheld().contains(slot), is_withheld);
        assert_eq!(
            node.hub.cluster.router.served().contains(slot),
            to == own && !is_withheld
        );
    }
}
