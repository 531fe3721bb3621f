//! The Compose cluster keeps its keys when all nodes stop, and heals when most of them crash.

use super::nodes::{addresses, ask, form_one_cluster};
use support::cluster::{ClusterClient, PATIENT_TIMEOUT_MS};
use support::docker::{Project, with_engine};

const KEYS: usize = 1_000;

/// Waits until three nodes form a healthy cluster, and connects to it.
#[track_caller]
fn connect(project: &Project<'_>) -> ClusterClient {
    let nodes = addresses(project);
    assert_eq!(nodes.len(), 3, "{}", project.logs());
    project.wait("three nodes form one cluster", || form_one_cluster(&nodes));
    ClusterClient::new(nodes)
}

fn write_keys(project: &Project<'_>) {
    let mut client = connect(project);
    for number in 0..KEYS {
        let key = format!("key:{number}");
        assert_eq!(client.cmd(&["SET", &key, &key]).to_string(), "OK");
    }
}

#[track_caller]
fn assert_has_keys(project: &Project<'_>) {
    let mut client = connect(project);
    for number in 0..KEYS {
        let key = format!("key:{number}");
        assert_eq!(client.cmd(&["GET", &key]).text(), key);
    }
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_restart_and_a_changed_variable_keep_all_keys() {
    with_engine(|engine| {
        let patient = [("LARDER_CLUSTER_NODE_TIMEOUT", PATIENT_TIMEOUT_MS)];
        let mut project = Project::new(engine, "docker/compose.yml", &patient);
        project.scale(3);
        write_keys(&project);

        project.compose(&["restart", "larder"]);
        assert_has_keys(&project);

        let limit = |address| ask(address, &["CONFIG", "GET", "maxmemory"]).expect("a reply");
        let before = limit(addresses(&project)[0]).to_string();
        project.set_variable("LARDER_MEMORY", "600m");
        project.scale(3);
        assert_has_keys(&project);
        for address in addresses(&project) {
            assert_ne!(limit(address).to_string(), before);
        }
    });
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn the_cluster_heals_after_two_nodes_are_killed_together() {
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        project.scale(3);
        write_keys(&project);

        // Docker starts a container again after a crash, but not after `docker kill`.
        let nodes = project.containers();
        for action in ["kill", "start"] {
            engine.docker(&[action, &nodes[0].name, &nodes[1].name]);
        }
        write_keys(&project);
        assert_has_keys(&project);
    });
}
