//! EVAL, EVALSHA, EVAL_RO and EVALSHA_RO.
//!
//! The key specs name the keys, so a script starts with their shards locked. It holds these locks
//! until it ends, as EXEC does, and all its commands see the same time.

use crate::core::context::{Cx, WorkerState};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{
    Flags, MAY_REPLICATE, NO_MANDATORY_KEYS, NOSCRIPT, READONLY, SKIP_MONITOR, STALE,
};
use crate::core::spec::handling::ScriptSource;
use crate::core::spec::key_spec::{ACCESS, KeySpec, RO, RW, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::dispatch::{locks, run};
use crate::scripting::caught_errors::CaughtErrors;
use crate::scripting::host::{ScriptHost, ScriptPermissions};
use crate::scripting::interpreter_cache::ScriptCache;
use crate::scripting::run_control::{self, ScriptRun};
use larder_base::num::parse_i64;
use larder_hub::Hub;
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_script::convert::lua_to_resp;
use larder_script::engine::{CompiledCode, Engine, ReturnValue, RunInput};
use larder_script::failure::Failure;
use larder_script::functions::flags::ScriptFlags;

pub(crate) const COMMANDS: &[Spec] = &[
    row("eval", eval, MAY_REPLICATE, ScriptSource::Body)
        .keys(WRITE_KEYS_NOTED)
        .since("2.6.0")
        .summary("Executes a server-side Lua script.")
        .finish(),
    row("evalsha", eval, MAY_REPLICATE, ScriptSource::Digest)
        .keys(WRITE_KEYS)
        .since("2.6.0")
        .summary("Executes a server-side Lua script by SHA1 digest.")
        .finish(),
    row("eval_ro", eval, READONLY, ScriptSource::Body)
        .keys(READ_KEYS_NOTED)
        .since("7.0.0")
        .summary("Executes a read-only server-side Lua script.")
        .finish(),
    row("evalsha_ro", eval, READONLY, ScriptSource::Digest)
        .keys(READ_KEYS)
        .since("7.0.0")
        .summary("Executes a read-only server-side Lua script by SHA1 digest.")
        .finish(),
];

const WRITE_KEYS: &[KeySpec] = &[KeySpec::key_num(2, 0, 1, 1).flags(RW | ACCESS | UPDATE)];
/// The keys of a script that may write. Only the script knows how it uses them.
pub(crate) const WRITE_KEYS_NOTED: &[KeySpec] = &[KeySpec::key_num(2, 0, 1, 1)
    .flags(RW | ACCESS | UPDATE)
    .notes("We cannot tell how the keys will be used so we assume the worst, RW and UPDATE")];
const READ_KEYS: &[KeySpec] = &[KeySpec::key_num(2, 0, 1, 1).flags(RO | ACCESS)];
/// The keys of a read-only script.
pub(crate) const READ_KEYS_NOTED: &[KeySpec] = &[KeySpec::key_num(2, 0, 1, 1)
    .flags(RO | ACCESS)
    .notes("We cannot tell how the keys will be used so we assume the worst, RO and ACCESS")];

const BODY_ARGS: &[Arg] = &call_args("script");
const DIGEST_ARGS: &[Arg] = &call_args("sha1");
const FUNCTION_ARGS: &[Arg] = &call_args("function");

/// The arguments of a command whose first one, `code`, says what to run.
const fn call_args(code: &'static str) -> [Arg; 4] {
    [
        Arg::string(code),
        Arg::integer("numkeys"),
        Arg::key("key", 0).optional().multiple(),
        Arg::string("arg").optional().multiple(),
    ]
}

/// What the rows of EVAL, FCALL and their variants share.
pub(crate) const fn row(
    name: &'static str,
    handler: Handler,
    flags: Flags,
    source: ScriptSource,
) -> SpecBuilder {
    let (args, complexity) = match source {
        ScriptSource::Body => (BODY_ARGS, "Depends on the script that is executed."),
        ScriptSource::Digest => (DIGEST_ARGS, "Depends on the script that is executed."),
        ScriptSource::Function => (FUNCTION_ARGS, "Depends on the function that is executed."),
    };
    Spec::new(name, handler)
        .arity(-3)
        .flags(flags | NOSCRIPT | STALE | SKIP_MONITOR | NO_MANDATORY_KEYS)
        .group(CommandGroup::Scripting)
        .script(source)
        .complexity(complexity)
        .args(args)
        .reply(Schema::Any)
}

/// Splits the arguments behind `numkeys` (at index `at`) into keys and arguments; `bad` is the
/// error for a malformed number.
///
/// # Errors
/// `numkeys` is not an integer, negative, or larger than the number of arguments.
#[inline]
pub(crate) fn parse_keys_and_argv(
    args: Args<'_>,
    at: usize,
    bad: Error,
) -> Result<(Args<'_>, Args<'_>), Error> {
    let count = parse_i64(&args[at]).ok_or(bad)?;
    let rest = args.from_index(at + 1);
    if count > rest.len() as i64 {
        return Err(Error::Fixed(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let count =
        usize::try_from(count).map_err(|_| Error::Fixed("ERR Number of keys can't be negative"))?;
    Ok((rest.up_to(count), rest.from_index(count)))
}

fn eval(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let result = find_and_run(cx, args);
    if let Err(error) = &result {
        monitor_refused(cx, args, error);
    }
    result
}

/// Shows MONITOR clients a script that did not start, unless it will be retried.
/// [`ScriptRun::start`] shows the others.
pub(crate) fn monitor_refused(cx: &mut Cx<'_>, args: Args<'_>, error: &Error) {
    if !error.runs_again() {
        run::feed_monitors_always(cx, args);
    }
}

fn find_and_run(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let by_digest = cx.command.spec.script == Some(ScriptSource::Digest);
    if by_digest && args[1].len() != 40 {
        return Err(Error::NoScript);
    }
    let (keys, argv) = parse_keys_and_argv(args, 2, Error::NotAnInteger)?;
    let limit_bytes = cx.hub.heap_limit_bytes(cx.worker.config());
    let now = cx.worker.mono_time();
    with_cache(cx, |cx, cache| {
        let script = match by_digest {
            true => cache.by_digest(cx.hub, &args[1], limit_bytes, now),
            false => cache.by_body(cx.hub, &args[1], limit_bytes, now),
        }?;
        let permissions = permissions(cx, script.flags, ScriptKind::Script)?;
        let input = RunInput {
            name: &script.name,
            keys,
            argv,
        };

        let mut reply = cache.reply.take();
        let engine = cache.last_engine().ok_or(Error::NoScript)?;
        let result = run_on_engine(
            cx,
            engine,
            script.code,
            input,
            args,
            permissions,
            &mut reply,
        );
        cache.reply = reply;
        result
    })
}

/// Calls `run` with the worker's script cache, and reports the cache's memory afterwards. Scripts
/// cannot run scripts, so the cache is always there to be taken out.
pub(crate) fn with_cache<T>(
    cx: &mut Cx<'_>,
    run: impl FnOnce(&mut Cx<'_>, &mut ScriptCache) -> T,
) -> T {
    let mut cache = take_cache(cx.worker);
    let outcome = run(cx, &mut cache);
    cache.report_memory(cx.hub);
    cx.worker.script_cache = Some(cache);
    outcome
}

fn take_cache(worker: &mut WorkerState) -> Box<ScriptCache> {
    worker
        .script_cache
        .take()
        .and_then(|cache| cache.downcast().ok())
        .unwrap_or_default()
}

/// Caches a script as EVAL does, without running it.
pub fn remember(hub: &Hub, worker: &mut WorkerState, body: &[u8]) {
    let mut cache = take_cache(worker);
    // The node that runs an invalid script reports the error.
    drop(cache.by_body(
        hub,
        body,
        worker.config().lua_limit_bytes() as usize,
        worker.mono_time(),
    ));
    cache.report_memory(hub);
    worker.script_cache = Some(cache);
}

/// Runs the script or function of the request `args`, and writes its reply. `buffer` keeps the
/// buffer for its commands' replies between runs.
///
/// Locked shards stay locked until the script ends. Changes that the script made to the session
/// (SELECT) are undone.
///
/// # Errors
/// The script cannot start, or must start again. It has no reply.
pub(crate) fn run_on_engine(
    cx: &mut Cx<'_>,
    engine: &mut Engine,
    code: CompiledCode,
    input: RunInput<'_>,
    args: Args<'_>,
    permissions: ScriptPermissions,
    buffer: &mut Option<Box<Reply>>,
) -> Result<(), Error> {
    let reply = buffer.take().unwrap_or_default();
    let kind = permissions.kind;
    let script_run = ScriptRun::start(cx, kind, input.name, args, permissions.read_only)?;

    let db = cx.session.db;
    let slot = cx.slot;
    let kept_locks = cx.data.keeps_locks;
    cx.data.keeps_locks = true;
    let mut host = ScriptHost::new(cx, script_run, permissions, reply);
    let outcome = engine.run(&mut host, code, input);
    let errors = std::mem::take(&mut host.errors);
    let (reply, stopped) = host.finish();
    *buffer = Some(reply);
    cx.session.db = db;
    cx.session.lacks_database = false;
    cx.data.db = db;
    cx.data.keeps_locks = kept_locks;
    cx.slot = slot;
    match stopped {
        Some(run_control::ScriptStopReason::Wait(wait)) => Err(Error::wait(wait)),
        Some(run_control::ScriptStopReason::Offload) => Err(Error::Offload),
        Some(run_control::ScriptStopReason::Killed) | None => {
            count_stopped(cx, stopped, &outcome);
            write_outcome(cx, outcome, errors);
            Ok(())
        }
    }
}

/// Counts scripts that were killed or ran out of memory.
fn count_stopped(
    cx: &Cx<'_>,
    stopped: Option<run_control::ScriptStopReason>,
    outcome: &Result<ReturnValue<'_>, Failure>,
) {
    let stats = &cx.worker.stats;
    let counter = match stopped {
        Some(run_control::ScriptStopReason::Killed) => &stats.scripts_killed,
        _ if outcome.as_ref().is_err_and(Failure::is_out_of_memory) => &stats.scripts_out_of_memory,
        _ => return,
    };
    counter.add(1);
}

/// Writes the script's result, and counts those `errors` of its commands that are not part of it.
fn write_outcome(
    cx: &mut Cx<'_>,
    outcome: Result<ReturnValue<'_>, Failure>,
    mut errors: CaughtErrors,
) {
    let is_error = match outcome {
        Ok(returned) => returned.write(cx.reply, &mut |line| errors.pass_on(line)),
        Err(failure) => {
            lua_to_resp::put_error(cx.reply, &failure.line);
            if failure.from_command {
                errors.pass_on(&failure.line);
            }
            true
        }
    };
    errors.count(&cx.worker.stats);
    if is_error && let Some(row) = cx.worker.stats.command(cx.command.id) {
        row.fail();
    }
}

/// The permissions of a script with these flags, in the present state of memory and cluster.
///
/// # Errors
/// The flags forbid the script to run now, or the command must be retried.
pub(crate) fn permissions(
    cx: &mut Cx<'_>,
    flags: ScriptFlags,
    kind: ScriptKind,
) -> Result<ScriptPermissions, Error> {
    let read_only = cx.command.spec.has(READONLY);
    let out_of_memory = is_out_of_memory(cx)?;
    let is_compat = flags.has(ScriptFlags::EVAL_COMPAT);
    let no_writes = flags.has(ScriptFlags::NO_WRITES);
    let allow_oom = flags.has(ScriptFlags::ALLOW_OOM);
    if !is_compat {
        // Each other database is whole on one node.
        if flags.has(ScriptFlags::NO_CLUSTER)
            && cx.worker.is_cluster_member
            && cx.is_in_spread_database()
        {
            return Err(Error::Fixed(
                "ERR Can not run script on cluster, 'no-cluster' flag is set.",
            ));
        }
        if read_only && !no_writes {
            return Err(Error::Fixed(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        if out_of_memory && !allow_oom && !no_writes {
            return Err(Error::OutOfMemory);
        }
    }
    Ok(ScriptPermissions {
        read_only: read_only || no_writes,
        allow_oom,
        out_of_memory,
        allow_cross_slot: is_compat || flags.has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS),
        kind,
    })
}

/// Whether memory is over `maxmemory` and nothing can be evicted. Releases the shard locks while it
/// evicts.
fn is_out_of_memory(cx: &mut Cx<'_>) -> Result<bool, Error> {
    let hub = cx.hub;
    if !hub.keyspace.ledger.is_full() {
        return Ok(false);
    }
    // EXEC evicts before it starts, and its locks must not be released.
    if cx.data.keeps_locks {
        return Ok(cx.worker.has_exec_found_no_room);
    }
    let shard = cx.data.shard_map().any_shard(cx.now_ms);
    let evicted = locks::without_locks(cx, || hub.keyspace.reclaimer(shard).before_write(0))?;
    Ok(evicted.is_err())
}
