//! Registry of established connections, with peer, age and unsent bytes, for `CLUSTER LINKS`.
//!
//! A connection is registered from its handshake until its task ends. Unsent bytes cost a few
//! relaxed stores for each message and never a wait. The limits of the pool bound the registry:
//! [`PEER_OUTBOUND_MAX`](crate::limits::PEER_OUTBOUND_MAX) and
//! [`PEER_INBOUND_MAX`](crate::limits::PEER_INBOUND_MAX).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

use super::frame::LinkClass;
use crate::limits::PEER_QUEUE_BYTES;
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::NodeId;

/// Counters of the unsent bytes of a connection.
#[derive(Debug, Default)]
pub(crate) struct UnsentBytes {
    /// Bytes of replies in the queue.
    queued: AtomicU64,
    /// Encrypted bytes that the socket has not accepted yet.
    encrypted: AtomicU64,
    /// Capacity of the buffers for encryption, in bytes.
    buffers: AtomicU64,
}

impl UnsentBytes {
    /// Records the encrypted bytes and the capacity of the buffers.
    pub(crate) fn set_encrypted(&self, encrypted: usize, buffers: usize) {
        self.encrypted.store(encrypted as u64, Ordering::Relaxed);
        self.buffers.store(buffers as u64, Ordering::Relaxed);
    }

    /// Counts a message as queued until the returned guard is dropped.
    pub(crate) fn queue(self: &Arc<Self>, bytes: usize) -> QueuedBytes {
        self.queued.fetch_add(bytes as u64, Ordering::Relaxed);
        QueuedBytes {
            unsent: Arc::clone(self),
            bytes: bytes as u64,
        }
    }
}

/// Guard of a queued message.
pub(crate) struct QueuedBytes {
    unsent: Arc<UnsentBytes>,
    bytes: u64,
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.unsent.queued.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// State of an established connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConnectionState {
    pub node: NodeId,
    pub class: LinkClass,
    /// Whether this node opened the connection.
    pub outgoing: bool,
    /// Time of the handshake.
    pub since: UnixTime,
    /// Unsent bytes, encrypted or not.
    pub used_bytes: u64,
    /// Unsent bytes and the unused capacity of buffers.
    pub allocated_bytes: u64,
}

/// An established connection in the registry.
pub(crate) struct PeerConnection {
    pub node: NodeId,
    pub class: LinkClass,
    /// Whether this node opened the connection.
    pub is_outgoing: bool,
    /// Time of the handshake.
    pub since: UnixTime,
    /// Unsent bytes, without those in the queue of an outbound connection.
    pub unsent: Arc<UnsentBytes>,
    /// Free part of an outbound connection's queue of [`PEER_QUEUE_BYTES`]; `None` for a
    /// connection without one.
    pub byte_budget: Option<Arc<Semaphore>>,
}

impl PeerConnection {
    fn state(&self) -> PeerConnectionState {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let used = self
            .byte_budget
            .as_ref()
            .map_or(0, |budget| PEER_QUEUE_BYTES - budget.available_permits());
        let queued = of(&self.unsent.queued) + used as u64;
        let encrypted = of(&self.unsent.encrypted);
        PeerConnectionState {
            node: self.node,
            class: self.class,
            outgoing: self.is_outgoing,
            since: self.since,
            used_bytes: queued + encrypted,
            // The counters are read one after the other: never report less than the used bytes.
            allocated_bytes: queued + of(&self.unsent.buffers).max(encrypted),
        }
    }
}

/// The established connections of a node.
#[derive(Default)]
pub(crate) struct ConnectionRegistry {
    connections: Mutex<(u64, BTreeMap<u64, PeerConnection>)>,
}

impl ConnectionRegistry {
    /// Adds a connection until the returned guard is dropped.
    pub(crate) fn register(self: &Arc<Self>, connection: PeerConnection) -> PeerConnectionGuard {
        let mut connections = self.connections.lock();
        let serial = connections.0;
        connections.0 += 1;
        connections.1.insert(serial, connection);
        PeerConnectionGuard {
            registry: Arc::clone(self),
            serial,
        }
    }

    /// States of all connections, the oldest first.
    pub(crate) fn states(&self) -> Vec<PeerConnectionState> {
        self.connections
            .lock()
            .1
            .values()
            .map(PeerConnection::state)
            .collect()
    }
}

/// Guard of a connection in the registry.
pub(crate) struct PeerConnectionGuard {
    registry: Arc<ConnectionRegistry>,
    serial: u64,
}

impl Drop for PeerConnectionGuard {
    fn drop(&mut self) {
        self.registry.connections.lock().1.remove(&self.serial);
    }
}
