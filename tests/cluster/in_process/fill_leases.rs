//! A fill lease ends when its slot leaves the node, because the node does not see the deletions at
//! the next owner.

use std::sync::Arc;

use larder::base::slot::slot_of;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_table::TableChange;
use larder::store::key_observers::fill_leases::{ConnectionId, FillLeaseTerms, Grant, Period};

use crate::in_process::migration_target::hub;
use crate::in_process::nodes::{bootstrapped_table, commit, member, migrate};

#[test]
fn a_slot_that_moves_away_and_back_has_no_fill_leases() {
    let hub = hub();
    let source = member(0, 7000);
    let target = member(1, 7001);
    let process = NodeProcess {
        id: source.id,
        incarnation: 1,
    };
    let ownership = SlotOwnership::new(Arc::clone(&hub), process, ClusterId::default());
    let mut table = bootstrapped_table(vec![source.clone()]);
    commit(&mut table, &TableChange::Join(target.clone()));
    ownership.install(Arc::new(table.clone()));
    let keys: [&[u8]; 2] = [b"moving", b"staying"];
    for key in keys {
        let holder = ConnectionId { node: 0, client: 1 };
        let period = Period {
            start_ms: hub.clock.wall_ms(),
            length_ms: 600_000,
        };
        let terms = FillLeaseTerms {
            grant: Grant::Token(1),
            holder,
            user: 0,
            period,
            wait_ms: 0,
        };
        hub.keyspace.with_slot(slot_of(key), |db, _| {
            db.fill_leases().open(key, terms, usize::MAX).is_some()
        });
    }

    // The node never sees the table in which it lacks the slot.
    let slot = slot_of(keys[0]).number();
    migrate(&mut table, &[(slot, slot)], target.id);
    migrate(&mut table, &[(slot, slot)], source.id);
    ownership.install(Arc::new(table));
    let has_fill_lease = keys.map(|key| {
        hub.keyspace.with_slot(slot_of(key), |db, _| {
            db.observers().fill_lease(key).is_some()
        })
    });
    assert_eq!(has_fill_lease, [false, true]);
}
