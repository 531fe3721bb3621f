//! Crashes at each step of a slot migration: of its source, its target, or the leader if it is
//! neither.
//!
//! Slots migrate because a fourth node joins. All invariants hold here, too. In addition, no slot
//! is unserved for longer than [`UNSERVED_MAX_MS`] unless it waits for the dead process, and only
//! keys of the dead process may be lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder::base::slot::{Slot, slot_of};
use larder::cluster_rules::id::NodeId;
use larder::cluster_rules::routing::SlotLocation;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::{SlotMigration, SlotTable};

use crate::clients::ask;
use crate::host::Host;
use crate::{FORM_MS, GRACE_S, SETTLE_MS, STEP_MS, World, case_of, find_world};

/// Number of keys that exist before the migration, spread over the slots.
const KEYS: usize = 400;
/// Longest time for which a slot may be unserved. The leader's crash takes longest.
const UNSERVED_MAX_MS: u64 = 6_000;

/// The progress of a migration, as seen from outside.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The slot table names the target.
    Begun,
    /// The target has prepared its slots.
    Open,
    /// The target is in sync.
    Copied,
    /// The source has paused the slots.
    Held,
    /// The target is ready to serve them.
    Whole,
    /// The slot table names the target as owner, but the source does not know that yet.
    Agreed,
}

/// The step of each crash, and the number of replicas.
const CASES: [(Step, u8); 10] = [
    (Step::Whole, 0),
    (Step::Held, 1),
    (Step::Copied, 0),
    (Step::Agreed, 1),
    (Step::Begun, 0),
    (Step::Begun, 1),
    (Step::Open, 0),
    (Step::Held, 0),
    (Step::Whole, 1),
    (Step::Agreed, 0),
];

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
            self.owned = table.owned_slots(self.id);
        }
    }
}

/// How long slots have been unserved.
#[derive(Default)]
struct Absences {
    /// The unserved slots, by the last step in which they were served.
    unserved: BTreeMap<u64, SlotSet>,
    /// The longest absence so far, in steps.
    longest: u64,
}

impl Absences {
    fn look(&mut self, world: &World) {
        let mut unserved = SlotSet::hash_slots();
        for served in world.hosts.iter().filter_map(Host::served) {
            unserved = unserved.without(&served);
        }
        for slots in self.unserved.values_mut() {
            *slots = slots.intersection(&unserved);
            unserved = unserved.without(slots);
        }
        self.unserved.insert(world.steps - 1, unserved);
        self.unserved.retain(|_, slots| !slots.is_empty());
        if let Some(served_at) = self.unserved.keys().next() {
            self.longest = self.longest.max(world.steps - served_at);
        }
    }
}

fn newest(world: &World) -> Arc<SlotTable> {
    let tables = world
        .hosts
        .iter()
        .filter_map(Host::node)
        .map(|node| node.ownership().table());
    tables
        .max_by_key(|table| table.full_version())
        .expect("a node")
}

fn host_of(world: &World, id: NodeId) -> Option<&Host> {
    world
        .hosts
        .iter()
        .find(|host| host.node().is_some_and(|node| node.id() == id))
}

/// Whether a migration has reached exactly this step.
fn is_at(world: &World, table: &SlotTable, movement: &SlotMigration, step: Step) -> bool {
    let node = |id| host_of(world, id).and_then(Host::node);
    let Some(source) = node(movement.source) else {
        return false;
    };
    let Some(target) = node(movement.target) else {
        return false;
    };
    let first = Slot::new(movement.start).expect("a slot");
    let is_paused = |routes: &larder::cluster_rules::routing::SlotRouter| {
        routes.locate(&routes.view(), first) == SlotLocation::Paused
    };
    let is_held = is_paused(&source.hub().cluster.router);
    let is_whole = is_paused(&target.hub().cluster.router);
    let is_source = |table: &SlotTable| {
        table
            .owner(movement.start)
            .is_some_and(|owner| owner.id == movement.source)
    };
    let is_under_way = is_source(table);
    let is_open = target
        .ownership()
        .copies_of(movement.source)
        .replica_slots
        .contains(first);
    let is_in_sync = table.in_sync_slots(movement.target).contains(first);
    match step {
        Step::Begun => is_under_way && !is_open,
        Step::Open => is_under_way && is_open && !is_in_sync,
        Step::Copied => is_under_way && is_in_sync && !is_held,
        Step::Held => is_under_way && is_held && !is_whole,
        Step::Whole => is_under_way && is_held && is_whole,
        Step::Agreed => !is_under_way && is_source(&source.ownership().table()),
    }
}

impl World {
    /// Runs until a migration without the leader reaches a step. Returns its source and target.
    /// `None` if no migration was ever seen there: a step may be shorter than the interval between
    /// two checks.
    fn reach(&mut self, step: Step) -> Option<(NodeId, NodeId)> {
        let mut seen: Vec<SlotMigration> = Vec::new();
        for _ in 0..FORM_MS / STEP_MS {
            self.step();
            let table = newest(self);
            let leader = self.leader_id();
            let new: Vec<SlotMigration> = table
                .migrations()
                .into_iter()
                .filter(|one| !seen.contains(one))
                .collect();
            seen.extend(new);
            let has_part =
                |one: &&SlotMigration| Some(one.source) == leader || Some(one.target) == leader;
            let found = seen
                .iter()
                .filter(|one| !has_part(one))
                .find(|one| is_at(self, &table, one, step));
            if let Some(found) = found {
                return Some((found.source, found.target));
            }
        }
        None
    }

    fn leader_id(&self) -> Option<NodeId> {
        self.hosts[self.leader()?].node().map(|node| node.id())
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

fn play(seed: u64, role: Role, step: Step, replicas: u8, has_disks: bool) -> Option<Outcome> {
    let mut world = World::replicated(seed, &[has_disks; 3], replicas);
    world.is_quiet = false;
    world.settle(FORM_MS);
    for number in 0..KEYS {
        assert_eq!(
            ask_until_answered(&mut world, 0, &["SET", &key(number), "here"]),
            "+OK\r\n"
        );
    }
    world.add_host_with(false);
    let (source, target) = world.reach(step)?;
    let id = match role {
        Role::Source => source,
        Role::Target => target,
        Role::Leader => world.leader_id().expect("there is a leader"),
    };
    let victim = world.number_of(id);
    let incarnation = world.hosts[victim]
        .node()
        .expect("the process runs")
        .incarnation();
    let mut dead = Dead {
        id,
        incarnation,
        owned: SlotSet::default(),
    };
    dead.look(&newest(&world));
    world.hosts[victim].crash(&mut world.sim);

    let mut absences = Absences::default();
    let until = world.steps + SETTLE_MS / STEP_MS;
    while world.seen.missing(&world.hosts).is_some() {
        assert!(
            world.steps < until,
            "S7: without the dead node: {:?}",
            world.seen.missing(&world.hosts)
        );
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
                    "S4: {name} is lost, although a node with its slot is alive"
                );
                lost += 1;
            }
        }
    }
    Some(Outcome {
        unserved_ms: absences.longest * STEP_MS,
        lost,
    })
}

fn crash_at_a_step(seed: u64, role: Role) {
    let (step, replicas) = case_of(seed, &CASES);
    // Ten seeds in a row have each case, and twenty have each with and without disks.
    let has_disks = case_of(seed / 2, &[false, true]);
    let Outcome { unserved_ms, lost } =
        find_world(seed, |seed| play(seed, role, step, replicas, has_disks));
    println!(
        "{role:?} crashes, {step:?}, {replicas} replicas: {unserved_ms} ms unserved, {lost} keys lost"
    );
    // The slowest clock measures the wait.
    let wait_ms = if replicas == 0 { GRACE_S * 1_060 } else { 0 };
    assert!(
        unserved_ms <= UNSERVED_MAX_MS + wait_ms,
        "a slot was not served for {unserved_ms} ms"
    );
}

pub fn a_source_crashes_at_each_step_of_a_migration(seed: u64) {
    crash_at_a_step(seed, Role::Source);
}

pub fn a_target_crashes_at_each_step_of_a_migration(seed: u64) {
    crash_at_a_step(seed, Role::Target);
}

pub fn the_leader_crashes_at_each_step_of_a_migration(seed: u64) {
    crash_at_a_step(seed, Role::Leader);
}
