//! Requests and responses between nodes, addressed by node id.
//!
//! - `message`: the requests and responses, and their encoding
//! - `numbers`: the kinds of number in the messages of replication
//! - `abridged`: slot tables without the large settings that the receiver has
//! - `batches`: the leader commits the proposals of several primaries together
//! - `client`: sends requests, and knows the addresses of the nodes

pub mod abridged;
pub(crate) mod batches;
pub(crate) mod client;
pub mod message;
pub mod numbers;
