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

/// Bytes and frames that a place has sent, including headers.
fn sent(network: &Network, place: usize) -> (f64, f64) {
    let table = network
        .at(place, || fs::read_to_string("/proc/thread-self/net/dev"))
        .expect("the interface exists");
    let line = table
        .lines()
        .find_map(|line| line.trim().strip_prefix("eth0:"))
        .expect("its link");
    let figure = |at| {
        line.split_whitespace()
            .nth(at)
            .and_then(|text| text.parse().ok())
            .expect("a figure")
    };
    (figure(8), figure(9))
}

/// The traffic of the places per second, on average and at most.
fn rates(before: &[f64], after: &[f64], time: Duration) -> (f64, f64) {
    let rates: Vec<f64> = before
        .iter()
        .zip(after)
        .map(|(before, after)| (after - before) / time.as_secs_f64())
        .collect();
    (
        rates.iter().sum::<f64>() / rates.len() as f64,
        rates.iter().copied().fold(0.0, f64::max),
    )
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

    let gossip = |node| cluster.metric(node, "larder_cluster_gossip_bytes_total", "\"sent\"");
    let all_sent =
        || -> (Vec<f64>, Vec<f64>) { (0..count).map(|place| sent(&network, place)).unzip() };
    let all_gossip = || -> Vec<f64> { (0..count).map(gossip).collect() };
    let from = Instant::now();
    let said_before = all_gossip();
    let sent_before = all_sent();
    thread::sleep(REST);
    let sent_after = all_sent();
    let said_after = all_gossip();
    let time = from.elapsed();
    assert_eq!(
        tables("cluster_table_version"),
        versions,
        "the idle cluster does not change\n{}",
        cluster.output()
    );
    let (gossip_mean, gossip_most) = rates(&said_before, &said_after, time);
    let (on_wire, most) = rates(&sent_before.0, &sent_after.0, time);
    let (frames, _) = rates(&sent_before.1, &sent_after.1, time);
    let without_headers = |(bytes, frames): &(Vec<f64>, Vec<f64>)| -> Vec<f64> {
        bytes
            .iter()
            .zip(frames)
            .map(|(bytes, frames)| bytes - frames * HEADER_BYTES)
            .collect()
    };
    let (mean, leaders) = rates(
        &without_headers(&sent_before),
        &without_headers(&sent_after),
        time,
    );
    say(&format!(
        "{count} processes: started within {started:.2?}, all nodes know each other after {met:.2?}, one cluster with equal tables \
         after {formed:.2?}; at rest each sends {mean:.0} B/s on average ({leaders:.0} at most), of which gossip \
         {gossip_mean:.0} ({gossip_most:.0} at most), and {on_wire:.0} with {frames:.0} frames' headers ({most:.0} at most)"
    ));
    assert!(leaders <= BYTES_MAX, "{leaders:.0} bytes in a second");
}
