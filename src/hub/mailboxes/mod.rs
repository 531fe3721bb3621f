//! Requests of commands to the threads of higher crates, and the progress that those threads
//! report.
//!
//! - [`persistence`]: snapshots, and replication with Redis
//! - [`replica_feed`]: messages and WAIT for a Redis that replicates this server
//! - [`shutdown_signal`]: requests to shut down

pub mod persistence;
pub(crate) mod replica_feed;
pub mod shutdown_signal;
