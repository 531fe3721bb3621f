//! Communication between the nodes of a cluster, and the tasks that keep a node in it.
//!
//! The tasks run on threads of their own, apart from the workers that serve clients. The Raft
//! thread has Raft, gossip and leases, and never waits for a shard. The control thread installs
//! slot tables, and decides on this node's slots. The replication threads apply the changes of
//! other nodes, and they copy, compare and purge slots. They also forward published messages. Only
//! the task that sends this node's changes runs on the workers.
//!
//! So no command and no amount of writes delays a lease. This crate knows sockets and deadlines.
//! The pure parts in [`larder_cluster_rules`] make the decisions. Time comes only from
//! `tokio::time` and the node's clock, and sockets only from [`transport::net::Net`], so that a
//! simulation can control both.
//!
//! Folders in the order of their dependencies; each uses only those before it:
//! - `transport`: authenticated connections between nodes
//! - `rpc`: requests and responses between nodes
//! - `gossip`: discovery of nodes and their metadata
//! - `slots`: the current slot table, and the slots that this node serves
//! - `replication`: changes of slots, from their primary to their replicas, and the hand-over of
//!   slots
//! - `pubsub`: published messages and keyspace events, to and from other nodes
//! - `lease`: grants and renewals of leases
//! - `control`: bootstrap, recovery, the decisions of the leader, and this node's membership
//!
//! Modules:
//! - `node`: the handles that all tasks share
//! - `local_member`: this node as a member of the cluster
//! - `table_client`: submits slot table changes to the leader, and receives new tables
//! - `leader_hint`: the last known leader, for nodes without a vote
//! - `reports`: fetches the reports of other nodes for the overview
//! - `probes`, `suspicions`: measure the paths to slow or unreachable members for the leader
//! - `events`: records the events of the cluster
//! - `task_yield`: cooperative yielding during long work
//! - `tick`: the common tick of the periodic tasks
//! - `dispatch`: handles the requests of other nodes
//! - `protocol_check`: ends a start beside nodes of another version
//! - `start`: creates a node and starts its tasks
#![warn(unreachable_pub)]

pub mod control;
mod dispatch;
mod events;
pub mod gossip;
mod leader_hint;
mod lease;
pub mod limits;
mod local_member;
pub mod node;
mod probes;
pub mod protocol_check;
mod pubsub;
pub mod replication;
mod reports;
pub mod rpc;
pub mod slots;
pub mod start;
mod suspicions;
mod table_client;
mod task_yield;
pub mod tick;
pub mod transport;
