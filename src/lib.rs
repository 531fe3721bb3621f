//! Larder: a sharded in-memory cache server with the Redis protocol, and a cluster that manages
//! itself.
//!
//! Each folder of `src` is a crate, and `docs/architecture.md` explains how they work together.
//! This library gives them their short names, for the program and for the integration tests.

pub use larder_app as app;
pub use larder_base as base;
pub use larder_cache_policy as cache_policy;
pub use larder_cli as cli;
pub use larder_cluster_node as cluster_node;
pub use larder_cluster_rules as cluster_rules;
pub use larder_command as command;
pub use larder_config as config;
pub use larder_hub as hub;
pub use larder_monitor as monitor;
pub use larder_persistence as persistence;
pub use larder_raft as raft;
pub use larder_rdb as rdb;
pub use larder_redis_client as redis_client;
pub use larder_resp as resp;
pub use larder_script as script;
pub use larder_server as server;
pub use larder_socket as socket;
pub use larder_store as store;
pub use larder_stored as stored;

/// The commit of this build, from `build.rs`; empty in development builds.
pub const COMMIT: &str = match option_env!("BUILD_COMMIT") {
    Some(commit) => commit,
    None => "",
};
