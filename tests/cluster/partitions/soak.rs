//! Soak: one node after the other is cut off, killed, suspended or drained, and joins again.
//! All nodes are also suspended together. Clients at all nodes read, write, take locks, and run
//! scripts and transactions throughout.
//!
//! The controls show that the checkers can fail: they must catch `cluster-write-acks none`, a
//! cluster without replicas, and Redis Cluster. Each test has one round of all faults, or lasts
//! `LARDER_TEST_SOAK_SECONDS`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use larder::base::rng::Rng;

use crate::partitions::locks::{self, LockClients};
use crate::partitions::probe::Watch;
use crate::partitions::whole_writes::{NEVER_BUSY, PairClients};
use crate::partitions::{duration_from_env, flags, history, say};
use support::cluster::Cluster;
use support::namespaces::{self, Network, NetworkFaults};
use support::{nightly, tool};

/// Longest fault. A node is replaced within a second.
const FAULT_MAX_MS: u64 = 8_000;

#[derive(Clone, Copy)]
pub enum Fault {
    Partition,
    Kill,
    Pause,
    /// A pause of the victim and of all other nodes.
    PauseAll,
    Drain,
    /// A shutdown with a snapshot.
    Restart,
}

/// The findings of the checkers.
struct Findings {
    /// Observations that no linearizable register allows.
    violations: Vec<String>,
    /// Replies which show that a script or transaction was kept in part.
    partial_writes: Vec<String>,
    /// Number of locks with two holders.
    double_grants: usize,
    output: String,
}

/// Lets a fault last for this time, and waits until the cluster has healed.
pub fn inject(
    network: &Network,
    cluster: &mut Cluster,
    fault: Fault,
    victim: usize,
    length: Duration,
) {
    let others: Vec<usize> = cluster
        .running()
        .into_iter()
        .filter(|node| *node != victim)
        .collect();
    let signal_all = |cluster: &Cluster, name| {
        for node in cluster.running() {
            cluster.signal(node, name);
        }
    };
    match fault {
        Fault::Partition => network.partition(&[victim], &others),
        Fault::Kill => cluster.kill(victim),
        Fault::Pause => cluster.signal(victim, "STOP"),
        Fault::PauseAll => signal_all(cluster, "STOP"),
        Fault::Drain => {
            // Redis has no such parameter.
            cluster
                .connect(victim)
                .line("CONFIG SET cluster-restart-grace 0");
            assert_eq!(cluster.stop(victim), Some(0));
        }
        Fault::Restart => assert_eq!(cluster.stop(victim), Some(0)),
    }
    thread::sleep(length);
    match fault {
        Fault::Partition => network.heal(),
        Fault::Pause => cluster.signal(victim, "CONT"),
        Fault::PauseAll => signal_all(cluster, "CONT"),
        Fault::Kill | Fault::Drain | Fault::Restart => cluster.run(victim, cluster.len()),
    }
    cluster.wait_ok();
}

/// Runs the faults on the cluster that `start` returns. `None` without namespaces.
fn soak(name: &str, start: impl FnOnce(&Arc<Network>) -> Cluster) -> Option<Findings> {
    let network =
        namespaces::are_possible().then(|| Arc::new(Network::slow(6, NetworkFaults::LOCAL)))?;
    let mut cluster = start(&network);
    cluster.wait_ok();
    let began = Instant::now();
    let deadline = began + duration_from_env("LARDER_TEST_SOAK_SECONDS", Duration::ZERO);
    let watch = Watch::start_with(&network, &cluster, false);
    let takers = LockClients::start(&network, &cluster, began);
    let pairs = PairClients::start(&network, &cluster);
    // Otherwise the first fault would find no lock that it could lose.
    cluster.wait("the locks are in use", || takers.have_taken_many_locks());

    let mut rng = Rng::seeded(nightly::seed());
    let mut faults = 0;
    // The first fault lasts long enough for a failover, and hits a primary of Redis Cluster, too.
    let mut victim = 0;
    let mut length_ms = FAULT_MAX_MS;
    while faults == 0 || Instant::now() < deadline {
        for fault in [
            Fault::Partition,
            Fault::Kill,
            Fault::Pause,
            Fault::PauseAll,
            Fault::Drain,
            Fault::Restart,
        ] {
            inject(
                &network,
                &mut cluster,
                fault,
                victim,
                Duration::from_millis(length_ms),
            );
            victim = rng.below(cluster.len() as u64) as usize;
            length_ms = rng.below(FAULT_MAX_MS);
            faults += 1;
        }
    }
    let partial_writes = pairs.finish(&cluster);
    let seen = watch.finish();
    let grants = takers.finish();
    let violations = [history::violations(&seen), history::lost_keys(&seen)].concat();
    let double_grants = locks::conflicting_grants(&grants).len();
    say(&format!(
        "{name}: {faults} faults in {:.0?}; {} violations in {} operations; {double_grants} of {} locks had two holders",
        began.elapsed(),
        violations.len(),
        seen.len(),
        grants.len()
    ));
    Some(Findings {
        violations,
        partial_writes,
        double_grants,
        output: cluster.output(),
    })
}

fn soak_larder(flag: &str, value: &str) -> Option<Findings> {
    // The clients ignore MOVED. With the default linger, each stopping node would wait 20 s for
    // them.
    let flags = flags(
        &[
            NEVER_BUSY,
            &["--dir", "{dir}", "--cluster-linger", "1", flag, value],
        ]
        .concat(),
    );
    soak(&format!("{flag} {value}"), |network| {
        Cluster::start_on(network, 0, 5, &flags)
    })
}

#[track_caller]
fn assert_caught(findings: Option<Findings>) {
    let Some(Findings {
        violations,
        double_grants,
        ..
    }) = findings
    else {
        return;
    };
    assert!(
        !violations.is_empty() && double_grants > 0,
        "{} violations, {double_grants} locks",
        violations.len()
    );
}

#[test]
#[ignore = "nightly"]
fn all_keys_are_linearizable_if_all_replies_wait() {
    let Some(found) = soak_larder("--cluster-write-acks", "all") else {
        return;
    };
    assert_eq!(
        (
            found.violations.first(),
            found.partial_writes.first(),
            found.double_grants
        ),
        (None, None, 0),
        "{}",
        found.output
    );
}

#[test]
#[ignore = "nightly"]
fn locks_have_one_holder_by_default() {
    let Some(found) = soak_larder("--cluster-write-acks", "auto") else {
        return;
    };
    assert_eq!(
        (found.double_grants, found.partial_writes.first()),
        (0, None),
        "{}",
        found.output
    );
}

#[test]
#[ignore = "nightly: passes only if a lock happens to be granted twice"]
fn replies_that_never_wait_are_caught() {
    assert_caught(soak_larder("--cluster-write-acks", "none"));
}

#[test]
#[ignore = "nightly: passes only if a lock happens to be granted twice"]
fn a_cluster_without_replicas_is_caught() {
    assert_caught(soak_larder("--cluster-replicas", "0"));
}

#[test]
#[ignore = "nightly: passes only if a lock happens to be granted twice"]
fn redis_cluster_is_caught() {
    if tool::is_installed("redis-server", &["--version"]) {
        assert_caught(soak("Redis Cluster", |network| {
            Cluster::start_redis(Some(network))
        }));
    }
}
