//! Nodes with one replica of each slot: a dead node costs no key, and a node that stops hands its slots over at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, ClusterClient};
use crate::support::frame::Frame;

/// Number of keys of each data type.
const KEYS: usize = 2_000;
/// Time in which the replicas receive the last plain writes.
const APPLY: Duration = Duration::from_millis(500);
/// Longest time until a stopping node has no slot. Migrations of this many keys take longer.
const HAND_OVER: Duration = Duration::from_secs(2);
/// Longest time for which clients write while a node stops, also if the test fails.
const COUNTING: Duration = Duration::from_secs(60);
/// Counters that clients increase while a node stops.
const COUNTERS: usize = 200;

fn start(count: usize) -> Cluster {
    let cluster = Cluster::start(count, &["--cluster-replicas", "1"]);
    cluster.wait_ok();
    wait_for_replicas(&cluster);
    cluster
}

fn wait_for_replicas(cluster: &Cluster) {
    let node = cluster.running()[0];
    cluster.wait("every slot has a replica", || cluster.info(node, "cluster_slots_under_replicated") == "0");
}

/// Writes keys of all data types. The values contain the round.
fn write(client: &mut ClusterClient, round: usize) {
    let value = format!("value {round}");
    for number in 0..KEYS {
        let key = |kind: &str| format!("{kind}:{number}");
        assert_eq!(client.cmd(&["SET", &key("string"), &value]).text(), "OK");
        client.cmd(&["APPEND", &key("log"), "x"]);
        client.cmd(&["HSET", &key("hash"), &format!("field {round}"), &value]);
        client.cmd(&["RPUSH", &key("list"), &value]);
        client.cmd(&["SADD", &key("set"), &value]);
        client.cmd(&["ZADD", &key("zset"), &round.to_string(), &value]);
        if number % 10 == round % 10 {
            client.cmd(&["DEL", &key("set")]);
        }
    }
    thread::sleep(APPLY);
}

/// Checks all keys after this many rounds, from 0 on.
fn check(cluster: &Cluster, client: &mut ClusterClient, rounds: usize) {
    let last = format!("value {}", rounds - 1);
    for number in 0..KEYS {
        let mut ask = |name: &str, kind: &str, rest: &[&str]| {
            let key = format!("{kind}:{number}");
            client.cmd(&[&[name, &key][..], rest].concat()).to_string()
        };
        let members = (0..rounds).rev().take_while(|round| number % 10 != round % 10).count();
        let found = [
            ask("GET", "string", &[]),
            ask("STRLEN", "log", &[]),
            ask("HLEN", "hash", &[]),
            ask("LINDEX", "list", &["-1"]),
            ask("LLEN", "list", &[]),
            ask("SCARD", "set", &[]),
            ask("ZSCORE", "zset", &[&last]),
        ];
        let text = |text: &str| Frame::Bulk(text.into()).to_string();
        let count = |count: usize| Frame::Integer(count as i64).to_string();
        let score = text(&(rounds - 1).to_string());
        let expected =
            [text(&last), count(rounds), count(rounds), text(&last), count(rounds), count(members), score];
        assert_eq!(found, expected, "key {number}\n{}", cluster.output());
    }
}

#[test]
fn keys_of_all_types_survive_the_death_of_each_node() {
    let mut cluster = start(3);
    let mut client = cluster.client();
    for (round, victim) in [1, 2, 0].into_iter().enumerate() {
        write(&mut client, round);
        cluster.kill(victim);
        check(&cluster, &mut client, round + 1);
        cluster.run(victim, 3);
        cluster.wait_ok();
        wait_for_replicas(&cluster);
        check(&cluster, &mut client, round + 1);
    }
}

#[test]
fn a_node_that_stops_hands_its_slots_over() {
    let mut cluster = start(3);
    write(&mut cluster.client(), 0);
    let is_over = AtomicBool::new(false);
    let key = |number: usize| format!("counter:{number}");
    let total = thread::scope(|scope| {
        let counting = scope.spawn(|| {
            let (mut client, mut total, began) = (cluster.client(), 0, Instant::now());
            while !is_over.load(Ordering::Relaxed) && began.elapsed() < COUNTING {
                client.cmd(&["INCR", &key(total % COUNTERS)]);
                total += 1;
            }
            assert!(client.failures.is_empty(), "{:?}", client.failures);
            total
        });
        let began = Instant::now();
        cluster.signal(1, "TERM");
        cluster.wait("the node has no slots", || cluster.info(1, "cluster_slots_owned") == "0");
        let took = began.elapsed();
        is_over.store(true, Ordering::Relaxed);
        assert!(took < HAND_OVER, "{took:?}\n{}", cluster.output());
        counting.join().expect("the client ends")
    });
    assert_eq!(cluster.wait_exit(1), Some(0));
    cluster.wait_ok();
    let mut client = cluster.client();
    let counted: usize = (0..COUNTERS)
        .map(|number| match client.cmd(&["GET", &key(number)]) {
            Frame::Null => 0,
            frame => frame.text().parse().expect("a number"),
        })
        .sum();
    assert_eq!(counted, total, "{}", cluster.output());
    check(&cluster, &mut client, 1);
}
