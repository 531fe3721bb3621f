//! Restarts of nodes with their snapshots, and the ways from Redis into a cluster and back.
//!
//! `LARDER_TEST_ROUNDS` sets the number of restarts in the tests that repeat them.

mod attributes;
mod crashes;
mod database_transfers;
mod databases;
mod differential;
mod from_redis;
mod full_disks;
mod identity;
mod late_nodes;
mod restarts;
mod subsets;
mod systemd;
mod to_redis;
