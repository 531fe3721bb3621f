//! Statistics of INFO, SLOWLOG, LATENCY and HOTKEYS. The crate `monitor` makes the metrics for
//! Prometheus from them.
//!
//! - [`workers`], [`histogram`]: the counters on a request's path; relaxed loads and stores, no
//!   lock, no lookup by name
//! - [`errors`]: error replies by code
//! - [`baseline`]: counters at the last CONFIG RESETSTAT
//! - [`cluster`]: the totals of the cluster, for INFO at a gateway
//! - [`latency`]: the latency monitor
//! - [`rates`]: commands and bytes per second
//! - [`slowlog`]: the slow log
//! - [`usage`]: the most used keys and prefixes, which [`top`] counts

pub(crate) mod baseline;
pub mod cluster;
pub mod errors;
pub mod histogram;
pub mod latency;
pub mod rates;
pub mod slowlog;
pub mod top;
pub mod usage;
pub mod workers;

use std::iter::repeat_with;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, OnceLock};

use crate::stats::workers::{CommandTotals, Totals, WorkerStats};
use larder_base::limits::{DATABASES_MAX, REPLACED_THREADS_MAX};
use larder_base::lock::Mutex;
use larder_store::hit_ratio_curve::forecast::ReadTotals;

/// All statistics of the server.
pub struct Stats {
    /// Indexed by worker.
    pub workers: Vec<Arc<WorkerStats>>,
    /// Counters of the thread that runs offloaded scripts.
    pub script_thread: Arc<WorkerStats>,
    /// Counters of the thread that loads functions, or applies the commands of a primary.
    pub import_thread: Arc<WorkerStats>,
    /// Counters of the thread that accepts connections.
    pub accept_thread: WorkerStats,
    /// Counters of workers' threads that were replaced, because a script holds them.
    replaced: [OnceLock<Arc<WorkerStats>>; REPLACED_THREADS_MAX],
    /// Held to choose one of `replaced`.
    choice: Mutex<()>,
    commands: usize,
    /// The counters at the last CONFIG RESETSTAT.
    pub baseline: baseline::Baseline,
    pub other_nodes: Mutex<cluster::OtherNodes>,
    /// Commands and bytes per second.
    pub rates: rates::Rates,
    pub latency: latency::LatencyMonitor,
    pub slowlog: slowlog::Slowlog,
    pub usage: usage::Usage,
    /// The last estimates of INFO, by database.
    pub average_ttls: Mutex<[AverageTtl; DATABASES_MAX]>,
}

/// An estimate of the average TTL in a database.
#[derive(Clone, Copy, Default)]
pub struct AverageTtl {
    /// Unix time of the sample.
    pub drawn_at_ms: u64,
    pub ttl_ms: u64,
}

impl Stats {
    /// Statistics for a number of workers and of command ids.
    pub fn new(workers: usize, commands: usize) -> Self {
        let new = || Arc::new(WorkerStats::new(commands));
        Self {
            workers: repeat_with(new).take(workers).collect(),
            script_thread: new(),
            import_thread: new(),
            accept_thread: WorkerStats::new(0),
            replaced: [const { OnceLock::new() }; REPLACED_THREADS_MAX],
            choice: Mutex::new(()),
            commands,
            baseline: Default::default(),
            other_nodes: Default::default(),
            rates: Default::default(),
            latency: Default::default(),
            slowlog: Default::default(),
            usage: Default::default(),
            average_ttls: Default::default(),
        }
    }

    /// The counters of all threads that serve clients or execute commands.
    pub fn threads(&self) -> impl Iterator<Item = &WorkerStats> {
        let replaced = self.replaced.iter().filter_map(OnceLock::get);
        let executing = self
            .workers
            .iter()
            .chain([&self.script_thread, &self.import_thread])
            .chain(replaced);
        executing.map(Arc::as_ref).chain([&self.accept_thread])
    }

    /// The sum of the counters of all threads since the start.
    pub fn totals(&self) -> Totals {
        Totals::of(self.threads())
    }

    /// As [`Self::totals`], without the commands, whose histograms take long to sum.
    pub fn counters(&self) -> Totals {
        let mut totals = Totals::default();
        for stats in self.threads() {
            stats.add_to(&mut totals);
        }
        totals
    }

    /// The counters of each command since CONFIG RESETSTAT, by its dense id.
    pub fn commands_since_reset(&self) -> Vec<CommandTotals> {
        let (recent, _) = self.baseline.since(&self.totals(), Default::default());
        recent.commands
    }

    /// The sum of one number over all threads.
    pub fn sum(&self, read: impl Fn(&WorkerStats) -> u64) -> u64 {
        self.threads().map(read).sum()
    }

    /// Number of changes to keys since the start.
    pub fn changes(&self) -> u64 {
        self.sum(|stats| stats.keys_changed.get())
    }

    /// Number of commands that were answered with MOVED since the start.
    pub fn redirects(&self) -> u64 {
        self.sum(|stats| stats.redirects.get())
    }

    /// Number of requests of clients and gateways since the start whose slot another node owns.
    pub fn misdirected(&self) -> u64 {
        self.sum(|stats| stats.redirects.get() + stats.link_redirects.get())
    }

    /// Hits and misses since the start.
    pub(crate) fn reads(&self) -> ReadTotals {
        ReadTotals {
            hits: self.sum(|stats| stats.keyspace_hits.get()),
            misses: self.sum(|stats| stats.keyspace_misses.get()),
        }
    }

    /// Counters for a thread that is being replaced, as its worker's counters have one writer only.
    /// They are free again when the thread has dropped them. `None` if [`REPLACED_THREADS_MAX`]
    /// threads use all.
    pub fn for_replaced_thread(&self) -> Option<Arc<WorkerStats>> {
        let _choice = self.choice.lock();
        let is_free = |stats: &Arc<WorkerStats>| Arc::strong_count(stats) == 1;
        let free = self
            .replaced
            .iter()
            .find(|stats| stats.get().is_none_or(is_free))?;
        // The former thread's counts are visible from here on.
        fence(Ordering::Acquire);
        Some(Arc::clone(
            free.get_or_init(|| Arc::new(WorkerStats::new(self.commands))),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Stats;
    use larder_base::limits::REPLACED_THREADS_MAX;

    #[test]
    fn counters_of_replaced_threads_have_one_writer_and_keep_their_counts() {
        let stats = Stats::new(1, 1);
        let mut all: Vec<_> = (0..REPLACED_THREADS_MAX)
            .map_while(|_| stats.for_replaced_thread())
            .collect();
        assert_eq!(all.len(), REPLACED_THREADS_MAX);
        assert!(stats.for_replaced_thread().is_none(), "all are in use");
        let last = all.pop().expect("one of many");
        last.commands_processed.add(3);
        let address = Arc::as_ptr(&last);
        drop(last);
        assert_eq!(
            stats.for_replaced_thread().map(|next| Arc::as_ptr(&next)),
            Some(address)
        );
        assert_eq!(
            stats
                .threads()
                .map(|one| one.commands_processed.get())
                .sum::<u64>(),
            3
        );
    }
}
