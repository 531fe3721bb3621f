//! Commands from a prompt in a terminal, or one on each line of the standard input.

use std::io::{self, BufRead, IsTerminal, Read};

use anyhow::{Context, anyhow, bail};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Editor};

use crate::cli::console::INPUT_BYTES_MAX;
use crate::cli::console::commands::{Completion, help, is_help};
use crate::cli::console::session::{Session, complain, print};
use crate::cli::redis_conf::split;

const UNBALANCED: &str = "Invalid argument(s): a quote is not closed";

/// Runs commands until QUIT or the end of the input.
pub(super) fn run(session: &mut Session) -> anyhow::Result<()> {
    if io::stdin().is_terminal() { converse(session) } else { run_script(session) }
}

fn is_quit(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"quit") || word.eq_ignore_ascii_case(b"exit")
}

/// The history stays in memory, because commands may have passwords.
fn converse(session: &mut Session) -> anyhow::Result<()> {
    session.options.fails_on_error = false;
    let config = Config::builder().completion_type(CompletionType::List).build();
    let mut editor: Editor<Completion, DefaultHistory> =
        Editor::with_config(config).context("cannot use the terminal")?;
    editor.set_helper(Some(Completion));
    loop {
        let line = match editor.readline(&session.prompt()) {
            Ok(line) => line,
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
            Err(error) => return Err(error).context("cannot read from the terminal"),
        };
        editor.add_history_entry(&line)?;
        match split(line.as_bytes()) {
            Err(_) => complain(UNBALANCED),
            Ok(words) if words.is_empty() => {}
            Ok(words) if is_quit(&words[0]) => return Ok(()),
            Ok(words) if is_help(&words[0]) => print(help(&words[1..]).as_bytes())?,
            Ok(words) => {
                // The next command connects again.
                if let Err(error) = session.run(&words) {
                    complain(&format!("Error: {error:#}"));
                }
            }
        }
    }
}

/// Stops at a line that is no command, at a lost connection, and at an error reply that decides the exit code.
fn run_script(session: &mut Session) -> anyhow::Result<()> {
    let mut input = io::stdin().lock();
    let mut number = 0u64;
    while !session.has_failed() {
        let mut line = Vec::new();
        number += 1;
        let read = input.by_ref().take(INPUT_BYTES_MAX).read_until(b'\n', &mut line);
        match read.context("cannot read the standard input")? as u64 {
            0 => break,
            INPUT_BYTES_MAX => bail!("line {number}: longer than {INPUT_BYTES_MAX} bytes"),
            _ => {}
        }
        let words = split(&line).map_err(|_| anyhow!("line {number}: {UNBALANCED}"))?;
        if words.is_empty() {
            continue;
        }
        if is_quit(&words[0]) {
            break;
        }
        session.run(&words)?;
    }
    Ok(())
}
