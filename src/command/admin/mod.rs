//! Commands for operators and client libraries.
//!
//! - [`connection`], [`client`]: authentication, connections and clients
//! - [`tracking`]: client-side caching
//! - [`config`]: parameters at run time
//! - [`info`], [`memory`], [`latency`], [`slowlog`], [`monitor`], [`overview`]: statistics and
//!   diagnosis
//! - [`introspect`]: COMMAND, and HELP for all containers
//! - [`server`], [`flush`], [`shutdown`]: the server as a whole
//! - [`persistence`]: snapshots, and replication with Redis
//! - [`debug`]: commands for tests
//! - [`unsupported`]: commands of Redis that only return an error

pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
pub mod flush;
pub mod info;
pub(crate) mod introspect;
pub(crate) mod latency;
pub(crate) mod memory;
pub(crate) mod monitor;
pub mod overview;
pub(crate) mod persistence;
pub(crate) mod server;
pub(crate) mod shutdown;
pub(crate) mod slowlog;
pub(crate) mod tracking;
pub(crate) mod unsupported;
