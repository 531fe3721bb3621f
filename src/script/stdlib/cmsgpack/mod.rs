//! `cmsgpack`: MessagePack with the results and errors of lua-cmsgpack 0.4.0, as in Redis.

pub(crate) mod read;
mod write;

use smallvec::SmallVec;

use self::read::{MsgpackItem, MsgpackReader};
use super::{DEPTH_MAX, OUTPUT_FIRST_BYTES, RESULTS_MAX};
use crate::lua::{Functions, Result, Stack};

const NAME: &str = "cmsgpack";
const VERSION: &str = "lua-cmsgpack 0.4.0";
const COPYRIGHT: &str = "Copyright (C) 2012, Salvatore Sanfilippo";
const DESCRIPTION: &str = "MessagePack C implementation for Lua";

/// The error for more than [`RESULTS_MAX`] results.
pub(super) const TOO_MANY: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
/// The error for containers nested deeper than [`DEPTH_MAX`].
pub(super) const TOO_DEEP: &str = "stack overflow (in function mp_decode_to_lua_array)";

const FUNCTIONS: &Functions = &[
    ("pack", pack),
    ("unpack", |stack| unpack(stack, 0, 0)),
    ("unpack_one", |stack| {
        let offset = stack.integer_or(2, 0)?;
        unpack(stack, 1, offset)
    }),
    ("unpack_limit", |stack| {
        let limit = stack.integer(2)?;
        let offset = stack.integer_or(3, 0)?;
        unpack(stack, limit, offset)
    }),
];

/// Pushes the library's table.
pub(crate) fn open(stack: &mut Stack<'_>) -> Result {
    let table = stack.push_library(FUNCTIONS)?;
    for (field, text) in [
        ("_NAME", NAME),
        ("_VERSION", VERSION),
        ("_COPYRIGHT", COPYRIGHT),
        ("_DESCRIPTION", DESCRIPTION),
    ] {
        stack.set_field(table, field, |stack| stack.push_string(text))?;
    }
    Ok(())
}

fn pack(stack: &mut Stack<'_>) -> Result {
    if stack.argument_count() == 0 {
        return Err(stack.bad(0, "MessagePack pack needs input."));
    }

    let mut out = Vec::with_capacity(OUTPUT_FIRST_BYTES);
    for position in 1..=stack.argument_count() {
        write::value(stack, position, 0, &mut out)?;
    }
    stack.push_string(out)
}

/// Unpacks up to `limit` values from `offset` on. The first result is the offset of the next value,
/// or -1 at the end. If both numbers are 0, it unpacks all values and returns no offset.
fn unpack(stack: &mut Stack<'_>, limit: i64, offset: i64) -> Result {
    let bytes = stack.string(1)?;
    let length = bytes.len();
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        // As in Redis, the error shows the length as the limit, and 32 bits of each number.
        let offset = offset as i32;
        let length = length as i32;
        return Err(stack.fail(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let Some(rest) = bytes.get(start..) else {
        return Err(stack.fail(format!(
            "Start offset {} greater than input length {}.",
            offset as i32, length as i32
        )));
    };

    let is_all = limit == 0 && start == 0;
    if !is_all {
        stack.push_nil()?;
    }
    let below = stack.top();

    let mut reader = MsgpackReader::new(rest);
    while reader.remaining_bytes() > 0 && (is_all || stack.top() - below < limit) {
        if stack.top() - below >= RESULTS_MAX {
            return Err(stack.fail(TOO_MANY));
        }
        push_value(stack, &mut reader)?;
    }

    if !is_all {
        stack.push_number(match reader.remaining_bytes() {
            0 => -1.0,
            remaining => (length - remaining) as f64,
        })?;
        stack.replace(below);
    }
    Ok(())
}

/// A container that is being read. The key of a map's next value lies above its table.
struct OpenContainer {
    table: usize,
    /// The elements so far; `None` for a map.
    length: Option<i32>,
    /// The elements or pairs that are missing.
    left: u32,
}

/// Reads the next value, nested ones included.
fn push_value(stack: &mut Stack<'_>, reader: &mut MsgpackReader<'_>) -> Result {
    let mut open: SmallVec<OpenContainer, 8> = SmallVec::new();
    loop {
        stack.context().count_steps(1)?;
        let item = reader.next_item();
        match item.map_err(|error| stack.fail(error.to_string()))? {
            MsgpackItem::Nil => stack.push_nil()?,
            MsgpackItem::Boolean(is_true) => stack.push_boolean(is_true)?,
            MsgpackItem::Integer(number) => stack.push_number(number as f64)?,
            MsgpackItem::Number(number) => stack.push_number(number)?,
            MsgpackItem::Text(text) => stack.push_string(text)?,
            item @ (MsgpackItem::Array(left) | MsgpackItem::Map(left)) => {
                if open.len() >= DEPTH_MAX {
                    return Err(stack.fail(TOO_DEEP));
                }

                // The table grows as in Redis, because its size decides the order of its keys.
                let table = stack.push_table(0, 0)?;
                if left > 0 {
                    let length = matches!(item, MsgpackItem::Array(_)).then_some(0);
                    open.push(OpenContainer {
                        table,
                        length,
                        left,
                    });
                    continue;
                }
            }
        }

        // A container is stored in its parent once it is complete, because it may be the key of a
        // map.
        loop {
            let Some(parent) = open.last_mut() else {
                return Ok(());
            };
            match &mut parent.length {
                Some(length) => {
                    *length = length.wrapping_add(1);
                    stack.set_element(parent.table, *length)?;
                }
                None if stack.top() == parent.table + 1 => break,
                None => stack.set(parent.table)?,
            }

            parent.left -= 1;
            if parent.left > 0 {
                break;
            }
            open.pop();
        }
    }
}
