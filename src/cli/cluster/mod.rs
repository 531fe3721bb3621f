//! `larder cluster status`, `drain`, `undrain`, `recover`, `replicas` and `wait`: cluster administration through the
//! nodes' client ports.
//!
//! Flags name one node, which lists the others. A node that does not answer is shown with its error; the command
//! continues.

mod collect;
mod render;

use crate::base::clock::Clock;
use crate::cli::cluster::collect::{ClusterReport, NodeEntry};
use crate::client::connection::ServerConnection;
use crate::client::endpoint::ServerTarget;
use std::thread;
use std::time::Duration;

/// Interval of status queries in `wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A subcommand and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterTask {
    /// Prints the state of the cluster.
    Status { json: bool },
    /// Migrates a node's slots away and removes it.
    Drain {
        /// Id, unique prefix of it, or address.
        node: String,
        /// Drains the node even if some of its keys do not fit into the others.
        force: bool,
    },
    /// Cancels a drain; a node that has left joins again.
    Undrain {
        /// As for a drain; `None` for the contacted node.
        node: Option<String>,
    },
    /// Recovers the cluster from the contacted node's slot table.
    Recover,
    /// Sets the number of replicas of each slot.
    SetReplicas { count: u64 },
    /// Waits until at least `size` nodes serve, slots are balanced, and no replica is missing.
    Wait { size: usize, limit: Duration },
}

/// A subcommand and the node to contact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterCommand {
    pub target: ServerTarget,
    pub task: ClusterTask,
}

impl ClusterCommand {
    /// Runs the subcommand. Returns the text to print; the error is one line for the user.
    pub fn run(&self) -> Result<String, String> {
        self.execute().map_err(|error| match error.contains("cluster support disabled") {
            true => format!("{error}; start the server with --cluster-enabled yes"),
            false => error,
        })
    }

    fn execute(&self) -> Result<String, String> {
        match &self.task {
            ClusterTask::Status { json } => {
                let mut report = ClusterReport::collect(&self.target)?;
                report.query_restarting(&self.target);
                Ok(if *json { render::json(&report) } else { render::text(&report) })
            }
            ClusterTask::Drain { node, force } => self.drain(node, *force),
            ClusterTask::Undrain { node } => self.undrain(node.as_deref()),
            ClusterTask::Recover => self.recover(),
            ClusterTask::SetReplicas { count } => self.set_replicas(*count),
            ClusterTask::Wait { size, limit } => self.wait(*size, *limit),
        }
    }

    fn drain(&self, node: &str, force: bool) -> Result<String, String> {
        let mut connection = ServerConnection::open(&self.target)?;
        let nodes = collect::parse_nodes(&connection.call_text(&["CLUSTER", "NODES"])?);
        let node = find_node(&nodes, node)?;
        let NodeEntry { id, address, .. } = node;
        if !force && let Some(shortfall) = ClusterReport::collect(&self.target)?.shortfall(node) {
            return Err(format!("{id} at {address} was not drained: {shortfall}, or use --force"));
        }
        connection.call(&["CLUSTER", "DRAIN", id])?;
        Ok(format!("{id} at {address} is draining; `larder cluster status` shows the progress\n"))
    }

    fn undrain(&self, node: Option<&str>) -> Result<String, String> {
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

    fn recover(&self) -> Result<String, String> {
        ServerConnection::open(&self.target)?.call(&["CLUSTER", "RECOVER", "FORCE"])?;
        Ok(String::from(
            "recovering the cluster from this node's slot table; `larder cluster status` shows the progress\n",
        ))
    }

    fn set_replicas(&self, count: u64) -> Result<String, String> {
        let count = count.to_string();
        ServerConnection::open(&self.target)?.call(&["CLUSTER", "SET-REPLICAS", &count])?;
        Ok(format!("each slot will have {count} replicas; `larder cluster status` shows the progress\n"))
    }

    fn wait(&self, size: usize, limit: Duration) -> Result<String, String> {
        let clock = Clock::system();
        loop {
            let result = ClusterReport::collect(&self.target)
                .and_then(|report| report.first_problem(size).map_or(Ok(report.nodes.len()), Err));
            let why = match result {
                Ok(nodes) => return Ok(format!("{nodes} nodes serve all slots\n")),
                Err(why) => why,
            };
            if u128::from(clock.mono_ns()) >= limit.as_nanos() {
                return Err(format!("timeout after {} s: {why}", limit.as_secs()));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Finds a node by id, unique prefix of an id, or address.
fn find_node<'a>(nodes: &'a [NodeEntry], name: &str) -> Result<&'a NodeEntry, String> {
    let fits = |node: &&NodeEntry| node.address == name || (!name.is_empty() && node.id.starts_with(name));
    let mut fitting = nodes.iter().filter(fits);
    match (fitting.next(), fitting.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => Err(format!("unknown node '{name}'; use its id, a unique prefix of it, or host:port")),
        (Some(_), Some(_)) => Err(format!("'{name}' is a prefix of several node ids; use more digits")),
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
        let id_of = |name: &str| find_node(&nodes, name).map(|node| node.id.as_str());
        assert_eq!(id_of("aa22"), Ok("aa22"));
        assert_eq!(id_of("aa1"), Ok("aa11"));
        assert_eq!(id_of("10.0.0.2:7000"), Ok("aa22"));
        assert!(id_of("aa").is_err_and(|why| why.contains("several")));
        assert!(id_of("bb").is_err_and(|why| why.contains("unknown node")));
        assert!(id_of("").is_err());
    }
}
