//! Voters crash and lose their state during the bootstrap, before the cluster exists.
//!
//! The founder must not wait forever for voters that return as new nodes, nor block the nodes that promised
//! to follow it.

use crate::host::Host;
use crate::{FORM_MS, STEP_MS, World};

/// Number of seeds for each scenario.
const SEEDS: u64 = 30;
/// How long crashed nodes are down.
const GONE_MS: u64 = 1_000;

impl World {
    /// Runs until a node has started to create a cluster that no other node knows of. Returns its machine.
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
#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    /// All voters except the founder crash.
    VotersCrash,
    /// One voter crashes. The others can commit without it.
    OneVoterCrashes,
    /// All nodes crash. Only the founder has a disk.
    AllCrash,
}

/// Runs a scenario. Returns the time until all nodes formed one cluster, in ms, or `None` if the seed does
/// not lead to the scenario.
fn play(seed: u64, scenario: Scenario, durable: &[bool]) -> Option<u64> {
    let mut world = World::of(seed, durable);
    let founder = world.founder();
    if durable.contains(&true) && !durable[founder] {
        for host in &mut world.hosts {
            host.crash(&mut world.sim);
        }
        return None;
    }
    assert!(!world.is_founded(), "the cluster was created within one step");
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
    for host in &mut world.hosts {
        host.crash(&mut world.sim);
    }
    Some(took_ms)
}

fn run_seeds(name: &str, scenario: Scenario, durable: &[bool]) {
    let took: Vec<u64> = (0..SEEDS).filter_map(|seed| play(seed, scenario, durable)).collect();
    assert!(!took.is_empty(), "no seed led to this scenario");
    println!(
        "{name}: one cluster after {} ms at most, {} times of {SEEDS}",
        took.iter().max().unwrap_or(&0),
        took.len()
    );
}

pub fn bootstrap_succeeds_although_voters_crash() {
    run_seeds("without disks", Scenario::VotersCrash, &[false; 3]);
    run_seeds("the founder has a disk", Scenario::VotersCrash, &[true, false, false]);
    run_seeds("the founder has a disk and crashes, too", Scenario::AllCrash, &[true, false, false]);
    run_seeds("one voter crashes", Scenario::OneVoterCrashes, &[false; 3]);
    run_seeds("five nodes", Scenario::VotersCrash, &[false; 5]);
}
