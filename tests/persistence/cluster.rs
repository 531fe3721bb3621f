//! Nodes restart with their snapshots: one at a time or all together. No key is lost, and no outdated value returns.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use larder::base::rng::Rng;
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::config::types::BindAddress;
use larder::hub::mailboxes::shutdown_signal::ShutdownMode;
use larder::server::Server;

use crate::data::{assert_equal, larder, rounds, start_loaded};
use crate::from_redis::cluster_contents;
use crate::history::{NEVER, Observation, violations};
use crate::snapshots::directory;
use crate::support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use crate::support::frame::Frame;
use crate::support::server::SetOnDrop;

const KEYS: usize = 3_000;
/// Further keys, which several clients write. Many stay untouched while their node is away.
const SHARED_KEYS: u64 = 1_000;

fn name(number: usize) -> String {
    format!("key:{number}")
}

fn filled(replicas: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(3, &[&["--dir", "{dir}", "--cluster-replicas", replicas], flags].concat());
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    cluster
}

fn read(client: &mut ClusterClient, number: usize) -> Option<String> {
    Some(client.cmd(&["GET", &name(number)])).filter(|value| *value != Frame::Null).map(|value| value.text())
}

fn stop(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.stop(node), Some(0), "{}", cluster.output());
}

/// The only writer: it overwrites and deletes a third of the keys, and reads all. Each key must have its last value.
/// Returns the last values.
fn write_and_check(
    mut client: ClusterClient,
    operations: &AtomicU64,
    is_over: &AtomicBool,
) -> Vec<Option<String>> {
    let mut values = vec![Some("0".to_owned()); KEYS];
    let mut rng = Rng::seeded(1);
    while !is_over.load(Ordering::Relaxed) {
        let number = rng.below(KEYS as u64) as usize;
        let operation = operations.fetch_add(1, Ordering::Relaxed).to_string();
        assert_eq!(read(&mut client, number), values[number], "key {number}");
        if number.is_multiple_of(3) {
            values[number] = (rng.below(2) == 0).then_some(operation);
            match &values[number] {
                Some(value) => assert_eq!(client.cmd(&["SET", &name(number), value]).text(), "OK"),
                None => assert!(!client.cmd(&["DEL", &name(number)]).is_error()),
            }
        }
    }
    values
}

/// One of several clients that overwrite, delete and read the same keys. Returns its history.
fn record_history(
    mut client: ClusterClient,
    id: u64,
    began: Instant,
    is_over: &AtomicBool,
) -> Vec<Observation> {
    let mut history = Vec::new();
    let mut rng = Rng::seeded(id);
    while !is_over.load(Ordering::Relaxed) {
        let key = rng.below(SHARED_KEYS) as usize;
        let value = (history.len() as u64) << 8 | id;
        let name = format!("shared:{key}");
        let text = value.to_string();
        let sent_ns = began.elapsed().as_nanos() as u64;
        let (written, reply) = match rng.below(8) {
            0 => (Some(None), client.try_cmd(&["DEL", &name])),
            1 | 2 => (Some(Some(value)), client.try_cmd(&["SET", &name, &text])),
            _ => (None, client.try_cmd(&["GET", &name])),
        };
        let reply = reply.filter(|reply| !reply.is_error());
        let answered_ns = reply.as_ref().map_or(NEVER, |_| began.elapsed().as_nanos() as u64);
        let read = |reply: Frame| (reply != Frame::Null).then(|| reply.text().parse().expect("a number"));
        let node = match client.answered_by {
            Some(SocketAddr::V4(node)) => usize::from(node.ip().octets()[3]),
            _ => 0,
        };
        if let Some(value) = written.or_else(|| reply.map(read)) {
            history.push(Observation { key, node, wrote: written.is_some(), value, sent_ns, answered_ns });
        }
        // The pause bounds the history of a long run.
        thread::sleep(Duration::from_micros(500));
    }
    history
}

fn restart_under_load(replicas: &str) -> Cluster {
    let mut cluster = filled(replicas, &[]);
    let operations = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let client = cluster.client();
    let began = Instant::now();
    let values = thread::scope(|scope| {
        let contenders = [1, 2].map(|id| {
            let client = cluster.client();
            let is_over = &is_over;
            scope.spawn(move || record_history(client, id, began, is_over))
        });
        let writer = scope.spawn(|| write_and_check(client, &operations, &is_over));
        let end = SetOnDrop(&is_over);
        for node in (0..3).cycle().take(rounds(3)).take_while(|_| !writer.is_finished()) {
            let wait_for_writes = |cluster: &Cluster| {
                let before = operations.load(Ordering::Relaxed);
                cluster.wait("the client writes", || {
                    operations.load(Ordering::Relaxed) > before + 1_000 || writer.is_finished()
                });
            };
            // Without replicas, the client waits for the stopped node.
            if replicas == "0" {
                wait_for_writes(&cluster);
                stop(&mut cluster, node);
            } else {
                stop(&mut cluster, node);
                wait_for_writes(&cluster);
            }
            cluster.run(node, 3);
            cluster.wait_ok();
        }
        drop(end);
        let history = contenders.map(|client| client.join().expect("a history")).concat();
        println!("the history has {} operations", history.len());
        assert_eq!(violations(&history).first(), None, "{}", cluster.output());
        writer.join().unwrap_or_else(|_| panic!("{}", cluster.output()))
    });
    let mut client = cluster.client();
    let wrong: Vec<usize> =
        (0..KEYS).filter(|number| read(&mut client, *number) != values[*number]).collect();
    assert!(wrong.is_empty(), "{} keys, such as {}\n{}", wrong.len(), wrong[0], cluster.output());
    cluster
}

#[test]
fn without_replicas_the_slots_wait_for_their_node() {
    let output = restart_under_load("0").output();
    assert!(
        output.contains("are not served until it returns") && !output.contains("migrated all slots"),
        "{output}"
    );
}

#[test]
fn with_replicas_no_key_is_ever_missing() {
    restart_under_load("1");
}

#[test]
fn with_replicas_only_the_difference_is_sent() {
    let mut cluster = filled("1", &[]);
    let sent = |cluster: &Cluster| {
        [0, 1]
            .map(|node| cluster.info(node, "cluster_stats_migrated_keys").parse::<usize>().expect("a number"))
    };
    let before = sent(&cluster);
    let expected = cluster_contents(&cluster);
    stop(&mut cluster, 2);
    cluster.run(2, 3);
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
    let sent = sent(&cluster).iter().sum::<usize>() - before.iter().sum::<usize>();
    assert!(sent < KEYS / 10, "{sent} keys were sent\n{}", cluster.output());
}

#[test]
fn the_copies_of_a_node_that_never_returns_are_remade_after_the_grace() {
    let mut cluster = Cluster::start(
        3,
        &["--dir", "{dir}", "--cluster-restart-grace", "1", "--cluster-failure-grace", "1"],
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    stop(&mut cluster, 2);
    cluster.wait("two nodes have a replica of each slot", || {
        let fields = ["cluster_slots_under_replicated", "cluster_replica_lag_ms"];
        (0..2).all(|node| {
            cluster.present_count(node) == 2 && fields.map(|field| cluster.info(node, field)) == ["0", "0"]
        })
    });
    cluster.wait_ok();
    assert_eq!(cluster_contents(&cluster).len(), KEYS);
}

/// The last node stops without a quorum. `subsets.rs` stops the nodes at once.
#[test]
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
        assert!(found == expected, "{replicas} replicas; {} keys\n{}", found.len(), cluster.output());
    }
}

/// The way of Kubernetes: every node gets SIGTERM and keeps its directory, also one that is removed.
#[test]
fn with_drain_after_some_nodes_drain_and_all_nodes_restart() {
    let mut cluster =
        Cluster::start(4, &[&["--dir", "{dir}", "--cluster-drain-after", "1"], SHORT_TIMEOUT].concat());
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (name(number), "0".to_owned())));
    let expected = cluster_contents(&cluster);
    stop(&mut cluster, 3);
    cluster.wait_ok();
    assert_eq!(cluster.members(0).len(), 3, "{}", cluster.output());

    for node in 0..3 {
        cluster.connect(node).check("CONFIG SET cluster-drain-after 3600 cluster-drain-timeout 3600", "OK");
    }
    cluster.signal(0, "TERM");
    cluster
        .wait("the first node has handed its slots over", || cluster.info(0, "cluster_slots_owned") == "0");
    cluster.stop_together(&[1, 2]);
    assert_eq!(cluster.wait_exit(0), Some(0));
    assert_eq!(cluster.output().matches("after cluster-drain-after").count(), 1, "{}", cluster.output());
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

/// A crash can come before a process has removed the snapshot of its predecessor, or an operator may put it back.
#[test]
fn a_snapshot_that_a_later_process_has_outdated_is_not_served() {
    for is_from_shutdown in [true, false] {
        let mut cluster = filled("0", SHORT_TIMEOUT);
        let path = cluster.dir(2).join(if is_from_shutdown { "dump.rdb.restart" } else { "dump.rdb" });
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
fn a_snapshot_that_a_node_does_not_load_is_kept() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}", "--save", "3600 1"]);
    cluster.wait_ok();
    assert!(cluster.output().contains("save does not protect a cluster"), "{}", cluster.output());
    cluster.connect(0).check_all("SET key value => OK\nSAVE => OK");
    cluster.kill(0);
    let of_node = fs::read(cluster.dir(0).join("dump.rdb")).expect("a snapshot");
    let (dir, path) = directory();
    start_loaded(&["--dir", &path]).connect().check_all("SET key single => OK\nSAVE => OK");
    let of_server = fs::read(dir.path().join("dump.rdb")).expect("a snapshot");

    let kept = [("dump.rdb.original", of_node), ("dump.rdb.original.2", of_server)];
    for (name, snapshot) in &kept {
        fs::write(cluster.dir(0).join("dump.rdb"), snapshot).expect("a file");
        cluster.run(0, 1);
        cluster.wait_ok();
        cluster.connect(0).check_all("DBSIZE => 0\nSAVE => OK");
        cluster.kill(0);
        let output = cluster.output();
        let is_warning =
            |line: &str| line.contains("WARN") && line.contains("larder import") && line.ends_with(name);
        assert!(output.lines().any(is_warning), "{output}");
    }
    for (name, snapshot) in kept {
        assert_eq!(fs::read(cluster.dir(0).join(name)).ok(), Some(snapshot), "{name}");
    }
}

/// A supervisor may kill a node before its clients have gone.
#[test]
fn the_snapshot_is_complete_while_the_node_lingers() {
    let mut cluster = filled("0", &["--cluster-linger", "3600", "--cluster-drain-timeout", "3600"]);
    let mut idle = cluster.connect(2);
    idle.check("PING", "PONG");
    cluster.signal(2, "TERM");
    cluster.wait("the snapshot is saved", || cluster.dir(2).join("dump.rdb.restart").exists());
    idle.check("PING", "PONG");
    cluster.kill(2);
    cluster.run(2, 3);
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), KEYS as i64, "{}", cluster.output());
}

/// The snapshot of the first node has the old values.
#[test]
fn a_key_deleted_in_the_absence_of_its_node_stays_deleted_after_all_restart() {
    let mut cluster = filled("1", SHORT_TIMEOUT);
    stop(&mut cluster, 2);
    let mut client = cluster.client();
    for number in 0..KEYS / 2 {
        let key = name(number);
        let command: &[&str] =
            if number % 2 == 0 { &["DEL", &key] } else { &["SET", &key, "brief", "PX", "2000"] };
        assert!(!client.cmd(command).is_error());
    }
    let expired = Instant::now() + Duration::from_millis(2_100);
    drop(client);
    cluster.stop_together(&[0, 1]);
    cluster.wait("the keys expire", || Instant::now() > expired);
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    let mut client = cluster.client();
    let wrong = (0..KEYS).find(|number| read(&mut client, *number).is_some() != (*number >= KEYS / 2));
    assert_eq!(wrong, None, "{}", cluster.output());
}

/// The last node stops without a quorum, so it cannot announce its restart.
#[test]
fn the_first_nodes_wait_for_a_late_one() {
    let mut cluster = filled("0", &[SHORT_TIMEOUT, &["--cluster-failure-grace", "0"]].concat());
    let expected = cluster_contents(&cluster);
    let late = 2;
    let slots = cluster.info(late, "cluster_slots_owned");
    cluster.stop_together(&[0, 1]);
    stop(&mut cluster, late);
    for node in [0, 1] {
        cluster.run(node, 3);
    }
    cluster.wait("only the slots of the late node wait", || {
        cluster.info(0, "cluster_placement_pending") == "0" && cluster.info(0, "cluster_slots_fail") == slots
    });
    cluster.run(late, 3);
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

/// A real load is too short to be observed. So a server in this process takes the node's address, with a set progress.
#[test]
fn the_status_shows_the_progress_of_a_restart() {
    let mut cluster = filled("1", &[]);
    stop(&mut cluster, 2);
    let address = cluster.address(2);
    let status = |node| larder(cluster.address(node), &["cluster", "status"]).all();
    cluster.wait("the node is expected back", || {
        status(0).contains(&format!("at {address} is not reachable yet"))
    });

    let bind = vec![BindAddress { ip: address.ip(), optional: false }];
    let config = Config { bind, port: address.port(), cluster_enabled: true, ..Config::default() };
    let hub = larder::app::build(Arc::new(ConfigStore::new(config.clone(), None)));
    hub.persistence.begin_load(1_000, hub.clock.wall_ms());
    hub.persistence.status().load.loaded_bytes = 250;
    let server = Server::start(Arc::clone(&hub), &config).expect("a server");
    for text in [status(0), status(2)] {
        assert!(text.contains("is loading the snapshot: 25 %, about ") && text.contains(" s left"), "{text}");
    }
    hub.shutdown_signal.request(ShutdownMode::Graceful, "the test");
    drop(server.wait());
    // A child that another test is starting has a copy of the listener until it runs its program.
    cluster.wait("the address is free", || cluster.dial(2).is_err());

    cluster.run(2, 3);
    cluster.wait_ok();
    let text = larder(cluster.address(0), &["cluster", "status"]).all();
    assert!(!text.contains("restart "), "{text}");
}

/// The backup has the state file, too, so nothing in the directory shows that another process has run since.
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
    let old = (0..KEYS).filter(|number| read(&mut client, *number).as_deref() == Some("0")).count();
    assert_eq!(old, 0, "{}", cluster.output());
}
