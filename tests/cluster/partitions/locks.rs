//! Locks by `SET lock NX PX`, taken continuously by clients at all nodes. No two grants of a lock
//! may overlap.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use larder::base::rng::Rng;

use support::client::Client;
use support::cluster::Cluster;
use support::frame::Frame;
use support::namespaces::Network;

/// Number of locks that all clients want.
const LOCKS: usize = 1_000;
/// Lifetime of a lock: longer than a failover, short enough for many grants in a test.
const LIFETIME: Duration = Duration::from_secs(8);
/// Resolution of expiration times. They are whole milliseconds, and the clock is read once for
/// several requests.
const GRAIN: Duration = Duration::from_millis(2);
/// Pause between two attempts of a client.
const PAUSE: Duration = Duration::from_micros(500);
/// Pause before a client reconnects.
const AGAIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub lock: usize,
    /// When the request was sent, in ns.
    pub sent_ns: u64,
    /// When the reply arrived, in ns.
    pub answered_ns: u64,
}

/// Pairs of conflicting grants of one lock.
pub fn conflicting_grants(grants: &[Grant]) -> Vec<(Grant, Grant)> {
    let mut by_lock: BTreeMap<usize, Vec<Grant>> = BTreeMap::new();
    for grant in grants {
        by_lock.entry(grant.lock).or_default().push(*grant);
    }
    let mut found = Vec::new();
    for mut grants in by_lock.into_values() {
        grants.sort_by_key(|grant| grant.answered_ns);
        for pair in grants.windows(2) {
            let first = pair[0];
            let second = pair[1];
            let ran_out =
                second.answered_ns >= first.sent_ns + (LIFETIME - GRAIN).as_nanos() as u64;
            if !ran_out {
                found.push((first, second));
            }
        }
    }
    found
}

/// Clients that want all locks, one at each node.
pub struct LockClients {
    is_over: Arc<AtomicBool>,
    grants: Arc<Mutex<Vec<Grant>>>,
    threads: Vec<JoinHandle<()>>,
}

impl LockClients {
    /// Starts one client at each running node. All times count from `began`.
    pub fn start(network: &Arc<Network>, cluster: &Cluster, began: Instant) -> LockClients {
        let is_over = Arc::new(AtomicBool::new(false));
        let grants = Arc::new(Mutex::new(Vec::new()));
        let start = |node: usize| {
            let network = Arc::clone(network);
            let is_over = Arc::clone(&is_over);
            let grants = Arc::clone(&grants);
            let place = cluster.place(node);
            let address = cluster.address(node);
            thread::spawn(move || {
                network.enter(place);
                let mut link: Option<Client> = None;
                let mut rng = Rng::seeded(node as u64);
                while !is_over.load(Ordering::Relaxed) {
                    thread::sleep(PAUSE);
                    let Some(mut client) = link.take().or_else(|| Client::connect(address).ok())
                    else {
                        thread::sleep(AGAIN);
                        continue;
                    };
                    // The locks come into use one by one, so that some are granted at every moment.
                    let in_use = LOCKS.min(
                        1 + (LOCKS as f64 * began.elapsed().div_duration_f64(LIFETIME)) as usize,
                    );
                    // The choice is random, so that a client finds free locks during a failover.
                    let lock = rng.below(in_use as u64) as usize;
                    let sent_ns = began.elapsed().as_nanos() as u64;
                    let Some(is_granted) = take(&mut client, lock) else {
                        continue;
                    };
                    link = Some(client);
                    if is_granted {
                        let answered_ns = began.elapsed().as_nanos() as u64;
                        let grant = Grant {
                            lock,
                            sent_ns,
                            answered_ns,
                        };
                        grants.lock().expect("no client panicked").push(grant);
                    }
                }
            })
        };
        let threads = cluster.running().into_iter().map(start).collect();
        LockClients {
            is_over,
            grants,
            threads,
        }
    }

    /// Whether the clients together have been granted a lock at least [`LOCKS`] times.
    pub fn have_taken_many_locks(&self) -> bool {
        self.grants.lock().expect("no client panicked").len() >= LOCKS
    }

    /// Stops the clients. Returns all grants.
    pub fn finish(self) -> Vec<Grant> {
        self.is_over.store(true, Ordering::Relaxed);
        for taker in self.threads {
            taker.join().expect("the client ends");
        }
        std::mem::take(&mut *self.grants.lock().expect("no client panicked"))
    }
}

/// Whether the node grants the lock; `None` if the connection failed.
fn take(client: &mut Client, lock: usize) -> Option<bool> {
    let words = [
        "SET",
        &format!("lock:{lock}"),
        "mine",
        "NX",
        "PX",
        &LIFETIME.as_millis().to_string(),
    ];
    client.try_send_raw(&support::client::encode(&words)).ok()?;
    Some(client.try_receive().ok()? == Frame::Simple("OK".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::{GRAIN, Grant, LIFETIME, conflicting_grants};

    fn grant(sent_ns: u64) -> Grant {
        Grant {
            lock: 0,
            sent_ns,
            answered_ns: sent_ns + 1,
        }
    }

    #[test]
    fn a_second_grant_conflicts_until_the_lock_has_expired() {
        let later = (LIFETIME - GRAIN).as_nanos() as u64;
        assert_eq!(conflicting_grants(&[grant(0), grant(later)]), []);
        assert_eq!(conflicting_grants(&[grant(0), grant(later - 2)]).len(), 1);
    }
}
