//! Baseline of the statistics: the counters at the last CONFIG RESETSTAT. INFO subtracts it.
//!
//! The counters themselves only grow, as Prometheus requires, and only their workers write them.

use crate::stats::workers::Totals;
use larder_base::lock::Mutex;
use larder_store::memory::stats::RemovalStats;

/// The counters at the last CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub struct Baseline {
    state: Mutex<(Totals, RemovalStats)>,
}

impl Baseline {
    pub fn set(&self, totals: Totals, removals: RemovalStats) {
        *self.state.lock() = (totals, removals);
    }

    /// The counts since the last reset.
    pub fn since(&self, totals: &Totals, removals: RemovalStats) -> (Totals, RemovalStats) {
        let state = self.state.lock();
        (totals.since(&state.0), removals - state.1)
    }
}
