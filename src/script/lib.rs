//! The Lua engine for scripts and functions. It knows no keys, clients or locks: commands reach the
//! server through the trait [`Host`](host::Host).
//!
//! - [`engine`]: one interpreter, and how it runs a script. Each worker has one for EVAL and one
//!   for functions, which see different globals.
//! - [`sandbox`]: the globals and Lua libraries that scripts see, and their protection.
//! - [`stdlib`]: `cjson`, `cmsgpack`, `struct`, `bit`, and safe versions of Lua's own functions.
//! - [`redis_api`]: the table `redis`; [`host_bridge`] connects it to the host of the current run.
//! - [`functions`]: function libraries, their header and their flags.
//! - [`convert`]: conversion between Lua values and RESP.
//! - [`compile`]: a time limit for the compilation of long sources.
//! - [`failure`]: errors inside a script, and the error that ends one.
//! - [`lua`]: the interface to Lua, with the memory limit and the hook.
//!
//! # The rule of the sandbox
//!
//! No script ever holds a userdata, or a value of another run. The exceptions are those of Redis:
//! `cjson.null` is a light userdata, a null pointer without memory or metatable, and a function
//! library keeps its own variables between calls. The globals are read-only, and `KEYS` and `ARGV`
//! are new for each run. `tests/security/sandbox.rs` and the fuzz target `sandbox` check the rule.
//!
//! # Limits
//!
//! Every run ends with a value or a [`Failure`](failure::Failure). An interpreter that a run may
//! have damaged is replaced.
//!
//! Lua's hook runs between instructions, and cannot interrupt one. So one instruction, or one
//! [step](lua::Context::count_steps) of a native function, may only take time in proportion to the
//! heap's largest block. A function must not rely on `#t`, which can be 2^30 for a table of 31
//! elements, or on the sum of its arguments, which can be one long string many times.
#![warn(unreachable_pub)]

mod compile;
pub mod convert;
pub mod engine;
pub mod failure;
pub mod functions;
pub mod host;
mod host_bridge;
mod lua;
pub mod redis_api;
mod sandbox;
mod stdlib;
