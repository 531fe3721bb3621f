//! Random faults, determined by a seed.
//!
//! The faults never require an operator. A process without a data directory loses its vote in a crash. It is
//! killed only while a majority of the voters keeps its state.

use std::time::Duration;

use larder::base::rng::Rng;
use larder::hub::cluster::AdminRequest;
use larder::peer::raft::RaftStatus;

use crate::World;

/// Largest number of machines.
const HOSTS_MAX: usize = 6;
/// Smallest number of nodes that remain after a drain.
const STAY_MIN: usize = 3;
/// Longest pause between two faults in ms.
const PAUSE_MS: u64 = 2_500;
/// Largest change of a wall clock in ms, in either direction.
const CLOCK_SET_MAX_MS: u64 = 3_600_000;
/// Longest time until a drained node has left, in virtual time. It includes up to 20 s in which it redirects clients.
const LEAVE_MS: u64 = 45_000;

/// The generator of faults.
pub struct Faults {
    rng: Rng,
}

impl Faults {
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::seeded(seed ^ 0xFA17) }
    }

    fn any(&mut self, world: &World) -> usize {
        self.rng.below(world.hosts.len() as u64) as usize
    }

    /// Injects a fault and lets some time pass.
    pub fn inject(&mut self, world: &mut World) {
        match self.rng.below(14) {
            0 => self.split(world),
            1 => self.drop_one_way(world),
            2 | 3 => self.hold(world),
            4 | 5 => heal(world),
            6 | 7 => self.crash(world),
            8 | 9 => self.restart(world),
            10 => self.join(world),
            11 => self.drain(world),
            12 => self.set_clock(world),
            _ => self.slow_down(world),
        }
        let pause_ms = self.rng.below(PAUSE_MS);
        world.pass(pause_ms);
    }

    /// Splits the network into two parts.
    fn split(&mut self, world: &mut World) {
        let side: Vec<bool> = world.hosts.iter().map(|_| self.rng.below(2) == 0).collect();
        let names = |wanted: bool| {
            let on_side =
                |&(host, &side): &(&crate::host::Host, &bool)| side == wanted && !host.name.is_empty();
            let hosts = world.hosts.iter().zip(&side).filter(on_side);
            hosts.map(|(host, _)| host.name.clone()).collect::<Vec<_>>()
        };
        let left = names(true);
        let right = names(false);
        world.log(&format!("the network is split: {left:?} and {right:?}"));
        for one in &left {
            for other in &right {
                world.sim.partition(one.as_str(), other.as_str());
            }
        }
    }

    /// Drops the messages from one node to another, or to all others.
    fn drop_one_way(&mut self, world: &mut World) {
        let from = self.any(world);
        let to = self.any(world);
        let to_all = self.rng.below(2) == 0;
        for other in (0..world.hosts.len()).filter(|other| *other != from && (to_all || *other == to)) {
            let from = &world.hosts[from].name;
            let to = &world.hosts[other].name;
            world.log(&format!("{from} no longer reaches {to}"));
            world.sim.partition_oneway(from.as_str(), to.as_str());
        }
    }

    /// Isolates a machine for a while, and delivers its messages afterwards.
    fn hold(&mut self, world: &mut World) {
        let held = self.any(world);
        let name = world.hosts[held].name.clone();
        world.log(&format!("messages of {name} are delayed"));
        for other in (0..world.hosts.len()).filter(|other| *other != held) {
            world.sim.hold(name.as_str(), world.hosts[other].name.as_str());
        }
        let held_ms = self.rng.below(6_000);
        world.pass(held_ms);
        world.log(&format!("{name} is released"));
        for other in (0..world.hosts.len()).filter(|other| *other != held) {
            world.sim.release(name.as_str(), world.hosts[other].name.as_str());
        }
    }

    fn crash(&mut self, world: &mut World) {
        let victim = self.any(world);
        if !world.hosts[victim].is_up() || !may_die(world, victim) {
            return;
        }
        world.log(&format!("{} is killed", world.hosts[victim].name));
        world.hosts[victim].crash(&mut world.sim);
    }

    fn restart(&mut self, world: &mut World) {
        let number = self.any(world);
        start(world, number);
    }

    fn join(&mut self, world: &mut World) {
        if world.hosts.iter().filter(|host| !host.has_left).count() < HOSTS_MAX {
            world.add_host();
            world.log(&format!("{} is new", world.hosts[world.hosts.len() - 1].name));
        }
    }

    /// Drains a node, without other faults in the meantime.
    fn drain(&mut self, world: &mut World) {
        let leaver = self.any(world);
        let staying = world.hosts.iter().filter(|host| host.is_up()).count();
        let is_calm = world.seen.missing(&world.hosts).is_none();
        if !is_calm || staying <= STAY_MIN || !world.hosts[leaver].is_up() {
            return;
        }
        let Some(node) = world.hosts[leaver].node() else { return };
        // Even a healthy cluster may have broken connections. A node that only one voter can reach gets
        // leases through that voter, but no slots.
        heal(world);
        world.log(&format!("{} is drained", world.hosts[leaver].name));
        let Ok(mut outcome) = node.hub().cluster.request(AdminRequest::Drain(None)) else { return };
        drop(node);
        for _ in 0..LEAVE_MS / 100 {
            world.pass(100);
            match outcome.try_recv() {
                Ok(done) => {
                    world.log(&format!("{} has left: {done:?}", world.hosts[leaver].name));
                    if done.is_ok() {
                        world.hosts[leaver].crash(&mut world.sim);
                        world.hosts[leaver].has_left = true;
                    }
                    return;
                }
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) => {}
                Err(error) => panic!("the request was dropped: {error}"),
            }
        }
        let missing = world.seen.missing(&world.hosts);
        let table = world.hosts[leaver].node().map(|node| {
            let table = node.ownership().table();
            let member = table.member(node.id());
            let standing = member.map(|member| member.state);
            format!("{standing:?} with {:?}, moves {:?}", table.merged_ranges(node.id()), table.migrations)
        });
        panic!(
            "S9: {} has not left after {LEAVE_MS} ms without faults: it is {table:?}; missing: {missing:?}",
            world.hosts[leaver].name
        );
    }

    /// Changes a machine's wall clock by up to an hour.
    fn set_clock(&mut self, world: &mut World) {
        let number = self.any(world);
        let ahead_ms = self.rng.below(2 * CLOCK_SET_MAX_MS) as i64 - CLOCK_SET_MAX_MS as i64;
        world.log(&format!("the clock of {} is set by {ahead_ms} ms", world.hosts[number].name));
        world.hosts[number].wall_ahead_ms = ahead_ms;
    }

    fn slow_down(&mut self, world: &mut World) {
        let latency_ms = 1 + self.rng.below(150);
        world.log(&format!("messages take up to {latency_ms} ms"));
        world.sim.set_max_message_latency(Duration::from_millis(latency_ms));
    }

    /// Ends all faults: all nodes run and all connections work.
    pub fn end(&mut self, world: &mut World) {
        heal(world);
        for number in 0..world.hosts.len() {
            start(world, number);
        }
        world.sim.set_max_message_latency(Duration::from_millis(10));
    }
}

/// Repairs every connection. Nodes still have to notice lost messages.
pub fn heal(world: &mut World) {
    world.log("all connections work");
    for one in 0..world.hosts.len() {
        for other in one + 1..world.hosts.len() {
            let one = &world.hosts[one].name;
            let other = &world.hosts[other].name;
            world.sim.repair(one.as_str(), other.as_str());
        }
    }
}

fn start(world: &mut World, number: usize) {
    let host = &mut world.hosts[number];
    if host.is_up() || host.has_left {
        return;
    }
    host.restart(&mut world.sim);
    world.log(&format!("{} is restarted", world.hosts[number].name));
}

/// Whether a majority of the voters keeps its votes without this node.
fn may_die(world: &World, victim: usize) -> bool {
    if world.hosts[victim].is_durable {
        return true;
    }
    let statuses = world.hosts.iter().filter_map(|host| host.node());
    let statuses = statuses.map(|node| node.consensus().status().borrow().clone());
    let leading = statuses.filter(|status: &RaftStatus| status.is_leader).max_by_key(|status| status.term);
    let Some(leading) = leading.filter(|status| status.learners.is_empty() && !status.is_joint) else {
        return false;
    };
    let keeps = |voter| {
        let mut others = world.hosts.iter().enumerate().filter(|(number, _)| *number != victim);
        others.any(|(_, host)| !host.has_left && host.known_as == Some(voter))
    };
    let kept = leading.voters.iter().filter(|voter| keeps(**voter)).count();
    2 * kept > leading.voters.len()
}
