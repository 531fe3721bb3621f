//! FCALL and FCALL_RO: run a library's function, by the rules of scripts.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::flags::{MAY_REPLICATE, READONLY};
use crate::core::spec::handling::ScriptSource;
use crate::scripting::eval::{
    READ_KEYS_NOTED, WRITE_KEYS_NOTED, monitor_refused, parse_keys_and_argv, permissions, row,
    run_on_engine,
};
use crate::scripting::function::interpreter_cache::{FunctionCache, LoadedFunction};
use crate::scripting::function::manage::with_cache;
use larder_hub::scripting::running::ScriptKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_script::engine::RunInput;

pub(crate) const COMMANDS: &[Spec] = &[
    row("fcall", fcall, MAY_REPLICATE, ScriptSource::Function)
        .keys(WRITE_KEYS_NOTED)
        .since("7.0.0")
        .summary("Invokes a function.")
        .finish(),
    row("fcall_ro", fcall, READONLY, ScriptSource::Function)
        .keys(READ_KEYS_NOTED)
        .since("7.0.0")
        .summary("Invokes a read-only function.")
        .finish(),
];

fn fcall(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let result = with_cache(cx, |cx, cache| {
        let loaded = cache.find(cx, &args[1])?;
        run_loaded(cx, args, cache, &loaded)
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
) -> Result<(), Error> {
    let function = loaded.function();
    let (keys, argv) =
        parse_keys_and_argv(args, 2, Error::Fixed("ERR Bad number of keys provided"))?;
    let permissions = permissions(cx, function.flags, ScriptKind::Function)?;
    let mut reply = cache.reply.take();
    let engine = cache.interpreter(cx);

    let input = RunInput {
        name: &function.name,
        keys,
        argv,
    };
    let result = run_on_engine(
        cx,
        engine,
        loaded.code,
        input,
        args,
        permissions,
        &mut reply,
    );
    cache.reply = reply;
    result
}
