//! `cmsgpack`: MessagePack with the results and errors of lua-cmsgpack 0.4.0, as in Redis.

pub(crate) mod read;
mod write;

use self::read::{MsgpackError, MsgpackItem, MsgpackReader};
use self::write::MsgpackWriter;
use super::args::{CallArgs, CallError, StepCounter, function};
use super::{DEPTH_MAX, RESULTS_MAX};
use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

const NAME: &str = "cmsgpack";
const VERSION: &str = "lua-cmsgpack 0.4.0";
const COPYRIGHT: &str = "Copyright (C) 2012, Salvatore Sanfilippo";
const DESCRIPTION: &str = "MessagePack C implementation for Lua";

/// The error for more than [`RESULTS_MAX`] results.
pub(super) const TOO_MANY: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
/// The error for containers nested deeper than [`DEPTH_MAX`].
pub(super) const TOO_DEEP: &str = "stack overflow (in function mp_decode_to_lua_array)";

/// Creates the library's table.
///
/// # Errors
/// Out of memory.
pub fn open(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("pack", function(lua, pack)?)?;
    table.raw_set("unpack", function(lua, |args| unpack(args, 0, 0))?)?;

    let unpack_one = |args: &CallArgs<'_>| {
        let offset = args.integer_or(2, 0)?;
        unpack(args, 1, offset)
    };
    table.raw_set("unpack_one", function(lua, unpack_one)?)?;
    let unpack_limit = |args: &CallArgs<'_>| {
        let limit = args.integer(2)?;
        let offset = args.integer_or(3, 0)?;
        unpack(args, limit, offset)
    };
    table.raw_set("unpack_limit", function(lua, unpack_limit)?)?;

    for (field, text) in [
        ("_NAME", NAME),
        ("_VERSION", VERSION),
        ("_COPYRIGHT", COPYRIGHT),
        ("_DESCRIPTION", DESCRIPTION),
    ] {
        table.raw_set(field, text)?;
    }
    Ok(table)
}

fn pack(args: &CallArgs<'_>) -> Result<LuaString> {
    if args.count() == 0 {
        return Err(args.bad(0, "MessagePack pack needs input."));
    }
    let mut writer = MsgpackWriter::new(args);
    for value in args.values() {
        writer
            .value(value, 0)
            .map_err(|problem| problem.into_lua_error(args))?;
    }
    args.lua().create_string(writer.out)
}

/// Unpacks up to `limit` values from `offset` on. The first result is the offset of the next value,
/// or -1 at the end. If both numbers are 0, it unpacks all values and returns no offset.
fn unpack(args: &CallArgs<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let text = args.string(1)?;
    let bytes = text.as_bytes();
    let length = bytes.len();
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        // As in Redis, the error shows the length as the limit, and 32 bits of each number.
        let offset = offset as i32;
        let length = length as i32;
        return Err(args.fail(&format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let Some(rest) = bytes.get(start..) else {
        return Err(args.fail(&format!(
            "Start offset {} greater than input length {}.",
            offset as i32, length as i32
        )));
    };

    let is_all = limit == 0 && start == 0;
    let mut reader = MsgpackReader::new(rest);
    let mut values = MultiValue::new();
    let mut steps = args.steps();
    while reader.remaining_bytes() > 0 && (is_all || values.len() < limit) {
        if values.len() >= RESULTS_MAX {
            return Err(args.fail(TOO_MANY));
        }
        values.push_back(
            value(args.lua(), &mut reader, &mut steps)
                .map_err(|problem| problem.into_lua_error(args))?,
        );
    }

    if !is_all {
        let next = if reader.remaining_bytes() == 0 {
            -1
        } else {
            (length - reader.remaining_bytes()) as i64
        };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

/// A container that is being read.
enum OpenContainer {
    Array {
        table: Table,
        next: i64,
        left: u32,
    },
    Map {
        table: Table,
        key: Option<Value>,
        left: u32,
    },
}

impl From<MsgpackError> for CallError {
    fn from(error: MsgpackError) -> Self {
        Self::Text(error.to_string())
    }
}

/// Reads the next value, nested ones included.
fn value(
    lua: &Lua,
    reader: &mut MsgpackReader<'_>,
    steps: &mut StepCounter<'_>,
) -> std::result::Result<Value, CallError> {
    let mut open: Vec<OpenContainer> = Vec::new();
    loop {
        steps.step()?;
        let mut value = match reader.next_item()? {
            MsgpackItem::Nil => Value::Nil,
            MsgpackItem::Boolean(is_true) => Value::Boolean(is_true),
            MsgpackItem::Integer(number) => Value::Integer(number),
            MsgpackItem::Number(number) => Value::Number(number),
            MsgpackItem::Text(text) => Value::String(lua.create_string(text)?),
            MsgpackItem::Array(left) => {
                let table = lua.create_table()?;
                open.push(OpenContainer::Array {
                    table: table.clone(),
                    next: 1,
                    left,
                });
                Value::Table(table)
            }
            MsgpackItem::Map(left) => {
                let table = lua.create_table()?;
                open.push(OpenContainer::Map {
                    table: table.clone(),
                    key: None,
                    left,
                });
                Value::Table(table)
            }
        };

        if open.len() > DEPTH_MAX {
            return Err(CallError::Text(TOO_DEEP.to_owned()));
        }

        // A container is stored in its parent once it is complete, because it may be the key of a
        // map.
        let mut is_whole = !value.is_table() || open.last().is_some_and(OpenContainer::is_complete);
        if is_whole && value.is_table() {
            open.pop();
        }
        while is_whole {
            let Some(parent) = open.last_mut() else {
                return Ok(value);
            };
            parent.put(value)?;
            is_whole = parent.is_complete();
            if !is_whole {
                break;
            }
            let Some(whole) = open.pop() else { break };
            value = whole.into_value();
        }
    }
}

impl OpenContainer {
    fn is_complete(&self) -> bool {
        match self {
            Self::Array { left, .. } => *left == 0,
            Self::Map { left, key, .. } => *left == 0 && key.is_none(),
        }
    }

    fn into_value(self) -> Value {
        match self {
            Self::Array { table, .. } | Self::Map { table, .. } => Value::Table(table),
        }
    }

    fn put(&mut self, value: Value) -> std::result::Result<(), CallError> {
        match self {
            Self::Array { table, next, left } => {
                table.raw_set(*next, value)?;
                *next += 1;
                *left -= 1;
            }
            Self::Map { table, key, left } => match key.take() {
                None => *key = Some(value),
                Some(Value::Nil) => return Err(bare_error("table index is nil")),
                Some(Value::Number(number)) if number.is_nan() => {
                    return Err(bare_error("table index is NaN"));
                }
                Some(key) => {
                    table.raw_set(key, value)?;
                    *left -= 1;
                }
            },
        }
        Ok(())
    }
}

/// An error without a position, as the interpreter itself raises it.
fn bare_error(text: &str) -> CallError {
    CallError::Lua(mlua::Error::RuntimeError(text.to_owned()))
}
