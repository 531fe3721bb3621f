//! The members that this node should [probe](crate::probes), and the leader's finding on itself.

use std::collections::BTreeSet;

use tokio::sync::Notify;

use larder_base::clock::RunTime;
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::NodeId;

/// The members to probe in the next round.
#[derive(Default)]
pub(crate) struct Suspects {
    /// The streams to them are slow.
    pub(crate) own: BTreeSet<NodeId>,
    /// The probes of other nodes have named them.
    pub(crate) of_others: BTreeSet<NodeId>,
}

/// The state that the streams and the probes share.
#[derive(Default)]
pub(crate) struct Suspicions {
    suspects: Mutex<Suspects>,
    added: Notify,
    well_since: Mutex<Option<RunTime>>,
}

impl Suspicions {
    /// Records that the stream to a member is slow.
    pub(crate) fn add_own(&self, id: NodeId) {
        self.suspects.lock().own.insert(id);
        self.added.notify_one();
    }

    /// Records the suspects of another node.
    pub(crate) fn add_of_other(&self, ids: &[NodeId]) {
        let known = &mut self.suspects.lock().of_others;
        for id in ids {
            if known.len() < CLUSTER_NODES_MAX && known.insert(*id) {
                self.added.notify_one();
            }
        }
    }

    /// Waits for a new suspect.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> Suspects {
        std::mem::take(&mut self.suspects.lock())
    }

    /// The begin of the last round, if the leader has found this node well in it.
    pub(crate) fn well_since(&self) -> Option<RunTime> {
        *self.well_since.lock()
    }

    pub(crate) fn set_well_since(&self, began: Option<RunTime>) {
        *self.well_since.lock() = began;
    }
}
