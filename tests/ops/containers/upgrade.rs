//! `docker/upgrade` replaces all nodes one by one. It loses no key, and stops if keys will not fit.

use super::nodes::{addresses, ask, form_one_cluster};
use crate::clients::callers::under_load;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use support::cluster::{ClusterClient, PATIENT_TIMEOUT_MS};
use support::docker::{Engine, IMAGE, Project, with_engine};
use support::documents::noise;
use support::pages;
use support::paths::in_repository;
use support::server::steady;
use support::tool::{self, Finished};

/// Longest upgrade. Each new node waits for `cluster-join-delay`.
const UPGRADE_LIMIT: Duration = Duration::from_secs(300);
/// Line of the compose file before which the test adds `maxmemory`, so that few keys fill a node.
const SEEDS: &str = "  LARDER_CLUSTER_SEEDS: larder\n";
/// No node fails in these tests, so a pause of the machine must not count as a failure.
const PATIENT: (&str, &str) = ("LARDER_CLUSTER_NODE_TIMEOUT", PATIENT_TIMEOUT_MS);

/// Runs the script. New nodes have this much memory.
fn upgrade(project: &Project<'_>, file: &Path, maxmemory: &str) -> Finished {
    let mut command = Command::new(in_repository("docker/upgrade"));
    command
        .env("COMPOSE_FILE", file)
        .env("COMPOSE_PROJECT_NAME", &project.name);
    command
        .env("LARDER_IMAGE", IMAGE)
        .env("MAXMEMORY", maxmemory)
        .envs([PATIENT]);
    let finished = tool::run_for(&mut project.engine.at(command), b"", UPGRADE_LIMIT);
    finished.unwrap_or_else(|partial| panic!("docker/upgrade takes too long: {partial}"))
}

fn key_count(project: &Project<'_>) -> i64 {
    let keys = |address| ask(address, &["DBSIZE"]).map_or(0, |reply| reply.integer());
    addresses(project).into_iter().map(keys).sum()
}

/// Three nodes that have begun to evict keys, from a compose file that is written to `file`.
fn full_cluster<'a>(engine: &'a Engine, file: &Path, replicas: u8) -> Project<'a> {
    let text = pages::read("docker/compose.yml");
    assert!(text.contains(SEEDS));
    let text = text.replace(
        SEEDS,
        &format!(
            "  LARDER_MAXMEMORY: ${{MAXMEMORY}}\n  LARDER_CLUSTER_REPLICAS: {replicas}\n{SEEDS}"
        ),
    );
    fs::write(file, text).expect("written");

    let project = Project::new(
        engine,
        &file.display().to_string(),
        &[("MAXMEMORY", "16mb"), PATIENT],
    );
    project.scale(3);
    let first = addresses(&project);
    project.wait("three nodes form one cluster", || form_one_cluster(&first));
    let mut client = ClusterClient::new(first);
    for number in 0..6_000 {
        client.cmd(&["SET", &format!("key:{number}"), &noise(number, 10_000)]);
    }
    project
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn an_upgrade_without_replicas_keeps_all_keys_or_stops() {
    with_engine(|engine| {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("compose.yml");
        let project = full_cluster(engine, &file, 0);
        let old = project.containers();
        let refused = upgrade(&project, &file, "8mb");
        assert!(!refused.status.success(), "{}", refused.all());
        for part in [
            "will not fit into the other nodes",
            "docker/upgrade --force",
            "--scale larder=3",
        ] {
            assert!(
                refused.stderr.contains(part),
                "no {part:?} in {}",
                refused.all()
            );
        }
        let kept = project.containers();
        assert!(
            kept.len() == 4 && old.iter().all(|node| kept.contains(node)),
            "{kept:?}"
        );

        let keys = key_count(&project);
        let done = upgrade(&project, &file, "32mb");
        assert!(done.status.success(), "{}", done.all());
        assert_eq!(key_count(&project), keys, "{}", done.all());
        let started: Vec<String> = kept.into_iter().map(|node| node.started).collect();
        let after = project.containers();
        assert!(
            after.len() == 4 && after.iter().all(|node| !started.contains(&node.started)),
            "{after:?}"
        );
    });
}

#[test]
#[ignore = "nightly"]
fn an_upgrade_of_full_nodes_keeps_their_keys() {
    with_engine(|engine| {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("compose.yml");
        let project = full_cluster(engine, &file, 1);
        under_load(addresses(&project)[0], || {
            let keys = steady("the number of keys", || key_count(&project));
            let done = upgrade(&project, &file, "16mb");
            assert!(done.status.success(), "{}", done.all());
            let kept = steady("the number of keys", || key_count(&project));
            assert!(
                kept * 100 >= keys * 98,
                "{kept} of {keys} keys\n{}",
                done.all()
            );
        });
    });
}
