//! Length of the pause at the end of slot migrations, while nodes join and drain under load. The
//! nodes measure it themselves, from the moment when commands must wait until the slot is served
//! again by either node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::VALUE_BYTES;
use support::cluster::{Cluster, ClusterClient};
use support::frame::Frame;

/// Number of clients that read and write throughout, one request at a time.
const CLIENTS: usize = 8;

/// The results of one client.
#[derive(Default)]
struct Requests {
    latencies: Vec<Duration>,
    misses: usize,
    failures: usize,
}

/// Adds a fourth node and drains it, `rounds` times. The clients send `rate` requests a second in
/// all, or as many as they can for 0.
pub fn hold(rounds: usize, keys: usize, rate: usize) {
    let mut cluster = super::start(3, &["--maxmemory", "2gb", "--loglevel", "verbose"]);
    cluster.wait_ok();
    super::fill(&cluster, keys, &"v".repeat(VALUE_BYTES));
    let stop = Arc::new(AtomicBool::new(false));
    let load: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let stop = Arc::clone(&stop);
            let client = cluster.client();
            thread::spawn(move || read_and_write(client, &stop, number, keys, rate))
        })
        .collect();
    let began = Instant::now();
    for _ in 0..rounds {
        let node = cluster.join();
        wait_gently(&cluster, "the new node has its share", || {
            cluster.info(node, "cluster_state") == "ok" && cluster.nodes_agree()
        });
        cluster.connect(node).check("CLUSTER DRAIN", "OK");
        wait_gently(&cluster, "the node has left", || {
            cluster.info(node, "cluster_node_state") == "left"
        });
        // A drained node still redirects clients.
        cluster.stop(node);
        wait_gently(&cluster, "the copies are remade", || cluster.nodes_agree());
        cluster.wait_ok();
    }
    stop.store(true, Ordering::Relaxed);
    let mut took: Vec<Duration> = Vec::new();
    let mut misses = 0;
    let mut failures = 0;
    let seconds = began.elapsed().as_secs_f64();
    for client in load {
        let requests = client.join().expect("the load ends");
        took.extend(requests.latencies);
        misses += requests.misses;
        failures += requests.failures;
    }
    let pauses = pauses(&cluster);
    println!(
        "{rounds} joins and drains under load, {keys} keys: {} pauses, {}",
        pauses.len(),
        quantiles(pauses, &[0.5, 0.9, 0.99])
    );
    println!(
        "{:.0} requests/s of {CLIENTS} clients: {misses} misses, {}; {failures} reached a node that had left (these \
         clients learn slot by slot, others ask for the whole table)",
        took.len() as f64 / seconds,
        quantiles(took, &[0.99, 0.999])
    );
}

/// The pauses of all nodes, from their logs. A single node has too few for a 99th percentile.
fn pauses(cluster: &Cluster) -> Vec<Duration> {
    let micros = |line: &str| {
        line.split_once(" slots for ")?
            .1
            .strip_suffix(" us")?
            .parse()
            .ok()
    };
    cluster
        .output()
        .lines()
        .filter_map(micros)
        .map(Duration::from_micros)
        .collect()
}

fn quantiles(mut times: Vec<Duration>, shares: &[f64]) -> String {
    times.sort();
    let at = |share: f64| {
        times[((times.len() as f64 * share).ceil() as usize).clamp(1, times.len()) - 1]
    };
    let named: String = shares
        .iter()
        .map(|share| format!("p{} {:.1?}, ", share * 100.0, at(*share)))
        .collect();
    format!("{named}worst {:.1?}", at(1.0))
}

/// Checks a condition rarely, because CLUSTER INFO makes a node compute the placement for each new
/// slot table.
fn wait_gently(cluster: &Cluster, what: &str, condition: impl Fn() -> bool) {
    cluster.wait(what, || {
        thread::sleep(Duration::from_millis(500));
        condition()
    });
}

fn read_and_write(
    mut client: ClusterClient,
    stop: &AtomicBool,
    number: usize,
    keys: usize,
    rate: usize,
) -> Requests {
    let value = "w".repeat(VALUE_BYTES);
    let first = Instant::now();
    let interval = Duration::from_secs(CLIENTS as u64)
        .checked_div(rate as u32)
        .unwrap_or_default();
    let mut requests = Requests::default();
    let mut at = number * 1_000;
    while !stop.load(Ordering::Relaxed) {
        thread::sleep((interval * requests.latencies.len() as u32).saturating_sub(first.elapsed()));
        at = (at + 7919) % keys;
        let key = format!("key:{at}");
        let began = Instant::now();
        let reply = match at % 4 {
            0 => client.cmd(&["SET", &key, &value]),
            _ => client.cmd(&["GET", &key]),
        };
        requests.latencies.push(began.elapsed());
        requests.misses += usize::from(reply == Frame::Null);
    }
    Requests {
        failures: client.failures.len(),
        ..requests
    }
}
