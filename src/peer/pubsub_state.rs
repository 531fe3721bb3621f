//! State of the forwarding of published messages: the queues to other nodes, and the filter for received
//! batches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::transport::frame::PeerHello;
use larder_base::limits::{CLUSTER_NODES_MAX, PUBSUB_PEER_QUEUE_BYTES};
use larder_base::lock::Mutex;
use larder_cluster::id::NodeId;
use larder_cluster::slot_table::SlotTable;

/// Free bytes in the queue to each member.
#[derive(Debug, Default)]
pub(crate) struct PeerQueues {
    byte_budgets: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl PeerQueues {
    /// Bytes in the queue to a member that its connection has not taken yet.
    pub(crate) fn queued_bytes(&self, to: NodeId) -> u64 {
        let budgets = self.byte_budgets.lock();
        budgets.get(&to).map_or(0, |budget| (PUBSUB_PEER_QUEUE_BYTES - budget.available_permits()) as u64)
    }

    /// Sets the members with a queue, and the free bytes in each.
    pub(crate) fn set_budgets(&self, budgets: BTreeMap<NodeId, Arc<Semaphore>>) {
        *self.byte_budgets.lock() = budgets;
    }
}

/// Filter for batches of published messages: incarnation and number of the last accepted batch of each node.
#[derive(Debug, Default)]
pub(crate) struct DedupFilter {
    last_accepted: Mutex<HashMap<NodeId, (u64, u64)>>,
}

impl DedupFilter {
    /// Whether batch `number` must be delivered: its sender is a member, and no later batch was accepted.
    /// Accepting a batch rules out all earlier ones.
    pub(crate) fn accept(&self, table: &SlotTable, from: &PeerHello, number: u64) -> bool {
        let is_member = from.cluster == table.cluster
            && from.cluster.is_bootstrapped()
            && table.current_member(from.node_id, from.incarnation).is_some();
        if !is_member {
            return false;
        }
        let mut last = self.last_accepted.lock();
        if last.len() >= CLUSTER_NODES_MAX && !last.contains_key(&from.node_id) {
            last.retain(|id, _| table.member(*id).is_some());
        }
        let known = last.entry(from.node_id).or_default();
        let is_new = (from.incarnation, number) > *known;
        if is_new {
            *known = (from.incarnation, number);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::DedupFilter;
    use crate::transport::frame::{LinkClass, PeerHello};
    use larder_base::format::FormatLevels;
    use larder_cluster::id::ClusterId;
    use larder_cluster::slot_table::examples::{member, table_of};

    #[test]
    fn only_new_batches_of_members_are_accepted() {
        let table = table_of(2);
        let hello = |number: u8, incarnation: u64, cluster: ClusterId| PeerHello {
            levels: FormatLevels::default(),
            class: LinkClass::Publish,
            node_id: member(number).id,
            incarnation,
            cluster,
            peer_addr: ([127, 0, 0, 1], 1).into(),
            dialed_addr: ([127, 0, 0, 1], 2).into(),
            cluster_name: String::new(),
        };
        let filter = DedupFilter::default();
        let current = member(1).incarnation;
        let one = hello(1, current, table.cluster);
        assert!([5, 6, 9].into_iter().all(|number| filter.accept(&table, &one, number)));
        assert!(!filter.accept(&table, &one, 9), "a repeated batch");
        assert!(!filter.accept(&table, &one, 7), "a late batch");
        let other = hello(0, member(0).incarnation, table.cluster);
        assert!(filter.accept(&table, &other, 1), "each node has its own numbers");
        assert!(!filter.accept(&table, &hello(7, current, table.cluster), 1), "not a member");
        assert!(
            !filter.accept(&table, &hello(1, current + 1, table.cluster), 99),
            "another process of the node"
        );
        assert!(!filter.accept(&table, &hello(1, current, ClusterId(77)), 99), "another cluster");
        let mut later = table.clone();
        for known in &mut later.members {
            known.incarnation += 1;
        }
        assert!(filter.accept(&later, &hello(1, current + 1, table.cluster), 1), "a new process starts at 1");
        assert!(!filter.accept(&later, &one, 100), "the previous process");
    }
}
