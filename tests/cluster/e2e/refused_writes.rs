//! Writes that are refused before they run: the replica has no room, or `min-replicas-to-write` is
//! not met.

use crate::e2e::health::{PORTS, gateway};
use support::client::Client;
use support::cluster::Cluster;
use support::documents::noise;

const NO_ROOM: &str = "OOM command not allowed when the replica of its key has no room.";
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
const NO_EVICTION: &[&str] = &["--maxmemory-policy", "noeviction"];

fn connect(cluster: &Cluster, number: usize, db: usize) -> Client {
    let mut client = Client::connect(gateway(cluster, number)).expect("a gateway");
    client.check(&format!("SELECT {db}"), "OK");
    client
}

/// Two nodes. Node 0 has database 1, and node 1 its replica.
fn start_pair(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(2, &[PORTS, &["--cluster-weight", "1"], flags].concat());
    cluster.wait_ok();
    cluster
        .connect(0)
        .check(&format!("CLUSTER MOVE-DATABASE 1 {}", cluster.id(0)), "OK");
    cluster.wait_ok();
    cluster
}

/// A key of database 0 that a node owns.
fn key_of(cluster: &Cluster, number: usize) -> String {
    let mut client = cluster.connect(number);
    let mut keys = (0..1000).map(|index| format!("key:{index}"));
    keys.find(|key| !client.cmd(&["EXISTS", key]).is_error())
        .expect("the node has slots")
}

#[track_caller]
fn assert_refused(client: &mut Client, line: &str, error: &str) {
    let reply = client.line(line);
    assert!(
        reply.is_error() && reply.to_string().contains(error),
        "{line}: {reply}"
    );
}

/// Checks that RPUSH is refused alone, in a script and in a transaction.
#[track_caller]
fn assert_push_is_refused(client: &mut Client, key: &str, error: &str) {
    let length = client.cmd(&["LLEN", key]).integer();
    assert_refused(client, &format!("RPUSH {key} job"), error);
    assert_refused(
        client,
        &format!("EVAL \"return redis.call('RPUSH', KEYS[1], 'job')\" 1 {key}"),
        error,
    );
    client.check("MULTI", "OK");
    // A gateway queues the commands for another node, which refuses them at EXEC.
    let replies = [
        client.line(&format!("RPUSH {key} job")),
        client.line("EXEC"),
    ]
    .map(|reply| reply.to_string());
    assert!(
        replies[1].starts_with("-EXECABORT") && replies.concat().contains(error),
        "{replies:?}"
    );
    client.check(
        &format!("EVAL \"return redis.call('LLEN', KEYS[1])\" 1 {key}"),
        &length.to_string(),
    );
}

#[test]
#[ignore = "nightly"]
fn a_queue_stops_growing_before_its_replica_drops_the_copy() {
    let pinned: &[&str] = &["--prefix-rule", "queue EVICT no"];
    for flags in [NO_EVICTION, &["--maxmemory-policy", "volatile-lru"], pinned] {
        let cluster = start_pair(flags);
        cluster.connect(1).check("CONFIG SET maxmemory 8mb", "OK");
        let mut client = connect(&cluster, 0, 1);
        let mut replies = (0..400)
            .map(|number| client.cmd(&["RPUSH", "queue", &noise(number, 50_000)]))
            .enumerate();
        let (acknowledged, refusal) = replies
            .find(|(_, reply)| reply.is_error())
            .expect("a refused push");
        assert!(
            refusal.to_string().contains(NO_ROOM) && acknowledged > 20,
            "{acknowledged}: {refusal}"
        );
        client.check("LLEN queue", &acknowledged.to_string());
        let databases = cluster.connect(0).line("CLUSTER DATABASES").to_string();
        assert!(
            databases.contains(&cluster.id(1)),
            "{flags:?}: the replica has left: {databases}"
        );

        client.check("DEL queue", "1");
        cluster.wait("the replica has room again", || {
            !client.line("RPUSH queue job").is_error()
        });
    }
}

#[test]
#[ignore = "nightly"]
fn only_protected_writes_that_add_data_need_room_at_a_replica() {
    let cluster = start_pair(NO_EVICTION);
    let key = key_of(&cluster, 0);
    let mut client = connect(&cluster, 0, 1);
    client.check("RPUSH queue a b c", "3");
    cluster.connect(1).check("CONFIG SET maxmemory 1", "OK");
    // The first write that reaches the replica costs it its copy, and it has no room for a new one.
    cluster.wait("writes are refused", || {
        client.line("RPUSH queue job").is_error()
    });
    assert_push_is_refused(&mut client, "queue", NO_ROOM);
    assert_refused(&mut client, "SET plain v", NO_ROOM);
    assert_refused(&mut connect(&cluster, 1, 1), "RPUSH queue job", NO_ROOM);
    client.check_all("LPOP queue => \"a\"\nEXPIRE queue 9000 => 1");

    let mut direct = cluster.connect(0);
    assert_push_is_refused(&mut direct, &key, NO_ROOM);
    assert_refused(&mut direct, &format!("SET {key} v NX"), NO_ROOM);
    direct.check_all(&format!(
        "SET {key} v => OK\nDEL {key} => 1\nCONFIG SET cluster-write-acks none => OK"
    ));
    assert!(!client.line("RPUSH queue job").is_error());
    direct.check("CONFIG SET cluster-write-acks auto", "OK");
    assert_refused(&mut client, "RPUSH queue job", NO_ROOM);

    direct.check("CLUSTER SET-REPLICAS 0", "OK");
    cluster.wait("writes need no replica", || {
        !client.line("RPUSH queue job").is_error()
    });
    cluster.connect(1).check("CONFIG SET maxmemory 256mb", "OK");
    direct.check("CLUSTER SET-REPLICAS 1", "OK");
    cluster.wait_ok();
    cluster.wait("writes go on", || {
        !client.line("RPUSH queue job").is_error()
    });
}

#[test]
fn min_replicas_to_write_counts_the_running_replicas() {
    let flags = [
        "--dir",
        "{dir}",
        "--cluster-replicas",
        "2",
        "--min-replicas-to-write",
        "2",
    ];
    let mut cluster = Cluster::start(3, &[PORTS, NO_EVICTION, &flags].concat());
    cluster.wait_ok();
    let [near, far] = [0, 1].map(|number| key_of(&cluster, number));
    let [mut client, mut in_database] = [0, 1].map(|db| connect(&cluster, 0, db));
    client.check_all(&format!("RPUSH {near} a => 1\nRPUSH {far} a => 1"));
    in_database.check("RPUSH queue a", "1");
    let mut queued = cluster.connect(0);
    queued.check_all(&format!("MULTI => OK\nDEL {near} => QUEUED"));

    let stopped = cluster.id(2);
    assert_eq!(cluster.stop(2), Some(0));
    cluster.wait("the node is absent", || {
        (0..2).all(|number| cluster.has_failed_over(number, &stopped))
    });
    queued.check(
        "EXEC",
        &format!("-EXECABORT Transaction discarded because of: {NO_REPLICAS}"),
    );
    for key in [&near, &far] {
        assert_push_is_refused(&mut client, key, NO_REPLICAS);
        client.check(&format!("DEL {key}"), &format!("-{NO_REPLICAS}"));
    }
    assert_push_is_refused(&mut in_database, "queue", NO_REPLICAS);
    for line in [
        "FLUSHALL",
        "FLUSHDB",
        "PURGE PREFIX key:",
        &format!("MSET {near} 1 {far} 2"),
    ] {
        assert_refused(&mut client, line, NO_REPLICAS);
    }
    client.check_all("DBSIZE => 2\nPUBLISH news text => 0");

    // A change at one node holds at all of them.
    for (change, is_refused) in [
        ("min-replicas-max-lag 0", false),
        ("min-slaves-max-lag 5", true),
        ("min-slaves-to-write 1", false),
    ] {
        cluster
            .connect(0)
            .check(&format!("CONFIG SET {change}"), "OK");
        cluster.wait(change, || {
            client.line(&format!("RPUSH {far} b")).is_error() == is_refused
        });
    }
}
