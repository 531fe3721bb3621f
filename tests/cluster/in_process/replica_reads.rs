//! Replicas as clients and operators see them.

use larder::base::slot::slot_of;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::SlotTable;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::replication::slots::SlotRole;
use std::sync::Arc;

use crate::in_process::nodes::{Node, add_replica, cluster, id};
use support::frame::Frame;

/// Nodes of a cluster in which the second one is a replica in sync of all slots of the first.
fn replicated_cluster() -> (Vec<Node>, SlotTable) {
    let (nodes, table) = cluster(3);
    let mut table = SlotTable::clone(&table);
    let slots = table.merged_ranges(id(0));
    add_replica(&mut table, &slots, id(1));
    let shared = Arc::new(table.clone());
    for node in &nodes {
        node.follow(&shared);
    }
    (nodes, table)
}

#[test]
fn replicas_are_listed() {
    let (nodes, table) = replicated_cluster();
    let replica = table.member(id(1)).expect("a member");
    let port = replica.client_address.port;
    for resp3 in [false, true] {
        let mut client = nodes[0].connect(resp3);
        let primaries_only = client.line("CLUSTER SLOTS");
        assert!(
            primaries_only
                .items()
                .iter()
                .all(|range| range.items().len() == 3)
        );
        nodes[0]
            .hub
            .config
            .set(&[(b"cluster-announce-replicas", b"yes")])
            .expect("a valid value");
        let with_replicas = client.line("CLUSTER SLOTS");
        for range in with_replicas.items() {
            let range = range.items();
            let is_replicated = table
                .owner(range[0].integer() as u16)
                .is_some_and(|owner| owner.id == id(0));
            assert_eq!(range.len(), if is_replicated { 4 } else { 3 });
            let listed = range.get(3).map(|replica| replica.items()[1].integer());
            assert_eq!(listed, is_replicated.then_some(port.into()));
        }
        nodes[0]
            .hub
            .config
            .set(&[(b"cluster-announce-replicas", b"no")])
            .expect("a valid value");
        assert_eq!(client.line("CLUSTER SLOTS"), primaries_only);

        let lines = client.line(&format!("CLUSTER REPLICAS {}", id(0)));
        let lines: Vec<String> = lines.items().iter().map(Frame::text).collect();
        assert_eq!(lines.len(), 1);
        assert!(
            lines[0].starts_with(&format!("{} 127.0.0.1:{port}@", id(1))),
            "{lines:?}"
        );
        assert!(
            lines[0].contains(&format!(" slave {} ", id(0))),
            "{lines:?}"
        );
        client.check(&format!("CLUSTER REPLICAS {}", id(1)), "[]");
        let info = client.line("INFO replication").text();
        assert!(info.contains("connected_slaves:1\r\n"), "{info}");
        assert!(
            info.contains(&format!("slave0:ip=127.0.0.1,port={port},state=online")),
            "{info}"
        );
        client.check(
            "ROLE",
            &format!("[\"master\", 0, [[\"127.0.0.1\", \"{port}\", \"0\"]]]"),
        );
    }
    let copied = table.slot_counts()[0];
    let info = nodes[1].connect(false).line("CLUSTER INFO").text();
    assert!(
        info.contains(&format!("cluster_slots_copied:{copied}\r\n")),
        "{info}"
    );
}

#[test]
fn a_replica_serves_reads_after_readonly() {
    let (nodes, table) = replicated_cluster();
    let is_replicated = |key: &String| {
        table
            .owner(slot_of(key.as_bytes()).number())
            .is_some_and(|owner| owner.id == id(0))
    };
    let key = (0..)
        .map(|number| format!("key{number}"))
        .find(is_replicated)
        .expect("a key of the primary");
    let hub = &nodes[1].hub;
    let slot = slot_of(key.as_bytes());
    let shard_map = hub.keyspace.shard_map();
    hub.keyspace.set_expiry_delay_ms(3_600_000);
    hub.keyspace.hide_slots([slot]);
    SlotRole::new(
        hub.keyspace.lock(shard_map.shard_of(slot)).db(0),
        shard_map.slot_in_shard(slot),
    )
    .set_replica(true);
    let store = |name: &str, expiry: ExpiryUpdate| {
        let key = shard_map.key(name.as_bytes());
        let new = NewString {
            bytes: b"copy",
            raw: false,
        };
        let mut shard = hub.keyspace.lock(key.shard);
        shard
            .db(0)
            .set_string(&key, None, new, expiry, hub.clock.wall_ms())
            .expect("room");
    };
    let expired = format!("{{{key}}}expired");
    store(&key, ExpiryUpdate::Clear);
    store(&expired, ExpiryUpdate::At(hub.clock.wall_ms() - 1));
    let moved = format!(
        "-MOVED {} 127.0.0.1:{}",
        slot.number(),
        nodes[0].address.port()
    );
    for resp3 in [false, true] {
        let mut client = nodes[1].connect(resp3);
        let read = format!("GET {key}");
        client.check("READONLY", "OK");
        client.check(&read, &moved);
        let mut copies = SlotSet::default();
        copies.insert(slot);
        hub.cluster.router.set_copies(&copies);
        client.check(&read, "\"copy\"");
        client.check(&format!("EXISTS {key} {expired}"), "1");
        client.check(&format!("GET {expired}"), "nil");
        for line in [
            format!("SET {key} v"),
            format!("DEL {expired}"),
            format!("PFCOUNT {key}"),
            format!("EVAL_RO \"return 1\" 1 {key}"),
        ] {
            client.check(&line, &moved);
        }
        client.check("READWRITE", "OK");
        client.check(&read, &moved);
        hub.cluster.router.set_copies(&SlotSet::default());
    }
    let key = shard_map.key(expired.as_bytes());
    assert!(
        hub.keyspace.lock(key.shard).db(0).peek(&key).is_some(),
        "a read removes no expired key of a copy"
    );
}
