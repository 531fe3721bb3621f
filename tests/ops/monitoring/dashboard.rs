//! The Grafana dashboard is valid, and the queries of every panel return data from a cluster under
//! load and after a migration. Grafana itself is not needed, as the tests send the same queries.

use super::alerts::{ALONE, Load, flags, ips};
use super::prometheus::{self, JOB, Prometheus};
use serde_json::Value;
use std::collections::BTreeSet;
use support::cluster::Cluster;
use support::deployed::{self, list, string};

const DASHBOARD: &str = "grafana/dashboards/larder.json";
/// Number of columns in Grafana's grid.
const COLUMNS: u64 = 24;
/// Panels that are visible when the dashboard opens.
const FIRST_SCREEN_PANELS_MAX: usize = 12;
/// Their height in Grafana's grid, whose units have 38 pixels.
const FIRST_SCREEN_HEIGHT_MAX: u64 = 20;

/// Panels that show numbers above 0 under the load of [`every_panel_has_data`].
const MOVING: &[&str] = &[
    "Nodes that answer",
    "Members",
    "Slots served",
    "Hit ratio",
    "Hit ratio by node",
    "Commands per second",
    "Commands by name",
    "Commands by node",
    "Latency",
    "Errors",
    "Network",
    "Load of workers",
    "Memory",
    "Keys",
    "Expirations",
    "Connected clients",
    "Redirects and errors",
    "Slots by node",
    "Membership",
    "Leader",
    "Version of the slot table",
    "Leases",
    "Gossip",
    "Requests by the gateway",
    "Links of the gateway",
    "Scripts and functions",
    "Memory of scripts",
    "Messages between nodes",
    "Hit ratio by rule",
    "Stampede protection",
    "Memory by rule",
];

/// Panels that show data only during a migration.
const MOVED: &[&str] = &["Migrated keys", "Migrated bytes"];

/// All panels except headings. A folded row contains its panels.
fn panels(dashboard: &Value) -> Vec<&Value> {
    let mut panels = Vec::new();
    for panel in list(dashboard, "/panels") {
        if panel["type"] == "row" {
            panels.extend(list(panel, "/panels"));
        } else {
            panels.push(panel);
        }
    }
    panels
}

/// Checks that panels which are visible together fit into the grid. Returns the height of the
/// lowest edge.
fn check_layout(panels: &[Value]) -> u64 {
    let mut cells = BTreeSet::new();
    for panel in panels {
        let title = string(panel, "/title");
        let at = |field: &str| {
            panel["gridPos"][field]
                .as_u64()
                .unwrap_or_else(|| panic!("{title}: {field}"))
        };
        assert!(
            at("x") + at("w") <= COLUMNS && at("w") > 0 && at("h") > 0,
            "{title}: outside"
        );
        for x in at("x")..at("x") + at("w") {
            for y in at("y")..at("y") + at("h") {
                assert!(cells.insert((y, x)), "{title}: over another panel");
            }
        }
    }
    cells.last().map_or(0, |(y, _)| y + 1)
}

/// The queries of a panel with Grafana's variables replaced. Minutes become seconds, as in the
/// rules.
fn queries(panel: &Value) -> Vec<String> {
    let fill = |query: &str| {
        query
            .replace("$__rate_interval", "5s")
            .replace("[15m]", "[15s]")
            .replace("$job", JOB)
            .replace("$instance", ".*")
    };
    let queries: Vec<String> = list(panel, "/targets")
        .iter()
        .map(|target| fill(string(target, "/expr")))
        .collect();
    for query in &queries {
        assert!(!query.contains('$'), "unknown variable: {query}");
    }
    queries
}

#[test]
fn the_dashboard_is_valid() {
    let dashboard = deployed::document(DASHBOARD);
    let mut ids = BTreeSet::new();
    let mut titles = BTreeSet::new();
    let rows = list(&dashboard, "/panels")
        .iter()
        .filter(|panel| panel["type"] == "row");
    check_layout(list(&dashboard, "/panels"));
    for row in rows.clone() {
        check_layout(list(row, "/panels"));
    }
    for panel in rows.chain(panels(&dashboard)) {
        let title = string(panel, "/title");
        assert!(
            !title.is_empty() && titles.insert(title),
            "{title:?}: missing or twice"
        );
        assert!(
            ids.insert(panel["id"].as_u64().expect("an id")),
            "{title}: the id is already used"
        );
    }
    for panel in panels(&dashboard) {
        let title = string(panel, "/title");
        assert!(
            string(panel, "/description").ends_with('.'),
            "{title}: no description"
        );
        assert!(
            !string(panel, "/fieldConfig/defaults/unit").is_empty(),
            "{title}: no unit"
        );
        assert!(!queries(panel).is_empty(), "{title}: no query");
        for target in list(panel, "/targets") {
            assert_eq!(
                string(target, "/datasource/uid"),
                "${datasource}",
                "{title}"
            );
        }
    }
    for name in MOVING.iter().chain(MOVED) {
        assert!(titles.contains(name), "there is no panel {name:?}");
    }
    let variables: Vec<&str> = list(&dashboard, "/templating/list")
        .iter()
        .map(|one| string(one, "/name"))
        .collect();
    assert_eq!(variables, ["datasource", "job", "instance"]);
}

#[test]
fn the_first_screen_has_few_panels_and_the_rest_is_folded() {
    let dashboard = deployed::document(DASHBOARD);
    let all = list(&dashboard, "/panels");
    let (open, rest) = all.split_at(
        all.iter()
            .position(|panel| panel["type"] == "row")
            .expect("a row"),
    );
    assert!(
        (1..=FIRST_SCREEN_PANELS_MAX).contains(&open.len()),
        "{} panels",
        open.len()
    );
    assert!(check_layout(open) <= FIRST_SCREEN_HEIGHT_MAX);
    for row in rest {
        assert!(
            row["type"] == "row" && row["collapsed"] == true,
            "{} is not folded",
            row["title"]
        );
    }
}

#[test]
fn named_alerts_exist() {
    let known: Vec<String> = deployed::alerts()
        .iter()
        .map(|alert| string(alert, "/alert").to_owned())
        .collect();
    let text = deployed::text(DASHBOARD);
    let words = text.split(|letter: char| !letter.is_alphanumeric());
    let mut named = 0;
    for word in words.filter(|word| word.len() > "Larder".len() && word.starts_with("Larder")) {
        assert!(
            known.iter().any(|alert| alert == word),
            "there is no alert {word}"
        );
        named += 1;
    }
    assert!(named > 10, "only {named} alerts are named");
}

#[test]
fn grafana_finds_the_data_source_and_the_dashboard() {
    let sources = deployed::document("grafana/provisioning/datasources/prometheus.yml");
    let source = &list(&sources, "/datasources")[0];
    assert_eq!(string(source, "/type"), "prometheus");
    let shipped = deployed::document("prometheus/prometheus.yml");
    // Grafana derives $__rate_interval from it.
    assert_eq!(
        string(source, "/jsonData/timeInterval"),
        string(&shipped, "/global/scrape_interval")
    );
    let providers = deployed::document("grafana/provisioning/dashboards/larder.yml");
    let path = string(&list(&providers, "/providers")[0], "/options/path");
    // The services and folders in these files exist in the compose file.
    let compose = deployed::document("compose.yml");
    let services = compose["services"].as_object().expect("services");
    let mounts = |service: &str| format!("{:?}", list(&services[service], "/volumes"));
    assert!(
        mounts("grafana").contains(&format!("./grafana/dashboards:{path}")),
        "{}",
        mounts("grafana")
    );
    assert!(mounts("grafana").contains("./grafana/provisioning:/etc/grafana/provisioning"));
    assert!(mounts("prometheus").contains("./prometheus:/etc/prometheus"));
    assert_eq!(string(source, "/url"), "http://prometheus:9090");
    for name in list(&shipped, "/scrape_configs/0/dns_sd_configs/0/names") {
        assert!(
            services.contains_key(name.as_str().unwrap_or_default()),
            "{name} is no service"
        );
    }
}

/// The panels without a number above 0, or without any number if `any` is set.
fn silent(prometheus: &Prometheus, panels: &[&Value], any: bool) -> Vec<String> {
    let mut silent = Vec::new();
    for panel in panels {
        for query in queries(panel) {
            let numbers = prometheus.query(&query);
            if !numbers.iter().any(|number| any || *number > 0.0) {
                silent.push(format!("{}: {query}", string(panel, "/title")));
            }
        }
    }
    silent
}

fn none(silent: Vec<String>) -> Result<(), String> {
    if silent.is_empty() {
        Ok(())
    } else {
        Err(silent.join("\n"))
    }
}

#[test]
#[ignore = "nightly"]
fn every_panel_has_data() {
    if !prometheus::is_installed() {
        return;
    }
    // The metrics of prefixes exist only with a rule.
    let mut cluster = Cluster::start(3, &[flags(), vec!["--guard", "yes"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    prometheus.watch(&ips(&cluster));
    cluster.wait_ok();
    let load = Load::start(&cluster);
    prometheus.wait_up(&ips(&cluster));
    cluster.join();
    prometheus.watch(&ips(&cluster));
    let dashboard = deployed::document(DASHBOARD);
    let named = |names: &[&str]| -> Vec<&Value> {
        panels(&dashboard)
            .into_iter()
            .filter(|panel| names.contains(&string(panel, "/title")))
            .collect()
    };
    // A migration is short, so that its counters must show it within the five seconds of a rate.
    prometheus.wait("a migration is visible", |prometheus| {
        none(silent(prometheus, &named(MOVED), false))
    });
    cluster.wait_ok();
    prometheus.wait_up(&ips(&cluster));
    prometheus.wait("every panel has data", |prometheus| {
        none(silent(prometheus, &panels(&dashboard), true))
    });
    prometheus.wait("the activity is visible", |prometheus| {
        let some: Vec<String> = named(MOVING)
            .into_iter()
            .filter(|panel| {
                queries(panel)
                    .iter()
                    .all(|query| !prometheus.query(query).iter().any(|n| *n > 0.0))
            })
            .map(|panel| string(panel, "/title").to_owned())
            .collect();
        none(some)
    });
    // A healthy cluster fires no alert, once the effects of the join are over.
    prometheus.wait("no alert fires", |prometheus| {
        none(prometheus.firing().into_iter().collect())
    });
    drop(load);
    prometheus.watch(&[]);
    prometheus.wait_for_alerts(ALONE);
}
