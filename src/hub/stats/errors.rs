//! Error replies by code (INFO errorstats). Each worker has its own counts, so only INFO and CONFIG
//! RESETSTAT contend for their lock.
//!
//! A worker counts at most `CODES_MAX` codes separately; others count as `ERRORSTATS_OVERFLOW`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use larder_base::lock::Mutex;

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
        let code = &*printable(code);
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(code) {
            *count += replies;
            return;
        }
        let code = if counts.len() < CODES_MAX {
            code
        } else {
            OVERFLOW
        };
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

/// The code with `_` for all but letters, digits and `-`. Scripts choose their codes, which reach
/// terminals and the parsers of INFO.
fn printable(code: &str) -> Cow<'_, str> {
    let is_foreign = |c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_';
    if code.contains(is_foreign) {
        code.replace(is_foreign, "_").into()
    } else {
        code.into()
    }
}
