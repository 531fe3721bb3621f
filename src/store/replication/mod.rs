//! Entries on their way to another node: the copy of a slot while clients go on writing, and the
//! log of later changes. Migration and replication share both, and one record format.
//!
//! ```text
//! record       format of a record
//! encode       entries as records
//! send_buffer  queue of encoded records
//!
//! export       the copy at the source: scan and dirty keys
//! dirty_keys   keys that changed during a copy and must be sent again
//! incoming     applies records to hidden slots at the target
//! slots        hides, shows and purges whole slots
//!
//! log          the changes of one database in one shard, in order
//! changes      from the changes of a database to the records of its log
//! changeset    a numbered part of the log, sealed between two commands
//! shard_log    a shard's interface to its log, for commands and for the crate `cluster-node`
//! digest       digests of entries, by which a primary and a replica compare their copies
//!
//! journal       the keys that have changed in each slot since its recent checkpoints
//! slot_journal  the interface of the journals
//! ```

pub(super) mod changes;
pub mod changeset;
pub mod digest;
pub mod dirty_keys;
pub(crate) mod encode;
pub mod export;
pub mod incoming;
pub mod journal;
pub mod log;
pub mod record;
pub mod send_buffer;
mod shard_log;
pub mod slot_journal;
pub mod slots;
#[cfg(test)]
pub(super) mod tests;
