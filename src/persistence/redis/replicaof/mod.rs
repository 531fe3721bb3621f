//! Copies the keys of a Redis or Valkey and follows its changes, as one of its replicas.
//! `larder import` and REPLICAOF share all of it except the target.
//!
//! ```text
//! stages   the stages of an import from one server, and its reconnects
//! source   the replication protocol (PSYNC)
//! stream   the commands and transactions after the snapshot
//! commands sorts them by their effect
//! keys     reads single keys of the source
//! copier   turns keys and commands of the source into requests for the target
//! target   the interface of a target
//! network  a server or cluster as the target
//! local    this server as the target, for REPLICAOF
//! ```

mod commands;
pub mod copier;
pub mod keys;
pub(crate) mod local;
pub mod network;
pub mod source;
pub mod stages;
pub mod stream;
pub mod target;
