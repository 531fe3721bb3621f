//! Versions that the server reports.

/// The compatible Redis version, which clients compare numerically.
pub const REDIS_VERSION: &str = "7.4.1";
pub const LARDER_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit of this build; empty in development builds.
pub const LARDER_COMMIT: &str = match option_env!("BUILD_COMMIT") {
    Some(commit) => commit,
    None => "",
};

/// Version and commit, such as `1.0.0 (9e2492a)`.
pub fn with_commit() -> String {
    match LARDER_COMMIT {
        "" => LARDER_VERSION.to_owned(),
        commit => format!("{LARDER_VERSION} ({commit})"),
    }
}
