//! `struct`: packed C structures, with the results and errors of struct 0.2, as in Redis.

pub(crate) mod format;

use self::format::{Format, FormatError, ItemKind};
use super::{RESULTS_MAX, check_output};
use crate::convert::number_parse;
use crate::lua::{Error, Functions, Result, Stack, Value};

const FUNCTIONS: &Functions = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// Pushes the library's table.
pub(crate) fn open(stack: &mut Stack<'_>) -> Result {
    stack.push_library(FUNCTIONS).map(drop)
}

fn fail(stack: &mut Stack<'_>, error: FormatError) -> Error {
    match error {
        FormatError::Option(_) => stack.bad(1, &error.to_string()),
        _ => stack.fail(error.to_string()),
    }
}

fn pack(stack: &mut Stack<'_>) -> Result {
    let text = stack.string(1)?;

    let mut format = Format::new(text);
    let mut out = Vec::new();
    let mut position = 0_usize;
    let mut next = 2;
    while let Some(item) = format.next(position).map_err(|error| fail(stack, error))? {
        stack.context().count_steps(1)?;
        out.resize(out.len() + item.padding, 0);

        let mut size = item.size;
        match item.kind {
            ItemKind::Integer { .. } => {
                format.write_integer(packed_number(stack, next)?, size, &mut out)
            }
            ItemKind::Single => format.write_single(packed_number(stack, next)?, &mut out),
            ItemKind::Double => format.write_double(packed_number(stack, next)?, &mut out),
            ItemKind::Padding => out.push(0),
            ItemKind::Bytes | ItemKind::Terminated => {
                let bytes = packed_string(stack, next)?;
                let size_given = if size == 0 { bytes.len() } else { size };
                // As in Redis, the error names the next argument.
                let part = bytes
                    .get(..size_given)
                    .ok_or_else(|| stack.bad(next + 1, "string too short"))?;

                check_output(stack, out.len() + part.len())?;
                out.extend_from_slice(part);
                size = part.len();
                if item.kind == ItemKind::Terminated {
                    out.push(0);
                    size += 1;
                }
            }
            ItemKind::Control(letter) => {
                format.control(letter).map_err(|error| fail(stack, error))?
            }
        }

        if !matches!(item.kind, ItemKind::Padding | ItemKind::Control(_)) {
            next += 1;
        }
        position = position.wrapping_add(item.padding).wrapping_add(size);
    }

    stack.push_string(out)
}

/// Fails for the first missing argument of `pack`. The library sees a nil there, which Redis's text
/// shows.
fn check_given(stack: &mut Stack<'_>, position: usize, expected: &str) -> Result {
    if position == stack.argument_count() + 1 {
        return Err(stack.bad(position, &format!("{expected} expected, got nil")));
    }
    Ok(())
}

fn packed_number(stack: &mut Stack<'_>, position: usize) -> Result<f64> {
    check_given(stack, position, "number")?;
    stack.number(position)
}

fn packed_string<'a>(stack: &mut Stack<'a>, position: usize) -> Result<&'a [u8]> {
    check_given(stack, position, "string")?;
    stack.string(position)
}

fn unpack(stack: &mut Stack<'_>) -> Result {
    const SHORT: &str = "data string too short";
    let text = stack.string(1)?;
    let data = stack.string(2)?;
    let first = stack.integer_or(3, 1)?;
    if first == 0 {
        return Err(stack.bad(3, "offset must be 1 or greater"));
    }

    // A negative offset lies beyond any data.
    let mut position = usize::try_from(first).map_or(usize::MAX, |first| first - 1);
    let mut format = Format::new(text);
    while let Some(item) = format.next(position).map_err(|error| fail(stack, error))? {
        stack.context().count_steps(1)?;
        position = position.saturating_add(item.padding);
        let end = position.saturating_add(item.size);
        let bytes = data.get(position..end).ok_or_else(|| stack.bad(2, SHORT))?;
        if stack.top() - stack.argument_count() >= RESULTS_MAX {
            return Err(stack.fail("stack overflow (too many results)"));
        }

        let mut size = item.size;
        match item.kind {
            ItemKind::Integer { is_signed } => {
                stack.push_number(format.read_integer(bytes, is_signed))?;
            }
            ItemKind::Single => stack.push_number(format.read_single(bytes).unwrap_or(0.0))?,
            ItemKind::Double => stack.push_number(format.read_double(bytes).unwrap_or(0.0))?,
            ItemKind::Padding => {}
            ItemKind::Bytes => {
                let mut bytes = bytes;
                if size == 0 {
                    size = previous_size(stack)?;
                    let end = position.saturating_add(size);
                    bytes = data.get(position..end).ok_or_else(|| stack.bad(2, SHORT))?;
                }
                stack.push_string(bytes)?;
            }
            ItemKind::Terminated => {
                let rest = data.get(position..).unwrap_or_default();
                let length = memchr::memchr(0, rest)
                    .ok_or_else(|| stack.fail("unfinished string in data"))?;
                stack.push_string(&rest[..length])?;
                size = length + 1;
            }
            ItemKind::Control(letter) => {
                format.control(letter).map_err(|error| fail(stack, error))?
            }
        }

        position = position.saturating_add(size);
    }

    stack.push_number(position.wrapping_add(1) as f64)
}

/// Removes the previous result, which is the size of the next string.
fn previous_size(stack: &mut Stack<'_>) -> Result<usize> {
    let number = match stack.last() {
        _ if stack.top() == stack.argument_count() => None,
        Value::Number(number) => Some(number),
        Value::String(text) => number_parse::parse_whole(text),
        _ => None,
    };
    let number = number.ok_or_else(|| stack.fail("format 'c0' needs a previous size"))?;
    stack.pop(1);

    // Negative numbers and NaN lie beyond any data.
    Ok(if number >= 0.0 {
        number as usize
    } else if number > -1.0 {
        0
    } else {
        usize::MAX
    })
}

fn size(stack: &mut Stack<'_>) -> Result {
    let text = stack.string(1)?;
    let mut format = Format::new(text);
    let mut position = 0_usize;
    while let Some(item) = format.next(position).map_err(|error| fail(stack, error))? {
        stack.context().count_steps(1)?;
        match item.kind {
            ItemKind::Terminated => return Err(stack.bad(1, "option 's' has no fixed size")),
            ItemKind::Bytes if item.size == 0 => {
                return Err(stack.bad(1, "option 'c0' has no fixed size"));
            }
            // As in Redis, only `struct.size` ignores unknown letters.
            ItemKind::Control(letter) if !letter.is_ascii_alphanumeric() => {
                format.control(letter).map_err(|error| fail(stack, error))?;
            }
            _ => {}
        }
        position = position.wrapping_add(item.padding).wrapping_add(item.size);
    }
    stack.push_number(position as f64)
}
