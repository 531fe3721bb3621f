//! Read-only tables, which Lua 5.1 lacks. Scripts see an empty front table whose metatable reads
//! from the real one, the backing table, and refuses writes. `globals.lua` creates them. The
//! functions here replace those that bypass metatables.
//!
//! A script must never reach a backing table: every later script would see its changes.

use crate::lua::{Functions, Result, Stack, Value};

/// Redis's error for a write to a read-only table.
const READ_ONLY: &str = "Attempt to modify a readonly table";

/// The upvalue that maps each front table to its backing table.
const BACKING: u8 = 0;
/// The upvalue that maps each front table to its iterator, which alone holds the backing table.
const ITERATORS: u8 = 1;
/// The upvalue with Lua's `next`.
const NEXT: u8 = 2;

const FUNCTIONS: &Functions = &[
    ("pairs", pairs),
    ("rawget", raw_get),
    ("rawset", raw_set),
    ("setmetatable", set_metatable),
];

/// Adds the functions to `globals`, and the two maps to `hidden`. Returns the slot of the map that
/// [`check_writable`] needs as the first upvalue.
pub(super) fn add(
    stack: &mut Stack<'_>,
    hidden: usize,
    globals: usize,
    raw: usize,
) -> Result<usize> {
    let backing = stack.push_table(0, 0)?;
    let iterators = stack.push_table(0, 0)?;
    stack.push_field(raw, "next")?;
    stack.set_functions(globals, FUNCTIONS, &[backing, iterators, stack.top()])?;

    stack.set_field(hidden, "backing", |stack| stack.push_copy(backing))?;
    stack.set_field(hidden, "iterators", |stack| stack.push_copy(iterators))?;
    stack.set_field(hidden, "read_only", |stack| stack.push_string(READ_ONLY))?;
    stack.truncate(backing);
    Ok(backing)
}

/// If the first argument is a read-only table, pushes what the upvalue `map` has for it.
#[inline]
fn push_if_readonly(stack: &mut Stack<'_>, map: u8) -> Result<bool> {
    if !stack.push_metatable(1)? {
        return Ok(false);
    }

    let found = stack.top();
    let map = stack.push_upvalue(map)?;
    stack.push_copy(1)?;
    stack.look_up(map);
    stack.replace(found);

    let is_readonly = stack.get(found) != Value::Nil;
    stack.truncate(if is_readonly { found } else { found - 1 });
    Ok(is_readonly)
}

/// Checks that the first argument, a table, is not read-only.
#[inline]
pub(crate) fn check_writable(stack: &mut Stack<'_>) -> Result {
    if push_if_readonly(stack, BACKING)? {
        return Err(stack.raise(READ_ONLY));
    }
    Ok(())
}

fn pairs(stack: &mut Stack<'_>) -> Result {
    stack.check_table(1)?;

    if !push_if_readonly(stack, ITERATORS)? {
        stack.push_upvalue(NEXT)?;
    }
    stack.push_copy(1)?;
    stack.push_nil()
}

fn raw_get(stack: &mut Stack<'_>) -> Result {
    stack.check_table(1)?;
    stack.check_any(2)?;

    let table = if push_if_readonly(stack, BACKING)? {
        stack.pin();
        stack.top()
    } else {
        1
    };
    stack.push_copy(2)?;
    stack.look_up(table);
    Ok(())
}

fn raw_set(stack: &mut Stack<'_>) -> Result {
    stack.check_table(1)?;
    stack.check_any(2)?;
    stack.check_any(3)?;
    check_writable(stack)?;

    stack.push_copy(2)?;
    stack.push_copy(3)?;
    stack.set(1)?;
    stack.push_copy(1)
}

fn set_metatable(stack: &mut Stack<'_>) -> Result {
    stack.check_table(1)?;
    if !matches!(stack.argument(2), Some(Value::Nil | Value::Table)) {
        return Err(stack.bad(2, "nil or table expected"));
    }
    check_writable(stack)?;

    if stack.push_metatable(1)? {
        stack.push_field(stack.top(), "__metatable")?;
        if stack.last() != Value::Nil {
            return Err(stack.fail("cannot change a protected metatable"));
        }
        stack.pop(2);
    }

    stack.push_copy(2)?;
    stack.set_metatable(1);
    stack.push_copy(1)
}
