//! Elections, commits and confirmations while the state files are slow to write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::sleep;

use larder::base::clock::UnixTime;
use larder::base::rng::Rng;
use larder::cluster_rules::health::{Bottleneck, TimeoutAdvice};
use larder::cluster_rules::slot_table::TableChange;
use larder::raft::{WriteMode, node_identity};

use crate::raft::network::{Net, TIMEOUT, member, run, table, until};
use crate::raft::persistence::bootstrapped;

/// Voters whose disks are fast at first.
struct Voters {
    net: Net,
    /// The duration of a write at the voters with a slow disk.
    write_ms: Arc<AtomicU64>,
    _dir: TempDir,
}

impl Voters {
    /// Starts `count` voters, of which the first `fast` never become slow.
    async fn start(seed: u64, count: u64, fast: u64) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let write_ms = Arc::new(AtomicU64::new(0));
        let mut rng = Rng::seeded(seed);
        let mut storages = Vec::new();
        for number in 0..count {
            let mode = if number < fast {
                WriteMode::Blocking(Arc::default())
            } else {
                WriteMode::Blocking(Arc::clone(&write_ms))
            };
            let path = dir.path().join(number.to_string());
            let storage = node_identity::open(Some(&path), mode, UnixTime::ZERO, &mut rng);
            storages.push(storage.expect("a state file"));
        }

        let net = Net::new(seed);
        bootstrapped(&net, &storages).await;
        sleep(TIMEOUT).await;
        Self {
            net,
            write_ms,
            _dir: dir,
        }
    }

    /// Commits a change, and lets all voters store it.
    async fn commit(&self, number: u8) {
        let result = self.net.propose(&TableChange::Join(member(number))).await;
        result.expect("a new member");
        sleep(TIMEOUT).await;
    }
}

#[test]
fn an_election_ends_however_slow_the_disks_are() {
    let mut seed = 0;
    for write_ms in [100, 300, 1_000, 10_000] {
        for (count, fast) in [(3, 0), (3, 2), (5, 0), (5, 3), (5, 4)] {
            seed += 1;
            run(async {
                let voters = Voters::start(seed, count, fast).await;
                let net = &voters.net;
                voters.write_ms.store(write_ms, Ordering::Relaxed);
                net.kill(net.leader().await.id()).await;

                // A voter may store a vote for each survivor, and then the first entry.
                let limit = 2 * TIMEOUT + Duration::from_millis(count * write_ms);
                sleep(limit).await;
                let leader = net.leader().await;
                assert_eq!(leader.confirm().await, Ok(()), "seed {seed}");

                // The slowest disks commit it only after the proposer has stopped waiting.
                let _ = leader.propose(TableChange::Join(member(2))).await;
                until(limit, "a commit", || table(&leader).members.len() == 2).await;
            });
        }
    }
}

#[test]
fn a_leader_is_confirmed_while_entries_are_written() {
    run(async {
        let voters = Voters::start(1, 3, 0).await;
        let leader = voters.net.leader().await;
        voters.write_ms.store(1_000, Ordering::Relaxed);
        let proposer = leader.clone();
        let commits = tokio::spawn(async move {
            for number in 2..8 {
                let result = proposer.propose(TableChange::Join(member(number))).await;
                assert!(matches!(result, Ok(Ok(_))), "{result:?}");
            }
        });

        while !commits.is_finished() {
            let confirmed = tokio::time::timeout(TIMEOUT / 10, leader.confirm()).await;
            assert_eq!(confirmed, Ok(Ok(())));
            sleep(TIMEOUT / 4).await;
        }
        commits.await.expect("all are committed");
    });
}

#[test]
fn only_a_disk_that_stays_slow_calls_for_a_longer_timeout() {
    run(async {
        let voters = Voters::start(1, 3, 0).await;
        let leader = voters.net.leader().await;
        voters.write_ms.store(170, Ordering::Relaxed);
        for number in 2..5 {
            assert_eq!(leader.timeout_advice(), None);
            voters.commit(number).await;
        }
        let advice = TimeoutAdvice {
            bottleneck: Bottleneck::Disk,
            timeout_ms: 2_000,
        };
        assert_eq!(leader.timeout_advice(), Some(advice));

        voters.write_ms.store(0, Ordering::Relaxed);
        voters.commit(5).await;
        assert_eq!(leader.timeout_advice(), None);
    });
}

#[test]
fn long_round_trips_call_for_a_longer_timeout() {
    run(async {
        let net = Net::bootstrapped(1, 3, 3).await;
        let leader = net.leader().await;
        net.set_faults(0, 120);
        until(1_000 * TIMEOUT, "an advice", || {
            leader
                .timeout_advice()
                .is_some_and(|advice| advice.bottleneck == Bottleneck::Network)
        })
        .await;

        net.heal();
        until(TIMEOUT, "no advice", || leader.timeout_advice().is_none()).await;
    });
}
