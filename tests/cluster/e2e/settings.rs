//! Function libraries, prefix rules and the parameters that decide guarantees are changed at one
//! node, and hold at all.

use std::fs;

use crate::e2e::health::{PORTS, gateway, larder};
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::documents::noise;

/// A library with one function of the same name, which returns `result`.
fn library(name: &str, result: usize) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)")
}

#[track_caller]
fn load(client: &mut Client, name: &str) {
    assert_eq!(
        client
            .cmd(&["FUNCTION", "LOAD", &library(name, 1)])
            .to_string(),
        format!("\"{name}\"")
    );
}

fn parameter(cluster: &Cluster, number: usize, name: &str) -> String {
    cluster
        .connect(number)
        .cmd(&["CONFIG", "GET", name])
        .to_string()
}

#[test]
#[ignore = "nightly"]
fn libraries_and_keys_survive_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3, &["--dir", "{dir}"]);
    cluster.wait_ok();
    load(&mut cluster.connect(0), "kept");
    load(&mut cluster.connect(1), "deleted");
    cluster.fill((0..9_000).map(|number| (format!("key:{number}"), "value".to_owned())));
    // The snapshot of this node has a library that is deleted later.
    assert_eq!(cluster.stop(2), Some(0));
    cluster.connect(0).check("FUNCTION DELETE deleted", "OK");
    cluster.run(2, 3);
    cluster.wait_ok();
    cluster.stop_together(&[0, 1, 2]);
    for number in 0..3 {
        cluster.run(number, 3);
    }
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), 9_000, "{}", cluster.output());
    for number in 0..3 {
        cluster
            .connect(number)
            .check_all("FCALL kept 0 => 1\nFCALL deleted 0 => -ERR Function not found");
    }
}

#[test]
fn new_and_crashed_nodes_have_the_settings() {
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    load(&mut cluster.connect(0), "lib");
    cluster
        .connect(1)
        .check("CONFIG SET cluster-write-acks ALL", "OK");
    cluster.kill(2);
    cluster.run(2, 3);
    let new = cluster.join_with(&[
        "--cluster-write-acks",
        "none",
        "--maxmemory-policy",
        "allkeys-lfu",
    ]);
    cluster.wait_ok();
    for number in 0..4 {
        cluster.connect(number).check("FCALL lib 0", "1");
        assert_eq!(
            parameter(&cluster, number, "cluster-write-acks"),
            r#"["cluster-write-acks", "all"]"#
        );
    }
    assert!(
        cluster
            .output()
            .contains("overrides cluster-write-acks of this node: all instead of none")
    );
    assert!(
        parameter(&cluster, new, "maxmemory-policy").contains("allkeys-lfu"),
        "no CONFIG SET has named it"
    );
}

#[test]
#[ignore = "nightly"]
fn a_client_may_send_each_change_to_every_primary() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let mut clients = [0, 1, 2].map(|number| cluster.connect(number));
    let source = library("lib", 1);
    load(&mut clients[0], "lib");
    clients[0].line("FUNCTION DUMP");
    let raw = clients[0].last_raw();
    let payload = raw[raw
        .iter()
        .position(|byte| *byte == b'\n')
        .expect("a header")
        + 1..raw.len() - 2]
        .to_vec();
    let other = clients[1]
        .cmd(&["FUNCTION", "LOAD", &library("lib", 2)])
        .to_string();
    assert_eq!(other, "-ERR Library 'lib' already exists");
    for is_parallel in [false, true, true, true] {
        let mut at_all = |words: &[&[u8]], reply: &str| {
            for client in &mut clients {
                client.send(words);
                if !is_parallel {
                    client.expect(reply);
                }
            }
            for client in clients.iter_mut().filter(|_| is_parallel) {
                client.expect(reply);
            }
        };
        at_all(&[b"FUNCTION", b"FLUSH"], "OK");
        at_all(&[b"FUNCTION", b"DELETE", b"lib"], "-ERR Library not found");
        at_all(&[b"FUNCTION", b"LOAD", source.as_bytes()], r#""lib""#);
        at_all(
            &[b"FUNCTION", b"LOAD", source.as_bytes()],
            "-ERR Library 'lib' already exists",
        );
        at_all(&[b"FUNCTION", b"DELETE", b"lib"], "OK");
        at_all(&[b"FUNCTION", b"DELETE", b"lib"], "-ERR Library not found");
        at_all(&[b"FUNCTION", b"RESTORE", &payload], "OK");
        at_all(
            &[b"FUNCTION", b"RESTORE", &payload],
            "-ERR Library lib already exists",
        );
        at_all(&[b"FCALL", b"lib", b"0"], "1");
    }
}

#[test]
fn a_change_at_a_gateway_holds_at_once_for_all_keys() {
    let cluster = Cluster::start(3, PORTS);
    cluster.wait_ok();
    let mut clients =
        [0, 1, 2].map(|number| Client::connect(gateway(&cluster, number)).expect("a connection"));
    for round in 0..12 {
        // One pipeline, in which each call must run the version before it.
        let client = &mut clients[round % 3];
        for version in [round, round + 100] {
            client.send(&["FUNCTION", "LOAD", "REPLACE", &library("lib", version)]);
            for key in 0..10 {
                client.send_line(&format!("FCALL lib 1 key:{key}"));
            }
        }
        for version in [round, round + 100] {
            client.expect(r#""lib""#);
            for _ in 0..10 {
                client.expect(&version.to_string());
            }
        }
    }
    let [first, second, _] = &mut clients;
    let again = first
        .cmd(&["FUNCTION", "LOAD", &library("lib", 111)])
        .to_string();
    assert_eq!(again, "-ERR Library 'lib' already exists");
    first.check("FUNCTION DELETE lib", "OK");
    second.check("FUNCTION DELETE lib", "-ERR Library not found");
    let large = format!("{} --{}", library("lib", 1), "x".repeat(700_000));
    let refusal = first.cmd(&["FUNCTION", "LOAD", &large]).to_string();
    assert!(refusal.contains("must not exceed 384 KiB"), "{refusal}");
}

#[test]
#[ignore = "nightly"]
fn permissions_can_be_revoked_when_all_settings_are_full() {
    let cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    let mut client = cluster.connect(0);
    client.check("ACL SETUSER shop on >pw ~* +@all", "OK");
    let mut number = 0;
    let mut fill = |request: &dyn Fn(usize, String) -> Vec<String>| {
        for bytes in (0..19).rev().map(|power| 1 << power) {
            let refusal = loop {
                number += 1;
                let reply = client.cmd(&request(number, "x".repeat(bytes)));
                if reply.is_error() {
                    break reply.to_string();
                }
            };
            assert!(refusal.contains("must not exceed"), "{refusal}");
        }
    };
    fill(&|number, text| {
        vec![
            "FUNCTION".into(),
            "LOAD".into(),
            format!("{} --{text}", library(&format!("l{number}"), 1)),
        ]
    });
    fill(&|number, text| {
        vec![
            "ACL".into(),
            "SETUSER".into(),
            format!("u{number}"),
            format!("~{text}"),
        ]
    });
    // Neither new permissions nor ever more passwords use up the room for revocations.
    assert!(
        client
            .cmd(&["ACL", "SETUSER", "shop", &format!("&{}", "x".repeat(200))])
            .is_error()
    );
    client.check("ACL SETUSER shop >second", "OK");
    assert!(client.line("ACL SETUSER shop >third").is_error());
    client.check_all(
        "PREFIX SET page: TTL 60 => OK
        CONFIG SET maxmemory-policy noeviction => OK
        ACL SETUSER shop -@scripting -@dangerous => OK
        ACL SETUSER shop resetkeys ~cart:* ~session:* => OK
        ACL SETUSER shop resetkeys %R~cart:guest:* %R~cart:member:* => OK
        ACL SETUSER shop -@all +get +set +del +mget +expire +exists +incr => OK
        ACL SETUSER default >new => OK",
    );
    assert!(client.line("ACL SETUSER shop ~session:*").is_error());
    // Patterns that another one contains allow nothing new, so they fill the room for revocations.
    for bytes in (0..16).rev().map(|power| 1 << power) {
        while !client
            .line(&format!(
                "ACL SETUSER shop %R~cart:guest:{number}{}",
                "x".repeat(bytes)
            ))
            .is_error()
        {
            number += 1;
        }
    }
    client.check_all("ACL SETUSER shop off => OK\nACL DELUSER shop => 1");
}

#[test]
#[ignore = "nightly"]
fn parameters_change_at_all_nodes_or_the_status_shows_the_difference() {
    let mut cluster = Cluster::start(3, PORTS);
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a connection");
    for wrong in ["timeout never", "maxclients 100"] {
        assert!(
            client
                .line(&format!("CONFIG SET maxmemory-policy volatile-ttl {wrong}"))
                .is_error()
        );
        assert!(parameter(&cluster, 0, "maxmemory-policy").contains("volatile-or-string-lru"));
    }
    let mut node = cluster.connect(0);
    node.check("CONFIG SET maxmemory-policy noeviction timeout 777", "OK");
    for number in 0..3 {
        assert!(parameter(&cluster, number, "maxmemory-policy").contains("noeviction"));
    }
    let own = cluster.address(0);
    let status = || larder(own, &["cluster", "status"]).stdout;
    cluster.wait("the status shows one difference", || {
        let status = status();
        status.contains("Settings: timeout is 777 on ")
            && status.contains(", but 0 on ")
            && !status.contains("also differ")
    });
    let json = larder(own, &["cluster", "status", "--json"]).stdout;
    assert!(json.contains(r#""finding":"timeout is 777 on "#), "{json}");

    let words = [
        "cluster",
        "config",
        "set",
        "timeout",
        "888",
        "slowlog-log-slower-than",
        "-1",
    ];
    assert_eq!(
        larder(gateway(&cluster, 0), &words).stdout,
        "changed at 3 nodes\n"
    );
    assert!(parameter(&cluster, 2, "timeout").contains("888"));
    cluster.wait("the status shows no difference", || {
        !status().contains("Settings: ")
    });
    let lost = cluster.address(2);
    cluster.kill(2);
    let failed = larder(own, &words);
    let names_it = failed
        .stderr
        .contains(&format!("changed at 2 of 3 nodes, but not at {lost}"));
    assert!(
        failed.status.code() == Some(1) && names_it,
        "{}",
        failed.all()
    );
}

#[test]
#[ignore = "nightly"]
fn prefix_rules_hold_at_all_nodes_and_for_the_copies_of_keys() {
    const JOBS: usize = 30;
    const VALUE_BYTES: usize = 50_000;
    let flags = [PORTS, &["--dir", "{dir}", "--maxmemory", "8mb"]].concat();
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a connection");
    client.check_all(
        "
        PREFIX SET job: EVICT no TTL 9000 => OK
        PREFIX SET gone: GUARD yes        => OK
        PREFIX DEL gone:                  => 1
        PREFIX DEL gone:                  => 0
        PREFIX SET job: DB 16             => -ERR DB must be an integer between 0 and 15
        ",
    );
    let rules = client.line("PREFIX LIST").to_string();
    for number in 0..JOBS {
        let value = noise(number, VALUE_BYTES);
        // The reply to a write with a condition waits for the replica.
        assert_eq!(
            client
                .cmd(&["SET", &format!("job:{number}"), &value, "NX"])
                .to_string(),
            "OK"
        );
    }
    for number in 0..400 {
        let value = noise(JOBS + number, VALUE_BYTES);
        assert_eq!(
            client
                .cmd(&["SET", &format!("page:{number}"), &value])
                .to_string(),
            "OK"
        );
    }
    let pinned_bytes = |number| {
        let info = cluster.connect(number).line("INFO memory").text();
        let field = info
            .lines()
            .find_map(|line| line.strip_prefix("mem_pinned_bytes:"));
        field
            .and_then(|bytes| bytes.parse::<usize>().ok())
            .expect("a number")
    };
    cluster.wait("primaries and replicas count the jobs", || {
        (0..3).map(pinned_bytes).sum::<usize>() >= 2 * JOBS * VALUE_BYTES
    });
    cluster.wait("the rules are saved", || {
        fs::read_to_string(cluster.dir(2).join("prefix.rules"))
            .is_ok_and(|text| text == "job: TTL 9000 EVICT no\n")
    });
    for number in 0..JOBS {
        assert!(
            (1..=9000).contains(&client.line(&format!("TTL job:{number}")).integer()),
            "job {number}"
        );
    }
    cluster.stop_together(&[0, 1, 2]);
    for number in 0..3 {
        cluster.run(number, 3);
    }
    cluster.wait_ok();
    for number in 0..3 {
        cluster.connect(number).check("PREFIX LIST", &rules);
    }
}
