//! Shared by the integration tests: server processes, clusters, a client, and a notation for
//! expected replies.
//!
//! The tests run the real binary over loopback. The client has its own decoder, so that a wrong
//! encoder in the crate cannot hide behind an equally wrong decoder. Every wait has a deadline, and
//! no test sleeps instead of waiting for a condition. Processes end when their value is dropped.
//!
//! `LARDER_TEST_SERVER=redis-server` runs the same tests against another server, to check the tests
//! themselves. `LARDER_TEST_PROGRAM` names another build of Larder.

pub mod attributes;
pub mod browser;
pub mod client;
pub mod cluster;
mod cluster_client;
pub mod compression;
pub mod data;
pub mod deployed;
pub mod differential;
pub mod docker;
pub mod documents;
pub mod embedded;
pub mod error_stats;
pub mod files;
pub mod formats;
pub mod frame;
pub mod full_cache;
pub mod guard_histories;
pub mod http;
pub mod huge_keys;
pub mod invalidated_pages;
pub mod kept_keys;
pub mod limits;
pub mod line;
pub mod namespaces;
pub mod nightly;
pub mod overview;
pub mod pages;
pub mod paths;
pub mod pipelines;
pub mod port;
pub mod program;
pub mod reply_schema;
pub mod sample_data;
pub mod serializable;
pub mod server;
pub mod stalls;
pub mod systemd;
pub mod tls;
pub mod tool;
pub mod transfer;
pub mod versions;
pub mod writers;
