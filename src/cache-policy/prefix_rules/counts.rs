//! The counters of a rule at one moment, for PREFIX STATS and Prometheus.

/// Buckets of the costs of loads. Bucket `n` counts costs below 2^n ms, and the last one all
/// others.
pub(crate) const COST_BUCKETS: usize = 18;

/// The values of a [`RuleStats`](super::stats::RuleStats), which describes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleCounts {
    pub hits: u64,
    pub misses: u64,
    pub fills: u64,
    pub waits: u64,
    pub wait_timeouts: u64,
    pub timed_out_wait_ms: u64,
    pub early_refreshes: u64,
    pub refused_fills: u64,
    pub unread_evictions: u64,
    /// The number of loads in each of the [`COST_BUCKETS`].
    pub costs: [u64; COST_BUCKETS],
    pub cost_sum_ms: u64,
}

impl RuleCounts {
    /// The events after an earlier moment.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            hits: self.hits.saturating_sub(earlier.hits),
            misses: self.misses.saturating_sub(earlier.misses),
            fills: self.fills.saturating_sub(earlier.fills),
            waits: self.waits.saturating_sub(earlier.waits),
            wait_timeouts: self.wait_timeouts.saturating_sub(earlier.wait_timeouts),
            timed_out_wait_ms: self
                .timed_out_wait_ms
                .saturating_sub(earlier.timed_out_wait_ms),
            early_refreshes: self.early_refreshes.saturating_sub(earlier.early_refreshes),
            refused_fills: self.refused_fills.saturating_sub(earlier.refused_fills),
            unread_evictions: self
                .unread_evictions
                .saturating_sub(earlier.unread_evictions),
            costs: std::array::from_fn(|bucket| {
                self.costs[bucket].saturating_sub(earlier.costs[bucket])
            }),
            cost_sum_ms: self.cost_sum_ms.saturating_sub(earlier.cost_sum_ms),
        }
    }
}

/// A time in ms within which this percentage of the loads has ended: the next power of two. `None`
/// without loads.
pub fn cost_percentile_ms(costs: &[u64; COST_BUCKETS], percent: u64) -> Option<u64> {
    let wanted = (costs.iter().sum::<u64>() * percent).div_ceil(100).max(1);
    let mut loads = 0;
    for (bucket, count) in costs.iter().enumerate() {
        loads += count;
        if loads >= wanted {
            return Some(1 << bucket);
        }
    }
    None
}
