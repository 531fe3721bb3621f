//! The system tests: clusters of real processes, other programs, networks and containers.
//!
//! `.ci/run` leaves out the tests that are marked `#[ignore]`. The nightly run has all of them.

#[path = "cluster/clients/mod.rs"]
mod clients;
#[path = "ops/containers/mod.rs"]
mod containers;
#[path = "cluster/e2e/mod.rs"]
mod e2e;
#[path = "ops/kubernetes/chart.rs"]
mod kubernetes;
#[path = "repo/licences.rs"]
mod licences;
#[path = "ops/monitoring/mod.rs"]
mod monitoring;
#[path = "cluster/partitions/mod.rs"]
mod partitions;
#[path = "repo/readme.rs"]
mod readme;
#[path = "ops/release/mod.rs"]
mod release;
mod suites;
