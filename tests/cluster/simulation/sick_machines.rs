//! Machines that are neither well nor dead: each has an [`Ailment`].

use std::sync::Arc;

use larder::base::slot::SpreadDatabase;
use larder::resp::args::OwnedArgs;

use crate::ailments::Ailment;
use crate::host::NODE_TIMEOUT_MS;
use crate::requests::{HeldReply, Outcome};
use crate::{FORM_MS, SETTLE_MS, World, case_of};
use support::documents::noise;

/// Number of keys that are written once, and of those that are overwritten all the time.
const KEYS: usize = 1_000;
/// One value of this length in each step is 32 Mbit/s.
const PAGE_BYTES: usize = 20_000;
/// How long a machine is sick before it is powered off.
const DYING_MS: u64 = 8_000;
/// Longest time until a sick node no longer slows the others down.
const PROMISED_ASIDE_MS: u64 = 30_000;
/// Several times as long as a node needs to step aside, or to return.
const WATCHED_MS: u64 = 30_000;
/// Number of writes whose time is measured.
const TIMED_WRITES: usize = 50;

/// A healthy cluster with disks and replicas, and a client that overwrites one key in each step.
struct Scenario {
    world: World,
    /// The leader with an odd seed, and a follower otherwise.
    victim: usize,
    others: Vec<usize>,
    /// The database of all requests.
    database: usize,
    busy_keys: Vec<String>,
    value: String,
}

impl Scenario {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = World::timed(seed, &vec![true; nodes], 1);
        world.settle(FORM_MS);
        let pause_ms = world.rng.below(NODE_TIMEOUT_MS);
        world.pass(pause_ms);
        let roles = world.roles();
        let victim = case_of(seed, &[roles.followers[0], roles.leader]);
        Self {
            others: world.all_except(&[victim]),
            world,
            victim,
            database: 0,
            busy_keys: (0..KEYS).map(|number| format!("busy:{number}")).collect(),
            value: "value".to_owned(),
        }
    }

    /// The machine that serves a key.
    fn owner(&self, key: &str) -> Option<usize> {
        let slot = SpreadDatabase::default().slot_in(self.database, key.as_bytes());
        let mut hosts = self.world.hosts.iter();
        hosts.position(|host| host.served().is_some_and(|served| served.contains(slot)))
    }

    /// Names of keys that these machines serve.
    fn keys_of(&self, numbers: &[usize], prefix: &str, count: usize) -> Vec<String> {
        let keys: Vec<String> = (0..100 * count)
            .map(|number| format!("{prefix}:{number}"))
            .filter(|key| self.owner(key).is_some_and(|at| numbers.contains(&at)))
            .take(count)
            .collect();
        assert_eq!(keys.len(), count, "{numbers:?} serve hardly any slots");
        keys
    }

    /// Runs a command at the owner of its key; `None` if it has to wait or gets an error.
    fn try_run(&self, words: &[&str]) -> Option<(String, HeldReply)> {
        // Any node may place an unused database.
        let host = &self.world.hosts[self.owner(words[1]).unwrap_or(self.others[0])];
        let mut session = host.link_session()?;
        let database = self.database.to_string();
        let select: &[&str] = &["SELECT", &database];
        host.ask_in(&mut session, &OwnedArgs::from_slices(select))?;
        let reply = host.ask_in(&mut session, &OwnedArgs::from_slices(words))?;
        let held = HeldReply::new(Arc::clone(host.node()?.hub()), &mut session);
        (!reply.starts_with('-')).then_some((reply, held))
    }

    /// Repeats a command until it has run.
    fn run(&mut self, words: &[&str]) -> (String, HeldReply) {
        let mut result = None;
        self.wait(SETTLE_MS, "a command runs", |scenario| {
            result = scenario.try_run(words);
            result.is_some()
        });
        result.expect("the command has run")
    }

    /// As [`World::wait`], with the writes of the client. It waits for no reply.
    #[track_caller]
    fn wait(
        &mut self,
        longest_ms: u64,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> u64 {
        let began_ms = self.world.now_ms();
        while !condition(self) {
            let waited_ms = self.world.now_ms() - began_ms;
            assert!(waited_ms < longest_ms, "not within {longest_ms} ms: {what}");
            let key = &self.busy_keys[self.world.steps as usize % KEYS];
            self.try_run(&["SET", key, &self.value]);
            self.world.step();
        }
        self.world.now_ms() - began_ms
    }

    /// As [`World::watch`], with the writes of the client.
    fn watch(&mut self, ms: u64, what: &str, condition: impl Fn(&Self) -> bool) {
        let began_ms = self.world.now_ms();
        self.wait(ms, what, |scenario| {
            let passed_ms = scenario.world.now_ms() - began_ms;
            assert!(
                condition(scenario),
                "no longer true after {passed_ms} ms: {what}"
            );
            passed_ms >= ms
        });
    }

    fn pass(&mut self, ms: u64) {
        self.watch(ms, "time passes", |_| true);
    }

    /// Goes on in the first of the databases 1 to 15 that is placed on the victim.
    fn select_database_of_victim(&mut self) {
        while self.database == 0 || self.owner("first") != Some(self.victim) {
            self.database += 1;
            assert!(self.database < 16, "the victim gets no database");
            self.run(&["SET", "first", "value"]);
            self.world.settle(SETTLE_MS);
        }
    }

    /// Writes keys at the victim, and gives the replicas the time to apply them.
    fn write_kept_keys(&mut self) -> Vec<String> {
        let keys = self.keys_of(&[self.victim], "kept", KEYS);
        for key in &keys {
            self.run(&["SET", key, "old"]);
        }
        self.pass(500);
        keys
    }

    #[track_caller]
    fn assert_kept(&mut self, keys: &[String]) {
        let mut lost = 0;
        for key in keys {
            let (reply, _) = self.run(&["GET", key]);
            lost += usize::from(reply != "$3\r\nold\r\n");
        }
        assert_eq!(lost, 0, "keys of database {} are lost", self.database);
    }

    fn sicken_victim(&mut self, ailment: Ailment) {
        // A narrow network does no harm until it is full. The value is random, so that it fills the
        // network with compression, too.
        if matches!(ailment, Ailment::NarrowNetwork { .. }) {
            self.value = noise(0, PAGE_BYTES);
        }
        self.world.sicken(&[self.victim], ailment);
    }

    /// Cuts the victim's power. Returns the time until the others serve all slots, in ms.
    fn power_off(&mut self) -> u64 {
        self.world.partition(&[self.victim], &self.others);
        self.world.hosts[self.victim].crash(&mut self.world.sim);
        self.world
            .wait(SETTLE_MS, "the others serve all slots", |world| {
                world.serve_all(&self.others)
            })
    }

    /// Whether the victim counts as sick, and is neither the owner nor an in-sync replica of any
    /// slot. A node that has only lost its lease has no slots either, but gets them back at once.
    fn is_aside(&self) -> bool {
        let id = self.world.hosts[self.victim].known_as;
        let table = self.world.seen.newest();
        let member = id.and_then(|id| table.member(id));
        member.is_some_and(|member| member.is_sick())
            && table.ranges.iter().all(|range| {
                let mut holders = table.in_sync_members(range).chain(table.owner(range.start));
                holders.all(|member| Some(member.id) != id)
            })
    }

    /// Overwrites keys of the healthy nodes one after the other. Returns the time this took, in ms.
    fn time_writes(&mut self) -> u64 {
        let began_ms = self.world.now_ms();
        for key in self.keys_of(&self.others, "timed", TIMED_WRITES) {
            // A write that creates its key would not wait for the replica.
            self.run(&["SET", &key, "old"]);
            let (_, mut reply) = self.run(&["SET", &key, "new"]);
            self.wait(SETTLE_MS, "a write is acknowledged", |scenario| {
                matches!(reply.poll(&scenario.world.hosts), Outcome::Acknowledged)
            });
        }
        self.world.now_ms() - began_ms
    }

    /// Makes the victim sick. It must step aside, and the others must be fast again.
    fn expect_step_aside(&mut self, ailment: Ailment) {
        let usual_ms = self.time_writes();
        self.sicken_victim(ailment);
        let aside_ms = self.wait(PROMISED_ASIDE_MS, "the sick node steps aside", |scenario| {
            scenario.is_aside()
                && scenario.world.serve_all(&scenario.others)
                && scenario.world.seen.newest().under_replicated() == 0
        });
        println!("{ailment:?}: aside after {aside_ms} ms");

        let took_ms = self.time_writes();
        assert!(
            took_ms <= 2 * usual_ms,
            "writes at healthy nodes take {took_ms} ms instead of {usual_ms} ms"
        );
    }

    /// Watches that no node fails, and that all slots keep their owners and their replicas.
    fn expect_no_change(&mut self) {
        let before = Arc::clone(self.world.seen.newest());
        self.watch(WATCHED_MS, "no slot or replica changes", |scenario| {
            let seen = &scenario.world.seen;
            seen.deaths == 0 && seen.newest().ranges == before.ranges
        });
    }

    fn expect_same_owners(&mut self) {
        let before = self.world.seen.newest().version;
        self.watch(WATCHED_MS, "no slot changes its owner", |scenario| {
            let seen = &scenario.world.seen;
            let mut ranges = seen.newest().ranges.iter();
            seen.deaths == 0 && ranges.all(|range| range.epoch <= before)
        });
    }
}

/// Only the victim gets writes, so only it can notice that its streams are slow. It must not blame
/// its replicas for that. With all keys in one database, it has a single stream.
fn sicken_and_power_off(seed: u64, ailment: Ailment) {
    let mut scenario = Scenario::new(seed, 3);
    if case_of(seed / 2, &[false, true]) {
        scenario.select_database_of_victim();
    }
    scenario.busy_keys = scenario.keys_of(&[scenario.victim], "busy", KEYS);
    let kept = scenario.write_kept_keys();

    scenario.sicken_victim(ailment);
    scenario.pass(DYING_MS);
    let took_ms = scenario.power_off();
    println!("{ailment:?}: the others serve all slots after {took_ms} ms");
    scenario.assert_kept(&kept);
}

pub fn no_key_is_lost_with_a_sick_node_that_loses_packets(seed: u64) {
    let percent = case_of(seed / 4, &[30, 20]);
    sicken_and_power_off(seed, Ailment::Loss { percent });
}

pub fn no_key_is_lost_with_a_sick_node_whose_network_is_full(seed: u64) {
    sicken_and_power_off(seed, Ailment::NarrowNetwork { mbit_per_s: 10 });
}

/// The leader reaches all voters, but gets none of their lease requests. With lost packets, that
/// happens only now and then.
pub fn a_sick_leader_declares_no_healthy_node_dead(seed: u64) {
    // The odd seed makes the leader the victim. One of these nodes has no vote.
    let mut scenario = Scenario::new(2 * seed + 1, case_of(seed, &[4, 6]));
    let kept = scenario.write_kept_keys();
    let hosts = &scenario.world.hosts;
    let leader = hosts[scenario.victim].node().expect("the leader runs");
    let leader_id = leader.id();
    let voters = leader.consensus().status().borrow().voters.clone();
    let without_vote = hosts
        .iter()
        .find(|host| host.known_as.is_some_and(|id| !voters.contains(&id)));
    let open_for = without_vote.expect("a node has no vote").ip;

    scenario.sicken_victim(Ailment::Firewall { open_for });
    scenario.watch(DYING_MS, "no healthy node is dead", |scenario| {
        let mut members = scenario.world.seen.newest().members.iter();
        members.all(|member| member.is_present() || member.id == leader_id)
    });
    assert_ne!(scenario.world.roles().leader, scenario.victim);

    scenario.power_off();
    scenario.assert_kept(&kept);
}

pub fn a_sick_node_stays_aside_until_it_is_well(seed: u64) {
    let ailments = [
        Ailment::CpuQuota,
        Ailment::Delay { round_trip_ms: 200 },
        Ailment::Loss { percent: 20 },
    ];
    let mut scenario = Scenario::new(seed, case_of(seed / 6, &[3, 6]));
    let kept = scenario.write_kept_keys();
    scenario.expect_step_aside(case_of(seed / 2, &ailments));
    scenario.watch(WATCHED_MS, "the sick node stays aside", Scenario::is_aside);

    scenario.world.cure();
    scenario.wait(SETTLE_MS, "the node returns", |scenario| {
        !scenario.is_aside()
    });
    scenario.world.settle(SETTLE_MS);
    scenario.assert_kept(&kept);
}

/// Its round trips are a large part of the node timeout, but may be too short for an election.
pub fn a_distant_node_steps_aside(seed: u64) {
    // The first seed makes the leader the victim.
    let mut scenario = Scenario::new(seed + 1, case_of(seed / 14, &[3, 6]));
    let round_trip_ms = case_of(seed / 2, &[250, 160, 180, 350, 450, 600, 900]);
    let kept = scenario.write_kept_keys();
    scenario.expect_step_aside(Ailment::Delay { round_trip_ms });
    assert_ne!(scenario.world.roles().leader, scenario.victim);
    scenario.assert_kept(&kept);
}

/// After the crash, the leader needs the slow node for each confirmation.
pub fn a_crash_is_noticed_beside_a_slow_voter(seed: u64) {
    // The even seed makes a follower the victim.
    let mut scenario = Scenario::new(2 * seed, 3);
    let kept = scenario.write_kept_keys();
    let round_trip_ms = case_of(seed, &[150, 120]);
    scenario.expect_step_aside(Ailment::Delay { round_trip_ms });

    let slow = scenario.victim;
    let leader = scenario.world.roles().leader;
    scenario.victim = scenario.world.all_except(&[leader, slow])[0];
    scenario.others = vec![leader, slow];
    let took_ms = scenario.power_off();
    println!("with {round_trip_ms} ms, the others serve all slots after {took_ms} ms");
    assert!(took_ms <= 5 * NODE_TIMEOUT_MS, "{took_ms} ms");
    scenario.assert_kept(&kept);
}

/// The leader of five nodes reaches one follower, whose vote the others need.
pub fn a_leader_without_a_quorum_prevents_no_election(seed: u64) {
    let mut world = World::timed(seed, &[true; 5], 1);
    world.settle(FORM_MS);
    let roles = world.roles();
    let connected = &roles.followers[..3];
    world.partition(&[roles.leader], &connected[..2]);
    world.hosts[roles.followers[3]].crash(&mut world.sim);

    world.pass(NODE_TIMEOUT_MS);
    world.wait(5 * NODE_TIMEOUT_MS, "the majority has leases", |world| {
        connected
            .iter()
            .all(|number| world.hosts[*number].is_leased())
    });
}

/// The network is no longer full once the node has stepped aside, so the node may return.
pub fn a_sick_node_steps_aside_when_its_network_is_full(seed: u64) {
    let mut scenario = Scenario::new(seed, 3);
    let kept = scenario.write_kept_keys();
    scenario.expect_step_aside(Ailment::NarrowNetwork { mbit_per_s: 5 });
    scenario.assert_kept(&kept);
}

pub fn nothing_changes_if_all_nodes_are_equally_sick(seed: u64) {
    let ailments = [Ailment::Delay { round_trip_ms: 100 }, Ailment::CpuQuota];
    let mut scenario = Scenario::new(seed, case_of(seed / 2, &[3, 5]));
    let all = scenario.world.all_except(&[]);
    scenario.world.sicken(&all, case_of(seed, &ailments));
    scenario.expect_no_change();
}

/// One such machine may step aside, but none may be declared dead.
pub fn slightly_sick_machines_cause_no_failover(seed: u64) {
    let frequent_loss = Ailment::Loss { percent: 5 };
    let ailments = [
        Ailment::Delay { round_trip_ms: 20 },
        Ailment::SlowDisk { fsync_ms: 50 },
        Ailment::Loss { percent: 1 },
        frequent_loss,
    ];
    let ailment = case_of(seed / 2, &ailments);
    let mut scenario = Scenario::new(seed, 3);
    let all = scenario.world.all_except(&[]);
    scenario.world.sicken(&all, ailment);
    if ailment == frequent_loss {
        // Now and then a segment is lost four times in a row, and TCP's backoff blocks its stream
        // for more than a second. That replica must drop out, because replies wait for it.
        scenario.expect_same_owners();
    } else {
        scenario.expect_no_change();
    }

    scenario.world.cure();
    scenario.sicken_victim(ailment);
    scenario.watch(WATCHED_MS, "no node is declared dead", |scenario| {
        scenario.world.seen.deaths == 0
    });
}

/// The disks of both survivors are slow, or that of one.
pub fn a_leader_is_elected_with_sick_disks(seed: u64) {
    // The odd seed makes the leader the victim.
    let mut scenario = Scenario::new(2 * seed + 1, 3);
    let kept = scenario.write_kept_keys();
    let slow = case_of(seed, &[2, 1]);
    let ailment = Ailment::SlowDisk {
        fsync_ms: case_of(seed / 2, &[500, 150]),
    };
    scenario.world.sicken(&scenario.others[..slow], ailment);

    let took_ms = scenario.power_off();
    println!("{ailment:?} at {slow} of 2 survivors: they serve all slots after {took_ms} ms");
    scenario.assert_kept(&kept);
}
