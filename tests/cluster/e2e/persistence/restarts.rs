//! Nodes restart with their snapshots: one at a time or all together. No key is lost, and no
//! outdated value returns.

use std::fs;
use std::sync::Arc;

use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::config::types::BindAddress;
use larder::hub::mailboxes::shutdown_signal::ShutdownMode;
use larder::server::Server;
use support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use support::data::{assert_equal, larder, start_loaded};
use support::files::directory;
use support::frame::Frame;

use crate::e2e::persistence::from_redis::cluster_contents;

const KEYS: usize = 3_000;

fn name(number: usize) -> String {
    format!("key:{number}")
}

fn filled(replicas: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(
        3,
        &[&["--dir", "{dir}", "--cluster-replicas", replicas], flags].concat(),
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    cluster
}

fn read(client: &mut ClusterClient, number: usize) -> Option<String> {
    Some(client.cmd(&["GET", &name(number)]))
        .filter(|value| *value != Frame::Null)
        .map(|value| value.text())
}

fn stop(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.stop(node), Some(0), "{}", cluster.output());
}

#[test]
#[ignore = "nightly"]
fn the_copies_of_a_node_that_never_returns_are_remade_after_the_grace() {
    let mut cluster = Cluster::start(
        3,
        &[
            "--dir",
            "{dir}",
            "--cluster-restart-grace",
            "1",
            "--cluster-failure-grace",
            "1",
        ],
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    stop(&mut cluster, 2);
    cluster.wait("two nodes have a replica of each slot", || {
        let fields = ["cluster_slots_under_replicated", "cluster_replica_lag_ms"];
        (0..2).all(|node| {
            cluster.present_count(node) == 2
                && fields.map(|field| cluster.info(node, field)) == ["0", "0"]
        })
    });
    cluster.wait_ok();
    assert_eq!(cluster_contents(&cluster).len(), KEYS);
}

/// The last node stops without a quorum. `subsets.rs` stops the nodes at once.
#[test]
#[ignore = "nightly"]
fn all_nodes_stop_in_turn_and_are_one_cluster_with_all_keys_again() {
    for replicas in ["0", "1"] {
        let mut cluster = filled(replicas, SHORT_TIMEOUT);
        let id = cluster.info(0, "cluster_id");
        let expected = cluster_contents(&cluster);
        for node in 0..3 {
            stop(&mut cluster, node);
        }
        for node in 0..3 {
            cluster.run(node, 3);
        }
        cluster.wait_ok();
        assert_eq!(cluster.info(0, "cluster_id"), id);
        let found = cluster_contents(&cluster);
        assert!(
            found == expected,
            "{replicas} replicas; {} keys\n{}",
            found.len(),
            cluster.output()
        );
    }
}

/// The way of Kubernetes: every node gets SIGTERM and keeps its directory, also one that is
/// removed.
#[test]
#[ignore = "nightly"]
fn with_drain_after_some_nodes_drain_and_all_nodes_restart() {
    let mut cluster = Cluster::start(
        4,
        &[
            &["--dir", "{dir}", "--cluster-drain-after", "1"],
            SHORT_TIMEOUT,
        ]
        .concat(),
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    let expected = cluster_contents(&cluster);
    stop(&mut cluster, 3);
    cluster.wait_ok();
    assert_eq!(cluster.members(0).len(), 3, "{}", cluster.output());

    for node in 0..3 {
        cluster.connect(node).check(
            "CONFIG SET cluster-drain-after 3600 cluster-drain-timeout 3600",
            "OK",
        );
    }
    cluster.signal(0, "TERM");
    cluster.wait("the first node has handed its slots over", || {
        cluster.info(0, "cluster_slots_owned") == "0"
    });
    cluster.stop_together(&[1, 2]);
    assert_eq!(cluster.wait_exit(0), Some(0));
    assert_eq!(
        cluster
            .output()
            .matches("after cluster-drain-after")
            .count(),
        1,
        "{}",
        cluster.output()
    );
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

/// A crash can come before a process has removed the snapshot of its predecessor, or an operator
/// may put it back.
#[test]
#[ignore = "nightly"]
fn a_snapshot_that_a_later_process_has_outdated_is_not_served() {
    for is_from_shutdown in [true, false] {
        let mut cluster = filled("0", SHORT_TIMEOUT);
        let path = cluster.dir(2).join(if is_from_shutdown {
            "dump.rdb.restart"
        } else {
            "dump.rdb"
        });
        if is_from_shutdown {
            stop(&mut cluster, 2);
        } else {
            cluster.connect(2).check("SAVE", "OK");
        }
        let snapshot = fs::read(&path).expect("a snapshot");
        assert!(snapshot.len() > KEYS);
        if is_from_shutdown {
            cluster.run(2, 3);
            cluster.wait_ok();
            cluster.wait("the loaded snapshot is removed", || !path.exists());
        }
        cluster.fill((0..KEYS).map(|number| (name(number), "new".to_owned())));
        cluster.kill(2);
        fs::write(&path, snapshot).expect("a file");
        cluster.run(2, 3);
        cluster.wait_ok();
        let mut client = cluster.client();
        assert!(
            (0..KEYS).all(|number| read(&mut client, number).is_none_or(|value| value == "new")),
            "{}",
            cluster.output()
        );
    }
}

#[test]
#[ignore = "nightly"]
fn a_snapshot_that_a_node_does_not_load_is_kept() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}"]);
    cluster.wait_ok();
    cluster
        .connect(0)
        .check_all("SET key value => OK\nSAVE => OK");
    cluster.kill(0);
    let of_node = fs::read(cluster.dir(0).join("dump.rdb")).expect("a snapshot");
    let (dir, path) = directory();
    start_loaded(&["--dir", &path])
        .connect()
        .check_all("SET key single => OK\nSAVE => OK");
    let of_server = fs::read(dir.path().join("dump.rdb")).expect("a snapshot");

    let kept = [
        ("dump.rdb.original", of_node),
        ("dump.rdb.original.2", of_server),
    ];
    for (name, snapshot) in &kept {
        fs::write(cluster.dir(0).join("dump.rdb"), snapshot).expect("a file");
        cluster.run(0, 1);
        cluster.wait_ok();
        cluster.connect(0).check_all("DBSIZE => 0\nSAVE => OK");
        cluster.kill(0);
        let output = cluster.output();
        let is_warning = |line: &str| {
            line.contains("WARN") && line.contains("larder import") && line.ends_with(name)
        };
        assert!(output.lines().any(is_warning), "{output}");
    }
    for (name, snapshot) in kept {
        assert_eq!(
            fs::read(cluster.dir(0).join(name)).ok(),
            Some(snapshot),
            "{name}"
        );
    }
}

/// A kill before the last step of a stop leaves both files, too.
#[test]
#[ignore = "nightly"]
fn a_backup_beside_the_restart_file_costs_a_node_no_key() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}"]);
    cluster.wait_ok();
    cluster
        .connect(0)
        .check_all("SET key old => OK\nSAVE => OK\nSET key new => OK");
    stop(&mut cluster, 0);

    let dir = cluster.dir(0);
    fs::rename(dir.join("dump.rdb.outdated"), dir.join("dump.rdb")).expect("a renamed backup");
    cluster.run(0, 1);
    cluster.wait_ok();
    cluster.connect(0).check("GET key", "\"new\"");
}

/// A supervisor may kill a node before its clients have gone.
#[test]
#[ignore = "nightly"]
fn the_snapshot_is_complete_while_the_node_lingers() {
    let mut cluster = filled(
        "0",
        &[
            "--cluster-linger",
            "3600",
            "--cluster-drain-timeout",
            "3600",
        ],
    );
    let mut idle = cluster.connect(2);
    idle.check("PING", "PONG");
    cluster.signal(2, "TERM");
    cluster.wait("the snapshot is saved", || {
        cluster.dir(2).join("dump.rdb.restart").exists()
    });
    idle.check("PING", "PONG");
    cluster.kill(2);
    cluster.run(2, 3);
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), KEYS as i64, "{}", cluster.output());
}

/// The last node stops without a quorum, so it cannot announce its restart.
#[test]
#[ignore = "nightly"]
fn the_first_nodes_wait_for_a_late_one() {
    let mut cluster = filled(
        "0",
        &[SHORT_TIMEOUT, &["--cluster-failure-grace", "0"]].concat(),
    );
    let expected = cluster_contents(&cluster);
    let late = 2;
    let slots = cluster.info(late, "cluster_slots_owned");
    cluster.stop_together(&[0, 1]);
    stop(&mut cluster, late);
    assert!(
        cluster.output().contains("are not served until it returns"),
        "{}",
        cluster.output()
    );
    for node in [0, 1] {
        cluster.run(node, 3);
    }
    cluster.wait("only the slots of the late node wait", || {
        cluster.info(0, "cluster_placement_pending") == "0"
            && cluster.info(0, "cluster_slots_fail") == slots
    });
    cluster.run(late, 3);
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

/// A real load is too short to be observed. So a server in this process takes the node's address,
/// with a set progress.
#[test]
#[ignore = "nightly"]
fn the_status_shows_the_progress_of_a_restart() {
    let mut cluster = filled("1", &[]);
    stop(&mut cluster, 2);
    let address = cluster.address(2);
    let status = |node| larder(cluster.address(node), &["cluster", "status"]).all();
    cluster.wait("the node is expected back", || {
        status(0).contains(&format!("at {address} is not reachable yet"))
    });

    let bind = vec![BindAddress {
        ip: address.ip(),
        optional: false,
    }];
    let config = Config {
        bind,
        port: address.port(),
        cluster_enabled: true,
        ..Config::default()
    };
    let hub = larder::app::build(Arc::new(ConfigStore::new(config.clone(), None)));
    hub.persistence.begin_load(1_000, hub.clock.unix_time());
    hub.persistence.status().load.loaded_bytes = 250;
    let server = Server::start(Arc::clone(&hub), &config).expect("a server");
    for text in [status(0), status(2)] {
        assert!(
            text.contains("is loading the snapshot: 25 %, about ") && text.contains(" s left"),
            "{text}"
        );
    }
    hub.shutdown_signal
        .request(ShutdownMode::Graceful, "the test");
    server.wait();
    // A child that another test is starting has a copy of the listener until it runs its program.
    cluster.wait("the address is free", || cluster.dial(2).is_err());

    cluster.run(2, 3);
    cluster.wait_ok();
    let text = larder(cluster.address(0), &["cluster", "status"]).all();
    assert!(!text.contains("restart "), "{text}");
}

/// The backup has the state file, too, so nothing in the directory shows that another process has
/// run since.
#[test]
fn a_directory_from_a_backup_brings_no_old_value_back() {
    let mut cluster = filled("0", &["--cluster-linger", "0"]);
    let node = (cluster.leader() + 1) % 3;
    stop(&mut cluster, node);
    let mut backup = Vec::new();
    for file in fs::read_dir(cluster.dir(node)).expect("the directory") {
        let path = file.expect("a file").path();
        backup.push((fs::read(&path).expect("its contents"), path));
    }
    cluster.run(node, 3);
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "1".to_owned())));
    stop(&mut cluster, node);
    for (contents, path) in backup {
        fs::write(path, contents).expect("the file is restored");
    }
    cluster.run(node, 3);
    cluster.wait_ok();
    let mut client = cluster.client();
    let old = (0..KEYS)
        .filter(|number| read(&mut client, *number).as_deref() == Some("0"))
        .count();
    assert_eq!(old, 0, "{}", cluster.output());
}
