//! The shipped image, compose files and Helm chart, used as an operator would.
//!
//! Lines that start with `measured: ` report results. Only one test at a time uses the Docker
//! engine. Without an engine the tests are skipped (see `support/docker.rs`).

mod bootstrap;
mod context;
mod dns;
mod drop_in;
mod exposure;
mod external_clients;
mod faults;
mod guide;
mod image;
mod node_identity;
mod nodes;
mod restarts;
mod scaling;
