//! The promised times of a failover after a crash, with the default node timeout.

use crate::clients::ask;
use crate::host::NODE_TIMEOUT_MS;
use crate::{FORM_MS, World, case_of};

/// Longest time until the other nodes serve the slots of a lost node. Most of it
/// is the wait of R4. The leader's last confirmation and its messages add to it.
pub const PROMISED_MS: u64 = 1_000;
/// Longest time until all slots are served again if the process of a follower is restarted at once.
const PROMISED_RESTART_MS: u64 = NODE_TIMEOUT_MS;
/// As [`PROMISED_MS`], if the new leader waits a whole timeout: after a recovery, or if further
/// members miss their renewal. The longest election timeout is 4/5 of the node timeout.
pub const NEW_LEADER_MS: u64 = NODE_TIMEOUT_MS * 4 / 5 + PROMISED_MS;
/// Longest time until a node that was cut off stops answering.
pub const PROMISED_SILENCE_MS: u64 = NODE_TIMEOUT_MS;
/// Number of keys before the crash, spread over the slots.
const KEYS: usize = 100;

impl World {
    /// A healthy cluster of `count` nodes without disks, with replicas of each slot, for a fault to
    /// follow.
    pub fn before_fault(seed: u64, count: usize, replicas: u8) -> Self {
        let mut world = Self::timed(seed, &vec![false; count], replicas);
        world.settle(FORM_MS);
        // The time of a failover depends on how long ago the last lease was granted.
        let pause_ms = world.rng.below(NODE_TIMEOUT_MS / 4);
        world.pass(pause_ms);
        world
    }
}

fn crash(mut world: World, victim: usize) {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("kept:{number}")).collect();
    let others = world.all_except(&[victim]);
    let expect_replies = |world: &World, command: &str, arguments: &[&str], expected: &str| {
        for key in &keys {
            let words = [&[command, key], arguments].concat();
            let (reply, _) = ask(&world.hosts, others[0], &words).expect("all slots are served");
            assert_eq!(reply, expected, "{words:?}");
        }
    };
    expect_replies(&world, "SET", &["old"], "+OK\r\n");
    // No reply waits for the replicas here.
    world.pass(100);
    world.hosts[victim].crash(&mut world.sim);
    let took_ms = world.wait(PROMISED_MS, "the others serve all slots", |world| {
        world.serve_all(&others)
    });
    println!("the others serve all slots after {took_ms} ms");
    assert_eq!(world.seen.deaths, 1);
    expect_replies(&world, "GET", &[], "$3\r\nold\r\n");
}

pub fn a_crashed_node_is_replaced_in_time(seed: u64) {
    let world = World::before_fault(seed, 3, 1);
    let victim = world.roles().followers[0];
    crash(world, victim);
}

pub fn a_crashed_leader_is_replaced_in_time(seed: u64) {
    let world = World::before_fault(seed, 3, 1);
    let victim = world.roles().leader;
    crash(world, victim);
}

/// No connection is reset, and the leader serves to the end of its lease. Of four nodes, one has no
/// vote.
///
/// Five voters have no such bound: rarely, two of them win in a row, and the second waits for the
/// leases of the first.
pub fn an_isolated_leader_is_replaced_in_time(seed: u64) {
    let mut world = World::before_fault(seed, case_of(seed, &[3, 4]), 1);
    let leader = world.roles().leader;
    let others = world.all_except(&[leader]);
    world.partition(&[leader], &others);
    let took_ms = world.wait(PROMISED_MS, "the others serve all slots", |world| {
        world.serve_all(&others)
    });
    println!("the others serve all slots after {took_ms} ms");
    assert_eq!(world.seen.deaths, 1);
}

/// The node needs its directory for this. Without one it returns as another node, and the old lease
/// must run out.
pub fn a_restarted_follower_is_replaced_in_time(seed: u64) {
    let mut world = World::timed(seed, &[true; 3], 1);
    world.settle(FORM_MS);
    let victim = world.roles().followers[0];
    world.hosts[victim].crash(&mut world.sim);
    world.hosts[victim].restart(&mut world.sim);
    let took_ms = world.wait(PROMISED_RESTART_MS, "all slots are served", |world| {
        world.serve_all(&[0, 1, 2])
    });
    println!("all slots are served after {took_ms} ms");
}
