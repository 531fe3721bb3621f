//! Configuration: one table of parameters ([`params`]) defines the file, the environment variables,
//! the flags, CONFIG GET / SET / REWRITE and the documentation.
//!
//! It converts text to immutable [`Config`] snapshots and back, and publishes them through
//! [`store::ConfigStore`]. It opens no sockets, writes no log and knows no commands.
//!
//! - [`params`]: the table of parameters; add a parameter there
//! - [`param`]: a row of the table, and lookup by name
//! - [`redis`]: settings that were written for Redis or Valkey
//! - [`types`], [`choices`], [`persistence`], [`buffer_limits`]: value types, their parsing and
//!   printing
//! - [`file`](mod@file), [`environment`]: the TOML file, and the variables
//! - [`sources`]: precedence of flags, environment and file
//! - `rules`: the prefix rules
//! - [`secret`], [`tls`]: passwords and certificates, and their files
//! - [`error`]: invalid values and settings
//! - [`store`]: the published snapshot, CONFIG GET and SET
//! - [`container`]: name, memory limit and cores of this machine or container
#![warn(unreachable_pub)]

pub mod buffer_limits;
pub mod choices;
pub mod container;
pub mod environment;
pub mod error;
pub mod file;
pub mod param;
pub mod params;
pub mod persistence;
pub mod redis;
mod rules;
pub mod secret;
pub mod sources;
pub mod store;
pub mod tls;
pub mod types;

pub use params::Config;
