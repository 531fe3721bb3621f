//! The nodes for which a request of the gateway has just timed out.

use std::collections::HashMap;
use std::time::Duration;

use larder_base::clock::RunTime;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::NodeId;

/// An outage counts as ended when no request has failed for this long.
const QUIET: Duration = Duration::from_secs(1);

/// Time of the last failed request, by the node that it has waited for; `None` for slots
/// without an owner.
#[derive(Debug, Default)]
pub struct Outages(Mutex<HashMap<Option<NodeId>, RunTime>>);

impl Outages {
    /// Whether a request that began to wait at `since` has met an outage that has already failed
    /// another one.
    pub fn lasts(&self, node: Option<NodeId>, since: RunTime) -> bool {
        self.0
            .lock()
            .get(&node)
            .is_some_and(|failed_at| since < *failed_at + QUIET)
    }

    /// Records a failed request, and forgets the outages that have ended.
    pub fn record(&self, node: Option<NodeId>, now: RunTime) {
        let mut outages = self.0.lock();
        outages.retain(|_, failed_at| now < *failed_at + QUIET);
        outages.insert(node, now);
    }
}
