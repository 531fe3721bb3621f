//! Settings that were written for Redis or Valkey. People keep their command lines, files and compose files, so the
//! server takes each parameter, ignores it with a note, or refuses it with the alternative.
//!
//! A parameter is never ignored if that would open the server, or change what reaches the disk.
//!
//! - [`parameters`]: the parameters and values that Larder lacks
//! - [`disk`]: Redis's defaults for snapshots, and snapshots in place of the append-only file

pub mod disk;
pub mod parameters;

use std::path::Path;

/// The server for which the settings were written. It decides the defaults for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Larder,
    /// The program was called as `redis-server`, or it reads a `redis.conf`.
    Redis,
}

/// Whether a word of the command line names Redis's or Valkey's server, with or without a directory.
pub fn is_server_program(word: impl AsRef<Path>) -> bool {
    word.as_ref().file_name().is_some_and(|name| name == "redis-server" || name == "valkey-server")
}
