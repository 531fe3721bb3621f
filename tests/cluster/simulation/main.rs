//! Deterministic simulation of whole nodes, with a simulated network, virtual time and random faults.
//!
//! Three to six nodes form a cluster, join and leave. The network splits, delays and drops messages.
//! Processes crash and restart, with and without their disks. Each machine's clock has its own offset and a
//! rate of 0.95 to 1.05, and is sometimes changed by up to an hour. Clients read and write throughout. After
//! every step of 5 ms the simulation checks these guarantees:
//!
//! - S1: No two nodes serve the same slot at the same time, each by its own clock.
//! - S2: All in-sync replicas have a write as soon as no reply would wait for it any more.
//! - S5: Each version stands for one slot table.
//! - S6: A key never returns to an old value. It is missing only after a process was declared dead. It may come
//!   back with that process.
//! - S8: There is one cluster.
//! - S9: After all faults have ended, each slot is served by the node that the placement chose, and has all its
//!   replicas. There is one leader, and published messages reach all nodes.
//! - S10: Published messages arrive at most once, in the order of their publisher.
//!
//! `LARDER_SIM_SEEDS=100000 cargo test --profile checks --test simulation` sets the number of seeds, and
//! `LARDER_SIM_FROM` the first one. A failure names its seed. `LARDER_SIM_SEED=n` repeats that seed and
//! prints all events and the logs of the nodes. A seed determines everything: the same build prints the same
//! lines.

mod bootstrap;
mod checks;
mod clients;
mod drain;
mod faults;
mod host;
mod isolation;
mod join;
mod migration;
mod network;
mod process;
mod publishers;
mod recovery;
mod replicas;
mod scale;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use larder::base::rng::Rng;
use libtest_mimic::{Arguments, Failed, Trial};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use turmoil::{Builder, Sim};

use crate::checks::Seen;
use crate::clients::Clients;
use crate::faults::Faults;
use crate::host::{Host, Plan};
use crate::publishers::Publishers;

/// Length of a step in ms.
const STEP_MS: u64 = 5;
/// Number of steps per client command.
const STEPS_A_COMMAND: u64 = 2;
/// Duration of the faults, in virtual time.
const TROUBLE_MS: u64 = 25_000;
/// Longest time until the cluster is healthy after the last fault, in virtual time.
const SETTLE_MS: u64 = 30_000;
/// Longest time until the first slot table without faults, in virtual time.
const FORM_MS: u64 = 20_000;
/// Longest time until messages reach all nodes after the last fault, in virtual time.
const HEAR_MS: u64 = 10_000;
/// Number of seeds by default, with replicas and without.
const SEEDS: u64 = 30;

/// The state of one simulation.
pub struct World {
    sim: Sim<'static>,
    hosts: Vec<Host>,
    rng: Rng,
    expect: usize,
    /// Replicas of each slot.
    replicas: u8,
    seen: Seen,
    clients: Clients,
    publishers: Publishers,
    steps: u64,
    is_verbose: bool,
    /// Whether clients and publishers are off.
    is_quiet: bool,
}

impl World {
    /// Three to five machines, some of them with disks.
    fn new(seed: u64, is_verbose: bool, replicas: u8) -> Self {
        let mut world = Self::empty(seed, is_verbose);
        world.replicas = replicas;
        world.clients.has_replicas = replicas > 0;
        for _ in 0..world.expect {
            world.add_host();
        }
        world
    }

    /// One machine for each element, with or without a disk, and no clients.
    fn of(seed: u64, durable: &[bool]) -> Self {
        Self::replicated(seed, durable, 0)
    }

    /// As [`World::of`], with replicas of each slot.
    fn replicated(seed: u64, durable: &[bool], replicas: u8) -> Self {
        let mut world = Self::empty(seed, false);
        world.expect = durable.len();
        world.is_quiet = true;
        world.replicas = replicas;
        world.clients.has_replicas = replicas > 0;
        for is_durable in durable {
            world.add_host_with(*is_durable);
        }
        world
    }

    fn empty(seed: u64, is_verbose: bool) -> Self {
        let mut rng = Rng::seeded(seed);
        let mut builder = Builder::new();
        builder
            .simulation_duration(Duration::from_secs(3_600))
            .tick_duration(Duration::from_millis(STEP_MS))
            .min_message_latency(Duration::from_millis(0))
            .max_message_latency(Duration::from_millis(1 + rng.below(20)))
            .tcp_capacity(4096)
            .rng_seed(rng.next_u64());
        let sim = builder.build();
        let expect = 3 + rng.below(3) as usize;
        let clients = Clients::new(rng.next_u64());
        let publishers = Publishers::new(seed);
        let seen = Seen::default();
        let hosts = Vec::new();
        let steps = 0;
        let replicas = 0;
        let is_quiet = false;
        Self { sim, hosts, rng, expect, replicas, seen, clients, publishers, steps, is_verbose, is_quiet }
    }

    /// Adds a machine with a new node.
    fn add_host(&mut self) {
        let is_durable = self.rng.below(2) == 0;
        self.add_host_with(is_durable);
    }

    fn add_host_with(&mut self, is_durable: bool) {
        let plan = Plan {
            number: self.hosts.len(),
            expect: self.expect,
            is_durable,
            rate: 0.95 + self.rng.below(101) as f64 / 1000.0,
            offset_ms: self.rng.below(7_200_000),
            seed: self.rng.next_u64(),
            replicas: self.replicas,
        };
        let host = Host::new(&mut self.sim, plan);
        self.hosts.push(host);
    }

    /// Prints an event if the simulation is verbose.
    fn log(&self, what: &str) {
        if self.is_verbose {
            println!("{:>6} ms: {what}", self.steps * STEP_MS);
        }
    }

    fn step(&mut self) {
        self.steps += 1;
        let elapsed = self.sim.elapsed() + Duration::from_millis(STEP_MS);
        for host in &mut self.hosts {
            host.set_clock(elapsed);
        }
        if let Err(error) = self.sim.step() {
            panic!("a node failed: {error}");
        }
        self.seen.look(&self.hosts);
        if self.steps.is_multiple_of(STEPS_A_COMMAND) && !self.is_quiet {
            self.clients.act(&self.hosts, self.seen.deaths);
            self.publishers.act(&self.hosts);
            for number in (0..clients::KEYS).filter(|_| self.replicas > 0) {
                if let Some(value) = self.seen.replicated_value(&self.hosts, &format!("key:{number}")) {
                    self.clients.note_replicated(number, value, self.seen.deaths);
                }
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// Runs until messages of every node reach every other node.
    fn wait_for_delivery(&mut self) {
        let began = self.steps;
        let since = self.publishers.published();
        while !self.publishers.reach_all_nodes(&self.hosts, since) {
            assert!((self.steps - began) * STEP_MS < HEAR_MS, "S9: messages do not reach all nodes");
            self.pass(100);
        }
    }

    /// Runs until the cluster is healthy. Returns the virtual time this took, in ms.
    fn settle(&mut self, longest_ms: u64) -> u64 {
        let began = self.steps;
        loop {
            self.pass(100);
            let took_ms = (self.steps - began) * STEP_MS;
            match self.seen.missing(&self.hosts) {
                None => return took_ms,
                Some(missing) => {
                    assert!(took_ms < longest_ms, "S9: {took_ms} ms after the last fault: {missing}");
                }
            }
        }
    }
}

/// The result of a seed: time until the cluster was healthy in ms, commands answered, keys lost, messages
/// delivered, and the last version of the slot table.
type Summary = [u64; 5];

fn play(seed: u64, is_verbose: bool, replicas: u8) -> Summary {
    let mut world = World::new(seed, is_verbose, replicas);
    let mut faults = Faults::new(seed);
    // With an odd seed, faults already affect the bootstrap.
    if seed.is_multiple_of(2) {
        let took_ms = world.settle(FORM_MS);
        world.log(&format!("formed after {took_ms} ms"));
    }
    let until = world.steps + TROUBLE_MS / STEP_MS;
    while world.steps < until {
        faults.inject(&mut world);
    }
    faults.end(&mut world);
    let settled_ms = world.settle(SETTLE_MS);
    world.wait_for_delivery();
    world.log(&format!("settled after {settled_ms} ms"));
    let World { clients, publishers, seen, .. } = &world;
    let summary = [settled_ms, clients.answered, clients.lost, publishers.delivered, seen.newest().version];
    for host in &mut world.hosts {
        host.crash(&mut world.sim);
    }
    summary
}

fn asked(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// The tests that run many seeds, without and with replicas. Each has a verbose form.
const SEEDED: [&str; 2] = ["guarantees_hold_under_random_faults", "guarantees_hold_with_replicas"];
const VERBOSE: [&str; 2] = ["verbose", "verbose_with_replicas"];

/// Tests with their own choice of seeds.
const OTHERS: [(&str, fn()); 20] = [
    (
        "many_nodes_form_a_cluster_and_are_quiet_when_idle",
        scale::many_nodes_form_a_cluster_and_are_quiet_when_idle,
    ),
    ("bootstrap_succeeds_although_voters_crash", bootstrap::bootstrap_succeeds_although_voters_crash),
    (
        "a_drain_succeeds_although_the_first_replies_are_lost",
        drain::a_drain_succeeds_although_the_first_replies_are_lost,
    ),
    ("undrained_nodes_are_active_members_again", drain::undrained_nodes_are_active_members_again),
    ("a_node_that_stops_while_it_joins_leaves", drain::a_node_that_stops_while_it_joins_leaves),
    ("a_draining_node_keeps_its_lease", drain::a_draining_node_keeps_its_lease),
    (
        "a_new_node_has_one_slot_until_clients_can_know_it",
        join::a_new_node_has_one_slot_until_clients_can_know_it,
    ),
    ("a_source_crashes_at_each_step_of_a_migration", migration::a_source_crashes_at_each_step_of_a_migration),
    ("a_target_crashes_at_each_step_of_a_migration", migration::a_target_crashes_at_each_step_of_a_migration),
    (
        "the_leader_crashes_at_each_step_of_a_migration",
        migration::the_leader_crashes_at_each_step_of_a_migration,
    ),
    ("returning_voters_join_the_recovered_cluster", recovery::returning_voters_join_the_recovered_cluster),
    ("isolated_voters_join_the_recovered_cluster", recovery::isolated_voters_join_the_recovered_cluster),
    ("two_concurrent_recoveries_end_in_one_cluster", recovery::two_concurrent_recoveries_end_in_one_cluster),
    ("recovery_fails_while_a_leader_exists", recovery::recovery_fails_while_a_leader_exists),
    ("a_total_partition_causes_no_failover", isolation::a_total_partition_causes_no_failover),
    ("an_isolated_node_keeps_its_keys", isolation::an_isolated_node_keeps_its_keys),
    ("no_key_is_lost_with_a_node", replicas::no_key_is_lost_with_a_node),
    ("no_key_is_lost_with_two_nodes_at_once", replicas::no_key_is_lost_with_two_nodes_at_once),
    ("no_key_is_lost_with_a_quick_restart", replicas::no_key_is_lost_with_a_quick_restart),
    (
        "an_unreachable_replica_leaves_the_in_sync_members",
        replicas::an_unreachable_replica_leaves_the_in_sync_members,
    ),
];

/// Runs a test of [`SEEDED`] or [`VERBOSE`] for one seed, in this process.
fn play_alone(seed: u64, name: &str) {
    let is_verbose = VERBOSE.contains(&name);
    let has_replicas = [SEEDED[1], VERBOSE[1]].contains(&name);
    if is_verbose {
        let own = Targets::new().with_target("larder", tracing::Level::DEBUG);
        let told = tracing_subscriber::fmt::layer().without_time().with_ansi(false);
        tracing_subscriber::registry().with(told).with(own).init();
    }
    let replicas = if has_replicas { 1 + (seed / 2 % 2) as u8 } else { 0 };
    let summary = play(seed, is_verbose, replicas).map(|number| number.to_string());
    println!("{}", summary.join(" "));
}

/// Runs many seeds of a test in [`SEEDED`], one process per processor at a time.
fn play_seeds(number: usize) -> Result<(), Failed> {
    if let Some(seed) = asked("LARDER_SIM_SEED") {
        return if process::show(VERBOSE[number], seed) {
            Ok(())
        } else {
            Err(format!("seed {seed} failed").into())
        };
    }
    let from = asked("LARDER_SIM_FROM").unwrap_or(0);
    let count = asked("LARDER_SIM_SEEDS").unwrap_or(SEEDS);
    let next = AtomicU64::new(from);
    let play_some = || {
        let mut summaries: Vec<Summary> = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= from + count {
                return Ok(summaries);
            }
            let summary = process::start(SEEDED[number], seed).and_then(|said| {
                let numbers: Vec<u64> =
                    said.split_whitespace().filter_map(|word| word.parse().ok()).collect();
                numbers.try_into().map_err(|_| said)
            });
            match summary {
                Ok(summary) => summaries.push(summary),
                Err(said) => {
                    next.store(from + count, Ordering::Relaxed);
                    return Err(format!("{said}\nseed {seed} failed: LARDER_SIM_SEED={seed} replays it"));
                }
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let played: Result<Vec<_>, String> = thread::scope(|scope| {
        let players: Vec<_> = (0..threads).map(|_| scope.spawn(play_some)).collect();
        players.into_iter().map(|player| player.join().expect("it does not panic")).collect()
    });
    let summaries = played?.concat();
    let sum = |at: usize| summaries.iter().map(|summary| summary[at]).sum::<u64>();
    let slowest_ms = summaries.iter().map(|summary| summary[0]).max().unwrap_or(0);
    println!(
        "{count} seeds: {} tables, {} commands answered, {} keys lost with their nodes, {} messages delivered, healthy within \
        {slowest_ms} ms of virtual time",
        sum(4),
        sum(1),
        sum(2),
        sum(3)
    );
    if sum(1) > 500 * count { Ok(()) } else { Err("clients got hardly any replies".into()) }
}

/// A failure must be reproducible from its seed.
fn a_seed_is_reproducible() -> Result<(), Failed> {
    for seed in [7, 8] {
        let [one, other] = [(); 2].map(|()| process::start(VERBOSE[seed as usize % 2], seed));
        let one = one?;
        let other = other?;
        if let Some((line, (one, other))) =
            one.lines().zip(other.lines()).enumerate().find(|(_, (one, other))| one != other)
        {
            return Err(format!("seed {seed}, line {line}:\n{one}\nand not\n{other}").into());
        }
        if one.lines().count() < 100 {
            return Err(format!("seed {seed} printed hardly any events").into());
        }
    }
    Ok(())
}

fn main() -> ExitCode {
    if let Some((name, seed)) = process::own() {
        let other = OTHERS.iter().find(|(other, _)| *other == name).map(|(_, play)| *play);
        process::play(seed, || other.map_or_else(|| play_alone(seed, &name), |play| play()));
        return ExitCode::SUCCESS;
    }
    let others = OTHERS.into_iter().map(|(name, _)| {
        Trial::test(name, move || {
            print!("{}", process::start(name, 0)?);
            Ok(())
        })
    });
    let seeded = SEEDED.into_iter().enumerate();
    let seeded = seeded.map(|(number, name)| Trial::test(name, move || play_seeds(number)));
    let own = seeded.chain([Trial::test("a_seed_is_reproducible", a_seed_is_reproducible)]);
    libtest_mimic::run(&Arguments::from_args(), others.chain(own).collect()).exit_code()
}
