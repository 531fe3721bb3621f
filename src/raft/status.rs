//! Raft status as this node sees it: a summary of openraft's metrics that rarely changes.
//!
//! The leader is a hint, at most one node timeout old: a follower has heard it, or a quorum has
//! answered it. Decisions that must be right need [`super::Consensus::confirm`].
//!
//! The task here also sends the leader's heartbeats, in place of openraft's timer. It sends them
//! when the node wakes for other work, and omits one after a confirmation. That saves many of the
//! wake-ups of an idle node.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::{Instant, ServerState};
use tokio::time::sleep;

use larder_cluster_rules::generation::{Generation, Term};
use larder_cluster_rules::id::NodeId;

use super::RaftInner;
use super::compaction::Compaction;
use super::storage::RaftStorage;
use super::types::{Metrics, Raft, TypeConfig};

/// Raft status of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// See [`super::Consensus::recover`].
    pub generation: Generation,
    /// A node leads at most once in each generation and term.
    pub term: Term,
    /// `None` while no leader is heard.
    pub leader: Option<NodeId>,
    /// This node is the leader, and a quorum answers it.
    pub is_leader: bool,
    pub is_voter: bool,
    /// Ascending. During a change of voters, the old and the new ones.
    pub voters: Vec<NodeId>,
    /// Nodes that receive the log and do not vote, ascending.
    pub learners: Vec<NodeId>,
    /// Voters are being replaced. A commit then needs a majority of the old voters and one of the
    /// new voters.
    pub is_joint: bool,
    /// This node does not know yet that the present voters are committed, so the former ones may
    /// still be needed.
    pub is_leaving_joint: bool,
    /// Index of the last entry applied on this node.
    pub applied_index: u64,
    /// Reason that this node cannot vote: Raft has stopped, or its state file cannot be written at
    /// present.
    pub failure: Option<String>,
}

/// Updates the status, sends heartbeats and compacts the log, until the task is aborted.
pub(super) fn watch_metrics(
    raft: Raft,
    generation: Generation,
    shared: Arc<RaftInner>,
) -> tokio::task::AbortHandle {
    let mut metrics = raft.metrics();
    let timing = shared.timing;

    let task = async move {
        let mut is_heard = false;
        let mut compaction = Compaction::default();
        let mut silence = pin!(sleep(timing.leader_stickiness()));
        let mut period = pin!(sleep(timing.heartbeat_pause()));
        let mut heartbeat_sent = TypeConfig::now();

        loop {
            let latest = metrics.borrow_watched().clone();
            let next = summarize(&latest, generation, &shared, is_heard);
            // Unlike the status, this includes a leader without a quorum, which needs heartbeats to
            // regain it.
            let is_leader = latest.state == ServerState::Leader;
            let has_lost_quorum = !next.is_leader && latest.last_quorum_acked.is_some();
            let has_learners = !next.learners.is_empty();
            let failed = latest.running_state.is_err();

            shared.status.send_if_modified(|status| {
                let differs = *status != next;
                log_changes(status, &next, &shared.storage);
                *status = next;
                differs
            });
            if failed {
                return;
            }

            compaction.advance(&raft, &latest, &shared.storage).await;

            tokio::select! {
                biased;
                () = shared.contact.notified() => {
                    is_heard = true;
                    silence.set(sleep(timing.leader_stickiness()));
                    // For a leader, the contact is a confirmation, which was a heartbeat to each
                    // voter but not to the learners.
                    if !has_learners {
                        period.set(sleep(timing.heartbeat()));
                    }
                }
                () = &mut silence, if is_heard => is_heard = false,
                // No event announces a failure of the storage, so the status is also updated
                // without messages.
                () = &mut period, if is_leader || !is_heard => {
                    period.set(sleep(timing.heartbeat_pause()));
                    // A leader without a quorum sends only one heartbeat in a node timeout. That
                    // leaves the followers that it still reaches the time to vote for another node.
                    let is_early = heartbeat_sent.elapsed() < timing.node_timeout();
                    if is_leader && !(has_lost_quorum && is_early) {
                        heartbeat_sent = TypeConfig::now();
                        // It fails only if Raft has stopped, which the metrics show.
                        let _ = raft.trigger().heartbeat().await;
                    }
                }
                changed = metrics.changed() => if changed.is_err() { return },
            }
        }
    };

    tokio::spawn(task).abort_handle()
}

/// Logs the changes of the leader, and a failure.
fn log_changes(before: &RaftStatus, now: &RaftStatus, storage: &RaftStorage) {
    match (before.leader, now.leader) {
        (Some(was), None) if now.is_voter => {
            tracing::debug!("lost contact with the raft leader, node {}", was.short());
        }
        (was, Some(is)) if was != Some(is) || before.term != now.term => {
            tracing::debug!(
                "node {} is the raft leader in term {}",
                is.short(),
                now.term
            );
        }
        _ => {}
    }
    // The storage logs its own failure.
    if let Some(failure) = &now.failure
        && storage.failure().is_none()
    {
        tracing::error!("raft stopped on this node: {failure}");
    }
}

fn summarize(
    metrics: &Metrics,
    generation: Generation,
    shared: &RaftInner,
    is_heard: bool,
) -> RaftStatus {
    let id = shared.id;
    let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
    let learners = metrics
        .membership_config
        .membership()
        .non_write_voter_ids()
        .collect();

    let running = metrics.running_state.is_ok();
    // The only voter is its own quorum, so it needs no answer.
    let alone = voters.len() == 1 && voters.contains(&id);
    let answered = metrics
        .last_quorum_acked
        .is_some_and(|acked| acked.elapsed() <= shared.timing.node_timeout());
    let is_leader = running && metrics.state == ServerState::Leader && (alone || answered);

    let failure = metrics
        .running_state
        .as_ref()
        .err()
        .map(ToString::to_string)
        .or_else(|| shared.storage.failure());

    RaftStatus {
        generation,
        term: Term(metrics.current_term),
        leader: match metrics.current_leader {
            Some(leader) if leader == id => is_leader.then_some(id),
            leader => leader.filter(|_| running && is_heard),
        },
        is_leader,
        is_voter: running && voters.contains(&id),
        voters: voters.into_iter().collect(),
        learners,
        is_joint: metrics.membership_config.get_joint_config().len() > 1,
        is_leaving_joint: metrics.committed_membership_config.get_joint_config().len() > 1,
        applied_index: metrics.last_applied.map_or(0, |applied| applied.index),
        failure,
    }
}
