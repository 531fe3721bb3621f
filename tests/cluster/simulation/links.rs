//! The link between two nodes stays cut, in a cluster of three or four. Clients read and write at
//! every node.

use crate::faults::heal;
use crate::{SETTLE_MS, World, case_of};

/// Longest time from a cut until a node has given its slots away. The simulated TCP notices a cut
/// only by its probes.
const STEP_ASIDE_MS: u64 = 40_000;
/// Longer than a node that has stepped aside waits for its return.
const STEADY_MS: u64 = 12_000;

/// The machines that own no slots.
fn without_slots(world: &World) -> Vec<usize> {
    let owns_none = |number: &usize| {
        world.hosts[*number]
            .known_as
            .is_some_and(|id| world.seen.newest().owned_ranges(id).next().is_none())
    };
    world
        .all_except(&[])
        .into_iter()
        .filter(owns_none)
        .collect()
}

/// Cuts the link between two of the running machines, in one direction or both. Returns its ends.
pub fn cut_any_link(world: &mut World) -> [usize; 2] {
    let running: Vec<usize> = world
        .all_except(&[])
        .into_iter()
        .filter(|number| world.hosts[*number].is_up())
        .collect();
    let first = world.rng.below(running.len() as u64);
    let second = first + 1 + world.rng.below(running.len() as u64 - 1);
    let [one, other] = [first, second].map(|at| case_of(at, &running));
    world.drop_messages(&[one], &[other]);
    if world.rng.below(2) == 0 {
        world.drop_messages(&[other], &[one]);
    }
    [one, other]
}

/// Waits until one end of a cut link has no slots. Returns the virtual time this took, in ms.
#[track_caller]
pub fn wait_for_step_aside(world: &mut World) -> u64 {
    world.wait(STEP_ASIDE_MS, "a node steps aside", |world| {
        let table = world.seen.newest();
        let sick = table.diagnosis().sick;
        !sick.is_empty()
            && sick
                .keys()
                .all(|sick| table.owned_ranges(sick.id).next().is_none())
    })
}

/// One end of the link gives its slots away with their keys, and takes its share again after the
/// repair.
pub fn a_node_steps_aside_while_its_link_is_cut(seed: u64) {
    let nodes = case_of(seed, &[3, 4]);
    let mut world = World::before_fault(seed, nodes, case_of(seed, &[1, 0, 2]));
    world.is_quiet = false;
    world.pass(500);
    let [one, other] = cut_any_link(&mut world);
    let aside_ms = wait_for_step_aside(&mut world);
    world.settle(SETTLE_MS);
    world.is_quiet = true;
    let aside = without_slots(&world);
    assert!(
        aside == [one] || aside == [other],
        "{aside:?} have no slots after a cut of {one} and {other}"
    );
    world.watch(STEADY_MS, "the same node stays aside", |world| {
        without_slots(world) == aside
    });
    world.clients.read_all(&world.hosts, &world.seen);

    heal(&mut world);
    let back_ms = world.wait(SETTLE_MS, "the node has slots again", |world| {
        without_slots(world).is_empty()
    });
    world.settle(SETTLE_MS);
    assert!(world.seen.newest().broken_links().is_empty());
    world.clients.read_all(&world.hosts, &world.seen);
    assert_eq!(world.clients.lost, 0);
    println!("aside {aside_ms} ms after the cut, back {back_ms} ms after the repair");
}

/// A reported link would make the gateways of all other nodes unready.
pub fn a_crash_is_no_broken_link(seed: u64) {
    let mut world = World::before_fault(seed, 3, 1);
    let roles = world.roles();
    let victim = case_of(seed, &[roles.leader, roles.followers[0]]);
    world.hosts[victim].crash(&mut world.sim);
    world.watch(STEADY_MS, "no link is reported", |world| {
        world.seen.newest().broken_links().is_empty()
    });
}
