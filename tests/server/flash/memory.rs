//! Full caches: the values that go to the disk, the keys that stay in memory, and the bounds of the tier.

use super::{Disk, KEYS, VALUE_BYTES, health, keys, value, verify, write};
use crate::support::client::{Client, encode};
use crate::support::documents::{count, info, noise};
use crate::support::invalidated_pages::{Flood, Site};
use crate::support::server::{Server, steady, wait_until};

const LIMIT_BYTES: usize = 2 << 20;
const FILE_BYTES: usize = 8 << 20;
pub(super) const SMALL: &[&str] =
    &["--maxmemory", "2mb", "--flash-size", "8mb", "--flash-daily-writes", "1gb", "--threads", "2"];
/// Keys between two looks at the progress.
const STEP: usize = 30;
/// Keys that need about three times the memory of a [`SMALL`] server, and fit with its file.
pub(super) const LOADED_KEYS: usize = 3000;

/// Leaves a snapshot with the values of [`LOADED_KEYS`].
pub(super) fn save_whole_values(disk: &Disk) {
    let (_server, mut client) = disk.start(&["--flash-size", "0"]);
    write(&mut client, "key:", 0..LOADED_KEYS);
    client.check("SAVE", "OK");
}

/// Writes keys from number 0 on, until the server has spilled `bytes`. Returns their number.
pub(super) fn fill(client: &mut Client, bytes: usize) -> usize {
    let mut written = 0;
    loop {
        write(client, "key:", written..written + STEP);
        written += STEP;
        let spilled_bytes = count(client, "flash_spilled_bytes");
        if spilled_bytes >= bytes {
            return written;
        }
        assert!(written * VALUE_BYTES < 4 * (bytes + LIMIT_BYTES), "only {spilled_bytes} bytes are spilled");
    }
}

#[test]
fn a_full_cache_fills_its_file_and_drops_the_oldest_values() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(&[SMALL, &["--prefix-rule", "pinned: EVICT no"]].concat());
    write(&mut client, "pinned:", 0..50);
    let written = fill(&mut client, FILE_BYTES * 5 / 4);
    wait_until("the oldest stubs are evicted", || {
        (FILE_BYTES * 9 / 10..FILE_BYTES).contains(&count(&mut client, "flash_used_bytes"))
    });
    let spilled_bytes = count(&mut client, "flash_spilled_bytes");
    assert!(count(&mut client, "flash_written_bytes") <= spilled_bytes * 105 / 100);
    wait_until("each key is held or evicted", || {
        keys(&mut client) + count(&mut client, "evicted_keys") == written + 50
    });
    assert!(count(&mut client, "used_memory") < 2 * LIMIT_BYTES);
    let held = keys(&mut client) - 50;
    // The reads spill the values that were only in memory, which moves the ring by as much.
    assert!(verify(&mut client, "key:", 0..written) > held - LIMIT_BYTES / VALUE_BYTES);
    assert_eq!(count(&mut client, "flash_refused_values"), 0);
    assert_eq!(verify(&mut client, "pinned:", 0..50), 50);
    assert_eq!(count(&mut client, "flash_unreadable_values"), 0);
}

#[test]
fn the_threads_of_a_load_wait_for_the_disk() {
    let disk = Disk::new();
    save_whole_values(&disk);
    let (server, mut client) = disk.start(&["--maxmemory", "2mb", "--flash-size", "8mb", "--threads", "4"]);
    assert_eq!(keys(&mut client), LOADED_KEYS, "{}", server.output());
}

#[test]
fn the_replication_of_a_redis_waits_for_the_disk() {
    let Some(redis) = Server::start_redis(&["--repl-diskless-sync-delay", "0"]) else { return };
    let mut primary = redis.connect();
    write(&mut primary, "key:", 0..LOADED_KEYS / 2);
    let disk = Disk::new();
    let (server, mut client) = disk.start(SMALL);
    client.check(&format!("REPLICAOF 127.0.0.1 {}", redis.port()), "OK");
    let check_link = || assert!(!server.output().contains("has stopped"), "{}", server.output());
    wait_until("the replica has the snapshot", || {
        check_link();
        info(&mut client, "master_link_status") == "up"
    });
    write(&mut primary, "key:", LOADED_KEYS / 2..LOADED_KEYS);
    wait_until("the replica has the later writes", || {
        check_link();
        keys(&mut client) == LOADED_KEYS
    });
}

#[test]
fn reads_of_protected_values_do_not_exceed_the_limit() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(SMALL);
    let written = fill(&mut client, LIMIT_BYTES);
    client.check("CONFIG SET maxmemory-policy noeviction", "OK");
    let held = keys(&mut client);
    assert_eq!(verify(&mut client, "key:", 0..written), held);
    assert!(count(&mut client, "used_memory") < LIMIT_BYTES * 3 / 2);
}

#[test]
fn each_policy_spills_its_victims() {
    for policy in ["allkeys-lfu", "allkeys-random"] {
        let disk = Disk::new();
        let (_server, mut client) = disk.start(&[SMALL, &["--maxmemory-policy", policy]].concat());
        let written = fill(&mut client, LIMIT_BYTES);
        assert_eq!(keys(&mut client), written, "{policy}");
    }
}

#[test]
fn short_and_expiring_values_are_evicted() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(SMALL);
    for number in 0..2000 {
        // Equal values would all fit after their compression.
        let long = value(number);
        let requests = [
            encode(&["SET", &format!("short:{number}"), &long[..500]]),
            encode(&["SET", &format!("expiring:{number}"), &long, "EX", "20"]),
        ];
        client.send_raw(&requests.concat());
        for _ in requests {
            assert!(!client.reply().is_error());
        }
    }
    assert!(count(&mut client, "evicted_keys") > 0);
    assert_eq!(count(&mut client, "flash_spilled_values"), 0);
}

#[test]
fn stubs_never_cause_a_refusal() {
    let disk = Disk::new();
    let flags = ["--maxmemory", "1mb", "--flash-size", "8mb", "--debug-spill-all", "yes"];
    let (_server, mut client) = disk.start(&flags);
    for start in (0..8000).step_by(100) {
        let request = |number| encode(&["SET", &format!("{number:0200}"), "value"]);
        client.send_raw(&(start..start + 100).map(request).collect::<Vec<_>>().concat());
        for _ in 0..100 {
            client.expect("OK");
        }
    }
    assert!((1000..8000).contains(&keys(&mut client)));
}

#[test]
fn the_budget_bounds_the_writes() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.check("CONFIG SET flash-daily-writes 1kb", "OK");
    let spilled = count(&mut client, "flash_spilled_values");
    write(&mut client, "later:", 0..10);
    assert_eq!(count(&mut client, "flash_spilled_values"), spilled);
    assert_eq!(count(&mut client, "flash_refused_values"), 10);
}

#[test]
fn values_return_to_memory_when_their_keys_become_protected() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    let wait_for_stubs = |client: &mut Client, stubs: usize| {
        wait_until(&format!("{stubs} stubs are left"), || count(client, "flash_values") == stubs);
    };
    client.check("PREFIX SET key:1 EVICT no", "OK");
    wait_for_stubs(&mut client, KEYS - 11);
    client.check_all(
        "
        EXPIRE key:2 1000 => 1
        EXPIRE key:3 1000 => 1
        CONFIG SET maxmemory-policy volatile-lru => OK
        ",
    );
    wait_for_stubs(&mut client, 2);
    client.check("PERSIST key:2", "1");
    wait_for_stubs(&mut client, 1);
    client.check("CONFIG SET maxmemory-policy noeviction", "OK");
    wait_for_stubs(&mut client, 0);
    client.check("DEBUG FLASH-FAULT ERRORS", "OK");
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
}

#[test]
fn reads_count_as_the_memory_of_their_client_until_it_blocks() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let mut reader = server.connect();
    let read_bytes = KEYS * VALUE_BYTES;
    client.check("DEBUG FLASH-FAULT STALL", "OK");
    // GET waits, so the reads of MGET start with its own.
    reader.send_raw(&[encode(&["GET", "key:0"]), encode(&["BLPOP", "list", "0"]), mget_of_all()].concat());
    wait_until("the reads count", || largest_client_bytes(&mut client) >= read_bytes);
    client.check("DEBUG FLASH-FAULT NONE", "OK");
    wait_until("the reads are released", || largest_client_bytes(&mut client) < read_bytes / 2);
    client.check("RPUSH list element", "1");
    for _ in 0..3 {
        assert!(!reader.reply().is_error());
    }
}

#[test]
fn a_request_with_too_many_reads_gets_an_error() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.check("CONFIG SET maxmemory-clients 150kb", "OK");
    client.send_raw(&mget_of_all());
    assert!(client.reply().to_string().contains("flash disk would exceed 'maxmemory-clients'"));
    assert_eq!(count(&mut client, "flash_disk_reads"), 0);
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
}

#[test]
fn reads_evict_no_key_and_write_no_value_twice() {
    const COUNTERS: usize = 500;
    // The file is three quarters full.
    for (budget, status) in [("1gb", "ok"), ("1", "degraded")] {
        let disk = Disk::new();
        let (_server, mut client) = disk.start(SMALL);
        client.check(&format!("DEBUG POPULATE {COUNTERS} counter"), "OK");
        write(&mut client, "key:", 0..LOADED_KEYS);
        // The last writes may have left values to spill.
        steady("the spills", || count(&mut client, "flash_spilled_values") as i64);
        client.check(&format!("CONFIG SET flash-daily-writes {budget}"), "OK");
        for _ in 0..5 {
            assert_eq!(verify(&mut client, "key:", 0..LOADED_KEYS), LOADED_KEYS, "{budget}");
        }
        assert_eq!(keys(&mut client), LOADED_KEYS + COUNTERS);
        assert!(count(&mut client, "flash_spilled_values") <= LOADED_KEYS);
        assert_eq!(health(&mut client, "health_status"), status);
    }
}

#[test]
fn writes_beyond_the_budget_cost_no_key_on_the_disk() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(SMALL);
    write(&mut client, "key:", 0..LOADED_KEYS);
    client.check("CONFIG SET flash-daily-writes 1", "OK");
    let spilled = count(&mut client, "flash_spilled_values");
    write(&mut client, "later:", 0..LOADED_KEYS);
    assert!(verify(&mut client, "key:", 0..LOADED_KEYS) >= spilled);
}

#[test]
fn a_burst_of_writes_evicts_nothing() {
    for command in [&["SET"][..], &["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1"]] {
        let disk = Disk::new();
        let (_server, mut client) =
            disk.start(&["--maxmemory", "4mb", "--flash-size", "64mb", "--compression", "no"]);
        let value = noise(0, 50_000);
        for number in 0..1000 {
            client.send(&[command, &[&format!("key:{number}"), &value]].concat());
        }
        for _ in 0..1000 {
            client.expect("OK");
        }
        assert_eq!(keys(&mut client), 1000);
    }
}

#[test]
fn unread_stubs_give_way_to_short_values() {
    let [alone, with_tier] = ["0", "32mb"].map(|size| {
        let disk = Disk::new();
        let (_server, mut client) = disk.start(&[
            "--maxmemory",
            "2mb",
            "--flash-size",
            size,
            "--compression",
            "no",
            "--threads",
            "1",
        ]);
        for (prefix, bytes) in [("long", 600), ("short", 100)] {
            for start in (0..30_000).step_by(100) {
                let request = |number| encode(&["SET", &format!("{prefix}:{number}"), &noise(number, bytes)]);
                client.send_raw(&(start..start + 100).flat_map(request).collect::<Vec<_>>());
                for _ in 0..100 {
                    client.expect("OK");
                }
            }
        }
        client.line("KEYS short:*").items().len()
    });
    // The write buffers take an eighth of this small memory.
    assert!(with_tier > alone * 3 / 4, "{with_tier} of {alone}");
}

#[test]
fn counters_outlive_their_pages_on_the_disk() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(&[SMALL, &["--compression", "no"]].concat());
    Site::DRUPAL.publish_and_invalidate(&mut client);
    write(&mut client, "key:", 0..LOADED_KEYS);
    assert_eq!(count(&mut client, "evicted_keys"), 0);
    Site::DRUPAL.check_under(Flood::ShortKeys, &mut client);
}

#[test]
fn a_transaction_may_edit_as_much_as_it_may_read() {
    let disk = Disk::new();
    let (_server, mut client) =
        disk.start(&["--maxmemory", "64mb", "--flash-size", "128mb", "--compression", "no"]);
    let value = noise(0, 50_000);
    for number in 0..2000 {
        assert_eq!(client.cmd(&["SET", &number.to_string(), &value]).text(), "OK");
    }
    client.check("MULTI", "OK");
    for number in 0..300 {
        client.check(&format!("SETRANGE {number} 0 x"), "QUEUED");
    }
    assert_eq!(client.line("EXEC").items().iter().find(|reply| reply.is_error()), None);
    assert_eq!(keys(&mut client), 2000);
}

/// The highest `tot-mem` of CLIENT LIST.
fn largest_client_bytes(client: &mut Client) -> usize {
    let list = client.line("CLIENT LIST").text();
    let sizes =
        list.split_whitespace().filter_map(|pair| pair.strip_prefix("tot-mem=")?.parse::<usize>().ok());
    sizes.max().expect("a client")
}

fn mget_of_all() -> Vec<u8> {
    let mut request = vec!["MGET".to_owned()];
    request.extend((0..KEYS).map(|number| format!("key:{number}")));
    encode(&request)
}
