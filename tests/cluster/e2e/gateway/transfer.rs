//! RENAME, RENAMENX and COPY through the gateway, with keys on different nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::server::SetOnDrop;

use super::{connect, key_of, list, owner, start};

#[test]
fn keys_are_renamed_and_copied_between_all_nodes() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    // A key in another slot of node 1.
    let mut names = (0..).map(|index| format!("near:{index}"));
    let near = names.find(|key| owner(&cluster, key) == cluster.address(1)).expect("every node has slots");
    let pairs = keys.iter().flat_map(|from| keys.iter().map(move |to| (from, to)));
    for (from, to) in pairs.filter(|(from, to)| from != to).chain([(&keys[1], &near)]) {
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

#[test]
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
            running.into_iter().map(|thread| thread.join().expect("a reply")).collect::<Vec<_>>()
        });
        replies.sort();
        assert_eq!(replies, ["-ERR no such key", "OK"]);
    }
}

#[test]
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
            assert!(reply.starts_with("-TRYAGAIN ") || reply == "-ERR no such key", "{reply}");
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
