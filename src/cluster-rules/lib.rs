//! Decisions of a cluster as pure functions and state machines: state and messages in, decisions
//! out.
//!
//! They have no sockets, tasks, clock or randomness. So all nodes reach the same decision from the
//! same input, and the models and simulations of the tests run the production code.
//! `src/cluster-node` executes the decisions. `README.md` explains the design and defines the rules
//! R1 to R20, to which the code refers.
//!
//! - [`id`]: ids of nodes and clusters.
//! - [`bootstrap`]: creation of the first and only cluster by nodes that know their seeds.
//! - [`slot_table`]: members, the owners and replicas of slots, and the changes that Raft
//!   replicates.
//! - [`slot_copy_states`]: the state of each replica's copy of a slot, at the primary and at the
//!   replica.
//! - [`slot_set`]: sets of slots.
//! - [`generation`]: numbers of recoveries after the loss of most voters.
//! - [`slot_placement`]: the owner that each slot should have.
//! - [`replica_placement`]: the replicas that each slot should have.
//! - [`databases`]: the owners and replicas of the whole databases.
//! - [`rebalance`]: the leader's placement after a change of the members, and the hand-overs that
//!   lead to it.
//! - [`owner_ages`]: delays the share of a new node until clients know the node.
//! - [`absences`]: the time for which the leader waits for a member that has stopped or failed.
//! - [`snapshots`]: the member whose snapshot a slot without any copy starts from.
//! - [`sickness`]: the members that must step aside, because they are slow or cut off.
//! - [`health`]: the health status of the cluster, for operators.
//! - [`node_removal`]: whether a node may drain or stop now, and the keys or the quorum that
//!   this would cost.
//! - [`lease`]: the leader's record of leases, which decides when a node is dead.
//! - [`saved_node`]: the state that a node saves with its keys for a restart.
//! - [`voters`]: the members that take part in Raft.
//! - [`routing`]: the check before each command whether this node serves the slot.
//! - [`gateway_request_order`]: when the requests that a gateway forwards may start, run again and
//!   reply.
//! - [`reservations`]: the order in which requests over several slots get these slots.
#![warn(unreachable_pub)]

pub mod absences;
pub mod bootstrap;
pub mod databases;
pub mod gateway_request_order;
pub mod generation;
pub mod health;
pub mod id;
pub mod lease;
pub mod node_removal;
pub mod owner_ages;
pub mod rebalance;
pub mod replica_placement;
pub mod reservations;
pub mod routing;
pub mod saved_node;
pub mod sickness;
pub mod slot_copy_states;
pub mod slot_placement;
pub mod slot_set;
pub mod slot_table;
pub mod snapshots;
pub mod voters;
