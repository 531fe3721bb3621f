//! Commands for snapshots and for replication with Redis. They leave requests in
//! `hub::persistence`.
//!
//! - [`save`]: SAVE, BGSAVE and LASTSAVE
//! - [`replication`]: REPLICAOF, ROLE, and SYNC, PSYNC and REPLCONF for a Redis that replicates
//!   this server

pub(crate) mod replication;
pub(crate) mod save;
