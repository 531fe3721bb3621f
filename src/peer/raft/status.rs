//! Raft status as this node sees it: a summary of openraft's metrics that rarely changes.
//!
//! The leader is a hint, at most one node timeout old: a follower has heard it, or a quorum has answered it.
//! Decisions that must be right need [`super::Consensus::confirm`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, ServerState};
use tokio::sync::watch;

use crate::cluster::generation::{Generation, Term};
use crate::cluster::id::NodeId;

use super::Timing;
use super::storage::RaftStorage;
use super::types::{Metrics, Raft};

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
    /// Voters are being replaced. A commit then needs a majority of the old voters and one of the new voters.
    pub is_joint: bool,
    /// Index of the last entry applied on this node.
    pub applied_index: u64,
    /// Reason that this node cannot vote: Raft has stopped, or its state file cannot be written at present.
    pub failure: Option<String>,
}

/// Updates `status` until the task is aborted.
pub(super) fn watch_metrics(
    raft: &Raft,
    id: NodeId,
    generation: Generation,
    timing: Timing,
    storage: &RaftStorage,
    status: &watch::Sender<RaftStatus>,
    leader_messages: &Arc<AtomicU64>,
) -> tokio::task::AbortHandle {
    let mut metrics = raft.metrics();
    let mut liveness = LeaderLiveness {
        messages: Arc::clone(leader_messages),
        last_count: leader_messages.load(Relaxed),
        silent_periods: SILENT_PERIODS,
    };
    let storage = storage.clone();
    let status = status.clone();
    let task = async move {
        let mut period = tokio::time::interval(timing.leader_lease() / SILENT_PERIODS);
        loop {
            let latest = metrics.borrow_watched().clone();
            let next = summarize(&latest, id, generation, timing, &storage, liveness.is_alive());
            let failed = latest.running_state.is_err();
            status.send_if_modified(|status| {
                let differs = *status != next;
                log_changes(status, &next, &storage);
                *status = next;
                differs
            });
            if failed {
                return;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { return },
                _ = period.tick() => liveness.tick(),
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
            tracing::debug!("node {} is the raft leader in term {}", is.short(), now.term);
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

/// Periods without a message after which a leader counts as silent. Together they last one leader lease.
const SILENT_PERIODS: u32 = 4;

/// Detects whether messages of a leader arrive.
struct LeaderLiveness {
    messages: Arc<AtomicU64>,
    last_count: u64,
    silent_periods: u32,
}

impl LeaderLiveness {
    fn tick(&mut self) {
        self.silent_periods += 1;
    }

    fn is_alive(&mut self) -> bool {
        let count = self.messages.load(Relaxed);
        if count != self.last_count {
            self.last_count = count;
            self.silent_periods = 0;
        }
        // The first period may be a short one.
        self.silent_periods <= SILENT_PERIODS
    }
}

fn summarize(
    metrics: &Metrics,
    id: NodeId,
    generation: Generation,
    timing: Timing,
    storage: &RaftStorage,
    is_heard: bool,
) -> RaftStatus {
    let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
    let learners = metrics.membership_config.membership().learner_ids().collect();
    let running = metrics.running_state.is_ok();
    let alone = voters.len() == 1 && voters.contains(&id);
    let answered = metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() <= timing.node_timeout());
    let is_leader = running && metrics.state == ServerState::Leader && (alone || answered);
    let failure = metrics.running_state.as_ref().err().map(ToString::to_string).or_else(|| storage.failure());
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
        applied_index: metrics.last_applied.map_or(0, |applied| applied.index),
        failure,
    }
}
