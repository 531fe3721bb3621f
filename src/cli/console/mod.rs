//! `larder cli`: a client with the flags and the output of redis-cli. The image has no other.
//!
//! - [`args`]: the flags
//! - `session`: the connection, with its database, its login and its redirects
//! - `render`: replies as text
//! - `prompt`: commands from a terminal or from the standard input
//! - `commands`: the help on a command, and the completion by Tab
//! - `prefix_table`: PREFIX STATS as a table
//! - `keys`: `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`
//! - `pipe`: `--pipe`
//! - `snapshot`: `--rdb` and `--functions-rdb`
//! - `sampling`: `--stat` and `--latency`

pub(crate) mod args;
mod commands;
mod keys;
mod pipe;
mod prefix_table;
mod prompt;
mod render;
mod sampling;
mod session;
mod snapshot;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::args::ServerFlags;
use crate::console::args::{ConsoleArgs, OutputFlags};
use crate::console::keys::{Measure, Scan};
use crate::console::render::{Printer, Style};
use crate::console::session::{Session, SessionOptions};
use crate::console::snapshot::Contents;
use crate::output::{complain, print, unless_closed};
use crate::redis_conf::split;
use crate::startup::Sources;
use crate::target::Defaults;
use larder_base::version;

/// Longest value that `-x` or `--eval` reads: the default of `proto-max-bulk-len`.
const INPUT_BYTES_MAX: u64 = 512 << 20;
/// Keys for each SCAN. With pauses, it is the small number of redis-cli, so that they spare the
/// server as much.
const SCAN_COUNT: i64 = 1000;
const PAUSED_SCAN_COUNT: i64 = 10;

/// The name under which the client was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// A refused login or an error reply ends it with the exit code 1.
    Larder,
    /// As in redis-cli, they do not. Health checks rely on that, for example with a password that
    /// the server does not have. The text is the name.
    RedisCli(&'static str),
}

impl Manner {
    /// The line of `--version`. Scripts take the second word for a version of Redis, so it is
    /// `redis-version`.
    ///
    /// # Errors
    /// The configuration cannot be read.
    pub(crate) fn version(self, defaults: &Defaults) -> anyhow::Result<String> {
        Ok(match self {
            Self::Larder => format!("larder {}\n", version::with_commit()),
            Self::RedisCli(name) => {
                let version = Sources::new(None, &defaults.environment).reported_version()?;
                format!("{name} {version} (Larder)\n")
            }
        })
    }
}

/// A run of the client.
#[derive(Debug)]
pub(crate) struct Console {
    options: SessionOptions,
    args: Box<ConsoleArgs>,
}

impl Console {
    /// Completes the flags by the configuration. The error is one line for the user.
    pub(crate) fn new(
        mut args: Box<ConsoleArgs>,
        manner: Manner,
        defaults: &Defaults,
    ) -> anyhow::Result<Self> {
        // Scripts often pass these flags always, and `--tls` only if the server has it.
        if manner != Manner::Larder && !args.server.tls {
            args.server = ServerFlags {
                cacert: None,
                cacertdir: None,
                cert: None,
                key: None,
                sni: None,
                insecure: false,
                ..args.server.clone()
            };
        }

        let (mut target, _) = match defaults.target(&args.server) {
            // redis-cli knows none of the server's variables, so a mistake in them must not stop
            // it.
            Err(_) if manner != Manner::Larder => {
                let password = defaults.password.clone();
                Defaults {
                    environment: Default::default(),
                    password,
                }
                .target(&args.server)?
            }
            found => found?,
        };

        // As in redis-cli, 0 sets no limit of its own.
        target.timeout = args
            .timeout
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(target.timeout);

        let printer = printer(&args.output);
        let is_json = matches!(printer.style, Style::Json | Style::QuotedJson);
        let options = SessionOptions {
            target,
            given_password: defaults.given_password(&args.server),
            database: args.database.unwrap_or(0),
            name: args.name.clone(),
            uses_resp3: args.uses_resp3 || is_json && !args.uses_resp2,
            follows_redirects: args.follows_redirects,
            manner,
            fails_on_error: args.fails_on_error || manner == Manner::Larder,
            prints_tables: printer.style == Style::Typed
                && !args.output.no_raw
                && manner == Manner::Larder,
            printer,
        };
        Ok(Self { options, args })
    }

    /// Runs the mode, the command or the prompt. Returns the exit code; the error is one line for
    /// the user.
    pub(crate) fn run(self) -> anyhow::Result<u8> {
        let Self { mut options, args } = self;
        let manner = options.manner;
        if args.askpass {
            options.given_password = Some(prompt::ask_password()?);
            options.target.password = options.given_password.clone();
        }
        let mut session = Session::new(options);
        match unless_closed(run(&mut session, &args).map(|()| u8::from(session.has_failed))) {
            // Scripts look for these lines without the prefix of other errors.
            Err(error) if manner != Manner::Larder => {
                complain(&format!("{error:#}"));
                Ok(1)
            }
            outcome => outcome,
        }
    }
}

fn printer(flags: &OutputFlags) -> Printer {
    let is_terminal = io::stdout().is_terminal();
    let styles = [
        (flags.raw, Style::Raw),
        (flags.csv, Style::Csv),
        (flags.json, Style::Json),
        (flags.quoted_json, Style::QuotedJson),
        (flags.no_raw || is_terminal, Style::Typed),
    ];
    let delimiter = |flag: &Option<OsString>| {
        flag.clone()
            .map_or_else(|| b"\n".to_vec(), OsString::into_vec)
    };
    Printer {
        style: styles
            .into_iter()
            .find(|(is_chosen, _)| *is_chosen)
            .map_or(Style::Raw, |(_, style)| style),
        element_delimiter: delimiter(&flags.element_delimiter),
        reply_delimiter: delimiter(&flags.reply_delimiter),
        shows_pushes: flags
            .show_pushes
            .as_ref()
            .map_or(is_terminal, |answer| answer.starts_with(['y', 'Y'])),
        escapes_controls: is_terminal && !flags.raw,
    }
}

/// Of several modes, the same one runs as in redis-cli.
fn run(session: &mut Session, args: &ConsoleArgs) -> anyhow::Result<()> {
    let modes = &args.modes;
    let interval = args.interval.filter(|interval| !interval.is_zero());
    let pattern = modes
        .pattern
        .clone()
        .map_or_else(|| b"*".to_vec(), OsString::into_vec);
    let scan = Scan {
        pattern: modes.quoted_pattern.as_ref().map_or(Ok(pattern), unquote)?,
        count: modes.count.unwrap_or(if interval.is_some() {
            PAUSED_SCAN_COUNT
        } else {
            SCAN_COUNT
        }),
        pause: interval.unwrap_or_default(),
    };

    let options = &session.options;
    if modes.latency || modes.latency_history {
        sampling::latency(options, interval, modes.latency_history)
    } else if let Some(path) = &modes.rdb {
        snapshot::fetch(options, path, Contents::All)
    } else if let Some(path) = &modes.functions_rdb {
        snapshot::fetch(options, path, Contents::Functions)
    } else if modes.pipe {
        session.has_failed = pipe::run(options, Duration::from_secs(modes.pipe_timeout))? > 0;
        Ok(())
    } else if modes.bigkeys {
        scan.biggest_keys(options, Measure::Elements)
    } else if modes.memkeys || modes.memkeys_samples.is_some() {
        scan.biggest_keys(
            options,
            Measure::Memory {
                samples: modes.memkeys_samples,
            },
        )
    } else if modes.hotkeys {
        scan.hot_keys(options)
    } else if modes.stat {
        sampling::stat(options, interval)
    } else if modes.scan {
        scan.list(options)
    } else if args.command.is_empty() && args.eval.is_none() {
        prompt::run(session)
    } else {
        run_command(session, args)
    }
}

fn run_command(session: &mut Session, args: &ConsoleArgs) -> anyhow::Result<()> {
    let words = command_words(args)?;
    if commands::is_help(&words[0]) {
        return print(commands::help(&words[1..]));
    }
    for round in 0..u64::try_from(args.repeat).unwrap_or(u64::MAX) {
        if round > 0 {
            thread::sleep(args.interval.unwrap_or_default());
        }
        session.run(&words)?;
        if session.has_failed {
            break;
        }
    }
    Ok(())
}

/// The command of the arguments, with the script or the value that the flags add.
fn command_words(args: &ConsoleArgs) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut words: Vec<Vec<u8>> = args
        .command
        .iter()
        .cloned()
        .map(OsString::into_vec)
        .collect();

    if let Some(path) = &args.eval {
        // The file may be a pipe, such as /dev/stdin.
        let script = File::open(path).and_then(read_value);
        let script = script.with_context(|| format!("Can't open file '{}'", path.display()))?;
        let keys = words
            .iter()
            .position(|word| word == b",")
            .unwrap_or(words.len());
        let arguments = words.get(keys + 1..).unwrap_or_default();
        return Ok([
            &[b"EVAL".to_vec(), script, keys.to_string().into_bytes()],
            &words[..keys],
            arguments,
        ]
        .concat());
    }

    if args.quoted_input {
        words = args
            .command
            .iter()
            .map(unquote)
            .collect::<anyhow::Result<_>>()?;
    }

    let input = || read_value(io::stdin()).context("cannot read the standard input");
    if args.reads_last_argument {
        words.push(input()?);
    } else if let Some(tag) = &args.input_tag {
        let tagged = words.iter_mut().find(|word| *word == tag.as_bytes());
        let tagged = tagged.context("-X: no argument of the command is this tag")?;
        *tagged = input()?;
    }
    Ok(words)
}

fn read_value(source: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    if source.take(INPUT_BYTES_MAX + 1).read_to_end(&mut value)? as u64 > INPUT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "longer than {INPUT_BYTES_MAX} bytes"
        )));
    }
    Ok(value)
}

/// Reads one word with the quotes and escapes of the prompt.
fn unquote(word: &OsString) -> anyhow::Result<Vec<u8>> {
    match split(word.as_bytes()).as_deref() {
        Ok([word]) => Ok(word.clone()),
        _ => bail!("Invalid quoted string"),
    }
}
