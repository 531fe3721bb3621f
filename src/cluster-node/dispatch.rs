//! RPC server: passes the requests and notifications of other nodes to the parts that handle them.
//!
//! The cluster secret authenticates peers, but the content of their messages is not trusted. An
//! undecodable request gets [`RpcResponse::Malformed`], and an undecodable notification is counted.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::sync::{Semaphore, mpsc};

use super::node::Node;
use super::pubsub::state::DedupFilter;
use crate::control::bootstrap::{ReceivedBootstrapMessage, sender_identity};
use crate::control::{duplicate_nodes, recovery};
use crate::limits::{PEER_INFLIGHT_BYTES, PEER_INFLIGHT_MIN_BYTES};
use crate::probes;
use crate::pubsub::{forwarding, subscriber_counts};
use crate::replication::journals::differences;
use crate::reports;
use crate::rpc::abridged;
use crate::rpc::message::{self, CopyRequest, LeaseRequest, RpcRequest, RpcResponse};
use crate::transport::frame::PeerHello;
use crate::transport::net::BoxFuture;
use crate::transport::noise::DisconnectReason;
use crate::transport::peer_error::PeerError;
use crate::transport::pool::RequestHandler;
use crate::transport::stream_link::StreamLink;
use crate::transport::threads::run_on;
use crate::transport::threads::task_result;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_table::{FullVersion, TableChange};
use larder_hub::cluster::links::Link;
use larder_raft::ProposeError;

/// Bytes of the requests that the Raft thread has passed to other threads. They may wait there for
/// a slow command, and must leave room on their connections for Raft and the leases.
const DEFERRED_REQUESTS_BYTES: usize = PEER_INFLIGHT_BYTES / 2;

/// Handles the messages of other nodes; see the module.
pub(crate) struct RpcServer {
    node: Arc<Node>,
    bootstrap_messages: mpsc::Sender<ReceivedBootstrapMessage>,
    pubsub_filter: DedupFilter,
    /// The part of [`DEFERRED_REQUESTS_BYTES`] that is free.
    room_for_requests: Arc<Semaphore>,
}

impl RpcServer {
    /// Creates the server of a node. The bootstrap task receives from `bootstrap_messages`.
    pub(crate) fn new(
        node: Arc<Node>,
        bootstrap_messages: mpsc::Sender<ReceivedBootstrapMessage>,
    ) -> Self {
        Self {
            node,
            bootstrap_messages,
            pubsub_filter: DedupFilter::default(),
            room_for_requests: Arc::new(Semaphore::new(DEFERRED_REQUESTS_BYTES)),
        }
    }
}

impl RequestHandler for RpcServer {
    fn admits(&self, from: &PeerHello) -> BoxFuture<'static, bool> {
        Box::pin(duplicate_nodes::admit(
            Arc::clone(&self.node),
            from.process(),
            from.peer_addr,
        ))
    }

    fn reserve_link(&self, from: &PeerHello) -> Option<mpsc::OwnedPermit<Link>> {
        if self.node.ownership().table().lists_as_dead(from.process()) {
            return None;
        }
        self.node.hub().cluster.gateway_links.reserve()
    }

    fn serve_stream(
        &self,
        from: NodeProcess,
        sender: u8,
        link: StreamLink,
    ) -> BoxFuture<'static, DisconnectReason> {
        let receiver = Arc::clone(self.node.receiver());
        Box::pin(async move {
            // If this future is dropped, the task still applies what it has acknowledged.
            let (_wanted, dismissal) = oneshot::channel();
            let serving = tokio::spawn(async move {
                receiver
                    .serve_stream(from, usize::from(sender), link, dismissal)
                    .await
            });
            let Err(end) = task_result(serving.await).await;
            end
        })
    }

    fn call(&self, from: &PeerHello, body: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let body = Bytes::from(body);
        let Some((request, payload)) = message::decode::<RpcRequest>(&body) else {
            return Box::pin(ready(message::encode(&RpcResponse::Malformed, &[])));
        };

        // Each request has its thread, whatever the connection.
        let threads = self.node.threads();
        let is_on_raft_thread = !from.class.carries_client_data();
        let other_thread = if request.is_for_raft_thread() {
            (!is_on_raft_thread).then(|| threads.raft().clone())
        } else if request.works_on_keys() {
            is_on_raft_thread.then(|| threads.receiving(from.node_id).clone())
        } else {
            Some(threads.control().clone())
        };

        let deferred_bytes = if is_on_raft_thread && other_thread.is_some() {
            body.len().max(PEER_INFLIGHT_MIN_BYTES) as u32
        } else {
            0
        };
        let Ok(room) = Arc::clone(&self.room_for_requests).try_acquire_many_owned(deferred_bytes)
        else {
            let response = RpcResponse::Refused("the node is busy".to_owned());
            return Box::pin(ready(message::encode(&response, &[])));
        };

        let node = Arc::clone(&self.node);
        let from = from.process();
        let payload = body.slice_ref(payload);
        let handling = async move {
            let (response, payload) = handle_request(&node, from, request, &payload).await;
            drop(room);
            message::encode(&response, &payload)
        };
        match other_thread {
            Some(thread) => Box::pin(async move { run_on(&thread, handling).await }),
            None => Box::pin(handling),
        }
    }

    fn notify(&self, from: &PeerHello, body: Vec<u8>) {
        if self.node.gossip().receive(from, &body) {
            return;
        }

        let Some((request, payload)) = message::decode::<RpcRequest>(&body) else {
            return self
                .node
                .rpc()
                .pool()
                .peer_errors()
                .record(PeerError::Undecodable, from.peer_addr);
        };

        match request {
            RpcRequest::Publish {
                number,
                messages,
                scope,
            } => {
                let start = body.len() - payload.len();
                let records = Bytes::from(body).slice(start..);
                let filter = &self.pubsub_filter;
                forwarding::receive(
                    self.node.hub(),
                    filter,
                    from,
                    number,
                    scope,
                    messages,
                    records,
                );
            }
            RpcRequest::TableUpdate => {
                self.node.tables().receive_payload(payload);
            }
            RpcRequest::Progress(progress) => self.node.note_progress(from.process(), progress),
            RpcRequest::Bootstrap(message) => {
                // Dropped when the queue is full: the bootstrap protocol repeats its messages.
                let _ = self
                    .bootstrap_messages
                    .try_send((sender_identity(from), message));
            }
            _ => {}
        }
    }
}

async fn handle_request(
    node: &Arc<Node>,
    process: NodeProcess,
    request: RpcRequest,
    payload: &[u8],
) -> (RpcResponse, Vec<u8>) {
    let from = process.id;
    let response = match request {
        RpcRequest::Raft => return (RpcResponse::Raft, node.consensus().handle(payload).await),
        RpcRequest::RenewLease(request) => {
            if request.id == from {
                node.signs_of_life.record(process, node.run_time());
            }
            return relay_or_grant_lease(node, from, request).await;
        }
        RpcRequest::FetchTable { newer_than } => return newer_table(node, newer_than),
        // Only a recovery sends this as a call. The leader's broadcast arrives in `notify`.
        RpcRequest::TableUpdate => return recovery::handle_announcement(node, from, payload),
        RpcRequest::GetReport => return reports::answer(node.hub()).await,
        RpcRequest::GetSavedSlots => RpcResponse::SavedSlots(node.hub().saved_slots()),
        RpcRequest::ShareTable => {
            if !node.tables().receive_payload(payload) {
                return (RpcResponse::Malformed, Vec::new());
            }
            node.ownership().install_newest();
            RpcResponse::Done
        }
        RpcRequest::Propose(change) => propose(node, change).await,
        RpcRequest::RelayProposal(change) => relay_proposal(node, change).await,
        RpcRequest::Probe { suspects } => {
            node.suspicions.add_of_other(&suspects);
            RpcResponse::Done
        }
        RpcRequest::ReportPaths(report) => probes::answer_report(node, from, report).await,
        RpcRequest::EventDemand(notice) => {
            node.event_receivers
                .lock()
                .record(&node.ownership().table(), process, notice);
            forwarding::update_event_receivers(node);
            RpcResponse::Done
        }
        RpcRequest::Subscribers(notice) => subscriber_counts::receive(node, process, notice),
        RpcRequest::GetAlive { within_ns } => {
            let since = node.run_time() - Duration::from_nanos(within_ns);
            let mut alive = node.signs_of_life.since(since);
            alive.push(node.process());
            RpcResponse::Alive(alive)
        }
        RpcRequest::GetVoters => {
            RpcResponse::Voters(node.consensus().status().borrow().voters.clone())
        }
        RpcRequest::Attach { table, .. }
        | RpcRequest::PrepareCopy(CopyRequest { table, .. })
        | RpcRequest::PrepareHandOver { table, .. } => {
            let own = node.ownership().newest().full_version();
            if table > own {
                node.tables().fetch(from, own).await;
            }
            node.ownership().install_newest();
            answer_primary(node, process, &request, payload).await
        }
        RpcRequest::Checkpoints { .. } | RpcRequest::ChangedKeys { .. } => {
            differences::respond(node.hub(), &request)
                .await
                .unwrap_or(RpcResponse::Malformed)
        }
        RpcRequest::Checksums { .. }
        | RpcRequest::SampleKeys { .. }
        | RpcRequest::KeyChecksums { .. }
        | RpcRequest::CopyRecords { .. }
        | RpcRequest::OfferDictionary
        | RpcRequest::CompleteCopy { .. } => answer_primary(node, process, &request, payload).await,
        RpcRequest::Bootstrap(_) | RpcRequest::Publish { .. } | RpcRequest::Progress(_) => {
            RpcResponse::Malformed
        }
    };
    (response, Vec::new())
}

/// Answers as a replica, unless the slot table lists another process of this node. The primary
/// means that one, and would take this one's response for the state of that one's copies.
async fn answer_primary(
    node: &Node,
    from: NodeProcess,
    request: &RpcRequest,
    payload: &[u8],
) -> RpcResponse {
    if duplicate_nodes::other_process(&node.ownership().table(), node.process()).is_some() {
        return RpcResponse::Refused(
            "the slot table lists another process of the replica".to_owned(),
        );
    }
    node.receiver().handle(from, request, payload).await
}

/// Relays a lease request to the leader if this node does not lead (R11), but only once.
async fn relay_or_grant_lease(
    node: &Arc<Node>,
    from: NodeId,
    request: LeaseRequest,
) -> (RpcResponse, Vec<u8>) {
    let leader = node.consensus().status().borrow().leader;
    match leader {
        Some(leader) if leader != node.id() && from == request.id && leader != from => {
            let timeout = node.local().lease() / 4;
            match node
                .rpc()
                .call(leader, &RpcRequest::RenewLease(request), &[], timeout)
                .await
            {
                Ok(reply) => (reply.response, reply.payload),
                Err(_) => (RpcResponse::NotLeader(Some(leader)), Vec::new()),
            }
        }
        _ => node.handle_lease_request(request).await,
    }
}

/// Passes a change on to the leader (R11). The leader does not pass it on again.
async fn relay_proposal(node: &Arc<Node>, change: TableChange) -> RpcResponse {
    let leader = node.consensus().status().borrow().leader;
    let Some(leader) = leader.filter(|leader| *leader != node.id()) else {
        return propose(node, change).await;
    };
    let timeout = node.local().patience() / 2;
    let request = RpcRequest::Propose(change);
    let response = node.rpc().ask(leader, &request, timeout).await;
    response.unwrap_or(RpcResponse::NotLeader(None))
}

async fn propose(node: &Arc<Node>, change: TableChange) -> RpcResponse {
    // Only an operator may start a recovery, and only at the node itself. Bootstrap is allowed
    // while there is no cluster: the voters of an unfinished bootstrap belong to the node that all
    // others have promised.
    if matches!(change, TableChange::Recover { .. }) {
        return RpcResponse::Malformed;
    }
    match node
        .tables()
        .batches
        .propose(node.consensus(), change)
        .await
    {
        Ok(result) => RpcResponse::Proposed(result),
        Err(ProposeError::NotLeader { leader }) => RpcResponse::NotLeader(leader),
        Err(ProposeError::Lost | ProposeError::Timeout) => {
            RpcResponse::Refused("the outcome of the change is unknown".to_owned())
        }
    }
}

fn newer_table(node: &Arc<Node>, version: FullVersion) -> (RpcResponse, Vec<u8>) {
    let table = node.ownership().newest();
    if table.full_version() <= version {
        return (RpcResponse::Done, Vec::new());
    }
    (RpcResponse::Table, abridged::encode(&table, Some(version)))
}
