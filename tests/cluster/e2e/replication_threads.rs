//! Nodes with eight workers and with one replicate each other. They differ in their numbers of
//! shards and of replication threads, so a changeset of one node spans several shards of the other,
//! and is applied beside other changesets.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use support::client::{Client, encode};
use support::cluster::Cluster;
use support::frame::Frame;
use support::server::SetOnDrop;

/// Hash tags of one node. A round has a transaction for each of them, in one pipeline.
const TAGS: usize = 64;
/// Counters that a transaction increases. A few transactions exceed one step of a replica.
const COUNTERS: usize = 50;
/// Rounds that are acknowledged before the primary is killed.
const ROUNDS_MIN: usize = 20;

/// Three nodes with eight workers, and one with a single worker, which is the last.
fn start() -> Cluster {
    // The load must not cost a node its lease on a busy machine.
    let flags = [
        "--threads",
        "8",
        "--cluster-write-acks",
        "all",
        "--cluster-node-timeout",
        "6000",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    cluster.join_with(&["--threads", "1"]);
    cluster.wait_ok();
    cluster
}

/// Hash tags in the slots of a node.
fn own_tags(client: &mut Client) -> Vec<String> {
    let tags = (0..).map(|number| format!("{{{number}}}"));
    tags.filter(|tag| !client.cmd(&["EXISTS", tag]).is_error())
        .take(TAGS)
        .collect()
}

fn counters(tag: &str) -> impl Iterator<Item = String> {
    (0..COUNTERS).map(move |number| format!("{tag}:{number}"))
}

/// Sends rounds until the connection ends or `is_over` is set, and counts those that are
/// acknowledged.
fn write_rounds(mut client: Client, tags: &[String], rounds: &AtomicUsize, is_over: &AtomicBool) {
    let mut requests = Vec::new();
    for tag in tags {
        requests.push(encode(&["MULTI"]));
        requests.extend(counters(tag).map(|key| encode(&["INCR", &key])));
        requests.push(encode(&["RPUSH", tag, "round"]));
        requests.push(encode(&["EXEC"]));
    }
    let pipeline = requests.concat();
    while !is_over.load(Ordering::Relaxed) && client.try_send_raw(&pipeline).is_ok() {
        for _ in &requests {
            let Ok(reply) = client.try_receive() else {
                return;
            };
            assert!(!reply.is_error(), "{reply}");
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
}

fn transactions_survive_the_death_of(victim: usize) {
    let mut cluster = start();
    let mut writer = cluster.connect(victim);
    let tags = own_tags(&mut writer);
    let rounds = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _running = SetOnDrop(&is_over);
        let writing = scope.spawn(|| write_rounds(writer, &tags, &rounds, &is_over));
        cluster.wait("rounds are acknowledged", || {
            writing.is_finished() || rounds.load(Ordering::Relaxed) >= ROUNDS_MIN
        });
        // Otherwise the failover would rightly lose the slots of a replica that has fallen behind.
        cluster.wait_ok();
        cluster.kill(victim);
    });
    let rounds = rounds.into_inner();
    assert!(rounds >= ROUNDS_MIN, "{}", cluster.output());
    let mut client = cluster.client();
    for tag in &tags {
        let applied = client.cmd(&["LLEN", tag]).integer() as usize;
        assert!(
            (rounds..=rounds + 1).contains(&applied),
            "{applied} of {rounds} rounds\n{}",
            cluster.output()
        );
        let keys: Vec<String> = counters(tag).collect();
        let words: Vec<&str> = ["MGET"]
            .into_iter()
            .chain(keys.iter().map(String::as_str))
            .collect();
        let values: Vec<String> = client.cmd(&words).items().iter().map(Frame::text).collect();
        assert_eq!(
            values,
            vec![applied.to_string(); COUNTERS],
            "a transaction in {tag} was kept in part"
        );
    }
}

#[test]
#[ignore = "nightly"]
fn transactions_survive_the_death_of_a_node_with_eight_workers() {
    transactions_survive_the_death_of(1);
}

#[test]
#[ignore = "nightly"]
fn transactions_survive_the_death_of_a_node_with_one_worker() {
    transactions_survive_the_death_of(3);
}
