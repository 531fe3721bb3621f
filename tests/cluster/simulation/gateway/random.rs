//! Impatient clients under random faults. Each appends numbers to a list of its own, and goes to
//! another gateway after a timeout or a closed connection.
//!
//! No write may run twice or after its error, and the only error is `CLUSTERDOWN`. The faults
//! overlap, so they may lose keys.

use std::collections::BTreeSet;
use std::task::Poll;

use larder::base::rng::Rng;

use super::connection::Connection;
use crate::faults::Faults;
use crate::host::Host;
use crate::{FORM_MS, SETTLE_MS, TROUBLE_MS, World, case_of, clients};
use support::frame::Frame;

const CLIENTS: u64 = 12;
/// Mean number of steps between two requests of a client.
const STEPS_A_REQUEST: u64 = 20;

/// A client with at most one request in flight.
pub struct ImpatientClient {
    key: String,
    timeout_ms: u64,
    rng: Rng,
    connection: Option<Connection>,
    /// The last number that it has sent.
    number: u64,
    /// The time at which it stops waiting for the reply to that number.
    deadline_ms: Option<u64>,
    acknowledged: u64,
    refused: BTreeSet<u64>,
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
                connection.send(&format!("RPUSH {} {}", self.key, self.number));
                self.deadline_ms = Some(now_ms + self.timeout_ms);
            }
            return;
        };
        match connection.poll_reply() {
            Poll::Pending if now_ms < deadline_ms => return,
            Poll::Pending | Poll::Ready(None) => self.connection = None,
            Poll::Ready(Some(Frame::Integer(_))) => self.acknowledged += 1,
            Poll::Ready(Some(reply)) => {
                assert!(
                    reply.to_string().starts_with("-CLUSTERDOWN "),
                    "{}: {reply}",
                    self.key
                );
                self.refused.insert(self.number);
            }
        }
        self.deadline_ms = None;
    }

    fn check_list(&self, hosts: &[Host]) {
        let running = hosts.iter().position(Host::is_up).expect("a node runs");
        let (reply, _) =
            clients::ask(hosts, running, &["LRANGE", &self.key, "0", "-1"]).expect("an owner");
        let list = Frame::read(&mut reply.as_bytes(), &mut Vec::new()).expect("a reply");
        let mut seen = BTreeSet::new();
        for element in list.items() {
            let number = element.text().parse().expect("a number");
            assert!(
                seen.insert(number),
                "{}: {number} was written twice",
                self.key
            );
            assert!(
                !self.refused.contains(&number),
                "{}: {number} was written despite its error",
                self.key
            );
        }
    }
}

pub fn no_write_runs_twice_or_despite_an_error_under_random_faults(seed: u64) {
    let mut world = World::empty(seed, false);
    world.has_gateways = true;
    let mut world = world.with_hosts(&[true; 4], 1);
    world.settle(FORM_MS);
    for number in 0..CLIENTS {
        world.gateway_clients.push(ImpatientClient {
            key: format!("list:{number}"),
            timeout_ms: case_of(number, &[250, 1_000, 15_000]),
            rng: Rng::seeded(world.rng.next_u64()),
            connection: None,
            number: 0,
            deadline_ms: None,
            acknowledged: 0,
            refused: BTreeSet::new(),
        });
    }
    world.wait(FORM_MS, "each client has written", |world| {
        world
            .gateway_clients
            .iter()
            .all(|client| client.acknowledged > 0)
    });
    let mut faults = Faults::new(seed);
    let until_ms = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < until_ms {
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
    for client in &world.gateway_clients {
        client.check_list(&world.hosts);
    }
}
