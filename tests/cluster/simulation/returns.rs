//! A node returns with its keys. The work depends on what has changed meanwhile, and afterwards all
//! copies equal their primaries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use larder::base::slot::{Slot, SpreadDatabase};
use larder::cluster_node::node::Node;
use larder::cluster_rules::slot_set::SlotSet;
use larder::command::core::session::Session;
use larder::resp::args::OwnedArgs;

use crate::checks::key_checksums;
use crate::faults::{heal, start_all};
use crate::host::Host;
use crate::paths::wait_for_step_aside;
use crate::{FORM_MS, SETTLE_MS, World, case_of};

/// The keys share so few hash tags that a full copy of one slot shows in the counts.
const TAGS: usize = 16;
const KEYS: usize = 50 * TAGS;
/// Number of keys in one round of changes.
const CHANGED_KEYS: usize = 8;
/// The promised work, in keys that are sent or compared.
const WORK_PER_CHANGE: u64 = 10;
const CONSTANT_WORK: u64 = 24;
/// Time in which each changed slot gets a checkpoint.
const REST_MS: u64 = 3_000;
/// Shortest time for which a node is away.
const AWAY_MS: u64 = 500;
/// A node that has stepped aside for the second time must be well for this long.
const RELAPSE_MS: u64 = 100_000;
/// Outlasts the test.
const HOUR_MS: u64 = 3_600_000;
/// A TTL grows by the time that its record travels (R10).
const TTL_ERROR_MS: u64 = 100;
/// These names take twice the room that the journals of a shard have.
const LONG_NAMES: usize = 1_000;
const LONG_NAME_BYTES: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absence {
    Pause,
    Restart,
    /// All paths of the node are cut.
    Isolation,
    /// One path is cut, until one of its ends has stepped aside.
    CutPath,
}

struct Scene {
    world: World,
    absence: Absence,
    database: usize,
    /// The machines that are away.
    absent: Vec<usize>,
}

fn key(number: usize) -> String {
    format!("{{{}}}:{number}", number % TAGS)
}

fn server_of(world: &World, slot: Slot) -> Option<usize> {
    let serves = |host: &Host| host.served().is_some_and(|served| served.contains(slot));
    world.hosts.iter().position(serves)
}

/// The checksum and the TTL of each key of a slot that has not expired.
fn entries(node: &Node, slot: Slot) -> BTreeMap<String, (u64, Option<u64>)> {
    let keyspace = &node.hub().keyspace;
    let now_ms = node.clock().wall_ms();
    let mut entries = BTreeMap::new();
    for (name, checksum) in key_checksums(node, slot) {
        let key = keyspace
            .shard_map()
            .of_database(SpreadDatabase::default().database_of(slot))
            .key(&name);
        keyspace.with_slot(slot, |db, _| {
            if let Some(found) = db.peek_live(&key, now_ms) {
                let ttl_ms = db
                    .expires_at_ms(found)
                    .map(|at_ms| at_ms.saturating_sub(now_ms));
                entries.insert(
                    String::from_utf8_lossy(&name).into_owned(),
                    (checksum, ttl_ms),
                );
            }
        });
    }
    entries
}

impl Scene {
    /// Eight seeds in a row have each absence with each database.
    fn new(seed: u64, nodes: usize, replicas: u8) -> Self {
        use Absence::{CutPath, Isolation, Pause, Restart};
        let mut world = World::timed(seed, &vec![true; nodes], replicas);
        world.settle(FORM_MS);
        let mut scene = Self {
            world,
            absence: case_of(seed, &[Pause, Restart, Isolation, CutPath]),
            database: case_of(seed / 4, &[0, 1]),
            absent: Vec::new(),
        };
        scene.fill(0..KEYS);
        scene
    }

    fn of_three(seed: u64) -> Self {
        Self::new(seed, 3, case_of(seed / 8, &[1, 2]))
    }

    fn slot(&self, number: usize) -> Slot {
        SpreadDatabase::default().slot_in(self.database, key(number).as_bytes())
    }

    fn slots(&self) -> SlotSet {
        (0..TAGS).map(|number| self.slot(number)).collect()
    }

    /// Runs a command at the primary of the key with this number. It does not wait for replicas.
    fn run(&mut self, number: usize, words: &[&str]) {
        let slot = self.slot(number);
        let database = self.database.to_string();
        let select = OwnedArgs::from_slices(&["SELECT", database.as_str()][..]);
        let request = OwnedArgs::from_slices(words);
        let present = self.world.all_except(&self.absent)[0];

        // A command that works in slices continues in its session.
        let mut sessions: BTreeMap<usize, Session> = BTreeMap::new();
        self.world.wait(SETTLE_MS, words[0], |world| {
            // Any node may place an unused database.
            let server = server_of(world, slot);
            let asked = server.unwrap_or(present);
            let host = &world.hosts[asked];
            let session = sessions.remove(&asked).or_else(|| {
                let mut session = host.link_session()?;
                host.ask_in(&mut session, &select)
                    .filter(|reply| reply == "+OK\r\n")?;
                Some(session)
            });
            let Some(mut session) = session else {
                return false;
            };
            let reply = host.ask_in(&mut session, &request);
            sessions.insert(asked, session);
            server.is_some() && reply.is_some_and(|reply| !reply.starts_with('-'))
        });
    }

    /// Writes keys with TTLs, and lets the cluster rest. One more key expires right after that.
    fn fill(&mut self, numbers: Range<usize>) {
        for number in numbers {
            self.run(
                number,
                &["SET", &key(number), "1", "PX", &HOUR_MS.to_string()],
            );
        }
        // A write that a replica has not applied yet would count among those that it has missed.
        for slot in self.slots().iter() {
            self.wait_for_log(slot);
        }
        self.world.settle(SETTLE_MS);

        let ttl_ms = REST_MS + AWAY_MS / 2;
        self.run(0, &["SET", "{0}:expires", "1", "PX", &ttl_ms.to_string()]);
        self.world.pass(REST_MS);
    }

    /// Changes [`CHANGED_KEYS`] keys in all kinds of ways. Each round has its own keys.
    fn change(&mut self, round: usize) {
        let first = round * TAGS;
        for number in first..first + CHANGED_KEYS {
            let name = key(number);
            match self.world.rng.below(6) {
                0 => self.run(number, &["SET", &name, "0"]),
                1 => self.run(number, &["INCR", &name]),
                2 => self.run(number, &["DEL", &name]),
                3 => self.run(number, &["PERSIST", &name]),
                4 => self.run(number, &["PEXPIRE", &name, &(2 * HOUR_MS).to_string()]),
                _ => self.run(number, &["RPUSH", &format!("{name}:list"), "x"]),
            }
        }
    }

    /// The primary of the first key and one of its replicas.
    fn holders(&self) -> [usize; 2] {
        let slot = self.slot(0);
        let primary = server_of(&self.world, slot).expect("a primary");
        let table = self.world.seen.newest();
        let is_replica =
            |number: &usize| table.in_sync_slots(self.world.id(*number)).contains(slot);
        let replica = self
            .world
            .all_except(&[primary])
            .into_iter()
            .find(is_replica);
        [primary, replica.expect("a replica")]
    }

    /// Begins the absence of the primary of the first key, or of its replica.
    fn leave(&mut self) {
        let mut holders = self.holders();
        holders.rotate_left(self.world.rng.below(2) as usize);
        let [victim, other] = holders;
        let world = &mut self.world;
        let others = world.all_except(&[victim]);
        match self.absence {
            Absence::Pause => world.freeze(victim, HOUR_MS),
            Absence::Restart => world.shut_down(&[victim]),
            Absence::Isolation => world.partition(&[victim], &others),
            Absence::CutPath => {
                world.partition(&[victim], &[other]);
                wait_for_step_aside(world);
                world.settle(SETTLE_MS);
                return;
            }
        }
        self.wait_for_failover(victim);
    }

    fn wait_for_failover(&mut self, victim: usize) {
        self.absent.push(victim);
        let others = self.world.all_except(&self.absent);
        self.world
            .wait(SETTLE_MS, "the others serve all slots", |world| {
                world.serve_all(&others)
            });
        self.world.pass(AWAY_MS);
    }

    /// Waits until each slot has a replica on a node that is not away.
    fn wait_for_replicas(&mut self) {
        let others = self.world.all_except(&self.absent);
        let slots = SlotSet::hash_slots().union(&self.slots());
        self.world
            .wait(2 * SETTLE_MS, "each slot has a replica", |world| {
                let table = world.seen.newest();
                let mut lacking = slots.clone();
                for number in &others {
                    lacking = lacking.without(&table.in_sync_slots(world.id(*number)));
                }
                lacking.is_empty()
            });
    }

    /// The keys that the running nodes have sent or compared.
    fn work(&self) -> u64 {
        self.world
            .hosts
            .iter()
            .filter_map(Host::node)
            .map(|node| node.hub().cluster.counters.migrated_keys.load(Relaxed))
            .sum()
    }

    /// Ends all absences, and checks the copies.
    fn come_back(&mut self) {
        for number in std::mem::take(&mut self.absent) {
            if let Some(until_ms) = &mut self.world.hosts[number].frozen_until_ms {
                *until_ms = 0;
            }
        }
        self.world.step();
        heal(&mut self.world);
        start_all(&mut self.world);
        self.world.wait(
            RELAPSE_MS + SETTLE_MS,
            "each node has slots again",
            |world| {
                let table = world.seen.newest();
                (0..world.hosts.len())
                    .all(|number| table.owned_ranges(world.id(number)).next().is_some())
            },
        );
        self.world.settle(SETTLE_MS);

        for slot in self.slots().iter() {
            self.wait_for_log(slot);
            self.check_copies(slot);
        }
    }

    fn wait_for_log(&mut self, slot: Slot) {
        self.world
            .wait(SETTLE_MS, "the replicas have applied the log", |world| {
                world
                    .seen
                    .replicated_primary_of(&world.hosts, slot)
                    .is_some()
            });
    }

    fn check_copies(&self, slot: Slot) {
        let world = &self.world;
        assert_eq!(
            world.seen.empty_starts(slot),
            0,
            "{slot:?} has started empty"
        );
        let entries_at =
            |number: usize| entries(&world.hosts[number].node().expect("a node"), slot);
        let primary = server_of(world, slot).expect("a primary");
        let expected = entries_at(primary);

        let mut replicas = world.all_except(&[primary]);
        replicas.retain(|number| {
            world
                .seen
                .newest()
                .in_sync_slots(world.id(*number))
                .contains(slot)
        });
        assert!(!replicas.is_empty(), "{slot:?} has no replica");
        for replica in replicas {
            let copy = entries_at(replica);
            for name in expected.keys().chain(copy.keys()) {
                let [one, other] = [&expected, &copy].map(|entries| entries.get(name));
                // The checksum covers whether there is a TTL.
                let is_equal =
                    one.zip(other)
                        .is_some_and(|((sum, ttl_ms), (other_sum, other_ttl_ms))| {
                            sum == other_sum
                                && ttl_ms.unwrap_or(0).abs_diff(other_ttl_ms.unwrap_or(0))
                                    <= TTL_ERROR_MS
                        });
                assert!(
                    is_equal,
                    "{:?}: {name} is {one:?} at node {primary} and {other:?} at node {replica}",
                    self.absence
                );
            }
        }
    }

    /// Plays an absence, and returns the work from its end on.
    fn work_of_return(&mut self, round: Option<usize>) -> u64 {
        self.leave();
        if let Some(round) = round {
            self.change(round);
        }
        // The copies that replace those of a failed node are no work of its return.
        if self.absence != Absence::Restart {
            self.wait_for_replicas();
        }

        let before = self.work();
        self.come_back();
        self.work() - before
    }

    /// The number of keys at the primaries.
    fn stored_keys(&self) -> usize {
        let count = |slot: Slot| {
            let primary = server_of(&self.world, slot).expect("a primary");
            entries(&self.world.hosts[primary].node().expect("a node"), slot).len()
        };
        self.slots().iter().map(count).sum()
    }
}

/// A node is away twice, the second time with four times the keys.
pub fn a_return_costs_what_has_changed(seed: u64) {
    let mut scene = Scene::of_three(seed);
    let has_writes = case_of(seed / 16, &[true, false]);
    let small = scene.work_of_return(has_writes.then_some(0));
    scene.fill(KEYS..4 * KEYS);
    let large = scene.work_of_return(has_writes.then_some(1));

    let changed = if has_writes { CHANGED_KEYS } else { 0 };
    let work_max = WORK_PER_CHANGE * changed as u64 + CONSTANT_WORK;
    assert!(
        small.max(large) <= work_max && large <= small + CONSTANT_WORK,
        "{:?} in database {}: {changed} changes cost {small} keys, and {large} with four times the data",
        scene.absence,
        scene.database
    );
    assert!(
        scene.stored_keys() >= 4 * KEYS - 2 * changed,
        "keys are lost"
    );
}

/// The fault comes before the last writes are sent, or before they are confirmed.
pub fn a_return_leaves_equal_copies_after_writes_in_flight(seed: u64) {
    let mut scene = Scene::of_three(seed);
    scene.change(0);
    for _ in 0..scene.world.rng.below(4) {
        scene.world.step();
    }
    scene.change(1);
    scene.leave();
    scene.change(2);
    scene.come_back();
}

/// Writes with TTLs wait in the socket of a paused replica. The longer pauses cause a failover.
pub fn a_return_leaves_equal_copies_after_delayed_writes(seed: u64) {
    let mut scene = Scene::of_three(seed);
    scene.absence = Absence::Pause;
    let [_, replica] = scene.holders();
    scene.change(0);
    scene.world.pass(50);

    let pause_ms = case_of(seed, &[700, 1_600, 2_000, 2_400]);
    scene.world.freeze(replica, pause_ms);
    scene.run(0, &["SET", &key(0), "2", "PX", &HOUR_MS.to_string()]);
    scene.world.pass(pause_ms);
    scene.come_back();
}

pub fn a_return_leaves_equal_copies_after_a_flush_or_purge(seed: u64) {
    let mut scene = Scene::of_three(seed);
    scene.leave();
    let command: &[&str] = case_of(seed / 16, &[&["FLUSHDB"], &["PURGE", "PREFIX", "{0}:"]]);
    scene.run(0, command);
    scene.change(0);
    scene.come_back();
    assert!(
        scene.stored_keys() <= KEYS - KEYS / TAGS + CHANGED_KEYS,
        "removed keys have returned"
    );
}

/// It takes five nodes to keep a quorum.
pub fn a_return_leaves_equal_copies_after_a_second_failover(seed: u64) {
    let mut scene = Scene::new(seed, 5, 2);
    scene.change(0);
    scene.leave();
    scene.change(1);
    scene.wait_for_replicas();

    scene.change(2);
    let [primary, _] = scene.holders();
    let others = scene.world.all_except(&[primary]);
    scene.world.partition(&[primary], &others);
    scene.wait_for_failover(primary);
    scene.change(3);
    scene.come_back();
}

pub fn a_return_leaves_equal_copies_after_an_overflow(seed: u64) {
    let mut scene = Scene::of_three(seed);
    scene.leave();
    scene.change(0);
    for number in 0..LONG_NAMES {
        let name = format!("{{0}}:{number:0LONG_NAME_BYTES$}");
        scene.run(0, &["SET", &name, "1"]);
    }
    scene.change(1);
    scene.come_back();
}
