//! The gateway in a failure, with clients that pipeline, block, time out, leave and retry at
//! another node.
//!
//! - `connection`: runs the production workers of each node, and connects clients to it.
//! - `dead_gateway`: the node of the clients' gateway fails.
//! - `dead_owner`: the owner of their keys fails.
//! - `dead_replica`: the replica of their keys fails.
//! - `no_lease`: their node lacks its lease.
//! - `delays`: a link is slow, or the owner is busy.
//! - `all_frozen`: all machines stand still together.
//! - `history`: the history checker for cache clients.
//! - `isolation`: the history checker for requests over several slots.
//! - `keyspace_events`: a subscriber gets the events of all nodes.
//! - `pipelines`: clients with long pipelines and an exact model of their keys.
//! - `random`: impatient clients under random faults.

mod all_frozen;
pub mod connection;
mod dead_gateway;
mod dead_owner;
mod dead_replica;
mod delays;
mod history;
mod isolation;
mod keyspace_events;
mod no_lease;
mod pipelines;
mod random;

use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use larder::base::slot::slot_of;

use crate::host::{NODE_TIMEOUT_MS, WORKERS};
use crate::{FORM_MS, SETTLE_MS, World, case_of};
pub use all_frozen::*;
use connection::{Connection, Port};
pub use dead_gateway::*;
pub use dead_owner::*;
pub use dead_replica::*;
pub use delays::*;
pub use history::*;
pub use isolation::*;
pub use keyspace_events::*;
pub use no_lease::*;
pub use pipelines::*;
pub use random::*;

/// The reply that stands for a connection which the gateway has closed.
const CLOSED: &str = "closed";
/// Time in which a request reaches the owner, and its write the replica.
const DELIVERY_MS: u64 = 100;
/// Duration of a freeze, which outlasts the failover.
const FREEZE_MS: u64 = 4 * NODE_TIMEOUT_MS;

/// A healthy cluster of three nodes, of which one will fail. By the seed, that is the leader or a
/// follower.
struct Scenario {
    world: World,
    victim: usize,
    survivors: Vec<usize>,
    /// Whether [`Self::fail`] kills the victim. Otherwise it freezes it.
    kills: bool,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        Self::with_nodes(seed, 3)
    }

    /// As [`Self::new`], with another number of nodes. A single node has no replicas.
    fn with_nodes(seed: u64, count: usize) -> Self {
        let mut world = World::empty(seed, false);
        world.has_gateways = true;
        // The scripts measure the gateway's deadlines by the time of the world.
        world.has_exact_clocks = true;
        world.sim.set_max_message_latency(Duration::from_millis(1));
        let mut world = world.with_hosts(&vec![true; count], u8::from(count > 1));
        world.settle(FORM_MS);
        let pause_ms = world.rng.below(NODE_TIMEOUT_MS);
        world.pass(pause_ms);
        let roles = world.roles();
        let follower = roles.followers.first().copied().unwrap_or(roles.leader);
        let victim = case_of(seed, &[roles.leader, follower]);
        Self {
            survivors: world.all_except(&[victim]),
            world,
            victim,
            kills: case_of(seed / 2, &[true, false]),
        }
    }

    fn connect(&self, number: usize) -> Connection {
        self.connect_to(number, Port::Gateway)
    }

    fn connect_to(&self, number: usize, port: Port) -> Connection {
        self.world.hosts[number]
            .connect_to(port)
            .expect("the process runs")
    }

    /// A connection to a gateway that this worker serves.
    fn connect_to_worker(&mut self, number: usize, worker: usize) -> Connection {
        let node = self.world.hosts[number].node().expect("the process runs");
        // A new connection goes to the worker with the fewest, so the others stay open meanwhile.
        let mut others = Vec::new();
        while others.len() < 100 {
            let mut connection = self.connect(number);
            connection.send("CLIENT ID");
            let id = self.reply(&mut connection).parse().expect("a number");

            let client = node.hub().clients.get(id).expect("a client");
            if client.worker.load(Ordering::Relaxed) == worker {
                return connection;
            }
            others.push(connection);
        }
        panic!("worker {worker} gets no connection");
    }

    /// A hash tag, with its braces, whose slot this machine serves.
    fn tag_of(&self, number: usize) -> String {
        let [tag] = self.tags_of(number);
        tag
    }

    /// As [`Self::tag_of`], for several slots.
    fn tags_of<const N: usize>(&self, number: usize) -> [String; N] {
        let served = self.world.hosts[number]
            .served()
            .expect("the node has a lease");
        let mut tags = (0..).map(|tag| format!("{{{tag}}}"));
        [(); N].map(|()| {
            tags.find(|tag| served.contains(slot_of(tag.as_bytes())))
                .expect("the node has slots")
        })
    }

    /// Waits for the next reply, and returns its printed form, or [`CLOSED`].
    #[track_caller]
    fn reply(&mut self, client: &mut Connection) -> String {
        self.replies(client, 1).remove(0)
    }

    /// As [`Self::reply`], for several replies.
    #[track_caller]
    fn replies(&mut self, client: &mut Connection, count: usize) -> Vec<String> {
        let mut replies = Vec::new();
        self.world
            .wait(SETTLE_MS, "a client gets its replies", |_| {
                while replies.len() < count
                    && let Poll::Ready(reply) = client.poll_reply()
                {
                    replies.push(reply.map_or(CLOSED.to_owned(), |reply| reply.to_string()));
                }
                replies.len() == count
            });
        replies
    }

    /// Sends the lines as a pipeline, and compares the replies.
    #[track_caller]
    fn check(&mut self, client: &mut Connection, lines: &str, replies: &[&str]) {
        client.send(lines);
        for expected in replies {
            assert_eq!(self.reply(client), *expected, "{lines}");
        }
    }

    /// As [`Self::check`], on a new connection to a surviving gateway.
    #[track_caller]
    fn check_at_survivor(&mut self, lines: &str, replies: &[&str]) {
        self.check(&mut self.connect(self.survivors[0]), lines, replies);
    }

    /// As [`Self::check_at_survivor`], once at each worker. Each has its own links to other nodes.
    #[track_caller]
    fn check_at_each_worker(&mut self, lines: &str, replies: &[&str]) {
        for worker in 0..WORKERS {
            let mut client = self.connect_to_worker(self.survivors[0], worker);
            self.check(&mut client, lines, replies);
        }
    }

    /// Kills or freezes the victim.
    fn fail(&mut self) {
        if self.kills {
            self.world.hosts[self.victim].crash(&mut self.world.sim);
        } else {
            self.world.freeze(self.victim, FREEZE_MS);
        }
    }

    /// Lets the messages to and from the victim wait until [`Self::restart`].
    fn hold_messages(&mut self) {
        let World { sim, hosts, .. } = &mut self.world;
        for other in &self.survivors {
            sim.hold(
                hosts[self.victim].name.as_str(),
                hosts[*other].name.as_str(),
            );
        }
    }

    /// Kills the victim with its kernel: its waiting messages are lost, and it closes no
    /// connection.
    ///
    /// The messages of the others only wait, because TCP repeats them until the new kernel answers
    /// with a reset. A connection whose bytes have all arrived learns nothing.
    fn cut_power(&mut self) {
        self.hold_messages();
        self.world.hosts[self.victim].crash(&mut self.world.sim);
        self.world.drop_messages(&[self.victim], &self.survivors);
    }

    /// Delivers the messages to and from the victim that have waited.
    fn release_messages(&mut self) {
        let World { sim, hosts, .. } = &mut self.world;
        for other in &self.survivors {
            sim.release(
                hosts[self.victim].name.as_str(),
                hosts[*other].name.as_str(),
            );
        }
    }

    /// Starts a killed victim again, and delivers the messages that have waited.
    fn restart(&mut self) {
        self.release_messages();
        self.world.hosts[self.victim].restart(&mut self.world.sim);
    }

    fn wait_for_failover(&mut self) {
        self.world
            .wait(FREEZE_MS, "the survivors serve all slots", |world| {
                world.serve_all(&self.survivors)
            });
    }

    /// Waits until a frozen victim is a member again, and has had the time to act on its old input.
    fn wait_for_return(&mut self) {
        if !self.kills {
            self.world
                .wait(SETTLE_MS, "the victim has a lease", |world| {
                    world.hosts[self.victim].is_leased()
                });
        }
        self.world.pass(NODE_TIMEOUT_MS);
    }
}
