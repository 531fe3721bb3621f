//! Slots of this node: the current slot table, and the slots that may be served.
//!
//! - `ownership`: holds the current slot table and decides which slots this node serves
//! - `followed`: the copies that this node has as a replica
//! - `copy_reads`: clients that read from these copies
//! - `client_notices`: notifies clients of slots that this node has lost

pub mod client_notices;
mod copy_reads;
pub mod followed;
pub mod ownership;
