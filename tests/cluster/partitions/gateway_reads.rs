//! Reads through the gateways stay linearizable while replicas answer them: during failovers, and
//! while a primary is alive behind a cut link.
//!
//! Each key has a reader and a writer at each gateway, so that a request which is held stops no
//! other.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::partitions::history::{self, NEVER, Observation};
use crate::partitions::probe::{Request, key};
use crate::partitions::{assert_linearizable, flags, say};
use support::client::Client;
use support::cluster::Cluster;
use support::frame::Frame;
use support::namespaces::{self, Network};
use support::server::SetOnDrop;

const GATEWAY_PORT: u16 = 6380;
const NODES: usize = 3;
const KEYS: usize = 12;
const READ_PAUSE: Duration = Duration::from_millis(50);
const WRITE_PAUSE: Duration = Duration::from_millis(150);
/// Rounds of all faults, until replicas have answered in one of them. A busy machine may miss the
/// short time before a failover.
const ROUNDS_MAX: usize = 5;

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

/// Injects a fault until the cluster has gone on without the `victim`, and mends it. Returns the
/// number of reads that replicas have answered for the other nodes. A victim that stays alive is
/// the node after the leader.
fn inject(
    network: &Network,
    cluster: &mut Cluster,
    clients: &Clients,
    fault: Fault,
    victim: usize,
) -> f64 {
    let others: Vec<usize> = (1..NODES).map(|step| (victim + step) % NODES).collect();
    let replica_reads = |cluster: &Cluster| -> f64 {
        others
            .iter()
            .map(|node| cluster.metric(*node, "larder_gateway_replica_reads_total", ""))
            .sum()
    };
    let before = replica_reads(cluster);
    match fault {
        Fault::OneWayCut => network.drop_frames(&[victim], &others[..1]),
        // The links are cut one after the other, and the leader's comes first. A node that still
        // hears the leader would rightly remove its silent replica, and its own failure would then
        // be a second one, which loses keys.
        Fault::Deaf => network.drop_frames(&[others[1], others[0]], &[victim]),
        Fault::Kill => cluster.kill(victim),
    }
    // Only a failover, or the removal of a replica, lets these writes succeed.
    clients.wait_for_writes(cluster);
    clients.wait_for_writes(cluster);
    let answered = replica_reads(cluster) - before;
    match fault {
        Fault::OneWayCut | Fault::Deaf => network.heal(),
        Fault::Kill => cluster.run(victim, NODES),
    }
    cluster.wait_ok();
    answered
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
        let has_answers = (0..ROUNDS_MAX).any(|_| {
            let answered = [Fault::OneWayCut, Fault::Deaf, Fault::Kill].map(|fault| {
                let leader = cluster.leader();
                let victim = if matches!(fault, Fault::Kill) {
                    leader
                } else {
                    (leader + 1) % NODES
                };
                let answered = inject(&network, &mut cluster, &clients, fault, victim);
                say(&format!(
                    "{fault:?}: replicas have answered {answered} reads"
                ));
                answered
            });
            answered.iter().sum::<f64>() > 0.0
        });
        assert!(has_answers, "no replica has answered\n{}", cluster.output());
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
fn reads_from_a_replica_are_linearizable() {
    check_histories("1");
}

#[test]
#[ignore = "nightly: slow; the test with one replica has the same faults"]
fn reads_from_two_replicas_are_linearizable() {
    check_histories("2");
}

/// The replica is the gateway's own node. It has a lease, and its table lists it as in sync.
#[test]
#[ignore = "nightly"]
fn a_replica_that_does_not_know_of_its_removal_returns_no_deleted_value() {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::new(NODES));
    let cluster = start(
        &network,
        &[
            "--cluster-write-acks",
            "auto",
            "--cluster-node-timeout",
            "4000",
        ],
    );
    let primary = cluster.leader();
    let replica = (primary + 1) % NODES;
    let mut at_primary = cluster.connect(primary);
    let mut at_replica = cluster.connect(replica);
    at_replica.check("READONLY", "OK");
    let is_suitable = |name: &String| {
        !at_replica.cmd(&["GET", name]).is_error()
            && !at_primary.cmd(&["SET", name, "old", "NX"]).is_error()
    };
    let name = (0..)
        .map(key)
        .find(is_suitable)
        .expect("each node has replicas at each other one");
    let connect = || {
        network
            .at(replica, || Client::connect(gateway(&cluster, replica)))
            .expect("a gateway")
    };

    network.partition(&[replica], &[primary, (primary + 2) % NODES]);
    // After this read, the gateway knows that the primary is silent.
    let mut early = connect();
    early.send(&["GET", &name]);
    // On a busy machine, the primary may be without a lease for a moment.
    cluster.wait("a deletion is acknowledged", || {
        let mut client = cluster.connect(primary);
        client.send(&["DEL", &name]);
        client.try_receive().is_ok_and(|reply| !reply.is_error())
    });
    let mut late = connect();
    late.send(&["GET", &name]);
    cluster.wait("the lease of the replica ends", || {
        cluster.info(replica, "cluster_state") == "fail"
    });
    network.heal();
    // The node closes the connection if it has been declared dead.
    let reply = late.reply_or_close();
    assert!(
        matches!(reply, None | Some(Frame::Null | Frame::Error(_))),
        "{reply:?}"
    );
}
