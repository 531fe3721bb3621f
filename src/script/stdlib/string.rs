//! Replacements for functions of `string` whose C code may run long or allocate much without a
//! chance for the hook to interrupt it.

use super::{OUTPUT_FIRST_BYTES, base, check_output, patterns};
use crate::convert::number_format::{NumberText, to_i64};
use crate::lua::{Error, Functions, Result, Stack, Value};

const FUNCTIONS: &Functions = &[
    ("char", characters),
    ("lower", |stack| {
        changed(stack, <[u8]>::make_ascii_lowercase)
    }),
    ("upper", |stack| {
        changed(stack, <[u8]>::make_ascii_uppercase)
    }),
    ("reverse", |stack| changed(stack, <[u8]>::reverse)),
    ("rep", repeat),
];

/// Pushes the library's table. `raw` has Lua's own globals. `upvalues` are those of [`patterns`].
pub(crate) fn open(stack: &mut Stack<'_>, raw: usize, upvalues: [usize; 2]) -> Result {
    let table = stack.push_library(FUNCTIONS)?;
    stack.set_functions(table, patterns::FUNCTIONS, &upvalues)?;

    stack.push_field(raw, "string")?;
    base::add_with_fallback(stack, table, stack.top(), "format", format)?;
    stack.truncate(table);
    Ok(())
}

fn characters(stack: &mut Stack<'_>) -> Result {
    let mut bytes = Vec::with_capacity(stack.argument_count());
    for position in 1..=stack.argument_count() {
        // C cuts the number to 32 bits.
        let code = stack.integer(position)? as i32;
        bytes.push(u8::try_from(code).map_err(|_| stack.bad(position, "invalid value"))?);
    }
    stack.push_string(bytes)
}

fn changed(stack: &mut Stack<'_>, change: fn(&mut [u8])) -> Result {
    let mut bytes = stack.string(1)?.to_vec();
    change(&mut bytes);
    stack.push_string(bytes)
}

fn repeat(stack: &mut Stack<'_>) -> Result {
    let text = stack.string(1)?;
    let times = stack.clamped_integer(2)?.max(0) as usize;
    if text.len().saturating_mul(times) > stack.context().heap.room_bytes() {
        return Err(Error::OutOfMemory);
    }
    stack.push_string(text.repeat(if text.is_empty() { 0 } else { times }))
}

/// `string.format`, unless the arguments together exceed the memory limit.
fn format(stack: &mut Stack<'_>) -> Result {
    let mut bytes = 0;
    for position in 1..=stack.argument_count() {
        if let Some(Value::String(text)) = stack.argument(position) {
            bytes += text.len();
        }
    }

    check_output(stack, bytes)?;
    // Each argument may be converted to a number.
    stack.context().count_steps(stack.argument_count())?;
    match format_plain(stack) {
        Some(text) => stack.push_string(text),
        None => stack.fall_back(),
    }
}

/// The result of a format that has only `%s` and `%d`, for which C's `sprintf` is slow. `None`
/// leaves all other formats, and all errors, to Lua's own function.
fn format_plain(stack: &Stack<'_>) -> Option<Vec<u8>> {
    let Value::String(mut rest) = stack.argument(1)? else {
        return None;
    };

    let mut out = Vec::with_capacity(OUTPUT_FIRST_BYTES);
    let mut position = 1;
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        out.extend_from_slice(&rest[..at]);
        position += 1;
        match (rest.get(at + 1)?, stack.argument(position)?) {
            // C ends a short string at a NUL.
            (b's', Value::String(text)) if !text.contains(&0) => out.extend_from_slice(text),
            (b's', Value::Number(number)) => out.extend_from_slice(NumberText::of(number).as_ref()),
            (b'd', Value::Number(number)) => {
                out.extend_from_slice(itoa::Buffer::new().format(to_i64(number)).as_bytes());
            }
            _ => return None,
        }
        rest = &rest[at + 2..];
    }
    out.extend_from_slice(rest);
    Some(out)
}
