//! Keys of every type and encoding, and their description. Tables have one element, so that no hash decides their order.

use larder::rdb::value_dump;
use larder::store::value::Thresholds;

use crate::support::frame::Frame;

/// Each key with the commands that create it. `LONG` stands for an element that no packed encoding takes.
const KEYS: &[(&str, &[&str])] = &[
    ("text", &["SET text hello"]),
    ("number", &["SET number -1234567"]),
    ("appended", &["SET appended a", "APPEND appended b"]),
    ("expiring", &["SET expiring soon PXAT 4000000500000"]),
    ("tagged", &["SET tagged page PXAT 4000001500000 STALE 60 TAGS 2 red blue"]),
    ("hyperloglog", &["PFADD hyperloglog a b c"]),
    ("list", &["RPUSH list a 2 c"]),
    ("integers", &["SADD integers 1 2 70000"]),
    ("set", &["SADD set a b"]),
    ("set-table", &["SADD set-table LONG"]),
    ("hash", &["HSET hash field value number 2"]),
    ("hash-table", &["HSET hash-table field LONG"]),
    ("hash-ttl", &["HSET hash-ttl field value other 2", "HPEXPIREAT hash-ttl 4000002500000 FIELDS 1 field"]),
    (
        "hash-table-ttl",
        &["HSET hash-table-ttl field LONG", "HPEXPIREAT hash-table-ttl 4000003500000 FIELDS 1 field"],
    ),
    ("zset", &["ZADD zset 1.5 a inf b"]),
    ("zset-table", &["ZADD zset-table -2 LONG"]),
    (
        "stream",
        &[
            "XADD stream 1-1 a b",
            "XADD stream 2-1 a c",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group ann COUNT 1 STREAMS stream >",
        ],
    ),
];
/// Expiration times are described in this unit, because a copy to a replica adds its time of transmission.
const EXPIRATION_UNIT_MS: i64 = 1_000_000;

pub fn names() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|(name, _)| *name)
}

/// Creates all keys. `run` sends a command.
pub fn create(mut run: impl FnMut(&str) -> Frame) {
    for command in KEYS.iter().flat_map(|(_, commands)| *commands) {
        let reply = run(&command.replace("LONG", &"x".repeat(70)));
        assert!(!reply.is_error(), "{command}: {reply}");
    }
}

/// One line with the name, the type, the expiration, the value and the attributes of a key.
pub fn describe(key: &str, mut run: impl FnMut(&str) -> Frame) -> String {
    let mut ask = |command: &str| run(&command.replace("KEY", key));
    let expiration = |reply: &Frame| reply.integer() / EXPIRATION_UNIT_MS;
    let kind = ask("TYPE KEY").text();
    let value = match kind.as_str() {
        "string" => {
            let Frame::Bulk(payload) = ask("DUMP KEY") else { panic!("{key} has no payload") };
            let (_, attributes) =
                value_dump::read(&payload, &Thresholds::default()).expect("a valid payload");
            let tags = Vec::from_iter(attributes.tags().map(|tag| tag.name().escape_ascii().to_string()));
            format!("{}, stale for {} s, tags {tags:?}", ask("GET KEY"), attributes.stale_seconds())
        }
        "list" => ask("LRANGE KEY 0 -1").to_string(),
        "set" => ask("SMEMBERS KEY").to_string(),
        "zset" => ask("ZRANGE KEY 0 -1 WITHSCORES").to_string(),
        "hash" => {
            let expires = expiration(&ask("HPEXPIRETIME KEY FIELDS 1 field").items()[0]);
            format!("{}, field expires {expires}", ask("HGETALL KEY"))
        }
        "stream" => format!("{}, pending {}", ask("XRANGE KEY - +"), ask("XPENDING KEY group")),
        _ => String::new(),
    };
    format!("{key}: {kind}, expires {}, {value}", expiration(&ask("PEXPIRETIME KEY")))
}
