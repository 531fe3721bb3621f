//! Shared state of Lua scripting.
//!
//! - [`cache`]: scripts for EVALSHA
//! - [`functions`]: function libraries
//! - [`running`]: long-running scripts, their reserved shards, and SCRIPT KILL
//! - [`script_lock`]: one script at a time may write

pub mod cache;
pub mod functions;
pub mod running;
pub mod script_lock;

/// The shared state of scripts and functions.
#[derive(Default)]
pub struct Scripting {
    pub cache: cache::SharedScriptCache,
    pub functions: functions::FunctionLibraries,
    /// Scripts and functions that have been running for a while.
    pub running: running::RunningScripts,
    pub script_lock: script_lock::ScriptLock,
}
