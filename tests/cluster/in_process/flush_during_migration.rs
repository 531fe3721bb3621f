//! Commands that change all keys of a node while slots migrate: they wait, on the source and on the
//! target. Commands with keys continue.

use larder::base::slot::slot_of;
use larder::base::wait::WakeEvent;
use larder::cluster_rules::slot_set::SlotSet;
use std::sync::atomic::Ordering;

use crate::in_process::nodes::{Node, cluster};
use support::server::wait_until;

/// Ways to flush: commands to send before, and the command that must then wait. `@` stands for a
/// key of the node.
const WAYS: [(&[&str], &[&str]); 5] = [
    (&[], &["FLUSHALL"]),
    (&[], &["EVAL", "return redis.call('FLUSHALL')", "0"]),
    (
        &[],
        &[
            "EVAL",
            "redis.call('GET', KEYS[1]) return redis.call('FLUSHALL')",
            "1",
            "@",
        ],
    ),
    (&["MULTI", "FLUSHALL"], &["EXEC"]),
    (&["MULTI", "GET @", "FLUSHALL"], &["EXEC"]),
];

/// A key in a slot that the node owns.
fn key_of(node: &Node) -> String {
    let served = node.hub.cluster.router.served();
    let mut keys = (0..).map(|number| format!("key{number}"));
    keys.find(|key| served.contains(slot_of(key.as_bytes())))
        .expect("the node owns slots")
}

/// Tries every way to flush during a migration, which `set` starts and ends.
fn all_wait(node: &Node, set: impl Fn(bool)) {
    let key = key_of(node);
    let held = || {
        node.hub
            .cluster
            .counters
            .commands_paused
            .load(Ordering::Relaxed)
    };
    let mut client = node.connect(false);
    let mut other = node.connect(false);
    for (before, flush) in WAYS {
        other.check(&format!("SET {key} v"), "OK");
        for line in before {
            assert!(!client.line(&line.replace('@', &key)).is_error());
        }
        let held_before = held();
        set(true);
        client.send(
            &flush
                .iter()
                .map(|word| word.replace('@', &key))
                .collect::<Vec<_>>(),
        );
        wait_until(&format!("{before:?} {flush:?} is held"), || {
            held() > held_before
        });
        other.check(&format!("GET {key}"), "\"v\"");
        set(false);
        node.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        let reply = client.reply();
        assert!(!reply.is_error(), "{before:?} {flush:?}: {reply}");
        other.check(&format!("EXISTS {key}"), "0");
    }
}

#[test]
fn a_flush_on_the_source_waits_for_the_end_of_the_migration() {
    let (nodes, _) = cluster(2);
    all_wait(&nodes[0], |is_holding| {
        nodes[0].hub.cluster.router.set_has_paused_slots(is_holding)
    });
}

#[test]
fn a_flush_on_the_target_waits_for_the_end_of_the_migration() {
    let (nodes, _) = cluster(2);
    let mut arrived = SlotSet::default();
    arrived.insert(slot_of(key_of(&nodes[1]).as_bytes()));
    all_wait(&nodes[0], |is_near| {
        nodes[0].hub.cluster.router.set_arriving(&arrived, is_near)
    });
}

#[test]
fn a_flush_in_a_script_that_has_written_fails_during_a_migration() {
    let (nodes, _) = cluster(2);
    let key = key_of(&nodes[0]);
    let mut client = nodes[0].connect(false);
    nodes[0].hub.cluster.router.set_has_paused_slots(true);
    let script = "redis.call('SET', KEYS[1], 'w') return redis.call('FLUSHALL')";
    let reply = client.cmd(&["EVAL", script, "1", &key]).to_string();
    assert!(reply.contains("while slots are migrating"), "{reply}");
    client.check(&format!("GET {key}"), "\"w\"");
}

#[test]
fn scripts_do_not_begin_without_a_lease() {
    let (nodes, table) = cluster(1);
    let mut client = nodes[0].connect(false);
    client.check("SET k v", "OK");
    nodes[0].hub.cluster.router.end_lease();
    for call in [
        "'DBSIZE'",
        "'KEYS', '*'",
        "'RANDOMKEY'",
        "'SCAN', '0'",
        "'GET', 'k'",
        "'FLUSHALL'",
    ] {
        let reply = client
            .cmd(&["EVAL", &format!("return redis.call({call})"), "0"])
            .to_string();
        assert!(reply.starts_with("-CLUSTERDOWN "), "{call}: {reply}");
    }
    // Nobody knows beforehand whether a script will use a key, and it is never stopped halfway.
    client.check("EVAL \"return 1\" 0", "-CLUSTERDOWN The cluster is down");
    nodes[0].follow(&table);
    client.check("GET k", "\"v\"");
}
