//! With `save`, a slot that has lost its last copy starts from its newest snapshot.

use std::fs;

use crate::e2e::health::{PORTS, gateway, larder};
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::data::start_loaded;
use support::documents::count;
use support::files::directory;
use support::kept_keys::{add_jobs, assert_jobs, run_each, write_each};

const JOBS: usize = 500;
const DATABASES: [usize; 2] = [0, 1];

fn start(flags: &[&str]) -> Cluster {
    let common = ["--dir", "{dir}", "--save", "1 1"];
    let cluster = Cluster::start(3, &[PORTS, SHORT_TIMEOUT, &common, flags].concat());
    cluster.wait_ok();
    for db in DATABASES {
        add_jobs(&mut connect(&cluster, db), JOBS);
    }
    cluster
}

fn connect(cluster: &Cluster, db: usize) -> Client {
    let mut client = Client::connect(gateway(cluster, 0)).expect("a gateway");
    client.check(&format!("SELECT {db}"), "OK");
    client
}

/// Waits until each node has all its keys in a snapshot, without asking for one.
fn wait_for_snapshots(cluster: &Cluster) {
    cluster.wait("all changes are saved", || {
        (0..3).all(|number| count(&mut cluster.connect(number), "rdb_changes_since_last_save") == 0)
    });
}

fn crash(cluster: &mut Cluster, numbers: &[usize]) {
    for &number in numbers {
        cluster.kill(number);
    }
    for &number in numbers {
        cluster.run(number, 3);
    }
    cluster.wait_ok();
}

fn set_all(cluster: &Cluster, value: &str) {
    for db in DATABASES {
        write_each(
            &mut connect(cluster, db),
            &format!("HSET job:# data {value}"),
            0..JOBS,
        );
    }
}

#[track_caller]
fn assert_all(cluster: &Cluster, value: &str) {
    for db in DATABASES {
        let replies = run_each(&mut connect(cluster, db), "HGET job:# data", 0..JOBS);
        let equal = replies
            .iter()
            .filter(|it| it.to_string() == format!("\"{value}\""));
        assert_eq!(equal.count(), JOBS, "database {db}\n{}", cluster.output());
    }
}

#[track_caller]
fn assert_all_jobs(cluster: &Cluster) {
    for db in DATABASES {
        assert_jobs(&mut connect(cluster, db), JOBS);
    }
}

#[test]
fn jobs_outlast_repeated_crashes_of_all_nodes() {
    let mut cluster = start(&[]);
    wait_for_snapshots(&cluster);

    crash(&mut cluster, &[0, 1, 2]);
    assert_all_jobs(&cluster);
    cluster.wait("the status names the snapshots", || {
        let status = larder(cluster.address(0), &["status"]).stdout;
        ["restored", "database 1 with", " old"]
            .iter()
            .all(|part| status.contains(part))
    });

    crash(&mut cluster, &[2, 1, 0]);
    assert_all_jobs(&cluster);

    // The restored slots have replicas again.
    cluster.kill(1);
    cluster.wait_ok();
    assert_all_jobs(&cluster);
}

#[test]
fn a_further_crash_restores_the_newest_snapshots_in_any_order() {
    let mut cluster = start(&[]);
    wait_for_snapshots(&cluster);
    crash(&mut cluster, &[0, 1, 2]);
    set_all(&cluster, "new");
    wait_for_snapshots(&cluster);

    cluster.kill(0);
    cluster.kill(1);
    cluster.run(1, 3);
    cluster.wait("the first node has saved again", || {
        cluster.last_output(1).contains(" saved ")
    });
    cluster.run(0, 3);
    cluster.wait_ok();

    assert_all(&cluster, "new");
}

#[test]
fn a_crash_just_after_a_restart_keeps_what_the_stop_has_saved() {
    let mut cluster = start(&["--save", "9000 1"]);
    set_all(&cluster, "new");
    cluster.stop_together(&[0, 1, 2]);
    for number in 0..3 {
        // No other snapshot can be written now.
        fs::create_dir(cluster.dir(number).join("dump.rdb.tmp")).expect("a directory");
        cluster.run(number, 3);
    }
    cluster.wait_ok();

    crash(&mut cluster, &[0, 1, 2]);

    assert_all(&cluster, "new");
}

#[test]
fn a_live_copy_wins_over_a_snapshot() {
    let mut cluster = start(&[]);
    wait_for_snapshots(&cluster);
    for number in 0..3 {
        cluster
            .connect(number)
            .check("CONFIG SET save \"9000 1\"", "OK");
    }
    for db in DATABASES {
        connect(&cluster, db).check("FLUSHDB", "OK");
    }

    for number in 0..3 {
        crash(&mut cluster, &[number]);
    }

    for db in DATABASES {
        connect(&cluster, db).check("DBSIZE", "0");
    }
}

#[test]
fn a_node_without_replicas_returns_from_its_snapshot() {
    let mut cluster = start(&["--cluster-replicas", "0", "--cluster-failure-grace", "0"]);
    wait_for_snapshots(&cluster);

    let id = cluster.id(1);
    cluster.kill(1);
    cluster.wait("the node is absent", || {
        cluster
            .members(0)
            .iter()
            .any(|member| member.id == id && member.is_absent)
    });
    cluster.run(1, 3);
    cluster.wait_ok();

    assert_all_jobs(&cluster);
}

#[test]
fn the_snapshot_of_another_server_is_kept_and_restores_no_slot() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}", "--save", "1 1"]);
    cluster.wait_ok();
    cluster.kill(0);
    let dir = cluster.dir(0).display().to_string();
    let (other, path) = directory();
    let server = start_loaded(&["--dir", &path]);
    server
        .connect()
        .check_all("SET key single => OK\nSAVE => OK");
    fs::copy(other.path().join("dump.rdb"), format!("{dir}/dump.rdb")).expect("a copy");

    cluster.run(0, 1);
    cluster.wait_ok();

    cluster.connect(0).check("DBSIZE", "0");
    assert!(cluster.dir(0).join("dump.rdb.original").exists());
}

#[test]
fn without_replicas_and_snapshots_a_crashed_node_gets_no_grace() {
    let flags = ["--cluster-replicas", "0", "--cluster-failure-grace", "3600"];
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &flags].concat());
    cluster.wait_ok();

    cluster.kill(1);

    cluster.wait_ok();
}
