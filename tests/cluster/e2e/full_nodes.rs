//! Full clusters keep their keys, and the order of their eviction, while nodes come and go.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use support::client::Client;
use support::cluster::{Cluster, ClusterClient};
use support::invalidated_pages::{check_under_flood, flood, for_numbers, publish_and_invalidate};
use support::server::wait_until;
use support::server::{SetOnDrop, steady};

use super::gateway::databases::moves::move_database;

const VALUE_BYTES: usize = 4000;
/// More keys than three nodes hold.
const WRITTEN_KEYS: usize = 60_000;
/// The writer's pause after a failed write. At full speed, it would renew much of the other nodes'
/// keys until the failover. LRU would then empty the dead node's slots first, and that node would
/// not be full after its return.
const BACKOFF: Duration = Duration::from_millis(10);

fn keep_keys_through_changes(flags: &[&str]) {
    let mut cluster = Cluster::start(
        3,
        &[
            &[
                "--maxmemory",
                "128mb",
                "--compression",
                "no",
                "--cluster-node-timeout",
                "6000",
            ],
            flags,
        ]
        .concat(),
    );
    cluster.wait_ok();
    let value = "x".repeat(VALUE_BYTES);
    cluster.fill((0..WRITTEN_KEYS).map(|number| (format!("key:{number}"), value.clone())));
    let keys = steady("the number of keys", || cluster.key_count());
    assert!(
        (WRITTEN_KEYS * 3 / 4..WRITTEN_KEYS).contains(&(keys as usize)),
        "{keys} keys fit"
    );
    let is_over = AtomicBool::new(false);
    let written = AtomicUsize::new(0);
    // It learns each slot from a seed. A dead seed would fail writes to the other nodes, too, and
    // in a pattern that loads the slots unevenly.
    let mut writer = ClusterClient::new(vec![cluster.address(0), cluster.address(1)]);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let key = format!("new:{}", written.fetch_add(1, Ordering::Relaxed));
                match writer.try_cmd(&["SET", &key, &value]) {
                    Some(reply) => assert_eq!(reply.to_string(), "OK"),
                    None => thread::sleep(BACKOFF),
                }
            }
        });
        let check = |cluster: &Cluster, change: &str| {
            let goal = written.load(Ordering::Relaxed) + keys as usize / 10;
            let mut fewest = i64::MAX;
            cluster.wait("a tenth of the keys is replaced", || {
                fewest = fewest.min(cluster.key_count());
                written.load(Ordering::Relaxed) > goal
            });
            println!("{fewest} of {keys} keys after {change}");
            assert!(
                fewest * 100 >= keys * 98,
                "{fewest} of {keys} keys after {change}\n{}",
                cluster.output()
            );
        };
        let victim = cluster.id(2);
        cluster.kill(2);
        // A node shows the new table a moment before it counts the keys of its new slots.
        cluster.wait("the failover", || {
            (0..2).all(|number| {
                cluster.has_failed_over(number, &victim) && cluster.serves_its_slots(number)
            })
        });
        check(&cluster, "a crash");
        cluster.run(2, 3);
        cluster.wait_ok();
        check(&cluster, "the return");
        cluster.restart_in_turn();
        check(&cluster, "a rolling restart");
        cluster.join();
        cluster.wait_ok();
        check(&cluster, "a join");
    });
}

#[test]
#[ignore = "nightly"]
fn full_nodes_keep_their_keys_while_clients_write() {
    keep_keys_through_changes(&[]);
}

#[test]
#[ignore = "nightly: keeps both cores busy for a minute"]
fn full_nodes_with_volumes_keep_their_keys_while_clients_write() {
    keep_keys_through_changes(&["--dir", "{dir}"]);
}

/// The keys of each database that are in constant use.
const SESSIONS: usize = 200;

fn connect_to_database(cluster: &Cluster, database: usize) -> Client {
    let mut client = Client::connect((cluster.address(0).ip(), 6380).into()).expect("a connection");
    client.check(&format!("SELECT {database}"), "OK");
    client
}

/// Uses the sessions of a database, and writes values of mixed sizes beside them. They keep the
/// nodes full unless they are deleted again.
fn use_database(mut client: Client, deletes: bool, is_over: &AtomicBool) {
    let values = [100, 1000, 20_000, 20_000, 20_000, 50_000].map(|bytes| "x".repeat(bytes));
    for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        for (number, value) in values.iter().enumerate() {
            let reply = client.cmd(&["SET", &format!("result:{round}:{number}"), value]);
            assert_eq!(reply.to_string(), "OK");
        }
        if deletes {
            for_numbers(&mut client, &format!("DEL result:{round}:#"), values.len());
        }
        for_numbers(&mut client, "TOUCH session:#", SESSIONS);
    }
}

/// A node whose slots come or go is full of copies, and owns little more than database 1.
#[test]
#[ignore = "nightly"]
fn no_key_in_constant_use_is_evicted_in_restarts_drains_and_moves() {
    let flags = [
        "--maxmemory",
        "64mb",
        "--compression",
        "no",
        "--gateway-port",
        "6380",
        "--dir",
        "{dir}",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    let value = "x".repeat(VALUE_BYTES);
    cluster.fill((0..WRITTEN_KEYS / 2).map(|number| (format!("key:{number}"), value.clone())));

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        for database in [0, 1] {
            let mut client = connect_to_database(&cluster, database);
            for_numbers(&mut client, "INCR session:#", SESSIONS);
            let is_over = &is_over;
            scope.spawn(move || use_database(client, database == 1, is_over));
        }
        let check = |cluster: &Cluster, change: &str| {
            cluster.wait_ok();
            for database in [0, 1] {
                let mut client = connect_to_database(cluster, database);
                let found = for_numbers(&mut client, "EXISTS session:#", SESSIONS);
                let kept = found.iter().filter(|found| **found == 1).count();
                assert_eq!(kept, SESSIONS, "database {database} after {change}");
            }
        };

        // Node 0 has the gateway, so it stays.
        for round in 1..=10 {
            let node = 1 + round % 2;
            move_database(&cluster, 1, node);
            check(&cluster, &format!("move {round}"));

            assert_eq!(cluster.stop(node), Some(0));
            cluster.run(node, 3);
            check(&cluster, &format!("restart {round}"));

            cluster.connect(node).check("CLUSTER DRAIN FORCE", "OK");
            cluster.wait("the node has left", || cluster.present_count(0) == 2);
            assert_eq!(cluster.stop(node), Some(0));
            cluster.run(node, 3);
            check(&cluster, &format!("drain {round}"));
        }
    });
}

/// The keys reach the last node as changes of its primary, or as a copy.
#[test]
fn the_next_owner_evicts_in_the_order_of_the_last_use() {
    for replicas in ["1", "0"] {
        let flags = [
            "--maxmemory",
            "4mb",
            "--compression",
            "no",
            "--cluster-replicas",
            replicas,
            "--gateway-port",
            "6380",
            "--maxmemory-policy",
            "allkeys-lru",
        ];
        let mut cluster = Cluster::start(2, &flags);
        cluster.wait_ok();
        let mut client =
            Client::connect((cluster.address(0).ip(), 6380).into()).expect("a connection");
        for_numbers(&mut client, "SET session:# value", 100);
        for_numbers(&mut client, "GET session:#", 100);
        publish_and_invalidate(&mut client);
        for round in 0..20 {
            flood(&mut client, 1000 + round);
        }
        // The sessions are the oldest keys, unless the next owner knows of these reads.
        wait_until("the counters are older", || {
            !for_numbers(&mut client, "OBJECT IDLETIME tag:#", 100).contains(&0)
        });
        for_numbers(&mut client, "GET session:#", 100);

        assert_eq!(cluster.stop(1), Some(0));
        check_under_flood(&mut client);
        assert_eq!(for_numbers(&mut client, "EXISTS session:#", 100), [1; 100]);
    }
}

#[test]
fn replicas_learn_of_reads_while_clients_only_overwrite_keys() {
    let flags = [
        "--maxmemory",
        "4mb",
        "--compression",
        "no",
        "--gateway-port",
        "6380",
    ];
    let mut cluster = Cluster::start(2, &flags);
    cluster.wait_ok();
    let mut client = Client::connect((cluster.address(0).ip(), 6380).into()).expect("a connection");
    flood(&mut client, 0);
    for_numbers(&mut client, "SET session:# value", 100);
    for_numbers(&mut client, "GET session:#", 100);

    wait_until("the sessions are idle", || {
        for_numbers(&mut client, "OBJECT IDLETIME session:#", 100)
            .iter()
            .all(|&seconds| seconds >= 4)
    });
    for _ in 0..20 {
        flood(&mut client, 0);
    }
    client.check("SET marker value", "OK");
    for_numbers(&mut client, "GET session:#", 100);

    assert_eq!(cluster.stop(1), Some(0));
    let idle = for_numbers(&mut client, "OBJECT IDLETIME session:#", 100);
    let marker_idle = client.line("OBJECT IDLETIME marker").integer();
    assert!(
        idle.iter().all(|&seconds| seconds <= marker_idle + 1),
        "{idle:?}, {marker_idle}"
    );
}
