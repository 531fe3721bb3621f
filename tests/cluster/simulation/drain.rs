//! Drained nodes. The operator gets a correct reply although the leader's first replies are lost.
//! An undrained node returns, before and after it has left. A node that stops while it joins leaves
//! in time. A draining node serves until it has migrated its last slot.

use std::time::Duration;

use larder::cluster_rules::slot_table::{Member, MembershipState};
use larder::hub::cluster::{AdminError, AdminRequest};
use tokio::sync::oneshot::Receiver;

use crate::faults::heal;
use crate::{FORM_MS, SETTLE_MS, World};

/// Longer than one proposal waits for its reply.
const UNHEARD_MS: u64 = 4_000;
/// Longest time until a drained node has left, in virtual time.
const LEAVE_MS: u64 = 30_000;

impl World {
    /// Asks a node to drain itself.
    pub fn drain(&self, number: usize) -> Receiver<Result<(), AdminError>> {
        let node = self.hosts[number].node().expect("the process runs");
        node.hub()
            .cluster
            .request(AdminRequest::Drain(None))
            .expect("the queue has room")
    }

    /// Runs until a draining node has left, and the others do not need its vote.
    #[track_caller]
    pub fn wait_until_left(&mut self, number: usize) {
        let departed = self.hosts[number]
            .node()
            .expect("the process runs")
            .local()
            .departed();
        self.wait(LEAVE_MS, "S7: the drained node has left", |_| {
            *departed.borrow()
        });
    }
}

/// A drain whose reply was lost must not be reported as failed, as it may have been committed.
pub fn a_drain_succeeds_although_the_first_replies_are_lost(seed: u64) {
    let mut world = World::of(seed, &[true; 4]);
    world.settle(FORM_MS);
    let leader = world.leader().expect("there is a leader");
    let leaver = (leader + 1) % world.hosts.len();
    let mut outcome = world.drain(leaver);
    world.drop_messages(&[leader], &[leaver]);
    world.pass(UNHEARD_MS);
    heal(&mut world);
    world.wait_until_left(leaver);
    assert_eq!(outcome.try_recv(), Ok(Ok(())));
    world.hosts[leaver].crash(&mut world.sim);
    world.hosts[leaver].has_left = true;
    world.settle(SETTLE_MS);
}

/// An undrained node must rejoin without a restart of its process.
pub fn undrained_nodes_are_active_members_again(seed: u64) {
    let mut world = World::of(seed, &[true, false, true]);
    world.settle(FORM_MS);
    let wish = |world: &World, number: usize, wish: AdminRequest| {
        let node = world.hosts[number].node().expect("the process runs");
        node.hub()
            .cluster
            .request(wish)
            .expect("the queue has room")
    };
    let drained = (seed % 3) as usize;
    let id = world.hosts[drained].known_as.expect("the node has started");
    world.drain(drained);
    // With an even seed, another node cancels the drain while it is in progress.
    let by = if seed.is_multiple_of(2) {
        (drained + 1) % 3
    } else {
        drained
    };
    let target = (by != drained).then_some(id);
    if target.is_some() {
        let drains = |world: &World| {
            world
                .seen
                .newest()
                .member(id)
                .is_some_and(|member| member.state == MembershipState::Draining)
        };
        (0..LEAVE_MS / 5).find(|_| {
            world.step();
            drains(&world)
        });
        assert!(drains(&world), "the drain has begun");
    } else {
        world.wait_until_left(drained);
        assert!(
            world.seen.newest().member(id).is_none(),
            "the node has left"
        );
    }
    let mut outcome = wish(&world, by, AdminRequest::Undrain(target));
    world.pass(LEAVE_MS);
    assert_eq!(outcome.try_recv(), Ok(Ok(())));
    world.settle(SETTLE_MS);
    let table = world.seen.newest();
    let is_active = |member: &Member| member.state == MembershipState::Active;
    assert!(table.members.len() == 3 && table.members.iter().all(is_active));
}

/// A new node that stops at once must leave, although the slot table may not list it yet, or list
/// it as active.
pub fn a_node_that_stops_while_it_joins_leaves(seed: u64) {
    let mut world = World::of(seed, &[true; 3]);
    world.settle(FORM_MS);
    world.add_host_with(false);
    // The node learns of its registration later than others.
    world
        .sim
        .set_max_message_latency(Duration::from_millis(100));
    world.wait(SETTLE_MS, "the node has joined", |world| {
        world.seen.newest().members.len() == 4
    });
    world.hosts[3].stop();
    world.wait(LEAVE_MS, "the node has shut down", |world| {
        !world.hosts[3].is_up()
    });
    assert_eq!(
        (world.seen.newest().members.len(), world.seen.deaths),
        (3, 0)
    );
}

/// On a slow network, a draining node loses slots faster than the leader answers lease requests.
pub fn a_draining_node_keeps_its_lease(seed: u64) {
    let mut world = World::of(seed, &[true; 3]);
    world.settle(FORM_MS);
    world.sim.set_max_message_latency(Duration::from_millis(30));
    let node = world.hosts[(seed % 3) as usize]
        .node()
        .expect("the process runs");
    world.drain((seed % 3) as usize);
    world.wait(LEAVE_MS, "the node has left", |_| {
        let has_slots = node
            .ownership()
            .table()
            .owned_ranges(node.id())
            .next()
            .is_some();
        assert!(node.is_leased() || !has_slots, "the lease has expired");
        *node.local().departed().borrow()
    });
}
