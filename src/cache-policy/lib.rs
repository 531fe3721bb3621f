//! The policies of the cache, which the configuration describes and the store follows. This crate
//! has no keys.
//!
//! ```text
//! memory_budget    how much memory the data, the clients and Lua may take
//! eviction_policy  the values of `maxmemory-policy`
//! prefix_rules/    options for the keys with a prefix
//! ```
#![warn(unreachable_pub)]

pub mod eviction_policy;
pub mod memory_budget;
pub mod prefix_rules;
