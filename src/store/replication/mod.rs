//! Replication log: the changes of a shard, in order, for the nodes that replicate its slots.
//!
//! ```text
//! log        the log of one database in one shard
//! block      a part of the log that replicas apply as a whole
//! changes    from the changes of a database to the records of its log
//! digest     digests of entries, by which a primary and a replica compare their copies
//! shard_log  a shard's interface to its log, for commands and for the peer layer
//! ```

pub mod block;
mod changes;
pub mod digest;
pub mod log;
mod shard_log;
#[cfg(test)]
mod tests;
