//! The flash tier in the overview of a single server.

use std::collections::VecDeque;

use crate::overview::history::PRESENT_STEPS;
use larder_hub::Hub;
use larder_hub::overview::model::FlashUse;
use larder_store::flash::tier::TierStats;

/// The counters of the tier since the start, at a time of the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at_ns: u64,
    hits: u64,
    disk_reads: u64,
    read_ns: u64,
}

/// The readings of the seconds from which the present load follows, the oldest first. There are none without a tier.
#[derive(Debug, Default)]
pub(crate) struct FlashReadings(VecDeque<Reading>);

impl FlashReadings {
    /// Call it once a second.
    pub(crate) fn record(&mut self, hub: &Hub) {
        let Some(TierStats { hits, disk, .. }) = hub.keyspace.flash_stats() else { return };
        if self.0.len() > PRESENT_STEPS {
            self.0.pop_front();
        }
        let at_ns = hub.clock.mono_ns();
        self.0.push_back(Reading { at_ns, hits, disk_reads: disk.reads, read_ns: disk.read_ns });
    }

    /// The present use of the tier; `None` without one. The server has `all_hits` each second.
    pub(crate) fn present(&self, hub: &Hub, all_hits: f64) -> Option<FlashUse> {
        let TierStats { disk, stubs, .. } = hub.keyspace.flash_stats()?;
        let first = self.0.front().copied().unwrap_or_default();
        let last = self.0.back().copied().unwrap_or_default();
        let hits = (last.hits - first.hits) as f64 * 1e9 / (last.at_ns - first.at_ns).max(1) as f64;
        let read_ns = (last.read_ns - first.read_ns) / (last.disk_reads - first.disk_reads).max(1);
        Some(FlashUse {
            size_bytes: disk.size_bytes,
            used_bytes: stubs.record_bytes,
            // A write such as APPEND also gets its value from the tier, but is no hit.
            hits: hits.min(all_hits),
            read_us: read_ns.div_ceil(1000),
            written_bytes: disk.written_bytes,
            budget_bytes: disk.daily_bytes,
            budget_left_bytes: disk.budget_left_bytes,
            is_failing: disk.trouble.is_some(),
        })
    }
}
