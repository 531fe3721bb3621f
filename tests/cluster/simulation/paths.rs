//! The path between two nodes stays cut, in a cluster of three or four. Clients read and write at
//! every node.

use larder::cluster_rules::slot_table::Member;

use crate::ailments::Ailment;
use crate::faults::heal;
use crate::{GRACE_S, SETTLE_MS, World, case_of};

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

/// Cuts the path between two of the running machines, in one direction or both. Returns its ends.
pub fn cut_any_path(world: &mut World) -> [usize; 2] {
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

/// Waits until one end of a cut path has no slots. Returns the virtual time this took, in ms.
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

/// One end of the path gives its slots away with their keys, and takes its share again after the
/// repair.
pub fn a_node_steps_aside_while_its_path_is_cut(seed: u64) {
    let nodes = case_of(seed, &[3, 4]);
    let mut world = World::before_fault(seed, nodes, case_of(seed, &[1, 0, 2]));
    world.is_quiet = false;
    world.pass(500);
    let [one, other] = cut_any_path(&mut world);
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
    assert!(world.seen.newest().broken_paths().is_empty());
    world.clients.read_all(&world.hosts, &world.seen);
    assert_eq!(world.clients.lost, 0);
    println!("aside {aside_ms} ms after the cut, back {back_ms} ms after the repair");
}

/// A reported path would make the gateways of all other nodes unready.
pub fn a_crash_is_no_broken_path(seed: u64) {
    let mut world = World::before_fault(seed, 3, 1);
    let roles = world.roles();
    let victim = case_of(seed, &[roles.leader, roles.followers[0]]);
    world.hosts[victim].crash(&mut world.sim);
    world.watch(STEADY_MS, "no path is reported", |world| {
        world.seen.newest().broken_paths().is_empty()
    });
}

/// No stream is slow in a cluster without replicas, so only the leader's heartbeats show it.
pub fn all_nodes_know_of_a_distant_voter(seed: u64) {
    let mut world = World::before_fault(seed, 3, 0);
    let distant = world.roles().followers[0];
    let warnings = |world: &World| {
        let nodes = world.hosts.iter().filter_map(|host| host.node());
        let reasons = nodes.map(|node| node.hub().health().reason);
        reasons.filter(|reason| reason.contains("distance")).count()
    };

    world.sicken(&[distant], Ailment::Delay { round_trip_ms: 220 });
    world.wait(STEADY_MS, "all nodes warn", |world| warnings(world) == 3);

    world.cure();
    world.wait(STEADY_MS, "no node warns", |world| warnings(world) == 0);
}

/// The freezes last longer than the wait for the crashed node, but the others run for less.
pub fn freezes_do_not_use_up_the_wait_for_a_node(seed: u64) {
    let mut world = World::before_fault(seed, 3, 0);
    let victim = world.roles().followers[0];
    let is_awaited = |world: &World| world.seen.newest().members.iter().any(Member::is_awaited);
    world.hosts[victim].crash(&mut world.sim);
    world.wait(SETTLE_MS, "the node is declared dead", is_awaited);

    for _ in 0..GRACE_S {
        for number in world.all_except(&[victim]) {
            world.freeze(number, 1_000);
        }
        world.watch(1_500, "the node is awaited", is_awaited);
    }
    assert_eq!(world.seen.newest().present().count(), 2);
}
