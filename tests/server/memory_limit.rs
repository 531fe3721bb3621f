//! The store at its memory limit, with concurrent writers and changing value sizes.
//!
//! The published counters equal a recount, and memory stays within a fixed distance of the limit.
//! Unused slabs are released, and every write ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use larder::base::rng::Rng;
use larder::cache_policy::eviction_policy::Policy;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::key::ShardMap;
use larder::store::keyspace::{Keyspace, OutOfMemory, PendingWork};
use support::server::{Server, wait_until};

const NOW_MS: u64 = 1_800_000_000_000;
const LONGEST: usize = 60_000;
const DEADLINE: Duration = Duration::from_secs(300);

fn keyspace(shard_bits: u32, limit_bytes: u64, policy: Policy) -> Keyspace {
    Keyspace::new(
        ShardMap::seeded(shard_bits, 5),
        policy,
        limit_bytes,
        5,
        NOW_MS,
    )
}

/// Writes like a command: it reserves memory first, then locks the shard.
fn set(
    keyspace: &Keyspace,
    db: usize,
    key: &[u8],
    value: &[u8],
    due: ExpiryUpdate,
) -> Result<(), OutOfMemory> {
    let key = keyspace.shard_map().key(key);
    keyspace
        .reclaimer(key.shard)
        .before_write(key.bytes.len() + value.len() + 32)?;
    let mut shard = keyspace.lock(key.shard);
    let db = shard.db(db);
    let found = db.find(&key, NOW_MS);
    db.set_string(
        &key,
        found,
        NewString {
            bytes: value,
            raw: false,
        },
        due,
        NOW_MS,
    )
    .map_err(|_| OutOfMemory)
}

/// Used and reusable bytes, counted shard by shard.
fn recount(keyspace: &Keyspace) -> (u64, u64) {
    (0..keyspace.shards()).fold((0, 0), |(used, reusable), number| {
        let shard = keyspace.lock(number);
        shard
            .dbs()
            .fold((used, reusable), |(used, reusable), (_, db)| {
                (
                    used + db.used_bytes() as u64,
                    reusable + db.reusable_bytes() as u64,
                )
            })
    })
}

fn change_keys(keyspace: &Keyspace, seed: u64, operations: usize) {
    let mut rng = Rng::seeded(seed);
    let value = vec![seed as u8; LONGEST];
    for _ in 0..operations {
        let key = format!("key:{}", rng.below(200_000));
        let db = rng.below(3) as usize;
        match rng.below(20) {
            0..=13 => {
                let longest = [100, 600, 5000, LONGEST as u64][(rng.below(100) / 33) as usize];
                let due = if rng.below(3) == 0 {
                    ExpiryUpdate::At(NOW_MS + rng.below(1000))
                } else {
                    ExpiryUpdate::Clear
                };
                let value = &value[..rng.below(longest) as usize];
                set(keyspace, db, key.as_bytes(), value, due).expect("something can be evicted");
            }
            14..=17 => {
                let key = keyspace.shard_map().key(key.as_bytes());
                let mut shard = keyspace.lock(key.shard);
                if let Some(found) = shard.db(db).find(&key, NOW_MS) {
                    shard.db(db).touch(found, NOW_MS);
                }
            }
            18 => {
                let key = keyspace.shard_map().key(key.as_bytes());
                let mut shard = keyspace.lock(key.shard);
                if let Some(found) = shard.db(db).find(&key, NOW_MS) {
                    shard.db(db).remove(key.hashed, found);
                }
            }
            _ if rng.below(1000) == 0 => {
                for mut shard in keyspace
                    .all_shards()
                    .into_iter()
                    .map(|number| keyspace.lock(number))
                {
                    shard.swap_dbs(0, 1, 0);
                    if let Some(taken) = shard.take_db(2) {
                        keyspace.dropper.drop_db(taken);
                    }
                }
            }
            _ => {
                keyspace.maintain(rng.below(keyspace.shards() as u64) as usize, NOW_MS, true);
            }
        }
    }
}

#[test]
fn concurrent_writers_keep_counters_exact_and_memory_bounded() {
    const THREADS: u64 = 4;
    const LIMIT_BYTES: u64 = 16 << 20;
    // Free cells of slabs may exceed the limit, and so may writes that each thread has reserved but
    // not published.
    const BOUND_BYTES: u64 =
        LIMIT_BYTES + LIMIT_BYTES / 16 + THREADS * (LONGEST as u64 * 2) + (1 << 20);
    let (done, finished) = channel();
    let watched = std::thread::spawn(move || {
        let keyspace = keyspace(4, LIMIT_BYTES, Policy::AllkeysLru);
        let stop = AtomicBool::new(false);
        let highest = std::thread::scope(|scope| {
            let watcher = scope.spawn(|| {
                let mut highest = 0;
                while !stop.load(Ordering::Relaxed) {
                    highest = highest.max(keyspace.used_bytes());
                    std::thread::yield_now();
                }
                highest
            });
            let threads: Vec<_> = (0..THREADS)
                .map(|seed| {
                    scope.spawn({
                        let keyspace = &keyspace;
                        move || change_keys(keyspace, seed, 60_000)
                    })
                })
                .collect();
            for thread in threads {
                thread.join().expect("a thread succeeds");
            }
            stop.store(true, Ordering::Relaxed);
            watcher.join().expect("the observer succeeds")
        });
        assert_eq!(
            recount(&keyspace),
            (keyspace.used_bytes(), keyspace.reusable_bytes())
        );
        assert!(highest <= BOUND_BYTES, "{highest} of {LIMIT_BYTES}");
        assert!(
            keyspace.used_bytes() > LIMIT_BYTES / 2,
            "{} of {LIMIT_BYTES}",
            keyspace.used_bytes()
        );
        let _ = done.send(());
    });
    let ended = finished.recv_timeout(DEADLINE);
    assert!(
        watched.is_finished() || ended.is_ok(),
        "the threads do not end"
    );
    watched.join().expect("the threads succeed");
}

/// Writes `rounds` values of these sizes and checks the limit. Returns the fraction of the limit
/// that entries use.
fn churn(keyspace: &Keyspace, rng: &mut Rng, rounds: usize, sizes: std::ops::Range<u64>) -> f64 {
    let limit = keyspace.limit_bytes();
    let value = vec![1; LONGEST];
    let mut slices = 0;
    for round in 0..rounds {
        let key = format!("key:{}", rng.below(1_000_000));
        let length = sizes.start + rng.below(sizes.end - sizes.start);
        set(
            keyspace,
            0,
            key.as_bytes(),
            &value[..length as usize],
            ExpiryUpdate::Clear,
        )
        .expect("something can be evicted");
        if round % 100 == 0 {
            let shard = rng.below(keyspace.shards() as u64) as usize;
            slices += usize::from(keyspace.maintain(shard, NOW_MS, true) != PendingWork::None);
            let used = keyspace.used_bytes();
            assert!(
                used * 10 <= limit * 11,
                "{used} used of {limit} in round {round} of sizes {sizes:?}"
            );
        }
    }
    let resting = finish_maintenance(keyspace);
    let entries = payload_bytes(keyspace) as f64 / limit as f64;
    println!(
        "{sizes:?}: {entries:.3} of the limit is keys and values, {:.3} overhead, {:.3} free; {slices} slices had more to do, {resting} afterwards",
        (keyspace.used_bytes() - keyspace.reusable_bytes()) as f64 / limit as f64 - entries,
        keyspace.reusable_bytes() as f64 / limit as f64,
    );
    entries
}

/// Runs background work until none is left. Returns the number of slices.
fn finish_maintenance(keyspace: &Keyspace) -> usize {
    const SLICES_MAX: usize = 200_000;
    let mut slices = 0;
    for shard in 0..keyspace.shards() {
        // Two calls, because a recent mass deletion delays the work.
        keyspace.maintain(shard, NOW_MS + 1_000, true);
        while keyspace.maintain(shard, NOW_MS + 2_000, true) != PendingWork::None {
            slices += 1;
            assert!(slices < SLICES_MAX, "the background work does not end");
        }
    }
    slices
}

/// Bytes of keys and values, plus 13 bytes per header.
fn payload_bytes(keyspace: &Keyspace) -> usize {
    let bytes = |number: usize| {
        let key = format!("key:{number}");
        let key = keyspace.shard_map().key(key.as_bytes());
        let shard = keyspace.lock(key.shard);
        let found = shard
            .dbs()
            .find_map(|(_, db)| Some(db.string(db.peek(&key)?)?.len() + key.bytes.len() + 13));
        found.unwrap_or(0)
    };
    (0..1_000_000).map(bytes).sum()
}

#[test]
#[ignore = "nightly: keeps a core busy for a minute"]
fn changing_value_sizes_waste_no_memory() {
    std::thread::scope(|scope| {
        for (shard_bits, limit_bytes) in [(0, 16 << 20), (3, 32 << 20)] {
            scope.spawn(move || drift(shard_bits, limit_bytes));
        }
    });
}

fn drift(shard_bits: u32, limit_bytes: u64) {
    let keyspace = keyspace(shard_bits, limit_bytes, Policy::AllkeysLru);
    let mut rng = Rng::seeded(6);
    println!("{} shards, {limit_bytes} bytes", keyspace.shards());
    // Every phase replaces about three times the content of the memory limit.
    for sizes in [
        60..61,
        100..101,
        20..200,
        20..1000,
        3000..3001,
        20..4000,
        40..44,
        20..LONGEST as u64,
    ] {
        let mean = (sizes.start + sizes.end) / 2 + 45;
        let rounds = (limit_bytes / mean * 3) as usize;
        let entries = churn(&keyspace, &mut rng, rounds, sizes.clone());
        assert!(
            entries > 0.8,
            "only {entries:.3} of the limit is keys and values with sizes {sizes:?}"
        );
    }
    assert_eq!(
        recount(&keyspace),
        (keyspace.used_bytes(), keyspace.reusable_bytes())
    );
}

#[test]
fn overhead_per_entry_is_as_documented() {
    // Sizes that leave much or little of a slab unused, and counts that are not powers of two.
    // Expiration times take five bytes here, and the index is at its least efficient.
    for (entries, value_bytes, due, most) in [
        (100_000, 8, ExpiryUpdate::Clear, 20.5),
        (110_000, 32, ExpiryUpdate::At(NOW_MS + 1), 29.0),
        (160_000, 300, ExpiryUpdate::At(NOW_MS + 1), 29.0),
    ] {
        let keyspace = keyspace(0, 0, Policy::AllkeysLru);
        let before = keyspace.used_bytes();
        let value = vec![1; value_bytes];
        for number in 0..entries {
            let key = format!("key:{number:012}");
            set(&keyspace, 0, key.as_bytes(), &value, due).expect("there is no limit");
        }
        finish_maintenance(&keyspace);
        let bytes =
            (keyspace.used_bytes() - before) as f64 / entries as f64 - 16.0 - value_bytes as f64;
        println!("{entries} entries of {value_bytes} bytes: {bytes:.2} bytes beside key and value");
        assert!(
            bytes < most,
            "{bytes:.2} bytes beside key and value of {value_bytes} bytes"
        );
    }
}

#[test]
fn entries_of_mixed_sizes_fill_a_small_limit() {
    assert_mixed_sizes_fill(16 << 20, 1);
}

/// Each database has a table in each shard, and these hold only a few hundred entries.
#[test]
fn entries_of_mixed_sizes_fill_the_limit_in_many_databases() {
    assert_mixed_sizes_fill(64 << 20, 16);
}

fn assert_mixed_sizes_fill(limit_bytes: usize, databases: usize) {
    // Key, header and index of an entry.
    const KEY_BYTES: usize = 28;
    let limit = limit_bytes.to_string();
    // The share counts the bytes of the values as they were written, and leaves no room for the
    // buffers of a training.
    let server = Server::start(&[
        "--maxmemory",
        &limit,
        "--threads",
        "2",
        "--compression",
        "no",
    ]);
    let mut client = server.connect();
    let mut rng = Rng::seeded(7);
    let value = vec![b'v'; LONGEST];
    let mut written_bytes = 0;
    let mut keys = 0;
    wait_until("entries fill 88 % of maxmemory", || {
        const BATCH: usize = 100;
        // Free cells appear only after evictions, so the first round replaces all keys twice.
        let end_bytes = (written_bytes + limit_bytes / 4).max(3 * limit_bytes);
        while written_bytes < end_bytes {
            client.check(&format!("SELECT {}", keys / BATCH % databases), "OK");
            for _ in 0..BATCH {
                // Each doubling from 60 bytes to 15 KB is equally likely.
                let length = (60.0 * (rng.below(8000) as f64 / 1000.0).exp2()) as usize;
                let key = format!("{length:05}{keys:06}");
                client.send(&[b"SET".as_slice(), key.as_bytes(), &value[..length]]);
                written_bytes += length;
                keys += 1;
            }
            for _ in 0..BATCH {
                client.expect("OK");
            }
        }

        let mut held_bytes = 0;
        for database in 0..databases {
            client.check(&format!("SELECT {database}"), "OK");
            for key in client.line("KEYS *").items() {
                held_bytes += key.text()[..5].parse::<usize>().expect("a length") + KEY_BYTES;
            }
        }
        held_bytes * 100 >= limit_bytes * 88
    });
}

/// No variable or file of cargo sets them, so a build from outside of the repository has them, too.
#[test]
fn the_program_brings_its_settings_of_the_allocator() {
    let server = Server::start(&[]);
    let report = server.connect().line("MEMORY MALLOC-STATS").text();
    for setting in [
        "opt.cache_oblivious: false",
        "opt.oversize_threshold: 262144",
    ] {
        assert!(report.contains(setting), "no {setting} in\n{report}");
    }
}
