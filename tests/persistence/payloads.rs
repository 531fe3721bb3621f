//! MIGRATE, DUMP and FUNCTION DUMP with the current Redis and Valkey, whose payloads have RDB
//! versions of their own.

use support::client::Client;
use support::data::{assert_equal, contents, field_ttls, fill_all_types, fill_field_ttls};
use support::frame::Frame;
use support::sample_data::LIBRARY;
use support::server::Server;
use support::transfer::{migrate_all, peers};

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
        assert_eq!(
            migrate_all(&mut source, server.address(), "AUTH secret"),
            "OK"
        );
        assert_equal(&contents(&mut target, 1), &contents(&mut source, 1));
        assert_eq!(
            field_ttls(&mut target, "ttl"),
            field_ttls(&mut source, "ttl")
        );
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
            assert_eq!(
                target
                    .cmd(&[&b"FUNCTION"[..], b"RESTORE", &dumped])
                    .to_string(),
                "OK"
            );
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
            assert_eq!(
                target
                    .cmd(&[b"RESTORE", key.as_bytes(), b"0", &dumped])
                    .to_string(),
                expected
            );
        }
    };
    if let Some(valkey) = Server::start_valkey(&[]) {
        restore_all(
            &mut valkey.connect(),
            "-ERR DUMP payload version or checksum are wrong",
        );
    }
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    restore_all(&mut redis.connect(), "OK");
    assert_eq!(
        field_ttls(&mut redis.connect(), "ttl"),
        field_ttls(&mut source, "ttl")
    );
}
