//! The native functions that scripts have beside Lua's own, compatible with Redis.
//!
//! - [`cjson`], [`cmsgpack`], [`structs`], [`bit`]: the libraries `cjson`, `cmsgpack`, `struct` and
//!   `bit`.
//! - [`base`], [`string`], [`table`], [`math`]: replacements for those of Lua's functions that are
//!   unsafe or slow in C, or that no checkpoint would interrupt.
//! - [`patterns`]: the functions of `string` that match patterns, with [`lua_pattern`].
//! - [`drand48`]: the generator of `math.random`.
//!
//! Decoders read bytes one item at a time and know no Lua. Code that builds or walks tables keeps
//! its own stack, so no input can exhaust the native one.
//!
//! A call produces at most as many bytes as the interpreter's memory limit allows. Its tables nest
//! at most [`DEPTH_MAX`] deep, and it returns at most [`RESULTS_MAX`] values.

pub(crate) mod base;
pub(crate) mod bit;
pub(crate) mod cjson;
pub(crate) mod cmsgpack;
pub(crate) mod drand48;
mod lua_pattern;
pub(crate) mod math;
mod patterns;
pub(crate) mod string;
pub(crate) mod structs;
pub(crate) mod table;

#[cfg(test)]
mod tests;

use crate::failure::OUT_OF_MEMORY;
use crate::lua::{Result, Stack};

/// Most bytes that one call may produce: the limit of a bulk string.
pub(crate) const OUTPUT_MAX_BYTES: usize = 512 * 1024 * 1024;
/// Deepest nesting of tables, whatever a script sets. Each level takes up to two of a call's 8,000
/// slots.
const DEPTH_MAX: usize = 3_000;
/// Most return values of one call.
const RESULTS_MAX: usize = 7_000;
/// First capacity of a call's output. Growing a buffer costs more than filling it.
const OUTPUT_FIRST_BYTES: usize = 1024;

/// Fails if an output of this size is too long for one call.
#[inline]
fn check_output(stack: &mut Stack<'_>, bytes: usize) -> Result {
    if bytes > stack.context().bridge.output_max_bytes.get() {
        return Err(stack.fail(OUT_OF_MEMORY));
    }
    Ok(())
}
