//! Script synchronization for new nodes: the first of the older nodes sends them its scripts and libraries, so
//! that their own clients find them, too.
//!
//! If that node has no gateway or fails, each other node sends them when a request needs them. Bound:
//! [`GATEWAY_SCRIPT_SYNC_TRIES`] attempts for each new node.

use std::collections::HashSet;
use std::rc::Rc;
use std::task::Waker;

use crate::base::limits::GATEWAY_SCRIPT_SYNC_TRIES;
use crate::cluster::id::NodeId;
use crate::hub::Hub;
use crate::resp::reply::Proto;
use crate::server::gateway::call::ReplyNotifier;
use crate::server::gateway::pool::{UpstreamPool, client_address};
use crate::server::gateway::script_sync::sync_all;

/// Known nodes, and the new ones that still need scripts.
pub struct NewNodes {
    known: HashSet<NodeId>,
    /// With the number of attempts left.
    pending: Vec<(NodeId, u32)>,
    notifier: Rc<ReplyNotifier>,
}

impl Default for NewNodes {
    fn default() -> Self {
        let notifier = ReplyNotifier::new(Waker::noop().clone());
        Self { known: HashSet::new(), pending: Vec::new(), notifier }
    }
}

impl NewNodes {
    /// Finds nodes that have joined since the last call and sends them scripts and libraries.
    pub fn sync_new(&mut self, hub: &Hub, pool: &UpstreamPool) {
        let view = hub.cluster.router.view();
        let members: HashSet<NodeId> = view.table.present().map(|member| member.id).collect();
        if members != self.known {
            // A node that sees the cluster for the first time has nothing to send.
            let oldest = members.intersection(&self.known).min();
            if oldest == Some(&view.node_id) {
                let new = members.difference(&self.known);
                self.pending.extend(new.map(|id| (*id, GATEWAY_SCRIPT_SYNC_TRIES)));
            }
            self.known = members;
        }
        self.pending.retain_mut(|(id, tries)| {
            let Some(member) = view.table.member(*id) else { return false };
            *tries -= 1;
            let upstream = pool.shared_upstream(client_address(member), Proto::Resp2);
            !sync_all(hub, &upstream, &self.notifier) && *tries > 0
        });
    }
}
