//! Connection pool to other nodes: requests with replies, and notifications without.
//!
//! There is one connection for each address and class. It is opened on first use, reopened when
//! something is to be sent after it broke, and closed when idle. Requests share it, and replies are
//! matched by id. A request fails at once when its connection breaks, or when the peer was
//! unreachable and the backoff has not passed. No message is sent twice. After a loss or a timeout
//! it is unknown whether the peer served the request.
//!
//! Everything is bounded: connections, queued messages and bytes, and requests in flight in both
//! directions. When a queue is full, [`ConnectionPool::call`] waits within its timeout,
//! [`ConnectionPool::notify_with_backpressure`] waits until the message is sent or the connection
//! is lost, and [`ConnectionPool::notify`] drops the message.
//!
//! Connections that [carry keys or published messages](LinkClass::carries_client_data) run on the
//! replication threads, and all others on the Raft thread.
//!
//! An address does not identify a node. With [`Destination::node`] only the intended node gets the
//! message.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

use super::frame::{LinkClass, MessageKind};
use super::net::{Net, PeerListener};
use super::shared::{OutboundQueue, PoolState, QueuedMessage};
use super::stream_link::StreamLink;
use super::threads::NodeThreads;
use crate::limits::{PEER_HANDSHAKE, PEER_OUTBOUND_MAX, PEER_QUEUE_BYTES, PEER_QUEUE_MAX};
use crate::transport::connections::PeerConnectionState;
use crate::transport::noise::{self, ClusterSecret, Secrets, Traffic};
use crate::transport::peer_error::PeerErrorCounters;
use crate::transport::{gateway, inbound, outbound};
use larder_base::clock::Clock;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::{NodeId, NodeProcess, Occupant};
use larder_hub::cluster::links::DialRequest;

pub use super::shared::{Identity, LinkError, RequestHandler};

/// Address, expected node and link class of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destination {
    addr: SocketAddr,
    node: Option<NodeId>,
    class: LinkClass,
}

impl Destination {
    /// Sends to `node` only, and fails if another node uses the address.
    pub fn node(addr: SocketAddr, node: NodeId) -> Self {
        Self {
            addr,
            node: Some(node),
            class: LinkClass::Control,
        }
    }

    /// Selects another link class.
    pub fn with_class(self, class: LinkClass) -> Self {
        Self { class, ..self }
    }
}

/// Any node at the address, over a control connection.
impl From<SocketAddr> for Destination {
    fn from(addr: SocketAddr) -> Self {
        Self {
            addr,
            node: None,
            class: LinkClass::Control,
        }
    }
}

/// Handle to the connections of a node; clones share them. It needs a tokio runtime with time
/// enabled.
#[derive(Clone)]
pub struct ConnectionPool {
    inner: Arc<PoolState>,
}

impl ConnectionPool {
    /// Creates a pool without connections. The cluster name in `identity` and the secrets
    /// authenticate peers.
    pub fn new(
        net: Arc<dyn Net>,
        identity: watch::Receiver<Identity>,
        secrets: Secrets<'_>,
        clock: Clock,
        threads: NodeThreads,
    ) -> Self {
        let secret = identity.borrow().secret(secrets);
        let inner = Arc::new(PoolState {
            net,
            identity,
            secret: watch::Sender::new(secret),
            peer_errors: PeerErrorCounters::new(clock.clone()),
            control: Arc::default(),
            bulk: Arc::default(),
            publish: Arc::default(),
            outgoing: Mutex::default(),
            accepted: Mutex::default(),
            failed_addresses: Mutex::default(),
            connections: Arc::default(),
            clock,
            closed: watch::Sender::new(false),
            threads,
        });
        Self { inner }
    }

    /// The threads of the node.
    pub fn threads(&self) -> &NodeThreads {
        &self.inner.threads
    }

    /// Replaces the secrets. Connections that they no longer allow end, and this node opens its own
    /// ones again.
    pub fn set_secrets(&self, secrets: Secrets<'_>) {
        let secret = self.inner.identity.borrow().secret(secrets);
        self.inner.secret.send_replace(secret);
    }

    /// Sends a request and waits for its reply. `timeout` includes the time to connect.
    pub async fn call(
        &self,
        to: impl Into<Destination>,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, LinkError> {
        let calling = self.send(to.into(), MessageKind::Call, body.into());
        tokio::time::timeout(timeout, calling)
            .await
            .unwrap_or(Err(LinkError::Timeout))
    }

    /// Sends a message without a reply, and waits until it is written or known to be lost. A
    /// written message can still be lost if the connection breaks.
    ///
    /// # Errors
    /// The message was not sent.
    pub async fn notify_with_backpressure(
        &self,
        to: impl Into<Destination>,
        body: Bytes,
    ) -> Result<(), LinkError> {
        self.send(to.into(), MessageKind::Notification, body)
            .await
            .map(drop)
    }

    async fn send(
        &self,
        to: Destination,
        kind: MessageKind,
        body: Bytes,
    ) -> Result<Vec<u8>, LinkError> {
        if body.len() > to.class.body_max_bytes() {
            return Err(LinkError::TooLong);
        }
        let (queue, budget) = self.queue_to(to)?;
        let permit = budget
            .acquire_many_owned(cost(&body))
            .await
            .map_err(|_| LinkError::Closed)?;

        let (reply, replied) = oneshot::channel();
        let message = QueuedMessage {
            kind,
            node: to.node,
            body,
            reply: Some(reply),
            _permit: permit,
        };

        if let Err(unsent) = queue.send(message).await {
            // The task has just ended because it was idle. The next one sends the message.
            let (queue, _) = self.queue_to(to)?;
            queue.send(unsent.0).await.map_err(|_| LinkError::Lost)?;
        }
        replied.await.unwrap_or(Err(LinkError::Lost))
    }

    /// Sends a message without a reply. Drops it when the queue is full or the peer is unreachable.
    /// Returns whether the message was queued.
    pub fn notify(&self, to: impl Into<Destination>, body: Vec<u8>) -> bool {
        let to = to.into();
        if body.len() > to.class.body_max_bytes() {
            return false;
        }
        let Ok((queue, budget)) = self.queue_to(to) else {
            return false;
        };
        let Ok(permit) = budget.try_acquire_many_owned(cost(&body)) else {
            return false;
        };
        let message = QueuedMessage {
            kind: MessageKind::Notification,
            node: to.node,
            body: body.into(),
            reply: None,
            _permit: permit,
        };
        queue.try_send(message).is_ok()
    }

    /// Finds out which process listens at an address now. It takes a connection of its own.
    pub(crate) async fn identify(&self, address: SocketAddr) -> Occupant {
        outbound::identify(&self.inner, address).await
    }

    /// Opens the link for the stream of one of this node's senders to a process.
    pub(crate) async fn dial_stream(
        &self,
        address: SocketAddr,
        to: NodeProcess,
        sender: u8,
    ) -> Result<StreamLink, LinkError> {
        outbound::dial_stream(&self.inner, address, to, sender).await
    }

    /// Follows the changes of the secrets.
    pub(crate) fn subscribe_to_secrets(&self) -> watch::Receiver<ClusterSecret> {
        self.inner.secret.subscribe()
    }

    /// Returns the addresses at which a connection attempt has failed since the last call, and no
    /// later one has succeeded.
    pub(crate) fn take_failed_addresses(&self) -> HashSet<SocketAddr> {
        std::mem::take(&mut *self.inner.failed_addresses.lock())
    }

    /// Whether a node with the cluster's secret accepts a new connection at this address. The probe
    /// ends before the hello, which would replace an established connection.
    pub async fn probe(&self, address: SocketAddr) -> bool {
        let probing = async {
            let Ok(socket) = self.inner.net.connect(address).await else {
                return false;
            };
            let secret = self.inner.secret.borrow().clone();
            let traffic = self.inner.traffic(LinkClass::Control);
            noise::initiate(socket, &secret, LinkClass::Control, traffic)
                .await
                .is_ok()
        };
        tokio::time::timeout(PEER_HANDSHAKE, probing)
            .await
            .unwrap_or(false)
    }

    /// Serves the connections of `listener` until [`ConnectionPool::close`].
    pub async fn serve(&self, listener: Box<dyn PeerListener>, handler: Arc<dyn RequestHandler>) {
        inbound::serve(self.inner.clone(), listener, handler).await;
    }

    /// Opens links for the gateway until `requests` ends.
    pub async fn dial_links(self, requests: mpsc::Receiver<DialRequest>) {
        gateway::dial_links(self.inner, requests).await;
    }

    /// Closes all connections and refuses new ones.
    pub fn close(&self) {
        self.inner.closed.send_replace(true);
        self.inner.outgoing.lock().clear();
    }

    /// Counters of rejected connections and dropped messages, by reason.
    pub fn peer_errors(&self) -> &PeerErrorCounters {
        &self.inner.peer_errors
    }

    /// Bytes sent and received on connections of `class`.
    pub fn traffic(&self, class: LinkClass) -> &Traffic {
        self.inner.traffic(class)
    }

    /// Number of connections to other nodes, including those that are being opened.
    pub fn outbound_count(&self) -> usize {
        self.inner.outgoing.lock().len()
    }

    /// Number of connections from other nodes.
    pub fn inbound_count(&self) -> usize {
        self.inner.accepted.lock().connections.len()
    }

    /// The established connections in both directions.
    pub fn connections(&self) -> Vec<PeerConnectionState> {
        self.inner.connections.states()
    }

    /// Returns the queue of a connection and its byte budget. Starts the connection if there is
    /// none.
    fn queue_to(
        &self,
        to: Destination,
    ) -> Result<(mpsc::Sender<QueuedMessage>, Arc<Semaphore>), LinkError> {
        if *self.inner.closed.borrow() {
            return Err(LinkError::Closed);
        }

        let key = (to.addr, to.class);
        let mut outgoing = self.inner.outgoing.lock();
        if let Some(outbound) = outgoing
            .get(&key)
            .filter(|outbound| !outbound.queue.is_closed())
        {
            return Ok((outbound.queue.clone(), outbound.byte_budget.clone()));
        }

        if outgoing.len() >= PEER_OUTBOUND_MAX {
            return Err(LinkError::Full);
        }
        let (queue, messages) = mpsc::channel(PEER_QUEUE_MAX);
        let budget = Arc::new(Semaphore::new(PEER_QUEUE_BYTES));
        let retry = Arc::new(Notify::new());
        let outbound = OutboundQueue {
            queue: queue.clone(),
            byte_budget: budget.clone(),
            retry: retry.clone(),
        };
        outgoing.insert(key, outbound);
        drop(outgoing);

        let thread = match to.node {
            Some(node) if to.class.carries_client_data() => self.threads().sending(node),
            _ => self.threads().raft(),
        };
        thread.spawn(outbound::run(
            self.inner.clone(),
            key,
            messages,
            budget.clone(),
            retry,
        ));
        Ok((queue, budget))
    }
}

/// Byte budget that a message uses. Bodies are bounded far below 4 GiB.
fn cost(body: &[u8]) -> u32 {
    body.len().max(1) as u32
}
