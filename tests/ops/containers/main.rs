//! The shipped image, compose files and Helm chart, used as an operator would.
//!
//! Lines that start with `measured: ` report results. Only one test at a time uses the Docker engine. Without
//! an engine the tests are skipped (see `support/docker.rs`).

mod bootstrap;
#[path = "../../cluster/clients/callers.rs"]
mod callers;
mod dns;
mod drop_in;
mod external_clients;
mod faults;
mod image;
#[path = "../kubernetes/chart.rs"]
mod kubernetes;
#[expect(dead_code, reason = "only the tests of clients have several phases")]
#[path = "../../cluster/clients/load.rs"]
mod load;
mod node_identity;
mod nodes;
mod readme;
#[path = "../release/mod.rs"]
mod release;
mod scaling;
#[path = "../../support/mod.rs"]
mod support;
mod upgrade;
