//! Compiles long sources under a time limit.
//!
//! Lua's parser is quadratic in a chain of `elseif` or `or`, and in strings with equal hashes. No
//! hook interrupts it. So it gets the source in pieces, and none after the limit.

use mlua::{Error, Function, Lua, Table};

use crate::failure;
use larder_base::clock::thread_cpu_ns;

/// Shorter sources take a few milliseconds at worst.
const TIMED_MIN_BYTES: usize = 8 * 1024;
const PIECE_BYTES: usize = 1024;
/// Limit of the CPU time. Ordinary code needs it for about ten megabytes.
const COMPILE_MAX_NS: u64 = 500_000_000;
/// First byte of bytecode, which Lua's `load` would accept.
const BYTECODE_MARK: u8 = 0x1b;
/// Name of Lua's own `load` in the registry.
const LOAD: &str = "load";

/// Keeps `load` of the `raw` globals, which scripts never see.
///
/// # Errors
/// Out of memory.
pub(crate) fn prepare(lua: &Lua, raw: &Table) -> Result<(), Error> {
    lua.set_named_registry_value(LOAD, raw.get::<Function>("load")?)
}

/// Whether this is source code that could take long.
pub(crate) fn is_needed(source: &[u8]) -> bool {
    source.len() >= TIMED_MIN_BYTES && source[0] != BYTECODE_MARK
}

/// Compiles a source for which that [is needed](is_needed). The garbage collector must be stopped.
///
/// # Errors
/// The source does not compile within the limit.
pub(crate) fn compile(
    lua: &Lua,
    environment: &Table,
    source: &[u8],
    name: &str,
) -> Result<Function, Error> {
    let deadline_ns = thread_cpu_ns() + COMPILE_MAX_NS;
    let mut pieces = source.chunks(PIECE_BYTES);
    let mut is_late = false;
    let (function, message): (Option<Function>, Option<mlua::LuaString>) = lua.scope(|scope| {
        let reader = scope.create_function_mut(|lua, ()| {
            is_late = thread_cpu_ns() > deadline_ns;
            pieces
                .next()
                .filter(|_| !is_late)
                .map(|piece| lua.create_string(piece))
                .transpose()
        })?;
        lua.named_registry_value::<Function>(LOAD)?
            .call((reader, name))
    })?;
    let message = match (function, message.map(|message| message.to_string_lossy())) {
        _ if is_late => "the script takes too long to compile; split it".to_owned(),
        (Some(function), _) => {
            return function
                .set_environment(environment.clone())
                .map(|_| function);
        }
        (None, Some(message)) if message != "not enough memory" => message,
        (None, _) => return Err(failure::out_of_memory()),
    };
    Err(Error::SyntaxError {
        message,
        incomplete_input: false,
    })
}
