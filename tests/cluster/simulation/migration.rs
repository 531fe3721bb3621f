//! Crashes at each step of a slot migration: of its source, its target, or the leader if it is neither.
//!
//! Slots migrate because a fourth node joins. All invariants hold here, too. In addition, no slot is unserved
//! for longer than [`UNSERVED_MAX_MS`], and only keys of the dead process may be lost.
//!
//! `LARDER_SIM_SEEDS=1000 cargo test --profile checks --test simulation -- --nocapture each_step` sets the
//! number of seeds for each crash.

use std::fmt;
use std::sync::Arc;

use larder::base::slot::{SLOT_COUNT, Slot, slot_of};
use larder::cluster::id::NodeId;
use larder::cluster::routing::SlotLocation;
use larder::cluster::slot_set::SlotSet;
use larder::cluster::slot_table::{ClientNetwork, SlotMigration, SlotTable};

use crate::clients::ask;
use crate::host::Host;
use crate::{FORM_MS, SETTLE_MS, STEP_MS, World, asked};

/// Number of seeds for each crash by default.
const SEEDS: u64 = 2;
/// Number of keys that exist before the migration, spread over the slots.
const KEYS: usize = 400;
/// Longest time for which a slot may be unserved. The leader's crash takes longest.
const UNSERVED_MAX_MS: u64 = 6_000;

/// The progress of a migration, as seen from outside.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The slot table contains the migration.
    Begun,
    /// The target has prepared its slots.
    Open,
    /// The first keys have arrived.
    Copied,
    /// The source has paused the slots.
    Held,
    /// The target has all keys.
    Whole,
    /// The slot table names the target as owner, but the source does not know that yet.
    Agreed,
}

const STEPS: [Step; 6] = [Step::Begun, Step::Open, Step::Copied, Step::Held, Step::Whole, Step::Agreed];

/// The process that crashes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Source,
    Target,
    Leader,
}

/// The result of one crash.
struct Outcome {
    unserved_ms: u64,
    lost: usize,
}

/// A dead process and the slots that it owned in its last table.
struct Dead {
    id: NodeId,
    incarnation: u64,
    owned: SlotSet,
}

impl Dead {
    fn look(&mut self, table: &SlotTable) {
        if table.current_member(self.id, self.incarnation).is_some() {
            let ranges = table.merged_ranges(self.id);
            self.owned = SlotSet::default();
            let slots = ranges.into_iter().flat_map(|(start, end)| start..=end).filter_map(Slot::new);
            for slot in slots {
                self.owned.insert(slot);
            }
        }
    }
}

/// For each slot, how long it has been unserved.
struct Absences {
    served_at: Vec<u64>,
    longest: u64,
}

impl Absences {
    fn look(&mut self, world: &World) {
        let mut served = SlotSet::default();
        for node in world.hosts.iter().filter_map(Host::node) {
            let routes = &node.hub().cluster.router;
            if routes.is_leased(node.clock().boot_ns()) {
                for slot in routes.served().iter() {
                    served.insert(slot);
                }
            }
        }
        for slot in served.iter() {
            self.served_at[slot.number() as usize] = world.steps;
        }
        let oldest = self.served_at.iter().min().expect("slots");
        self.longest = self.longest.max(world.steps - oldest);
    }
}

fn newest(world: &World) -> Arc<SlotTable> {
    let tables = world.hosts.iter().filter_map(Host::node).map(|node| node.ownership().table());
    tables.max_by_key(|table| table.full_version()).expect("a node")
}

fn host_of(world: &World, id: NodeId) -> Option<&Host> {
    world.hosts.iter().find(|host| host.node().is_some_and(|node| node.id() == id))
}

/// Whether a migration has reached exactly this step.
fn is_at(world: &World, table: &SlotTable, movement: &SlotMigration, step: Step) -> bool {
    let node = |id| host_of(world, id).and_then(Host::node);
    let Some(source) = node(movement.source) else { return false };
    let Some(target) = node(movement.target) else { return false };
    let is_under_way = table.migrations.iter().any(|other| other.id == movement.id);
    let knows = |table: &SlotTable| table.migrations.iter().any(|other| other.id == movement.id);
    let arrivals = target.receiver().imports().progress();
    let arrival = arrivals.get(&movement.id);
    let is_open = arrival.is_some();
    let has_records = arrival.is_some_and(|arrival| arrival.bytes > 0);
    let first = Slot::new(movement.start).expect("a slot");
    let place = |routes: &larder::cluster::routing::SlotRouter| routes.locate(first, ClientNetwork::Internal);
    let is_held = place(&source.hub().cluster.router) == SlotLocation::Paused;
    let is_whole = place(&target.hub().cluster.router) == SlotLocation::Paused;
    match step {
        Step::Begun => is_under_way && !is_open,
        Step::Open => is_under_way && is_open && !has_records,
        Step::Copied => is_under_way && has_records && !is_held,
        Step::Held => is_under_way && is_held && !is_whole,
        Step::Whole => is_under_way && is_held && is_whole,
        Step::Agreed => !is_under_way && knows(&source.ownership().table()),
    }
}

impl World {
    /// Runs until a migration without the leader reaches a step. Returns its source and target. `None` if no
    /// migration was ever seen there: a step may be shorter than the interval between two checks.
    fn reach(&mut self, step: Step) -> Option<(NodeId, NodeId)> {
        let mut seen: Vec<SlotMigration> = Vec::new();
        for _ in 0..FORM_MS / STEP_MS {
            self.step();
            let table = newest(self);
            let leader = self.leader();
            seen.extend(
                table
                    .migrations
                    .iter()
                    .filter(|one| seen.iter().all(|other| other.id != one.id))
                    .copied()
                    .collect::<Vec<_>>(),
            );
            let has_part = |one: &&SlotMigration| Some(one.source) == leader || Some(one.target) == leader;
            let found = seen.iter().filter(|one| !has_part(one)).find(|one| is_at(self, &table, one, step));
            if let Some(found) = found {
                return Some((found.source, found.target));
            }
        }
        None
    }

    fn leader(&self) -> Option<NodeId> {
        let mut nodes = self.hosts.iter().filter_map(Host::node);
        nodes.find(|node| node.consensus().status().borrow().is_leader).map(|node| node.id())
    }

    fn number_of(&self, id: NodeId) -> usize {
        let is = |host: &Host| host.node().is_some_and(|node| node.id() == id);
        self.hosts.iter().position(is).expect("the process runs")
    }
}

fn key(number: usize) -> String {
    format!("moved:{number}")
}

/// Repeats a command until a node answers it. Node `first` is asked first.
pub fn ask_until_answered(world: &mut World, first: usize, words: &[&str]) -> String {
    for _ in 0..SETTLE_MS / STEP_MS {
        if let Some((reply, _)) = ask(&world.hosts, first, words) {
            return reply;
        }
        world.step();
    }
    panic!("no node answers {words:?}");
}

fn play(seed: u64, role: Role, step: Step, replicas: u8) -> Option<Outcome> {
    let mut world = World::replicated(seed, &[!seed.is_multiple_of(2); 3], replicas);
    world.is_quiet = false;
    world.settle(FORM_MS);
    for number in 0..KEYS {
        assert_eq!(ask_until_answered(&mut world, 0, &["SET", &key(number), "here"]), "+OK\r\n");
    }
    world.add_host_with(false);
    let (source, target) = world.reach(step)?;
    let id = match role {
        Role::Source => source,
        Role::Target => target,
        Role::Leader => world.leader().expect("there is a leader"),
    };
    let victim = world.number_of(id);
    let incarnation = world.hosts[victim].node().expect("the process runs").incarnation();
    let mut dead = Dead { id, incarnation, owned: SlotSet::default() };
    dead.look(&newest(&world));
    world.hosts[victim].crash(&mut world.sim);

    let mut absences = Absences { served_at: vec![world.steps; SLOT_COUNT], longest: 0 };
    let until = world.steps + SETTLE_MS / STEP_MS;
    while world.seen.missing(&world.hosts).is_some() {
        assert!(world.steps < until, "S9: without the dead node: {:?}", world.seen.missing(&world.hosts));
        world.step();
        dead.look(&newest(&world));
        absences.look(&world);
    }
    world.hosts[victim].restart(&mut world.sim);
    world.settle(SETTLE_MS);
    let mut lost = 0;
    for number in 0..KEYS {
        let name = key(number);
        match ask_until_answered(&mut world, 0, &["GET", &name]).as_str() {
            "$4\r\nhere\r\n" => {}
            reply => {
                assert_eq!(reply, "$-1\r\n", "{name}");
                assert!(
                    replicas == 0 && dead.owned.contains(slot_of(name.as_bytes())),
                    "S6: {name} is lost, although a node with its slot is alive"
                );
                lost += 1;
            }
        }
    }
    for host in &mut world.hosts {
        host.crash(&mut world.sim);
    }
    Some(Outcome { unserved_ms: absences.longest * STEP_MS, lost })
}

fn run_seeds(role: Role, step: Step, replicas: u8) -> impl fmt::Display {
    let seeds = asked("LARDER_SIM_SEEDS").unwrap_or(SEEDS);
    let outcomes: Vec<Outcome> = (0..seeds)
        .filter_map(|seed| {
            let outcome = play(seed, role, step, replicas)?;
            let unserved_ms = outcome.unserved_ms;
            assert!(
                unserved_ms <= UNSERVED_MAX_MS,
                "seed {seed}: a slot was not served for {unserved_ms} ms"
            );
            Some(outcome)
        })
        .collect();
    let times = outcomes.len() as u64;
    assert!(times * 2 >= seeds, "{times} of {seeds} migrations were seen at step {step:?}");
    let longest_ms = outcomes.iter().map(|outcome| outcome.unserved_ms).max().unwrap_or(0);
    let lost: usize = outcomes.iter().map(|outcome| outcome.lost).sum();
    format!(
        "{role:?} crashes, {step:?}, {replicas} replicas: {times} times of {seeds}; \
         no slot unserved for over {longest_ms} ms; {lost} keys lost"
    )
}

fn crash_at_each_step(role: Role) {
    for step in STEPS {
        println!("{}", run_seeds(role, step, 0));
        // With replicas the keys are there before the migration begins.
        if !matches!(step, Step::Open | Step::Copied) {
            println!("{}", run_seeds(role, step, 1));
        }
    }
}

pub fn a_source_crashes_at_each_step_of_a_migration() {
    crash_at_each_step(Role::Source);
}

pub fn a_target_crashes_at_each_step_of_a_migration() {
    crash_at_each_step(Role::Target);
}

pub fn the_leader_crashes_at_each_step_of_a_migration() {
    crash_at_each_step(Role::Leader);
}
