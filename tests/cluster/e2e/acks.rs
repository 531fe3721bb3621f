//! Replies that wait for replicas: acknowledged locks survive their node, and a replica that does not respond
//! delays only the replies that need it.

use std::thread;
use std::time::Duration;

use larder::client::connection::fields_of;

use crate::support::client::Client;
use crate::support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use crate::support::frame::Frame;

/// Clients that take locks at the same time.
const CLIENTS: usize = 4;
/// Locks that each of them takes before a node is killed.
const LOCKS_BEFORE: usize = 250;
/// Locks that each of them tries to take in all.
const LOCKS: usize = 750;
/// Longest wait for a reply. A suspended replica delays a reply for longer.
const REPLY_LIMIT: Duration = Duration::from_secs(10);
/// A reply that does not wait arrives within this time, unless the machine is busy.
const SOON: Duration = Duration::from_millis(300);

/// Takes some of a client's locks. Returns those that were certainly granted.
fn take_locks(client: &mut ClusterClient, owner: usize, numbers: std::ops::Range<usize>) -> Vec<String> {
    let names = numbers.map(|number| format!("lock:{owner}:{number}"));
    names.filter(|name| is_ok(client.try_cmd(&["SET", name, "mine", "NX"]))).collect()
}

fn is_ok(reply: Option<Frame>) -> bool {
    reply == Some(Frame::Simple("OK".to_owned()))
}

#[test]
fn granted_locks_survive_the_death_of_their_node() {
    let mut cluster = Cluster::start(3, SHORT_TIMEOUT);
    cluster.wait_ok();
    let mut clients: Vec<ClusterClient> = (0..CLIENTS).map(|_| cluster.client()).collect();
    let mut granted: Vec<String> = Vec::new();
    for (owner, client) in clients.iter_mut().enumerate() {
        granted.extend(take_locks(client, owner, 0..LOCKS_BEFORE));
    }
    assert_eq!(granted.len(), CLIENTS * LOCKS_BEFORE, "no node has failed yet");
    thread::scope(|scope| {
        let owners = clients.iter_mut().enumerate();
        let takers: Vec<_> = owners
            .map(|(owner, client)| scope.spawn(move || take_locks(client, owner, LOCKS_BEFORE..LOCKS)))
            .collect();
        cluster.kill(2);
        for taker in takers {
            granted.extend(taker.join().expect("the client ends"));
        }
    });
    cluster.wait_ok();
    let mut client = cluster.client();
    let lost = granted.iter().filter(|name| client.cmd(&["GET", name]) == Frame::Null).count();
    assert_eq!(lost, 0, "of {} locks\n{}", granted.len(), cluster.output());
}

/// Two nodes, whose patience keeps a suspended replica in sync. Returns the cluster, the replica, a client of the
/// primary and one of its keys.
fn start_pair() -> (Cluster, usize, Client, String) {
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    // The primary is the leader: without the leader, two nodes cannot go on.
    let leader = cluster.info(0, "cluster_leader");
    let replica = usize::from(cluster.connect(0).cmd(&["CLUSTER", "MYID"]).text() == leader);
    let mut client = cluster.connect(1 - replica);
    let is_local = |key: &String| is_ok(Some(client.cmd(&["SET", key, "v"])));
    let key = (0..100).map(|number| format!("key:{number}")).find(is_local).expect("a key of this node");
    assert_eq!(client.cmd(&["WAIT", "1", "0"]).integer(), 1);
    (cluster, replica, client, key)
}

#[test]
fn only_exclusive_replies_wait_for_a_suspended_replica() {
    let (cluster, replica, mut client, key) = start_pair();
    cluster.signal(replica, "STOP");
    client.limit_reading(REPLY_LIMIT);
    client.send(&["SET", &key, "w"]);
    assert!(is_ok(client.try_receive().ok()), "a plain write does not wait");
    client.send(&["WAIT", "1", "50"]);
    assert_eq!(client.try_receive().expect("the timeout expires").integer(), 0);
    client.send(&["SET", &key, "x", "XX"]);
    client.send(&["GET", &key]);
    client.limit_reading(SOON);
    assert!(client.try_receive().is_err(), "a conditional write waits, and so does the reply behind it");
    cluster.signal(replica, "CONT");
    client.limit_reading(REPLY_LIMIT);
    assert!(is_ok(client.try_receive().ok()), "{}", cluster.output());
    assert_eq!(client.receive().text(), "x");
    client.send(&["WAIT", "1", "0"]);
    assert_eq!(client.receive().integer(), 1);
}

#[test]
fn info_and_memory_stats_show_the_backlog_of_a_suspended_replica() {
    const WRITTEN_BYTES: usize = 4_000_000;
    let (cluster, replica, mut client, key) = start_pair();
    let backlogs = |client: &mut Client| {
        let info = fields_of(&client.line("INFO memory").text());
        let stats = client.line("MEMORY STATS");
        let stat = stats.items().chunks(2).find(|pair| pair[0].text() == "replication.backlog");
        let stat = stat.expect("the field exists")[1].integer() as usize;
        [info["mem_replication_backlog"].parse().expect("a number"), stat]
    };
    assert!(backlogs(&mut client).iter().all(|bytes| *bytes < WRITTEN_BYTES));
    cluster.signal(replica, "STOP");
    let value = "x".repeat(1_000);
    // One pipeline, so that a busy machine has the writes before the replica leaves the in-sync set.
    let count = WRITTEN_BYTES / value.len();
    let writes: String = (0..count).map(|number| format!("SET {{{key}}}{number} {value}\r\n")).collect();
    client.send_raw(writes.as_bytes());
    for _ in 0..count {
        client.expect("OK");
    }
    cluster.wait("the backlog has the writes", || {
        backlogs(&mut client).iter().all(|bytes| *bytes >= WRITTEN_BYTES)
    });
    cluster.signal(replica, "CONT");
    cluster.wait("the backlog is freed", || backlogs(&mut client).iter().all(|bytes| *bytes < WRITTEN_BYTES));
}
