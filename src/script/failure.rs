//! Errors of scripts: where they were raised, and the [`Failure`] for the caller of a script.

use crate::convert::number_format::NumberText;
use crate::lua::{Error, Frame, Position, Result, Stack, Value};

/// The interpreter's own text for an allocation failure.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";

/// Chunk name of the sandbox's own Lua code.
pub(crate) const SANDBOX_SOURCE: &str = "=sandbox";
/// Lua's name for the source of a caller that a tail call has removed from the stack.
const REMOVED_SOURCE: &str = "=(tail call)";
/// Stack levels searched for the script's own code.
const LEVELS_MAX: u8 = 64;

/// Redis's name for the field that marks an error which a command has returned.
pub(crate) const FROM_COMMAND: &str = "ignore_error_stats_update";

/// Pushes the table that represents an error reply in scripts.
pub(crate) fn push_error_table(stack: &mut Stack<'_>, line: &[u8], from_command: bool) -> Result {
    let table = stack.push_table(0, 0)?;
    stack.set_field(table, "err", |stack| stack.push_string(line))?;
    if from_command {
        stack.set_field(table, FROM_COMMAND, |stack| stack.push_boolean(true))?;
    }
    Ok(())
}

/// An error table with the code `ERR`, as the functions of `redis` raise it.
#[cold]
pub(crate) fn raise_reply(stack: &mut Stack<'_>, text: &str) -> Error {
    stack.abandon_walks();
    push_error_table(stack, format!("ERR {text}").as_bytes(), false)
        .err()
        .unwrap_or(Error::Raised)
}

fn callers(stack: &Stack<'_>) -> impl Iterator<Item = Frame> {
    (1..LEVELS_MAX).map_while(|level| stack.frame(level))
}

/// The position of the running function's caller, as `user_script:1: `. Empty if the caller is not
/// a Lua function. Skips the sandbox's own Lua code, and callers that a tail call has removed from
/// the stack.
pub(crate) fn caller(stack: &Stack<'_>) -> String {
    callers(stack)
        .find(|frame| {
            !matches!(
                frame.position.source.as_str(),
                SANDBOX_SOURCE | REMOVED_SOURCE
            )
        })
        .filter(|frame| frame.position.line > 0)
        .map(|frame| format!("{}:{}: ", frame.short_source, frame.position.line))
        .unwrap_or_default()
}

/// Whether a position is in the script's own code.
pub(crate) fn is_in_script(position: &Position) -> bool {
    position.line > 0 && position.source.starts_with('@')
}

/// The error handler. It records where the script was before the stack is unwound. An error passes
/// it once more for each Rust function on its way, and the first position counts.
pub(crate) fn record_position(stack: &mut Stack<'_>) -> Result {
    let recorded = &stack.context().bridge.error_position;
    let position = recorded.take().unwrap_or_else(|| {
        callers(stack)
            .map(|frame| frame.position)
            .find(is_in_script)
    });
    recorded.set(Some(position));
    stack.push_copy(1)
}

/// The text of an error that no script has raised itself.
pub(crate) fn message(stack: &Stack<'_>, error: Error) -> String {
    match error {
        Error::Raised if let Value::String(text) = stack.last() => {
            String::from_utf8_lossy(text).into_owned()
        }
        Error::OutOfMemory => OUT_OF_MEMORY.to_owned(),
        _ => "execution failure".to_owned(),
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
    /// A failure that no command has returned.
    pub fn new(line: impl Into<Vec<u8>>) -> Self {
        Self {
            line: line.into(),
            from_command: false,
            stopped: false,
        }
    }

    /// The failure for the value on top, which a script has raised.
    pub(crate) fn of_value(stack: &mut Stack<'_>) -> Result<Self> {
        let slot = stack.top();
        let text = match stack.last() {
            Value::Table => return Self::of_table(stack, slot),
            Value::Nil => b"nil".to_vec(),
            Value::Boolean(value) => value.to_string().into(),
            Value::Number(number) => NumberText::of(number).as_ref().to_vec(),
            Value::String(text) => text.to_vec(),
            other => format!("{}: {:p}", other.type_name(), stack.address(slot)).into(),
        };
        Ok(Self::new([b"ERR ", &text[..]].concat()))
    }

    fn of_table(stack: &mut Stack<'_>, table: usize) -> Result<Self> {
        stack.push_field(table, FROM_COMMAND)?;
        let from_command = stack.last() == Value::Boolean(true);

        stack.push_field(table, "err")?;
        Ok(match stack.last() {
            Value::String(line) => Self {
                from_command,
                ..Self::new(line)
            },
            _ => Self::new("ERR unknown error"),
        })
    }

    /// Adds where the error was raised. `name` is the script's SHA1 or the function's name.
    pub(crate) fn add_position(&mut self, name: &str, position: Position) {
        let Position { source, line } = position;
        self.line
            .extend_from_slice(format!(" script: {name}, on {source}:{line}.").as_bytes());
    }

    /// Whether the interpreter ran out of memory. A script that raises an error with the same text
    /// counts, too.
    pub fn is_out_of_memory(&self) -> bool {
        memchr::memmem::find(&self.line, OUT_OF_MEMORY.as_bytes()).is_some()
    }

    /// Adds what to do about a lack of memory to the error.
    pub(crate) fn explain_memory(&mut self) {
        if let Some(at) = memchr::memmem::find(&self.line, OUT_OF_MEMORY.as_bytes()) {
            let end = at + OUT_OF_MEMORY.len();
            self.line.splice(end..end, *b": raise lua-memory-limit");
        }
    }
}
