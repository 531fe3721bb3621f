//! Times of cluster operations: bootstrap, failover, and rebalancing to a new node under load.
//! Includes Redis Cluster if redis-server is installed.
//!
//! `cargo bench --bench cluster [-- form|fail|drain|cost|move|hold|large|redis] [-- --rounds N] [--
//! --keys N] [-- --replicas N] [-- --nodes N] [-- --members N] [-- --blocked N] [-- --watching N]
//! [-- --rate N]`
//!
//! All processes run on loopback. The output shows medians and maxima, which depend on the other
//! load of the machine.

#[path = "cluster/hold.rs"]
mod hold;
#[path = "cluster/replication.rs"]
mod replication;
#[path = "cluster/waiting.rs"]
mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use support::client::Client;
use support::cluster::{Cluster, ClusterClient, DEFAULT_TIMEOUT_MS, LINGER};
use support::frame::Frame;

use hold::hold;
use waiting::{Waiting, Watchers};

/// Keys written to check that every slot is served. They reach every node many times.
const PROBES: usize = 300;
/// Bytes of a migrated value.
const VALUE_BYTES: usize = 200;
/// Bytes of the long string in the slot with large values.
const LONG_BYTES: usize = 500_000_000;
/// Members that one command adds to the sorted set in that slot.
const MEMBERS_A_COMMAND: usize = 1_000;
/// Time between two measurements of a process's memory.
const LOOK_MS: u64 = 5;

/// The number behind an option of the command line.
fn number(name: &str, default: usize) -> usize {
    std::env::args()
        .skip_while(|word| word != name)
        .nth(1)
        .and_then(|word| word.parse().ok())
        .unwrap_or(default)
}

/// Starts nodes with the product's node timeout and linger.
fn start(nodes: usize, flags: &[&str]) -> Cluster {
    let replicas = number("--replicas", 1).to_string();
    Cluster::start(
        nodes,
        &[
            &["--cluster-node-timeout", DEFAULT_TIMEOUT_MS][..],
            LINGER,
            &["--cluster-replicas", &replicas],
            flags,
        ]
        .concat(),
    )
}

fn main() {
    let words: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| word != "--bench")
        .collect();
    let rounds = number("--rounds", 5);
    let only: Vec<&str> = words
        .iter()
        .map(String::as_str)
        .filter(|word| {
            [
                "form", "fail", "drain", "cost", "move", "hold", "large", "redis",
            ]
            .contains(word)
        })
        .collect();
    let wanted = |name: &str| only.is_empty() || only.contains(&name);
    if wanted("form") {
        for nodes in [3, 5] {
            report(
                &format!("{nodes} nodes started at once form one cluster"),
                rounds,
                || form(nodes),
            );
        }
    }
    if wanted("fail") {
        for nodes in [3, 5] {
            report(
                &format!("a node of {nodes} is killed: all slots serve writes"),
                rounds,
                || fail(nodes, false),
            );
            let what = format!("the leader's node of {nodes} is killed: all slots serve writes");
            report(&what, rounds, || fail(nodes, true));
        }
    }
    if wanted("redis") {
        report(
            "redis-server, timeout 2000 ms: a primary is killed: all slots serve writes",
            rounds,
            redis_fail,
        );
    }
    if wanted("drain") {
        report("a node of 4 gets SIGTERM: it has no slots", rounds, || {
            drain(number("--keys", 1_000_000))
        });
    }
    if wanted("cost") {
        replication::cost(rounds);
    }
    if wanted("move") {
        grow(number("--keys", 1_000_000));
    }
    if wanted("hold") {
        hold(
            rounds,
            number("--keys", 1_000_000),
            number("--rate", 20_000),
        );
    }
    if wanted("large") {
        large(
            number("--members", 5_000_000),
            number("--blocked", 10_000),
            number("--watching", 1_000),
        );
    }
}

/// Runs a measurement several times. Prints the median and the maximum.
fn report(what: &str, rounds: usize, run: impl Fn() -> Option<Duration>) {
    let mut took: Vec<Duration> = (0..rounds).filter_map(|_| run()).collect();
    took.sort();
    match took.last() {
        Some(worst) => {
            println!(
                "{what}: median {:.2?}, worst {worst:.2?} of {}",
                took[took.len() / 2],
                took.len()
            )
        }
        None => println!("{what}: not measured"),
    }
}

fn form(nodes: usize) -> Option<Duration> {
    let cluster = start(nodes, &[]);
    Some(cluster.wait_ok())
}

fn fail(nodes: usize, leader: bool) -> Option<Duration> {
    let mut cluster = start(nodes, &[]);
    cluster.wait_ok();
    let mut client = cluster.client();
    write_probes(&mut client);
    let lead = cluster.info(0, "cluster_leader");
    let is_leader =
        |number: &usize| cluster.connect(*number).cmd(&["CLUSTER", "MYID"]).text() == lead;
    let victim = (0..nodes).find(|number| is_leader(number) == leader)?;
    cluster.kill(victim);
    let began = Instant::now();
    write_probes(&mut client);
    Some(began.elapsed())
}

fn write_probes(client: &mut ClusterClient) {
    for number in 0..PROBES {
        client.cmd(&["SET", &format!("probe:{number}"), "value"]);
    }
}

/// Kills a primary of Redis Cluster.
fn redis_fail() -> Option<Duration> {
    let mut cluster = has_redis().then(|| Cluster::start_redis(None))?;
    let mut client = cluster.client();
    write_probes(&mut client);
    cluster.kill(1);
    let began = Instant::now();
    write_probes(&mut client);
    Some(began.elapsed())
}

fn has_redis() -> bool {
    support::tool::is_installed("redis-server", &["--version"])
}

/// Time from SIGTERM until a node of four has no slots.
fn drain(keys: usize) -> Option<Duration> {
    let cluster = start(4, &["--maxmemory", "2gb"]);
    cluster.wait_ok();
    fill(&cluster, keys, &"v".repeat(VALUE_BYTES));
    // A node with a client stays for some seconds after its drain.
    let _client = cluster.connect(3);
    let began = Instant::now();
    cluster.signal(3, "TERM");
    cluster.wait("the node has no slots", || {
        cluster.info(3, "cluster_slots_owned") == "0"
    });
    Some(began.elapsed())
}

/// Adds a fourth node to three with `keys` keys, while a client reads and writes.
fn grow(keys: usize) {
    let mut cluster = start(number("--nodes", 3), &["--maxmemory", "2gb"]);
    cluster.wait_ok();
    let value = "v".repeat(VALUE_BYTES);
    let began = Instant::now();
    fill(&cluster, keys, &value);
    println!(
        "{keys} keys of {VALUE_BYTES} B are in after {:.2?}",
        began.elapsed()
    );
    let stop = Arc::new(AtomicBool::new(false));
    let misses = Arc::new(AtomicU64::new(0));
    let load = {
        let stop = Arc::clone(&stop);
        let misses = Arc::clone(&misses);
        let mut client = cluster.client();
        thread::spawn(move || {
            let mut took = Vec::new();
            let mut at = 0usize;
            while !stop.load(Ordering::Relaxed) {
                at = (at + 7919) % keys;
                let began = Instant::now();
                let reply = match at % 4 {
                    0 => client.cmd(&["SET", &format!("key:{at}"), &value]),
                    _ => client.cmd(&["GET", &format!("key:{at}")]),
                };
                if reply == Frame::Null {
                    misses.fetch_add(1, Ordering::Relaxed);
                }
                took.push((Instant::now(), began.elapsed()));
            }
            (took, client.failures)
        })
    };
    thread::sleep(Duration::from_secs(3));
    let began = Instant::now();
    let newcomer = cluster.join();
    cluster.wait("the new node has its share", || {
        cluster.info(newcomer, "cluster_state") == "ok" && cluster.nodes_agree()
    });
    let moving = began.elapsed();
    // The source then deletes the migrated keys.
    let ended = Instant::now();
    thread::sleep(Duration::from_secs(3));
    stop.store(true, Ordering::Relaxed);
    let (took, failures) = load.join().expect("the load ends");
    let has = cluster.connect(newcomer).cmd(&["DBSIZE"]).integer();
    println!(
        "the new node has its share, {has} keys, after {moving:.2?}: {:.0} keys/s; {} misses, {} failures",
        has as f64 / moving.as_secs_f64(),
        misses.load(Ordering::Relaxed),
        failures.len()
    );
    for (name, from, to) in [
        ("before", None, Some(began)),
        ("during", Some(began), Some(ended)),
        ("afterwards", Some(ended), None),
    ] {
        let is_in = |at: Instant| from.is_none_or(|from| at > from) && to.is_none_or(|to| at <= to);
        let mut part: Vec<Duration> = took
            .iter()
            .filter(|(at, _)| is_in(*at))
            .map(|(_, took)| *took)
            .collect();
        part.sort();
        let quantile = |share: f64| {
            part.get(((part.len() - 1) as f64 * share) as usize)
                .copied()
                .unwrap_or_default()
        };
        let micros = |share| quantile(share).as_micros();
        println!(
            "a client's requests {name}: {} of them, median {} µs, p99 {}, p99.9 {}, worst {}",
            part.len(),
            micros(0.5),
            micros(0.99),
            micros(0.999),
            micros(1.0)
        );
    }
}

/// Migrates the slot with a string of half a gigabyte and a large sorted set, while others read it.
/// Many clients are blocked, subscribed or caching in this slot.
fn large(members: usize, blocked: usize, watching: usize) {
    let cluster = start(2, &["--maxmemory", "4gb", "--maxclients", "100000"]);
    cluster.wait_ok();
    let slot = larder::base::slot::slot_of(b"large").number().to_string();
    let mut client = cluster.client();
    client.cmd(&["SET", "{large}small", "value"]);
    let source = (0..2).find(|number| {
        !cluster
            .connect(*number)
            .cmd(&["GET", "{large}small"])
            .is_error()
    });
    let source = source.expect("one of them owns the slot");
    fill_large(cluster.connect(source), members);
    cluster.wait_ok();
    let mut waiting = Waiting::start(cluster.address(source), blocked);
    let mut watchers = Watchers::start(&cluster, source, watching);
    let all = format!("blocked_clients:{}\r\n", blocked + watching);
    cluster.wait("all clients are blocked", || {
        cluster
            .connect(source)
            .line("INFO clients")
            .text()
            .contains(&all)
    });
    let before = [rss(&cluster, source), rss(&cluster, 1 - source)];
    let stop = Arc::new(AtomicBool::new(false));
    let readers = ["{large}small", "other"].map(|key| read_until(&stop, cluster.client(), key));
    let peaks = [
        peak_until(&stop, cluster.pid(source)),
        peak_until(&stop, cluster.pid(1 - source)),
    ];
    let began = Instant::now();
    cluster.connect(source).cmd(&["CLUSTER", "DRAIN"]);
    let told = waiting.told_moved();
    let took = began.elapsed();
    let watching = watchers.told();
    thread::sleep(Duration::from_secs(1));
    stop.store(true, Ordering::Relaxed);
    let left = cluster
        .connect(1 - source)
        .cmd(&["CLUSTER", "COUNTKEYSINSLOT", &slot])
        .integer();
    println!(
        "{left} keys of the slot and all others are over after {took:.2?}; {told} of {blocked} blocked clients got MOVED"
    );
    println!("{watching}");
    let held =
        |field: &str| cluster.info(source, &format!("cluster_stats_migration_pauses{field}"));
    println!(
        "slots were paused {} times, p99 {} us, {} us at most",
        held(""),
        held("_p99_us"),
        held("_max_us")
    );
    for (name, reader) in ["the slot", "another slot"].into_iter().zip(readers) {
        let worst = reader.join().expect("a reader ends");
        println!("the longest GET of {name} during the migration: {worst:.1?}");
    }
    let [source_peak, target_peak] = peaks.map(|peak| peak.join().expect("the process ends"));
    println!(
        "the source took up to {} MB more than before, the target up to {} MB more than at the end",
        source_peak.saturating_sub(before[0]) >> 20,
        target_peak.saturating_sub(rss(&cluster, 1 - source)) >> 20
    );
    println!(
        "{} leases expired",
        cluster.output().matches("its lease has expired").count()
    );
}

/// Writes the long string and the sorted set. Prints their sizes.
///
/// APPEND reallocates the string at a replica, and RENAME sends the whole sorted set there.
fn fill_large(mut client: Client, members: usize) {
    client.cmd(&[
        "SETRANGE",
        "{large}string",
        &(LONG_BYTES - 1).to_string(),
        "x",
    ]);
    client.cmd(&["APPEND", "{large}string", "y"]);
    let mut added = 0;
    while added < members {
        let upto = members.min(added + MEMBERS_A_COMMAND);
        let pairs =
            (added..upto).flat_map(|number| [number.to_string(), format!("member:{number:010}")]);
        let words: Vec<String> = ["ZADD".to_owned(), "{large}draft".to_owned()]
            .into_iter()
            .chain(pairs)
            .collect();
        client.cmd(&words);
        added = upto;
    }
    client.cmd(&["RENAME", "{large}draft", "{large}ranks"]);
    let bytes = client.cmd(&["MEMORY", "USAGE", "{large}ranks"]).integer();
    println!(
        "a string of {} MB and a sorted set of {members} members, {} MB",
        LONG_BYTES >> 20,
        bytes >> 20
    );
}

/// Reads a key until `stop`. Returns the longest latency.
fn read_until(
    stop: &Arc<AtomicBool>,
    mut client: ClusterClient,
    key: &'static str,
) -> JoinHandle<Duration> {
    let stop = Arc::clone(stop);
    thread::spawn(move || {
        let mut worst = Duration::ZERO;
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            client.cmd(&["GET", key]);
            worst = worst.max(began.elapsed());
        }
        worst
    })
}

/// Measures a process's memory until `stop`. Returns the peak in bytes.
fn peak_until(stop: &Arc<AtomicBool>, pid: u32) -> JoinHandle<u64> {
    let stop = Arc::clone(stop);
    thread::spawn(move || {
        let mut most = 0;
        while !stop.load(Ordering::Relaxed) {
            most = most.max(rss_of(pid));
            thread::sleep(Duration::from_millis(LOOK_MS));
        }
        most
    })
}

fn rss(cluster: &Cluster, number: usize) -> u64 {
    rss_of(cluster.pid(number))
}

/// Resident memory of a process in bytes; 0 if it has ended.
fn rss_of(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok())
        .map_or(0, |kb| kb << 10)
}

/// Writes `key:0` and so on.
fn fill(cluster: &Cluster, keys: usize, value: &str) {
    cluster.fill((0..keys).map(|number| (format!("key:{number}"), value.to_owned())));
}
