//! Many nodes that start at once. They soon form one cluster, know each other, and send little
//! traffic when idle. Clusters of the supported size survive their failures, at a bounded cost.
//!
//! `LARDER_SIM_NODES=100 cargo test --test simulation -- --nocapture many_nodes` uses 100
//! nodes.

use std::sync::atomic::Ordering;

use larder::base::limits::CLUSTER_NODES_SUPPORTED;
use larder::cluster_rules::slot_table::TableVersion;

use crate::faults::start_all;
use crate::host::Host;
use crate::network::SENT_BYTES;
use crate::{SETTLE_MS, STEP_MS, World, asked};

/// Number of nodes by default.
const NODES: u64 = 12;
const ZONES: usize = 3;
/// Longest time until all nodes know each other, in virtual time.
const MEET_MS: u64 = 15_000;
/// Duration of the measurement on the idle cluster, in virtual time.
const REST_MS: u64 = 10_000;
/// Largest gossip traffic of a node in bytes per second.
const GOSSIP_MAX: u64 = 25_000;

/// Number of nodes that know all others.
fn meet(hosts: &[Host]) -> usize {
    hosts
        .iter()
        .filter(|host| host.live_peers() == hosts.len() - 1)
        .count()
}

/// Bytes of gossip sent by each node.
fn sent(hosts: &[Host]) -> Vec<u64> {
    let of = |host: &Host| {
        let node = host.node().expect("the process runs");
        node.gossip().counters().sent_bytes.load(Ordering::Relaxed)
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
        assert!(
            met_ms <= MEET_MS,
            "{} of {count} nodes know all others",
            meet(&world.hosts)
        );
    }
    // Every step compares the tables of each version.
    let formed_ms = met_ms + world.settle(MEET_MS);
    let version = world.seen.newest().version;
    let before = sent(&world.hosts);
    world.pass(REST_MS);
    assert_eq!(
        world.seen.newest().version,
        version,
        "the idle cluster does not change"
    );
    let rates: Vec<u64> = sent(&world.hosts)
        .iter()
        .zip(&before)
        .map(|(now, then)| (now - then) * 1000 / REST_MS)
        .collect();
    let mean = rates.iter().sum::<u64>() / count as u64;
    let most = *rates.iter().max().expect("nodes");
    println!(
        "{count} nodes: all hear of all after {met_ms} ms, one cluster with equal tables after {formed_ms} ms; \
        each sends {mean} B/s of gossip at rest, {most} at most"
    );
    assert!(most <= GOSSIP_MAX, "{most} bytes of gossip in a second");
}

impl World {
    /// A healthy cluster in three zones, on a local network.
    fn large(seed: u64, nodes: usize) -> Self {
        let mut world = Self::timed(seed, &[], 1);
        world.zones = ZONES;
        let mut world = world.with_hosts(&vec![true; nodes], 1);
        world.settle(SETTLE_MS);
        world
    }

    /// Runs until the running nodes serve all slots, and these have their replicas. Returns the
    /// time until the former, in ms.
    fn recover_from_crash(&mut self, victims: &[usize]) -> u64 {
        for victim in victims {
            self.hosts[*victim].crash(&mut self.sim);
        }
        let others = self.all_except(victims);
        let failover_ms = self.wait(SETTLE_MS, "the others serve all slots", |world| {
            world.serve_all(&others)
        });
        self.wait(SETTLE_MS, "all slots have replicas", |world| {
            world.seen.newest().under_replicated() == 0
        });
        failover_ms
    }

    /// Runs until the slot table has stayed the same for longer than a node pauses between its
    /// proposals. Returns its version, and the bytes that had been sent when it appeared.
    fn come_to_rest(&mut self) -> (TableVersion, usize) {
        let mut last = (TableVersion::NONE, 0);
        let mut since_ms = self.now_ms();
        self.wait(10 * SETTLE_MS, "the table rests", |world| {
            if world.seen.newest().version != last.0 {
                last = (
                    world.seen.newest().version,
                    SENT_BYTES.load(Ordering::Relaxed),
                );
                since_ms = world.now_ms();
            }
            world.now_ms() > since_ms + 100 * world.hosts.len() as u64
        });
        last
    }
}

pub fn a_crash_among_30_nodes_makes_few_tables(seed: u64) {
    let count = asked("LARDER_SIM_NODES").unwrap_or(30) as usize;
    let mut world = World::large(seed, count);
    let (first_version, _) = world.come_to_rest();
    let first_bytes = SENT_BYTES.load(Ordering::Relaxed);
    let began_ms = world.now_ms();
    let failover_ms = world.recover_from_crash(&[world.roles().non_voters[0]]);
    let replicated_ms = world.now_ms() - began_ms;
    let (last_version, last_bytes) = world.come_to_rest();
    let versions = last_version.0 - first_version.0;
    let megabytes = (last_bytes - first_bytes) as f64 / 1e6;
    println!(
        "a crash among {count} nodes: {versions} tables, {megabytes:.1} MB; served after {failover_ms} ms, replicated after {replicated_ms} ms"
    );
    // The two partners of the dead node hand its slots over to each other member in turn.
    assert!(versions <= count as u64 + 10);
    assert!(count > 30 || megabytes <= 10.0);
}

pub fn a_large_cluster_survives_its_leader_a_zone_and_a_rollout(seed: u64) {
    // The supported size takes longer than all other scripts together, so only a full run has it.
    let count = match asked("LARDER_TEST_FULL") {
        Some(_) => CLUSTER_NODES_SUPPORTED,
        None => NODES as usize,
    };
    let mut world = World::large(seed, count);
    world.is_quiet = false;
    world.come_to_rest();
    for victims in [
        vec![world.roles().leader],
        (0..count).step_by(ZONES).collect(),
    ] {
        world.recover_from_crash(&victims);
        start_all(&mut world);
        world.settle(2 * SETTLE_MS);
        world.come_to_rest();
    }
    for number in 0..count {
        world.shut_down(&[number]);
        start_all(&mut world);
        world.settle(SETTLE_MS);
    }
    world.assert_no_slot_lost();
    println!(
        "{} commands in {} s, {} keys lost",
        world.clients.answered,
        world.now_ms() / 1000,
        world.clients.lost
    );
}
