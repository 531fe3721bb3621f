//! Voters without disks lose their vote when they crash. Voters that crash one after the other are
//! replaced.

use std::collections::BTreeSet;
use std::fs;

use support::cluster::{Cluster, SHORT_TIMEOUT};

fn ids(cluster: &Cluster) -> BTreeSet<String> {
    cluster
        .running()
        .into_iter()
        .map(|number| cluster.id(number))
        .collect()
}

/// `count` keys in slots of a node.
fn served_by(cluster: &Cluster, number: usize, count: usize) -> Vec<String> {
    let mut client = cluster.connect(number);
    let keys = (0..count).map(|key| format!("key:{key}"));
    keys.filter(|key| !client.cmd(&["EXISTS", key]).is_error())
        .collect()
}

fn number_of(cluster: &Cluster, id: &str) -> usize {
    let running = cluster.running();
    running
        .into_iter()
        .find(|number| cluster.id(*number) == id)
        .expect("the process runs")
}

/// Voters crash one after the other, and each restarts without data, until no founder is left. The
/// cluster keeps its identity. Then they crash for good and an operator removes them, one after the
/// other, until one node is left.
#[test]
#[ignore = "nightly"]
fn voters_that_crash_one_after_the_other_are_replaced() {
    let mut cluster = Cluster::start(3, SHORT_TIMEOUT);
    cluster.wait_ok();
    let founders = ids(&cluster);
    let cluster_id = cluster.info(0, "cluster_id");
    for victim in 0..3 {
        cluster.kill(victim);
        println!("two nodes serve all slots after {:?}", cluster.wait_ok());
        cluster.run(victim, 3);
        cluster.wait_ok();
        assert_eq!(cluster.info(victim, "cluster_id"), cluster_id);
        let mut client = cluster.client();
        assert_eq!(
            client.cmd(&["SET", "key", &victim.to_string()]).text(),
            "OK"
        );
    }
    assert!(ids(&cluster).is_disjoint(&founders));
    cluster.join();
    cluster.join();
    cluster.wait_ok();
    for left in [4, 3, 2] {
        let voters = cluster.info(cluster.running()[0], "cluster_voters");
        let victim = voters.split(',').next().expect("a voter");
        cluster.kill(number_of(&cluster, victim));
        cluster.wait_ok();
        let survivor = cluster.running()[0];
        cluster
            .connect(survivor)
            .check(&format!("CLUSTER DRAIN {victim}"), "OK");
        cluster.wait("the node is forgotten", || {
            cluster.members(survivor).len() == left
        });
        println!("{left} nodes serve all slots after {:?}", cluster.wait_ok());
    }
    let voter = number_of(
        &cluster,
        &cluster.info(cluster.running()[0], "cluster_voters"),
    );
    let other = cluster
        .running()
        .into_iter()
        .find(|number| *number != voter)
        .expect("one of two");
    cluster.kill(other);
    println!(
        "the last node serves all slots after {:?}",
        cluster.wait_ok()
    );
    assert_eq!(cluster.info(voter, "cluster_id"), cluster_id);
    assert_eq!(cluster.info(voter, "cluster_generation"), "0");
    assert_eq!(cluster.client().cmd(&["SET", "key", "last"]).text(), "OK");
}

/// The voter is reachable and serves its slots but cannot store its vote. It must be replaced, or
/// one more crash would end the quorum.
#[test]
#[ignore = "nightly"]
fn a_voter_that_cannot_write_is_replaced_but_keeps_serving() {
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    let full = cluster.id(1);
    let other = cluster.id(2);
    // A folder in the place of the new state file makes every write fail, like a full disk.
    fs::create_dir(cluster.dir(1).join("cluster.state.new")).expect("a directory");
    cluster.join();
    cluster.wait("another node votes in its place", || {
        let voters = cluster.info(2, "cluster_voters");
        voters.split(',').count() == 3 && !voters.contains(&full)
    });
    cluster.wait_ok();
    assert!(
        cluster
            .info(1, "cluster_node_state_reason")
            .contains("cannot vote"),
        "{}",
        cluster.info(1, "cluster_node_state_reason")
    );
    assert!(!served_by(&cluster, 1, 300).is_empty());
    // The node that cannot write learns of the new voters later, with its next lease.
    let voters = cluster.info(2, "cluster_voters");
    let victim = voters
        .split(',')
        .find(|id| **id != other)
        .expect("another voter");
    cluster.kill(number_of(&cluster, victim));
    let took = cluster.wait("three nodes serve all slots", || {
        cluster.present_count(1) == 3
            && cluster.info(1, "cluster_state") == "ok"
            && cluster.nodes_agree()
    });
    println!("three nodes serve all slots after {took:?}");
}

/// The only seed is down, and a member restarts at an unknown address. The others find it through
/// the slot table.
#[test]
#[ignore = "nightly"]
fn a_member_at_a_new_address_is_found_without_a_seed() {
    let mut cluster = Cluster::start(
        4,
        &[
            SHORT_TIMEOUT,
            &["--dir", "{dir}", "--cluster-seeds", "{first}:16379"],
        ]
        .concat(),
    );
    cluster.wait_ok();
    for victim in [0, 2] {
        cluster.kill(victim);
        cluster.wait_ok();
    }
    cluster.relocate(2, 100);
    cluster.run(2, 4);
    println!("the node was found after {:?}", cluster.wait_ok());
}
