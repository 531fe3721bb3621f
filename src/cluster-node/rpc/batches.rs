//! The leader commits the waiting proposals of primaries as one version of the slot table.
//!
//! After a crash, each primary makes several such proposals, and each version goes to all members.
//! So the pause between two batches grows with the size of the cluster. The first batch after a
//! quiet time does not wait.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use larder_base::limits::{CLUSTER_NODES_MAX, CLUSTER_NODES_SUPPORTED};
use larder_base::lock::Mutex;
use larder_cluster_rules::slot_table::{Batch, ChangeResult, TableChange};
use larder_raft::{Consensus, ProposeError};

/// After a batch, the leader waits this long times the number of members before it commits another
/// hand-over.
const HAND_OVER_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);
/// The removal of a replica waits this much longer than a hand-over, unless it can join the batch
/// of one.
const REMOVAL_PAUSE_PER_MEMBER: Duration = Duration::from_millis(2);
/// A replica that joins an in-sync set is the least urgent, and waits this much longer than a
/// removal.
const JOIN_PAUSE_PER_MEMBER: Duration = Duration::from_millis(15);

type Outcome = Result<ChangeResult, ProposeError>;

#[derive(Default)]
struct Waiting {
    batch: Batch,
    /// At most [`CLUSTER_NODES_MAX`].
    proposers: Vec<oneshot::Sender<Outcome>>,
}

/// The proposals that wait at the leader.
#[derive(Default)]
pub(crate) struct Batches {
    waiting: Mutex<Waiting>,
    has_arrival: Notify,
}

impl Batches {
    /// As [`Consensus::propose`]. The version of a batch may lack a proposal that did not fit.
    pub(crate) async fn propose(&self, consensus: &Consensus, change: TableChange) -> Outcome {
        let (proposer, outcome) = oneshot::channel();
        match self.add(change, proposer) {
            Some(change) => consensus.propose(change).await,
            None => outcome.await.unwrap_or(Err(ProposeError::Lost)),
        }
    }

    /// Returns the change if it cannot join the next batch.
    fn add(&self, change: TableChange, proposer: oneshot::Sender<Outcome>) -> Option<TableChange> {
        let mut waiting = self.waiting.lock();
        let left_out = if waiting.proposers.len() < CLUSTER_NODES_MAX {
            waiting.batch.add(change)
        } else {
            Some(change)
        };
        if left_out.is_none() {
            waiting.proposers.push(proposer);
            self.has_arrival.notify_one();
        }
        left_out
    }

    /// Commits one batch after the other.
    pub(crate) async fn run(self: Arc<Self>, consensus: Consensus) {
        loop {
            self.wait_for(|batch| *batch != Batch::default()).await;
            let Waiting { batch, proposers } = std::mem::take(&mut *self.waiting.lock());
            let outcome = consensus.propose(TableChange::Batch(batch)).await;
            // Longer pauses would come close to the time limit of the proposers.
            let members = consensus
                .table()
                .borrow()
                .members
                .len()
                .min(CLUSTER_NODES_SUPPORTED) as u32;
            for proposer in proposers {
                // It may have given up.
                let _ = proposer.send(outcome);
            }
            if outcome.is_ok() {
                sleep(HAND_OVER_PAUSE_PER_MEMBER * members).await;
                let _ = timeout(
                    REMOVAL_PAUSE_PER_MEMBER * members,
                    self.wait_for(Batch::has_hand_over),
                )
                .await;
                let is_awaited = |batch: &Batch| batch.has_hand_over() || batch.has_removal();
                let _ = timeout(JOIN_PAUSE_PER_MEMBER * members, self.wait_for(is_awaited)).await;
            }
        }
    }

    async fn wait_for(&self, is_due: impl Fn(&Batch) -> bool) {
        while !is_due(&self.waiting.lock().batch) {
            self.has_arrival.notified().await;
        }
    }
}
