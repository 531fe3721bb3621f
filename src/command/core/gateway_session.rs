//! What a session knows of the requests that the gateway has forwarded to other nodes for it.

use crate::core::session::{Origin, Session};
use larder_base::slot::Slot;

/// What outlasts the forwarded requests of a gateway's client.
#[derive(Debug, Default)]
pub struct GatewaySession {
    /// Slot whose keys the gateway watches on another node.
    pub remote_watched_slot: Option<Slot>,
    pub forwarded_writes: Option<ForwardedWrites>,
}

/// The writes that the gateway has forwarded for a client, and that its next WAIT covers.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedWrites {
    /// Version of the slot table when the first write was forwarded.
    pub table_version: u64,
    /// The lowest and the highest of their slots.
    pub slots: (u16, u16),
    /// A WAIT has followed. The record stays until the next write, because the client may repeat a
    /// WAIT that has failed.
    pub is_awaited: bool,
}

impl Session {
    /// The state of a gateway's client. The placeholder that a connection has while its session is
    /// parked has none.
    #[inline]
    pub fn gateway_mut(&mut self) -> Option<&mut GatewaySession> {
        if let Origin::Gateway(gateway) = &mut self.origin {
            Some(gateway)
        } else {
            None
        }
    }

    /// Whether forwarded requests are pending.
    #[inline]
    pub(crate) fn has_forwarded(&self) -> bool {
        self.forwarded
            .as_ref()
            .is_some_and(|order| !order.is_empty())
    }

    /// Whether one of the pending requests writes, or has done so.
    #[inline]
    pub fn has_pending_writes(&self) -> bool {
        self.forwarded
            .as_ref()
            .is_some_and(|order| order.has_writes())
    }

    /// See [`GatewaySession::remote_watched_slot`]; `None` for other origins.
    #[inline]
    pub fn remote_watched_slot(&self) -> Option<Slot> {
        if let Origin::Gateway(gateway) = &self.origin {
            gateway.remote_watched_slot
        } else {
            None
        }
    }
}
