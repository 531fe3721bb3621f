//! Five nodes on a network that delays packets by 50 ± 50 ms and loses 5 % of them.
//!
//! The simulated TCP never retransmits. So a lost packet is a message that arrives after the
//! retransmission timeout, and delays all later messages of its connection.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::host::Host;
use crate::{SETTLE_MS, STEP_MS, World};

/// The `cluster-node-timeout` for such a network. The default is too short for it.
const LONG_TIMEOUT_MS: u64 = 2_000;
/// Longest delay of a packet.
const DELAY_MAX_MS: u64 = 100;
const LOSS_PERCENT: u64 = 5;
/// Time until a lost packet is sent again, and until it is sent a third time. The third one always
/// arrives: more losses in a row may rightly cost a lease, and the test must pass with any seed.
const RETRANSMIT_MS: [u64; 2] = [200, 400];
/// How long the cluster is watched.
const WATCHED_MS: u64 = 15_000;

impl World {
    /// Runs for 100 ms on the slow network.
    fn pass_slowly(&mut self) {
        for _ in 0..100 / STEP_MS {
            self.step_slowly();
        }
    }

    /// Runs a step with a new delay on each path.
    fn step_slowly(&mut self) {
        for (at, one) in self.hosts.iter().enumerate() {
            for other in &self.hosts[at + 1..] {
                let mut delay_ms = self.rng.below(DELAY_MAX_MS + 1);
                for timeout_ms in RETRANSMIT_MS {
                    if self.rng.below(100) >= LOSS_PERCENT {
                        break;
                    }
                    delay_ms += timeout_ms;
                }
                self.sim.set_link_latency(
                    one.name.as_str(),
                    other.name.as_str(),
                    Duration::from_millis(delay_ms),
                );
            }
        }
        self.step();
    }
}

fn expired_leases(host: &Host) -> u64 {
    let node = host.node().expect("the process runs");
    node.hub()
        .cluster
        .counters
        .leases_expired
        .load(Ordering::Relaxed)
}

/// Delays and moderate packet loss must cause no failover, and must rarely let a lease expire.
pub fn a_slow_and_lossy_network_causes_no_failover(seed: u64) {
    let mut world = World::empty(seed, false);
    world.has_exact_clocks = true;
    world.node_timeout_ms = LONG_TIMEOUT_MS;
    let mut world = world.with_hosts(&[false; 5], 1);
    while let Some(missing) = world.seen.missing(&world.hosts) {
        assert!(
            world.now_ms() < SETTLE_MS,
            "no cluster has formed: {missing}"
        );
        world.pass_slowly();
    }
    let formed_ms = world.now_ms();
    let owners = world.seen.newest().owners();
    let expired_before: Vec<u64> = world.hosts.iter().map(expired_leases).collect();
    world.is_quiet = false;
    let mut slowest_ms = 0;
    while world.now_ms() < formed_ms + WATCHED_MS {
        let sent_ms = world.now_ms();
        let since = world.publishers.published();
        while !world.publishers.reach_all_nodes(&world.hosts, since) {
            assert!(
                world.now_ms() - sent_ms < SETTLE_MS,
                "S7: messages do not reach all nodes"
            );
            world.pass_slowly();
        }
        slowest_ms = slowest_ms.max(world.now_ms() - sent_ms);
    }
    let expired: Vec<u64> = world
        .hosts
        .iter()
        .zip(expired_before)
        .map(|(host, before)| expired_leases(host) - before)
        .collect();
    println!(
        "formed after {formed_ms} ms, messages took up to {slowest_ms} ms, expired leases: {expired:?}"
    );
    assert!(slowest_ms > RETRANSMIT_MS[0], "no packet was lost");
    assert_eq!(world.seen.deaths, 0);
    assert!(
        world.seen.newest().owners() == owners,
        "slots have changed their owner"
    );
    assert!(
        expired.iter().all(|count| *count <= 1),
        "leases expired too often"
    );
}
