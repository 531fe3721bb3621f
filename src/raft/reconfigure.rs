//! Changes of the voters: new voters catch up with the log, a joint configuration replaces the set,
//! and old voters are removed. Each call continues from the current state, so calls can be
//! repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, EmptyNode};

use crate::limits::DEMOTION_NOTICE_MAX;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::voters::VoterCandidate;

use super::types::{Metrics, TypeConfig};
use super::{Consensus, ConsensusError};

/// Node timeouts for which a node that failed to catch up is tried only if there is no other
/// candidate.
const UNREACHABLE_TIMEOUTS: u32 = 15;

/// Result of [`Consensus::reconfigure_voters`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconfigureOutcome {
    /// The voters were already the wanted ones.
    Unchanged,
    Changed,
    /// This node must not vote any more and has transferred its leadership. The new leader changes
    /// the voters.
    TransferredLeadership,
}

type MembershipChange = ChangeMembers<NodeId, EmptyNode>;

impl Consensus {
    /// Makes `wanted` the voters. Only the leader can, one call at a time. A call takes a few node
    /// timeouts at most; the next one continues unfinished work.
    ///
    /// # Errors
    /// This node does not lead, another call is running, a new voter does not catch up, or no
    /// quorum responds.
    pub fn reconfigure_voters<'a>(
        &'a self,
        wanted: &'a [NodeId],
    ) -> BoxFuture<'a, Result<ReconfigureOutcome, ConsensusError>> {
        Box::pin(async move {
            let Ok(_adjusting) = self.shared.reconfigure_lock.try_lock() else {
                return Err(ConsensusError::Busy);
            };

            let wanted: BTreeSet<NodeId> = wanted.iter().copied().collect();
            if wanted.is_empty() {
                return Err(ConsensusError::NoVoters);
            }

            let now = self.metrics();
            let voters: BTreeSet<NodeId> = now.membership_config.voter_ids().collect();
            let is_joint = now.membership_config.get_joint_config().len() > 1;
            let unwanted = learners(&now).difference(&wanted).count();
            if voters == wanted && !is_joint && unwanted == 0 {
                return Ok(ReconfigureOutcome::Unchanged);
            }

            // A leader that must not vote any more hands over first if a voter that stays can take
            // over.
            if voters.contains(&self.id())
                && !wanted.contains(&self.id())
                && let Some(successor) = self.successor(voters.intersection(&wanted))
            {
                self.transfer_leadership(successor).await?;
                return Ok(ReconfigureOutcome::TransferredLeadership);
            }

            if voters != wanted || is_joint {
                self.catch_up(&wanted).await?;
                if !is_joint {
                    // A leader without a quorum must not write a new configuration to its log.
                    // Nodes that learn of it later are bound by it, and may wait for a dead leader
                    // for ever.
                    self.confirm().await.map_err(|_| ConsensusError::NoQuorum)?;
                }
                self.change_membership(MembershipChange::ReplaceAllVoters(wanted.clone()), true)
                    .await?;
            }

            // No voter that stays could take over before the change, so the successor is one of the
            // new set.
            if !wanted.contains(&self.id()) {
                let successor = self.successor(&wanted).ok_or(ConsensusError::NoSuccessor)?;
                self.transfer_leadership(successor).await?;
                return Ok(ReconfigureOutcome::TransferredLeadership);
            }

            self.remove_learners(&wanted).await?;
            Ok(ReconfigureOutcome::Changed)
        })
    }

    /// Adds new voters as learners, and waits until they have the whole log.
    async fn catch_up(&self, wanted: &BTreeSet<NodeId>) -> Result<(), ConsensusError> {
        let now = self.metrics();
        let known = now.membership_config.membership();
        let new: BTreeMap<NodeId, EmptyNode> = wanted
            .iter()
            .filter(|id| known.get_node(id).is_none())
            .map(|id| (*id, EmptyNode::new()))
            .collect();
        if !new.is_empty() {
            self.change_membership(MembershipChange::AddNodes(new), true)
                .await?;
        }

        let voters: BTreeSet<NodeId> = known.voter_ids().collect();
        let learning = wanted - &voters;

        let goal = self.metrics().last_log_index;
        if self.wait_for_replication(&learning, goal).await {
            return Ok(());
        }

        let now = self.metrics();
        if now.replication.is_none() {
            return Err(ConsensusError::NotLeader);
        }
        let late: Vec<NodeId> = learning
            .into_iter()
            .filter(|id| replicated_index(&now, *id) < goal)
            .collect();
        self.skip_for_now(late.clone());
        Err(ConsensusError::NotCaughtUp(late))
    }

    /// Makes these nodes ineligible for a while, see [`Self::exclude_unreachable`].
    fn skip_for_now(&self, late: Vec<NodeId>) {
        self.shared.unreachable.lock().extend(&late);
        let unreachable = Arc::clone(&self.shared.unreachable);
        let pause = UNREACHABLE_TIMEOUTS * self.shared.timing.node_timeout();
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            unreachable.lock().retain(|id| !late.contains(id));
        });
    }

    /// Marks candidates that recently failed to catch up as ineligible, unless they vote by now.
    /// Gossip may hear a node that the leader cannot reach, and it would be chosen again and again
    /// in place of others.
    pub fn exclude_unreachable(&self, mut candidates: Vec<VoterCandidate>) -> Vec<VoterCandidate> {
        let voters = self.status().borrow().voters.clone();
        let unreachable = self.shared.unreachable.lock();
        for candidate in &mut candidates {
            candidate.is_eligible &=
                !unreachable.contains(&candidate.id) || voters.contains(&candidate.id);
        }
        candidates
    }

    /// Removes unwanted learners. Live ones first get the time to learn that they do not vote, so
    /// that they start no election later.
    async fn remove_learners(&self, wanted: &BTreeSet<NodeId>) -> Result<(), ConsensusError> {
        let now = self.metrics();
        let unwanted = &learners(&now) - wanted;
        if unwanted.is_empty() {
            return Ok(());
        }
        let goal = now.membership_config.log_id().map(|id| id.index);
        let informing = self.wait_for_replication(&unwanted, goal);
        // A former voter may have stopped already. It is removed all the same.
        let _ = tokio::time::timeout(DEMOTION_NOTICE_MAX, informing).await;
        self.change_membership(MembershipChange::RemoveNodes(unwanted), false)
            .await
    }

    async fn change_membership(
        &self,
        change: MembershipChange,
        retain: bool,
    ) -> Result<(), ConsensusError> {
        let raft = self.raft();
        let changing = self.with_rng_seed(raft.change_membership(change, retain));
        match tokio::time::timeout(2 * self.shared.timing.commit_timeout(), changing).await {
            Err(_) => Err(ConsensusError::NoQuorum),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(ConsensusError::NotLeader)
            }
            Ok(Err(error)) => Err(ConsensusError::raft(error)),
        }
    }

    /// Returns the most up-to-date of `voters` that recently answered a heartbeat, except this
    /// node.
    pub(super) fn successor<'a>(
        &self,
        voters: impl IntoIterator<Item = &'a NodeId>,
    ) -> Option<NodeId> {
        let now = self.metrics();
        let heartbeats = now.heartbeat.as_ref()?;
        let age = |id: &NodeId| {
            let sent = heartbeats.get(id).filter(|_| *id != self.id())?.as_ref()?;
            Some(openraft::Instant::elapsed(&**sent))
        };

        // The age includes a round trip. A leader with a slow path must be able to resign, so it
        // compares the voters with each other.
        let timing = self.shared.timing;
        let youngest = heartbeats.keys().filter_map(age).min()?;
        let limit = (youngest + timing.leader_stickiness()).min(timing.node_timeout());
        voters
            .into_iter()
            .filter(|id| age(id).is_some_and(|age| age <= limit))
            .max_by_key(|id| replicated_index(&now, **id))
            .copied()
    }

    /// Transfers leadership to `to`, and waits until another node leads.
    pub(super) async fn transfer_leadership(&self, to: NodeId) -> Result<(), ConsensusError> {
        let raft = self.raft();
        let transfer = self.with_rng_seed(raft.trigger().transfer_leader(to)).await;
        transfer.map_err(ConsensusError::raft)?;
        if self
            .wait_for_metrics(|metrics| {
                metrics
                    .current_leader
                    .is_some_and(|leader| leader != self.id())
            })
            .await
        {
            Ok(())
        } else {
            Err(ConsensusError::NotTakenOver(to))
        }
    }

    /// Waits for at most a commit timeout until these nodes have the log up to the index `goal`.
    async fn wait_for_replication(&self, ids: &BTreeSet<NodeId>, goal: Option<u64>) -> bool {
        self.wait_for_metrics(|metrics| ids.iter().all(|id| replicated_index(metrics, *id) >= goal))
            .await
    }

    /// Waits for at most a commit timeout until the metrics satisfy `is_so`.
    pub(super) async fn wait_for_metrics(&self, is_so: impl Fn(&Metrics) -> bool) -> bool {
        let mut metrics = self.raft().metrics();
        let wait = async {
            while !is_so(&metrics.borrow_watched()) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        let limit: Duration = self.shared.timing.commit_timeout();
        tokio::time::timeout(limit, wait).await.unwrap_or(false)
    }

    fn metrics(&self) -> Metrics {
        self.raft().metrics().borrow_watched().clone()
    }
}

/// Index of the last entry that a node is known to have.
fn replicated_index(metrics: &Metrics, id: NodeId) -> Option<u64> {
    if metrics.id == id {
        return metrics.last_log_index;
    }
    Some(metrics.replication.as_ref()?.get(&id)?.as_ref()?.index)
}

fn learners(metrics: &openraft::RaftMetrics<TypeConfig>) -> BTreeSet<NodeId> {
    metrics
        .membership_config
        .membership()
        .non_write_voter_ids()
        .collect()
}
