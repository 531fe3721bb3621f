//! Steps that remove a node: a replacement is complete only when the new node votes, a step that
//! would lose keys or the quorum needs `--force`, and one that fails says so.

use std::fs;
use std::net::SocketAddr;

use crate::e2e::health::larder;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::documents::noise;
use support::http;
use support::overview::overview_when;

const METRICS: &[&str] = &["--metrics-bind", "{ip}", "--metrics-port", "9121"];

/// The body of `/readyz`.
fn readiness(cluster: &Cluster, number: usize) -> String {
    http::get(
        SocketAddr::new(cluster.address(number).ip(), 9121),
        "/readyz",
    )
    .unwrap_or_default()
    .1
}

fn fill(cluster: &Cluster, keys: usize, value_bytes: usize) {
    cluster.fill((0..keys).map(|number| (format!("key:{number}"), noise(number, value_bytes))));
}

/// Runs a command at a node, which must fail with these parts in its reason.
#[track_caller]
fn refused(cluster: &Cluster, number: usize, words: &[&str], parts: &[&str]) {
    let finished = larder(cluster.address(number), words);
    assert_eq!(finished.status.code(), Some(1), "{}", finished.all());
    assert!(
        parts.iter().all(|part| finished.stderr.contains(part)),
        "{}",
        finished.all()
    );
}

#[track_caller]
fn succeeds(cluster: &Cluster, number: usize, words: &[&str]) {
    let finished = larder(cluster.address(number), words);
    assert!(
        finished.status.success(),
        "{}\n{}",
        finished.all(),
        cluster.output()
    );
}

#[test]
#[ignore = "nightly"]
fn a_replacement_is_complete_only_when_the_new_node_votes() {
    let mut cluster = Cluster::start(3, &[METRICS, SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    let dead = (cluster.leader() + 1) % 3;
    let next = (dead + 1) % 3;
    cluster.kill(dead);
    cluster.wait_ok();
    // The disk of the new node must fail after its start, and before it joins.
    let survivors = cluster.running();
    for &number in &survivors {
        cluster.signal(number, "STOP");
    }
    let new = cluster.join();
    cluster.wait("the new node runs", || {
        cluster.info(new, "cluster_node_state") == "discovering"
    });
    // A folder in the place of the new state file makes every write fail, like a full disk.
    let obstacle = cluster.dir(new).join("cluster.state.new");
    cluster.wait("the disk fails", || fs::create_dir(&obstacle).is_ok());
    for &number in &survivors {
        cluster.signal(number, "CONT");
    }
    cluster.wait("the new node has its slots and copies", || {
        cluster
            .info(new, "cluster_slots_owned")
            .parse()
            .is_ok_and(|slots: usize| slots >= 5461)
            && cluster.nodes_agree()
    });
    refused(
        &cluster,
        next,
        &["cluster", "wait", "--size", "3", "--timeout", "1"],
        &["timeout"],
    );
    assert!(
        readiness(&cluster, new).starts_with("not ready"),
        "{}",
        readiness(&cluster, new)
    );
    cluster.wait("the missing vote is named", || {
        readiness(&cluster, new).contains("voters")
            && cluster
                .info(next, "cluster_unfinished_work")
                .contains("2 of its 3 voters")
    });

    fs::remove_dir(&obstacle).expect("the directory");
    cluster.wait("the new node is ready", || {
        readiness(&cluster, new) == "ready\n"
    });
    succeeds(&cluster, new, &["cluster", "wait", "--size", "3"]);
    cluster.kill(next);
    cluster.wait_ok();
}

#[test]
#[ignore = "nightly"]
fn the_only_node_is_not_drained_even_by_force() {
    let cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    fill(&cluster, 100, 5);
    let mut client = cluster.connect(0);
    client.check("ACL SETUSER ann on >password", "OK");
    refused(
        &cluster,
        0,
        &["cluster", "drain", "--force", &cluster.id(0)],
        &["no other node can take"],
    );
    client.check_all("DBSIZE => 100\nAUTH ann password => OK");
}

#[test]
#[ignore = "nightly"]
fn a_full_node_is_not_drained() {
    let cluster = Cluster::start(3, &["--maxmemory", "16mb", "--cluster-replicas", "0"]);
    cluster.wait_ok();
    fill(&cluster, 6_000, 10_000);
    cluster.wait("gossip reports that the other nodes are full", || {
        cluster
            .info(0, "cluster_drain_free_bytes")
            .parse()
            .is_ok_and(|bytes: u64| bytes < 2 << 20)
    });
    let mut client = cluster.connect(0);
    let drain = client.line("CLUSTER DRAIN").to_string();
    assert!(
        drain.contains("will not fit") && drain.ends_with(" FORCE"),
        "{drain}"
    );
    overview_when(&mut client, "no node may stop", |seen| {
        seen.stop_obstacle
            .iter()
            .any(|why| why.contains("will not fit"))
    });
    assert_eq!(cluster.info(0, "cluster_node_state"), "serving");
}

#[test]
#[ignore = "nightly"]
fn a_node_that_is_away_is_not_forgotten_with_its_keys() {
    let flags = [
        "--dir",
        "{dir}",
        "--cluster-replicas",
        "0",
        "--cluster-restart-grace",
        "3600",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    fill(&cluster, 300, 5);
    let away = (cluster.leader() + 1) % 3;
    let other = (away + 1) % 3;
    let id = cluster.id(away);
    assert_eq!(cluster.stop(away), Some(0));
    cluster.wait("the node is absent", || cluster.present_count(other) == 2);
    refused(
        &cluster,
        other,
        &["cluster", "drain", &id],
        &["would be lost; start the node again"],
    );
    succeeds(&cluster, other, &["cluster", "drain", "--force", &id]);
    cluster.wait_ok();
}

#[test]
#[ignore = "nightly"]
fn a_change_without_a_quorum_fails() {
    let mut cluster = Cluster::start(2, SHORT_TIMEOUT);
    cluster.wait_ok();
    let leader = cluster.leader();
    cluster.kill(leader);
    let other = 1 - leader;
    cluster.wait("the lease has expired", || {
        cluster.info(other, "cluster_state") == "fail"
    });
    refused(
        &cluster,
        other,
        &["cluster", "replicas", "0"],
        &["no leader responded"],
    );
    refused(
        &cluster,
        other,
        &["cluster", "recover"],
        &["two clusters", "or use --force"],
    );
}
