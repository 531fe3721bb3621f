//! The ways from a cluster back to Redis: `larder export`, and a Redis as the replica of a node.

use support::cluster::Cluster;
use support::data::{assert_equal, contents, larder, wait_for_info};
use support::files::directory;
use support::server::Server;
use support::transfer::follow;

use crate::e2e::persistence::from_redis::cluster_contents;

/// Redis refuses a file with a key that appears twice.
#[test]
#[ignore = "nightly"]
fn an_export_has_each_key_of_a_cluster_once_while_slots_migrate() {
    let mut cluster = Cluster::start(3, &["--save-max-rate", "1mb"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    cluster.fill((0..20_000).map(|number| (format!("key:{number}"), format!("{number:050}"))));
    let expected = cluster_contents(&cluster);
    cluster.join();
    let output = larder(cluster.address(0), &["export", &format!("{dir}/dump.rdb")]).all();
    assert!(output.contains("exported 20,000 keys"), "{output}");
    let Some(redis) = Server::start_redis(&["--dir", &dir]) else {
        return;
    };
    wait_for_info(&mut redis.connect(), "loading", "0");
    assert_equal(&contents(&mut redis.connect(), 1), &expected);
}

#[test]
#[ignore = "nightly"]
fn an_export_finds_the_slots_of_a_node_that_leaves_before_its_turn() {
    let mut cluster = Cluster::start(3, &["--save-max-rate", "1kb"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    cluster.fill((0..20_000).map(|number| (format!("key:{number}"), format!("{number:050}"))));
    let seed = cluster.address(0);
    let export =
        std::thread::spawn(move || larder(seed, &["export", &format!("{dir}/dump.rdb")]).all());
    let is_exported = |node: &usize| {
        cluster
            .connect(*node)
            .line("CLIENT LIST")
            .text()
            .contains("sync ")
    };
    cluster.wait("the export has begun", || {
        (0..3).any(|node| is_exported(&node))
    });
    let leaving = (0..3)
        .find(|node| !is_exported(node))
        .expect("one node at a time");
    assert_eq!(cluster.stop(leaving), Some(0));
    for node in cluster.running() {
        cluster
            .connect(node)
            .check("CONFIG SET save-max-rate 0", "OK");
    }
    let output = export.join().expect("the export ends");
    assert!(output.contains("exported 20,000 keys"), "{output}");
}

#[test]
#[ignore = "nightly"]
fn a_replica_of_a_cluster_node_counts_in_wait_and_gets_the_messages_of_all_nodes() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    follow(&redis, cluster.address(0));
    let mut client = cluster.connect(0);
    wait_for_info(&mut client, "connected_slaves", "2");
    let is_own = |number: &usize| !client.line(&format!("SET key:{number} value")).is_error();
    let number = (0..100).find(is_own).expect("a key of this node");
    client.check("WAIT 2 0", "2");
    let mut subscriber = redis.connect();
    subscriber.check(&format!("GET key:{number}"), "\"value\"");
    subscriber.check("SUBSCRIBE news", r#"["subscribe", "news", 1]"#);
    cluster.connect(1).check("PUBLISH news hello", "0");
    subscriber.expect(r#"["message", "news", "hello"]"#);
}
