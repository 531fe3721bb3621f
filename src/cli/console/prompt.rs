//! Commands from a prompt in a terminal, or one on each line of the standard input.

use std::io::{self, BufRead, IsTerminal, Read, Write};

use anyhow::{Context, bail};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Editor};

use crate::console::commands::{Completion, help, is_help};
use crate::console::session::{Session, Unreachable};
use crate::console::{INPUT_BYTES_MAX, Manner};
use crate::output::{OutputClosed, complain, print, print_raw};
use crate::redis_conf::split;
use larder_base::num::parse_i64;

const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";
const PASSWORD_BYTES_MAX: u64 = 64 * 1024;
const CTRL_C: u8 = 0x03;
const BACKSPACES: [u8; 2] = [0x08, 0x7f];

/// A line that is no command. The text is that of redis-cli.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct InvalidLine(&'static str);

/// Runs commands until QUIT or the end of the input.
pub(super) fn run(session: &mut Session) -> anyhow::Result<()> {
    match session.connect() {
        // As in redis-cli, each command tries again.
        Err(error) if error.is::<Unreachable>() => complain(&error.to_string()),
        connected => connected?,
    }
    let is_terminal = io::stdin().is_terminal();
    // redis-cli ignores `-e` for the lines of its input.
    session.options.fails_on_error = !is_terminal && session.options.manner == Manner::Larder;
    if is_terminal {
        converse(session)
    } else {
        run_script(session)
    }
}

/// Runs a line. Returns whether further ones may follow.
fn run_line(session: &mut Session, line: &[u8]) -> anyhow::Result<bool> {
    let words = split(line).map_err(|_| InvalidLine("Invalid argument(s)"))?;
    let Some((first, arguments)) = words.split_first() else {
        return Ok(true);
    };
    match (&first.to_ascii_lowercase()[..], arguments) {
        (b"quit" | b"exit", _) => return Ok(false),
        (b"clear", []) => print_raw(CLEAR_SCREEN)?,
        // This sets the hints of redis-cli's prompt.
        (b":set", _) => {}
        (b"connect", [host, port]) => {
            let port = parse_i64(port).and_then(|port| port.try_into().ok());
            session.connect_to(
                &String::from_utf8_lossy(host),
                port.ok_or(InvalidLine("Invalid port"))?,
            )?;
        }
        _ if is_help(first) => print(help(arguments))?,
        (_, []) => session.run(&words)?,
        // A number before a command repeats it.
        _ => match parse_i64(first) {
            None => session.run(&words)?,
            Some(..=0) => bail!(InvalidLine(
                "Invalid redis-cli repeat command option value."
            )),
            Some(count) => {
                for _ in 0..count {
                    session.run(arguments)?;
                    if session.has_failed {
                        break;
                    }
                }
            }
        },
    }
    Ok(!session.has_failed)
}

/// As [`run_line`], but it reports a failure and goes on. The next command connects again.
fn try_line(session: &mut Session, line: &[u8]) -> anyhow::Result<bool> {
    match run_line(session, line) {
        Err(error) if error.is::<InvalidLine>() => print(format!("{error}\n"))?,
        Err(error) if error.is::<Unreachable>() => complain(&error.to_string()),
        Err(error) if !error.is::<OutputClosed>() => complain(&format!("Error: {error:#}")),
        outcome => return outcome,
    }
    Ok(true)
}

/// The history stays in memory, because commands may have passwords.
fn converse(session: &mut Session) -> anyhow::Result<()> {
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .build();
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
        if !try_line(session, line.as_bytes())? {
            return Ok(());
        }
    }
}

/// `larder cli` stops at a line that is no command, at a lost connection and at an error reply.
/// redis-cli goes on.
fn run_script(session: &mut Session) -> anyhow::Result<()> {
    let mut input = io::stdin().lock();
    let run = if session.options.manner == Manner::Larder {
        run_line
    } else {
        try_line
    };
    for number in 1u64.. {
        let mut line = Vec::new();
        let read = input
            .by_ref()
            .take(INPUT_BYTES_MAX)
            .read_until(b'\n', &mut line);
        match read.context("cannot read the standard input")? as u64 {
            0 => break,
            INPUT_BYTES_MAX => bail!("line {number}: longer than {INPUT_BYTES_MAX} bytes"),
            _ => {}
        }
        if !run(session, &line).with_context(|| format!("line {number}"))? {
            break;
        }
    }
    Ok(())
}

/// Reads the password of `--askpass` from the first line of the input. A terminal does not show it.
pub(super) fn ask_password() -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        return read_password(b'\n');
    }

    let usual = tcgetattr(io::stdin()).context("cannot use the terminal")?;
    let mut raw = usual.clone();
    raw.make_raw();
    tcsetattr(io::stdin(), OptionalActions::Now, &raw).context("cannot use the terminal")?;

    // The password can be typed without this line, too.
    let _ = write!(io::stderr(), "Please input password: ");
    // In raw mode, Enter is a carriage return.
    let password = read_password(b'\r');

    tcsetattr(io::stdin(), OptionalActions::Now, &usual).context("cannot use the terminal")?;
    complain("");
    password
}

fn read_password(end: u8) -> anyhow::Result<String> {
    let mut password: Vec<u8> = Vec::new();
    for byte in io::stdin().lock().take(PASSWORD_BYTES_MAX).bytes() {
        match byte.context("cannot read the password")? {
            byte if byte == end || byte == b'\n' => break,
            CTRL_C => bail!("--askpass: cancelled"),
            // A character of UTF-8 begins with a byte that is no continuation.
            byte if BACKSPACES.contains(&byte) => {
                while password.pop().is_some_and(|last| last & 0xc0 == 0x80) {}
            }
            byte => password.push(byte),
        }
    }
    String::from_utf8(password)
        .ok()
        .context("--askpass: the password is not valid UTF-8")
}
