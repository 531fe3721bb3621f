//! The time for which a full node refuses new copies, before it evicts its own keys for them.

use std::sync::Arc;

use larder::cache_policy::eviction_policy::Policy;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_table::{MembershipState, SlotTable, TableChange};
use larder::hub::Hub;

use crate::in_process::migration_target::hub;
use crate::in_process::nodes::{add_replica, bootstrapped_table, commit, declare_dead, id, member};

const LIMIT_BYTES: u64 = 8 << 20;
/// The documented waits: while all nodes serve, and while one is missing.
const SHORT_WAIT_S: u64 = 30;
const LONG_WAIT_S: u64 = 300;

/// The first of three nodes. The second one offers it a copy for which it has no room.
struct Replica {
    hub: Arc<Hub>,
    ownership: SlotOwnership,
    table: SlotTable,
}

impl Replica {
    /// Each slot should have one replica, and has none yet.
    fn new() -> Self {
        let hub = hub();
        hub.keyspace.set_policy(Policy::AllkeysLru);
        hub.keyspace.set_limit_bytes(LIMIT_BYTES);
        let process = NodeProcess {
            id: id(0),
            incarnation: 1,
        };
        let ownership = SlotOwnership::new(Arc::clone(&hub), process, ClusterId::default());
        let members = (0..3)
            .map(|number| member(number, 7000 + u16::from(number)))
            .collect();
        let mut replica = Self {
            hub,
            ownership,
            table: bootstrapped_table(members),
        };
        replica.change(|table| commit(table, &TableChange::SetReplicas(1)));
        replica
    }

    fn change(&mut self, change: impl FnOnce(&mut SlotTable)) {
        let size = self.table.size;
        change(&mut self.table);
        if self.table.size != size {
            // The placements of these tests are all made at the Unix time 0.
            let clock = &self.hub.clock;
            clock.set_wall_offset_ms(0);
            clock.set_wall_offset_ms(-clock.wall_ms().cast_signed());
        }
        assert!(self.ownership.install(Arc::new(self.table.clone())));
    }

    fn set_state_of_third_node(&mut self, state: MembershipState) {
        self.change(|table| {
            commit(
                table,
                &TableChange::SetMemberState {
                    id: id(2),
                    incarnation: 1,
                    state,
                },
            )
        });
    }

    fn admits_copy(&self) -> bool {
        self.ownership
            .admits_copies(&self.table.owned_slots(id(1)), 2 * LIMIT_BYTES)
    }

    /// Offers the copy once a second. Returns the seconds until it is admitted; `None` if that
    /// takes an hour.
    fn wait_s(&self) -> Option<u64> {
        for second in 0..3_600 {
            if self.admits_copy() {
                return Some(second);
            }
            self.hub.clock.advance_ms(1_000);
        }
        None
    }
}

#[test]
fn the_wait_is_longer_after_a_failure() {
    let mut replica = Replica::new();
    assert_eq!(replica.wait_s(), Some(SHORT_WAIT_S));
    replica.change(|table| declare_dead(table, id(2), 0));
    assert_eq!(replica.wait_s(), Some(LONG_WAIT_S));
}

#[test]
fn a_node_that_is_about_to_stop_counts_as_missing() {
    for state in [MembershipState::Draining, MembershipState::Restarting] {
        let mut replica = Replica::new();
        replica.set_state_of_third_node(state);
        assert_eq!(replica.wait_s(), Some(LONG_WAIT_S), "{state:?}");
    }
}

#[test]
fn the_wait_starts_again_with_the_first_refusal_after_a_return() {
    let mut replica = Replica::new();
    replica.set_state_of_third_node(MembershipState::Draining);
    assert!(!replica.admits_copy());
    replica.set_state_of_third_node(MembershipState::Active);
    replica.hub.clock.advance_ms(40_000);
    assert_eq!(replica.wait_s(), Some(SHORT_WAIT_S));
}

#[test]
fn the_refusals_of_a_finished_rebalance_do_not_count_for_the_next() {
    let mut replica = Replica::new();
    assert!(!replica.admits_copy());
    replica.change(|table| {
        for (primary, replica) in [(0, 1), (1, 2), (2, 1)] {
            add_replica(
                table,
                &table.owned_slots(id(primary)).to_ranges(),
                id(replica),
            );
        }
    });
    replica.hub.clock.advance_ms(40_000);
    replica.change(|table| commit(table, &TableChange::SetReplicas(2)));
    assert_eq!(replica.wait_s(), Some(SHORT_WAIT_S));
}

#[test]
fn other_changes_of_the_table_do_not_prolong_the_wait() {
    let mut replica = Replica::new();
    assert!(!replica.admits_copy());
    replica.hub.clock.advance_ms(20_000);
    replica.change(|table| add_replica(table, &table.owned_slots(id(2)).to_ranges(), id(1)));
    assert_eq!(replica.wait_s(), Some(SHORT_WAIT_S - 20));
}

#[test]
fn the_wait_starts_again_after_a_long_time_without_offers() {
    let replica = Replica::new();
    assert!(!replica.admits_copy());
    replica.hub.clock.advance_ms(100_000);
    assert_eq!(replica.wait_s(), Some(SHORT_WAIT_S));
}

#[test]
fn a_step_of_the_wall_clock_does_not_change_the_wait() {
    for step_ms in [40_000, -40_000] {
        let replica = Replica::new();
        assert!(!replica.admits_copy());
        replica.hub.clock.set_wall_offset_ms(step_ms);
        assert_eq!(
            replica.wait_s(),
            Some(SHORT_WAIT_S),
            "a step of {step_ms} ms"
        );
    }
}

#[test]
fn a_node_that_does_not_evict_refuses_for_good() {
    let replica = Replica::new();
    replica.hub.keyspace.set_policy(Policy::NoEviction);
    assert_eq!(replica.wait_s(), None);
}

#[test]
fn a_node_that_starts_later_knows_whether_another_is_missing_or_was_removed() {
    for (may_return, wait_s) in [(true, LONG_WAIT_S), (false, SHORT_WAIT_S)] {
        let mut replica = Replica::new();
        replica.change(|table| commit(table, &TableChange::Join(member(3, 7003))));
        replica.change(|table| {
            commit(
                table,
                &TableChange::Leave {
                    id: id(3),
                    incarnation: 1,
                    may_return,
                },
            )
        });
        let process = NodeProcess {
            id: id(0),
            incarnation: 1,
        };
        replica.ownership =
            SlotOwnership::new(Arc::clone(&replica.hub), process, ClusterId::default());
        replica.change(|_| ());
        assert_eq!(replica.wait_s(), Some(wait_s));
    }
}
