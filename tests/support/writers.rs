//! Clients that change lists, counters and hashes through the gateways, and ask for locks that are
//! held. None of their commands can be repeated, or applied to an empty key, without a different
//! result.
//!
//! Each key has one writer. An acknowledged write must be there exactly once. A write without a
//! reply, or with an error, may be there or not.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::client::{Client, encode};
use super::cluster::{Cluster, ClusterClient};
use super::frame::Frame;
use super::http;

/// The flags of a cluster with gateways and `/readyz`.
pub const PORTS: &[&str] = &[
    "--gateway-port",
    "6380",
    "--metrics-bind",
    "{ip}",
    "--metrics-port",
    "9121",
];
const GATEWAY_PORT: u16 = 6380;
const METRICS_PORT: u16 = 9121;
const WRITERS: usize = 3;
/// Groups of each writer.
const GROUPS: usize = 20;
/// A gateway holds a request for a slot that is not served. The writer then goes on with other
/// slots.
const REPLY_LIMIT: Duration = Duration::from_millis(300);
/// Pause after each attempt, which leaves the processors to the servers.
const PAUSE: Duration = Duration::from_millis(5);

/// The address of a node's gateway.
pub fn gateway_address(cluster: &Cluster, node: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT)
}

/// Whether `/readyz` of a node succeeds.
pub fn is_ready(cluster: &Cluster, node: usize) -> bool {
    let reply = http::get(
        SocketAddr::new(cluster.address(node).ip(), METRICS_PORT),
        "/readyz",
    );
    reply.is_ok_and(|(status, _)| status.ends_with("200 OK"))
}

/// The writes to one key, by the number of their attempt.
#[derive(Default)]
struct Writes {
    acknowledged: BTreeSet<u64>,
    unknown: BTreeSet<u64>,
}

impl Writes {
    fn record(&mut self, attempt: u64, reply: Option<&Frame>) {
        if reply.is_some() {
            &mut self.acknowledged
        } else {
            &mut self.unknown
        }
        .insert(attempt);
    }

    #[track_caller]
    fn check_count(&self, key: &str, count: i64) {
        let least = self.acknowledged.len() as i64;
        let possible = least..=least + self.unknown.len() as i64;
        assert!(
            possible.contains(&count),
            "{key} shows {count} writes, and not {possible:?}"
        );
    }

    /// Checks the attempts whose writes a key has, in their order.
    #[track_caller]
    fn check_elements(&self, key: &str, found: &[u64]) {
        let distinct: BTreeSet<&u64> = found.iter().collect();
        let certain = found
            .iter()
            .filter(|attempt| !self.unknown.contains(attempt));
        assert!(
            distinct.len() == found.len() && certain.eq(&self.acknowledged),
            "{key} has {found:?}; acknowledged: {:?}; unknown: {:?}",
            self.acknowledged,
            self.unknown
        );
    }
}

/// A list, a counter, a hash and a lock in one slot.
#[derive(Default)]
struct Group {
    tag: String,
    list: Writes,
    counter: Writes,
    hash: Writes,
}

impl Group {
    fn keys(&self) -> [String; 4] {
        ["list", "counter", "hash", "lock"].map(|kind| format!("{kind}:{{{}}}", self.tag))
    }

    /// Writes each key once. Returns whether all replies have arrived.
    fn write(&mut self, client: &mut Client, attempt: u64) -> bool {
        let [list, counter, hash, lock] = self.keys();
        let text = attempt.to_string();
        let requests = [
            encode(&["RPUSH", &list, &text]),
            encode(&["INCR", &counter]),
            encode(&["HSET", &hash, &text, ""]),
            encode(&["SET", &lock, "second", "NX", "EX", "86400"]),
        ];
        let mut is_open = client.try_send_raw(&requests.concat()).is_ok();
        let [length, count, added, granted] = requests.map(|_| {
            let reply = is_open.then(|| client.try_receive().ok()).flatten();
            is_open = reply.is_some();
            reply.filter(|reply| !reply.is_error())
        });
        self.list.record(attempt, length.as_ref());
        self.counter.record(attempt, count.as_ref());
        self.hash.record(attempt, added.as_ref());
        if let Some(length) = length {
            self.list.check_count(&list, length.integer());
        }
        if let Some(count) = count {
            self.counter.check_count(&counter, count.integer());
        }
        assert!(
            added.is_none_or(|added| added.integer() == 1),
            "{hash} had the field {attempt}"
        );
        assert!(
            granted.is_none_or(|granted| granted == Frame::Null),
            "{lock} has a second holder"
        );
        is_open
    }

    fn create(tag: String, client: &mut ClusterClient) -> Self {
        let mut group = Self {
            tag,
            ..Self::default()
        };
        let [list, counter, hash, lock] = group.keys();
        client.cmd(&["DEL", &list, &counter, &hash, &lock]);
        group
            .list
            .record(0, Some(&client.cmd(&["RPUSH", &list, "0"])));
        group
            .counter
            .record(0, Some(&client.cmd(&["INCR", &counter])));
        group
            .hash
            .record(0, Some(&client.cmd(&["HSET", &hash, "0", ""])));
        assert_eq!(
            client
                .cmd(&["SET", &lock, "first", "NX", "EX", "86400"])
                .text(),
            "OK"
        );
        group
    }

    fn check(&self, client: &mut ClusterClient) {
        let [list, counter, hash, lock] = self.keys();
        let number = |frame: &Frame| frame.text().parse::<u64>().expect("a number");
        let numbers = |reply: Frame| reply.items().iter().map(number).collect::<Vec<u64>>();
        self.list
            .check_elements(&list, &numbers(client.cmd(&["LRANGE", &list, "0", "-1"])));
        self.counter
            .check_count(&counter, client.cmd(&["INCRBY", &counter, "0"]).integer());
        let mut fields = numbers(client.cmd(&["HKEYS", &hash]));
        fields.sort_unstable();
        self.hash.check_elements(&hash, &fields);
        assert_eq!(
            client.cmd(&["GET", &lock]).to_string(),
            "\"first\"",
            "{lock}"
        );
    }
}

#[derive(Default)]
struct Progress {
    attempts: AtomicU64,
    is_over: AtomicBool,
}

/// Running writers. They end when the value is dropped.
pub struct Writers {
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<Vec<Group>>>,
}

impl Writers {
    /// Replaces the keys of earlier writers, and starts to write. The cluster needs [`PORTS`].
    pub fn start(cluster: &Cluster) -> Self {
        let progress = Arc::new(Progress::default());
        let mut client = cluster.client();
        let gateway = |node| gateway_address(cluster, node);
        let start = |writer: usize| {
            let groups =
                (0..GROUPS).map(|group| Group::create(format!("{writer}:{group}"), &mut client));
            let groups = groups.collect();
            let gateways = (0..cluster.len())
                .map(|node| gateway((writer + node) % cluster.len()))
                .collect();
            let progress = Arc::clone(&progress);
            thread::spawn(move || write_until_over(groups, gateways, &progress))
        };
        let threads = (0..WRITERS).map(start).collect();
        Self { progress, threads }
    }

    /// Waits until the writers have tried this many further groups, with success or not.
    #[track_caller]
    pub fn wait_for_attempts(&self, cluster: &Cluster, count: u64) {
        let attempts = || self.progress.attempts.load(Ordering::Relaxed);
        let wanted = attempts() + count;
        cluster.wait("the clients write", || {
            assert!(
                !self.threads.iter().any(JoinHandle::is_finished),
                "a reply is wrong\n{}",
                cluster.output()
            );
            attempts() >= wanted
        });
    }

    /// Ends the writers, and compares the keys with their writes.
    #[track_caller]
    pub fn check(mut self, cluster: &Cluster) {
        self.wait_for_attempts(cluster, (WRITERS * GROUPS) as u64);
        self.progress.is_over.store(true, Ordering::Relaxed);
        let threads = std::mem::take(&mut self.threads);
        let mut client = cluster.client();
        let checking = thread::spawn(move || {
            for writer in threads {
                let groups = writer.join().expect("all replies are right");
                let writes: usize = groups
                    .iter()
                    .map(|group| group.list.acknowledged.len() - 1)
                    .sum();
                assert!(writes > 0, "no write was acknowledged");
                for group in groups {
                    group.check(&mut client);
                }
            }
        });
        assert!(
            checking.join().is_ok(),
            "a key is wrong\n{}",
            cluster.output()
        );
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.progress.is_over.store(true, Ordering::Relaxed);
    }
}

/// Writes the groups in turn, and goes to the next gateway after each failure.
fn write_until_over(
    mut groups: Vec<Group>,
    gateways: Vec<SocketAddr>,
    progress: &Progress,
) -> Vec<Group> {
    let mut gateways = gateways.into_iter().cycle();
    let mut link = None;
    for attempt in (1..).take_while(|_| !progress.is_over.load(Ordering::Relaxed)) {
        link = link
            .or_else(|| Client::connect(gateways.next()?).ok())
            .and_then(|mut client| {
                client.limit_reading(REPLY_LIMIT);
                groups[attempt as usize % GROUPS]
                    .write(&mut client, attempt)
                    .then_some(client)
            });
        progress.attempts.fetch_add(1, Ordering::Relaxed);
        thread::sleep(PAUSE);
    }
    groups
}
