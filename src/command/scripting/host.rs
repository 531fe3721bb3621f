//! The server as a running script sees it. Commands take the usual execution path, under the
//! script's own shard locks, and write to a reply buffer of their own.
//!
//! Commands that a script may not run are refused here, in Redis's order and wording, before they
//! touch any data. Such a refusal is an error reply like any other.

use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tracing::{debug, info, warn};

use crate::acl;
use crate::acl::check::{AclRequest, DenialContext};
use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::{self, Command};
use crate::core::session::Closing;
use crate::core::spec::flags::{DENYOOM, MAY_REPLICATE, NOSCRIPT, WRITE};
use crate::dispatch::acks::{self, PlannedCommand};
use crate::dispatch::checks::missing_database;
use crate::dispatch::restrictions;
use crate::dispatch::route;
use crate::dispatch::{locks, run};
use crate::scripting::caught_errors::CaughtErrors;
use crate::scripting::run_control::{self, ScriptRun};
use larder_base::slot::Slot;
use larder_base::wait::Wait;
use larder_cluster_rules::routing::SlotLocation;
use larder_hub::cluster::counters::increment;
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_script::host::{Host, ScriptAbort, ScriptLogLevel};

const UNKNOWN: Error = Error::Fixed("ERR Unknown Redis command called from script");
const WRONG_ARITY: Error =
    Error::Fixed("ERR Wrong number of args calling Redis command from script");
const READ_ONLY: Error = Error::Fixed("ERR Write commands are not allowed from read-only scripts.");
const LONG_REPLY: Error =
    Error::Fixed("ERR The reply to a command of the script is too long: raise lua-memory-limit");
const NOT_LOCAL: Error =
    Error::Fixed("ERR Script attempted to access a non local key in a cluster node");
const CROSS_SLOT: Error =
    Error::Fixed("ERR Script attempted to access keys that do not hash to the same slot");
const SLOTS_MIGRATING: Error = Error::Fixed(
    "ERR Script attempted to change all keys while slots are migrating: retry the script",
);

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL.";
const FUNCTION_KILLED: &str = "ERR Script killed by user with FUNCTION KILL.";

/// The permissions of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptPermissions {
    /// Refuse commands that write.
    pub read_only: bool,
    /// Run commands that need memory although it is over `maxmemory`.
    pub allow_oom: bool,
    /// When the script started, memory was over `maxmemory` and nothing could be evicted.
    pub out_of_memory: bool,
    /// Keys may belong to several slots, as long as this node serves all of them.
    pub allow_cross_slot: bool,
    /// Whether a script or a function runs.
    pub kind: ScriptKind,
}

/// The host of one run.
pub(crate) struct ScriptHost<'h, 'a, 'p> {
    /// The context of the EVAL or FCALL.
    pub cx: &'h mut Cx<'a>,
    script_run: ScriptRun<'p>,
    permissions: ScriptPermissions,
    reply: Box<Reply>,
    /// Slots whose keys the script has used, ascending. A migration of such a slot waits until the
    /// script ends, so ownership is checked once per slot.
    entered_slots: SmallVec<Slot, 4>,
    has_written: bool,
    /// `cx.reply` and `reply` are swapped, because a command is running.
    has_swapped_replies: bool,
    /// The errors with which its commands have replied.
    pub errors: CaughtErrors,
    /// Why the script was stopped, if it was.
    pub stopped: Option<run_control::ScriptStopReason>,
}

impl<'h, 'a, 'p> ScriptHost<'h, 'a, 'p> {
    /// A host over the context of EVAL or FCALL. `reply` must be empty; [`Self::finish`] returns
    /// it.
    pub(crate) fn new(
        cx: &'h mut Cx<'a>,
        script_run: ScriptRun<'p>,
        permissions: ScriptPermissions,
        mut reply: Box<Reply>,
    ) -> Self {
        reply.set_proto(Proto::Resp2);
        cx.session.in_script = true;
        // The slot of the declared keys, whose shards are locked already.
        let entered_slots = cx.slot.into_iter().collect();
        Self {
            cx,
            script_run,
            permissions,
            reply,
            entered_slots,
            has_written: false,
            has_swapped_replies: false,
            errors: CaughtErrors::default(),
            stopped: None,
        }
    }

    fn swap_replies(&mut self) {
        std::mem::swap(self.cx.reply, &mut *self.reply);
        self.has_swapped_replies = !self.has_swapped_replies;
    }

    /// Ends the run. Returns the reply buffer and the reason for an early stop.
    pub(crate) fn finish(mut self) -> (Box<Reply>, Option<run_control::ScriptStopReason>) {
        // A command panicked while the buffers were swapped, and left part of a reply in the
        // script's buffer.
        if self.has_swapped_replies {
            self.swap_replies();
            // The interpreter caught the panic, so the shard locks are still held.
            self.cx
                .data
                .for_each_locked(|_, shard| shard.clear_after_panic());
        }

        // The writes in a lost slot have reached no replica, so no reply would be true.
        let router = &self.cx.hub.cluster.router;
        let is_lost = |slot: &Slot| self.script_run.has_lost(*slot, router);
        if self.has_written && self.entered_slots.iter().any(is_lost) {
            self.cx.session.closing = Some(Closing::Now);
        }

        let Self {
            cx,
            script_run,
            mut reply,
            stopped,
            ..
        } = self;
        cx.session.in_script = false;
        script_run.finish(cx);
        reply.advance(reply.pending_bytes());
        (reply, stopped)
    }

    /// Replies with `error`, and counts the call as rejected.
    fn refuse(&mut self, command: Option<&Command>, error: &Error) {
        if let Some(row) = command.and_then(|command| self.cx.worker.stats.command(command.id)) {
            row.reject();
        }
        self.reply.error(error);
    }

    fn run(&mut self, args: Args<'_>) -> Result<(), run_control::ScriptStopReason> {
        // A wrong number of arguments has another error in a script, which `check` returns.
        let resolved = self.cx.worker.recent_commands.resolve(&args);
        let Ok(command) = resolved.or_else(|_| registry::table().resolve_name(args)) else {
            self.refuse(None, &UNKNOWN);
            return Ok(());
        };
        if let Err(error) = self.check(command, args) {
            self.refuse(Some(command), &error);
            return Ok(());
        }

        let writes = command.spec.has(WRITE) || command.spec.has(MAY_REPLICATE);
        let changes_all = self.cx.worker.is_cluster_member
            && route::changes_all_slots(command, self.cx.is_in_spread_database());

        self.script_run.before_command(self.cx);
        let mut outcome = self.lock_command_shards(command, args);
        if changes_all && let Ok(None) = outcome {
            outcome = self.check_slots_stable();
        }

        // A script that has written cannot restart, and one that fails to get its locks may have
        // to. So the write is marked only once all locks are held.
        if writes && let Ok(None) = outcome {
            outcome = self.script_run.mark_write().map(|()| None);
            self.has_written |= command.spec.has(WRITE);
        }

        if let Ok(None) = outcome {
            // The command writes to `cx.reply`, which must be the script's buffer while it runs.
            self.swap_replies();
            run::run_queued(self.cx, command, args);
            self.swap_replies();
        }

        self.script_run.after_command(self.cx);
        if let Some(error) = outcome? {
            self.refuse(Some(command), &error);
        }
        Ok(())
    }

    /// Checks whether the script may run the command at all.
    fn check(&mut self, command: &Command, args: Args<'_>) -> Result<(), Error> {
        let spec = command.spec;
        if !spec.accepts(args.len()) || spec.handler.is_none() {
            return Err(WRONG_ARITY);
        }
        if spec.has(NOSCRIPT)
            && !self
                .cx
                .hub
                .scripting
                .cache
                .allow_all_commands
                .load(Ordering::Relaxed)
        {
            return Err(Error::NotFromScript);
        }

        let context = DenialContext {
            name: "lua",
            command: self.cx.command,
        };
        let request = AclRequest {
            command,
            args,
            context,
        };
        let Cx {
            hub,
            worker,
            session,
            ..
        } = &mut *self.cx;
        let allowed = acl::check::check(hub, worker, session, request)
            .and_then(|()| acl::check::check_script_user(hub, worker, session, request));
        allowed.map_err(|error| {
            Error::err(format_args!(
                "ACL failure in script: {}",
                error.to_string().trim_start_matches("NOPERM ")
            ))
        })?;

        if (spec.has(WRITE) || spec.has(MAY_REPLICATE)) && self.permissions.read_only {
            return Err(READ_ONLY);
        }
        if self.cx.worker.is_restricted && !self.cx.session.is_internal() {
            missing_database::check(self.cx.hub, self.cx.session, command, args)?;
            restrictions::check_writable(self.cx.hub, spec)?;
            // A refusal after the first write would leave half of the script's changes.
            if !self.has_written {
                let db = self.cx.session.db;
                let allows_oom = self.permissions.allow_oom;
                acks::check(
                    self.cx.hub,
                    self.cx.worker,
                    PlannedCommand {
                        spec,
                        args,
                        db,
                        is_nested: true,
                        allows_oom,
                    },
                )?;
            }
        }

        // The check for DENYOOM below lets scripts pass that begin with a deletion, or that have
        // `allow-oom`. Without this one, they could fill the memory without end.
        let is_first_write = spec.has(WRITE) && !self.has_written;
        if is_first_write
            && self.permissions.out_of_memory
            && self.cx.hub.keyspace.ledger.budget().is_above_ceiling()
        {
            return Err(Error::OutOfMemory);
        }

        // A script that has begun to write runs to its end, unless its own writes are too large
        // (`data::growth`).
        if spec.has(DENYOOM)
            && !self.permissions.allow_oom
            && !self.has_written
            && self.permissions.out_of_memory
        {
            return Err(Error::OutOfMemory);
        }

        if !self.cx.worker.is_cluster_member || !restrictions::uses_data(spec) {
            return Ok(());
        }
        self.cx.worker.touched_data = true;

        let is_spread = self.cx.is_in_spread_database();
        let serves_gateway = self.cx.session.serves_gateway();
        // The client takes the gateway for one server, and would not notice that most keys were
        // left out.
        if serves_gateway && spec.covers_database() && (is_spread || !spec.whole_database) {
            return Err(route::needs_one_node(command, "script"));
        }

        if !spec.has_keys() {
            return Ok(());
        }
        self.check_slot(command, args).map_err(|error| {
            // The error has another code than CROSSSLOT, and the script may catch it.
            if is_spread {
                increment(&self.cx.hub.cluster.counters.crossslot_errors);
            }
            if serves_gateway && is_spread {
                error.with_hash_tag_hint()
            } else {
                error
            }
        })
    }

    /// In a cluster, checks that this node serves the command's keys, and that they belong to the
    /// script's slot.
    fn check_slot(&mut self, command: &Command, args: Args<'_>) -> Result<(), Error> {
        let mut first = None;
        let mut differ = false;
        let visited = key_positions::for_each_key(command.spec, args, |at, _| {
            let slot = self
                .cx
                .hub
                .keyspace
                .map_of(self.cx.session.db)
                .slot_of(&args[at]);
            differ |= *first.get_or_insert(slot) != slot;
        });
        let Ok(()) = visited else { return Ok(()) };
        let Some(slot) = first else { return Ok(()) };
        if differ || !self.is_slot_accessible(slot) {
            return Err(NOT_LOCAL);
        }
        if !self.permissions.allow_cross_slot && *self.cx.slot.get_or_insert(slot) != slot {
            return Err(CROSS_SLOT);
        }
        Ok(())
    }

    /// Locks the command's shards, including undeclared ones. Returns an error if the command
    /// cannot run even so.
    fn lock_command_shards(
        &mut self,
        command: &Command,
        args: Args<'_>,
    ) -> Result<Option<Error>, run_control::ScriptStopReason> {
        for shard in locks::needed_shards(&self.cx.data, command, args, true) {
            if self.cx.data.locked.get(shard).is_none() {
                self.script_run.lock_undeclared(self.cx, shard)?;
            }
        }
        let is_served = !self.cx.worker.is_cluster_member || self.enter_slots(command, args);
        Ok((!is_served).then_some(NOT_LOCAL))
    }

    /// Before a command that changes all keys, with all shards locked: restarts the script if slots
    /// are changing owners. Returns an error for a script that cannot restart.
    fn check_slots_stable(&mut self) -> Result<Option<Error>, run_control::ScriptStopReason> {
        if self.cx.hub.cluster.router.is_ownership_changing() {
            if !self.script_run.may_restart() {
                return Ok(Some(SLOTS_MIGRATING));
            }
            if let route::AdmitError::Rejected(error) =
                route::retry_or_reject(self.cx.hub, self.cx.session)
            {
                return Ok(Some(error));
            }
            return Err(run_control::ScriptStopReason::Wait(Wait::Slot));
        }
        Ok(None)
    }

    /// Checks under the locks whether this node serves the command's slots, and records them as
    /// used.
    fn enter_slots(&mut self, command: &Command, args: Args<'_>) -> bool {
        let mut slots = SmallVec::<Slot, 4>::new();
        let shard_map = self.cx.hub.keyspace.map_of(self.cx.session.db);
        slots.extend(
            shard_map
                .database_slot()
                .filter(|_| command.spec.whole_database),
        );
        // The handler refuses malformed commands.
        let _ = key_positions::for_each_key(command.spec, args, |at, _| {
            slots.push(shard_map.slot_of(&args[at]))
        });
        for slot in slots {
            if !self.is_slot_accessible(slot) {
                return false;
            }
            if let Err(at) = self.entered_slots.binary_search(&slot) {
                self.entered_slots.insert(at, slot);
            }
        }
        true
    }

    /// Whether the script may use a slot's keys: this node serves the slot, or the script used it
    /// before a migration paused it. After a slot has moved to another node, a script that used it
    /// cannot use it again, even if the slot returns.
    fn is_slot_accessible(&self, slot: Slot) -> bool {
        let router = &self.cx.hub.cluster.router;
        let has_entered = || self.entered_slots.binary_search(&slot).is_ok();
        let is_local = router.serves(slot)
            || has_entered() && router.locate(&router.view(), slot) == SlotLocation::Paused;
        is_local && !(self.script_run.has_lost(slot, router) && has_entered())
    }

    fn abort(&mut self, stop: run_control::ScriptStopReason) -> ScriptAbort {
        self.stopped.get_or_insert(stop);
        let error = match self.permissions.kind {
            ScriptKind::Function => FUNCTION_KILLED,
            ScriptKind::Script => KILLED,
        };
        ScriptAbort {
            error: error.into(),
        }
    }
}

impl Host for ScriptHost<'_, '_, '_> {
    fn call(
        &mut self,
        args: Args<'_>,
        into: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<(), ScriptAbort> {
        self.reply.set_limit(max_bytes);
        if let Err(stop) = self.run(args) {
            return Err(self.abort(stop));
        }
        if self.reply.exceeds_limit() {
            self.reply.discard();
            self.refuse(None, &LONG_REPLY);
        }
        if self.reply.has_errors() {
            self.reply.take_errors(|line| self.errors.add(line));
        }
        self.reply.take_into(into);
        Ok(())
    }

    fn checkpoint(&mut self, heap_bytes: usize) -> Result<(), ScriptAbort> {
        if self.script_run.has_script_lock() {
            self.cx.hub.scripting.script_lock.report_heap(heap_bytes);
        }
        match self.script_run.checkpoint(self.cx) {
            Ok(()) => Ok(()),
            Err(stop) => Err(self.abort(stop)),
        }
    }

    fn now_ns(&self) -> u64 {
        self.cx.worker.clock.mono_ns()
    }

    fn log(&mut self, level: ScriptLogLevel, message: &[u8]) {
        log_line("script", level, message);
    }

    fn set_resp(&mut self, proto: Proto) {
        self.reply.set_proto(proto);
    }

    fn may_call(&mut self, args: Args<'_>) -> Option<bool> {
        let command = registry::table().resolve_name(args).ok()?;
        Some(acl::check::is_allowed(
            self.cx.hub,
            self.cx.session,
            command,
            args,
        ))
    }

    fn entropy(&mut self) -> u32 {
        self.cx.worker.rng.next_u64() as u32
    }
}

/// Logs a line of `redis.log`. `source` says whether a `script` or a loading `library` wrote it.
/// Line ends are escaped, so that no text can pass for another log line.
pub(crate) fn log_line(source: &str, level: ScriptLogLevel, message: &[u8]) {
    let message = String::from_utf8_lossy(message)
        .replace('\r', "\\r")
        .replace('\n', "\\n");
    match level {
        ScriptLogLevel::Debug | ScriptLogLevel::Verbose => debug!("{source}: {message}"),
        ScriptLogLevel::Notice => info!("{source}: {message}"),
        ScriptLogLevel::Warning => warn!("{source}: {message}"),
    }
}
