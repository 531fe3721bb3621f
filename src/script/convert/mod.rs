//! Conversion between Lua values and RESP.
//!
//! - [`call_arguments`]: the arguments of `redis.call` as a request.
//! - [`resp_to_lua`]: replies of commands as Lua values.
//! - [`lua_to_resp`]: a script's return value as a reply.
//! - [`number_format`], [`number_parse`]: doubles as text, and back.

pub(crate) mod call_arguments;
pub mod lua_to_resp;
pub(crate) mod number_format;
pub(crate) mod number_parse;
pub(crate) mod resp_to_lua;
