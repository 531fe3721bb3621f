//! Fencing of gateways: a node that was declared dead does nothing more for its old clients (R19).
//!
//! They have given up, and have gone on at another node. So the owners end the links of that node,
//! with their blocked commands. When the node itself learns of its death, it ends the connections
//! of its gateway, also those that it has not accepted yet, and all its links. The client port has
//! no fence, because it forwards nothing, and redirects the requests for lost slots.
//!
//! Each connection checks its [`Fence`] before it acts. All of one process share the fence, so
//! the work of the control thread does not depend on their number.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::Hub;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::NodeProcess;

/// Tells a connection that it must end at once.
#[derive(Clone, Debug, Default)]
pub struct Fence(Arc<FenceState>);

#[derive(Debug, Default)]
struct FenceState {
    is_closed: AtomicBool,
    has_closed: Notify,
}

impl Fence {
    /// Whether its process has been declared dead since the fence was taken.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Acquire)
    }

    /// Waits until the fence is closed. For listeners only, because the control thread wakes each
    /// task that waits here.
    pub async fn wait_until_closed(&self) {
        let has_closed = self.0.has_closed.notified();
        if !self.is_closed() {
            has_closed.await;
        }
    }
}

/// The fences in use: at most one for each process with a link to this node, and one for this
/// node's gateway.
#[derive(Debug, Default)]
pub struct Fences {
    /// `None` stands for this node's gateway.
    open: Mutex<Vec<(Option<NodeProcess>, Fence)>>,
    has_closed: Notify,
}

impl Fences {
    /// The fence for a listener or an upstream of this node's gateway.
    pub fn own(&self) -> Fence {
        self.find_or_add(None)
    }

    /// The fence for a link from this process. The caller must check afterwards that the process is
    /// not dead already.
    pub fn of_link(&self, from: NodeProcess) -> Fence {
        self.find_or_add(Some(from))
    }

    fn find_or_add(&self, process: Option<NodeProcess>) -> Fence {
        let mut open = self.open.lock();
        if let Some((_, fence)) = open.iter().find(|(known, _)| *known == process) {
            return fence.clone();
        }
        open.retain(|(_, fence)| Arc::strong_count(&fence.0) > 1);
        let fence = Fence::default();
        open.push((process, fence.clone()));
        fence
    }

    /// Closes the fence of a `dead` process, or all fences if that is this node's `own` process.
    pub fn close(&self, dead: NodeProcess, own: NodeProcess) {
        for (_, fence) in self
            .open
            .lock()
            .extract_if(.., |(known, _)| dead == own || *known == Some(dead))
        {
            fence.0.is_closed.store(true, Ordering::Release);
            fence.0.has_closed.notify_waiters();
            self.has_closed.notify_one();
        }
    }

    /// Waits until a fence was closed since the last call. For one task, which wakes the
    /// connections.
    pub async fn wait_for_closing(&self) {
        self.has_closed.notified().await;
    }
}

impl Hub {
    /// Whether the gateway may send a write to another node. Without a lease, this node may be dead
    /// without knowing it, unless it has stopped or left by itself.
    #[inline]
    pub fn may_forward_writes(&self, has_lease: bool) -> bool {
        has_lease || self.cluster.router.is_stopped() || self.pubsub.has_departed()
    }
}
