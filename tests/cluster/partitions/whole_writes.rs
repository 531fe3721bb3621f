//! Clients at all nodes whose scripts and transactions add the same amount to two counters. The
//! counters of a pair must be equal in every reply. A write that has run in part leaves them
//! unequal for good.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use support::client::{Client, encode};
use support::cluster::Cluster;
use support::frame::Frame;
use support::namespaces::Network;

/// Number of pairs. Each of five nodes owns some of them.
const PAIRS: usize = 16;
/// Pause between two writes of a client.
const PAUSE: Duration = Duration::from_millis(5);
/// Counts in steps, so that a freeze can meet it between its commands.
const SCRIPT: &str = "for _, key in ipairs(KEYS) do for i = 1, 50 do redis.call('INCR', key) end end \
    return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";
/// The errors that say that a write has not run.
const REFUSALS: [&str; 4] = ["MOVED ", "CLUSTERDOWN ", "LOADING ", "EXECABORT "];

/// Flags for nodes with such clients. As in Redis, other clients would get `BUSY` if a freeze of
/// more than five seconds met a script.
pub const NEVER_BUSY: &[&str] = &["--busy-reply-threshold", "0"];

/// The clients, one at each node. They stop when this value is dropped.
pub struct PairClients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    /// One bit for each pair that a reply has shown.
    shown_pairs: AtomicU64,
}

impl PairClients {
    /// Starts one client at each running node.
    pub fn start(network: &Arc<Network>, cluster: &Cluster) -> PairClients {
        let shared = Arc::new(Shared::default());
        let start = |node: usize| {
            let shared = Arc::clone(&shared);
            let network = Arc::clone(network);
            let place = cluster.place(node);
            let address = cluster.address(node);
            thread::spawn(move || {
                network.enter(place);
                shared.write_pairs(address)
            })
        };
        let threads = cluster.running().into_iter().map(start).collect();
        PairClients { shared, threads }
    }

    /// Waits until each pair has been shown once more, and stops the clients. Returns the replies
    /// that no whole write can have.
    pub fn finish(mut self, cluster: &Cluster) -> Vec<String> {
        self.shared.shown_pairs.store(0, Ordering::Relaxed);
        cluster.wait("each pair is written", || {
            self.shared.shown_pairs.load(Ordering::Relaxed).count_ones() as usize == PAIRS
        });

        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .flat_map(|client| client.join().expect("the client ends"))
            .collect()
    }
}

impl Drop for PairClients {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    /// Writes all pairs in turn at one node. Returns the wrong replies.
    fn write_pairs(&self, address: SocketAddr) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut link: Option<Client> = None;
        for turn in (0_usize..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            thread::sleep(PAUSE);
            let Some(mut client) = link.take().or_else(|| Client::connect(address).ok()) else {
                continue;
            };
            let pair = turn / 2 % PAIRS;
            let Some(reply) = write(&mut client, pair, turn.is_multiple_of(2)) else {
                continue;
            };
            link = Some(client);

            if matches!(&reply, Frame::Error(text) if REFUSALS.iter().any(|code| text.starts_with(code)))
            {
                continue;
            }
            self.shown_pairs.fetch_or(1 << pair, Ordering::Relaxed);
            if !matches!(&reply, Frame::Array(counts) if counts[0] == counts[1] && !counts[0].is_error())
            {
                wrong.push(format!("pair {pair}: {reply}"));
            }
        }
        wrong
    }
}

/// The last reply to a script or a transaction; `None` if the connection failed.
fn write(client: &mut Client, pair: usize, is_script: bool) -> Option<Frame> {
    let [first, second] = ["first", "second"].map(|name| format!("{name}:{{{pair}}}"));
    let requests = if is_script {
        vec![encode(&["EVAL", SCRIPT, "2", &first, &second])]
    } else {
        vec![
            encode(&["MULTI"]),
            encode(&["INCR", &first]),
            encode(&["INCR", &second]),
            encode(&["EXEC"]),
        ]
    };
    client.try_send_raw(&requests.concat()).ok()?;

    for _ in 1..requests.len() {
        client.try_receive().ok()?;
    }
    client.try_receive().ok()
}
