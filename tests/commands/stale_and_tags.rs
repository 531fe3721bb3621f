//! SET with STALE and TAGS, as the commands of Redis see it. DUMP shows the attributes of a key.

use larder::rdb::value_dump;
use larder::store::value::Thresholds;

use crate::commands::tracking::tracking;
use support::client::Client;
use support::frame::Frame;
use support::server::{Server, both_protocols, wait_until};

/// The stale window of a key in seconds, and its tags.
#[track_caller]
fn attributes(client: &mut Client, key: &str) -> String {
    let Frame::Bulk(payload) = client.cmd(&["DUMP", key]) else {
        panic!("{key} does not exist")
    };
    let (_, attributes) =
        value_dump::read(&payload, &Thresholds::default()).expect("a valid payload");
    let tags: Vec<_> = attributes
        .tags()
        .map(|tag| String::from_utf8_lossy(tag.name()))
        .collect();
    format!("{} [{}]", attributes.stale_seconds(), tags.join(" "))
}

/// Makes `k` stale. DBSIZE counts it for as long as its entry stays.
#[track_caller]
fn make_stale(client: &mut Client) {
    client.check("SET k 5 EX 10 STALE 100 TAGS 1 t", "OK");
    client.advance_clock(10_000);
}

#[test]
fn invalid_options_change_nothing() {
    both_protocols(&[], |_, client| {
        client.check_all(&format!(
            r#"
            SET k old                        => OK
            SET k v STALE 10                 => -ERR STALE needs a TTL: add EX, PX, EXAT or PXAT
            SET k v GET KEEPTTL STALE 10     => -ERR STALE needs a TTL: add EX, PX, EXAT or PXAT
            SET k v EX 1 STALE -1            => -ERR invalid stale time in 'set' command
            SET k v EX 1 STALE 4294967296    => -ERR invalid stale time in 'set' command
            SET k v EX 1 STALE soon          => -ERR value is not an integer or out of range
            SET k v TAGS a                   => -ERR value is not an integer or out of range
            SET k v TAGS -1                  => -ERR the number of tags must be between 0 and 16
            SET k v TAGS 17 {}               => -ERR the number of tags must be between 0 and 16
            SET k v TAGS 2 a                 => -ERR syntax error
            SET k v TAGS 1 ""                => -ERR a tag must have between 1 and 128 bytes
            SET k v TAGS 1 {}                => -ERR a tag must have between 1 and 128 bytes
            GET k                            => "old"
            "#,
            "t ".repeat(17),
            "t".repeat(129),
        ));
    });
}

#[test]
fn each_command_keeps_or_replaces_the_attributes() {
    both_protocols(&[], |_, client| {
        for (line, expected) in [
            ("EXPIRE k 500", "60 [a b]"),
            ("GETEX k PX 500000", "60 [a b]"),
            ("INCR k", "60 [a b]"),
            ("INCRBY k 1000", "60 [a b]"),
            ("APPEND k x", "60 [a b]"),
            ("SETBIT k 100 1", "60 [a b]"),
            ("SET k v NX EX 5 STALE 1", "60 [a b]"),
            ("PERSIST k", "0 [a b]"),
            ("SET k v KEEPTTL", "60 []"),
            ("SET k v KEEPTTL STALE 0 TAGS 2 get get", "0 [get]"),
            ("SET k v stale 5 TAGS 0 PX 500000", "5 []"),
            ("SET k v EX 500", "0 []"),
            ("MSET k v", "0 []"),
            ("GETSET k v", "0 []"),
        ] {
            client.check("SET k 1 TAGS 2 a b STALE 60 EX 100", "OK");
            assert!(!client.line(line).is_error(), "{line}");
            assert_eq!(attributes(client, "k"), expected, "{line}");
        }
    });
}

#[test]
fn reads_miss_a_stale_key_and_leave_its_entry() {
    both_protocols(&[], |_, client| {
        make_stale(client);
        client.check_all(
            r#"
            KEYS *           => []
            SCAN 0 COUNT 99  => ["0", []]
            RANDOMKEY        => nil
            GET k            => nil
            MGET k           => [nil]
            GETEX k EX 100   => nil
            EXISTS k         => 0
            TTL k            => -2
            TYPE k           => none
            STRLEN k         => 0
            LLEN k           => 0
            DUMP k           => nil
            COPY k other     => 0
            MEMORY USAGE k   => nil
            WATCH k          => OK
            DBSIZE           => 1
            "#,
        );
        client.advance_clock(100_000);
        wait_until("the window ends", || client.line("DBSIZE").integer() == 0);
        client.check_all("MULTI => OK\nEXEC => []");
    });
}

#[test]
fn writes_find_no_stale_key_and_remove_its_entry() {
    both_protocols(&[], |_, client| {
        for (line, reply, keys) in [
            ("DEL k", "0", "0"),
            ("UNLINK k", "0", "0"),
            ("GETDEL k", "nil", "0"),
            ("EXPIRE k 100", "0", "0"),
            ("SET k v XX", "nil", "0"),
            ("SET k v XX GET", "nil", "0"),
            ("SUNIONSTORE k none", "0", "0"),
            ("SET k v NX", "OK", "1"),
            ("SET k v KEEPTTL GET", "nil", "1"),
            ("GETSET k v", "nil", "1"),
            ("INCR k", "1", "1"),
            ("RPUSH k a", "1", "1"),
        ] {
            make_stale(client);
            client.check(line, reply);
            client.check("DBSIZE", keys);
            client.check("TTL k", if keys == "0" { "-2" } else { "-1" });
        }
    });
}

#[test]
fn watching_and_caching_clients_see_the_end_of_the_ttl() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut client = server.connect();
    let mut caching = tracking(&server, "");
    client.check_all("SET k v EX 10 STALE 1000 => OK\nWATCH k => OK");
    caching.check("GET k", "\"v\"");
    client.advance_clock(10_000);
    // No command reads the key, so the invalidation comes from the active expiry.
    assert_eq!(caching.receive().to_string(), ">[\"invalidate\", [\"k\"]]");
    client.check_all("MULTI => OK\nEXEC => nil\nDBSIZE => 1");
}

#[test]
fn tags_count_as_memory_of_their_key() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut usage = |options: &str| {
        client.check(&format!("SET k 0123456789 {options}"), "OK");
        client.line("MEMORY USAGE k").integer()
    };
    assert_eq!(usage("STALE 0 TAGS 0"), usage(""));
    assert!(usage("TAGS 2 a b") > usage("TAGS 1 abc") + 12);
}
