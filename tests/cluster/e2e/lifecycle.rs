//! The life of a cluster: new nodes, shutdown, crashes and recovery. No node returns stale data.
//!
//! Times are printed, not asserted, except for one generous limit per wait. A test must not depend
//! on the speed of the machine.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use support::client::Client;
use support::cluster::{Cluster, LINGER, SECRET, SHORT_TIMEOUT};
use support::frame::Frame;

/// Valkey GLIDE learns one slot per MOVED, and does not retry a request that meets the end of its
/// connection.
#[test]
#[ignore = "nightly"]
fn a_stopping_node_stays_while_clients_need_redirects() {
    const QUIET: Duration = Duration::from_secs(1);
    let limits = [
        "--cluster-drain-timeout",
        "120",
        "--cluster-restart-grace",
        "120",
    ];
    for storage in [&[][..], &["--dir", "{dir}"]] {
        let mut cluster = Cluster::start(3, &[LINGER, &limits, storage].concat());
        cluster.wait_ok();
        let mut client = cluster.connect(0);
        let key = (0..1_000)
            .map(|number| format!("key:{number}"))
            .find(|key| !client.cmd(&["GET", key]).is_error());
        let key = key.expect("the node owns a key");
        let mut redirected = Instant::now();
        cluster.signal(0, "TERM");
        cluster.wait("the node has handed over its slots", || {
            redirected = Instant::now();
            client.cmd(&["GET", &key]).is_error()
        });
        let began = Instant::now();
        let deadline = began + Duration::from_secs(8);
        // A busy machine may interrupt the requests for so long that the node is right to leave.
        let mut was_quiet = false;
        while Instant::now() < deadline && !was_quiet {
            let sent = Instant::now();
            client.send(&["GET", &key]);
            let reply = client.try_receive();
            was_quiet = Instant::now() >= redirected + QUIET;
            match reply {
                Ok(Frame::Error(text)) if text.starts_with("MOVED") => redirected = sent,
                Ok(_) => {}
                Err(error) => assert!(
                    was_quiet,
                    "{error} after {:?}\n{}",
                    began.elapsed(),
                    cluster.output()
                ),
            }
            thread::sleep(QUIET / 100);
        }
        assert_eq!(cluster.wait_exit(0), Some(0));
    }
}

/// A suspended primary that has been replaced must not answer requests from its socket buffer,
/// which Redis Cluster does.
#[test]
fn a_resumed_node_returns_no_stale_data() {
    let cluster = Cluster::start(3, SHORT_TIMEOUT);
    cluster.wait_ok();
    let mut client = cluster.client();
    let victim = 2;
    let id = cluster.connect(victim).cmd(&["CLUSTER", "MYID"]).text();
    let keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        client.cmd(&["SET", key, "old"]);
    }
    let mine =
        |key: &&String| !matches!(cluster.connect(victim).cmd(&["GET", key]), Frame::Error(_));
    let mine: Vec<String> = keys.iter().filter(mine).take(3).cloned().collect();
    assert!(mine.len() == 3, "node {victim} owns some keys");

    let mut waiting: Vec<_> = (0..3).map(|_| cluster.connect(victim)).collect();
    cluster.signal(victim, "STOP");
    waiting[0].send(&["GET", &mine[0]]);
    waiting[1].send(&["SET", &mine[1], "late"]);
    waiting[2].send(&["SET", &mine[2], "late", "NX"]);
    let took = cluster.wait("the others own its slots", || {
        cluster.has_failed_over(0, &id)
    });
    println!("a suspended node was replaced after {took:?}");
    for key in &mine {
        assert_eq!(
            client.cmd(&["SET", key, "new"]),
            Frame::Simple("OK".to_owned())
        );
    }
    cluster.signal(victim, "CONT");
    for connection in &mut waiting {
        match connection.try_receive() {
            Ok(Frame::Error(text)) => {
                assert!(
                    text.starts_with("CLUSTERDOWN") || text.starts_with("MOVED"),
                    "{text}"
                );
            }
            Ok(reply) => panic!("a node without slots answered {reply:?}"),
            // The node closed the connection without a reply.
            Err(_) => {}
        }
    }
    for key in &mine {
        assert_eq!(client.cmd(&["GET", key]).text(), "new");
    }
    cluster.wait_ok();
}

/// The only voter confirms its own leadership. If it was suspended during a recovery elsewhere, it
/// must not renew its lease and answer with stale data.
#[test]
#[ignore = "nightly"]
fn a_leader_suspended_during_a_recovery_returns_no_stale_data() {
    let cluster = Cluster::start(2, SHORT_TIMEOUT);
    cluster.wait_ok();
    let leader = cluster.info(0, "cluster_leader");
    let leads =
        |number: &usize| cluster.connect(*number).cmd(&["CLUSTER", "MYID"]).text() == leader;
    let sleeper = (0..2).find(leads).expect("one of them leads");
    let other = 1 - sleeper;
    let mut client = cluster.client();
    let keys: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        client.cmd(&["SET", key, "old"]);
    }
    let mut late = cluster.connect(sleeper);
    cluster.signal(sleeper, "STOP");
    cluster.wait("the other stops answering", || {
        cluster.info(other, "cluster_state") == "fail"
    });
    assert_eq!(
        cluster.connect(other).cmd(&["CLUSTER", "RECOVER", "FORCE"]),
        Frame::Simple("OK".to_owned())
    );
    let mut control = cluster.connect(other);
    for key in &keys {
        cluster.wait("the other serves all slots", || {
            control.cmd(&["SET", key, "new"]) == Frame::Simple("OK".to_owned())
        });
    }
    cluster.signal(sleeper, "CONT");
    cluster.wait("the nodes form one cluster", || {
        for key in &keys {
            late.send(&["GET", key]);
            match late.try_receive() {
                Ok(Frame::Error(text)) => {
                    assert!(
                        text.starts_with("CLUSTERDOWN") || text.starts_with("MOVED"),
                        "{text}"
                    );
                }
                Ok(reply) => assert_eq!(reply.text(), "new", "{key}"),
                // The lease expired before the reply was sent.
                Err(_) => late = cluster.connect(sleeper),
            }
        }
        cluster.nodes_agree()
    });
}

#[test]
#[ignore = "nightly"]
fn a_drain_outlasts_its_timeout_while_it_makes_progress() {
    const KEYS: i64 = 1_000_000;
    let flags = [
        "--cluster-replicas",
        "0",
        "--cluster-drain-timeout",
        "2",
        "--maxmemory",
        "1gb",
    ];
    let mut cluster = Cluster::start(2, &flags);
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), number.to_string())));

    let leader = cluster.leader();
    cluster.signal(1 - leader, "TERM");
    assert_eq!(cluster.wait_exit(1 - leader), Some(0));
    cluster.connect(leader).check("DBSIZE", &KEYS.to_string());
}

/// The last node finds no successor and stops at once, while the others still copy slots to it.
#[test]
#[ignore = "nightly"]
fn draining_nodes_do_not_wait_for_a_target_that_has_stopped() {
    let limits = [
        "--cluster-restart-grace",
        "0",
        "--cluster-drain-timeout",
        "3600",
    ];
    for gap_ms in [30, 150] {
        let mut cluster = Cluster::start(
            3,
            &[
                SHORT_TIMEOUT,
                &limits,
                &["--dir", "{dir}", "--cluster-replicas", "0"],
            ]
            .concat(),
        );
        cluster.wait_ok();
        cluster.fill((0..20_000).map(|number| (format!("key:{number}"), number.to_string())));
        let leader = cluster.leader();
        for number in [(leader + 1) % 3, leader, (leader + 2) % 3] {
            cluster.signal(number, "TERM");
            thread::sleep(Duration::from_millis(gap_ms));
        }
        for number in 0..3 {
            assert_eq!(cluster.wait_exit(number), Some(0));
        }
    }
}

#[test]
#[ignore = "nightly"]
fn a_node_joins_only_the_cluster_with_its_name_and_secret() {
    let founded = |flags: &[&str]| {
        let cluster = Cluster::start(1, flags);
        cluster.wait_ok();
        cluster
    };
    let mut ours = founded(&["--cluster-secret", SECRET]);
    let others = [
        founded(&["--cluster-secret", &"0".repeat(SECRET.len())]),
        founded(&["--cluster-secret", SECRET, "--cluster-name", "other"]),
    ];
    for other in &others {
        ours.add_seeds_of(other);
    }
    ours.join();
    ours.wait_ok();
    for other in &others {
        assert_eq!(other.info(0, "cluster_known_nodes"), "1");
        assert_ne!(ours.info(0, "cluster_id"), other.info(0, "cluster_id"));
    }
}

/// A node's weight follows CONFIG SET maxmemory.
#[test]
#[ignore = "nightly"]
fn slot_shares_follow_maxmemory() {
    let cluster = Cluster::start(2, &["--maxmemory", "256mb"]);
    cluster.wait_ok();
    let slots = |number: usize| cluster.info(number, "cluster_slots_owned");
    assert_eq!((slots(0), slots(1)), ("8192".to_owned(), "8192".to_owned()));
    cluster.connect(1).check("CONFIG SET maxmemory 768mb", "OK");
    cluster.wait("three quarters of the slots migrate there", || {
        slots(1) == "12288"
    });
    cluster.wait_ok();
}

/// Those of `count` keys whose slots a node serves or has a copy of.
fn held_by(cluster: &Cluster, number: usize, count: usize) -> Vec<String> {
    let mut client = cluster.connect(number);
    client.check("READONLY", "OK");
    let keys = (0..count).map(|key| format!("key:{key}"));
    keys.filter(|key| !client.cmd(&["EXISTS", key]).is_error())
        .collect()
}

#[test]
#[ignore = "nightly"]
fn cluster_recover_restores_service_after_quorum_loss() {
    let mut cluster = Cluster::start(
        3,
        &[SHORT_TIMEOUT, &["--cluster-write-acks", "all"]].concat(),
    );
    cluster.wait_ok();
    let mut client = cluster.client();
    let survivor = 1;
    for number in 0..300 {
        client.cmd(&["SET", &format!("key:{number}"), "before"]);
    }
    let kept = held_by(&cluster, survivor, 300);
    let id = cluster.info(survivor, "cluster_id");
    cluster.kill(0);
    cluster.kill(2);
    cluster.wait("the survivor stops answering", || {
        cluster.info(survivor, "cluster_state") == "fail"
    });
    let refused = cluster.connect(survivor).cmd(&["GET", "key:1"]);
    assert!(
        matches!(&refused, Frame::Error(text) if text.starts_with("CLUSTERDOWN")),
        "{refused:?}"
    );

    assert_eq!(
        cluster
            .connect(survivor)
            .cmd(&["CLUSTER", "RECOVER", "FORCE"]),
        Frame::Simple("OK".to_owned())
    );
    println!(
        "one node serves all slots {:?} after CLUSTER RECOVER",
        cluster.wait_ok()
    );
    assert_eq!(cluster.info(survivor, "cluster_id"), id);
    assert_eq!(
        cluster.key_count(),
        kept.len() as i64,
        "its own keys and its copies are still there"
    );
    let mut client = cluster.client();
    client.cmd(&["SET", "key:1", "after"]);
    let newcomer = cluster.join();
    cluster.wait_ok();
    assert_eq!(cluster.info(newcomer, "cluster_id"), id);
    assert_eq!(client.cmd(&["GET", "key:1"]).text(), "after");
}

#[test]
#[ignore = "nightly"]
fn a_node_without_weight_votes_but_owns_no_slots() {
    let mut cluster = Cluster::start(1, SHORT_TIMEOUT);
    cluster.wait_ok();
    cluster.join();
    cluster.wait_ok();
    let witness = cluster.join_with(&["--cluster-weight", "0"]);
    cluster.wait_ok();
    assert_eq!(cluster.connect(witness).cmd(&["DBSIZE"]).integer(), 0);
    let mut client = cluster.client();
    cluster.kill(0);
    for number in 0..100 {
        let key = format!("key:{number}");
        assert_eq!(
            client.cmd(&["SET", &key, "after"]),
            Frame::Simple("OK".to_owned())
        );
    }
    assert_eq!(cluster.connect(witness).cmd(&["DBSIZE"]).integer(), 0);
}

/// Clients behind mapped ports need other addresses than nodes. The port of a connection determines
/// which addresses CLUSTER returns, consistently across all commands.
#[test]
fn external_clients_get_external_addresses() {
    let mut cluster = Cluster::prepare(&["--cluster-external-port", "7379"]);
    let announced = [["203.0.113.1", "7001"], ["cache.example", "7002"]];
    for [host, port] in announced {
        let flags = [
            "--cluster-announce-external-host",
            host,
            "--cluster-announce-external-port",
            port,
        ];
        cluster.join_with(&flags);
    }
    cluster.join();
    cluster.wait_ok();
    let inside: Vec<String> = (0..3)
        .map(|number| cluster.address(number).to_string())
        .collect();
    let outside = ["203.0.113.1:7001", "cache.example:7002", &inside[2]]
        .map(str::to_owned)
        .to_vec();
    for number in 0..3 {
        for (port, mut told) in [(6379, inside.clone()), (7379, outside.clone())] {
            let address = SocketAddr::new(cluster.address(number).ip(), port);
            let own = told[number].clone();
            told.sort();
            for resp3 in [false, true] {
                let client = Client::connect(address).expect("the socket listens");
                let mut client = if resp3 { client.hello3() } else { client };
                let nodes = client.cmd(&["CLUSTER", "NODES"]).text();
                let mut shown: Vec<&str> = nodes
                    .lines()
                    .filter_map(|line| line.split([' ', '@']).nth(1))
                    .collect();
                shown.sort();
                assert_eq!(shown, told, "by NODES at {address}");
                let slots = client.line("CLUSTER SLOTS");
                let shards = client.line("CLUSTER SHARDS");
                for address in &told {
                    let (host, port) = address.split_once(':').expect("a port");
                    assert!(
                        format!("{slots}").contains(&format!("[\"{host}\", {port}, ")),
                        "{slots}"
                    );
                    assert!(
                        format!("{shards}").contains(&format!("\"{host}\"")),
                        "{shards}"
                    );
                }
                for key in 0..50 {
                    if let Frame::Error(moved) = client.cmd(&["GET", &format!("key:{key}")]) {
                        let to = moved.rsplit(' ').next().unwrap_or_default().to_owned();
                        assert!(told.contains(&to) && to != own, "{moved}");
                    }
                }
            }
        }
    }
}

/// The content of a key, sorted so that it does not depend on the encoding.
fn content(client: &mut support::cluster::ClusterClient, key: &str) -> Vec<String> {
    let read: &[&str] = match client.cmd(&["TYPE", key]).text().as_str() {
        "list" => &["LRANGE", key, "0", "-1"],
        "set" => &["SMEMBERS", key],
        "hash" => &["HGETALL", key],
        "zset" => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
        "stream" => &["XRANGE", key, "-", "+"],
        other => panic!("{key} is {other}"),
    };
    let mut items: Vec<String> = client
        .cmd(read)
        .items()
        .iter()
        .map(Frame::to_string)
        .collect();
    items.sort();
    items
}

#[test]
fn values_of_every_type_migrate_and_blocked_clients_are_redirected() {
    let mut cluster = Cluster::start(3, LINGER);
    cluster.wait_ok();
    let mut client = cluster.client();
    let mut known = HashMap::new();
    for number in 0..60 {
        let elements: Vec<String> = (0..if number % 10 == 0 { 3000 } else { 5 })
            .map(|at| format!("{at}-of-{number}"))
            .collect();
        let mut fill = |command: &str, each: &dyn Fn(&String, &mut Vec<String>)| {
            let key = format!("{command}:{number}");
            let mut words = vec![command.to_owned(), key.clone()];
            if command == "XADD" {
                words.push(String::from("7-*"));
            }
            for element in &elements {
                each(element, &mut words);
            }
            client.cmd(&words.iter().map(String::as_str).collect::<Vec<_>>());
            known.insert(key.clone(), content(&mut client, &key));
        };
        fill("RPUSH", &|element, words| words.push(element.clone()));
        fill("SADD", &|element, words| words.push(element.clone()));
        fill("HSET", &|element, words| {
            words.extend([element.clone(), format!("value of {element}")])
        });
        fill("ZADD", &|element, words| {
            words.extend([element.len().to_string(), element.clone()])
        });
        fill("XADD", &|element, words| {
            words.extend([element.clone(), String::from("value")])
        });
    }
    let mut waiting: Vec<(usize, String, Client)> = Vec::new();
    for number in 0..20 {
        let key = format!("waited-for:{number}");
        let at = (0..3)
            .find(|at| !cluster.connect(*at).cmd(&["LLEN", &key]).is_error())
            .expect("an owner");
        let mut waiter = cluster.connect(at);
        waiter.send(&["BLPOP", &key, "0"]);
        waiting.push((at, key, waiter));
    }
    for at in 0..3 {
        let here = waiting.iter().filter(|(owner, ..)| *owner == at).count();
        cluster.wait("all clients are blocked", || {
            cluster
                .connect(at)
                .cmd(&["INFO", "clients"])
                .text()
                .contains(&format!("blocked_clients:{here}\r\n"))
        });
    }
    assert_eq!(cluster.stop(0), Some(0));
    for (key, value) in &known {
        assert_eq!(&content(&mut client, key), value, "{key}");
    }
    for (at, key, waiter) in &mut waiting {
        if *at == 0 {
            let told = waiter.reply().to_string();
            assert!(told.starts_with("-MOVED "), "{key}: {told}");
        } else {
            client.cmd(&["RPUSH", key, "element"]);
            assert_eq!(
                waiter.reply().to_string(),
                format!("[\"{key}\", \"element\"]")
            );
        }
    }
}
