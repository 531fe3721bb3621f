//! The keyspace, an in-memory store with expiration, eviction and slot migration.
//!
//! The store knows neither RESP, configuration nor sockets, and reads no clock: callers pass `now_ms`. Removed
//! values are dropped after the shard's lock is released.
//!
//! ```text
//! shard        one shard: the same hash slots of every logical database
//! shard_set    sets of shards
//! db           one database in one shard: keeps index, queues, expirations and memory usage consistent
//! key          a key with its slot, shard and hash
//! local_slot   the number of a slot within its shard
//! entry        binary format of an entry
//! put          writes of whole entries
//! collections  typed reading and editing of values
//! string_edit  edits of strings
//! rename       RENAME, COPY and MOVE
//! maintenance  a worker's background cycle
//! recovery     clears a shard after a panic
//! cpu          prefetching and SIMD, the only unsafe code of the store
//!
//! keyspace/    all shards behind their locks, and the memory limit
//! index/       key → entry, SCAN and batched prefetching
//! value/       the data types: lists, sets, sorted sets, hashes and streams
//! attributes/  the format of stale window, cache tags and cost of the load
//! memory/      allocation, defragmentation and maxmemory
//! expiry/      expirations of keys and hash fields
//! eviction/    policies and S3-FIFO
//! curve/       the hit ratio with more or less memory, from simulations of the policy
//! observe/     WATCH, blocked clients, keyspace events, client-side caching and fill leases
//! transfer/    copies of slots and the log of their changes, for migration and replication
//! capture/     snapshots: the keys as RDB records, while clients write
//! ```

pub mod attributes;
pub mod capture;
pub mod collections;
mod cpu;
pub mod curve;
pub mod db;
pub mod entry;
pub mod eviction;
pub mod expiry;
pub mod index;
pub mod key;
pub mod keyspace;
pub mod local_slot;
pub mod maintenance;
pub mod memory;
pub mod observe;
pub mod put;
mod recovery;
pub mod rename;
pub mod shard;
pub mod shard_set;
pub mod string_edit;
#[cfg(test)]
mod tests;
pub mod transfer;
pub mod value;
