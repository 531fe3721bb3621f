//! The health status of a server or of its cluster, with which `larder status` and
//! `larder cluster status` begin.
//!
//! It comes from the overview. `INFO health` has it too, for a user who may not run OVERVIEW.

use std::collections::BTreeMap;

use anyhow::bail;
use serde_json::{Value, json};

use crate::output::Output;
use crate::target::{require_larder, with_address};
use larder_base::sort::ColdSort;
use larder_base::text::{counted, duration, time_of_day};
use larder_cluster_rules::health::{Health, HealthStatus};
use larder_cluster_rules::node_removal::Shortfall;
use larder_hub::overview::model::{Condition, NodeRow, Overview};
use larder_redis_client::connection::{Fields, ServerConnection};
use larder_redis_client::endpoint::ServerTarget;

/// Digits of a node id in reports.
const ID_SHOWN: usize = 8;

/// A health status, and the members of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthReport {
    pub health: Health,
    /// Empty for a single server.
    pub members: Vec<NodeRow>,
}

/// The content of `INFO health`.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthInfo {
    /// Its members have only what the slot table says: id, name, address, and whether they are
    /// absent.
    pub report: HealthReport,
    /// Set at a gateway port: the client port of the same node, or empty if the node has not
    /// joined.
    pub client_address: Option<String>,
    /// The latest loss of keys within a day.
    pub loss: Option<String>,
    /// The data that will not fit into the other nodes if a member drains, by the id of that
    /// member.
    pub shortfalls: BTreeMap<String, Shortfall>,
}

impl HealthInfo {
    /// Asks a server at any of its ports, over a connection to `target`.
    pub(crate) fn query(
        connection: &mut ServerConnection,
        target: &ServerTarget,
    ) -> anyhow::Result<Self> {
        let Some(mut info) = Self::parse(&connection.call_fields(&["INFO", "health"])?) else {
            require_larder(target)?;
            bail!("the server reports no health");
        };
        let health = &mut info.report.health;
        health.next_step = with_address(&health.next_step, &target.endpoint);
        Ok(info)
    }

    fn parse(fields: &Fields) -> Option<Self> {
        let status = fields.get("health_status")?;
        let health = Health {
            status: HealthStatus::ALL
                .into_iter()
                .find(|known| known.name() == status)?,
            reason: fields.get("health_reason")?.clone(),
            next_step: fields.get("health_next_step")?.clone(),
            survivable_failures: fields.get("health_survivable_failures")?.parse().ok()?,
        };
        let mut members = Vec::new();
        let mut shortfalls = BTreeMap::new();
        for (field, value) in fields {
            if let Some(id) = field.strip_prefix("health_node_") {
                members.extend(parse_member(id, value));
            } else if let Some(id) = field.strip_prefix("health_shortfall_")
                && let Some(shortfall) = parse_shortfall(value)
            {
                shortfalls.insert(id.to_owned(), shortfall);
            }
        }
        members.cold_sort_by_key(label);
        Some(Self {
            report: HealthReport { health, members },
            client_address: fields.get("health_client_address").cloned(),
            loss: fields.get("health_loss").cloned(),
            shortfalls,
        })
    }
}

/// Parses `state=up,down_since_ms=0,address=…,name=…`. The name may contain commas.
fn parse_member(id: &str, value: &str) -> Option<NodeRow> {
    let mut values = value
        .splitn(4, ',')
        .map(|pair| pair.split_once('=').map(|(_, value)| value));
    let condition = match values.next()?? {
        "down" => Condition::Down,
        "restarting" => Condition::Restarting,
        _ => Condition::Up,
    };
    let down_since_ms = values
        .next()??
        .parse()
        .ok()
        .filter(|since_ms| *since_ms != 0);
    let address = values.next()??.to_owned();
    let name = values.next()??.to_owned();
    Some(NodeRow {
        id: id.to_owned(),
        name,
        address,
        condition,
        down_since_ms,
        ..NodeRow::default()
    })
}

fn parse_shortfall(value: &str) -> Option<Shortfall> {
    let (keys, bytes) = value.strip_prefix("keys=")?.split_once(",bytes=")?;
    Some(Shortfall {
        keys: keys.parse().ok()?,
        bytes: bytes.parse().ok()?,
    })
}

impl HealthReport {
    /// The health status of an overview.
    pub(crate) fn of(overview: &Overview) -> Self {
        let health = Health {
            status: overview.health,
            reason: overview.reason.clone(),
            next_step: overview.next_step.clone(),
            survivable_failures: overview.survivable_failures,
        };
        Self {
            health,
            members: if overview.is_cluster {
                overview.nodes.clone()
            } else {
                Vec::new()
            },
        }
    }

    pub(crate) fn member(&self, id: &str) -> Option<&NodeRow> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The health status, the next step, the failures that a cluster survives, and its absent
    /// members.
    pub(crate) fn text(&self, now_ms: u64) -> String {
        let Health {
            status,
            reason,
            next_step,
            survivable_failures,
        } = &self.health;
        let mut text = line("health", &format!("{}: {reason}", status.name()));
        if !next_step.is_empty() {
            text += &line("next", next_step);
        }
        if !self.members.is_empty() {
            let failures = counted(*survivable_failures as u64, "more failure");
            text += &line("survives", &format!("{failures} of a node"));
        }
        for member in &self.members {
            if let Some(downtime) = downtime(member, now_ms) {
                text += &line("down", &format!("{} is {downtime}", label(member)));
            }
        }
        text
    }

    /// The same as [`text`](Self::text) has, as a JSON object.
    pub(crate) fn json(&self) -> Value {
        let mut down = Vec::new();
        for member in self
            .members
            .iter()
            .filter(|member| member.down_since_ms.is_some())
        {
            down.push(json!({
                "id": member.id,
                "name": member.name,
                "address": member.address,
                "state": member.condition,
                "down_since_ms": member.down_since_ms,
            }));
        }
        json!({
            "health": self.health.status,
            "reason": self.health.reason,
            "next_step": self.health.next_step,
            "survivable_failures": self.health.survivable_failures,
            "down": down,
        })
    }

    /// A text with the exit code of the health status.
    pub(crate) fn output(&self, text: String) -> Output {
        let exit_code = match self.health.status {
            HealthStatus::Ok => 0,
            HealthStatus::Degraded => 2,
            HealthStatus::Down => 3,
        };
        Output { text, exit_code }
    }
}

/// The name, id and address of a member.
pub(crate) fn label(member: &NodeRow) -> String {
    format!(
        "{} ({}) at {}",
        member.name,
        short(&member.id),
        member.address
    )
}

/// For an absent member, such as `down since 09:41:07 UTC, for 75 s`.
pub(crate) fn downtime(member: &NodeRow, now_ms: u64) -> Option<String> {
    let since_ms = member.down_since_ms?;
    let since = time_of_day(since_ms);
    Some(format!(
        "down since {since} UTC, for {}",
        duration(now_ms.saturating_sub(since_ms))
    ))
}

/// A line of a summary.
pub(crate) fn line(name: &str, value: &str) -> String {
    format!("{name:<8} {value}\n")
}

/// The start of a node id.
pub(crate) fn short(id: &str) -> String {
    id.chars().take(ID_SHOWN).collect()
}
