//! The globals and Lua libraries that scripts see. All are read-only.
//!
//! `globals.lua` lists the functions that scripts get from Lua itself. Excluded are functions that
//! reach the host, or run long without a chance for the hook to interrupt them. Functions whose C
//! code in Lua 5.1 is unsafe (overflowing lengths, loops that memory does not bound, loading of
//! bytecode) are replaced: by [`crate::stdlib`], or by `prelude.lua` if they catch errors.

pub(crate) mod readonly_tables;

use crate::compile;
use crate::engine::LuaEnvironment;
use crate::failure::{self, SANDBOX_SOURCE};
use crate::functions::register;
use crate::lua::pace::SHORT_STRIDE;
use crate::lua::{Anchor, Functions, Result, Stack, Value};
use crate::redis_api;
use crate::stdlib::{base, bit, cjson, cmsgpack, math, string, structs, table};
use larder_base::version::RedisVersion;

/// The functions that only the sandbox's Lua code calls.
const HIDDEN: &Functions = &[
    ("fail", |stack| {
        let text = stack.string(1)?;
        Err(stack.fail(text))
    }),
    ("caught", note_caught_error),
    ("switched", note_switch),
    ("is_c_function", |stack| {
        stack.push_boolean(stack.is_c_function(1))
    }),
];

/// The sandbox of one interpreter.
pub(crate) struct Sandbox {
    /// The backing table of the globals. Only the engine writes to it.
    pub globals: Anchor,
    /// The globals of a loading library.
    loading_globals: Anchor,
    /// The metatable of the globals that scripts see.
    front_metatable: Anchor,
    pub cjson_settings: Anchor,
    pub error_handler: Anchor,
}

impl Sandbox {
    /// Builds the sandbox on an empty stack. Code that is compiled afterwards sees its globals.
    pub(crate) fn build(
        stack: &mut Stack<'_>,
        environment: LuaEnvironment,
        version: RedisVersion,
    ) -> Result<Self> {
        stack.push_function(failure::record_position, &[])?;
        let handler = stack.top();
        let hidden = stack.push_library(HIDDEN)?;
        let cjson_settings = stack.push_table(1, 0)?;
        let raw = run_lua(stack, "return _G", &[], handler)?;
        // A table's metamethods need Lua code.
        let index = run_lua(stack, "return function(t, k) return t[k] end", &[], handler)?;

        stack.push_field(raw, "table")?;
        base::add_with_fallback(stack, hidden, stack.top(), "sort", table::sort_plain)?;

        let globals = stack.push_table(0, 0)?;
        base::add(stack, globals, raw)?;
        let readonly = readonly_tables::add(stack, hidden, globals, raw)?;
        stack.set_field(globals, "string", |stack| {
            string::open(stack, raw, [handler, index])
        })?;
        stack.set_field(globals, "table", |stack| table::open(stack, readonly))?;
        stack.set_field(globals, "math", math::open)?;
        stack.set_field(globals, "os", base::open_os)?;
        stack.set_field(globals, "cjson", |stack| cjson::open(stack, cjson_settings))?;
        stack.set_field(globals, "cmsgpack", cmsgpack::open)?;
        stack.set_field(globals, "struct", structs::open)?;
        stack.set_field(globals, "bit", bit::open)?;
        stack.set_field(globals, "redis", |stack| {
            redis_api::open(stack, environment, version)
        })?;
        let loading_globals = register::push_globals(stack)?;

        let parts = [hidden, globals, loading_globals];
        run_lua(stack, include_str!("prelude.lua"), &parts, handler)?;
        let front = run_lua(stack, include_str!("globals.lua"), &parts, handler)?;
        stack.push_metatable(front)?;
        let front_metatable = stack.anchor()?;
        stack.set_globals();

        let mut anchor = |slot| stack.push_copy(slot).and_then(|()| stack.anchor());
        let sandbox = Self {
            globals: anchor(globals)?,
            loading_globals: anchor(loading_globals)?,
            front_metatable,
            cjson_settings: anchor(cjson_settings)?,
            error_handler: anchor(handler)?,
        };
        stack.truncate(0);
        Ok(sandbox)
    }

    /// Shows all code the globals of a loading library, or the usual ones.
    pub(crate) fn set_loading(&self, stack: &mut Stack<'_>, is_loading: bool) -> Result {
        let globals = if is_loading {
            self.loading_globals
        } else {
            self.globals
        };
        let metatable = stack.push_anchored(self.front_metatable)?;
        stack.set_field(metatable, "__index", |stack| {
            stack.push_anchored(globals).map(drop)
        })
    }
}

/// Runs Lua code with the values of these slots, and returns the slot of its result.
fn run_lua(
    stack: &mut Stack<'_>,
    source: &str,
    arguments: &[usize],
    handler: usize,
) -> Result<usize> {
    compile::push_compiled(stack, source.as_bytes(), SANDBOX_SOURCE.as_bytes())?;
    for slot in arguments {
        stack.push_copy(*slot)?;
    }
    stack.call(arguments.len(), handler)?;
    Ok(stack.top())
}

/// Returns an error that a script has caught, unless the script was stopped.
fn note_caught_error(stack: &mut Stack<'_>) -> Result {
    let context = stack.context();
    context.bridge.check_open()?;
    context.bridge.error_position.set(None);

    // An error may have ended a coroutine in the middle of its stride.
    context.count_steps(SHORT_STRIDE as usize)?;
    match stack.argument(1) {
        None | Some(Value::Nil) => stack.push_nil(),
        Some(_) => stack.push_copy(1),
    }
}

/// A coroutine gets or passes on the control. Each coroutine counts its own instructions, so many
/// short ones would never reach the hook.
fn note_switch(stack: &mut Stack<'_>) -> Result {
    stack.shorten_stride();
    stack.context().count_steps(SHORT_STRIDE as usize)
}
