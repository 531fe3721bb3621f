//! The parameters of all nodes: `larder cluster config set`, and the differences that the status shows.

use std::collections::BTreeMap;

use anyhow::bail;

use crate::cluster::collect::{ClusterReport, at_each_node, parse_nodes};
use larder_base::text::counted;
use larder_client::connection::ServerConnection;
use larder_client::endpoint::ServerTarget;
use larder_config::params::PARAMS;

/// A parameter that has several values in the cluster.
pub struct Difference<'a> {
    pub name: &'static str,
    /// The addresses of the nodes, by their value.
    pub values: BTreeMap<&'a str, Vec<&'a str>>,
}

/// The parameters that differ between the nodes that have answered, except for those that belong to one node.
pub fn differences(report: &ClusterReport) -> Vec<Difference<'_>> {
    let mut differences = Vec::new();
    for name in PARAMS.iter().filter(|param| !param.is_per_node()).map(|param| param.name) {
        let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (node, node_report) in &report.nodes {
            if let Some(value) = node_report.as_ref().ok().and_then(|known| known.parameters.get(name)) {
                values.entry(value).or_default().push(&node.address);
            }
        }
        if values.len() > 1 {
            differences.push(Difference { name, values });
        }
    }
    differences
}

/// Runs CONFIG SET with these names and values at all nodes. Returns the text to print.
///
/// # Errors
/// The contacted node refuses the change, and nothing has changed. Or other nodes lack it, which the error names.
pub fn set(target: &ServerTarget, pairs: &[String]) -> anyhow::Result<String> {
    if !pairs.len().is_multiple_of(2) {
        bail!("expected pairs of a name and a value; put a value of several words in quotes");
    }
    let words: Vec<&str> = ["CONFIG", "SET"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
    let mut connection = ServerConnection::open(target)?;
    let mut others = parse_nodes(&connection.call_text(&["CLUSTER", "NODES"])?);
    let count = others.len();
    others.retain(|node| !node.myself);
    connection.call(&words)?;
    let results = at_each_node(target, &others, |connection| connection.call(&words));
    let failures: Vec<String> = others
        .iter()
        .zip(results)
        .filter_map(|(node, result)| Some(format!("{} ({:#})", node.address, result.err()?)))
        .collect();
    if !failures.is_empty() {
        bail!("changed at {} of {count} nodes, but not at {}", count - failures.len(), failures.join(", "));
    }
    Ok(format!("changed at {}\n", counted(count as u64, "node")))
}
