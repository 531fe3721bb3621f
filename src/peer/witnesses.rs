//! Asks the [witnesses](larder_cluster::slot_table::witnesses) for the gateway's reads from
//! replicas, and answers the questions of other nodes. No message is sent while all primaries
//! answer.
//!
//! Each member has at most one open request, so one that does not respond delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::node::Node;
use crate::rpc::message::{RpcRequest, RpcResponse};
use larder_cluster::id::NodeId;
use larder_cluster::slot_table::witnesses::Statement;
use larder_hub::cluster::witnesses::Audience;

/// Pause before a member is asked again, so that a flood of reads leaves the control threads time
/// for leases.
const PAUSE_MS: u64 = 1;
/// The same after a request without a statement.
const FAILURE_PAUSE_MS: u64 = 50;

/// Passes the questions of the workers on to the members, as long as the node runs.
pub(crate) async fn ask_when_wanted(node: Arc<Node>) {
    let witnesses = &node.hub().cluster.witnesses;
    let mut last_asked: BTreeMap<NodeId, u64> = BTreeMap::new();
    let mut busy = BTreeSet::new();
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(Ok(id)) = requests.join_next() => {
                busy.remove(&id);
            }
            () = witnesses.wait_for_question() => {}
        }
        let table = node.ownership().table();
        let voters = node.tables().leader_hint().voters();
        last_asked.retain(|id, _| table.member(*id).is_some());
        witnesses.retain(|id| table.member(id).is_some());
        for id in table.present().map(|member| member.id) {
            let audience = if voters.contains(&id) {
                Audience::Voters
            } else {
                Audience::Members
            };
            let question = witnesses.last_question(audience);
            let last = last_asked.entry(id).or_default();
            if *last < question && busy.insert(id) {
                *last = question;
                witnesses.record_request(id, node.clock().mono_ns());
                requests.spawn(ask(Arc::clone(&node), id, question));
            }
        }
    }
}

/// Records the statement of a member. Returns its id when it may be asked again.
async fn ask(node: Arc<Node>, id: NodeId, question: u64) -> NodeId {
    let statement = if id == node.id() {
        Some(own_statement(&node))
    } else {
        fetch(&node, id).await
    };
    let pause_ms = if statement.is_some() {
        PAUSE_MS
    } else {
        FAILURE_PAUSE_MS
    };
    if let Some(statement) = statement {
        node.hub().cluster.witnesses.record(id, question, statement);
    }
    sleep(Duration::from_millis(pause_ms)).await;
    id
}

/// The statement of another node.
async fn fetch(node: &Node, id: NodeId) -> Option<Statement> {
    let timeout = Duration::from_nanos(node.local().lease_ns());
    let reply = node
        .rpc()
        .call(id, &RpcRequest::GetStatement, &[], timeout)
        .await
        .ok()?;
    let RpcResponse::Statement(statement) = reply.response else {
        return None;
    };
    Some(statement)
}

/// The statement of this node.
pub(crate) fn own_statement(node: &Node) -> Statement {
    Statement {
        log_end: node.consensus().log_end(),
        copies: node.ownership().replica_slots().to_ranges(),
    }
}
