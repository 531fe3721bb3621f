//! The part of a node's report that visits every client: the busiest connections.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use crate::Hub;
use crate::clients::flag;
use crate::overview::keys::ROWS_MAX;
use crate::overview::model::BusyClient;
use larder_base::clock::{UnixTime, millis};
use larder_base::sort::ColdSort;
use larder_base::text::printable;

/// The rates of clients are those since the previous report, unless that is older than this. Then
/// they are those since the clients have connected.
const RATE_PERIOD_MAX: Duration = Duration::from_secs(10);

/// Measures the commands per second of each client, from one report to the next.
#[derive(Debug, Default)]
pub struct ClientRates {
    /// The commands of each client at the previous report, by its id.
    client_commands: HashMap<u64, u64>,
    /// Time of the previous report.
    reported_at: UnixTime,
}

impl ClientRates {
    /// The clients with the most commands, the busiest first. `node` is the name of this node.
    pub fn busiest(&mut self, hub: &Hub, node: &str) -> Vec<BusyClient> {
        let now = hub.clock.unix_time();
        let before_at = std::mem::replace(&mut self.reported_at, now);
        let before = std::mem::take(&mut self.client_commands);
        let is_recent = now.since(before_at) <= RATE_PERIOD_MAX;
        let mut rates = Vec::new();
        // The requests of a link are counted for their clients, at the node of the gateway.
        for client in hub
            .clients
            .list()
            .into_iter()
            .filter(|client| !client.has(flag::LINK))
        {
            let commands = client.commands.get();
            self.client_commands.insert(client.id, commands);
            let (new_commands, since) = match before.get(&client.id).filter(|_| is_recent) {
                Some(earlier) => (commands.saturating_sub(*earlier), before_at),
                None => (commands, client.connected_at),
            };
            let period_ms = millis(now.since(since)).max(1000);
            rates.push(((new_commands * 1000 + period_ms / 2) / period_ms, client));
        }
        rates.retain(|(per_second, _)| *per_second > 0);
        rates.cold_sort_by_key(|(per_second, client)| (Reverse(*per_second), client.id));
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
