//! Neither the size of the agreed settings nor the number of their changes delays a failover or a
//! restart.

use std::fs;
use std::time::{Duration, Instant};

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::nightly::{assert_within, is_nightly};

/// The bound that the handbook gives for `cluster.state`.
const STATE_MAX_BYTES: u64 = 4 * 1024 * 1024;

/// A library of 380 KB, whose function returns `release`.
fn large_library(release: usize) -> String {
    let padding = "x".repeat(380_000);
    format!(
        "#!lua name=large\nredis.register_function('release', function() return {release} end) --{padding}"
    )
}

/// Sends a change of settings until it is decided. A busy machine can cost the cluster its leader
/// for a moment.
fn change(cluster: &Cluster, client: &mut Client, words: &[&str]) -> String {
    let mut reply = String::new();
    cluster.wait("a leader decides on the change", || {
        reply = client.cmd(words).to_string();
        !reply.contains("no leader") && !reply.contains("CLUSTERDOWN")
    });
    reply
}

/// Adds settings of one kind, with texts of each of these sizes, until no further one fits.
fn fill(cluster: &Cluster, sizes: &[usize], request: impl Fn(usize, &str) -> String) {
    let mut client = cluster.connect(0);
    let mut number = 0;
    for &bytes in sizes {
        let refusal = loop {
            number += 1;
            let request = request(number, &"x".repeat(bytes));
            let reply = change(
                cluster,
                &mut client,
                &request.split('|').collect::<Vec<_>>(),
            );
            if reply.starts_with('-') {
                break reply;
            }
        };
        assert!(refusal.contains("must not exceed"), "{refusal}");
    }
}

fn assert_short_files(cluster: &Cluster) {
    for number in 0..3 {
        let bytes = fs::metadata(cluster.dir(number).join("cluster.state"))
            .expect("a file")
            .len();
        assert!(
            bytes <= STATE_MAX_BYTES,
            "the state file of node {number} has {bytes} bytes"
        );
    }
}

/// Waits until all running nodes have a lease, and checks that they have this release of the
/// library.
fn wait_until_served(cluster: &Cluster, release: usize) {
    let running = cluster.running();
    cluster.wait("the nodes serve", || {
        running
            .iter()
            .all(|node| cluster.info(*node, "cluster_state") == "ok")
    });
    for number in running {
        cluster
            .connect(number)
            .check("FCALL release 0", &release.to_string());
    }
}

#[test]
#[ignore = "nightly"]
fn a_cluster_with_full_settings_fails_over_and_restarts_after_many_reloads() {
    let reloads = if is_nightly() { 200 } else { 30 };
    // That timeout is the server's default.
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    // A control character takes four bytes in the settings, so that fewer rules fill them.
    fill(&cluster, &[120, 1], |number, text| {
        format!("PREFIX|SET|{number}{}|TTL|60", text.replace('x', "\x01"))
    });
    let mut shop = cluster.connect(1);
    let rules = [
        "ACL",
        "SETUSER",
        "shop",
        "on",
        ">secret",
        "~cart:*",
        "+@all",
        "-@dangerous",
    ];
    assert_eq!(change(&cluster, &mut shop, &rules), "OK");
    shop.check("AUTH shop secret", "OK");
    let mut reload = |cluster: &Cluster, release: usize| {
        let reply = change(
            cluster,
            &mut shop,
            &["FUNCTION", "LOAD", "REPLACE", &large_library(release)],
        );
        assert_eq!(reply, "\"large\"");
    };
    // No later release is longer.
    reload(&cluster, 999);
    fill(&cluster, &[4_000, 100], |number, text| {
        format!(
            "FUNCTION|LOAD|REPLACE|#!lua name=l{number}\nredis.register_function('f{number}', function() end) --{text}"
        )
    });
    fill(&cluster, &[10_000, 1_000, 10], |number, text| {
        format!("ACL|SETUSER|u{number}|~{text}")
    });
    for release in 1..=reloads {
        reload(&cluster, release);
        assert_short_files(&cluster);
    }

    cluster.wait_ok();
    let leader = cluster.leader();
    let id = cluster.id(leader);
    let began = Instant::now();
    cluster.kill(leader);
    cluster.wait("the slots fail over", || {
        cluster
            .running()
            .iter()
            .all(|node| cluster.has_failed_over(*node, &id))
    });
    wait_until_served(&cluster, reloads);
    assert_within(
        "the failover of a leader with full settings",
        began.elapsed(),
        Duration::from_secs(5),
    );

    cluster.run(leader, 3);
    cluster.wait_ok();
    for number in 0..3 {
        cluster.kill(number);
    }
    let began = Instant::now();
    for number in 0..3 {
        cluster.run(number, 3);
    }
    wait_until_served(&cluster, reloads);
    assert_within(
        "a restart of all nodes with full settings",
        began.elapsed(),
        Duration::from_secs(6),
    );
    assert_short_files(&cluster);
}
