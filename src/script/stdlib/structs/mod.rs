//! `struct`: packed C structures, with the results and errors of struct 0.2, as in Redis.

pub(crate) mod format;

use self::format::{Format, FormatError, ItemKind};
use super::args::{CallArgs, function};
use super::{RESULTS_MAX, TOO_LONG};
use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

/// Creates the library's table.
///
/// # Errors
/// Out of memory.
pub fn open(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("pack", function(lua, pack)?)?;
    table.raw_set("unpack", function(lua, unpack)?)?;
    table.raw_set("size", function(lua, size)?)?;
    Ok(table)
}

fn fail(args: &CallArgs<'_>, error: FormatError) -> Error {
    match error {
        FormatError::Option(_) => args.bad(1, &error.to_string()),
        _ => args.fail(&error.to_string()),
    }
}

fn pack(args: &CallArgs<'_>) -> Result<LuaString> {
    let text = args.string(1)?;
    let text = text.as_bytes();

    let mut format = Format::new(&text);
    let mut steps = args.steps();
    let mut out = Vec::new();
    let max_bytes = args.output_max();
    let mut position = 0_usize;
    let mut next = 2;
    while let Some(item) = format.next(position).map_err(|error| fail(args, error))? {
        steps.step()?;
        out.resize(out.len() + item.padding, 0);

        let mut size = item.size;
        match item.kind {
            ItemKind::Integer { .. } => {
                format.write_integer(packed_number(args, next)?, size, &mut out)
            }
            ItemKind::Single => format.write_single(packed_number(args, next)?, &mut out),
            ItemKind::Double => format.write_double(packed_number(args, next)?, &mut out),
            ItemKind::Padding => out.push(0),
            ItemKind::Bytes | ItemKind::Terminated => {
                let bytes = packed_string(args, next)?;
                let bytes = bytes.as_bytes();
                let size_given = if size == 0 { bytes.len() } else { size };
                // As in Redis, the error names the next argument.
                let part = bytes
                    .get(..size_given)
                    .ok_or_else(|| args.bad(next + 1, "string too short"))?;

                if out.len() + part.len() > max_bytes {
                    return Err(args.fail(TOO_LONG));
                }
                out.extend_from_slice(part);
                size = part.len();
                if item.kind == ItemKind::Terminated {
                    out.push(0);
                    size += 1;
                }
            }
            ItemKind::Control(letter) => {
                format.control(letter).map_err(|error| fail(args, error))?
            }
        }

        if !matches!(item.kind, ItemKind::Padding | ItemKind::Control(_)) {
            next += 1;
        }
        position = position.wrapping_add(item.padding).wrapping_add(size);
    }

    args.lua().create_string(out)
}

/// Fails for the first missing argument of `pack`. The library sees a nil there, which Redis's text
/// shows.
fn check_given(args: &CallArgs<'_>, position: usize, expected: &str) -> Result<()> {
    if position == args.count() + 1 {
        return Err(args.bad(position, &format!("{expected} expected, got nil")));
    }
    Ok(())
}

fn packed_number(args: &CallArgs<'_>, position: usize) -> Result<f64> {
    check_given(args, position, "number")?;
    args.number(position)
}

fn packed_string(args: &CallArgs<'_>, position: usize) -> Result<LuaString> {
    check_given(args, position, "string")?;
    args.string(position)
}

fn unpack(args: &CallArgs<'_>) -> Result<MultiValue> {
    const SHORT: &str = "data string too short";
    let text = args.string(1)?;
    let text = text.as_bytes();
    let data = args.string(2)?;
    let data = data.as_bytes();
    let first = args.integer_or(3, 1)?;
    if first == 0 {
        return Err(args.bad(3, "offset must be 1 or greater"));
    }

    // A negative offset lies beyond any data.
    let mut position = usize::try_from(first).map_or(usize::MAX, |first| first - 1);
    let mut format = Format::new(&text);
    let mut steps = args.steps();
    let mut results = MultiValue::new();
    while let Some(item) = format.next(position).map_err(|error| fail(args, error))? {
        steps.step()?;
        position = position.saturating_add(item.padding);
        let end = position.saturating_add(item.size);
        let bytes = data.get(position..end).ok_or_else(|| args.bad(2, SHORT))?;
        if results.len() >= RESULTS_MAX {
            return Err(args.fail("stack overflow (too many results)"));
        }

        let mut size = item.size;
        match item.kind {
            ItemKind::Integer { is_signed } => {
                results.push_back(Value::Number(format.read_integer(bytes, is_signed)));
            }
            ItemKind::Single => {
                results.push_back(Value::Number(format.read_single(bytes).unwrap_or(0.0)))
            }
            ItemKind::Double => {
                results.push_back(Value::Number(format.read_double(bytes).unwrap_or(0.0)))
            }
            ItemKind::Padding => {}
            ItemKind::Bytes => {
                let mut bytes = bytes;
                if size == 0 {
                    size = previous_size(args, &mut results)?;
                    let end = position.saturating_add(size);
                    bytes = data.get(position..end).ok_or_else(|| args.bad(2, SHORT))?;
                }
                results.push_back(Value::String(args.lua().create_string(bytes)?));
            }
            ItemKind::Terminated => {
                let rest = data.get(position..).unwrap_or_default();
                let length = memchr::memchr(0, rest)
                    .ok_or_else(|| args.fail("unfinished string in data"))?;
                results.push_back(Value::String(args.lua().create_string(&rest[..length])?));
                size = length + 1;
            }
            ItemKind::Control(letter) => {
                format.control(letter).map_err(|error| fail(args, error))?
            }
        }

        position = position.saturating_add(size);
    }

    results.push_back(Value::Number(position.wrapping_add(1) as f64));
    Ok(results)
}

/// Removes the previous result, which is the size of the next string.
fn previous_size(args: &CallArgs<'_>, results: &mut MultiValue) -> Result<usize> {
    let number = match results.pop_back() {
        Some(value @ (Value::Number(_) | Value::Integer(_) | Value::String(_))) => {
            args.lua().coerce_number(value)?
        }
        _ => None,
    };
    let number = number.ok_or_else(|| args.fail("format 'c0' needs a previous size"))?;
    // Negative numbers and NaN lie beyond any data.
    Ok(if number >= 0.0 {
        number as usize
    } else if number > -1.0 {
        0
    } else {
        usize::MAX
    })
}

fn size(args: &CallArgs<'_>) -> Result<f64> {
    let text = args.string(1)?;
    let text = text.as_bytes();
    let mut format = Format::new(&text);
    let mut steps = args.steps();
    let mut position = 0_usize;
    while let Some(item) = format.next(position).map_err(|error| fail(args, error))? {
        steps.step()?;
        match item.kind {
            ItemKind::Terminated => return Err(args.bad(1, "option 's' has no fixed size")),
            ItemKind::Bytes if item.size == 0 => {
                return Err(args.bad(1, "option 'c0' has no fixed size"));
            }
            // As in Redis, only `struct.size` ignores unknown letters.
            ItemKind::Control(letter) if !letter.is_ascii_alphanumeric() => {
                format.control(letter).map_err(|error| fail(args, error))?;
            }
            _ => {}
        }
        position = position.wrapping_add(item.padding).wrapping_add(item.size);
    }
    Ok(position as f64)
}
