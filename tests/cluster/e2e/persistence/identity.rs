//! The identity of a node is in its directory, which may be copied, moved or damaged.

use std::fs;

use support::cluster::{Cluster, PEER_PORT};
use support::data::larder;

const KEYS: usize = 900;
/// Flags for a copy that finds the cluster only by the addresses in its slot table.
const NO_SEEDS: &[&str] = &["--cluster-seeds", "{ip}:1"];

fn filled(count: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(
        count,
        &[&["--dir", "{dir}", "--cluster-write-acks", "all"], flags].concat(),
    );
    cluster.wait_ok();
    cluster.wait("the ids are saved", || {
        (0..count).all(|node| cluster.dir(node).join("cluster.id").exists())
    });
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "value".to_owned())));
    cluster
}

#[track_caller]
fn assert_all_keys(cluster: &Cluster) {
    cluster.wait_ok();
    let mut client = cluster.client();
    let found =
        (0..KEYS).filter(|number| client.cmd(&["EXISTS", &format!("key:{number}")]).integer() == 1);
    assert_eq!(found.count(), KEYS, "{}", cluster.output());
}

/// Adds a node without a process, whose directory is a copy of that of `original`.
fn copy_of(cluster: &mut Cluster, original: usize) -> usize {
    let copy = cluster.add_address();
    for name in ["cluster.state", "cluster.id", "dump.rdb.restart"] {
        let path = cluster.dir(original).join(name);
        if path.exists() {
            fs::copy(path, cluster.dir(copy).join(name)).expect("a copy");
        }
    }
    copy
}

/// Waits until a process fails, and checks that its last line has the address of its duplicate.
#[track_caller]
fn assert_exit(cluster: &mut Cluster, node: usize, duplicate: usize) {
    assert_eq!(cluster.wait_exit(node), Some(1), "{}", cluster.output());
    let output = fs::read_to_string(cluster.dir(node).join("output-0")).expect("its output");
    let expected = format!(
        "runs already at {}:{PEER_PORT}",
        cluster.address(duplicate).ip()
    );
    assert!(
        output
            .lines()
            .last()
            .is_some_and(|line| line.contains(&expected)),
        "{output}"
    );
}

#[test]
#[ignore = "nightly"]
fn copies_of_running_nodes_exit_and_harm_nothing() {
    let mut cluster = filled(3, &[]);
    let members = cluster.members(0);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let host = cluster.address(follower).ip().to_string();
    let other_ports = [
        NO_SEEDS,
        &["--bind", &host, "--port", "7001", "--gateway-port", "0"],
    ]
    .concat();
    for (original, flags) in [
        (follower, NO_SEEDS),
        (leader, NO_SEEDS),
        (leader, &[][..]),
        (follower, &other_ports[..]),
    ] {
        let copy = copy_of(&mut cluster, original);
        cluster.run_with_flags(copy, 3, flags);
        assert_exit(&mut cluster, copy, original);
    }

    let copies = [0, 1, 2].map(|original| copy_of(&mut cluster, original));
    let seeds = copies
        .map(|copy| format!("{}:{PEER_PORT}", cluster.address(copy).ip()))
        .join(" ");
    for copy in copies {
        cluster.run_with_flags(copy, 3, &["--cluster-seeds", &seeds]);
    }
    for (original, copy) in copies.into_iter().enumerate() {
        assert_exit(&mut cluster, copy, original);
    }
    assert_all_keys(&cluster);
    assert_eq!(cluster.members(0), members);
}

/// A cluster of two nodes has one voter, so a process with a copy of that node's directory is a
/// quorum on its own. The directory of the other node has no slot table.
#[test]
#[ignore = "nightly"]
fn copies_of_the_only_voter_and_of_a_node_without_a_vote_exit() {
    let mut cluster = filled(2, &[]);
    for original in 0..2 {
        let copy = copy_of(&mut cluster, original);
        cluster.run(copy, 2);
        assert_exit(&mut cluster, copy, original);
    }
    assert_all_keys(&cluster);
}

/// The snapshot of the copy says that the process in its slot table has stopped.
#[test]
#[ignore = "nightly"]
fn a_copy_from_before_a_restart_exits() {
    let mut cluster = filled(3, &[]);
    assert_eq!(cluster.stop(2), Some(0));
    let copy = copy_of(&mut cluster, 2);
    cluster.run(2, 3);
    cluster.wait_ok();
    cluster.run(copy, 3);
    assert_exit(&mut cluster, copy, 2);
    assert_all_keys(&cluster);
}

#[test]
#[ignore = "nightly"]
fn a_crashed_node_returns_at_any_address_before_its_lease_has_expired() {
    let mut cluster = filled(3, &[]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    for place in [follower + 1, 100] {
        cluster.kill(follower);
        cluster.relocate(follower, place);
        cluster.run(follower, 3);
        assert_all_keys(&cluster);
    }
    assert_eq!(
        cluster.info(leader, "cluster_stats_nodes_failed"),
        "0",
        "{}",
        cluster.output()
    );
}

/// Damages the state file of a stopped node, whose start must then fail. Follows the advice, and
/// starts the node on an empty directory. Returns the old directory.
fn follow_advice(cluster: &mut Cluster, node: usize) -> String {
    let path = cluster.dir(node).join("cluster.state");
    let mut bytes = fs::read(&path).expect("the state");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).expect("the file");

    cluster.run(node, cluster.len());
    assert_eq!(cluster.wait_exit(node), Some(1));
    let output = cluster.last_output(node);
    assert!(
        output.contains("it is damaged. Start this node on an empty directory"),
        "{output}"
    );

    cluster.run_with_flags(node, cluster.len(), &["--dir", "{dir}/empty"]);
    cluster.dir(node).display().to_string()
}

#[test]
#[ignore = "nightly"]
fn the_advice_for_a_damaged_state_file_keeps_the_keys() {
    let mut cluster = filled(3, &[]);
    let id = cluster.info(0, "cluster_id");
    let node = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.stop(node), Some(0));
    follow_advice(&mut cluster, node);
    assert_all_keys(&cluster);
    assert_eq!(cluster.info(node, "cluster_id"), id);

    let mut cluster = filled(1, &[]);
    assert_eq!(cluster.stop(0), Some(0));
    let old = follow_advice(&mut cluster, 0);
    cluster.wait_ok();
    let imported = larder(cluster.address(0), &["import", &old]);
    assert!(imported.status.success(), "{}", imported.all());
    assert_all_keys(&cluster);
}

#[test]
#[ignore = "nightly"]
fn the_advice_for_a_damaged_state_file_leads_to_a_new_cluster_after_a_crash() {
    let mut cluster = filled(1, &[]);
    cluster.kill(0);
    follow_advice(&mut cluster, 0);
    cluster.wait_ok();
    cluster.connect(0).check("SET key value", "OK");
}

#[test]
#[ignore = "nightly"]
fn the_only_node_continues_from_its_snapshot_without_its_state_file() {
    let mut cluster = filled(1, &[]);
    let id = cluster.info(0, "cluster_id");
    assert_eq!(cluster.stop(0), Some(0));
    fs::remove_file(cluster.dir(0).join("cluster.state")).expect("the file exists");

    cluster.run(0, 1);
    assert_all_keys(&cluster);
    assert_eq!(cluster.info(0, "cluster_id"), id);
}
