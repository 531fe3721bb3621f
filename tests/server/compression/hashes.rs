//! Hashes are compressed as one value, and answer as before.

use support::client::Client;
use support::compression::NEVER;
use support::data::pipeline;
use support::documents::{
    FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, count, wait_until_compressed,
};
use support::server::{Server, wait_until};

use crate::server::compression::{EAGER, is_compressed, with_compressed};

/// Documents whose plain size is two and a half times the small limit.
const MANY: usize = 30_000;
/// The most fields of a hash that is compressed.
const FIELDS_MAX: usize = 32;

#[test]
fn reads_and_failed_edits_answer_as_before_and_leave_a_hash_compressed() {
    const LINES: &str = "HGETALL K; HKEYS K; HVALS K; HLEN K; HGET K f1; HMGET K f1 none; HSTRLEN K f1; HSCAN K 0 COUNT 7; \
        OBJECT ENCODING K; TYPE K; HTTL K FIELDS 1 f1; HINCRBY K f1 1; HSETNX K f1 x; HDEL K none; HPERSIST K FIELDS 1 f1; \
        GET K; APPEND K x; SETBIT K 1 1; LPUSH K x; SCARD K; DUMP K";
    let server = Server::start(&[EAGER, &NEVER].concat());
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    let long_key = "long".repeat(75);
    // A listpack, a table of few fields, one of the most fields, and one that has become small
    // again.
    let shapes = [
        ("packed", 20, 40),
        (long_key.as_str(), 4, 400),
        ("many", FIELDS_MAX, 100),
        ("shrunk", 900, 30),
    ];
    for (key, fields, bytes) in shapes {
        for number in 0..fields {
            client.cmd(&[
                "HSET",
                key,
                &format!("f{number}"),
                &Kind::Order.value(number)[..bytes],
            ]);
        }
    }
    for number in FIELDS_MAX..900 {
        client.check(&format!("HDEL shrunk f{number}"), "1");
    }
    let replies = |client: &mut Client| {
        let lines = shapes.iter().flat_map(|(key, ..)| {
            LINES
                .split(';')
                .map(move |line| line.replace(" K", &format!(" {key}")))
        });
        lines
            .map(|line| (client.line(&line), line))
            .collect::<Vec<_>>()
    };
    let before = replies(&mut client);
    client.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut client, FEW + shapes.len());
    for (after, before) in replies(&mut client).into_iter().zip(before) {
        assert!(after == before, "{}", before.1);
    }
    for (key, fields, bytes) in shapes {
        assert!(
            client.cmd(&["MEMORY", "USAGE", key]).integer() < (fields * bytes) as i64,
            "{key}"
        );
    }
}

#[test]
fn a_session_stays_plain_while_it_is_edited() {
    let server = Server::start(EAGER);
    let mut client = server.connect();
    Kind::Order.write_hashes(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    let mut written = FEW;
    for _ in 0..200 {
        client.check("HINCRBY order:0 absexp 0", "-1");
        Kind::Order.write_hashes(&mut client, written..written + 5);
        written += 5;
        assert!(!is_compressed(&mut client, Kind::Order, 0));
    }
    wait_until("the idle session is compressed", || {
        Kind::Order.write_hashes(&mut client, written..written + 100);
        written += 100;
        is_compressed(&mut client, Kind::Order, 0)
    });
    assert_eq!(Kind::Order.verify_hashes(&mut client, 0..written), written);
}

#[test]
fn edits_of_all_hashes_cost_no_key_and_no_write() {
    const SCRIPT: &str =
        "for i = 0, ARGV[1] - 1 do redis.call('HINCRBY', 'order:' .. i, 'absexp', 1) end return 1";
    for policy in ["noeviction", "allkeys-lru"] {
        let server = Server::start(&[SMALL_SERVER, &["--maxmemory-policy", policy]].concat());
        let mut client = server.connect();
        // These hashes are built field by field.
        for fields in [["absexp", "-1"], ["data", "VALUE"], ["sldexp", "-1"]] {
            let replies = Kind::Order.call_each(&mut client, 0..MANY, "HSET", &fields);
            assert_eq!(
                replies.iter().find(|reply| reply.is_error()),
                None,
                "{policy}"
            );
        }
        assert!(
            Kind::Order
                .call_each(&mut client, 0..MANY, "HDEL", &["sldexp"])
                .iter()
                .all(|reply| reply.integer() == 1)
        );
        assert_eq!(
            client
                .cmd(&["EVAL", SCRIPT, "0", &MANY.to_string()])
                .integer(),
            1
        );
        assert_eq!(
            Kind::Order.verify_hashes(&mut client, 0..MANY),
            MANY,
            "{policy}"
        );
        assert!(count(&mut client, "used_memory_peak") < SMALL_LIMIT_BYTES * 5 / 4);
    }
}

#[test]
fn edited_hashes_stay_plain_while_there_is_room() {
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    Kind::Order.write_hashes(&mut client, 0..3 * FEW);
    wait_until_compressed(&mut client, 3 * FEW);
    Kind::Order.call_each(&mut client, 0..FEW / 2, "HSET", &["absexp", "1"]);
    assert!((0..FEW / 2).all(|number| !is_compressed(&mut client, Kind::Order, number)));
}

/// The names and values of a hash with [`FIELDS_MAX`] fields.
fn record_words() -> Vec<String> {
    (0..2 * FIELDS_MAX)
        .map(|number| format!("the-name-of-a-field-or-its-value-{number}"))
        .collect()
}

#[test]
fn a_hash_is_compressed_only_while_it_has_few_fields() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let record = record_words().join(" ");
    let is_plain = |client: &mut Client, key: &str| {
        client.cmd(&["MEMORY", "USAGE", key]).integer() > record.len() as i64
    };
    pipeline(
        &mut client,
        [
            format!("HSET table {record} one more"),
            format!("HSET shrunk {record} one more"),
            format!("HSET grown {record}"),
        ],
    );
    assert!(is_plain(&mut client, "table"));
    assert!(!is_plain(&mut client, "grown"));

    client.check_all("HSET grown one more => 1\nHDEL shrunk one => 1");
    let mut written = FEW;
    wait_until("a sweep compresses the hash that has shrunk", || {
        Kind::Order.write_hashes(&mut client, written..written + 100);
        Kind::Order.call_each(
            &mut client,
            written..written + 100,
            "HSET",
            &["absexp", "1"],
        );
        written += 100;
        !is_plain(&mut client, "shrunk")
    });
    assert!(is_plain(&mut client, "table") && is_plain(&mut client, "grown"));
    assert_eq!(client.line("HGETALL grown"), client.line("HGETALL table"));
}

#[test]
fn hashes_that_outgrow_compression_keep_to_the_limit() {
    // Their plain size is twice the limit.
    let words = record_words();
    let hashes = 2 * SMALL_LIMIT_BYTES / words.concat().len();
    let words = Vec::from_iter(words.iter().map(String::as_str));
    for policy in ["noeviction", "allkeys-lru"] {
        let server = Server::start(&[SMALL_SERVER, &["--maxmemory-policy", policy]].concat());
        let mut client = server.connect();
        Kind::Order.call_each(&mut client, 0..hashes, "HSET", &words);
        assert_eq!(client.line("DBSIZE").integer(), hashes as i64);

        let replies = Kind::Order.call_each(&mut client, 0..hashes, "HSET", &["one", "more"]);
        assert!(
            count(&mut client, "used_memory_peak") < SMALL_LIMIT_BYTES * 5 / 4,
            "{policy}"
        );
        assert_eq!(
            replies.iter().any(|reply| reply.is_error()),
            policy == "noeviction"
        );
        if policy == "noeviction" {
            let lengths = Kind::Order.call_each(&mut client, 0..hashes, "HLEN", &[]);
            for (reply, length) in replies.iter().zip(lengths) {
                assert_eq!(
                    length.integer() as usize,
                    FIELDS_MAX + usize::from(!reply.is_error())
                );
            }
        }
    }
}

#[test]
fn a_script_that_gives_fields_a_ttl_ends_at_the_ceiling() {
    const SCRIPT: &str =
        "for i = 0, 999 do redis.call('HGETEX', 'page:' .. i, 'EX', 100, 'FIELDS', 1, ARGV[1]) end";
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    // A hash with a TTL has only its values compressed, so the long text is a field's name.
    let field = Kind::Page.value(0).repeat(100);
    Kind::Page.call_each(&mut client, 0..1000, "HSET", &[&field, "value"]);
    wait_until_compressed(&mut client, 1000);
    let reply = client.cmd(&["EVAL", SCRIPT, "0", &field]).to_string();
    assert!(reply.contains("OOM"), "{reply}");
}

#[test]
fn a_string_with_a_long_key_is_compressed() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let key = "k".repeat(300);
    let value = Kind::Order.value(0).repeat(4);
    assert_eq!(client.cmd(&["SET", &key, &value]).text(), "OK");
    assert_eq!(client.cmd(&["EXPIRE", &key, "100"]).integer(), 1);
    wait_until_compressed(&mut client, FEW + 1);
    assert_eq!(client.cmd(&["GET", &key]).text(), value);
    assert_eq!(client.line("KEYS k*").items()[0].text(), key);
}
