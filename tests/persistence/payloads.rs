//! MIGRATE, DUMP and FUNCTION DUMP with the current Redis and Valkey, whose payloads have RDB versions of their own.

use std::net::SocketAddr;

use crate::data::{LIBRARY, assert_equal, contents, field_ttls, fill_all_types, fill_field_ttls};
use crate::from_redis::cluster_contents;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::frame::Frame;
use crate::support::server::Server;

fn peers() -> impl Iterator<Item = Server> {
    [Server::start_redis(&[]), Server::start_valkey(&[])].into_iter().flatten()
}

/// Copies all keys with one MIGRATE.
fn migrate_all(source: &mut Client, target: SocketAddr, options: &str) -> String {
    let keys: Vec<String> = source.line("KEYS *").items().iter().map(Frame::text).collect();
    let head = format!("MIGRATE {} {} \"\" 0 60000 COPY {options}", target.ip(), target.port());
    source.line(&format!("{head} KEYS {}", keys.join(" "))).to_string()
}

fn payload(client: &mut Client, command: &str) -> Vec<u8> {
    match client.line(command) {
        Frame::Bulk(payload) => payload,
        other => panic!("{command}: {other}"),
    }
}

#[test]
fn migrate_sends_all_types_to_a_server() {
    for peer in peers() {
        let server = Server::start(&["--requirepass", "secret"]);
        let mut source = peer.connect();
        let mut target = server.connect();
        target.check("AUTH secret", "OK");
        fill_all_types(&mut source);
        fill_field_ttls(&mut source, "ttl");
        assert_eq!(migrate_all(&mut source, server.address(), "AUTH secret"), "OK");
        assert_equal(&contents(&mut target, 1), &contents(&mut source, 1));
        assert_eq!(field_ttls(&mut target, "ttl"), field_ttls(&mut source, "ttl"));
    }
}

#[test]
#[ignore = "nightly"]
fn migrate_sends_keys_to_their_node_and_through_the_gateway() {
    let cluster = Cluster::start(2, &["--gateway-port", "6380"]);
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), 6380);
    let mut target = Client::connect(gateway).expect("a connection");
    for peer in peers() {
        let mut source = peer.connect();
        for number in 0..20 {
            source.check(&format!("SET key:{number} value"), "OK");
        }
        fill_field_ttls(&mut source, "ttl");
        target.check("FLUSHALL", "OK");
        assert_eq!(migrate_all(&mut source, gateway, ""), "OK");
        assert_equal(&cluster_contents(&cluster), &contents(&mut source, 1));
        assert_eq!(field_ttls(&mut target, "ttl"), field_ttls(&mut source, "ttl"));

        // Each node takes its own keys, and MIGRATE reports the others.
        target.check("FLUSHALL", "OK");
        for node in 0..2 {
            let reply = migrate_all(&mut source, cluster.address(node), "");
            assert!(reply.contains("MOVED"), "{reply}");
        }
        assert_equal(&cluster_contents(&cluster), &contents(&mut source, 1));
    }
}

#[test]
fn functions_are_exchanged() {
    let server = Server::start(&[]);
    for peer in peers() {
        peer.connect().cmd(&["FUNCTION", "LOAD", LIBRARY]);
        for (source, target) in [(&peer, &server), (&server, &peer)] {
            let dumped = payload(&mut source.connect(), "FUNCTION DUMP");
            let mut target = target.connect();
            target.check("FUNCTION FLUSH", "OK");
            assert_eq!(target.cmd(&[&b"FUNCTION"[..], b"RESTORE", &dumped]).to_string(), "OK");
            target.check("FCALL answer 0", "42");
        }
    }
}

#[test]
fn redis_restores_field_ttls_and_valkey_refuses_them() {
    let server = Server::start(&[]);
    let mut source = server.connect();
    fill_field_ttls(&mut source, "ttl");
    let mut restore_all = |target: &mut Client, expected: &str| {
        for key in source.line("KEYS *").items().iter().map(Frame::text) {
            let dumped = payload(&mut source, &format!("DUMP {key}"));
            assert_eq!(target.cmd(&[b"RESTORE", key.as_bytes(), b"0", &dumped]).to_string(), expected);
        }
    };
    if let Some(valkey) = Server::start_valkey(&[]) {
        restore_all(&mut valkey.connect(), "-ERR DUMP payload version or checksum are wrong");
    }
    let Some(redis) = Server::start_redis(&[]) else { return };
    restore_all(&mut redis.connect(), "OK");
    assert_eq!(field_ttls(&mut redis.connect(), "ttl"), field_ttls(&mut source, "ttl"));
}
