//! The place of the databases 1 to 15, as operators and cluster clients see it.

use serde_json::json;

use crate::e2e::health::{PORTS, gateway, larder, status_json};
use support::client::Client;
use support::cluster::Cluster;
use support::documents::noise;

/// Moves database 1 to a node, and waits for the end of the move.
#[track_caller]
pub(super) fn move_database(cluster: &Cluster, number: usize) {
    for words in [
        &["cluster", "move-database", "1", &cluster.id(number)][..],
        &["cluster", "wait"],
    ] {
        let finished = larder(cluster.address(0), words);
        assert!(finished.status.success(), "{}", finished.all());
    }
}

#[test]
#[ignore = "nightly"]
fn a_database_is_placed_at_its_first_use_and_moved_by_a_command() {
    let cluster = Cluster::start(3, PORTS);
    cluster.wait_ok();
    let mut operator = cluster.connect(0);
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a gateway");
    client.check_all("SELECT 1 => OK\nPING => PONG\nFLUSHALL => OK");
    operator.check("CLUSTER DATABASES", "[]");
    client.check_all("RPUSH queue a b => 2\nSET other c => OK");
    cluster.wait_ok();

    for number in [1, 2] {
        let id = cluster.id(number);
        move_database(&cluster, number);
        let status = status_json(cluster.address(0));
        assert_eq!(
            status["databases"],
            json!([{ "database": 1, "node": id, "target": id }]),
            "{status}"
        );
        client.check("LLEN queue", "2");

        let mut owner = cluster.connect(number);
        let databases = owner.line("CLUSTER DATABASES").to_string().replace('"', "");
        assert!(
            databases.contains("keys, 2, bytes, ") && !databases.contains("replicas, []"),
            "{databases}"
        );
        owner.check("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot");
        assert_eq!(cluster.info(number, "cluster_slots_assigned"), "16384");
        assert!(
            owner
                .line("CLUSTER NODES")
                .text()
                .split([' ', '-', '\n'])
                .all(|word| word != "16384")
        );
    }
    let text = larder(cluster.address(0), &["cluster", "status"]).stdout;
    let row = text
        .lines()
        .skip_while(|line| !line.starts_with("database"))
        .nth(1)
        .expect("a table of databases");
    assert!(
        row.starts_with("1 ") && row.ends_with(&cluster.id(2)[..8]),
        "{text}"
    );

    let id = cluster.id(0);
    operator.check(
        &format!("CLUSTER MOVE-DATABASE 0 {id}"),
        "-ERR the database must be an integer from 0 to 15, and not 0, which is spread over all nodes",
    );
    operator.check("CLUSTER MOVE-DATABASE 1 x", "-ERR Unknown node x");
}

#[test]
#[ignore = "nightly"]
fn a_node_with_a_large_database_gets_fewer_hash_slots() {
    let flags = [
        "--maxmemory",
        "64mb",
        "--cluster-replicas",
        "0",
        "--dir",
        "{dir}",
    ];
    let mut cluster = Cluster::start(2, &[PORTS, &flags].concat());
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a gateway");
    client.check("SELECT 1", "OK");
    // Between one and two eighths of the memory.
    for number in 0..10 {
        client.check(&format!("SETRANGE {number} 999999 x"), "1000000");
    }
    let shares = |cluster: &Cluster| {
        let mut slots = [0, 1].map(|number| cluster.info(number, "cluster_slots_owned"));
        slots.sort();
        slots
    };
    cluster.wait("the weights are 7 to 8", || {
        shares(&cluster) == ["7646", "8738"]
    });
    // The load falls slowly. A restart must not forget it, because full nodes would have no room
    // for the slots that move.
    client.check("DEL 0 1 2 3 4", "5");
    cluster.stop_together(&[0, 1]);
    for number in [0, 1] {
        cluster.run(number, 2);
    }
    cluster.wait_ok();
    assert_eq!(shares(&cluster), ["7646", "8738"]);
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a gateway");
    client.check_all("SELECT 1 => OK\nDBSIZE => 5");
}

/// Copies of hash slots would have to wait.
#[test]
#[ignore = "nightly"]
fn a_database_moves_to_a_full_node_at_once() {
    let cluster = Cluster::start(
        2,
        &[PORTS, &["--maxmemory", "16mb", "--cluster-replicas", "0"]].concat(),
    );
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a gateway");
    for (database, keys) in [(0, 900), (1, 20)] {
        client.check(&format!("SELECT {database}"), "OK");
        for number in 0..keys {
            assert!(
                !client
                    .cmd(&["SET", &format!("key:{number}"), &noise(number, 50_000)])
                    .is_error()
            );
        }
    }
    for number in [0, 1] {
        move_database(&cluster, number);
    }
}
