//! Nodes without disks are replaced in a row. Each step waits only for the forecast, and none costs
//! the quorum or a key.

use larder::cluster_rules::node_removal::Step;
use larder::monitor::readiness;

use crate::clients::ask;
use crate::faults::heal;
use crate::{FORM_MS, SETTLE_MS, World, case_of};

/// Number of keys, spread over the slots.
const KEYS: usize = 100;
/// Time in which the replicas receive the last writes. No reply waits for them here.
const APPLY_MS: u64 = 1_000;
/// Time for which the leader cannot reach a slow node. It is longer than a candidate has to catch
/// up.
const SLOW_MS: u64 = 7_000;
/// Number of replacements.
const REPLACEMENTS: usize = 3;

/// Whether the next node may stop, by the probe or by the status of a node.
pub fn may_go_on(world: &World, number: usize, asks_probe: bool) -> bool {
    let host = &world.hosts[number];
    let Some(node) = host.node().filter(|_| host.is_leased()) else {
        return false;
    };
    if asks_probe {
        readiness(node.hub()).is_ok()
    } else {
        node.hub().forecast(Step::StopAny).is_none()
    }
}

/// The old node crashes or drains. The first new one cannot reach the leader for a while, so it is
/// slow to vote.
pub fn replacements_in_a_row_keep_the_quorum_and_all_keys(seed: u64) {
    let count = case_of(seed, &[3, 3, 4]);
    let asks_probe = seed.is_multiple_of(2);
    let mut world = World::replicated(seed, &vec![false; count], 1);
    world.settle(FORM_MS);
    let keys = || (0..KEYS).map(|number| format!("key:{number}"));
    for key in keys() {
        world.wait(SETTLE_MS, "a key is written", |world| {
            ask(&world.hosts, 0, &["SET", &key, "v"]).is_some()
        });
    }
    world.pass(APPLY_MS);
    world.wait(SETTLE_MS, "the first node may stop", |world| {
        may_go_on(world, 0, false)
    });
    let mut victim = world.roles().followers[0];
    for step in 0..REPLACEMENTS {
        if step > 0 && world.rng.below(3) == 0 {
            world.hosts[victim].stop();
            world.wait(SETTLE_MS, "the node has drained", |world| {
                !world.hosts[victim].is_up()
            });
        } else {
            world.hosts[victim].crash(&mut world.sim);
        }
        world.hosts[victim].restart(&mut world.sim);
        if step == 0 {
            let leader = world.leader().expect("there is a leader");
            world.partition(&[leader], &[victim]);
            world.watch(SLOW_MS, "the rollout waits for a vote", |world| {
                count > 3 || !may_go_on(world, victim, asks_probe)
            });
            heal(&mut world);
        }
        world.wait(2 * SETTLE_MS, "the next node may stop", |world| {
            may_go_on(world, victim, asks_probe)
        });
        victim = (victim + 1 + world.rng.below(count as u64 - 1) as usize) % count;
    }
    world.settle(SETTLE_MS);
    for key in keys() {
        let reply = ask(&world.hosts, 0, &["GET", &key]).map(|(reply, _)| reply);
        assert_eq!(reply.as_deref(), Some("$1\r\nv\r\n"), "{key}");
    }
}
