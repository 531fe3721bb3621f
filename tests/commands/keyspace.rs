//! Statistics, notifications and access times of generic commands, and their handling of long keys
//! and values. Expected replies and counts are those of Redis 7.4.

use crate::commands::strings::counts;
use support::client::Client;
use support::documents::noise;
use support::frame::Frame;
use support::server::{Server, both_protocols};

#[test]
fn hits_misses_and_changes_match_redis() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check("MSET k 1 j 2 i 3 h 4 g 5", "OK");
    for (line, expected) in [
        ("EXISTS k none k", [2, 1, 0]),
        ("TOUCH k none", [1, 1, 0]),
        ("TYPE k", [1, 0, 0]),
        ("TYPE none", [0, 1, 0]),
        ("TTL k", [1, 0, 0]),
        ("PTTL none", [0, 1, 0]),
        ("EXPIRETIME k", [1, 0, 0]),
        ("PEXPIRETIME none", [0, 1, 0]),
        ("OBJECT ENCODING k", [1, 0, 0]),
        ("OBJECT REFCOUNT none", [0, 1, 0]),
        ("EXPIRE k 1000", [0, 0, 1]),
        ("EXPIRE k 1000 NX", [0, 0, 0]),
        ("EXPIRE none 1000", [0, 0, 0]),
        ("PERSIST k", [0, 0, 1]),
        ("PERSIST k", [0, 0, 0]),
        ("PEXPIREAT j 1", [0, 0, 1]),
        ("RENAME i j", [0, 0, 1]),
        ("RENAMENX j k", [0, 0, 0]),
        ("COPY k l", [1, 0, 1]),
        ("COPY none l", [0, 1, 0]),
        ("COPY k l", [1, 0, 0]),
        ("MOVE l 1", [0, 0, 1]),
        ("MOVE none 1", [0, 0, 0]),
        ("DEL h none", [0, 0, 1]),
        ("UNLINK g none", [0, 0, 1]),
        ("SCAN 0", [0, 0, 0]),
        ("KEYS *", [0, 0, 0]),
        ("RANDOMKEY", [0, 0, 0]),
        ("DBSIZE", [0, 0, 0]),
    ] {
        let before = counts(&mut client);
        client.line(line);
        let after = counts(&mut client);
        let counted: Vec<i64> = before
            .iter()
            .zip(after)
            .map(|(before, after)| after - before)
            .collect();
        assert_eq!(counted, expected, "{line}");
    }
}

/// An access counter grows up to 3 by use. Commands that only inspect a key do not change it.
#[test]
fn only_use_changes_access_counters() {
    both_protocols(&["--maxmemory-policy", "allkeys-lfu"], |_, client| {
        client.check("SET k v", "OK");
        let new = client.line("OBJECT FREQ k").integer();
        for line in [
            "EXISTS k",
            "TYPE k",
            "TTL k",
            "PTTL k",
            "EXPIRETIME k",
            "OBJECT ENCODING k",
            "MEMORY USAGE k",
        ] {
            client.line(line);
            assert_eq!(client.line("OBJECT FREQ k").integer(), new, "{line}");
        }
        client.check("TOUCH k", "1");
        let touched = client.line("OBJECT FREQ k").integer();
        assert!(touched > new);
        client.check("GET k", "\"v\"");
        assert!(client.line("OBJECT FREQ k").integer() > touched);
    });
}

/// Each case is a change by another connection, and whether it aborts a transaction that watches
/// `k` and `none`.
#[test]
fn changes_abort_transactions_that_watch_the_key() {
    let changes = [
        "DEL k",
        "UNLINK none k",
        "RENAME k l",
        "RENAME other k",
        "RENAME other none",
        "RENAMENX other none",
        "COPY other k REPLACE",
        "COPY other none",
        "MOVE k 1",
        "EXPIRE k 1000",
        "PEXPIREAT k 1",
        "PERSIST k",
    ];
    let others = [
        "DEL none",
        "RENAMENX other k",
        "RENAME k k",
        "COPY other k",
        "COPY k l",
        "COPY other k DB 1",
        "MOVE other 1",
        "EXPIRE k 1000 NX",
        "PERSIST other",
        "TOUCH k",
        "EXISTS k none",
    ];
    let server = Server::start(&[]);
    let mut watcher = server.connect();
    let mut other = server.connect();
    let lines = changes
        .iter()
        .map(|line| (line, "nil"))
        .chain(others.iter().map(|line| (line, "[PONG]")));
    for (line, expected) in lines {
        other.check("FLUSHALL", "OK");
        other.check("SET k v EXAT 9000000000", "OK");
        other.check("SET other w", "OK");
        watcher.check("WATCH k none", "OK");
        other.line(line);
        watcher.check("MULTI", "OK");
        watcher.check("PING", "QUEUED");
        let outcome = watcher.line("EXEC").to_string();
        assert_eq!(outcome, expected, "{line}");
    }
}

#[test]
fn long_keys_and_values_are_renamed_copied_and_moved() {
    both_protocols(&[], |_, client| {
        for (key_bytes, value_bytes) in [(1, 1), (300, 10), (10, 5_000), (70_000, 300_000)] {
            let from = "f".repeat(key_bytes);
            let to = "t".repeat(key_bytes);
            let value = vec![b'v'; value_bytes];
            assert_eq!(
                client.cmd(&[b"SET", from.as_bytes(), &value]).to_string(),
                "OK"
            );
            assert_eq!(client.cmd(&["EXPIREAT", &from, "9000000000"]).integer(), 1);
            assert_eq!(client.cmd(&["COPY", &from, &to]).integer(), 1);
            assert_eq!(
                client.cmd(&["APPEND", &from, "x"]).integer(),
                value_bytes as i64 + 1
            );
            assert_eq!(client.cmd(&["GET", &to]), Frame::Bulk(value.clone()));
            assert_eq!(client.cmd(&["RENAME", &to, &from]).to_string(), "OK");
            assert_eq!(client.cmd(&["MOVE", &from, "9"]).integer(), 1);
            assert_eq!(client.cmd(&["EXISTS", &from, &to]).integer(), 0);
            client.check("SELECT 9", "OK");
            assert_eq!(client.cmd(&["GET", &from]), Frame::Bulk(value));
            assert_eq!(client.cmd(&["EXPIRETIME", &from]).integer(), 9_000_000_000);
            assert_eq!(client.cmd(&["UNLINK", &from]).integer(), 1);
            client.check("SELECT 0", "OK");
        }
        client.check("DBSIZE", "0");
    });
}

/// The value of a field of INFO.
fn info(client: &mut Client, field: &str) -> u64 {
    let page = client.line("INFO memory").text();
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value
        .and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("no {field} in {page}"))
}

/// The size of the request does not include the gap that SETRANGE fills.
#[test]
fn setrange_evicts_before_it_fills_a_gap() {
    const LIMIT: u64 = 24 << 20;
    let server = Server::start(&["--maxmemory", "24mb", "--threads", "1"]);
    let mut client = server.connect();
    for number in 0..30_000 {
        client.send(&["SET", &format!("key:{number}"), &noise(number, 1_000)]);
    }
    for _ in 0..30_000 {
        assert_eq!(client.reply().to_string(), "OK");
    }
    // One batch, so that the background task cannot evict in between.
    client.send_raw(b"SETRANGE gap 8000000 x\r\nINFO memory\r\n");
    assert_eq!(client.reply().integer(), 8_000_001);
    let page = client.reply().text();
    let used = page
        .lines()
        .find_map(|line| line.strip_prefix("used_memory:"))
        .map(str::parse::<u64>);
    assert!(
        matches!(used, Some(Ok(used)) if used <= LIMIT + LIMIT / 100),
        "{used:?} of {LIMIT}"
    );
    client.check("STRLEN gap", "8000001");
}

/// Every shard is checked before a write is refused, and before one is allowed.
#[test]
fn noeviction_fills_memory_up_to_the_limit() {
    for policy in ["volatile-lru", "volatile-ttl", "noeviction"] {
        let server = Server::start(&["--maxmemory", "24mb", "--maxmemory-policy", policy]);
        let mut client = server.connect();
        let mut refused = 0;
        for number in 0..40_000 {
            client.send(&["SET", &format!("key:{number}"), &noise(number, 1_000)]);
        }
        for _ in 0..40_000 {
            refused += usize::from(client.reply().is_error());
        }
        assert!(refused > 10_000, "{policy}: {refused}");
        assert!(
            info(&mut client, "used_memory") <= (24 << 20) + (1 << 20),
            "{policy}"
        );
        client.check(
            "SET k v",
            "-OOM command not allowed when used memory > 'maxmemory'.",
        );
        assert_eq!(client.line("GET key:0").text(), noise(0, 1_000));
    }
}
