//! Metrics: per-worker counters, and the page for Prometheus.
//!
//! - [`workers`], [`histogram`]: the counters on the hot path; relaxed loads and stores, no lock, no lookup by
//!   name
//! - [`errors`]: error replies by code
//! - [`catalog`]: name, kind, labels and help of every metric; add a metric there
//! - [`counters`]: groups of counters that know their metrics
//! - [`exporter`], [`text`]: render the page from a sample
//! - [`prefixes`]: the series of the prefix rules
//! - [`allocator`]: numbers from jemalloc
//!
//! Sums are computed on request. No recorder is installed globally.

pub mod allocator;
pub mod catalog;
pub mod counters;
pub mod errors;
pub mod exporter;
pub mod histogram;
pub mod prefixes;
pub mod text;
pub mod workers;
