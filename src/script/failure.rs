//! Errors of scripts: [`RaisedError`] inside the interpreter, and [`Failure`] for the caller of a
//! script.

use std::borrow::Cow;

use mlua::{Error, Lua};

/// An error raised by a function that this server provides to scripts. Scripts that catch it see
/// the string or table that Redis would raise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RaisedError {
    /// Caught as a string.
    #[error("{}", String::from_utf8_lossy(.0))]
    Text(Vec<u8>),
    /// Caught as a table whose field `err` holds the line of an error reply.
    #[error("{}", String::from_utf8_lossy(.line))]
    Reply {
        /// The line, starting with its error code.
        line: Vec<u8>,
        /// A command has returned it.
        from_command: bool,
    },
    /// Ends the script; scripts cannot catch it. The bridge keeps the reason.
    #[error("the script was stopped")]
    Stop,
}

impl From<RaisedError> for Error {
    fn from(raised: RaisedError) -> Self {
        Self::external(raised)
    }
}

impl RaisedError {
    /// An error table with the code `ERR`, as the functions of `redis` raise it.
    pub(crate) fn err(text: &str) -> Error {
        Self::Reply {
            line: format!("ERR {text}").into_bytes(),
            from_command: false,
        }
        .into()
    }

    /// A string that starts with the caller's position, as Lua's own libraries raise it.
    pub(crate) fn at_caller(lua: &Lua, text: &str) -> Error {
        Self::Text(format!("{}{text}", caller(lua)).into_bytes()).into()
    }

    /// A string without a position.
    pub(crate) fn text(text: impl Into<Vec<u8>>) -> Error {
        Self::Text(text.into()).into()
    }

    /// `bad argument #<position> to '<function>' (<why>)`.
    pub(crate) fn bad_argument(lua: &Lua, position: usize, function: &str, why: &str) -> Error {
        Self::at_caller(
            lua,
            &format!("bad argument #{position} to '{function}' ({why})"),
        )
    }

    /// The raised error inside the interpreter's wrappers, if there is one.
    pub(crate) fn find(mut error: &Error) -> Option<&Self> {
        loop {
            match error {
                Error::CallbackError { cause, .. } => error = cause,
                Error::ExternalError(inner) => return inner.downcast_ref(),
                _ => return None,
            }
        }
    }
}

/// The position of the running function's caller, as `user_script:1: `. Empty if the caller is not
/// a Lua function. Skips the sandbox's own Lua code, and callers that a tail call has removed from
/// the stack.
fn caller(lua: &Lua) -> String {
    let at = |level| {
        lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let is_skipped = matches!(
                source.source.as_deref(),
                Some(SANDBOX_SOURCE | REMOVED_SOURCE)
            );
            let line = debug.current_line();
            (!is_skipped).then(|| (source.short_src.map(Cow::into_owned), line))
        })
    };
    match (1..LEVELS_MAX).map_while(at).flatten().next() {
        Some((Some(source), Some(line))) => format!("{source}:{line}: "),
        _ => String::new(),
    }
}

/// Chunk name of the sandbox's own Lua code.
pub(crate) const SANDBOX_SOURCE: &str = "=sandbox";
/// Lua's name for the source of a caller that a tail call has removed from the stack.
const REMOVED_SOURCE: &str = "=(tail call)";

/// Stack levels searched for the script's own code.
const LEVELS_MAX: usize = 64;

/// Source and line of the script's own code that is running, for the suffix `script: <name>, on
/// <source>:<line>.`.
pub(crate) fn script_position(lua: &Lua) -> Option<(String, usize)> {
    (1..LEVELS_MAX).find_map(|level| {
        lua.inspect_stack(level, |debug| {
            let line = debug.current_line().filter(|line| *line > 0)?;
            let source = debug.source().source?.into_owned();
            source.starts_with('@').then_some((source, line))
        })
        .flatten()
    })
}

/// An error as the error handler recorded it, before the stack was unwound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaughtError {
    /// The line of the error reply, starting with its code.
    pub line: Vec<u8>,
    /// A command has returned it.
    pub from_command: bool,
    /// Source and line of the script's own code.
    pub position: Option<(String, usize)>,
}

impl CaughtError {
    /// Adds the position to the error. `name` is the script's SHA1 or the function's name; without
    /// one the position is left out.
    pub(crate) fn into_failure(self, name: &str) -> Failure {
        let mut line = self.line;
        if let Some((source, at)) = self.position.filter(|_| !name.is_empty()) {
            line.extend_from_slice(format!(" script: {name}, on {source}:{at}.").as_bytes());
        }
        Failure {
            line,
            from_command: self.from_command,
            stopped: false,
        }
    }
}

/// The interpreter's own text for an allocation failure.
const OUT_OF_MEMORY: &[u8] = b"not enough memory";

/// The error of an allocation beyond the memory limit.
pub(crate) fn out_of_memory() -> Error {
    Error::MemoryError(String::from_utf8_lossy(OUT_OF_MEMORY).into_owned())
}

/// The bytes that the texts of an error take on the Rust heap.
pub(crate) fn size_of_error(error: &Error) -> usize {
    match error {
        Error::CallbackError { traceback, cause } => traceback.len() + size_of_error(cause),
        Error::RuntimeError(text) => text.len(),
        _ => match RaisedError::find(error) {
            Some(RaisedError::Text(text) | RaisedError::Reply { line: text, .. }) => text.len(),
            _ => 0,
        },
    }
}

/// The error that ended a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The line of the error reply, without `-`, starting with its code.
    pub line: Vec<u8>,
    /// A command has returned it.
    pub from_command: bool,
    /// The host stopped the script.
    pub stopped: bool,
}

impl Failure {
    /// Whether the interpreter ran out of memory. A script that raises an error with the same text
    /// counts, too.
    pub fn is_out_of_memory(&self) -> bool {
        memchr::memmem::find(&self.line, OUT_OF_MEMORY).is_some()
    }

    /// Adds what to do about a lack of memory to the error.
    pub(crate) fn explain_memory(&mut self) {
        if let Some(at) = memchr::memmem::find(&self.line, OUT_OF_MEMORY) {
            let end = at + OUT_OF_MEMORY.len();
            self.line.splice(end..end, *b": raise lua-memory-limit");
        }
    }

    /// A failure that no command has returned.
    pub fn new(line: impl Into<Vec<u8>>) -> Self {
        Self {
            line: line.into(),
            from_command: false,
            stopped: false,
        }
    }
}
