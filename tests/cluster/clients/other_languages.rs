//! redis-cli, redis-benchmark, redis-py, node-redis, ioredis and phpredis against clusters of
//! server processes.
//!
//! Each client finds every slot and follows migrations. No caller sees an error while a node joins
//! and another leaves. `.ci/run nightly` installs these programs; without `CI=true` a test with a
//! missing program is skipped.

use std::collections::HashSet;
use std::process::Command;

use crate::clients::callers::{self, has_node, has_python};
use crate::clients::load::Load;
use support::cluster::{Cluster, LINGER};
use support::nightly::is_nightly;
use support::paths::in_repository;
use support::tool;

/// Keys that redis-cli writes, with a new connection for each redirect. The scripts write one key
/// for each of the 16384 slots.
const KEYS: usize = 2_000;

fn has_php() -> bool {
    tool::is_installed(
        "php",
        &["-r", "exit(class_exists('RedisCluster') ? 0 : 1);"],
    )
}

/// Cluster sizes that every client is tested against. The clients of `rust.rs` always meet five
/// nodes, too.
fn sizes() -> Vec<usize> {
    if is_nightly() { vec![3, 5] } else { vec![3] }
}

fn cluster_of(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes, &[]);
    cluster.wait_ok();
    cluster
}

fn script(cluster: &Cluster, client: [&str; 3], protocol: &str, mode: &str) -> Command {
    callers::script(cluster.address(0), cluster.len(), client, protocol, mode)
}

/// The output of a program that must succeed.
#[track_caller]
fn succeed(cluster: &Cluster, command: &mut Command, input: &[u8]) -> String {
    let finished = tool::run(command, input);
    assert!(
        finished.status.success(),
        "{command:?}: {}\n{}",
        finished.all(),
        cluster.output()
    );
    finished.all()
}

#[track_caller]
fn works(clients: &[[&str; 3]]) {
    for nodes in sizes() {
        let cluster = cluster_of(nodes);
        for client in clients {
            for protocol in ["2", "3"] {
                let text = succeed(
                    &cluster,
                    &mut script(&cluster, *client, protocol, "all"),
                    b"",
                );
                assert!(text.contains(": ok"), "{text}");
            }
        }
    }
}

fn cli(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> String {
    succeed(cluster, Command::new("redis-cli").args(arguments), input)
}

/// The number of keys on each node.
fn keys(cluster: &Cluster) -> Vec<i64> {
    let running = cluster.running().into_iter();
    running
        .map(|number| cluster.connect(number).cmd(&["DBSIZE"]).integer())
        .collect()
}

#[test]
#[ignore = "nightly"]
fn glide_reaches_all_nodes_if_replicas_are_announced() {
    if !tool::is_installed(&callers::python(), &["-c", "import glide"]) {
        return;
    }
    let cluster = Cluster::start(3, &["--cluster-announce-replicas", "yes"]);
    cluster.wait_ok();
    let address = cluster.address(0);
    let mut glide = Command::new(callers::python());
    glide.arg(in_repository("tests/cluster/clients/glide_replicas.py"));
    succeed(
        &cluster,
        glide.args([address.ip().to_string(), address.port().to_string()]),
        b"",
    );
    assert_eq!(keys(&cluster), [0; 3], "FLUSHALL has left keys");
}

#[test]
fn redis_cli_follows_every_slot_and_checks_the_cluster() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    for size in sizes() {
        cli_works(size);
    }
}

fn cli_works(nodes: usize) {
    let cluster = cluster_of(nodes);
    let address = cluster.address(0);
    let host = address.ip().to_string();
    let port = address.port().to_string();
    let on = ["-c", "-h", &host, "-p", &port];
    let written: String = (0..KEYS)
        .map(|number| format!("SET key:{number} v{number}\n"))
        .collect();
    let said = cli(&cluster, &on, written.as_bytes());
    assert_eq!(said.lines().filter(|line| *line == "OK").count(), KEYS);
    let read: String = (0..KEYS)
        .map(|number| format!("GET key:{number}\n"))
        .collect();
    let said = cli(&cluster, &on, read.as_bytes());
    let values: HashSet<&str> = said.lines().filter(|line| line.starts_with('v')).collect();
    assert_eq!(values.len(), KEYS);
    let said = cli(
        &cluster,
        &on,
        b"GET {t}1\nMULTI\nSET {t}1 1\nINCR {t}1\nEXEC\n",
    );
    assert!(said.contains("OK\nQUEUED\nQUEUED\nOK\n2"), "{said}");

    let address = address.to_string();
    let said = cli(&cluster, &["--cluster", "check", &address], b"");
    assert!(
        said.contains("[OK] All nodes agree about slots configuration."),
        "{said}"
    );
    assert!(said.contains("[OK] All 16384 slots covered."), "{said}");
    assert!(
        !said.contains("[ERR]") && !said.contains("[WARNING]"),
        "{said}"
    );
    let said = cli(&cluster, &["--cluster", "info", &address], b"");
    assert!(
        said.contains(&format!("[OK] {} keys in {nodes} masters.", KEYS + 1)),
        "{said}"
    );
    let said = cli(&cluster, &["--cluster", "call", &address, "DBSIZE"], b"");
    let counts = said
        .lines()
        .filter_map(|line| line.rsplit_once(": ")?.1.parse::<usize>().ok());
    assert_eq!(counts.sum::<usize>(), KEYS + 1, "{said}");
    cli(&cluster, &["--cluster", "call", &address, "FLUSHALL"], b"");
    assert_eq!(keys(&cluster), vec![0; nodes]);
}

#[test]
#[ignore = "nightly"]
fn redis_benchmark_loads_all_nodes() {
    if !tool::is_installed("redis-benchmark", &["--version"]) {
        return;
    }
    for size in sizes() {
        benchmark_works(size);
    }
}

fn benchmark_works(nodes: usize) {
    let cluster = cluster_of(nodes);
    let address = cluster.address(1);
    let host = address.ip().to_string();
    let port = address.port().to_string();
    for options in [
        vec!["-P", "16"],
        vec!["--threads", "2", "-P", "4"],
        vec!["-3"],
    ] {
        let mut command = Command::new("redis-benchmark");
        command.args([
            "--cluster",
            "-h",
            &host,
            "-p",
            &port,
            "-t",
            "set,get,incr",
            "-q",
            "--csv",
        ]);
        let said = succeed(
            &cluster,
            command.args(["-n", "10000", "-r", "100000"]).args(options),
            b"",
        );
        assert!(
            said.contains(&format!("Cluster has {nodes} master nodes")),
            "{said}"
        );
        assert!(
            !said.to_lowercase().contains("error") && !said.contains("WARN"),
            "{said}"
        );
        assert_eq!(
            said.lines()
                .filter(|line| line.starts_with('"') && !line.contains("rps"))
                .count(),
            3
        );
    }
    assert!(
        keys(&cluster).iter().all(|count| *count > 1000),
        "{:?}",
        keys(&cluster)
    );
}

#[test]
fn redis_py_works_with_all_slots() {
    if has_python() {
        let file = "redis_py.py";
        works(&[["python", file, "sync"], ["python", file, "asyncio"]]);
    }
}

#[test]
fn node_redis_and_ioredis_work_with_all_slots() {
    if has_node() {
        works(&[["node", "node.js", "redis"], ["node", "node.js", "ioredis"]]);
    }
}

/// phpredis speaks RESP2 only. Version 5.3 crashes when a node leaves, so that it is tested on a
/// stable cluster.
#[test]
#[ignore = "nightly"]
fn phpredis_works_with_all_slots() {
    if has_php() {
        for nodes in sizes() {
            let cluster = cluster_of(nodes);
            let client = ["php", "phpredis.php", "phpredis"];
            let text = succeed(&cluster, &mut script(&cluster, client, "2", "all"), b"");
            assert!(text.contains(": ok"), "{text}");
        }
    }
}

#[test]
#[ignore = "nightly"]
fn no_caller_notices_nodes_that_join_leave_and_restart() {
    let mut clients = Vec::new();
    if has_python() {
        let file = "redis_py.py";
        clients.extend([
            (["python", file, "sync"], "2"),
            (["python", file, "asyncio"], "3"),
        ]);
    }
    // node-redis keeps commands to a vanished node until they time out. It sees no error only if it
    // learns of every migration before the node leaves.
    if has_node() {
        let file = "node.js";
        clients.extend([
            (["node", file, "ioredis"], "2"),
            (["node", file, "redis"], "3"),
        ]);
    }
    let mut cluster = Cluster::start(3, LINGER);
    cluster.wait_ok();
    let start = |(client, protocol): &([&str; 3], &str)| {
        let name = format!("{} over RESP{protocol}", client[2]);
        Load::start(&name, &mut script(&cluster, *client, protocol, "load"))
    };
    let mut loads: Vec<Load> = clients.iter().map(start).collect();
    for load in &mut loads {
        load.wait_for("filled");
    }
    cluster.join();
    println!("a fourth node serves after {:?}", cluster.wait_ok());
    // The second node leaves, because the clients know the cluster through the first.
    assert_eq!(cluster.stop(1), Some(0), "{}", cluster.output());
    cluster.wait_ok();
    cluster.restart_in_turn();
    for load in loads {
        load.finish();
    }
    if !clients.is_empty() {
        assert_eq!(keys(&cluster).iter().sum::<i64>(), 16_384);
    }
}
