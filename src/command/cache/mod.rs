//! The commands that Redis lacks, for the needs of a cache. `README.md` is their reference.
//!
//! - `prefix`: PREFIX, which sets and lists the rules for the keys with a prefix.
//! - `rule_sources`: keeps the rules of PREFIX SET in `dir` and in the slot table.

pub mod prefix;
pub mod rule_sources;
