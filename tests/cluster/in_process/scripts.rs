//! Scripts in a cluster: redirections, access to keys, and slot migrations that wait for a running
//! script.

use larder::base::slot::{Slot, slot_of};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::SlotTable;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::in_process::nodes::{self, Node, cluster};
use support::server::wait_until;

/// Longest wait for any condition.
const LIMIT: Duration = Duration::from_secs(30);

/// A key that the node owns, and one that it does not own.
fn keys_of(node: &Node) -> [String; 2] {
    let served = node.hub.cluster.router.served();
    let find = |here: bool| {
        let fits = |key: &String| served.contains(slot_of(key.as_bytes())) == here;
        (0..)
            .map(|number| format!("key{number}"))
            .find(fits)
            .expect("the node owns slots")
    };
    [find(true), find(false)]
}

#[test]
fn scripts_are_redirected_and_cannot_access_other_slots() {
    let (nodes, _) = cluster(2);
    let [here, away] = keys_of(&nodes[0]);
    let mut client = nodes[0].connect(false);
    let eval = "EVAL \"return redis.call('INCR', KEYS[1])\"";
    client.check(&format!("{eval} 1 {here}"), "1");
    let moved = client.line(&format!("{eval} 1 {away}")).to_string();
    assert!(moved.starts_with("-MOVED "), "{moved}");
    let crossed = client.line(&format!("{eval} 2 {here} {away}")).to_string();
    assert!(crossed.starts_with("-CROSSSLOT "), "{crossed}");
    let undeclared = "EVAL \"return redis.call('INCR', ARGV[1])\"";
    client.check(&format!("{undeclared} 0 {here}"), "2");
    for keys in ["0".to_owned(), format!("1 {here}")] {
        let foreign = client
            .line(&format!("{undeclared} {keys} {away}"))
            .to_string();
        assert!(
            foreign.contains("Script attempted to access a non local key in a cluster node"),
            "{foreign}"
        );
    }
    let strict = "#!lua\nreturn redis.call('INCR', ARGV[1])";
    let other = format!("{{{here}}}x").replace(&here, "another");
    let reply = client
        .cmd(&["EVAL", strict, "1", &here, &other])
        .to_string();
    assert!(
        reply.starts_with("-ERR "),
        "a key of another slot, which is declared to be none: {reply}"
    );
}

#[test]
fn a_migration_waits_for_the_end_of_a_script() {
    let (nodes, _) = cluster(2);
    let [key, _] = keys_of(&nodes[0]);
    let slot: Slot = slot_of(key.as_bytes());
    let mut leaving = SlotSet::default();
    leaving.insert(slot);
    // Long enough to be observed while running, even on a busy machine.
    let work = "local n = 0 for i = 1, 30000000 do n = n + i % 7 end";
    // Access to a declared key, and to an undeclared one.
    let scripts = [
        (
            format!("redis.call('INCR', KEYS[1]) {work} return redis.call('INCR', KEYS[1])"),
            "1",
        ),
        (
            format!("redis.call('INCR', ARGV[1]) {work} return redis.call('INCR', ARGV[1])"),
            "0",
        ),
    ];
    for (round, (script, count)) in scripts.iter().enumerate() {
        let mut client = nodes[0].connect(false);
        client.send(&["EVAL", script, count, &key]);
        let deadline = Instant::now() + LIMIT;
        // The script has written, and has released its locks in between.
        while !nodes[0].hub.keyspace.has_reservations() {
            assert!(Instant::now() < deadline, "the script reserves no shard");
        }
        nodes[0].hub.cluster.router.stop_serving(&leaving);
        let reply = client.reply().to_string();
        assert_eq!(
            reply,
            (2 * round + 2).to_string(),
            "half of a script was done"
        );
        nodes[0].hub.cluster.router.serve(&leaving);
    }
}

/// A process may be suspended in the middle of a script. Afterwards its slots can belong to another
/// node. If it has only lost its lease, the script runs to its end.
#[test]
fn a_running_script_cannot_access_slots_that_its_node_lost() {
    let (nodes, table) = cluster(2);
    let [key, _] = keys_of(&nodes[0]);
    let work = "local n = 0 for i = 1, 30000000 do n = n + i % 7 end";
    let script = format!("redis.call('INCR', KEYS[1]) {work} return redis.call('INCR', KEYS[1])");
    let table_without_first =
        nodes::bootstrapped_table(table.members.iter().skip(1).cloned().collect());
    // Another node has owned the slot in between.
    let mut later = SlotTable::clone(&table);
    let slot = slot_of(key.as_bytes()).number();
    for owner in [nodes[1].id, nodes[0].id] {
        nodes::migrate(&mut later, &[(slot, slot)], owner);
    }
    let losses: [&dyn Fn(); 3] = [
        &|| nodes[0].hub.cluster.router.end_lease(),
        &|| nodes[0].follow(&Arc::new(table_without_first.clone())),
        &|| nodes[0].follow(&Arc::new(later.clone())),
    ];
    for (done, lose) in losses.into_iter().enumerate() {
        let mut client = nodes[0].connect(false);
        client.send(&["EVAL", &script, "1", &key]);
        wait_until("the script releases its locks in between", || {
            nodes[0].hub.keyspace.has_reservations()
        });
        lose();
        // A node that has given up its lease closes the connection instead of replying.
        assert!(
            client.try_receive().is_ok_and(|reply| reply.is_error())
                || client.is_closed_by_server()
        );
        nodes[0].follow(&table);
        // The first script has made both of its writes, and each later one only the first.
        nodes[0]
            .connect(false)
            .check(&format!("GET {key}"), &format!("\"{}\"", done + 2));
    }
}
