//! Reads of hot keys share the lock of their shard, and still see and record all that other reads
//! do.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use larder::command::core::hot_keys::HotKeys;
use larder::command::core::registry;
use larder::config::Config;

use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::Server;

/// Reads after which a key is hot: three raise its frequency, and the fourth changes nothing.
const WARMING_READS: usize = 4;
const WRITES: [&str; 6] = [
    "SET string v",
    "SET other w",
    "HSET hash f v",
    "SADD set m",
    "RPUSH list e",
    "ZADD zset 1 m",
];
const READS: [&str; 16] = [
    "GET string",
    "STRLEN string",
    "MGET string other hash string",
    "HGET hash f",
    "HMGET hash f g",
    "HGETALL hash",
    "HKEYS hash",
    "HVALS hash",
    "HLEN hash",
    "SISMEMBER set m",
    "SMEMBERS set",
    "SCARD set",
    "LRANGE list 0 -1",
    "LLEN list",
    "ZSCORE zset m",
    "ZCARD zset",
];

fn warm(server: &mut EmbeddedServer, read: &str) -> Frame {
    for _ in 1..WARMING_READS {
        server.line(read);
    }
    server.line(read)
}

/// Each server hashes keys differently. In one of 256, two given keys replace each other among a
/// worker's hot keys.
fn server_that_remembers(keys: &[&str]) -> EmbeddedServer {
    loop {
        let server = EmbeddedServer::with_manual_clock(Config::default());
        let hash = |key: &str| server.hub.keyspace.shard_map().hash(key.as_bytes());
        let hot_keys = HotKeys::default();
        for key in keys {
            hot_keys.insert(hash(key));
        }
        if keys.iter().all(|key| hot_keys.contains(hash(key))) {
            return server;
        }
    }
}

/// Runs a read while another reader holds all shards. With an exclusive lock, it would never end.
fn read_beside_another_reader(server: &mut EmbeddedServer, read: &str) -> Frame {
    let keyspace = server.hub.keyspace.clone();
    let (locked, has_locked) = channel();
    let (ended, has_ended) = channel();
    let reader = thread::spawn(move || {
        let guards: Vec<_> = (0..keyspace.shards())
            .map(|shard| keyspace.lock_shared(shard))
            .collect();
        locked.send(()).expect("the test waits");
        let outcome = has_ended.recv_timeout(Duration::from_secs(30));
        drop(guards);
        outcome
    });
    has_locked.recv().expect("the reader runs");
    let reply = server.line(read);
    // The reader is gone if the read has waited for it.
    let _ = ended.send(());
    assert_eq!(
        reader.join().expect("the reader ends"),
        Ok(()),
        "{read} has waited for another reader"
    );
    reply
}

#[test]
fn reads_of_hot_keys_do_not_wait_for_other_readers() {
    for rule in ["PING", "PREFIX SET \"\" GUARD yes"] {
        let mut server = server_that_remembers(&["string", "other", "hash"]);
        for line in [rule].into_iter().chain(WRITES) {
            server.line(line);
        }
        for read in READS.into_iter().chain(["GET hash", "HGET string f"]) {
            let expected = warm(&mut server, read);
            assert_eq!(
                read_beside_another_reader(&mut server, read),
                expected,
                "{read}"
            );
        }
    }
    let specs = registry::table().all().iter().map(|command| command.spec);
    for spec in specs.filter(|spec| spec.shares_locks) {
        assert!(
            READS
                .iter()
                .any(|read| read.starts_with(&format!("{} ", spec.name.to_uppercase()))),
            "{}",
            spec.name
        );
    }
}

#[test]
fn a_hot_key_is_still_counted_touched_and_expired() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    server.line("SET key v PX 5500");
    for read in ["GET key", "MGET key key"] {
        warm(&mut server, read);
        let hits = server.hub.stats.workers[0].keyspace_hits.get();
        server.line(read);
        assert!(server.hub.stats.workers[0].keyspace_hits.get() > hits);
        server.hub.clock.advance_ms(2000);
        assert_eq!(server.line("OBJECT IDLETIME key").to_string(), "2");
        server.line(read);
        assert_eq!(server.line("OBJECT IDLETIME key").to_string(), "0");
    }
    // The key expires within the second of its last access.
    server.hub.clock.advance_ms(1000);
    warm(&mut server, "GET key");
    server.hub.clock.advance_ms(600);
    assert_eq!(server.line("GET key").to_string(), "nil");
    assert_eq!(server.line("DBSIZE").to_string(), "0");
}

#[test]
fn readers_of_hot_keys_see_each_write_as_a_whole() {
    const WRITES_COUNT: usize = 2000;
    // The keys lie in shards on both sides of the first 64.
    let server = Server::start(&["--threads", "3", "--shards", "256"]);
    let keys = ["a", "b", "c", "d", "e", "f"];
    let write = |number: usize| {
        format!(
            "MSET {}",
            keys.map(|key| format!("{key} {number}")).join(" ")
        )
    };
    let mut writer = server.connect();
    writer.check(&write(0), "OK");
    let read = || {
        let mut client = server.connect();
        let mut last = 0;
        while last < WRITES_COUNT {
            let reply = client.line(&format!("MGET {}", keys.join(" ")));
            let seen: Vec<usize> = reply
                .items()
                .iter()
                .map(|item| item.text().parse().expect("a number"))
                .collect();
            assert!(
                seen[0] >= last && seen.iter().all(|number| *number == seen[0]),
                "{seen:?} after {last}"
            );
            last = seen[0];
        }
    };
    thread::scope(|scope| {
        scope.spawn(read);
        scope.spawn(read);
        for number in 1..=WRITES_COUNT {
            writer.check(&write(number), "OK");
        }
    });
}
