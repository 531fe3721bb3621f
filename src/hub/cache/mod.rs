//! State of the cache commands that all connections share.
//!
//! - [`key_shapes`]: the shapes of keys for which it pays to wait under GUARD
//! - [`purge`]: running purges, which all workers advance
//! - [`rules`]: the prefix rules in effect

pub mod key_shapes;
pub mod purge;
pub mod rules;
