//! The report of one node: its part of the overview, which it sends to the node that a viewer has asked.

use std::cmp::Reverse;
use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::Hub;
use crate::clients::flag;
use crate::cluster::NodeState;
use crate::events::Event;
use crate::overview::checks::Setup;
use crate::overview::history::History;
use crate::overview::keys::{KeyUsage, ROWS_MAX};
use crate::overview::model::{BusyClient, Condition, Load, Series, SlowCommand, WaitRow};
use crate::overview::waits;
use larder_base::text::printable;
use larder_base::version;
use larder_cluster::forecast::Awaited;
use larder_cluster::health::Health;
use larder_cluster::id::NodeId;

/// The rates of clients are those since the previous report, unless that is older than this. Then they are those since
/// the clients have connected.
const RATE_PERIOD_MAX_MS: u64 = 10_000;

/// See the module. All its lists are bounded, to about 100 KB in all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Zero for a single server.
    pub id: NodeId,
    /// Identifies the process.
    pub run_id: String,
    pub name: String,
    pub zone: String,
    pub version: String,
    /// Unix time.
    pub started_ms: u64,
    pub condition: Condition,
    /// As in [`NodeRow`](super::model::NodeRow).
    pub waits_for: String,
    /// A problem that the other nodes cannot see, such as a failed snapshot.
    pub problem: Option<Health>,
    pub load: Load,
    pub saved_loads: u64,
    pub recent: Series,
    pub hour: Series,
    pub events: Vec<Event>,
    pub usage: KeyUsage,
    pub slow_commands: Vec<SlowCommand>,
    pub clients: Vec<BusyClient>,
    pub setup: Setup,
    /// The frozen form of a report lacks it, so it travels behind that. A node that does not know it ignores the rest.
    #[serde(skip)]
    pub waits: Vec<WaitRow>,
}

impl Report {
    /// The report as it travels between nodes.
    pub fn encode(&self) -> Vec<u8> {
        // Encoding plain fields into memory cannot fail.
        postcard::to_allocvec(&(self, &self.waits)).unwrap_or_default()
    }

    /// Reads the result of [`Self::encode`]; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (report, rest) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self { waits: postcard::from_bytes(rest).unwrap_or_default(), ..report })
    }
}

/// Makes the reports of this node. It takes no lock of a shard.
#[derive(Debug, Default)]
pub struct Reporter {
    /// The commands of each client at the previous report, by its id.
    client_commands: HashMap<u64, u64>,
    /// Unix time of the previous report.
    reported_ms: u64,
}

impl Reporter {
    pub fn report(&mut self, hub: &Hub, history: &History, usage: KeyUsage) -> Report {
        let name = hub.node_name();
        let (condition, waits_for) = condition(hub);
        Report {
            id: hub.cluster.status().node_id,
            run_id: hub.process.run_id.clone(),
            zone: hub.config.load().cluster_zone.clone(),
            version: version::with_commit(),
            started_ms: hub.process.started_ms,
            condition,
            waits_for,
            problem: hub.own_problem(&name),
            load: Load {
                keys: usage.keys,
                clients: hub.clients.connected() as u64,
                used_bytes: hub.keyspace.counted_bytes(),
                limit_bytes: hub.keyspace.limit_bytes(),
                ..history.present_load()
            },
            saved_loads: hub.stats.threads().map(|stats| stats.saved_loads.get()).sum(),
            recent: history.recent().clone(),
            hour: history.hour().clone(),
            events: hub.events.recent(),
            usage,
            slow_commands: slow_commands(hub, &name),
            clients: self.busiest_clients(hub, &name),
            setup: Setup::of(hub),
            waits: waits::own_rows(hub),
            name,
        }
    }

    fn busiest_clients(&mut self, hub: &Hub, node: &str) -> Vec<BusyClient> {
        let now_ms = hub.clock.wall_ms();
        let before_ms = std::mem::replace(&mut self.reported_ms, now_ms);
        let before = std::mem::take(&mut self.client_commands);
        let is_recent = now_ms.saturating_sub(before_ms) <= RATE_PERIOD_MAX_MS;
        let mut rates = Vec::new();
        // The requests of a link are counted for their clients, at the node of the gateway.
        for client in hub.clients.list().into_iter().filter(|client| !client.has(flag::LINK)) {
            let commands = client.commands.get();
            self.client_commands.insert(client.id, commands);
            let (new_commands, since_ms) = match before.get(&client.id).filter(|_| is_recent) {
                Some(earlier) => (commands.saturating_sub(*earlier), before_ms),
                None => (commands, client.connected_ms),
            };
            let period_ms = now_ms.saturating_sub(since_ms).max(1000);
            rates.push(((new_commands * 1000 + period_ms / 2) / period_ms, client));
        }
        rates.retain(|(per_second, _)| *per_second > 0);
        rates.sort_by_key(|(per_second, client)| (Reverse(*per_second), client.id));
        let mut busiest = Vec::new();
        for (per_second, client) in rates.into_iter().take(ROWS_MAX) {
            let labels = client.labels();
            busiest.push(BusyClient {
                address: printable(client.peer.as_bytes()),
                name: printable(labels.name.as_bytes()),
                user: printable(labels.user.as_bytes()),
                node: node.to_owned(),
                per_second,
            });
        }
        busiest
    }
}

fn slow_commands(hub: &Hub, node: &str) -> Vec<SlowCommand> {
    let mut commands = Vec::new();
    for entry in hub.stats.slowlog.newest(ROWS_MAX) {
        let client = if entry.name.is_empty() { &entry.peer } else { &entry.name };
        commands.push(SlowCommand {
            at_ms: entry.at_seconds * 1000,
            node: node.to_owned(),
            took_us: entry.took_us,
            client: printable(client.as_bytes()),
            command: entry.summary,
        });
    }
    commands
}

/// The condition of this node as it sees it, and the reason why it waits.
fn condition(hub: &Hub) -> (Condition, String) {
    if let Some(progress) = hub.persistence.load_progress(hub.clock.wall_ms()) {
        return (Condition::Starting, format!("its keys ({progress})"));
    }
    let status = hub.cluster.status();
    let (state, reason) = status.state(hub.cluster.router.is_leased(hub.clock.boot_ns()));
    let (condition, awaited) = match state {
        NodeState::Standalone if !hub.cluster.is_enabled() => (Condition::Up, ""),
        NodeState::Serving => (Condition::Up, status.awaited.map_or("", Awaited::subject)),
        NodeState::Standalone | NodeState::Discovering => (Condition::Starting, "its cluster"),
        NodeState::Joining => (Condition::Starting, "its admission to the cluster"),
        NodeState::LeaseExpired => (Condition::Waiting, "a lease"),
        NodeState::Draining => (Condition::Draining, "other nodes to take its slots"),
        NodeState::Left | NodeState::Stopped => (Condition::Draining, "its clients to move to other nodes"),
    };
    if awaited.is_empty() || reason.is_empty() {
        return (condition, awaited.to_owned());
    }
    (condition, format!("{awaited} ({reason})"))
}
