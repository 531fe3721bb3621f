//! The result of the last attempt to reload each kind of file. After a failure the previous
//! contents stay in use, but the next start would fail.

use std::sync::atomic::{AtomicBool, Ordering};

/// Files that a running server reads again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reloaded {
    Certificates,
    Passwords,
    Users,
    ClusterSecret,
}

/// The label of each [`Reloaded`] in the metrics.
const NAMES: [&str; 4] = ["certificates", "passwords", "users", "cluster_secret"];

/// Whether the last reload has failed, by [`Reloaded`].
#[derive(Debug, Default)]
pub struct Reloads([AtomicBool; NAMES.len()]);

impl Reloads {
    /// Records the result of an attempt, and passes it on.
    ///
    /// # Errors
    /// That of the attempt.
    pub fn record<T, E>(&self, files: Reloaded, result: Result<T, E>) -> Result<T, E> {
        self.0[files as usize].store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// The name of each kind of file, and whether its last reload has failed.
    pub fn failures(&self) -> Vec<(&'static str, bool)> {
        let failures = self
            .0
            .iter()
            .map(|has_failed| has_failed.load(Ordering::Relaxed));
        NAMES.into_iter().zip(failures).collect()
    }
}
