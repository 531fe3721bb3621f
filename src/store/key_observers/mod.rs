//! Observers of key changes: WATCH, blocked clients, keyspace events, client-side caching and
//! replication.
//!
//! All observers receive the same [`change::Change`] under the shard's lock. Only replicas and slot
//! migrations read it from the log. WATCH must know of a change before the lock is released, and no
//! local observer needs the value, which the log has to copy.
//!
//! ```text
//! observers     all observers of one database, and its hidden slots
//! registry      their registration, and the flags of slots
//! change        a change of a key
//! events        keyspace events that only the store can detect
//! invalidation  names of modified keys, for client-side caching
//! fill_leases   the clients that load missing keys; a change ends their fill leases
//! fill_registry opens, revokes and forgets these fill leases
//! recent_misses the keys that were missed lately, which show stampedes
//! all_shards    the bound on the fill leases, and slots that leave this node
//! delivery      hands events and modified keys to commands and background tasks
//! ```

mod all_shards;
pub(crate) mod change;
mod delivery;
pub mod events;
pub mod fill_leases;
pub mod fill_registry;
pub mod invalidation;
pub(super) mod observers;
pub(crate) mod recent_misses;
pub(crate) mod registry;
