//! The state file: its content after a restart, and the reaction to files that cannot be used or
//! written.

use std::fs;
use std::path::Path;

use larder::base::clock::UnixTime;
use larder::base::rng::Rng;
use larder::cluster_rules::id::{ClusterId, NodeId};
use larder::cluster_rules::slot_table::{ChangeError, TableChange};
use larder::raft::{RaftStorage, STATE_FILE, WriteMode, check_state_file, node_identity};
use larder::stored::file::frame;

use crate::raft::network::{Net, TIMEOUT, converge, member, run, table, until};

fn open(dir: &Path, seed: u64) -> Result<RaftStorage, String> {
    let storage = node_identity::open(
        Some(dir),
        WriteMode::Background,
        UnixTime::ZERO,
        &mut Rng::seeded(seed),
    );
    storage.map_err(|error| error.to_string())
}

pub async fn bootstrapped(net: &Net, storages: &[RaftStorage]) -> Vec<NodeId> {
    for storage in storages {
        net.open(storage.clone()).await;
    }
    let ids: Vec<NodeId> = storages
        .iter()
        .map(|storage| storage.identity().0)
        .collect();
    net.bootstrap(&ids, vec![member(1)]).await;
    ids
}

#[test]
fn a_node_keeps_its_id_and_counts_its_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let inner = dir.path().join("made/for/it");
    let (node, incarnation) = open(&inner, 1).expect("a new one").identity();
    assert_eq!(incarnation, 1);
    assert_eq!(open(&inner, 2).expect("the same").identity(), (node, 2));
    assert_eq!(open(&inner, 3).expect("the same").identity(), (node, 3));
    fs::remove_file(inner.join(STATE_FILE)).expect("removed");
    let (other, incarnation) = open(&inner, 4).expect("a new one").identity();
    assert!(
        other != node && incarnation == 1,
        "a node without its votes has a new id"
    );
}

#[test]
fn two_processes_do_not_share_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = open(dir.path(), 1).expect("free");
    let error = open(dir.path(), 2).map(|_| ()).expect_err("in use");
    assert!(
        error.contains("another Larder process uses this directory"),
        "{error}"
    );
    drop(first);
    open(dir.path(), 3).expect("free again");
}

#[test]
fn voters_restart_from_their_files() {
    let dirs: Vec<_> = (0..3)
        .map(|_| tempfile::tempdir().expect("a directory"))
        .collect();
    let storages = |seed| -> Vec<RaftStorage> {
        dirs.iter()
            .zip(seed..)
            .map(|(dir, seed)| open(dir.path(), seed).expect("a file"))
            .collect()
    };
    let (ids, term) = run(async {
        let net = Net::new(1);
        let ids = bootstrapped(&net, &storages(1)).await;
        for number in 10..110 {
            net.propose(&TableChange::Join(member(number)))
                .await
                .expect("fits");
        }
        let term = net.leader().await.status().borrow().term;
        for id in &ids {
            net.kill(*id).await;
        }
        (ids, term)
    });
    for dir in &dirs {
        let bytes = fs::read(dir.path().join(STATE_FILE)).expect("a file");
        assert!(
            bytes.len() < 64 * 1024,
            "{} bytes: the log is kept short",
            bytes.len()
        );
        check_state_file(&bytes).expect("a sound file");
    }
    run(async {
        let net = Net::new(2);
        for storage in storages(10) {
            let (id, incarnation) = storage.identity();
            assert!(ids.contains(&id) && incarnation == 2);
            net.open(storage).await;
        }
        let leader = net.leader().await;
        assert!(
            leader.status().borrow().term > term,
            "the votes of earlier terms are kept"
        );
        leader.confirm().await.expect("the node leads");
        assert_eq!(
            (table(&leader).cluster, table(&leader).members.len()),
            (ClusterId(7), 101)
        );
        converge(&net.nodes(), &leader).await;
    });
}

#[test]
fn a_damaged_or_foreign_file_prevents_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(STATE_FILE);
    drop(open(dir.path(), 1).expect("a new one"));
    let sound = fs::read(&path).expect("a file");
    let mut flipped = sound.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    let mut later = sound.clone();
    later[8] = 9;
    for (bytes, expected) in [
        (&sound[..sound.len() - 1], "damaged"),
        (&sound[..5], "damaged"),
        (&[][..], "damaged"),
        (&flipped[..], "damaged"),
        (&later[..], "version 9"),
        (&[b'x'; 400][..], "damaged"),
    ] {
        fs::write(&path, bytes).expect("written");
        let error = open(dir.path(), 2).map(|_| ()).expect_err("not usable");
        assert!(
            error.contains(expected) && error.contains(STATE_FILE),
            "{error}"
        );
        assert_eq!(fs::read(&path).expect("a file"), bytes);
    }
    fs::write(&path, &sound).expect("written");
    open(dir.path(), 3).expect("sound again");
}

#[test]
fn an_unwritable_directory_prevents_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    // A folder in the place of the new file makes the write fail, like a full disk. Permissions
    // would not stop root.
    fs::create_dir(dir.path().join("cluster.state.new")).expect("made");
    let error = open(dir.path(), 1)
        .map(|_| ())
        .expect_err("cannot be written");
    assert!(error.contains(STATE_FILE), "{error}");
    let file = dir.path().join("file");
    fs::write(&file, b"").expect("written");
    let error = open(&file, 1).map(|_| ()).expect_err("no directory");
    assert!(error.contains("data directory"), "{error}");
}

#[test]
fn a_voter_counts_only_while_it_can_write_its_file() {
    let dirs: Vec<_> = (0..3)
        .map(|_| tempfile::tempdir().expect("a directory"))
        .collect();
    run(async {
        let net = Net::new(3);
        let storages: Vec<RaftStorage> = dirs
            .iter()
            .zip(1..)
            .map(|(dir, seed)| open(dir.path(), seed).expect("a file"))
            .collect();
        let ids = bootstrapped(&net, &storages).await;
        let failing = net.leader().await;
        let at = ids
            .iter()
            .position(|id| *id == failing.id())
            .expect("one of them");
        fs::create_dir(dirs[at].path().join("cluster.state.new")).expect("made");
        // The two other voters are a majority. The changes are enough for some snapshots.
        for number in 20..220 {
            let outcome = net.propose(&TableChange::Join(member(number))).await;
            assert!(
                matches!(outcome, Ok(_) | Err(ChangeError::NoChange)),
                "{outcome:?}"
            );
        }
        assert!(
            failing
                .status()
                .borrow()
                .failure
                .as_ref()
                .expect("a reason")
                .contains(STATE_FILE)
        );

        net.kill(ids[(at + 1) % 3]).await;
        let change = TableChange::Join(member(220));
        for _ in 0..5 {
            for node in net.nodes() {
                assert!(
                    node.propose(change.clone()).await.is_err(),
                    "only one voter has stored it"
                );
            }
            tokio::time::sleep(TIMEOUT).await;
        }
        fs::remove_dir(dirs[at].path().join("cluster.state.new")).expect("removed");
        until(5 * TIMEOUT, "it writes again", || {
            failing.status().borrow().failure.is_none()
        })
        .await;
        let outcome = net.propose(&change).await;
        assert!(
            matches!(outcome, Ok(_) | Err(ChangeError::NoChange)),
            "{outcome:?}"
        );
    });
}

#[test]
fn a_recovery_survives_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let reformed = run(async {
        let net = Net::bootstrapped(4, 3, 3).await;
        let newest = (*table(&net.leader().await)).clone();
        let survivor = net.open(open(dir.path(), 1).expect("a file")).await;
        survivor
            .recover(newest)
            .await
            .expect("the cluster has no leader");
        net.kill(survivor.id()).await;
        table(&survivor).digest()
    });
    run(async {
        let again = Net::new(5).open(open(dir.path(), 2).expect("a file")).await;
        again
            .status()
            .wait_for(|status| status.is_leader)
            .await
            .expect("the survivor leads");
        again.confirm().await.expect("the node leads");
        assert_eq!(table(&again).digest(), reformed);
        assert_eq!(table(&again).recoveries(), 1);
        assert_eq!(again.status().borrow().generation, table(&again).generation);
        again
            .propose(TableChange::Join(member(9)))
            .await
            .expect("agreed")
            .expect("fits");
    });
}

#[test]
fn a_log_index_at_the_integer_limit_is_rejected() {
    // Node, incarnation, generation, no vote, nothing committed. Purged up to term 1 of node 2..,
    // index 2^64
    // - 1.
    let mut body = [
        [1; 20].as_slice(),
        &[1, 0, 0, 0, 1, 1],
        &[2; 20],
        &[0xff; 9],
        &[1, 0, 0],
    ]
    .concat();
    let error = check_state_file(&frame(1, &body))
        .expect_err("nothing can follow it")
        .to_string();
    assert!(error.contains("out of range"), "{error}");
    body.splice(46..56, [5]);
    assert!(
        check_state_file(&frame(1, &body))
            .expect_err("no table")
            .to_string()
            .contains("are missing")
    );
}
