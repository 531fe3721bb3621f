//! The path of a request from its arguments to its reply.
//!
//! - `execute`: the entry point.
//! - `path`: the tests that a batch makes once for its requests.
//! - `checks`: authentication, memory, busy scripts and other checks before execution.
//! - `eviction`: makes room for a write.
//! - `restrictions`: checks while a snapshot is loaded or saved, and on a replica of Redis.
//! - `route`: slot ownership and leases.
//! - `run`: runs a command that has passed the checks.
//! - `locks`: the shard locks of a command.
//! - `acks`: writes and replies that wait for replicas, and writes that lack them.
//! - `block_client`: how a command blocks its client.
//! - `blocking`: runs the commands of blocked clients again.
//! - `write_targets`: the slots that a request may change.
//! - `invalidation`: messages of client-side caching.
//! - `prefetch`: loads the keys of pipelined requests into the CPU cache.
//! - `audit`: writes administrative commands to the audit log.
//! - `redact`: hides passwords from MONITOR, SLOWLOG and the audit log.

pub(crate) mod acks;
pub(crate) mod audit;
pub mod block_client;
pub mod blocking;
pub(crate) mod checks;
pub(crate) mod eviction;
pub mod execute;
pub(crate) mod invalidation;
pub(crate) mod locks;
pub mod path;
pub mod prefetch;
pub mod redact;
pub(crate) mod restrictions;
pub mod route;
pub mod run;
pub mod write_targets;
