//! Shard locks and time limits of a running script.
//!
//! A script starts in place, with its shards locked, and with the
//! [script lock](larder_hub::scripting::script_lock) unless it is read-only. After 1 ms it reserves
//! its shards instead, and locks them only while one of its commands runs. After 5 ms a script that
//! has not written restarts on the thread for long scripts, so that it does not block a worker.
//! There every script has the script lock. One that cannot restart keeps its thread. After
//! `busy-reply-threshold` another thread replaces it for all other clients (`server::replacement`).
//!
//! The replacement cannot take the place of the restart. It fails the gateway requests of other
//! clients that wait for other nodes, and costs a thread and an interpreter. So it is too harsh
//! after 5 ms, and after 5 seconds it comes too late.
//!
//! As in Redis, no time limit stops a script. SCRIPT KILL stops it at its next checkpoint, unless
//! it has written.
//!
//! The caller [starts](ScriptRun::start) a run and calls:
//! - [`ScriptRun::checkpoint`] every thousand instructions;
//! - [`ScriptRun::before_command`] and [`ScriptRun::after_command`] around each command;
//! - [`ScriptRun::lock_undeclared`] for each shard that a command needs and the script has not
//!   locked;
//! - [`ScriptRun::mark_write`] before a command that writes, once all its shards are locked;
//! - [`ScriptRun::finish`] at the end, whatever the outcome.
//!
//! A script only ever adds shards until it ends (two-phase locking). Other clients therefore see
//! all of its writes or none, although they do not wait for it.
//!
//! A script may use keys that it did not declare. If the shard's lock is free, the script takes it
//! at once. Otherwise it reserves its shards, releases all locks, and takes them again in ascending
//! order. So no thread waits for a lock while it holds a higher-numbered one. If the shard is
//! reserved, the holder of the script lock waits, and any other script restarts on the thread for
//! long scripts. That wait is short, because a script without the script lock waits for no
//! reservation and ends or restarts within 5 ms.

use std::sync::Arc;
use std::time::Duration;

use crate::core::context::Cx;
use crate::core::session::RunMode;
use crate::dispatch::{locks, run};
use larder_base::clock::{MonoTime, RunTime};
use larder_base::slot::Slot;
use larder_base::wait::Wait;
use larder_cluster_rules::routing::SlotRouter;
use larder_cluster_rules::slot_table::TableVersion;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_hub::scripting::running::{RunningScript, ScriptKind};
use larder_hub::scripting::script_lock::ScriptLockGuard;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::shard_set::ShardSet;

/// Longest time that a script holds its shards' locks before it reserves the shards instead.
const LOCK_HOLD_MAX_NS: u64 = 1_000_000;
/// Longest time on a worker for a script that has not written; it then restarts on the thread for
/// long scripts.
const WORKER_TIME_MAX_NS: u64 = 5_000_000;
/// Checkpoints, or the time if that passes sooner, between two checks of the limits. A short script
/// reaches neither, so it does not restart only because its thread was preempted.
const CHECKPOINTS_PER_CHECK: u32 = 10;
const CHECK_INTERVAL_MAX_NS: u64 = 50_000_000;
/// Age from which a shutdown stops a script that has not written. Others have until
/// `shutdown-timeout` to complete their writes.
const SHUTDOWN_GRACE_NS: u64 = 1_000_000_000;
/// Pause between two attempts to lock a reserved shard.
const LOCK_RETRY_DELAY: Duration = Duration::from_micros(100);
/// Time between two calls of [`WorkerState::release_clients`](crate::core::context::WorkerState).
const RELEASE_INTERVAL_NS: u64 = 100_000_000;

/// Why a script stops early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptStopReason {
    /// SCRIPT KILL, FUNCTION KILL, or a shutdown.
    Killed,
    /// The script has changed nothing, and starts again after this wait.
    Wait(Wait),
    /// The script has changed nothing, and starts again on the thread for long scripts.
    Offload,
}

/// One run of a script or function.
pub(crate) struct ScriptRun<'a> {
    kind: ScriptKind,
    name: &'a str,
    args: Args<'a>,
    started_ns: u64,
    /// Checkpoints since the last check of the limits.
    checkpoints: u32,
    /// Elapsed time at the last check, or else at the first checkpoint.
    checked_ns: Option<u64>,
    /// Set at the first check, or at a restart: from then on SCRIPT KILL can find the script.
    registration: Option<Arc<RunningScript>>,
    has_written: bool,
    /// Earlier commands of the transaction may have written.
    is_in_transaction: bool,
    /// Number of the routing view, and version of its slot table, when the script first released
    /// its locks.
    released_at: Option<(u64, TableVersion)>,
    /// Since when the script counts as a long one. On this clock, a stall of the node does not
    /// bring it closer to `busy-reply-threshold`.
    long_since: Option<RunTime>,
    /// Elapsed time at which other threads next get the clients that wait for this one.
    next_release_ns: u64,
    /// The script may stop and start again on the thread for long scripts.
    is_restartable: bool,
    /// `None` for a read-only script that can restart, and in a transaction, which has the script
    /// lock itself.
    script_lock: Option<ScriptLockGuard<'a>>,
}

impl<'a> ScriptRun<'a> {
    /// Starts a run under the locks of the declared keys. `name` is the function's name or the
    /// script's SHA1.
    ///
    /// # Errors
    /// As [`locks::take_script_lock`].
    pub(crate) fn start<'hub: 'a>(
        cx: &mut Cx<'hub>,
        kind: ScriptKind,
        name: &'a str,
        args: Args<'a>,
        is_read_only: bool,
    ) -> Result<Self, Error> {
        let is_in_transaction = cx.data.keeps_locks;
        // EXEC holds its locks before the script starts, and cannot restart. Only a connection can
        // hand its request to the thread for long scripts, and it does so once.
        let is_restartable = !is_in_transaction
            && cx.session.run_mode == RunMode::Direct
            && !cx.session.is_internal();
        let needs_script_lock = !(is_in_transaction || is_read_only && is_restartable);
        let script_lock = if needs_script_lock {
            Some(locks::take_script_lock(cx)?)
        } else {
            None
        };

        // MONITOR shows the script once it has the script lock, and before the commands that it
        // runs.
        run::feed_monitors_always(cx, args);

        // The previous command read the clock when it ended, so that reading serves as the start.
        let mut script_run = Self {
            kind,
            name,
            args,
            started_ns: cx.worker.last_end_ns,
            checkpoints: 0,
            checked_ns: None,
            registration: None,
            has_written: false,
            is_in_transaction,
            released_at: None,
            long_since: None,
            next_release_ns: 0,
            is_restartable,
            script_lock,
        };

        // A restarted script is known to be long, and its first check may be far. SCRIPT KILL must
        // find it from the start.
        if cx.session.run_mode == RunMode::Offloaded {
            script_run.register(cx);
        }
        Ok(script_run)
    }

    pub(crate) fn has_script_lock(&self) -> bool {
        self.script_lock.is_some() || self.is_in_transaction
    }

    /// Checks the time limits and whether the script was killed.
    ///
    /// # Errors
    /// The script must stop.
    pub(crate) fn checkpoint(&mut self, cx: &mut Cx<'_>) -> Result<(), ScriptStopReason> {
        let elapsed_ns = cx.worker.clock.mono_ns().saturating_sub(self.started_ns);
        let unchecked_ns = elapsed_ns.saturating_sub(*self.checked_ns.get_or_insert(elapsed_ns));
        self.checkpoints += 1;
        if self.checkpoints < CHECKPOINTS_PER_CHECK && unchecked_ns < CHECK_INTERVAL_MAX_NS {
            return Ok(());
        }
        self.checkpoints = 0;
        self.checked_ns = Some(elapsed_ns);

        let run = Arc::clone(self.register(cx));
        let delays_shutdown = cx.hub.shutdown_signal.requested().is_some_and(|mode| {
            let must_complete = self.has_written || self.is_in_transaction;
            mode == ShutdownMode::Immediate || !must_complete && elapsed_ns > SHUTDOWN_GRACE_NS
        });
        if run.is_killed() || delays_shutdown {
            return Err(ScriptStopReason::Killed);
        }

        if elapsed_ns < LOCK_HOLD_MAX_NS {
            return Ok(());
        }
        if elapsed_ns >= WORKER_TIME_MAX_NS && self.may_restart() {
            return Err(restart_on_script_thread(cx));
        }

        self.release_locks(cx);
        if self.has_script_lock() {
            cx.hub.scripting.script_lock.mark_long();
        }

        let now = cx.hub.run_time();
        let long_for_ms = now.since(*self.long_since.get_or_insert(now)).as_millis() as u64;
        let threshold_ms = cx.worker.config().busy_reply_threshold;
        if threshold_ms != 0 && long_for_ms >= threshold_ms {
            cx.hub.scripting.running.mark_over_threshold(&run);
            cx.session.is_script_busy = true;
        }

        if elapsed_ns >= self.next_release_ns && long_for_ms >= cx.worker.client_hold_max_ms() {
            self.next_release_ns = elapsed_ns + RELEASE_INTERVAL_NS;
            cx.worker.release_clients();
        }
        Ok(())
    }

    /// Locks the reserved shards. Call before each command.
    pub(crate) fn before_command(&self, cx: &mut Cx<'_>) {
        cx.data.relock_reserved();
    }

    /// Records a write: from now on the script can neither restart nor be killed. Call right before
    /// the command, with all its shards locked.
    ///
    /// # Errors
    /// The script was killed.
    pub(crate) fn mark_write(&mut self) -> Result<(), ScriptStopReason> {
        debug_assert!(
            self.has_script_lock(),
            "only the holder of the script lock writes"
        );
        if !self.has_written
            && self
                .registration
                .as_ref()
                .is_some_and(|run| !run.mark_write())
        {
            return Err(ScriptStopReason::Killed);
        }
        self.has_written = true;
        Ok(())
    }

    /// Releases the locks again if the shards are reserved. Call after each command.
    pub(crate) fn after_command(&self, cx: &mut Cx<'_>) {
        if !cx.data.reserved_shards().is_empty() {
            locks::unlock(cx);
        }
    }

    /// Locks a shard that the script did not declare. Call after [`Self::before_command`].
    ///
    /// # Errors
    /// The script was killed, or must restart.
    pub(crate) fn lock_undeclared(
        &mut self,
        cx: &mut Cx<'_>,
        shard: usize,
    ) -> Result<(), ScriptStopReason> {
        if cx.data.reserved_shards().is_empty() && cx.data.try_lock_shard(shard) {
            return Ok(());
        }
        if cx.data.reserved_shards().contains(shard) {
            return Ok(());
        }

        let run = Arc::clone(self.register(cx));
        self.release_locks(cx);
        let keyspace = &cx.hub.keyspace;
        loop {
            cx.data
                .lock_shards(cx.data.reserved_shards() | ShardSet::of(shard));
            if !keyspace.is_reserved(shard) {
                cx.hub
                    .scripting
                    .running
                    .reserve(keyspace, &run, ShardSet::of(shard));
                cx.data.reserve_shards(ShardSet::of(shard));
                return Ok(());
            }

            cx.data.unlock();
            // The holder of the script lock may be waiting for a shard of this script.
            if !self.has_script_lock() {
                return Err(restart_on_script_thread(cx));
            }
            self.checkpoint(cx)?;
            std::thread::sleep(LOCK_RETRY_DELAY);
        }
    }

    /// Whether this node has lost a slot since the script used it. The slot may be back, with
    /// changes by others.
    pub(crate) fn has_lost(&self, slot: Slot, router: &SlotRouter) -> bool {
        self.released_at.is_some_and(|(view, version)| {
            let epoch = || {
                router
                    .view()
                    .table
                    .range_containing(slot.number())
                    .map(|range| range.epoch)
            };
            router.view_version() != view && epoch() > Some(version)
        })
    }

    /// Whether the script can restart: it has changed nothing, and a restart would run nothing else
    /// again.
    pub(crate) fn may_restart(&self) -> bool {
        self.is_restartable && !self.has_written
    }

    /// Ends the run, its script lock and its reservations. The shards are locked until the caller
    /// unlocks them, so other clients see the script's writes as a whole.
    pub(crate) fn finish(self, cx: &mut Cx<'_>) {
        let Some(run) = self.registration else { return };
        cx.session.is_script_busy = false;
        cx.data.relock_reserved();
        let reserved = cx.data.release_reserved();
        cx.hub.scripting.running.unregister(&cx.hub.keyspace, &run);
        cx.worker.note_released(reserved);
    }

    /// Registers the run, so that SCRIPT KILL and FUNCTION STATS can see it.
    fn register(&mut self, cx: &Cx<'_>) -> &Arc<RunningScript> {
        self.registration.get_or_insert_with(|| {
            let command = self.args.iter().map(Box::from).collect();
            let run = RunningScript::new(
                self.kind,
                self.name.to_owned(),
                command,
                MonoTime::from_nanos(self.started_ns),
            );
            // An unregistered run cannot have been killed.
            let may_go_on = !self.has_written || run.mark_write();
            debug_assert!(may_go_on);
            cx.hub.scripting.running.register(&run);
            run
        })
    }

    /// Reserves the locked shards, unless that was done before, and releases their locks.
    fn release_locks(&mut self, cx: &mut Cx<'_>) {
        if cx.data.reserved_shards().is_empty() {
            let shards = cx.data.locked_shards();
            let run = Arc::clone(self.register(cx));
            let router = &cx.hub.cluster.router;
            self.released_at = Some((router.view_version(), router.view().table.version));
            cx.hub
                .scripting
                .running
                .reserve(&cx.hub.keyspace, &run, shards);
            cx.data.reserve_shards(shards);
        }
        locks::unlock(cx);
    }
}

/// Stops a script that has changed nothing for a new start on the thread for long scripts.
fn restart_on_script_thread(cx: &Cx<'_>) -> ScriptStopReason {
    if cx.session.has_forwarded() {
        ScriptStopReason::Wait(Wait::Forwarded)
    } else if !cx.hub.scripting.running.has_room_to_offload() {
        ScriptStopReason::Wait(Wait::ScriptThread)
    } else {
        ScriptStopReason::Offload
    }
}

/// SCRIPT KILL and FUNCTION KILL.
///
/// # Errors
/// No script of this kind runs, or it has written.
pub(crate) fn kill(cx: &mut Cx<'_>, kind: ScriptKind) -> Result<(), Error> {
    let running = &cx.hub.scripting.running;
    let outcome = running.kill(kind);
    // A script is not registered between its stop on a worker and its start on the thread for long
    // scripts.
    if outcome == Err(Error::NotBusy) && running.has_offloaded() && !cx.data.keeps_locks {
        return Err(Error::wait(Wait::ScriptThread));
    }
    outcome?;
    cx.reply.ok();
    Ok(())
}
