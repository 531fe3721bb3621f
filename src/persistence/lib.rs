//! Keys that outlive the process: snapshots, restarts, and replication from and to a Redis.
//! `README.md` explains the design, and names the guides for operators.
//!
//! A module uses only modules of the rows below it.
//! ```text
//! restart    loads the snapshot at the start, and saves it at the end
//!
//! jobs       starts snapshots and replication with Redis when they are requested
//!
//! redis/     follows a Redis as its replica, and serves a Redis as its primary
//! stop       saves the RDB file before a shutdown, which a failure aborts
//!
//! file       replaces the snapshot in `dir` without ever harming the last one
//!
//! node_snapshots  restores the slots of a cluster that have lost their last copy
//!
//! load       loads a snapshot on all cores
//!
//! save       walks the keys into an RDB file or stream, at a bounded rate
//! dir_owner  tells which of several servers may save the restart file
//!
//! node_field encodes the state of a cluster node for its last snapshot
//! ```
#![warn(unreachable_pub)]

pub mod dir_owner;
pub mod file;
pub mod jobs;
mod load;
pub mod node_field;
pub mod node_snapshots;
pub mod redis;
pub mod restart;
pub mod save;
mod stop;
