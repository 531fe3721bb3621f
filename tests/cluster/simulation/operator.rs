//! An operator takes random steps: stops and starts in any order and with any gap, replacements in
//! a row, copied directories, and paths that stay cut. The [current copies](crate::current_copies)
//! check S11 at each slot table.

use std::collections::BTreeMap;

use larder::base::slot::slot_of;
use larder::cluster_rules::id::NodeId;

use crate::current_copies::CurrentCopies;
use crate::faults::{heal, start_all};
use crate::host::Host;
use crate::paths::{cut_any_path, wait_for_step_aside};
use crate::replacements::may_go_on;
use crate::{FORM_MS, SETTLE_MS, World, case_of, clients};

/// Number of steps for each seed.
const STEPS: usize = 2;
/// Pauses between two signals, and between two starts.
const GAPS_MS: [u64; 5] = [0, 0, 30, 300, 2_000];
/// Longest time from the return of a node until the next one stops. Its copies are being compared
/// for most of it.
const AFTER_RETURN_MS: u64 = 500;
/// Longest time from a signal until the process has ended.
const STOP_MS: u64 = 20_000;
/// `cluster-failure-grace`. Longer waits would only cost time.
const GRACE_S: u64 = 1;
/// Number of the operator's own keys, and the most that it writes while a node is away.
const KEYS: u64 = 24;
const MISSED_KEYS_MAX: u64 = 8;

/// The writes during the steps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    None,
    /// Some keys change after a node has stopped.
    Few,
    /// Clients write in all pauses. They may miss any copy, so S11 covers only those in the slot
    /// table (S5).
    Many,
}

/// The last write of a key.
struct Written {
    value: String,
    /// The number of empty starts of its slot until then.
    empty_starts: u64,
}

struct Operator {
    world: World,
    /// Number of nodes. Further machines have had copied directories.
    count: usize,
    writes: Writes,
    written: BTreeMap<String, Written>,
}

impl Operator {
    fn new(seed: u64) -> Self {
        let mut world = World::empty(seed, false);
        world.failure_grace_s = GRACE_S;
        let writes = case_of(
            seed,
            &[
                Writes::None,
                Writes::Few,
                Writes::None,
                Writes::Few,
                Writes::Many,
            ],
        );
        world.seen.copies = (writes != Writes::Many).then(CurrentCopies::default);
        let count = if world.rng.below(8) == 0 { 5 } else { 3 };
        let replicas = case_of(world.rng.next_u64(), &[1, 1, 1, 2]);
        let mut world = world.with_hosts(&vec![true; count], replicas);
        world.settle(FORM_MS);
        let mut operator = Self {
            world,
            count,
            writes,
            written: BTreeMap::new(),
        };
        operator.write(KEYS);
        operator
    }

    /// The nodes that run, or those that do not, in a random order.
    fn shuffled(&mut self, is_up: bool) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..self.count)
            .filter(|number| self.world.hosts[*number].is_up() == is_up)
            .collect();
        numbers.sort_by_cached_key(|_| self.world.rng.next_u64());
        numbers
    }

    fn pass(&mut self, ms: u64) {
        self.world.is_quiet = self.writes != Writes::Many;
        self.world.pass(ms);
        self.world.is_quiet = true;
    }

    fn pause(&mut self) {
        let gap_ms = case_of(self.world.rng.next_u64(), &GAPS_MS);
        self.pass(gap_ms);
    }

    /// Sets this many keys, and waits until their replies could leave.
    fn write(&mut self, count: u64) {
        let value = self.world.now_ms().to_string();
        let keys: Vec<String> = (0..count)
            .map(|number| format!("written:{number}"))
            .collect();
        for key in &keys {
            self.world.wait(SETTLE_MS, "the key is written", |world| {
                let first = world.hosts.iter().position(Host::is_leased);
                first
                    .and_then(|first| clients::ask(&world.hosts, first, &["SET", key, &value]))
                    .is_some()
            });
        }
        for key in keys {
            self.world.wait(
                SETTLE_MS,
                "the write has missed no copy that is in sync",
                |world| world.seen.replicated_primary(&world.hosts, &key).is_some(),
            );
            let slot = slot_of(key.as_bytes());
            let table = self.world.seen.newest().clone();
            if let Some(copies) = &mut self.world.seen.copies {
                copies.note_write(&table, slot);
            }
            let empty_starts = self.world.seen.empty_starts(slot);
            self.written.insert(
                key,
                Written {
                    value: value.clone(),
                    empty_starts,
                },
            );
        }
    }

    fn stop(&mut self, number: usize) {
        self.world.hosts[number].stop();
        self.world.wait(STOP_MS, "the process has ended", |world| {
            !world.hosts[number].is_up()
        });
    }

    /// Stops a node of a healthy cluster, so that the others can take writes.
    fn stop_first(&mut self, number: usize) {
        self.stop(number);
        if self.writes == Writes::Few {
            let count = 1 + self.world.rng.below(MISSED_KEYS_MAX);
            self.write(count);
        }
    }

    fn crash(&mut self, number: usize) {
        if let Some((copies, id)) = self
            .world
            .seen
            .copies
            .as_mut()
            .zip(self.world.hosts[number].known_as)
        {
            copies.note_crash(id);
        }
        self.world.hosts[number].crash(&mut self.world.sim);
    }

    fn start(&mut self, number: usize) {
        self.pause();
        self.world.hosts[number].restart(&mut self.world.sim);
    }

    /// Starts all nodes, and waits until the cluster is healthy.
    fn complete(&mut self) {
        start_all(&mut self.world);
        self.world.settle(SETTLE_MS);
    }

    fn wait_for_all_slots(&mut self) {
        let running = self.shuffled(true);
        self.world.wait(
            2 * SETTLE_MS,
            "the running nodes serve all slots",
            |world| world.serve_all(&running),
        );
    }

    /// Stops the running nodes, and starts only a quorum. In a cluster of three, one may have been
    /// away before.
    fn restart_a_quorum(&mut self) {
        if self.count > 3 {
            self.complete();
        }
        let running = self.shuffled(true);
        for &number in &running {
            if self.world.rng.below(2) == 0 {
                self.world.hosts[number].stop();
                self.pause();
            } else if number == running[0] && running.len() == self.count {
                self.stop_first(number);
            } else {
                self.stop(number);
            }
        }
        for number in running {
            self.stop(number);
        }
        let started = self.shuffled(false);
        for &number in &started[..=self.count / 2] {
            self.start(number);
        }
        self.world.wait(SETTLE_MS, "the processes run", |world| {
            started[..=self.count / 2]
                .iter()
                .all(|number| world.hosts[*number].node().is_some())
        });
        self.wait_for_all_slots();
    }

    /// Restarts a node, and stops or kills another one for good right after its return.
    fn stop_after_a_return(&mut self) {
        self.complete();
        let running = self.shuffled(true);
        self.stop_first(running[0]);
        self.start(running[0]);
        self.world
            .wait(SETTLE_MS, "the node has returned", |world| {
                world.hosts[running[0]].is_leased()
            });
        let gap_ms = self.world.rng.below(AFTER_RETURN_MS);
        self.pass(gap_ms);
        if self.world.rng.below(2) == 0 {
            self.stop(running[1]);
        } else {
            self.crash(running[1]);
        }
        self.wait_for_all_slots();
    }

    /// Replaces two nodes by new ones, each as soon as the forecast allows it.
    fn replace_in_a_row(&mut self) {
        self.complete();
        let running = self.shuffled(true);
        let mut asked = running[2];
        for &number in &running[..2] {
            self.world
                .wait(2 * SETTLE_MS, "the next node may stop", |world| {
                    may_go_on(world, asked, false)
                });
            self.crash(number);
            self.world.hosts[number].replace_disk();
            self.start(number);
            asked = number;
        }
        self.complete();
    }

    /// Starts a machine with a copy of the directory of a running node.
    fn copy_a_directory(&mut self) {
        let original = self.shuffled(true)[0];
        let copy = self.world.add_copy(original);
        self.world.wait_for_exit(copy, original);
        self.world.hosts[copy].has_left = true;
    }

    /// Cuts a path until a node has stepped aside, and restarts any node before the repair.
    fn restart_with_a_cut_path(&mut self) {
        self.complete();
        let ends = cut_any_path(&mut self.world);
        let ids = ends.map(|number| self.world.hosts[number].known_as.expect("a node"));
        self.note_cut(Some(ids));
        wait_for_step_aside(&mut self.world);
        let number = self.shuffled(true)[0];
        self.stop(number);
        self.start(number);
        self.pause();
        heal(&mut self.world);
        self.complete();
        self.note_cut(None);
    }

    fn note_cut(&mut self, ends: Option<[NodeId; 2]>) {
        if let Some(copies) = &mut self.world.seen.copies {
            copies.cut = ends;
        }
    }

    /// A key is missing only if its slot has started empty.
    fn check_keys(&mut self) {
        let World {
            hosts,
            seen,
            clients,
            ..
        } = &mut self.world;
        clients.read_all(hosts, seen);
        let first = hosts
            .iter()
            .position(Host::is_leased)
            .expect("a node serves");
        for (
            key,
            Written {
                value,
                empty_starts,
            },
        ) in &self.written
        {
            let (reply, _) = clients::ask(hosts, first, &["GET", key]).expect("the key is served");
            let is_emptied = seen.empty_starts(slot_of(key.as_bytes())) > *empty_starts;
            let expected = if is_emptied {
                "$-1\r\n".to_owned()
            } else {
                format!("${}\r\n{value}\r\n", value.len())
            };
            assert_eq!(reply, expected, "S4: {key}");
        }
    }
}

/// The steps that take longest are the rarest.
pub fn no_step_of_an_operator_costs_a_current_copy(seed: u64) {
    let mut operator = Operator::new(seed);
    for _ in 0..STEPS {
        match operator.world.rng.below(16) {
            0..5 => operator.restart_a_quorum(),
            5..10 => operator.stop_after_a_return(),
            10..13 => operator.copy_a_directory(),
            13..15 => operator.replace_in_a_row(),
            _ => operator.restart_with_a_cut_path(),
        }
    }
    operator.complete();
    operator.check_keys();
}
