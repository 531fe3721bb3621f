//! Duplicate nodes: two processes with one node id, because one of them has a copy of the other's
//! directory (R17).
//!
//! A process cannot tell a copy from a restart by its files. So it is the member's address in the
//! slot table that decides: while another process of the node answers there, the new one is a
//! duplicate node.
//!
//! - The other nodes refuse the connections of a duplicate node and ignore its address, so it takes
//!   no part in Raft, gossip or the slot table. They send it their table, because it may have none.
//! - A duplicate node exits, and so does a process that the table has replaced by a later one.
//! - After a restart the address is closed or belongs to the new process, which costs one
//!   handshake. A firewall that rejects the connections of all nodes to the member looks the same.
//! - If the address is silent, the new process votes, because all machines may have new addresses.
//!   It takes the place of the member only when that one's lease has expired.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;
use crate::rpc::abridged;
use crate::rpc::message::{self, RpcRequest};
use crate::tick;
use crate::transport::pool::Destination;
use larder_cluster_rules::id::{NodeProcess, Occupant};
use larder_cluster_rules::slot_table::{Member, SlotTable};

/// Time between two attempts to reach a silent member.
const RETRY: Duration = Duration::from_secs(1);

/// The relation of a process to the member with its id, if that is another process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Succession {
    /// The member's process has ended.
    Successor,
    /// The member's address does not answer.
    Unknown,
    /// Another process of the node answers there.
    DuplicateNode,
    /// The member is a later process.
    Replaced,
}

/// The member with the id of a process, unless it is that process.
pub(crate) fn other_process(table: &SlotTable, process: NodeProcess) -> Option<&Member> {
    table
        .member(process.id)
        .filter(|member| member.incarnation != process.incarnation)
}

async fn succession(node: &Node, member: &Member, process: NodeProcess) -> Succession {
    if member.incarnation > process.incarnation {
        return Succession::Replaced;
    }
    match node.rpc().pool().identify(member.peer_address).await {
        // It need not be the member: the table of a copy is older than the last restart of its
        // original.
        Occupant::Process(found) | Occupant::Forwarded(found)
            if found.id == process.id && found != process =>
        {
            Succession::DuplicateNode
        }
        Occupant::Process(_) | Occupant::Forwarded(_) | Occupant::None => Succession::Successor,
        Occupant::Unknown => Succession::Unknown,
    }
}

/// Whether a process may speak for its node.
pub(crate) async fn is_admitted(node: &Node, process: NodeProcess) -> bool {
    let table = node.ownership().newest();
    match other_process(&table, process) {
        Some(member) if member.is_present() || member.incarnation > process.incarnation => {
            matches!(
                succession(node, member, process).await,
                Succession::Successor | Succession::Unknown
            )
        }
        _ => true,
    }
}

/// Decides on a connection of the process at `address`. A refused one gets the slot table, which
/// shows it the reason.
pub(crate) async fn admit(node: Arc<Node>, process: NodeProcess, address: SocketAddr) -> bool {
    let is_admitted = is_admitted(&node, process).await;
    if !is_admitted {
        let table = abridged::encode(&node.ownership().newest(), None);
        let update = message::encode(&RpcRequest::TableUpdate, &table);
        node.rpc()
            .pool()
            .notify(Destination::node(address, process.id), update);
    }
    is_admitted
}

/// Allows this process to take the place of its predecessor in the slot table, or ends it with the
/// reason.
pub(crate) async fn watch(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let other = other_process(&table, node.process());
        if let Some(member) = other.filter(|member| !node.local().may_replace(member))
            && let Err(reason) = wait_for_end(&node, member).await
        {
            return node.hub().shutdown_signal.fail(reason);
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until a member with the id of this node serves no more, and allows its replacement.
///
/// # Errors
/// This process must end, for this reason.
async fn wait_for_end(node: &Node, member: &Member) -> Result<(), String> {
    let id = member.id.short();
    let address = member.peer_address;
    let advice = "because one of them has a copy of the other's dir; to add a node, start it with an empty dir";

    // A snapshot shows that its process has stopped (R15), and so does a process that has its
    // address.
    let has_stopped = node.ownership().predecessor() == Some(member.incarnation)
        || address == node.local().peer_address();
    let is_leased = |table: &SlotTable| {
        table
            .present()
            .any(|now| now.joined_at == member.joined_at && now.id == member.id)
    };

    let mut tables = node.ownership().subscribe();
    loop {
        match succession(node, member, node.process()).await {
            Succession::DuplicateNode => {
                return Err(format!(
                    "node {id} runs already at {address}: two processes have its id, {advice}"
                ));
            }
            Succession::Replaced => {
                return Err(format!(
                    "node {id} was replaced by its process at {address}: both have its id, {advice}"
                ));
            }
            Succession::Unknown if !has_stopped => {
                let reason = format!(
                    "waiting for the lease of this node's last process at {address} to expire"
                );
                node.local().set_status_reason(reason);
                if tick::wait_for(RETRY, tables.wait_for(|table| !is_leased(table)))
                    .await
                    .is_some()
                {
                    break;
                }
            }
            Succession::Unknown | Succession::Successor => break,
        }
    }

    node.local().allow_replacement(member);
    Ok(())
}
