//! RPC client that addresses nodes by id.
//!
//! It keeps the last known address of each node. An outdated address can make a request fail, but
//! never reach the wrong node, because connections authenticate the node id.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use super::message::{self, RpcRequest, RpcResponse};
use crate::transport::frame::LinkClass;
use crate::transport::pool::{ConnectionPool, Destination, LinkError};
use crate::transport::stream_link::StreamLink;
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::lock::RwLock;
use larder_cluster_rules::id::{NodeId, NodeProcess};

/// Reason that a request or notification failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    #[error("the address of node {} is unknown", .0.short())]
    UnknownAddress(NodeId),
    #[error("node {} at {address}: {error}", .node.short())]
    Connection {
        node: NodeId,
        address: SocketAddr,
        error: LinkError,
    },
    #[error("node {} at {address} sent an invalid response", .node.short())]
    InvalidResponse { node: NodeId, address: SocketAddr },
}

impl RpcError {
    fn connection(node: NodeId, address: SocketAddr, error: LinkError) -> Self {
        Self::Connection {
            node,
            address,
            error,
        }
    }
}

/// Sends requests and notifications to nodes by id.
pub struct RpcClient {
    pool: ConnectionPool,
    addresses: RwLock<HashMap<NodeId, SocketAddr>>,
}

/// A response with its payload.
#[derive(Clone, Debug, PartialEq)]
pub struct RpcReply {
    pub response: RpcResponse,
    pub payload: Vec<u8>,
}

impl RpcClient {
    /// Creates a client without addresses.
    pub fn new(pool: ConnectionPool) -> Self {
        Self {
            pool,
            addresses: RwLock::default(),
        }
    }

    /// Sets the address of a node. When the address book is full, new nodes are ignored.
    pub(crate) fn set_address(&self, id: NodeId, address: SocketAddr) {
        let mut book = self.addresses.write();
        if book.len() < 2 * CLUSTER_NODES_MAX || book.contains_key(&id) {
            book.insert(id, address);
        }
    }

    /// Removes all nodes that `keep` rejects.
    pub(crate) fn retain_addresses(&self, keep: impl Fn(&NodeId) -> bool) {
        self.addresses.write().retain(|id, _| keep(id));
    }

    /// The last known address of a node.
    pub fn address(&self, id: NodeId) -> Option<SocketAddr> {
        self.addresses.read().get(&id).copied()
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// The node has no known address, did not respond, or its response is invalid.
    pub async fn call(
        &self,
        to: NodeId,
        request: &RpcRequest,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<RpcReply, RpcError> {
        self.call_with_class(LinkClass::Control, to, request, payload, timeout)
            .await
    }

    /// Like [`Self::call`], if neither the request nor the response has a payload.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub(crate) async fn ask(
        &self,
        to: NodeId,
        request: &RpcRequest,
        timeout: Duration,
    ) -> Result<RpcResponse, RpcError> {
        Ok(self.call(to, request, &[], timeout).await?.response)
    }

    /// Like [`Self::call`], over the connection for bulk data.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub(crate) async fn call_bulk(
        &self,
        to: NodeId,
        request: &RpcRequest,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<RpcReply, RpcError> {
        self.call_with_class(LinkClass::Bulk, to, request, payload, timeout)
            .await
    }

    async fn call_with_class(
        &self,
        class: LinkClass,
        to: NodeId,
        request: &RpcRequest,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<RpcReply, RpcError> {
        let address = self.address(to).ok_or(RpcError::UnknownAddress(to))?;
        let target = Destination::node(address, to).with_class(class);
        let body = self
            .pool
            .call(target, message::encode(request, payload), timeout)
            .await;
        let body = body.map_err(|error| RpcError::connection(to, address, error))?;
        match message::decode::<RpcResponse>(&body) {
            Some((response, payload)) => Ok(RpcReply {
                response,
                payload: payload.to_vec(),
            }),
            None => Err(RpcError::InvalidResponse { node: to, address }),
        }
    }

    /// Sends a notification, which may be lost. Returns whether it was queued.
    pub fn notify(&self, to: NodeId, request: &RpcRequest, payload: &[u8]) -> bool {
        let Some(address) = self.address(to) else {
            return false;
        };
        self.pool.notify(
            Destination::node(address, to),
            message::encode(request, payload),
        )
    }

    /// Sends published messages: `body` is an encoded [`RpcRequest::Publish`]. Waits until it is
    /// written to the connection.
    ///
    /// # Errors
    /// The node has no known address, or the message was not sent.
    pub async fn publish(&self, to: NodeId, body: Bytes) -> Result<(), RpcError> {
        let address = self.address(to).ok_or(RpcError::UnknownAddress(to))?;
        let destination = Destination::node(address, to).with_class(LinkClass::Publish);
        let sent = self.pool.notify_with_backpressure(destination, body).await;
        sent.map_err(|error| RpcError::connection(to, address, error))
    }

    /// Opens the link for the stream of one of this node's senders to a replica.
    ///
    /// # Errors
    /// The node has no known address, or that process does not answer there.
    pub(crate) async fn dial_stream(
        &self,
        to: NodeProcess,
        sender: u8,
    ) -> Result<StreamLink, RpcError> {
        let address = self.address(to.id).ok_or(RpcError::UnknownAddress(to.id))?;
        let link = self.pool.dial_stream(address, to, sender).await;
        link.map_err(|error| RpcError::connection(to.id, address, error))
    }

    /// The connections to other nodes.
    pub fn pool(&self) -> &ConnectionPool {
        &self.pool
    }
}
