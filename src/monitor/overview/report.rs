//! Makes the report of this node.

use crate::overview::history::History;
use crate::overview::{checks, waits};
use larder_base::text::printable;
use larder_base::version;
use larder_cluster_rules::node_removal::Awaited;
use larder_hub::Hub;
use larder_hub::cluster::NodeState;
use larder_hub::overview::clients::ClientRates;
use larder_hub::overview::keys::{KeyUsage, ROWS_MAX};
use larder_hub::overview::model::{CompressionEffect, Condition, Load, SlowCommand};
use larder_hub::overview::report::{Gain, Report, Storage};

/// The present report. It takes no lock of a shard.
pub(crate) fn own_report(
    hub: &Hub,
    history: &History,
    clients: &mut ClientRates,
    usage: KeyUsage,
    gain: Gain,
) -> Report {
    let name = hub.node_name();
    let (condition, waits_for) = condition(hub);
    Report {
        id: hub.cluster.status().node_id,
        run_id: hub.process.run_id.clone(),
        zone: hub.config.load().cluster_zone.clone(),
        version: version::with_commit(),
        started_ms: hub.process.started_at.as_millis(),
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
        saved_loads: hub.stats.sum(|stats| stats.saved_loads.get()),
        recent: history.recent().clone(),
        hour: history.hour().clone(),
        events: hub.events.recent(),
        usage,
        slow_commands: slow_commands(hub, &name),
        clients: clients.busiest(hub, &name),
        setup: checks::own_setup(hub, history.refusals()),
        waits: waits::own_rows(hub),
        storage: Storage {
            compression: CompressionEffect {
                saved_bytes: hub.keyspace.compression_stats().saved_bytes(),
                cores: history.compression_cores(),
            },
            gain,
            lacking_bytes: hub.keyspace.compression_stats().lacking_bytes,
            mixes_users: super::gain::mixes_users(hub),
            disk: checks::own_disk(hub),
        },
        name,
    }
}

fn slow_commands(hub: &Hub, node: &str) -> Vec<SlowCommand> {
    let mut commands = Vec::new();
    for entry in hub.stats.slowlog.newest(ROWS_MAX) {
        let client = if entry.name.is_empty() {
            &entry.peer
        } else {
            &entry.name
        };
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
    if let Some(progress) = hub.persistence.load_progress(hub.clock.unix_time()) {
        return (Condition::Starting, format!("its keys ({progress})"));
    }
    let status = hub.cluster.status();
    let (state, reason) = status.state(hub.cluster.router.is_leased(hub.clock.boot_time()));
    let (condition, awaited) = match state {
        NodeState::Standalone if !hub.cluster.is_enabled() => (Condition::Up, ""),
        NodeState::Serving => (Condition::Up, status.awaited.map_or("", Awaited::subject)),
        NodeState::Standalone | NodeState::Discovering => (Condition::Starting, "its cluster"),
        NodeState::Joining => (Condition::Starting, "its admission to the cluster"),
        NodeState::LeaseExpired => (Condition::Waiting, "a lease"),
        NodeState::Draining => (Condition::Draining, "other nodes to take its slots"),
        NodeState::Left | NodeState::Stopped => {
            (Condition::Draining, "its clients to move to other nodes")
        }
    };
    if awaited.is_empty() || reason.is_empty() {
        return (condition, awaited.to_owned());
    }
    (condition, format!("{awaited} ({reason})"))
}
