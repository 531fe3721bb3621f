//! The timer thread: does the periodic work of the whole server, so that a worker without clients
//! to serve needs no timer. An idle server then wakes a few times a second, with any number of
//! workers.
//!
//! Each tick runs one slice of maintenance on every shard. If work remains there, the shard's
//! worker takes it over. So the work of a tick is bounded by the number of shards. A tick also
//! wakes the workers whose [`Rest`] has ended.
//!
//! Ticks are further apart while all workers rest, the memory usage is constant, and no key is
//! about to expire. The first request after that starts a tick at once.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use tokio::sync::watch;

use crate::worker::WorkerHandle;
use larder_base::clock::UnixTime;
use larder_hub::Hub;
use larder_hub::stats::rates::Throughput;
use larder_store::maintenance;

/// Time between two ticks.
const TICK_MS: u64 = 50;
/// The longest such time, on an idle server.
const IDLE_TICK_MS: u64 = 250;
/// Time between two checks of the memory, unless the ticks are further apart.
const MEMORY_CHECK_NS: u64 = 100_000_000;

/// A worker has served no connection for a second, and has stopped checking them.
#[derive(Clone, Copy, Debug)]
pub struct Rest {
    /// Unix time at which the first of its connections times out.
    pub until_ms: u64,
    /// Version of the configuration for which that holds.
    pub config_version: u64,
}

/// Runs until the server stops. A worker sends to `resumed` when it ends its rest.
pub(crate) fn run(
    hub: &Hub,
    workers: &[WorkerHandle],
    resumed: &Receiver<()>,
    stop: &watch::Receiver<bool>,
) {
    let mut memory_check_ns = 0;
    let mut known_memory = None;
    while !*stop.borrow() {
        let now_ms = hub.clock.wall_ms();
        let has_work = maintain(hub, workers, now_ms);
        if hub.clock.mono_ns() >= memory_check_ns {
            memory_check_ns = hub.clock.mono_ns() + MEMORY_CHECK_NS;
            hub.check_memory();
            hub.process.resident.tick(&hub.keyspace);
            hub.record_floods(false);
        }

        hub.stats
            .rates
            .sample(UnixTime::from_millis(now_ms), || throughput(hub));

        // Replication, the load of a snapshot and maintenance change the memory usage without any
        // worker.
        let memory = (
            hub.keyspace.counted_bytes(),
            hub.clients.memory.bytes(),
            hub.tracking.used_bytes(),
        );
        let is_constant = known_memory.replace(memory) == Some(memory);
        let rest_end_ms = end_rests(hub, workers, now_ms);
        let mut pause_ms = TICK_MS;
        if is_constant && !has_work && rest_end_ms > now_ms {
            let due_ms = rest_end_ms.min(maintenance::next_expiry_ms(&hub.keyspace));
            pause_ms = due_ms.saturating_sub(now_ms).clamp(TICK_MS, IDLE_TICK_MS);
        }

        if resumed.recv_timeout(Duration::from_millis(pause_ms))
            == Err(RecvTimeoutError::Disconnected)
        {
            return;
        }
    }
}

/// Runs one slice on each shard, and wakes the workers of those with more work. Returns whether
/// there are any.
fn maintain(hub: &Hub, workers: &[WorkerHandle], now_ms: u64) -> bool {
    if hub.process.background_paused.load(Ordering::Relaxed) {
        return false;
    }
    let now = UnixTime::from_millis(now_ms);
    let may_remove = || hub.clients.paused(now).is_none();
    let mut has_work = false;
    for (index, worker) in workers.iter().enumerate() {
        if maintenance::visit_shards(&hub.keyspace, index, workers.len(), now_ms, may_remove) {
            worker.maintenance_due.notify_one();
            has_work = true;
        }
        hub.finish_maintenance(index, now);
    }
    has_work
}

/// Wakes the workers that must check their connections again. Returns the time until which all
/// workers rest.
fn end_rests(hub: &Hub, workers: &[WorkerHandle], now_ms: u64) -> u64 {
    let mut earliest_ms = u64::MAX;
    for worker in workers {
        let rest = *worker.rest.lock();
        let is_valid = |rest: &Rest| rest.config_version == hub.config.version();
        let until_ms = rest.filter(is_valid).map_or(0, |rest| rest.until_ms);
        if rest.is_some() && until_ms <= now_ms {
            worker.rest_ended.notify_waiters();
        }
        earliest_ms = earliest_ms.min(until_ms);
    }
    earliest_ms
}

/// Sums the statistics of all workers.
fn throughput(hub: &Hub) -> Throughput {
    let mut sum = Throughput::default();
    for stats in hub.stats.threads() {
        sum.commands += stats.commands_processed.get() as f64;
        sum.input_bytes += stats.net_input_bytes.get() as f64;
        sum.output_bytes += stats.net_output_bytes.get() as f64;
    }
    sum
}
