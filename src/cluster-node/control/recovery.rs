//! Recovery after the loss of the quorum (`CLUSTER RECOVER`), and the fencing of the old
//! generation, so that two generations never serve the same slot.
//!
//! An operator sends the command to a surviving node. This node starts a new generation from its
//! slot table, as the only voter ([`recover`]).
//!
//! A lease belongs to a generation. A leader grants it after a quorum of the generation's voters
//! has confirmed the leadership, and only to nodes with a slot table of the same generation. The
//! lease ends at once when its holder receives a table of a later generation. A leader that knows a
//! later generation grants nothing. So two generations could only serve the same slot if a node of
//! the old one has not heard of the new one. These rules prevent that:
//!
//! - A recovery first waits for twice the longest lease of any member. All older leases have then
//!   expired. If a leader grants this node a lease in that time, the recovery is aborted.
//! - A new leader sends its slot table to all members before it grants a lease
//!   ([`is_newest_generation`]). Members of an earlier generation end their leases before they
//!   respond. A member of a later generation responds with its table, which the new leader then
//!   follows. So a majority of old voters that returns with its disks learns of the recovery before
//!   it serves. Of two simultaneous recoveries, one ends before the other grants leases.
//! - A leader that held a lease a moment ago skips that step: the time without a leader was too
//!   short for a recovery. So a dead leader is replaced without a delay.
//!
//! One case remains: a majority of the old voters is alive, connected, and unreachable for all
//! nodes of the new generation. No node can detect that. The operator has declared these voters
//! dead.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::rpc::abridged;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::slots::ownership::SlotOwnership;
use crate::transport::threads::run_on;
use larder_base::limits::PEER_BACKOFF;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{Member, SlotTable};
use larder_hub::cluster::AdminError;
use larder_raft::Consensus;

/// Period of the checks for a leader during a recovery.
const POLL: Duration = Duration::from_millis(100);
/// Pause before the table is sent again to a member that did not respond.
const RETRY: Duration = Duration::from_millis(50);

/// Leaves the Raft group of an earlier generation when a later one is known. This node never votes
/// in the earlier one again.
pub(crate) async fn fence_old_generation(consensus: Consensus, ownership: Arc<SlotOwnership>) {
    let mut tables = ownership.subscribe_to_newest();
    loop {
        let generation = tables.borrow_and_update().generation;
        if let Err(error) = consensus.join_generation(generation).await {
            tracing::debug!("cannot join the later generation: {error}");
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

/// Whether this node, a new leader with `table`, may grant leases: no member may know a later
/// generation.
///
/// Asks all members, unless a recovery is impossible. A member that does not respond within
/// `response_timeout` is skipped.
pub(crate) async fn is_newest_generation(node: &Arc<Node>, table: &SlotTable) -> bool {
    let leased_until = node.hub().cluster.router.lease_until();
    // The last lease was requested less than two lease lengths ago.
    let is_seamless = node.boot_time() < leased_until + node.local().lease();
    if !is_seamless {
        let asked_at = node.boot_time();
        announce_table(node, table).await;
        // A leader of another generation may have granted leases until it got the table.
        node.consensus().assume_earlier_leases();
        let took = node.boot_time().since(asked_at);
        if took.saturating_sub(node.local().lease()) > response_timeout(node) {
            // The process was suspended in between, so the responses may be outdated.
            return false;
        }
    }
    node.ownership().newest().generation <= table.generation
}

/// Time for the response of a member: a quarter of a lease, and the longest backoff of a
/// connection.
fn response_timeout(node: &Node) -> Duration {
    node.local().lease() / 4 + *PEER_BACKOFF.end()
}

/// Sends `table` to all other members, and receives later tables from their responses.
async fn announce_table(node: &Arc<Node>, table: &SlotTable) {
    let encoded: Arc<[u8]> = abridged::encode(table, None).into();
    let limit = response_timeout(node);
    let mut requests = JoinSet::new();
    for id in table
        .present()
        .map(|member| member.id)
        .filter(|id| *id != node.id())
    {
        let rpc = Arc::clone(node.rpc());
        let encoded = Arc::clone(&encoded);
        requests.spawn(timeout(limit, async move {
            loop {
                match rpc
                    .call(id, &RpcRequest::TableUpdate, &encoded, limit)
                    .await
                {
                    Ok(reply) => return reply,
                    // During a backoff a connection fails at once.
                    Err(_) => sleep(RETRY).await,
                }
            }
        }));
    }
    while let Some(reply) = requests.join_next().await {
        if let Ok(Ok(reply)) = reply {
            node.tables().receive_payload(&reply.payload);
        }
    }
}

/// Handles the table of a new leader. Responds with this node's table if that is of a later
/// generation.
pub(crate) fn handle_announcement(
    node: &Arc<Node>,
    leader: NodeId,
    payload: &[u8],
) -> (RpcResponse, Vec<u8>) {
    let Some(table) = node.tables().decode(payload) else {
        return (RpcResponse::Malformed, Vec::new());
    };
    let newest = node.ownership().newest();
    if newest.generation > table.generation {
        return (RpcResponse::Table, abridged::encode(&newest, None));
    }
    node.tables().receive(&table);
    node.tables()
        .leader_hint
        .set_leader(node.id(), Some(leader));
    (RpcResponse::Done, Vec::new())
}

/// Starts a new generation from this node's slot table, with this node as the only voter.
///
/// # Errors
/// There is a leader, another node has recovered the cluster, or this node has no table or cannot
/// write its state.
pub(crate) async fn recover(node: &Arc<Node>) -> Result<(), AdminError> {
    let before = node.ownership().newest();
    if !before.cluster.is_bootstrapped() || node.local().has_left() {
        return Err(AdminError::NotAMember);
    }
    wait_for_leases_to_expire(node, &before).await?;
    let table = node.ownership().newest();
    if table.generation != before.generation {
        return Err(AdminError::HasLeader);
    }
    // Raft starts anew on the thread of this call.
    let consensus = node.consensus().clone();
    let recovering = async move { consensus.recover((*table).clone()).await };
    run_on(node.threads().raft(), recovering)
        .await
        .map_err(|error| AdminError::Recovery(error.to_string()))?;
    Ok(())
}

/// Waits until all leases granted before the call have expired; see the module.
async fn wait_for_leases_to_expire(node: &Arc<Node>, table: &SlotTable) -> Result<(), AdminError> {
    let longest = table
        .members
        .iter()
        .map(Member::lease)
        .fold(node.local().lease(), Duration::max);
    let began = node.boot_time();
    while node.boot_time() < began + 2 * (longest + longest / 10) {
        // The end of a lease counts from its request.
        if node.hub().cluster.router.lease_until() >= began + node.local().lease() {
            return Err(AdminError::HasLeader);
        }
        sleep(POLL).await;
    }
    Ok(())
}
