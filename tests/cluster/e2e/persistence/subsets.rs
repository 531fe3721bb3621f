//! Some or all of three full nodes restart together while clients write. No value is wrong, and no
//! key is lost, with one exception: a node at `maxmemory` may evict a few keys when it takes over
//! slots.
//!
//! Each test restarts a few subsets once. At night it restarts all seven once, or
//! `LARDER_TEST_ROUNDS` times if that is set.

use std::time::{Duration, Instant};

use support::cluster::{Cluster, LINGER, SHORT_TIMEOUT};
use support::data::rounds;
use support::documents::noise;
use support::nightly::{assert_within, is_nightly};
use support::server::steady;
use support::writers::{PORTS, Writers, is_ready};

const ALL: &[usize] = &[0, 1, 2];
const SUBSETS: [&[usize]; 7] = [ALL, &[0, 1], &[0, 2], &[1, 2], &[0], &[1], &[2]];
/// The promised time from the start of the processes until all nodes are ready.
const READY_LIMIT: Duration = Duration::from_secs(15);
/// More keys than fit.
const MANY_KEYS: usize = 30_000;

/// The subsets that a test restarts, in their order.
fn subsets(usual: &[&'static [usize]]) -> Vec<&'static [usize]> {
    match rounds(if is_nightly() { 1 } else { 0 }) {
        0 => usual.to_vec(),
        rounds => SUBSETS.repeat(rounds),
    }
}

fn start(replicas: &str) -> Cluster {
    let linger = if is_nightly() {
        LINGER
    } else {
        &["--cluster-linger", "1"]
    };
    let own = [
        "--dir",
        "{dir}",
        "--maxmemory",
        "8mb",
        "--cluster-replicas",
        replicas,
    ];
    let cluster = Cluster::start(3, &[SHORT_TIMEOUT, PORTS, linger, &own].concat());
    cluster.wait_ok();
    cluster
}

fn fill(cluster: &Cluster) {
    cluster.fill((0..MANY_KEYS).map(|number| (format!("key:{number}"), noise(number, 1_000))));
}

/// Stops the nodes together, runs `in_between`, starts them, and waits until the cluster has
/// settled.
fn restart(cluster: &mut Cluster, nodes: &[usize], in_between: impl FnOnce(&Cluster)) {
    let members = cluster.members(0);
    cluster.stop_together(nodes);
    in_between(cluster);
    let began = Instant::now();
    for &node in nodes {
        cluster.run(node, 3);
    }
    cluster.wait("all nodes are ready", || {
        (0..3).all(|node| is_ready(cluster, node))
    });
    assert_within(
        &format!("all are ready after a restart of {nodes:?}"),
        began.elapsed(),
        READY_LIMIT,
    );
    cluster.wait_ok();
    if nodes == ALL {
        assert_eq!(
            cluster.members(0),
            members,
            "slots have moved\n{}",
            cluster.output()
        );
        let sent = |node| {
            cluster
                .info(node, "cluster_stats_migrated_keys")
                .parse::<i64>()
                .expect("a number")
        };
        let sent: i64 = (0..3).map(sent).sum();
        // The replicas get the keys that clients change during the copy, some of them several
        // times.
        let limit = if cluster.info(0, "cluster_replicas") == "0" {
            0
        } else {
            cluster.key_count() / 4
        };
        assert!(sent <= limit, "{sent} keys were sent\n{}", cluster.output());
    }
}

fn restart_under_writes(cluster: &mut Cluster, nodes: &[usize]) {
    let writers = Writers::start(cluster);
    writers.wait_for_attempts(cluster, 100);
    restart(cluster, nodes, |cluster| {
        writers.wait_for_attempts(cluster, 20)
    });
    writers.check(cluster);
}

/// Writes evict keys, so the keys are counted over a further restart without clients.
fn restart_when_full(replicas: &str, usual: &[&'static [usize]]) {
    let mut cluster = start(replicas);
    fill(&cluster);
    let mut evicted = 0;
    for nodes in subsets(usual) {
        cluster.wait_ok();
        // The nodes evict for each other a little longer than the writes last.
        let keys = steady("the number of keys", || cluster.key_count());
        assert!(keys < MANY_KEYS as i64, "all keys fit");
        restart(&mut cluster, nodes, |_| ());
        let kept = cluster.key_count();
        if replicas == "0" || nodes == ALL {
            assert_eq!(kept, keys, "{nodes:?}\n{}", cluster.output());
        } else {
            // A promoted replica adds its keys to the eviction queues, and evicts a few keys to
            // make room for that. All such restarts together may cost at most 2 % of the keys.
            assert!(
                kept <= keys,
                "{nodes:?}: {kept} of {keys} keys\n{}",
                cluster.output()
            );
            evicted += keys - kept;
            assert!(
                evicted * 100 <= keys * 2,
                "{nodes:?}: {evicted} of {keys} evicted\n{}",
                cluster.output()
            );
        }
        restart_under_writes(&mut cluster, nodes);
        let left = cluster.key_count();
        assert!(
            left > keys * 95 / 100,
            "{nodes:?}: {left} of {keys} keys\n{}",
            cluster.output()
        );
    }
}

#[test]
#[ignore = "nightly"]
fn full_nodes_without_replicas_restart_together() {
    restart_when_full("0", &[&[1, 2]]);
}

#[test]
#[ignore = "nightly"]
fn full_nodes_with_replicas_restart_together() {
    restart_when_full("1", &[ALL, &[0, 1]]);
}
