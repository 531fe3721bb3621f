//! The unmodified Prometheus configuration with the shipped compose file. Prometheus finds
//! containers by DNS, drops removed ones and begins the alert for a failed node.
//!
//! Debian's Prometheus replaces the image of the compose file, which cannot be pulled everywhere.
//! It runs in the network of one of the cluster's containers and uses Docker's name server.

use super::prometheus::{self, Prometheus};
use std::fs;
use std::net::IpAddr;
use std::process::Command;
use support::docker::{Container, Engine, IMAGE, Project, with_engine};
use support::{deployed, tool};
use tempfile::TempDir;

/// Docker's name server, as every container sees it.
const NAME_SERVER: &str = "nameserver 127.0.0.11\n";
/// Runs a command that sees the file $1 as /etc/resolv.conf.
const WITH_NAMES: &str = r#"mount --bind "$1" /etc/resolv.conf && shift && exec "$@""#;

/// Starts Prometheus with the shipped files in the network of a container.
#[track_caller]
fn start_beside(engine: &Engine, container: &str) -> Prometheus {
    let folder = TempDir::new().expect("a folder");
    let names = folder.path().join("resolv.conf");
    fs::write(&names, NAME_SERVER).expect("written");
    let process = engine.docker(&["inspect", "--format", "{{.State.Pid}}", container]);
    let ip = engine.inspect(container).ip.expect("its address");
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/proc/{process}/ns/net"))
        .args(["unshare", "--mount", "sh", "-c", WITH_NAMES, "sh"])
        .arg(names)
        .arg("prometheus")
        .arg(format!(
            "--config.file={}",
            deployed::path("prometheus/prometheus.yml").display()
        ));
    Prometheus::run(command, folder, ip)
}

fn running(project: &Project<'_>) -> Vec<IpAddr> {
    let running = |one: &Container| (one.status == "running").then_some(one.ip).flatten();
    project.containers().iter().filter_map(running).collect()
}

#[test]
fn containers_are_discovered_and_failures_raise_an_alert() {
    if !prometheus::is_installed() || !tool::is_installed("nsenter", &["--version"]) {
        return;
    }
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        project.scale(3);
        let network = format!("{}_larder", project.name);
        let beside = format!("{}-beside", project.name);
        engine.docker(&[
            "run",
            "--detach",
            "--rm",
            "--name",
            &beside,
            "--network",
            &network,
            IMAGE,
        ]);
        let prometheus = start_beside(engine, &beside);
        let nodes = running(&project);
        assert_eq!(nodes.len(), 3);
        prometheus.wait_up(&nodes);
        prometheus.wait_for_value("job:larder_cluster_slots_served:sum", 16384.0);
        engine.docker(&["kill", &project.containers()[2].name]);
        prometheus.wait_up(&running(&project));
        // The alert fires two minutes after it is pending.
        prometheus.wait_for_value(
            "count(ALERTS{alertname=\"LarderNodeDown\", node!=\"\"})",
            1.0,
        );
        drop(prometheus);
        engine.docker(&["kill", &beside]);
    });
}
