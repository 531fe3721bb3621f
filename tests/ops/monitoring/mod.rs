//! The shipped Prometheus and Grafana files with Debian's Prometheus and real clusters. The
//! configuration finds every node, every alert fires under its condition, and every panel shows
//! data.
//!
//! Prometheus reads a copy of these files with shorter times and a list of nodes instead of DNS
//! (see `test_config`). Only `discovery` uses the files unmodified, in containers. Without
//! Prometheus or promtool the tests are skipped, or fail with `CI=true`.

mod alerts;
mod dashboard;
mod discovery;
mod prometheus;
mod rules;
mod test_config;
