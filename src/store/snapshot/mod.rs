//! Snapshots without fork: the keys as RDB records, slot by slot, while clients go on writing.
//!
//! Each slot is saved as it was at one moment, in all databases. Most slots take one hold of the
//! shard's lock. A larger slot takes several, and in between a write first saves the old state of
//! its key (copy-before-write). An RDB file cannot replace or remove a key, so the dirty keys of a
//! migration would not do. On a cluster node, each whole database is one slot.
//!
//! ```text
//! walk              the order of slots and databases
//! steps             the steps over one slot of one database, and copy-before-write
//! open_slot         the state of a slot between two steps
//! records           entries as RDB records, and their buffer
//! field_ttls        the hashes with field TTLs, which not every reader accepts
//! load              stores the keys of a snapshot
//!
//! changed_keys      keys that changed since a snapshot, for a Redis that replicates this server
//! pending_keys      the record of these keys in one database
//! collection_edits  the changes of a large collection among them
//! stream_edits      those of a large stream
//! ```

pub mod changed_keys;
pub mod collection_edits;
pub mod field_ttls;
pub mod load;
pub(super) mod open_slot;
pub(super) mod pending_keys;
pub mod records;
mod steps;
pub mod stream_edits;
#[cfg(test)]
mod tests;
pub mod walk;
