//! Drain: migrates all slots of a node to the others, after which it leaves the cluster. `CLUSTER UNDRAIN`
//! cancels it.
//!
//! Only the state in the slot table starts and ends a drain, so it makes no difference which node got the
//! request. The leader then migrates the slots. A node that shuts down drains itself first.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::slot_table::{ChangeError, Member, MembershipState, SlotTable, TableChange};
use crate::hub::cluster::AdminError;
use crate::peer::control::linger::Linger;
use crate::peer::node::Node;
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::peer::table_client::SubmitError;

/// Maximum time between two checks whether this node has to leave.
const CHECK_MS: u64 = 1_000;
/// Pause before a retry.
const RETRY_MS: u64 = 100;
/// Time limit for another node to vote in the place of a leaving one.
const DEMOTION_TIMEOUT_MS: u64 = 5_000;
/// Time without a target for the slots after which a drain fails. Enough for a replacement node that is
/// starting.
const NO_DRAIN_TARGET_MS: u64 = 5_000;
/// Time limit for an unfinished departure, and for the table that shows it, before the node joins again.
const REJOIN_MS: u64 = DEMOTION_TIMEOUT_MS + 5_000;
/// Time for which a change is submitted again if no leader responds.
const SUBMIT_RETRY_MS: u64 = 5_000;

/// Drains a node. For this node, waits until it has left, no other node can take the slots, or the drain is
/// cancelled.
pub async fn drain(node: &Arc<Node>, id: NodeId) -> Result<(), AdminError> {
    let table = node.ownership().table();
    let member = table.member(id).ok_or(AdminError::NotAMember)?.process();
    if !has_drain_target(&table, id) {
        return Err(AdminError::NoDrainTarget);
    }
    if id != node.id() {
        return submit_state(node, member, MembershipState::Draining).await.map(drop);
    }
    let process = node.process();
    loop {
        // Set first: a process that is not registered now registers as draining.
        node.local().set_state(MembershipState::Draining);
        let version = match submit_state(node, process, MembershipState::Draining).await {
            Ok(version) => Some(version),
            Err(AdminError::Rejected(ChangeError::Stale)) if !is_superseded(node) => None,
            Err(error) => {
                node.local().set_state(MembershipState::Active);
                return Err(error);
            }
        };
        let until_next_try = async {
            match version {
                Some(version) => until_cancelled(node, version).await,
                // It may register as active after all, by a request from before the drain.
                None => until_registered(node, process).await,
            }
        };
        let mut departed = node.local().departed();
        tokio::select! {
            biased;
            left = departed.wait_for(|departed| *departed) => {
                return left.map(drop).map_err(|_| AdminError::Stopping);
            }
            () = until_no_drain_target(node) => return Err(AdminError::NoDrainTarget),
            () = until_next_try => {}
        }
        let is_cancelled = version.is_some() || node.local().properties().state == MembershipState::Active;
        // A node that shuts down must migrate its slots, even if an operator has cancelled the drain at
        // another node.
        if is_cancelled && node.hub().shutdown_signal.requested().is_none() {
            return Ok(());
        }
    }
}

/// Waits until the slot table lists this process.
async fn until_registered(node: &Arc<Node>, NodeProcess { id, incarnation }: NodeProcess) {
    // The current table may be older than the removal of the process.
    node.tables().refresh().await;
    let mut tables = node.ownership().subscribe();
    let is_listed = |table: &Arc<SlotTable>| table.current_member(id, incarnation).is_some();
    if tables.wait_for(is_listed).await.is_err() {
        // The node is stopping, which the other branches report.
        pending::<()>().await;
    }
}

/// Waits until the slot table lists this node as active, after `version` listed it as draining.
async fn until_cancelled(node: &Arc<Node>, version: Option<u64>) {
    let mut tables = node.ownership().subscribe();
    let mut has_drained = false;
    loop {
        let table = tables.borrow_and_update().clone();
        let state = table.current_member(node.id(), node.incarnation()).map(|member| member.state);
        has_drained |= state == Some(MembershipState::Draining)
            || version.is_some_and(|version| table.version >= version);
        if has_drained && state == Some(MembershipState::Active) {
            return;
        }
        if tables.changed().await.is_err() {
            // The node is stopping, which the other branches report.
            pending::<()>().await;
        }
    }
}

/// Whether another node than `from` can own slots.
fn has_drain_target(table: &SlotTable, from: NodeId) -> bool {
    let is_target = |other: &Member| other.weight > 0 && other.state == MembershipState::Active;
    table.members.iter().any(|other| other.id != from && is_target(other))
}

/// Waits until no other node could take this node's slots for [`NO_DRAIN_TARGET_MS`].
async fn until_no_drain_target(node: &Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut until = async |expected: bool| {
        while has_drain_target(&node.ownership().table(), node.id()) != expected {
            if tables.changed().await.is_err() {
                // The node is stopping, which the other branches report.
                pending::<()>().await;
            }
        }
    };
    loop {
        until(false).await;
        if timeout(Duration::from_millis(NO_DRAIN_TARGET_MS), until(true)).await.is_err() {
            return;
        }
    }
}

/// Cancels the drain of a node, which gets its share of the slots again. If this node has left already, it
/// joins again.
pub async fn undrain(node: &Arc<Node>, id: NodeId) -> Result<(), AdminError> {
    if id != node.id() {
        let table = node.ownership().table();
        let member = table.member(id).ok_or(AdminError::NotAMember)?.process();
        return submit_state(node, member, MembershipState::Active).await.map(drop);
    }
    if node.local().has_left() {
        let rejoined = timeout(Duration::from_millis(REJOIN_MS), rejoin(node)).await;
        return rejoined.unwrap_or(Err(AdminError::NoLeader));
    }
    match submit_state(node, node.process(), MembershipState::Active).await {
        // With an earlier table, `leave_when_drained` would set the state back to draining.
        Ok(Some(version)) => node.tables().wait_for_version(version).await,
        Ok(None) => {}
        // The slot table does not list this process now. It joins as active.
        Err(AdminError::Rejected(ChangeError::Stale)) if !is_superseded(node) => {}
        Err(error) => return Err(error),
    }
    node.local().set_state(MembershipState::Active);
    Ok(())
}

/// Joins the cluster again after the node has left it.
async fn rejoin(node: &Arc<Node>) -> Result<(), AdminError> {
    node.local().departed().wait_for(|departed| *departed).await.map_err(|_| AdminError::Stopping)?;
    // A table from before the departure would show this node as a draining member.
    while node.ownership().table().current_member(node.id(), node.incarnation()).is_some() {
        node.tables().refresh().await;
    }
    node.local().rejoin();
    Ok(())
}

/// Submits a new state for a process. Returns the table version with the change, or `None` if it has that
/// state already.
///
/// Without a response the change may still be committed, for instance when the leader is replaced. So the
/// slot table counts as the response, and the change is submitted again for [`SUBMIT_RETRY_MS`].
async fn submit_state(
    node: &Arc<Node>,
    NodeProcess { id, incarnation }: NodeProcess,
    state: MembershipState,
) -> Result<Option<u64>, AdminError> {
    let has_state = || {
        let table = node.ownership().table();
        table.current_member(id, incarnation).is_some_and(|member| member.state == state)
    };
    let until_ns = node.clock().boot_ns() + SUBMIT_RETRY_MS * 1_000_000;
    loop {
        match node.tables().submit(TableChange::SetMemberState { id, incarnation, state }).await {
            Ok(version) => return Ok(Some(version)),
            Err(SubmitError::Rejected(ChangeError::NoChange)) => return Ok(None),
            Err(SubmitError::Rejected(error)) => return Err(AdminError::Rejected(error)),
            Err(SubmitError::NoLeader) if has_state() => return Ok(None),
            Err(SubmitError::NoLeader) if node.clock().boot_ns() < until_ns => {
                sleep(Duration::from_millis(RETRY_MS)).await
            }
            Err(SubmitError::NoLeader) => return Err(AdminError::NoLeader),
        }
    }
}

/// Whether the slot table lists a later process of this node, so that this one cannot join again.
fn is_superseded(node: &Arc<Node>) -> bool {
    node.ownership().table().member(node.id()).is_some_and(|known| known.incarnation > node.incarnation())
}

/// Leaves the cluster after a drain, when this node has no slots and its [`Linger`] is over. After `CLUSTER UNDRAIN`
/// the node may join and drain again.
pub async fn leave_when_drained(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut linger = None;
    let mut deadline_ms = None;
    let mut has_drained = false;
    loop {
        let table = tables.borrow_and_update().clone();
        let state = table.current_member(node.id(), node.incarnation()).map(|member| member.state);
        let is_draining = state == Some(MembershipState::Draining);
        if is_draining {
            node.local().set_state(MembershipState::Draining);
        } else if has_drained && state == Some(MembershipState::Active) {
            // An operator has cancelled the drain at another node.
            node.local().set_state(MembershipState::Active);
        }
        has_drained = is_draining;
        let now_ms = node.clock().boot_ns() / 1_000_000;
        // Only the drain of a shutdown has a time limit.
        deadline_ms = node.hub().shutdown_signal.requested().map(|_| {
            deadline_ms.unwrap_or_else(|| now_ms + node.hub().config.load().cluster_drain_timeout * 1_000)
        });
        let is_empty = is_draining && table.merged_ranges(node.id()).is_empty();
        linger = is_empty.then(|| linger.unwrap_or_else(|| Linger::new(now_ms)));
        if linger.as_mut().is_some_and(|linger| linger.is_over(&node, deadline_ms)) {
            leave(&node).await;
            node.local().set_departed();
            if node.local().departed().wait_for(|departed| !*departed).await.is_err() {
                return;
            }
            linger = None;
            has_drained = false;
            continue;
        }
        let pause_ms = if linger.is_some() { RETRY_MS } else { CHECK_MS };
        let changed = timeout(Duration::from_millis(pause_ms), tables.changed()).await;
        if matches!(changed, Ok(Err(_))) {
            return;
        }
    }
}

/// Removes this node from the slot table, and waits a little until another node votes in its place.
async fn leave(node: &Arc<Node>) {
    node.local().set_left();
    let change = TableChange::Leave { id: node.id(), incarnation: node.incarnation() };
    while node.tables().submit(change.clone()).await == Err(SubmitError::NoLeader) {
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
    tracing::info!("migrated all slots; this node has left the cluster");
    pass_vote_on(node).await;
}

/// Waits a little until the leader has replaced this node as a voter. Other nodes should not miss this node's vote or
/// leadership.
pub(super) async fn pass_vote_on(node: &Arc<Node>) {
    if timeout(Duration::from_millis(DEMOTION_TIMEOUT_MS), until_demoted(node)).await.is_err() {
        tracing::warn!("no other node has taken over this node's vote in time");
    }
}

/// Waits until another node leads and reports that this node does not vote. Raft does not inform a former
/// voter.
async fn until_demoted(node: &Arc<Node>) {
    loop {
        if let Some(leader) = node.tables().probable_leader().filter(|leader| *leader != node.id()) {
            let timeout = Duration::from_millis(CHECK_MS);
            let reply = node.rpc().call(leader, &RpcRequest::GetVoters, &[], timeout).await;
            match reply.map(|reply| reply.response) {
                Ok(RpcResponse::Voters(voters)) if !voters.is_empty() && !voters.contains(&node.id()) => {
                    return;
                }
                Ok(_) => {}
                Err(_) => node.tables().leader_hint().set_leader(leader, None),
            }
        }
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
}
