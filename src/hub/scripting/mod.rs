//! Shared state of Lua scripting.
//!
//! - [`cache`]: scripts for EVALSHA
//! - [`functions`]: function libraries
//! - [`running`]: long-running scripts, their reserved shards, and SCRIPT KILL
//! - [`turn`]: scripts that write take turns

pub mod cache;
pub mod functions;
pub mod running;
pub mod turn;

/// The shared state of scripts and functions.
#[derive(Default)]
pub struct Scripting {
    pub cache: cache::SharedScriptCache,
    pub functions: functions::FunctionLibraries,
    /// Scripts and functions that have been running for a while.
    pub running: running::RunningScripts,
    pub turn: turn::TurnLock,
}
