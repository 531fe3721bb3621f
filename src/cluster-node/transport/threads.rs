//! The threads of a node: one for Raft and the leases, one for the decisions on its slots, and some
//! for the keys, changes and published messages that travel between nodes.

use std::future::{Future, pending};
use std::panic::resume_unwind;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};

use larder_cluster_rules::id::NodeId;

/// The runtimes of a node, each of which has one thread. Clones share them.
#[derive(Clone)]
pub struct NodeThreads {
    raft: Handle,
    control: Handle,
    /// Never empty.
    replication: Arc<[Handle]>,
}

impl NodeThreads {
    /// The current runtime is that of the control thread. It also does the work of each kind of
    /// thread that the node lacks.
    pub fn new(mut replication: Vec<Handle>) -> Self {
        let control = Handle::current();
        if replication.is_empty() {
            replication.push(control.clone());
        }
        Self {
            raft: control.clone(),
            control,
            replication: replication.into(),
        }
    }

    /// Adds a Raft thread.
    pub fn with_raft(self, raft: Handle) -> Self {
        Self { raft, ..self }
    }

    /// The thread of Raft, gossip, leases and the control connections. It never waits for a shard.
    pub(crate) fn raft(&self) -> &Handle {
        &self.raft
    }

    /// The thread that decides on this node's slots and copies. No other one installs slot tables.
    pub fn control(&self) -> &Handle {
        &self.control
    }

    /// Number of replication threads.
    pub fn count(&self) -> usize {
        self.replication.len()
    }

    /// A replication thread. Successive numbers select them in turn.
    pub fn replication(&self, number: usize) -> &Handle {
        &self.replication[number % self.count()]
    }

    /// The replication thread that receives from a node. Ids are random, so the nodes spread over
    /// the threads.
    pub(crate) fn receiving(&self, from: NodeId) -> &Handle {
        self.applying(from, 0)
    }

    /// The replication thread that applies the stream of one sender of a node.
    pub(crate) fn applying(&self, from: NodeId, sender: u8) -> &Handle {
        self.replication(usize::from(from.0[0]) + usize::from(sender))
    }

    /// The replication thread that sends to a node: the next one after that which receives from it.
    pub(crate) fn sending(&self, to: NodeId) -> &Handle {
        self.replication(usize::from(to.0[0]) + 1)
    }
}

/// Runs `work` on a thread, and waits for its result. The work is cancelled if the caller stops
/// waiting.
pub(crate) async fn run_on<R: Send + 'static>(
    thread: &Handle,
    work: impl Future<Output = R> + Send + 'static,
) -> R {
    let mut task = JoinSet::new();
    task.spawn_on(work, thread);
    task_result(task.join_next().await.expect("the set has a task")).await
}

/// The result of a task that has ended. Its panic continues in the caller.
pub(crate) async fn task_result<R>(joined: Result<R, JoinError>) -> R {
    match joined.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The node is shutting down, and drops this task, too.
        Err(Err(_)) => pending().await,
    }
}
