//! Makes room for a write before it runs.

use crate::core::context::WorkerLocal;
use crate::core::registry::Command;
use crate::dispatch::route::AdmitError;
use larder_base::wait::Wait;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Evicts keys until a command can add `wanted_bytes`. It may have to wait for a dictionary
/// instead, or for the evictions of other nodes.
#[inline(never)]
pub(super) fn evict(
    worker: &mut WorkerLocal,
    db: usize,
    command: &Command,
    args: Args<'_>,
    wanted_bytes: usize,
) -> Result<(), AdmitError> {
    let shard_map = worker.hub.keyspace.map_of(db);
    let shard = match command.spec.single_key {
        0 => shard_map.any_shard(worker.state.now_ms),
        at => shard_map.key(&args[at]).shard,
    };
    evict_from(worker, shard, wanted_bytes, command.spec.may_overdraw)
}

/// As [`evict`], for a write to this shard.
#[inline(always)]
pub(crate) fn evict_from(
    worker: &WorkerLocal,
    shard: usize,
    wanted_bytes: usize,
    may_overdraw: bool,
) -> Result<(), AdmitError> {
    let keyspace = &worker.hub.keyspace;
    if keyspace.awaits_training(wanted_bytes) || keyspace.awaits_older_victims() {
        return Err(AdmitError::Wait(Wait::Memory));
    }

    // The clock is read only if the latency monitor is on.
    let threshold_ms = worker.state.config().latency_monitor_threshold;
    let began_ns = (threshold_ms != 0).then(|| worker.state.clock.mono_ns());
    let reclaimer = keyspace.reclaimer(shard);
    let outcome = if may_overdraw {
        reclaimer.before_restore(wanted_bytes)
    } else {
        reclaimer.before_write(wanted_bytes)
    };
    if let Some(began_ns) = began_ns {
        let took_ns = worker.state.clock.mono_ns().saturating_sub(began_ns);
        worker.hub.stats.latency.record(
            "eviction-cycle",
            threshold_ms,
            took_ns,
            worker.state.unix_time(),
        );
    }

    // A sweep that has freed nothing shows that the dictionary does not suit the latest values.
    if outcome.is_err()
        && (keyspace.awaits_training(wanted_bytes) || keyspace.awaits_training_before_refusal())
    {
        return Err(AdmitError::Wait(Wait::Memory));
    }
    outcome.map_err(|_| Error::OutOfMemory.into())
}
