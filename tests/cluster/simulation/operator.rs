//! An operator stops the nodes in any order and with any gap, and starts only a quorum of them.
//!
//! S13 does not trust the slot table's account of the stopped nodes. The script notes the copies of a healthy cluster, and
//! regards each as current until a write, a failover or an empty start of its slot.

use larder::base::slot::slot_of;
use larder::cluster::slot_set::SlotSet;

use crate::faults::start_all;
use crate::host::Host;
use crate::{FORM_MS, SETTLE_MS, SHORT_GRACE_S, World, case_of, clients};

/// Pauses between two signals, and between two starts.
const GAPS_MS: [u64; 4] = [0, 30, 300, 2_000];
/// Longest time from a signal until the process has ended.
const STOP_MS: u64 = 20_000;
/// Time in which the replicas get the last writes.
const REPLICATION_MS: u64 = 500;

/// The writes during the stops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    None,
    /// One key changes after the first node has ended.
    One,
    /// Clients write throughout, so S6 and S7 apply instead of S13.
    Many,
}

struct Operator {
    world: World,
    writes: Writes,
    /// For each machine, the slots of which it has a current copy.
    current: Vec<SlotSet>,
    /// The number of keys that were written after a stop.
    written: usize,
}

impl Operator {
    fn new(seed: u64, writes: Writes) -> Self {
        let mut world = World::empty(seed, false);
        world.failure_grace_s = SHORT_GRACE_S;
        let count = case_of(world.rng.next_u64(), &[3, 3, 5]);
        let replicas = case_of(world.rng.next_u64(), &[1, 1, 2]);
        let mut world = world.with_hosts(&vec![true; count], replicas);
        world.settle(FORM_MS);
        world.is_quiet = false;
        world.pass(1_000);
        world.is_quiet = writes != Writes::Many;
        Self { world, writes, current: vec![SlotSet::default(); count], written: 0 }
    }

    /// The machines that run, or those that do not, in a random order.
    fn shuffled(&mut self, is_up: bool) -> Vec<usize> {
        let mut numbers = self.world.all_except(&[]);
        numbers.retain(|number| self.world.hosts[*number].is_up() == is_up);
        numbers.sort_by_cached_key(|_| self.world.rng.next_u64());
        numbers
    }

    fn pause(&mut self) {
        let gap_ms = case_of(self.world.rng.next_u64(), &GAPS_MS);
        self.world.pass(gap_ms);
    }

    fn wait_for_end(&mut self, number: usize) {
        self.world.wait(STOP_MS, "the process has ended", |world| !world.hosts[number].is_up());
    }

    fn end_copies(&mut self, slots: &SlotSet) {
        for current in &mut self.current {
            *current = current.without(slots);
        }
    }

    /// Notes the copies of the running nodes, once no replica will move.
    fn note_copies(&mut self) {
        self.world.wait(2 * SETTLE_MS, "the replicas are those of the plan", |world| {
            let table = world.seen.newest();
            let is_planned = || {
                let plan = table.replica_plan(&[]);
                table.present().all(|member| plan.changes(member.id).is_empty())
            };
            world.now_ms().is_multiple_of(REPLICATION_MS)
                && !table.members.iter().any(|member| member.is_awaited())
                && world.seen.missing(&world.hosts).is_none()
                && is_planned()
        });
        self.world.pass(REPLICATION_MS);
        let ended = self.world.seen.take_new_starts();
        self.end_copies(&ended);
        let table = self.world.seen.newest();
        for (host, current) in self.world.hosts.iter().zip(&mut self.current) {
            if let Some(node) = host.node().filter(|_| self.writes != Writes::Many) {
                *current = table.owned_slots(node.id()).union(&table.in_sync_slots(node.id()));
            }
        }
    }

    /// Sets a key, and waits until its reply could leave.
    fn write(&mut self, key: &str, value: &str) {
        self.world.wait(SETTLE_MS, "the key is written", |world| {
            let first = world.hosts.iter().position(Host::is_leased);
            first.and_then(|first| clients::ask(&world.hosts, first, &["SET", key, value])).is_some()
        });
        self.world.wait(SETTLE_MS, "the write has missed no copy that is in sync", |world| {
            world.seen.replicated_primary(&world.hosts, key).is_some()
        });
    }

    /// Stops this many nodes.
    fn stop(&mut self, count: usize) {
        self.note_copies();
        let running = self.shuffled(true);
        let key = format!("written:{}", self.written);
        let writes_key = self.writes == Writes::One && running.len() == self.current.len();
        if writes_key {
            self.write(&key, "old");
        }
        for &number in running.iter().take(count) {
            self.world.hosts[number].stop();
            if writes_key && number == running[0] {
                self.wait_for_end(number);
                self.write(&key, "new");
                self.written += 1;
                self.current[number].remove(slot_of(key.as_bytes()));
            } else if self.world.rng.below(2) == 0 {
                self.wait_for_end(number);
            } else {
                self.pause();
            }
        }
        for &number in running.iter().take(count) {
            self.wait_for_end(number);
        }
    }

    /// Starts a quorum, and checks S13 when it serves all slots.
    fn start_quorum(&mut self) {
        let ended = self.world.seen.take_new_starts();
        self.end_copies(&ended);
        let empty_starts = |world: &World| {
            Vec::from_iter(SlotSet::hash_slots().iter().map(|slot| world.seen.empty_starts(slot)))
        };
        let before = empty_starts(&self.world);
        let mut started = self.shuffled(false);
        started.truncate(started.len() / 2 + 1);
        for &number in &started {
            self.pause();
            self.world.hosts[number].restart(&mut self.world.sim);
        }
        self.world.wait(2 * SETTLE_MS, "the quorum serves all slots", |world| world.serve_all(&started));
        let after = empty_starts(&self.world);
        for number in started {
            let is_emptied = |at: &usize| before[*at] != after[*at];
            let lost = self.current[number].iter().map(|slot| usize::from(slot.number())).filter(is_emptied);
            assert_eq!(lost.count(), 0, "S13: slots have started empty, although node-{number} has them");
        }
    }

    fn check_keys(&mut self) {
        self.world.settle(SETTLE_MS);
        let World { hosts, seen, clients, .. } = &mut self.world;
        clients.read_all(hosts, seen);
        let first = hosts.iter().position(Host::is_leased).expect("a node serves");
        for key in (0..self.written).map(|number| format!("written:{number}")) {
            let (reply, _) = clients::ask(hosts, first, &["GET", &key]).expect("the key is served");
            let is_emptied = seen.empty_starts(slot_of(key.as_bytes())) > 0;
            assert_eq!(reply, if is_emptied { "$-1\r\n" } else { "$3\r\nnew\r\n" }, "S6: {key}");
        }
    }
}

/// In a cluster of three, one node may have been away for longer than its wait, or have missed the last restart.
pub fn a_quorum_serves_all_current_copies_after_stops_in_any_order(seed: u64) {
    let mut operator = Operator::new(seed, case_of(seed, &[Writes::None, Writes::One, Writes::Many]));
    let count = operator.current.len();
    match operator.world.rng.below(4) {
        0 if count == 3 => operator.stop(1),
        1 if count == 3 => {
            operator.stop(count);
            operator.start_quorum();
        }
        _ => {}
    }
    operator.stop(count);
    operator.start_quorum();
    start_all(&mut operator.world);
    operator.check_keys();
}
