//! Many processes that start at once, each in its own network namespace. They discover each other,
//! agree on one table, and send little traffic when idle.
//!
//! The test is nightly, as it overloads a machine that has other work. The simulation has a
//! smaller one in every run.
//!
//! ```text
//! LARDER_TEST_CROWD=30 cargo test -p larder-system-tests --test system -- --ignored --nocapture scale
//! ```

use std::env;
use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::partitions::{flags, number, say};
use support::cluster::Cluster;
use support::namespaces::{self, Network};
use support::nightly::assert_within;

/// Number of processes by default.
const PROCESSES: usize = 30;
/// Longest time until every node knows all others.
const PROMISED: Duration = Duration::from_secs(15);
/// Duration of the measurement on the idle cluster.
const REST: Duration = Duration::from_secs(20);
/// Largest traffic of an idle node in bytes per second: gossip, leases and Raft heartbeats, without
/// headers. The leader sends most, about 1 KB for each node at the default node timeout.
const BYTES_MAX: f64 = 40_000.0;
/// Size of the Ethernet, IP and TCP headers of a frame.
const HEADER_BYTES: f64 = 66.0;

/// Bytes that a place has sent, without headers.
fn sent(network: &Network, place: usize) -> f64 {
    let table = network
        .at(place, || fs::read_to_string("/proc/thread-self/net/dev"))
        .expect("the interface exists");
    let line = table
        .lines()
        .find_map(|line| line.trim().strip_prefix("eth0:"))
        .expect("its link");
    let column = |at| -> f64 {
        line.split_whitespace()
            .nth(at)
            .and_then(|text| text.parse().ok())
            .expect("a figure")
    };

    let bytes = column(8);
    let frames = column(9);
    bytes - frames * HEADER_BYTES
}

/// Bytes that a place sends per second.
struct Traffic {
    mean: f64,
    highest: f64,
}

/// Measures the first `count` places for `duration`.
fn traffic(network: &Network, count: usize, duration: Duration) -> Traffic {
    let began = Instant::now();
    let before: Vec<f64> = (0..count).map(|place| sent(network, place)).collect();
    thread::sleep(duration);
    let seconds = began.elapsed().as_secs_f64();

    let rates: Vec<f64> = (0..count)
        .map(|place| (sent(network, place) - before[place]) / seconds)
        .collect();
    Traffic {
        mean: rates.iter().sum::<f64>() / count as f64,
        highest: rates.iter().copied().fold(0.0, f64::max),
    }
}

#[test]
#[ignore = "nightly: takes the whole machine"]
fn many_nodes_form_a_cluster_and_are_quiet_when_idle() {
    if !namespaces::are_possible() {
        return;
    }
    let asked = env::var("LARDER_TEST_CROWD")
        .ok()
        .map(|text| text.parse::<usize>().expect("a number"));
    let count = asked.unwrap_or(PROCESSES);
    let network = Arc::new(Network::new(count));
    let began = Instant::now();
    let cluster = Cluster::start_on(&network, 0, count, &flags(&[]));
    let started = began.elapsed();
    cluster.wait("all nodes know each other", || {
        (0..count).all(|node| number(&cluster, node, "cluster_members_alive") == count as u64)
    });
    let met = began.elapsed();
    cluster.wait_ok();
    let formed = began.elapsed();
    assert_within("all nodes know each other", met, PROMISED);
    let tables =
        |field: &str| -> Vec<String> { (0..count).map(|node| cluster.info(node, field)).collect() };
    let digests = tables("cluster_table_digest");
    let versions = tables("cluster_table_version");
    assert!(
        digests.iter().all(|digest| *digest == digests[0]),
        "{digests:?}"
    );

    // The start overloads the machine, and the nodes probe their slow links for some seconds more.
    let quiet = cluster.wait("the probes end", || {
        traffic(&network, count, Duration::from_secs(1)).highest <= BYTES_MAX
    });
    let Traffic { mean, highest } = traffic(&network, count, REST);
    assert_eq!(
        tables("cluster_table_version"),
        versions,
        "the idle cluster does not change\n{}",
        cluster.output()
    );

    say(&format!(
        "{count} processes: started within {started:.2?}, all nodes know each other after {met:.2?}, one cluster with equal tables \
         after {formed:.2?}, quiet {quiet:.2?} later; at rest each sends {mean:.0} B/s on average ({highest:.0} at most)"
    ));
    assert!(highest <= BYTES_MAX, "{highest:.0} bytes in a second");
}
