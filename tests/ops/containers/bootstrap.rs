//! `docker compose up` starts a working cluster without further steps.

use super::nodes::{addresses, form_one_cluster};
use std::process::Command;
use std::time::Duration;
use support::cluster::PATIENT_TIMEOUT_MS;
use support::docker::{Container, Project, with_engine};
use support::nightly::assert_within;

/// Longest time between the start of the last container and a healthy cluster.
const GOAL: Duration = Duration::from_secs(3);

/// The seconds since midnight in a time as printed by Docker or `date`.
fn seconds(time: &str) -> f64 {
    let clock = time
        .split('T')
        .nth(1)
        .unwrap_or_default()
        .trim_end_matches('Z');
    let parts: Vec<f64> = clock
        .split(':')
        .filter_map(|part| part.parse().ok())
        .collect();
    let [hours, minutes, seconds] = parts[..] else {
        panic!("{time} is no time")
    };
    (hours * 60.0 + minutes) * 60.0 + seconds
}

/// The time since a container was started.
fn since(started: &str) -> Duration {
    let now = Command::new("date")
        .args(["-u", "+%Y-%m-%dT%H:%M:%S.%NZ"])
        .output()
        .expect("date");
    let now = String::from_utf8_lossy(&now.stdout).trim().to_owned();
    Duration::from_secs_f64((seconds(&now) - seconds(started)).rem_euclid(86_400.0))
}

/// Starts five nodes. Returns the time between the start of the last one and a healthy cluster.
fn form(project: &Project<'_>) -> Duration {
    project.scale(5);
    let containers = project.containers();
    assert_eq!(containers.len(), 5, "{containers:?}");
    let addresses: Vec<_> = containers.iter().filter_map(Container::address).collect();
    project.wait("five containers form one cluster", || {
        form_one_cluster(&addresses)
    });
    let started = containers
        .iter()
        .map(|one| one.started.as_str())
        .max()
        .unwrap_or_default();
    since(started)
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn five_containers_form_a_cluster_within_three_seconds() {
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        assert_within(
            "five containers form one cluster after the last was started",
            form(&project),
            GOAL,
        );

        let one = &project.containers()[0];
        let larder =
            |words: &[&str]| engine.docker(&[&["exec", &one.name, "/larder"], words].concat());
        assert_eq!(
            larder(&["cluster", "wait", "--size", "5", "--timeout", "10"]),
            "5 nodes serve all slots"
        );
        let table = larder(&["cluster", "status"]);
        assert!(
            table.contains("health   ok") && table.matches(" up ").count() == 5,
            "{table}"
        );
        let json = larder(&["cluster", "status", "--json"]);
        assert_eq!(json.matches(r#""condition":"up""#).count(), 5, "{json}");
        assert_eq!(addresses(&project).len(), 5);
        project.wait("the health check succeeds", || {
            let health =
                engine.docker(&["inspect", "--format", "{{.State.Health.Status}}", &one.name]);
            health == "healthy"
        });
    });
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_variable_names_the_spread_database() {
    with_engine(|engine| {
        let variables = [
            ("LARDER_CLUSTER_SPREAD_DATABASE", "15"),
            ("LARDER_CLUSTER_NODE_TIMEOUT", PATIENT_TIMEOUT_MS),
        ];
        let project = Project::new(engine, "docker/compose.yml", &variables);
        project.scale(3);
        let printed = project.run_commands(
            "docker exec larder-larder-1 larder cluster wait --size 3
             docker exec larder-larder-1 larder cli -p 6380 SUNIONSTORE all first second
             docker exec larder-larder-1 larder cli -p 6380 -n 15 SINTER first second 2>&1 | grep CROSSSLOT",
        );
        assert!(printed.contains("\n0\n"), "{printed}");
    });
}
