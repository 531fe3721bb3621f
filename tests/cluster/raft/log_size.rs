//! The log and the state file stay short, however large the entries are.

use std::fs;
use std::sync::Arc;

use larder::base::clock::UnixTime;
use larder::base::rng::Rng;
use larder::cluster_rules::id::NodeId;
use larder::cluster_rules::slot_table::settings::{SETTINGS_MAX_BYTES, SettingChanges};
use larder::cluster_rules::slot_table::{ChangeError, Member, TableChange, TableVersion};
use larder::raft::limits::{RAFT_ENTRY_MAX_BYTES, RAFT_LOG_FULL_BYTES, RAFT_SNAPSHOT_BYTES};
use larder::raft::{RaftStorage, STATE_FILE, WriteMode, node_identity};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::raft::network::{Net, TIMEOUT, converge, member, run, table, until};

/// The most that settings take in the leader's log.
const SETTINGS_LOG_BYTES: usize = RAFT_SNAPSHOT_BYTES + RAFT_ENTRY_MAX_BYTES;
/// A follower may get the next entries before it has dropped the last ones.
const FOLLOWER_LOG_BYTES: usize = 2 * SETTINGS_LOG_BYTES;

/// Replaces the only setting by `bytes` times `byte`.
fn replace(bytes: usize, byte: u8, known: TableVersion) -> TableChange {
    let entries = vec![("a".to_owned(), Some(vec![byte; bytes].into()))];
    TableChange::SetSettings(SettingChanges {
        kind: "large".to_owned(),
        entries,
        known,
    })
}

/// Starts a node on each directory.
async fn open(net: &Net, dirs: &[TempDir]) -> Vec<RaftStorage> {
    let mut storages = Vec::new();
    for (dir, seed) in dirs.iter().zip(1..) {
        let storage = node_identity::open(
            Some(dir.path()),
            WriteMode::Blocking(Arc::default()),
            UnixTime::ZERO,
            &mut Rng::seeded(seed),
        );
        let storage = storage.expect("a file");
        net.open(storage.clone()).await;
        storages.push(storage);
    }
    storages
}

fn ids(storages: &[RaftStorage]) -> Vec<NodeId> {
    storages
        .iter()
        .map(|storage| storage.identity().0)
        .collect()
}

/// Commits changes of several sizes, and checks each log and file after each of them.
async fn change_often(net: &Net, storages: &[RaftStorage], dirs: &[TempDir]) {
    let mut known = table(&net.leader().await).settings_of("large").version;
    let sizes = [
        SETTINGS_MAX_BYTES - 1,
        SETTINGS_MAX_BYTES - 1,
        100_000,
        100_000,
        10,
        380_000,
    ];
    for (bytes, byte) in sizes.into_iter().cycle().zip(0..18) {
        known = net
            .propose(&replace(bytes, byte, known))
            .await
            .expect("fits");
        for (storage, dir) in storages.iter().zip(dirs) {
            assert!(
                storage.log_bytes() <= FOLLOWER_LOG_BYTES,
                "a log of {} bytes",
                storage.log_bytes()
            );
            let file_bytes = fs::metadata(dir.path().join(STATE_FILE))
                .expect("a file")
                .len() as usize;
            assert!(
                file_bytes <= SETTINGS_MAX_BYTES + FOLLOWER_LOG_BYTES,
                "a file of {file_bytes} bytes"
            );
        }
    }
}

async fn wait_for_short_logs(storages: &[RaftStorage]) {
    let are_short = || {
        storages
            .iter()
            .all(|storage| storage.log_bytes() < RAFT_SNAPSHOT_BYTES)
    };
    until(TIMEOUT, "short logs", are_short).await;
}

#[test]
fn large_entries_leave_the_log_also_with_a_late_follower_and_after_a_restart() {
    let dirs: Vec<_> = (0..3)
        .map(|_| tempfile::tempdir().expect("a directory"))
        .collect();
    let settings = run(async {
        let net = Net::new(1);
        let storages = open(&net, &dirs).await;
        net.bootstrap(&ids(&storages), vec![member(1)]).await;
        change_often(&net, &storages, &dirs).await;

        let leader = net.leader().await;
        let late = ids(&storages)
            .into_iter()
            .find(|id| *id != leader.id())
            .expect("a follower");
        net.partition(&[late]);
        change_often(&net, &storages, &dirs).await;
        net.heal();
        converge(&net.nodes(), &leader).await;
        wait_for_short_logs(&storages).await;
        for id in ids(&storages) {
            net.kill(id).await;
        }
        table(&leader).settings.clone()
    });
    run(async {
        let net = Net::new(2);
        let storages = open(&net, &dirs).await;
        let leader = net.leader().await;
        leader.confirm().await.expect("the node leads");
        assert!(
            table(&leader).settings == settings,
            "the settings have changed"
        );
        wait_for_short_logs(&storages).await;
        change_often(&net, &storages, &dirs).await;
        converge(&net.nodes(), &leader).await;
    });
}

/// Starts a cluster of three voters. Returns its network and the storage of its leader.
async fn leader_storage(seed: u64) -> (Net, RaftStorage) {
    let net = Net::new(seed);
    let storages: Vec<_> = (0..3)
        .map(|number| RaftStorage::in_memory(member(number).id))
        .collect();
    for storage in &storages {
        net.open(storage.clone()).await;
    }
    net.bootstrap(&ids(&storages), vec![member(1)]).await;
    let leader = net.leader().await.id();
    (
        net,
        storages
            .into_iter()
            .find(|storage| storage.identity().0 == leader)
            .expect("the leader"),
    )
}

#[test]
fn concurrent_changes_of_settings_wait_for_room() {
    run(async {
        let (net, storage) = leader_storage(3).await;
        let leader = net.leader().await;
        let mut proposals = JoinSet::new();
        for byte in 0..16 {
            let leader = leader.clone();
            proposals.spawn(async move {
                leader
                    .propose(replace(380_000, byte, TableVersion::NONE))
                    .await
            });
        }
        let mut outcomes = Vec::new();
        while let Some(outcome) = proposals.join_next().await {
            assert!(
                storage.log_bytes() <= SETTINGS_LOG_BYTES,
                "a log of {} bytes",
                storage.log_bytes()
            );
            outcomes.push(outcome.expect("no panic").expect("committed"));
        }
        assert_eq!(
            outcomes
                .iter()
                .filter(|outcome| **outcome == Err(ChangeError::Outdated))
                .count(),
            15
        );
        let too_large = leader
            .propose(replace(RAFT_ENTRY_MAX_BYTES, 0, TableVersion::NONE))
            .await;
        assert_eq!(too_large, Ok(Err(ChangeError::SettingsTooLarge)));
    });
}

#[test]
fn a_leader_that_cannot_commit_stops_its_log_and_keeps_room_for_a_failover() {
    const JOIN_BYTES: usize = 100_000;
    run(async {
        let (net, storage) = leader_storage(4).await;
        let leader = net.leader().await;
        net.set_faults(100, 0);
        let mut proposals = JoinSet::new();
        let mut propose = async |change: TableChange| {
            let leader = leader.clone();
            proposals.spawn(async move { leader.propose(change).await });
            tokio::time::sleep(TIMEOUT / 200).await;
        };
        for byte in 0..8 {
            propose(replace(SETTINGS_MAX_BYTES - 1, byte, TableVersion::NONE)).await;
        }
        let settings_bytes = storage.log_bytes();
        assert!(
            (SETTINGS_MAX_BYTES..=SETTINGS_LOG_BYTES).contains(&settings_bytes),
            "{settings_bytes} bytes"
        );
        for _ in 0..16 {
            propose(TableChange::Join(Member {
                name: "x".repeat(JOIN_BYTES),
                ..member(2)
            }))
            .await;
        }
        assert!(proposals.join_all().await.iter().all(Result::is_err));
        let full = RAFT_LOG_FULL_BYTES..RAFT_LOG_FULL_BYTES + 2 * JOIN_BYTES;
        assert!(
            full.contains(&storage.log_bytes()),
            "{} bytes",
            storage.log_bytes()
        );

        net.heal();
        net.propose(&TableChange::Join(member(3)))
            .await
            .expect("fits");
        converge(&net.nodes(), &net.leader().await).await;
        wait_for_short_logs(&[storage]).await;
    });
}
