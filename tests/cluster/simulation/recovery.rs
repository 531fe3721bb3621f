//! Recovery by an operator: while old voters return, at two nodes at once, and in a healthy cluster. No slot
//! has two owners at any step, and all nodes end in one cluster.

use std::collections::BTreeSet;

use larder::cluster::id::NodeId;
use larder::hub::cluster::{AdminError, AdminRequest};
use tokio::sync::oneshot::Receiver;

use crate::faults::heal;
use crate::host::NODE_TIMEOUT_MS;
use crate::{FORM_MS, SETTLE_MS, World};

/// Number of seeds for each scenario.
const SEEDS: u64 = 6;
/// Longest recovery in virtual time: twice the longest lease on the slowest clock, and an election.
const REFORM_MS: u64 = 4 * NODE_TIMEOUT_MS;

type Outcome = Receiver<Result<(), AdminError>>;

impl World {
    /// A healthy cluster of `count` nodes with disks.
    fn rested(seed: u64, count: usize) -> Self {
        let mut world = Self::of(seed, &vec![true; count]);
        world.is_quiet = false;
        world.settle(FORM_MS);
        world
    }

    /// The machines of the voters, and the others.
    fn voters(&self) -> (Vec<usize>, Vec<usize>) {
        let statuses = self.hosts.iter().filter_map(|host| host.node());
        let statuses = statuses.map(|node| node.consensus().status().borrow().clone());
        let leading = statuses.into_iter().find(|status| status.is_leader).expect("a leader");
        let voters: BTreeSet<NodeId> = leading.voters.into_iter().collect();
        let votes = |number: &usize| self.hosts[*number].known_as.is_some_and(|id| voters.contains(&id));
        (0..self.hosts.len()).partition(votes)
    }

    fn order_reform(&self, number: usize) -> Outcome {
        let node = self.hosts[number].node().expect("the process runs");
        node.hub().cluster.request(AdminRequest::Recover).expect("the queue has room")
    }

    /// Runs until a request has succeeded or failed.
    fn outcome(&mut self, outcome: &mut Outcome) -> Result<(), AdminError> {
        for _ in 0..REFORM_MS / 100 {
            self.pass(100);
            if let Ok(done) = outcome.try_recv() {
                return done;
            }
        }
        panic!("the request neither succeeded nor failed");
    }

    /// Separates a machine from all others.
    fn cut_off(&mut self, number: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != number) {
            self.sim.partition(self.hosts[number].name.as_str(), self.hosts[other].name.as_str());
        }
    }

    fn end(mut self, reforms: u32) {
        let table = self.seen.newest();
        assert_eq!((table.members.len(), table.recoveries()), (self.hosts.len(), reforms));
        for host in &mut self.hosts {
            host.crash(&mut self.sim);
        }
    }
}

/// Returning voters must not elect their own leader and serve their old slots.
pub fn returning_voters_join_the_recovered_cluster() {
    for seed in 0..SEEDS {
        let mut world = World::rested(seed, 5);
        let (voters, others) = world.voters();
        let lost = &voters[..2];
        let left = if seed % 2 == 0 { others[0] } else { voters[2] };
        for number in lost {
            world.hosts[*number].crash(&mut world.sim);
        }
        let mut order = world.order_reform(left);
        assert_eq!(world.outcome(&mut order), Ok(()), "seed {seed}");
        world.settle(SETTLE_MS);
        for number in lost {
            world.hosts[*number].restart(&mut world.sim);
        }
        world.settle(SETTLE_MS);
        world.end(1);
    }
}

/// As above, but the old voters keep running, isolated from each other.
pub fn isolated_voters_join_the_recovered_cluster() {
    for seed in 0..SEEDS {
        let mut world = World::rested(seed, 5);
        let (voters, others) = world.voters();
        for number in &voters[..2] {
            world.cut_off(*number);
        }
        let mut order = world.order_reform(others[0]);
        assert_eq!(world.outcome(&mut order), Ok(()), "seed {seed}");
        // Some return before they are declared dead, and some afterwards.
        world.pass(seed * NODE_TIMEOUT_MS / 2);
        heal(&mut world);
        world.settle(SETTLE_MS);
        world.end(1);
    }
}

/// Two isolated nodes each recover the cluster. All nodes must then agree on one of the two generations.
pub fn two_concurrent_recoveries_end_in_one_cluster() {
    for seed in 0..SEEDS {
        let mut world = World::rested(seed, 4);
        let (voters, others) = world.voters();
        for number in &voters[..2] {
            world.hosts[*number].crash(&mut world.sim);
        }
        let two = [voters[2], others[0]];
        if seed % 2 == 0 {
            world.cut_off(two[0]);
        }
        let mut orders = two.map(|number| world.order_reform(number));
        let done = [0, 1].map(|at| world.outcome(&mut orders[at]));
        assert!(done.iter().any(Result::is_ok), "seed {seed}: {done:?}");
        heal(&mut world);
        world.settle(SETTLE_MS);
        for number in &voters[..2] {
            world.hosts[*number].restart(&mut world.sim);
        }
        world.settle(SETTLE_MS);
        world.end(1);
    }
}

/// A node that does not vote may know no leader. It must not recover a healthy cluster.
pub fn recovery_fails_while_a_leader_exists() {
    for seed in 0..SEEDS {
        let mut world = World::rested(seed, 4);
        let (voters, others) = world.voters();
        for number in [others[0], voters[0]] {
            let mut order = world.order_reform(number);
            assert_eq!(world.outcome(&mut order), Err(AdminError::HasLeader));
        }
        world.settle(SETTLE_MS);
        world.end(0);
    }
}
