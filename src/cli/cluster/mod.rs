//! `larder cluster status`, `drain`, `undrain`, `recover`, `replicas` and `wait`: cluster administration through the
//! nodes' client ports.
//!
//! Flags name one node, which lists the others. A node that does not answer is shown with its error; the command
//! continues.

mod collect;
mod render;

use crate::base::clock::Clock;
use crate::base::limits::{CLUSTER_NODES_MAX, REPLICAS_MAX};
use crate::cli::args::ServerFlags;
use crate::cli::cluster::collect::{ClusterReport, NodeEntry};
use crate::client::connection::ServerConnection;
use crate::client::endpoint::ServerTarget;
use anyhow::{anyhow, bail};
use clap::{Subcommand, value_parser};
use std::thread;
use std::time::Duration;

/// Interval of status queries in `wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A subcommand and its arguments. The comments on variants and fields are the help texts.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ClusterTask {
    /// Show nodes, slots, migrations, leader and voters
    Status {
        #[command(flatten)]
        server: ServerFlags,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Migrate a node's slots to the others, then remove the node
    Drain {
        #[command(flatten)]
        server: ServerFlags,
        /// Node id, unique prefix of it, or host:port
        node: String,
        /// Drain the node even if some of its keys do not fit into the others
        #[arg(long)]
        force: bool,
    },
    /// Cancel a drain; a node that has left joins again
    Undrain {
        #[command(flatten)]
        server: ServerFlags,
        /// Node id, unique prefix of it, or host:port [default: the contacted node]
        node: Option<String>,
    },
    /// Recover from quorum loss with the slot table of one node
    Recover {
        #[command(flatten)]
        server: ServerFlags,
        /// Confirm that most voters are permanently lost; data on them is discarded
        #[arg(long, required = true)]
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
    /// Wait until all nodes serve and slots are balanced
    Wait {
        #[command(flatten)]
        server: ServerFlags,
        /// Minimum number of nodes
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = value_parser!(u64).range(1..=CLUSTER_NODES_MAX as u64))]
        size: u64,
        /// Timeout in seconds for the whole wait
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        #[arg(value_parser = value_parser!(u64).range(1..=86_400))]
        timeout: u64,
    },
}

impl ClusterTask {
    /// The flags that name the node to contact.
    pub fn server(&self) -> &ServerFlags {
        let (Self::Status { server, .. }
        | Self::Drain { server, .. }
        | Self::Undrain { server, .. }
        | Self::Recover { server, .. }
        | Self::Replicas { server, .. }
        | Self::Wait { server, .. }) = self;
        server
    }
}

/// A subcommand and the node to contact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterCommand {
    pub target: ServerTarget,
    pub task: ClusterTask,
}

impl ClusterCommand {
    /// Runs the subcommand. Returns the text to print; the error is one line for the user.
    pub fn run(&self) -> anyhow::Result<String> {
        self.execute().map_err(|error| {
            let text = format!("{error:#}");
            if text.contains("cluster support disabled") {
                anyhow!("{text}; start the server with --cluster-enabled yes")
            } else {
                error
            }
        })
    }

    fn execute(&self) -> anyhow::Result<String> {
        match &self.task {
            ClusterTask::Status { json, .. } => {
                let mut report = ClusterReport::collect(&self.target)?;
                report.query_restarting(&self.target);
                Ok(if *json { render::json(&report) } else { render::text(&report) })
            }
            ClusterTask::Drain { node, force, .. } => self.drain(node, *force),
            ClusterTask::Undrain { node, .. } => self.undrain(node.as_deref()),
            ClusterTask::Recover { .. } => self.recover(),
            ClusterTask::Replicas { count, .. } => self.set_replicas(*count),
            ClusterTask::Wait { size, timeout, .. } => {
                self.wait(*size as usize, Duration::from_secs(*timeout))
            }
        }
    }

    fn drain(&self, node: &str, force: bool) -> anyhow::Result<String> {
        let mut connection = ServerConnection::open(&self.target)?;
        let nodes = collect::parse_nodes(&connection.call_text(&["CLUSTER", "NODES"])?);
        let node = find_node(&nodes, node)?;
        let NodeEntry { id, address, .. } = node;
        if !force && let Some(shortfall) = ClusterReport::collect(&self.target)?.shortfall(node) {
            bail!("{id} at {address} was not drained: {shortfall}, or use --force");
        }
        connection.call(&["CLUSTER", "DRAIN", id])?;
        Ok(format!("{id} at {address} is draining; `larder cluster status` shows the progress\n"))
    }

    fn undrain(&self, node: Option<&str>) -> anyhow::Result<String> {
        let mut connection = ServerConnection::open(&self.target)?;
        let id = match node {
            // The other nodes no longer list a node that has left, so ask the node itself.
            None => connection.call_text(&["CLUSTER", "MYID"])?,
            Some(node) => {
                let nodes = collect::parse_nodes(&connection.call_text(&["CLUSTER", "NODES"])?);
                find_node(&nodes, node)?.id.clone()
            }
        };
        connection.call(&["CLUSTER", "UNDRAIN", &id])?;
        Ok(format!("{id} is no longer draining; `larder cluster status` shows the progress\n"))
    }

    fn recover(&self) -> anyhow::Result<String> {
        ServerConnection::open(&self.target)?.call(&["CLUSTER", "RECOVER", "FORCE"])?;
        Ok(String::from(
            "recovering the cluster from this node's slot table; `larder cluster status` shows the progress\n",
        ))
    }

    fn set_replicas(&self, count: u64) -> anyhow::Result<String> {
        let count = count.to_string();
        ServerConnection::open(&self.target)?.call(&["CLUSTER", "SET-REPLICAS", &count])?;
        Ok(format!("each slot will have {count} replicas; `larder cluster status` shows the progress\n"))
    }

    fn wait(&self, size: usize, limit: Duration) -> anyhow::Result<String> {
        let clock = Clock::system();
        loop {
            let why = match ClusterReport::collect(&self.target) {
                Ok(report) => match report.first_problem(size) {
                    Some(problem) => problem,
                    None => return Ok(format!("{} nodes serve all slots\n", report.nodes.len())),
                },
                // The node may not listen yet.
                Err(error) => format!("{error:#}"),
            };
            if u128::from(clock.mono_ns()) >= limit.as_nanos() {
                bail!("timeout after {} s: {why}", limit.as_secs());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Finds a node by id, unique prefix of an id, or address.
fn find_node<'a>(nodes: &'a [NodeEntry], name: &str) -> anyhow::Result<&'a NodeEntry> {
    let fits = |node: &&NodeEntry| node.address == name || (!name.is_empty() && node.id.starts_with(name));
    let mut fitting = nodes.iter().filter(fits);
    match (fitting.next(), fitting.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => bail!("unknown node '{name}'; use its id, a unique prefix of it, or host:port"),
        (Some(_), Some(_)) => bail!("'{name}' is a prefix of several node ids; use more digits"),
    }
}

#[cfg(test)]
mod tests {
    use super::find_node;
    use crate::cli::cluster::collect;

    #[test]
    fn nodes_are_found_by_id_prefix_or_address() {
        let nodes = collect::parse_nodes(
            "aa11 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-8191\n\
             aa22 10.0.0.2:7000@17000,two.example master - 0 0 1 connected 8192-16383\n",
        );
        let id_of = |name: &str| {
            find_node(&nodes, name).map(|node| node.id.as_str()).map_err(|error| error.to_string())
        };
        assert_eq!(id_of("aa22"), Ok("aa22"));
        assert_eq!(id_of("aa1"), Ok("aa11"));
        assert_eq!(id_of("10.0.0.2:7000"), Ok("aa22"));
        assert!(id_of("aa").is_err_and(|why| why.contains("several")));
        assert!(id_of("bb").is_err_and(|why| why.contains("unknown node")));
        assert!(id_of("").is_err());
    }
}
