//! Versions that the server reports.

use std::fmt;

/// The compatible Redis version. It is the default of `redis-version`, and the version that snapshots name.
pub const REDIS_VERSION: &str = "7.4.1";
pub const LARDER_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit of this build; empty in development builds.
pub const LARDER_COMMIT: &str = match option_env!("BUILD_COMMIT") {
    Some(commit) => commit,
    None => "",
};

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

/// Version and commit, such as `1.0.0 (9e2492a)`.
pub fn with_commit() -> String {
    match LARDER_COMMIT {
        "" => LARDER_VERSION.to_owned(),
        commit => format!("{LARDER_VERSION} ({commit})"),
    }
}
