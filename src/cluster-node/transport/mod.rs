//! Authenticated, encrypted connections between nodes.
//!
//! - `net`: TCP behind a trait, so that tests can simulate the network
//! - `frame`: wire format of messages
//! - `noise`: handshake and encryption
//! - `pool`: the connections of a node, by address
//! - `outbound`, `inbound`: the two sides of a connection
//! - `gateway`: the gateway's links, which go to the workers after their handshake
//! - `stream_link`: the links of the streams of changes
//! - `shared`: state and types that `pool`, `outbound` and `inbound` share
//! - `threads`: the threads on which connections and the other tasks of a node run
//! - `connections`: registry of established connections, for `CLUSTER LINKS`
//! - `peer_error`: reasons to reject a peer, with counters

pub(crate) mod connections;
pub mod frame;
pub(super) mod gateway;
pub(super) mod inbound;
pub mod net;
pub mod noise;
pub(super) mod outbound;
pub mod peer_error;
pub mod pool;
pub(super) mod shared;
pub mod stream_link;
pub mod threads;
