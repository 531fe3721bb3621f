//! RENAME, RENAMENX, COPY and MOVE through the gateway, with keys on different nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use support::client::Client;
use support::server::SetOnDrop;

use super::databases::moves::move_database;
use super::{connect, key_of, list, owner, start};

#[test]
fn keys_are_renamed_and_copied_between_all_nodes() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    // A key in another slot of node 1.
    let mut names = (0..).map(|index| format!("near:{index}"));
    let near = names
        .find(|key| owner(&cluster, key) == cluster.address(1))
        .expect("every node has slots");
    let pairs = keys
        .iter()
        .flat_map(|from| keys.iter().map(move |to| (from, to)));
    for (from, to) in pairs
        .filter(|(from, to)| from != to)
        .chain([(&keys[1], &near)])
    {
        client.check_all(&format!(
            "RENAME {from} {to} => -ERR no such key
             RENAMENX {from} {to} => -ERR no such key
             COPY {from} {to} => 0
             SET {from} v PXAT 99999999999999 => OK
             COPY {from} {to} => 1
             PEXPIRETIME {to} => 99999999999999
             SET {to} other => OK
             RENAMENX {from} {to} => 0
             COPY {from} {to} DB 0 => 0
             COPY {from} {to} DB 16 => -ERR DB index is out of range
             COPY {from} {to} NX => -ERR syntax error
             GET {to} => \"other\"
             COPY {from} {to} REPLACE => 1
             GET {to} => \"v\"
             DEL {to} => 1
             RENAMENX {from} {to} => 1
             EXISTS {from} {to} => 1
             RPUSH {from} a b => 2
             RENAME {from} {to} => OK
             LRANGE {to} 0 -1 => [\"a\", \"b\"]
             PTTL {to} => -1
             EXISTS {from} => 0
             DEL {to} => 1"
        ));
    }
}

/// Makes a key of each kind that has times: a string, a hash with a field TTL, and a stream with a
/// pending entry.
fn write_timed_keys(client: &mut Client, tag: &str) {
    client.check_all(&format!(
        "SET {tag}string v EX 1800 STALE 1800 => OK
         HSET {tag}hash f v                   => 1
         HEXPIRE {tag}hash 1800 FIELDS 1 f    => [1]
         XADD {tag}stream 1-1 f v             => \"1-1\"
         XGROUP CREATE {tag}stream group 0    => OK"
    ));
    assert!(
        !client
            .line(&format!(
                "XREADGROUP GROUP group worker STREAMS {tag}stream >"
            ))
            .is_error()
    );
}

/// The times of these keys must be those of [`write_timed_keys`], within a small part of the
/// clocks' difference.
#[track_caller]
fn check_timed_keys(client: &mut Client, tag: &str) {
    let key_ttl = client.line(&format!("TTL {tag}string")).integer();
    let field_ttl = client.line(&format!("HTTL {tag}hash FIELDS 1 f")).items()[0].integer();
    let pending = client.line(&format!("XPENDING {tag}stream group - + 1"));
    let idle = pending.items()[0].items()[2].integer() / 1000;
    let errors = [key_ttl - 1800, field_ttl - 1800, idle];
    assert!(
        errors.iter().all(|seconds| seconds.abs() < 600),
        "the times are wrong by {errors:?} s"
    );
}

#[test]
#[ignore = "nightly"]
fn times_are_converted_between_the_clocks_of_two_nodes() {
    let cluster = start(&["--cluster-replicas", "0", "--enable-debug-command", "yes"]);
    move_database(&cluster, 1, 1);
    cluster
        .connect(1)
        .check("DEBUG ADVANCE-CLOCK 3600000", "OK");
    let [ahead, behind] = [1, 2].map(|number| format!("{{{}}}", key_of(&cluster, number)));
    let kinds = ["string", "hash", "stream"];
    let mut client = connect(&cluster, 0);
    write_timed_keys(&mut client, &behind);
    for (command, reply) in [("RENAME", "OK"), ("RENAMENX", "1")] {
        for (from, to) in [(&behind, &ahead), (&ahead, &behind)] {
            for kind in kinds {
                client.check(&format!("{command} {from}{kind} {to}{kind}"), reply);
            }
            check_timed_keys(&mut client, to);
        }
    }
    for kind in kinds {
        client.check_all(&format!(
            "COPY {behind}{kind} {ahead}{kind} => 1\nMOVE {behind}{kind} 1 => 1"
        ));
    }
    check_timed_keys(&mut client, &ahead);
    client.check("SELECT 1", "OK");
    check_timed_keys(&mut client, &behind);
    for state in ["stale", "miss"] {
        cluster
            .connect(1)
            .check("DEBUG ADVANCE-CLOCK 2400000", "OK");
        assert_eq!(
            client.line(&format!("GETLEASE {behind}string")).items()[0].text(),
            state
        );
    }
}

#[test]
#[ignore = "nightly"]
fn one_of_two_clients_that_rename_a_key_succeeds() {
    let cluster = start(&[]);
    let source = &key_of(&cluster, 2);
    let targets = [0, 1].map(|number| key_of(&cluster, number));
    let mut clients = [0, 1].map(|number| connect(&cluster, number));
    for _ in 0..50 {
        clients[0].check(&format!("SET {source} v"), "OK");
        let mut replies = thread::scope(|scope| {
            let clients = clients.iter_mut().zip(&targets);
            let running: Vec<_> = clients
                .map(|(client, target)| {
                    scope.spawn(move || client.cmd(&["RENAME", source, target]).to_string())
                })
                .collect();
            running
                .into_iter()
                .map(|thread| thread.join().expect("a reply"))
                .collect::<Vec<_>>()
        });
        replies.sort();
        assert_eq!(replies, ["-ERR no such key", "OK"]);
    }
}

#[test]
#[ignore = "nightly"]
fn no_write_is_lost_while_its_key_is_renamed() {
    let mut cluster = start(&[]);
    let source = key_of(&cluster, 1);
    let target = key_of(&cluster, 2);
    let mut writer = connect(&cluster, 1);
    let mut consumer = connect(&cluster, 0);
    let stop = AtomicBool::new(false);
    let mut found = Vec::new();
    let mut take_all = || {
        let reply = consumer.cmd(&["RENAME", &source, &target]).to_string();
        if reply == "OK" {
            found.extend(list(&consumer.cmd(&["LRANGE", &target, "0", "-1"])));
            consumer.check(&format!("DEL {target}"), "1");
        } else {
            assert!(
                reply.starts_with("-TRYAGAIN ") || reply == "-ERR no such key",
                "{reply}"
            );
        }
        reply
    };
    let written = thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        let load = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
            let write = |number: usize| {
                let reply = writer.cmd(&["RPUSH", &source, &number.to_string()]);
                assert!(!reply.is_error(), "{reply}");
            };
            numbers.map(write).count()
        });
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                take_all();
            }
        });
        cluster.join();
        cluster.wait_ok();
        drop(running);
        load.join().expect("the writer")
    });
    while take_all() != "-ERR no such key" {}
    assert_eq!(found.len(), written, "each element is found once");
    assert_eq!(found.iter().collect::<BTreeSet<_>>().len(), written);
}

/// After the failover, it could overwrite what the client has written over its next connection.
#[test]
#[ignore = "nightly"]
fn a_held_rename_ends_when_its_client_leaves() {
    let mut cluster = start(&[]);
    let [source, destination] = [0, 2].map(|number| key_of(&cluster, number));
    let mut client = connect(&cluster, 0);
    client.check(&format!("SET {source} old"), "OK");
    cluster.kill(2);
    client.send(&["RENAME", &source, &destination]);
    client.shutdown_write();
    assert_eq!(client.reply_or_close(), None);
    cluster
        .connect(0)
        .check(&format!("GET {source}"), "\"old\"");
}
