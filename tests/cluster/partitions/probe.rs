//! Clients next to each node that read, write and delete the same keys continuously, whichever node
//! owns them.
//!
//! Network faults never separate a node from its client. A node that answers with data therefore
//! considers itself the owner. Redirections and errors do not count as answers. A change that got
//! no reply, or CLUSTERDOWN, may have taken effect. All times come from one clock.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::partitions::history::{NEVER, Observation};
use support::client::{self, Client};
use support::cluster::Cluster;
use support::frame::Frame;
use support::namespaces::Network;

/// Number of keys. Each of five nodes owns some of them.
pub const KEYS: usize = 24;
/// Rounds over all keys, of which one deletes them. The others write them.
const ROUNDS_PER_DELETION: usize = 4;
/// Pause between two commands of a client.
const PAUSE: Duration = Duration::from_micros(500);
/// Pause before a client reconnects.
const AGAIN: Duration = Duration::from_millis(20);

/// The clients of a cluster. They stop when this value is dropped.
pub struct Watch {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    deletes: bool,
    began: Instant,
    next_value: AtomicU64,
    is_over: AtomicBool,
    seen: Mutex<Vec<Observation>>,
    /// Replies that no node may give.
    unexpected: Mutex<Vec<String>>,
}

impl Watch {
    /// Starts one client at each running node.
    pub fn start(network: &Arc<Network>, cluster: &Cluster) -> Watch {
        Self::start_with(network, cluster, true)
    }

    /// As [`start`](Self::start). Without `deletes`, a missing key proves a loss.
    pub fn start_with(network: &Arc<Network>, cluster: &Cluster, deletes: bool) -> Watch {
        let shared = Arc::new(Shared {
            deletes,
            began: Instant::now(),
            next_value: AtomicU64::new(1),
            is_over: AtomicBool::new(false),
            seen: Mutex::default(),
            unexpected: Mutex::default(),
        });
        let start = |node: usize| {
            let shared = Arc::clone(&shared);
            let network = Arc::clone(network);
            let place = cluster.place(node);
            let address = cluster.address(node);
            thread::spawn(move || {
                network.enter(place);
                shared.probe(node, address);
            })
        };
        let threads = cluster.running().into_iter().map(start).collect();
        let watch = Watch { shared, threads };
        cluster.wait("every key is answered for", || {
            watch.answered_since(0) == KEYS
        });
        watch
    }

    /// The time on the clock of all clients, in ns.
    pub fn now_ns(&self) -> u64 {
        self.shared.now_ns()
    }

    /// Number of keys that were requested and answered since then.
    pub fn answered_since(&self, since_ns: u64) -> usize {
        let seen = self.shared.seen.lock().expect("no client panicked");
        let recent = seen
            .iter()
            .filter(|one| one.sent_ns >= since_ns && one.answered_ns != NEVER);
        recent
            .map(|one| one.key)
            .collect::<std::collections::BTreeSet<_>>()
            .len()
    }

    /// Stops the clients. Returns their observations.
    #[track_caller]
    pub fn finish(mut self) -> Vec<Observation> {
        self.stop();
        let unexpected = self.shared.unexpected.lock().expect("no client panicked");
        assert!(unexpected.is_empty(), "{unexpected:?}");
        let seen = std::mem::take(&mut *self.shared.seen.lock().expect("no client panicked"));
        assert!(seen.len() > KEYS, "the clients got hardly any replies");
        seen
    }

    fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for client_thread in self.threads.drain(..) {
            // The panic has been printed, and the missing observations fail the test.
            let _ = client_thread.join();
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop();
    }
}

pub fn key(number: usize) -> String {
    format!("probe:{number}")
}

/// A command on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Read,
    Write(u64),
    Delete,
}

impl Request {
    /// The command for key `number`.
    pub fn encode(self, number: usize) -> Vec<u8> {
        match self {
            Request::Read => client::encode(&["GET", &key(number)]),
            Request::Write(value) => client::encode(&["SET", &key(number), &value.to_string()]),
            Request::Delete => client::encode(&["DEL", &key(number)]),
        }
    }

    /// The value of the key after the command, by its reply. `Ok(None)` if the reply has no data,
    /// `Ok(Some(None))` if the key is missing.
    ///
    /// # Errors
    /// Returns a reply that no node may give.
    pub fn check_reply(self, answer: &Frame) -> Result<Option<Option<u64>>, String> {
        match (self, answer) {
            (_, Frame::Error(text))
                if ["MOVED ", "CLUSTERDOWN", "LOADING"]
                    .iter()
                    .any(|code| text.starts_with(code)) =>
            {
                Ok(None)
            }
            (Request::Write(value), Frame::Simple(text)) if text == "OK" => Ok(Some(Some(value))),
            (Request::Delete, Frame::Integer(0 | 1)) | (Request::Read, Frame::Null) => {
                Ok(Some(None))
            }
            (Request::Read, Frame::Bulk(_)) => match answer.text().parse() {
                Ok(value) => Ok(Some(Some(value))),
                Err(_) => Err(format!("{answer:?}")),
            },
            _ => Err(format!("{answer:?}")),
        }
    }
}

impl Shared {
    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn probe(&self, node: usize, address: SocketAddr) {
        let mut link: Option<Client> = None;
        for turn in 0.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            thread::sleep(PAUSE);
            let Some(mut client) = link.take().or_else(|| Client::connect(address).ok()) else {
                thread::sleep(AGAIN);
                continue;
            };
            // The read comes first, so that no write hides the loss of an earlier one.
            let number = (turn / 2) % KEYS;
            let round = turn / 2 / KEYS;
            let request = match turn % 2 {
                1 if self.deletes && round.is_multiple_of(ROUNDS_PER_DELETION) => Request::Delete,
                1 => Request::Write(self.next_value.fetch_add(1, Ordering::Relaxed)),
                _ => Request::Read,
            };
            if self.ask(&mut client, node, number, request) {
                link = Some(client);
            }
        }
    }

    /// Sends one command. Returns whether the connection is still usable.
    fn ask(&self, client: &mut Client, node: usize, key: usize, request: Request) -> bool {
        let sent_ns = self.now_ns();
        let sent = client.try_send_raw(&request.encode(key));
        let answer = sent.and_then(|()| client.try_receive());
        let mut seen = Observation {
            key,
            node,
            wrote: request != Request::Read,
            value: if let Request::Write(value) = request {
                Some(value)
            } else {
                None
            },
            sent_ns,
            answered_ns: self.now_ns(),
        };
        let is_good = answer.is_ok();
        match answer.map(|answer| (request.check_reply(&answer), answer)) {
            Ok((Ok(Some(value)), _)) => seen.value = value,
            Ok((Err(unexpected), _)) => {
                self.unexpected
                    .lock()
                    .expect("no client panicked")
                    .push(format!("node {node}: {unexpected}"));
                return is_good;
            }
            // After MOVED the change did not happen. After CLUSTERDOWN it may have happened.
            Ok((Ok(None), Frame::Error(text))) if text.starts_with("MOVED") => return is_good,
            _ if request == Request::Read => return is_good,
            _ => seen.answered_ns = NEVER,
        }
        self.seen.lock().expect("no client panicked").push(seen);
        is_good
    }
}
