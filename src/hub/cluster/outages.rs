//! The nodes for which a request of the gateway has just timed out.

use std::collections::HashMap;

use larder_base::lock::Mutex;
use larder_cluster::id::NodeId;

/// An outage counts as ended when no request has failed for this long.
const QUIET_MS: u64 = 1_000;

/// Monotonic time of the last failed request, by the node that it has waited for; `None` for slots
/// without an owner.
#[derive(Debug, Default)]
pub struct Outages(Mutex<HashMap<Option<NodeId>, u64>>);

impl Outages {
    /// Whether a request that waits since `since_ms` has met an outage that has already failed
    /// another one.
    pub fn lasts(&self, node: Option<NodeId>, since_ms: u64) -> bool {
        self.0
            .lock()
            .get(&node)
            .is_some_and(|failed_ms| since_ms < failed_ms + QUIET_MS)
    }

    /// Records a failed request, and forgets the outages that have ended.
    pub fn record(&self, node: Option<NodeId>, now_ms: u64) {
        let mut outages = self.0.lock();
        outages.retain(|_, failed_ms| now_ms < *failed_ms + QUIET_MS);
        outages.insert(node, now_ms);
    }
}
