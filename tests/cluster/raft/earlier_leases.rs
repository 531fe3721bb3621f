//! A new leader learns from its voters when an earlier one was last confirmed (R4).

use std::time::Duration;

use larder::base::clock::BootTime;
use larder::cluster_rules::generation::Term;
use larder::cluster_rules::id::NodeId;
use larder::raft::{Consensus, RaftStorage};
use tokio::time::sleep;

use crate::raft::network::{Net, converge, id, member, run};

/// Enough seeds for each of two voters to win an election.
const SEEDS: u64 = 12;
/// Virtual time in which all messages on their way arrive.
const DELIVERY: Duration = Duration::from_millis(10);

/// Moves the clock on, so that the next contacts differ from all earlier ones. Returns the new
/// time.
fn advance(net: &Net) -> BootTime {
    net.clock.advance_ms(100);
    net.clock.boot_time()
}

/// Confirms the leader of three voters with only one of the others. Returns the leader, that voter
/// and the third one.
async fn confirm_with_one_voter(net: &Net) -> [NodeId; 3] {
    let leader = net.leader().await;
    converge(&net.nodes(), &leader).await;
    let others: Vec<NodeId> = (0..3).map(id).filter(|id| *id != leader.id()).collect();
    net.partition(&others[1..]);
    sleep(DELIVERY).await;
    advance(net);
    assert_eq!(leader.confirm().await, Ok(()));
    [leader.id(), others[0], others[1]]
}

/// The time from which a leader counts earlier leases. Its own confirmations must not change that.
async fn counted_from(net: &Net, leader: &Consensus) -> BootTime {
    advance(net);
    assert_eq!(leader.confirm().await, Ok(()));
    let term = leader.status().borrow().term;
    leader.earlier_leases(term)
}

#[test]
fn a_new_leader_learns_of_a_confirmation_that_it_has_missed() {
    for seed in 0..SEEDS {
        run(async {
            let net = Net::bootstrapped(seed, 3, 3).await;
            let [old, witness, third] = confirm_with_one_voter(&net).await;
            let confirmed_at = net.clock.boot_time();
            net.kill(old).await;
            sleep(DELIVERY).await;
            advance(&net);
            net.heal();
            let leader = net.leader_among(&[witness, third]).await;
            assert_eq!(
                counted_from(&net, &leader).await,
                confirmed_at,
                "seed {seed}"
            );
        });
    }
}

#[test]
fn a_restarted_voter_assumes_a_confirmation_at_its_start() {
    for seed in 0..SEEDS {
        run(async {
            let net = Net::new(seed);
            let ids = [0, 1, 2].map(id);
            let storages = ids.map(RaftStorage::in_memory);
            for storage in &storages {
                net.open(storage.clone()).await;
            }
            net.bootstrap(&ids, (0..3).map(member).collect()).await;
            let [old, witness, third] = confirm_with_one_voter(&net).await;
            net.kill(old).await;
            net.kill(witness).await;
            let started_at = advance(&net);
            net.open(storages[usize::from(witness.0[0])].clone()).await;
            net.heal();
            let leader = net.leader_among(&[witness, third]).await;
            assert_eq!(counted_from(&net, &leader).await, started_at, "seed {seed}");
        });
    }
}

#[test]
fn a_leader_remembers_its_own_confirmations_for_later_terms() {
    run(async {
        let net = Net::bootstrapped(1, 1, 1).await;
        let leader = net.node(0);
        assert_eq!(counted_from(&net, &leader).await, BootTime::ZERO);
        let next = Term(leader.status().borrow().term.0 + 1);
        assert_eq!(leader.earlier_leases(next), net.clock.boot_time());
    });
}
