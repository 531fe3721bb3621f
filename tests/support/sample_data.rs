//! A little of all that a server keeps: keys of every type and encoding, a function, a prefix rule
//! and a user.
//!
//! Tables have one element, so that no hash decides their order.

use larder::rdb::value_dump;
use larder::store::value::Thresholds;

use super::client::Client;
use super::frame::Frame;

pub const LIBRARY: &str =
    "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";
const DATABASES: [usize; 2] = [0, 3];

/// Each key with the commands that create it. `LONG` stands for an element that no packed encoding
/// takes.
const KEYS: &[(&str, &[&str])] = &[
    ("text", &["SET text hello"]),
    ("number", &["SET number -1234567"]),
    ("appended", &["SET appended a", "APPEND appended b"]),
    ("expiring", &["SET expiring soon PXAT 4000000500000"]),
    (
        "tagged",
        &["SET tagged page PXAT 4000001500000 STALE 60 TAGS 2 red blue"],
    ),
    ("hyperloglog", &["PFADD hyperloglog a b c"]),
    (
        "list",
        &["RPUSH list a 2 c", "PEXPIREAT list 4000004500000"],
    ),
    ("integers", &["SADD integers 1 2 70000"]),
    ("set", &["SADD set a b", "PEXPIREAT set 4000005500000"]),
    ("set-table", &["SADD set-table LONG"]),
    (
        "hash",
        &[
            "HSET hash field value number 2",
            "PEXPIREAT hash 4000006500000",
        ],
    ),
    ("hash-table", &["HSET hash-table field LONG"]),
    (
        "hash-ttl",
        &[
            "HSET hash-ttl field value other 2",
            "HPEXPIREAT hash-ttl 4000002500000 FIELDS 1 field",
        ],
    ),
    (
        "hash-table-ttl",
        &[
            "HSET hash-table-ttl field LONG",
            "HPEXPIREAT hash-table-ttl 4000003500000 FIELDS 1 field",
        ],
    ),
    (
        "zset",
        &["ZADD zset 1.5 a inf b", "PEXPIREAT zset 4000007500000"],
    ),
    ("zset-table", &["ZADD zset-table -2 LONG"]),
    (
        "stream",
        &[
            "XADD stream 1-1 a b",
            "XADD stream 2-1 a c",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group ann COUNT 1 STREAMS stream >",
            "PEXPIREAT stream 4000008500000",
        ],
    ),
];
/// Expiration times are described in this unit, because a copy to a replica adds its time of
/// transmission.
const EXPIRATION_UNIT_MS: i64 = 1_000_000;

/// Gives a server all the data. Returns the descriptions of the keys, one on each line after the
/// number of its database.
pub fn fill(client: &mut Client) -> String {
    client
        .check_all("PREFIX SET queue: EVICT no => OK\nACL SETUSER ann on >secret ~text +get => OK");
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", LIBRARY]).text(), "answers");
    let mut descriptions = String::new();
    for database in DATABASES {
        client.check(&format!("SELECT {database}"), "OK");
        create_keys(|line| client.line(line));
        for key in key_names() {
            descriptions += &format!(
                "{database} {}\n",
                describe_key(key, |line| client.line(line))
            );
        }
    }
    descriptions
}

/// Checks the keys, the function and the rule of [`fill`]. `context` is added to the message of a
/// failure.
pub fn check(client: &mut Client, descriptions: &str, context: &str) {
    for line in descriptions.lines() {
        let (database, expected) = line.split_once(' ').expect("a database");
        let (key, _) = expected.split_once(':').expect("a key");
        client.check(&format!("SELECT {database}"), "OK");
        assert_eq!(
            describe_key(key, |line| client.line(line)),
            expected,
            "database {database}\n{context}"
        );
    }
    client.check_all("SELECT 0 => OK\nFCALL answer 0 => 42");
    let rules = client.line("PREFIX LIST").to_string();
    assert!(rules.contains("queue:"), "{rules}\n{context}");
}

/// Logs in as the user of [`fill`], and checks its permissions.
pub fn check_user(client: &mut Client) {
    client.check_all("AUTH ann secret => OK\nGET text => \"hello\"");
    let refused = client.line("GET number").to_string();
    assert!(refused.starts_with("-NOPERM"), "{refused}");
}

pub fn key_names() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|(name, _)| *name)
}

/// Creates all keys. `run` sends a command.
pub fn create_keys(mut run: impl FnMut(&str) -> Frame) {
    for command in KEYS.iter().flat_map(|(_, commands)| *commands) {
        let reply = run(&command.replace("LONG", &"x".repeat(70)));
        assert!(!reply.is_error(), "{command}: {reply}");
    }
}

/// One line with the name, the type, the expiration, the value and the attributes of a key.
pub fn describe_key(key: &str, mut run: impl FnMut(&str) -> Frame) -> String {
    let mut ask = |command: &str| run(&command.replace("KEY", key));
    let expiration = |reply: &Frame| reply.integer() / EXPIRATION_UNIT_MS;
    let kind = ask("TYPE KEY").text();
    let value = match kind.as_str() {
        "string" => {
            let Frame::Bulk(payload) = ask("DUMP KEY") else {
                panic!("{key} has no payload")
            };
            let (_, attributes) =
                value_dump::read(&payload, &Thresholds::default()).expect("a valid payload");
            let tags = Vec::from_iter(
                attributes
                    .tags()
                    .map(|tag| tag.name().escape_ascii().to_string()),
            );
            format!(
                "{}, stale for {} s, tags {tags:?}",
                ask("GET KEY"),
                attributes.stale_seconds()
            )
        }
        "list" => ask("LRANGE KEY 0 -1").to_string(),
        "set" => ask("SMEMBERS KEY").to_string(),
        "zset" => ask("ZRANGE KEY 0 -1 WITHSCORES").to_string(),
        "hash" => {
            let expires = expiration(&ask("HPEXPIRETIME KEY FIELDS 1 field").items()[0]);
            format!("{}, field expires {expires}", ask("HGETALL KEY"))
        }
        "stream" => format!(
            "{}, pending {}",
            ask("XRANGE KEY - +"),
            ask("XPENDING KEY group")
        ),
        _ => String::new(),
    };
    format!(
        "{key}: {kind}, expires {}, {value}",
        expiration(&ask("PEXPIRETIME KEY"))
    )
}

/// A payload with one string of about `megabytes` MB behind the byte `kind`, compressed as far as
/// LZF can.
pub fn compressed_payload(kind: u8, megabytes: u32) -> Vec<u8> {
    const REFERENCE_BYTES: u32 = 264;
    let references = (megabytes << 20) / REFERENCE_BYTES;
    let compressed = [
        b"\x00x".to_vec(),
        b"\xe0\xff\x00".repeat(references as usize),
    ]
    .concat();
    let mut payload = vec![kind, 0xc3];
    for length in [compressed.len() as u32, 1 + references * REFERENCE_BYTES] {
        payload.push(0x80);
        payload.extend(length.to_be_bytes());
    }
    payload.extend(compressed);
    value_dump::append_footer(&mut payload, 10);
    payload
}
