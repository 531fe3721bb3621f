//! `volatile-ttl` samples keys, so a key with a short TTL usually survives among many others.
//!
//! The cache has about 8,000 pages, and each eviction draws five keys. The bounds leave room for
//! bad luck: chance alone passes them less than once in a million runs.

use support::client::Client;
use support::documents::count;
use support::invalidated_pages::for_numbers;
use support::server::Server;

/// Writes new pages with a TTL of an hour.
fn write_pages(client: &mut Client, prefix: &str, pages: usize) {
    let line = format!("SET {prefix}:# {} EX 3600", "x".repeat(3500));
    for_numbers(client, &line, pages);
}

fn full_cache() -> (Server, Client) {
    let server = Server::start(&[
        "--maxmemory",
        "32mb",
        "--maxmemory-policy",
        "volatile-ttl",
        "--compression",
        "no",
    ]);
    let mut client = server.connect();
    for round in 0..24 {
        write_pages(&mut client, &format!("old{round}"), 500);
    }
    assert!(count(&mut client, "evicted_keys") > 0);
    (server, client)
}

#[test]
fn a_lock_seldom_gets_a_second_holder() {
    let (_server, mut client) = full_cache();

    // As in Redis, one or two are expected.
    let mut second_holders = 0;
    for round in 0..100 {
        client.check("SET lock first NX EX 600", "OK");
        write_pages(&mut client, &format!("new{round}"), 20);
        second_holders += 1 - client.line("DEL lock").integer();
    }
    assert!(second_holders <= 10, "{second_holders}");
}

#[test]
fn a_counter_keeps_limiting_requests() {
    let (_server, mut client) = full_cache();

    // As in Redis, most runs admit ten. Each eviction of the counter admits ten more.
    let mut admitted = 0;
    for round in 0..100 {
        admitted += u32::from(client.line("INCR requests").integer() <= 10);
        client.line("EXPIRE requests 600 NX");
        write_pages(&mut client, &format!("new{round}"), 3);
    }
    assert!(admitted <= 60, "{admitted}");
}
