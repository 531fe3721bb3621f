//! Hits and misses are those of Redis, and the same in INFO, for a rule, and for a sampled prefix.

use crate::commands::blocking::waiting;
use larder::config::Config;
use support::client::Client;
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::Server;

/// The keys before each request. `k:none` and `k:void` do not exist.
const KEYS: [&str; 8] = [
    "FLUSHALL",
    "MSET k:text 1 k:weight1 1",
    "RPUSH k:list 1 2",
    "SADD k:set a",
    "HSET k:hash f v",
    "ZADD k:zset 1 a",
    "XADD k:stream 1-1 f v",
    "PFADD k:log a",
];

/// Hits, misses, and the requests that have them.
const LOOKUPS: &str = "
    1 0 GET k:text; GET k:list; STRLEN k:text; GETRANGE k:text 0 1; GETEX k:text EX 100; GETDEL k:text
    1 0 GETSET k:text 2; SET k:text 2 GET; EXISTS k:text; TYPE k:text; TTL k:text; TOUCH k:text; DUMP k:text
    1 0 LLEN k:list; LRANGE k:list 0 1; HGET k:hash other; SISMEMBER k:set b; ZSCORE k:zset a; XLEN k:stream
    0 1 GET k:none; STRLEN k:none; GETRANGE k:none 0 1; GETEX k:none; GETDEL k:none; GETSET k:none 2
    0 1 SET k:none 2 GET; EXISTS k:none; TYPE k:none; TTL k:none; PEXPIRETIME k:none; TOUCH k:none; DUMP k:none
    0 1 OBJECT ENCODING k:none; GETBIT k:none 0; BITCOUNT k:none; PFCOUNT k:none; GEOPOS k:none a; SORT k:none
    0 1 LLEN k:none; LRANGE k:none 0 1; LINDEX k:none 0; LPOS k:none a; XLEN k:none; XRANGE k:none - +
    0 1 HGET k:none f; HMGET k:none f g; HGETALL k:none; HLEN k:none; HEXISTS k:none f; HSCAN k:none 0
    0 1 SMEMBERS k:none; SCARD k:none; SISMEMBER k:none a; SRANDMEMBER k:none; SSCAN k:none 0
    0 1 ZSCORE k:none a; ZCARD k:none; ZRANGE k:none 0 1; ZRANK k:none a; ZCOUNT k:none 0 1
    0 0 LPOP k:none; RPOP k:none; LPOP k:list; LMPOP 1 k:none LEFT; LMOVE k:none k:void LEFT LEFT; BLPOP k:list 0
    0 0 RPOPLPUSH k:none k:void; SPOP k:none; SMOVE k:none k:void a; ZPOPMIN k:none; ZMPOP 1 k:none MIN
    0 0 SET k:none 1; SET k:text 1 NX; SETNX k:text 1; INCR k:none; APPEND k:none a; SETBIT k:none 0 1
    0 0 DEL k:none; EXPIRE k:none 1; PERSIST k:none; RENAME k:none k:void; RENAME k:text k:void; WATCH k:none
    0 0 LPUSH k:none a; HSET k:none f v; HDEL k:none f; HINCRBY k:none f 1; ZINCRBY k:none 1 a; LTRIM k:none 0 1
    1 2 MGET k:text k:none k:void; EXISTS k:text k:none k:void; SUNION k:set k:none k:void
    1 1 SDIFF k:set k:none; ZUNION 2 k:zset k:none; PFCOUNT k:log k:none; LCS k:text k:none
    2 1 SORT k:list BY k:weight*
";

/// Each request with its hits and misses.
fn lookups() -> impl Iterator<Item = (&'static str, [i64; 2])> {
    LOOKUPS.trim().lines().flat_map(|line| {
        let (counts, requests) = line.trim().split_at("0 0 ".len());
        let counts = [&counts[..1], &counts[2..3]].map(|count| count.parse().expect("a digit"));
        requests.split("; ").map(move |request| (request, counts))
    })
}

/// Hits and misses in a reply to INFO.
fn of_info(info: &Frame) -> [i64; 2] {
    let text = info.text();
    ["keyspace_hits:", "keyspace_misses:"].map(|name| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.parse().ok())
            .expect("a count")
    })
}

/// Hits and misses of a row in a reply to PREFIX STATS.
fn of_prefix(stats: &Frame, prefix: &str) -> [i64; 2] {
    let mut rows = stats.items().iter().map(Frame::pairs);
    let Some(row) = rows.find(|row| row[0].1.text() == prefix) else {
        return [0, 0];
    };
    ["hits", "misses"].map(|name| {
        row.iter()
            .find(|(known, _)| known.text() == name)
            .expect(name)
            .1
            .integer()
    })
}

#[test]
fn the_table_has_the_counts_of_redis() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = redis.connect();
    let mut wrong = Vec::new();
    for (request, expected) in lookups() {
        for line in KEYS.into_iter().chain(["CONFIG RESETSTAT", request]) {
            client.line(line);
        }
        let counts = of_info(&client.line("INFO stats"));
        if counts != expected {
            wrong.push((request, counts));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn info_rules_and_sampled_prefixes_agree() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    // With such pauses, each request is a sample.
    let mut run = |line: &str| {
        server.hub.clock.advance_ms(20);
        server.line(line)
    };
    run("PREFIX SET k");
    let mut wrong = Vec::new();
    for (request, expected) in lookups() {
        for line in KEYS
            .into_iter()
            .chain(["CONFIG RESETSTAT", "PREFIX RESETSTAT", request])
        {
            run(line);
        }
        let stats = run("PREFIX STATS");
        let counts = [
            of_info(&run("INFO stats")),
            of_prefix(&stats, "k"),
            of_prefix(&stats, "k:"),
        ];
        if counts != [expected; 3] {
            wrong.push((request, counts));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn a_read_that_waits_for_a_fill_counts_once() {
    let server = Server::start_with_stopped_clock(&["--guard", "yes"]);
    let mut loader = server.connect();
    let counts = |client: &mut Client| {
        [
            of_info(&client.line("INFO stats")),
            of_prefix(&client.line("PREFIX STATS"), ""),
        ]
    };
    loader.check("SET k:present v", "OK");
    loader.line("GETLEASE k:1 LEASE 60000");
    let reads = ["GET k:1", "MGET k:present k:1", "GETLEASE k:1 WAIT 60000"];
    let readers = waiting(&server, &mut loader, &reads);
    loader.check("SET k:1 v EX 60", "OK");
    for mut reader in readers {
        assert!(reader.reply().to_string().contains(r#""v""#));
    }
    assert_eq!(counts(&mut loader), [[1, 4]; 2]);
}
