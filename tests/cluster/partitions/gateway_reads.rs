//! Reads through the gateways stay linearizable during failovers, and while a primary is alive
//! behind a cut path.
//!
//! Each key has a reader and a writer at each gateway, so that a request which is held stops no
//! other.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::partitions::history::{self, NEVER, Observation};
use crate::partitions::probe::Request;
use crate::partitions::{assert_linearizable, flags};
use support::client::Client;
use support::cluster::Cluster;
use support::namespaces::{self, Network};
use support::server::SetOnDrop;

const GATEWAY_PORT: u16 = 6380;
const NODES: usize = 3;
const KEYS: usize = 12;
const READ_PAUSE: Duration = Duration::from_millis(50);
const WRITE_PAUSE: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The frames from the node to the next one are lost. Both keep their leases.
    OneWayCut,
    /// The node hears no other. Its primaries go on without it, while its lease is still valid.
    Deaf,
    Kill,
}

/// The state that all clients share.
struct Clients {
    began: Instant,
    next_value: AtomicU64,
    is_over: AtomicBool,
    /// For each key, the time at which its last acknowledged write was sent.
    written_ns: [AtomicU64; KEYS],
}

impl Clients {
    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Reads or writes one key at one gateway until the end. Returns its observations.
    fn run(&self, node: usize, address: SocketAddr, key: usize, wrote: bool) -> Vec<Observation> {
        let mut seen = Vec::new();
        let mut link: Option<Client> = None;
        while !self.is_over.load(Ordering::Relaxed) {
            thread::sleep(if wrote { WRITE_PAUSE } else { READ_PAUSE });
            let Some(mut client) = link.take().or_else(|| Client::connect(address).ok()) else {
                continue;
            };
            let value = wrote.then(|| self.next_value.fetch_add(1, Ordering::Relaxed));
            let request = value.map_or(Request::Read, Request::Write);
            let sent_ns = self.now_ns();
            let reply = client
                .try_send_raw(&request.encode(key))
                .and_then(|()| client.try_receive());
            let observation = Observation {
                key,
                node,
                wrote,
                value,
                sent_ns,
                answered_ns: self.now_ns(),
            };
            link = reply.is_ok().then_some(client);
            let reply = reply.ok().filter(|reply| !reply.is_error());
            match reply.and_then(|reply| request.check_reply(&reply).expect("a possible reply")) {
                Some(value) => {
                    seen.push(Observation {
                        value,
                        ..observation
                    });
                    self.written_ns[key]
                        .fetch_max(if wrote { sent_ns } else { 0 }, Ordering::Relaxed);
                }
                None if wrote => seen.push(Observation {
                    answered_ns: NEVER,
                    ..observation
                }),
                None => {}
            }
        }
        seen
    }

    /// Waits until each key has had a further write.
    fn wait_for_writes(&self, cluster: &Cluster) {
        let since_ns = self.now_ns();
        let is_written = |written_ns: &AtomicU64| written_ns.load(Ordering::Relaxed) > since_ns;
        cluster.wait("each key is written", || {
            self.written_ns.iter().all(is_written)
        });
    }
}

fn start(network: &Arc<Network>, more_flags: &[&str]) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let flags = flags(&[&["--gateway-port", &port], more_flags].concat());
    let cluster = Cluster::start_on(network, 0, NODES, &flags);
    cluster.wait_ok();
    cluster
}

fn gateway(cluster: &Cluster, node: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT)
}

/// Injects a fault until the cluster has gone on without the `victim`, and mends it. A victim that
/// stays alive is the node after the leader.
fn inject(
    network: &Network,
    cluster: &mut Cluster,
    clients: &Clients,
    fault: Fault,
    victim: usize,
) {
    let others: Vec<usize> = (1..NODES).map(|step| (victim + step) % NODES).collect();
    match fault {
        Fault::OneWayCut => network.drop_frames(&[victim], &others[..1]),
        // The paths are cut one after the other, and the leader's comes first. A node that still
        // hears the leader would rightly remove its silent replica, and its own failure would then
        // be a second one, which loses keys.
        Fault::Deaf => network.drop_frames(&[others[1], others[0]], &[victim]),
        Fault::Kill => cluster.kill(victim),
    }
    // Only a failover, or the removal of a replica, lets these writes succeed.
    clients.wait_for_writes(cluster);
    clients.wait_for_writes(cluster);
    match fault {
        Fault::OneWayCut | Fault::Deaf => network.heal(),
        Fault::Kill => cluster.run(victim, NODES),
    }
    cluster.wait_ok();
}

fn check_histories(replicas: &str) {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::new(NODES));
    let mut cluster = start(
        &network,
        &["--dir", "{dir}", "--cluster-replicas", replicas],
    );
    let clients = Clients {
        began: Instant::now(),
        next_value: AtomicU64::new(1),
        is_over: AtomicBool::new(false),
        written_ns: Default::default(),
    };
    let seen: Vec<Observation> = thread::scope(|scope| {
        let end = SetOnDrop(&clients.is_over);
        let mut threads = Vec::new();
        for index in 0..NODES * KEYS * 2 {
            let node = index % NODES;
            let address = gateway(&cluster, node);
            let network = &network;
            let clients = &clients;
            threads.push(scope.spawn(move || {
                network.enter(node);
                clients.run(node, address, index / NODES % KEYS, index < NODES * KEYS)
            }));
        }
        clients.wait_for_writes(&cluster);
        for fault in [Fault::OneWayCut, Fault::Deaf, Fault::Kill] {
            let leader = cluster.leader();
            let victim = if matches!(fault, Fault::Kill) {
                leader
            } else {
                (leader + 1) % NODES
            };
            inject(&network, &mut cluster, &clients, fault, victim);
        }
        drop(end);
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("no client panicked"))
            .collect()
    });
    assert_linearizable(&cluster, &seen);
    assert_eq!(
        history::lost_keys(&seen).first(),
        None,
        "{}",
        cluster.output()
    );
}

#[test]
#[ignore = "nightly"]
fn reads_are_linearizable_with_one_replica() {
    check_histories("1");
}

#[test]
#[ignore = "nightly: slow; the test with one replica has the same faults"]
fn reads_are_linearizable_with_two_replicas() {
    check_histories("2");
}
