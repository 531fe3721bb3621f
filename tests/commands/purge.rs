//! PURGE on a single server. `cluster/e2e` tests it over several nodes.

use crate::commands::tracking::tracking;
use larder::base::slot::slot_of;
use larder::cluster_rules::slot_set::SlotSet;
use larder::config::Config;
use larder::hub::cache::purge::{PURGES_MAX, PurgeProgress};
use larder::store::index::purge::{PurgeCursor, PurgeTarget, PurgeVisitor};
use std::cell::Cell;
use std::sync::Arc;
use support::embedded::EmbeddedServer;
use support::server::{Server, both_protocols, wait_until};

#[test]
fn keys_of_all_types_are_removed_from_one_database() {
    both_protocols(&[], |_, client| {
        client.check_all(
            r#"
            MSET a:1 v a:2 v a v b:1 v a*x v => OK
            RPUSH a:list x              => 1
            SELECT 1                    => OK
            SET a:1 v                   => OK
            SELECT 0                    => OK
            PURGE PREFIX a*             => 1
            PURGE PREFIX a:             => 3
            PURGE PREFIX a:             => 0
            PURGE MATCH ?:[0-9]         => 1
            KEYS *                      => ["a"]
            PURGE PREFIX ""             => 1
            SELECT 1                    => OK
            DBSIZE                      => 1
            SELECT 2                    => OK
            PURGE MATCH *               => 0
            PURGE PREFIX                => -ERR wrong number of arguments for 'purge|prefix' command
            PURGE MATCH a b             => -ERR wrong number of arguments for 'purge|match' command
            MULTI                       => OK
            PURGE PREFIX a              => -ERR Command not allowed inside a transaction
            DISCARD                     => OK
            "#,
        );
        let refusal = client
            .line("EVAL \"return redis.call('PURGE', 'PREFIX', 'a')\" 0")
            .to_string();
        assert!(refusal.contains("not allowed from script"), "{refusal}");
        assert!(client.line("PURGE HELP").to_string().contains("PREFIX"));
    });
}

#[test]
fn keys_with_any_of_the_tags_are_removed() {
    both_protocols(&[], |_, client| {
        client.check_all(
            r#"
            SET both v TAGS 2 red blue  => OK
            SET blue v TAGS 1 blue      => OK
            SET green v TAGS 1 green    => OK
            SET cleared v TAGS 1 red    => OK
            SET cleared v               => OK
            PURGE TAG none              => 0
            PURGE TAG red blue red      => 2
            EXISTS both blue green cleared => 2
            PURGE TAG green ""          => -ERR a tag must have between 1 and 128 bytes
            PURGE TAG                   => -ERR wrong number of arguments for 'purge|tag' command
            "#,
        );
        let too_many = format!("PURGE TAG{}", " green".repeat(1001));
        client.check(
            &too_many,
            "-ERR a purge takes at most 1000 tags; send several",
        );
        for number in 0..300 {
            client.check(&format!("SET {{one-slot}}{number} v TAGS 1 green"), "OK");
        }
        client.check("PURGE TAG red green", "301");
    });
}

#[test]
fn stale_entries_are_removed_but_not_counted() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    for purge in ["PURGE PREFIX k", "PURGE MATCH k*", "PURGE TAG t"] {
        server.line("SET key v EX 1 STALE 100 TAGS 1 t");
        server.hub.clock.advance_ms(2_000);
        assert_eq!(server.line("DBSIZE").integer(), 1);
        assert_eq!(server.line(purge).integer(), 0);
        assert_eq!(server.line("DBSIZE").integer(), 0, "{purge}");
    }
}

#[test]
fn a_fill_that_began_before_the_purge_of_its_tag_is_refused() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    let [early, other] =
        ["early", "other"].map(|key| server.line(&format!("GETLEASE {key}")).items()[2].text());
    assert_eq!(server.line("PURGE TAG none red").integer(), 0);
    let late = server.line("GETLEASE late").items()[2].text();
    for (line, expected) in [
        (format!("SET early v LEASE {early} TAGS 2 blue red"), "nil"),
        (format!("SET other v LEASE {other} TAGS 1 blue"), "OK"),
        (format!("SET late v LEASE {late} TAGS 1 red"), "OK"),
    ] {
        assert_eq!(server.line(&line).to_string(), expected, "{line}");
    }
}

/// Purges a tag of 100 keys. Returns the number of steps, and of the entries that they have
/// examined.
fn work_of_a_tag_purge(other_keys: usize) -> (usize, usize) {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    for number in 0..100 + other_keys {
        let tag = if number < 100 {
            "purged".to_owned()
        } else {
            format!("other:{}", number % 7)
        };
        server.line(&format!("SET key:{number} v TAGS 1 {tag}"));
    }
    let target = PurgeTarget::Tags([b"purged"[..].into()].into());
    let examined = Cell::new(0);
    let mut steps = 0;
    for shard in 0..server.hub.keyspace.shards() {
        let mut next = Some(PurgeCursor::default());
        while let Some(from) = next {
            // The store asks about the slot of each entry that it finds in the tag index.
            let enter_slot = |_| {
                examined.set(examined.get() + 1);
                true
            };
            let visitor = PurgeVisitor {
                enter_slot,
                on_removed: |_: &[u8]| {},
            };
            next = target.purge_step(server.hub.keyspace.lock(shard).db(0), from, 0, visitor);
            steps += 1;
        }
    }
    assert_eq!(server.line("DBSIZE").integer(), other_keys as i64);
    (steps, examined.get())
}

#[test]
fn the_work_of_a_tag_purge_does_not_grow_with_the_other_keys() {
    let alone = work_of_a_tag_purge(0);
    assert_eq!(alone.1, 100);
    assert_eq!(work_of_a_tag_purge(10_000), alone);
}

#[test]
fn a_large_purge_keeps_the_order_of_a_pipeline() {
    let server = Server::start(&["--threads", "2"]);
    let mut client = server.connect();
    for prefix in ["old", "{one-slot}old", "kept"] {
        client.check(&format!("DEBUG POPULATE 20000 {prefix}"), "OK");
    }
    for line in [
        "PURGE MATCH *old:*",
        "SET old:1 new",
        "DBSIZE",
        "PURGE PREFIX kept:1",
    ] {
        client.send_line(line);
    }
    for reply in ["40000", "OK", "20001", "11111"] {
        client.expect(reply);
    }
}

#[test]
fn other_clients_see_ordinary_deletions() {
    let server = Server::start(&["--notify-keyspace-events", "Eg"]);
    let mut client = server.connect();
    client.check("SET a:cached v", "OK");
    client.check("XGROUP CREATE b:stream g $ MKSTREAM", "OK");
    let mut cache = tracking(&server, "");
    cache.check("GET a:cached", r#""v""#);
    let mut watcher = server.connect();
    watcher.check("WATCH a:cached", "OK");
    let mut subscriber = server.connect();
    subscriber.send_line("SUBSCRIBE __keyevent@0__:del");
    subscriber.receive();
    let mut reader = server.connect();
    reader.send_line("XREADGROUP GROUP g c BLOCK 0 STREAMS b:stream >");
    wait_until("the reader blocks", || {
        client
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1")
    });

    client.check("PURGE PREFIX a:", "1");
    assert_eq!(
        cache.receive().to_string(),
        r#">["invalidate", ["a:cached"]]"#
    );
    assert_eq!(
        subscriber.receive().to_string(),
        r#"["message", "__keyevent@0__:del", "a:cached"]"#
    );
    watcher.check_all("MULTI => OK\nEXEC => nil");
    client.check("PURGE PREFIX b:", "1");
    assert!(reader.reply().is_error());
}

#[test]
fn a_user_purges_only_keys_that_it_may_write() {
    let server = Server::start(&[]);
    server.connect().check_all(
        r#"
        ACL SETUSER app on nopass +@all ~app:* %R~* ~one ~star\* ~x?z* => OK
        ACL SETUSER writer on nopass +@all %W~* => OK
        AUTH app any                => OK
        PURGE PREFIX app:           => 0
        PURGE PREFIX app:user:      => 0
        PURGE PREFIX xyz            => 0
        PURGE PREFIX app            => -NOPERM No permissions to access a key
        PURGE PREFIX one            => -NOPERM No permissions to access a key
        PURGE PREFIX star*          => -NOPERM No permissions to access a key
        PURGE MATCH app:*           => -NOPERM No permissions to access a key
        PURGE TAG app:1             => -NOPERM No permissions to access a key
        AUTH writer any             => OK
        PURGE MATCH app:*           => 0
        ACL SETUSER careful on nopass +@all -@dangerous ~* => OK
        AUTH careful any            => OK
        PURGE PREFIX app:           => -NOPERM User careful has no permissions to run the 'purge|prefix' command
        PURGE MATCH app:*           => -NOPERM User careful has no permissions to run the 'purge|match' command
        PURGE TAG app:1             => 0
        "#,
    );
}

#[test]
fn purges_wait_in_a_bounded_queue_and_end_without_their_clients() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    let hub = Arc::clone(&server.hub);
    server.line("MSET a v b v");
    hub.replication.set_lagging(0, true);
    for _ in 0..PURGES_MAX {
        assert_eq!(server.try_line("PURGE PREFIX a"), None);
        server.session.waiting_mut().progress = None;
    }
    assert!(
        server
            .line("PURGE PREFIX b")
            .to_string()
            .starts_with("-TRYAGAIN")
    );
    assert_eq!(hub.purges.run_slice(&hub), PurgeProgress::Stalled);
    assert_eq!(server.line("DBSIZE").integer(), 2);
    hub.replication.set_lagging(0, false);
    while hub.purges.run_slice(&hub) == PurgeProgress::Advanced {}
    assert_eq!(server.line("KEYS *").to_string(), r#"["b"]"#);
    assert_eq!(server.line("PURGE PREFIX b").integer(), 1);
}

#[test]
fn a_purge_fails_if_a_slot_was_paused_at_its_turn() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    let hub = Arc::clone(&server.hub);
    server.line("MSET a v b v");
    hub.replication.set_lagging(0, true);
    assert_eq!(server.try_line("PURGE MATCH *"), None);
    let mut paused = SlotSet::default();
    paused.insert(slot_of(b"a"));
    hub.cluster.router.stop_serving(&paused);
    hub.replication.set_lagging(0, false);
    while hub.purges.run_slice(&hub) == PurgeProgress::Advanced {}
    hub.cluster.router.serve(&paused);
    assert!(
        server
            .line("PURGE MATCH *")
            .to_string()
            .starts_with("-CLUSTERDOWN")
    );
    assert_eq!(server.line("KEYS *").to_string(), r#"["a"]"#);
}
