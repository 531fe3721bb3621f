//! The commands that Redis lacks, for the needs of a cache. `README.md` is their reference.
//!
//! - `prefix`: PREFIX, which sets and lists the rules for the keys with a prefix.
//! - `purge`: PURGE, which removes keys by prefix, pattern or tag.
//! - `rule_effects`: applies the rules to writes.
//! - `rule_sources`: keeps the rules of PREFIX SET in `dir` and in the slot table.

pub mod prefix;
pub mod purge;
pub mod rule_effects;
pub mod rule_sources;
