//! `larder cli`: a small client with the common flags and the output of redis-cli. The image has no other.
//!
//! - `session`: the connection, with its database, its login and its redirects
//! - `render`: replies as text
//! - `prompt`: commands from a terminal or from the standard input
//! - `commands`: the help on a command, and the completion by Tab
//! - `prefix_table`: PREFIX STATS as a table

mod commands;
mod prefix_table;
mod prompt;
mod render;
mod session;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, value_parser};

use crate::base::file;
use crate::cli::args::ServerFlags;
use crate::cli::console::render::Style;
use crate::cli::console::session::{Session, SessionOptions};
use crate::client::endpoint::{Endpoint, ServerTarget};

/// Longest value that `-x` or `--eval` reads: the default of `proto-max-bulk-len`.
const INPUT_BYTES_MAX: u64 = 512 << 20;

/// The name under which the client was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// A refused login or an error reply ends it with the exit code 1.
    Larder,
    /// As in redis-cli, they do not. Health checks rely on that, for example with a password that the server does not
    /// have.
    RedisCli,
}

/// The arguments of `larder cli`. The comments on fields are the help texts.
#[derive(Debug, Args)]
#[command(args_override_self = true, mut_arg("user", |user| user.short(None)))]
#[command(
    after_help = "Some flags of redis-cli have another command here: `larder export` for --rdb, `larder cluster` for\n\
    --cluster, and `larder top` for --stat, --bigkeys and --hotkeys. For the others, use redis-cli itself."
)]
pub struct ConsoleArgs {
    #[command(flatten)]
    server: ServerFlags,
    /// Server as redis://user:password@host:port/database; rediss:// for TLS
    #[arg(short = 'u', value_name = "URL")]
    url: Option<String>,
    /// Database
    #[arg(short = 'n', value_name = "NUMBER")]
    database: Option<u64>,
    /// Follow the redirects of a cluster
    #[arg(short = 'c')]
    follows_redirects: bool,
    /// Use RESP3
    #[arg(short = '3')]
    uses_resp3: bool,
    /// Use RESP2, which is the default
    #[arg(short = '2', overrides_with = "uses_resp3", hide = true)]
    uses_resp2: bool,
    /// Timeout in seconds for connecting and for the login
    #[arg(short = 't', value_name = "SECONDS", value_parser = parse_seconds)]
    timeout: Option<Duration>,
    /// Read the last argument from the standard input
    #[arg(short = 'x')]
    reads_last_argument: bool,
    /// Repeat the command this often; -1 for ever
    #[arg(short = 'r', value_name = "COUNT", default_value_t = 1, allow_negative_numbers = true)]
    #[arg(value_parser = value_parser!(i64).range(-1..))]
    repeat: i64,
    /// Pause between the repetitions
    #[arg(short = 'i', value_name = "SECONDS", value_parser = parse_seconds)]
    interval: Option<Duration>,
    /// Exit with 1 after an error reply, also under the name redis-cli
    #[arg(short = 'e')]
    fails_on_error: bool,
    /// Print replies without types and quotes [default: if the output is no terminal]
    #[arg(long)]
    raw: bool,
    /// Print replies with types and quotes
    #[arg(long, overrides_with = "raw")]
    no_raw: bool,
    /// List the keys by SCAN
    #[arg(long)]
    scan: bool,
    /// List only the keys that match
    #[arg(long, value_name = "PATTERN", default_value = "*", requires = "scan")]
    pattern: String,
    /// Keys that each SCAN examines
    #[arg(long, value_name = "COUNT", default_value_t = 1000, requires = "scan")]
    count: u64,
    /// Run this Lua script; the arguments are its keys, a comma, and its other arguments
    #[arg(long, value_name = "FILE", conflicts_with = "scan")]
    eval: Option<PathBuf>,
    /// This client does not warn of a password in a flag
    #[arg(long, hide = true)]
    no_auth_warning: bool,
    /// A command with its arguments; without one, commands come from a prompt or from the standard input
    #[arg(value_name = "COMMAND", trailing_var_arg = true, conflicts_with = "scan")]
    command: Vec<OsString>,
}

fn parse_seconds(text: &str) -> anyhow::Result<Duration> {
    let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.context("expected seconds, such as 0.5")
}

/// A run of the client.
#[derive(Debug)]
pub struct Console {
    options: SessionOptions,
    args: ConsoleArgs,
    manner: Manner,
}

impl Console {
    /// `target_of` completes the flags by the configuration. The error is one line for the user.
    pub fn new(
        mut args: ConsoleArgs,
        manner: Manner,
        target_of: impl Fn(&ServerFlags) -> anyhow::Result<ServerTarget>,
    ) -> anyhow::Result<Self> {
        if let Some(url) = args.url.take() {
            args.add_url(&url)?;
        }
        let mut target = target_of(&args.server)?;
        // As in redis-cli, 0 sets no limit of its own.
        target.timeout = args.timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(target.timeout);
        let is_typed = args.no_raw || !args.raw && io::stdout().is_terminal();
        let options = SessionOptions {
            target,
            database: args.database.unwrap_or(0),
            uses_resp3: args.uses_resp3,
            follows_redirects: args.follows_redirects,
            needs_login: manner == Manner::Larder,
            fails_on_error: args.fails_on_error || manner == Manner::Larder,
            style: if is_typed { Style::Typed } else { Style::Raw },
            prints_tables: is_typed && !args.no_raw && manner == Manner::Larder,
        };
        Ok(Self { options, args, manner })
    }

    /// Runs the command, the scan or the prompt. Returns the exit code; the error is one line for the user.
    pub fn run(self) -> anyhow::Result<u8> {
        let Self { options, args, manner } = self;
        let words = args.words();
        if manner == Manner::Larder
            && args.eval.is_none()
            && words.first().is_some_and(|word| commands::is_help(word))
        {
            return session::print(commands::help(&words[1..]).as_bytes()).map(|()| 0);
        }
        let mut session = Session::open(options)?;
        let outcome = if args.scan {
            session.scan(&args.pattern, args.count)
        } else if args.command.is_empty() && args.eval.is_none() {
            prompt::run(&mut session)
        } else {
            args.run_command(&mut session)
        };
        match outcome {
            // The reader has enough, as `head` does.
            Err(error) if error.is::<session::OutputClosed>() => Ok(0),
            other => other.map(|()| u8::from(session.has_failed())),
        }
    }
}

impl ConsoleArgs {
    /// Takes the parts of `-u` that no other flag has set.
    fn add_url(&mut self, url: &str) -> anyhow::Result<()> {
        let (target, database) = ServerTarget::from_url(url, Duration::ZERO).context("-u")?;
        let flags = &mut self.server;
        flags.tls |= matches!(target.endpoint, Endpoint::Tls(..));
        if let Endpoint::Tcp(host, port) | Endpoint::Tls(host, port, _) = target.endpoint {
            flags.host.get_or_insert(host);
            flags.port.get_or_insert(port);
        }
        flags.user.get_or_insert(target.user);
        if !target.password.is_empty() {
            flags.password.get_or_insert(target.password);
        }
        self.database = self.database.or(database);
        Ok(())
    }

    /// The command with its arguments.
    fn words(&self) -> Vec<Vec<u8>> {
        self.command.iter().cloned().map(OsString::into_vec).collect()
    }

    fn run_command(self, session: &mut Session) -> anyhow::Result<()> {
        let mut words = self.words();
        if let Some(path) = &self.eval {
            let script = file::read(path, INPUT_BYTES_MAX as usize);
            let script = script.with_context(|| format!("--eval: cannot read {}", path.display()))?;
            let keys = words.iter().position(|word| word == b",").unwrap_or(words.len());
            let arguments = words.get(keys + 1..).unwrap_or_default();
            words = [&[b"EVAL".to_vec(), script, keys.to_string().into_bytes()], &words[..keys], arguments]
                .concat();
        }
        if self.reads_last_argument {
            let mut value = Vec::new();
            let read = io::stdin().take(INPUT_BYTES_MAX + 1).read_to_end(&mut value);
            if read.context("cannot read the standard input")? as u64 > INPUT_BYTES_MAX {
                bail!("-x: the input is longer than {INPUT_BYTES_MAX} bytes");
            }
            words.push(value);
        }
        for round in 0..u64::try_from(self.repeat).unwrap_or(u64::MAX) {
            if round > 0 {
                thread::sleep(self.interval.unwrap_or_default());
            }
            session.run(&words)?;
            if session.has_failed() {
                break;
            }
        }
        Ok(())
    }
}
