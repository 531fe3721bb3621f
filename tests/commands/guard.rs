//! GUARD makes readers wait for a fill, and changes no reply. Under REFRESH, filled values are also
//! refreshed early.
//!
//! The clock stands still, so a reader that waits does so until the test ends its wait.

use crate::commands::blocking::{wait_for_blocked, waiting};
use support::client::Client;
use support::guard_histories::{self, Target};
use support::nightly;
use support::server::Server;

const GUARD: [&str; 2] = ["--guard", "yes"];
const REFRESH: [&str; 2] = ["--prefix-rule", r#""" DB 0 REFRESH yes"#];

/// A server with a rule for all keys, and two clients.
fn start(rule: [&str; 2]) -> (Server, Client, Client) {
    let server = Server::start_with_stopped_clock(&rule);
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
    let (server, mut loader, mut other) = start(GUARD);
    other.check("SET present p", "OK");
    for (miss, fill) in [
        ("GET k", "SETEX k 60 v"),
        ("MGET k", "SET k v NX PX 60000"),
        ("GETEX k", "MSET k v"),
    ] {
        loader.line(miss);
        let mut readers = waiting(
            &server,
            &mut other,
            &["GET k", "GETEX k EX 60", "MGET present k missing"],
        );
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
    let (server, mut loader, mut other) = start(GUARD);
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
    let (_server, mut loader, mut other) = start(GUARD);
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
fn a_read_that_has_waited_is_tracked_as_the_client_has_asked() {
    let (_server, mut loader, mut reader) = start(GUARD);
    reader.check("CLIENT TRACKING on OPTIN", "OK");
    loader.check("GET k", "nil");
    reader.check("CLIENT CACHING yes", "OK");
    reader.send_line("GET k");
    wait_for_blocked(&mut loader, 1);
    loader.check("SET k old", "OK");
    // The miss was tracked, too.
    while reader.receive().to_string() != r#""old""# {}
    reader.check("GET untracked", "nil");
    loader.check_all("SET untracked v => OK\nSET k new => OK");
    let invalidation = reader.receive().to_string();
    assert!(invalidation.contains(r#"["k"]"#), "{invalidation}");
}

#[test]
fn a_key_that_is_never_filled_delays_no_reader_again() {
    let (server, mut first, mut other) = start(GUARD);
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
    let (_server, mut loader, mut other) = start(REFRESH);
    load(&mut loader, 100, "SET k old EX 10");
    // This client has missed at the same time.
    other.check("SET k old EX 10", "OK");
    other.advance_clock(9_799);
    other.check("GET k", r#""old""#);
    other.advance_clock(1);
    other.check("EVAL return(redis.call('GET',KEYS[1])) 1 k", r#""old""#);
    loader.check("GET k", "nil");
    other.check_all("GET k => \"old\"\nMGET k => [\"old\"]\nEXISTS k => 0");
    loader
        .check_all("SET k new NX EX 10 => OK\nSETNX k newer => 0\nEXISTS k => 1\nGET k => \"new\"");
}

#[test]
fn the_early_window_is_at_most_a_quarter_of_the_ttl_and_the_expiry_opens_a_new_fill_lease() {
    let (server, mut loader, mut other) = start(REFRESH);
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
fn only_an_unconditional_fill_is_refreshed_early() {
    let (_server, mut loader, mut other) = start(REFRESH);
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
        assert_eq!(
            other.line("GET k").to_string(),
            r#""v""#,
            "after {writes:?}"
        );
        other.check("SET k taken NX", "nil");
        other.advance_clock(20_000);
    }
}

#[test]
fn readers_that_have_stopped_waiting_fill_too() {
    let (_server, mut first, mut second) = start(REFRESH);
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
fn fill_leases_grow_with_the_cost_of_the_loads() {
    let (_server, mut loader, mut other) = start(REFRESH);
    load(&mut loader, 3_000, "SET k v EX 60");
    loader.advance_clock(60_000);
    load(&mut loader, 3_000, "SET k v EX 60");
    other.advance_clock(54_000);
    other.check("GET k", "nil");
}

#[test]
fn no_key_is_missing_early_without_refresh() {
    let (_server, mut loader, mut other) = start(GUARD);
    load(&mut loader, 800, "SET k v EX 8");
    other.advance_clock(7_999);
    other.check_all(
        "GET k => \"v\"\nMGET k => [\"v\"]\nEXISTS k => 1\nSET k taken NX => nil\nSET plain v EX 8 => OK",
    );
    assert_eq!(other.line("DUMP k"), other.line("DUMP plain"));
}

#[test]
fn a_write_after_a_deletion_keeps_its_ttl() {
    for rule in [GUARD, REFRESH] {
        let (_server, mut first, mut second) = start(rule);
        for deletion in [
            "DEL k",
            "GETDEL k",
            "EXPIRE k -1",
            "PURGE PREFIX k",
            "PURGE TAG t",
            "FLUSHDB",
        ] {
            first.check("GET k", "nil");
            first.line(deletion);
            second.check_all("SET k v EX 1440 TAGS 1 t => OK\nTTL k => 1440\nDEL k => 1");
        }
    }
}

/// Runs random histories under a rule. Returns the number of reads that have waited.
fn run_histories(rule: [&str; 2]) -> Result<usize, String> {
    let server = Server::start_with_stopped_clock(&rule);
    let advance_clock = |ms| server.connect().advance_clock(ms);
    let target = Target {
        connect: &|| server.connect(),
        advance_clock: Some(&advance_clock),
    };
    (0..40)
        .map(|number| guard_histories::run(&target, nightly::seed() + number))
        .sum()
}

#[test]
fn random_histories_get_the_replies_of_redis() {
    let waits = run_histories(GUARD).unwrap_or_else(|history| panic!("{history}"));
    assert!(waits > 100, "only {waits} reads have waited");
}

#[test]
fn the_histories_notice_an_early_refresh() {
    assert!(run_histories(REFRESH).is_err());
}

#[test]
fn redis_agrees_with_the_model_of_the_histories() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let target = Target {
        connect: &|| redis.connect(),
        advance_clock: None,
    };
    for seed in 0..10 {
        assert_eq!(guard_histories::run(&target, seed), Ok(0));
    }
}
