//! Types and state that the connection pool shares with the tasks of its connections.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::connections::ConnectionRegistry;
use super::frame::{LinkClass, MessageKind, PeerHello};
use super::net::{BoxFuture, Net};
use super::noise::{ClusterSecret, DisconnectReason, Secrets, Traffic};
use super::peer_error::{PeerError, PeerErrorCounters};
use super::stream_link::StreamLink;
use super::threads::NodeThreads;
use crate::tick;
use larder_base::clock::{Clock, millis};
use larder_base::lock::Mutex;
use larder_cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder_hub::cluster::links::Link;

/// Identity that this node presents to its peers. They get a new hello when it changes; name, id
/// and incarnation never do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_name: String,
    pub node_id: NodeId,
    pub incarnation: u64,
    /// Not bootstrapped while the node belongs to no cluster.
    pub cluster: ClusterId,
    pub peer_addr: SocketAddr,
    /// The version of the protocol between nodes.
    pub protocol: u16,
}

impl Identity {
    pub(crate) fn secret(&self, secrets: Secrets<'_>) -> ClusterSecret {
        ClusterSecret::new(secrets, &self.cluster_name, self.protocol)
    }

    /// The hello for a connection of `class` to the address `dialled`.
    pub(crate) fn hello(&self, class: LinkClass, dialed_addr: SocketAddr) -> PeerHello {
        PeerHello {
            class,
            node_id: self.node_id,
            incarnation: self.incarnation,
            cluster: self.cluster,
            peer_addr: self.peer_addr,
            dialed_addr,
            cluster_name: self.cluster_name.clone(),
        }
    }

    /// Checks whether a connection to or from this peer is allowed.
    pub(crate) fn check_peer(&self, theirs: &PeerHello) -> Result<(), PeerError> {
        let is_own_process =
            theirs.node_id == self.node_id && theirs.incarnation == self.incarnation;
        if theirs.cluster_name != self.cluster_name {
            Err(PeerError::WrongClusterName)
        } else if is_own_process && theirs.class != LinkClass::Gateway {
            // Only a gateway sends requests to its own node, after their slot has moved there.
            Err(PeerError::SelfConnection)
        } else if theirs.cluster.is_bootstrapped()
            && self.cluster.is_bootstrapped()
            && theirs.cluster != self.cluster
        {
            Err(PeerError::WrongClusterId)
        } else {
            Ok(())
        }
    }
}

/// Reason that a request or notification failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The connection failed, now or within the backoff. The message was not sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke. The peer may have served the request.
    #[error("connection lost")]
    Lost,
    /// No reply in time. The peer may have served the request.
    #[error("no reply in time")]
    Timeout,
    /// Too many connections or requests on this node. The message was not sent.
    #[error("too many connections or requests")]
    Full,
    /// The peer has too many requests in progress and did not serve this one.
    #[error("the peer is busy")]
    Busy,
    /// Another node uses the address. The message was not sent.
    #[error("the address belongs to node {}", .0.short())]
    WrongNode(NodeId),
    /// The body is longer than its link class allows. The message was not sent.
    #[error("message too long")]
    TooLong,
    /// The pool is closed.
    #[error("this node is shutting down")]
    Closed,
}

/// Serves the messages of other nodes. All methods run on the connection's own task and must not
/// block.
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles a request. The future runs as a separate task on the connection's thread, to its end
    /// even if the connection breaks.
    fn call(&self, from: &PeerHello, body: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;

    /// Handles a message without a reply. Messages of one connection arrive in order.
    fn notify(&self, from: &PeerHello, body: Vec<u8>);

    /// Serves the stream of one sender of a process until its link ends.
    fn serve_stream(
        &self,
        _from: NodeProcess,
        _sender: u8,
        _link: StreamLink,
    ) -> BoxFuture<'static, DisconnectReason> {
        Box::pin(ready(PeerError::Malformed.into()))
    }

    /// Whether a process may use its new connection. No message is read before the result.
    fn admits(&self, _from: &PeerHello) -> BoxFuture<'static, bool> {
        Box::pin(ready(true))
    }

    /// Reserves a place for the link of a gateway; `None` to refuse it.
    fn reserve_link(&self, _from: &PeerHello) -> Option<mpsc::OwnedPermit<Link>> {
        None
    }
}

/// State that the pool shares with the tasks of its connections.
pub(crate) struct PoolState {
    pub net: Arc<dyn Net>,
    pub identity: watch::Receiver<Identity>,
    pub secret: watch::Sender<ClusterSecret>,
    pub peer_errors: PeerErrorCounters,
    pub control: Arc<Traffic>,
    pub bulk: Arc<Traffic>,
    pub publish: Arc<Traffic>,
    pub outgoing: Mutex<HashMap<(SocketAddr, LinkClass), OutboundQueue>>,
    pub accepted: Mutex<AcceptedConnections>,
    /// Addresses whose last connection attempt has failed or is pending. The node takes them
    /// periodically.
    pub failed_addresses: Mutex<HashSet<SocketAddr>>,
    pub connections: Arc<ConnectionRegistry>,
    pub clock: Clock,
    pub closed: watch::Sender<bool>,
    pub threads: NodeThreads,
}

/// Waits for about one period, and returns that time. The wait ends at the last tick before a
/// multiple of the period, so a thread wakes once for the checks of all its connections.
pub(crate) async fn next_tick(clock: &Clock, period: Duration) -> Duration {
    let period_ms = millis(period);
    let now_ms = clock.mono_ns() / 1_000_000;
    let end_ms = (now_ms + period_ms / 2).next_multiple_of(period_ms);
    let wait = tick::time_within(Duration::from_millis(end_ms - now_ms));
    sleep(wait).await;
    wait
}

/// Sender side of an outbound connection's task.
pub(crate) struct OutboundQueue {
    pub queue: mpsc::Sender<QueuedMessage>,
    pub byte_budget: Arc<Semaphore>,
    /// Ends the backoff before the next connection attempt.
    pub retry: Arc<Notify>,
}

impl PoolState {
    /// Counts the end of a connection with `peer`, if it was an error of that peer.
    pub(crate) fn record_end(&self, end: &DisconnectReason, peer: SocketAddr) {
        if let DisconnectReason::PeerError(error) = end {
            self.peer_errors.record(*error, peer);
        }
    }

    /// Returns when the secrets no longer allow a connection.
    pub(crate) async fn wait_for_revocation(
        &self,
        is_allowed: impl Fn(&ClusterSecret) -> bool,
    ) -> DisconnectReason {
        // The sender lives as long as this state.
        let _ = self
            .secret
            .subscribe()
            .wait_for(|secret| !is_allowed(secret))
            .await;
        DisconnectReason::SecretChanged
    }

    /// Counters of the bytes on connections of `class`. The handshakes of gateways and streams
    /// count as control traffic.
    pub(crate) fn traffic(&self, class: LinkClass) -> &Arc<Traffic> {
        match class {
            LinkClass::Control | LinkClass::Gateway | LinkClass::Replication(_) => &self.control,
            LinkClass::Bulk => &self.bulk,
            LinkClass::Publish => &self.publish,
        }
    }
}

/// Receives the reply to a call, or the result of a notification.
pub(crate) type ReplySender = oneshot::Sender<Result<Vec<u8>, LinkError>>;

/// A message in the queue of an outbound connection.
pub(crate) struct QueuedMessage {
    pub kind: MessageKind,
    /// The only node that may get the message, if the sender named one.
    pub node: Option<NodeId>,
    pub body: Bytes,
    /// Waits for the reply to a call, or until a notification is written.
    pub reply: Option<ReplySender>,
    /// Share of the queue's byte budget, held until the message is sent.
    pub _permit: OwnedSemaphorePermit,
}

impl QueuedMessage {
    /// Reports `error` to the sender.
    pub(crate) fn fail(self, error: LinkError) {
        if let Some(reply) = self.reply {
            // The sender may have stopped waiting.
            let _ = reply.send(Err(error));
        }
    }
}

/// Node id, incarnation, link class, and the address that the peer connected to.
pub(crate) type InboundKey = (NodeId, u64, LinkClass, SocketAddr);

/// The accepted connections, each with the sender that ends it.
#[derive(Default)]
pub(crate) struct AcceptedConnections {
    pub connections: HashMap<InboundKey, (u64, oneshot::Sender<()>)>,
    pub next_serial: u64,
}
