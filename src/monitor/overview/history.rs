//! The numbers of the last minutes and of the last hour. Each node records its own from its start,
//! in 40 KB.
//!
//! Steps begin at multiples of their duration in Unix time, so the steps of all nodes can be added.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use larder_hub::Hub;
use larder_hub::overview::model::{Load, Series};
use larder_hub::overview::report::Refusals;
use larder_hub::stats::histogram::Distribution;

/// The duration and the number of the steps of a series.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resolution {
    pub step_ms: u64,
    steps_max: u64,
}

/// Five minutes.
pub(crate) const RECENT: Resolution = Resolution {
    step_ms: 1_000,
    steps_max: 300,
};
pub(crate) const HOUR: Resolution = Resolution {
    step_ms: 10_000,
    steps_max: 360,
};
/// Steps of [`RECENT`] of which the present rates are the mean.
const PRESENT_STEPS: usize = 3;
/// Readings of the CPU time of compression, a second apart, from which its present cost follows.
const CPU_READINGS_MAX: usize = 11;
/// A sum ends with the last step that all nodes have, but waits for no node that lags by more steps
/// than this.
const LAG_STEPS_MAX: u64 = 3;

/// The counters of a node since its start.
#[derive(Clone, Debug, Default)]
struct Counters {
    /// Requests, hits, misses, evictions and errors, as in [`counts`].
    counts: [u64; 5],
    latency: Distribution,
    used_bytes: u64,
}

/// The CPU time of compression since the start, at a time of the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct CpuReading {
    at_ns: u64,
    cpu_ns: u64,
}

/// The history of this node.
#[derive(Debug)]
pub(crate) struct History {
    recent: Recorder,
    hour: Recorder,
    evictions: u64,
    /// The oldest first.
    compression: VecDeque<CpuReading>,
    refusals: Option<Refusals>,
}

impl History {
    /// A history that begins now, before the first request.
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            recent: Recorder::new(RECENT, now_ms),
            hour: Recorder::new(HOUR, now_ms),
            evictions: 0,
            compression: VecDeque::new(),
            refusals: None,
        }
    }

    /// Records the steps that have ended. Call it just after each full second.
    pub(crate) fn record(&mut self, hub: &Hub) {
        // While a long command holds a shard, the evictions are counted in a later step.
        if let Some(removals) = hub.keyspace.removals_unless_busy() {
            self.evictions = removals.evicted;
        }

        let totals = hub.stats.totals();
        let mut latency = Distribution::default();
        for command in &totals.commands {
            latency.merge(&command.latency);
        }
        let counters = Counters {
            counts: [
                totals.commands_processed,
                totals.keyspace_hits,
                totals.keyspace_misses,
                self.evictions,
                totals.error_replies.saturating_sub(totals.redirects),
            ],
            latency,
            used_bytes: hub.keyspace.counted_bytes(),
        };

        let now_ms = hub.clock.wall_ms();
        self.recent.record(&counters, now_ms);
        self.hour.record(&counters, now_ms);

        let count = hub
            .cluster
            .counters
            .crossslot_errors
            .load(Ordering::Relaxed);
        if count > self.refusals.map_or(0, |known| known.count) {
            self.refusals = Some(Refusals {
                count,
                last_ms: now_ms,
            });
        }

        if self.compression.len() == CPU_READINGS_MAX {
            self.compression.pop_front();
        }
        let cpu_ns = hub.keyspace.compression_stats().cpu_ns;
        self.compression.push_back(CpuReading {
            at_ns: hub.clock.mono_ns(),
            cpu_ns,
        });
    }

    /// The CPU time of compression in the last seconds, as a share of one core.
    pub(crate) fn compression_cores(&self) -> f64 {
        let (Some(first), Some(last)) = (self.compression.front(), self.compression.back()) else {
            return 0.0;
        };
        last.cpu_ns.saturating_sub(first.cpu_ns) as f64 / (last.at_ns - first.at_ns).max(1) as f64
    }

    pub(crate) fn refusals(&self) -> Option<Refusals> {
        self.refusals
    }

    pub(crate) fn recent(&self) -> &Series {
        &self.recent.series
    }

    pub(crate) fn hour(&self) -> &Series {
        &self.hour.series
    }

    /// The rates and the p99 of the last seconds. The other fields are zero.
    pub(crate) fn present_load(&self) -> Load {
        let series = self.recent();
        let from = series.requests.len().saturating_sub(PRESENT_STEPS);
        let seconds = (series.requests.len() - from).max(1) as f64;
        let [requests, hits, misses, evictions, errors] =
            counts(series).map(|column| column[from..].iter().sum::<u64>() as f64 / seconds);
        let p99_us = series.p99_us[from..].iter().copied().max().unwrap_or(0);
        Load {
            requests,
            hits,
            misses,
            evictions,
            errors,
            p99_us,
            ..Load::default()
        }
    }
}

/// A series, and the counters at its end.
#[derive(Debug)]
struct Recorder {
    resolution: Resolution,
    series: Series,
    before: Counters,
}

impl Recorder {
    fn new(resolution: Resolution, now_ms: u64) -> Self {
        let series = zeros(resolution, now_ms / resolution.step_ms, 0);
        Self {
            resolution,
            series,
            before: Counters::default(),
        }
    }

    fn record(&mut self, now: &Counters, now_ms: u64) {
        let Resolution { step_ms, steps_max } = self.resolution;
        let end = now_ms / step_ms;
        let known_end = end_step(&self.series);
        if end.abs_diff(known_end) > steps_max || end + LAG_STEPS_MAX < known_end {
            // The system's clock was changed, so the recorded steps no longer fit its times.
            self.series = zeros(self.resolution, end, 0);
            self.before = now.clone();
            return;
        }

        let steps = end.saturating_sub(known_end);
        if steps == 0 {
            return;
        }

        // More than one step has passed if this process was paused or starved.
        for (at, column) in counts_mut(&mut self.series).into_iter().enumerate() {
            let count = now.counts[at].saturating_sub(self.before.counts[at]);
            column.extend((0..steps).map(|step| count / steps + u64::from(step < count % steps)));
        }
        let length = self.series.requests.len();
        let p99_us = now
            .latency
            .since(&self.before.latency)
            .quantile_us(0.99)
            .ceil() as u64;
        self.series.p99_us.resize(length, p99_us);
        self.series.used_bytes.resize(length, now.used_bytes);

        drop_oldest(&mut self.series, length.saturating_sub(steps_max as usize));
        self.before = now.clone();
    }
}

/// A series of zeros that begins with this step.
fn zeros(resolution: Resolution, first_step: u64, steps: u64) -> Series {
    let column = || vec![0; steps as usize];
    Series {
        start_ms: first_step.saturating_mul(resolution.step_ms),
        step_ms: resolution.step_ms,
        requests: column(),
        hits: column(),
        misses: column(),
        evictions: column(),
        errors: column(),
        p99_us: column(),
        used_bytes: column(),
    }
}

/// The sum of the series of nodes that have answered, and of `former` ones. The first one is that
/// of this node.
pub(crate) fn sum(resolution: Resolution, current: &[&Series], former: &[&Series]) -> Series {
    let own_end = current.first().map_or(0, |own| end_step(own));
    // Otherwise the last step would lack the nodes whose report is a moment older.
    let ends = current.iter().map(|series| end_step(series));
    let end = ends
        .filter(|end| own_end.abs_diff(*end) <= LAG_STEPS_MAX)
        .min()
        .unwrap_or(own_end);
    let all = || current.iter().chain(former);
    let oldest = all().map(|series| first_step(series)).min().unwrap_or(end);
    let first = oldest.clamp(end.saturating_sub(resolution.steps_max), end);
    let mut sum = zeros(resolution, first, end - first);
    for series in all() {
        add(&mut sum, series);
    }
    sum
}

/// Adds the steps of `other` that `total` has, too.
fn add(total: &mut Series, other: &Series) {
    let total_skip = first_step(other).saturating_sub(first_step(total)) as usize;
    let other_skip = first_step(total).saturating_sub(first_step(other)) as usize;
    let combine = |sums: &mut [u64], values: &[u64], operation: fn(u64, u64) -> u64| {
        for (sum, value) in sums
            .iter_mut()
            .skip(total_skip)
            .zip(values.iter().skip(other_skip))
        {
            *sum = operation(*sum, *value);
        }
    };
    for (sums, values) in counts_mut(total).into_iter().zip(counts(other)) {
        combine(sums, values, u64::saturating_add);
    }
    combine(&mut total.p99_us, &other.p99_us, u64::max);
    combine(
        &mut total.used_bytes,
        &other.used_bytes,
        u64::saturating_add,
    );
}

fn drop_oldest(series: &mut Series, steps: usize) {
    series.start_ms += steps as u64 * series.step_ms;
    for column in counts_mut(series) {
        column.drain(..steps);
    }
    series.p99_us.drain(..steps);
    series.used_bytes.drain(..steps);
}

fn first_step(series: &Series) -> u64 {
    series.start_ms / series.step_ms.max(1)
}

fn end_step(series: &Series) -> u64 {
    first_step(series).saturating_add(series.requests.len() as u64)
}

/// The columns that count something in each step.
fn counts(series: &Series) -> [&Vec<u64>; 5] {
    [
        &series.requests,
        &series.hits,
        &series.misses,
        &series.evictions,
        &series.errors,
    ]
}

fn counts_mut(series: &mut Series) -> [&mut Vec<u64>; 5] {
    [
        &mut series.requests,
        &mut series.hits,
        &mut series.misses,
        &mut series.evictions,
        &mut series.errors,
    ]
}

#[cfg(test)]
mod tests {
    use super::{Counters, RECENT, Recorder};
    use larder_hub::overview::model::Series;

    fn after(requests: u64) -> Counters {
        Counters {
            counts: [requests, 0, 0, 0, 0],
            used_bytes: 9,
            ..Counters::default()
        }
    }

    /// A series from this second on, with these requests in each.
    fn series(first_second: u64, requests: &[u64]) -> Series {
        let mut recorder = Recorder::new(RECENT, first_second * 1000);
        for end in 1..=requests.len() {
            recorder.record(
                &after(requests[..end].iter().sum()),
                (first_second + end as u64) * 1000,
            );
        }
        recorder.series
    }

    #[test]
    fn a_late_record_is_spread_over_the_steps_that_have_passed() {
        let mut recorder = Recorder::new(RECENT, 50_400);
        recorder.record(&after(5), 50_900);
        recorder.record(&after(10), 51_002);
        recorder.record(&after(21), 54_002);
        assert_eq!(recorder.series.start_ms, 50_000);
        assert_eq!(recorder.series.requests, [10, 4, 4, 3]);
        assert_eq!(recorder.series.used_bytes, [9; 4]);
    }

    #[test]
    fn a_series_is_bounded_whatever_the_clock_does() {
        let long = series(1000, &[1; 400]);
        assert_eq!(
            (long.start_ms, long.requests.len(), long.p99_us.len()),
            (1_100_000, 300, 300)
        );
        for jump_to_ms in [10_000, u64::MAX / 2] {
            let mut recorder = Recorder::new(RECENT, 1_000_000);
            recorder.record(&after(5), jump_to_ms);
            recorder.record(&after(7), jump_to_ms + 1000);
            assert_eq!(recorder.series.requests, [2]);
        }
    }

    #[test]
    fn a_sum_has_the_steps_that_all_living_nodes_have_ended() {
        let own = series(102, &[1, 1, 1, 1]);
        let older_report = series(103, &[10, 10]);
        let dead = series(100, &[100, 100, 100]);
        let sum = super::sum(RECENT, &[&own, &older_report], &[&dead]);
        assert_eq!(sum.start_ms, 100_000);
        assert_eq!(sum.requests, [100, 100, 101, 11, 11]);
        let wrong_clock = series(5, &[7]);
        let sum = super::sum(RECENT, &[&own, &wrong_clock], &[]);
        assert!(sum.requests.ends_with(&[0, 1, 1, 1, 1]), "{sum:?}");
    }
}
