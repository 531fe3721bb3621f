//! The history checker with machines that are sick for a while, and then lose power. No key may be
//! lost, and no lock may have two holders.

use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::partitions::locks::{self, LockClients};
use crate::partitions::probe::{KEYS, Watch};
use crate::partitions::{assert_linearizable, fault_duration, flags, history, say, serve_all};
use support::client::{self, Client};
use support::cluster::Cluster;
use support::namespaces::{self, Network, NetworkFaults};
use support::program::with_library;
use support::tool;

const NODES: usize = 3;
/// A process with a tenth of a core runs for so long, and then waits for so long.
const QUOTA: Duration = Duration::from_millis(10);
const THROTTLED: Duration = Duration::from_millis(90);
/// The size of the pages that fill a narrow network, and the number of clients that write them.
const PAGE_BYTES: usize = 20_000;
const PAGE_WRITERS: usize = 32;
/// Number of pages of each client, and its pause between two of them.
const PAGES: usize = 30;
const PAGE_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Ailment {
    Link(NetworkFaults),
    CpuQuota,
    /// The disks of all nodes are slow, also in the election that follows.
    SlowDisks {
        fsync_ms: u64,
    },
}

/// Stops and continues a process as a CPU quota would, for the duration of a fault.
fn throttle(pid: u32) {
    let pid = Pid::from_raw(pid as i32).expect("a process id");
    let until = Instant::now() + fault_duration();
    while Instant::now() < until {
        for (signal, time) in [(Signal::STOP, THROTTLED), (Signal::CONT, QUOTA)] {
            kill_process(pid, signal).expect("the process runs");
            thread::sleep(time);
        }
    }
}

/// Writes pages until the node dies. Those of other nodes are refused.
fn write_pages(mut connection: Client, writer: usize) {
    let page = "x".repeat(PAGE_BYTES);
    for number in (0..PAGES).cycle() {
        let request = client::encode(&["SET", &format!("page:{writer}:{number}"), &page]);
        if connection.try_send_raw(&request).is_err() || connection.try_receive().is_err() {
            return;
        }
        thread::sleep(PAGE_PAUSE);
    }
}

/// Lets an ailment last for the duration of a fault.
fn sicken(network: &Network, cluster: &Cluster, victim: usize, ailment: Ailment) {
    match ailment {
        Ailment::Link(faults) => {
            network.spoil_network(victim, faults);
            // A narrow network does no harm until it is full.
            if faults.mbit_per_s > 0 {
                for writer in 0..PAGE_WRITERS {
                    let connection = cluster.connect(victim);
                    thread::spawn(move || write_pages(connection, writer));
                }
            }
            thread::sleep(fault_duration());
        }
        Ailment::CpuQuota => throttle(cluster.pid(victim)),
        Ailment::SlowDisks { fsync_ms } => {
            for node in 0..NODES {
                let maps = fs::read_to_string(format!("/proc/{}/maps", cluster.pid(node)));
                assert!(
                    maps.expect("the process runs").contains("slow_disk.so"),
                    "the server must be linked dynamically"
                );
                let setting = cluster.dir(node).join("fsync-ms");
                fs::write(setting, fsync_ms.to_string()).expect("a file");
            }
            thread::sleep(fault_duration());
        }
    }
}

/// The victim is the node so many places after the leader.
fn check_history(ailment: Ailment, after_leader: usize) {
    let network = Arc::new(Network::slow(NODES, NetworkFaults::LOCAL));
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::prepare_on(&network, 0, &flags(&["--dir", "{dir}"]));
    if matches!(ailment, Ailment::SlowDisks { .. }) {
        cluster.program = Some(with_library("slow_disk", dir.path()));
    }
    cluster.bootstrap(NODES);
    cluster.wait_ok();
    let victim = (cluster.leader() + after_leader) % NODES;
    let others: Vec<usize> = (0..NODES).filter(|node| *node != victim).collect();
    let watch = Watch::start_with(&network, &cluster, false);
    let takers = LockClients::start(&network, &cluster, Instant::now());

    sicken(&network, &cluster, victim, ailment);
    network.partition(&[victim], &others);
    cluster.kill(victim);
    let served = cluster.wait("the others serve all slots", || {
        serve_all(&cluster, &others)
    });
    say(&format!(
        "{ailment:?}: the others serve all slots after {served:?}"
    ));
    let served_ns = watch.now_ns();
    cluster.wait("every key is answered for", || {
        watch.answered_since(served_ns) == KEYS
    });

    let seen = watch.finish();
    let double_grants = locks::conflicting_grants(&takers.finish()).len();
    assert_linearizable(&cluster, &seen);
    assert_eq!(
        history::lost_keys(&seen).first(),
        None,
        "{}",
        cluster.output()
    );
    assert_eq!(double_grants, 0, "{}", cluster.output());
}

fn check_leader_and_follower(ailment: Ailment) {
    if namespaces::are_possible() && tool::is_installed("python3", &["--version"]) {
        check_history(ailment, 0);
        check_history(ailment, 1);
    }
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_with_a_node_whose_packets_are_late() {
    check_leader_and_follower(Ailment::Link(NetworkFaults {
        delay_ms: 100.0,
        ..NetworkFaults::default()
    }));
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_with_a_node_that_loses_packets() {
    check_leader_and_follower(Ailment::Link(NetworkFaults {
        loss_percent: 30,
        ..NetworkFaults::default()
    }));
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_with_a_node_whose_network_is_full() {
    check_leader_and_follower(Ailment::Link(NetworkFaults {
        mbit_per_s: 10,
        ..NetworkFaults::default()
    }));
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_with_a_node_that_has_a_tenth_of_a_core() {
    check_leader_and_follower(Ailment::CpuQuota);
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_with_slow_disks() {
    check_leader_and_follower(Ailment::SlowDisks { fsync_ms: 500 });
}
