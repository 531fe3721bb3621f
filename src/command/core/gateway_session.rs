//! What a session knows of the requests that the gateway has forwarded to other nodes for it.

use larder_base::slot::Slot;
use larder_cluster_rules::slot_table::TableVersion;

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
    pub table_version: TableVersion,
    /// The lowest and the highest of their slots.
    pub slots: (u16, u16),
    /// A WAIT has followed. The record stays until the next write, because the client may repeat a
    /// WAIT that has failed.
    pub is_awaited: bool,
}
