//! Published messages between nodes: batches of this node's clients go to all other members, over
//! separate connections.
//!
//! Each member has a bounded queue, and a task that sends one batch after the other. A member that
//! is unreachable or too slow loses messages, and never delays the others. Batches are numbered. A
//! receiver accepts a batch only from a current member, and only if its number is higher than the
//! last one. So a replaced connection cannot deliver old batches. Messages of a publisher may be
//! lost, but are never duplicated or reordered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::state::{DedupFilter, PeerQueues};
use crate::limits::{
    PUBSUB_COALESCE, PUBSUB_COALESCE_AFTER, PUBSUB_PEER_QUEUE_BYTES, PUBSUB_PEER_QUEUE_MAX,
};
use crate::node::Node;
use crate::rpc::client::RpcClient;
use crate::rpc::message::{self, RpcRequest};
use crate::transport::frame::PeerHello;
use larder_cluster_rules::id::NodeId;
use larder_hub::Hub;
use larder_hub::pubsub::forward::{Batch, ForwardCounts, Scope};

/// Forwards the messages that clients of this node publish. `shared` tells the status how much
/// waits in the queues.
pub(crate) async fn forward(node: Arc<Node>, shared: Arc<PeerQueues>) {
    let mut queues: BTreeMap<NodeId, PeerQueue> = BTreeMap::new();
    let mut tables = node.ownership().subscribe();
    let mut number = 0;
    let mut has_coalesced = false;

    loop {
        let outgoing = &node.hub().pubsub.forward;
        // With long queues, a pause makes the next batch larger.
        let coalesces = !has_coalesced
            && queues
                .values()
                .any(|queue| queue.queued_batches() >= PUBSUB_COALESCE_AFTER);

        tokio::select! {
            biased;
            changed = tables.changed() => {
                if changed.is_err() {
                    return;
                }

                // A process that the cluster has declared dead joins again at once, and keeps its
                // subscribers.
                let has_departed = node.local().has_left() && !is_member(&node);
                node.hub().pubsub.set_departed(has_departed, &node.hub().clients);

                sync_queues(&node, &mut queues);
                shared.set_budgets(
                    queues.iter().map(|(id, queue)| (*id, Arc::clone(&queue.byte_budget))).collect(),
                );
                let has_gateways = queues.values().any(|queue| queue.has_gateway);
                outgoing.set_peers(!queues.is_empty(), has_gateways);
                update_event_receivers(&node);
            }
            () = sleep(PUBSUB_COALESCE), if coalesces => has_coalesced = true,
            Batch { scope, messages, records } = outgoing.next_outgoing(), if !coalesces => {
                has_coalesced = false;
                number += 1;
                let request = RpcRequest::Publish { number, messages, scope };
                let body = Bytes::from(message::encode(&request, &records));

                for (id, queue) in &queues {
                    let is_receiver = match scope {
                        Scope::Cluster => true,
                        Scope::Shard => queue.has_gateway,
                        Scope::Events => node.event_receivers.lock().contains(*id),
                    };
                    if is_receiver {
                        queue.try_push(&outgoing.counts, &body, messages);
                    }
                }

                // Published messages must not starve the replication, which shares this thread.
                yield_now().await;
            }
        }
    }
}

/// Records and forwards keyspace events if the gateway of another member wants them. It may lock
/// each shard.
pub(crate) fn update_event_receivers(node: &Node) {
    let hub = node.hub();
    // The lock is held to the end, so that an earlier result cannot replace a later one.
    let mut receivers = node.event_receivers.lock();
    let has_receivers = receivers.update(&node.ownership().table(), node.process());
    hub.pubsub.forward.set_has_event_receivers(has_receivers);
    hub.keyspace_events
        .set_has_remote_receivers(&hub.keyspace, has_receivers);
}

/// Whether the slot table lists this process as present. Other nodes exchange messages only with
/// such a one.
fn is_member(node: &Node) -> bool {
    node.ownership().table().is_current(node.process())
}

/// Opens a queue to each other member, and closes those to former members.
fn sync_queues(node: &Arc<Node>, queues: &mut BTreeMap<NodeId, PeerQueue>) {
    let table = node.ownership().table();
    let is_member = is_member(node);
    let is_receiver = |id: NodeId| {
        is_member && id != node.id() && table.member(id).is_some_and(|member| member.is_present())
    };
    queues.retain(|id, _| is_receiver(*id));
    for member in table.members.iter().filter(|member| is_receiver(member.id)) {
        let queue = queues
            .entry(member.id)
            .or_insert_with(|| PeerQueue::open(node, member.id));
        queue.has_gateway = member.client_address.gateway_port != 0;
    }
}

/// Queue to one member. After its end, queued batches are still sent.
struct PeerQueue {
    queue: mpsc::Sender<QueuedBatch>,
    byte_budget: Arc<Semaphore>,
    /// Clients of a gateway may subscribe to any shard channel.
    has_gateway: bool,
}

struct QueuedBatch {
    body: Bytes,
    messages: u64,
    _permit: OwnedSemaphorePermit,
}

impl PeerQueue {
    fn open(node: &Arc<Node>, to: NodeId) -> Self {
        let (queue, batches) = mpsc::channel(PUBSUB_PEER_QUEUE_MAX);
        tokio::spawn(deliver(
            Arc::clone(node.hub()),
            Arc::clone(node.rpc()),
            to,
            batches,
        ));
        Self {
            queue,
            byte_budget: Arc::new(Semaphore::new(PUBSUB_PEER_QUEUE_BYTES)),
            has_gateway: false,
        }
    }

    fn queued_batches(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// Queues a batch, or drops it if the queue is full.
    fn try_push(&self, counts: &ForwardCounts, body: &Bytes, messages: u64) {
        let permit = Arc::clone(&self.byte_budget).try_acquire_many_owned(body.len() as u32);
        let is_queued = permit.is_ok_and(|permit| {
            self.queue
                .try_send(QueuedBatch {
                    body: body.clone(),
                    messages,
                    _permit: permit,
                })
                .is_ok()
        });
        if !is_queued {
            counts.dropped.fetch_add(messages, Ordering::Relaxed);
        }
    }
}

/// Sends the batches of a queue until it is closed and empty.
async fn deliver(
    hub: Arc<Hub>,
    rpc: Arc<RpcClient>,
    to: NodeId,
    mut batches: mpsc::Receiver<QueuedBatch>,
) {
    let counts = &hub.pubsub.forward.counts;
    while let Some(QueuedBatch {
        body,
        messages,
        _permit,
    }) = batches.recv().await
    {
        let count = match rpc.publish(to, body).await {
            Ok(()) => &counts.sent,
            Err(error) => {
                tracing::debug!("dropped {messages} published messages: {error}");
                &counts.dropped
            }
        };
        count.fetch_add(messages, Ordering::Relaxed);
    }
}

/// Delivers batch `number` of another node to this node's subscribers, unless `filter` refuses it.
pub(crate) fn receive(
    hub: &Hub,
    filter: &DedupFilter,
    from: &PeerHello,
    number: u64,
    scope: Scope,
    messages: u64,
    records: Bytes,
) {
    // Node ids are random, so any 8 bytes spread the nodes over the workers.
    let spread = from
        .node_id
        .0
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let is_accepted = filter.accept(&hub.cluster.router.view().table, from, number)
        && hub.pubsub.forward.receive(spread, scope, records);

    let counts = &hub.pubsub.forward.counts;
    let count = if is_accepted {
        &counts.received
    } else {
        &counts.refused
    };
    count.fetch_add(messages, Ordering::Relaxed);
}
