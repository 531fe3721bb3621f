//! With the settings of docs/guides/clients.md, cluster clients notice a host that answers nothing.
//!
//! In the mode `frozen`, a program writes keys on all nodes and prints `filled`. The test suspends
//! a node, and ends standard input. The program then starts an exchange of its keys again and
//! again, and prints `: ok` when one has succeeded. Each client has a cluster of its own, so that
//! the time is its own, too.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::clients::availability::programs;
use crate::clients::callers::{has_node, has_python, script};
use crate::clients::load::Load;
use larder::config::Config;
use support::cluster::Cluster;
use support::nightly::assert_within;

/// The time that the guide promises.
const RECOVERY_LIMIT: Duration = Duration::from_secs(10);

/// `program` gets the addresses of all nodes, separated by commas.
fn recovers(name: &str, program: impl FnOnce(&str) -> Command) {
    let timeout_ms = Config::default().cluster_node_timeout.to_string();
    let cluster = Cluster::start(3, &["--cluster-node-timeout", &timeout_ms]);
    cluster.wait_ok();
    let addresses = [0, 1, 2].map(|number| cluster.address(number).to_string());
    let mut load = Load::start(name, &mut program(&addresses.join(",")));
    load.wait_for("filled");

    // Some clients always ask the first address for the slots.
    cluster.signal(0, "STOP");
    let began = Instant::now();
    load.finish();
    assert_within(&format!("{name} recovers"), began.elapsed(), RECOVERY_LIMIT);
}

#[test]
#[ignore = "nightly"]
fn redis_py_recovers() {
    if has_python() {
        let client = ["python", "redis_py.py", "sync"];
        recovers("redis-py", |addresses| {
            script(addresses, 3, client, "3", "frozen")
        });
    }
}

#[test]
#[ignore = "nightly"]
fn ioredis_and_node_redis_recover() {
    if has_node() {
        for (name, package) in [("ioredis", "ioredis"), ("node-redis", "redis")] {
            let client = ["node", "node.js", package];
            recovers(name, |addresses| {
                script(addresses, 3, client, "3", "frozen")
            });
        }
    }
}

#[test]
#[ignore = "nightly"]
fn go_redis_jedis_and_lettuce_recover() {
    for name in ["go-redis", "Jedis", "Lettuce"] {
        let Some([(_, java), (_, go), _]) = programs() else {
            return;
        };
        let mut program = if name == "go-redis" { go } else { java };
        recovers(name, |addresses| {
            program.args(["frozen", addresses, name]);
            program
        });
    }
}
