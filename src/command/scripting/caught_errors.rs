//! The errors of a script's commands that do not reach its client. Redis counts them like any other
//! error.

use std::collections::BTreeMap;

use larder_hub::stats::workers::WorkerStats;
use larder_resp::error::code_of;

/// Numbers of errors by code. Commands have few different codes.
#[derive(Debug, Default)]
pub(crate) struct CaughtErrors(BTreeMap<String, u64>);

impl CaughtErrors {
    /// Adds the error with which a command has replied to the script.
    pub(crate) fn add(&mut self, line: &[u8]) {
        *self.0.entry(code_of(line).into_owned()).or_default() += 1;
    }

    /// Removes an error that the script passes on. It will count when it is sent.
    pub(crate) fn pass_on(&mut self, line: &[u8]) {
        if let Some(count) = self.0.get_mut(&*code_of(line)) {
            *count = count.saturating_sub(1);
        }
    }

    /// Counts the remaining errors.
    pub(crate) fn count(self, stats: &WorkerStats) {
        for (code, count) in self.0.into_iter().filter(|(_, count)| *count > 0) {
            stats.count_errors(&code, count);
        }
    }
}
