//! What can be wrong with a machine that still runs. The [network](crate::network), the worker and
//! the Raft storage of its node slow down accordingly.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use larder::base::lock::Mutex;
use larder::base::rng::Rng;

use crate::World;

/// A process with a CPU quota runs at the start of each period.
const QUOTA_MS: u64 = 10;
const QUOTA_PERIOD_MS: u64 = 100;
/// A write of the state file syncs the file, and then its directory.
const SYNCS_A_WRITE: u64 = 2;

/// The fault of a sick machine. If both ends of a connection have a delay or a loss, the larger one
/// counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment {
    Delay {
        round_trip_ms: u64,
    },
    /// Packets are lost in both directions.
    Loss {
        percent: u64,
    },
    /// The connections that other machines have opened to it lose all packets, except one
    /// machine's.
    Firewall {
        open_for: IpAddr,
    },
    /// All that the machine sends and receives waits in one queue.
    NarrowNetwork {
        mbit_per_s: u64,
    },
    /// The process has used up a tenth of a core. Its worker and its messages wait for the next
    /// period. Its timers still end, because the simulation cannot stop them.
    CpuQuota,
    SlowDisk {
        fsync_ms: u64,
    },
}

impl Ailment {
    /// Any ailment, from a slight to a grave one.
    pub fn random(rng: &mut Rng) -> Self {
        match rng.below(5) {
            0 => Self::Delay {
                round_trip_ms: 20 + rng.below(600),
            },
            1 => Self::Loss {
                percent: 5 + rng.below(26),
            },
            2 => Self::NarrowNetwork {
                mbit_per_s: 1 + rng.below(10),
            },
            3 => Self::CpuQuota,
            _ => Self::SlowDisk {
                fsync_ms: 20 + rng.below(481),
            },
        }
    }
}

#[derive(Default)]
struct Machine {
    ailment: Option<Ailment>,
    /// The virtual time at which the queue of a narrow network is empty.
    network_idle_at: Duration,
    disk_write_ms: Arc<AtomicU64>,
    is_listening: bool,
}

/// The sender and the receiver of a packet.
pub type Route = [IpAddr; 2];

/// The ailments of all machines of a world.
pub struct Ailments {
    machines: Mutex<BTreeMap<IpAddr, Machine>>,
    rng: Mutex<Rng>,
    /// A partition drops attempts to connect. Otherwise it refuses them, as some firewalls do.
    pub has_silent_partitions: AtomicBool,
}

impl Ailments {
    pub fn new(seed: u64) -> Self {
        Self {
            machines: Mutex::default(),
            rng: Mutex::new(Rng::seeded(seed ^ 0x51C4)),
            has_silent_partitions: AtomicBool::new(false),
        }
    }

    /// Records whether a process listens on a machine.
    pub fn set_listening(&self, ip: IpAddr, is_listening: bool) {
        self.machines.lock().entry(ip).or_default().is_listening = is_listening;
    }

    /// Whether a refusal from this machine is that of a partition which should have been silent.
    pub fn drops_refusal(&self, ip: IpAddr) -> bool {
        self.has_silent_partitions.load(Ordering::Relaxed)
            && self.machines.lock().entry(ip).or_default().is_listening
    }

    fn set(&self, ip: IpAddr, ailment: Option<Ailment>) {
        let write_ms = match ailment {
            Some(Ailment::SlowDisk { fsync_ms }) => SYNCS_A_WRITE * fsync_ms,
            _ => 0,
        };
        self.disk_write_ms(ip).store(write_ms, Ordering::Relaxed);
        self.machines.lock().entry(ip).or_default().ailment = ailment;
    }

    fn of(&self, ip: IpAddr) -> Option<Ailment> {
        self.machines.lock().get(&ip)?.ailment
    }

    /// The time that a machine needs to write its state file.
    pub fn disk_write_ms(&self, ip: IpAddr) -> Arc<AtomicU64> {
        Arc::clone(&self.machines.lock().entry(ip).or_default().disk_write_ms)
    }

    /// The first virtual time from `at` on at which the process of a machine may run.
    pub fn next_run(&self, ip: IpAddr, at: Duration) -> Duration {
        let at_ms = at.as_millis() as u64;
        if self.of(ip) == Some(Ailment::CpuQuota) && at_ms % QUOTA_PERIOD_MS >= QUOTA_MS {
            Duration::from_millis(at_ms.next_multiple_of(QUOTA_PERIOD_MS))
        } else {
            at
        }
    }

    /// Whether both ends of a route are well.
    pub fn is_clear(&self, route: Route) -> bool {
        route.iter().all(|ip| self.of(*ip).is_none())
    }

    /// Decides whether a packet is lost. `connection` leads from the machine that has opened it.
    pub fn loses_packet(&self, connection: Route) -> bool {
        let [client, server] = connection;
        if matches!(self.of(server), Some(Ailment::Firewall { open_for }) if open_for != client) {
            return true;
        }

        let losses = connection.iter().filter_map(|ip| match self.of(*ip) {
            Some(Ailment::Loss { percent }) => Some(percent),
            _ => None,
        });
        losses
            .max()
            .is_some_and(|percent| self.rng.lock().below(100) < percent)
    }

    /// Queues bytes on the links of a route. Returns the virtual time at which they have passed.
    pub fn transmit(&self, route: Route, bytes: usize, mut at: Duration) -> Duration {
        let mut machines = self.machines.lock();
        let mut delay_ms = 0;
        for ip in route {
            let machine = machines.entry(ip).or_default();
            match machine.ailment {
                Some(Ailment::Delay { round_trip_ms }) => {
                    delay_ms = u64::max(delay_ms, round_trip_ms / 2);
                }
                Some(Ailment::NarrowNetwork { mbit_per_s }) => {
                    let sending = Duration::from_micros(8 * bytes as u64 / mbit_per_s);
                    at = at.max(machine.network_idle_at) + sending;
                    machine.network_idle_at = at;
                }
                _ => {}
            }
        }
        at + Duration::from_millis(delay_ms)
    }
}

impl World {
    /// Gives machines an ailment in place of their last one. It outlasts their processes.
    pub fn sicken(&self, numbers: &[usize], ailment: Ailment) {
        for number in numbers {
            let host = &self.hosts[*number];
            self.log(&format!("{} is sick: {ailment:?}", host.name));
            self.ailments.set(host.ip, Some(ailment));
        }
    }

    /// Ends the ailments of all machines.
    pub fn cure(&self) {
        for host in &self.hosts {
            self.ailments.set(host.ip, None);
        }
    }
}
