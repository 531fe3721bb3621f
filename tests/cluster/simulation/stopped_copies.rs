//! The copies of a node that has stopped: their repair after its return, and an owner that depends
//! on them.

use larder::base::slot::{Slot, slot_of};
use larder::cluster_rules::id::NodeId;
use larder::cluster_rules::slot_set::SlotSet;
use larder::store::replication::digest::SAMPLED_NAME_MAX;

use crate::faults::start_all;
use crate::{FORM_MS, SETTLE_MS, World, case_of, clients, find_world};

/// Time for which the next owner is frozen. It is shorter than a lease.
const FROZEN_MS: u64 = 600;
/// Time in which an owner would have begun to serve its slot.
const WITHHELD_MS: u64 = 1_000;
/// A TTL that outlasts the test, and the step of the clock of a machine while it is down.
const TTL_MS: i64 = 600_000;
const STEP_MS: i64 = 60_000;

impl World {
    fn of_three(seed: u64) -> Self {
        let mut world = Self::replicated(seed, &[true; 3], 1);
        world.settle(FORM_MS);
        world
    }

    pub fn id(&self, number: usize) -> NodeId {
        self.hosts[number].known_as.expect("a node")
    }

    /// The reply to a command, once its slot is served and its replicas have its last write.
    fn reply(&mut self, words: &[&str]) -> String {
        let mut reply = None;
        self.wait(SETTLE_MS, "the key is served", |world| {
            reply = clients::ask(&world.hosts, 0, words).map(|(reply, _)| reply);
            reply.is_some()
        });
        self.wait(SETTLE_MS, "the key is replicated", |world| {
            world
                .seen
                .replicated_primary(&world.hosts, words[1])
                .is_some()
        });
        reply.expect("a reply")
    }

    /// Removes the keys of a slot as an eviction does: without a write command.
    fn evict(&self, number: usize, slot: Slot) {
        assert!(
            self.hosts[number]
                .node()
                .expect("a node")
                .hub()
                .keyspace
                .purge_slot(slot, usize::MAX)
        );
    }
}

/// Hash tags of some slots.
fn tags_in(slots: SlotSet) -> impl Iterator<Item = String> {
    (0..)
        .map(|number| format!("{{{number}}}"))
        .filter(move |tag| slots.contains(slot_of(tag.as_bytes())))
}

/// The primary has evicted a key, the copy has lost another one, and its clock was set. With an odd
/// seed, the name of the evicted key is too long for the comparison, so that its slot gets a new
/// copy.
pub fn a_returning_copy_is_repaired_in_place(seed: u64) {
    let mut world = World::of_three(seed);
    let table = world.seen.newest().clone();
    let slots = table.owned_slots(world.id(0));
    let replica = (1..3)
        .find(|number| table.in_sync_slots(world.id(*number)).intersects(&slots))
        .expect("a replica");
    let mut tags = tags_in(slots.intersection(&table.in_sync_slots(world.id(replica))));
    let [evicted, lost, expiring] = [(); 3].map(|()| tags.next().expect("a tag"));
    let evicted = evicted + &"x".repeat(case_of(seed, &[300, SAMPLED_NAME_MAX]));
    for key in [&evicted, &lost] {
        world.reply(&["SET", key, "v"]);
    }
    world.reply(&["SET", &expiring, "v", "PX", &TTL_MS.to_string()]);
    world.evict(replica, slot_of(lost.as_bytes()));
    world.shut_down(&[replica]);
    world.evict(0, slot_of(evicted.as_bytes()));
    world.hosts[replica].wall_ahead_ms = -STEP_MS;
    start_all(&mut world);
    let repaired = SlotSet::from_iter([&lost, &expiring].map(|key| slot_of(key.as_bytes())));
    world.wait(SETTLE_MS, "the cluster is healthy", |world| {
        let in_sync = world.seen.newest().in_sync_slots(world.id(replica));
        assert!(repaired.is_subset(&in_sync), "no key needs a first copy");
        world.hosts[replica].is_leased() && world.seen.missing(&world.hosts).is_none()
    });

    world.hosts[0].crash(&mut world.sim);
    world.wait(SETTLE_MS, "the replicas have taken over", |world| {
        world.serve_all(&[1, 2])
    });
    let ask = |words: &[&str]| world.hosts[replica].ask(words).expect("a reply");
    assert_eq!(
        [ask(&["EXISTS", &evicted]), ask(&["EXISTS", &lost])],
        [":0\r\n", ":1\r\n"]
    );
    let left_ms: i64 = ask(&["PTTL", &expiring])[1..]
        .trim()
        .parse()
        .expect("a number");
    assert!(
        (TTL_MS - STEP_MS / 2..=TTL_MS).contains(&left_ms),
        "{left_ms} ms are left"
    );
}

/// The owner hands a slot to a replica that has just lost its copy, and stops. With an odd seed,
/// that one restarts, too.
pub fn an_owner_without_its_copy_waits_for_a_stopped_member(seed: u64) {
    find_world(seed, |derived| {
        let mut world = World::of_three(derived);
        let next = world.roles().followers[0];
        let next_id = world.id(next);
        let table = world.seen.newest().clone();
        let key = tags_in(table.in_sync_slots(next_id)).next().expect("a tag");
        let slot = slot_of(key.as_bytes());
        let owner = (0..3)
            .find(|number| table.owned_slots(world.id(*number)).contains(slot))
            .expect("an owner");
        world.reply(&["SET", &key, "v"]);
        world.hosts[owner].stop();
        world.wait(SETTLE_MS, "the slot is handed over", |world| {
            world.seen.newest().owned_slots(next_id).contains(slot)
        });
        let node = world.hosts[next].node().expect("a node");
        if node.ownership().table().owned_slots(next_id).contains(slot) {
            return None;
        }
        node.ownership().discard_copies(&SlotSet::from_iter([slot]));
        drop(node);
        world.freeze(next, FROZEN_MS);
        world.pass(FROZEN_MS);
        world.shut_down(&[owner]);
        if seed % 2 == 1 {
            world.shut_down(&[next]);
            world.hosts[next].restart(&mut world.sim);
        }
        world.wait(SETTLE_MS, "the next owner has a lease", |world| {
            world.hosts[next].is_leased()
        });
        world.watch(WITHHELD_MS, "the slot is not served", |world| {
            world.hosts[next]
                .served()
                .is_none_or(|served| !served.contains(slot))
        });
        start_all(&mut world);
        world.settle(SETTLE_MS);
        assert_eq!(world.reply(&["GET", &key]), "$1\r\nv\r\n");
        Some(())
    });
}
