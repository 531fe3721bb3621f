//! State of the forwarding of published messages: the queues to other nodes, the receivers of
//! keyspace events, and the filter for received batches.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::limits::PUBSUB_PEER_QUEUE_BYTES;
use crate::rpc::message::DemandNotice;
use crate::transport::frame::PeerHello;
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_table::{Member, SlotTable};

/// Free bytes in the queue to each member.
#[derive(Debug, Default)]
pub(crate) struct PeerQueues {
    byte_budgets: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl PeerQueues {
    /// Bytes in the queue to a member that its connection has not taken yet.
    pub(crate) fn queued_bytes(&self, to: NodeId) -> u64 {
        let budgets = self.byte_budgets.lock();
        budgets.get(&to).map_or(0, |budget| {
            (PUBSUB_PEER_QUEUE_BYTES - budget.available_permits()) as u64
        })
    }

    /// Sets the members with a queue, and the free bytes in each.
    pub(crate) fn set_budgets(&self, budgets: BTreeMap<NodeId, Arc<Semaphore>>) {
        *self.byte_budgets.lock() = budgets;
    }
}

/// The members that get this node's keyspace events: those with a gateway that has not declined
/// them.
#[derive(Debug, Default)]
pub(crate) struct EventReceivers {
    /// The last notice of each process, which this node's table may not list yet. From
    /// [`CLUSTER_NODES_MAX`] entries on, only those of members are kept.
    notices: BTreeMap<NodeProcess, DemandNotice>,
    receivers: BTreeSet<NodeId>,
}

impl EventReceivers {
    /// Keeps a notice for the next [update](Self::update), unless a later one has overtaken it.
    pub(crate) fn record(&mut self, table: &SlotTable, from: NodeProcess, notice: DemandNotice) {
        if self.notices.len() >= CLUSTER_NODES_MAX {
            self.notices.retain(|process, _| table.lists(*process));
        }
        if self
            .notices
            .get(&from)
            .is_none_or(|known| known.number < notice.number)
        {
            self.notices.insert(from, notice);
        }
    }

    /// Finds the receivers of the events of the process `own`. Returns whether there are any.
    pub(crate) fn update(&mut self, table: &SlotTable, own: NodeProcess) -> bool {
        let joined_at = table
            .current_member(own.id, own.incarnation)
            .map(|member| member.joined_at);
        let declines = |notice: &DemandNotice| {
            !notice.is_wanted && Some(notice.receiver_joined_at) == joined_at
        };
        let is_receiver = |member: &&Member| {
            member.id != own.id
                && member.client_address.gateway_port != 0
                && !self.notices.get(&member.process()).is_some_and(declines)
        };
        self.receivers = table
            .present()
            .filter(is_receiver)
            .map(|member| member.id)
            .collect();
        !self.receivers.is_empty()
    }

    /// Whether the last update has found this member.
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.receivers.contains(&id)
    }
}

/// Filter for batches of published messages: incarnation and number of the last accepted batch of
/// each node.
#[derive(Debug, Default)]
pub(crate) struct DedupFilter {
    last_accepted: Mutex<HashMap<NodeId, (u64, u64)>>,
}

impl DedupFilter {
    /// Whether batch `number` must be delivered: its sender is a member, and no later batch was
    /// accepted. Accepting a batch rules out all earlier ones.
    pub(crate) fn accept(&self, table: &SlotTable, from: &PeerHello, number: u64) -> bool {
        let is_member = from.cluster == table.cluster
            && from.cluster.is_bootstrapped()
            && table.is_current(from.process());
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
    use super::{DedupFilter, DemandNotice, EventReceivers};
    use crate::transport::frame::{LinkClass, PeerHello};
    use larder_cluster_rules::id::ClusterId;
    use larder_cluster_rules::slot_table::examples::{member, table_of};

    #[test]
    fn only_a_current_notice_declines_events() {
        let mut table = table_of(2);
        let [own, other] = [0, 1].map(|at| table.members[at].process());
        let receiver_joined_at = table.members[0].joined_at;
        let mut receivers = EventReceivers::default();
        table.members[1].client_address.gateway_port = 6380;
        assert!(
            receivers.update(&table, own),
            "the gateway has not declined yet"
        );
        for (number, is_wanted, is_sent) in [(2, true, true), (1, false, true), (3, false, false)] {
            receivers.record(
                &table,
                other,
                DemandNotice {
                    number,
                    receiver_joined_at,
                    is_wanted,
                },
            );
            assert_eq!(
                receivers.update(&table, own),
                is_sent,
                "after notice {number}"
            );
        }
        let mut returned = table.clone();
        returned.members[0].joined_at = receiver_joined_at.next();
        assert!(
            receivers.update(&returned, own),
            "this node may have missed a notice"
        );
        table.members[1].incarnation += 1;
        assert!(
            receivers.update(&table, own),
            "the notice is that of an earlier process"
        );
    }

    #[test]
    fn only_new_batches_of_members_are_accepted() {
        let table = table_of(2);
        let hello = |number: u8, incarnation: u64, cluster: ClusterId| PeerHello {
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
        assert!(
            [5, 6, 9]
                .into_iter()
                .all(|number| filter.accept(&table, &one, number))
        );
        assert!(!filter.accept(&table, &one, 9), "a repeated batch");
        assert!(!filter.accept(&table, &one, 7), "a late batch");
        let other = hello(0, member(0).incarnation, table.cluster);
        assert!(
            filter.accept(&table, &other, 1),
            "each node has its own numbers"
        );
        assert!(
            !filter.accept(&table, &hello(7, current, table.cluster), 1),
            "not a member"
        );
        assert!(
            !filter.accept(&table, &hello(1, current + 1, table.cluster), 99),
            "another process of the node"
        );
        assert!(
            !filter.accept(&table, &hello(1, current, ClusterId(77)), 99),
            "another cluster"
        );
        let mut later = table.clone();
        for known in &mut later.members {
            known.incarnation += 1;
        }
        assert!(
            filter.accept(&later, &hello(1, current + 1, table.cluster), 1),
            "a new process starts at 1"
        );
        assert!(!filter.accept(&later, &one, 100), "the previous process");
    }
}
