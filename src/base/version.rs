//! Versions that the server reports.

use std::fmt;
use std::sync::OnceLock;

/// The compatible Redis version. It is the default of `redis-version`, and the version that
/// snapshots name.
pub const REDIS_VERSION: &str = "7.4.1";
pub const LARDER_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Version of all that nodes send to each other. Nodes of different versions refuse each other.
///
/// Raise it with each change of a message, of the meaning of a slot table change, or of the
/// checksums of keys. `tests/persistence/formats` notices a change of the bytes. The greeting and
/// the length of the opening never change, so that any two versions can name the reason.
pub const PROTOCOL_VERSION: u16 = 14;
static COMMIT: OnceLock<&str> = OnceLock::new();

/// A version of Redis, which clients compare numerically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RedisVersion {
    pub major: u8,
    pub minor: u8,
    pub patch: u8,
}

impl RedisVersion {
    /// The version as one number, with a byte for each part.
    pub fn number(self) -> u32 {
        u32::from_be_bytes([0, self.major, self.minor, self.patch])
    }
}

impl fmt::Display for RedisVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// Names the commit of this build. The program calls it first, so that a new commit rebuilds no
/// crate but the program.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit of this build; empty in development builds.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// Version and commit, such as `1.0.0 (9e2492a)`.
pub fn with_commit() -> String {
    match commit() {
        "" => LARDER_VERSION.to_owned(),
        commit => format!("{LARDER_VERSION} ({commit})"),
    }
}
