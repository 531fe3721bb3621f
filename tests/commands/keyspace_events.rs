//! Keyspace events without a command of the same name: new keys, expired and evicted keys, and
//! misses. No event is recorded without a subscriber. The module `oracle` compares the events of
//! commands with redis-server.

use larder::config::Config;
use larder::config::choices::KeyspaceEvents;
use larder::resp::args::OwnedArgs;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use support::embedded::EmbeddedServer;

/// A server and its events.
struct Recorder {
    server: EmbeddedServer,
    heard: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    fn of(classes: u32) -> Recorder {
        let config = Config {
            notify_keyspace_events: KeyspaceEvents(classes),
            ..Config::default()
        };
        let server = EmbeddedServer::new(config);
        let heard = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&heard);
        let listener = Box::new(
            move |change: &larder::hub::pubsub::keyspace_events::KeyspaceEvent| {
                let event = format!("{} {}", change.name, change.key.escape_ascii());
                sink.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(event);
            },
        );
        server
            .hub
            .keyspace_events
            .subscribe(&server.hub.keyspace, listener);
        Recorder { server, heard }
    }

    fn run(&mut self, line: &str) -> Vec<String> {
        let words: Vec<&str> = line.split(' ').collect();
        assert!(!self.server.run(&OwnedArgs::from_slices(&words)), "{line}");
        self.take()
    }

    /// Moves the server's clock forward, and stops it.
    fn advance_clock(&self, ms: u32) {
        self.server.hub.clock.stop_and_advance_wall_ms(ms);
    }

    /// Runs the background task once for each shard.
    fn maintain(&self) {
        let hub = &self.server.hub;
        for shard in 0..hub.keyspace.shards() {
            hub.keyspace.maintain(shard, hub.clock.wall_ms(), true);
        }
    }

    fn publish_store_events(&self) {
        self.server
            .hub
            .keyspace_events
            .publish_store_events(&self.server.hub.keyspace);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.heard.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[test]
fn new_and_missing_keys_cause_events_if_enabled() {
    let mut recorder =
        Recorder::of(KeyspaceEvents::ALL | KeyspaceEvents::NEW | KeyspaceEvents::MISS);
    assert_eq!(recorder.run("SET k v"), ["new k", "set k"]);
    assert_eq!(recorder.run("SET k w"), ["set k"]);
    assert_eq!(recorder.run("GET none"), ["keymiss none"]);
    assert_eq!(recorder.run("RPUSH l a b"), ["new l", "rpush l"]);
    assert_eq!(recorder.run("LPOP l 2"), ["lpop l", "del l"]);
    assert_eq!(recorder.run("COPY k copy"), ["new copy", "copy_to copy"]);
    // Each class needs its own letter.
    let mut recorder = Recorder::of(KeyspaceEvents::ALL);
    assert_eq!(recorder.run("SET k v"), ["set k"]);
    assert!(recorder.run("GET none").is_empty());
}

#[test]
fn expired_keys_cause_events_on_access_and_in_the_background() {
    let mut recorder = Recorder::of(KeyspaceEvents::ALL);
    recorder.run("SET read v PX 1");
    recorder.advance_clock(2);
    assert_eq!(recorder.run("GET read"), ["expired read"]);
    // The background task finds expired keys that no client reads.
    recorder.run("SET swept v PX 1");
    recorder.advance_clock(2);
    recorder.maintain();
    recorder.publish_store_events();
    assert_eq!(recorder.take(), ["expired swept"]);
}

#[test]
fn a_key_with_a_stale_window_expires_once_at_its_ttl() {
    let mut recorder = Recorder::of(KeyspaceEvents::ALL | KeyspaceEvents::NEW);
    for key in ["replaced", "swept"] {
        recorder.run(&format!("SET {key} v EX 1000 STALE 1000"));
        recorder.advance_clock(1_000_000);
        assert_eq!(
            recorder.run(&format!("GET {key}")),
            [format!("expired {key}")]
        );
        if key == "replaced" {
            assert_eq!(
                recorder.run("SET replaced v"),
                ["new replaced", "set replaced"]
            );
        }
    }
    recorder.advance_clock(1_000_000);
    recorder.maintain();
    recorder.publish_store_events();
    assert!(recorder.take().is_empty());
}

/// As in Redis, SET creates the key all the same. Applications that schedule by expiry may be late.
#[test]
fn set_with_a_past_expiration_publishes_an_expired_event() {
    let mut recorder = Recorder::of(KeyspaceEvents::ALL);
    for line in [
        "SET k v EXAT 1",
        "SET k v PXAT 1",
        "SET k v NX EXAT 1",
        "SET k v GET EXAT 1",
    ] {
        assert_eq!(recorder.run(line), ["set k", "expire k"], "{line}");
        assert_eq!(recorder.run("EXISTS k"), ["expired k"], "{line}");
        assert!(recorder.run("SET k v XX EXAT 1").is_empty());
    }
    recorder.run("SET k old");
    assert_eq!(recorder.run("SET k v XX GET EXAT 1"), ["set k", "expire k"]);
    assert_eq!(recorder.run("SET k v KEEPTTL"), ["expired k", "set k"]);
}

/// The background task removes the key, and a command creates it again before the event is
/// delivered.
#[test]
fn expired_precedes_the_events_of_a_new_value() {
    let mut recorder = Recorder::of(KeyspaceEvents::ALL);
    recorder.run("SET k v PX 1");
    recorder.advance_clock(2);
    recorder.maintain();
    assert_eq!(recorder.server.hub.keyspace.entries(0), 0);
    assert_eq!(recorder.run("SET k w"), ["expired k", "set k"]);
    recorder.publish_store_events();
    assert!(recorder.take().is_empty());
}

#[test]
fn a_transaction_keeps_the_order_of_events() {
    let mut recorder = Recorder::of(KeyspaceEvents::GENERIC | KeyspaceEvents::NEW);
    for line in ["MULTI", "SET k v", "DEL k", "SET k w"] {
        assert!(recorder.run(line).is_empty());
    }
    assert_eq!(recorder.run("EXEC"), ["new k", "del k", "new k"]);
}

#[test]
fn a_transaction_can_enable_events_for_its_next_commands() {
    let mut recorder = Recorder::of(0);
    for line in [
        "MULTI",
        "SET k v",
        "CONFIG SET notify-keyspace-events AKE",
        "APPEND k w",
    ] {
        assert!(recorder.run(line).is_empty());
    }
    assert_eq!(recorder.run("EXEC"), ["append k"]);
}

#[test]
fn evicted_keys_cause_events() {
    let mut recorder = Recorder::of(KeyspaceEvents::EVICTED);
    // An embedded server does not repeat a write that has to wait for a dictionary.
    recorder.run("CONFIG SET maxmemory 4mb compression no");
    let value = "v".repeat(1000);
    let mut evicted = Vec::new();
    for number in 0..100_000 {
        evicted = recorder.run(&format!("SET key:{number} {value}"));
        recorder
            .server
            .hub
            .keyspace_events
            .publish_store_events(&recorder.server.hub.keyspace);
        evicted.extend(recorder.take());
        if !evicted.is_empty() {
            break;
        }
    }
    assert!(
        !evicted.is_empty() && evicted.iter().all(|one| one.starts_with("evicted key:")),
        "{evicted:?}"
    );
}

#[test]
fn events_are_delivered_without_a_lock() {
    let mut recorder = Recorder::of(KeyspaceEvents::ALL);
    let keyspace = Arc::clone(&recorder.server.hub.keyspace);
    let shards = Arc::clone(&keyspace);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&seen);
    let listener = Box::new(
        move |change: &larder::hub::pubsub::keyspace_events::KeyspaceEvent| {
            let locked = (0..shards.shards())
                .filter(|&shard| shards.try_lock(shard).is_none())
                .count();
            sink.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((change.name, locked));
        },
    );
    recorder
        .server
        .hub
        .keyspace_events
        .subscribe(&keyspace, listener);
    for line in [
        "SET k v",
        "MULTI",
        "INCR n",
        "EXEC",
        "EVAL redis.call('append',KEYS[1],'1') 1 n",
        "DEL k",
    ] {
        recorder.run(line);
    }
    let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
    assert_eq!(
        *seen,
        [("set", 0), ("incrby", 0), ("append", 0), ("del", 0)]
    );
}

#[test]
fn events_of_a_key_keep_the_order_of_its_changes() {
    const ROUNDS: usize = 3_000;
    let recorder = Recorder::of(KeyspaceEvents::GENERIC | KeyspaceEvents::NEW);
    thread::scope(|scope| {
        for _ in 0..4 {
            let hub = Arc::clone(&recorder.server.hub);
            scope.spawn(move || {
                let mut other = EmbeddedServer::on(hub);
                for _ in 0..ROUNDS {
                    other.run(&OwnedArgs::from_slices(&["SET", "k", "v"]));
                    other.run(&OwnedArgs::from_slices(&["DEL", "k"]));
                }
            });
        }
    });
    let heard = recorder.take();
    assert!(heard.len() >= 2);
    for pair in heard.chunks(2) {
        assert_eq!(pair, ["new k", "del k"]);
    }
}

#[test]
fn no_event_is_recorded_without_subscribers() {
    let config = Config {
        notify_keyspace_events: KeyspaceEvents(KeyspaceEvents::ALL | 3),
        ..Config::default()
    };
    let mut server = EmbeddedServer::new(config);
    let hub = Arc::clone(&server.hub);
    let mut run = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        assert!(!server.run(&OwnedArgs::from_slices(&words)), "{line}");
        hub.keyspace_events.enabled_classes() != 0
    };
    for (line, is_heard) in [
        ("SET k v", false),
        ("SUBSCRIBE news __keyspace", false),
        ("PSUBSCRIBE news* user:?", false),
        ("SSUBSCRIBE __keyspace@0__:k", false),
        ("SUBSCRIBE __keyspace@0__:k", true),
        ("PSUBSCRIBE __key*", true),
        ("UNSUBSCRIBE __keyspace@0__:k", true),
        ("PUNSUBSCRIBE", false),
        ("PSUBSCRIBE *", true),
        ("RESET", false),
    ] {
        assert_eq!(run(line), is_heard, "{line}");
    }
}

#[test]
fn no_event_is_recorded_while_events_are_disabled() {
    let mut recorder = Recorder::of(0);
    assert!(recorder.run("SET k v EX 100").is_empty());
    recorder.run("CONFIG SET notify-keyspace-events AKE");
    assert_eq!(recorder.run("SET k v"), ["set k"]);
    recorder.run("CONFIG SET notify-keyspace-events KE");
    assert!(recorder.run("DEL k").is_empty());
    assert_eq!(
        recorder.server.hub.keyspace_events.enabled_classes() & KeyspaceEvents::ALL,
        0
    );
}
