//! Nodes that are replaced one by one: a node is ready when it has its share, and a drain says
//! which keys will not fit into the other nodes.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

use larder::base::slot::SLOT_COUNT;

use support::cluster::Cluster;
use support::documents::noise;
use support::http;
use support::program::larder_path;
use support::server::steady;
use support::tool::{self, Finished};

const METRICS_PORT: u16 = 9121;
/// Part of the message for keys without room.
const NO_ROOM: &str = "will not fit into the other nodes; start a spare node first";

/// The body of `/readyz`, and whether the node is ready.
fn readiness(cluster: &Cluster, number: usize) -> (bool, String) {
    let address = SocketAddr::new(cluster.address(number).ip(), METRICS_PORT);
    // A process that has just started refuses the connection.
    let (status, body) = http::get(address, "/readyz").unwrap_or_default();
    (status.ends_with("200 OK"), body)
}

#[test]
fn a_node_is_ready_with_its_share() {
    let port = METRICS_PORT.to_string();
    let flags = [
        "--metrics-bind",
        "{ip}",
        "--metrics-port",
        &port,
        "--cluster-join-delay",
        "1",
    ];
    let mut cluster = Cluster::start(2, &flags);
    cluster.wait_ok();
    cluster.fill((0..20_000).map(|number| (format!("key:{number}"), "value".to_owned())));
    let joined = cluster.join();
    cluster.wait("the new node is ready", || readiness(&cluster, joined).0);
    let owned: usize = cluster
        .info(joined, "cluster_slots_owned")
        .parse()
        .expect("a number");
    assert!(owned >= 5461, "ready with {owned} slots");
    assert_eq!(cluster.info(joined, "cluster_slots_under_replicated"), "0");
    let status = larder(&cluster, joined, &["status"]).stdout;
    let row = |part: &str| {
        status
            .lines()
            .rfind(|line| line.contains(part))
            .unwrap_or_default()
            .split("  ")
    };
    let cells = |part: &str| {
        row(part)
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect::<Vec<_>>()
    };
    // Empty cells are left out, so the columns are counted from the right.
    assert!(cells("address").ends_with(&["copies", "id"]), "{status}");
    let copies = |number: usize| {
        let cell = cells(&cluster.address(number).to_string())
            .into_iter()
            .rev()
            .nth(1);
        cell.and_then(|cell| cell.replace(',', "").parse::<usize>().ok())
            .unwrap_or_else(|| panic!("{status}"))
    };
    // Each slot has a replica, and has two while that moves. The new node may get its own share of
    // them later.
    assert!(
        copies(0) + copies(1) + copies(joined) >= SLOT_COUNT,
        "{status}"
    );
    assert!(
        status.contains("1 of each slot, 0 slots have fewer in sync"),
        "{status}"
    );

    // All slots of a leaving node are about to arrive at the others, which stay ready.
    cluster.signal(0, "TERM");
    cluster.wait("the first node has left", || {
        for number in [1, joined] {
            let (is_ready, reason) = readiness(&cluster, number);
            assert!(
                is_ready || !reason.contains("share"),
                "node {number}: {reason}"
            );
        }
        cluster.info(1, "cluster_known_nodes") == "2"
    });
    assert_eq!(cluster.wait_exit(0), Some(0));
}

fn larder(cluster: &Cluster, number: usize, words: &[&str]) -> Finished {
    let address = cluster.address(number);
    let mut command = Command::new(larder_path());
    command.arg("cluster").args(words);
    command.args([
        "--host",
        &address.ip().to_string(),
        "--port",
        &address.port().to_string(),
    ]);
    tool::run(&mut command, b"")
}

#[test]
fn a_drain_says_what_will_not_fit() {
    let mut cluster = Cluster::start(3, &["--maxmemory", "16mb", "--cluster-replicas", "0"]);
    cluster.wait_ok();
    let fill = |numbers: std::ops::Range<usize>| {
        cluster.fill(numbers.map(|number| (format!("key:{number}"), noise(number, 10_000))));
    };
    fill(0..1_500);
    let status = || larder(&cluster, 1, &["status"]).stdout;
    assert!(
        !status().contains(NO_ROOM),
        "a third of the memory is used: {}",
        status()
    );
    fill(1_500..6_000);
    cluster.wait("the status says what will not fit", || {
        status()
            .lines()
            .any(|line| line.starts_with("memory   if ") && line.contains(NO_ROOM))
    });

    let shortfall = format!("health_shortfall_{}", cluster.id(0));
    cluster.wait("the forecast has the first node", || {
        cluster
            .connect(1)
            .line("INFO health")
            .text()
            .contains(&shortfall)
    });
    let first = cluster.address(0).to_string();
    let refused = larder(&cluster, 1, &["drain", &first]);
    assert!(
        !refused.status.success() && refused.stderr.contains(NO_ROOM),
        "{}",
        refused.all()
    );
    assert_eq!(cluster.info(0, "cluster_node_state"), "serving");

    cluster.wait("gossip reports that the other nodes are full", || {
        cluster
            .info(0, "cluster_drain_free_bytes")
            .parse()
            .is_ok_and(|bytes: u64| bytes < 2 << 20)
    });
    let before = cluster.key_count();
    assert_eq!(cluster.stop(0), Some(0));
    let lost = before - cluster.key_count();
    let output = cluster.output();
    let line = output
        .lines()
        .find(|line| line.contains(NO_ROOM))
        .unwrap_or_else(|| panic!("{output}"));
    let said = line
        .split("draining: about ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    assert!(
        said.is_some_and(|keys: i64| keys > lost / 2 && keys < lost * 2),
        "{lost} were lost: {line}"
    );

    let second = cluster.address(1).to_string();
    let forced = larder(&cluster, 2, &["drain", "--force", &second]);
    assert!(forced.stdout.contains("is draining"), "{}", forced.all());
}

/// Fills a cluster until all nodes evict, and replaces them as a StatefulSet does: each at a new
/// address, and the next one as soon as the last is ready.
#[test]
#[ignore = "nightly"]
fn five_full_nodes_with_volumes_are_replaced_with_their_keys() {
    let count = 5;
    let volumes = ["--dir", "{dir}", "--cluster-restart-grace", "0"];
    let port = METRICS_PORT.to_string();
    let common = [
        "--metrics-bind",
        "{ip}",
        "--metrics-port",
        &port,
        "--maxmemory",
        "24mb",
    ];
    let mut cluster = Cluster::start(count, &[&common[..], &volumes].concat());
    cluster.wait_ok();
    let written = 50_000 * count;
    cluster.fill(
        (0..written).map(|number| (format!("key:{number}"), noise(number, 16 << (number % 7)))),
    );
    // The nodes evict for each other a little longer than the writes last.
    let keys = steady("the number of keys", || cluster.key_count());
    assert!(
        (written / 2..written * 9 / 10).contains(&(keys as usize)),
        "{keys} of {written} keys fit\n{}",
        cluster.output()
    );
    cluster.wait_ok();
    for number in 0..count {
        let began = Instant::now();
        assert_eq!(cluster.stop(number), Some(0));
        cluster.relocate(number, 100 + number);
        cluster.run(number, count);
        cluster.wait("the new node is ready", || readiness(&cluster, number).0);
        assert_eq!(
            cluster.info(number, "cluster_slots_under_replicated"),
            "0",
            "{}",
            cluster.output()
        );
        println!(
            "node {number} of {count} was replaced in {:.1?}",
            began.elapsed()
        );
    }
    cluster.wait_ok();
    let kept = cluster.key_count();
    assert!(
        kept * 100 >= keys * 98,
        "{kept} of {keys} keys\n{}",
        cluster.output()
    );
    assert!(!cluster.output().contains(NO_ROOM), "{}", cluster.output());
}
