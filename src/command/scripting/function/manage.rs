//! The FUNCTION subcommands: their specs, and LOAD, DELETE, FLUSH and KILL.

use crate::admin::introspect::help_row;
use crate::core::context::{Cx, WorkerState};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ALLOW_BUSY, DENYOOM, Flags, NOSCRIPT, WRITE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::scripting::function::interpreter_cache::FunctionCache;
use crate::scripting::function::{dump, inspect, shared};
use crate::scripting::run_control;
use larder_hub::Hub;
use larder_hub::scripting::functions::{LibraryError, RestorePolicy};
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_script::functions::header;

/// FUNCTION and its subcommands.
pub const COMMANDS: &[Spec] = &[Spec::container("function", SUBCOMMANDS)
    .group(CommandGroup::Scripting)
    .categories_exactly(0)
    .since("7.0.0")
    .summary("A container for function commands.")
    .finish()];

pub(super) const LIBRARY_NOT_FOUND: Error = Error::Fixed("ERR Library not found");

const ALL_SHARDS_TIPS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const SUBCOMMANDS: &[Spec] = &[
    row("load", load, -3, WRITE | DENYOOM)
        .tips(ALL_SHARDS_TIPS)
        .complexity("O(N) where N is the length of the library's source code.")
        .summary("Creates a library and returns its name.")
        .args(&[Arg::flag("replace", "REPLACE").optional(), Arg::string("function-code")])
        .reply(Schema::Bulk)
        .finish(),
    row("delete", delete, 3, WRITE)
        .tips(ALL_SHARDS_TIPS)
        .complexity("O(N) where N is the number of functions.")
        .summary("Deletes a library and its functions.")
        .args(&[Arg::string("library-name")])
        .reply(Schema::Ok)
        .finish(),
    row("flush", flush, -2, WRITE)
        .tips(ALL_SHARDS_TIPS)
        .complexity("O(N) where N is the number of functions.")
        .summary("Deletes all libraries and functions.")
        .args(&[Arg::one_of("async", &[Arg::flag("async", "ASYNC"), Arg::flag("sync", "SYNC")]).optional()])
        .reply(Schema::Ok)
        .finish(),
    row("kill", kill, 2, ALLOW_BUSY)
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .gateway(GatewayRule::AllNodes(NodeMerge::AnyOk))
        .complexity("O(1).")
        .summary("Terminates a running function that has not written.")
        .reply(Schema::Ok)
        .finish(),
    row("list", inspect::list, -2, 0)
        .tips(&["nondeterministic_output_order"])
        .follows_database()
        .complexity("O(N) where N is the number of functions.")
        .summary("Returns information about all libraries.")
        .args(&[
            Arg::string("library-name-pattern").token("LIBRARYNAME").optional(),
            Arg::flag("withcode", "WITHCODE").optional(),
        ])
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    row("stats", inspect::stats, 2, ALLOW_BUSY)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(ReportMerge::Longest)))
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .complexity("O(1).")
        .summary("Returns information about the running function and the number of libraries and functions.")
        .reply(Schema::Map(&Schema::Bulk, &Schema::Any))
        .finish(),
    row("dump", dump::dump, 2, 0)
        .complexity("O(N) where N is the total length of the libraries' source code.")
        .summary("Dumps all libraries into a serialized binary payload.")
        .reply(Schema::Bulk)
        .finish(),
    row("restore", dump::restore, -3, WRITE | DENYOOM)
        .tips(ALL_SHARDS_TIPS)
        .complexity("O(N) where N is the total length of the libraries' source code.")
        .summary("Restores all libraries from a payload.")
        .args(&[
            Arg::string("serialized-value"),
            Arg::one_of(
                "policy",
                &[
                    Arg::flag("flush", "FLUSH"),
                    Arg::flag("append", "APPEND"),
                    Arg::flag("replace", "REPLACE"),
                ],
            )
            .optional(),
        ])
        .reply(Schema::Ok)
        .finish(),
    help_row("7.0.0", CommandGroup::Scripting, category::SCRIPTING),
];

const fn row(name: &'static str, handler: Handler, arity: i32, flags: Flags) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(flags | NOSCRIPT)
        .gateway(GatewayRule::Shared)
        .group(CommandGroup::Scripting)
        .since("7.0.0")
}

/// The error for a library that was refused. FUNCTION LOAD quotes the library's name; FUNCTION
/// RESTORE does not.
pub(crate) fn conflict_error(conflict: LibraryError, quotes: bool) -> Error {
    match conflict {
        LibraryError::Library(name) if quotes => {
            Error::err(format_args!("Library '{name}' already exists"))
        }
        LibraryError::Library(name) => Error::err(format_args!("Library {name} already exists")),
        LibraryError::Function(name) => Error::err(format_args!("Function {name} already exists")),
        LibraryError::TooLarge => Error::Fixed(
            "ERR Function libraries exceed their memory limit: delete a library and try again",
        ),
    }
}

/// Calls `run` with the worker's function cache, and reports the cache's memory afterwards.
/// Functions cannot run functions, so the cache is always there to be taken out.
pub(crate) fn with_cache<T>(
    cx: &mut Cx<'_>,
    run: impl FnOnce(&mut Cx<'_>, &mut FunctionCache) -> T,
) -> T {
    let cache = cx
        .worker
        .function_cache
        .take()
        .and_then(|cache| cache.downcast::<FunctionCache>().ok());
    let mut cache = cache.unwrap_or_default();
    let outcome = run(cx, &mut cache);
    cache.report_memory(cx.hub);
    cx.worker.function_cache = Some(cache);
    outcome
}

fn load(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut replaces = false;
    for at in 2..args.len() - 1 {
        if !args[at].eq_ignore_ascii_case(b"replace") {
            let option = String::from_utf8_lossy(&args[at]);
            return Err(Error::err(format_args!("Unknown option given: {option}")));
        }
        replaces = true;
    }

    let source = &args[args.len() - 1];
    let name = header::parse(source).map_err(Error::err)?;

    if cx.hub.cluster.is_enabled() {
        let policy = if replaces {
            RestorePolicy::Replace
        } else {
            RestorePolicy::Append
        };
        shared::add(cx, &[source.to_vec()], policy, true)?;
        cx.reply.bulk(name.name.as_bytes());
        return Ok(());
    }

    // Loading runs the library's code, so a name that is taken is refused before that.
    if name.engine.eq_ignore_ascii_case("lua")
        && !replaces
        && cx.hub.scripting.functions.current().contains(&name.name)
    {
        return Err(conflict_error(LibraryError::Library(name.name), true));
    }

    let present = cx.hub.scripting.functions.current();
    let replaced_bytes = present
        .get(&name.name)
        .map_or(0, |library| library.source.len());
    let bytes = (present.bytes() + source.len()).saturating_sub(replaced_bytes);
    drop(present);
    // The libraries are outside of `maxmemory`, so a small server must not take the most that a set
    // can have.
    if bytes as u64 > cx.worker.config().lua_limit_bytes() {
        return Err(Error::Fixed(
            "ERR Function libraries exceed lua-memory-limit: delete a library and try again",
        ));
    }

    let library = with_cache(cx, |cx, cache| cache.describe(cx, source))?;
    cx.hub
        .scripting
        .functions
        .load(library, replaces)
        .map_err(|conflict| conflict_error(conflict, true))?;

    cx.data.dirty += 1;
    cx.reply.bulk(name.name.as_bytes());
    Ok(())
}

fn delete(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.hub.cluster.is_enabled() {
        shared::delete(cx, &args[2])?;
    } else if cx.hub.scripting.functions.delete(&args[2]) {
        cx.data.dirty += 1;
    } else {
        return Err(LIBRARY_NOT_FOUND);
    }
    cx.reply.ok();
    Ok(())
}

fn flush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    match args.get(2) {
        _ if args.len() > 3 => return Err(Error::bad_subcommand("function", &args[1])),
        Some(how) if !how.eq_ignore_ascii_case(b"async") && !how.eq_ignore_ascii_case(b"sync") => {
            return Err(Error::Fixed(
                "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
            ));
        }
        _ => {}
    }
    if !cx.hub.cluster.is_enabled() {
        cx.hub.scripting.functions.flush();
        cx.data.dirty += 1;
    } else {
        shared::add(cx, &[], RestorePolicy::Flush, false)?;
    }
    clear_interpreter(cx.hub, cx.worker);
    cx.reply.ok();
    Ok(())
}

/// Drops the interpreter of this thread and its loaded libraries.
pub fn clear_interpreter(hub: &Hub, worker: &mut WorkerState) {
    let cache = worker
        .function_cache
        .as_mut()
        .and_then(|cache| cache.downcast_mut::<FunctionCache>());
    if let Some(cache) = cache {
        cache.clear();
        cache.report_memory(hub);
    }
}

fn kill(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    run_control::kill(cx, ScriptKind::Function)
}
