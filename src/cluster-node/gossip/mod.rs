//! Cluster membership by gossip: node discovery and metadata.
//!
//! - `membership`: the gossip task, which drives chitchat, and the view of the cluster's nodes
//! - `codec`: compact wire format of gossip messages
//! - `metadata`: values that a node publishes, and their encoding
//! - `seeds`: resolves the configured seeds

pub mod codec;
pub mod membership;
pub mod metadata;
pub mod seeds;
