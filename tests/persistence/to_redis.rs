//! The ways back to Redis: a Redis as a replica, `redis-cli --rdb`, and `larder export`.

use std::process::Command;

use crate::data::{
    assert_equal, contents, fill_all_types, info, larder, start_loaded, wait_for_info, wait_for_writes,
    while_writing,
};
use crate::from_redis::cluster_contents;
use crate::snapshots::directory;
use crate::support::cluster::Cluster;
use crate::support::server::{Server, wait_until};
use crate::support::tool;

#[test]
fn redis_replicates_a_server_under_load() {
    let Some(redis) = Server::start_redis(&[]) else { return };
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut replica = redis.connect();
    fill_all_types(&mut client);
    while_writing(server.address(), |writes| {
        replica.check(&format!("REPLICAOF 127.0.0.1 {}", server.port()), "OK");
        wait_for_info(&mut replica, "master_link_status", "up");
        wait_for_writes(writes);
    });
    client.check_all("SELECT 1 => OK\nSET other database => OK");
    let expected = contents(&mut client, 2);
    wait_until("the replica has all changes", || contents(&mut replica, 2) == expected);
    assert!(replica.line("FUNCTION LIST").to_string().contains("answers"));
    assert!(
        info(&mut client, "slave0").starts_with(&format!("ip=127.0.0.1,port={},state=online", redis.port()))
    );
    server
        .connect()
        .check("PSYNC ? -1", "-ERR snapshots are sent without a length: send REPLCONF CAPA EOF first");
    server.connect().check("REPLCONF listening-port 1 capa eof", "OK");

    client.check_all("FUNCTION FLUSH => OK\nFLUSHALL => OK\nSET after flush => OK");
    wait_until("the replica has a new snapshot", || replica.line("DBSIZE").to_string() == "1");
    assert!(replica.line("FUNCTION LIST").items().is_empty());
    replica.check("REPLICAOF NO ONE", "OK");
    wait_for_info(&mut client, "connected_slaves", "0");
}

#[test]
fn redis_cli_fetches_a_snapshot() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    let (_dir, dir) = directory();
    fill_all_types(&mut server.connect());
    let fetched = tool::run(
        Command::new("redis-cli").args(["-p", &server.port(), "--rdb", &format!("{dir}/dump.rdb")]),
        b"",
    );
    assert!(fetched.status.success(), "{}", fetched.all());
    assert_equal(
        &contents(&mut start_loaded(&["--dir", &dir]).connect(), 1),
        &contents(&mut server.connect(), 1),
    );
}

/// Redis refuses a file with a key that appears twice.
#[test]
fn an_export_has_each_key_of_a_cluster_once_while_slots_migrate() {
    let mut cluster = Cluster::start(3, &["--save-max-rate", "1mb"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    cluster.fill((0..20_000).map(|number| (format!("key:{number}"), format!("{number:050}"))));
    let expected = cluster_contents(&cluster);
    cluster.join();
    let output = larder(cluster.address(0), &["export", &format!("{dir}/dump.rdb")]).all();
    assert!(output.contains("exported 20000 keys"), "{output}");
    let Some(redis) = Server::start_redis(&["--dir", &dir]) else { return };
    wait_for_info(&mut redis.connect(), "loading", "0");
    assert_equal(&contents(&mut redis.connect(), 1), &expected);
}

#[test]
fn an_export_finds_the_slots_of_a_node_that_leaves_before_its_turn() {
    let mut cluster = Cluster::start(3, &["--save-max-rate", "1kb"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    cluster.fill((0..20_000).map(|number| (format!("key:{number}"), format!("{number:050}"))));
    let seed = cluster.address(0);
    let export = std::thread::spawn(move || larder(seed, &["export", &format!("{dir}/dump.rdb")]).all());
    let is_exported = |node: &usize| cluster.connect(*node).line("CLIENT LIST").text().contains("sync ");
    cluster.wait("the export has begun", || (0..3).any(|node| is_exported(&node)));
    let leaving = (0..3).find(|node| !is_exported(node)).expect("one node at a time");
    assert_eq!(cluster.stop(leaving), Some(0));
    for node in cluster.running() {
        cluster.connect(node).check("CONFIG SET save-max-rate 0", "OK");
    }
    let output = export.join().expect("the export ends");
    assert!(output.contains("exported 20000 keys"), "{output}");
}
