//! Cluster nodes within the test process. Most tests write the slot table themselves, without Raft
//! and gossip, and check the replies for a given table, lease and state.

mod absences;
mod administration;
mod blocked_clients;
mod checksums;
mod commands;
mod database_commands;
mod database_memory;
mod database_replicas;
mod fill_leases;
mod flush_during_migration;
mod full_replicas;
mod gateway_order;
mod gossip;
mod links;
mod lost_copies;
mod migration_target;
mod nodes;
mod redis_compatibility;
mod replica_reads;
mod replicas;
mod routing;
mod scripts;
mod transport;
