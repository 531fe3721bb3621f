//! The globals and Lua libraries that scripts see. All are read-only.
//!
//! Only the functions listed here are available. Excluded are functions that reach the host, or run
//! long without a chance for the hook to interrupt them. Functions whose C code in Lua 5.1 is
//! unsafe (overflowing lengths, loops that memory does not bound, loading of bytecode) are
//! replaced.

use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaString, Table, Value, Variadic};

use crate::callback::{self, Collector};
use crate::failure::{RaisedError, SANDBOX_SOURCE};
use crate::host_bridge::HostBridge;
use crate::readonly_tables::{self, ReadonlyTables, bad_type};
use crate::stdlib::drand48::Drand48;
use crate::stdlib::{standard, string};
use crate::timed_compile;

/// Globals taken from Lua unchanged.
const GLOBALS: &[&str] = &[
    "_VERSION",
    "assert",
    "error",
    "getmetatable",
    "ipairs",
    "next",
    "rawequal",
    "select",
    "tonumber",
    "tostring",
    "type",
];
/// Members of `string` taken from Lua unchanged.
const STRING: &[&str] = &["byte", "dump", "len", "sub"];
/// Members of `table` taken from Lua unchanged.
const TABLE: &[&str] = &["concat", "getn", "maxn", "setn"];
/// Members of `math` taken from Lua unchanged.
const MATH: &[&str] = &[
    "abs", "acos", "asin", "atan", "atan2", "ceil", "cos", "cosh", "deg", "exp", "floor", "fmod",
    "frexp", "huge", "ldexp", "log", "log10", "mod", "modf", "pi", "pow", "rad", "sin", "sinh",
    "sqrt", "tan", "tanh",
];
/// Members of `coroutine` taken from Lua unchanged.
const COROUTINE: &[&str] = &["running", "status"];

/// The part of the sandbox that must be written in Lua.
const PRELUDE: &str = include_str!("prelude.lua");

/// Longest name of a chunk. Errors copy the name, and Lua shows only 60 bytes of it.
const CHUNK_NAME_MAX_BYTES: usize = 256;

/// The sandbox of one interpreter.
pub(crate) struct Sandbox {
    /// The backing table of the globals. Only the engine writes to it.
    pub globals: Table,
    /// The globals as scripts see them.
    pub readonly_globals: Table,
    /// Lists a table's keys, or its keys and values: `(table, with_values)` returns the list and
    /// its length.
    pub flatten: Function,
    pub readonly_tables: ReadonlyTables,
    /// Raises the error for a global that does not exist.
    pub missing: Function,
    /// Calls a function: `(function, error_handler, parameters…)`.
    pub run: Function,
}

/// Builds the sandbox. Code that is loaded afterwards sees its globals. `api` is the table `redis`,
/// not yet read-only, and `libraries` are further ones by name.
///
/// # Errors
/// Out of memory.
pub(crate) fn build(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    api: &Table,
    libraries: Vec<(&str, Table)>,
) -> Result<Sandbox, Error> {
    let raw = lua.globals();
    timed_compile::prepare(lua, &raw)?;
    let readonly = ReadonlyTables::new(lua)?;

    let globals = lua.create_table()?;
    copy_members(&raw, &globals, GLOBALS)?;
    let next: Function = raw.get("next")?;
    readonly.add_functions(lua, &next, &globals)?;
    add_basics(lua, bridge, &globals)?;

    let missing = missing(lua)?;
    let shown = lua.create_table()?;
    shown.raw_set("__index", &missing)?;
    let shown = readonly.protect(lua, &shown, None, Value::Boolean(false))?;
    let front = readonly.protect(lua, &globals, Some(&missing), Value::Table(shown))?;
    globals.raw_set("_G", &front)?;

    let strings = library(lua, &raw, "string", STRING)?;
    let hidden = hidden_functions(lua, bridge)?;
    string::add(lua, bridge, &strings, &hidden)?;
    let tables = library(lua, &raw, "table", TABLE)?;
    let coroutines = library(lua, &raw, "coroutine", COROUTINE)?;
    let math = library(lua, &raw, "math", MATH)?;
    add_random(lua, bridge, &math)?;
    standard::add(lua, &math, &strings)?;

    globals.raw_set("loadstring", loadstring(lua, &front, bridge)?)?;
    lua.set_globals(front.clone())?;

    // The prelude reads `loadstring` from `globals`, so it runs after that is set.
    let prelude = lua
        .load(PRELUDE)
        .set_name(SANDBOX_SOURCE)
        .set_environment(front.clone());
    let flatten = prelude.call((
        &raw,
        hidden,
        &readonly.backing,
        &globals,
        &strings,
        &tables,
        &coroutines,
    ))?;

    let run = raw.get("xpcall")?;
    let own = [
        ("string", &strings),
        ("table", &tables),
        ("coroutine", &coroutines),
        ("math", &math),
    ];
    let others = libraries.iter().map(|(name, table)| (*name, table));
    publish(
        lua,
        &readonly,
        &globals,
        own.into_iter().chain([("redis", api)]).chain(others),
    )?;
    protect_strings(lua, &readonly, &globals, &strings)?;

    Ok(Sandbox {
        globals,
        readonly_globals: front,
        readonly_tables: readonly,
        missing,
        flatten,
        run,
    })
}

/// A table of the functions that only the prelude calls.
fn hidden_functions(lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Table, Error> {
    let (caught_text, caught_value) = readonly_tables::create_catchers(lua, bridge)?;
    let own = Rc::clone(bridge);
    let checkpoint = callback::create(lua, move |lua, ()| own.checkpoint(lua))?;
    let own = Rc::clone(bridge);
    let before_coroutine = callback::create(lua, move |_, ()| {
        own.collector.has_coroutines.set(true);
        Ok(())
    })?;
    lua.create_table_from([
        ("caught_text", caught_text),
        ("caught_value", caught_value),
        ("checkpoint", checkpoint),
        ("before_coroutine", before_coroutine),
        ("fail", fail(lua)?),
    ])
}

/// Adds the libraries to the globals as read-only tables, with an `os` that has only `clock`.
fn publish<'t>(
    lua: &Lua,
    readonly: &ReadonlyTables,
    globals: &Table,
    libraries: impl Iterator<Item = (&'t str, &'t Table)>,
) -> Result<(), Error> {
    let clock = lua.create_table()?;
    clock.raw_set(
        "clock",
        callback::create(lua, |_, ()| Ok(processor_seconds()))?,
    )?;
    let protect = |table: &Table| readonly.protect(lua, table, None, Value::Boolean(false));
    globals.raw_set("os", protect(&clock)?)?;
    for (name, table) in libraries {
        globals.raw_set(name, protect(table)?)?;
    }
    // Valkey's name for the same table.
    globals.raw_set("server", globals.raw_get::<Value>("redis")?)
}

/// Gives strings the methods of the sandbox's `string`, and hides their metatable.
fn protect_strings(
    lua: &Lua,
    readonly: &ReadonlyTables,
    globals: &Table,
    strings: &Table,
) -> Result<(), Error> {
    let metatable = lua.create_table()?;
    metatable.raw_set("__index", strings)?;
    let shown = lua.create_table()?;
    shown.raw_set("__index", globals.raw_get::<Table>("string")?)?;
    metatable.raw_set(
        "__metatable",
        readonly.protect(lua, &shown, None, Value::Boolean(false))?,
    )?;
    lua.set_type_metatable::<LuaString>(Some(metatable));
    Ok(())
}

/// Copies members by name. Names that this build of Lua lacks become nil.
fn copy_members(from: &Table, into: &Table, names: &[&str]) -> Result<(), Error> {
    for name in names {
        into.raw_set(*name, from.raw_get::<Value>(*name)?)?;
    }
    Ok(())
}

fn library(lua: &Lua, raw: &Table, name: &str, members: &[&str]) -> Result<Table, Error> {
    let table = lua.create_table()?;
    copy_members(&raw.raw_get::<Table>(name)?, &table, members)?;
    Ok(table)
}

/// Creates the function that raises the error for a missing global.
fn missing(lua: &Lua) -> Result<Function, Error> {
    callback::create(lua, |lua, (_, name): (Value, Value)| -> Result<(), Error> {
        let name = lua
            .coerce_string(name)?
            .map(|name| name.to_string_lossy())
            .unwrap_or_default();
        Err(RaisedError::at_caller(
            lua,
            &format!("Script attempted to access nonexistent global variable '{name}'"),
        ))
    })
}

/// Creates the function that raises an error at the caller of a Lua function of the sandbox.
fn fail(lua: &Lua) -> Result<Function, Error> {
    callback::create(lua, |lua, text: String| -> Result<(), Error> {
        Err(RaisedError::at_caller(lua, &text))
    })
}

/// Adds replacements for `collectgarbage` and `gcinfo`.
fn add_basics(lua: &Lua, bridge: &Rc<HostBridge>, globals: &Table) -> Result<(), Error> {
    let bridge = Rc::clone(bridge);
    // One script's settings of the garbage collector must not affect the next script.
    let collect = callback::create(lua, move |lua, args: Variadic<Value>| {
        let option = match args.first() {
            None | Some(Value::Nil) => "collect".to_owned(),
            Some(_) => string(lua, &args, 0, "collectgarbage")?.to_string_lossy(),
        };

        match option.as_str() {
            "count" => Ok(Value::Number(lua.used_memory() as f64 / 1024.0)),
            "collect" => {
                bridge.checkpoint(lua)?;
                bridge.collector.run(lua, Lua::gc_collect)?;
                Ok(Value::Number(0.0))
            }
            "step" => Ok(Value::Boolean(bridge.collector.run(lua, Lua::gc_step)?)),
            "stop" | "restart" => Ok(Value::Number(0.0)),
            "setpause" | "setstepmul" => Ok(Value::Number(200.0)),
            _ => Err(RaisedError::bad_argument(
                lua,
                1,
                "collectgarbage",
                &format!("invalid option '{option}'"),
            )),
        }
    })?;

    let info = callback::create(lua, |lua, ()| Ok((lua.used_memory() / 1024) as f64))?;
    globals.raw_set("collectgarbage", collect)?;
    globals.raw_set("gcinfo", info)
}

/// The integer argument at `index`, limited to 32 bits.
///
/// # Errors
/// The argument is not a number, or is missing and has no default.
pub(crate) fn integer(
    lua: &Lua,
    args: &[Value],
    index: usize,
    function: &str,
    default: Option<i64>,
) -> Result<i64, Error> {
    let number = match args.get(index) {
        None | Some(Value::Nil) if default.is_some() => return Ok(default.unwrap_or_default()),
        None => None,
        Some(value) => lua.coerce_number(value.clone())?,
    };
    let number = number.ok_or_else(|| bad_type(lua, args, index, function, "number"))?;
    Ok((number as i64).clamp(i64::from(i32::MIN), i64::from(i32::MAX)))
}

/// Adds `math.random` and `math.randomseed`, with Redis's generator.
fn add_random(lua: &Lua, bridge: &Rc<HostBridge>, math: &Table) -> Result<(), Error> {
    let own = Rc::clone(bridge);
    let next = callback::create(lua, move |lua, args: Variadic<Value>| {
        let fraction = own.next_random()?;
        let (low, high) = match args.len() {
            0 => return Ok(fraction),
            1 => (1, integer(lua, &args, 0, "random", None)?),
            2 => (
                integer(lua, &args, 0, "random", None)?,
                integer(lua, &args, 1, "random", None)?,
            ),
            _ => return Err(RaisedError::at_caller(lua, "wrong number of arguments")),
        };

        if low > high {
            return Err(RaisedError::bad_argument(
                lua,
                args.len(),
                "random",
                "interval is empty",
            ));
        }
        Ok((fraction * (high - low + 1) as f64).floor() + low as f64)
    })?;

    let own = Rc::clone(bridge);
    let seed = callback::create(lua, move |lua, args: Variadic<Value>| {
        let seed = integer(lua, &args, 0, "randomseed", None)?;
        own.random.set(Some(Drand48::new(seed as u32)));
        Ok(())
    })?;
    math.raw_set("random", next)?;
    math.raw_set("randomseed", seed)
}

/// `loadstring` for source code only: bytecode could corrupt the interpreter.
fn loadstring(lua: &Lua, front: &Table, bridge: &Rc<HostBridge>) -> Result<Function, Error> {
    let environment = front.clone();
    let bridge = Rc::clone(bridge);
    callback::create(lua, move |lua, args: Variadic<Value>| {
        bridge.checkpoint(lua)?;
        let source = string(lua, &args, 0, "loadstring")?;
        let name = match args.get(1) {
            None | Some(Value::Nil) => source.clone(),
            Some(_) => string(lua, &args, 1, "loadstring")?,
        };
        load(lua, &environment, &source.as_bytes(), &name.as_bytes())
    })
}

/// The results of `load`: a function, or nil and the error.
type LoadResult = (Value, Value);

fn load(lua: &Lua, environment: &Table, source: &[u8], name: &[u8]) -> Result<LoadResult, Error> {
    let name = &name[..name.len().min(CHUNK_NAME_MAX_BYTES)];
    match compile(lua, environment, source, &String::from_utf8_lossy(name)) {
        Ok(function) => Ok((Value::Function(function), Value::Nil)),
        Err(error @ Error::MemoryError(_)) => Err(error),
        Err(error) => load_error(lua, &readonly_tables::full_message(&error)),
    }
}

fn load_error(lua: &Lua, message: &str) -> Result<LoadResult, Error> {
    Ok((Value::Nil, Value::String(lua.create_string(message)?)))
}

/// Compiles source code. Stops the garbage collector for the time, because Lua 5.1's parser does
/// not anchor every object that it uses.
///
/// # Errors
/// The source does not compile, takes too long to, or is bytecode.
pub(crate) fn compile(
    lua: &Lua,
    environment: &Table,
    source: &[u8],
    name: &str,
) -> Result<Function, Error> {
    // C ends the name at the first NUL.
    let name = name.split('\0').next().unwrap_or_default();
    lua.gc_stop();
    let function = if timed_compile::is_needed(source) {
        timed_compile::compile(lua, environment, source, name)
    } else {
        lua.load(source)
            .set_name(name)
            .set_mode(ChunkMode::Text)
            .set_environment(environment.clone())
            .into_function()
    };
    Collector::of(lua).run(lua, Lua::gc_restart);
    function
}

/// The string argument at `index`; numbers are converted.
///
/// # Errors
/// The argument is missing or of another type.
pub(crate) fn string(
    lua: &Lua,
    args: &[Value],
    index: usize,
    function: &str,
) -> Result<LuaString, Error> {
    let text = match args.get(index) {
        None => None,
        Some(value) => lua.coerce_string(value.clone())?,
    };
    text.ok_or_else(|| bad_type(lua, args, index, function, "string"))
}

/// CPU time of the process, in seconds.
fn processor_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
