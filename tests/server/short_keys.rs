//! The promise of the LRU policies, by Drupal's pattern: pages are read, and then invalidated by
//! counters.

use support::client::Client;
use support::documents::count;
use support::invalidated_pages::{Flood, Site};
use support::server::{Server, wait_until};

const FLAGS: &[&str] = &[
    "--maxmemory",
    "4mb",
    "--shards",
    "4",
    "--threads",
    "2",
    "--compression",
    "no",
];

fn start(flags: &[&str]) -> (Server, Client) {
    let server = Server::start(&[FLAGS, flags].concat());
    let client = server.connect();
    (server, client)
}

#[test]
fn a_counter_outlives_its_page_whatever_displaces_them() {
    for flood in Flood::ALL {
        let (_server, mut client) = start(&[]);
        Site::DRUPAL.publish_and_invalidate(&mut client);
        Site::DRUPAL.check_under(flood, &mut client);
    }
}

#[test]
fn a_marker_outlives_its_page_however_it_is_written() {
    for (before, invalidation) in [
        ("SET tag:# 1", "INCR tag:#"),
        (
            "SET tag:# 1",
            "SET tag:# 550e8400-e29b-41d4-a716-446655440000",
        ),
        ("SETRANGE tag:# 2000 x", "SET tag:# PURGED:1767225600"),
        ("SET tag:# 1", "APPEND tag:# 2"),
        ("SET tag:# 1", "SETBIT tag:# 0 1"),
        ("HSET tag:# version 1", "HINCRBY tag:# version 1"),
        ("SET next:# 1", "RENAME next:# tag:#"),
        ("PING", "EVAL return(redis.call('INCR',KEYS[1])) 1 tag:#"),
    ] {
        let (_server, mut client) = start(&[]);
        let site = Site {
            before,
            invalidation,
            ..Site::DRUPAL
        };
        site.publish_and_invalidate(&mut client);
        site.check_under(Flood::PagesInUse, &mut client);
    }
}

#[test]
fn the_promise_holds_with_volatile_lru_and_in_another_database() {
    let (_server, mut client) = start(&["--maxmemory-policy", "volatile-lru"]);
    let site = Site {
        invalidation: "SET tag:# 1 EX 1000",
        page_db: 1,
        ..Site::DRUPAL
    };
    site.publish_and_invalidate(&mut client);
    site.check_under(Flood::PagesInUse, &mut client);
}

#[test]
fn the_promise_holds_when_maintenance_evicts() {
    let (_server, mut client) = start(&["--maxmemory", "8mb"]);
    Site::DRUPAL.publish_and_invalidate(&mut client);
    for round in 0..40 {
        Flood::PagesInUse.write(round, &mut client);
    }
    for limit_bytes in (10..50).rev().map(|step| step * 100_000) {
        client.check(&format!("CONFIG SET maxmemory {limit_bytes}"), "OK");
        wait_until("the excess is evicted", || {
            count(&mut client, "used_memory") <= limit_bytes
        });
        Site::DRUPAL.check(&mut client);
    }
    assert!(
        Site::DRUPAL.check(&mut client) < 50,
        "most counters are evicted"
    );
}

#[test]
fn the_promise_holds_after_a_restart() {
    let (mut first, mut client) = start(&["--dir", "."]);
    Site::DRUPAL.publish_and_invalidate(&mut client);
    for round in 0..20 {
        Flood::PagesInUse.write(1000 + round, &mut client);
    }
    client.check("SAVE", "OK");
    assert!(first.terminate().success());
    let (_second, mut client) = start(&["--dir", &first.dir().display().to_string()]);
    wait_until("the keys are loaded", || count(&mut client, "loading") == 0);
    Site::DRUPAL.check_under(Flood::PagesInUse, &mut client);
}

#[test]
fn pages_in_use_survive_a_flood_of_short_keys() {
    let (_server, mut client) = start(&[]);
    Site::DRUPAL.publish_and_invalidate(&mut client);
    for round in 0..120 {
        Flood::ShortKeys.write(round, &mut client);
        client.check("TOUCH page:0 page:1 page:2 tag:3", "4");
    }
    client.check("EXISTS page:3", "0");
}
