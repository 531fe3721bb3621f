//! Collects the state of a cluster from all nodes: CLUSTER INFO, NODES, DATABASES and GETSLOTMIGRATIONS, INFO and
//! CONFIG GET.

use crate::cluster::databases::{self, DatabaseReport};
use crate::health::{HealthReport, MemberHealth};
use anyhow::anyhow;
use larder_base::slot::SLOT_COUNT;
use larder_client::connection::{Fields, ServerConnection, text_of};
use larder_client::endpoint::ServerTarget;
use larder_cluster::forecast::Shortfall;
use larder_cluster::health::{Health, Verdict};
use redis_protocol::resp2::types::OwnedFrame;
use std::thread;
use std::time::Duration;

/// Maximum number of nodes queried concurrently.
const CONCURRENT_NODES_MAX: usize = 16;
/// Timeout of each step for a node that probably cannot be reached.
pub const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// A node in CLUSTER NODES.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeEntry {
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
    /// Slot ranges, such as `0-5460`.
    pub ranges: Vec<String>,
    pub slots: usize,
}

/// A node's report about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    pub info: Fields,
    /// `None` if the node does not serve.
    pub keys: Option<u64>,
    /// Memory that counts towards `maxmemory`.
    pub memory_bytes: Option<u64>,
    /// Empty if the user may not read them.
    pub parameters: Fields,
    /// Migrations with this node as source.
    pub migrations: Vec<MigrationReport>,
    /// Empty if the user may not read them.
    pub databases: Vec<DatabaseReport>,
}

/// A slot migration, as reported by its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationReport {
    pub id: String,
    /// First and last slot.
    pub slots: String,
    /// Node id.
    pub source: String,
    /// Node id.
    pub target: String,
    /// Sent so far.
    pub keys: u64,
    pub keys_total: u64,
    pub elapsed_ms: u64,
}

impl MigrationReport {
    /// Remaining time at the present rate; `None` before the first key.
    pub fn left_ms(&self) -> Option<u64> {
        let rest = self.keys_total.saturating_sub(self.keys);
        self.elapsed_ms.saturating_mul(rest).checked_div(self.keys)
    }
}

/// The state of a whole cluster.
#[derive(Debug, Default)]
pub struct ClusterReport {
    /// CLUSTER INFO of the contacted node.
    pub info: Fields,
    /// Each node with its report, or the reason why there is none.
    pub nodes: Vec<(NodeEntry, anyhow::Result<NodeReport>)>,
    /// The verdict of the contacted node.
    pub health: HealthReport,
}

impl ClusterReport {
    /// Queries the target, then all nodes in its list.
    pub fn collect(target: &ServerTarget) -> anyhow::Result<Self> {
        let mut connection = ServerConnection::open(target)?;
        let info = cluster_info(&mut connection)?;
        let seen = parse_nodes(&connection.call_text(&["CLUSTER", "NODES"])?);
        let health = HealthReport::query(&mut connection, target)?;
        let answers = at_each_node(target, &seen, query);
        Ok(Self { info, nodes: seen.into_iter().zip(answers).collect(), health })
    }

    /// The name of a node; empty if it is no member.
    pub fn name_of(&self, node: &NodeEntry) -> &str {
        self.health.member(&node.id).map_or("", |member| &member.name)
    }

    /// The nodes that have stopped for a restart or are about to, each with its progress in words.
    pub fn restarting(&self) -> impl Iterator<Item = (&MemberHealth, String)> {
        self.nodes.iter().filter_map(|(node, node_report)| {
            let member = self.health.member(&node.id).filter(|member| member.is_restarting())?;
            Some(match node_report {
                Ok(node_report) => (member, node_state(&node_report.info)),
                Err(why) => (member, format!("not reachable yet: {why:#}")),
            })
        })
    }

    /// Number of nodes that are not absent.
    pub fn present_nodes(&self) -> usize {
        self.nodes.iter().filter(|(node, _)| !node.is_absent).count()
    }

    /// A field of the contacted node's CLUSTER INFO; empty if it is missing.
    pub fn field(&self, name: &str) -> &str {
        self.info.get(name).map_or("", String::as_str)
    }

    /// A count in the contacted node's CLUSTER INFO; 0 if it is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.field(name).parse().unwrap_or(0)
    }

    /// All migrations in progress.
    pub fn migrations(&self) -> impl Iterator<Item = &MigrationReport> {
        self.nodes
            .iter()
            .filter_map(|(_, node_report)| node_report.as_ref().ok())
            .flat_map(|node_report| &node_report.migrations)
    }

    /// Whether the cluster replicates its slots.
    pub fn has_replicas(&self) -> bool {
        !matches!(self.field("cluster_replicas"), "" | "0")
    }

    /// The keys of a node that will not fit into the others if it leaves, by the forecast of the contacted node.
    pub fn shortfall(&self, leaving: &NodeEntry) -> Option<Shortfall> {
        self.health.member(&leaving.id)?.shortfall
    }

    /// Number of nodes with the contacted node's slot table, including itself.
    pub fn nodes_with_same_table(&self) -> usize {
        let table = |info: &Fields| {
            ["cluster_generation", "cluster_table_version", "cluster_table_digest"]
                .map(|name| info.get(name).cloned())
        };
        let own = table(&self.info);
        self.nodes
            .iter()
            .filter(|(_, node_report)| {
                node_report.as_ref().is_ok_and(|node_report| table(&node_report.info) == own)
            })
            .count()
    }

    /// The first reason why fewer than `size` nodes serve, why the forecast of one of them has unfinished work, or
    /// why the verdict is not `ok` although all nodes are present.
    pub fn first_problem(&self, size: usize) -> Option<String> {
        if self.field("cluster_state") != "ok" {
            let why = [self.field("cluster_node_state"), self.field("cluster_node_state_reason")].join(" ");
            return Some(format!("the contacted node is not serving: {}", why.trim()));
        }
        if self.present_nodes() < size {
            return Some(format!("{} of {size} nodes have joined", self.present_nodes()));
        }
        let version = self.field("cluster_table_version");
        let mut unfinished = None;
        for (node, node_report) in self.nodes.iter().filter(|(node, _)| !node.is_absent) {
            let node_report = match node_report {
                Err(why) => return Some(format!("{}: {why:#}", node.address)),
                Ok(node_report) => node_report,
            };
            let field = |name: &str| node_report.info.get(name).map_or("", String::as_str);
            if field("cluster_state") != "ok" {
                return Some(format!(
                    "{} is not serving: its state is {}",
                    node.address,
                    field("cluster_node_state")
                ));
            }
            if field("cluster_table_version") != version {
                return Some(format!("{} has a different version of the slot table", node.address));
            }
            unfinished =
                unfinished.or(Some(field("cluster_unfinished_work")).filter(|work| !work.is_empty()));
        }
        if let Some(work) = unfinished {
            return Some(work.to_owned());
        }
        // A script may ask for the status next. With an absent node, the verdict stays degraded until it is replaced.
        let Health { verdict, reason, .. } = &self.health.health;
        (*verdict != Verdict::Ok && self.present_nodes() == self.nodes.len()).then(|| reason.clone())
    }
}

/// The state of a node with its reason, from the node's CLUSTER INFO. It completes "the node is".
pub fn node_state(info: &Fields) -> String {
    let field = |name: &str| info.get(name).map_or("", String::as_str);
    let state = match field("cluster_node_state") {
        "discovering" => "looking for its cluster",
        "lease_expired" => "without a quorum",
        "left" => "no longer a member",
        state => state,
    };
    match (state, field("cluster_node_state_reason")) {
        (state, "") => state.to_owned(),
        // A node has no state in the cluster before it has loaded its snapshot.
        ("standalone", progress) => progress.to_owned(),
        (state, reason) => format!("{state}: {reason}"),
    }
}

/// Calls `ask` with a connection to each node, several at a time. Returns the results in the order of the nodes.
pub fn at_each_node<T: Send>(
    target: &ServerTarget,
    nodes: &[NodeEntry],
    ask: impl Fn(&mut ServerConnection) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    let ask_node = |node: &NodeEntry| {
        // The contacted node may announce an address that this program cannot reach.
        let mut target = if node.myself { target.clone() } else { target_at(target, &node.address)? };
        if node.is_absent || node.is_suspected {
            target.timeout = SHORT_TIMEOUT;
        }
        ask(&mut ServerConnection::open(&target)?)
    };
    let mut results = Vec::new();
    for chunk in nodes.chunks(CONCURRENT_NODES_MAX) {
        thread::scope(|scope| {
            let queries: Vec<_> = chunk.iter().map(|node| scope.spawn(|| ask_node(node))).collect();
            let joined = queries.into_iter().map(|query| query.join());
            results.extend(joined.map(|result| result.unwrap_or_else(|_| Err(anyhow!("not queried")))));
        });
    }
    results
}

/// The target with another `host:port`.
pub fn target_at(target: &ServerTarget, address: &str) -> anyhow::Result<ServerTarget> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse().map_err(|_| anyhow!("'{address}' is not an address"))?;
    Ok(target.at(host, port))
}

/// Fields of CLUSTER INFO and INFO cluster. Only INFO has values with colons, since clients split CLUSTER INFO at
/// each colon.
fn cluster_info(connection: &mut ServerConnection) -> anyhow::Result<Fields> {
    let mut info = connection.call_fields(&["CLUSTER", "INFO"])?;
    info.extend(connection.call_fields(&["INFO", "cluster"])?);
    Ok(info)
}

fn query(connection: &mut ServerConnection) -> anyhow::Result<NodeReport> {
    let info = cluster_info(connection)?;
    let migrations = parse_migrations(&connection.call(&["CLUSTER", "GETSLOTMIGRATIONS"])?);
    // A node without a lease rejects DBSIZE, and its chart of errors would show that.
    let has_lease = info.get("cluster_lease_ms").is_some_and(|left_ms| left_ms != "0");
    let keys = if has_lease { connection.call_text(&["DBSIZE"]).ok() } else { None };
    let keys = keys.and_then(|keys| keys.parse().ok());
    let memory = connection.call_fields(&["INFO", "memory"])?;
    let memory_bytes = memory.get("used_memory").and_then(|bytes| bytes.parse().ok());
    let parameters = connection.call(&["CONFIG", "GET", "*"]).map(|reply| map_of(&reply)).unwrap_or_default();
    let databases = databases::query(connection).unwrap_or_default();
    Ok(NodeReport { info, keys, memory_bytes, parameters, migrations, databases })
}

/// Parses CLUSTER NODES; invalid lines are skipped.
pub fn parse_nodes(text: &str) -> Vec<NodeEntry> {
    text.lines().filter_map(parse_node).collect()
}

fn parse_node(line: &str) -> Option<NodeEntry> {
    let words: Vec<&str> = line.split(' ').collect();
    let [id, address, flags, _, _, _, _, _, ranges @ ..] = words.as_slice() else { return None };
    let slots = |range: &&str| {
        let (start, end) = range.split_once('-').unwrap_or((range, range));
        let start: usize = start.parse().ok()?;
        let end: usize = end.parse().ok()?;
        (start <= end && end < SLOT_COUNT).then(|| end - start + 1)
    };
    Some(NodeEntry {
        id: (*id).to_owned(),
        address: address.split('@').next().unwrap_or_default().to_owned(),
        myself: flags.split(',').any(|flag| flag == "myself"),
        is_absent: flags.split(',').any(|flag| flag == "fail"),
        is_suspected: flags.split(',').any(|flag| flag == "fail?"),
        slots: ranges.iter().filter_map(slots).sum(),
        ranges: ranges.iter().map(|range| (*range).to_owned()).collect(),
    })
}

/// Outgoing migrations; the source of an incoming one reports it.
fn parse_migrations(reply: &OwnedFrame) -> Vec<MigrationReport> {
    let OwnedFrame::Array(migrations) = reply else { return Vec::new() };
    migrations.iter().filter_map(parse_migration).collect()
}

/// The names and values in an array; empty for another reply.
pub fn map_of(reply: &OwnedFrame) -> Fields {
    let OwnedFrame::Array(items) = reply else { return Fields::new() };
    items.chunks_exact(2).filter_map(|pair| text_of(&pair[0]).zip(text_of(&pair[1]))).collect()
}

fn parse_migration(reply: &OwnedFrame) -> Option<MigrationReport> {
    let fields = map_of(reply);
    let text = |name: &str| fields.get(name).cloned().unwrap_or_default();
    let number = |name: &str| fields.get(name).and_then(|value| value.parse().ok()).unwrap_or(0);
    (text("operation") == "EXPORT").then(|| MigrationReport {
        id: text("name"),
        slots: text("slot_ranges"),
        source: text("source_node"),
        target: text("target_node"),
        keys: number("keys"),
        keys_total: number("keys_total"),
        elapsed_ms: number("elapsed_ms"),
    })
}

#[cfg(test)]
mod tests {
    use super::{ClusterReport, Health, MigrationReport, NodeEntry, NodeReport, Verdict, parse_nodes};

    #[test]
    fn invalid_lines_of_cluster_nodes_are_skipped() {
        let seen = parse_nodes(
            "aa 10.0.0.1:7000@17000,one.example myself,master - 0 0 4 connected 0-9 20\n\
             bb ::1:7001@17001 master,fail? - 0 0 0 disconnected\nnonsense\n",
        );
        assert_eq!(seen.len(), 2);
        assert_eq!((seen[0].address.as_str(), seen[0].myself, seen[0].slots), ("10.0.0.1:7000", true, 11));
        assert_eq!((seen[1].address.as_str(), seen[1].myself, seen[1].slots), ("::1:7001", false, 0));
    }

    #[test]
    fn remaining_time_follows_the_rate_so_far() {
        let mut migration = MigrationReport { keys_total: 300, elapsed_ms: 50, ..MigrationReport::default() };
        assert_eq!(migration.left_ms(), None);
        migration.keys = 100;
        assert_eq!(migration.left_ms(), Some(100));
    }

    #[test]
    fn a_cluster_is_complete_when_every_node_serves_one_table() {
        let info = |text: &str| larder_client::connection::fields_of(text);
        let good = "cluster_state:ok\r\ncluster_table_version:4\r\ncluster_unfinished_work:\r\n";
        let node_report = |text: &str| Ok(NodeReport { info: info(text), ..NodeReport::default() });
        let mut report = ClusterReport {
            info: info(good),
            nodes: vec![(NodeEntry::default(), node_report(good))],
            ..ClusterReport::default()
        };
        report.health.health = Health::new(Verdict::Degraded, "one is not heard", "");
        assert_eq!(report.first_problem(1).as_deref(), Some("one is not heard"));
        report.health.health.verdict = Verdict::Ok;
        assert_eq!(report.first_problem(1), None);
        assert!(report.first_problem(2).is_some_and(|why| why.contains("1 of 2 nodes")));
        assert_eq!(report.nodes_with_same_table(), 1);
        report.nodes.push((NodeEntry::default(), Err(anyhow::anyhow!("gone"))));
        assert_eq!(report.nodes_with_same_table(), 1, "a node without a report does not count");
        assert!(report.first_problem(2).is_some_and(|why| why.contains("gone")));
        report.nodes[1].1 = node_report("cluster_state:ok\r\ncluster_table_version:3\r\n");
        assert!(report.first_problem(2).is_some_and(|why| why.contains("a different version")));
        assert_eq!(report.nodes_with_same_table(), 1);
        report.nodes[1].1 = node_report(good);
        assert_eq!((report.first_problem(2), report.nodes_with_same_table()), (None, 2));
        report
            .nodes
            .push((NodeEntry { is_absent: true, ..NodeEntry::default() }, Err(anyhow::anyhow!("gone"))));
        report.health.health.verdict = Verdict::Degraded;
        assert_eq!(report.first_problem(2), None);
        assert!(report.first_problem(3).is_some_and(|why| why.contains("2 of 3 nodes")));
        report.nodes[1].1 = node_report(&format!("{good}cluster_unfinished_work:7 slots are misplaced\r\n"));
        assert_eq!(report.first_problem(2).as_deref(), Some("7 slots are misplaced"));
    }
}
