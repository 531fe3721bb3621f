//! Nodes that are isolated for a while, and keep running.
//!
//! If no node can reach any other, for example because all machines are suspended together, no node
//! can renew its lease. So no node may be declared dead for an expired one. A single node is
//! declared dead. Its slots without a replica wait for it for some time, and then start empty for
//! good.

use larder::base::slot::slot_of;

use crate::clients::ask;
use crate::migration::ask_until_answered;
use crate::{FORM_MS, GRACE_S, SETTLE_MS, World, case_of};

/// Number of keys before the partition, spread over the slots.
const KEYS: usize = 200;

/// The nodes that are isolated.
#[derive(Clone, Copy, Debug)]
enum Among {
    All,
    /// All nodes except the leader are isolated from it.
    Followers,
}

fn key(number: usize) -> String {
    format!("kept:{number}")
}

fn play(seed: u64, among: Among, silent_ms: u64) {
    let mut world = World::of(seed, &[false; 3]);
    world.settle(FORM_MS);
    for number in 0..KEYS {
        let done = ask(&world.hosts, 0, &["SET", &key(number), "value"]).map(|(reply, _)| reply);
        assert_eq!(done.as_deref(), Some("+OK\r\n"));
    }
    let names = |world: &World| {
        world
            .hosts
            .iter()
            .map(|host| (host.name.clone(), host.is_leader()))
            .collect::<Vec<_>>()
    };
    let names = names(&world);
    let pairs = || {
        let all = names
            .iter()
            .enumerate()
            .flat_map(|(at, one)| names[at + 1..].iter().map(move |other| (one, other)));
        all.filter(|(one, other)| matches!(among, Among::All) || one.1 || other.1)
    };
    for (one, other) in pairs() {
        world.sim.hold(one.0.as_str(), other.0.as_str());
    }
    world.pass(silent_ms);
    for (one, other) in pairs() {
        world.sim.release(one.0.as_str(), other.0.as_str());
    }
    world.settle(SETTLE_MS);
    if matches!(among, Among::All) {
        assert_eq!(
            world.seen.deaths, 0,
            "a node was declared dead after {silent_ms} ms"
        );
        for number in 0..KEYS {
            let found = ask(&world.hosts, 0, &["GET", &key(number)]).map(|(reply, _)| reply);
            assert_eq!(
                found.as_deref(),
                Some("$5\r\nvalue\r\n"),
                "after {silent_ms} ms without messages"
            );
        }
    } else {
        // The two followers may elect a new leader, which declares only the old one dead.
        assert!(
            world.seen.deaths <= 1,
            "{} nodes were declared dead after {silent_ms} ms",
            world.seen.deaths
        );
    }
}

pub fn a_total_partition_causes_no_failover(seed: u64) {
    let among = case_of(seed, &[Among::All, Among::Followers]);
    let silent_ms = case_of(seed / 2, &[860, 1_700, 750, 980, 380, 640, 4_500, 9_000]);
    play(
        seed,
        among,
        silent_ms + case_of(seed / 16, &[0, 25, 50, 80]),
    );
}

/// A healthy cluster with keys, and its leader or another node.
fn with_keys(seed: u64, replicas: u8) -> (World, usize) {
    let mut world = World::replicated(seed, &[false; 3], replicas);
    world.settle(FORM_MS);
    for number in 0..KEYS {
        assert_eq!(
            ask_until_answered(&mut world, 0, &["SET", &key(number), "old"]),
            "+OK\r\n"
        );
    }
    // No reply waits for the replicas here.
    world.pass(500);
    let roles = world.roles();
    (
        world,
        if seed.is_multiple_of(2) {
            roles.leader
        } else {
            roles.followers[0]
        },
    )
}

/// Pauses of 1 to 8 s cost no key, with and without replicas, while clients go on.
pub fn a_frozen_node_keeps_its_keys(seed: u64) {
    let (mut world, victim) = with_keys(seed, case_of(seed / 2, &[0, 1]));
    world.is_quiet = false;
    for frozen_s in case_of(seed / 4, &[[1, 3, 5, 7], [8, 6, 4, 2]]) {
        world.freeze(victim, frozen_s * 1_000);
        world.pass(frozen_s * 1_000);
        world.settle(SETTLE_MS);
    }
    assert!(world.seen.deaths >= 2, "the node was not declared dead");
    assert!((0..KEYS).all(|number| world.seen.empty_starts(slot_of(key(number).as_bytes())) == 0));
    world.clients.read_all(&world.hosts, &world.seen);
}

/// A node that returns too late has old values of keys that clients have deleted or begun again.
pub fn old_keys_never_return_after_the_wait(seed: u64) {
    let (mut world, victim) = with_keys(seed, 0);
    let slots = world.hosts[victim].served().expect("the node has a lease");
    let others = world.all_except(&[victim]);
    world.freeze(victim, 2 * GRACE_S * 1_000);
    world.watch(GRACE_S * 1_000, "the slots wait", |world| {
        !world.serve_all(&others)
    });
    world.wait(GRACE_S * 1_000, "the slots start empty", |world| {
        world.serve_all(&others)
    });
    for number in (0..KEYS).step_by(2) {
        ask_until_answered(&mut world, others[0], &["APPEND", &key(number), "new"]);
    }
    world.settle(SETTLE_MS);
    for number in 0..KEYS {
        let expected = match (slots.contains(slot_of(key(number).as_bytes())), number % 2) {
            (true, 0) => "$3\r\nnew\r\n",
            (true, _) => "$-1\r\n",
            (false, 0) => "$6\r\noldnew\r\n",
            (false, _) => "$3\r\nold\r\n",
        };
        assert_eq!(
            ask_until_answered(&mut world, others[0], &["GET", &key(number)]),
            expected,
            "{}",
            key(number)
        );
    }
}
