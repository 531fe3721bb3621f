//! SCAN, KEYS, RANDOMKEY and DBSIZE while keys are added and removed. Expected replies are those of
//! Redis 7.4.
//!
//! A scan returns every key that exists from its start to its end. The concurrent writers are
//! seeded and bounded.

use larder::base::rng::Rng;
use larder::config::Config;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use support::client::Client;
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::{Server, both_protocols};

#[track_caller]
fn check(script: &str) {
    both_protocols(&[], |_, client| client.check_all(script));
}

/// One call of SCAN. Returns the next cursor and the keys.
#[track_caller]
fn step(client: &mut Client, cursor: &str, options: &str) -> (String, Vec<String>) {
    let reply = client.line(&format!("SCAN {cursor} {options}"));
    let [next, keys] = reply.items() else {
        panic!("SCAN {cursor} {options}: {reply}")
    };
    (next.text(), keys.items().iter().map(Frame::text).collect())
}

/// A complete scan. Returns the keys and the number of calls. Panics after `steps_max` calls.
#[track_caller]
fn scan(client: &mut Client, options: &str, steps_max: usize) -> (Vec<String>, usize) {
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    for steps in 1..=steps_max {
        let (next, keys) = step(client, &cursor, options);
        found.extend(keys);
        cursor = next;
        if cursor == "0" {
            return (found, steps);
        }
    }
    panic!("SCAN {options} goes on after {steps_max} steps");
}

/// Sets `key:0` and so on, in requests of a thousand keys.
fn fill(client: &mut Client, prefix: &str, keys: usize) {
    for first in (0..keys).step_by(1_000) {
        let names: Vec<String> = (first..keys.min(first + 1_000))
            .map(|number| format!("{prefix}{number}"))
            .collect();
        let pairs = names.iter().flat_map(|name| [name.as_str(), "v"]);
        let request: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(client.cmd(&request).to_string(), "OK");
    }
}

#[test]
fn options_and_errors() {
    check(
        r#"
        SCAN 0                      => ["0", []]
        MSET one 1 two 2            => OK
        SCAN 0 MATCH one            => ["0", ["one"]]
        SCAN 0 match t* count 100   => ["0", ["two"]]
        SCAN 0 MATCH x MATCH one    => ["0", ["one"]]
        SCAN 0 COUNT 1 COUNT 1000 MATCH one => ["0", ["one"]]
        SCAN 0 TYPE string MATCH one => ["0", ["one"]]
        SCAN 0 TYPE list            => ["0", []]
        SCAN 0 TYPE hash            => ["0", []]
        SCAN 0 MATCH                => -ERR syntax error
        SCAN 0 COUNT                => -ERR syntax error
        SCAN 0 TYPE                 => -ERR syntax error
        SCAN 0 COUNT 0              => -ERR syntax error
        SCAN 0 COUNT -1             => -ERR syntax error
        SCAN 0 COUNT x              => -ERR value is not an integer or out of range
        SCAN 0 COUNT 9223372036854775808 => -ERR value is not an integer or out of range
        SCAN 0 JUNK 1               => -ERR syntax error
        SCAN x                      => -ERR invalid cursor
        SCAN 1x                     => -ERR invalid cursor
        SCAN ""                     => -ERR invalid cursor
        SCAN -1                     => -ERR invalid cursor
        SCAN " +00" MATCH one       => ["0", ["one"]]
        SCAN 18446744073709551616   => -ERR invalid cursor
        SCAN x COUNT x              => -ERR invalid cursor
        SCAN                        => -ERR wrong number of arguments for 'scan' command
        KEYS                        => -ERR wrong number of arguments for 'keys' command
        KEYS a b                    => -ERR wrong number of arguments for 'keys' command
        RANDOMKEY x                 => -ERR wrong number of arguments for 'randomkey' command
        DBSIZE x                    => -ERR wrong number of arguments for 'dbsize' command
        "#,
    );
}

#[test]
fn count_bounds_the_matches_of_a_pattern_except_in_a_script() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    for number in 0..5_000 {
        let prefix = if number % 200 == 0 { "rare" } else { "common" };
        server.line(&format!("SET {prefix}:{number} v"));
    }
    let mut cursor = "0".to_owned();
    for expected in [10, 10, 5] {
        let reply = server.line(&format!("SCAN {cursor} MATCH rare:*"));
        assert_eq!(reply.items()[1].items().len(), expected);
        cursor = reply.items()[0].text();
    }
    assert_eq!(cursor, "0");
    assert_eq!(server.line("SCAN 0 MATCH none").items()[0].text(), "0");
    assert_ne!(
        server
            .line("EVAL \"return redis.call('SCAN', 0, 'MATCH', 'none')[1]\" 0")
            .text(),
        "0"
    );
}

#[test]
fn a_time_slice_ends_a_scan_without_matches() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check("DEBUG POPULATE 100000", "OK");
    assert_ne!(step(&mut client, "0", "MATCH none").0, "0");
}

#[test]
fn invented_cursors_are_valid() {
    both_protocols(&[], |_, client| {
        fill(client, "key:", 100);
        for cursor in [
            "1",
            "42",
            "4294967296",
            "9223372036854775807",
            "18446744073709551615",
        ] {
            let (_, keys) = step(client, cursor, "COUNT 1000");
            assert!(keys.len() <= 100, "{cursor}");
        }
    });
}

/// node-redis 4 keeps cursors as doubles. predixy adds ten bits of its own, within a signed number.
#[test]
fn cursors_survive_clients_and_proxies() {
    const KEYS: usize = 10_000;
    let as_double = |cursor: u64| (cursor as f64) as u64;
    let through_proxy = |cursor: u64| {
        let marked = i64::try_from(u128::from(cursor) << 10 | 1023).expect("a signed number");
        marked as u64 >> 10
    };
    let server = Server::start(&["--threads", "2"]);
    let mut client = server.connect();
    fill(&mut client, "key:", KEYS / 2);
    fill(&mut client, "{tag}:", KEYS / 2);
    for convert in [&as_double as &dyn Fn(u64) -> u64, &through_proxy] {
        let mut cursor = 0;
        let mut seen = HashSet::new();
        for _ in 0..KEYS {
            let (next, keys) = step(&mut client, &cursor.to_string(), "COUNT 10");
            seen.extend(keys);
            cursor = convert(next.parse().expect("a number"));
            if cursor == 0 {
                break;
            }
        }
        assert_eq!((cursor, seen.len()), (0, KEYS));
    }
    let script = "local cursor, seen, count = 0, {}, 0
        repeat
            local reply = redis.call('SCAN', cursor, 'COUNT', 100)
            cursor = tonumber(reply[1])
            for _, key in ipairs(reply[2]) do
                if not seen[key] then seen[key], count = true, count + 1 end
            end
        until cursor == 0
        return count";
    assert_eq!(client.cmd(&["EVAL", script, "0"]).integer(), KEYS as i64);
}

/// Clients that want the first elements only read no further page.
#[test]
fn pages_of_a_collection_have_count_elements() {
    const SIZE: usize = 300;
    const COUNT: usize = 50;
    both_protocols(&[], |_, client| {
        for number in 0..SIZE {
            let member = format!("{number}:{}", "x".repeat(70));
            client.send(&["SADD", "s", &member]);
            client.send(&["HSET", "h", &member, "v"]);
            client.send(&["ZADD", "z", "1", &member]);
        }
        for _ in 0..3 * SIZE {
            assert_eq!(client.reply().integer(), 1);
        }
        for (command, width) in [("SSCAN s", 1), ("HSCAN h", 2), ("ZSCAN z", 2)] {
            let mut cursor = "0".to_owned();
            for page in 1..=SIZE / COUNT {
                let reply = client.line(&format!("{command} {cursor} COUNT {COUNT}"));
                let [next, elements] = reply.items() else {
                    panic!("{command} {cursor}: {reply}")
                };
                assert_eq!(
                    elements.items().len(),
                    COUNT * width,
                    "{command}, page {page}"
                );
                cursor = next.text();
            }
        }
    });
}

#[test]
fn scan_covers_one_database() {
    both_protocols(&[], |_, client| {
        fill(client, "zero:", 300);
        client.check("SELECT 7", "OK");
        fill(client, "seven:", 200);
        let (keys, _) = scan(client, "COUNT 7", 1_000);
        assert!(keys.len() == 200 && keys.iter().all(|key| key.starts_with("seven:")));
        assert_eq!(client.line("KEYS *").items().len(), 200);
        assert!(client.line("RANDOMKEY").text().starts_with("seven:"));
        client.check("DBSIZE", "200");
        client.check("SELECT 0", "OK");
        client.check("DBSIZE", "300");
    });
}

/// EXEC already holds the locks that these commands take one by one.
#[test]
fn scan_and_keys_work_within_a_transaction() {
    check(
        r#"
        SET k v                     => OK
        MULTI                       => OK
        SCAN 0                      => QUEUED
        KEYS *                      => QUEUED
        RANDOMKEY                   => QUEUED
        DBSIZE                      => QUEUED
        SELECT 5                    => QUEUED
        DBSIZE                      => QUEUED
        EXEC                        => [["0", ["k"]], ["k"], "k", 1, OK, 0]
        "#,
    );
}

/// Expired keys stay in the table while active expiry is off, but are never returned.
#[test]
fn expired_keys_are_not_returned() {
    both_protocols(&[], |_, client| {
        client.check("DEBUG SET-ACTIVE-EXPIRE 0", "OK");
        fill(client, "key:", 50);
        for number in 0..50 {
            client.check(&format!("SET due:{number} v PX 1"), "OK");
        }
        client.advance_clock(2);
        client.check("DBSIZE", "100");
        let (keys, _) = scan(client, "", 1_000);
        assert!(
            keys.len() == 50 && keys.iter().all(|key| key.starts_with("key:")),
            "{keys:?}"
        );
        assert_eq!(client.line("KEYS *").items().len(), 50);
        for _ in 0..20 {
            assert!(client.line("RANDOMKEY").text().starts_with("key:"));
        }
        client.check("DEBUG SET-ACTIVE-EXPIRE 1", "OK");
    });
}

#[test]
fn a_hash_tag_with_many_keys_is_scanned_in_small_steps() {
    const KEYS: usize = 200_000;
    const LEFT: usize = 1_000;
    let server = Server::start(&["--threads", "2"]);
    let mut client = server.connect();
    fill(&mut client, "{tag}:", KEYS);
    let mut seen = HashSet::new();
    let mut cursor = "0".to_owned();
    let mut steps = 0;
    let mut most = 0;
    loop {
        let (next, keys) = step(&mut client, &cursor, "COUNT 10");
        most = most.max(keys.len());
        steps += 1;
        seen.extend(keys);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), KEYS);
    // A call may exceed COUNT by a few keys that share a hash value.
    assert!(most <= 20, "{most} keys in a step");
    assert!(steps <= KEYS / 10 + 1, "{steps} steps");
    for first in (LEFT..KEYS).step_by(1_000) {
        let names = (first..first + 1_000).map(|number| format!("{{tag}}:{number}"));
        let request: Vec<String> = std::iter::once("DEL".to_owned()).chain(names).collect();
        assert_eq!(client.cmd(&request).integer(), 1_000);
    }
    let (keys, _) = scan(&mut client, "COUNT 10", LEFT);
    assert_eq!(keys.into_iter().collect::<HashSet<_>>().len(), LEFT);
}

/// Adds and removes keys until `stop`: up to thousands, down to none, repeatedly.
fn churn(server: &Server, seed: u64, stop: &AtomicBool) {
    const CHANGES_MAX: usize = 400_000;
    const BATCH: usize = 50;
    let mut client = server.connect();
    let mut rng = Rng::seeded(seed);
    for round in 0..CHANGES_MAX / BATCH {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let grows = round / 60 % 2 == 0;
        for _ in 0..BATCH {
            let key = format!("churn:{seed}:{}", rng.below(20_000));
            match (grows, rng.below(20)) {
                (_, 0) => client.send(&["RENAME", &key, &format!("churn:{seed}:x")]),
                (true, _) => client.send(&["SET", &key, "v"]),
                (false, _) => client.send(&["DEL", &key]),
            }
        }
        for _ in 0..BATCH {
            client.reply();
        }
    }
}

#[test]
fn permanent_keys_are_returned_while_others_change() {
    const STAYING: usize = 3_000;
    const SCANS: usize = 6;
    let server = Server::start(&["--threads", "2"]);
    let mut client = server.connect();
    fill(&mut client, "stay:", STAYING / 2);
    fill(&mut client, "{one}stay:", STAYING / 2);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for seed in 1..=2 {
            let server = &server;
            let stop = &stop;
            scope.spawn(move || churn(server, seed, stop));
        }
        for number in 0..SCANS {
            let options = ["COUNT 10", "COUNT 100", "COUNT 1 MATCH *stay:*"][number % 3];
            let (keys, _) = scan(&mut client, options, 100_000);
            let staying: HashSet<&String> =
                keys.iter().filter(|key| key.contains("stay:")).collect();
            assert_eq!(staying.len(), STAYING, "scan {number}");
            assert!(
                keys.iter()
                    .all(|key| key.contains("stay:") || key.starts_with("churn:"))
            );
        }
        stop.store(true, Ordering::Relaxed);
    });
}

/// The one worker runs a flush between two slices of KEYS, which then has only some of the keys.
#[test]
fn keys_lets_the_other_clients_of_its_worker_run() {
    const KEYS: usize = 100_000;
    let server = Server::start(&["--threads", "1"]);
    let mut lister = server.connect();
    let mut other = server.connect();
    // On a busy machine, KEYS may end before this thread has sent the flush.
    let is_interrupted = (0..10).any(|_| {
        fill(&mut lister, "key:", KEYS);
        lister.send_raw(b"PING\r\nKEYS *\r\nECHO end\r\n");
        lister.expect("PONG");
        other.check("FLUSHALL", "OK");
        let count = lister.reply().items().len();
        assert_eq!(lister.reply().text(), "end");
        (1..KEYS).contains(&count)
    });
    assert!(is_interrupted);
}

#[test]
fn keys_lists_each_key_once_while_buckets_split_and_merge() {
    const STABLE: usize = 5_000;
    let server = Server::start(&["--threads", "1"]);
    let mut lister = server.connect();
    let mut writer = server.connect();
    fill(&mut lister, "{tag}stable:", STABLE);
    thread::scope(|scope| {
        let churn = scope.spawn(move || {
            for _ in 0..3 {
                fill(&mut writer, "{tag}churn:", 30_000);
                writer.check("PURGE PREFIX {tag}churn:", "30000");
            }
        });
        while !churn.is_finished() {
            let reply = lister.line("KEYS *stable*");
            let names: HashSet<String> = reply.items().iter().map(Frame::text).collect();
            assert_eq!((reply.items().len(), names.len()), (STABLE, STABLE));
        }
    });

    // A script gets all slices at once, and a client that has stopped sending still gets its reply.
    let script = ["EVAL", "return #redis.call('KEYS', '*')", "0"];
    assert_eq!(lister.cmd(&script).integer(), STABLE as i64);
    lister.send_line("KEYS *");
    lister.shutdown_write();
    assert_eq!(lister.reply().items().len(), STABLE);
}

#[test]
fn keys_fails_when_its_slices_exceed_the_memory_for_clients() {
    let server = Server::start(&["--maxmemory-clients", "2mb"]);
    let mut client = server.connect();
    fill(&mut client, &"k".repeat(100), 30_000);
    let reply = client.line("KEYS *").to_string();
    assert!(reply.starts_with("-OOM the reply would exceed"));
    assert_eq!(client.line("KEYS *0").items().len(), 3_000);
}
