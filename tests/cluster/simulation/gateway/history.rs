//! The history checker for impatient cache clients, with the default `cluster-write-acks`.
//!
//! Each client has a key of its own, and sends one request at a time to any gateway. After a
//! timeout or a closed connection, it goes on at another one. Its values count upwards. One node
//! after the other is killed, loses power or is frozen. Every other one has been sick before. In
//! the end, two nodes or all of them freeze together.
//!
//! - G1: a failover loses no acknowledged overwrite or deletion. Only a write that its client has
//!   given up may follow it. A write that has only created its key may be lost.
//! - G2: a write that was left at a gateway which is declared dead follows no later one (R19).
//! - G3: no request gets an error.
//! - G4: the transactions and scripts of [further clients](super::random) run whole or not at all.
//! - G5: clients with [pipelines](super::pipelines) get the replies of their model.

use std::collections::BTreeSet;
use std::task::Poll;

use larder::base::rng::Rng;

use super::connection::Connection;
use super::{DELIVERY_MS, FREEZE_MS, Scenario};
use crate::ailments::Ailment;
use crate::freezes::{self, Freeze};
use crate::host::NODE_TIMEOUT_MS;
use crate::{SETTLE_MS, World, case_of};
use support::frame::Frame;

const CLIENTS: u64 = 48;
const FAULTS: usize = 2;
/// Longest time for which a machine is sick before it fails. Some have stepped aside by then.
const SICK_MAX_MS: u64 = 7_000;
/// Time before a crash from which the messages of the victim wait until its restart, or are lost
/// with its power.
const UNSENT_MS: u64 = 30;
/// Shortest time for which two nodes are frozen.
const FROZEN_MIN_MS: u64 = 500;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Get,
    Set,
    Del,
}

/// A request without a reply.
#[derive(Clone, Copy)]
struct InFlight {
    command: Command,
    deadline_ms: u64,
}

struct CacheClient {
    key: String,
    timeout_ms: u64,
    /// It writes no more once a node has failed and it has given up, so that no later write hides a
    /// lost one.
    quits: bool,
    has_quit: bool,
    rng: Rng,
    gateway: usize,
    connection: Option<Connection>,
    /// Whether the gateway has answered on this connection.
    has_reply: bool,
    /// Whether the victim never learns that this client has given up, and the connections that stay
    /// open for that.
    leaves_silently: bool,
    left_open: Vec<Connection>,
    request: Option<InFlight>,
    /// The numbers of its last write, and of the last acknowledged one.
    sent: u64,
    acknowledged: u64,
    /// Acknowledged SETs since the last DEL. From the second on, they are overwrites.
    sets_in_a_row: u64,
    /// The SETs that it has given up and that may run at any time, and whether there is such a DEL.
    unanswered_sets: BTreeSet<u64>,
    has_unanswered_del: bool,
}

impl CacheClient {
    fn act(&mut self, world: &World, victim: usize) {
        let Some(connection) = &mut self.connection else {
            self.gateway = self.rng.below(world.hosts.len() as u64) as usize;
            self.connection = world.hosts[self.gateway].connect();
            self.has_reply = false;
            return;
        };
        let Some(request) = self.request else {
            let command = match self.rng.below(8) {
                // `start_clients` expects a write of each client, so that is not left to chance.
                _ if self.sent == 0 => Command::Set,
                0 => Command::Get,
                1 if !self.has_quit => Command::Del,
                2..5 if !self.has_quit => Command::Set,
                _ => return,
            };
            self.sent += u64::from(command != Command::Get);
            match command {
                Command::Get => connection.send(&format!("GET {}", self.key)),
                Command::Set => connection.send(&format!("SET {} {}", self.key, self.sent)),
                Command::Del => {
                    connection.send(&format!("DEL {}", self.key));
                    self.sets_in_a_row = 0;
                }
            }
            self.request = Some(InFlight {
                command,
                deadline_ms: world.now_ms() + self.timeout_ms,
            });
            return;
        };
        match connection.poll_reply() {
            Poll::Pending if world.now_ms() < request.deadline_ms => return,
            Poll::Pending | Poll::Ready(None) => {
                let stays_open =
                    std::mem::take(&mut self.leaves_silently) && self.gateway == victim;
                self.left_open
                    .extend(self.connection.take().filter(|_| stays_open));
                self.has_quit |= self.quits && self.left_open.is_empty();
                // A write at a gateway that is declared dead has run by now, or never will.
                if !stays_open {
                    self.has_unanswered_del |= request.command == Command::Del;
                    if request.command == Command::Set {
                        self.unanswered_sets.insert(self.sent);
                    }
                }
            }
            Poll::Ready(Some(reply)) => self.check_reply(&reply, request.command),
        }
        self.request = None;
    }

    fn check_reply(&mut self, reply: &Frame, command: Command) {
        let reply = reply.to_string();
        self.has_reply = true;
        assert!(!reply.starts_with('-'), "G3, {}: {reply}", self.key);
        if command == Command::Get {
            self.check_value(&reply);
        } else {
            self.acknowledged = self.sent;
            self.sets_in_a_row += u64::from(command == Command::Set);
            // The request at the frozen gateway now has a write to undo. Further ones would hide
            // that.
            self.has_quit |= !self.left_open.is_empty();
        }
    }

    fn check_value(&self, reply: &str) {
        let is_allowed = if reply == "nil" {
            self.sets_in_a_row < 2 || self.has_unanswered_del
        } else {
            let value: u64 = reply.trim_matches('"').parse().expect("a number");
            value >= self.acknowledged || self.unanswered_sets.contains(&value)
        };
        assert!(
            is_allowed,
            "G1 or G2, {}: {reply} is read after write {}",
            self.key, self.acknowledged
        );
    }
}

fn run_clients(scenario: &mut Scenario, clients: &mut [CacheClient], for_ms: u64) {
    let until_ms = scenario.world.now_ms() + for_ms;
    while scenario.world.now_ms() < until_ms {
        scenario.world.step();
        for client in &mut *clients {
            client.act(&scenario.world, scenario.victim);
        }
    }
}

/// Kills the victim's process, or cuts the power of its machine.
fn crash(scenario: &mut Scenario, clients: &mut [CacheClient]) {
    let loses_power = scenario.world.rng.below(2) == 0;
    if loses_power {
        // Gateways stop writing to a worker that hangs. TCP then has nothing to repeat, and gets no
        // reset after the restart.
        let hang_ms = scenario.world.rng.below(2 * DELIVERY_MS);
        scenario.world.hosts[scenario.victim].is_busy = true;
        run_clients(scenario, clients, hang_ms);
        scenario.world.hosts[scenario.victim].is_busy = false;
    }
    // Otherwise the replicas would get all that the victim has sent, and no crash could undo a
    // write.
    scenario.hold_messages();
    run_clients(scenario, clients, UNSENT_MS);
    if loses_power {
        scenario.cut_power();
    } else {
        scenario.fail();
    }
}

/// Freezes two nodes or all of them, by the seed.
fn freeze_together(scenario: &mut Scenario, clients: &mut [CacheClient], seed: u64) {
    let rng = &mut scenario.world.rng;
    match seed % 3 {
        0 => {
            Freeze::random(rng, &freezes::LEASE_ENDING_MS).plan_for_next_script();
            run_clients(scenario, clients, NODE_TIMEOUT_MS);
            assert!(freezes::cancel_plan().is_none(), "no script has run");
        }
        1 => Freeze::random(rng, &freezes::LENGTHS_MS).happen(),
        _ => {
            let for_ms = FROZEN_MIN_MS + rng.below(FREEZE_MS);
            for number in scenario.survivors.clone() {
                scenario.world.freeze(number, for_ms);
            }
            run_clients(scenario, clients, for_ms);
        }
    }
}

/// Starts the clients for the fault with this number, and lets each of them write.
fn start_clients(scenario: &mut Scenario, fault: usize) -> Vec<CacheClient> {
    let new_client = |number| CacheClient {
        key: format!("page:{fault}:{number}"),
        timeout_ms: case_of(number, &[100, 250, 1_000]),
        quits: number % 2 == 0,
        has_quit: false,
        rng: Rng::seeded(scenario.world.rng.next_u64()),
        gateway: 0,
        connection: None,
        has_reply: false,
        leaves_silently: false,
        left_open: Vec::new(),
        request: None,
        sent: 0,
        acknowledged: 0,
        sets_in_a_row: 0,
        unanswered_sets: BTreeSet::new(),
        has_unanswered_del: false,
    };
    let mut clients: Vec<CacheClient> = (0..CLIENTS).map(new_client).collect();
    run_clients(scenario, &mut clients, NODE_TIMEOUT_MS / 4);
    for client in &clients {
        assert!(
            client.acknowledged > 0,
            "a healthy cluster answers none of the {} writes of {}",
            client.sent,
            client.key
        );
    }
    clients
}

/// Lets the clients go on after a fault, and reads their keys when the cluster is healthy.
fn check_last_values(scenario: &mut Scenario, clients: &mut [CacheClient]) {
    run_clients(scenario, clients, NODE_TIMEOUT_MS);
    scenario.world.settle(SETTLE_MS);
    scenario.world.check_lists();
    scenario.world.check_pipeline_clients();

    for client in clients {
        let mut reader = scenario.connect(scenario.survivors[0]);
        reader.send(&format!("GET {}", client.key));
        let reply = scenario.reply(&mut reader);
        client.check_value(&reply);
    }
}

pub fn impatient_clients_never_read_an_old_value(seed: u64) {
    let mut scenario = Scenario::new(seed);
    scenario.world.add_impatient_clients();
    scenario.world.add_pipeline_clients();
    for fault in 0..FAULTS {
        let mut clients = start_clients(&mut scenario, fault);
        if scenario.world.rng.below(2) == 0 {
            let ailment = Ailment::random(&mut scenario.world.rng);
            let sick_ms = scenario.world.rng.below(SICK_MAX_MS);
            scenario.world.sicken(&[scenario.victim], ailment);
            run_clients(&mut scenario, &mut clients, sick_ms);
        }

        // A short freeze causes no failover.
        let outage_ms = scenario.world.rng.below(FREEZE_MS);
        if scenario.kills {
            crash(&mut scenario, &mut clients);
        } else {
            // Only a node that is declared dead can know that such clients have left. A suspended
            // machine accepts no new ones.
            for client in &mut clients {
                client.leaves_silently = outage_ms > 3 * NODE_TIMEOUT_MS && client.has_reply;
            }
            scenario.world.freeze(scenario.victim, outage_ms);
        }
        run_clients(&mut scenario, &mut clients, outage_ms);
        scenario.world.cure();
        if scenario.kills {
            scenario.restart();
        }
        check_last_values(&mut scenario, &mut clients);
        scenario.victim = scenario.world.rng.below(3) as usize;
        scenario.survivors = scenario.world.all_except(&[scenario.victim]);
        scenario.kills = scenario.world.rng.below(2) == 0;
    }

    let mut clients = start_clients(&mut scenario, FAULTS);
    freeze_together(&mut scenario, &mut clients, seed);
    check_last_values(&mut scenario, &mut clients);
}
