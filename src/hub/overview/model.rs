//! The state of a server or of a whole cluster, as the page and `larder status` show it.
//!
//! The JSON form has the names of these fields. Times that end in `_ms` are Unix times, unless a
//! field says otherwise. Names of keys, prefixes and clients come from users: a viewer must treat
//! them as text, never as markup. They are printable already, see
//! [`printable`](larder_base::text::printable).

use serde::{Deserialize, Serialize};

use crate::events::Event;
use larder_cluster_rules::health::HealthStatus;

/// Everything that a viewer shows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    pub at_ms: u64,
    /// Name of the node that has collected this overview.
    pub source: String,
    pub is_cluster: bool,
    /// `ok`, `degraded` or `down`.
    pub health: HealthStatus,
    /// One line without a final period. Commands in it and in `next_step` stand in backticks.
    pub reason: String,
    /// Empty if there is nothing to do.
    pub next_step: String,
    /// Number of further nodes that may fail without a loss of the quorum or of keys.
    pub survivable_failures: usize,
    /// The reason why no node should be stopped now; `None` if the next node of a rollout may stop.
    pub stop_obstacle: Option<String>,
    pub connect: Connect,
    /// False if the viewer may not see names. Then `hot_keys`, `prefixes`, `waits`, `largest_keys`,
    /// `slow_commands`, `clients` and the advice on prefixes are empty, and events lack their
    /// details.
    pub has_names: bool,
    /// The sum of all nodes. `keys` counts no replicas, and `p99_us` is that of the slowest node.
    pub total: Load,
    /// The sum of all nodes.
    pub compression: CompressionEffect,
    /// Loads from the source of the data that GUARD and GETLEASE have saved since the start of the
    /// nodes.
    pub saved_loads: u64,
    /// The last minutes, in steps of a second.
    pub recent: Series,
    /// The last hour, in steps of ten seconds.
    pub hour: Series,
    /// The oldest first.
    pub events: Vec<Event>,
    /// Ordered by name. A node that is down stays until it is replaced or drained.
    pub nodes: Vec<NodeRow>,
    /// Ascending runs that cover the 16,384 hash slots; empty for a single server.
    pub slots: Vec<SlotRun>,
    /// The database that has the hash slots; 0 for a single server.
    pub spread_database: usize,
    /// The used whole databases of a cluster.
    pub databases: Vec<DatabaseRow>,
    /// The most requested first.
    pub hot_keys: Vec<HotKeyRow>,
    /// The largest first.
    pub prefixes: Vec<PrefixRow>,
    /// Those with the most time lost in wait timeouts come first.
    pub waits: Vec<WaitRow>,
    /// The largest first, from a sample.
    pub largest_keys: Vec<LargeKey>,
    /// The newest first.
    pub slow_commands: Vec<SlowCommand>,
    /// The busiest first.
    pub clients: Vec<BusyClient>,
    /// Those that have failed first.
    pub checks: Vec<Check>,
    pub advice: Advice,
}

/// The way to the node that has collected the overview. A port that is off is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    pub port: u16,
    pub tls_port: u16,
    pub gateway_port: u16,
    pub needs_password: bool,
}

/// The present load of a node or of all. Rates are per second, over the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    pub requests: f64,
    pub hits: f64,
    pub misses: f64,
    pub evictions: f64,
    /// Error replies, without redirects.
    pub errors: f64,
    /// The time within which 99 % of the commands were executed.
    pub p99_us: u64,
    pub keys: u64,
    pub clients: u64,
    pub used_bytes: u64,
    /// `maxmemory`; 0 for no limit.
    pub limit_bytes: u64,
}

/// The gain and the cost of compression, on a node or on all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CompressionEffect {
    /// Without compression, the keys would need this much more than [`Load::used_bytes`].
    pub saved_bytes: u64,
    /// The CPU time of the last seconds, as a share of one core.
    pub cores: f64,
}

/// Numbers for consecutive steps of time, the oldest first. All columns have the same length, which
/// is shorter while the nodes are young. Counts are those of a whole step, not rates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// The begin of the first step.
    pub start_ms: u64,
    /// The duration of a step.
    pub step_ms: u64,
    pub requests: Vec<u64>,
    pub hits: Vec<u64>,
    pub misses: Vec<u64>,
    pub evictions: Vec<u64>,
    pub errors: Vec<u64>,
    /// That of the slowest node; 0 without commands.
    pub p99_us: Vec<u64>,
    /// At the end of the step.
    pub used_bytes: Vec<u64>,
}

/// The condition of a node, as the collecting node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    #[default]
    Up,
    /// It loads its snapshot, or has not joined its cluster yet.
    Starting,
    /// It is a member without a lease, and so serves no keys.
    Waiting,
    /// It gives its slots away, and then leaves.
    Draining,
    /// It is shutting down for a restart, or it is down and the cluster waits for its return.
    Restarting,
    /// It does not answer, but the cluster has not declared it down.
    Unreachable,
    Down,
}

impl Condition {
    /// The word in the JSON form.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Starting => "starting",
            Self::Waiting => "waiting",
            Self::Draining => "draining",
            Self::Restarting => "restarting",
            Self::Unreachable => "unreachable",
            Self::Down => "down",
        }
    }
}

/// A node of the cluster, or the single server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeRow {
    pub name: String,
    /// Empty for a single server.
    pub id: String,
    /// Host and port for clients.
    pub address: String,
    /// Empty for none.
    pub zone: String,
    /// Empty if the node has never answered.
    pub version: String,
    pub condition: Condition,
    /// The end of a sentence that begins with "It waits for", such as `its share of the slots`;
    /// empty for nothing.
    pub waits_for: String,
    pub is_leader: bool,
    /// `None` if the node does not answer, as for `load`.
    pub started_ms: Option<u64>,
    pub down_since_ms: Option<u64>,
    /// Hash slots that it owns.
    pub slots: u32,
    /// Hash slots of which it is an in-sync replica.
    pub replica_slots: u32,
    pub load: Option<Load>,
    pub compression: CompressionEffect,
}

/// Consecutive hash slots with the same owner and target. Nodes are positions in
/// [`Overview::nodes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRun {
    pub start: u16,
    /// Inclusive.
    pub end: u16,
    /// `None` while the slots wait for an owner.
    pub owner: Option<usize>,
    /// The node to which the slots migrate; `None` if they stay.
    pub target: Option<usize>,
}

/// A whole database, which lives on one node. Nodes are as in [`SlotRun`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRow {
    pub db: usize,
    pub owner: Option<usize>,
    pub target: Option<usize>,
}

/// A key with its estimated requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKeyRow {
    pub key: String,
    pub db: usize,
    pub node: String,
    pub per_second: u64,
}

/// The keys with a prefix, on all nodes. The numbers are estimates from samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixRow {
    /// As in PREFIX STATS: `*` stands for a number or a hash, and keys without a colon have the
    /// empty prefix.
    pub prefix: String,
    pub db: usize,
    pub keys: u64,
    pub keys_without_ttl: u64,
    pub bytes: u64,
    /// Since the start of the nodes or PREFIX RESETSTAT, as are the other counts.
    pub hits: u64,
    pub misses: u64,
    /// Misses of a key that another client had just missed, too. GUARD would have saved their
    /// loads.
    pub repeated_misses: u64,
    /// Whether a rule or a parameter turns GUARD on for these keys.
    pub is_guarded: bool,
}

/// The waits under GUARD for the keys with a prefix, since the start of the nodes or PREFIX
/// RESETSTAT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitRow {
    /// As in [`PrefixRow`].
    pub prefix: String,
    pub db: usize,
    pub waits: u64,
    /// The waits that have ended without a fill, and the sum of their lengths.
    pub wait_timeouts: u64,
    pub timed_out_wait_ms: u64,
    /// Some shapes of keys, such as `revoked:*`, for which a node has stopped waiting.
    pub stopped_shapes: Vec<String>,
}

/// A key with its size, as for MEMORY USAGE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    pub key: String,
    pub db: usize,
    pub node: String,
    pub bytes: u64,
}

/// An entry of a node's slow log, without the values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    pub at_ms: u64,
    pub node: String,
    /// The name of the command and its first key, as in `HGETALL user:17`.
    pub command: String,
    pub took_us: u64,
    /// The client's name, or else its address.
    pub client: String,
}

/// A connection with its commands per second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyClient {
    pub address: String,
    /// From CLIENT SETNAME; may be empty.
    pub name: String,
    pub user: String,
    pub node: String,
    pub per_second: u64,
}

/// The result of one check of the setup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// `Lost keys`, `Refused requests`, `Database size`, `Settings`, `Snapshot`, `Disk`,
    /// `Certificate`, `Zones` or `Size`. A check that does not apply is left out.
    pub subject: String,
    pub is_ok: bool,
    /// One line without a final period.
    pub finding: String,
    /// Empty if there is nothing to do.
    pub next_step: String,
}

impl Check {
    /// The subject of the check that the largest keys explain.
    pub const PINNED_KEYS: &str = "Pinned keys";
}

/// The worth of more or less memory, and suggested rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Advice {
    /// From a quarter to four times the present limit, ascending; empty until the nodes have seen
    /// enough reads.
    pub curve: Vec<CurvePoint>,
    /// The curve in complete sentences, or the reason why there is none yet. The gain of
    /// compression follows if that is off.
    pub sentences: Vec<String>,
    /// Whether a node still estimates the gain of compression, so that a later overview will have
    /// more sentences.
    pub is_incomplete: bool,
    /// Sentences on the prefixes for which GUARD has had wait timeouts, or has stopped waiting.
    pub waits: Vec<String>,
    pub rules: Vec<SuggestedRule>,
}

/// The predicted hit ratio with another `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CurvePoint {
    /// The multiple of the present limit; 1 is the present.
    pub factor: f64,
    /// The sum of all nodes. If a whole database has filled a node, that of this node.
    pub limit_bytes: u64,
    /// From 0 to 1.
    pub hit_ratio: f64,
}

/// A rule that would help.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuggestedRule {
    /// Complete sentences.
    pub reason: String,
    /// For redis-cli, such as `PREFIX SET "page:" GUARD yes`.
    pub command: String,
}
