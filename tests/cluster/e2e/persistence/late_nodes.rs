//! Nodes that return late: the others serve their copies, a slow load is waited for, and lost keys
//! stay in a file.

use std::net::SocketAddr;

use larder::base::rng::Rng;
use larder::base::slot::slot_of;
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::data::{assert_equal, contents, fill_strings, larder};
use support::frame::Frame;

use crate::e2e::persistence::from_redis::cluster_contents;

const GATEWAY_PORT: u16 = 6380;
const DATABASES: usize = 4;

fn start(replicas: &str, grace: &str, flags: &[&str]) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let own = [
        "--dir",
        "{dir}",
        "--gateway-port",
        &port,
        "--cluster-replicas",
        replicas,
    ];
    let waits = [
        "--cluster-restart-grace",
        grace,
        "--cluster-failure-grace",
        grace,
    ];
    let cluster = Cluster::start(3, &[flags, &own, &waits].concat());
    cluster.wait_ok();
    cluster
}

fn gateway(cluster: &Cluster, node: usize) -> Client {
    Client::connect(SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT)).expect("the gateway")
}

fn stop(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.stop(node), Some(0), "{}", cluster.output());
}

/// The slots gather on the last node that stops. The deletion misses the copy of the first one.
#[test]
fn two_nodes_that_have_stopped_first_serve_all_keys_without_the_last() {
    // The waits for the first two nodes must not end, however slow the machine is.
    let mut cluster = start("1", "600", SHORT_TIMEOUT);
    let mut client = gateway(&cluster, 1);
    for (db, letter) in (0..DATABASES).zip('a'..) {
        client.check(&format!("SELECT {db}"), "OK");
        fill_strings(&mut client, if db == 0 { 600 } else { 20 }, letter);
    }
    client.check("SELECT 0", "OK");
    cluster.wait_ok();
    // The other keys of its slot would be left only on the last node.
    let is_alone_on_first = |key: &String| {
        let slot = slot_of(key.as_bytes()).number().to_string();
        cluster
            .connect(0)
            .cmd(&["CLUSTER", "COUNTKEYSINSLOT", &slot])
            == Frame::Integer(1)
            && !cluster.connect(0).cmd(&["EXISTS", key]).is_error()
    };
    let deleted = (0..600)
        .map(|number| format!("key:{number}"))
        .find(is_alone_on_first)
        .expect("a key");
    stop(&mut cluster, 0);
    client.check(&format!("DEL {deleted}"), "1");
    let expected = contents(&mut client, DATABASES);
    drop(client);
    stop(&mut cluster, 1);
    stop(&mut cluster, 2);

    // The last node had no quorum to record its stop, so the next leader decides on its wait.
    for node in [0, 1] {
        cluster.run_with_flags(
            node,
            3,
            &[
                "--cluster-restart-grace",
                "4",
                "--cluster-failure-grace",
                "4",
            ],
        );
    }
    cluster.wait_ok();
    assert_equal(&contents(&mut gateway(&cluster, 0), DATABASES), &expected);
}

/// No wait counts without a quorum, so the load has begun before the wait for it does.
#[test]
#[ignore = "nightly"]
fn a_node_is_waited_for_while_it_loads() {
    const KEYS: usize = 3_600;
    let mut cluster = start("0", "7", SHORT_TIMEOUT);
    let mut rng = Rng::seeded(1);
    // Progress is counted in sections of a megabyte, after compression.
    let mut value = || {
        (0..625)
            .map(|_| format!("{:016x}", rng.next_u64()))
            .collect::<String>()
    };
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), value())));
    cluster.stop_together(&[0, 1, 2]);

    cluster.run_with_flags(2, 3, &["--debug-load-delay", "12000"]);
    cluster.wait("the load has begun", || {
        cluster.output().contains("loading ")
    });
    for node in [0, 1] {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), KEYS as i64, "{}", cluster.output());
}

#[test]
#[ignore = "nightly"]
fn a_snapshot_with_keys_that_the_cluster_did_not_take_can_be_imported() {
    let mut cluster = start("0", "1", &[]);
    fill_strings(&mut gateway(&cluster, 0), 300, 'a');
    let expected = cluster_contents(&cluster);
    stop(&mut cluster, 2);
    cluster.wait_ok();
    let lost = expected.len() as i64 - cluster.key_count();
    assert!(lost > 0);

    cluster.run(2, 3);
    cluster.wait_ok();
    let warning = format!("the cluster did not take {lost} keys");
    cluster.wait("the log names the keys", || {
        cluster.output().contains(&warning)
    });
    let file = cluster
        .dir(2)
        .join("dump.rdb.restart.original")
        .display()
        .to_string();
    let import = larder(cluster.address(0), &["import", &file]);
    assert!(import.status.success(), "{}", import.all());
    assert_equal(&cluster_contents(&cluster), &expected);
}
