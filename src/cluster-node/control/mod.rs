//! Control tasks of a node: bootstrap, recovery, the decisions of the leader, and the node's own
//! place in the cluster.
//!
//! - `bootstrap`: creates or finds the cluster
//! - `data_dir`: the node's files, and their check before a start
//! - `controller`: control loop of the Raft leader
//! - `recovery`: `CLUSTER RECOVER`, and the fencing of the old generation
//! - `registration`: registers this node in the slot table, and follows the addresses and tables of
//!   other nodes
//! - `duplicate_nodes`: keeps a second process with the id of a member out of the cluster
//! - `reconnect`: contacts members that gossip has lost
//! - `advertised_address`: detects this node's address and its changes
//! - `departure`: hands the slots over for a drain or a restart, and leaves or stops
//! - `linger`: the time for which a node without slots still redirects clients
//! - `admin`: performs the requests of operators
//! - `databases`: proposes the place of a database at its first use, and for an operator
//! - `cleanup`: purges the keys of lost slots
//! - `status`: publishes the status of this node

pub(super) mod admin;
pub mod advertised_address;
pub(crate) mod bootstrap;
pub(super) mod cleanup;
pub(crate) mod controller;
pub mod data_dir;
pub(super) mod databases;
pub(super) mod departure;
pub(super) mod duplicate_nodes;
mod linger;
pub(super) mod reconnect;
pub(crate) mod recovery;
pub(super) mod registration;
pub(super) mod status;
