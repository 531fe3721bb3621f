//! Runs a command that has passed all checks: locks, handler, statistics. EXEC and scripts run
//! their commands here, too.

use std::mem;
use std::sync::atomic::Ordering;

use crate::admin::{latency, monitor, slowlog};
use crate::cache::{rule_effects, sample};
use crate::core::context::{Cx, WorkerLocal};
use crate::core::database::Data;
use crate::core::registry::{self, Command};
use crate::core::session::{RunMode, Session};
use crate::core::spec::flags::{ADMIN, READONLY, SKIP_MONITOR, WRITE};
use crate::core::spec::handling::{AuditRule, MultiRule};
use crate::data::growth;
use crate::dispatch::path::Path;
use crate::dispatch::{audit, block_client, invalidation, locks, route};
use larder_base::slot::Slot;
use larder_base::wait::RetryReason;
use larder_base::wait::WakeEvent;
use larder_hub::clients::flag;
use larder_hub::mailboxes::persistence::Restriction;
use larder_hub::stats::workers::WorkerStats;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum CommandOutcome {
    Done,
    /// The command changed nothing and must run again.
    Retry(RetryReason),
    /// The client is blocked, and `WorkerState::pending_wait` describes the wait. The reply follows
    /// later.
    Blocked,
    /// The command changed nothing and must run on the thread for long scripts. CLIENT REPLY SKIP
    /// has already taken effect.
    Offload,
    /// The command changed nothing and must run on other nodes, through the gateway: on the owner
    /// of a slot, if all its keys share one. The caller must end CLIENT REPLY SKIP.
    Remote(Option<Slot>),
}

/// A request that has passed all checks.
#[derive(Clone, Copy)]
pub struct AdmittedRequest<'a> {
    pub path: Path,
    pub command: &'static Command,
    pub args: &'a Args<'a>,
    pub slot: Option<Slot>,
}

/// Locks the shards of an admitted request, calls its handler and records the outcome.
#[inline(always)]
pub fn run(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    request: AdmittedRequest<'_>,
) -> CommandOutcome {
    let AdmittedRequest {
        path,
        command,
        args,
        slot,
    } = request;
    let WorkerLocal {
        hub,
        state,
        rules,
        lookahead,
    } = worker;

    let started_ns = state.last_end_ns;
    let now_ms = state.now_ms;
    let mut cx = Cx {
        data: Data::new(&hub.keyspace, session.db, now_ms, !session.no_touch),
        hub,
        worker: state,
        session,
        reply,
        command,
        slot,
        pending_wait: None,
        earlier_work_ns: 0,
        now_ms,
    };

    // Sets flags and locks in place, because moving the data is slow.
    restrict_expiry(&mut cx, path);
    cx.data.rules = rules.current(&cx.hub.rules);
    cx.data.event_classes = cx.hub.keyspace_events.enabled_classes();

    locks::lock(&mut cx, lookahead, args);
    // EXEC locks its shards itself, and then checks ownership.
    let admitted = if path.meets(|| command.spec.multi == MultiRule::Exec) {
        Ok(())
    } else {
        let changes_all = path.meets(|| locks::changes_all_keys(&cx));
        locks::recheck_ownership(&mut cx, changes_all)
    };

    let start = cx.reply.mark();
    cx.reply
        .set_is_read(command.spec.has(READONLY) && !path.meets(|| command.spec.script.is_some()));
    let mut result = match admitted {
        Ok(()) => call(&mut cx, path, command, args),
        Err(error) => Err(error),
    };
    if cx.reply.is_truncated() {
        result = Err(cx.claim_reply_memory(start));
    }
    cx.reply.set_is_read(false);

    // Another key has a wrong type, but none has data, so the client stays blocked.
    let is_wrong_type = path.meets(|| cx.session.run_mode == RunMode::Rerun)
        && matches!(result, Err(Error::WrongType));
    let stays_blocked = is_wrong_type && !block_client::has_awaited_type(&mut cx, *args);

    locks::unlock(&mut cx);
    growth::settle(&mut cx);
    if cx.worker.released_shards.is_some() {
        wake_waiters(&mut cx);
    }

    // The reads of a command that has to wait count too, as they do for rules and prefixes.
    record_key_stats(
        &cx.worker.stats,
        cx.data.hits.get(),
        cx.data.misses.get(),
        cx.data.dirty,
    );

    // A request that waits has not ended, so it gets no reply and is not counted yet.
    if let Err(Error::Retry(reason)) = result {
        audit::record_beginning(&mut cx, *args);
        return CommandOutcome::Retry(reason);
    }
    if matches!(result, Err(Error::Offload)) {
        return CommandOutcome::Offload;
    }
    if stays_blocked || cx.pending_wait.is_some() {
        feed_monitors(&mut cx, command, args);
        cx.worker.pending_wait = cx.pending_wait.take();
        cx.session
            .client
            .last_command
            .store(command.id as u32, Ordering::Relaxed);
        if cx.hub.tracking.any() {
            invalidation::send_invalidations(&mut cx, false);
        }
        return CommandOutcome::Blocked;
    }

    if let Err(error) = &result {
        route::write_error(cx.hub, cx.session, cx.reply, error);
    }
    finish(&mut cx, path, command, args, started_ns, result.is_err());
    if cx.hub.tracking.any() {
        invalidation::send_invalidations(&mut cx, true);
    }

    // The drop would take 58 instructions to find that out.
    if cx.owns_nothing() {
        mem::forget(cx);
    }
    CommandOutcome::Done
}

/// Retries commands that a script's shard reservation had blocked. No shard may be locked, because
/// a retried command locks shards while it holds its own wait state.
#[cold]
fn wake_waiters(cx: &mut Cx<'_>) {
    let released = cx.worker.released_shards.take().unwrap_or_default();
    cx.hub.clients.sleepers.wake(WakeEvent::ScriptEnded);
    for waiter in &cx.hub.clients.blocked.waiters_on_shards(released) {
        waiter.request_retry();
    }
}

/// Adds a command's reads and changes to the worker's counters. Most commands change only one
/// counter.
#[inline]
fn record_key_stats(stats: &WorkerStats, hits: u64, misses: u64, changed: u64) {
    if hits > 0 {
        stats.keyspace_hits.add(hits);
    }
    if misses > 0 {
        stats.keyspace_misses.add(misses);
    }
    if changed > 0 {
        stats.keys_changed.add(changed);
    }
}

/// Runs a command of a transaction or script, under the locks of the caller.
pub(crate) fn run_queued(cx: &mut Cx<'_>, command: &'static Command, args: Args<'_>) {
    let started_ns = cx.worker.last_end_ns;
    let outer = mem::replace(&mut cx.command, command);
    cx.data.db = cx.session.db;
    cx.data.keeps_expired = false;
    restrict_expiry(cx, Path::General);
    let events_before = cx.data.events.len();
    let result = growth::check_queued(cx, command, args)
        .and_then(|()| call(cx, Path::General, command, &args));
    growth::measure_queued(cx, command);
    cx.data.insert_store_events(events_before);
    if let Err(error) = &result {
        cx.reply.error(error);
    }
    finish(
        cx,
        Path::General,
        command,
        &args,
        started_ns,
        result.is_err(),
    );
    cx.command = outer;
}

/// Keeps a read from removing expired entries, if CLIENT PAUSE forbids changes or an import may
/// still need them. A write replaces such an entry. The commands of the import itself find it.
#[inline(always)]
fn restrict_expiry(cx: &mut Cx<'_>, path: Path) {
    let is_importing =
        path.meets(|| cx.worker.is_restricted) && cx.hub.persistence.has(Restriction::Importing);
    if is_importing || cx.hub.clients.paused(cx.unix_time()).is_some() {
        cx.data.keeps_expired = !cx.command.spec.has(WRITE);
        if cx.session.client.has(flag::IMPORT_SOURCE) {
            cx.data.ignore_expiry();
        }
    }
}

#[inline(always)]
fn call(
    cx: &mut Cx<'_>,
    path: Path,
    command: &'static Command,
    args: &Args<'_>,
) -> Result<(), Error> {
    if cx.worker.sampler.count_request() {
        return call_sampled(cx, command, args);
    }
    call_handler(cx, path, command, args)
}

#[cold]
fn call_sampled(cx: &mut Cx<'_>, command: &'static Command, args: &Args<'_>) -> Result<(), Error> {
    let sample = sample::begin(cx, command.spec, *args);
    cx.data.set_sample(sample);
    let result = call_handler(cx, Path::General, command, args);
    cx.data.set_sample(None);
    result
}

#[inline(always)]
fn call_handler(
    cx: &mut Cx<'_>,
    path: Path,
    command: &'static Command,
    args: &Args<'_>,
) -> Result<(), Error> {
    let result = if command.spec.has(WRITE) && cx.data.rules.is_some() {
        rule_effects::call_handler(cx, command, *args)
    } else {
        (command.handler)(cx, *args)
    };
    if command.spec.has(WRITE) && result.is_ok() {
        sample::simulate_write(cx, command.spec, args);
    }
    locks::record_effects(cx, path, command, args, &result);
    result
}

/// Sends a command to MONITOR clients although its flags exclude it. Scripts use it, so that they
/// appear before the commands that they call.
#[inline]
pub(crate) fn feed_monitors_always(cx: &mut Cx<'_>, args: Args<'_>) {
    if cx.hub.clients.has_monitors() {
        monitor::feed(cx.hub, cx.worker, cx.session, cx.command.spec, args);
    }
}

/// Sends a request that the gateway forwards to MONITOR clients. The queued commands precede EXEC.
#[cold]
pub fn feed_monitors_forwarded(worker: &mut WorkerLocal, session: &Session, args: Args<'_>) {
    let request = registry::table()
        .resolve(args)
        .ok()
        .map(|command| (command, args));

    for (command, args) in session.queued().chain(request) {
        if !command.spec.has(ADMIN) {
            monitor::feed(&worker.hub, &worker.state, session, command.spec, args);
        }
    }
}

/// Sends a command to MONITOR clients. A blocked command is not sent again, because they saw it
/// when it arrived. They do not see the commands of an internal session, or the parts of a request
/// that the gateway runs in place.
#[inline(always)]
fn feed_monitors(cx: &mut Cx<'_>, command: &Command, args: &Args<'_>) {
    if cx.hub.clients.has_monitors() {
        feed_existing_monitors(cx, command, *args);
    }
}

#[cold]
fn feed_existing_monitors(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    if !command.spec.has(SKIP_MONITOR)
        && !command.spec.has(ADMIN)
        && !block_client::has_waited(cx)
        && !cx.session.is_internal()
        && (cx.session.link().is_none() || !cx.session.client.has(flag::GATEWAY))
    {
        monitor::feed(cx.hub, cx.worker, cx.session, cx.command.spec, args);
    }
}

/// Feeds monitors, and updates statistics, SLOWLOG and LATENCY.
#[inline(always)]
fn finish(
    cx: &mut Cx<'_>,
    path: Path,
    command: &'static Command,
    args: &Args<'_>,
    started_ns: u64,
    has_failed: bool,
) {
    feed_monitors(cx, command, args);
    if path.meets(|| command.spec.audit != AuditRule::Never) {
        audit::record(cx, command, *args, has_failed);
    }

    // The end of this command is the start of the next, which saves a reading of the clock.
    let ended_ns = cx.worker.clock.mono_ns();
    cx.worker.last_end_ns = ended_ns;
    let took_ns = ended_ns.saturating_sub(started_ns) + cx.earlier_work_ns;

    cx.worker.stats.commands_processed.add(1);
    let tracks_latency = cx.worker.config().latency_tracking;
    if let Some(row) = cx.worker.stats.command(command.id) {
        row.record(took_ns, tracks_latency);
        if has_failed {
            row.fail();
        }
    }
    cx.session
        .client
        .last_command
        .store(command.id as u32, Ordering::Relaxed);

    slowlog::record(cx, command, args, took_ns);
    if path.meets(|| cx.worker.config().latency_monitor_threshold != 0) {
        latency::record(cx, command, took_ns);
    }
}
