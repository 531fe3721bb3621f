//! The creation of a cluster: without faults, during a partition, and with voters that crash and
//! lose their state before the cluster exists.
//!
//! The founder must not wait forever for voters that return as new nodes, nor block the nodes that
//! promised to follow it.

use crate::faults::heal;
use crate::host::Host;
use crate::{FORM_MS, STEP_MS, World, case_of, find_world};

/// The front page promises that three nodes form a cluster in less than a second.
const PROMISED_FORM_MS: u64 = 1_000;
/// Duration of a partition in which no cluster may be created.
const APART_MS: u64 = 5_000;
/// Longest time until the two halves are one healthy cluster after that partition.
const UNITE_MS: u64 = 5_000;
/// How long crashed nodes are down.
const GONE_MS: u64 = 1_000;

impl World {
    /// Runs until a node has started to create a cluster that no other node knows of. Returns its
    /// machine.
    fn founder(&mut self) -> usize {
        for _ in 0..FORM_MS / STEP_MS {
            self.step();
            let has_begun = |host: &Host| {
                let node = host.node();
                node.is_some_and(|node| !node.consensus().status().borrow().voters.is_empty())
            };
            if let Some(founder) = self.hosts.iter().position(has_begun) {
                return founder;
            }
        }
        panic!("no node creates a cluster");
    }

    fn is_founded(&self) -> bool {
        let mut nodes = self.hosts.iter().filter_map(Host::node);
        nodes.any(|node| node.ownership().table().cluster.is_bootstrapped())
    }
}

/// The nodes that crash while the cluster is being created.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    /// All voters except the founder crash.
    VotersCrash,
    /// One voter crashes. The others can commit without it.
    OneVoterCrashes,
    /// All nodes crash. Only the founder has a disk.
    AllCrash,
}

/// Runs a scenario. Returns the time until all nodes formed one cluster, in ms, or `None` if the
/// seed does not lead to the scenario.
fn play(seed: u64, scenario: Scenario, durable: &[bool]) -> Option<u64> {
    let mut world = World::of(seed, durable);
    let founder = world.founder();
    if durable.contains(&true) && !durable[founder] {
        return None;
    }
    assert!(
        !world.is_founded(),
        "the cluster was created within one step"
    );
    let others = (0..world.hosts.len()).filter(|number| *number != founder);
    let dead: Vec<usize> = match scenario {
        Scenario::VotersCrash => others.collect(),
        Scenario::OneVoterCrashes => others.take(1).collect(),
        Scenario::AllCrash => others.chain([founder]).collect(),
    };
    for number in &dead {
        world.hosts[*number].crash(&mut world.sim);
    }
    world.pass(GONE_MS);
    for number in &dead {
        world.hosts[*number].restart(&mut world.sim);
    }
    let took_ms = world.settle(FORM_MS);
    assert_eq!(world.seen.newest().members.len(), durable.len());
    Some(took_ms)
}

pub fn bootstrap_succeeds_although_voters_crash(seed: u64) {
    let cases: [(Scenario, &[bool]); 5] = [
        (Scenario::VotersCrash, &[false; 3]),
        (Scenario::AllCrash, &[true, false, false]),
        (Scenario::OneVoterCrashes, &[false; 3]),
        (Scenario::VotersCrash, &[true, false, false]),
        (Scenario::VotersCrash, &[false; 5]),
    ];
    let (scenario, durable) = case_of(seed, &cases);
    let took_ms = find_world(seed, |seed| play(seed, scenario, durable));
    println!("{scenario:?}, disks {durable:?}: one cluster after {took_ms} ms");
}

pub fn three_nodes_form_a_cluster_in_time(seed: u64) {
    let mut world = World::timed(seed, &[!seed.is_multiple_of(2); 3], 1);
    let took_ms = world.wait(PROMISED_FORM_MS, "all slots are served", |world| {
        world.serve_all(&[0, 1, 2])
    });
    println!("all slots are served after {took_ms} ms");
}

/// Neither half has a majority of the seeds.
pub fn two_halves_create_no_cluster_while_separated(seed: u64) {
    let mut world = World::timed(seed, &[false; 6], 1);
    world.partition(&[0, 1, 2], &[3, 4, 5]);
    world.watch(APART_MS, "there is no cluster", |world| !world.is_founded());
    for host in &world.hosts {
        assert_eq!(
            host.live_peers(),
            2,
            "{} knows the other nodes of its half",
            host.name
        );
    }
    heal(&mut world);
    let took_ms = world.settle(UNITE_MS);
    println!("one cluster after {took_ms} ms");
}
