//! The nodes that the contacted one lists, and the way to their client ports.

use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};

use crate::health::{HealthInfo, HealthReport};
use crate::target::NotLarder;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// Maximum number of nodes queried concurrently.
const CONCURRENT_NODES_MAX: usize = 16;
/// Timeout of each step for a node that probably cannot be reached.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// A node in CLUSTER NODES.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeEntry {
    /// 40 hex digits.
    pub id: String,
    /// Host and port for clients.
    pub address: String,
    /// Whether it is the contacted node.
    pub myself: bool,
    /// Whether the slot table lists it as failed or stopped.
    pub is_absent: bool,
    /// Whether the contacted node does not hear from it.
    pub is_suspected: bool,
}

/// Asks a node at its client port for all nodes.
pub(crate) fn list(connection: &mut ServerConnection) -> anyhow::Result<Vec<NodeEntry>> {
    Ok(parse(&connection.call_text(&["CLUSTER", "NODES"])?))
}

/// Parses CLUSTER NODES; invalid lines are skipped.
fn parse(text: &str) -> Vec<NodeEntry> {
    let mut nodes = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [id, address, flags, _, _, _, _, _, ..] = words[..] else {
            continue;
        };
        let has_flag = |wanted: &str| flags.split(',').any(|flag| flag == wanted);
        nodes.push(NodeEntry {
            id: id.to_owned(),
            address: address.split('@').next().unwrap_or_default().to_owned(),
            myself: has_flag("myself"),
            is_absent: has_flag("fail"),
            is_suspected: has_flag("fail?"),
        });
    }
    nodes
}

/// Finds a node by name with or without its port, by id, by a unique prefix of an id, or by
/// address.
pub(crate) fn find(target: &ServerTarget, wanted: &str) -> anyhow::Result<NodeEntry> {
    let mut connection = ServerConnection::open(target)?;
    let nodes = list(&mut connection)?;
    let health = HealthInfo::query(&mut connection, target)?.report;
    choose(&nodes, &health, wanted).cloned()
}

/// The only node that fits. The report has the names.
fn choose<'a>(
    nodes: &'a [NodeEntry],
    health: &HealthReport,
    wanted: &str,
) -> anyhow::Result<&'a NodeEntry> {
    let fits = |node: &&NodeEntry| {
        let name = health.member(&node.id).map_or("", |member| &member.name);
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        !wanted.is_empty()
            && ([node.address.as_str(), name, host].contains(&wanted)
                || node.id.starts_with(wanted))
    };
    let mut fitting = nodes.iter().filter(fits);
    match (fitting.next(), fitting.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => {
            bail!(
                "unknown node '{wanted}'; use its name, its id, a unique prefix of it, or host:port"
            )
        }
        (Some(_), Some(_)) => bail!("'{wanted}' fits several nodes; use more digits of the id"),
    }
}

/// The client port of the server at `target`, which may be its gateway port.
pub(crate) fn contacted(target: &ServerTarget) -> anyhow::Result<ServerTarget> {
    match HealthInfo::query(&mut ServerConnection::open(target)?, target) {
        Ok(info) => client_port(target, &info),
        Err(error) if error.is::<NotLarder>() => Err(error),
        // A user who may not run INFO can still name a client port.
        Err(_) => Ok(target.clone()),
    }
}

/// The client port of the node that has sent this `INFO health` at `target`, which may be its
/// gateway port.
pub(crate) fn client_port(
    target: &ServerTarget,
    info: &HealthInfo,
) -> anyhow::Result<ServerTarget> {
    let Some(address) = &info.client_address else {
        return Ok(target.clone());
    };
    if address.is_empty() {
        bail!("this is the gateway port of a node that has not joined; use its client port");
    }
    let node = target_at(target, address)?;
    // A load balancer or a container often exposes nothing but the gateway port.
    ServerConnection::open_without_login(&ServerTarget {
        timeout: SHORT_TIMEOUT,
        ..node.clone()
    })
    .context("this is a gateway port, and the client port of its node is out of reach")?;
    Ok(node)
}

/// Calls `ask` with a connection to each node, several at a time. Returns the results in the order
/// of the nodes.
pub(crate) fn ask_each<T: Send>(
    target: &ServerTarget,
    nodes: &[NodeEntry],
    ask: impl Fn(&mut ServerConnection) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    let ask_node = |node: &NodeEntry| {
        // The contacted node may announce an address that this program cannot reach.
        let mut target = if node.myself {
            target.clone()
        } else {
            target_at(target, &node.address)?
        };
        if node.is_absent || node.is_suspected {
            target.timeout = SHORT_TIMEOUT;
        }
        ask(&mut ServerConnection::open(&target)?)
    };
    let mut results = Vec::new();
    for chunk in nodes.chunks(CONCURRENT_NODES_MAX) {
        thread::scope(|scope| {
            let queries: Vec<_> = chunk
                .iter()
                .map(|node| scope.spawn(|| ask_node(node)))
                .collect();
            for query in queries {
                results.push(query.join().unwrap_or_else(|_| Err(anyhow!("not queried"))));
            }
        });
    }
    results
}

/// The target with another `host:port`.
fn target_at(target: &ServerTarget, address: &str) -> anyhow::Result<ServerTarget> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port
        .parse()
        .map_err(|_| anyhow!("'{address}' is not an address"))?;
    Ok(target.at(host, port))
}

#[cfg(test)]
mod tests {
    use super::{choose, parse};
    use crate::health::HealthReport;
    use larder_hub::overview::model::NodeRow;

    #[test]
    fn invalid_lines_of_cluster_nodes_are_skipped() {
        let seen = parse(
            "aa 10.0.0.1:7000@17000,one.example myself,master - 0 0 4 connected 0-9 20\n\
             bb ::1:7001@17001 master,fail? - 0 0 0 disconnected\nnonsense\n",
        );
        let seen: Vec<_> = seen
            .iter()
            .map(|node| (node.address.as_str(), node.myself, node.is_suspected))
            .collect();
        assert_eq!(
            seen,
            [("10.0.0.1:7000", true, false), ("::1:7001", false, true)]
        );
    }

    #[test]
    fn nodes_are_found_by_name_id_prefix_or_address() {
        let nodes = parse(
            "aa11 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-8191\n\
             aa22 10.0.0.2:7000@17000,two.example master - 0 0 1 connected 8192-16383\n",
        );
        let named = NodeRow {
            id: "aa22".to_owned(),
            name: "two:7000".to_owned(),
            ..NodeRow::default()
        };
        let health = HealthReport {
            members: vec![named],
            ..HealthReport::default()
        };
        let id_of = |name: &str| {
            choose(&nodes, &health, name)
                .map(|node| node.id.as_str())
                .map_err(|error| error.to_string())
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
