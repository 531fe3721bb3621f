//! Cost of a replica: CPU time per write at the primary and at the replica, and the memory of the
//! copy.
//!
//! All writes go to the slots of one node, so that the other one works only as a replica. The
//! clusters without and with a replica take turns, so a change of the machine's speed affects both.

use super::{has_redis, rss};
use support::client::{Client, encode};
use support::cluster::Cluster;

const KEYS: usize = 500_000;
const VALUE_BYTES: usize = 100;
const PIPELINE: usize = 16;
const CONNECTIONS: usize = 8;
/// Pipelines of one turn: a tenth of the keys.
const TURN_PIPELINES: usize = KEYS / PIPELINE / 10;

/// Measurements of a primary and its replica.
struct Cost {
    cpu_ns: [f64; 2],
    bytes: [f64; 2],
}

/// A name, and the function that starts a cluster without or with a replica. It also returns the
/// replica's number.
type Setup = (&'static str, fn(bool) -> (Cluster, usize));

/// Prints the medians for Larder and Redis Cluster.
pub fn cost(rounds: usize) {
    let setups: [Setup; 2] = [("Larder", larder), ("Redis", redis)];
    for (name, start) in setups.into_iter().take(1 + usize::from(has_redis())) {
        let runs: Vec<[Cost; 2]> = (0..rounds)
            .map(|_| measure(&[false, true].map(start)))
            .collect();
        let sorted = |figure: &dyn Fn(&[Cost; 2]) -> f64| {
            let mut figures: Vec<f64> = runs.iter().map(figure).collect();
            figures.sort_by(f64::total_cmp);
            figures
        };
        for (index, replicas) in ["no replica", "one replica"].into_iter().enumerate() {
            let median =
                |figure: fn(&Cost) -> f64| sorted(&|costs| figure(&costs[index]))[rounds / 2];
            println!(
                "{name}, {replicas}: a SET takes {:.0} ns at the primary and {:.0} ns at the replica; a key takes {:.0} and {:.0} bytes",
                median(|cost| cost.cpu_ns[0]),
                median(|cost| cost.cpu_ns[1]),
                median(|cost| cost.bytes[0]),
                median(|cost| cost.bytes[1])
            );
        }
        let ratios = sorted(&|[without, with]| with.cpu_ns[0] / without.cpu_ns[0]);
        println!("{name}: ratio of the primary's CPU times in each round: {ratios:.2?}");
    }
}

fn larder(has_replica: bool) -> (Cluster, usize) {
    let cluster = super::start(
        2,
        &[
            "--maxmemory",
            "2gb",
            "--cluster-replicas",
            if has_replica { "1" } else { "0" },
        ],
    );
    cluster.wait_ok();
    (cluster, 1)
}

fn redis(has_replica: bool) -> (Cluster, usize) {
    let mut cluster = Cluster::start_redis(None);
    let primary = format!("master_host:{}\r", cluster.address(0).ip());
    let replica = (3..6)
        .find(|number| {
            cluster
                .connect(*number)
                .line("INFO replication")
                .text()
                .contains(&primary)
        })
        .expect("a replica");
    if !has_replica {
        cluster.kill(replica);
        cluster
            .connect(0)
            .check("CONFIG SET repl-backlog-ttl 1", "OK");
        cluster.wait("the backlog is freed", || {
            cluster
                .connect(0)
                .line("INFO replication")
                .text()
                .contains("repl_backlog_active:0")
        });
    }
    (cluster, replica)
}

/// Pipelines that write each key once, all in slots of node 0.
fn pipelines(cluster: &Cluster) -> Vec<Vec<u8>> {
    let slots = cluster.connect(0).line("CLUSTER SLOTS");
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
    let keys: Vec<String> = (0..)
        .map(|number| format!("key:{number:08}"))
        .filter(is_own)
        .take(KEYS)
        .collect();
    let value = "v".repeat(VALUE_BYTES);
    keys.chunks(PIPELINE)
        .map(|keys| {
            keys.iter()
                .flat_map(|key| encode(&["SET", key, &value]))
                .collect()
        })
        .collect()
}

/// Writes each key three times in both clusters.
fn measure(clusters: &[(Cluster, usize); 2]) -> [Cost; 2] {
    let mut loads = clusters.each_ref().map(|(cluster, replica)| {
        let clients: Vec<Client> = (0..CONNECTIONS).map(|_| cluster.connect(0)).collect();
        (
            clients,
            pipelines(cluster),
            [0, *replica].map(|node| (node, rss(cluster, node))),
        )
    });
    let mut spent_ns = [[0; 2]; 2];
    for first in (0..3).flat_map(|_| (0..KEYS / PIPELINE).step_by(TURN_PIPELINES)) {
        for (index, (clients, pipelines, nodes)) in loads.iter_mut().enumerate() {
            let cpu_times = || nodes.map(|(node, _)| cpu_ns(clusters[index].0.pid(node)));
            let before = cpu_times();
            write(clients, &pipelines[first..first + TURN_PIPELINES]);
            for (node, after) in cpu_times().into_iter().enumerate() {
                spent_ns[index][node] += after - before[node];
            }
        }
    }
    let lacking = clusters[1].0.info(0, "cluster_slots_under_replicated");
    assert!(matches!(lacking.as_str(), "" | "0"), "the replica keeps up");
    [0, 1].map(|index| Cost {
        cpu_ns: spent_ns[index].map(|ns| ns as f64 / (3 * KEYS) as f64),
        bytes: loads[index].2.map(|(node, bytes)| {
            rss(&clusters[index].0, node).saturating_sub(bytes) as f64 / KEYS as f64
        }),
    })
}

/// Sends pipelines, and waits until a replica has them, if there is one.
fn write(clients: &mut [Client], pipelines: &[Vec<u8>]) {
    for round in pipelines.chunks(CONNECTIONS) {
        for (client, pipeline) in clients.iter_mut().zip(round) {
            client.send_raw(pipeline);
        }
        for client in &mut clients[..round.len()] {
            for _ in 0..PIPELINE {
                assert!(!client.receive().is_error());
            }
        }
    }
    clients[0].line("WAIT 1 20");
}

/// CPU time of all threads of a process; 0 if it has ended.
fn cpu_ns(pid: u32) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let times =
        tasks.filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok());
    times
        .filter_map(|line| line.split(' ').next()?.parse::<u64>().ok())
        .sum()
}
