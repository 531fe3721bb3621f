//! A node that joins a running cluster. It owns a single slot until clients that poll the slot
//! table can know it, also if another node becomes the leader in that time.

use crate::host::Host;
use crate::{FORM_MS, SETTLE_MS, STEP_MS, World};

/// `cluster-join-delay`, in seconds.
const DELAY_S: u64 = 6;
/// Shortest and longest delay on clocks whose rates differ by up to 5 %.
const DELAY_MIN_MS: u64 = DELAY_S * 930;
const DELAY_MAX_MS: u64 = DELAY_S * 1_060;

/// The leader, except the machine `other`.
fn leader_except(world: &World, other: Option<usize>) -> Option<usize> {
    (0..world.hosts.len()).find(|number| Some(*number) != other && world.hosts[*number].is_leader())
}

/// Delays the messages of the leader until another node leads.
fn replace_leader(world: &mut World) {
    let old = leader_except(world, None).expect("there is a leader");
    let names: Vec<String> = world.hosts.iter().map(|host| host.name.clone()).collect();
    let others = || names.iter().filter(|name| **name != names[old]);
    for other in others() {
        world.sim.hold(names[old].as_str(), other.as_str());
    }
    for _ in 0..FORM_MS / STEP_MS {
        if leader_except(world, Some(old)).is_some() {
            break;
        }
        world.step();
    }
    assert!(
        leader_except(world, Some(old)).is_some(),
        "no other node leads"
    );
    for other in others() {
        world.sim.release(names[old].as_str(), other.as_str());
    }
}

pub fn a_new_node_has_one_slot_until_clients_can_know_it(seed: u64) {
    let mut world = World::of(seed, &[true; 3]);
    world.settle(FORM_MS);
    for node in world.hosts.iter().filter_map(Host::node) {
        let delay = DELAY_S.to_string();
        node.hub()
            .config
            .set(&[(b"cluster-join-delay", delay.as_bytes())])
            .expect("a valid value");
    }
    world.pass(DELAY_MAX_MS);
    world.add_host_with(false);
    let owned = |world: &World| {
        let table = world.seen.newest();
        let id = world.hosts[3].known_as;
        id.and_then(|id| table.index_of(id))
            .map_or(0, |at| table.slot_counts()[at])
    };
    for _ in 0..SETTLE_MS / STEP_MS {
        if owned(&world) > 0 {
            break;
        }
        world.step();
    }
    let since = world.steps;
    replace_leader(&mut world);
    while (world.steps - since) * STEP_MS < DELAY_MIN_MS {
        assert_eq!((owned(&world), world.seen.deaths), (1, 0));
        world.step();
    }
    world.settle(SETTLE_MS);
    assert_eq!(owned(&world), 4096);
}
