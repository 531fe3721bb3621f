//! Many nodes that start at once. They soon form one cluster, know each other, and send little traffic when
//! idle.
//!
//! `LARDER_SIM_NODES=100 cargo test --test simulation -- --nocapture many_nodes` uses 100
//! nodes.

use crate::host::Host;
use crate::{STEP_MS, World, asked};

/// Number of nodes by default.
const NODES: u64 = 12;
/// Longest time until all nodes know each other, in virtual time.
const MEET_MS: u64 = 15_000;
/// Duration of the measurement on the idle cluster, in virtual time.
const REST_MS: u64 = 10_000;
/// Largest gossip traffic of a node in bytes per second.
const GOSSIP_MAX: u64 = 25_000;

/// Number of nodes that know all others.
fn meet(hosts: &[Host]) -> usize {
    hosts.iter().filter(|host| host.live_peers() == hosts.len() - 1).count()
}

/// Bytes of gossip sent by each node.
fn sent(hosts: &[Host]) -> Vec<u64> {
    let of = |host: &Host| {
        let node = host.node().expect("the process runs");
        node.gossip().counters().sent_bytes.load(std::sync::atomic::Ordering::Relaxed)
    };
    hosts.iter().map(of).collect()
}

pub fn many_nodes_form_a_cluster_and_are_quiet_when_idle(seed: u64) {
    let count = asked("LARDER_SIM_NODES").unwrap_or(NODES) as usize;
    let mut world = World::of(seed, &vec![false; count]);
    let mut met_ms = 0;
    while meet(&world.hosts) < count {
        world.pass(100);
        met_ms = world.steps * STEP_MS;
        assert!(met_ms <= MEET_MS, "{} of {count} nodes know all others", meet(&world.hosts));
    }
    // Every step compares the tables of each version.
    let formed_ms = met_ms + world.settle(MEET_MS);
    let version = world.seen.newest().version;
    let before = sent(&world.hosts);
    world.pass(REST_MS);
    assert_eq!(world.seen.newest().version, version, "the idle cluster does not change");
    let rates: Vec<u64> =
        sent(&world.hosts).iter().zip(&before).map(|(now, then)| (now - then) * 1000 / REST_MS).collect();
    let mean = rates.iter().sum::<u64>() / count as u64;
    let most = *rates.iter().max().expect("nodes");
    println!(
        "{count} nodes: all hear of all after {met_ms} ms, one cluster with equal tables after {formed_ms} ms; \
        each sends {mean} B/s of gossip at rest, {most} at most"
    );
    assert!(most <= GOSSIP_MAX, "{most} bytes of gossip in a second");
}
