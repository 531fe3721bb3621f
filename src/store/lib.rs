//! The keyspace, an in-memory store with expiration, eviction and slot migration.
//!
//! The store knows neither RESP, configuration nor sockets, and reads no clock: callers pass
//! `now_ms`. Removed values are dropped after the shard's lock is released.
//!
//! A `Keyspace` has `Shard`s, and a shard has a `Db` for each database. `Db` reads and writes
//! single keys, and its parts do not know it. Work over many keys has a type of its own, which
//! borrows a database or some of its parts:
//!
//! ```text
//! Evictor       eviction/victims.rs             ActiveExpiry  expiry/active.rs
//! Defragmenter  memory/defrag.rs                KeyScanner    index/scan.rs
//! KeySampler    index/scan.rs                   PurgeStep     index/purge.rs
//! LogWriter     replication/changes.rs          EntryEncoder  replication/encode.rs
//! CopyRepair    replication/digest.rs           SlotRole      replication/slots.rs
//! FillRegistry  key_observers/fill_registry.rs  Sweeper       compression/sweep.rs
//! ```
//!
//! The files and folders are:
//!
//! ```text
//! shard               one shard: the same hash slots of every logical database
//! shard_set           sets of shards
//! entry_table         the entries of one database in one shard, by their handles
//! key                 a key with its slot, shard and hash
//! local_slot          the number of a slot within its shard
//! entry               binary format of an entry
//! stored_string       the forms of a string
//! staging             large collections that clients send in parts
//! maintenance         a worker's background cycle
//! recovery            clears a shard after a panic
//! cpu                 prefetching and SIMD
//!
//! keyspace/           all shards behind their locks, the memory limit, and the shard to evict from
//! db/                 one database in one shard: reads and writes of keys, which keep all its parts consistent
//! index/              key → entry, cache tag → entries, SCAN, PURGE and batched prefetching
//! value/              the data types: lists, sets, sorted sets, hashes and streams
//! string_attributes/  the format of stale window, cache tags and cost of the load
//! compression/        compressed strings, and the training of their dictionaries
//! memory/             allocation, defragmentation and maxmemory
//! expiry/             expirations of keys and hash fields
//! eviction/           the policies, and the order of eviction
//! hit_ratio_curve/    the hit ratio with more or less memory, from simulations of the policy
//! key_observers/      WATCH, blocked clients, keyspace events, client-side caching and fill leases
//! replication/        copies of slots and the log of their changes, for migration and replication
//! snapshot/           snapshots: the keys as RDB records, while clients write
//! ```
#![warn(unreachable_pub)]

pub mod compression;
mod cpu;
pub mod db;
pub mod entry;
pub mod entry_table;
pub mod eviction;
mod expiry;
pub mod hit_ratio_curve;
pub mod index;
pub mod key;
pub mod key_observers;
pub mod keyspace;
pub mod local_slot;
pub mod maintenance;
pub mod memory;
mod recovery;
pub mod replication;
pub mod shard;
pub mod shard_set;
pub mod snapshot;
pub mod staging;
mod stored_string;
pub mod string_attributes;
#[cfg(test)]
mod tests;
pub mod value;
