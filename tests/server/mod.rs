//! One server process: protocol, connections, configuration, memory limit, metrics, shutdown,
//! workers and client libraries.

mod advice;
mod clients;
mod compression;
mod config;
mod connections;
mod console;
mod console_modes;
mod default_policy;
mod error_stats;
mod events;
mod first_steps;
mod large_values;
mod like_redis;
mod lru;
mod memory_limit;
mod metrics;
mod overview;
mod pipelines;
mod protocol;
mod redis_names;
mod shutdown;
mod stalls;
mod support_selftest;
mod volatile_ttl;
mod workers;
