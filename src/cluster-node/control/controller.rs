//! Control loop of the Raft leader: records absent members, places the slots, replaces voters and
//! sends each new slot table to all members.
//!
//! Every decision is proposed through Raft, so a former leader does no harm. A failed step is
//! repeated in the next round. Rounds run at least every `TICK`, when a lease expires, and after
//! each change of the slot table.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use crate::control::{databases, recovery};
use crate::lease::grantor;
use crate::node::Node;
use crate::rpc::abridged;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::tick::{self, TICK};
use larder_base::clock::BootTime;
use larder_cluster_rules::absences::{Absences, Grace};
use larder_cluster_rules::id::{NodeId, Occupant};
use larder_cluster_rules::rebalance;
use larder_cluster_rules::slot_table::{
    Member, MembershipState, NewAbsence, SlotTable, TableChange,
};
use larder_cluster_rules::snapshots::{self, SavedSlots};
use larder_cluster_rules::voters::{self, VoterCandidate};
use larder_raft::{RaftStatus, ReconfigureOutcome};

/// Period of the checks of the voters.
const VOTER_CHECK: Duration = Duration::from_millis(500);
/// Time for which a node may still have clients after it has left: it waits up to 5 s for its
/// successor as a voter.
const DEPARTED_INFORMED: Duration = Duration::from_secs(10);
/// Time in which a member must name its snapshots. The slots that they could restore wait for that.
const SNAPSHOTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the control loop. It is idle while another node leads.
pub(crate) async fn run(node: Arc<Node>) {
    let mut table = node.consensus().table();
    let mut voters_at = BootTime::ZERO;
    let mut was_leader = false;
    let mut absences = Absences::new(node.local().patience());

    loop {
        let status = node.consensus().status().borrow().clone();
        let present = Arc::clone(&table.borrow_and_update());

        // Unlike Raft's table, this one is current on nodes without a vote, which may lead later.
        absences.update(
            &node.ownership().newest(),
            node.is_leased(),
            node.run_time(),
        );
        for (process, progress) in node.take_progress() {
            absences.note_progress(
                &node.ownership().newest(),
                process,
                progress,
                node.run_time(),
            );
        }

        let leadership = grantor::generation_and_term(node.consensus());
        let is_open = node.lease_grantor.is_active(leadership);
        if status.is_leader
            && present.cluster.is_bootstrapped()
            && (is_open || recovery::is_newest_generation(&node, &present).await)
        {
            if !was_leader {
                tracing::debug!(
                    "this node leads the cluster in term {}, slot table version {}",
                    status.term,
                    present.version
                );
            }

            if !is_open {
                node.lease_grantor.begin_leadership(leadership, &present);
            }
            was_leader = true;

            node.lease_grantor.confirm_leadership().await;

            // A failover takes two entries. `SetAbsent` changes no owner, but leaves the table
            // unplaced. So `next_change` proposes the `Place` that names the new owners.
            record_failures(&node, &present, &absences).await;
            if let Some(change) = next_change(&node, &absences).await {
                // Repeated in the next round if it fails.
                let _ = node.consensus().propose(change).await;
            }

            if node.boot_time() >= voters_at {
                update_voters(&node, &status, &present);
                voters_at = node.boot_time() + VOTER_CHECK;
            }
        } else if was_leader {
            tracing::debug!("this node no longer leads the cluster");
            was_leader = false;
        }

        // Waits end without an event, so rounds also run periodically. A failover does not wait for
        // that period.
        let pause = node
            .lease_grantor
            .until_next_expiry()
            .unwrap_or(TICK)
            .min(TICK);
        let mut raft = node.consensus().status();
        tokio::select! {
            biased;
            _ = tick::wait_for(pause, table.changed()) => {}
            // After an election, the leases of all nodes are about to expire.
            _ = raft.wait_for(|now| now.is_leader && !status.is_leader) => {}
        }
        // The yield lets `broadcast_table` run first, because paused slots resume only when the new
        // table arrives.
        tokio::task::yield_now().await;
    }
}

/// The waits for absent members, by the configuration of this node.
pub(super) fn configured_grace(node: &Node) -> Grace {
    let config = node.hub().config.load();
    Grace {
        failure_s: config.cluster_failure_grace as u32,
        restart_s: config.cluster_restart_grace as u32,
    }
}

/// Receives each committed slot table. The leader also sends it to all members, and for
/// `DEPARTED_INFORMED` to those that have left on request. Their last clients would otherwise
/// read outdated slots from them.
pub(crate) async fn broadcast_table(node: Arc<Node>) {
    let mut agreed = node.consensus().table();
    let mut draining = Vec::new();
    let mut departed = Vec::new();
    let mut last_version = None;
    loop {
        let table = Arc::clone(&agreed.borrow_and_update());
        node.tables().receive(&table);

        departed.extend(
            draining
                .drain(..)
                .map(|id| (id, node.boot_time() + DEPARTED_INFORMED)),
        );
        departed.retain(|(id, until)| table.member(*id).is_none() && node.boot_time() < *until);
        let is_draining = |member: &&Member| member.state == MembershipState::Draining;
        draining.extend(
            table
                .members
                .iter()
                .filter(is_draining)
                .map(|member| member.id),
        );

        let known = last_version.replace(table.full_version());
        if node.consensus().status().borrow().is_leader {
            let encoded = abridged::encode(&table, known);
            // A member that has stopped still redirects clients.
            let members = table
                .members
                .iter()
                .filter(|member| member.is_present() || member.is_awaited());
            let members = members.map(|member| member.id);
            for id in members
                .chain(departed.iter().map(|(id, _)| *id))
                .filter(|id| *id != node.id())
            {
                node.rpc().notify(id, &RpcRequest::TableUpdate, &encoded);
            }
        }

        if agreed.changed().await.is_err() {
            return;
        }
    }
}

/// Records the absence of the members whose leases have expired.
async fn record_failures(node: &Node, table: &Arc<SlotTable>, absences: &Absences) {
    let expired = node.lease_grantor.expire(node.rpc(), table).await;
    let begin = async |member: &Member| {
        let grace = grace_for(node, table, member).await;
        absences.begin(member, grace, node.run_time(), node.clock().unix_time())
    };
    let begun: Vec<NewAbsence> = join_all(expired.iter().map(begin)).await;

    if !begun.is_empty()
        && matches!(
            node.consensus()
                .propose(TableChange::SetAbsent(begun))
                .await,
            Ok(Ok(_))
        )
    {
        node.hub()
            .cluster
            .counters
            .nodes_failed
            .fetch_add(expired.len() as u64, Ordering::Relaxed);
    }
}

/// The waits for a member that has failed, by what it can return with.
async fn grace_for(node: &Node, table: &SlotTable, member: &Member) -> Grace {
    let grace = configured_grace(node);
    let failure_s = if member.has_dir && node.hub().config.load().keeps_snapshots() {
        grace.with_snapshot_s()
    } else if table.replicas == 0
        && node.rpc().pool().identify(member.peer_address).await == Occupant::None
    {
        // Its process has ended, and its keys with it.
        0
    } else {
        grace.failure_s
    };
    Grace { failure_s, ..grace }
}

/// The change that the latest table calls for, if any.
async fn next_change(node: &Node, absences: &Absences) -> Option<TableChange> {
    let table = Arc::clone(&node.consensus().table().borrow());
    if !table.is_placed() {
        let mut placement = rebalance::place(&table);
        if node.hub().config.load().keeps_snapshots()
            && !snapshots::slots_without_copy(&table).is_empty()
        {
            snapshots::assign(
                &table,
                &collect_snapshots(node, &table).await,
                &mut placement,
            );
        }
        placement.now = node.clock().unix_time();
        return Some(TableChange::Place(placement));
    }

    let ended = absences.ended_wait(&table, configured_grace(node), node.run_time());
    ended.or_else(|| databases::next_relief(node, &table))
}

/// The snapshots of the members that answer.
async fn collect_snapshots(node: &Node, table: &SlotTable) -> Vec<(NodeId, SavedSlots)> {
    let of_member = async |member: &Member| {
        let saved = if member.id == node.id() {
            node.hub().saved_slots()
        } else {
            match node
                .rpc()
                .ask(member.id, &RpcRequest::GetSavedSlots, SNAPSHOTS_TIMEOUT)
                .await
            {
                Ok(RpcResponse::SavedSlots(saved)) => saved,
                _ => Vec::new(),
            }
        };
        Vec::from_iter(saved.into_iter().map(|saved| (member.id, saved)))
    };
    join_all(table.present().map(of_member)).await.concat()
}

/// The members as candidates for a vote. A member is eligible if it is active, reachable and able
/// to write its Raft state.
fn voter_candidates(node: &Node, voters: &[NodeId], table: &SlotTable) -> Vec<VoterCandidate> {
    let view = node.gossip().view().borrow().clone();
    let can_vote = |id: NodeId| match view.peers.get(&id) {
        _ if id == node.id() => node.consensus().status().borrow().failure.is_none(),
        // Only its lease decides whether a voter runs. Gossip misses all nodes after a stall.
        Some(peer) => (peer.alive || voters.contains(&id)) && !peer.metadata.cannot_vote,
        None => false,
    };
    let candidate = |member: &Member| VoterCandidate {
        id: member.id,
        zone: member.zone.clone(),
        is_eligible: member.is_active() && can_vote(member.id),
    };
    table.members.iter().map(candidate).collect()
}

/// Replaces voters in a separate task. It may take several node timeouts, during which leases must
/// be granted.
fn update_voters(node: &Arc<Node>, status: &RaftStatus, table: &SlotTable) {
    let candidates = voter_candidates(node, &status.voters, table);
    let mut wanted = voters::choose(
        &status.voters,
        &node.consensus().exclude_unreachable(candidates.clone()),
    );
    // A slow candidate gets its next attempt as soon as there is nothing else to do, because its
    // vote is missing.
    if wanted == status.voters && !status.is_joint {
        wanted = voters::choose(&status.voters, &candidates);
    }

    // The previous leader may have died during a change of the voters. Until the change is finished
    // it needs a majority of the old voters as well, and one more death may block it.
    let is_settled = status.learners.is_empty() && !status.is_joint;
    if wanted.is_empty() || wanted == status.voters && is_settled {
        let is_sick = |id| table.member(id).is_some_and(Member::is_sick);
        let eligible = candidates
            .iter()
            .filter(|voter| voter.is_eligible && !is_sick(voter.id) && wanted.contains(&voter.id));
        let eligible: Vec<NodeId> = eligible.map(|voter| voter.id).collect();

        // A leader that is sick or about to stop spares the others an election.
        let is_stopping = node.local().properties().state != MembershipState::Active;
        if (is_stopping || is_sick(node.id())) && !eligible.is_empty() {
            let consensus = node.consensus().clone();
            // The next check repeats it.
            tokio::spawn(async move { drop(consensus.resign(&eligible).await) });
        }
        return;
    }

    let node = Arc::clone(node);
    tokio::spawn(async move {
        match node.consensus().reconfigure_voters(&wanted).await {
            Ok(ReconfigureOutcome::Unchanged) => {}
            Ok(ReconfigureOutcome::Changed) => {
                tracing::debug!("voters are now {}", short_ids(&wanted))
            }
            Ok(ReconfigureOutcome::TransferredLeadership) => {
                tracing::debug!("transferred leadership to another voter")
            }
            Err(error) => tracing::debug!(
                "cannot change the voters to {} yet: {error}",
                short_ids(&wanted)
            ),
        }
    });
}

fn short_ids(ids: &[NodeId]) -> String {
    ids.iter()
        .map(|id| id.short())
        .collect::<Vec<_>>()
        .join(", ")
}
