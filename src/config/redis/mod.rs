//! Settings that were written for Redis or Valkey. People keep their command lines, files and
//! compose files, so the server takes each parameter, ignores it with a note, or refuses it with
//! the alternative.
//!
//! A parameter is never ignored if that would open the server, or change what reaches the disk.
//! No default loses data that Redis would keep.
//!
//! - [`parameters`]: the parameters and values that Larder lacks
//! - [`disk`]: Redis's defaults for snapshots, and snapshots in place of the append-only file
//! - [`variables`]: `REDIS_PASSWORD`, `REDIS_ARGS` and the other variables of images
//! - [`rewrite`]: CONFIG REWRITE of a `redis.conf`
//! - `version`: the reported version

pub mod disk;
pub mod parameters;
pub(crate) mod rewrite;
pub mod variables;
mod version;

use std::path::Path;

use crate::Config;
use crate::buffer_limits::ClientsLimit;
use crate::choices::{Compression, EvictionPolicy};
use crate::sources::{Setting, Source};
use crate::types::MemoryLimit;

/// The server for which the settings were written. It decides the defaults for the network, the
/// disk and the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Larder,
    /// The program was called as `redis-server`, or it reads a `redis.conf`.
    Redis,
}

impl Dialect {
    /// The defaults that depend on no other setting.
    pub(crate) fn defaults(self) -> Config {
        match self {
            Self::Larder => Config::default(),
            Self::Redis => Config {
                // Redis evicts only if the settings have both a limit and a policy.
                maxmemory: MemoryLimit::of_bytes(0),
                maxmemory_policy: EvictionPolicy::NoEviction,
                // An evicted client loses its replies, which may have the jobs that it has popped.
                maxmemory_clients: ClientsLimit::Bytes(0),
                // The disk of a Redis is sized for a snapshot of about `maxmemory`, and that of a
                // server with compressed values is several times larger.
                compression: Compression::No,
                ..Config::default()
            },
        }
    }
}

/// `Redis` or `Valkey`, if a word of the command line names its server, with or without a
/// directory.
pub fn product_of(word: impl AsRef<Path>) -> Option<&'static str> {
    match word.as_ref().file_name()?.to_str()? {
        "redis-server" => Some("Redis"),
        "valkey-server" => Some("Valkey"),
        _ => None,
    }
}

/// Whether a word of the command line names Redis's or Valkey's server.
pub fn is_server_program(word: impl AsRef<Path>) -> bool {
    product_of(word).is_some()
}

/// Redis's defaults for the network, which all of `settings` override. Redis listens on all
/// addresses, under the guard of `protected-mode`. It has no HTTP port, and Larder's default for
/// that is the port of redis_exporter.
pub(super) fn network_defaults(settings: &[Setting]) -> Vec<Setting> {
    let default = |name, text| Setting {
        source: Source::Default,
        ..Setting::flag(name, text)
    };
    let asks_for_http =
        |setting: &Setting| setting.source > Source::Default && setting.is_named("metrics-bind");
    let mut defaults = vec![default("bind", "* -::*")];
    if !settings.iter().any(asks_for_http) {
        defaults.push(default("metrics-port", "0"));
    }
    defaults
}
