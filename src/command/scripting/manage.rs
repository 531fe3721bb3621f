//! SCRIPT: DEBUG, EXISTS, LOAD, KILL and FLUSH.

use crate::admin::introspect::help_row;
use crate::core::context::{Cx, WorkerState};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ALLOW_BUSY, NOSCRIPT, STALE};
use crate::core::spec::handling::{AuditRule, GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Spec, category};
use crate::scripting::eval::with_cache;
use crate::scripting::interpreter_cache::{ScriptCache, parse_digest};
use crate::scripting::run_control;
use larder_hub::Hub;
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// SCRIPT and its subcommands.
pub const COMMANDS: &[Spec] = &[Spec::container("script", SUBCOMMANDS)
    .group(CommandGroup::Scripting)
    .since("2.6.0")
    .summary("A container for Lua scripts management commands.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("debug", debug)
        .arity(3)
        .flags(NOSCRIPT)
        .group(CommandGroup::Scripting)
        .since("3.2.0")
        .gateway(GatewayRule::Connection)
        .complexity("O(1).")
        .summary("Sets the debug mode of server-side Lua scripts. Only NO is supported.")
        .args(&[Arg::one_of(
            "mode",
            &[
                Arg::flag("yes", "YES"),
                Arg::flag("sync", "SYNC"),
                Arg::flag("no", "NO"),
            ],
        )])
        .reply(Schema::Ok)
        .finish(),
    Spec::new("exists", exists)
        .arity(-3)
        .flags(NOSCRIPT)
        .tips(&[
            "request_policy:all_shards",
            "response_policy:agg_logical_and",
        ])
        .group(CommandGroup::Scripting)
        .since("2.6.0")
        .gateway(GatewayRule::Shared)
        .complexity("O(N) where N is the number of scripts to check.")
        .summary("Determines whether server-side Lua scripts exist in the script cache.")
        .args(&[Arg::string("sha1").multiple()])
        .reply(Schema::Array(&Schema::Integer))
        .finish(),
    Spec::new("load", load)
        .arity(3)
        .flags(NOSCRIPT | STALE)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .group(CommandGroup::Scripting)
        .since("2.6.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .complexity("O(N) where N is the length of the script's source code.")
        .summary("Loads a server-side Lua script to the script cache.")
        .args(&[Arg::string("script")])
        .reply(Schema::Bulk)
        .finish(),
    Spec::new("kill", kill)
        .arity(2)
        .flags(NOSCRIPT | ALLOW_BUSY)
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .group(CommandGroup::Scripting)
        .since("2.6.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::AnyOk))
        .complexity("O(1).")
        .summary("Terminates a running server-side Lua script that has not written.")
        .reply(Schema::Ok)
        .finish(),
    Spec::new("flush", flush)
        .arity(-2)
        .flags(NOSCRIPT)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .audit(AuditRule::Limited)
        .group(CommandGroup::Scripting)
        .since("2.6.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .complexity("O(N) where N is the number of scripts in the cache.")
        .summary("Removes all server-side Lua scripts from the script cache.")
        .history(&[(
            "6.2.0",
            "Added the `ASYNC` and `SYNC` flushing mode modifiers.",
        )])
        .args(&[Arg::one_of(
            "async",
            &[Arg::flag("async", "ASYNC"), Arg::flag("sync", "SYNC")],
        )
        .since("6.2.0")
        .optional()])
        .reply(Schema::Ok)
        .finish(),
    help_row("5.0.0", CommandGroup::Scripting, category::SCRIPTING),
];

fn debug(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let is = |word: &str| args[2].eq_ignore_ascii_case(word.as_bytes());
    if is("no") {
        cx.reply.ok();
        return Ok(());
    }
    if is("yes") || is("sync") {
        return Err(Error::Fixed(
            "ERR SCRIPT DEBUG is not supported: debug the script on a Redis server",
        ));
    }
    Err(Error::Fixed("ERR Use SCRIPT DEBUG YES/SYNC/NO"))
}

fn exists(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let digests = args.from_index(2);
    cx.reply.array(digests.len());
    for digest in digests.iter() {
        let is_known = parse_digest(digest)
            .is_some_and(|digest| cx.hub.scripting.cache.find(&digest).is_some());
        cx.reply.integer(i64::from(is_known));
    }
    Ok(())
}

fn load(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let limit_bytes = cx.worker.config().lua_limit_bytes() as usize;
    let now = cx.worker.mono_time();
    let digest = with_cache(cx, |cx, cache| {
        cache.load(cx.hub, &args[2], limit_bytes, now)
    })?;
    cx.reply.bulk(&digest);
    Ok(())
}

fn kill(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    run_control::kill(cx, ScriptKind::Script)
}

fn flush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
    match args.len() {
        2 => {}
        3 if is(2, "async") || is(2, "sync") => {}
        _ => {
            return Err(Error::Fixed(
                "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
            ));
        }
    }
    // Freeing at most a few hundred small scripts is quick, so SYNC and ASYNC do the same.
    drop(cx.hub.scripting.cache.flush());
    clear_interpreter(cx.hub, cx.worker);
    cx.reply.ok();
    Ok(())
}

/// Drops the interpreter of this thread and its compiled scripts.
pub fn clear_interpreter(hub: &Hub, worker: &mut WorkerState) {
    let cache = worker
        .script_cache
        .as_mut()
        .and_then(|cache| cache.downcast_mut::<ScriptCache>());
    if let Some(cache) = cache {
        cache.clear(hub);
    }
}
