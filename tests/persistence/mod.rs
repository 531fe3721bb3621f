//! Snapshots, restarts, and the ways from Redis and back, with real processes.
//!
//! `LARDER_TEST_ROUNDS` sets the number of
//! crashes and restarts in the tests that repeat them.

mod attributes;
mod compression;
mod current_snapshot;
mod differential;
mod estimate;
mod files;
mod formats;
mod from_redis;
mod import_faults;
mod import_parts;
mod large_keys;
mod payloads;
mod pipes;
mod prefix_rules;
mod replica_edits;
mod round_trips;
mod snapshots;
mod systemd;
mod to_redis;
