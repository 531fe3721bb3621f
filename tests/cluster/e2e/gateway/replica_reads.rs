//! Reads do not wait for a node that does not answer. These clusters are patient, so no failover
//! helps them.

use std::net::SocketAddr;

use larder::base::limits::BACKLOG_MAX_BYTES;

use super::{METRICS_PORT, ONE_WORKER, connect, key_of, list, metric, owner, start_measured};
use support::client::{Client, encode};
use support::cluster::Cluster;
use support::http;

const KEYS: usize = 30;

fn replica_reads(cluster: &Cluster, number: usize) -> usize {
    let address = SocketAddr::new(cluster.address(number).ip(), METRICS_PORT);
    let (_, page) = http::get(address, "/metrics").expect("metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix("larder_gateway_replica_reads_total "));
    value
        .and_then(|value| value.parse().ok())
        .expect("the metric")
}

/// Writes keys whose values are their names, and waits until the replicas have them.
fn fill(cluster: &Cluster, database: usize) -> Vec<String> {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let mut client = connect(cluster, 0);
    client.check(&format!("SELECT {database}"), "OK");
    for key in &keys {
        client.check(&format!("SET {key} {key} NX"), "OK");
    }
    keys
}

/// The node that has database 1.
fn owner_of_database(cluster: &Cluster) -> usize {
    let has_keys = |number: &usize| {
        cluster
            .connect(*number)
            .line("INFO keyspace")
            .text()
            .contains("db1:")
    };
    (0..3).find(has_keys).expect("a node has the database")
}

/// Reads all keys at each other gateway: one by one, in a pipeline, and in one command.
fn read_without(cluster: &Cluster, lost: usize, database: usize, keys: &[String]) {
    for number in (0..3).filter(|number| *number != lost) {
        let mut client = connect(cluster, number);
        client.check(&format!("SELECT {database}"), "OK");
        for key in keys {
            client.check(&format!("GET {key}"), &format!("\"{key}\""));
        }
        client.send_raw(
            &keys
                .iter()
                .flat_map(|key| encode(&["GET", key]))
                .collect::<Vec<u8>>(),
        );
        for key in keys {
            client.expect(&format!("\"{key}\""));
        }
        assert_eq!(
            list(&client.line(&format!("MGET {}", keys.join(" ")))),
            keys
        );
        assert!(replica_reads(cluster, number) > 0, "node {number}");
    }
}

#[test]
#[ignore = "nightly"]
fn replicas_answer_for_a_killed_leader() {
    for flags in [
        &["--guard", "yes"][..],
        &["--cluster-write-acks", "all"],
        &["--cluster-write-acks", "all", "--cluster-replicas", "2"],
    ] {
        let mut cluster = start_measured(flags);
        let keys = fill(&cluster, 0);
        let leader = cluster.leader();
        cluster.kill(leader);
        read_without(&cluster, leader, 0, &keys);
    }
}

#[test]
#[ignore = "nightly"]
fn a_replica_answers_for_the_keys_of_a_database_but_not_for_its_size() {
    let mut cluster = start_measured(&[]);
    let keys = fill(&cluster, 1);
    cluster.wait_ok();
    let lost = owner_of_database(&cluster);
    cluster.kill(lost);
    read_without(&cluster, lost, 1, &keys);
    let mut client = connect(&cluster, (lost + 1) % 3);
    client.check("SELECT 1", "OK");
    client.check("CONFIG SET gateway-hold-timeout 300", "OK");
    assert!(
        client
            .line("DBSIZE")
            .to_string()
            .starts_with("-CLUSTERDOWN")
    );
}

#[test]
#[ignore = "nightly"]
fn replicas_answer_for_a_suspended_node_but_never_before_a_write_of_the_connection() {
    let cluster = start_measured(&[]);
    let mut keys = fill(&cluster, 0);
    let written = key_of(&cluster, 2);
    keys.retain(|key| *key != written);
    cluster.signal(2, "STOP");
    let mut writer = connect(&cluster, 0);
    writer.send_raw(
        &[
            encode(&["SET", &written, "new"]),
            encode(&["GET", &written]),
        ]
        .concat(),
    );
    read_without(&cluster, 2, 0, &keys);
    cluster.signal(2, "CONT");
    // On a busy machine, the link may have timed out with the write.
    if let Some(reply) = writer.reply_or_close() {
        assert_eq!(reply.to_string(), "OK");
        writer.expect(r#""new""#);
    }
}

#[test]
#[ignore = "nightly"]
fn no_replica_answers_without_acknowledgements_or_to_a_client_that_caches() {
    for (acks, first) in [("none", "PING"), ("auto", "CLIENT TRACKING on BCAST")] {
        let mut cluster = start_measured(&["--cluster-write-acks", acks]);
        let key = key_of(&cluster, 2);
        let mut client = connect(&cluster, 0).hello3();
        assert!(!client.line(first).is_error());
        client.check("CONFIG SET gateway-hold-timeout 300", "OK");
        cluster.kill(2);
        assert!(
            client
                .cmd(&["GET", &key])
                .to_string()
                .starts_with("-CLUSTERDOWN"),
            "{acks}"
        );
    }
}

/// The write and the read share the gateway's link to the primary.
#[test]
#[ignore = "nightly"]
fn a_read_passes_the_write_of_another_client_that_waits_for_a_suspended_replica() {
    let cluster = start_measured(ONE_WORKER);
    let mut replica = cluster.connect(2);
    replica.check("READONLY", "OK");
    let mut candidates = (0..).map(|number| format!("key:{number}"));
    let is_suitable = |key: &String| {
        owner(&cluster, key) == cluster.address(1) && !replica.cmd(&["GET", key]).is_error()
    };
    let deleted = candidates
        .find(is_suitable)
        .expect("each node has replicas at each other one");
    let read = format!("{{{deleted}}}read");
    let mut writer = connect(&cluster, 0);
    writer.check(&format!("MSETNX {deleted} v {read} v"), "1");
    cluster.signal(2, "STOP");
    writer.send(&["DEL", &deleted]);
    let mut primary = cluster.connect(1);
    cluster.wait("the key is deleted", || {
        primary.cmd(&["EXISTS", &deleted]).integer() == 0
    });
    connect(&cluster, 0).check(&format!("GET {read}"), "\"v\"");
    let info = primary.line("INFO replication").text();
    assert!(
        info.contains("connected_slaves:1\r\n"),
        "the read has waited for the removal of the replica"
    );
}

/// Suspends node 1 while `send` sends requests for its key to the first gateway, and until a
/// replica has answered another client. Checks the `replies` to these requests, and returns the
/// statistics of the commands at all nodes.
///
/// A busy machine may stretch the pause until the gateway closes the link. That attempt does not
/// count.
fn send_during_pause(
    cluster: &Cluster,
    send: impl Fn(&mut Client, &str),
    replies: &[&str],
) -> String {
    let key = key_of(cluster, 1);
    // The reply to a conditional write waits for the replica.
    assert!(
        !connect(cluster, 0)
            .line(&format!("SET {{{key}}}other value NX"))
            .is_error()
    );
    let mut received = Vec::new();
    cluster.wait(
        "a replica answers before the link to the primary times out",
        || {
            let mut client = connect(cluster, 0);
            // This opens the link.
            client.cmd(&["DEL", &key]);
            for number in 0..3 {
                cluster.connect(number).check("CONFIG RESETSTAT", "OK");
            }
            let forwarded = || metric(cluster, r#"larder_gateway_requests_total{where="remote"}"#);
            let before = forwarded();
            cluster.signal(1, "STOP");
            // This write fails if the link does.
            let mut probe = connect(cluster, 0);
            probe.send(&["SET", &format!("{{{key}}}probe"), "value"]);
            cluster.wait("the first write is forwarded", || forwarded() > before);
            send(&mut client, &key);
            cluster.wait("the requests are forwarded", || {
                forwarded() > before + replies.len()
            });
            connect(cluster, 0).check(&format!("GET {{{key}}}other"), "\"value\"");
            cluster.signal(1, "CONT");
            received = replies
                .iter()
                .map_while(|_| Some(client.reply_or_close()?.to_string()))
                .collect();
            probe
                .reply_or_close()
                .is_some_and(|reply| !reply.is_error())
        },
    );
    assert_eq!(received, replies);
    [0, 1, 2]
        .map(|number| cluster.connect(number).line("INFO commandstats").text())
        .concat()
}

/// The gateways of this cluster wait for a silent link for a second. A failover still takes longer
/// than the timeout of a link.
fn start_for_pauses() -> Cluster {
    start_measured(&[ONE_WORKER, &["--cluster-node-timeout", "16000"]].concat())
}

/// A replica may lack a write that the primary has acknowledged.
#[test]
#[ignore = "nightly"]
fn a_read_behind_a_write_runs_once_at_the_primary() {
    let send = |client: &mut Client, key: &str| {
        client.send_raw(format!("SET {key} new\r\nSTRLEN {key}\r\n").as_bytes());
    };
    let cluster = start_for_pauses();
    let statistics = send_during_pause(&cluster, send, &["OK", "3"]);
    let rows: Vec<&str> = statistics
        .lines()
        .filter(|row| row.contains("strlen:"))
        .collect();
    assert!(
        matches!(rows[..], [row] if row.contains(":calls=1,")),
        "{rows:?}"
    );
}

#[test]
#[ignore = "nightly"]
fn a_read_passes_writes_that_fill_the_link_to_a_suspended_node() {
    let value = "x".repeat(BACKLOG_MAX_BYTES);
    send_during_pause(
        &start_for_pauses(),
        |client, key| client.send(&["SET", key, &value]),
        &["OK"],
    );
}
