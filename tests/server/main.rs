//! One server process: protocol, connections, configuration, memory limit, metrics, shutdown and client
//! libraries.

mod clients;
mod config;
mod connections;
mod memory_limit;
mod metrics;
mod pipelines;
mod protocol;
mod shutdown;
#[path = "../support/mod.rs"]
mod support;
mod support_selftest;
