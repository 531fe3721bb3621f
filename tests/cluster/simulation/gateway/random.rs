//! Impatient clients under random faults. Each appends numbers to a list of its own, and goes to
//! another gateway after a timeout or a closed connection. Some append each number to two lists, in
//! a transaction or in a script.
//!
//! No write may run twice or after its error, the two lists of a client are always equal, and the
//! only error is `CLUSTERDOWN`. The faults overlap, so they may lose keys.

use std::collections::BTreeSet;
use std::task::Poll;

use larder::base::rng::Rng;

use super::connection::Connection;
use crate::faults::Faults;
use crate::freezes::script_with_two_writes;
use crate::host::Host;
use crate::{FORM_MS, SETTLE_MS, TROUBLE_MS, World, case_of, clients};
use support::frame::Frame;

const CLIENTS: u64 = 12;
/// Mean number of steps between two requests of a client.
const STEPS_A_REQUEST: u64 = 20;

/// The form in which a client writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// It writes only to its first list.
    Command,
    Transaction,
    Script,
}

/// A client with at most one write in flight.
pub struct ImpatientClient {
    /// Two lists in one slot.
    keys: [String; 2],
    form: Form,
    timeout_ms: u64,
    rng: Rng,
    connection: Option<Connection>,
    /// The last number that it has sent.
    number: u64,
    /// The time at which it stops waiting for the reply to that number.
    deadline_ms: Option<u64>,
    /// Number of replies that come before the result of that write.
    preceding_replies: usize,
    acknowledged: u64,
    refused: BTreeSet<u64>,
}

impl Form {
    /// The requests that append a number.
    fn lines(self, keys: &[String; 2], number: u64) -> String {
        let [first, second] = keys;
        match self {
            Self::Command => format!("RPUSH {first} {number}"),
            Self::Transaction => {
                format!("MULTI\nRPUSH {first} {number}\nRPUSH {second} {number}\nEXEC")
            }
            Self::Script => script_with_two_writes("RPUSH", keys, number),
        }
    }
}

impl ImpatientClient {
    /// Takes a reply, gives up, or sends the next request.
    pub fn act(&mut self, hosts: &[Host], now_ms: u64) {
        let Some(connection) = &mut self.connection else {
            self.connection = hosts[self.rng.below(hosts.len() as u64) as usize].connect();
            return;
        };
        let Some(deadline_ms) = self.deadline_ms else {
            if self.rng.below(STEPS_A_REQUEST) == 0 {
                self.number += 1;
                let lines = self.form.lines(&self.keys, self.number);
                connection.send(&lines);
                self.preceding_replies = lines.lines().count() - 1;
                self.deadline_ms = Some(now_ms + self.timeout_ms);
            }
            return;
        };
        match connection.poll_reply() {
            Poll::Pending if now_ms < deadline_ms => return,
            Poll::Pending | Poll::Ready(None) => self.connection = None,
            Poll::Ready(Some(reply)) if self.preceding_replies > 0 => {
                let reply = reply.to_string();
                let is_allowed = ["OK", "QUEUED"].contains(&reply.as_str())
                    || reply.starts_with("-CLUSTERDOWN ");
                assert!(is_allowed, "{}: {reply}", self.keys[0]);
                self.preceding_replies -= 1;
                return;
            }
            Poll::Ready(Some(reply)) => self.check_result(&reply),
        }
        self.deadline_ms = None;
    }

    fn check_result(&mut self, reply: &Frame) {
        let key = &self.keys[0];
        match reply {
            Frame::Integer(_) if self.form == Form::Command => self.acknowledged += 1,
            Frame::Array(lengths) => {
                assert!(
                    matches!(lengths[..], [Frame::Integer(one), Frame::Integer(other)] if one == other),
                    "{key}: a transaction or script has run in part: the lengths are {reply}"
                );
                self.acknowledged += 1;
            }
            Frame::Error(text)
                if text.starts_with("CLUSTERDOWN ") || text.starts_with("EXECABORT ") =>
            {
                self.refused.insert(self.number);
            }
            _ => panic!("{key}: {reply}"),
        }
    }

    fn check_lists(&self, hosts: &[Host]) {
        let running = hosts.iter().position(Host::is_up).expect("a node runs");
        let [list, twin] = self.keys.each_ref().map(|key| {
            let (reply, _) =
                clients::ask(hosts, running, &["LRANGE", key, "0", "-1"]).expect("an owner");
            Frame::read(&mut reply.as_bytes(), &mut Vec::new()).expect("a reply")
        });
        let key = &self.keys[0];
        assert!(
            self.form == Form::Command || list == twin,
            "{key}: a transaction or script has run in part: the lists are {list} and {twin}"
        );

        let mut seen = BTreeSet::new();
        for element in list.items() {
            let number = element.text().parse().expect("a number");
            assert!(seen.insert(number), "{key}: {number} was written twice");
            assert!(
                !self.refused.contains(&number),
                "{key}: {number} was written despite its error"
            );
        }
    }
}

impl World {
    /// Starts clients that write from now on, each with its own form and timeout.
    pub(super) fn add_impatient_clients(&mut self) {
        for number in 0..CLIENTS {
            self.gateway_clients.push(ImpatientClient {
                keys: ["list", "twin"].map(|name| format!("{name}:{{{number}}}")),
                form: case_of(
                    number / 3,
                    &[Form::Command, Form::Transaction, Form::Script, Form::Script],
                ),
                timeout_ms: case_of(number, &[250, 1_000, 15_000]),
                rng: Rng::seeded(self.rng.next_u64()),
                connection: None,
                number: 0,
                deadline_ms: None,
                preceding_replies: 0,
                acknowledged: 0,
                refused: BTreeSet::new(),
            });
        }
    }

    /// Checks the lists of those clients. The cluster must be healthy.
    pub(super) fn check_lists(&self) {
        for client in &self.gateway_clients {
            client.check_lists(&self.hosts);
        }
    }
}

pub fn no_write_runs_twice_or_despite_an_error_under_random_faults(seed: u64) {
    let mut world = World::empty(seed, false);
    world.has_gateways = true;
    let mut world = world.with_hosts(&[true; 4], 1);
    world.settle(FORM_MS);
    world.add_impatient_clients();
    world.add_pipeline_clients();
    world.wait(FORM_MS, "each client has written", |world| {
        world
            .gateway_clients
            .iter()
            .all(|client| client.acknowledged > 0)
    });
    let mut faults = Faults::new(seed);
    let until_ms = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < until_ms {
        world.move_database_anywhere(1);
        faults.inject(&mut world);
    }
    faults.end(&mut world);
    for client in &mut world.gateway_clients {
        client.acknowledged = 0;
    }
    world.wait(SETTLE_MS, "each client writes again", |world| {
        world
            .gateway_clients
            .iter()
            .all(|client| client.acknowledged > 0)
    });
    world.settle(SETTLE_MS);
    world.check_lists();
    world.check_pipeline_clients();
}
