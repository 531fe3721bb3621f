//! MULTI, EXEC, DISCARD, WATCH and UNWATCH. Expected replies are those of Redis 7.4.

use larder::app;
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::resp::args::OwnedArgs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::{Server, both_protocols};

#[track_caller]
fn check(script: &str) {
    both_protocols(&[], |_, client| client.check_all(script));
}

#[test]
fn a_transaction_runs_as_one() {
    check(
        r#"
        MULTI                       => OK
        SET k 1                     => QUEUED
        INCR k                      => QUEUED
        GET k                       => QUEUED
        EXEC                        => [OK, 2, "2"]
        MULTI                       => OK
        EXEC                        => []
        EXEC                        => -ERR EXEC without MULTI
        DISCARD                     => -ERR DISCARD without MULTI
        "#,
    );
}

#[test]
fn a_failed_command_does_not_stop_the_transaction() {
    check(
        r#"
        SET k text                  => OK
        MULTI                       => OK
        INCR k                      => QUEUED
        SET k 5                     => QUEUED
        INCR k                      => QUEUED
        EXEC                        => [-ERR value is not an integer or out of range, OK, 6]
        "#,
    );
}

#[test]
fn an_invalid_command_aborts_the_transaction() {
    check(
        r#"
        MULTI                       => OK
        SET k 1                     => QUEUED
        SET k                       => -ERR wrong number of arguments for 'set' command
        EXEC                        => -EXECABORT Transaction discarded because of previous errors.
        GET k                       => nil
        MULTI                       => OK
        NOSUCH                      => -ERR unknown command 'NOSUCH', with args beginning with:
        DISCARD                     => OK
        GET k                       => nil
        MULTI                       => OK
        SET k 1                     => QUEUED
        EXEC junk                   => -EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command
        EXEC                        => -ERR EXEC without MULTI
        "#,
    );
}

#[test]
fn nested_multi_fails_and_discard_ends_the_transaction() {
    check(
        r#"
        MULTI                       => OK
        MULTI                       => -ERR MULTI calls can not be nested
        SET k 1                     => QUEUED
        WATCH k                     => -ERR WATCH inside MULTI is not allowed
        DISCARD                     => OK
        GET k                       => nil
        SELECT 1                    => OK
        MULTI                       => OK
        SELECT 2                    => QUEUED
        SET k two                   => QUEUED
        EXEC                        => [OK, OK]
        GET k                       => "two"
        RESET                       => RESET
        EXISTS k                    => 0
        "#,
    );
}

#[test]
fn a_changed_watched_key_aborts_the_transaction() {
    for change in [
        "SET k other",
        "DEL k",
        "EXPIRE k 1000",
        "APPEND k x",
        "FLUSHALL",
        "SWAPDB 0 1",
        "RENAME k j",
    ] {
        both_protocols(&[], |server, client| {
            client.check("SET k v", "OK");
            client.check("WATCH none k", "OK");
            server.connect().line(change);
            client.check("MULTI", "OK");
            client.check("SET mine 1", "QUEUED");
            client.check("EXEC", "nil");
            client.check("EXISTS mine", "0");
            client.check("FLUSHALL", "OK");
        });
    }
}

#[test]
fn an_unchanged_watched_key_does_not_abort_the_transaction() {
    both_protocols(&[], |server, client| {
        client.check("SET k v", "OK");
        client.check("WATCH k", "OK");
        let mut other = server.connect();
        for line in ["GET k", "SET other v", "SET k w NX", "TOUCH k", "DEL none"] {
            other.line(line);
        }
        client.check_all(
            "
            MULTI           => OK
            SET mine 1      => QUEUED
            EXEC            => [OK]
            WATCH k         => OK
            SET k mine      => OK
            UNWATCH         => OK
            MULTI           => OK
            GET mine        => QUEUED
            EXEC            => [\"1\"]
            ",
        );
    });
}

/// UNWATCH within EXEC must not wait for the lock that EXEC holds.
#[test]
fn unwatch_within_exec_does_not_deadlock() {
    check(
        r#"
        SET k v                     => OK
        WATCH k                     => OK
        MULTI                       => OK
        UNWATCH                     => QUEUED
        GET k                       => QUEUED
        EXEC                        => [OK, "v"]
        "#,
    );
}

#[test]
fn exec_and_discard_unwatch_all_keys() {
    both_protocols(&[], |server, client| {
        let mut other = server.connect();
        client.check("WATCH k", "OK");
        client.check("MULTI", "OK");
        client.check("DISCARD", "OK");
        other.check("SET k changed", "OK");
        client.check("MULTI", "OK");
        client.check("EXEC", "[]");
    });
}

/// Active expiry is off, so that EXEC itself must notice the expired key.
#[test]
fn an_expired_watched_key_aborts_the_transaction() {
    both_protocols(&[], |_, client| {
        client.check("DEBUG SET-ACTIVE-EXPIRE 0", "OK");
        client.check("SET k v PX 200", "OK");
        client.check("WATCH none k", "OK");
        client.advance_clock(201);
        client.check("MULTI", "OK");
        client.check("SET mine 1", "QUEUED");
        client.check("EXEC", "nil");
        client.check("EXISTS mine", "0");
        client.check("DEBUG SET-ACTIVE-EXPIRE 1", "OK");
    });
}

/// A key that had expired before WATCH does not count as changed, whether or not it is removed,
/// also after SWAPDB.
#[test]
fn a_key_that_expired_before_watch_does_not_abort_the_transaction() {
    for between in ["PING", "EXISTS k", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 0 2"] {
        both_protocols(&[], |_, client| {
            client.check("DEBUG SET-ACTIVE-EXPIRE 0", "OK");
            for line in ["SELECT 2", "SET k other PX 1", "SELECT 0", "SET k v PX 1"] {
                client.check(line, "OK");
            }
            client.advance_clock(2);
            client.check("WATCH k", "OK");
            client.line(between);
            client.check("MULTI", "OK");
            client.check("PING", "QUEUED");
            let outcome = client.line("EXEC").to_string();
            assert_eq!(outcome, "[PONG]", "{between}");
            client.check("WATCH k", "OK");
            client.check("SET k v", "OK");
            client.check("MULTI", "OK");
            client.check("EXEC", "nil");
            client.check("DEBUG SET-ACTIVE-EXPIRE 1", "OK");
        });
    }
}

#[test]
fn options_and_errors() {
    check(
        r#"
        MULTI x                     => -ERR wrong number of arguments for 'multi' command
        DISCARD x                   => -ERR wrong number of arguments for 'discard' command
        UNWATCH x                   => -ERR wrong number of arguments for 'unwatch' command
        WATCH                       => -ERR wrong number of arguments for 'watch' command
        WATCH a a b                 => OK
        UNWATCH                     => OK
        UNWATCH                     => OK
        MULTI                       => OK
        WATCH                       => -ERR wrong number of arguments for 'watch' command
        EXEC                        => -EXECABORT Transaction discarded because of previous errors.
        MULTI                       => OK
        DISCARD x                   => -ERR wrong number of arguments for 'discard' command
        EXEC                        => -EXECABORT Transaction discarded because of previous errors.
        DISCARD                     => -ERR DISCARD without MULTI
        "#,
    );
}

/// Writers use MSET or EXEC over keys in many shards. Readers must see the values of a single
/// round.
#[test]
fn transactions_are_atomic_for_readers() {
    const ROUNDS: usize = 700;
    let keys: Vec<String> = (0..8).map(|number| format!("key{number}")).collect();
    let server = Server::start(&["--threads", "2"]);
    let list = |before: &str| -> Vec<String> {
        std::iter::once(before.to_owned())
            .chain(keys.iter().cloned())
            .collect()
    };
    let write = |writer: usize| {
        let mut client = server.connect();
        for round in 0..ROUNDS {
            let value = format!("{writer}-{round}");
            client.send(&["MULTI"]);
            for at in 0..keys.len() {
                client.send(&["SET", &keys[(at * 3 + writer) % keys.len()], &value]);
            }
            client.send(&["EXEC"]);
            for _ in 0..=keys.len() {
                client.reply();
            }
            assert_eq!(client.reply().items().len(), keys.len());
        }
    };
    let write_at_once = |writer: usize| {
        let mut client = server.connect();
        for round in 0..ROUNDS * 4 {
            let pairs = keys
                .iter()
                .flat_map(|key| [key.clone(), format!("{writer}-{round}")]);
            let request: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
            assert_eq!(client.cmd(&request).to_string(), "OK");
        }
    };
    let read = |in_transaction: bool| {
        let mut client = server.connect();
        for _ in 0..ROUNDS * 2 {
            let values: Vec<Frame> = if in_transaction {
                client.send(&["MULTI"]);
                for key in &keys {
                    client.send(&["GET", key]);
                }
                client.send(&["EXEC"]);
                for _ in 0..=keys.len() {
                    client.reply();
                }
                client.reply().items().to_vec()
            } else {
                client.cmd(&list("MGET")).items().to_vec()
            };
            assert!(
                values.iter().all(|value| *value == values[0]),
                "torn: {values:?}"
            );
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| write(1));
        scope.spawn(|| write(2));
        scope.spawn(|| write_at_once(3));
        scope.spawn(|| read(false));
        scope.spawn(|| read(true));
    });
}

/// Each client reads, adds one and writes back under WATCH. Every addition must count exactly once.
#[test]
fn optimistic_locking_loses_no_update() {
    const CLIENTS: usize = 3;
    const UPDATES: usize = 150;
    const TRIES_MAX: usize = 100_000;
    let server = Server::start(&["--threads", "2"]);
    server.connect().check("SET counter 0", "OK");
    let add = || {
        let mut client = server.connect();
        let mut done = 0;
        for _ in 0..TRIES_MAX {
            client.check("WATCH counter", "OK");
            let next = client
                .line("GET counter")
                .text()
                .parse::<usize>()
                .map(|value| value + 1);
            let next = next.unwrap_or_else(|error| panic!("{error}")).to_string();
            client.check("MULTI", "OK");
            client.cmd(&["SET", "counter", &next]);
            done += usize::from(client.line("EXEC").to_string() == "[OK]");
            if done == UPDATES {
                return;
            }
        }
        panic!("only {done} updates in {TRIES_MAX} tries");
    };
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(add);
        }
    });
    server
        .connect()
        .check("GET counter", &format!("\"{}\"", CLIENTS * UPDATES));
}

/// CONFIG SET locks shards while it holds the lock that CONFIG REWRITE needs.
#[test]
fn config_rewrite_waits_without_a_shard_lock() {
    let file = Some(PathBuf::from("/nonexistent/larder.conf"));
    let hub = app::build(Arc::new(ConfigStore::new(Config::default(), file)));
    let keyspace = Arc::clone(&hub.keyspace);
    let (entered, has_entered) = channel();
    hub.config
        .on_change(Box::new(move |_: &Config, _: &Config| {
            entered.send(()).expect("the test waits");
            let is_idle = || (0..keyspace.shards()).all(|shard| keyspace.try_lock(shard).is_some());
            while !keyspace.has_reservations() && is_idle() {
                thread::yield_now();
            }
            for shard in 0..keyspace.shards() {
                keyspace.lock(shard);
            }
            Ok(())
        }));
    let (ended, has_ended) = channel();
    let setter = Arc::clone(&hub);
    let setter_ended = ended.clone();
    thread::spawn(move || {
        setter.config.set(&[(b"hz", b"20")]).expect("a valid value");
        setter_ended.send(()).expect("the test waits");
    });
    has_entered.recv().expect("the listener runs");
    thread::spawn(move || {
        let mut server = EmbeddedServer::on(hub);
        for words in [
            &["MULTI"][..],
            &["SET", "k", "v"],
            &["CONFIG", "REWRITE"],
            &["EXEC"],
        ] {
            server.run(&OwnedArgs::from_slices(words));
        }
        ended.send(()).expect("the test waits");
    });
    for _ in 0..2 {
        assert_eq!(
            has_ended.recv_timeout(Duration::from_secs(30)),
            Ok(()),
            "deadlock"
        );
    }
}
