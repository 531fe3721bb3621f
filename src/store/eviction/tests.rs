//! Tests of the order over shards, roles and nodes, and of its cost. `tests/server/lru.rs` compares
//! a whole server with an exact LRU.

use std::cell::Cell;
use std::ops::Range;

use super::queue::{BLOCK_CELLS, NO_RANK};
use super::s3fifo;
use super::search::VictimSearch;
use super::victims::{Due, EXAMINED_PER_SLICE, EvictionSlice, Evictor, REBUILD_COST};
use crate::db::{Db, ExpiryUpdate, NewString};
use crate::entry::Queue;
use crate::keyspace::Keyspace;
use crate::replication::export::SlotExport;
use crate::replication::incoming::IncomingSlots;
use crate::replication::slots::SlotRole;
use crate::replication::tests::{START_MS, each_shard, keyspace, migrating_slots, send_all, set};
use larder_base::rng::Rng;
use larder_base::slot::slot_of;
use larder_cache_policy::eviction_policy::Policy;

const VALUE: [u8; 4096] = [b'v'; 4096];
const HOUR_MS: u64 = 3_600_000;
const QUEUE_POLICIES: [Policy; 4] = [
    Policy::AllkeysLru,
    Policy::AllkeysLfu,
    Policy::VolatileLru,
    Policy::VolatileLfu,
];

/// Evicts the next victim of one database; false if it has none.
pub(crate) fn evict_one(db: &mut Db, rng: &mut Rng) -> bool {
    while Evictor::new(db).rebuild(&mut EvictionSlice::default()) {}
    while db.evictable_bytes() > 0 && db.eviction.policy != Policy::NoEviction {
        let bytes = |queue| db.eviction.queued_bytes(queue);
        let due = Due {
            queue: s3fifo::next_queue(bytes(Queue::Small), bytes(Queue::Main)),
            rank_max: NO_RANK,
        };
        let mut slice = EvictionSlice {
            wanted_bytes: 1,
            ..EvictionSlice::default()
        };
        Evictor::new(db).evict(due, rng, &mut slice);
        if slice.victims > 0 {
            return true;
        }
    }
    false
}

fn run_slice(keyspace: &Keyspace, bytes: i64) -> Option<i64> {
    VictimSearch::new(keyspace, 0, 0).run_slice(bytes, &|shard| Some(keyspace.lock(shard)))
}

/// Evicts until no entry may be evicted, and returns the number of entries that stay in a database.
pub(super) fn evict_all(keyspace: &Keyspace, db: usize) -> usize {
    assert!((0..10_000).any(|_| run_slice(keyspace, i64::MAX).is_none()));
    keyspace.lock(0).db(db).validate();
    keyspace.entries(db)
}

/// Writes a short value into any database.
fn set_in(keyspace: &Keyspace, db: usize, name: &str, expiry: ExpiryUpdate, now_ms: u64) {
    let key = keyspace.shard_map().key(name.as_bytes());
    let new = NewString {
        bytes: b"value",
        raw: false,
    };
    keyspace
        .lock(key.shard)
        .db(db)
        .set_string(&key, None, new, expiry, now_ms)
        .expect("the arena is not full");
}

/// Writes the keys, each a second after the one before, and with a TTL that ends in the same order.
fn write_slowly(keyspace: &Keyspace, names: &[String], start_ms: u64) {
    for (name, now_ms) in names.iter().zip((start_ms..).step_by(1000)) {
        set(
            keyspace,
            name.as_bytes(),
            b"value",
            ExpiryUpdate::At(now_ms + 1000 * HOUR_MS),
            now_ms,
        );
    }
}

/// Names that alternate between the hash tags `a`, `b` and `own`.
fn tagged_names(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{{{}}}{number}", ["a", "b", "own"][number % 3]))
        .collect()
}

fn exists(keyspace: &Keyspace, name: &str) -> bool {
    keyspace.with_key(0, name.as_bytes(), |db, key| db.peek(key).is_some()) == Some(true)
}

#[track_caller]
fn assert_next_victims<'a>(keyspace: &Keyspace, names: impl IntoIterator<Item = &'a String>) {
    each_shard(keyspace, |db| db.validate());
    for name in names {
        assert!(exists(keyspace, name), "{name} has gone early");
        assert!((0..10_000).any(|_| run_slice(keyspace, 1) != Some(0)));
        assert!(!exists(keyspace, name), "{name} is not the next victim");
    }
}

/// A keyspace with room for 6,000 to 8,000 keys.
fn cache(shard_bits: u32, policy: Policy) -> Keyspace {
    let keyspace = keyspace(shard_bits, policy, 1);
    keyspace.set_limit_bytes(32 << 20);
    keyspace
}

/// Writes keys as a client does. Each expires a millisecond after the one before.
fn write(keyspace: &Keyspace, prefix: &str, numbers: Range<u64>, ttl_ms: u64) {
    for number in numbers {
        let name = format!("{prefix}{number}");
        let shard = keyspace.shard_map().key(name.as_bytes()).shard;
        keyspace
            .reclaimer(shard)
            .before_write(VALUE.len())
            .expect("a key can be evicted");
        set(
            keyspace,
            name.as_bytes(),
            &VALUE,
            ExpiryUpdate::At(START_MS + ttl_ms + number),
            START_MS,
        );
    }
}

/// Reads keys, and returns how many exist.
fn read(keyspace: &Keyspace, prefix: &str, numbers: Range<u64>) -> usize {
    let mut hits = 0;
    for number in numbers {
        let name = format!("{prefix}{number}");
        let key = keyspace.shard_map().key(name.as_bytes());
        let mut shard = keyspace.lock(key.shard);
        if let Some(found) = shard.db(0).find(&key, START_MS) {
            shard.db(0).touch(found, START_MS);
            hits += 1;
        }
    }
    hits
}

/// Reads 3,000 hot keys and adds 1,000 cold ones, twelve times. Returns the number of hot keys
/// that are left.
fn hot_keys_left(keyspace: &Keyspace, hot: &str, cold: &str) -> usize {
    write(keyspace, hot, 0..3000, HOUR_MS);
    for step in 0..12 {
        read(keyspace, hot, 0..3000);
        write(keyspace, cold, step * 1000..(step + 1) * 1000, HOUR_MS);
    }
    assert!(keyspace.removals().evicted > 6000);
    read(keyspace, hot, 0..3000)
}

#[test]
fn a_hot_hash_tag_outlasts_cold_keys() {
    for shard_bits in [3, 6] {
        for policy in QUEUE_POLICIES {
            let keyspace = cache(shard_bits, policy);
            assert_eq!(
                hot_keys_left(&keyspace, "{hot}", "cold"),
                3000,
                "{policy:?}, {shard_bits} bits"
            );
        }
    }
}

#[test]
fn a_cold_hash_tag_is_evicted_before_hot_keys() {
    for shard_bits in [3, 6] {
        for policy in QUEUE_POLICIES {
            let keyspace = cache(shard_bits, policy);
            assert_eq!(
                hot_keys_left(&keyspace, "hot", "{cold}"),
                3000,
                "{policy:?}, {shard_bits} bits"
            );
        }
    }
}

#[test]
fn a_hash_tag_that_has_become_cold_gives_way() {
    let keyspace = cache(3, Policy::AllkeysLfu);
    hot_keys_left(&keyspace, "{former}", "cold");
    // These keys fit only without most of the tag.
    for _ in 0..20 {
        for number in 0..6000 {
            if read(&keyspace, "new", number..number + 1) == 0 {
                write(&keyspace, "new", number..number + 1, HOUR_MS);
            }
        }
    }
    let hits = read(&keyspace, "new", 0..6000);
    assert!(hits > 5700, "{hits} hits");
}

#[test]
fn copies_do_not_displace_the_keys_of_their_shard() {
    let keyspace = cache(3, Policy::AllkeysLru);
    keyspace.set_replica_slots([slot_of(b"{copy}")], true);
    write(&keyspace, "{copy}", 0..2000, HOUR_MS);
    write(&keyspace, "own", 0..12_000, HOUR_MS);
    assert_eq!(read(&keyspace, "own", 10_000..12_000), 2000);
    assert!(keyspace.slot_len(slot_of(b"{copy}")) >= 2000);
}

#[test]
fn keys_that_were_taken_over_leave_with_the_own_keys_of_their_age() {
    for policy in QUEUE_POLICIES {
        let keyspace = keyspace(2, policy, 1);
        let names = tagged_names(6000);
        keyspace.set_replica_slots([slot_of(b"a")], true);
        write_slowly(&keyspace, &names, START_MS);

        keyspace.show_slots([slot_of(b"a")]);
        assert_next_victims(&keyspace, &names);
    }
}

#[test]
fn keys_that_have_moved_leave_with_the_own_keys_of_their_age() {
    let source = keyspace(1, Policy::AllkeysLru, 1);
    let target = keyspace(2, Policy::AllkeysLru, 2);
    let names = tagged_names(3000);
    for (name, now_ms) in names.iter().zip((START_MS..).step_by(1000)) {
        let node = if name.starts_with("{own}") {
            &target
        } else {
            &source
        };
        set(node, name.as_bytes(), b"value", ExpiryUpdate::Clear, now_ms);
    }

    let mut export = SlotExport::begin(&source, &migrating_slots()).expect("no other migration");
    let mut incoming = IncomingSlots::begin(&target, &migrating_slots());
    send_all(
        &mut export,
        &mut incoming,
        &source,
        &target,
        START_MS + HOUR_MS,
    );
    assert_next_victims(&target, &names);
}

#[test]
fn a_change_of_role_visits_only_the_keys_of_its_slot() {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    write(&keyspace, "{other}", 0..5000, HOUR_MS);
    write(&keyspace, "{a}", 0..100, HOUR_MS);

    for is_replica in [true, false] {
        keyspace.set_replica_slots([slot_of(b"a")], is_replica);
        each_shard(&keyspace, |db| {
            let mut slice = EvictionSlice::default();
            assert!(!Evictor::new(db).rebuild(&mut slice));
            assert_eq!(slice.examined, 100 * REBUILD_COST);
            db.validate();
        });
    }
}

#[test]
fn only_the_primary_evicts_the_keys_of_a_slot() {
    let others = [
        Policy::AllkeysRandom,
        Policy::VolatileRandom,
        Policy::VolatileTtl,
    ];
    for policy in QUEUE_POLICIES.into_iter().chain(others) {
        let keyspace = keyspace(0, Policy::NoEviction, 1);
        write_slowly(&keyspace, &tagged_names(9000), START_MS);
        set(
            &keyspace,
            b"lasting",
            b"value",
            ExpiryUpdate::Clear,
            START_MS,
        );
        let lasting = usize::from(policy.is_volatile());
        keyspace.set_policy(policy);

        keyspace.set_replica_slots([slot_of(b"a")], true);
        assert_eq!(evict_all(&keyspace, 0), lasting, "{policy:?}");
        assert_eq!(keyspace.slot_len(slot_of(b"a")), 3000, "{policy:?}");

        keyspace.show_slots([slot_of(b"a")]);
        assert_eq!(evict_all(&keyspace, 0), lasting, "{policy:?}");
    }
}

#[test]
fn the_keys_of_a_paused_slot_wait_and_keep_their_places() {
    for policy in [Policy::AllkeysLru, Policy::AllkeysLfu] {
        let keyspace = keyspace(0, policy, 1);
        let names = tagged_names(600);
        write_slowly(&keyspace, &names, START_MS);
        let (older, younger) = names.split_at(300);
        let is_paused = |name: &&String| name.starts_with("{a}");

        keyspace.with_slot(slot_of(b"a"), |db, slot| {
            SlotRole::new(db, slot).hide();
            SlotRole::new(db, slot).set_paused(true);
        });
        assert_next_victims(&keyspace, older.iter().filter(|name| !is_paused(name)));

        keyspace.with_slot(slot_of(b"a"), |db, slot| {
            SlotRole::new(db, slot).set_paused(false)
        });
        assert_next_victims(&keyspace, older.iter().filter(is_paused).chain(younger));
    }
}

#[test]
fn after_reads_of_all_keys_the_slices_stay_short_and_the_order_exact() {
    const KEYS: usize = 60_000;
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    let mut names = tagged_names(KEYS);
    write_slowly(&keyspace, &names, START_MS);
    names.reverse();
    for (name, now_ms) in names.iter().zip((START_MS + 100 * HOUR_MS..).step_by(1000)) {
        keyspace.with_key(0, name.as_bytes(), |db, key| db.read(key, now_ms, |_| ()));
    }

    // Each block is visited once, and no slice visits more than its share.
    let slices = (1..KEYS)
        .find(|_| run_slice(&keyspace, 1) != Some(0))
        .expect("a victim");
    let least = KEYS / (EXAMINED_PER_SLICE + BLOCK_CELLS);
    assert!(
        (least..least + least / 4).contains(&slices),
        "{slices} slices"
    );
    assert_next_victims(&keyspace, &names[1..1000]);
}

#[test]
fn s3fifo_keeps_the_bound_on_memory_when_all_keys_are_hot() {
    let keyspace = cache(0, Policy::AllkeysLfu);
    write(&keyspace, "hot", 0..6000, HOUR_MS);
    for _ in 0..3 {
        read(&keyspace, "hot", 0..6000);
    }

    keyspace.set_limit_bytes(16 << 20);
    let mut search = VictimSearch::new(&keyspace, 0, 0);
    let mut run_slice = || search.run_slice(1, &|shard| Some(keyspace.lock(shard)));
    assert_eq!(run_slice(), Some(0));
    assert!(run_slice() > Some(0));
}

#[test]
fn the_order_holds_while_the_stamps_wrap() {
    let keyspace = keyspace(2, Policy::AllkeysLru, 1);
    let names = tagged_names(600);
    write_slowly(
        &keyspace,
        &names,
        START_MS.next_multiple_of(4 << u32::BITS) - 300_000,
    );
    assert_next_victims(&keyspace, &names);
}

#[test]
fn the_order_holds_after_the_wall_clock_was_set_back() {
    let keyspace = cache(3, Policy::AllkeysLru);
    set(
        &keyspace,
        b"before",
        &VALUE,
        ExpiryUpdate::Clear,
        START_MS + HOUR_MS,
    );
    write(&keyspace, "after", 0..20_000, HOUR_MS);

    assert!(!exists(&keyspace, "before"));
    assert_eq!(read(&keyspace, "after", 0..12_000), 0);
    assert_eq!(read(&keyspace, "after", 14_000..20_000), 6000);
}

#[test]
fn random_eviction_takes_the_same_part_of_a_hash_tag() {
    for policy in [Policy::AllkeysRandom, Policy::VolatileRandom] {
        let keyspace = cache(3, policy);
        write(&keyspace, "{tag}", 0..3000, HOUR_MS);
        write(&keyspace, "untagged", 0..3000, HOUR_MS);
        write(&keyspace, "new", 0..5000, HOUR_MS);
        let tagged = read(&keyspace, "{tag}", 0..3000);
        let untagged = read(&keyspace, "untagged", 0..3000);
        assert!(
            untagged < 2500 && tagged.abs_diff(untagged) < 400,
            "{policy:?}: {tagged} and {untagged}"
        );
    }
}

#[test]
fn the_order_spans_all_databases_and_survives_a_swap() {
    let keyspace = keyspace(2, Policy::AllkeysLru, 1);
    let name = |number: usize| format!("key{number}");
    // Three keys in a row have the same database.
    let db_of = |number: usize| number / 3 % 16;
    for (number, now_ms) in (0..600).zip((START_MS..).step_by(1000)) {
        let expiry = ExpiryUpdate::Clear;
        set_in(&keyspace, db_of(number), &name(number), expiry, now_ms);
    }

    for number in 0..600 {
        let exists = |db| {
            keyspace.with_key(db, name(number).as_bytes(), |db, key| {
                db.peek(key).is_some()
            }) == Some(true)
        };
        assert_eq!((0..16).filter(|&db| exists(db)).count(), 1, "{number}");
        for shard in 0..keyspace.shards() {
            keyspace.lock(shard).swap_dbs(0, 1 + number % 15, START_MS);
        }

        assert!(run_slice(&keyspace, 1) > Some(0));
        assert!(!(0..16).any(exists), "{number} is not the next victim");
    }
}

#[test]
fn one_lock_serves_all_databases_whose_entries_are_due() {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    for db in 0..16 {
        set_in(&keyspace, db, "key", ExpiryUpdate::Clear, START_MS);
    }

    let locks = Cell::new(0);
    VictimSearch::new(&keyspace, 0, 0).run_slice(i64::MAX, &|shard| {
        locks.set(locks.get() + 1);
        Some(keyspace.lock(shard))
    });
    assert_eq!(keyspace.removals().evicted, 16);
    assert_eq!(locks.get(), 1);
}

#[test]
fn volatile_ttl_evicts_early_keys_of_all_shards() {
    for shard_bits in [3, 6] {
        for (lasting, brief) in [("{lasting}", "brief"), ("lasting", "{brief}")] {
            let keyspace = cache(shard_bits, Policy::VolatileTtl);
            write(&keyspace, lasting, 0..3000, 2 * HOUR_MS);
            write(&keyspace, brief, 0..12_000, HOUR_MS);

            // Without the pool, a hash tag would lose keys in proportion to its size.
            let lasting_left = read(&keyspace, lasting, 0..3000);
            assert!(lasting_left > 2990, "{lasting_left}");

            // About one in a hundred of these is never drawn.
            let earliest_left = read(&keyspace, brief, 0..3000);
            assert!(earliest_left < 100, "{earliest_left}");
        }
    }
}

/// The keys with a TTL are all, many or few. So the draws use the arena or the expiry index.
#[test]
fn a_lock_is_drawn_as_seldom_as_any_key_with_a_ttl() {
    for policy in [Policy::VolatileTtl, Policy::VolatileRandom] {
        for (shard_bits, lasting) in [(0, 0), (0, 4000), (0, 40_000), (4, 0)] {
            let keyspace = keyspace(shard_bits, policy, 1);
            let set_for = |name: String, ttl_ms| {
                let expiry = ExpiryUpdate::At(START_MS + ttl_ms);
                set_in(&keyspace, 0, &name, expiry, START_MS);
            };
            for number in 0..lasting {
                let name = format!("keep{number}");
                set_in(&keyspace, 0, &name, ExpiryUpdate::Clear, START_MS);
            }
            for number in 0..10_000 {
                set_for(format!("page{number}"), HOUR_MS + number);
            }
            for number in 0..100 {
                set_for(format!("lock{number}"), 30_000);
            }

            // Each lock is among the 1,000 samples with a probability of a tenth.
            for _ in 0..200 {
                assert!(run_slice(&keyspace, 1) > Some(0));
            }
            let locks_left = read(&keyspace, "lock", 0..100);
            assert!(locks_left > 80, "{policy:?}, {lasting}: {locks_left}");
            assert_eq!(read(&keyspace, "keep", 0..lasting), lasting as usize);
        }
    }
}

#[test]
fn volatile_ttl_compares_a_few_keys_across_shards_and_databases() {
    let keyspace = keyspace(6, Policy::VolatileTtl, 1);
    for number in 0..200 {
        // The even databases have the keys that expire first.
        let expiry = ExpiryUpdate::At(START_MS + HOUR_MS * (1 + number % 2) + number);
        let db = number as usize % 16;
        set_in(&keyspace, db, &format!("key{number}"), expiry, START_MS);
    }

    for _ in 0..50 {
        assert!(run_slice(&keyspace, 1) > Some(0));
    }
    let late_left: usize = (1..16).step_by(2).map(|db| keyspace.entries(db)).sum();
    assert!(late_left >= 99, "{late_left}");
}

#[test]
fn the_pool_evicts_no_key_that_has_changed_since_its_sample() {
    for expiry in [ExpiryUpdate::Clear, ExpiryUpdate::At(START_MS + HOUR_MS)] {
        let keyspace = keyspace(0, Policy::VolatileTtl, 1);
        write(&keyspace, "renewed", 0..100, 1000);
        for _ in 0..10 {
            run_slice(&keyspace, 1);
        }

        for number in 0..100 {
            let name = format!("renewed{number}");
            set(&keyspace, name.as_bytes(), &VALUE, expiry, START_MS);
        }
        write(&keyspace, "brief", 0..1000, 2000);
        for _ in 0..20 {
            assert!(run_slice(&keyspace, 1) > Some(0));
        }
        assert_eq!(read(&keyspace, "renewed", 0..100), 100);
    }
}

#[test]
fn the_pool_evicts_no_key_of_a_slot_that_was_paused_since() {
    let keyspace = keyspace(0, Policy::VolatileTtl, 1);
    write(&keyspace, "{a}", 0..100, 1000);
    for _ in 0..10 {
        run_slice(&keyspace, 1);
    }

    write(&keyspace, "own", 0..100, HOUR_MS);
    keyspace.with_slot(slot_of(b"a"), |db, slot| {
        SlotRole::new(db, slot).hide();
        SlotRole::new(db, slot).set_paused(true);
    });
    for _ in 0..20 {
        assert!(run_slice(&keyspace, 1) > Some(0));
    }
    assert_eq!(read(&keyspace, "own", 0..100), 80);
}

#[test]
fn a_writer_usually_evicts_in_its_own_shard() {
    for policy in [Policy::AllkeysLru, Policy::AllkeysLfu] {
        let keyspace = keyspace(3, policy, 1);
        keyspace.set_limit_bytes(8 << 20);
        let foreign_locks = Cell::new(0);
        for number in 0..150_000 {
            let name = number.to_string();
            let own = keyspace.shard_map().key(name.as_bytes()).shard;
            let lock = |shard| {
                foreign_locks.set(foreign_locks.get() + u64::from(shard != own));
                Some(keyspace.lock(shard))
            };
            keyspace
                .reclaimer(own)
                .down_to(keyspace.ledger.budget().limit - 100, 100, lock)
                .expect("a key can be evicted");
            set(
                &keyspace,
                name.as_bytes(),
                &VALUE[..100],
                ExpiryUpdate::At(START_MS + 1 + number),
                START_MS,
            );
        }
        let evicted = keyspace.removals().evicted;
        assert!(
            foreign_locks.get() < evicted / 4,
            "{policy:?}: {} locks for {evicted}",
            foreign_locks.get()
        );
    }
}
