//! Replacements for functions of `table`. Their loops count steps, because `#t` can be 2^30 for a
//! table of 31 elements.

use super::OUTPUT_FIRST_BYTES;
use crate::convert::number_format::NumberText;
use crate::lua::{Error, Functions, Result, Stack, Value};
use crate::sandbox::readonly_tables::check_writable;

/// Most bytes that [`sort_plain`] copies. They take some milliseconds to sort, without a
/// checkpoint.
const PLAIN_SORT_MAX_BYTES: usize = 1 << 20;
/// The same for Lua's own `sort`, which takes quadratic time at worst.
const C_SORT_MAX_BYTES: usize = 1 << 10;

const FUNCTIONS: &Functions = &[("concat", concat), ("insert", insert), ("remove", remove)];

/// Pushes the library's table. `readonly` is the slot that [`check_writable`] needs.
pub(crate) fn open(stack: &mut Stack<'_>, readonly: usize) -> Result {
    let table = stack.push_table(0, 0)?;
    stack.set_functions(table, FUNCTIONS, &[readonly])
}

/// The length of the first argument, which must be a table. C has 32 bits for it.
#[inline]
fn length(stack: &mut Stack<'_>) -> Result<i32> {
    stack.check_table(1)?;
    Ok(stack.length(1) as i32)
}

fn move_element(stack: &mut Stack<'_>, from: i32, to: i32) -> Result {
    stack.context().count_steps(1)?;
    stack.push_element(1, from)?;
    stack.set_element(1, to)
}

fn insert(stack: &mut Stack<'_>) -> Result {
    let end = length(stack)?.wrapping_add(1);
    check_writable(stack)?;

    let place = match stack.argument_count() {
        2 => end,
        3 => match i32::try_from(stack.integer(2)?) {
            Ok(place) if place != i32::MIN => place,
            _ => return Err(stack.bad(2, "position out of bounds")),
        },
        _ => return Err(stack.fail("wrong number of arguments to 'insert'")),
    };

    for at in (place..end).rev() {
        move_element(stack, at, at + 1)?;
    }
    stack.push_copy(stack.argument_count())?;
    stack.set_element(1, place)
}

fn remove(stack: &mut Stack<'_>) -> Result {
    let last = length(stack)?;
    let place = stack.integer_or(2, last.into())?;
    if !(1..=last.into()).contains(&place) {
        return Ok(());
    }

    stack.push_element(1, place as i32)?;
    for at in place as i32..last {
        move_element(stack, at + 1, at)?;
    }
    stack.push_nil()?;
    stack.set_element(1, last)
}

fn concat(stack: &mut Stack<'_>) -> Result {
    let separator = if stack.is_nil(2) {
        b""
    } else {
        stack.string(2)?
    };
    let length = length(stack)?;
    let first = stack.integer_or(3, 1)? as i32;
    let last = stack.integer_or(4, length.into())? as i32;

    let context = stack.context();
    let mut out = Vec::with_capacity(OUTPUT_FIRST_BYTES);
    for at in first..=last {
        context.count_steps(1)?;
        if at > first {
            out.extend_from_slice(separator);
        }

        stack.push_element(1, at)?;
        match stack.last() {
            Value::String(text) => out.extend_from_slice(text),
            Value::Number(number) => out.extend_from_slice(NumberText::of(number).as_ref()),
            other => {
                let kind = other.type_name();
                return Err(stack.fail(format!(
                    "invalid value ({kind}) at index {at} in table for 'concat'"
                )));
            }
        }
        stack.pop(1);

        if out.len() > context.heap.room_bytes() {
            return Err(Error::OutOfMemory);
        }
    }
    stack.push_string(out)
}

/// Sorts a table of moderate size that has only numbers, or only strings, and leaves a tiny one of
/// other values to Lua's own `sort`. Returns true for all others, which need a comparison in Lua.
pub(crate) fn sort_plain(stack: &mut Stack<'_>) -> Result {
    let length = length(stack)?;
    let mut numbers = Vec::new();
    let mut texts: Vec<Box<[u8]>> = Vec::new();
    let mut bytes = 0;
    for at in 1..=length {
        stack.context().count_steps(1)?;
        stack.push_element(1, at)?;
        bytes += size_of::<Box<[u8]>>();
        if let Value::String(text) = stack.last() {
            bytes += text.len();
        }
        if bytes > PLAIN_SORT_MAX_BYTES {
            stack.pop(1);
            return stack.push_boolean(true);
        }

        match stack.last() {
            Value::Number(number) if !number.is_nan() => numbers.push(number),
            Value::String(text) => texts.push(text.into()),
            _ => {}
        }
        stack.pop(1);
    }

    if numbers.len().max(texts.len()) < length as usize {
        return if bytes <= C_SORT_MAX_BYTES {
            stack.fall_back()
        } else {
            stack.push_boolean(true)
        };
    }

    // Lua compares strings by the locale, which is C's.
    numbers.sort_unstable_by(f64::total_cmp);
    texts.sort_unstable();

    for (at, number) in (1..).zip(numbers) {
        stack.push_number(number)?;
        stack.set_element(1, at)?;
    }
    for (at, text) in (1..).zip(texts) {
        stack.push_string(text)?;
        stack.set_element(1, at)?;
    }
    Ok(())
}
