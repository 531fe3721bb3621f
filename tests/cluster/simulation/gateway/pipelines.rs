//! The [clients with pipelines and an exact model](support::pipelines) in the simulation. They also
//! take part in the runs with [random faults](super::random) and in the [history](super::history).

use std::task::Poll;

use larder::base::slot::{SpreadDatabase, slot_of};

use super::Scenario;
use super::connection::Connection;
use crate::{SETTLE_MS, World};
use support::frame::Frame;
use support::pipelines::{self, Gateways, Losses};

const STALLS: usize = 6;
/// Length of a stall, which outlasts the shorter timeouts of the clients.
const STALL_MS: u64 = 600;

impl pipelines::Connection for Connection {
    fn send(&mut self, lines: &str) {
        self.send(lines);
    }

    fn poll_reply(&mut self) -> Poll<Option<Frame>> {
        self.poll_reply()
    }

    fn close_sending(&mut self) {
        self.close_sending();
    }
}

impl Gateways for World {
    type Connection = Connection;

    fn now_ms(&self) -> u64 {
        self.now_ms()
    }

    fn count(&self) -> usize {
        self.hosts.len()
    }

    fn connect(&self, gateway: usize) -> Option<Connection> {
        self.hosts[gateway].connect()
    }

    fn stalls(&self, gateway: usize) -> u64 {
        self.hosts[gateway].suspended_steps
    }

    fn losses(&self, database: usize, prefix: &str) -> Losses {
        let whole = SpreadDatabase::default().slot_of_database(database);
        let slot = whole.unwrap_or_else(|| slot_of(prefix.as_bytes()));
        Losses {
            failovers: self.seen.deaths,
            empty_starts: self.seen.empty_starts(slot),
        }
    }
}

impl World {
    pub(super) fn add_pipeline_clients(&mut self) {
        self.pipeline_clients = pipelines::clients(&mut self.rng);
    }

    /// Lets each of those clients read all its keys. The cluster must be healthy.
    pub(super) fn check_pipeline_clients(&mut self) {
        for number in 0..self.pipeline_clients.len() {
            self.pipeline_clients[number].is_closing_keys = true;
            self.wait(SETTLE_MS, "a client reads all its keys", |world| {
                !world.pipeline_clients[number].is_closing_keys
            });
        }
    }
}

/// One node after the other is busy, so that the clients at the other gateways time out.
pub fn a_pipeline_that_has_timed_out_undoes_no_later_write(seed: u64) {
    let mut world = Scenario::new(seed).world;
    world.add_pipeline_clients();
    for stall in 0..STALLS {
        let busy = stall % world.hosts.len();
        world.pass(STALL_MS);
        world.hosts[busy].is_busy = true;
        world.pass(STALL_MS);
        world.hosts[busy].is_busy = false;
    }
    world.check_pipeline_clients();

    let resumed = world.pipeline_clients.iter().map(|client| client.resumed);
    assert!(resumed.sum::<u64>() > 0, "no client has timed out");
}
