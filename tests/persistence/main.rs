//! Snapshots, restarts, and the ways from Redis and back, with real processes.
//!
//! `LARDER_TEST_ROUNDS` sets the number of
//! crashes and restarts in the tests that repeat them.

mod attributes;
mod cluster;
mod compression;
mod data;
mod database_transfers;
mod databases;
mod differential;
mod estimate;
mod files;
mod format_levels;
mod formats;
mod from_redis;
mod full_disks;
mod identity;
mod import_faults;
mod late_nodes;
mod payloads;
mod prefix_rules;
mod snapshots;
mod subsets;
#[path = "../support/mod.rs"]
mod support;
mod systemd;
mod to_redis;
