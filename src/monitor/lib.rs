//! The operator's view of a running server: the HTTP port, the live page, the overview with its
//! advice, and the metrics.
//!
//! It reads the state of the other crates, on threads of its own.
//!
//! - `http`: the port, and its rules for access
//! - `page`: the files of the live page
//! - `overview`: makes the overview that the page and the command line show
//! - `exporter`: the metrics for Prometheus; each is one row in `exporter/catalog.rs`
//! - `readiness`: the answer of `/readyz`
#![warn(unreachable_pub)]

mod exporter;
mod http;
mod overview;
mod page;
mod readiness;

pub use exporter::Exporter;
pub use exporter::catalog::{Kind, METRICS, Metric};
pub use http::HttpServer;
pub use overview::start_overview;
pub use page::{Asset, asset};
pub use readiness::{NotReady, readiness};
