//! The services that a running script uses: commands, logging, time limits and random seeds.

use std::borrow::Cow;

use larder_resp::args::Args;
use larder_resp::reply::Proto;

/// Log level of `redis.log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptLogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// Ends the script at once. The script cannot catch this error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptAbort {
    /// The line of the error reply, starting with its code.
    pub error: Cow<'static, str>,
}

/// The server as a running script sees it.
pub trait Host {
    /// Runs a command and appends its encoded reply. A refused command has an error reply, and so
    /// has one whose reply exceeds `max_bytes`.
    ///
    /// # Errors
    /// The script must end; `reply` is then unused.
    fn call(
        &mut self,
        args: Args<'_>,
        reply: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<(), ScriptAbort>;

    /// Checks whether the script must end. The hook calls it at its [pace](crate::lua::pace), and
    /// so do long-running library functions. `heap_bytes` is the present memory of the interpreter.
    ///
    /// # Errors
    /// The script must end.
    fn checkpoint(&mut self, heap_bytes: usize) -> Result<(), ScriptAbort>;

    /// The monotonic time. The hook reads it, and so does each command.
    fn now_ns(&self) -> u64;

    /// Logs a line for `redis.log`.
    fn log(&mut self, level: ScriptLogLevel, message: &[u8]);

    /// Sets the protocol of the following commands' replies. Every run starts with RESP2.
    fn set_resp(&mut self, proto: Proto);

    /// Whether the script's user may run a command; `None` if the command does not exist.
    fn may_call(&mut self, args: Args<'_>) -> Option<bool>;

    /// An unpredictable seed for the script's random numbers.
    fn entropy(&mut self) -> u32;
}
