//! Layer 2: the Lua engine for scripts and functions. It knows no keys, clients or locks: commands reach the
//! server through the trait [`Host`](host::Host).
//!
//! - [`engine`]: one interpreter, and how it runs a script. Each worker has one for EVAL and one for
//!   functions, which see different globals.
//! - [`sandbox`]: the globals and Lua libraries that scripts see; [`readonly_tables`] protects them.
//! - [`lib`]: `cjson`, `cmsgpack`, `struct`, `bit`, and safe versions of Lua's own functions.
//! - [`redis_api`]: the table `redis`; [`host_bridge`] connects it to the host of the current run.
//! - [`callback`]: creates all Rust functions that scripts call.
//! - [`functions`]: function libraries, their header and their flags.
//! - [`convert`]: conversion between Lua values and RESP.
//! - [`bytecode`]: the parameters of a compiled function, and its tail calls.
//! - `timed_compile`: a time limit for the compilation of long sources.
//! - [`failure`]: errors inside a script, and the error that ends one.
//!
//! Every run ends with a value or a [`Failure`](failure::Failure). An interpreter that a run may have damaged
//! is replaced.
//!
//! Lua's hook counts instructions, and does not see the work inside one. So one instruction, or one call between two
//! checkpoints, may only take time and memory in proportion to the memory limit. A function must not rely on `#t`,
//! which can be 2^30 for a table of 31 elements, or on the sum of its arguments, which can be one long string many times.

pub mod bytecode;
pub mod callback;
pub mod convert;
pub mod engine;
pub mod failure;
pub mod functions;
pub mod host;
pub mod host_bridge;
pub mod lib;
pub mod readonly_tables;
pub mod redis_api;
pub mod sandbox;
mod timed_compile;
