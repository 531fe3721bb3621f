//! FCALL and FCALL_RO: run a library's function, by the rules of scripts.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::flags::{MAY_REPLICATE, READONLY};
use crate::core::spec::handling::ScriptSource;
use crate::scripting::eval::{
    READ_KEYS_NOTED, WRITE_KEYS_NOTED, monitor_refused, parse_keys_and_argv, permissions, row,
    run_on_engine,
};
use crate::scripting::function::interpreter_cache::{FunctionCache, LoadedFunction, NOT_FOUND};
use crate::scripting::function::manage::with_cache;
use crate::scripting::run_control::ScriptRun;
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_script::engine::RunInput;

pub(crate) const COMMANDS: &[Spec] = &[
    row(
        "fcall",
        fcall,
        "7.0.0",
        "Invokes a function.",
        MAY_REPLICATE,
        ScriptSource::Function,
        WRITE_KEYS_NOTED,
    ),
    row(
        "fcall_ro",
        fcall_ro,
        "7.0.0",
        "Invokes a read-only function.",
        READONLY,
        ScriptSource::Function,
        READ_KEYS_NOTED,
    ),
];

fn fcall(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, false)
}

fn fcall_ro(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, true)
}

fn run(cx: &mut Cx<'_>, args: Args<'_>, read_only: bool) -> Result<(), Error> {
    let result = with_cache(cx, |cx, cache| {
        let loaded = cache.find(cx, &args[1])?;
        run_loaded(cx, args, cache, &loaded, read_only)
    });
    if let Err(error) = &result {
        monitor_refused(cx, args, error);
    }
    result
}

fn run_loaded(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    cache: &mut FunctionCache,
    loaded: &LoadedFunction,
    read_only: bool,
) -> Result<(), Error> {
    let function = loaded.function();
    let (keys, argv) =
        parse_keys_and_argv(args, 2, Error::Fixed("ERR Bad number of keys provided"))?;
    let permissions = permissions(cx, function.flags, read_only, true)?;
    let reply = cache.reply.take().unwrap_or_default();
    let interpreter = cache.interpreter(cx)?;
    let Some(code) = interpreter.function(loaded.number) else {
        return Err(NOT_FOUND);
    };
    let script_run = ScriptRun::start(
        cx,
        ScriptKind::Function,
        &function.name,
        args,
        permissions.read_only,
    )?;
    let input = RunInput {
        name: &function.name,
        keys,
        argv,
    };
    let (reply, result) = run_on_engine(
        cx,
        interpreter.engine(),
        script_run,
        permissions,
        reply,
        |engine, host| engine.run(host, &code, input),
    );
    cache.reply = Some(reply);
    result
}
