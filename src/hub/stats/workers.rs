//! Per-worker counters: one writer (the worker), any number of readers, sums on request.
//!
//! Counters only grow, as Prometheus requires. CONFIG RESETSTAT cannot reset them, since a second
//! writer would lose counts. INFO instead subtracts the [`Totals`] saved at the last reset.

use crate::stats::errors::ErrorCounts;
use crate::stats::histogram::{Distribution, Histogram};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// A counter with one writer. Adding is a load and a store, without a locked instruction.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Adds `by`. Only the owning worker may call it; a second writer would lose counts.
    #[inline]
    pub fn add(&self, by: u64) {
        self.0.store(
            self.0.load(Ordering::Relaxed).wrapping_add(by),
            Ordering::Relaxed,
        );
    }

    /// Replaces the value. Only the owning worker may call it.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One worker's counters for one command; subcommands count as commands of their own.
#[derive(Debug, Default)]
pub struct CommandStats {
    calls: Count,
    busy_ns: Count,
    rejected: Count,
    failed: Count,
    longest_ns: Count,
    /// Allocated at the first tracked call, because most commands are never used.
    latency: OnceLock<Box<Histogram>>,
}

impl CommandStats {
    /// Records a call that took `ns`. `tracked` is the parameter `latency-tracking`.
    #[inline(always)]
    pub fn record(&self, ns: u64, tracked: bool) {
        self.calls.add(1);
        self.busy_ns.add(ns);
        if ns > self.longest_ns.get() {
            self.longest_ns.set(ns);
        }
        if tracked {
            self.latency.get_or_init(Box::default).record(ns);
        }
    }

    /// Counts a call that was rejected before execution (INFO's `rejected_calls`).
    pub fn reject(&self) {
        self.rejected.add(1);
    }

    /// Counts a call that returned an error (INFO's `failed_calls`).
    pub fn fail(&self) {
        self.failed.add(1);
    }
}

macro_rules! counters {
    ($( $(#[doc = $doc:literal])+ $field:ident; )+) => {
        /// One worker's counters. Aligned to two cache lines, because processors prefetch lines in
        /// pairs: no two workers write to the same pair.
        #[derive(Debug)]
        #[repr(align(128))]
        pub struct WorkerStats {
            $( $(#[doc = $doc])+ pub $field: Count, )+
            /// Monotonic time since which the worker executes requests, or 0 while it does not.
            pub turn_began_ns: Count,
            /// Error replies by code.
            pub errors: ErrorCounts,
            commands: Box<[CommandStats]>,
        }

        /// The counters of one or more workers at one moment.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Totals {
            $( $(#[doc = $doc])+ pub $field: u64, )+
            /// Indexed by the command's dense id.
            pub commands: Vec<CommandTotals>,
        }

        impl WorkerStats {
            /// Zero counters for `commands` command ids.
            pub fn new(commands: usize) -> Self {
                Self {
                    $( $field: Count::default(), )+
                    turn_began_ns: Count::default(),
                    errors: ErrorCounts::default(),
                    commands: std::iter::repeat_with(CommandStats::default).take(commands).collect(),
                }
            }

            /// Adds this worker's counters to `totals`, except those per command.
            pub fn add_to(&self, totals: &mut Totals) {
                $( totals.$field += self.$field.get(); )+
            }
        }

        impl Totals {
            /// The counts since `earlier`, an older copy for the same workers.
            pub fn since(&self, earlier: &Self) -> Self {
                let mut commands = self.commands.clone();
                for (row, before) in commands.iter_mut().zip(&earlier.commands) {
                    *row = row.since(before);
                }
                Self { $( $field: self.$field.saturating_sub(earlier.$field), )+ commands }
            }
        }
    };
}

counters! {
    /// Lookups of keys that exist.
    keyspace_hits;
    /// Lookups of keys that do not exist.
    keyspace_misses;
    /// Reads that got a value from the load of another client, or a stale one, in place of a miss.
    saved_loads;
    /// Waits for a fill that have ended.
    fill_waits;
    /// Waits that have ended without a fill.
    fill_wait_timeouts;
    /// Commands executed.
    commands_processed;
    /// Keys changed by commands.
    keys_changed;
    /// Errors sent to clients, and those that scripts have caught.
    error_replies;
    /// MOVED errors sent to clients.
    redirects;
    /// Requests of gateways that were refused, because another node owns their slot.
    link_redirects;
    /// Requests of gateway clients that were executed on this node.
    gateway_local;
    /// Requests of gateway clients, or parts of one, that were sent to another node.
    gateway_remote;
    /// Bytes read from clients.
    net_input_bytes;
    /// Bytes written to clients.
    net_output_bytes;
    /// Socket reads that returned data.
    reads_processed;
    /// Socket writes that sent data.
    writes_processed;
    /// Connections accepted.
    connections_opened;
    /// Connections closed.
    connections_closed;
    /// Connections taken over from a loaded worker.
    connections_moved_in;
    /// Connections given to an idle worker.
    connections_moved_out;
    /// Connections rejected because of maxclients or protected mode.
    connections_rejected;
    /// Clients disconnected for too many unread replies.
    output_limit_closed;
    /// Clients disconnected for too many unprocessed requests.
    query_limit_closed;
    /// Scripts and functions aborted by a command or by shutdown.
    scripts_killed;
    /// Scripts and functions aborted over `lua-memory-limit`.
    scripts_out_of_memory;
    /// Nanoseconds spent on clients' requests, without waiting for them.
    busy_ns;
}

impl WorkerStats {
    /// The counters of the command with this dense id; `None` if it is not below the number given
    /// to [`new`](Self::new).
    #[inline]
    pub fn command(&self, id: usize) -> Option<&CommandStats> {
        self.commands.get(id)
    }

    /// Counts error replies with this code.
    pub fn count_errors(&self, code: &str, replies: u64) {
        self.error_replies.add(replies);
        self.errors.add(code, replies);
    }

    /// Connections currently open on this worker.
    pub fn connections(&self) -> u64 {
        // Reading `closed` first keeps the difference from becoming negative while connections open
        // and close.
        let closed = self.connections_closed.get() + self.connections_moved_out.get();
        (self.connections_opened.get() + self.connections_moved_in.get()).saturating_sub(closed)
    }
}

/// One command's counters at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    pub calls: u64,
    pub busy_ns: u64,
    /// Rejected before execution.
    pub rejected: u64,
    /// Executed with an error as the reply.
    pub failed: u64,
    /// Longest execution since the start; CONFIG RESETSTAT does not reset it.
    pub longest_ns: u64,
    /// Execution times while `latency-tracking` was on.
    pub latency: Distribution,
}

impl CommandTotals {
    /// Whether the command was called or rejected at least once.
    pub fn is_used(&self) -> bool {
        self.calls + self.rejected + self.failed > 0
    }

    fn since(&self, earlier: &Self) -> Self {
        Self {
            calls: self.calls.saturating_sub(earlier.calls),
            busy_ns: self.busy_ns.saturating_sub(earlier.busy_ns),
            rejected: self.rejected.saturating_sub(earlier.rejected),
            failed: self.failed.saturating_sub(earlier.failed),
            longest_ns: self.longest_ns,
            latency: self.latency.since(&earlier.latency),
        }
    }

    fn add(&mut self, stats: &CommandStats) {
        self.calls += stats.calls.get();
        self.busy_ns += stats.busy_ns.get();
        self.rejected += stats.rejected.get();
        self.failed += stats.failed.get();
        self.longest_ns = self.longest_ns.max(stats.longest_ns.get());
        if let Some(histogram) = stats.latency.get() {
            histogram.add_to(&mut self.latency);
        }
    }
}

impl Totals {
    /// The sum over `workers`, with the counters per command.
    pub fn of<'a>(workers: impl IntoIterator<Item = &'a WorkerStats>) -> Self {
        let mut totals = Self::default();
        for worker in workers {
            worker.add_to(&mut totals);
            let rows = totals.commands.len().max(worker.commands.len());
            totals.commands.resize_with(rows, CommandTotals::default);
            for (row, stats) in totals.commands.iter_mut().zip(&worker.commands) {
                row.add(stats);
            }
        }
        totals
    }

    /// Connections currently open.
    pub fn connections(&self) -> u64 {
        self.connections_opened
            .saturating_sub(self.connections_closed)
    }
}

#[cfg(test)]
mod tests {
    use super::{Totals, WorkerStats};
    use std::sync::Arc;

    #[test]
    fn totals_add_up_over_workers_and_commands() {
        let workers = [WorkerStats::new(3), WorkerStats::new(3)];
        for worker in &workers {
            worker.keyspace_hits.add(5);
            worker.connections_opened.add(2);
            worker.connections_closed.add(1);
            let get = worker.command(1).expect("a row");
            get.record(1_000, true);
            get.record(9_000, true);
            get.fail();
        }
        workers[1].command(2).expect("a row").reject();
        assert!(workers[0].command(3).is_none());
        let totals = Totals::of(&workers);
        assert_eq!((totals.keyspace_hits, totals.connections()), (10, 2));
        let get = &totals.commands[1];
        assert_eq!(
            (get.calls, get.busy_ns, get.failed, get.rejected),
            (4, 20_000, 2, 0)
        );
        assert_eq!(get.longest_ns, 9_000);
        assert_eq!((get.latency.count(), get.latency.sum_ns), (4, 20_000));
        assert!(!totals.commands[0].is_used() && totals.commands[2].is_used());
    }

    #[test]
    fn a_reset_is_a_difference() {
        let worker = WorkerStats::new(1);
        worker.net_input_bytes.add(100);
        worker.command(0).expect("a row").record(50, true);
        let before = Totals::of([&worker]);
        worker.net_input_bytes.add(7);
        worker.command(0).expect("a row").record(60, false);
        let since = Totals::of([&worker]).since(&before);
        assert_eq!(
            (
                since.net_input_bytes,
                since.commands[0].calls,
                since.commands[0].busy_ns
            ),
            (7, 1, 60)
        );
        assert!(since.commands[0].latency.is_empty());
    }

    #[test]
    fn readers_see_a_writer_without_a_lock() {
        let worker = Arc::new(WorkerStats::new(1));
        let writer = Arc::clone(&worker);
        let handle = std::thread::spawn(move || {
            for _ in 0..100_000 {
                writer.keyspace_hits.add(1);
            }
        });
        let mut last = 0;
        while last < 100_000 {
            let now = worker.keyspace_hits.get();
            assert!(now >= last);
            last = now;
        }
        handle.join().expect("the writer ends");
    }
}
