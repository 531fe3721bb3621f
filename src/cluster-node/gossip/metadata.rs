//! Metadata that a node publishes by gossip, and its encoding. Pure.
//!
//! Values of other nodes are untrusted, as they appear in replies to clients and in logs. One
//! invalid value makes the node invalid, and gossip ignores it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use larder_base::limits::GOSSIP_VALUE_MAX_BYTES;
use larder_base::slot::SpreadDatabase;
use larder_cluster_rules::health::{Bottleneck, TimeoutAdvice};
use larder_cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder_cluster_rules::node_removal::{KeyCount, NodeMemory};
use larder_cluster_rules::slot_table::TableVersion;
use larder_hub::stats::cluster::{Counters, NodeTotals};

/// Metadata of a node, except its id and incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeMetadata {
    /// The address for clients, if it differs from the node's own address.
    pub client_ip: Option<IpAddr>,
    pub client_port: u16,
    /// May be empty.
    pub client_hostname: String,
    /// 0 without a gateway.
    pub gateway_port: u16,
    /// 0 without a Sentinel port.
    pub sentinel_port: u16,
    /// Address or name for clients outside the cluster's network; may be empty.
    pub external_host: String,
    pub external_port: u16,
    /// Failure domain; may be empty.
    pub zone: String,
    /// Share of the slots relative to other nodes; 0 for none.
    pub weight: u64,
    pub lease_ms: u32,
    /// See [`Member::name`](larder_cluster_rules::slot_table::Member::name).
    pub name: String,
    pub has_dir: bool,
    /// Its `cluster-spread-database`.
    pub spread: SpreadDatabase,
    pub table_generation: u64,
    pub table_version: TableVersion,
    /// Not bootstrapped while the node belongs to no cluster.
    pub cluster: ClusterId,
    /// The node cannot write its Raft state. It may still serve slots.
    pub cannot_vote: bool,
    pub timeout_advice: Option<TimeoutAdvice>,
    /// The voters that this node, as the leader, finds too far away for a quorum.
    pub distant_voters: Vec<NodeId>,
    /// Other nodes forecast with it whether their keys will fit.
    pub memory: NodeMemory,
    /// Other nodes estimate with it the keys that are moved or lost.
    pub key_count: KeyCount,
    /// The same for the whole databases that the node owns, by their numbers.
    pub database_keys: BTreeMap<usize, u64>,
    /// The memory of these databases, by which the leader relieves crowded nodes.
    pub database_bytes: BTreeMap<usize, u64>,
    /// The node's part of what INFO shows at a gateway.
    pub totals: NodeTotals,
    /// The counters of the whole cluster, as far as the node knows them.
    pub cluster_counters: Counters,
    /// Number of the last step of its wall clock while that is recent, and 0 afterwards. `None`
    /// before the first one.
    pub clock_step: Option<u64>,
}

/// Keys of the node's identity.
const ID: &str = "id";
const INCARNATION: &str = "inc";

impl NodeMetadata {
    /// Encodes the metadata as gossip values. No key is ever removed, so that each value replaces
    /// its previous version. The identity is last: once it has arrived, the others have, too.
    pub fn encode(&self, id: NodeId, incarnation: u64) -> Vec<(String, String)> {
        let text = |key: &str, value: String| (key.to_owned(), value);
        let flag = |key: &str, is_set: bool| {
            text(
                key,
                if is_set {
                    "yes".to_owned()
                } else {
                    String::new()
                },
            )
        };

        let advice = self
            .timeout_advice
            .map(|advice| format!("{}:{}", advice.bottleneck.name(), advice.timeout_ms));
        let distant = self.distant_voters.iter().map(|id| format!("{id};"));

        let mut values = vec![
            text(
                "ip",
                self.client_ip.map(|ip| ip.to_string()).unwrap_or_default(),
            ),
            text("port", self.client_port.to_string()),
            text("host", self.client_hostname.clone()),
            text("gw", self.gateway_port.to_string()),
            text("sentinel", self.sentinel_port.to_string()),
            text("ohost", self.external_host.clone()),
            text("oport", self.external_port.to_string()),
            text("zone", self.zone.clone()),
            text("weight", self.weight.to_string()),
            text("lease", self.lease_ms.to_string()),
            text("name", self.name.clone()),
            flag("dir", self.has_dir),
            text("spread", self.spread.number().to_string()),
            text(
                "table",
                join(&[self.table_generation, self.table_version.0]),
            ),
            text(
                "cluster",
                if self.cluster.is_bootstrapped() {
                    self.cluster.to_string()
                } else {
                    String::new()
                },
            ),
            flag("voteless", self.cannot_vote),
            text("slow", advice.unwrap_or_default()),
            text("distant", distant.collect()),
            text(
                "memory",
                join(&[self.memory.used_bytes, self.memory.limit_bytes]),
            ),
            text("keys", join(&[self.key_count.keys, self.key_count.slots])),
            text("dbkeys", join_by_database(&self.database_keys)),
            text("dbsizes", join_by_database(&self.database_bytes)),
            text("bytes", join(&self.totals.memory)),
            // The node's own counters must arrive before the total that includes them.
            text("counts", join(&self.totals.counters)),
            text("allcounts", join(&self.cluster_counters)),
        ];

        for (db, keys) in self.totals.databases.iter().enumerate() {
            values.push((format!("db{db}"), join(keys)));
        }
        values.extend(self.clock_step.map(|step| text("step", step.to_string())));
        values.extend([
            text(INCARNATION, incarnation.to_string()),
            text(ID, id.to_string()),
        ]);
        values
    }
}

fn join(numbers: &[u64]) -> String {
    Vec::from_iter(numbers.iter().map(u64::to_string)).join(":")
}

/// Reads the result of [`join`].
fn split<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = text.split(':').map(|part| part.parse().ok()).collect();
    numbers?.try_into().ok()
}

/// Reason that the values of a node cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataError {
    /// Some values have not arrived yet.
    Incomplete,
    Malformed,
}

/// Decodes the values of a node.
pub fn decode<'a>(
    values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(NodeId, u64, NodeMetadata), MetadataError> {
    let mut member = NodeMetadata::default();
    let mut id = None;
    let mut incarnation = None;
    for (key, value) in values {
        if !is_safe_text(value) {
            return Err(MetadataError::Malformed);
        }
        match key {
            ID => id = Some(NodeId::parse(value.as_bytes()).ok_or(MetadataError::Malformed)?),
            INCARNATION => incarnation = Some(value.parse().map_err(|_| MetadataError::Malformed)?),
            _ => member.set(key, value).ok_or(MetadataError::Malformed)?,
        }
    }
    match (id, incarnation) {
        (Some(id), Some(incarnation)) => Ok((id, incarnation, member)),
        _ => Err(MetadataError::Incomplete),
    }
}

impl NodeMetadata {
    /// Sets one value. Unknown keys belong to later versions.
    fn set(&mut self, key: &str, value: &str) -> Option<()> {
        match key {
            "ip" if value.is_empty() => self.client_ip = None,
            "ip" => self.client_ip = Some(value.parse().ok()?),
            "port" => self.client_port = value.parse().ok()?,
            "host" => self.client_hostname = value.to_owned(),
            "gw" => self.gateway_port = value.parse().ok()?,
            "sentinel" => self.sentinel_port = value.parse().ok()?,
            "ohost" => self.external_host = value.to_owned(),
            "oport" => self.external_port = value.parse().ok()?,
            "zone" => self.zone = value.to_owned(),
            "weight" => self.weight = value.parse().ok()?,
            "lease" => self.lease_ms = value.parse().ok()?,
            "name" => self.name = value.to_owned(),
            "dir" => self.has_dir = !value.is_empty(),
            "spread" => self.spread = SpreadDatabase::new(value.parse().ok()?)?,
            "table" => [self.table_generation, self.table_version.0] = split(value)?,
            "cluster" if value.is_empty() => self.cluster = ClusterId(0),
            "cluster" => self.cluster = ClusterId(u128::from_str_radix(value, 16).ok()?),
            "voteless" => self.cannot_vote = !value.is_empty(),
            "slow" if value.is_empty() => self.timeout_advice = None,
            "slow" => {
                let (name, timeout_ms) = value.split_once(':')?;
                self.timeout_advice = Some(TimeoutAdvice {
                    bottleneck: Bottleneck::ALL
                        .into_iter()
                        .find(|part| part.name() == name)?,
                    timeout_ms: timeout_ms.parse().ok()?,
                });
            }
            "distant" => {
                for id in value.split_terminator(';') {
                    self.distant_voters.push(NodeId::parse(id.as_bytes())?);
                }
            }
            "step" => self.clock_step = Some(value.parse().ok()?),
            "keys" => [self.key_count.keys, self.key_count.slots] = split(value)?,
            "dbkeys" => self.database_keys = split_by_database(value)?,
            "dbsizes" => self.database_bytes = split_by_database(value)?,
            "memory" => [self.memory.used_bytes, self.memory.limit_bytes] = split(value)?,
            "bytes" => self.totals.memory = split(value)?,
            "counts" => self.totals.counters = split(value)?,
            "allcounts" => self.cluster_counters = split(value)?,
            _ => {
                if let Some(Ok(db)) = key.strip_prefix("db").map(str::parse::<usize>) {
                    *self.totals.databases.get_mut(db)? = split(value)?;
                }
            }
        }
        Some(())
    }
}

/// Whether `value` is short and has no separators, so that replies such as `CLUSTER NODES` stay
/// parseable.
pub fn is_safe_text(value: &str) -> bool {
    let is_safe =
        |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b',' | b'"' | b'\'' | b'\\' | b'=');
    value.len() <= GOSSIP_VALUE_MAX_BYTES && value.bytes().all(is_safe)
}

/// A node as gossip sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMetadata {
    pub id: NodeId,
    pub incarnation: u64,
    pub peer_addr: SocketAddr,
    /// A hint: leases decide whether a node is dead.
    pub alive: bool,
    pub metadata: NodeMetadata,
}

impl PeerMetadata {
    /// The process that gossip sees.
    pub(crate) fn process(&self) -> NodeProcess {
        NodeProcess {
            id: self.id,
            incarnation: self.incarnation,
        }
    }

    /// The address for clients.
    pub fn client_addr(&self) -> SocketAddr {
        let ip = self.metadata.client_ip.unwrap_or(self.peer_addr.ip());
        SocketAddr::new(ip, self.metadata.client_port)
    }
}

fn join_by_database(numbers: &BTreeMap<usize, u64>) -> String {
    numbers
        .iter()
        .map(|(db, number)| format!("{db}:{number};"))
        .collect()
}

fn split_by_database(text: &str) -> Option<BTreeMap<usize, u64>> {
    let parse = |item: &str| {
        let (db, number) = item.split_once(':')?;
        Some((db.parse().ok()?, number.parse().ok()?))
    };
    text.split_terminator(';').map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::{Bottleneck, MetadataError, NodeMetadata, TimeoutAdvice, decode};
    use larder_base::rng::Rng;
    use larder_base::slot::SpreadDatabase;
    use larder_cluster_rules::id::{ClusterId, NodeId};
    use larder_cluster_rules::node_removal::{KeyCount, NodeMemory};
    use larder_cluster_rules::slot_table::TableVersion;
    use larder_hub::stats::cluster::NodeTotals;

    fn read(values: &[(String, String)]) -> Result<(NodeId, u64, NodeMetadata), MetadataError> {
        decode(
            values
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str())),
        )
    }

    #[test]
    fn metadata_survives_a_round_trip() {
        let id = NodeId::random(&mut Rng::seeded(1));
        let member = NodeMetadata {
            client_ip: Some([192, 0, 2, 1].into()),
            client_port: 6379,
            client_hostname: "a.example".to_owned(),
            gateway_port: 6380,
            sentinel_port: 26379,
            external_host: "198.51.100.7".to_owned(),
            external_port: 7001,
            zone: "west-1".to_owned(),
            weight: 1 << 40,
            lease_ms: 500,
            name: "cache-2:6379".to_owned(),
            has_dir: true,
            spread: SpreadDatabase::new(15).expect("a database"),
            table_generation: 2,
            table_version: TableVersion(77),
            cluster: ClusterId(5),
            cannot_vote: true,
            timeout_advice: Some(TimeoutAdvice {
                bottleneck: Bottleneck::Disk,
                timeout_ms: 1_500,
            }),
            distant_voters: vec![id, NodeId::default()],
            memory: NodeMemory {
                used_bytes: 3,
                limit_bytes: 1 << 40,
            },
            key_count: KeyCount { keys: 9, slots: 4 },
            database_keys: [(1, 70), (15, 0)].into(),
            database_bytes: [(1, 9000), (15, 0)].into(),
            totals: NodeTotals {
                counters: [u64::MAX; 5],
                memory: [1, 2, 3, 4, 5],
                databases: std::array::from_fn(|db| [db as u64, 6, 7]),
            },
            cluster_counters: [8, 9, 10, 11, 12],
            clock_step: Some(2),
        };
        assert_eq!(read(&member.encode(id, 9)), Ok((id, 9, member)));
        assert_eq!(
            read(&NodeMetadata::default().encode(id, 9)),
            Ok((id, 9, NodeMetadata::default()))
        );
    }

    #[test]
    fn malformed_and_incomplete_metadata_are_distinguished() {
        let values = NodeMetadata::default().encode(NodeId::default(), 1);
        for at in 0..values.len() {
            let mut fewer = values.clone();
            let (key, _) = fewer.remove(at);
            let needed = ["id", "inc"].contains(&key.as_str());
            assert_eq!(read(&fewer).is_err(), needed, "{key}");
            let mut wrong = values.clone();
            wrong[at].1 = "a b".to_owned();
            assert_eq!(read(&wrong), Err(MetadataError::Malformed), "{key}");
        }
        let mut later = values;
        later.push(("tomorrow".to_owned(), "x".to_owned()));
        assert!(read(&later).is_ok());
    }
}
