//! Commands for operators and client libraries.
//!
//! - [`connection`], [`client`]: authentication, connections and clients
//! - [`tracking`]: client-side caching
//! - [`config`]: parameters at run time
//! - [`info`], [`memory`], [`latency`], [`slowlog`], [`monitor`], [`overview`]: statistics and diagnosis
//! - [`introspect`]: COMMAND, and HELP for all containers
//! - [`server`], [`flush`], [`shutdown`]: the server as a whole
//! - [`persistence`]: snapshots, upgrades, and replication with Redis
//! - [`debug`]: commands for tests
//! - [`unsupported`]: commands of Redis that only return an error

pub mod client;
pub mod config;
pub mod connection;
pub mod debug;
pub mod flush;
pub mod info;
pub mod introspect;
pub mod latency;
pub mod memory;
pub mod monitor;
pub mod overview;
pub mod persistence;
pub mod server;
pub mod shutdown;
pub mod slowlog;
pub mod tracking;
pub mod unsupported;
