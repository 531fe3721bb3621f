//! Commands in the databases 1 to 15, on the node that serves them. All that works on a single
//! server works there.

use larder::base::slot::SpreadDatabase;
use std::collections::BTreeSet;
use std::iter::repeat_with;
use std::net::SocketAddr;
use std::sync::Arc;

use larder::base::slot::Slot;
use larder::cluster_rules::slot_set::SlotSet;
use larder::hub::tracking::SlotLoss;

use crate::in_process::nodes::{Node, bootstrapped_table, member, start_node_with_gateway};
use support::client::Client;
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::wait_until;

/// A node that serves all slots, and its gateway.
struct Owner {
    node: Node,
    gateway: SocketAddr,
}

impl Owner {
    fn start() -> Self {
        let (node, gateway) = start_node_with_gateway(0);
        node.follow(&Arc::new(bootstrapped_table(vec![member(
            0,
            node.address.port(),
        )])));
        node.hub.cluster.router.serve(&SlotSet::all());
        Self { node, gateway }
    }

    #[track_caller]
    fn select(&self, db: usize) -> Client {
        let mut client = Client::connect(self.gateway).expect("a connection");
        client.is_larder = true;
        client.check(&format!("SELECT {db}"), "OK");
        client
    }
}

fn slot(db: usize) -> Slot {
    SpreadDatabase::default()
        .slot_of_database(db)
        .expect("a database")
}

#[test]
fn commands_transactions_and_scripts_may_use_any_keys() {
    let owner = Owner::start();
    owner.select(1).check_all(
        r##"
        SADD a 1 2 3                                    => 3
        SADD b 2 3 4                                    => 3
        SINTERSTORE c a b                               => 2
        MSETNX w2 9 w3 1 n2 two n3 three                => 1
        SORT c BY w* GET n*                             => ["three", "two"]
        WATCH a b                                       => OK
        MULTI                                           => OK
        RENAME c d                                      => QUEUED
        PUBLISH news x                                  => QUEUED
        KEYS d                                          => QUEUED
        DBSIZE                                          => QUEUED
        EXEC                                            => [OK, 0, ["d"], 7]
        COPY d e DB 1                                   => 1
        EVAL "return redis.call('DEL', unpack(redis.call('KEYS', '[wn]*')))" 0 => 4
        EVAL "#!lua flags=no-cluster\nreturn redis.call('SMOVE', KEYS[1], 'b', 1)" 1 a => 1
        EVAL "redis.call('FLUSHDB') redis.call('SET', 'x', 1) return redis.call('SCAN', 0)" 0 => ["0", ["x"]]
        RANDOMKEY                                       => "x"
        MULTI                                           => OK
        FLUSHDB                                         => QUEUED
        RANDOMKEY                                       => QUEUED
        EXEC                                            => [OK, nil]
        "##,
    );
}

#[test]
fn databases_do_not_see_each_others_keys() {
    let owner = Owner::start();
    let mut cluster_client = owner.node.connect(false);
    let mut clients = [0, 1, 15].map(|db| owner.select(db));
    for (client, value) in clients.iter_mut().zip(["zero", "one", "last"]) {
        client.check(&format!("SET k {value} TAGS 1 t"), "OK");
        client.check(&format!("SET {value} v"), "OK");
    }
    // A pipeline computes the slots of its keys before it runs SELECT.
    clients[0].send_raw(
        b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n1\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
    );
    for expected in ["\"zero\"", "OK", "\"one\""] {
        clients[0].expect(expected);
    }
    let info = cluster_client.line("INFO keyspace").text();
    for db in [0, 1, 15] {
        assert!(info.contains(&format!("db{db}:keys=2,")), "{info}");
    }
    assert!(
        cluster_client
            .line("CLIENT LIST")
            .text()
            .contains(" db=15 ")
    );
    cluster_client.check_all(
        "DBSIZE => 2\nKEYS one => []\nCLUSTER COUNTKEYSINSLOT 16384 => -ERR Invalid slot",
    );
    // The gateway would send PURGE over a link, which this node cannot open.
    let mut purger = EmbeddedServer::on(Arc::clone(&owner.node.hub));
    purger.session.db = 1;
    assert_eq!(
        repeat_with(|| purger.try_line("PURGE TAG t"))
            .flatten()
            .next(),
        Some(Frame::Integer(1))
    );
    clients[1].check_all("KEYS * => [\"one\"]\nFLUSHDB => OK");
    cluster_client.check_all("DBSIZE => 2\nFLUSHDB => OK");
    clients[2].check_all("GET k => \"last\"\nDBSIZE => 2");
    cluster_client.check("FLUSHALL", "OK");
    clients[2].check("DBSIZE", "2");
    cluster_client.check_all("CLIENT CAPA databases => OK\nFLUSHALL => OK");
    clients[2].check("DBSIZE", "0");
}

#[test]
fn a_scan_returns_each_key_of_its_database() {
    let owner = Owner::start();
    owner.select(0).check("SET other v", "OK");
    owner.select(3).check("SET other v", "OK");
    let mut client = owner.select(2);
    client.check(
        "EVAL \"for i = 1, 500 do redis.call('SET', i, i) end\" 0",
        "nil",
    );
    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = client.cmd(&["SCAN", &cursor, "COUNT", "20"]);
        assert!(reply.items()[1].items().len() < 100);
        keys.extend(reply.items()[1].items().iter().map(Frame::text));
        cursor = reply.items()[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(
        keys,
        (1..=500).map(|number: u32| number.to_string()).collect()
    );
    client.check(&format!("SCAN {}", u64::MAX), "[\"0\", []]");
}

#[test]
fn commands_on_two_databases_are_refused_with_the_reason() {
    let owner = Owner::start();
    let mut client = owner.select(1);
    client.check_all("SET k v => OK\nEVAL \"return redis.call('SELECT', 1)\" 0 => OK");
    for (line, reason) in [
        ("SWAPDB 1 2", "are on different nodes"),
        (
            "EVAL \"return redis.call('SELECT', 2)\" 0",
            "may be on another node",
        ),
        (
            "EVAL \"return redis.call('COPY', 'k', 'c', 'DB', 0)\" 0",
            "may be on another node",
        ),
        (
            "EVAL \"return redis.call('MOVE', 'k', 2)\" 0",
            "may be on another node",
        ),
        ("EVAL \"return redis.call('FLUSHALL')\" 0", "FLUSHALL"),
    ] {
        let reply = client.line(line);
        assert!(
            reply.is_error() && reply.to_string().contains(reason),
            "{line}: {reply}"
        );
    }
    client.check("KEYS *", "[\"k\"]");
}

#[test]
fn a_client_blocks_on_many_lists_of_its_database() {
    let owner = Owner::start();
    let mut worker = owner.select(1);
    worker.send_line("BLPOP high low 0");
    wait_until("the client blocks", || owner.node.hub.clients.blocked.any());
    owner.select(0).check("RPUSH high zero", "1");
    owner.select(2).check("RPUSH high two", "1");
    owner.select(1).check("RPUSH low one", "1");
    worker.expect("[\"low\", \"one\"]");
}

#[test]
fn a_long_script_blocks_only_its_database() {
    let owner = Owner::start();
    let mut cluster_client = owner.node.connect(false);
    cluster_client.check("CONFIG SET busy-reply-threshold 20", "OK");
    let [mut runner, mut same, mut other] = [1, 1, 2].map(|db| owner.select(db));
    runner.send(&["EVAL", "while true do end", "0"]);
    wait_until("the script exceeds the threshold", || {
        owner.node.hub.scripting.running.any_over_threshold()
    });
    for line in ["GET k", "DBSIZE", "PING"] {
        assert!(same.line(line).to_string().starts_with("-BUSY "), "{line}");
    }
    for client in [&mut other, &mut cluster_client] {
        client.check_all(
            "PING => PONG\nFLUSHDB => OK\nMULTI => OK\nINCR k => QUEUED\nEXEC => [1]\nDBSIZE => 1",
        );
    }
    cluster_client.check("SCRIPT KILL", "OK");
    assert!(runner.reply().is_error());
    same.check("GET k", "nil");
}

#[test]
fn events_monitors_and_invalidations_know_the_database() {
    let owner = Owner::start();
    let mut subscriber = owner.node.connect(false);
    // CONFIG SET would need a leader.
    owner
        .node
        .hub
        .config
        .set(&[(b"notify-keyspace-events", b"K$x")])
        .expect("a valid value");
    subscriber.check(
        "SUBSCRIBE __keyspace@7__:k",
        "[\"subscribe\", \"__keyspace@7__:k\", 1]",
    );
    let mut writer = owner.select(7);
    let mut reader = owner.select(7).hello3();
    reader.check("CLIENT TRACKING ON", "OK");
    let mut monitor = owner.node.connect(false);
    monitor.check("MONITOR", "OK");
    // The clock stands still from here on.
    let mut control = owner.node.connect(false);
    control.advance_clock(1);
    writer.check("SET k v EX 1000", "OK");
    reader.check("GET k", "\"v\"");
    control.advance_clock(1_000_001);
    for event in ["set", "expired"] {
        assert_eq!(
            subscriber.receive().to_string(),
            format!("[\"message\", \"__keyspace@7__:k\", \"{event}\"]")
        );
    }
    assert_eq!(reader.receive().to_string(), ">[\"invalidate\", [\"k\"]]");
    let line = monitor.receive().to_string();
    assert!(line.contains(" [7 "), "{line}");
}

#[test]
fn watches_fill_leases_and_cached_keys_end_with_the_slot_of_their_database() {
    let owner = Owner::start();
    let hub = &owner.node.hub;
    let [mut lost, mut kept] = [1, 2].map(|db| owner.select(db));
    let tokens = [&mut lost, &mut kept].map(|client| {
        client.check("WATCH w", "OK");
        client.line("GETLEASE k LEASE 600000").items()[2].text()
    });
    let mut reader = owner.select(1).hello3();
    reader.check_all("CLIENT TRACKING ON => OK\nEXISTS cached => 0");
    let is_lost = |other| other == slot(1);
    hub.keyspace.count_slot_loss(slot(1));
    hub.keyspace.forget_fill_leases(is_lost);
    let mut progress = SlotLoss::default();
    while hub.invalidate_lost_slots(is_lost, &mut progress) {}
    assert_eq!(
        reader.receive().to_string(),
        ">[\"invalidate\", [\"cached\"]]"
    );
    lost.check_all("MULTI => OK\nEXISTS w => QUEUED\nEXEC => nil");
    kept.check_all("MULTI => OK\nEXISTS w => QUEUED\nEXEC => [0]");
    lost.check(&format!("SET k v LEASE {}", tokens[0]), "nil");
    kept.check(&format!("SET k v LEASE {}", tokens[1]), "OK");
}
