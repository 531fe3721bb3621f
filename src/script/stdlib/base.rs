//! Replacements for Lua's global functions, and the table `os`.

use crate::compile;
use crate::convert::number_format::NumberText;
use crate::lua::{Error, Functions, Native, Result, Stack, Value};

const FUNCTIONS: &Functions = &[
    ("collectgarbage", collect_garbage),
    ("gcinfo", |stack| {
        stack.push_number(kilobytes(stack).floor())
    }),
    ("loadstring", load_string),
    ("unpack", unpack),
];

/// These convert numbers faster than the C library, and leave the rest to Lua's own functions.
const CONVERSIONS: &Functions = &[("tonumber", to_number), ("tostring", to_string)];

/// Adds the functions to `globals`. `raw` has Lua's own.
pub(crate) fn add(stack: &mut Stack<'_>, globals: usize, raw: usize) -> Result {
    stack.set_functions(globals, FUNCTIONS, &[])?;
    for (name, native) in CONVERSIONS {
        add_with_fallback(stack, globals, raw, name, *native)?;
    }
    Ok(())
}

/// Adds a function that can [fall back](Stack::fall_back) on the one of this name in `raw`.
pub(crate) fn add_with_fallback(
    stack: &mut Stack<'_>,
    table: usize,
    raw: usize,
    name: &'static str,
    native: Native,
) -> Result {
    stack.push_field(raw, name)?;
    stack.set_functions(table, &[(name, native)], &[stack.top()])?;
    stack.pop(1);
    Ok(())
}

/// Pushes the table `os`, which has only the CPU time of the process.
pub(crate) fn open_os(stack: &mut Stack<'_>) -> Result {
    let clock = |stack: &mut Stack<'_>| {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        stack.push_number(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
    };
    stack.push_library(&[("clock", clock)]).map(drop)
}

fn to_number(stack: &mut Stack<'_>) -> Result {
    if stack.argument_count() != 1 {
        return stack.fall_back();
    }
    match stack.coerce_number(1)? {
        Some(number) => stack.push_number(number),
        None => stack.push_nil(),
    }
}

fn to_string(stack: &mut Stack<'_>) -> Result {
    match stack.argument(1) {
        Some(Value::Number(number)) => stack.push_string(NumberText::of(number)),
        Some(Value::String(_)) => stack.push_copy(1),
        _ => stack.fall_back(),
    }
}

/// Lua's own function overflows at the ends of its integers.
fn unpack(stack: &mut Stack<'_>) -> Result {
    stack.check_table(1)?;
    // C keeps the lowest 32 bits of a position.
    let first = stack.integer_or(2, 1)? as i32;
    let last = stack.integer_or(3, stack.length(1) as i64)? as i32;

    let count = usize::try_from(i64::from(last) - i64::from(first) + 1).unwrap_or(0);
    if stack.reserve(count).is_err() {
        return Err(stack.fail("too many results to unpack"));
    }
    for at in first..=last {
        stack.push_element(1, at)?;
    }
    Ok(())
}

/// `loadstring`, for source code only.
fn load_string(stack: &mut Stack<'_>) -> Result {
    stack.context().checkpoint()?;
    let source = stack.string(1)?;
    let name = if stack.is_nil(2) {
        source
    } else {
        stack.string(2)?
    };

    match compile::push_compiled(stack, source, name) {
        Err(Error::Raised) => {
            stack.pin();
            let message = stack.top();
            stack.push_nil()?;
            stack.push_copy(message)
        }
        outcome => outcome,
    }
}

fn kilobytes(stack: &Stack<'_>) -> f64 {
    stack.context().heap.used_bytes() as f64 / 1024.0
}

/// One script's settings of the garbage collector must not affect the next script.
fn collect_garbage(stack: &mut Stack<'_>) -> Result {
    let option = if stack.is_nil(1) {
        b"collect"
    } else {
        stack.string(1)?
    };

    match option {
        b"count" => stack.push_number(kilobytes(stack)),
        b"collect" => {
            stack.context().checkpoint()?;
            stack.collect_garbage()?;
            stack.push_number(0.0)
        }
        b"step" => stack.step_collector(),
        b"stop" | b"restart" => stack.push_number(0.0),
        b"setpause" | b"setstepmul" => stack.push_number(200.0),
        _ => {
            let option = String::from_utf8_lossy(option);
            Err(stack.bad(1, &format!("invalid option '{option}'")))
        }
    }
}
