//! Published messages and keyspace events between nodes.
//!
//! - `forwarding`: sends them to the other members, and receives theirs
//! - `event_demand`: tells the other members whether this node's gateway wants their keyspace
//!   events
//! - `subscriber_counts`: tells the other members how many subscribers this node has
//! - `state`: the state that other tasks share with the forwarding

pub(crate) mod event_demand;
pub(crate) mod forwarding;
pub(crate) mod state;
pub(crate) mod subscriber_counts;
