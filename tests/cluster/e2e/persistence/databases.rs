//! The databases 1 to 15 of a cluster in snapshots and restarts.

use std::fs;
use std::net::SocketAddr;

use larder::base::rng::Rng;
use support::client::Client;
use support::cluster::Cluster;
use support::data::{assert_equal, contents, fill_strings, info, pipeline, start_loaded};
use support::files::directory;
use support::frame::Frame;
use support::server::Server;

const GATEWAY_PORT: u16 = 6380;

fn start(nodes: usize, flags: &[&str]) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let cluster = Cluster::start(
        nodes,
        &[&["--dir", "{dir}", "--gateway-port", &port], flags].concat(),
    );
    cluster.wait_ok();
    cluster
}

fn gateway(cluster: &Cluster) -> Client {
    Client::connect(SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT)).expect("the gateway")
}

/// Gives the same keys other values in each of the first databases.
fn fill(client: &mut Client, databases: usize) {
    for (db, letter) in (0..databases).zip('a'..) {
        client.check(&format!("SELECT {db}"), "OK");
        fill_strings(client, 20, letter);
        client.check_all(&format!("RPUSH queue {db} => 1\nEXPIRE key:0 1000 => 1"));
    }
}

/// Each node is the primary of at least one database.
fn restart_one_and_all(replicas: &str, databases: usize) {
    let mut cluster = start(
        3,
        &["--cluster-replicas", replicas, "--cluster-linger", "1"],
    );
    fill(&mut gateway(&cluster), databases);
    let expected = contents(&mut gateway(&cluster), databases);
    assert_eq!(expected.len(), 21 * databases);
    let assert_kept = |cluster: &Cluster| {
        cluster.wait_ok();
        assert_equal(&contents(&mut gateway(cluster), databases), &expected);
    };
    assert_kept(&cluster);

    assert_eq!(cluster.stop(1), Some(0), "{}", cluster.output());
    cluster.run(1, 3);
    assert_kept(&cluster);

    cluster.stop_together(&[0, 1, 2]);
    for node in 0..3 {
        cluster.run(node, 3);
    }
    assert_kept(&cluster);
}

#[test]
#[ignore = "nightly"]
fn databases_without_replicas_survive_restarts() {
    restart_one_and_all("0", 16);
}

#[test]
#[ignore = "nightly"]
fn databases_with_replicas_survive_restarts() {
    restart_one_and_all("1", 4);
}

#[test]
#[ignore = "nightly"]
fn a_busy_database_is_saved_with_whole_transactions_and_its_number() {
    const ACCOUNTS: u64 = 10_000;
    let cluster = start(1, &["--save-max-rate", "300kb"]);
    let mut client = gateway(&cluster);
    let mut rng = Rng::seeded(1);
    client.check("SELECT 3", "OK");
    pipeline(
        &mut client,
        (0..ACCOUNTS).map(|number| format!("SET account:{number} 100")),
    );
    cluster
        .connect(0)
        .check("BGSAVE", "Background saving started");
    while info(&mut client, "rdb_bgsave_in_progress") == "1" {
        let transfer = |_| {
            let [from, to] = [rng.below(ACCOUNTS), rng.below(ACCOUNTS)];
            [
                "MULTI",
                &format!("DECR account:{from}"),
                &format!("INCR account:{to}"),
                "EXEC",
            ]
            .map(String::from)
        };
        pipeline(&mut client, (0..20).flat_map(transfer));
    }
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");

    let (dir, path) = directory();
    fs::copy(cluster.dir(0).join("dump.rdb"), dir.path().join("dump.rdb")).expect("a snapshot");
    let single = start_loaded(&["--dir", &path]);
    let mut client = single.connect();
    client.check_all("DBSIZE => 0\nSELECT 3 => OK");
    let names = (0..ACCOUNTS).map(|number| format!("account:{number}"));
    let request: Vec<String> = ["MGET".to_owned()].into_iter().chain(names).collect();
    let balance = |value: &Frame| value.text().parse::<i64>().expect("a number");
    assert_eq!(
        client
            .cmd(&request)
            .items()
            .iter()
            .map(balance)
            .sum::<i64>(),
        100 * ACCOUNTS as i64
    );
}

#[test]
#[ignore = "nightly"]
fn a_node_keeps_a_snapshot_of_redis_for_an_import() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    fill(&mut redis.connect(), 3);
    redis.connect().check("SAVE", "OK");
    let mut cluster = start(1, &[]);
    cluster.kill(0);
    fs::copy(
        redis.dir().join("dump.rdb"),
        cluster.dir(0).join("dump.rdb"),
    )
    .expect("a snapshot");
    cluster.run(0, 1);
    cluster.wait_ok();
    assert!(contents(&mut gateway(&cluster), 3).is_empty());
    assert!(
        cluster.output().contains("`larder import` loads them"),
        "{}",
        cluster.output()
    );
    assert!(cluster.dir(0).join("dump.rdb.original").exists());
}
