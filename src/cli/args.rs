//! The subcommands and their flags. The comments on variants and fields are the help texts.
//!
//! Those of `larder cluster` are in `cluster/mod.rs`, beside their code.

use std::path::PathBuf;

use anyhow::Context;
use clap::{ArgMatches, Args, Subcommand, value_parser};
use clap_complete::Shell;

use crate::cluster::ClusterTask;
use crate::cluster::demo::DemoArgs;
use crate::console::args::ConsoleArgs;
use crate::import_export::ImportArgs;
use crate::import_export::estimate::EstimateArgs;
use crate::import_export::export::ExportArgs;
use crate::watch::events::EventsArgs;
use larder_redis_client::endpoint::{DEFAULT_PORT, ServerUrl};

/// Default timeout of a subcommand's steps.
pub(crate) const STEP_SECONDS: u64 = 5;

/// A subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Task {
    /// Send commands to a server, as redis-cli does; without a command, show a prompt
    Cli(Box<ConsoleArgs>),
    /// Exit with status 0 if a running server is ready, otherwise 1
    Healthcheck(ProbeArgs),
    /// Show the health of a server or of its cluster; exit with 0 if ok, 2 if degraded, 3 if down
    #[command(alias = "info")]
    Status(ReportArgs),
    /// Say what more or less memory would do to the hit ratio, and suggest rules
    Advise(ReportArgs),
    /// List what has happened: nodes that came and went, rebalances, flushes, changed settings
    Events(EventsArgs),
    /// Administer a cluster through one of its nodes, or start one to try it out
    #[command(subcommand, arg_required_else_help = false)]
    Cluster(ClusterWord),
    /// Say how much memory the keys of a Redis, a Valkey or an RDB file would need, and what would
    /// not work
    Estimate(EstimateArgs),
    /// Copy the keys of a Redis or Valkey and follow its changes, or load an RDB file
    Import(ImportArgs),
    /// Write the keys of a server or of a whole cluster to one RDB file
    Export(ExportArgs),
    /// Print the completions for a shell
    Completions {
        /// The shell; for bash, load them with `source <(larder completions bash)`
        shell: Shell,
    },
    /// Print the manual page; read it with `larder man | man -l -`
    Man,
}

/// A subcommand of `larder cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterWord {
    /// Run three nodes on this machine until Ctrl-C, with traffic, a crash and the healing
    Demo(DemoArgs),
    #[command(flatten)]
    Task(Box<ClusterTask>),
}

/// The flags of a subcommand that reports on a server.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    pub server: ServerFlags,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The flags of `healthcheck`.
#[derive(Debug, Args)]
pub(crate) struct ProbeArgs {
    #[command(flatten)]
    pub server: ServerFlags,
    /// Timeout in seconds for connecting and for each reply
    #[arg(long, value_name = "timeout", default_value_t = STEP_SECONDS)]
    #[arg(value_parser = value_parser!(u64).range(1..=3600))]
    pub timeout: u64,
}

/// The flags for a connection. The short ones match redis-cli, so `-h` is the host.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct ServerFlags {
    /// Server host [default: from the configuration]
    #[arg(short, long, value_name = "host")]
    pub host: Option<String>,
    /// Server port [default: from the configuration]
    #[arg(short, long, value_name = "port")]
    pub port: Option<u16>,
    /// Unix socket, instead of host and port
    #[arg(short = 's', long, value_name = "unixsocket")]
    pub unixsocket: Option<String>,
    /// Server as redis://user:password@host:port/database; rediss:// for TLS
    #[arg(short = 'u', value_name = "URL")]
    pub url: Option<String>,
    /// ACL user [default: default]
    #[arg(long, value_name = "user")]
    pub user: Option<String>,
    /// Password, visible to other users in `ps`
    /// [default: REDISCLI_AUTH, or the configuration's for its own server]
    #[arg(
        short = 'a',
        long,
        alias = "pass",
        value_name = "password",
        allow_hyphen_values = true
    )]
    pub password: Option<String>,
    /// Connect with TLS [default: if the configuration has it for the port]
    #[arg(long, conflicts_with = "unixsocket")]
    pub tls: bool,
    /// Certificate of the CA to trust, instead of those of the system
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<String>,
    /// Folder with such certificates
    #[arg(long, value_name = "FOLDER")]
    pub cacertdir: Option<PathBuf>,
    /// Server name for the TLS handshake [default: the host]
    #[arg(long, value_name = "NAME")]
    pub sni: Option<String>,
    /// Client certificate
    #[arg(long, value_name = "FILE")]
    pub cert: Option<String>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE")]
    pub key: Option<String>,
    /// Accept any certificate of the server
    #[arg(long)]
    pub insecure: bool,
    /// Configuration file of the server
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

impl ServerFlags {
    /// Sets the flags that `-u` stands for, and returns the URL's database.
    ///
    /// # Errors
    /// The URL is invalid.
    pub(crate) fn apply_url(&mut self, matches: &ArgMatches) -> anyhow::Result<Option<u64>> {
        let Some(url) = self.url.take() else {
            return Ok(None);
        };
        let url = ServerUrl::parse(&url).context("-u")?;
        self.tls |= url.uses_tls;
        merge_url_part(&mut self.host, url.host, "host", matches);
        merge_url_part(&mut self.port, url.port, "port", matches);
        merge_url_part(&mut self.user, url.user, "user", matches);
        merge_url_part(&mut self.password, url.password, "password", matches);
        self.port.get_or_insert(DEFAULT_PORT);
        Ok(url.database)
    }
}

/// As in redis-cli, the later one of the flag `id` and the URL counts.
pub(crate) fn merge_url_part<T>(
    flag: &mut Option<T>,
    part: Option<T>,
    id: &str,
    matches: &ArgMatches,
) {
    if part.is_some() && matches.index_of(id) < matches.index_of("url") {
        *flag = part;
    }
}
