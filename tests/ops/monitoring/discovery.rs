//! The README's cluster in containers, with the unmodified Prometheus configuration. The commands
//! print what the README shows. Prometheus finds the containers by DNS, drops a killed one and
//! begins the alert for it.
//!
//! Debian's Prometheus replaces the image of the compose file, which cannot be pulled everywhere.
//! It runs in the network of one of the cluster's containers and uses Docker's name server.

use super::prometheus::{self, Prometheus};
use std::fs;
use std::net::IpAddr;
use std::process::Command;
use support::cluster::short_timeout_ms;
use support::docker::{Container, Engine, Project, with_engine};
use support::pages::{self, FRONT_PAGE};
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

/// A block of commands in the README, and the output that follows it there.
struct Step<'a> {
    commands: &'a str,
    output: &'a str,
}

impl Step<'_> {
    #[track_caller]
    fn run(&self, project: &Project<'_>) {
        // redis-cli quotes a value only in a terminal.
        assert_eq!(
            project.run_commands(self.commands),
            self.output.replace('"', "")
        );
    }
}

fn steps(readme: &str) -> [Step<'_>; 3] {
    let mut sections = readme.split("\n##");
    let section = sections
        .find(|text| text.starts_with("# A cluster in containers\n"))
        .expect("the section");
    let commands = pages::shell_blocks(section);
    let outputs = pages::blocks(section, "text");
    assert_eq!([commands.len(), outputs.len()], [3, 3], "{section}");
    [0, 1, 2].map(|index| Step {
        commands: commands[index],
        output: outputs[index],
    })
}

/// The data of the live page, as a browser gets it from HAProxy under the name `host`.
fn page_data(project: &Project<'_>, host: &str) -> String {
    let url = "http://127.0.0.1:9380/overview.json";
    project.run_commands(&format!("curl -fsS --noproxy '*' -H 'Host: {host}' {url}"))
}

#[test]
fn the_readmes_cluster_works_and_prometheus_sees_its_crash() {
    let has = |program: &str| tool::is_installed(program, &["--version"]);
    if !prometheus::is_installed()
        || !["nsenter", "redis-cli", "curl"].into_iter().all(has)
        || !tool::is_installed("haproxy", &["-v"])
    {
        return;
    }
    let readme = pages::read(FRONT_PAGE);
    let [start, kill, bring_back] = steps(&readme);
    with_engine(|engine| {
        let timeout = [("LARDER_CLUSTER_NODE_TIMEOUT", short_timeout_ms())];
        let project = Project::new(engine, "docker/compose.yml", &timeout).with_haproxy();
        start.run(&project);
        let prometheus = start_beside(engine, &format!("{}1", project.container_prefix("haproxy")));
        let nodes = running(&project);
        assert_eq!(nodes.len(), 3);
        prometheus.wait_up(&nodes);
        prometheus.wait_for_value("job:larder_cluster_slots_served:sum", 16384.0);

        project.run_commands("redis-cli -p 6380 PREFIX SET private: EVICT no");
        project.wait("the page names a node and the prefix", || {
            let data = page_data(&project, "127.0.0.1:9380");
            data.contains("larder-larder-3") && data.contains("private:")
        });
        // Another site may point its name at this address.
        let data = page_data(&project, "example.com:9380");
        assert!(!data.contains("private:"), "{data}");

        kill.run(&project);
        prometheus.wait_up(&running(&project));
        // The alert fires two minutes after it is pending.
        prometheus.wait_for_value(
            "count(ALERTS{alertname=\"LarderNodeDown\", node!=\"\"})",
            1.0,
        );
        bring_back.run(&project);
    });
}
