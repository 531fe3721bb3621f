//! The flash tier in the overview of a single server.

use std::collections::VecDeque;

use crate::overview::history::PRESENT_STEPS;
use larder_hub::Hub;
use larder_hub::overview::model::{FlashObstacles, FlashUse};
use larder_store::flash::hand::Obstacle;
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
        let TierStats { disk, stubs, survey, .. } = hub.keyspace.flash_stats()?;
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
            is_failing: disk.is_failing(),
            obstacles: if hub.keyspace.evicts() {
                FlashObstacles {
                    protected: survey.percent(Obstacle::Protected),
                    short_values: survey.percent(Obstacle::Short),
                    short_ttls: survey.percent(Obstacle::Expiring),
                    collections: survey.percent(Obstacle::Collection),
                    others: survey.percent(Obstacle::Form),
                }
            } else {
                FlashObstacles { protected: 100, ..FlashObstacles::default() }
            },
        })
    }
}

/// The sentences of the advice. The simulations lack the tier, so their curve would count its hits as misses.
pub(crate) fn describe(flash: &FlashUse) -> Vec<String> {
    /// A smaller part of the memory is not worth a sentence.
    const PERCENT_MIN: u8 = 20;
    let FlashObstacles { protected, short_values, short_ttls, collections, others } = flash.obstacles;
    let reasons = [
        (protected, "keys that maxmemory-policy or a rule does not let the server evict"),
        (short_values, "values of less than 512 bytes as stored"),
        (short_ttls, "values that expire within a minute"),
        (collections, "collections other than compressed hashes"),
        (others, "very long values or keys of more than 255 bytes"),
    ];
    let mut sentences = vec!["There is no prediction of the hit ratio with a flash tier.".to_owned()];
    for (percent, reason) in reasons {
        if percent >= PERCENT_MIN {
            sentences.push(format!("About {percent} % of the data in memory cannot go to the flash tier, because it is in {reason}."));
        }
    }
    if sentences.len() == 1 {
        let sentence = match flash.used_bytes {
            0 => "The flash tier is idle until the data reaches maxmemory.",
            _ => "More memory would mainly turn hits from the disk into hits from memory.",
        };
        sentences.push(sentence.to_owned());
    }
    sentences
}
