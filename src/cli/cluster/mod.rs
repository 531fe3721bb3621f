//! `larder cluster status`, `drain`, `undrain`, `recover`, `replicas`, `move-database`, `config`
//! and `wait`: cluster administration through the nodes' client ports. A gateway port names the
//! client port of its node.
//!
//! Flags name one node, which lists the others. Most subcommands send a CLUSTER command, whose
//! handler is in `src/command/cluster`.
//!
//! - `status`: `larder cluster status`
//! - `wait`: `larder cluster wait`
//! - `nodes`: the list of the nodes, and the way to each
//! - `info`: the state of one node
//! - [`demo`]: `larder cluster demo`, which starts a cluster

pub(crate) mod demo;
mod info;
pub(crate) mod nodes;
mod status;
mod wait;

use crate::args::{ReportArgs, ServerFlags};
use crate::cluster::nodes::NodeEntry;
use crate::output::Output;
use crate::target::{with_address, with_force_flag};
use anyhow::{anyhow, bail};
use clap::{Subcommand, value_parser};
use larder_base::limits::{CLUSTER_NODES_MAX, DATABASES_MAX, REPLICAS_MAX};
use larder_base::text::counted;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use std::time::Duration;

/// Longest wait for the outcome of a change. A recovery first waits for two leases, each of up to a
/// minute.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(180);

/// A subcommand and its arguments. The comments on variants and fields are the help texts.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterTask {
    /// Show health, nodes, slots, databases and migrations; exit with 0 if ok, 2 if degraded, 3 if
    /// down
    Status(ReportArgs),
    /// Migrate a node's slots to the others, then remove the node; forget a node that is down
    Drain {
        #[command(flatten)]
        server: ServerFlags,
        /// Node name, id, unique prefix of the id, or host:port
        node: String,
        /// Drain the node even if that loses keys or the quorum
        #[arg(long)]
        force: bool,
    },
    /// Cancel a drain; a node that has left joins again
    Undrain {
        #[command(flatten)]
        server: ServerFlags,
        /// Node name, id, unique prefix of the id, or host:port [default: the contacted node]
        node: Option<String>,
    },
    /// Recover from quorum loss with the slot table of one node
    Recover {
        #[command(flatten)]
        server: ServerFlags,
        /// Confirm that most voters are permanently lost; data on them is discarded
        #[arg(long)]
        force: bool,
    },
    /// Set the number of replicas of each slot
    Replicas {
        #[command(flatten)]
        server: ServerFlags,
        /// Number of nodes that have a copy of each slot, besides its owner; 0 for none
        #[arg(value_parser = value_parser!(u64).range(0..=REPLICAS_MAX as u64))]
        count: u64,
    },
    /// Move a database to a node, with its keys, unless it is the spread one
    MoveDatabase {
        #[command(flatten)]
        server: ServerFlags,
        /// Number of the database
        #[arg(value_parser = value_parser!(u64).range(0..DATABASES_MAX as u64))]
        database: u64,
        /// Node name, id, unique prefix of the id, or host:port
        node: String,
    },
    /// Change parameters at all nodes
    #[command(subcommand, arg_required_else_help = false)]
    Config(ConfigTask),
    /// Wait until all nodes serve, and the voters, slots and replicas are in place
    Wait {
        #[command(flatten)]
        server: ServerFlags,
        /// Minimum number of nodes that are up
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = value_parser!(u64).range(1..=CLUSTER_NODES_MAX as u64))]
        size: u64,
        /// Timeout in seconds for the whole wait [default: give up after 60 s without progress]
        #[arg(long, value_name = "SECONDS")]
        #[arg(value_parser = value_parser!(u64).range(1..=86_400))]
        timeout: Option<u64>,
    },
}

/// A subcommand of `larder cluster config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigTask {
    /// Run CONFIG SET at all nodes; fail if one is not reached
    Set {
        #[command(flatten)]
        server: ServerFlags,
        /// Pairs of a parameter and its value
        #[arg(
            required = true,
            value_name = "NAME VALUE",
            allow_negative_numbers = true
        )]
        pairs: Vec<String>,
    },
}

impl ClusterTask {
    /// The flags that name the node to contact.
    pub(crate) fn server(&self) -> &ServerFlags {
        let (Self::Status(ReportArgs { server, .. })
        | Self::Drain { server, .. }
        | Self::Undrain { server, .. }
        | Self::Recover { server, .. }
        | Self::Replicas { server, .. }
        | Self::MoveDatabase { server, .. }
        | Self::Config(ConfigTask::Set { server, .. })
        | Self::Wait { server, .. }) = self;
        server
    }

    /// Runs the subcommand through the node at `target`. The error is one line for the user.
    pub(crate) fn run(&self, target: &ServerTarget) -> anyhow::Result<Output> {
        self.execute(target).map_err(|error| {
            let text = format!("{error:#}");
            if text.contains("cluster support disabled") {
                anyhow!("{text}; `larder status` shows a single server, and `larder cluster demo` starts a cluster")
            } else {
                anyhow!(with_address(&with_force_flag(&text), &target.endpoint))
            }
        })
    }

    fn execute(&self, target: &ServerTarget) -> anyhow::Result<Output> {
        let contacted = || nodes::contacted(target);
        let text = match self {
            Self::Status(args) => return status::run(target, args.json),
            Self::Drain { node, force, .. } => drain(&contacted()?, node, *force),
            Self::Undrain { node, .. } => undrain(&contacted()?, node.as_deref()),
            Self::Recover { force, .. } => recover(&contacted()?, *force),
            Self::Replicas { count, .. } => set_replicas(&contacted()?, *count),
            Self::MoveDatabase { database, node, .. } => {
                move_database(&contacted()?, *database, node)
            }
            Self::Config(ConfigTask::Set { pairs, .. }) => set_parameters(&contacted()?, pairs),
            Self::Wait { size, timeout, .. } => wait::run(target, *size as usize, *timeout),
        };
        Ok(Output::success(with_address(&text?, &target.endpoint)))
    }
}

fn drain(target: &ServerTarget, node: &str, force: bool) -> anyhow::Result<String> {
    let node = nodes::find(target, node)?;
    let mut words = vec!["CLUSTER", "DRAIN", &node.id];
    words.extend(force.then_some("FORCE"));
    let effect = if node.is_absent {
        "is down, and the cluster forgets it"
    } else {
        "is draining"
    };
    let effect = format!("{} at {} {effect}", node.id, node.address);
    change(target, &words, &effect)
}

fn undrain(target: &ServerTarget, node: Option<&str>) -> anyhow::Result<String> {
    let id = match node {
        // The other nodes no longer list a node that has left, so ask the node itself.
        None => ServerConnection::open(target)?.call_text(&["CLUSTER", "MYID"])?,
        Some(node) => nodes::find(target, node)?.id,
    };
    let effect = format!("{id} is no longer draining");
    change(target, &["CLUSTER", "UNDRAIN", &id], &effect)
}

fn recover(target: &ServerTarget, force: bool) -> anyhow::Result<String> {
    let mut words = vec!["CLUSTER", "RECOVER"];
    words.extend(force.then_some("FORCE"));
    let effect = "recovering the cluster from this node's slot table";
    change(target, &words, effect)
}

fn set_replicas(target: &ServerTarget, count: u64) -> anyhow::Result<String> {
    let words = ["CLUSTER", "SET-REPLICAS", &count.to_string()];
    let effect = format!("each slot will have {}", counted(count, "replica"));
    change(target, &words, &effect)
}

/// Returns when the slot table has the move, so that `larder cluster wait` may follow.
fn move_database(target: &ServerTarget, database: u64, node: &str) -> anyhow::Result<String> {
    let NodeEntry { id, address, .. } = nodes::find(target, node)?;
    let words = ["CLUSTER", "MOVE-DATABASE", &database.to_string(), &id];
    let effect = format!("database {database} moves to {id} at {address}");
    change(target, &words, &effect)
}

/// Runs CONFIG SET at all nodes. If the contacted node refuses it, no node has changed.
fn set_parameters(target: &ServerTarget, pairs: &[String]) -> anyhow::Result<String> {
    if !pairs.len().is_multiple_of(2) {
        bail!("expected pairs of a name and a value; put a value of several words in quotes");
    }
    let mut words = vec!["CONFIG", "SET"];
    words.extend(pairs.iter().map(String::as_str));
    let mut connection = ServerConnection::open(target)?;
    let mut others = nodes::list(&mut connection)?;
    let count = others.len();
    others.retain(|node| !node.myself);
    connection.call(&words)?;
    let results = nodes::ask_each(target, &others, |connection| connection.call(&words));
    let mut failures = Vec::new();
    for (node, result) in others.iter().zip(results) {
        if let Err(why) = result {
            failures.push(format!("{} ({why:#})", node.address));
        }
    }
    if !failures.is_empty() {
        bail!(
            "changed at {} of {count} nodes, but not at {}",
            count - failures.len(),
            failures.join(", ")
        );
    }
    Ok(format!("changed at {}\n", counted(count as u64, "node")))
}

/// Sends a command that changes the cluster, and waits for its outcome. Returns the line that tells
/// the user of its `effect`.
fn change(target: &ServerTarget, words: &[&str], effect: &str) -> anyhow::Result<String> {
    let mut connection = ServerConnection::open(target)?;
    connection.limit_reads(CHANGE_TIMEOUT.max(target.timeout))?;
    connection.call(words)?;
    Ok(format!(
        "{effect}; `larder cluster status` shows the progress\n"
    ))
}
