//! Replies that wait for replicas. A replica that does not respond delays only the replies that
//! need it.

use std::net::SocketAddr;
use std::time::Duration;

use larder::command::admin::flush::FLUSHED_IN_PLACE_MAX;
use larder::redis_client::connection::fields_of;

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::frame::Frame;

/// Longest wait for a reply. A suspended replica delays a reply for longer.
const REPLY_LIMIT: Duration = Duration::from_secs(10);
/// A reply that does not wait arrives within this time, unless the machine is busy.
const SOON: Duration = Duration::from_millis(300);

fn is_ok(reply: Option<Frame>) -> bool {
    reply == Some(Frame::Simple("OK".to_owned()))
}

/// Two nodes, whose patience keeps a suspended replica in sync. Returns the cluster, the replica, a
/// client of the primary and one of its keys.
fn start_pair(flags: &[&str]) -> (Cluster, usize, Client, String) {
    let cluster = Cluster::start(2, flags);
    cluster.wait_ok();
    // The primary is the leader: without the leader, two nodes cannot go on.
    let leader = cluster.info(0, "cluster_leader");
    let replica = usize::from(cluster.connect(0).cmd(&["CLUSTER", "MYID"]).text() == leader);
    let mut client = cluster.connect(1 - replica);
    let is_local = |key: &String| is_ok(Some(client.cmd(&["SET", key, "v"])));
    let key = (0..100)
        .map(|number| format!("key:{number}"))
        .find(is_local)
        .expect("a key of this node");
    assert_eq!(client.cmd(&["WAIT", "1", "0"]).integer(), 1);
    (cluster, replica, client, key)
}

#[test]
fn an_overwrite_waits_for_a_suspended_replica() {
    let (cluster, replica, mut client, key) = start_pair(&[]);
    cluster.signal(replica, "STOP");
    client.limit_reading(REPLY_LIMIT);
    client.send(&["SET", &format!("{{{key}}}new"), "w"]);
    assert!(
        is_ok(client.try_receive().ok()),
        "the SET of a new key does not wait"
    );
    client.send(&["WAIT", "1", "50"]);
    assert_eq!(
        client.try_receive().expect("the timeout expires").integer(),
        0
    );
    client.send(&["SET", &key, "x"]);
    client.send(&["GET", &key]);
    client.limit_reading(SOON);
    assert!(
        client.try_receive().is_err(),
        "an overwrite waits, and so does the reply behind it"
    );
    cluster.signal(replica, "CONT");
    client.limit_reading(REPLY_LIMIT);
    assert!(is_ok(client.try_receive().ok()), "{}", cluster.output());
    assert_eq!(client.receive().text(), "x");
    client.send(&["WAIT", "1", "0"]);
    assert_eq!(client.receive().integer(), 1);
}

/// The simulated network refuses no connections. Without that sign, the reply would take half of
/// the node timeout.
#[test]
fn a_replica_whose_port_is_closed_stops_counting_at_once() {
    let mut cluster = Cluster::start(
        3,
        &["--cluster-replicas", "2", "--cluster-node-timeout", "60000"],
    );
    cluster.wait_ok();
    let leader = cluster.info(0, "cluster_leader");
    let follower = usize::from(cluster.connect(0).cmd(&["CLUSTER", "MYID"]).text() == leader);
    let mut client = cluster.connect(2);
    let is_local = |key: &String| is_ok(Some(client.cmd(&["SET", key, "0"])));
    let key = (0..100)
        .map(|number| format!("key:{number}"))
        .find(is_local)
        .expect("a key of this node");
    assert_eq!(client.cmd(&["WAIT", "2", "0"]).integer(), 2);
    cluster.kill(follower);
    client.limit_reading(REPLY_LIMIT);
    client.send(&["DEL", &key]);
    assert_eq!(
        client
            .try_receive()
            .expect("the replica has left the in-sync set")
            .integer(),
        1
    );
}

#[test]
fn purged_keys_are_gone_at_the_replicas() {
    const KEYS: usize = 100;
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let names = |prefix: &'static str| (0..KEYS).map(move |number| format!("{prefix}:{number}"));
    cluster.fill(
        names("old")
            .chain(names("kept"))
            .map(|name| (name, "v".to_owned())),
    );
    let mut readers = [0, 1].map(|node| cluster.connect(node));
    for reader in &mut readers {
        reader.check("READONLY", "OK");
    }
    let mut all_reply = |prefix, expected: &str| {
        let has_all = |reader: &mut Client| {
            names(prefix).all(|name| reader.cmd(&["GET", &name]).to_string() == expected)
        };
        readers.iter_mut().all(has_all)
    };
    cluster.wait("both nodes have all keys", || {
        all_reply("old", r#""v""#) && all_reply("kept", r#""v""#)
    });
    cluster
        .connect(0)
        .check("PURGE PREFIX old:", &KEYS.to_string());
    assert!(all_reply("old", "nil") && all_reply("kept", r#""v""#));
}

#[test]
#[ignore = "nightly"]
fn info_and_memory_stats_show_the_backlog_of_a_suspended_replica() {
    const WRITTEN_BYTES: usize = 4_000_000;
    let (cluster, replica, mut client, key) = start_pair(&["--cluster-write-acks", "none"]);
    let backlogs = |client: &mut Client| {
        let info = fields_of(&client.line("INFO memory").text());
        let stats = client.line("MEMORY STATS");
        let stat = stats
            .items()
            .chunks(2)
            .find(|pair| pair[0].text() == "replication.backlog");
        let stat = stat.expect("the field exists")[1].integer() as usize;
        [
            info["mem_replication_backlog"].parse().expect("a number"),
            stat,
        ]
    };
    assert!(
        backlogs(&mut client)
            .iter()
            .all(|bytes| *bytes < WRITTEN_BYTES)
    );
    cluster.signal(replica, "STOP");
    let value = "x".repeat(1_000);
    // One pipeline, so that a busy machine has the writes before the replica leaves the in-sync
    // set.
    let count = WRITTEN_BYTES / value.len();
    let writes: String = (0..count)
        .map(|number| format!("SET {{{key}}}{number} {value}\r\n"))
        .collect();
    client.send_raw(writes.as_bytes());
    for _ in 0..count {
        client.expect("OK");
    }
    cluster.wait("the backlog has the writes", || {
        backlogs(&mut client)
            .iter()
            .all(|bytes| *bytes >= WRITTEN_BYTES)
    });
    cluster.signal(replica, "CONT");
    cluster.wait("the backlog is freed", || {
        backlogs(&mut client)
            .iter()
            .all(|bytes| *bytes < WRITTEN_BYTES)
    });
}

/// The number of replicas in INFO.
fn connected_replicas(client: &mut Client) -> i64 {
    fields_of(&client.line("INFO replication").text())["connected_slaves"]
        .parse()
        .expect("a number")
}

#[test]
#[ignore = "nightly"]
fn a_served_pop_in_a_database_waits_for_a_suspended_replica() {
    const GATEWAY_PORT: u16 = 6380;
    let port = GATEWAY_PORT.to_string();
    let (cluster, replica, mut client, _) =
        start_pair(&[SHORT_TIMEOUT, &["--gateway-port", &port]].concat());
    let primary = 1 - replica;
    client.check(
        &format!("CLUSTER MOVE-DATABASE 1 {}", cluster.id(primary)),
        "OK",
    );
    cluster.wait("the database is placed", || {
        !client.line("CLUSTER DATABASES").items().is_empty()
    });
    let [mut producer, mut worker] = [(); 2].map(|()| {
        let gateway = SocketAddr::new(cluster.address(primary).ip(), GATEWAY_PORT);
        let mut client = Client::connect(gateway).expect("a gateway");
        client.check("SELECT 1", "OK");
        client
    });
    worker.send_line("BLPOP jobs 0");
    cluster.wait("the worker is blocked", || {
        fields_of(&client.line("INFO clients").text())["blocked_clients"] == "1"
    });
    cluster.signal(replica, "STOP");
    producer.send_line("RPUSH jobs first");
    worker.expect(r#"["jobs", "first"]"#);
    assert_eq!(
        connected_replicas(&mut client),
        0,
        "the job was delivered without the replica"
    );
}

#[test]
#[ignore = "nightly"]
fn a_flush_that_drops_copies_waits_for_a_suspended_replica() {
    let (cluster, replica, mut client, _) = start_pair(SHORT_TIMEOUT);
    cluster.fill(
        (0..FLUSHED_IN_PLACE_MAX * 9 / 4).map(|number| (format!("key:{number}"), String::new())),
    );
    assert!(client.line("DBSIZE").integer() > FLUSHED_IN_PLACE_MAX as i64);
    cluster.wait_ok();
    assert_eq!(connected_replicas(&mut client), 1);
    cluster.signal(replica, "STOP");
    client.check("FLUSHALL", "OK");
    assert_eq!(
        connected_replicas(&mut client),
        0,
        "the flush was acknowledged without the replica"
    );
}

#[test]
#[ignore = "nightly"]
fn unconditional_sets_wait_and_a_pipeline_stops_once_the_replica_lags() {
    const WRITES: usize = 20_000;
    let (cluster, replica, mut client, key) = start_pair(&[]);
    let mut observer = cluster.connect(1 - replica);
    cluster.signal(replica, "STOP");
    client.check(&format!("SET {{{key}}}first v"), "OK");
    // The replica lags by this time afterwards.
    client.check("WAIT 1 500", "0");
    let writes: String = (0..WRITES)
        .map(|number| format!("SET {{{key}}}{number} v\r\n"))
        .collect();
    client.send_raw(writes.as_bytes());
    client.limit_reading(SOON);
    let has_reply = client.try_receive().is_ok();
    let keys = observer.line("DBSIZE").integer();
    assert_eq!(connected_replicas(&mut observer), 1);
    assert!(!has_reply, "an unconditional SET waits");
    assert!(keys < WRITES as i64, "the pipeline has run to its end");
    cluster.signal(replica, "CONT");
    client.limit_reading(REPLY_LIMIT);
    for _ in 0..WRITES {
        client.expect("OK");
    }
}

/// Redisson does this after each lock and unlock.
#[test]
#[ignore = "nightly"]
fn wait_returns_the_number_of_replicas_that_info_and_role_report() {
    for (nodes, replicas) in [(3, 1), (4, 2), (3, 0)] {
        let cluster = Cluster::start(nodes, &["--cluster-replicas", &replicas.to_string()]);
        cluster.wait_ok();
        let mut client = cluster.connect(0);
        assert_eq!(connected_replicas(&mut client), replicas, "{nodes} nodes");
        assert_eq!(
            client.line("ROLE").items()[2].items().len() as i64,
            replicas
        );
        let wait = format!("WAIT {replicas} 0");
        assert_eq!(client.line(&wait).integer(), replicas, "without a write");
        for number in 0..30 {
            client.line(&format!("SET key:{number} v"));
            assert_eq!(client.line(&wait).integer(), replicas, "{nodes} nodes");
        }
    }
}
