//! Voters without disks lose their vote when they crash. Voters that crash one after the other are replaced.
//! If most of them crash at once, quorum is lost and an operator must intervene.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, SHORT_TIMEOUT};
use crate::support::frame::Frame;

/// How long a state must persist that must not change.
const WATCHED: Duration = Duration::from_secs(4);

fn ids(cluster: &Cluster) -> BTreeSet<String> {
    cluster.running().into_iter().map(|number| cluster.id(number)).collect()
}

/// `count` keys in slots of a node.
fn served_by(cluster: &Cluster, number: usize, count: usize) -> Vec<String> {
    let mut client = cluster.connect(number);
    let keys = (0..count).map(|key| format!("key:{key}"));
    keys.filter(|key| !client.cmd(&["EXISTS", key]).is_error()).collect()
}

/// Those of `count` keys whose slots a node serves or has a copy of.
pub fn held_by(cluster: &Cluster, number: usize, count: usize) -> Vec<String> {
    let mut client = cluster.connect(number);
    client.check("READONLY", "OK");
    let keys = (0..count).map(|key| format!("key:{key}"));
    keys.filter(|key| !client.cmd(&["EXISTS", key]).is_error()).collect()
}

fn number_of(cluster: &Cluster, id: &str) -> usize {
    let running = cluster.running();
    running.into_iter().find(|number| cluster.id(*number) == id).expect("the process runs")
}

/// Two of three voters crash and restart without data. The survivor stops serving. The restarted nodes know
/// of the cluster and do not bootstrap a new one. CLUSTER RECOVER continues with the survivor's data.
#[test]
#[ignore = "nightly: slow; lifecycle.rs and the simulation also recover a cluster"]
fn recovery_after_the_loss_of_most_voters_needs_an_operator() {
    let flags = [SHORT_TIMEOUT, &["--cluster-write-acks", "all"]].concat();
    let together = Cluster::start(3, &flags);
    let mut one_first = Cluster::prepare(&flags);
    // The founder has a disk, but its vote is one of three.
    one_first.join_with(&["--dir", "{dir}"]);
    one_first.join();
    one_first.join();
    for mut cluster in [together, one_first] {
        cluster.wait_ok();
        let mut client = cluster.client();
        for number in 0..300 {
            client.cmd(&["SET", &format!("key:{number}"), "before"]);
        }
        let survivor = 0;
        let before = ids(&cluster);
        let cluster_id = cluster.info(0, "cluster_id");
        let own = cluster.id(survivor);
        let kept = held_by(&cluster, survivor, 300);
        assert!(!kept.is_empty());
        cluster.kill(1);
        cluster.kill(2);
        cluster.wait("the survivor stops serving", || cluster.info(survivor, "cluster_state") == "fail");
        cluster.run(1, 3);
        cluster.run(2, 3);
        cluster.wait("the restarted nodes know of the cluster", || {
            (1..3).all(|number| cluster.info(number, "cluster_id") == cluster_id)
        });
        let until = Instant::now() + WATCHED;
        while Instant::now() < until {
            for number in 0..3 {
                assert_eq!(cluster.info(number, "cluster_state"), "fail", "{}", cluster.output());
                assert_eq!(cluster.info(number, "cluster_id"), cluster_id, "{}", cluster.output());
            }
            let refused = cluster.connect(survivor).cmd(&["GET", &kept[0]]);
            assert!(matches!(&refused, Frame::Error(text) if text.starts_with("CLUSTERDOWN")), "{refused:?}");
        }
        let began = Instant::now();
        cluster.connect(survivor).check("CLUSTER RECOVER FORCE", "OK");
        cluster.wait_ok();
        println!("three nodes are the cluster again {:?} after CLUSTER RECOVER", began.elapsed());
        for number in 0..3 {
            assert_eq!(cluster.info(number, "cluster_id"), cluster_id);
            assert_eq!(cluster.info(number, "cluster_generation"), "1");
        }
        assert_eq!(cluster.id(survivor), own);
        assert_eq!(ids(&cluster).intersection(&before).count(), 1, "the others are new nodes");
        let mut client = cluster.client();
        for key in &kept {
            assert_eq!(client.cmd(&["GET", key]).text(), "before", "{key} was with the survivor");
        }
        for number in 0..300 {
            let key = format!("key:{number}");
            let is_kept = kept.contains(&key);
            assert_eq!(client.cmd(&["EXISTS", &key]).integer(), i64::from(is_kept), "{key}");
            assert_eq!(client.cmd(&["SET", &key, "after"]), Frame::Simple("OK".to_owned()));
        }
        // The recovered cluster tolerates the loss of any one voter.
        cluster.kill(survivor);
        cluster.wait_ok();
    }
}

/// Two of three voters crash, but one has a disk. It restarts with its vote, so that quorum returns without
/// an operator.
#[test]
fn a_restarted_voter_with_a_disk_restores_quorum() {
    let mut cluster = Cluster::prepare(SHORT_TIMEOUT);
    cluster.join_with(&["--dir", "{dir}"]);
    cluster.join();
    cluster.join();
    cluster.wait_ok();
    let founder = cluster.id(0);
    let cluster_id = cluster.info(1, "cluster_id");
    let kept = served_by(&cluster, 1, 300);
    let mut client = cluster.client();
    for key in &kept {
        client.cmd(&["SET", key, "before"]);
    }
    cluster.kill(0);
    cluster.kill(2);
    cluster.wait("the survivor stops serving", || cluster.info(1, "cluster_state") == "fail");
    cluster.run_with_flags(0, 3, &["--dir", "{dir}"]);
    cluster.run(2, 3);
    println!("three nodes are the cluster again after {:?}", cluster.wait_ok());
    assert_eq!(cluster.id(0), founder);
    assert_eq!(cluster.info(0, "cluster_id"), cluster_id);
    assert_eq!(cluster.info(0, "cluster_generation"), "0");
    let mut client = cluster.client();
    for key in &kept {
        assert_eq!(client.cmd(&["GET", key]).text(), "before", "{key} was with the survivor");
    }
}

/// A node that restarts stays a voter, so the leader is no single point of failure in that time.
#[test]
fn two_of_three_nodes_serve_after_a_restart_and_a_crash() {
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    cluster.fill((0..300).map(|number| (format!("key:{number}"), "before".to_owned())));
    let restarted = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.stop(restarted), Some(0));
    let crashed = cluster.leader();
    let survivor = 3 - restarted - crashed;
    cluster.wait("the node is absent", || cluster.present_count(survivor) == 2);
    assert_eq!(cluster.info(survivor, "cluster_voters").split(',').count(), 3);
    let kept = held_by(&cluster, survivor, 300);
    assert!(kept.len() > 150, "{} keys\n{}", kept.len(), cluster.output());
    cluster.kill(crashed);
    cluster.run(restarted, 3);
    let mut client = cluster.client();
    for key in &kept {
        // Two commands, because the client repeats a write whose connection was closed during the failover.
        assert_eq!(client.cmd(&["GET", key]).text(), "before", "{}", cluster.output());
        assert_eq!(client.cmd(&["SET", key, "after"]).text(), "OK", "{}", cluster.output());
    }
    cluster.run(crashed, 3);
    cluster.wait_ok();
    assert_eq!(cluster.info(survivor, "cluster_generation"), "0");
}

/// Voters crash one after the other, and each restarts without data, until no founder is left. The cluster
/// keeps its identity. Then they crash for good and an operator removes them, one after the other, until one node is
/// left.
#[test]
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
        assert_eq!(client.cmd(&["SET", "key", &victim.to_string()]).text(), "OK");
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
        cluster.connect(survivor).check(&format!("CLUSTER DRAIN {victim}"), "OK");
        cluster.wait("the node is forgotten", || cluster.members(survivor).len() == left);
        println!("{left} nodes serve all slots after {:?}", cluster.wait_ok());
    }
    let voter = number_of(&cluster, &cluster.info(cluster.running()[0], "cluster_voters"));
    let other = cluster.running().into_iter().find(|number| *number != voter).expect("one of two");
    cluster.kill(other);
    println!("the last node serves all slots after {:?}", cluster.wait_ok());
    assert_eq!(cluster.info(voter, "cluster_id"), cluster_id);
    assert_eq!(cluster.info(voter, "cluster_generation"), "0");
    assert_eq!(cluster.client().cmd(&["SET", "key", "last"]).text(), "OK");
}

/// The voter is reachable and serves its slots but cannot store its vote. It must be replaced, or one more
/// crash would end the quorum.
#[test]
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
        cluster.info(1, "cluster_node_state_reason").contains("cannot vote"),
        "{}",
        cluster.info(1, "cluster_node_state_reason")
    );
    assert!(!served_by(&cluster, 1, 300).is_empty());
    // The node that cannot write learns of the new voters later, with its next lease.
    let voters = cluster.info(2, "cluster_voters");
    let victim = voters.split(',').find(|id| **id != other).expect("another voter");
    cluster.kill(number_of(&cluster, victim));
    let took = cluster.wait("three nodes serve all slots", || {
        cluster.present_count(1) == 3 && cluster.info(1, "cluster_state") == "ok" && cluster.nodes_agree()
    });
    println!("three nodes serve all slots after {took:?}");
}

/// The only seed is down, and a member restarts at an unknown address. The others find it through the slot
/// table.
#[test]
fn a_member_at_a_new_address_is_found_without_a_seed() {
    let mut cluster =
        Cluster::start(4, &[SHORT_TIMEOUT, &["--dir", "{dir}", "--cluster-seeds", "{first}:16379"]].concat());
    cluster.wait_ok();
    for victim in [0, 2] {
        cluster.kill(victim);
        cluster.wait_ok();
    }
    cluster.relocate(2, 100);
    cluster.run(2, 4);
    println!("the node was found after {:?}", cluster.wait_ok());
}
