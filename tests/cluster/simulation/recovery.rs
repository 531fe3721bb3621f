//! Recovery by an operator: at the last voter, while old voters return, at two nodes at once, and
//! in a healthy cluster. No slot has two owners at any step, and all nodes end in one cluster.

use larder::base::clock::millis;
use larder::base::limits::PEER_BACKOFF;
use larder::cluster_rules::slot_set::SlotSet;
use larder::hub::cluster::{AdminError, AdminRequest};
use tokio::sync::oneshot::Receiver;

use crate::clients::ask;
use crate::failover::{NEW_LEADER_MS, PROMISED_SILENCE_MS};
use crate::faults::heal;
use crate::host::{Host, NODE_TIMEOUT_MS};
use crate::{FORM_MS, GRACE_S, SETTLE_MS, World, case_of};

/// Longest recovery in virtual time: twice the longest lease on the slowest clock, and an election.
const REFORM_MS: u64 = 4 * NODE_TIMEOUT_MS;
/// A recovery is promised to take a little more than twice the node timeout.
const PROMISED_RECOVERY_MS: u64 = 5 * NODE_TIMEOUT_MS / 2;
/// How long a cluster without quorum is watched.
const WATCHED_MS: u64 = 4_000;
/// Number of keys before the loss of quorum, spread over the slots.
const KEYS: usize = 300;

type Outcome = Receiver<Result<(), AdminError>>;

impl World {
    /// A healthy cluster of `count` nodes with disks.
    fn rested(seed: u64, count: usize) -> Self {
        let mut world = Self::of(seed, &vec![true; count]);
        world.is_quiet = false;
        world.settle(FORM_MS);
        world
    }

    /// The machines of the voters, and the others.
    fn voters(&self) -> (Vec<usize>, Vec<usize>) {
        let others = self.roles().non_voters;
        (self.all_except(&others), others)
    }

    fn has_three_voters(&self) -> bool {
        self.seen.missing(&self.hosts).is_none() && self.roles().followers.len() == 2
    }

    fn order_reform(&self, number: usize) -> Outcome {
        let node = self.hosts[number].node().expect("the process runs");
        node.hub()
            .cluster
            .request(AdminRequest::Recover)
            .expect("the queue has room")
    }

    /// Runs until a request has succeeded or failed.
    fn outcome(&mut self, outcome: &mut Outcome) -> Result<(), AdminError> {
        for _ in 0..REFORM_MS / 100 {
            self.pass(100);
            if let Ok(done) = outcome.try_recv() {
                return done;
            }
        }
        panic!("the request neither succeeded nor failed");
    }

    /// Separates a machine from all others.
    fn cut_off(&mut self, number: usize) {
        self.partition(&[number], &self.all_except(&[number]));
    }

    fn end(self, reforms: u32) {
        let table = self.seen.newest();
        assert_eq!(
            (table.members.len(), table.recoveries()),
            (self.hosts.len(), reforms)
        );
    }
}

/// Returning voters must not elect their own leader and serve their old slots.
pub fn returning_voters_join_the_recovered_cluster(seed: u64) {
    let mut world = World::rested(seed, 4);
    let (voters, others) = world.voters();
    let lost = &voters[..2];
    let left = if seed.is_multiple_of(2) {
        others[0]
    } else {
        voters[2]
    };
    for number in lost {
        world.hosts[*number].crash(&mut world.sim);
    }
    let mut order = world.order_reform(left);
    assert_eq!(world.outcome(&mut order), Ok(()));
    world.settle(SETTLE_MS);
    for number in lost {
        world.hosts[*number].restart(&mut world.sim);
    }
    world.settle(SETTLE_MS);
    world.end(1);
}

/// As above, but the old voters keep running, isolated from each other.
pub fn isolated_voters_join_the_recovered_cluster(seed: u64) {
    let mut world = World::rested(seed, 4);
    let (voters, others) = world.voters();
    for number in &voters[..2] {
        world.cut_off(*number);
    }
    let mut order = world.order_reform(others[0]);
    assert_eq!(world.outcome(&mut order), Ok(()));
    // Some return before they are declared dead, and some afterwards.
    world.pass(seed % 6 * NODE_TIMEOUT_MS / 2);
    heal(&mut world);
    world.settle(SETTLE_MS);
    world.end(1);
}

/// Two isolated nodes each recover the cluster. All nodes must then agree on one of the two
/// generations.
pub fn two_concurrent_recoveries_end_in_one_cluster(seed: u64) {
    let mut world = World::rested(seed, 4);
    let (voters, others) = world.voters();
    for number in &voters[..2] {
        world.hosts[*number].crash(&mut world.sim);
    }
    let two = [voters[2], others[0]];
    if seed.is_multiple_of(2) {
        world.cut_off(two[0]);
    }
    let mut orders = two.map(|number| world.order_reform(number));
    let done = [0, 1].map(|at| world.outcome(&mut orders[at]));
    assert!(done.iter().any(Result::is_ok), "{done:?}");
    heal(&mut world);
    world.settle(SETTLE_MS);
    for number in &voters[..2] {
        world.hosts[*number].restart(&mut world.sim);
    }
    world.settle(SETTLE_MS);
    world.end(1);
}

/// A node that does not vote may know no leader. It must not recover a healthy cluster.
pub fn recovery_fails_while_a_leader_exists(seed: u64) {
    let mut world = World::rested(seed, 4);
    let (voters, others) = world.voters();
    for number in [others[0], voters[0]] {
        let mut order = world.order_reform(number);
        assert_eq!(world.outcome(&mut order), Err(AdminError::HasLeader));
    }
    world.settle(SETTLE_MS);
    world.end(0);
}

/// The survivor of two nodes has a copy of all slots.
pub fn a_recovery_keeps_the_copies_of_the_survivor(seed: u64) {
    let mut world = World::replicated(seed, &[true; 2], 1);
    world.is_quiet = false;
    world.settle(FORM_MS);
    world.pass(WATCHED_MS);
    let roles = world.roles();
    world.hosts[roles.leader].crash(&mut world.sim);
    world.pass(WATCHED_MS);
    let mut order = world.order_reform(roles.non_voters[0]);
    assert_eq!(world.outcome(&mut order), Ok(()));
    world.settle(SETTLE_MS);
    assert!(
        SlotSet::hash_slots()
            .iter()
            .all(|slot| world.seen.empty_starts(slot) == 0)
    );
    world.clients.read_all(&world.hosts, &world.seen);
}

/// Two of three voters crash and lose their state. They restart before or after the recovery, as
/// new nodes.
pub fn the_last_voter_recovers_the_cluster_with_its_keys(seed: u64) {
    let restarts_first = seed.is_multiple_of(2);
    let has_disk = case_of(seed / 2, &[false, true]);
    let mut world = World::timed(seed, &[has_disk, false, false], 0);
    world.settle(FORM_MS);
    let ids_before: Vec<_> = world.hosts.iter().map(|host| host.known_as).collect();
    let keys = (0..KEYS).map(|number| format!("kept:{number}"));
    let (kept, lost): (Vec<String>, Vec<String>) = keys.partition(|key| {
        let (reply, name) =
            ask(&world.hosts, 0, &["SET", key, "old"]).expect("all slots are served");
        assert_eq!(reply, "+OK\r\n");
        name == world.hosts[0].name
    });
    let restart = |world: &mut World| {
        for host in &mut world.hosts[1..] {
            host.restart(&mut world.sim);
        }
    };

    for host in &mut world.hosts[1..] {
        host.crash(&mut world.sim);
    }
    world.wait(PROMISED_SILENCE_MS, "the survivor stops serving", |world| {
        !world.hosts[0].is_leased()
    });
    if restarts_first {
        restart(&mut world);
    }
    world.watch(WATCHED_MS, "no node serves", |world| {
        !world.hosts.iter().any(Host::is_leased)
    });
    let refused = world.hosts[0].ask(&["GET", &kept[0]]).expect("a reply");
    assert!(refused.starts_with("-CLUSTERDOWN "), "{refused}");

    let mut order = world.order_reform(0);
    let recovered_ms = world.wait(PROMISED_RECOVERY_MS, "the request has ended", |_| {
        !order.is_empty()
    });
    assert_eq!(order.try_recv(), Ok(Ok(())));
    // The survivor has to win an election, and tries to announce it to the lost nodes. Then it
    // waits for their leases, and for their return.
    let announcement_ms = NODE_TIMEOUT_MS / 4 + millis(*PEER_BACKOFF.end());
    let served_ms = world.wait(
        NEW_LEADER_MS + announcement_ms + GRACE_S * 1_000,
        "all slots are served",
        |world| world.serve_all(&[0, 1, 2]),
    );
    println!("recovered after {recovered_ms} ms, all slots served {served_ms} ms later");
    if !restarts_first {
        restart(&mut world);
    }
    world.settle(SETTLE_MS);
    let has_old_id: Vec<bool> = world
        .hosts
        .iter()
        .map(|host| ids_before.contains(&host.known_as))
        .collect();
    assert_eq!(has_old_id, [true, false, false]);
    for (keys, expected) in [(kept, "$3\r\nold\r\n"), (lost, "$-1\r\n")] {
        for key in keys {
            let (reply, _) = ask(&world.hosts, 0, &["GET", &key]).expect("all slots are served");
            assert_eq!(reply, expected, "{key}");
        }
    }

    // The recovered cluster tolerates the loss of a voter.
    world.wait(SETTLE_MS, "there are three voters", World::has_three_voters);
    world.hosts[0].crash(&mut world.sim);
    world.settle(SETTLE_MS);
    let table = world.seen.newest();
    assert_eq!((table.present().count(), table.recoveries()), (2, 1));
}

/// A leader of another generation may grant leases until the new table reaches it, which is long
/// after the election.
pub fn a_recovered_leader_waits_a_whole_lease_after_its_announcement(seed: u64) {
    let mut world = World::before_fault(seed, 2, 1);
    let roles = world.roles();
    let survivor = roles.non_voters[0];
    world.hosts[roles.leader].crash(&mut world.sim);
    world.wait(SETTLE_MS, "the old lease has expired", |world| {
        !world.hosts[survivor].is_leased()
    });
    let node = world.hosts[survivor].node().expect("the process runs");
    let _outcome = node
        .hub()
        .cluster
        .request(AdminRequest::Recover)
        .expect("the queue has room");
    world.wait(SETTLE_MS, "the new leader grants leases", |world| {
        world.hosts[survivor].is_leased()
    });
    world.watch(
        PROMISED_SILENCE_MS,
        "the lost node keeps its slots",
        |world| !world.serve_all(&[survivor]),
    );
    world.wait(SETTLE_MS, "all slots are served", |world| {
        world.serve_all(&[survivor])
    });
}
