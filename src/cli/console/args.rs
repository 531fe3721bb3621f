//! The flags of `larder cli`, which are those of redis-cli. The comments on fields are the help
//! texts.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::{Arg, ArgMatches, Args};

use crate::args::{ServerFlags, merge_url_part};

/// The modes of redis-cli that this client lacks, each with its replacement.
const MISSING_MODES: [(&[&str], &str); 8] = [
    (
        &["--cluster"],
        "Larder places its slots; use `larder cluster status` and its siblings",
    ),
    (
        &["--keystats", "--keystats-samples"],
        "use --bigkeys and --memkeys",
    ),
    (&["--latency-dist"], "use --latency-history"),
    (
        &["--intrinsic-latency"],
        "use --latency, which includes the server",
    ),
    (
        &["--lru-test"],
        "`larder advise` predicts the hit ratio of your own traffic",
    ),
    (
        &["--replica", "--slave"],
        "use the command MONITOR to see the writes, or --rdb for a copy",
    ),
    (
        &["--ldb", "--ldb-sync-mode"],
        "Larder has no Lua debugger; use --eval, and redis.log in the script",
    ),
    (
        &["--vset-recall"],
        "Larder has no vector sets; use the client that comes with Redis",
    ),
];

/// The arguments of `larder cli`.
#[derive(Debug, Args)]
#[command(args_override_self = true, mut_args(take_any_value))]
#[command(args(flags_without_effect()))]
#[command(after_help = "`larder cluster` replaces the mode --cluster of redis-cli.")]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    pub(super) server: ServerFlags,
    /// Read the password from the standard input
    #[arg(long)]
    pub(super) askpass: bool,
    /// Database
    #[arg(short = 'n', value_name = "NUMBER", value_parser = parse_database)]
    pub(super) database: Option<u64>,
    /// Name of the connection
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Follow the redirects of a cluster
    #[arg(short = 'c')]
    pub(super) follows_redirects: bool,
    /// Use RESP3
    #[arg(short = '3')]
    pub(super) uses_resp3: bool,
    /// Use RESP2, which is the default except for JSON
    #[arg(short = '2', overrides_with = "uses_resp3")]
    pub(super) uses_resp2: bool,
    /// Timeout in seconds for connecting and for the login
    #[arg(short = 't', value_name = "SECONDS", value_parser = parse_seconds)]
    pub(super) timeout: Option<Duration>,
    /// Read the last argument from the standard input
    #[arg(short = 'x')]
    pub(super) reads_last_argument: bool,
    /// Replace the argument TAG by the standard input
    #[arg(
        short = 'X',
        value_name = "TAG",
        conflicts_with = "reads_last_argument"
    )]
    pub(super) input_tag: Option<OsString>,
    /// Read quotes and escapes in the arguments, as the prompt does
    #[arg(long)]
    pub(super) quoted_input: bool,
    /// Repeat the command this often; -1 for ever
    #[arg(short = 'r', value_name = "COUNT", default_value_t = 1, value_parser = leading_number::<i64>)]
    pub(super) repeat: i64,
    /// Pause between repetitions, scans or samples
    #[arg(short = 'i', value_name = "SECONDS", value_parser = parse_interval)]
    pub(super) interval: Option<Duration>,
    /// Exit with 1 after an error reply, also under the name redis-cli
    #[arg(short = 'e')]
    pub(super) fails_on_error: bool,
    /// Run this Lua script; the arguments are its keys, a comma, and its other arguments
    #[arg(long, value_name = "FILE")]
    pub(super) eval: Option<PathBuf>,
    /// Print version
    #[arg(short = 'v', short_alias = 'V', long)]
    pub version: bool,
    /// A command with its arguments; without one, commands come from a prompt or from the standard
    /// input
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub(super) command: Vec<OsString>,
    #[command(flatten)]
    pub(super) output: OutputFlags,
    #[command(flatten)]
    pub(super) modes: ModeFlags,
}

// The form of the output. Of the first five flags, the last one given counts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Output")]
pub(super) struct OutputFlags {
    /// Print replies without types and quotes [default: if the output is no terminal]
    #[arg(long)]
    pub raw: bool,
    /// Print replies with types and quotes
    #[arg(long, overrides_with = "raw")]
    pub no_raw: bool,
    /// Print each reply as a line of CSV
    #[arg(long, overrides_with_all = ["raw", "no_raw"])]
    pub csv: bool,
    /// Print each reply as a line of JSON
    #[arg(long, overrides_with_all = ["raw", "no_raw", "csv"])]
    pub json: bool,
    /// The same in ASCII, with the escapes of the prompt in its strings
    #[arg(long, overrides_with_all = ["raw", "no_raw", "csv", "json"])]
    pub quoted_json: bool,
    /// Text between the elements of a raw reply [default: a line feed]
    #[arg(short = 'd', value_name = "TEXT")]
    pub element_delimiter: Option<OsString>,
    /// Text after a raw reply [default: a line feed]
    #[arg(short = 'D', value_name = "TEXT")]
    pub reply_delimiter: Option<OsString>,
    /// Print the push messages of RESP3 [default: if the output is a terminal]
    #[arg(long, value_name = "yes|no")]
    pub show_pushes: Option<String>,
}

// The modes that take the place of a command, with their settings.
#[derive(Debug, Args)]
#[command(next_help_heading = "Modes")]
pub(super) struct ModeFlags {
    /// Send the standard input, which has requests in the protocol, and count the replies
    #[arg(long)]
    pub pipe: bool,
    /// Longest wait for a reply at the end of --pipe; 0 for no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = leading_number::<u64>)]
    pub pipe_timeout: u64,
    /// Write a snapshot of the server to this file; - for the standard output
    #[arg(long, value_name = "FILE")]
    pub rdb: Option<PathBuf>,
    /// The same with only the functions
    #[arg(long, value_name = "FILE", overrides_with = "rdb")]
    pub functions_rdb: Option<PathBuf>,
    /// List the keys by SCAN
    #[arg(long)]
    pub scan: bool,
    /// Find the key of each type with the most elements
    #[arg(long)]
    pub bigkeys: bool,
    /// Find the key of each type that takes the most memory
    #[arg(long)]
    pub memkeys: bool,
    /// The same, with this many samples for MEMORY USAGE
    #[arg(long, value_name = "COUNT", value_parser = leading_number::<i64>)]
    pub memkeys_samples: Option<i64>,
    /// Find the keys with the highest OBJECT FREQ
    #[arg(long)]
    pub hotkeys: bool,
    /// Scan only the keys that match
    #[arg(long, value_name = "PATTERN")]
    pub pattern: Option<OsString>,
    /// The same, with quotes and escapes as at the prompt
    #[arg(long, value_name = "PATTERN", overrides_with = "pattern")]
    pub quoted_pattern: Option<OsString>,
    /// Keys that each SCAN examines [default: 1000, or 10 with -i]
    #[arg(long, value_name = "COUNT", value_parser = leading_number::<i64>)]
    pub count: Option<i64>,
    /// Print keys, memory, clients and requests each second
    #[arg(long)]
    pub stat: bool,
    /// Measure the time of PING in milliseconds
    #[arg(long)]
    pub latency: bool,
    /// The same, and start again every 15 seconds
    #[arg(long)]
    pub latency_history: bool,
}

/// The word behind a flag is its value, even if it begins with a dash.
fn take_any_value(arg: Arg) -> Arg {
    let has_value = !arg.is_positional() && arg.get_action().takes_values();
    arg.allow_hyphen_values(has_value)
}

/// Flags of redis-cli that change no result here. This client tries all addresses of a host, offers
/// only strong ciphers and does not warn of passwords. The other flags belong to missing modes.
fn flags_without_effect() -> Vec<Arg> {
    let hidden = |name: &'static str| Arg::new(name).hide(true);
    let switch = |name| hidden(name).action(clap::ArgAction::SetTrue);
    let mut flags = vec![switch("ipv4").short('4'), switch("ipv6").short('6')];
    flags.extend(["no-auth-warning", "verbose", "mono"].map(|name| switch(name).long(name)));
    for name in [
        "tls-ciphers",
        "tls-ciphersuites",
        "cursor",
        "top",
        "vset-recall-count",
        "vset-recall-ef",
        "vset-recall-ele",
    ] {
        flags.push(hidden(name).long(name).allow_hyphen_values(true));
    }
    flags
}

/// The error for a call of `larder cli` that has the flag of a missing mode. `words` begin with the
/// subcommand.
pub(crate) fn missing_mode(words: &[OsString]) -> Option<anyhow::Error> {
    words.first().filter(|subcommand| *subcommand == "cli")?;
    words
        .iter()
        .filter_map(|word| word.to_str())
        .find_map(|word| {
            let (_, replacement) = MISSING_MODES
                .iter()
                .find(|(flags, _)| flags.contains(&word))?;
            Some(anyhow!(
                "{word}: this client lacks that mode of redis-cli; {replacement}"
            ))
        })
}

/// Reads a number as redis-cli does: it ignores the rest of the text, and takes 0 if there is no
/// number.
fn leading_number<T: FromStr + Default>(text: &str) -> Result<T, Infallible> {
    Ok((1..=text.len())
        .rev()
        .find_map(|end| text.get(..end)?.trim().parse().ok())
        .unwrap_or_default())
}

fn parse_interval(text: &str) -> Result<Duration, Infallible> {
    leading_number(text).map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

fn parse_seconds(text: &str) -> anyhow::Result<Duration> {
    let duration = text
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.context("expected seconds, such as 0.5")
}

/// An unset variable of a script means database 0. A mistake does not, because the command may be
/// FLUSHDB.
fn parse_database(text: &str) -> anyhow::Result<u64> {
    if text.is_empty() {
        Ok(0)
    } else {
        text.trim()
            .parse()
            .ok()
            .context("expected the number of a database")
    }
}

impl ConsoleArgs {
    /// As [`ServerFlags::apply_url`], with the database.
    pub(crate) fn apply_url(&mut self, matches: &ArgMatches) -> anyhow::Result<()> {
        let database = self.server.apply_url(matches)?;
        merge_url_part(&mut self.database, database, "database", matches);
        Ok(())
    }
}
