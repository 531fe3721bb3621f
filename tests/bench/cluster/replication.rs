//! Cost of a replica: CPU time per write at the primary and at the replica, and the memory of the copy.
//!
//! All writes go to the slots of one node, so that the other one works only as a replica.

use super::support::client::{Client, encode};
use super::support::cluster::Cluster;
use super::{has_redis, rss};

const KEYS: usize = 500_000;
const VALUE_BYTES: usize = 100;
const PIPELINE: usize = 16;
const CONNECTIONS: usize = 8;

/// Measurements of a primary and its replica.
struct Cost {
    cpu_ns: [f64; 2],
    bytes: [f64; 2],
}

/// A name, and the function that starts and measures the servers.
type Setup = (&'static str, fn() -> Cost);

/// Prints the medians for Larder and Redis Cluster, each without and with a replica.
pub fn cost(rounds: usize) {
    let mut setups: Vec<Setup> =
        vec![("Larder, no replica", || larder("0")), ("Larder, one replica", || larder("1"))];
    if has_redis() {
        setups.push(("Redis, no replica", || redis(false)));
        setups.push(("Redis, one replica", || redis(true)));
    }
    let runs: Vec<Vec<Cost>> = (0..rounds).map(|_| setups.iter().map(|(_, run)| run()).collect()).collect();
    for (index, (name, _)) in setups.iter().enumerate() {
        let median = |figure: fn(&Cost) -> f64| {
            let mut figures: Vec<f64> = runs.iter().map(|costs| figure(&costs[index])).collect();
            figures.sort_by(f64::total_cmp);
            figures[figures.len() / 2]
        };
        println!(
            "{name}: a SET takes {:.0} ns at the primary and {:.0} ns at the replica; a key takes {:.0} and {:.0} bytes",
            median(|cost| cost.cpu_ns[0]),
            median(|cost| cost.cpu_ns[1]),
            median(|cost| cost.bytes[0]),
            median(|cost| cost.bytes[1])
        );
    }
}

fn larder(replicas: &str) -> Cost {
    let cluster = Cluster::start(2, &["--maxmemory", "2gb", "--cluster-replicas", replicas]);
    cluster.wait_ok();
    let cost = measure(&cluster, 1);
    assert_eq!(cluster.info(0, "cluster_slots_under_replicated"), "0", "the replica keeps up");
    cost
}

fn redis(has_replica: bool) -> Cost {
    let mut cluster = Cluster::start_redis(None);
    let primary = format!("master_host:{}\r", cluster.address(0).ip());
    let replica = (3..6)
        .find(|number| cluster.connect(*number).line("INFO replication").text().contains(&primary))
        .expect("a replica");
    if !has_replica {
        cluster.kill(replica);
        cluster.connect(0).check("CONFIG SET repl-backlog-ttl 1", "OK");
        cluster.wait("the backlog is freed", || {
            cluster.connect(0).line("INFO replication").text().contains("repl_backlog_active:0")
        });
    }
    measure(&cluster, replica)
}

/// Writes each key three times at node 0.
fn measure(cluster: &Cluster, replica: usize) -> Cost {
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| cluster.connect(0)).collect();
    let slots = clients[0].line("CLUSTER SLOTS");
    let ip = cluster.address(0).ip().to_string();
    let range = slots
        .items()
        .iter()
        .find(|range| range.items()[2].items()[0].text() == ip)
        .expect("it owns slots")
        .items();
    let is_own = |key: &String| {
        (range[0].integer()..=range[1].integer())
            .contains(&larder::base::slot::slot_of(key.as_bytes()).number().into())
    };
    let keys: Vec<String> =
        (0..).map(|number| format!("key:{number:08}")).filter(is_own).take(KEYS).collect();
    let value = "v".repeat(VALUE_BYTES);
    let pipelines: Vec<Vec<u8>> = keys
        .chunks(PIPELINE)
        .map(|keys| keys.iter().flat_map(|key| encode(&["SET", key, &value])).collect())
        .collect();
    let before = [0, replica].map(|node| (node, cpu_ns(cluster.pid(node)), rss(cluster, node)));
    for round in (0..3).flat_map(|_| pipelines.chunks(CONNECTIONS)) {
        clients.iter_mut().zip(round).for_each(|(client, pipeline)| client.send_raw(pipeline));
        for client in &mut clients[..round.len()] {
            (0..PIPELINE).for_each(|_| assert!(!client.receive().is_error()));
        }
    }
    clients[0].line("WAIT 1 100");
    Cost {
        cpu_ns: before.map(|(node, ns, _)| (cpu_ns(cluster.pid(node)) - ns) as f64 / (3 * KEYS) as f64),
        bytes: before.map(|(node, _, bytes)| rss(cluster, node).saturating_sub(bytes) as f64 / KEYS as f64),
    }
}

/// CPU time of all threads of a process; 0 if it has ended.
fn cpu_ns(pid: u32) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let times = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok());
    times.filter_map(|line| line.split(' ').next()?.parse::<u64>().ok()).sum()
}
