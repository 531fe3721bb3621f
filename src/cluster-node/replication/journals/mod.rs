//! The use of the [journals](larder_store::replication::journal), by which a node that returns gets
//! only the keys that have changed.
//!
//! - `checkpoints`: the primary's task that adds checkpoints, and lets the journals drop old ones
//! - `differences`: finds the keys in which another node's copies may differ from the own slots

pub(crate) mod checkpoints;
pub mod differences;
