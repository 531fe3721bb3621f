//! Requests and responses between nodes, addressed by node id.
//!
//! - `message`: the requests and responses, and their encoding
//! - `abridged`: slot tables without the large settings that the receiver has
//! - `client`: sends requests, and knows the addresses of the nodes

pub mod abridged;
pub(crate) mod client;
pub mod message;
