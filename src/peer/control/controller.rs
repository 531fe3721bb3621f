//! Control loop of the Raft leader: removes dead members, starts slot migrations, replaces voters and sends
//! each new slot table to all members.
//!
//! Every decision is proposed through Raft, so a former leader does no harm. A failed step is repeated in the
//! next round. Rounds run every `TICK_MS` and after each change of the slot table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::migration_backoff::MigrationBackoff;
use crate::cluster::owner_ages::OwnerAges;
use crate::cluster::rebalance;
use crate::cluster::slot_table::{
    ChangeResult, Member, MembershipState, SlotMigration, SlotTable, TableChange,
};
use crate::cluster::voters::{self, VoterCandidate};
use crate::hub::cluster::counters::increment;
use crate::peer::control::late_nodes::LateNodes;
use crate::peer::control::recovery;
use crate::peer::lease::grantor;
use crate::peer::node::Node;
use crate::peer::raft::{RaftStatus, ReconfigureOutcome};
use crate::peer::rpc::message::RpcRequest;

/// Maximum time between two rounds.
const TICK_MS: u64 = 100;
/// Period of the checks of the voters.
const VOTER_CHECK_MS: u64 = 500;
/// Time for which a node may still have clients after it has left: it waits up to 5 s for its successor as a voter.
const DEPARTED_INFORMED_MS: u64 = 10_000;

/// Runs the control loop. It is idle while another node leads.
pub async fn run(node: Arc<Node>) {
    let mut table = node.consensus().table();
    let mut voters_at_ns = 0;
    let mut was_leader = false;
    // The last table without misplaced slots. It avoids a check of all slots in each round.
    let mut settled = None;
    let mut backoff = MigrationBackoff::default();
    let mut ages = OwnerAges::default();
    let mut late_nodes = LateNodes::new(&node);
    loop {
        late_nodes.update(&node);
        let status = node.consensus().status().borrow().clone();
        let present = Arc::clone(&table.borrow_and_update());
        // Unlike Raft's table, this one is current on nodes without a vote, which may lead later.
        let delay_ms = node.hub().config.load().cluster_join_delay * 1_000;
        ages.update(&node.ownership().table(), delay_ms, now_ms(&node));
        let leadership = grantor::generation_and_term(node.consensus());
        let is_open = node.lease_grantor().is_active(leadership);
        if status.is_leader
            && present.cluster.is_bootstrapped()
            && (is_open || recovery::is_newest_generation(&node, &present).await)
        {
            if !was_leader {
                tracing::info!(
                    "this node leads the cluster in term {}, slot table version {}",
                    status.term,
                    present.version
                );
            }
            if !is_open {
                node.lease_grantor().begin_leadership(leadership, &present);
            }
            was_leader = true;
            node.lease_grantor().confirm_leadership().await;
            expire_nodes(&node, &present, &mut late_nodes).await;
            if let Some(removed_at) = ages.outdated_removal(now_ms(&node)) {
                // Repeated in the next round if it fails.
                let _ = node.consensus().propose(TableChange::ForgetAbsent { removed_at }).await;
            }
            backoff.update(&present, now_ms(&node));
            let newcomers = ages.newcomers(&present, delay_ms, now_ms(&node));
            if settled != Some(present.full_version())
                && start_migrations(&node, &present, &newcomers, &mut backoff).await
                    == MigrationDemand::Nothing
                && !backoff.has_pending()
                && newcomers.is_empty()
            {
                settled = Some(present.full_version());
            }
            if node.clock().boot_ns() >= voters_at_ns {
                update_voters(&node, &status, &present);
                voters_at_ns = node.clock().boot_ns() + VOTER_CHECK_MS * 1_000_000;
            }
        } else if was_leader {
            tracing::info!("this node no longer leads the cluster");
            was_leader = false;
        }
        // Leases expire without an event, so rounds also run periodically.
        drop(timeout(Duration::from_millis(TICK_MS), table.changed()).await);
        // The yield lets `broadcast_table` run first, because paused slots resume only when the new table arrives.
        tokio::task::yield_now().await;
        node.ownership().wait_for_hand_overs().await;
    }
}

/// Monotonic time that includes suspension.
fn now_ms(node: &Node) -> u64 {
    node.clock().boot_ns() / 1_000_000
}

/// Installs each committed slot table. The leader also sends it to all members, and for `DEPARTED_INFORMED_MS` to
/// those that have left on request. Their last clients would otherwise read outdated slots from them.
pub async fn broadcast_table(node: Arc<Node>) {
    let mut agreed = node.consensus().table();
    let mut draining = Vec::new();
    let mut departed = Vec::new();
    loop {
        let table = Arc::clone(&agreed.borrow_and_update());
        node.tables().install(Arc::clone(&table));
        departed.extend(draining.drain(..).map(|id| (id, now_ms(&node) + DEPARTED_INFORMED_MS)));
        departed.retain(|(id, until_ms)| table.member(*id).is_none() && now_ms(&node) < *until_ms);
        let is_new = |id: &NodeId| departed.iter().all(|(known, _)| known != id);
        let restarting: Vec<NodeId> = table.restarting().map(|process| process.id).filter(is_new).collect();
        let is_draining = |member: &&Member| member.state == MembershipState::Draining;
        draining.extend(table.members.iter().filter(is_draining).map(|member| member.id));
        if node.consensus().status().borrow().is_leader
            && let Ok(encoded) = postcard::to_allocvec(&*table)
        {
            let members = table.members.iter().map(|member| member.id).chain(restarting);
            for id in members.chain(departed.iter().map(|(id, _)| *id)).filter(|id| *id != node.id()) {
                node.rpc().notify(id, &RpcRequest::TableUpdate, &encoded);
            }
        }
        if agreed.changed().await.is_err() {
            return;
        }
    }
}

async fn expire_nodes(node: &Arc<Node>, table: &Arc<SlotTable>, late_nodes: &mut LateNodes) {
    // A leader that has left for a restart may outlive the last member. Removing that one would void all snapshots.
    let is_restarting =
        node.hub().shutdown_signal.requested().is_some() && node.hub().keeps_keys_at_shutdown();
    if is_restarting && table.member(node.id()).is_none() {
        return;
    }
    let mut expired = node.lease_grantor().expire(table).await;
    expired.retain(|process| !late_nodes.is_awaited(node, table, *process));
    let silent = if expired.is_empty() { Vec::new() } else { node.lease_grantor().overdue() };
    let removals: Vec<TableChange> =
        expired.iter().filter_map(|primary| table.silent_replicas(*primary, &silent)).collect();
    for removal in removals {
        // Without it, the slots may go to a dead replica, and then lose their keys.
        let _ = node.consensus().propose(removal).await;
    }
    for NodeProcess { id, incarnation } in expired {
        tracing::warn!("node {} is down (lease expired); reassigning its slots", id.short());
        if let Ok(Ok(version)) = node.consensus().propose(TableChange::Leave { id, incarnation }).await {
            increment(&node.hub().cluster.counters.nodes_failed);
            tracing::warn!("removed node {} at slot table version {version}", id.short());
        }
    }
}

/// Whether the slot table has misplaced slots.
#[derive(PartialEq, Eq)]
enum MigrationDemand {
    /// None, or all of them are migrating.
    Nothing,
    /// Some. Their migrations were started as far as possible.
    Pending,
}

async fn start_migrations(
    node: &Arc<Node>,
    table: &SlotTable,
    newcomers: &BTreeSet<NodeId>,
    backoff: &mut MigrationBackoff,
) -> MigrationDemand {
    let moves = rebalance::plan(table, newcomers, backoff, now_ms(node));
    if moves.is_empty() {
        return MigrationDemand::Nothing;
    }
    for (start, end, from, to) in moves {
        let begun: Result<ChangeResult, _> = node
            .consensus()
            .propose(TableChange::StartMigration { start, end, source: from, target: to })
            .await;
        let Ok(Ok(id)) = begun else { break };
        let incarnation = |id| table.member(id).map_or(0, |member| member.incarnation);
        let from_incarnation = incarnation(from);
        let to_incarnation = incarnation(to);
        backoff.record_started(SlotMigration {
            id,
            start,
            end,
            source: from,
            source_incarnation: from_incarnation,
            target: to,
            target_incarnation: to_incarnation,
            completes_copy: false,
        });
    }
    MigrationDemand::Pending
}

/// The members as candidates for a vote. A member is eligible if it is active, reachable and able to write
/// its Raft state.
fn voter_candidates(node: &Node, table: &SlotTable) -> Vec<VoterCandidate> {
    let view = node.gossip().view().borrow().clone();
    let can_vote = |id: NodeId| match view.peers.get(&id) {
        _ if id == node.id() => node.consensus().status().borrow().failure.is_none(),
        Some(peer) => peer.alive && !peer.metadata.cannot_vote,
        None => false,
    };
    let candidate = |member: &Member| VoterCandidate {
        id: member.id,
        zone: member.zone.clone(),
        is_eligible: member.state == MembershipState::Active && can_vote(member.id),
    };
    table.members.iter().map(candidate).collect()
}

/// Replaces voters in a separate task. It may take several node timeouts, during which leases must be
/// granted.
fn update_voters(node: &Arc<Node>, status: &RaftStatus, table: &SlotTable) {
    let wanted =
        voters::choose(&status.voters, &node.consensus().exclude_unreachable(voter_candidates(node, table)));
    // The previous leader may have died during a change of the voters. Until the change is finished it needs
    // a majority of the old voters as well, and one more death may block it.
    let is_settled = status.learners.is_empty() && !status.is_joint;
    if wanted.is_empty() || wanted == status.voters && is_settled {
        return;
    }
    let node = Arc::clone(node);
    tokio::spawn(async move {
        match node.consensus().reconfigure_voters(&wanted).await {
            Ok(ReconfigureOutcome::Unchanged) => {}
            Ok(ReconfigureOutcome::Changed) => tracing::info!("voters are now {}", short_ids(&wanted)),
            Ok(ReconfigureOutcome::TransferredLeadership) => {
                tracing::info!("transferred leadership to another voter")
            }
            Err(error) => tracing::debug!("cannot change the voters to {} yet: {error}", short_ids(&wanted)),
        }
    });
}

fn short_ids(ids: &[NodeId]) -> String {
    ids.iter().map(|id| id.short()).collect::<Vec<_>>().join(", ")
}
