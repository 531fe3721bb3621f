//! The standard output and error of the subcommands.
//!
//! Their texts quote a server, which may be hostile, or may repeat the words of a hostile client.
//! An escape sequence in them could change the screen or the clipboard. A pipe is no exception,
//! because it often ends in a terminal.

use std::io::{self, Write};

use anyhow::Context;

/// The result of a subcommand that has not failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// The text that is yet to be printed.
    pub text: String,
    /// Usually 0. A status has 2 if it is degraded and 3 if it is down, and an import has 2 if it
    /// has skipped keys. Errors have the exit code 1.
    pub exit_code: u8,
}

impl Output {
    /// A text with the exit code 0.
    pub fn success(text: String) -> Self {
        Self { text, exit_code: 0 }
    }
}

/// The reader of the standard output has ended.
#[derive(Debug, thiserror::Error)]
#[error("the output is closed")]
pub(crate) struct OutputClosed;

/// Writes a text to the standard output at once, with its control characters escaped.
///
/// # Errors
/// [`OutputClosed`], or those of the system.
pub(crate) fn print(text: impl AsRef<[u8]>) -> anyhow::Result<()> {
    print_raw(escape_controls(text.as_ref()).as_bytes())
}

/// As [`print()`], but unchanged: for the program's own texts, and for replies that a script wants
/// byte for byte.
///
/// # Errors
/// [`OutputClosed`], or those of the system.
pub(crate) fn print_raw(bytes: &[u8]) -> anyhow::Result<()> {
    let mut output = io::stdout();
    match output.write_all(bytes).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(OutputClosed.into()),
        written => written.context("cannot print"),
    }
}

/// As [`print()`], for a subcommand whose outcome does not depend on a reader.
///
/// # Errors
/// Those of the system.
pub(crate) fn say(text: &str) -> anyhow::Result<()> {
    unless_closed(print(text))
}

/// Writes a line to the standard error, with its control characters escaped.
pub(crate) fn complain(line: &str) {
    // There is no other place to report a failure.
    let _ = writeln!(io::stderr(), "{}", escape_controls(line.as_bytes()));
}

/// Takes a closed output for a success: the reader has enough, as `head` does.
///
/// # Errors
/// All others.
pub(crate) fn unless_closed<T: Default>(outcome: anyhow::Result<T>) -> anyhow::Result<T> {
    match outcome {
        Err(error) if error.is::<OutputClosed>() => Ok(T::default()),
        outcome => outcome,
    }
}

/// Escapes all that a terminal would obey, except tabs and the ends of lines. JSON stays valid:
/// those characters that it may have unescaped get its own form, such as `\u009b`.
pub(crate) fn escape_controls(text: &[u8]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        let valid = chunk.valid();
        for (at, char) in valid.char_indices() {
            match char {
                '\n' | '\t' => escaped.push(char),
                // A carriage return alone would hide the start of its line.
                '\r' if valid[at..].starts_with("\r\n") => escaped.push(char),
                '\0'..='\x1f' => escaped += &format!("\\x{:02x}", u32::from(char)),
                // The last two ranges change the direction of the text.
                '\x7f'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    escaped += &format!("\\u{:04x}", u32::from(char));
                }
                _ => escaped.push(char),
            }
        }
        escaped += &chunk.invalid().escape_ascii().to_string();
    }
    escaped
}
