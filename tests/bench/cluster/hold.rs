//! Length of the pause at the end of slot migrations, while nodes join and drain under load. The nodes
//! measure it themselves, from the moment when commands must wait until the slot is served again by either
//! node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::VALUE_BYTES;
use super::support::cluster::{Cluster, ClusterClient};
use super::support::frame::Frame;

/// Number of clients that read and write throughout, one request at a time.
const CLIENTS: usize = 8;

/// The measurements of one node.
struct Held {
    times: u64,
    p99_us: u64,
    most_us: u64,
}

impl Held {
    fn of(cluster: &Cluster, number: usize) -> Held {
        let figure = |name: &str| {
            cluster.info(number, &format!("cluster_stats_migration_pauses{name}")).parse().unwrap_or(0)
        };
        Held { times: figure(""), p99_us: figure("_p99_us"), most_us: figure("_max_us") }
    }
}

/// The results of one client.
#[derive(Default)]
struct Requests {
    latencies: Vec<Duration>,
    misses: usize,
    failures: usize,
}

/// Adds a fourth node and drains it, `rounds` times. The clients send `rate` requests a second in all, or as many as
/// they can for 0.
pub fn hold(rounds: usize, keys: usize, rate: usize) {
    let mut cluster = super::start(3, &["--maxmemory", "2gb"]);
    cluster.wait_ok();
    super::fill(&cluster, keys, &"v".repeat(VALUE_BYTES));
    let stop = Arc::new(AtomicBool::new(false));
    let load: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (stop, client) = (Arc::clone(&stop), cluster.client());
            thread::spawn(move || read_and_write(client, &stop, (number, keys), rate))
        })
        .collect();
    let (mut held, began) = (Vec::new(), Instant::now());
    for _ in 0..rounds {
        let node = cluster.join();
        wait_gently(&cluster, "the new node has its share", || {
            cluster.info(node, "cluster_state") == "ok" && cluster.nodes_agree()
        });
        cluster.connect(node).check("CLUSTER DRAIN", "OK");
        wait_gently(&cluster, "the node has left", || cluster.info(node, "cluster_node_state") == "left");
        held.push(Held::of(&cluster, node));
        // A drained node still redirects clients.
        cluster.stop(node);
        wait_gently(&cluster, "the copies are remade", || cluster.nodes_agree());
        cluster.wait_ok();
    }
    stop.store(true, Ordering::Relaxed);
    let mut took: Vec<Duration> = Vec::new();
    let (mut misses, mut failures, seconds) = (0, 0, began.elapsed().as_secs_f64());
    for client in load {
        let requests = client.join().expect("the load ends");
        took.extend(requests.latencies);
        (misses, failures) = (misses + requests.misses, failures + requests.failures);
    }
    took.sort();
    held.extend((0..3).map(|number| Held::of(&cluster, number)));
    let worst = |of: fn(&Held) -> u64| held.iter().map(of).max().unwrap_or(0) as f64 / 1000.0;
    println!(
        "{rounds} joins and drains under load, {keys} keys: slots were held {} times, p99 of the node with the longest \
         {:.1} ms, {:.1} ms at most",
        held.iter().map(|held| held.times).sum::<u64>(),
        worst(|held| held.p99_us),
        worst(|held| held.most_us)
    );
    let quantile = |share: f64| {
        took.get((took.len().saturating_sub(1) as f64 * share) as usize).copied().unwrap_or_default()
    };
    println!(
        "{:.0} requests/s of {CLIENTS} clients: {misses} misses, p99 {:.1?}, p99.9 {:.1?}, worst {:.1?}; {failures} reached a node that had left (these \
         clients learn slot by slot, others ask for the whole table)",
        took.len() as f64 / seconds,
        quantile(0.99),
        quantile(0.999),
        quantile(1.0)
    );
}

/// Checks a condition rarely, because CLUSTER INFO makes a node compute the placement for each new slot table.
fn wait_gently(cluster: &Cluster, what: &str, condition: impl Fn() -> bool) {
    cluster.wait(what, || {
        thread::sleep(Duration::from_millis(500));
        condition()
    });
}

fn read_and_write(
    mut client: ClusterClient,
    stop: &AtomicBool,
    (number, keys): (usize, usize),
    rate: usize,
) -> Requests {
    let (value, first) = ("w".repeat(VALUE_BYTES), Instant::now());
    let interval = Duration::from_secs(CLIENTS as u64).checked_div(rate as u32).unwrap_or_default();
    let (mut requests, mut at) = (Requests::default(), number * 1_000);
    while !stop.load(Ordering::Relaxed) {
        thread::sleep((interval * requests.latencies.len() as u32).saturating_sub(first.elapsed()));
        at = (at + 7919) % keys;
        let (key, began) = (format!("key:{at}"), Instant::now());
        let reply = match at % 4 {
            0 => client.cmd(&["SET", &key, &value]),
            _ => client.cmd(&["GET", &key]),
        };
        requests.latencies.push(began.elapsed());
        requests.misses += usize::from(reply == Frame::Null);
    }
    Requests { failures: client.failures.len(), ..requests }
}
