//! Partitions of four or five nodes, in both directions or in one, while clients read and write at
//! every node.

use larder::base::clock::millis;
use larder::cluster_node::limits::{PEER_PROBE_AFTER, PEER_PROBE_TIMEOUT, PEER_TICK};

use crate::failover::{NEW_LEADER_MS, PROMISED_MS, PROMISED_SILENCE_MS};
use crate::faults::heal;
use crate::host::Host;
use crate::{Roles, SETTLE_MS, World};

/// Shortest duration of a fault.
const FAULT_MS: u64 = 8_000;
/// Longest time until a node closes a link on which it receives no messages.
const LINK_TIMEOUT_MS: u64 = (PEER_PROBE_AFTER.as_millis()
    + PEER_PROBE_TIMEOUT.as_millis()
    + 2 * PEER_TICK.as_millis()) as u64;
/// Longest time until the cluster is healthy after the network was repaired. The simulated TCP
/// never retransmits, so a link that has lost a message must time out first.
const REJOIN_MS: u64 = LINK_TIMEOUT_MS + 5_000;

/// The messages of the lost nodes that are dropped.
#[derive(Clone, Copy)]
enum Dropped {
    All,
    Outgoing,
    Incoming,
}

/// A healthy cluster with clients, which keeps all slots if it loses a minority of its nodes. Of
/// four nodes, one has no vote.
fn start(seed: u64, nodes: usize) -> (World, Roles) {
    let mut world = World::before_fault(seed, nodes, (nodes as u8 - 1) / 2);
    world.is_quiet = false;
    world.pass(500);
    let roles = world.roles();
    (world, roles)
}

/// Cuts nodes off. They must stop answering, the others must serve all slots, and all must rejoin
/// after the repair.
fn cut_off(mut world: World, lost: &[usize], dropped: Dropped, promised_ms: u64) {
    let kept = world.all_except(lost);
    match dropped {
        Dropped::All => world.partition(lost, &kept),
        Dropped::Outgoing => world.drop_messages(lost, &kept),
        Dropped::Incoming => world.drop_messages(&kept, lost),
    }
    let are_silent = |world: &World| lost.iter().all(|number| !world.hosts[*number].is_leased());
    let silent_ms = world.wait(
        PROMISED_SILENCE_MS,
        "the lost nodes stop answering",
        are_silent,
    );
    let served_ms = silent_ms
        + world.wait(
            promised_ms - silent_ms,
            "the others serve all slots",
            |world| world.serve_all(&kept),
        );
    world.watch(
        FAULT_MS.saturating_sub(served_ms),
        "the lost nodes do not answer",
        are_silent,
    );
    assert_eq!(world.seen.deaths, lost.len() as u64);
    heal(&mut world);
    let healthy_ms = world.settle(REJOIN_MS);
    world.clients.read_all(&world.hosts, &world.seen);
    println!(
        "silent after {silent_ms} ms, served after {served_ms} ms, healthy {healthy_ms} ms after the repair"
    );
}

pub fn a_majority_serves_all_slots_without_the_minority(seed: u64) {
    let (world, roles) = start(seed, 5);
    // The leader waits until both leases have expired.
    cut_off(world, &roles.followers[..2], Dropped::All, PROMISED_MS);
}

pub fn a_majority_serves_all_slots_without_the_leader(seed: u64) {
    let (world, roles) = start(seed, 5);
    cut_off(
        world,
        &[roles.leader, roles.followers[0]],
        Dropped::All,
        NEW_LEADER_MS,
    );
}

pub fn a_node_that_cannot_send_is_replaced(seed: u64) {
    let (world, roles) = start(seed, 4);
    cut_off(
        world,
        &[roles.non_voters[0]],
        Dropped::Outgoing,
        PROMISED_MS,
    );
}

/// The leader grants leases as long as requests arrive, although the node never receives them. The
/// simulated TCP needs no acknowledgements, so the requests end only when the node closes its
/// links.
pub fn a_node_that_cannot_receive_is_replaced(seed: u64) {
    let (world, roles) = start(seed, 4);
    // Each link that carries requests has an unanswered one by the end of the lease.
    let last_request_ms = PROMISED_SILENCE_MS + millis(PEER_PROBE_TIMEOUT + PEER_TICK);
    cut_off(
        world,
        &[roles.non_voters[0]],
        Dropped::Incoming,
        last_request_ms + PROMISED_MS,
    );
}

pub fn a_leader_that_cannot_send_is_replaced(seed: u64) {
    let (world, roles) = start(seed, 4);
    cut_off(world, &[roles.leader], Dropped::Outgoing, NEW_LEADER_MS);
}

/// The node renews its lease through another voter (R11). No slot changes its owner until one
/// end of the path steps aside.
pub fn a_node_cut_off_only_from_the_leader_keeps_serving(seed: u64) {
    let (mut world, roles) = start(seed, 4);
    let node = roles.non_voters[0];
    let owners = world.seen.newest().owners();
    world.partition(&[roles.leader], &[node]);
    let all = world.all_except(&[]);
    world.wait(SETTLE_MS, "a node is found sick", |world| {
        assert!(world.serve_all(&all), "some slots are not served");
        world.seen.has_sick_member()
    });
    assert!(
        world.seen.newest().owners() == owners,
        "slots have changed their owner"
    );
    assert_eq!(world.leader(), Some(roles.leader));
    assert!(
        world.seen.newest().under_replicated() > 0,
        "the two nodes still replicate each other"
    );

    world.watch(FAULT_MS, "all nodes have their leases", |world| {
        world.hosts.iter().all(Host::is_leased)
    });
    world.settle(SETTLE_MS);
    assert_eq!(world.seen.deaths, 0);
    world.clients.read_all(&world.hosts, &world.seen);
}

/// The node must find the one voter that it can reach. It may be declared dead once.
pub fn a_node_that_reaches_only_one_voter_does_not_flap(seed: u64) {
    let (mut world, roles) = start(seed, 4);
    let node = roles.non_voters[0];
    world.partition(&[node], &world.all_except(&[node, roles.followers[0]]));
    world.watch(FAULT_MS, "a node was declared dead at most once", |world| {
        world.seen.deaths <= 1
    });
    assert!(
        world.seen.has_sick_member() || world.seen.missing(&world.hosts).is_some(),
        "the partition had no effect"
    );
    let deaths = world.seen.deaths;
    heal(&mut world);
    let healthy_ms = world.settle(SETTLE_MS);
    world.clients.read_all(&world.hosts, &world.seen);
    println!("declared dead {deaths} times, healthy {healthy_ms} ms after the repair");
}
