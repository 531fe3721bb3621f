//! `larder cluster status`: the overview, with the contacted node's view of the slot table.
//!
//! Only `INFO health` is required. The overview or the node's client port may be missing, and a
//! note then says why.

use serde_json::{Value, json};

use crate::cluster::info::ClusterInfo;
use crate::cluster::nodes::{self, NodeEntry};
use crate::health::{HealthInfo, HealthReport, label, line, short};
use crate::output::Output;
use crate::table::Table;
use crate::watch::{fetch, report};
use larder_base::clock::Clock;
use larder_base::slot::SLOT_COUNT;
use larder_base::text::{count, counted, counted_with_verb};
use larder_hub::overview::model::{Condition, NodeRow, Overview};
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// The texts of CLUSTER INFO in the JSON form, each with its name there.
const JSON_TEXTS: [(&str, &str); 6] = [
    ("state", "cluster_state"),
    ("name", "cluster_name"),
    ("id", "cluster_id"),
    ("node_state", "cluster_node_state"),
    ("node_state_reason", "cluster_node_state_reason"),
    ("leader", "cluster_leader"),
];
/// The same for the numbers.
const JSON_NUMBERS: [(&str, &str); 10] = [
    ("term", "cluster_term"),
    ("version", "cluster_table_version"),
    ("generation", "cluster_generation"),
    ("spread_database", "cluster_spread_database"),
    ("slots_assigned", "cluster_slots_assigned"),
    ("slots_displaced", "cluster_slots_misplaced"),
    ("replicas", "cluster_replicas"),
    ("slots_under_replicated", "cluster_slots_under_replicated"),
    ("rebalance_eta_ms", "cluster_rebalance_eta_ms"),
    ("migrations_active", "cluster_migrations_active"),
];

/// Runs the subcommand at any port of a node. The error is one line for the user.
pub(crate) fn run(target: &ServerTarget, json: bool) -> anyhow::Result<Output> {
    let status = Status::query(target)?;
    let report = status
        .overview
        .as_ref()
        .map_or_else(|| status.health.report.clone(), HealthReport::of);
    Ok(report.output(if json {
        format!("{}\n", status.json(&report))
    } else {
        status.text()
    }))
}

struct Status {
    health: HealthInfo,
    info: Option<ClusterInfo>,
    overview: Option<Overview>,
    /// The members that have stopped for a restart or are about to, each with its progress in
    /// words.
    restarts: Vec<(NodeRow, String)>,
    /// The reason for each part that is missing.
    notes: Vec<String>,
}

impl Status {
    fn query(target: &ServerTarget) -> anyhow::Result<Self> {
        let health = HealthInfo::query(&mut ServerConnection::open(target)?, target)?;
        let restarts = ask_restarting(target, &health.report);
        let mut status = Self {
            health,
            info: None,
            overview: None,
            restarts,
            notes: Vec::new(),
        };

        match nodes::client_port(target, &status.health) {
            // A single server fails here.
            Ok(node) => {
                status.info = Some(ClusterInfo::query(&mut ServerConnection::open(&node)?)?)
            }
            Err(why) => status.notes.push(format!("no details: {why:#}")),
        }

        match fetch(target) {
            Ok(mut overview) => {
                // The overview has the addresses within the cluster. This client may need the
                // external ones.
                for node in &mut overview.nodes {
                    if let Some(member) = status.health.report.member(&node.id) {
                        node.address.clone_from(&member.address);
                    }
                }
                status.overview = Some(overview);
            }
            Err(why) => status.notes.push(format!("no overview: {why:#}")),
        }
        Ok(status)
    }

    /// The name, id and address of a member, or else the start of the id. A name alone may fit
    /// several members.
    fn label_of(&self, id: &str) -> String {
        self.health
            .report
            .member(id)
            .map_or_else(|| short(id), label)
    }

    fn text(&self) -> String {
        let mut text = match &self.overview {
            Some(overview) => report::findings(overview),
            None => {
                let loss = self.health.loss.as_ref().map(|loss| line("lost", loss));
                self.health.report.text(Clock::system().wall_ms()) + &loss.unwrap_or_default()
            }
        };

        if let Some(info) = &self.info {
            text += &self.slot_table_lines(info);
        }
        for migration in self.overview.iter().flat_map(report::migrations) {
            text += &line("moving", &migration);
        }
        for (member, progress) in &self.restarts {
            text += &line("restart", &format!("{} is {progress}", label(member)));
        }

        // The line `rollout` has only the first obstacle, which may be another one.
        if let Some((id, shortfall)) = self
            .health
            .shortfalls
            .iter()
            .max_by_key(|(_, found)| found.bytes)
        {
            text += &line(
                "memory",
                &format!("if {} leaves, {shortfall}", self.label_of(id)),
            );
        }
        for note in &self.notes {
            text += &line("note", note);
        }

        text + "\n" + &self.tables()
    }

    fn slot_table_lines(&self, info: &ClusterInfo) -> String {
        let number = |name: &str| info.number(name).unwrap_or(0);
        let leader = match info.text("cluster_leader") {
            "" => "none".to_owned(),
            id => self.label_of(id),
        };
        let voters: Vec<String> = info.voters().into_iter().map(short).collect();
        let slots = format!(
            "{} of {SLOT_COUNT} assigned, {} misplaced, {} in progress",
            number("cluster_slots_assigned"),
            number("cluster_slots_misplaced"),
            counted(number("cluster_migrations_active"), "migration")
        );
        let version = number("cluster_table_version");

        let mut text = line(
            "cluster",
            &format!(
                "{} ({})",
                info.text("cluster_name"),
                info.text("cluster_id")
            ),
        );
        text += &line("node", &format!("this node is {}", info.node_state()));
        text += &line(
            "table",
            &format!(
                "version {version}, generation {}",
                number("cluster_generation")
            ),
        );
        text += &line(
            "leader",
            &format!("{leader}, term {}", number("cluster_term")),
        );
        text += &line(
            "voters",
            &if voters.is_empty() {
                "none".to_owned()
            } else {
                voters.join(", ")
            },
        );
        let spread = number("cluster_spread_database");
        let spread = format!("database {spread}; each other database lives on one node");
        text += &line("spread", &spread);
        text += &line("slots", &slots);

        if let wanted @ 1.. = number("cluster_replicas") {
            let lacking = counted_with_verb(
                number("cluster_slots_under_replicated"),
                "slot",
                "has",
                "have",
            );
            text += &line(
                "replicas",
                &format!("{wanted} of each slot, {lacking} fewer in sync"),
            );
        }
        text
    }

    /// The nodes, and the databases if any are in use.
    fn tables(&self) -> String {
        let Some(overview) = &self.overview else {
            return report::named_nodes(&self.health.report.members)
                .left("address", |node| node.address.clone())
                .left("id", |node| short(&node.id))
                .text();
        };
        let nodes = report::node_table(overview)
            .right("copies", |node| count(node.replica_slots.into()))
            .left("id", |node| short(&node.id));
        if overview.databases.is_empty() {
            return nodes.text();
        }
        let databases = Table::new(&overview.databases)
            .left("database", |database| database.db.to_string())
            .left("node", |database| {
                report::name_of(overview, database.owner).to_owned()
            })
            .left("id", |database| short(id_of(overview, database.owner)));
        nodes.text() + "\n" + &databases.text()
    }

    /// The object of `larder status --json`, with the fields of the parts that are there.
    fn json(&self, report: &HealthReport) -> Value {
        let mut object = report.json();
        if let Some(info) = &self.info {
            for (name, field) in JSON_TEXTS {
                object[name] = json!(info.text(field));
            }
            for (name, field) in JSON_NUMBERS {
                object[name] = json!(info.number(field));
            }
            object["voters"] = json!(info.voters());
        }
        if let Some(overview) = &self.overview {
            add_overview(&mut object, overview);
        }

        let mut restarts = Vec::new();
        for (member, progress) in &self.restarts {
            restarts
                .push(json!({ "id": member.id, "address": member.address, "progress": progress }));
        }
        let mut shortfalls = Vec::new();
        for (id, shortfall) in &self.health.shortfalls {
            shortfalls.push(json!({ "id": id, "keys": shortfall.keys, "bytes": shortfall.bytes }));
        }

        object["restarting"] = restarts.into();
        object["shortfalls"] = shortfalls.into();
        object["notes"] = json!(self.notes);
        object
    }
}

/// Asks the restarting members for their progress. A node sends no report for the overview while it
/// loads its snapshot.
fn ask_restarting(target: &ServerTarget, health: &HealthReport) -> Vec<(NodeRow, String)> {
    let mut members = health.members.clone();
    members.retain(|member| member.condition == Condition::Restarting);
    let entry = |member: &NodeRow| NodeEntry {
        address: member.address.clone(),
        is_absent: true,
        ..NodeEntry::default()
    };
    let entries: Vec<NodeEntry> = members.iter().map(entry).collect();
    let progress = nodes::ask_each(target, &entries, ClusterInfo::query)
        .into_iter()
        .map(|answer| match answer {
            Ok(info) => info.node_state(),
            Err(why) => format!("not reachable yet: {why:#}"),
        });
    members.into_iter().zip(progress).collect()
}

/// The id of the node at a position of [`Overview::nodes`]; empty for none.
fn id_of(overview: &Overview, node: Option<usize>) -> &str {
    node.and_then(|at| overview.nodes.get(at))
        .map_or("", |node| &node.id)
}

/// Adds the overview's part to a JSON object. Databases and migrations name their nodes by id.
fn add_overview(object: &mut Value, overview: &Overview) {
    let id = |node| id_of(overview, node);
    let mut databases = Vec::new();
    for database in &overview.databases {
        let target = id(database.target.or(database.owner));
        databases
            .push(json!({ "database": database.db, "node": id(database.owner), "target": target }));
    }
    let mut migrations = Vec::new();
    for run in overview.slots.iter().filter(|run| run.target.is_some()) {
        let slots = format!("{}-{}", run.start, run.end);
        migrations
            .push(json!({ "slots": slots, "source": id(run.owner), "target": id(run.target) }));
    }
    object["stop_obstacle"] = json!(overview.stop_obstacle);
    object["compression"] = json!(overview.compression);
    object["checks"] = json!(overview.checks);
    object["nodes"] = json!(overview.nodes);
    object["databases"] = databases.into();
    object["migrations"] = migrations.into();
}
