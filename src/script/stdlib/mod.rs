//! The libraries that scripts have beside Lua's own, compatible with Redis.
//!
//! - [`cjson`], [`cmsgpack`], [`structs`], [`bit`]: the libraries `cjson`, `cmsgpack`, `struct` and
//!   `bit`.
//! - [`string`]: replacements for functions of `string`, with [`lua_pattern`] as their matcher.
//! - [`standard`]: replacements for slow functions of `math` and `string`.
//! - [`drand48`]: the generator of `math.random`.
//! - `args`: arguments and errors of library functions.
//! - `number`: numbers as C's `strtod` reads them.
//!
//! Decoders read bytes one item at a time and know no Lua. Code that builds or walks tables keeps
//! its own stack, so no input can exhaust the native one. Tables are read and written raw, so
//! nothing here calls back into the script.
//!
//! A call produces at most as many bytes as the interpreter's memory limit allows
//! ([`limit_output`]). Its tables nest at most [`DEPTH_MAX`] deep, and it returns at most
//! [`RESULTS_MAX`] values. The engine limits the memory of Lua values.
//!
//! Errors are `mlua::Error::RuntimeError` with Redis's text, after the script's position where Lua
//! adds one. Code that catches errors for a script must return this text (see [`CallArgs::bad`]).

mod args;
pub mod bit;
pub mod cjson;
pub mod cmsgpack;
pub(crate) mod drand48;
pub(crate) mod lua_pattern;
mod number;
pub(crate) mod standard;
pub(crate) mod string;
pub mod structs;

#[cfg(test)]
mod tests;

pub use args::CallArgs;

use mlua::{Lua, Result};
use std::rc::Rc;

/// Most bytes that one call may produce: the limit of a bulk string.
pub(crate) const OUTPUT_MAX_BYTES: usize = 512 * 1024 * 1024;
/// The limit of an interpreter's calls, in bytes.
struct OutputMax(usize);

/// Limits the output of one call to `bytes`, and to [`OUTPUT_MAX_BYTES`] in any case.
pub(crate) fn limit_output(lua: &Lua, bytes: usize) {
    lua.set_app_data(OutputMax(bytes.min(OUTPUT_MAX_BYTES)));
}

/// The check that long-running calls make.
struct InterruptCheck(Rc<CheckFn>);

type CheckFn = dyn Fn(&Lua) -> Result<()>;

/// Sets a check that calls make every few steps, since Lua's hook cannot interrupt them. Its error
/// ends the call.
pub(crate) fn set_interrupt_check(lua: &Lua, check: impl Fn(&Lua) -> Result<()> + 'static) {
    lua.set_app_data(InterruptCheck(Rc::new(check)));
}

/// Deepest nesting of tables, whatever a script sets. Each level holds up to two references to Lua
/// values, of which the interpreter has 8,000.
pub const DEPTH_MAX: usize = 3_000;
/// Most return values of one call. Each may hold a reference.
pub(crate) const RESULTS_MAX: usize = 7_000;
/// The error of a call that exceeds its output limit.
const TOO_LONG: &str = "not enough memory";
