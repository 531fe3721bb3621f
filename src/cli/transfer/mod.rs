//! The subcommands that move keys between programs. They print their progress on the standard error.
//!
//! - `import`: `larder import`, from a running Redis or from a file
//! - `verify`: compares random keys at the end of an import
//! - `export`: `larder export`, one file of a whole cluster
//! - `upgrade`: `larder upgrade`

mod export;
mod import;
mod upgrade;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::client::endpoint::ServerTarget;

/// Limit for each step with a server. A large value takes long.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two lines of progress.
const PROGRESS_MS: u64 = 1_000;

/// Gets a line of progress.
pub type Report<'a> = &'a (dyn Fn(&str) + Sync);

/// A subcommand with its arguments.
#[derive(Debug)]
pub enum Transfer {
    ImportFile(PathBuf),
    ImportLive(LiveImport),
    Export(PathBuf),
    Upgrade,
}

/// The arguments of an import from a running server.
#[derive(Debug)]
pub struct LiveImport {
    /// A server, or nodes of a cluster.
    seeds: Vec<ServerTarget>,
    /// The only database to copy, into database 0.
    only_db: Option<u64>,
    /// Whether to cut over without asking.
    cuts_over: bool,
    /// Time for which the source accepts no writes at the cut-over.
    pause_seconds: u64,
}

/// The subcommands, without the flags that name the server.
pub fn commands() -> [Command; 3] {
    let source = "An RDB file, or redis://user:password@host:port of a server or of nodes of a cluster; rediss:// for TLS. \
                  A final /N copies only database N, into database 0";
    let import = Command::new("import")
        .about("Copy the keys of a Redis or Valkey and follow its changes, or load an RDB file")
        .arg(Arg::new("SOURCE").required(true).num_args(1..).help(source))
        .arg(Arg::new("cut-over").long("cut-over").action(ArgAction::SetTrue).help("Cut over as soon as the target has caught up, without waiting for Enter"))
        .arg(Arg::new("pause").long("pause").value_name("SECONDS").value_parser(value_parser!(u64).range(0..=86_400)).default_value("60").help("Time for which the source accepts no writes at the cut-over; 0 if its writers are stopped"));
    let file = Arg::new("OUTPUT")
        .value_name("FILE")
        .required(true)
        .value_parser(value_parser!(PathBuf))
        .help("The file to write");
    [
        import,
        Command::new("export")
            .about("Write the keys of a server or of a whole cluster to one RDB file")
            .arg(file),
        Command::new("upgrade").about("Replace a running server by the installed program, and keep its keys"),
    ]
}

impl Transfer {
    /// Reads the arguments of the subcommand `name`.
    ///
    /// # Errors
    /// A source is invalid.
    pub fn parse(name: &str, matches: &ArgMatches) -> Result<Self, String> {
        if name != "import" {
            let output = matches.try_get_one::<PathBuf>("OUTPUT").ok().flatten();
            return Ok(output.cloned().map_or(Self::Upgrade, Self::Export));
        }
        let sources: Vec<&String> = matches.get_many("SOURCE").into_iter().flatten().collect();
        if let [path] = sources[..]
            && !path.contains("://")
        {
            return Ok(Self::ImportFile(path.into()));
        }
        let urls = sources
            .iter()
            .map(|url| ServerTarget::from_url(url, STEP_TIMEOUT).map_err(|why| format!("import: {why}")));
        let (seeds, dbs): (Vec<_>, Vec<_>) = urls.collect::<Result<_, _>>()?;
        let pause_seconds = matches.get_one("pause").copied().unwrap_or(0);
        Ok(Self::ImportLive(LiveImport {
            seeds,
            only_db: dbs.into_iter().flatten().next(),
            cuts_over: matches.get_flag("cut-over"),
            pause_seconds,
        }))
    }

    /// Runs the subcommand on a server, or on the cluster of this node. Returns the text to print.
    ///
    /// # Errors
    /// One line for the user.
    pub fn run(&self, server: &ServerTarget, report: Report<'_>) -> Result<String, String> {
        let server = &ServerTarget { timeout: STEP_TIMEOUT, ..server.clone() };
        match self {
            Self::ImportFile(path) => import::from_file(path, server, report),
            Self::ImportLive(import) => import.run(server, report),
            Self::Export(path) => export::run(server, path, report),
            Self::Upgrade => upgrade::run(server, report),
        }
    }
}

/// Says when the next line of progress is to be printed.
struct ProgressTimer(u64);

impl ProgressTimer {
    fn new(now_ms: u64) -> Self {
        Self(now_ms + PROGRESS_MS)
    }

    fn has_elapsed(&mut self, now_ms: u64) -> bool {
        let has_elapsed = now_ms >= self.0;
        if has_elapsed {
            *self = Self::new(now_ms);
        }
        has_elapsed
    }
}
