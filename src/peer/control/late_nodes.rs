//! Nodes that return late after a restart of all nodes.
//!
//! The first quorum would declare them dead, which can invalidate the only copy of some keys. So a leader that has
//! restarted itself waits for them during `cluster-restart-grace`. Their slots are not served in that time.

use std::collections::BTreeSet;

use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::slot_table::SlotTable;
use crate::peer::node::Node;

/// The peers that have come back since this node restarted.
pub struct LateNodes {
    /// End of the grace period on the boot clock; 0 for a process without a snapshot.
    deadline_ns: u64,
    /// Processes that gossip has reported as alive, by id and incarnation.
    seen: BTreeSet<NodeProcess>,
    logged: BTreeSet<NodeId>,
}

impl LateNodes {
    /// Call it before the node registers.
    pub fn new(node: &Node) -> Self {
        let grace_ns = node.hub().config.load().cluster_restart_grace * 1_000_000_000;
        let deadline_ns = node.ownership().predecessor().map_or(0, |_| node.clock().boot_ns() + grace_ns);
        Self { deadline_ns, seen: BTreeSet::new(), logged: BTreeSet::new() }
    }

    /// Records the processes that are alive now.
    pub fn update(&mut self, node: &Node) {
        if node.clock().boot_ns() < self.deadline_ns {
            let view = node.gossip().view().borrow().clone();
            let alive = view.peers.values().filter(|peer| peer.alive);
            self.seen.extend(alive.map(|peer| NodeProcess { id: peer.id, incarnation: peer.incarnation }));
        }
    }

    /// Whether a process without a lease should stay a member. It must have stopped before this one started, and own
    /// slots that no returned replica can take over.
    pub fn is_awaited(&mut self, node: &Node, table: &SlotTable, process: NodeProcess) -> bool {
        let has_returned = |id: NodeId| id == node.id() || self.seen.iter().any(|seen| seen.id == id);
        let has_successor = |slot: u16| table.in_sync(slot).any(|member| has_returned(member.id));
        let is_awaited = node.clock().boot_ns() < self.deadline_ns
            && !self.seen.contains(&process)
            && table.owned_ranges(process.id).any(|range| !has_successor(range.start));
        if is_awaited && self.logged.insert(process.id) {
            tracing::warn!(
                "waiting for node {} to restart, for at most cluster-restart-grace",
                process.id.short()
            );
        }
        is_awaited
    }
}
