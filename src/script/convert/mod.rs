//! Conversion between Lua values and RESP.
//!
//! - [`keys_argv`]: a request's keys and arguments as `KEYS` and `ARGV`.
//! - [`call_arguments`]: the arguments of `redis.call` as a request.
//! - [`resp_to_lua`]: replies of commands as Lua values.
//! - [`lua_to_resp`]: a script's return value as a reply.
//! - [`number_format`]: doubles as text.

pub(crate) mod call_arguments;
pub(crate) mod keys_argv;
pub mod lua_to_resp;
pub(crate) mod number_format;
pub(crate) mod resp_to_lua;
