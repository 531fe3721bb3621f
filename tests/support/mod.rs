//! Shared by the integration tests: server processes, clusters, a client, and a notation for expected
//! replies.
//!
//! The tests run the real binary over loopback. The client has its own decoder, so that a wrong encoder in
//! the crate cannot hide behind an equally wrong decoder. Every wait has a deadline, and no test sleeps
//! instead of waiting for a condition. Processes end when their value is dropped.
//!
//! `LARDER_TEST_SERVER=redis-server` runs the same tests against another server, to check the tests
//! themselves. A path that ends with `/larder` counts as another build of this server.

// Each test program compiles this module and uses only a part of it.
#![allow(dead_code)]

pub mod browser;
pub mod client;
pub mod cluster;
mod cluster_client;
pub mod compression;
pub mod deployed;
pub mod docker;
pub mod documents;
pub mod embedded;
pub mod error_stats;
pub mod frame;
pub mod full_cache;
pub mod guard_histories;
pub mod http;
pub mod invalidated_pages;
pub mod limits;
pub mod line;
pub mod namespaces;
pub mod nightly;
pub mod overview;
pub mod pages;
pub mod paths;
pub mod port;
pub mod reply_schema;
pub mod sample_data;
pub mod server;
pub mod tool;
pub mod versions;
pub mod writers;
