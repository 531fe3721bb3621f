//! Replacements for functions of `math` and `string` that are too slow in C, where no checkpoint
//! interrupts them.
//!
//! `max`, `min`, `char` and `format` convert each argument to a number, which takes minutes for
//! thousands of long strings. `upper`, `lower` and `reverse` build their result byte by byte.

use mlua::{Error, Function, Lua, LuaString, Result, Table, Value, Variadic};

use super::TOO_LONG;
use super::args::{CallArgs, function};

/// Adds the functions to the tables `math` and `string`. Needs Lua's own globals.
///
/// # Errors
/// Out of memory.
pub(crate) fn add(lua: &Lua, math: &Table, strings: &Table) -> Result<()> {
    math.raw_set("max", function(lua, |args| extreme(args, f64::gt))?)?;
    math.raw_set("min", function(lua, |args| extreme(args, f64::lt))?)?;
    strings.raw_set("char", function(lua, characters)?)?;
    strings.raw_set(
        "upper",
        function(lua, |args| changed(args, <[u8]>::make_ascii_uppercase))?,
    )?;
    strings.raw_set(
        "lower",
        function(lua, |args| changed(args, <[u8]>::make_ascii_lowercase))?,
    )?;
    strings.raw_set(
        "reverse",
        function(lua, |args| changed(args, <[u8]>::reverse))?,
    )?;
    let raw_format: Function = lua
        .globals()
        .raw_get::<Table>("string")?
        .raw_get("format")?;
    strings.raw_set(
        "format",
        function(lua, move |args| format(args, &raw_format))?,
    )
}

/// The first argument that no later one beats.
fn extreme(args: &CallArgs<'_>, beats: fn(&f64, &f64) -> bool) -> Result<f64> {
    let mut best = args.number(1)?;
    for position in 2..=args.count() {
        let number = args.number(position)?;
        if beats(&number, &best) {
            best = number;
        }
    }
    Ok(best)
}

fn characters(args: &CallArgs<'_>) -> Result<LuaString> {
    let mut bytes = Vec::with_capacity(args.count());
    for position in 1..=args.count() {
        // C cuts the number to 32 bits.
        let code = args.integer(position)? as i32;
        bytes.push(u8::try_from(code).map_err(|_| args.bad(position, "invalid value"))?);
    }
    args.lua().create_string(bytes)
}

fn changed(args: &CallArgs<'_>, change: fn(&mut [u8])) -> Result<LuaString> {
    let mut bytes = args.string(1)?.as_bytes().to_vec();
    // The hook would come only after some fifty calls.
    args.check_interrupt()?;
    change(&mut bytes);
    args.lua().create_string(bytes)
}

/// Calls Lua's own `string.format`, unless the arguments together exceed the memory limit.
fn format(args: &CallArgs<'_>, raw_format: &Function) -> Result<Value> {
    let bytes: usize = args
        .values()
        .filter_map(Value::as_string)
        .map(|text| text.as_bytes().len())
        .sum();
    if bytes > args.output_max() {
        return Err(args.fail(TOO_LONG));
    }
    raw_format
        .call(args.values().collect::<Variadic<_>>())
        .map_err(|error| match error {
            Error::RuntimeError(text) => as_called_by_script(args, &text),
            // The arguments are on Lua's stack twice.
            Error::StackError => {
                args.fail("too many arguments to 'format': pass up to 3900 at a time")
            }
            other => other,
        })
}

/// Rewords an error of a C function that Rust has called. It lacks the function's name and the
/// script's line.
fn as_called_by_script(args: &CallArgs<'_>, text: &str) -> Error {
    let text = text
        .split_once("\nstack traceback:")
        .map_or(text, |(message, _)| message);
    if let Some(rest) = text
        .strip_prefix("bad argument #")
        .and_then(|rest| rest.strip_suffix(')'))
        && let Some((position, why)) = rest.split_once(" to '?' (")
        && let Ok(position) = position.parse()
    {
        return args.bad(position, why);
    }
    args.fail(text)
}
