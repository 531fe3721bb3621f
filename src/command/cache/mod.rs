//! The commands that Redis lacks, for the needs of a cache. `docs/reference/cache-commands.md` is
//! their reference.
//!
//! - `getlease`: GETLEASE and UNLEASE, which choose the client that loads a key.
//! - `guard`: the reads under GUARD, which do that for unchanged clients.
//! - `fill`: opens a fill lease, and ends it at writes and deletions.
//! - `refresh`: the early refresh of a value, for GETLEASE and under REFRESH.
//! - `prefix`: PREFIX, which sets and lists the rules for the keys with a prefix.
//! - `prefix_stats`: PREFIX STATS and RESETSTAT.
//! - `hotkeys`: HOTKEYS.
//! - `sample`: samples the keys of requests for both, and for the curve of hit ratios.
//! - `purge`: PURGE, which removes keys by prefix, pattern or tag.
//! - `rule_effects`: applies the rules to writes.
//! - `rule_sources`: keeps the rules of PREFIX SET in `dir` and in the slot table.

pub(crate) mod fill;
pub(crate) mod getlease;
pub(crate) mod guard;
pub(crate) mod hotkeys;
pub(crate) mod prefix;
mod prefix_stats;
pub(crate) mod purge;
pub(crate) mod refresh;
pub(crate) mod rule_effects;
pub mod rule_sources;
pub(crate) mod sample;
