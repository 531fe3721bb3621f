//! Clusters with replicas of each slot. A node that dies costs no key, whichever node it is and
//! whenever the replicas have recovered from the last death. With two replicas, neither do two
//! nodes that die at once.

use std::collections::BTreeMap;

use crate::clients::ask;
use crate::faults::heal;
use crate::{FORM_MS, SETTLE_MS, World};

/// Number of keys, spread over the slots.
const KEYS: usize = 300;
/// Time in which the replicas receive the last writes. No reply waits for them here.
const APPLY_MS: u64 = 1_000;
/// Longest time until all slots have their replicas.
const COPY_MS: u64 = 30_000;
/// Time after which a lost replica must have left the in-sync members: half a lease, and the
/// proposal.
const SHRINK_MS: u64 = 4_000;

/// Nodes with replicas of each slot, and the expected values of all keys.
struct Replicated {
    world: World,
    /// The last number written to each key; `None` after a deletion.
    keys: BTreeMap<String, Option<u64>>,
    next: u64,
}

impl Replicated {
    fn new(seed: u64, nodes: usize) -> Self {
        Self::with_replicas(seed, nodes, 1)
    }

    fn with_replicas(seed: u64, nodes: usize, replicas: u8) -> Self {
        let mut world = World::replicated(seed, &vec![true; nodes], replicas);
        world.settle(FORM_MS);
        let mut replicated = Self {
            world,
            keys: BTreeMap::new(),
            next: 0,
        };
        replicated.write();
        replicated.wait_for_replicas();
        replicated
    }

    /// Writes all keys, and deletes some of them.
    fn write(&mut self) {
        for number in 0..KEYS {
            self.next += 1;
            let key = format!("key:{number}");
            let value = self.next.to_string();
            let is_deleted = self.next.is_multiple_of(7);
            let words = if is_deleted {
                vec!["DEL", &key]
            } else {
                vec!["SET", &key, &value]
            };
            if ask(&self.world.hosts, 0, &words).is_some() {
                self.keys.insert(key, (!is_deleted).then_some(self.next));
            }
            if number % 10 == 0 {
                self.world.step();
            }
        }
        assert!(self.keys.len() > KEYS / 2, "most slots are served");
        self.world.pass(APPLY_MS);
    }

    fn wait_for_replicas(&mut self) {
        let is_complete = (0..COPY_MS / 100).any(|_| {
            self.world.pass(100);
            self.world.seen.newest().under_replicated() == 0
        });
        let missing = self.world.seen.newest().under_replicated();
        assert!(
            is_complete,
            "{missing} slots have no replica after {COPY_MS} ms"
        );
    }

    #[track_caller]
    fn check(&self) {
        for (key, value) in &self.keys {
            let (reply, name) =
                ask(&self.world.hosts, 0, &["GET", key]).expect("all slots are served");
            let expected = match value {
                Some(value) => format!("${}\r\n{value}\r\n", value.to_string().len()),
                None => "$-1\r\n".to_owned(),
            };
            assert_eq!(reply, expected, "{key} on {name}");
        }
    }
}

pub fn no_key_is_lost_with_a_node(seed: u64) {
    let mut cluster = Replicated::new(seed, 3);
    for victim in [0, 1, 2, 1] {
        cluster.write();
        cluster.world.hosts[victim].crash(&mut cluster.world.sim);
        // The other nodes take over before the process is back.
        cluster.world.pass(10_000);
        cluster.world.hosts[victim].restart(&mut cluster.world.sim);
        cluster.world.settle(SETTLE_MS);
        cluster.check();
        cluster.wait_for_replicas();
    }
}

/// None of them may take over the slots of the other, because the third copy is alive.
pub fn no_key_is_lost_with_two_nodes_at_once(seed: u64) {
    let mut cluster = Replicated::with_replicas(seed, 5, 2);
    cluster.write();
    let victims = cluster.world.roles().followers[..2].to_vec();
    for victim in &victims {
        cluster.world.hosts[*victim].crash(&mut cluster.world.sim);
    }
    cluster.world.pass(10_000);
    for victim in &victims {
        cluster.world.hosts[*victim].restart(&mut cluster.world.sim);
    }
    cluster.world.settle(SETTLE_MS);
    cluster.check();
}

/// Its process is a new one, and the leader may learn of it before the lease of the old one has
/// ended.
pub fn no_key_is_lost_with_a_quick_restart(seed: u64) {
    let mut cluster = Replicated::new(seed, 3);
    for victim in [2, 0, 1] {
        cluster.write();
        cluster.world.hosts[victim].crash(&mut cluster.world.sim);
        cluster.world.hosts[victim].restart(&mut cluster.world.sim);
        cluster.world.settle(SETTLE_MS);
        cluster.check();
        cluster.wait_for_replicas();
    }
}

/// Replies would otherwise wait for a replica that the primary cannot reach.
pub fn an_unreachable_replica_leaves_the_in_sync_members(seed: u64) {
    let mut cluster = Replicated::new(seed, 4);
    cluster.world.partition(&[0], &[1]);
    cluster.write();
    cluster.world.pass(SHRINK_MS);
    let missing = cluster.world.seen.newest().under_replicated();
    assert!(missing > 0, "the two nodes replicate each other");
    heal(&mut cluster.world);
    cluster.world.settle(SETTLE_MS);
    cluster.wait_for_replicas();
    // The primary or its replica may have been found sick, and may still be handing its slots to
    // other nodes. Those slots pause while they move.
    cluster.world.settle(SETTLE_MS);
    cluster.check();
}
