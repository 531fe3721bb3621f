//! Restart: a node that shuts down with a snapshot gives its slots up without a copy, and keeps its keys (R17).
//!
//! It pauses all its slots until their replicas have every write. Then one change of the slot table removes it like a
//! dead node: replicas take over, other slots get interim owners, and the table remembers its old copies.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::{SlotTable, TableChange};
use crate::hub::cluster::AdminError;
use crate::peer::control::drain::pass_vote_on;
use crate::peer::control::linger::Linger;
use crate::peer::node::Node;
use crate::peer::replication::handover::HandOver;
use crate::peer::rpc::message::RpcRequest;

/// Time limit for leaving the slot table. After it the node stops as a member, with its snapshot.
const LEAVE_MS: u64 = 5_000;
/// Longest wait until the other nodes have the new table. A node with the old table redirects clients back to
/// this node. That loop exhausts a client's retries within milliseconds.
const ANNOUNCE_MS: u64 = 1_500;
/// Pause before a retry.
const RETRY_MS: u64 = 20;

/// Leaves the cluster for a restart, and redirects clients for a while.
///
/// # Errors
/// The node is still a member, or does not know.
pub async fn announce(node: &Arc<Node>) -> Result<(), AdminError> {
    let config = node.hub().config.load();
    let deadline_ms = node.clock().boot_ns() / 1_000_000
        + config.cluster_drain_timeout.min(config.cluster_restart_grace) * 1_000;
    // An undecided proposal must keep the slots paused, also after this function has returned.
    let mut task = tokio::spawn({
        let node = Arc::clone(node);
        async move {
            leave(&node).await?;
            linger(&node, deadline_ms).await;
            Ok(())
        }
    });
    let ended = match timeout(Duration::from_millis(LEAVE_MS), &mut task).await {
        Ok(ended) => ended,
        Err(_) if is_member(node) => return Err(AdminError::NoLeader),
        Err(_) => task.await,
    };
    ended.map_err(|_| AdminError::Stopping)?
}

fn is_member(node: &Node) -> bool {
    node.ownership().table().current_member(node.id(), node.incarnation()).is_some()
}

async fn leave(node: &Arc<Node>) -> Result<(), AdminError> {
    while node.hub().shutdown_signal.requested().is_some() {
        let table = node.ownership().table();
        table.current_member(node.id(), node.incarnation()).ok_or(AdminError::NotAMember)?;
        table.check_restart(node.id()).map_err(AdminError::Rejected)?;
        let hand_over = HandOver::to_any_replica(node, table.owned_slots(node.id()));
        if let Ok(pause) = hand_over.pause().await {
            node.ownership().note_replicated(hand_over.slots());
            node.ownership().set_announcing(hand_over.slots().clone());
            let has_left = propose(node, &table).await;
            if has_left {
                install_everywhere(node).await;
            }
            node.ownership().set_announcing(SlotSet::default());
            drop(pause);
            if has_left {
                tracing::info!(
                    "left {} slots to the other nodes until this node has restarted",
                    hand_over.slots().len()
                );
                return Ok(());
            }
        }
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
    Err(AdminError::Stopping)
}

/// Proposes the restart until there is a later table than `table`, which decides it. Returns whether the node has left.
async fn propose(node: &Node, table: &SlotTable) -> bool {
    let grace_ms = (node.hub().config.load().cluster_restart_grace * 1_000) as u32;
    let change = TableChange::Restart {
        id: node.id(),
        incarnation: node.incarnation(),
        grace_ms,
        known: table.version,
    };
    // Otherwise the node would register again as soon as it sees its removal.
    node.local().set_left();
    while node.ownership().table().full_version() == table.full_version() {
        match node.tables().submit(change.clone()).await {
            Ok(version) => node.tables().wait_for_version(version).await,
            Err(_) => node.tables().refresh().await,
        }
    }
    let has_left = !is_member(node);
    if !has_left {
        node.local().rejoin();
    }
    has_left
}

/// Waits a moment until all members have the current table.
async fn install_everywhere(node: &Arc<Node>) {
    let table = node.ownership().table();
    let limit = Duration::from_millis(ANNOUNCE_MS);
    let mut calls = JoinSet::new();
    let encoded: Arc<[u8]> = postcard::to_allocvec(&*table).unwrap_or_default().into();
    for member in &table.members {
        let node = Arc::clone(node);
        let id = member.id;
        let encoded = Arc::clone(&encoded);
        // The leader sends the table, too.
        calls.spawn(
            async move { drop(node.rpc().call(id, &RpcRequest::InstallTable, &encoded, limit).await) },
        );
    }
    drop(timeout(limit, calls.join_all()).await);
}

async fn linger(node: &Arc<Node>, deadline_ms: u64) {
    let mut linger = Linger::new(node.clock().boot_ns() / 1_000_000);
    pass_vote_on(node).await;
    while !linger.is_over(node, Some(deadline_ms)) {
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
    node.local().set_departed();
}
