//! A database that grows on a cluster node, beside the cache in database 0 and other databases.

use larder::base::slot::SpreadDatabase;
use std::sync::Arc;

use larder::base::clock::BootTime;
use larder::base::slot::slot_of;
use larder::cache_policy::memory_budget::OVERDRAWN_TICKS_MAX;
use larder::cache_policy::prefix_rules::definition::parse_lines;
use larder::cluster_rules::routing::RoutingView;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::SlotTable;
use larder::config::Config;
use larder::resp::args::OwnedArgs;

use crate::in_process::nodes::{bootstrapped_table, id, member};
use support::compression;
use support::embedded::EmbeddedServer;

const LIMIT_BYTES: u64 = 8 << 20;
const VALUE: [u8; 2000] = [b'v'; 2000];
/// About as many keys as the node has room for.
const KEYS: usize = 4000;
const SCRIPT: &str = "EVAL return(redis.call('SET','k','v')) 0";

/// A node that serves all slots.
fn node(policy: &str) -> EmbeddedServer {
    node_with_rules(policy, "")
}

fn node_with_rules(policy: &str, rules: &str) -> EmbeddedServer {
    let prefix_rule = parse_lines(rules).expect("valid rules");
    let config = Config {
        cluster_enabled: true,
        threads: 1,
        prefix_rule,
        ..Config::default()
    };
    // The tests check exact sizes, and an embedded server does not repeat a write that has to wait
    // for a dictionary.
    let node = EmbeddedServer::with_manual_clock(compression::with(config, compression::NEVER));
    node.hub.cluster.router.serve(&SlotSet::all());
    node.hub
        .cluster
        .router
        .extend_lease(BootTime::from_nanos(u64::MAX - 1));
    node.hub
        .config
        .set(&[(b"maxmemory-policy", policy.as_bytes())])
        .expect("a valid policy");
    node.hub.keyspace.set_limit_bytes(LIMIT_BYTES);
    node
}

/// Writes keys, with a TTL in database 0 only. Returns the number of refused writes.
fn write(node: &mut EmbeddedServer, db: usize, prefix: &str, count: usize) -> usize {
    node.session.db = db;
    let mut refused = 0;
    for number in 0..count {
        let key = format!("{prefix}{number}");
        let words = [b"SET", key.as_bytes(), &VALUE, b"EX", b"1000"];
        refused += usize::from(node.run(&OwnedArgs::from_slices(
            &words[..if db == 0 { 5 } else { 3 }],
        )));
    }
    refused
}

/// Reads keys, and returns how many exist.
fn read(node: &mut EmbeddedServer, db: usize, prefix: &str, count: usize) -> usize {
    node.session.db = db;
    (0..count)
        .map(|number| node.line(&format!("TOUCH {prefix}{number}")).integer() as usize)
        .sum()
}

fn percent_of_limit(node: &EmbeddedServer, db: usize) -> u64 {
    node.hub.keyspace.database_bytes(
        SpreadDatabase::default()
            .slot_of_database(db)
            .expect("a database"),
    ) * 100
        / LIMIT_BYTES
}

#[test]
fn an_unused_database_takes_no_memory() {
    let mut node = node("allkeys-lru");
    write(&mut node, 0, "page", 2 * KEYS);
    assert_eq!(node.line("FLUSHALL").to_string(), "OK");
    assert_eq!(node.hub.keyspace.all_databases_bytes(), 0);
}

#[test]
fn only_keys_that_the_policy_keeps_count_as_unevictable() {
    for (policy, rules, is_kept) in [
        ("allkeys-lru", "", false),
        ("allkeys-lru", "job EVICT no", true),
        ("volatile-lru", "", true),
        ("noeviction", "", true),
    ] {
        let mut node = node_with_rules(policy, rules);
        write(&mut node, 0, "job", KEYS / 8);
        write(&mut node, 1, "job", KEYS / 4);
        let percent = node.hub.keyspace.unevictable_databases_bytes() * 100 / LIMIT_BYTES;
        let expected = if is_kept { 22..28 } else { 0..1 };
        assert!(expected.contains(&percent), "{policy} {rules}: {percent}");
        assert_eq!(node.hub.keyspace.filling_databases(), [0; 0]);
    }
}

#[test]
fn a_full_cache_with_ttls_fills_its_node_and_stays_evictable() {
    let mut node = node_with_rules("volatile-lru", "page TTL 1000");
    write(&mut node, 1, "job", 10);
    assert_eq!(write(&mut node, 2, "page", 2 * KEYS), 0);
    assert_eq!(node.hub.keyspace.filling_databases(), [2]);
    assert!(node.hub.keyspace.unevictable_databases_bytes() < LIMIT_BYTES / 50);
}

#[test]
fn a_database_uses_the_memory_that_is_free() {
    for policy in ["allkeys-lru", "noeviction"] {
        let mut node = node(policy);
        assert_eq!(write(&mut node, 1, "job", KEYS * 3 / 4), 0, "{policy}");
        assert_eq!(node.hub.keyspace.entries(1), KEYS * 3 / 4, "{policy}");
    }
}

#[test]
fn a_database_without_victims_fills_its_node_and_gets_oom() {
    for policy in ["noeviction", "volatile-lru"] {
        let mut node = node(policy);
        assert!(write(&mut node, 1, "job", 2 * KEYS) > 0, "{policy}");
        assert!(percent_of_limit(&node, 1) >= 95, "{policy}");
        for line in ["RPUSH queue x", SCRIPT] {
            assert!(
                node.line(line).to_string().starts_with("-OOM "),
                "{policy}: {line}"
            );
        }
        node.line("MULTI");
        node.line(SCRIPT);
        assert!(
            node.line("EXEC").to_string().starts_with("[-OOM "),
            "{policy}"
        );
        assert_eq!(node.line("DEL job0").integer(), 1);
        assert_eq!(node.hub.keyspace.removals().evicted, 0, "{policy}");
    }
}

#[test]
fn a_growing_database_displaces_an_idle_cache() {
    for policy in [
        "allkeys-lru",
        "allkeys-random",
        "volatile-lru",
        "volatile-ttl",
    ] {
        let mut node = node(policy);
        write(&mut node, 0, "page", KEYS);
        let refused = write(&mut node, 1, "job", 4 * KEYS);
        assert_eq!(refused > 0, policy.starts_with("volatile"), "{policy}");
        let percent = percent_of_limit(&node, 1);
        assert!(percent >= 90, "{policy}: {percent}");
    }
}

#[test]
fn the_rules_of_a_database_hold_there_only() {
    let mut node = node_with_rules("allkeys-lru", "job DB 1 EVICT no\nk DB 2 TTL 60");
    let stored = KEYS * 3 / 4;
    assert_eq!(write(&mut node, 1, "job", stored), 0);
    assert_eq!(write(&mut node, 0, "job", 2 * KEYS), 0);
    assert_eq!(node.hub.keyspace.entries(1), stored);
    for (db, ttl) in [(0, -1), (2, 60), (3, -1)] {
        node.session.db = db;
        node.line("SET k v");
        assert_eq!(node.line("TTL k").integer(), ttl, "database {db}");
    }
}

#[test]
fn the_reports_of_keys_name_their_database() {
    let mut node = node_with_rules("allkeys-lru", "job DB 3 TTL 60");
    write(&mut node, 0, "job", 5);
    write(&mut node, 3, "job", 7);
    for _ in 0..2000 {
        node.line("EXISTS job1");
    }
    let hot = node.line("HOTKEYS GET").to_string();
    assert!(hot.starts_with(r#"[["key", "job1", "db", 3,"#), "{hot}");
    let rule = node.line("PREFIX STATS").items()[0].to_string();
    assert!(
        rule.contains(r#""db", 3,"#) && rule.contains(r#""keys", 7,"#),
        "{rule}"
    );
}

#[test]
fn keys_in_use_outlast_cold_keys_of_another_database() {
    for (hot, cold) in [(1, 0), (0, 1)] {
        let mut node = node("allkeys-lru");
        write(&mut node, hot, "hot", KEYS / 4);
        for round in 0..8 {
            assert_eq!(
                read(&mut node, hot, "hot", KEYS / 4),
                KEYS / 4,
                "database {hot}, round {round}"
            );
            write(&mut node, cold, &format!("cold{round}:"), KEYS / 4);
        }
        assert!(node.hub.keyspace.removals().evicted > KEYS as u64);
    }
}

#[test]
fn a_script_in_a_transaction_runs_in_a_full_cache() {
    let mut node = node("allkeys-lru");
    write(&mut node, 0, "page", KEYS / 2);
    node.hub.keyspace.set_limit_bytes(LIMIT_BYTES / 8);
    node.session.db = 1;
    node.line("MULTI");
    node.line(SCRIPT);
    assert_eq!(node.line("EXEC").to_string(), "[OK]");
}

/// Installs a table in which this node is the first of two, and makes it a replica of the other
/// one's hash slots.
fn replicate_second_node(node: &EmbeddedServer) -> SlotTable {
    let table = bootstrapped_table(
        (0..2)
            .map(|number| member(number, 7000 + u16::from(number)))
            .collect(),
    );
    node.hub
        .keyspace
        .set_replica_slots(table.owned_slots(id(1)).iter(), true);
    node.hub
        .cluster
        .router
        .install_view(Arc::new(RoutingView::new(Arc::new(table.clone()), id(0))));
    table
}

/// A prefix of keys in a slot of one member.
fn tag_of(table: &SlotTable, number: u8) -> String {
    let slots = table.owned_slots(id(number));
    (0..)
        .map(|tag| format!("{{{tag}}}"))
        .find(|tag| slots.contains(slot_of(tag.as_bytes())))
        .expect("a slot")
}

#[test]
fn pressure_evicts_no_key_that_is_younger_than_the_replica_says() {
    let mut primary = node("allkeys-lru");
    write(&mut primary, 1, "idle", 10);
    write(&mut primary, 1, "session", 100);
    primary.hub.clock.advance_ms(60_000);
    read(&mut primary, 1, "session", 100);

    let keyspace = Arc::clone(&primary.hub.keyspace);
    keyspace.ledger.add_pressure(LIMIT_BYTES, 30_000);
    primary.hub.check_memory();
    let now_ms = primary.hub.clock.wall_ms();
    for _ in 0..10 {
        keyspace.maintain(0, now_ms, true);
    }

    assert_eq!(read(&mut primary, 1, "idle", 10), 0);
    assert_eq!(read(&mut primary, 1, "session", 100), 100);
    // The replica learns that the sessions are in use.
    assert!(keyspace.oldest_age_ms(keyspace.all_shards(), now_ms) < Some(30_000));
}

#[test]
fn the_primary_with_the_oldest_keys_frees_the_excess() {
    for (age_ms, pays_itself, is_pressed) in [
        (Some(1_000), true, false),
        (Some(59_000), true, true),
        (Some(600_000), false, true),
        (None, true, false),
    ] {
        let mut node = node("allkeys-lru");
        let table = replicate_second_node(&node);
        write(&mut node, 0, &tag_of(&table, 0), KEYS / 2);
        write(&mut node, 0, &tag_of(&table, 1), KEYS / 4);
        node.hub.clock.advance_ms(60_000);
        node.hub.set_oldest_age(id(1), age_ms);

        let keyspace = &node.hub.keyspace;
        keyspace.set_limit_bytes(keyspace.counted_bytes() * 19 / 20);
        node.hub.check_memory();
        keyspace.maintain(0, node.hub.clock.wall_ms(), true);

        assert_eq!(keyspace.removals().evicted > 0, pays_itself, "{age_ms:?}");
        assert_eq!(node.hub.pressure(id(1)).bytes > 1, is_pressed, "{age_ms:?}");
    }
}

#[test]
fn keys_that_are_between_two_primaries_do_not_make_young_ones_pay() {
    let mut node = node("allkeys-lru");
    let table = replicate_second_node(&node);
    write(&mut node, 0, &tag_of(&table, 1), KEYS * 3 / 4);
    write(&mut node, 0, &tag_of(&table, 0), 20);
    let keyspace = &node.hub.keyspace;
    keyspace.set_limit_bytes(keyspace.counted_bytes() * 19 / 20);

    for age_ms in [Some(60_000), None, None] {
        node.hub.set_oldest_age(id(1), age_ms);
        node.hub.check_memory();
        keyspace.maintain(0, node.hub.clock.wall_ms(), true);
    }

    assert_eq!(keyspace.removals().evicted, 0);
}

#[test]
fn a_node_with_young_keys_leaves_the_eviction_to_the_other_primaries() {
    let mut node = node("allkeys-lru");
    let table = replicate_second_node(&node);
    write(&mut node, 0, &tag_of(&table, 1), KEYS * 3 / 4);
    let own = tag_of(&table, 0);
    write(&mut node, 0, &format!("{own}session"), 20);
    let keyspace = Arc::clone(&node.hub.keyspace);
    keyspace.set_limit_bytes(keyspace.counted_bytes());
    node.hub.set_oldest_age(id(1), Some(60_000));
    node.hub.check_memory();

    assert_eq!(write(&mut node, 0, &format!("{own}job"), KEYS / 20), 0);
    node.hub.check_memory();
    keyspace.maintain(0, node.hub.clock.wall_ms(), true);
    assert_eq!(keyspace.removals().evicted, 0);
    assert!(node.hub.pressure(id(1)).bytes > 1);

    // If the other primary frees nothing, writes wait for a while. Then the bound on memory comes
    // first.
    for number in 0.. {
        if keyspace.awaits_older_victims() {
            break;
        }
        assert_eq!(write(&mut node, 0, &format!("{own}more{number}:"), 1), 0);
        assert_eq!(keyspace.removals().evicted, 0);
    }
    for _ in 0..OVERDRAWN_TICKS_MAX {
        node.hub.check_memory();
    }
    assert_eq!(write(&mut node, 0, &own, KEYS / 2), 0);
    let budget = keyspace.ledger.budget();
    assert!(budget.excess() <= budget.overdraft() + budget.allowance());
}

#[test]
fn a_node_evicts_nothing_for_copies_that_are_about_to_leave() {
    let mut node = node("allkeys-lru");
    let table = replicate_second_node(&node);
    write(&mut node, 0, &tag_of(&table, 0), KEYS / 2);
    write(&mut node, 0, &tag_of(&table, 1), KEYS / 4);
    let keyspace = &node.hub.keyspace;
    keyspace.set_limit_bytes(keyspace.counted_bytes() * 19 / 20);

    for (planned, evicts) in [
        (SlotSet::default(), false),
        (table.owned_slots(id(1)), true),
    ] {
        node.hub.set_planned_copies(&table, &planned);
        node.hub.check_memory();
        keyspace.maintain(0, node.hub.clock.wall_ms(), true);
        assert_eq!(keyspace.removals().evicted > 0, evicts);
    }
}

#[test]
fn copies_never_take_the_last_room_from_clients() {
    let mut node = node("allkeys-lru");
    let table = replicate_second_node(&node);
    write(&mut node, 0, &tag_of(&table, 1), KEYS * 3 / 4);
    let keyspace = Arc::clone(&node.hub.keyspace);
    let copy_bytes = keyspace.counted_bytes();
    for (percent, takes_copies) in [(110, true), (120, false)] {
        keyspace.set_limit_bytes(copy_bytes * 100 / percent);
        node.hub.set_oldest_age(id(1), None);
        // The slots count as moving for some seconds after a new table.
        node.hub.check_memory();
        node.hub.clock.advance_ms(5_000);
        node.hub.check_memory();
        assert_eq!(
            keyspace.reclaimer(0).before_background_change(0).is_ok(),
            takes_copies
        );
        assert!(node.hub.is_full_as_replica());

        node.hub.set_oldest_age(id(1), Some(0));
        node.hub.check_memory();
        assert!(node.hub.pressure(id(1)).bytes > 1);
        assert_eq!(write(&mut node, 0, &tag_of(&table, 0), KEYS), 0);
        assert!(
            keyspace.counted_bytes() < copy_bytes * 105 / 100,
            "the writes replace each other"
        );
    }
}

#[test]
fn a_counter_outlives_its_page_in_a_database_that_fills_the_node() {
    let mut node = node("allkeys-lru");
    write(&mut node, 1, "page", 100);
    for number in 0..100 {
        read(&mut node, 1, "page", 100 - number);
        // Uses within a tenth of a second count as simultaneous.
        node.hub.clock.advance_ms(100);
        node.line(&format!("INCR tag{}", 99 - number));
    }
    for round in 0..300 {
        write(&mut node, 1, &format!("job{round}:"), KEYS / 100);
        read(&mut node, 1, &format!("job{round}:"), KEYS / 100);
        for number in 0..100 {
            assert!(
                node.line(&format!("EXISTS tag{number}")).integer()
                    >= node.line(&format!("EXISTS page{number}")).integer()
            );
        }
    }
    assert_eq!(read(&mut node, 1, "tag", 100), 0);
}
