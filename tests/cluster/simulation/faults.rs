//! Random faults, determined by a seed.
//!
//! The faults never require an operator. A process without a data directory loses its vote in a
//! crash. It is killed only while a majority of the voters keeps its state.

use std::time::Duration;

use larder::base::rng::Rng;
use larder::raft::RaftStatus;

use crate::World;
use crate::ailments::Ailment;
use crate::freezes::{self, Freeze};
use crate::host::Host;

/// Largest number of machines.
const HOSTS_MAX: usize = 6;
/// Smallest number of nodes that remain after a drain.
const STAY_MIN: usize = 3;
/// Longest pause between two faults in ms.
const PAUSE_MS: u64 = 2_500;
/// Longest time for which a process is frozen, in ms.
const FROZEN_MAX_MS: u64 = 9_000;
/// Shortest time for which several processes are frozen, in ms.
const FROZEN_MIN_MS: u64 = 500;
/// Longest time between the ends of their freezes, in ms.
const WAKE_GAP_MS: u64 = 1_000;
/// Longest time for which a freeze waits for a script, in ms.
const SCRIPT_WAIT_MS: u64 = 200;
/// Longest time between the signals to nodes that stop together, in ms.
const SIGNAL_GAP_MS: u64 = 300;
/// Largest change of a wall clock in ms, in either direction.
const CLOCK_SET_MAX_MS: u64 = 3_600_000;

/// The generator of faults.
pub struct Faults {
    rng: Rng,
}

impl Faults {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: Rng::seeded(seed ^ 0xFA17),
        }
    }

    fn any(&mut self, world: &World) -> usize {
        self.rng.below(world.hosts.len() as u64) as usize
    }

    /// Injects a fault and lets some time pass.
    pub fn inject(&mut self, world: &mut World) {
        match self.rng.below(26) {
            0 => self.split(world),
            1 => self.drop_one_way(world),
            2 | 3 => self.hold(world),
            4 | 5 => heal(world),
            6 | 7 => self.crash(world),
            8 | 9 => self.restart(world),
            13 | 14 => self.stop(world),
            15 => start_all(world),
            16 | 17 => self.freeze(world),
            10 => self.join(world),
            11 => self.drain(world),
            12 => self.set_clock(world),
            18 => self.slow_down(world),
            19 => self.freeze_several(world),
            20 => self.freeze_all(world),
            21 => self.freeze_all_in_script(world),
            _ => self.sicken(world),
        }
        let pause_ms = self.rng.below(PAUSE_MS);
        world.pass(pause_ms);
    }

    /// Splits the network into two parts.
    fn split(&mut self, world: &mut World) {
        let side: Vec<bool> = world.hosts.iter().map(|_| self.rng.below(2) == 0).collect();
        let names = |wanted: bool| {
            let on_side = |&(host, &side): &(&Host, &bool)| side == wanted && !host.name.is_empty();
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
        for other in
            (0..world.hosts.len()).filter(|other| *other != from && (to_all || *other == to))
        {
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
            world
                .sim
                .hold(name.as_str(), world.hosts[other].name.as_str());
        }
        let held_ms = self.rng.below(6_000);
        world.pass(held_ms);
        world.log(&format!("{name} is released"));
        for other in (0..world.hosts.len()).filter(|other| *other != held) {
            world
                .sim
                .release(name.as_str(), world.hosts[other].name.as_str());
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

    /// Shuts some nodes down at about the same time. Those with a disk save their keys, and the
    /// others drain.
    fn stop(&mut self, world: &mut World) {
        let chosen = self.any(world);
        let odds = 1 + self.rng.below(3);
        let gap_max_ms = self.rng.below(2) * SIGNAL_GAP_MS;
        for number in 0..world.hosts.len() {
            let is_meant =
                number == chosen || world.hosts[number].is_durable && self.rng.below(odds) == 0;
            if is_meant && world.hosts[number].is_up() && may_die(world, number) {
                world.log(&format!("{} gets SIGTERM", world.hosts[number].name));
                world.hosts[number].stop();
                world.pass(self.rng.below(1 + gap_max_ms));
            }
        }
    }

    fn freeze(&mut self, world: &mut World) {
        let number = self.any(world);
        let for_ms = self.rng.below(FROZEN_MAX_MS);
        world.log(&format!(
            "{} is frozen for {for_ms} ms",
            world.hosts[number].name
        ));
        world.freeze(number, for_ms);
    }

    /// Freezes some or all processes together. They continue one after the other.
    fn freeze_several(&mut self, world: &mut World) {
        let odds = 1 + self.rng.below(2);
        let shortest_ms = FROZEN_MIN_MS + self.rng.below(FROZEN_MAX_MS / 2);
        for number in 0..world.hosts.len() {
            if self.rng.below(odds) == 0 {
                let for_ms = shortest_ms + self.rng.below(WAKE_GAP_MS);
                world.log(&format!(
                    "{} is frozen for {for_ms} ms",
                    world.hosts[number].name
                ));
                world.freeze(number, for_ms);
            }
        }
    }

    fn freeze_all(&mut self, world: &World) {
        let freeze = Freeze::random(&mut self.rng, &freezes::LENGTHS_MS);
        world.log(&format!("all machines stand still: {freeze:?}"));
        freeze.happen();
    }

    /// Freezes all machines in the middle of a script. If no client runs one, they freeze anyway.
    fn freeze_all_in_script(&mut self, world: &mut World) {
        let freeze = Freeze::random(&mut self.rng, &freezes::SCRIPT_LENGTHS_MS);
        world.log(&format!(
            "all machines stand still in the next script: {freeze:?}"
        ));
        freeze.plan_for_next_script();
        world.pass(SCRIPT_WAIT_MS);

        if let Some(freeze) = freezes::cancel_plan() {
            world.log("no script has run, so they stand still now");
            freeze.happen();
        }
    }

    fn restart(&mut self, world: &mut World) {
        let number = self.any(world);
        start(world, number);
    }

    fn join(&mut self, world: &mut World) {
        if world.hosts.iter().filter(|host| !host.has_left).count() < HOSTS_MAX {
            world.add_host();
            world.log(&format!(
                "{} is new",
                world.hosts[world.hosts.len() - 1].name
            ));
        }
    }

    /// Drains a node, without other faults in the meantime.
    fn drain(&mut self, world: &mut World) {
        let leaver = self.any(world);
        let staying = world.hosts.iter().filter(|host| host.is_up()).count();
        let is_calm =
            world.seen.missing(&world.hosts).is_none() && world.hosts.iter().all(Host::is_steady);
        if !is_calm || staying <= STAY_MIN || !world.hosts[leaver].is_up() {
            return;
        }
        // Even a healthy cluster may have broken connections. A node that only one voter can reach
        // gets leases through that voter, but no slots.
        heal(world);
        world.log(&format!("{} is drained", world.hosts[leaver].name));
        world.drain(leaver);
        world.wait_until_left(leaver);
        world.hosts[leaver].crash(&mut world.sim);
        world.hosts[leaver].has_left = true;
    }

    /// Changes a machine's wall clock by up to an hour.
    fn set_clock(&mut self, world: &mut World) {
        let number = self.any(world);
        let ahead_ms = self.rng.below(2 * CLOCK_SET_MAX_MS) as i64 - CLOCK_SET_MAX_MS as i64;
        world.log(&format!(
            "the clock of {} is set by {ahead_ms} ms",
            world.hosts[number].name
        ));
        world.hosts[number].wall_ahead_ms = ahead_ms;
    }

    fn slow_down(&mut self, world: &mut World) {
        let latency_ms = 1 + self.rng.below(150);
        world.log(&format!("messages take up to {latency_ms} ms"));
        world
            .sim
            .set_max_message_latency(Duration::from_millis(latency_ms));
    }

    /// Makes a machine sick until the network is healed.
    fn sicken(&mut self, world: &World) {
        let ailment = Ailment::random(&mut self.rng);
        world.sicken(&[self.any(world)], ailment);
    }

    /// Ends all faults: all nodes run and all connections work.
    pub fn end(&mut self, world: &mut World) {
        heal(world);
        world.sim.set_max_message_latency(Duration::from_millis(10));
        while !world
            .hosts
            .iter()
            .all(|host| host.has_left || host.is_up() && host.is_steady())
        {
            start_all(world);
            world.pass(100);
        }
    }
}

/// Repairs every connection and machine. Nodes still have to notice lost messages.
pub fn heal(world: &mut World) {
    world.log("all connections work, and no machine is sick");
    world.cure();
    for one in 0..world.hosts.len() {
        for other in one + 1..world.hosts.len() {
            let one = &world.hosts[one];
            let other = &world.hosts[other];
            // The end of the freeze releases their messages.
            if one.frozen_until_ms.is_none() && other.frozen_until_ms.is_none() {
                world.sim.repair(one.name.as_str(), other.name.as_str());
            }
        }
    }
}

/// Starts all processes that do not run.
pub fn start_all(world: &mut World) {
    for number in 0..world.hosts.len() {
        start(world, number);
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
    let leading = statuses
        .filter(|status: &RaftStatus| status.is_leader)
        .max_by_key(|status| status.term);
    let Some(leading) = leading.filter(|status| status.learners.is_empty() && !status.is_joint)
    else {
        return false;
    };
    let keeps = |voter| {
        let mut others = world
            .hosts
            .iter()
            .enumerate()
            .filter(|(number, _)| *number != victim);
        others.any(|(_, host)| !host.has_left && !host.is_leaving() && host.known_as == Some(voter))
    };
    let kept = leading.voters.iter().filter(|voter| keeps(**voter)).count();
    2 * kept > leading.voters.len()
}
