//! Changes of voters, transfer of leadership, and recovery after the loss of a quorum.

use std::time::Duration;

use larder::base::limits::DEMOTION_TIMEOUT;
use larder::cluster_rules::id::NodeId;
use larder::cluster_rules::slot_table::{SlotTable, TableChange};
use larder::cluster_rules::voters::VoterCandidate;
use larder::raft::{Consensus, ConsensusError, RaftStorage, ReconfigureOutcome};

use crate::raft::network::{Net, TIMEOUT, converge, id, member, run, table, until};

fn ids(numbers: &[u8]) -> Vec<NodeId> {
    numbers.iter().map(|number| id(*number)).collect()
}

/// Changes the voters until they are as `wanted`, also across changes of the leader.
async fn adjust(net: &Net, wanted: &[u8]) {
    let wanted = ids(wanted);
    let adjust = async {
        loop {
            let leader = net.leader().await;
            if leader.reconfigure_voters(&wanted).await == Ok(ReconfigureOutcome::Unchanged) {
                return leader;
            }
            tokio::time::sleep(TIMEOUT / 8).await;
        }
    };
    let leader = tokio::time::timeout(20 * TIMEOUT, adjust)
        .await
        .expect("adjusted in time");
    let status = leader.status().borrow().clone();
    assert_eq!((status.voters, status.learners), (wanted.clone(), vec![]));
    leader.confirm().await.expect("the node leads");
    let voters: Vec<_> = net
        .nodes()
        .into_iter()
        .filter(|node| wanted.contains(&node.id()))
        .collect();
    converge(&voters, &leader).await;
}

#[test]
fn voters_grow_from_one_to_three_to_five() {
    run(async {
        let net = Net::bootstrapped(1, 7, 1).await;
        adjust(&net, &[0, 1, 2]).await;
        adjust(&net, &[0, 1, 2, 3, 4]).await;
        net.kill(id(0)).await;
        net.leader()
            .await
            .propose(TableChange::Join(member(40)))
            .await
            .expect("agreed")
            .expect("fits");
        adjust(&net, &[2, 3, 4]).await;
        adjust(&net, &[5]).await;
        assert!(net.node(5).status().borrow().is_leader);
    });
}

#[test]
fn a_dead_voter_is_replaced() {
    for seed in 0..6 {
        run(async {
            let net = Net::bootstrapped(10 + seed, 5, 3).await;
            let dead = net.leader().await.id();
            net.kill(dead).await;
            let wanted: Vec<u8> = [0, 1, 2, 3]
                .into_iter()
                .filter(|number| id(*number) != dead)
                .collect();
            adjust(&net, &wanted).await;
            // The three new voters tolerate another failure.
            net.kill(net.leader().await.id()).await;
            net.leader().await.confirm().await.expect("the node leads");
        });
    }
}

/// Begins a change of the voters, and abandons it in its joint configuration, as a timeout does.
async fn abandon_change(leader: &Consensus, wanted: &[NodeId]) {
    let mut status = leader.status();
    let has_begun = status
        .wait_for(|status| status.is_joint && wanted.iter().all(|id| status.voters.contains(id)));
    tokio::select! {
        outcome = leader.reconfigure_voters(wanted) => panic!("the change has ended with {outcome:?}"),
        _ = has_begun => {}
    }
}

/// Each further change adds its set of voters to the joint configuration.
#[test]
fn the_log_commits_after_several_abandoned_changes_of_the_voters() {
    run(async {
        let net = Net::bootstrapped(17, 7, 3).await;
        net.set_faults(0, 20);
        let leader = net.leader().await;
        for new in [4, 5, 6] {
            abandon_change(&leader, &[leader.id(), id(3), id(new)]).await;
            leader
                .propose(TableChange::Join(member(40 + new)))
                .await
                .expect("agreed")
                .expect("fits");
            assert!(leader.status().borrow().is_joint);
        }
        net.kill(leader.id()).await;
        adjust(&net, &[4, 5, 6]).await;
    });
}

#[test]
fn a_leader_that_loses_its_vote_transfers_leadership() {
    for seed in 0..6 {
        run(async {
            let net = Net::bootstrapped(20 + seed, 4, 3).await;
            let leader = net.leader().await;
            let wanted: Vec<u8> = [0, 1, 2, 3]
                .into_iter()
                .filter(|number| id(*number) != leader.id())
                .collect();
            adjust(&net, &wanted).await;
            let status = leader.status().borrow().clone();
            assert!(!status.is_leader, "{status:?}");
        });
    }
}

#[test]
fn a_removed_voter_starts_no_election() {
    run(async {
        let net = Net::bootstrapped(30, 4, 3).await;
        adjust(&net, &[0, 1, 3]).await;
        let term = net.leader().await.status().borrow().term;
        tokio::time::sleep(10 * TIMEOUT).await;
        assert_eq!(net.leader().await.status().borrow().term, term);
        let gone = net.node(2).status().borrow().clone();
        assert!(!gone.is_voter && gone.leader.is_none(), "{gone:?}");
        adjust(&net, &[0, 1, 2]).await;
    });
}

/// Three nodes shrink to one. The second one to leave has the only vote, and stops after a fixed
/// time. All times are virtual.
#[test]
fn a_dead_former_voter_does_not_delay_the_next_change_for_a_long_node_timeout() {
    run(async {
        let mut net = Net::new(31);
        net.timing.node_timeout = Duration::from_secs(15);
        for number in 0..3 {
            net.open(RaftStorage::in_memory(id(number))).await;
        }
        net.bootstrap(&[id(0)], (0..3).map(member).collect()).await;
        adjust(&net, &[0, 1, 2]).await;
        net.kill(id(2)).await;
        let shrink = async {
            adjust(&net, &[0]).await;
            adjust(&net, &[1]).await;
        };
        tokio::time::timeout(DEMOTION_TIMEOUT, shrink)
            .await
            .expect("the vote moves before its node stops");
    });
}

#[test]
fn an_unreachable_candidate_does_not_become_a_voter() {
    run(async {
        let net = Net::bootstrapped(40, 4, 3).await;
        net.partition(&[id(3)]);
        let leader = net.leader().await;
        let error = leader
            .reconfigure_voters(&ids(&[0, 1, 3]))
            .await
            .expect_err("it cannot be reached");
        assert_eq!(error, ConsensusError::NotCaughtUp(ids(&[3])));
        assert_eq!(leader.status().borrow().voters, ids(&[0, 1, 2]));
        // An unreachable node must not be chosen again while others are available.
        let electors = [3, 4].map(|number| VoterCandidate {
            id: id(number),
            zone: String::new(),
            is_eligible: true,
        });
        let fit = || {
            leader
                .exclude_unreachable(electors.to_vec())
                .iter()
                .map(|elector| elector.is_eligible)
                .collect::<Vec<_>>()
        };
        assert_eq!(fit(), [false, true]);
        tokio::time::sleep(20 * TIMEOUT).await;
        assert_eq!(fit(), [true, true], "the node may be reachable again");
        net.heal();
        adjust(&net, &[0, 1, 3]).await;
    });
}

#[test]
fn a_leader_resigns_in_favour_of_an_up_to_date_voter() {
    run(async {
        let net = Net::bootstrapped(50, 3, 3).await;
        let old = net.leader().await;
        old.resign(&ids(&[0, 1, 2]))
            .await
            .expect("there are others");
        let next = net.leader().await;
        assert_ne!(next.id(), old.id());
        // A voter that has not answered for a while may be dead, although the others form a quorum.
        net.partition(&[old.id()]);
        tokio::time::sleep(TIMEOUT).await;
        next.confirm().await.expect("the node leads");
        assert_eq!(
            next.resign(&[old.id()]).await,
            Err(ConsensusError::NoSuccessor)
        );
        // The paused clock passes only when all messages that are due have been handled.
        net.heal();
        tokio::time::sleep(2 * TIMEOUT).await;
        assert_eq!(net.leader().await.id(), next.id());
        next.resign(&[old.id()]).await.expect("it is up to date");
        assert_eq!(
            net.leader().await.id(),
            old.id(),
            "only the named voters take over"
        );
        let alone = Net::bootstrapped(51, 1, 1).await;
        assert!(
            alone.node(0).resign(&ids(&[0])).await.is_err(),
            "no other voter can take over"
        );
    });
}

#[test]
fn a_recovery_continues_with_the_survivors() {
    run(async {
        let net = Net::bootstrapped(60, 4, 3).await;
        let leader = net.leader().await;
        leader
            .propose(TableChange::Join(member(40)))
            .await
            .expect("agreed")
            .expect("fits");
        let newest: SlotTable = (*table(&leader)).clone();
        let survivor = net.node(3);
        let refused = leader
            .recover(newest.clone())
            .await
            .expect_err("there is a leader");
        assert_eq!(refused, ConsensusError::IsLeader);

        // Two of three voters lose their state.
        net.kill(id(0)).await;
        net.kill(id(1)).await;
        let stale = net.node(2);
        until(2 * TIMEOUT, "no leader", || {
            stale.status().borrow().leader.is_none()
        })
        .await;
        assert!(
            survivor.recover(SlotTable::default()).await.is_err(),
            "the cluster is unknown"
        );
        let generation = survivor
            .recover(newest.clone())
            .await
            .expect("there is no leader");
        let table_now = table(&survivor);
        assert_eq!(
            (table_now.generation, table_now.cluster),
            (generation, newest.cluster)
        );
        assert_eq!(table_now.recoveries(), 1);
        assert!(table_now.version > newest.version);
        survivor.confirm().await.expect("the node leads");

        // The last old voter joins the new generation, and so does a node that lost its state.
        net.open(RaftStorage::in_memory(id(9))).await;
        adjust(&net, &[2, 3, 9]).await;
        assert_eq!(stale.status().borrow().generation, generation);
        assert_eq!(table(&stale).digest(), table(&survivor).digest());
    });
}

/// An isolated leader must not make itself the only voter. The others would wait for it forever
/// after a crash.
#[test]
fn an_isolated_leader_changes_no_voters() {
    run(async {
        let net = Net::bootstrapped(60, 3, 3).await;
        let leader = net.leader().await;
        let others: Vec<NodeId> = net
            .nodes()
            .iter()
            .map(Consensus::id)
            .filter(|id| *id != leader.id())
            .collect();
        for other in &others {
            net.partition(&[*other]);
        }
        let alone = leader.reconfigure_voters(&[leader.id()]).await;
        assert!(alone.is_err(), "{alone:?}");
        // One voter returns before the other and only answers, so that no other leader is elected.
        net.heal();
        net.partition(&others[1..]);
        net.mute(others[0]);
        // Commits everything in the leader's log first.
        net.propose(&TableChange::Join(member(7)))
            .await
            .expect("a new node");
        assert!(leader.status().borrow().is_leader);
        net.heal();
        net.kill(leader.id()).await;
        net.leader().await.confirm().await.expect("another leads");
    });
}
