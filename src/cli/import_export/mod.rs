//! The subcommands that move keys between programs. They print their progress on the standard
//! error.
//!
//! - `import`: `larder import`, from a running Redis or from a file
//! - `directories`: `larder import` from the data directories of stopped servers
//! - `estimate`: `larder estimate`, the memory that an import would take
//! - `origin`: the file or the servers that the arguments of both name
//! - `source`: a primary that an import follows
//! - `verify`: compares the keys at the end of an import
//! - `pages`: compares a large list or hash
//! - `export`: `larder export`, one file of a whole cluster

mod directories;
pub(crate) mod estimate;
pub(crate) mod export;
mod import;
mod origin;
mod pages;
mod source;
mod verify;

use std::path::Path;

use anyhow::Context;
use clap::{Args, value_parser};

use crate::args::ServerFlags;
use crate::output::Output;
use directories::Directories;
use import::LiveImport;
use larder_config::Config;
use larder_redis_client::endpoint::ServerTarget;
use origin::{Origin, STEP_TIMEOUT};

/// Time between two lines of progress.
const PROGRESS_MS: u64 = 1_000;

/// The file name that stands for the standard input or output.
const STANDARD_STREAM: &str = "-";

/// Gets a line of progress.
pub(crate) type Report<'a> = &'a (dyn Fn(&str) + Sync);

/// An import whose sources are valid.
pub(crate) struct Import {
    input: Input,
    args: ImportArgs,
}

enum Input {
    Directories(Directories),
    /// One of the sources that an estimate takes, too.
    Keys(Origin),
}

/// The arguments of `larder import`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// An RDB file, - for the standard input, the data directories of stopped servers, or
    /// redis://user:password@host:port of a server or of nodes of a cluster; rediss:// for TLS. A
    /// final /N copies only database N, into database 0
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<String>,
    /// Certificate of the CA of a rediss:// source; "" for those of the system
    /// [default: tls-ca-cert-file]
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<String>,
    /// Cut over as soon as the target has caught up, without waiting for Enter
    #[arg(long)]
    cut_over: bool,
    /// Time for which the source accepts no writes at the cut-over; 0 if its writers are stopped
    #[arg(long = "pause", value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = value_parser!(u64).range(0..=86_400))]
    pause_seconds: u64,
    /// Longest time for which the cut-over compares the keys of source and target
    #[arg(long = "compare", value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = value_parser!(u64).range(0..=86_400))]
    compare_seconds: u64,
    #[command(flatten)]
    pub server: ServerFlags,
}

impl Import {
    /// The import that the arguments describe. The `tls-` parameters of `config` apply to a source
    /// with TLS.
    ///
    /// # Errors
    /// A source is invalid.
    pub(crate) fn new(args: ImportArgs, config: &Config) -> anyhow::Result<Self> {
        let sources = &args.sources;
        let input = if sources.iter().any(|source| Path::new(source).is_dir()) {
            Directories::open(sources, &config.dbfilename.0).map(Input::Directories)
        } else {
            Origin::parse(sources, args.source_cacert.as_ref(), config).map(Input::Keys)
        };
        let input = input.context("import")?;
        Ok(Self { input, args })
    }

    /// Imports into a server, or into the cluster of this node. An import that has skipped keys has
    /// the exit code 2.
    ///
    /// # Errors
    /// One line for the user.
    pub(crate) fn run(&self, server: &ServerTarget, report: Report<'_>) -> anyhow::Result<Output> {
        let server = &with_step_timeout(server);
        match &self.input {
            Input::Directories(directories) => directories.import(server, report),
            Input::Keys(Origin::File(path)) => import::from_file(path, server, report),
            Input::Keys(Origin::Servers { seeds, only_db }) => {
                let import = LiveImport {
                    args: &self.args,
                    only_db: *only_db,
                    server,
                    report,
                };
                import.run(seeds)
            }
        }
    }
}

/// The server with the timeout for steps that move keys.
fn with_step_timeout(server: &ServerTarget) -> ServerTarget {
    ServerTarget {
        timeout: STEP_TIMEOUT,
        ..server.clone()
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
