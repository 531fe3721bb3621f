//! Guarantees of the consensus service: an election in bounded time, one order of changes, and no
//! commit or confirmation by a minority.

use std::time::Duration;

use larder::cluster_rules::id::ClusterId;
use larder::cluster_rules::slot_table::settings::{SETTINGS_MAX_BYTES, SettingChanges};
use larder::cluster_rules::slot_table::{ChangeError, MembershipState, TableChange, TableVersion};
use larder::raft::{ConfirmError, ProposeError, RaftStorage};
use tokio::time::Instant;

use crate::raft::network::{Net, TIMEOUT, converge, id, member, run, table, until};

fn stand(number: u8, standing: MembershipState) -> TableChange {
    TableChange::SetMemberState {
        id: id(number),
        incarnation: 1,
        state: standing,
    }
}

#[test]
fn a_single_node_commits_changes() {
    run(async {
        let net = Net::bootstrapped(1, 1, 1).await;
        let node = net.node(0);
        assert_eq!(table(&node).cluster, ClusterId(7));
        assert_eq!(node.confirm().await, Ok(()));
        assert_eq!(
            node.propose(TableChange::Join(member(1))).await,
            Ok(Ok(TableVersion(2)))
        );
        assert_eq!(
            table(&node).members.len(),
            2,
            "the proposer sees its change"
        );
        assert!(node.is_initialised().await);
    });
}

#[test]
fn voters_have_one_table() {
    for (seed, voters) in [(2, 3), (3, 5)] {
        run(async {
            let net = Net::bootstrapped(seed, voters, voters).await;
            let leader = net.leader().await;
            for number in voters..voters + 40 {
                let outcome = leader.propose(TableChange::Join(member(number))).await;
                assert!(matches!(outcome, Ok(Ok(_))), "{outcome:?}");
            }
            assert_eq!(
                leader.propose(TableChange::Join(member(0))).await,
                Ok(Err(ChangeError::NoChange))
            );
            converge(&net.nodes(), &leader).await;
            let other = net
                .nodes()
                .into_iter()
                .find(|node| node.id() != leader.id())
                .expect("another");
            assert_eq!(
                other.propose(TableChange::Join(member(99))).await,
                Err(ProposeError::NotLeader {
                    leader: Some(leader.id())
                })
            );
            assert_eq!(
                other.confirm().await,
                Err(ConfirmError::NotLeader {
                    leader: Some(leader.id())
                })
            );
            let leaders = net
                .nodes()
                .iter()
                .filter(|node| node.status().borrow().is_leader)
                .count();
            assert_eq!(leaders, 1);
        });
    }
}

#[test]
fn a_second_initialization_has_no_effect() {
    run(async {
        let net = Net::bootstrapped(4, 3, 3).await;
        let leader = net.leader().await;
        leader
            .initialize(&[leader.id()])
            .await
            .expect("nothing happens");
        let again = TableChange::Bootstrap {
            cluster: ClusterId(9),
            spread: Default::default(),
            members: vec![member(5)],
            replicas: 0,
        };
        assert_eq!(
            leader.propose(again).await,
            Ok(Err(ChangeError::AlreadyBootstrapped))
        );
        assert_eq!(table(&leader).cluster, ClusterId(7));
        assert_eq!(leader.status().borrow().voters.len(), 3);
    });
}

#[test]
fn a_crashed_leader_is_replaced_in_time() {
    let mut worst = Duration::ZERO;
    for seed in 0..20 {
        let voters = if seed % 2 == 0 { 3 } else { 5 };
        let took = run(async {
            let net = Net::bootstrapped(seed, voters, voters).await;
            let dead = net.leader().await;
            dead.propose(TableChange::Join(member(50)))
                .await
                .expect("agreed")
                .expect("fits");
            net.kill(dead.id()).await;
            let killed = Instant::now();
            let next = net.leader().await;
            until(TIMEOUT, "a confirmed leader", || {
                next.status().borrow().is_leader
            })
            .await;
            next.confirm().await.expect("the node leads");
            let took = killed.elapsed();
            assert_eq!(
                table(&next).members.len(),
                voters as usize + 1,
                "no committed change is lost"
            );
            took
        });
        assert!(took < TIMEOUT * 3 / 4, "seed {seed}: {took:?}");
        worst = worst.max(took);
    }
    println!("20 dead leaders, followed after {worst:?} at most");
}

#[test]
fn changes_are_applied_once_despite_lost_messages() {
    for seed in 0..6 {
        run(async {
            let net = Net::bootstrapped(100 + seed, 5, 5).await;
            net.set_faults(10, 40);
            for turn in 0..20 {
                let standing = if turn % 2 == 0 {
                    MembershipState::Draining
                } else {
                    MembershipState::Active
                };
                let outcome = net.propose(&stand(3, standing)).await;
                // A change without a reply may have been committed before it was proposed again.
                assert!(
                    matches!(outcome, Ok(_) | Err(ChangeError::NoChange)),
                    "{outcome:?}"
                );
            }
            net.heal();
            // A confirmation waits behind the lost heartbeats, until they have timed out.
            tokio::time::sleep(TIMEOUT).await;
            let leader = net.leader().await;
            leader.confirm().await.expect("the node leads");
            assert_eq!(
                table(&leader).version,
                TableVersion(21),
                "each change created one version"
            );
            converge(&net.nodes(), &leader).await;
        });
    }
}

#[test]
fn a_minority_commits_and_confirms_nothing() {
    for seed in 0..6 {
        run(async {
            let net = Net::bootstrapped(200 + seed, 5, 5).await;
            let old = net.leader().await;
            let lonely: Vec<_> = net
                .nodes()
                .iter()
                .map(|node| node.id())
                .filter(|id| *id != old.id())
                .take(1)
                .collect();
            let minority = [old.id(), lonely[0]];
            net.partition(&minority);
            // The first proposal is made while the node still believes that it leads, the second
            // one afterwards.
            assert_eq!(
                old.propose(TableChange::Join(member(60))).await,
                Err(ProposeError::Timeout)
            );
            assert_eq!(old.confirm().await, Err(ConfirmError::NoQuorum));
            let late = old.propose(TableChange::Join(member(60))).await;
            assert_eq!(late, Err(ProposeError::NotLeader { leader: None }));
            let majority: Vec<_> = net
                .nodes()
                .iter()
                .map(|node| node.id())
                .filter(|id| !minority.contains(id))
                .collect();
            let next = net.leader_among(&majority).await;
            assert_eq!(
                next.propose(TableChange::Join(member(61))).await,
                Ok(Ok(TableVersion(2)))
            );
            assert!(old.confirm().await.is_err());
            until(TIMEOUT, "the old leader knows", || {
                !old.status().borrow().is_leader
            })
            .await;
            assert_eq!(table(&old).version, TableVersion(1));
            net.heal();
            converge(&net.nodes(), &next).await;
            let joined = table(&old);
            assert!(joined.member(id(61)).is_some() && joined.member(id(60)).is_none());
        });
    }
}

#[test]
fn a_leader_does_not_inherit_a_term_that_its_duplicate_has_won() {
    run(async {
        let net = Net::bootstrapped(1, 3, 3).await;
        let original = net.leader().await;
        net.mute(original.id());
        let duplicate = net.open(RaftStorage::in_memory(original.id())).await;
        let interim = net.leader().await;
        net.propose(&stand(2, MembershipState::Draining))
            .await
            .expect("a valid change");
        converge(&net.nodes(), &interim).await;
        interim
            .resign(&[duplicate.id()])
            .await
            .expect("the duplicate is up to date");
        net.leader_among(&[duplicate.id()])
            .await
            .confirm()
            .await
            .expect("it has a quorum");

        net.heal();
        for _ in 0..20 {
            tokio::time::sleep(TIMEOUT / 10).await;
            assert!(
                !original.status().borrow().is_leader,
                "it has won no election"
            );
            assert!(
                original.confirm().await.is_err(),
                "two leaders could grant leases"
            );
        }
        duplicate.confirm().await.expect("it still leads");
    });
}

#[test]
fn a_returning_voter_causes_no_election() {
    run(async {
        let net = Net::bootstrapped(5, 3, 3).await;
        let leader = net.leader().await;
        let away = net
            .nodes()
            .into_iter()
            .find(|node| node.id() != leader.id())
            .expect("a follower");
        let term = leader.status().borrow().term;
        net.partition(&[away.id()]);
        tokio::time::sleep(10 * TIMEOUT).await;
        assert_eq!(
            away.status().borrow().leader,
            None,
            "an isolated node reports no leader"
        );
        net.heal();
        until(TIMEOUT, "the node hears the leader", || {
            away.status().borrow().leader == Some(leader.id())
        })
        .await;
        assert_eq!(
            leader.status().borrow().term,
            term,
            "the same leader in the same term"
        );
        leader.confirm().await.expect("the node leads");
    });
}

#[test]
fn a_voter_far_behind_gets_a_snapshot() {
    run(async {
        let net = Net::bootstrapped(6, 3, 3).await;
        let leader = net.leader().await;
        let away = net
            .nodes()
            .into_iter()
            .find(|node| node.id() != leader.id())
            .expect("a follower");
        net.partition(&[away.id()]);
        for number in 0..200u32 {
            let standing = if number % 2 == 0 {
                MembershipState::Draining
            } else {
                MembershipState::Active
            };
            leader
                .propose(stand(0, standing))
                .await
                .expect("agreed")
                .expect("fits");
        }
        net.heal();
        converge(&net.nodes(), &leader).await;
        assert_eq!(table(&away).version, TableVersion(201));
    });
}

#[test]
fn a_restarted_voter_keeps_its_state() {
    run(async {
        let net = Net::new(7);
        let storages: Vec<RaftStorage> = (0..3)
            .map(|number| RaftStorage::in_memory(id(number)))
            .collect();
        for storage in &storages {
            net.open(storage.clone()).await;
        }
        let ids = [id(0), id(1), id(2)];
        net.bootstrap(&ids, ids.iter().map(|id| member(id.0[0])).collect())
            .await;
        for number in 10..30 {
            net.propose(&TableChange::Join(member(number)))
                .await
                .expect("fits");
        }
        for id in ids {
            net.kill(id).await;
        }
        for storage in &storages {
            net.open(storage.clone()).await;
        }
        let leader = net.leader().await;
        leader.confirm().await.expect("the node leads");
        assert_eq!(
            (table(&leader).cluster, table(&leader).members.len()),
            (ClusterId(7), 23)
        );
        converge(&net.nodes(), &leader).await;
    });
}

#[test]
fn invalid_messages_are_rejected() {
    run(async {
        let net = Net::bootstrapped(8, 3, 3).await;
        let node = net.node(0);
        for body in [&b""[..], b"\0", &[0xff; 300], &[0; 64]] {
            assert!(!node.handle(body).await.is_empty());
        }
        net.leader()
            .await
            .confirm()
            .await
            .expect("they had no effect");
    });
}

/// A message has room for only one of these entries.
#[test]
fn a_voter_catches_up_on_changes_of_large_settings() {
    run(async {
        let net = Net::bootstrapped(90, 3, 3).await;
        let leader = net.leader().await;
        let late = net
            .nodes()
            .iter()
            .map(|node| node.id())
            .find(|id| *id != leader.id())
            .expect("a follower");
        net.partition(&[late]);
        let mut known = TableVersion::NONE;
        for byte in 0..8 {
            let entries = vec![(
                "a".to_owned(),
                Some(vec![byte; SETTINGS_MAX_BYTES - 1].into()),
            )];
            let change = TableChange::SetSettings(SettingChanges {
                kind: "large".to_owned(),
                entries,
                known,
            });
            known = net.propose(&change).await.expect("fits");
        }
        net.heal();
        converge(&net.nodes(), &leader).await;
    });
}
