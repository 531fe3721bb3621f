//! Nodes that are isolated for a while, and keep running.
//!
//! If no node can reach any other, for example because all machines are suspended together, no node can renew
//! its lease. So no node may be declared dead for an expired one. A single node is declared dead. It returns
//! with its keys, except those that clients changed in that time.

use crate::clients::ask;
use crate::migration::ask_until_answered;
use crate::{FORM_MS, SETTLE_MS, STEP_MS, World, case_of};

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
        world.hosts.iter().map(|host| (host.name.clone(), host.is_leader())).collect::<Vec<_>>()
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
        assert_eq!(world.seen.deaths, 0, "a node was declared dead after {silent_ms} ms");
        for number in 0..KEYS {
            let found = ask(&world.hosts, 0, &["GET", &key(number)]).map(|(reply, _)| reply);
            assert_eq!(found.as_deref(), Some("$5\r\nvalue\r\n"), "after {silent_ms} ms without messages");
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
    let silent_ms = case_of(seed / 2, &[2_300, 4_500, 2_000, 2_600, 1_000, 1_700, 3_000, 9_000]);
    play(seed, among, silent_ms + case_of(seed / 16, &[0, 70, 140, 210]));
}

/// Isolates a node, the leader or another, until the others have replaced it, and once more after its return.
pub fn an_isolated_node_keeps_its_keys(seed: u64) {
    let is_leader = !seed.is_multiple_of(2);
    let mut world = World::of(seed, &[false; 3]);
    world.settle(FORM_MS);
    let victim =
        world.hosts.iter().position(|host| host.is_leader() == is_leader).expect("there is a leader");
    let other = (victim + 1) % world.hosts.len();
    for number in 0..KEYS {
        assert_eq!(ask_until_answered(&mut world, other, &["SET", &key(number), "old"]), "+OK\r\n");
    }
    for time in 1..=2 {
        let names: Vec<String> = world.hosts.iter().map(|host| host.name.clone()).collect();
        let others = || names.iter().filter(|name| **name != names[victim]);
        for other in others() {
            world.sim.hold(names[victim].as_str(), other.as_str());
        }
        let until = world.steps + FORM_MS / STEP_MS;
        while world.seen.deaths < time {
            assert!(world.steps < until, "the isolated node was not replaced");
            world.step();
        }
        // Some of the keys are missing now. They must be deleted all the same.
        let changed = 3 * (time as usize - 1);
        for number in (0..KEYS).filter(|number| number % 10 == changed) {
            assert!(ask_until_answered(&mut world, other, &["DEL", &key(number)]).starts_with(':'));
        }
        for number in (0..KEYS).filter(|number| number % 10 == changed + 1) {
            assert_eq!(ask_until_answered(&mut world, other, &["SET", &key(number), "new"]), "+OK\r\n");
        }
        for other in others() {
            world.sim.release(names[victim].as_str(), other.as_str());
        }
        world.settle(SETTLE_MS);
    }
    assert_eq!(world.seen.deaths, 2);
    for number in 0..KEYS {
        let expected = match number % 10 {
            0 | 3 => "$-1\r\n",
            1 | 4 => "$3\r\nnew\r\n",
            _ => "$3\r\nold\r\n",
        };
        let found = ask_until_answered(&mut world, other, &["GET", &key(number)]);
        assert_eq!(found, expected, "{}, isolated leader: {is_leader}", key(number));
    }
}
