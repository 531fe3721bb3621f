//! Nodes whose clocks differ: one is an hour ahead, one runs 5 % fast, one 5 % slow. Slots migrate
//! between them, and one node is suspended. No two nodes serve the same slot, and keys expire in
//! time.
//!
//! For that test the server must read the time through the C library, so that the test can replace
//! it:
//! ```text
//! RUSTFLAGS="--cfg rustix_use_libc" cargo build --target-dir target/clocks
//! LARDER_TEST_CLOCKS=$PWD/target/clocks/debug/larder \
//!     cargo test -p larder-system-tests --test system -- --ignored --nocapture clock_skew
//! ```

use std::env;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use support::cluster::{ClockSkew, Cluster, ClusterClient, SHORT_TIMEOUT};
use support::paths::in_repository;
use support::tool;

/// For each node, the offset of its clock in seconds and its rate. The last node joins later.
const CLOCKS: [(i64, f64); 4] = [(3600, 1.0), (0, 1.05), (0, 0.95), (-3600, 1.0)];
/// Largest error of a clock's rate.
const RATE_ERROR: f64 = 0.05;
/// Largest error of a TTL in addition to the clock's: a documented bound.
const TTL_ERROR_MS: f64 = 100.0;
/// TTL of the keys whose expiry the test awaits. On a slow machine, they expire before their slots
/// migrate.
const SHORT_TTL_MS: u64 = 8_000;
/// TTL of the keys that must still exist after their slots have migrated.
const LONG_TTL_MS: u64 = 1_800_000;
const KEYS: usize = 300;

/// Increments all counters. Each must grow by one, or restart at 1 if its node failed.
fn count(cluster: &Cluster, client: &mut ClusterClient, counters: &mut [i64], may_restart: bool) {
    for (number, before) in counters.iter_mut().enumerate() {
        let now = client
            .cmd(&["INCR", &format!("counter:{number}")])
            .integer();
        assert!(
            now == *before + 1 || may_restart && now == 1,
            "counter:{number} is {now} after {before}; retries: {:#?}\n{}",
            client.failures,
            cluster.output()
        );
        *before = now;
    }
}

/// A key whose TTL began at some time between the request and its reply.
struct TimedKey {
    name: String,
    ttl_ms: f64,
    sent: Instant,
    answered: Instant,
}

fn set_keys(client: &mut ClusterClient, ttl_ms: u64) -> Vec<TimedKey> {
    let mut keys = Vec::new();
    for number in 0..KEYS {
        let name = format!("timed:{ttl_ms}:{number}");
        let sent = Instant::now();
        assert_eq!(
            client
                .cmd(&["SET", &name, "value", "PX", &ttl_ms.to_string()])
                .to_string(),
            "OK"
        );
        keys.push(TimedKey {
            name,
            ttl_ms: ttl_ms as f64,
            sent,
            answered: Instant::now(),
        });
    }
    keys
}

/// Each TTL must lie between those of the fastest and the slowest clock. A key may be gone only if
/// the fastest allows that.
fn check_ttls(client: &mut ClusterClient, keys: &[TimedKey]) {
    let ms_since = |instant: &Instant| instant.elapsed().as_secs_f64() * 1000.0;
    for TimedKey {
        name,
        ttl_ms,
        sent,
        answered,
    } in keys
    {
        let most_ms = ttl_ms - ms_since(answered) * (1.0 - RATE_ERROR) + TTL_ERROR_MS;
        let left_ms = client.cmd(&["PTTL", name]).integer();
        let least_ms = ttl_ms - ms_since(sent) * (1.0 + RATE_ERROR) - TTL_ERROR_MS;
        let is_right = match left_ms {
            -2 => least_ms <= 0.0,
            _ => (least_ms.max(0.0)..=most_ms).contains(&(left_ms as f64)),
        };
        assert!(
            is_right,
            "PTTL {name} is {left_ms}, and not from {least_ms:.0} to {most_ms:.0}"
        );
    }
}

#[test]
#[ignore = "nightly: needs a server that reads the time through the C library"]
fn skewed_clocks_do_not_affect_ownership_or_expiry() {
    let Ok(program) = env::var("LARDER_TEST_CLOCKS") else {
        let remedy = "follow the head of tests/cluster/e2e/clock_skew.rs";
        return tool::skip(
            "LARDER_TEST_CLOCKS names no server with a replaceable clock",
            remedy,
        );
    };
    let dir = tempfile::tempdir().expect("a directory");
    let library = dir.path().join("clock.so");
    let source = in_repository("tests/support/clock.c");
    let built = Command::new("cc")
        .args(["-O2", "-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(source)
        .status();
    assert!(built.expect("a compiler").success());
    let mut cluster = Cluster::prepare(&[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.program = Some(program);
    cluster.skew_clocks(ClockSkew {
        library,
        clocks: &CLOCKS,
    });
    cluster.bootstrap(3);
    cluster.wait_ok();
    let times: Vec<i64> = (0..3)
        .map(|node| {
            cluster.connect(node).cmd(&["TIME"]).items()[0]
                .text()
                .parse()
                .expect("seconds")
        })
        .collect();
    assert!(
        (3_590..3_610).contains(&(times[0] - times[1])),
        "the clocks show {times:?}"
    );
    let mut client = cluster.client();
    let mut counters = vec![0; KEYS];
    count(&cluster, &mut client, &mut counters, false);

    let long_lived = set_keys(&mut client, LONG_TTL_MS);
    let short_lived = set_keys(&mut client, SHORT_TTL_MS);
    check_ttls(&mut client, &short_lived);
    let newcomer = cluster.join();
    let took = cluster.wait("the new node has its share", || {
        count(&cluster, &mut client, &mut counters, false);
        cluster.info(newcomer, "cluster_state") == "ok" && cluster.nodes_agree()
    });
    println!("a quarter of the keys migrated in {took:.1?}");
    check_ttls(&mut client, &short_lived);
    check_ttls(&mut client, &long_lived);
    for TimedKey {
        name,
        ttl_ms,
        answered,
        ..
    } in &short_lived
    {
        let longest_life =
            Duration::from_secs_f64((ttl_ms * (1.0 + RATE_ERROR) + TTL_ERROR_MS) / 1000.0);
        thread::sleep(longest_life.saturating_sub(answered.elapsed()));
        assert_eq!(
            client.cmd(&["EXISTS", name]).integer(),
            0,
            "{name} is still there"
        );
    }

    for (node, clock) in CLOCKS.iter().enumerate() {
        let stopped = cluster.id(node);
        let other = (node + 1) % cluster.len();
        cluster.signal(node, "STOP");
        let took = cluster.wait("other nodes serve its slots", || {
            cluster.has_failed_over(other, &stopped)
        });
        let others = (0..cluster.len())
            .filter(|other| *other != node)
            .map(|other| cluster.address(other));
        let mut client = ClusterClient::new(others.collect());
        count(&cluster, &mut client, &mut counters, true);
        cluster.signal(node, "CONT");
        count(&cluster, &mut cluster.client(), &mut counters, false);
        cluster.wait_ok();
        count(&cluster, &mut cluster.client(), &mut counters, false);
        println!(
            "the node with the clock {:?} stopped: others had its slots after {took:.1?}",
            clock
        );
    }
}

/// A replica whose clock jumps ahead removes its copies of keys with a TTL. It must get them again.
#[test]
#[ignore = "nightly"]
fn locks_survive_a_step_of_the_clock_of_their_replica() {
    let mut cluster = Cluster::start(
        3,
        &[SHORT_TIMEOUT, &["--enable-debug-command", "yes"]].concat(),
    );
    cluster.wait_ok();
    let mut primary = cluster.connect(0);
    let mut replica = cluster.connect(1);
    replica.check("READONLY", "OK");
    let mut locks: Vec<String> = (0..KEYS).map(|number| format!("lock:{number}")).collect();
    locks.retain(|lock| {
        !primary
            .cmd(&["SET", lock, "first", "NX", "EX", "600"])
            .is_error()
    });
    locks.retain(|lock| !replica.cmd(&["EXISTS", lock]).is_error());
    assert!(
        locks.len() > KEYS / 10,
        "node 1 has copies of {} locks of node 0",
        locks.len()
    );

    replica.check("DEBUG ADVANCE-CLOCK 3600000", "OK");
    cluster.wait("the replica has the locks again", || {
        locks
            .iter()
            .all(|lock| replica.cmd(&["EXISTS", lock]).to_string() == "1")
    });
    cluster.wait_ok();
    assert_eq!(cluster.stop(0), Some(0));
    let mut client = cluster.client();
    for lock in &locks {
        assert_eq!(
            client.cmd(&["SET", lock, "second", "NX"]).to_string(),
            "nil",
            "{lock}\n{}",
            cluster.output()
        );
    }
}

#[test]
#[ignore = "nightly"]
fn replicas_follow_a_step_of_the_clock_of_their_primary_and_survive_its_crash() {
    let flags = [
        "--enable-debug-command",
        "yes",
        "--cluster-write-acks",
        "all",
        "--dir",
        "{dir}",
    ];
    let mut cluster = Cluster::start(3, &flags);
    cluster.wait_ok();
    // The crash of a leader would be noticed only after the patient timeout.
    let [stepping, other] = [1, 2].map(|offset| (cluster.leader() + offset) % 3);
    let mut primary = cluster.connect(stepping);
    let mut replica = cluster.connect(other);
    replica.check("READONLY", "OK");
    let mut tags: Vec<String> = (0..KEYS).map(|number| format!("{{{number}}}")).collect();
    tags.retain(|tag| {
        !primary.cmd(&["SET", tag, "plain"]).is_error() && !replica.cmd(&["GET", tag]).is_error()
    });
    assert!(!tags.is_empty(), "the replica has no slot of the primary");
    for tag in &tags {
        primary.check(&format!("SET {tag}long value EX 10800"), "OK");
        primary.check(&format!("SET {tag}short value EX 1800"), "OK");
        primary.check(&format!("HSET {tag}hash long 1 short 1"), "2");
        primary.line(&format!("HEXPIRE {tag}hash 1800 FIELDS 1 short"));
    }

    primary.check("DEBUG ADVANCE-CLOCK 3600000", "OK");
    cluster.wait("the copies expire as the keys do", || {
        tags.iter().all(|tag| {
            let mut ask = |command: &str, key: &str| {
                replica.cmd(&[command, &format!("{tag}{key}")]).integer()
            };
            (3_600..9_000).contains(&ask("TTL", "long"))
                && ask("EXISTS", "short") == 0
                && ask("HLEN", "hash") == 1
        })
    });

    primary.check("DEBUG ADVANCE-CLOCK 2000", "OK");
    cluster.kill(stepping);
    cluster.run(stepping, 3);
    cluster.wait_ok();
    let mut client = cluster.client();
    for tag in &tags {
        assert_eq!(
            client
                .cmd(&["EXISTS", tag, &format!("{tag}long")])
                .integer(),
            2,
            "{}",
            cluster.output()
        );
    }
}
