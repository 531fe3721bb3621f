//! Nodes with one replica of each slot: a dead node costs no key, and a node that stops hands its
//! slots over at once.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use support::cluster::{Cluster, ClusterClient, SHORT_TIMEOUT};
use support::documents::noise;
use support::frame::Frame;
use support::http;
use support::program::larder_path;
use support::server::SetOnDrop;
use support::tool;

/// Number of keys of each data type.
const KEYS: usize = 100;
/// Counters that clients increase while a node stops.
const COUNTERS: usize = 200;

fn start(count: usize, flags: &[&str]) -> Cluster {
    let common = [
        "--cluster-write-acks",
        "all",
        "--metrics-bind",
        "{ip}",
        "--metrics-port",
        "9121",
    ];
    let cluster = Cluster::start(count, &[&common, flags].concat());
    cluster.wait_ok();
    cluster
}

/// Number of keys that a node has sent in first copies.
fn copied_keys(cluster: &Cluster, number: usize) -> u64 {
    let (_, page) =
        http::get((cluster.address(number).ip(), 9121).into(), "/metrics").expect("a page");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix("larder_cluster_migrated_keys_total "));
    value
        .and_then(|value| value.parse().ok())
        .expect("a number")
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
}

/// Checks all keys after this many rounds, from 0 on.
fn check(cluster: &Cluster, client: &mut ClusterClient, rounds: usize) {
    let last = format!("value {}", rounds - 1);
    for number in 0..KEYS {
        let mut ask = |name: &str, kind: &str, rest: &[&str]| {
            let key = format!("{kind}:{number}");
            client.cmd(&[&[name, &key][..], rest].concat()).to_string()
        };
        let members = (0..rounds)
            .rev()
            .take_while(|round| number % 10 != round % 10)
            .count();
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
        let expected = [
            text(&last),
            count(rounds),
            count(rounds),
            text(&last),
            count(rounds),
            count(members),
            score,
        ];
        assert_eq!(found, expected, "key {number}\n{}", cluster.output());
    }
}

#[test]
#[ignore = "nightly"]
fn keys_of_all_types_survive_the_death_of_each_node() {
    let mut cluster = start(3, SHORT_TIMEOUT);
    let mut client = cluster.client();
    for (round, victim) in [1, 2, 0].into_iter().enumerate() {
        write(&mut client, round);
        cluster.kill(victim);
        check(&cluster, &mut client, round + 1);
        cluster.run(victim, 3);
        cluster.wait_ok();

        check(&cluster, &mut client, round + 1);
    }
}

/// These values are shared with the log, or encoded and decoded on another thread.
#[test]
#[ignore = "nightly"]
fn large_values_survive_the_death_of_their_primary() {
    const STRING_BYTES: usize = 80 << 20;
    const MEMBERS: usize = 12_000;
    // These commands can outlast the short lease on a busy machine, and a patient failover takes up
    // to a minute.
    let mut cluster = start(3, &["--cluster-node-timeout", "10000"]);
    let mut client = cluster.client();
    let member = |number: usize| format!("m{number:0999}");
    client.cmd(&[
        "SETRANGE",
        "{large}string",
        &(STRING_BYTES - 1).to_string(),
        "x",
    ]);
    client.cmd(&["APPEND", "{large}string", "yz"]);
    for first in (0..MEMBERS).step_by(1_000) {
        let members: Vec<String> = (first..first + 1_000).map(member).collect();
        let words = ["SADD", "{large}draft"]
            .into_iter()
            .chain(members.iter().map(String::as_str));
        client.cmd(&words.collect::<Vec<_>>());
    }
    client.cmd(&["RENAME", "{large}draft", "{large}set"]);
    client.cmd(&["SREM", "{large}set", &member(0)]);
    // A replica may have left the in-sync set while it applied a value.
    cluster.wait_ok();
    let primary = (0..3).find(|number| {
        !cluster
            .connect(*number)
            .cmd(&["TYPE", "{large}set"])
            .is_error()
    });
    cluster.kill(primary.expect("a node owns the slot"));
    assert_eq!(
        client
            .cmd(&["GETRANGE", "{large}string", "-3", "-1"])
            .text(),
        "xyz",
        "{}",
        cluster.output()
    );
    assert_eq!(
        client.cmd(&["STRLEN", "{large}string"]).integer(),
        STRING_BYTES as i64 + 2
    );
    assert_eq!(
        client.cmd(&["SCARD", "{large}set"]).integer(),
        MEMBERS as i64 - 1
    );
    assert_eq!(client.cmd(&["EXISTS", "{large}draft"]).integer(), 0);
}

#[test]
fn a_node_that_stops_hands_its_slots_over() {
    let mut cluster = start(3, &["--cluster-linger", "3600"]);
    write(&mut cluster.client(), 0);
    // The node lingers after its drain for as long as this client is connected, so that its metrics
    // can be read.
    let idle = cluster.connect(1);
    let is_over = AtomicBool::new(false);
    let key = |number: usize| format!("counter:{number}");
    let total = thread::scope(|scope| {
        let running = SetOnDrop(&is_over);
        let counting = scope.spawn(|| {
            let mut client = cluster.client();
            let mut total = 0;
            while !is_over.load(Ordering::Relaxed) {
                client.cmd(&["INCR", &key(total % COUNTERS)]);
                total += 1;
            }
            assert!(client.failures.is_empty(), "{:?}", client.failures);
            total
        });
        let copied = copied_keys(&cluster, 1);
        cluster.signal(1, "TERM");
        cluster.wait("the node has no slots", || {
            cluster.info(1, "cluster_slots_owned") == "0"
        });
        let after = copied_keys(&cluster, 1);
        drop(running);
        assert_eq!(
            after,
            copied,
            "a hand-over copies no key\n{}",
            cluster.output()
        );
        counting.join().expect("the client ends")
    });
    drop(idle);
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

/// Two of five nodes share a tenth of the slots.
#[test]
#[ignore = "nightly"]
fn two_dead_nodes_cost_only_the_slots_that_they_share() {
    let mut cluster = start(
        5,
        &[SHORT_TIMEOUT, &["--cluster-failure-grace", "0"]].concat(),
    );
    let keys = 10_000;
    cluster.fill((0..keys).map(|number| (format!("key:{number}"), "value".to_owned())));
    cluster.kill(3);
    cluster.kill(4);
    let took = cluster.wait_ok();
    let lost = keys - cluster.key_count();
    println!("{lost} of {keys} keys were lost; all slots had replicas after {took:.1?}");
    assert!(lost < keys / 5, "{lost} keys were lost");
}

#[test]
#[ignore = "nightly"]
fn two_zones_are_degraded_until_a_third_one_has_a_voter() {
    let mut cluster = Cluster::start(2, &[SHORT_TIMEOUT, &["--cluster-zone", "east"]].concat());
    for _ in 0..2 {
        cluster.join_with(&["--cluster-zone", "west"]);
    }
    cluster.wait_ok();
    let health = |cluster: &Cluster| cluster.connect(0).line("INFO health").text();
    cluster.wait("the zone is named", || {
        health(&cluster).contains("1 of 3 voters would be left")
    });
    let larder = |words: &[&str]| {
        let host = cluster.address(0).ip().to_string();
        tool::run(
            Command::new(larder_path()).args(words).args(["-h", &host]),
            b"",
        )
    };
    let waited = larder(&["cluster", "wait", "--size", "4"]);
    assert!(
        waited.status.success(),
        "a rollout cannot go on: {}",
        waited.all()
    );
    cluster.wait("a node may stop", || {
        larder(&["cluster", "status", "--json"])
            .stdout
            .contains(r#""stop_obstacle":null"#)
    });
    cluster.join_with(&["--cluster-zone", "north", "--cluster-weight", "0"]);
    cluster.wait_ok();
    cluster.wait("each zone may fail", || {
        health(&cluster).contains("5 nodes serve all slots")
    });
    cluster.kill(0);
    cluster.kill(1);
    cluster.wait("the others serve", || {
        cluster
            .connect(2)
            .line("INFO health")
            .text()
            .contains("3 of 5 nodes serve")
    });
}

/// Clients write a key once and then only read it. Its replica must know that, or the next writes
/// evict it.
#[test]
#[ignore = "nightly"]
fn keys_that_clients_have_read_survive_eviction_after_a_promotion() {
    const HOT_KEYS: usize = 600;
    const BATCH_KEYS: usize = 1_000;
    let mut cluster = Cluster::start(3, &["--maxmemory", "16mb"]);
    cluster.wait_ok();
    let mut values = (0..).map(|number| noise(number, 2_000));
    let mut write = |cluster: &Cluster, name: &str, count: usize| {
        cluster.fill(
            (0..count)
                .map(|number| format!("{name}:{number}"))
                .zip(&mut values),
        );
    };
    let count_hot = |cluster: &Cluster, command: &str| {
        let mut client = cluster.client();
        let replies = (0..HOT_KEYS).map(|number| client.cmd(&[command, &format!("hot:{number}")]));
        replies
            .filter(|reply| !matches!(reply, Frame::Null | Frame::Integer(0)))
            .count()
    };
    write(&cluster, "hot", HOT_KEYS);
    for batch in 0..12 {
        count_hot(&cluster, "GET");
        write(&cluster, &format!("before:{batch}"), BATCH_KEYS);
    }
    // EXISTS does not change the access statistics.
    let before = count_hot(&cluster, "EXISTS");
    assert_eq!(cluster.stop(2), Some(0));
    let kept = cluster.key_count();
    // Slots may still move, so these writes follow redirects.
    let mut client = cluster.client();
    for (number, value) in values.take(8 * BATCH_KEYS).enumerate() {
        assert_eq!(
            client
                .cmd(&["SET", &format!("after:{number}"), &value])
                .text(),
            "OK"
        );
    }
    assert!(
        cluster.key_count() < kept + 4 * BATCH_KEYS as i64,
        "most of these writes have evicted a key"
    );
    let after = count_hot(&cluster, "EXISTS");
    println!("measured: {before} of {HOT_KEYS} hot keys before the promotion, {after} after it");
    // A third of them were on the stopped node.
    assert!(after >= HOT_KEYS * 9 / 10);
}

#[test]
#[ignore = "nightly"]
fn other_nodes_take_the_replicas_for_which_one_has_no_memory() {
    let mut cluster = Cluster::start(3, &["--cluster-replicas", "0", "--cluster-weight", "100"]);
    cluster.wait_ok();
    let full = cluster.join_with(&["--cluster-weight", "2"]);
    cluster.wait_ok();
    cluster.fill((0..50_000).map(|number| (format!("key:{number}"), "value".to_owned())));
    cluster
        .connect(full)
        .check("CONFIG SET maxmemory-policy noeviction maxmemory 1", "OK");
    cluster.connect(0).check("CLUSTER SET-REPLICAS 1", "OK");
    cluster.wait("all slots have a replica", || {
        cluster.info(0, "cluster_replicas") == "1"
            && cluster.info(0, "cluster_slots_under_replicated") == "0"
    });
    assert!(
        cluster.output().contains("the other node is full"),
        "{}",
        cluster.output()
    );
    assert_eq!(cluster.key_count(), 50_000);
}

/// Some clients keep one list of replicas for each primary.
#[test]
#[ignore = "nightly"]
fn all_slots_of_a_primary_have_the_same_announced_replica() {
    let mut cluster = start(3, &[]);
    let wait_for_ring = |cluster: &Cluster| {
        cluster.wait("each node is the only replica of another one", || {
            let slots = cluster.connect(0).line("CLUSTER SLOTS");
            let ids = |range: &Frame| {
                range.items()[2..]
                    .iter()
                    .map(|node| node.items()[2].text())
                    .collect()
            };
            let copies: BTreeSet<Vec<String>> = slots.items().iter().map(ids).collect();
            let replicas: BTreeSet<&String> =
                copies.iter().filter_map(|nodes| nodes.get(1)).collect();
            copies.iter().all(|nodes| nodes.len() == 2)
                && [copies.len(), replicas.len()] == [cluster.len(); 2]
        });
    };
    cluster
        .connect(0)
        .check("CONFIG SET cluster-announce-replicas yes", "OK");
    wait_for_ring(&cluster);
    cluster.join();
    cluster.wait_ok();
    wait_for_ring(&cluster);
}
