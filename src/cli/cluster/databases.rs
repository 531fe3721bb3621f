//! The databases 1 to 15 of a cluster: their report from CLUSTER DATABASES, and `larder cluster move-database`.

use crate::cluster::collect::{ClusterReport, map_of};
use crate::cluster::{change, find_node};
use larder_client::connection::{ServerConnection, text_of};
use larder_client::endpoint::ServerTarget;
use redis_protocol::resp2::types::OwnedFrame;

/// A database, as reported by one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseReport {
    pub database: u64,
    /// Id of the owner; empty if there is none.
    pub node: String,
    /// Id of the node that should own it.
    pub target: String,
    /// Ids of the replicas in sync.
    pub replicas: Vec<String>,
    /// Only the owner knows the size.
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
}

/// Asks a node for the databases that have been used.
pub fn query(connection: &mut ServerConnection) -> anyhow::Result<Vec<DatabaseReport>> {
    let OwnedFrame::Array(databases) = connection.call(&["CLUSTER", "DATABASES"])? else {
        return Ok(Vec::new());
    };
    Ok(databases.iter().filter_map(parse).collect())
}

fn parse(reply: &OwnedFrame) -> Option<DatabaseReport> {
    let OwnedFrame::Array(items) = reply else { return None };
    let replicas = items.chunks_exact(2).find(|pair| text_of(&pair[0]).as_deref() == Some("replicas"))?;
    let OwnedFrame::Array(replicas) = &replicas[1] else { return None };
    let fields = map_of(reply);
    let number = |name: &str| fields.get(name)?.parse().ok();
    Some(DatabaseReport {
        database: number("database")?,
        node: fields.get("node")?.clone(),
        target: fields.get("target")?.clone(),
        replicas: replicas.iter().filter_map(text_of).collect(),
        keys: number("keys"),
        bytes: number("bytes"),
    })
}

/// The databases as the contacted node knows them, with the sizes that their owners report.
pub fn with_sizes(report: &ClusterReport) -> Vec<DatabaseReport> {
    let answers = report.nodes.iter().filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?)));
    let known = answers.clone().filter(|(node, _)| node.myself).flat_map(|(_, answer)| &answer.databases);
    let with_size = |database: &DatabaseReport| {
        let owner = answers.clone().filter(|(node, _)| node.id == database.node);
        let own =
            owner.flat_map(|(_, answer)| &answer.databases).find(|own| own.database == database.database);
        DatabaseReport {
            keys: own.and_then(|own| own.keys),
            bytes: own.and_then(|own| own.bytes),
            ..database.clone()
        }
    };
    known.map(with_size).collect()
}

/// Starts the move of a database. Returns when the slot table has it, so that `larder cluster wait` may follow.
pub fn move_to(target: &ServerTarget, database: u64, node: &str) -> anyhow::Result<String> {
    let report = ClusterReport::collect(target)?;
    let node = find_node(&report, node)?;
    change(target, &["CLUSTER", "MOVE-DATABASE", &database.to_string(), &node.id])?;
    Ok(format!(
        "database {database} moves to {} at {}; `larder cluster status` shows the progress\n",
        node.id, node.address
    ))
}
