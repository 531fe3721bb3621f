//! The verdict of a server on itself or on its cluster, with which `larder status` and `larder cluster status` begin. The
//! first takes it from the overview, the second from `INFO health`.

use anyhow::bail;

use crate::json::JsonObject;
use crate::target::{require_larder, with_address};
use larder_base::clock::Clock;
use larder_base::text::{counted, duration, time_of_day};
use larder_client::connection::{Fields, ServerConnection};
use larder_client::endpoint::ServerTarget;
use larder_cluster::forecast::Shortfall;
use larder_cluster::health::{Health, Verdict};

/// Digits of a node id in reports.
const ID_SHOWN: usize = 8;

/// The result of a command that has reached its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    pub text: String,
    /// Usually 0. A status has 2 if it is degraded and 3 if it is down, and an import has 2 if it has skipped keys.
    /// Errors have the exit code 1.
    pub exit_code: u8,
}

/// A member of the cluster, as the contacted node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: String,
    pub name: String,
    pub address: String,
    /// `up`, `down` or `restarting`.
    pub state: String,
    /// Unix time; `None` while it is present.
    pub down_since_ms: Option<u64>,
    /// The data that will not fit into the other nodes if it drains.
    pub shortfall: Option<Shortfall>,
}

impl MemberHealth {
    fn parse(id: &str, line: &str, fields: &Fields) -> Option<Self> {
        let mut values = line.splitn(4, ',').map(|pair| pair.split_once('=').map(|(_, value)| value));
        let state = values.next()??.to_owned();
        let down_since_ms = values.next()??.parse().ok().filter(|since_ms| *since_ms != 0);
        let address = values.next()??.to_owned();
        let name = values.next()??.to_owned();
        let shortfall = fields.get(&format!("health_shortfall_{id}")).and_then(|line| {
            let (keys, bytes) = line.strip_prefix("keys=")?.split_once(",bytes=")?;
            Some(Shortfall { keys: keys.parse().ok()?, bytes: bytes.parse().ok()? })
        });
        Some(Self { id: id.to_owned(), name, address, state, down_since_ms, shortfall })
    }

    pub fn is_restarting(&self) -> bool {
        self.state == "restarting"
    }

    /// Its name, id and address.
    pub fn label(&self) -> String {
        format!("{} ({}) at {}", self.name, short(&self.id), self.address)
    }

    /// For an absent member, such as `down since 09:41:07 UTC, for 75 s`.
    pub fn downtime(&self, now_ms: u64) -> Option<String> {
        let since_ms = self.down_since_ms?;
        Some(format!(
            "down since {} UTC, for {}",
            time_of_day(since_ms),
            duration(now_ms.saturating_sub(since_ms))
        ))
    }
}

/// The content of `INFO health`.
#[derive(Clone, Debug, Default)]
pub struct HealthReport {
    pub health: Health,
    /// Ordered by name; empty for a single server.
    pub members: Vec<MemberHealth>,
    /// Set at a gateway port: the client port of the same node, or empty if the node has not joined.
    pub client_address: Option<String>,
    /// The latest loss of keys within a day.
    pub loss: Option<String>,
}

impl HealthReport {
    /// Asks a server at any of its ports, over a connection to `target`.
    pub fn query(connection: &mut ServerConnection, target: &ServerTarget) -> anyhow::Result<Self> {
        let Some(mut report) = Self::parse(&connection.call_fields(&["INFO", "health"])?) else {
            require_larder(target)?;
            bail!("the server reports no health");
        };
        report.health.next_step = with_address(&report.health.next_step, &target.endpoint);
        Ok(report)
    }

    fn parse(fields: &Fields) -> Option<Self> {
        let verdict = fields.get("health_verdict")?;
        let health = Health {
            verdict: Verdict::ALL.into_iter().find(|known| known.name() == verdict)?,
            reason: fields.get("health_reason")?.clone(),
            next_step: fields.get("health_next_step")?.clone(),
            survivable_failures: fields.get("health_survivable_failures")?.parse().ok()?,
        };
        let mut members: Vec<MemberHealth> = fields
            .iter()
            .filter_map(|(field, line)| {
                MemberHealth::parse(field.strip_prefix("health_node_")?, line, fields)
            })
            .collect();
        members.sort_by_key(MemberHealth::label);
        let client_address = fields.get("health_client_address").cloned();
        Some(Self { health, members, client_address, loss: fields.get("health_loss").cloned() })
    }

    pub fn member(&self, id: &str) -> Option<&MemberHealth> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The verdict, the next step, the failures that a cluster survives, and its absent members.
    pub fn text(&self, now_ms: u64) -> String {
        let Health { verdict, reason, next_step, survivable_failures } = &self.health;
        let mut text = line("health", &format!("{}: {reason}", verdict.name()));
        if !next_step.is_empty() {
            text += &line("next", next_step);
        }
        if !self.members.is_empty() {
            let failures = counted(*survivable_failures as u64, "more failure");
            text += &line("survives", &format!("{failures} of a node"));
        }
        if let Some(loss) = &self.loss {
            text += &line("lost", loss);
        }
        for member in &self.members {
            if let Some(downtime) = member.downtime(now_ms) {
                text += &line("down", &format!("{} is {downtime}", member.label()));
            }
        }
        text
    }

    /// Adds the same as [`text`](Self::text) has.
    pub fn write_json(&self, object: &mut JsonObject) {
        object.text("health", self.health.verdict.name());
        object.text("reason", &self.health.reason);
        object.text("next_step", &self.health.next_step);
        object.number("survivable_failures", Some(self.health.survivable_failures as u64));
        let absent = self.members.iter().filter(|member| member.down_since_ms.is_some());
        object.list(
            "down",
            absent.map(|member| {
                let mut object = JsonObject::default();
                object.text("id", &member.id);
                object.text("name", &member.name);
                object.text("address", &member.address);
                object.text("state", &member.state);
                object.number("down_since_ms", member.down_since_ms);
                object.finish()
            }),
        );
    }

    /// This report alone, as text or as one JSON object.
    pub fn render(&self, json: bool) -> String {
        if !json {
            return self.text(Clock::system().wall_ms());
        }
        let mut object = JsonObject::default();
        self.write_json(&mut object);
        object.finish() + "\n"
    }

    /// A text with the exit code of the verdict.
    pub fn output(&self, text: String) -> Output {
        let exit_code = match self.health.verdict {
            Verdict::Ok => 0,
            Verdict::Degraded => 2,
            Verdict::Down => 3,
        };
        Output { text, exit_code }
    }
}

/// A line of a summary.
pub fn line(name: &str, value: &str) -> String {
    format!("{name:<8} {value}\n")
}

/// The start of a node id.
pub fn short(id: &str) -> String {
    id.chars().take(ID_SHOWN).collect()
}
