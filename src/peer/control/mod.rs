//! Control tasks of a node: bootstrap, recovery, the decisions of the leader, and the node's own place in the
//! cluster.
//!
//! - `bootstrap`: creates or finds the cluster
//! - `bootstrap_files`: its files in the data directory
//! - `controller`: control loop of the Raft leader
//! - `recovery`: `CLUSTER RECOVER`, and the fencing of the old generation
//! - `registration`: registers this node in the slot table, and follows the addresses and tables of other
//!   nodes
//! - `reconnect`: contacts members that gossip has lost
//! - `advertised_address`: detects this node's address and its changes
//! - `drain`: migrates all slots to other nodes and leaves the cluster
//! - `restart`: leaves the slots to other nodes until this one returns with its snapshot
//! - `late_nodes`: the leader's wait for such nodes after a restart of all
//! - `linger`: the time for which a node without slots still redirects clients
//! - `admin`: performs the requests of operators
//! - `cleanup`: purges the keys of lost slots
//! - `status`: publishes the status of this node

pub(super) mod admin;
pub mod advertised_address;
pub mod bootstrap;
pub(super) mod bootstrap_files;
pub(super) mod cleanup;
pub mod controller;
pub(super) mod drain;
mod late_nodes;
mod linger;
pub(super) mod reconnect;
pub mod recovery;
pub(super) mod registration;
pub(super) mod restart;
pub(super) mod status;
