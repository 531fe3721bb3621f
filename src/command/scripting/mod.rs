//! Lua scripting: EVAL, SCRIPT, and functions.
//!
//! - [`eval`]: EVAL, EVALSHA and their read-only forms.
//! - [`manage`] (SCRIPT)
//! - [`function`]: FCALL and FUNCTION.
//! - [`host`]: `redis.call` and the other services that a running script uses.
//! - [`caught_errors`]: the statistics of errors that stay within a script.
//! - [`run_control`]: shard locks, time limits and the end of a running script.
//! - [`shebang`]: the shebang line of a script and the flags in it.
//! - [`interpreter_cache`]: each worker's interpreter and compiled scripts.

pub(crate) mod caught_errors;
pub mod eval;
pub mod function;
pub(crate) mod host;
pub(crate) mod interpreter_cache;
pub mod manage;
pub(crate) mod run_control;
pub(crate) mod shebang;
