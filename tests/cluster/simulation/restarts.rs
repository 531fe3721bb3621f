//! Graceful restarts of nodes with disks, while clients read and write.

use larder::cluster_rules::slot_set::SlotSet;

use crate::faults::start_all;
use crate::{FORM_MS, SETTLE_MS, World, case_of};

/// Time for which clients write before the first fault.
const WRITING_MS: u64 = 2_000;
/// Longest time from the signals until all processes have ended.
const STOP_MS: u64 = 10_000;
/// Longest time from the start of the processes until the cluster is healthy.
const READY_MS: u64 = 15_000;
/// Time for which a full node refuses new copies while no node is missing; see
/// docs/reference/cluster.md.
const EVICTION_DELAY_MS: u64 = 30_000;

impl World {
    /// Three nodes with disks, to which clients have written.
    fn in_use(seed: u64, replicas: u8, is_full: bool) -> Self {
        let mut world = Self::empty(seed, false);
        if is_full {
            world.limit_memory();
        }
        let mut world = world.with_hosts(&[true; 3], replicas);
        world.is_quiet = false;
        world.settle(FORM_MS);
        world.fill();
        world.pass(WRITING_MS);
        world
    }

    /// Sends SIGTERM to these machines, and waits for the end of their processes.
    pub fn shut_down(&mut self, numbers: &[usize]) {
        for number in numbers {
            self.hosts[*number].stop();
        }
        self.wait(STOP_MS, "the processes have ended", |world| {
            numbers.iter().all(|number| !world.hosts[*number].is_up())
        });
    }

    #[track_caller]
    pub fn assert_no_slot_lost(&mut self) {
        assert!(
            SlotSet::hash_slots()
                .iter()
                .all(|slot| self.seen.empty_starts(slot) == 0),
            "a slot has started empty"
        );
        self.clients.read_all(&self.hosts, &self.seen);
    }
}

/// Each of the seven subsets, with and without replicas, empty and full.
pub fn any_nodes_restart_together_with_their_keys(seed: u64) {
    let is_full = seed % 4 == 1 + seed / 14 % 2;
    let mut world = World::in_use(seed, case_of(seed, &[0, 1]), is_full);
    let subset = 1 + seed % 7;
    let numbers: Vec<usize> = (0..3).filter(|number| subset >> number & 1 != 0).collect();
    let owners = world.seen.newest().owners();
    world.shut_down(&numbers);
    let down_ms = world.rng.below(6_000);
    world.pass(down_ms);
    start_all(&mut world);
    world.settle(READY_MS);
    // A node that returns has no key of its own to evict at first. So a full one may drop copies,
    // which then count as new.
    let replicas_ms = if is_full {
        READY_MS + EVICTION_DELAY_MS
    } else {
        READY_MS
    };
    world.wait(replicas_ms, "all slots have their replicas", |world| {
        world.seen.newest().under_replicated() == 0
    });
    for number in 0..3 {
        world.wait(READY_MS, "the timer has drained the overdraft", |world| {
            world.hosts[number]
                .node()
                .is_some_and(|node| node.hub().keyspace.ledger.budget().excess() <= 4096)
        });
    }
    world.assert_no_slot_lost();
    assert!(
        world.seen.newest().owners() == owners,
        "the nodes have other slots than before"
    );
}

/// The nodes start some seconds apart.
pub fn a_restart_of_all_nodes_moves_no_slot(seed: u64) {
    let mut world = World::in_use(seed, case_of(seed, &[0, 1]), false);
    let before = world.seen.newest().version;
    world.shut_down(&[0, 1, 2]);
    for number in 0..3 {
        world.hosts[number].restart(&mut world.sim);
        world.pass(case_of(seed / 2, &[0, 7_000]));
    }
    world.settle(READY_MS);
    world.assert_no_slot_lost();
    let table = world.seen.newest();
    assert!(
        table.ranges.iter().all(|range| range.epoch <= before),
        "slots have moved: {table:?}"
    );
}

/// A node that restarts stays a voter.
pub fn two_of_three_nodes_serve_after_a_restart_and_a_crash(seed: u64) {
    let mut world = World::in_use(seed, 1, false);
    let roles = world.roles();
    let restarted = case_of(seed, &[roles.leader, roles.followers[0]]);
    world.shut_down(&[restarted]);
    world.pass(4_000);
    let leader = world.roles().leader;
    world.hosts[leader].crash(&mut world.sim);
    world.hosts[restarted].restart(&mut world.sim);
    let running = world.all_except(&[leader]);
    world.wait(SETTLE_MS, "two nodes have leases", |world| {
        running
            .iter()
            .all(|number| world.hosts[*number].is_leased())
    });
    world.wait(2 * SETTLE_MS, "two nodes serve all slots", |world| {
        world.serve_all(&running)
    });
    world.clients.read_all(&world.hosts, &world.seen);
}
