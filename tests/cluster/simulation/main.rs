//! Deterministic simulation of whole nodes, with a simulated network, virtual time and random
//! faults.
//!
//! Three to six nodes form a cluster, join and leave. The network splits, delays and drops
//! messages. Machines fall [sick](ailments). One, several or [all](freezes) processes freeze. They
//! crash and restart, with and without their disks, and several of them shut down together and
//! return with their snapshots. Faults overlap, and in a quarter of the seeds the nodes are full.
//! In one of four other seeds, they compress every string. Each machine's clock has its own offset
//! and a rate of 0.95 to 1.05, and is sometimes changed by up to an hour. Clients read and write
//! throughout. After every step of 5 ms the simulation checks these guarantees:
//!
//! - S1: No two nodes serve the same slot at the same time, each by its own clock.
//! - S2: All in-sync replicas have a write as soon as no reply would wait for it any more.
//! - S3: Each version stands for one slot table.
//! - S4: A string, counter, list, hash or lock has exactly the value that its commands have given
//!   it. The [clients](clients) name the exceptions.
//! - S5: No slot starts empty while a node with its keys may still return (R13).
//! - S6: There is one cluster.
//! - S7: After all faults have ended, each slot is served by the node that the placement chose, and
//!   has all its replicas. There is one leader and no sick node, and published messages reach all
//!   nodes.
//! - S8: Published messages arrive at most once, in the order of their publisher.
//! - S9: With fill leases, no read returns a value that an acknowledged DEL or PURGE has
//!   invalidated. A [script](caching) checks this.
//! - S10: In the [databases](databases) 1 to 15, no transaction or script is kept in part, and no
//!   acknowledged one is lost.
//! - S11: No slot starts empty while a running node or its snapshot has a current copy. S5 checks
//!   the copies that the slot table lists, and the [operator](operator) those that it should list.
//!
//! Two tests inject random faults. The others follow a script, and some of them assert the promised
//! times. In those of the [gateway], clients use the production code of connections, on nodes with
//! two workers.
//!
//! `cargo test` plays each test with one seed. `LARDER_TEST_FULL=1` plays 30 seeds with random
//! faults, and `LARDER_SIM_SEEDS` sets any other number. The scripts scale their numbers by the
//! same factor. `LARDER_SIM_FROM` sets the first seed, and every test must pass with any seed. A
//! failure names its seed, and `LARDER_SIM_SEED=n` repeats it with all events and the logs of the
//! nodes. The same build prints the same lines for it.

mod ailments;
mod bootstrap;
mod caching;
mod checks;
mod clients;
mod clock_steps;
mod current_copies;
mod databases;
mod drain;
mod duplicate_nodes;
mod failover;
mod faults;
mod freezes;
mod gateway;
mod host;
mod isolation;
mod join;
mod migration;
mod network;
mod operator;
mod partitions;
mod paths;
mod process;
mod publishers;
mod recovery;
mod replacements;
mod replicas;
mod requests;
mod restarts;
mod returns;
mod scale;
mod scripts;
mod sick_machines;
mod slow_network;
mod stopped_copies;
mod values;

use std::ops::Range;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use larder::base::clock::millis;
use larder::base::clock::system_boot_time;
use larder::base::rng::Rng;
use larder::base::slot::SLOT_COUNT;
use larder::cache_policy::memory_budget::COPY_WAIT;
use larder::cluster_rules::slot_table::FullVersion;
use larder::config::Config;
use libtest_mimic::{Arguments, Failed, Trial};
use support::compression;
use support::pipelines::PipelineClient;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use turmoil::{Builder, Sim};

use crate::ailments::Ailments;
use crate::caching::Applications;
use crate::checks::Seen;
use crate::clients::Clients;
use crate::databases::DatabaseClient;
use crate::faults::Faults;
use crate::gateway::ImpatientClient;
use crate::gateway::connection::Connection;
use crate::host::{Host, NODE_TIMEOUT_MS, Plan};
use crate::publishers::Publishers;
use crate::scripts::{SCRIPTS, Script};

/// Length of a step in ms.
const STEP_MS: u64 = 5;
/// Number of steps per client command.
const STEPS_A_COMMAND: u64 = 2;
/// Number of steps between two rounds of expiry and eviction.
const STEPS_A_MAINTENANCE: u64 = 10;
/// `cluster-failure-grace` by default, in seconds.
pub const GRACE_S: u64 = 10;
/// The same with random faults, so that many waits end.
const SHORT_GRACE_S: u64 = 3;
/// Large values that fill the nodes of a new cluster.
const FILLERS: usize = 1_200;
/// Duration of the faults, in virtual time.
const TROUBLE_MS: u64 = 25_000;
/// Longest time until the cluster is healthy after the last fault, in virtual time.
const SETTLE_MS: u64 = 30_000;
/// Longest time until a node that has stepped aside returns, after one relapse.
const RETURN_MS: u64 = 120_000;
/// Longest time until the first slot table without faults, in virtual time.
const FORM_MS: u64 = 20_000;
/// Longest time until messages reach all nodes after the last fault, in virtual time.
const HEAR_MS: u64 = 10_000;
/// Seeds with random faults in a full run. Half of them are played with replicas.
const FULL_SEEDS: u64 = 30;
/// Seeds of a full run that are played twice and compared.
const REPEATED_SEEDS: u64 = 2;
/// Largest number of worlds in which a script looks for its situation.
const WORLDS_MAX: u64 = 60;

/// The state of one simulation.
pub struct World {
    sim: Sim<'static>,
    hosts: Vec<Host>,
    ailments: Arc<Ailments>,
    rng: Rng,
    expect: usize,
    /// Replicas of each slot.
    replicas: u8,
    node_timeout_ms: u64,
    failure_grace_s: u64,
    seen: Seen,
    /// The newest version of the slot table at the last check of the replicas.
    checked_version: Option<FullVersion>,
    clients: Clients,
    publishers: Publishers,
    applications: Option<Applications>,
    database_clients: Vec<DatabaseClient>,
    gateway_clients: Vec<ImpatientClient>,
    pipeline_clients: Vec<PipelineClient<Connection>>,
    steps: u64,
    is_verbose: bool,
    /// Whether clients and publishers are off.
    is_quiet: bool,
    /// Whether the clocks of all machines run at the rate of virtual time.
    has_exact_clocks: bool,
    /// Whether the nodes compress every string. Small nodes never do.
    compresses: bool,
    /// Whether the nodes run workers, which serve a gateway and a client port.
    has_gateways: bool,
    /// The machines are in this many zones, in turn; 0 for none.
    zones: usize,
}

/// The machines of a healthy cluster, by their part in Raft.
struct Roles {
    leader: usize,
    /// The voters except the leader.
    followers: Vec<usize>,
    non_voters: Vec<usize>,
}

impl World {
    /// Three to five machines, some of them with disks.
    fn new(seed: u64, is_verbose: bool, replicas: u8) -> Self {
        let mut world = Self::empty(seed, is_verbose);
        world.replicas = replicas;
        world.failure_grace_s = SHORT_GRACE_S;
        world.clients.flushes = true;
        // Without replicas, a node whose port refuses connections gets no grace period (S5).
        let has_silent_partitions = &world.ailments.has_silent_partitions;
        has_silent_partitions.store(replicas == 0, Ordering::Relaxed);
        // One of four seeds in a row, with changing numbers of replicas.
        world.compresses |= (seed + seed / 4) % 4 == 1;
        if seed / 4 % 4 == 1 {
            world.limit_memory();
        }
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
        Self::empty(seed, false).with_hosts(durable, replicas)
    }

    /// As [`World::replicated`], in the conditions for which times are promised: exact clocks and a
    /// local network.
    fn timed(seed: u64, durable: &[bool], replicas: u8) -> Self {
        let mut world = Self::empty(seed, false);
        world.has_exact_clocks = true;
        world.sim.set_max_message_latency(Duration::from_millis(1));
        world.with_hosts(durable, replicas)
    }

    fn with_hosts(mut self, durable: &[bool], replicas: u8) -> Self {
        self.expect = durable.len();
        self.is_quiet = true;
        self.replicas = replicas;
        for is_durable in durable {
            self.add_host_with(*is_durable);
        }
        self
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
        Self {
            sim,
            hosts: Vec::new(),
            ailments: Arc::new(Ailments::new(seed)),
            rng,
            expect,
            replicas: 0,
            node_timeout_ms: NODE_TIMEOUT_MS,
            failure_grace_s: GRACE_S,
            seen: Seen::default(),
            checked_version: None,
            clients,
            publishers: Publishers::new(seed),
            applications: None,
            database_clients: Vec::new(),
            gateway_clients: Vec::new(),
            pipeline_clients: Vec::new(),
            steps: 0,
            is_verbose,
            is_quiet: false,
            has_exact_clocks: false,
            compresses: compression::is_forced(),
            has_gateways: false,
            zones: 0,
        }
    }

    /// Gives the nodes so little memory that the clients keep them full. Call it before the first
    /// machine is added.
    fn limit_memory(&mut self) {
        self.clients.fills_nodes = true;
        self.seen.are_nodes_full = true;
    }

    /// Fills the nodes of a new cluster, if their memory is limited.
    fn fill(&mut self) {
        for number in 0..if self.clients.fills_nodes { FILLERS } else { 0 } {
            self.clients.fill(&self.hosts, 0);
            if number % 4 == 0 {
                self.step();
            }
        }
    }

    /// Freezes a process. It answers no command, its clock stands still, and messages to and from
    /// it wait. Its timers still end, because the simulation cannot stop them.
    fn freeze(&mut self, number: usize, for_ms: u64) {
        self.hosts[number].frozen_until_ms = Some(self.now_ms() + for_ms);
        for other in self.all_except(&[number]) {
            self.sim.hold(
                self.hosts[number].name.as_str(),
                self.hosts[other].name.as_str(),
            );
        }
    }

    /// Continues frozen processes when their time is over, and removes those that have shut down.
    fn update_processes(&mut self) {
        let now_ms = self.now_ms();
        for number in 0..self.hosts.len() {
            if self.hosts[number]
                .frozen_until_ms
                .take_if(|until_ms| now_ms >= *until_ms)
                .is_some()
            {
                for other in self
                    .all_except(&[number])
                    .into_iter()
                    .filter(|other| self.hosts[*other].frozen_until_ms.is_none())
                {
                    self.sim.release(
                        self.hosts[number].name.as_str(),
                        self.hosts[other].name.as_str(),
                    );
                }
            }
            if self.hosts[number].has_ended() {
                self.log(&format!("{} has shut down", self.hosts[number].name));
                self.hosts[number].crash(&mut self.sim);
            }
        }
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
            rate: if self.has_exact_clocks {
                1.0
            } else {
                0.95 + self.rng.below(101) as f64 / 1000.0
            },
            // The wait for a missing node counts by wall clocks, which must roughly agree for it.
            offset_ms: self.rng.below(if self.has_exact_clocks {
                60_000
            } else {
                7_200_000
            }),
            seed: self.rng.next_u64(),
            replicas: self.replicas,
            node_timeout_ms: self.node_timeout_ms,
            failure_grace_s: self.failure_grace_s,
            is_small: self.clients.fills_nodes,
            compresses: self.compresses,
            has_gateway: self.has_gateways,
            zone: self.hosts.len().checked_rem(self.zones),
        };
        let host = Host::new(&mut self.sim, plan, &self.ailments);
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
        self.update_processes();
        let elapsed = self.sim.elapsed() + Duration::from_millis(STEP_MS);
        network::STEP_END_MS.store(elapsed.as_millis() as u64, Ordering::Relaxed);
        for host in &mut self.hosts {
            host.set_clock(elapsed);
            if self.steps.is_multiple_of(STEPS_A_MAINTENANCE) {
                host.maintain();
            }
        }
        if let Err(error) = self.sim.step() {
            panic!("a node failed: {error}");
        }
        self.seen.look(&self.hosts);
        if let Some(applications) = &mut self.applications {
            applications.act(&self.hosts, self.steps * STEP_MS);
        }
        for client in &mut self.database_clients {
            client.act(&self.hosts, &self.seen);
        }
        for client in &mut self.gateway_clients {
            client.act(&self.hosts, self.steps * STEP_MS);
        }
        let mut pipeline_clients = std::mem::take(&mut self.pipeline_clients);
        for client in &mut pipeline_clients {
            client.act(self);
        }
        self.pipeline_clients = pipeline_clients;
        if self.steps.is_multiple_of(STEPS_A_COMMAND) && !self.is_quiet {
            self.clients.act(&self.hosts, &self.seen);
            self.publishers.act(&self.hosts);
            self.check_replicas();
        }
    }

    /// Checks S2. A check of all keys after each command would take much of the time. So it covers
    /// the keys with recent writes, one other key in turn, and all keys after a change of the slot
    /// table.
    fn check_replicas(&mut self) {
        let version = self.seen.newest().full_version();
        let is_new_table = self.checked_version.replace(version) != Some(version);
        let in_turn = (self.steps / STEPS_A_COMMAND) as usize % clients::KEYS;
        for number in 0..clients::KEYS {
            if (is_new_table || number == in_turn || self.clients.has_unreplicated_write(number))
                && let Some(primary) = self
                    .seen
                    .replicated_primary(&self.hosts, &clients::key(number))
            {
                self.clients.note_replicated(primary, &self.seen, number);
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// The virtual time since the start, in ms.
    fn now_ms(&self) -> u64 {
        self.steps * STEP_MS
    }

    /// Runs until a condition holds, which must take at most `longest_ms`. Returns the virtual time
    /// this took, in ms.
    #[track_caller]
    fn wait(
        &mut self,
        longest_ms: u64,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> u64 {
        let began_ms = self.now_ms();
        while !condition(self) {
            assert!(
                self.now_ms() - began_ms < longest_ms,
                "not within {longest_ms} ms: {what}"
            );
            self.step();
        }
        self.now_ms() - began_ms
    }

    /// Runs for `ms`, and checks a condition after every step.
    #[track_caller]
    fn watch(&mut self, ms: u64, what: &str, condition: impl Fn(&Self) -> bool) {
        for step in 1..=ms / STEP_MS {
            self.step();
            assert!(
                condition(self),
                "no longer true after {} ms: {what}",
                step * STEP_MS
            );
        }
    }

    /// The machine of a leader.
    fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(Host::is_leader)
    }

    fn roles(&self) -> Roles {
        let leader = self.leader().expect("there is a leader");
        let node = self.hosts[leader].node().expect("the process runs");
        let voters = node.consensus().status().borrow().voters.clone();
        let votes = |number: &usize| {
            self.hosts[*number]
                .known_as
                .is_some_and(|id| voters.contains(&id))
        };
        let (followers, non_voters) = self.all_except(&[leader]).into_iter().partition(votes);
        Roles {
            leader,
            followers,
            non_voters,
        }
    }

    /// All machines except these.
    fn all_except(&self, numbers: &[usize]) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|number| !numbers.contains(number))
            .collect()
    }

    /// Whether these machines together serve all hash slots.
    fn serve_all(&self, numbers: &[usize]) -> bool {
        let served = numbers
            .iter()
            .filter_map(|number| self.hosts[*number].served());
        served.map(|slots| slots.hash_part().len()).sum::<usize>() == SLOT_COUNT
    }

    /// Drops all messages from some machines to others.
    fn drop_messages(&mut self, senders: &[usize], receivers: &[usize]) {
        for from in senders {
            for to in receivers {
                self.sim.partition_oneway(
                    self.hosts[*from].name.as_str(),
                    self.hosts[*to].name.as_str(),
                );
            }
        }
    }

    /// Drops all messages between two groups of machines.
    fn partition(&mut self, one: &[usize], other: &[usize]) {
        self.drop_messages(one, other);
        self.drop_messages(other, one);
    }

    /// Runs until messages of every node reach every other node.
    fn wait_for_delivery(&mut self) {
        let began = self.steps;
        let since = self.publishers.published();
        while !self.publishers.reach_all_nodes(&self.hosts, since) {
            assert!(
                (self.steps - began) * STEP_MS < HEAR_MS,
                "S7: messages do not reach all nodes"
            );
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
                    assert!(
                        took_ms < longest_ms,
                        "S7: {took_ms} ms after the last fault: {missing}"
                    );
                }
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // A second panic would abort the process, and leave the data directories behind.
        if !thread::panicking() {
            for host in &mut self.hosts {
                host.crash(&mut self.sim);
            }
        }
    }
}

/// The result of a seed: time until the cluster was healthy in ms, commands answered, keys lost,
/// messages delivered, and the last version of the slot table.
type Summary = [u64; 5];

fn play(seed: u64, is_verbose: bool, replicas: u8) -> Summary {
    let mut world = World::new(seed, is_verbose, replicas);
    let mut faults = Faults::new(seed);
    // With an odd seed, faults already affect the bootstrap.
    if seed.is_multiple_of(2) {
        let took_ms = world.settle(FORM_MS);
        world.log(&format!("formed after {took_ms} ms"));
        world.fill();
    }
    let until = world.steps + TROUBLE_MS / STEP_MS;
    while world.steps < until {
        faults.inject(&mut world);
    }
    faults.end(&mut world);
    // A full node refuses slots for a while, before it evicts keys for them.
    let refusal_ms = if world.seen.are_nodes_full {
        millis(COPY_WAIT)
    } else {
        0
    };
    let settled_ms = world.settle(refusal_ms + SETTLE_MS);
    world.clients.read_all(&world.hosts, &world.seen);
    world.wait_for_delivery();
    world.wait(RETURN_MS, "S7: all sick nodes return", |world| {
        !world.seen.has_sick_member()
    });
    world.log(&format!("settled after {settled_ms} ms"));
    let World {
        clients,
        publishers,
        seen,
        ..
    } = &world;
    [
        settled_ms,
        clients.answered,
        clients.lost,
        publishers.delivered,
        seen.newest().version.0,
    ]
}

fn asked(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number"))
    })
}

/// The seeds of a test that has `in_full_run` of them with `LARDER_TEST_FULL=1`.
fn seeds(in_full_run: u64) -> Range<u64> {
    let from = asked("LARDER_SIM_FROM").unwrap_or(0);
    let by_default = asked("LARDER_TEST_FULL").map(|_| FULL_SEEDS);
    let count = match asked("LARDER_SIM_SEEDS").or(by_default) {
        Some(random_seeds) => (in_full_run * random_seeds / FULL_SEEDS).max(1),
        None => 1,
    };
    from..from + count
}

/// The case that a seed stands for. Consecutive seeds cover all cases.
fn case_of<T: Copy>(seed: u64, cases: &[T]) -> T {
    cases[(seed % cases.len() as u64) as usize]
}

/// Plays a script in worlds derived from `seed`, until one leads to the situation that the script
/// is about. The script returns `None` for the other worlds. It panics if it finds a fault.
#[track_caller]
fn find_world<T>(seed: u64, script: impl FnMut(u64) -> Option<T>) -> T {
    let mut rng = Rng::seeded(seed);
    (0..WORLDS_MAX)
        .map(|_| rng.next_u64())
        .find_map(script)
        .expect("no world leads to the situation")
}

/// The tests with random faults, without and with replicas. Each has a verbose form.
const SEEDED: [&str; 2] = [
    "guarantees_hold_under_random_faults",
    "guarantees_hold_with_replicas",
];
const VERBOSE: [&str; 2] = ["verbose", "verbose_with_replicas"];

/// Runs a test for one seed, in this process.
fn play_alone(seed: u64, name: &str) {
    let is_verbose = VERBOSE.contains(&name) || asked("LARDER_SIM_SEED").is_some();
    let told = is_verbose.then(|| {
        let own = Targets::new()
            .with_target("larder", LevelFilter::DEBUG)
            .with_target(freezes::SCRIPT_LOG, LevelFilter::OFF);
        tracing_subscriber::fmt::layer()
            .without_time()
            .with_ansi(false)
            .with_filter(own)
    });
    tracing_subscriber::registry()
        .with(freezes::script_listener())
        .with(told)
        .init();

    if let Some(script) = SCRIPTS.iter().find(|script| script.name == name) {
        return (script.play)(seed);
    }
    let has_replicas = [SEEDED[1], VERBOSE[1]].contains(&name);
    let replicas = if has_replicas {
        1 + (seed / 2 % 2) as u8
    } else {
        0
    };
    let summary = play(seed, is_verbose, replicas).map(|number| number.to_string());
    println!("{}", summary.join(" "));
}

/// Runs a test for each seed, one process per processor at a time. Returns the output of each seed.
fn play_seeds(name: &str, seeds: Range<u64>) -> Result<Vec<String>, String> {
    let next = AtomicU64::new(seeds.start);
    let play_some = || {
        let mut outputs = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return Ok(outputs);
            }
            match process::start(name, seed) {
                Ok(said) => outputs.push(said),
                Err(said) => {
                    next.store(seeds.end, Ordering::Relaxed);
                    return Err(format!(
                        "{said}\nseed {seed} failed: LARDER_SIM_SEED={seed} replays it"
                    ));
                }
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let played: Result<Vec<_>, String> = thread::scope(|scope| {
        let players: Vec<_> = (0..threads).map(|_| scope.spawn(play_some)).collect();
        players
            .into_iter()
            .map(|player| player.join().expect("it does not panic"))
            .collect()
    });
    Ok(played?.concat())
}

/// A test that plays its seeds and passes their outputs to `report`, or replays the seed in
/// `LARDER_SIM_SEED`.
fn trial(
    name: &'static str,
    in_full_run: u64,
    report: fn(&[String]) -> Result<(), Failed>,
) -> Trial {
    Trial::test(name, move || match asked("LARDER_SIM_SEED") {
        Some(seed) if process::show(name, seed) => Ok(()),
        Some(seed) => Err(format!("seed {seed} failed").into()),
        None => report(&play_seeds(name, seeds(in_full_run))?),
    })
}

/// Adds up the [`Summary`] of each seed with random faults.
fn summarize(outputs: &[String]) -> Result<(), Failed> {
    let mut summaries: Vec<Summary> = Vec::new();
    for said in outputs {
        let numbers: Vec<u64> = said
            .split_whitespace()
            .filter_map(|word| word.parse().ok())
            .collect();
        summaries.push(numbers.try_into().map_err(|_| said)?);
    }
    let count = summaries.len() as u64;
    let sum = |at: usize| summaries.iter().map(|summary| summary[at]).sum::<u64>();
    let slowest_ms = summaries
        .iter()
        .map(|summary| summary[0])
        .max()
        .unwrap_or(0);
    println!(
        "{count} seeds: {} tables, {} commands answered, {} keys lost or evicted, {} messages delivered, \
        healthy within {slowest_ms} ms of virtual time",
        sum(4),
        sum(1),
        sum(2),
        sum(3)
    );
    // The floor of 500 is one for the mean. A single seed with many faults may have fewer replies.
    let floor = if count == 1 { 300 } else { 500 * count };
    if sum(1) > floor {
        Ok(())
    } else {
        Err("clients got hardly any replies".into())
    }
}

/// A failure must be reproducible from its seed.
fn a_seed_is_reproducible() -> Result<(), Failed> {
    for seed in seeds(REPEATED_SEEDS) {
        let [one, other] = [(); 2].map(|()| process::start(case_of(seed, &VERBOSE), seed));
        let one = one?;
        let other = other?;
        // The name of a data directory contains the id of the process.
        let differ =
            |one: &str, other: &str| one.split("/larder-").next() != other.split("/larder-").next();
        if let Some((line, (one, other))) = one
            .lines()
            .zip(other.lines())
            .enumerate()
            .find(|(_, (one, other))| differ(one, other))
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
        process::play(seed, || play_alone(seed, &name));
        return ExitCode::SUCCESS;
    }
    assert_eq!(NODE_TIMEOUT_MS, Config::default().cluster_node_timeout);
    let mut trials = Vec::from(SEEDED.map(|name| trial(name, FULL_SEEDS / 2, summarize)));
    trials.push(Trial::test(
        "a_seed_is_reproducible",
        a_seed_is_reproducible,
    ));
    let trial_of = |script: &Script| {
        trial(script.name, script.seeds, |outputs| {
            print!("{}", outputs.concat());
            Ok(())
        })
    };
    trials.extend(SCRIPTS.iter().map(trial_of));

    // mad-turmoil stops the harness's clock. On Linux, this one bypasses the C library.
    let began = system_boot_time();
    let arguments = Arguments::from_args();
    let conclusion = libtest_mimic::run(&arguments, trials);
    if !arguments.list {
        let seconds = system_boot_time().since(began).as_secs_f64();
        println!("The simulations took {seconds:.2}s. The time above is from a stopped clock.\n");
    }
    conclusion.exit_code()
}
