//! Output of `larder cluster status`: text and JSON.

use crate::cluster::collect::{ClusterReport, MigrationReport, NodeEntry, NodeReport, node_state};
use crate::cluster::databases::{self, DatabaseReport};
use crate::cluster::parameters::{self, Difference};
use crate::health::{self, MemberHealth, short};
use crate::json::{JsonObject, quoted};
use crate::table::Table;
use larder_base::clock::Clock;
use larder_base::slot::SLOT_COUNT;
use larder_base::text::{counted, counted_with_verb};
use larder_cluster::forecast::Shortfall;
use std::ops::Range;

/// Columns of a cluster with replicas: the slots of which a node is a replica, and the lag of its own replicas.
const REPLICA_COLUMNS: Range<usize> = 5..7;

/// The human-readable report: the verdict, a summary, and tables of the nodes, databases and migrations.
pub fn text(report: &ClusterReport) -> String {
    let field = |name: &str| report.field(name);
    let now_ms = Clock::system().wall_ms();
    let mut text = report.health.text(now_ms);
    let mut line = |name: &str, value: String| text.push_str(&health::line(name, &value));
    line("cluster", format!("{} ({})", field("cluster_name"), field("cluster_id")));
    line("node", format!("this node is {}", node_state(&report.info)));
    line(
        "table",
        format!("version {}, generation {}", field("cluster_table_version"), field("cluster_generation")),
    );
    line(
        "nodes",
        format!("{} of {} have this slot table", report.nodes_with_same_table(), report.nodes.len()),
    );
    line("leader", format!("{}, term {}", leader(report), field("cluster_term")));
    line("voters", voters(report).join(", "));
    let left = match report.field("cluster_rebalance_eta_ms").parse() {
        Ok(0) | Err(_) => String::new(),
        Ok(left_ms) => format!(", about {} left", seconds(left_ms)),
    };
    line(
        "slots",
        format!(
            "{} of {SLOT_COUNT} assigned, {} misplaced, {} in progress{}",
            field("cluster_slots_assigned"),
            field("cluster_slots_misplaced"),
            counted(report.number("cluster_migrations_active"), "migration"),
            left
        ),
    );
    if report.has_replicas() {
        let wanted = field("cluster_replicas");
        let lacking =
            counted_with_verb(report.number("cluster_slots_under_replicated"), "slot", "has", "have");
        line("replicas", format!("{wanted} of each slot, {lacking} fewer in sync"));
    }
    for (member, progress) in report.restarting() {
        line("restart", format!("{} is {progress}", member.label()));
    }
    for Difference { name, values } in parameters::differences(report) {
        let values = values.iter().map(|(value, nodes)| format!("'{value}' at {}", nodes.join(", ")));
        line("differs", format!("{name} is {}", values.collect::<Vec<_>>().join("; ")));
    }
    if let Some((node, shortfall)) = largest_shortfall(report) {
        line("memory", format!("if {} leaves, {shortfall}", short(&node.id)));
    }
    text.push('\n');
    text.push_str(&table(&node_rows(report, now_ms)));
    let databases = databases::with_sizes(report);
    if !databases.is_empty() {
        text.push('\n');
        text.push_str(&table(&database_rows(report, &databases)));
    }
    let migrations: Vec<&MigrationReport> = report.migrations().collect();
    if !migrations.is_empty() {
        text.push('\n');
        text.push_str(&table(&migration_rows(&migrations)));
    }
    text
}

/// The node with the largest shortfall, if any has one.
fn largest_shortfall(report: &ClusterReport) -> Option<(&NodeEntry, Shortfall)> {
    let known = report.nodes.iter().filter_map(|(node, _)| Some((node, report.shortfall(node)?)));
    known.max_by_key(|(_, shortfall)| shortfall.bytes)
}

fn leader(report: &ClusterReport) -> String {
    match report.field("cluster_leader") {
        "" => "none".to_owned(),
        id => {
            let node = report.nodes.iter().find(|(node, _)| node.id == id);
            node.map_or_else(|| short(id), |(node, _)| format!("{} at {}", short(id), node.address))
        }
    }
}

fn voters(report: &ClusterReport) -> Vec<String> {
    report.field("cluster_voters").split(',').filter(|id| !id.is_empty()).map(short).collect()
}

fn node_rows(report: &ClusterReport, now_ms: u64) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "node", "name", "address", "slots", "share", "copies", "lag", "keys", "memory", "table", "role",
        "state",
    ])];
    for (node, node_report) in &report.nodes {
        let share = format!("{:.1} %", node.slots as f64 * 100.0 / SLOT_COUNT as f64);
        let member = report.health.member(&node.id);
        let known = node_report.as_ref().ok();
        let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        let field =
            |name: &str| known.and_then(|node_report| node_report.info.get(name)).map_or("-", String::as_str);
        rows.push(vec![
            format!("{}{}", short(&node.id), if node.myself { "*" } else { "" }),
            Some(report.name_of(node)).filter(|name| !name.is_empty()).unwrap_or("-").to_owned(),
            node.address.clone(),
            node.slots.to_string(),
            share,
            field("cluster_slots_copied").to_owned(),
            field("cluster_replica_lag_ms").parse().map_or_else(|_| "-".to_owned(), seconds),
            number(known.and_then(|node_report| node_report.keys)),
            known.and_then(|node_report| node_report.memory_bytes).map_or_else(|| "-".to_owned(), bytes),
            field("cluster_table_version").to_owned(),
            role(report, node).to_owned(),
            match node_report {
                Ok(node_report) => node_state(&node_report.info),
                Err(why) => {
                    member.and_then(|member| member.downtime(now_ms)).unwrap_or_else(|| format!("{why:#}"))
                }
            },
        ]);
    }
    if !report.has_replicas() {
        for row in &mut rows {
            row.drain(REPLICA_COLUMNS);
        }
    }
    rows
}

fn role(report: &ClusterReport, node: &NodeEntry) -> &'static str {
    let votes = report.field("cluster_voters").split(',').any(|id| id == node.id);
    match (report.field("cluster_leader") == node.id, votes) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "-",
    }
}

fn database_rows(report: &ClusterReport, databases: &[DatabaseReport]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["database", "node", "name", "replicas", "keys", "memory", "moves to"])];
    for database in databases {
        let cells = [
            database.database.to_string(),
            short(&database.node),
            report.health.member(&database.node).map(|member| member.name.clone()).unwrap_or_default(),
            database.replicas.iter().map(|id| short(id)).collect::<Vec<_>>().join(","),
            database.keys.map(|keys| keys.to_string()).unwrap_or_default(),
            database.bytes.map(bytes).unwrap_or_default(),
            if database.target == database.node { String::new() } else { short(&database.target) },
        ];
        rows.push(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).to_vec());
    }
    rows
}

fn migration_rows(migrations: &[&MigrationReport]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["id", "slots", "source", "target", "keys", "total", "elapsed", "left"])];
    for migration in migrations {
        rows.push(vec![
            migration.id.clone(),
            migration.slots.clone(),
            short(&migration.source),
            short(&migration.target),
            migration.keys.to_string(),
            migration.keys_total.to_string(),
            seconds(migration.elapsed_ms),
            migration.left_ms().map_or_else(|| "-".to_owned(), seconds),
        ]);
    }
    rows
}

fn row<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.map(str::to_owned).to_vec()
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// Left-aligned columns. The first row has the titles.
fn table(rows: &[Vec<String>]) -> String {
    let Some((titles, rows)) = rows.split_first() else { return String::new() };
    let mut table = Table::new(rows);
    for (column, title) in titles.iter().enumerate() {
        table = table.left_even_if_empty(title, |row| row.get(column).cloned().unwrap_or_default());
    }
    table.text()
}

/// The report as one JSON object in one line.
pub fn json(report: &ClusterReport) -> String {
    let voters = report.field("cluster_voters").split(',').filter(|id| !id.is_empty()).map(quoted);
    let mut cluster = JsonObject::default();
    cluster.text("state", report.field("cluster_state"));
    cluster.text("name", report.field("cluster_name"));
    cluster.text("id", report.field("cluster_id"));
    report.health.write_json(&mut cluster);
    cluster.text("node_state", report.field("cluster_node_state"));
    cluster.text("node_state_reason", report.field("cluster_node_state_reason"));
    cluster.text("leader", report.field("cluster_leader"));
    cluster.list("voters", voters);
    for (name, field) in [
        ("term", "cluster_term"),
        ("version", "cluster_table_version"),
        ("generation", "cluster_generation"),
        ("slots_assigned", "cluster_slots_assigned"),
        ("slots_displaced", "cluster_slots_misplaced"),
        ("replicas", "cluster_replicas"),
        ("slots_under_replicated", "cluster_slots_under_replicated"),
        ("rebalance_eta_ms", "cluster_rebalance_eta_ms"),
        ("migrations_active", "cluster_migrations_active"),
    ] {
        cluster.number(name, report.field(field).parse().ok());
    }
    cluster.number("nodes_with_same_table", Some(report.nodes_with_same_table() as u64));
    cluster
        .list("nodes", report.nodes.iter().map(|(node, node_report)| node_json(report, node, node_report)));
    cluster.list("restarting", report.restarting().map(|(member, progress)| restart_json(member, &progress)));
    cluster.list("differing_parameters", parameters::differences(report).iter().map(difference_json));
    cluster.list("databases", databases::with_sizes(report).iter().map(database_json));
    cluster.list("migrations", report.migrations().map(migration_json));
    cluster.finish() + "\n"
}

fn node_json(report: &ClusterReport, node: &NodeEntry, node_report: &anyhow::Result<NodeReport>) -> String {
    let known = node_report.as_ref().ok();
    let field = |name: &str| known.and_then(|node_report| node_report.info.get(name)).map(String::as_str);
    let mut object = JsonObject::default();
    object.text("id", &node.id);
    object.text("name", report.name_of(node));
    object.text("address", &node.address);
    object.text("role", role(report, node));
    object.number("slots", Some(node.slots as u64));
    object.list("ranges", node.ranges.iter().map(|range| quoted(range)));
    object.number("copies", field("cluster_slots_copied").and_then(|slots| slots.parse().ok()));
    object.number("replica_lag_ms", field("cluster_replica_lag_ms").and_then(|ms| ms.parse().ok()));
    object.number("keys", known.and_then(|node_report| node_report.keys));
    object.number("memory_bytes", known.and_then(|node_report| node_report.memory_bytes));
    let shortfall = report.shortfall(node);
    object.number("shortfall_keys", shortfall.map(|shortfall| shortfall.keys));
    object.number("shortfall_bytes", shortfall.map(|shortfall| shortfall.bytes));
    object.number("version", field("cluster_table_version").and_then(|version| version.parse().ok()));
    object.text("state", field("cluster_state").unwrap_or_default());
    object.text("node_state", field("cluster_node_state").unwrap_or_default());
    object.text("error", &node_report.as_ref().err().map_or_else(String::new, |why| format!("{why:#}")));
    object.finish()
}

fn difference_json(difference: &Difference<'_>) -> String {
    let value_json = |(value, nodes): (&&str, &Vec<&str>)| {
        let mut object = JsonObject::default();
        object.text("value", value);
        object.list("nodes", nodes.iter().map(|address| quoted(address)));
        object.finish()
    };
    let mut object = JsonObject::default();
    object.text("name", difference.name);
    object.list("values", difference.values.iter().map(value_json));
    object.finish()
}

fn restart_json(node: &MemberHealth, progress: &str) -> String {
    let mut object = JsonObject::default();
    object.text("id", &node.id);
    object.text("address", &node.address);
    object.text("progress", progress);
    object.finish()
}

fn database_json(database: &DatabaseReport) -> String {
    let mut object = JsonObject::default();
    object.number("database", Some(database.database));
    object.text("node", &database.node);
    object.text("target", &database.target);
    object.list("replicas", database.replicas.iter().map(|id| quoted(id)));
    object.number("keys", database.keys);
    object.number("bytes", database.bytes);
    object.finish()
}

fn migration_json(migration: &MigrationReport) -> String {
    let mut object = JsonObject::default();
    object.text("id", &migration.id);
    object.text("slots", &migration.slots);
    object.text("source", &migration.source);
    object.text("target", &migration.target);
    object.number("keys", Some(migration.keys));
    object.number("keys_total", Some(migration.keys_total));
    object.number("elapsed_ms", Some(migration.elapsed_ms));
    object.number("left_ms", migration.left_ms());
    object.finish()
}

#[cfg(test)]
mod tests {
    use super::{bytes, quoted, table};

    #[test]
    fn texts_are_escaped_and_tables_are_even() {
        assert_eq!(quoted("a\"b\\c\n\u{e9}"), "\"a\\\"b\\\\c\\u000a\u{e9}\"");
        assert_eq!((bytes(1023), bytes(1536)), ("1023 B".to_owned(), "1.5 KiB".to_owned()));
        let rows = [["a", "long"], ["longer", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&rows), "a       long\nlonger\n");
    }
}
