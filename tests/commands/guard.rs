//! GUARD: readers wait for a fill, filled values are refreshed early, and locks and sessions behave as without it.
//!
//! The clock stands still, so a reader that waits does so until the test ends its wait.

use crate::blocking::{wait_for_blocked, waiting};
use crate::support::client::Client;
use crate::support::server::Server;

/// A server with GUARD for all keys, and two clients.
fn start() -> (Server, Client, Client) {
    let server = Server::start_with_stopped_clock(&["--guard", "yes"]);
    let clients = (server.connect(), server.connect().hello3());
    (server, clients.0, clients.1)
}

/// Misses the key `k`, and writes it after a load of this length.
#[track_caller]
fn load(client: &mut Client, cost_ms: u64, write: &str) {
    client.check("GET k", "nil");
    client.advance_clock(cost_ms);
    assert!(!client.line(write).is_error(), "{write}");
}

#[test]
fn later_readers_wait_for_the_fill() {
    let (server, mut loader, mut other) = start();
    other.check("SET present p", "OK");
    for (miss, fill) in
        [("GET k", "SETEX k 60 v"), ("MGET k", "SET k v NX PX 60000"), ("GETEX k", "MSET k v")]
    {
        loader.line(miss);
        let mut readers = waiting(&server, &mut other, &["GET k", "GETEX k EX 60", "MGET present k missing"]);
        loader.check("GET k", "nil");
        other.check(fill, "OK");
        readers[0].expect(r#""v""#);
        readers[1].expect(r#""v""#);
        readers[2].expect(r#"["p", "v", nil]"#);
        other.check("DEL k missing", "1");
        other.advance_clock(1_000);
    }
}

#[test]
fn a_wait_ends_with_the_next_request_or_half_a_second_after_the_miss() {
    let (server, mut loader, mut other) = start();
    loader.check("GET k", "nil");
    loader.advance_clock(480);
    let mut readers = waiting(&server, &mut other, &["GET k", "GET k", "MGET k"]);
    readers[0].send_line("PING");
    readers[0].expect("nil");
    readers[0].expect("PONG");
    readers[1].shutdown_write();
    readers[1].expect("nil");
    wait_for_blocked(&mut other, 1);
    loader.advance_clock(20);
    readers[2].expect("[nil]");
    other.check("GET k", "nil");
}

#[test]
fn scripts_transactions_and_keys_without_guard_do_not_wait() {
    let (_server, mut loader, mut other) = start();
    loader.check_all("PREFIX SET session: JITTER 0 => OK\nMGET k session:1 => [nil, nil]");
    other.check_all(
        r#"
        GET session:1                                   => nil
        EVAL return(redis.call('GET',KEYS[1])) 1 k      => nil
        MULTI                                           => OK
        GET k                                           => QUEUED
        EXEC                                            => [nil]
        "#,
    );
}

#[test]
fn a_key_that_is_never_filled_delays_no_reader_again() {
    let (server, mut first, mut other) = start();
    for _ in 0..3 {
        first.check("GET k", "nil");
        first.advance_clock(1_000);
        first.check("GET k", "nil");
        other.check("GET k", "nil");
    }
    first.check_all("SET k v => OK\nDEL k => 1\nGET k => nil");
    let mut readers = waiting(&server, &mut other, &["GET k"]);
    other.check("RPUSH k element", "1");
    readers[0].expect("-WRONGTYPE Operation against a key holding the wrong kind of value");
}

#[test]
fn one_reader_refreshes_a_filled_value_early() {
    let (_server, mut loader, mut other) = start();
    load(&mut loader, 100, "SET k old EX 10");
    // This client has missed at the same time.
    other.check("SET k old EX 10", "OK");
    other.advance_clock(9_799);
    other.check("GET k", r#""old""#);
    other.advance_clock(1);
    other.check("EVAL return(redis.call('GET',KEYS[1])) 1 k", r#""old""#);
    loader.check("GET k", "nil");
    other.check_all("GET k => \"old\"\nMGET k => [\"old\"]\nEXISTS k => 0");
    loader.check_all("SET k new NX EX 10 => OK\nSETNX k newer => 0\nEXISTS k => 1\nGET k => \"new\"");
}

#[test]
fn the_early_window_is_at_most_a_quarter_of_the_ttl_and_the_expiry_opens_a_new_lease() {
    let (server, mut loader, mut other) = start();
    load(&mut loader, 900, "PSETEX k 2000 old");
    other.advance_clock(1_499);
    other.check("GET k", r#""old""#);
    other.advance_clock(1);
    loader.check_all("MGET k => [nil]\nGET k => \"old\"");
    other.advance_clock(500);
    other.check("GET k", "nil");
    let mut readers = waiting(&server, &mut loader, &["GET k"]);
    other.check("SETEX k 2 new", "OK");
    readers[0].expect(r#""new""#);
}

#[test]
fn only_a_plain_fill_is_refreshed_early() {
    let (_server, mut loader, mut other) = start();
    for writes in [
        &["SET k v NX EX 10"][..],
        &["SET k v NX EX 10", "SET k v EX 10"],
        &["SET k v EX 10", "SET k v XX EX 10"],
        &["SET k v EX 10", "DEL k", "SET k v EX 10"],
        &["SETNX k v", "EXPIRE k 10"],
        &["EVAL return(redis.call('SETEX',KEYS[1],10,'v')) 1 k"],
        &["MULTI", "SET k v EX 10", "EXEC"],
        &["SET k v EX 60", "DEBUG ADVANCE-CLOCK 900", "SET k v EX 10"],
        &["DEBUG ADVANCE-CLOCK 900", "SET k v EX 10"],
    ] {
        load(&mut loader, 100, writes[0]);
        for write in &writes[1..] {
            assert!(!loader.line(write).is_error(), "{write}");
        }
        other.advance_clock(9_999);
        assert_eq!(other.line("GET k").to_string(), r#""v""#, "after {writes:?}");
        other.check("SET k taken NX", "nil");
        other.advance_clock(20_000);
    }
}

#[test]
fn readers_that_have_stopped_waiting_fill_too() {
    let (_server, mut first, mut second) = start();
    first.check("GET k", "nil");
    second.advance_clock(500);
    second.check("GET k", "nil");
    first.advance_clock(300);
    first.check("SET k v EX 60", "OK");
    second.advance_clock(500);
    second.check("SET k v EX 60", "OK");
    first.advance_clock(59_000);
    first.check("GET k", "nil");
}

#[test]
fn leases_grow_with_the_cost_of_the_loads() {
    let (_server, mut loader, mut other) = start();
    load(&mut loader, 3_000, "SET k v EX 60");
    loader.advance_clock(60_000);
    load(&mut loader, 3_000, "SET k v EX 60");
    other.advance_clock(54_000);
    other.check("GET k", "nil");
}

#[test]
fn a_deletion_during_a_lease_bounds_the_outdated_fill() {
    let (server, mut loader, mut deleter) = start();
    for deletion in ["DEL k", "UNLINK k", "GETDEL k", "EXPIRE k -1", "PURGE PREFIX k", "FLUSHDB"] {
        loader.check("GET k", "nil");
        deleter.line(deletion);
        // The next reader opens another lease, and the first load is still running.
        server.connect().check("GET k", "nil");
        loader.check_all("SET k old EX 300 => OK\nPTTL k => 1000\nSETEX k 300 old => OK\nPTTL k => 1000");
        deleter.check_all("SET k new EX 300 => OK\nTTL k => 300");
        loader.check_all("SET k lock XX EX 300 => OK\nTTL k => 300\nSET k forever => OK\nTTL k => -1");
        loader.advance_clock(1_000);
        loader.check_all("SET k later EX 300 => OK\nTTL k => 300\nDEL k => 1");
    }
    loader.check("GET lock", "nil");
    deleter.check("DEL lock", "0");
    loader.check_all("SET lock mine NX EX 30 => OK\nTTL lock => 30");
}

#[test]
fn each_removal_during_an_early_refresh_bounds_the_outdated_fill() {
    let (server, mut loader, mut deleter) = start();
    for removal in ["DEL k", "PURGE TAG t", "RENAME k other", "GETEX k PXAT 1", "MOVE k 1"] {
        loader.check("FLUSHALL", "OK");
        loader.advance_clock(20_000);
        load(&mut loader, 100, "SET k v EX 10 TAGS 1 t");
        loader.advance_clock(9_900);
        loader.check("GET k", "nil");
        deleter.line(removal);
        server.connect().check("GET k", "nil");
        loader.check("SET k old EX 300 TAGS 1 t", "OK");
        assert_eq!(loader.line("PTTL k").integer(), 1000, "after {removal}");
    }
}

#[test]
fn a_purge_of_its_tag_during_a_lease_bounds_the_outdated_fill() {
    let (_server, mut loader, mut deleter) = start();
    loader.check("MGET k other", "[nil, nil]");
    deleter.check("PURGE TAG t", "0");
    loader.check_all("SET k old EX 300 TAGS 1 t => OK\nPTTL k => 1000");
    loader.check_all("SET other v EX 300 TAGS 1 u => OK\nTTL other => 300");
}
