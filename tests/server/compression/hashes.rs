//! Hashes are compressed as one value, and answer as before.

use support::client::Client;
use support::compression::NEVER;
use support::documents::{
    FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, count, wait_until_compressed,
};
use support::server::{Server, wait_until};

use crate::server::compression::{EAGER, is_compressed, with_compressed};

/// Documents whose plain size is two and a half times the small limit.
const MANY: usize = 30_000;

#[test]
fn reads_and_failed_edits_answer_as_before_and_leave_a_hash_compressed() {
    const LINES: &str = "HGETALL K; HKEYS K; HVALS K; HLEN K; HGET K f1; HMGET K f1 none; HSTRLEN K f1; HSCAN K 0 COUNT 7; \
        OBJECT ENCODING K; TYPE K; HTTL K FIELDS 1 f1; HINCRBY K f1 1; HSETNX K f1 x; HDEL K none; HPERSIST K FIELDS 1 f1; \
        GET K; APPEND K x; SETBIT K 1 1; LPUSH K x; SCARD K; DUMP K";
    let server = Server::start(&[EAGER, &NEVER].concat());
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    let long_key = "long".repeat(75);
    // A listpack, a table of few fields, one of several buckets, and one that has become small
    // again.
    let shapes = [
        ("packed", 20, 40),
        (long_key.as_str(), 4, 400),
        ("many", 512, 30),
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
    for number in 400..900 {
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

#[test]
fn a_table_of_many_fields_stays_plain() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let mut request = vec!["HSET".to_owned(), "table".to_owned()];
    request.extend((0..2000).map(|number| format!("a field or its value, number {number}")));
    assert_eq!(client.cmd(&request).integer(), 1000);
    assert!(client.line("MEMORY USAGE table").integer() > 60_000);
}

#[test]
fn a_script_that_gives_fields_a_ttl_ends_at_the_ceiling() {
    const SCRIPT: &str =
        "for i = 0, 999 do redis.call('HGETEX', 'page:' .. i, 'EX', 100, 'FIELDS', 1, 'f') end";
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    Kind::Page.call_each(
        &mut client,
        0..1000,
        "HSET",
        &["f", &Kind::Page.value(0).repeat(100)],
    );
    wait_until_compressed(&mut client, 1000);
    let reply = client.cmd(&["EVAL", SCRIPT, "0"]).to_string();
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
