//! `larder cluster status`, `drain`, `undrain`, `recover`, `replicas`, `move-database`, `config` and `wait`: cluster
//! administration through the nodes' client ports. A gateway port names the client port of its node.
//!
//! Flags name one node, which lists the others. A node that does not answer is shown with its error; the command
//! continues.
//!
//! `larder cluster demo` starts a cluster instead; see [`demo`].

mod collect;
mod databases;
pub mod demo;
mod parameters;
mod render;

use crate::args::ServerFlags;
use crate::cluster::collect::{ClusterReport, NodeEntry, SHORT_TIMEOUT, target_at};
use crate::health::{HealthReport, Output};
use crate::target::{NotLarder, with_address, with_force_flag};
use anyhow::{Context, anyhow, bail};
use clap::{Subcommand, value_parser};
use larder_base::clock::Clock;
use larder_base::limits::{CLUSTER_NODES_MAX, DATABASES_MAX, REPLICAS_MAX};
use larder_base::text::{counted, counted_with_verb};
use larder_client::connection::ServerConnection;
use larder_client::endpoint::ServerTarget;
use std::thread;
use std::time::Duration;

/// Interval of status queries in `wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Longest wait for the outcome of a change. A recovery first waits for two leases, each of up to a minute.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(180);

/// A subcommand and its arguments. The comments on variants and fields are the help texts.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ClusterTask {
    /// Show health, nodes, slots, databases and migrations; exit with 0 if ok, 2 if degraded, 3 if down
    Status {
        #[command(flatten)]
        server: ServerFlags,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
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
    /// Move one of the databases from 1 to 15 to a node, with its keys
    MoveDatabase {
        #[command(flatten)]
        server: ServerFlags,
        /// Number of the database
        #[arg(value_parser = value_parser!(u64).range(1..DATABASES_MAX as u64))]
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
        /// Timeout in seconds for the whole wait
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        #[arg(value_parser = value_parser!(u64).range(1..=86_400))]
        timeout: u64,
    },
}

/// A subcommand of `larder cluster config`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ConfigTask {
    /// Run CONFIG SET at all nodes; fail if one is not reached
    Set {
        #[command(flatten)]
        server: ServerFlags,
        /// Pairs of a parameter and its value
        #[arg(required = true, value_name = "NAME VALUE", allow_negative_numbers = true)]
        pairs: Vec<String>,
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
        | Self::MoveDatabase { server, .. }
        | Self::Config(ConfigTask::Set { server, .. })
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
    /// Runs the subcommand. The error is one line for the user.
    pub fn run(&self) -> anyhow::Result<Output> {
        self.execute().map_err(|error| {
            let text = format!("{error:#}");
            if text.contains("cluster support disabled") {
                anyhow!("{text}; `larder status` shows a single server, and `larder cluster demo` starts a cluster")
            } else {
                anyhow!(with_address(&with_force_flag(&text), &self.target.endpoint))
            }
        })
    }

    fn execute(&self) -> anyhow::Result<Output> {
        let text = match &self.task {
            ClusterTask::Status { json, .. } => return self.status(*json),
            ClusterTask::Drain { node, force, .. } => self.drain(node, *force),
            ClusterTask::Undrain { node, .. } => self.undrain(node.as_deref()),
            ClusterTask::Recover { force, .. } => self.recover(*force),
            ClusterTask::Replicas { count, .. } => self.set_replicas(*count),
            ClusterTask::MoveDatabase { database, node, .. } => {
                databases::move_to(&self.node()?, *database, node)
            }
            ClusterTask::Config(ConfigTask::Set { pairs, .. }) => parameters::set(&self.node()?, pairs),
            ClusterTask::Wait { size, timeout, .. } => {
                self.wait(*size as usize, Duration::from_secs(*timeout))
            }
        };
        Ok(Output { text: with_address(&text?, &self.target.endpoint), exit_code: 0 })
    }

    /// The client port of the contacted node.
    fn node(&self) -> anyhow::Result<ServerTarget> {
        match HealthReport::query(&mut ServerConnection::open(&self.target)?, &self.target) {
            Ok(health) => self.client_port(&health),
            Err(error) if error.is::<NotLarder>() => Err(error),
            // A user who may not run INFO can still administer the cluster through a client port.
            Err(_) => Ok(self.target.clone()),
        }
    }

    fn client_port(&self, health: &HealthReport) -> anyhow::Result<ServerTarget> {
        let Some(address) = &health.client_address else { return Ok(self.target.clone()) };
        if address.is_empty() {
            bail!("this is the gateway port of a node that has not joined; use its client port");
        }
        let node = target_at(&self.target, address)?;
        // A load balancer or a container often exposes nothing but the gateway port.
        ServerConnection::open_without_login(&ServerTarget { timeout: SHORT_TIMEOUT, ..node.clone() })
            .context("this is a gateway port, and the client port of its node is out of reach")?;
        Ok(node)
    }

    fn status(&self, json: bool) -> anyhow::Result<Output> {
        let health = HealthReport::query(&mut ServerConnection::open(&self.target)?, &self.target)?;
        let node = match self.client_port(&health) {
            Ok(node) => node,
            Err(_) if json => return Ok(health.output(health.render(true))),
            Err(why) => return Ok(health.output(format!("{}\nno details: {why:#}\n", health.render(false)))),
        };
        let report = ClusterReport::collect(&node)?;
        Ok(report.health.output(if json { render::json(&report) } else { render::text(&report) }))
    }

    fn drain(&self, node: &str, force: bool) -> anyhow::Result<String> {
        let target = self.node()?;
        let report = ClusterReport::collect(&target)?;
        let node = find_node(&report, node)?;
        let NodeEntry { id, address, .. } = node;
        let force = force.then_some("FORCE");
        change(&target, &Vec::from_iter(["CLUSTER", "DRAIN", id].into_iter().chain(force)))?;
        let effect = if node.is_absent { "is down, and the cluster forgets it" } else { "is draining" };
        Ok(format!("{id} at {address} {effect}; `larder cluster status` shows the progress\n"))
    }

    fn undrain(&self, node: Option<&str>) -> anyhow::Result<String> {
        let target = self.node()?;
        let id = match node {
            // The other nodes no longer list a node that has left, so ask the node itself.
            None => ServerConnection::open(&target)?.call_text(&["CLUSTER", "MYID"])?,
            Some(node) => find_node(&ClusterReport::collect(&target)?, node)?.id.clone(),
        };
        change(&target, &["CLUSTER", "UNDRAIN", &id])?;
        Ok(format!("{id} is no longer draining; `larder cluster status` shows the progress\n"))
    }

    fn recover(&self, force: bool) -> anyhow::Result<String> {
        let force = force.then_some("FORCE");
        change(&self.node()?, &Vec::from_iter(["CLUSTER", "RECOVER"].into_iter().chain(force)))?;
        Ok(String::from(
            "recovering the cluster from this node's slot table; `larder cluster status` shows the progress\n",
        ))
    }

    fn set_replicas(&self, count: u64) -> anyhow::Result<String> {
        change(&self.node()?, &["CLUSTER", "SET-REPLICAS", &count.to_string()])?;
        let replicas = counted(count, "replica");
        Ok(format!("each slot will have {replicas}; `larder cluster status` shows the progress\n"))
    }

    fn wait(&self, size: usize, limit: Duration) -> anyhow::Result<String> {
        let clock = Clock::system();
        loop {
            let why = match self.node().and_then(|node| ClusterReport::collect(&node)) {
                Ok(report) => match report.first_problem(size) {
                    Some(problem) => problem,
                    None => {
                        let nodes =
                            counted_with_verb(report.present_nodes() as u64, "node", "serves", "serve");
                        return Ok(format!("{nodes} all slots\n"));
                    }
                },
                Err(error) if error.is::<NotLarder>() => return Err(error),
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

/// Sends a command that changes the cluster, and waits for its outcome.
fn change(target: &ServerTarget, words: &[&str]) -> anyhow::Result<()> {
    let mut connection = ServerConnection::open(target)?;
    connection.limit_reads(CHANGE_TIMEOUT.max(target.timeout))?;
    connection.call(words).map(drop)
}

/// Finds a node by name with or without its port, by id, by a unique prefix of an id, or by address.
fn find_node<'a>(report: &'a ClusterReport, wanted: &str) -> anyhow::Result<&'a NodeEntry> {
    let fits = |node: &&NodeEntry| {
        let name = report.name_of(node);
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        !wanted.is_empty()
            && ([node.address.as_str(), name, host].contains(&wanted) || node.id.starts_with(wanted))
    };
    let mut fitting = report.nodes.iter().map(|(node, _)| node).filter(fits);
    match (fitting.next(), fitting.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => {
            bail!("unknown node '{wanted}'; use its name, its id, a unique prefix of it, or host:port")
        }
        (Some(_), Some(_)) => bail!("'{wanted}' fits several nodes; use more digits of the id"),
    }
}

#[cfg(test)]
mod tests {
    use super::find_node;
    use crate::cluster::collect::{self, ClusterReport, NodeReport};
    use crate::health::MemberHealth;

    #[test]
    fn nodes_are_found_by_name_id_prefix_or_address() {
        let nodes = collect::parse_nodes(
            "aa11 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-8191\n\
             aa22 10.0.0.2:7000@17000,two.example master - 0 0 1 connected 8192-16383\n",
        );
        let nodes = nodes.into_iter().map(|node| (node, Ok(NodeReport::default()))).collect();
        let mut report = ClusterReport { nodes, ..ClusterReport::default() };
        let named =
            MemberHealth { id: "aa22".to_owned(), name: "two:7000".to_owned(), ..MemberHealth::default() };
        report.health.members.push(named);
        let id_of = |name: &str| {
            find_node(&report, name).map(|node| node.id.as_str()).map_err(|error| error.to_string())
        };
        for name in ["aa22", "10.0.0.2:7000", "two:7000", "two"] {
            assert_eq!(id_of(name), Ok("aa22"), "{name}");
        }
        assert_eq!(id_of("aa1"), Ok("aa11"));
        assert!(id_of("aa").is_err_and(|why| why.contains("several")));
        assert!(id_of("bb").is_err_and(|why| why.contains("unknown node")));
        assert!(id_of("").is_err());
    }
}
