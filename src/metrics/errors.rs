//! Error replies by code (INFO errorstats). Each worker has its own counts, so only INFO and CONFIG RESETSTAT contend
//! for their lock.
//!
//! A worker counts at most `CODES_MAX` codes separately; others count as `ERRORSTATS_OVERFLOW`.

use std::collections::BTreeMap;

use crate::base::lock::Mutex;

/// Maximum number of distinct codes.
const CODES_MAX: usize = 128;
const OVERFLOW: &str = "ERRORSTATS_OVERFLOW";

/// One worker's counts by error code.
#[derive(Debug, Default)]
pub struct ErrorCounts {
    counts: Mutex<BTreeMap<String, u64>>,
}

impl ErrorCounts {
    /// Counts error replies with this code.
    pub(super) fn add(&self, code: &str, replies: u64) {
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(code) {
            *count += replies;
            return;
        }
        let code = if counts.len() < CODES_MAX { code } else { OVERFLOW };
        *counts.entry(code.to_owned()).or_default() += replies;
    }

    /// The sums over several workers, by code.
    pub fn sum<'a>(workers: impl IntoIterator<Item = &'a Self>) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for worker in workers {
            for (code, count) in worker.counts.lock().iter() {
                *sums.entry(code.clone()).or_default() += count;
            }
        }
        sums
    }

    /// Resets all counts (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.counts.lock().clear();
    }
}
