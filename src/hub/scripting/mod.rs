//! Shared state of Lua scripting.
//!
//! - [`script_cache`]: scripts for EVALSHA
//! - [`functions`]: function libraries
//! - [`running`]: long-running scripts, their reserved shards, and SCRIPT KILL
//! - [`script_lock`]: one script at a time may write

pub mod functions;
pub mod running;
pub mod script_cache;
pub mod script_lock;

/// The shared state of scripts and functions.
#[derive(Default)]
pub struct Scripting {
    pub cache: script_cache::SharedScriptCache,
    pub functions: functions::FunctionLibraries,
    /// Scripts and functions that have been running for a while.
    pub running: running::RunningScripts,
    pub script_lock: script_lock::ScriptLock,
}

impl Scripting {
    /// The memory of the Lua interpreters and the function libraries.
    pub(crate) fn lua_bytes(&self) -> u64 {
        self.cache.interpreter_bytes()
            + self.functions.interpreter_bytes()
            + self.functions.current().bytes() as u64
    }
}
