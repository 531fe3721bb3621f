//! A Prometheus process for one test, with its own address. It ends when the value is dropped. A
//! failed query fails the test.

use super::test_config;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use support::deployed;
use support::http;
use support::server::wait_until;
use support::tool;
use tempfile::TempDir;

/// The metrics port in docker/prometheus/prometheus.yml.
pub const METRICS_PORT: u16 = 9121;
/// The name of the scrape job in that file.
pub const JOB: &str = "larder";
/// Longest wait for any condition.
const LIMIT: Duration = Duration::from_secs(90);
/// Pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(100);
/// The port of Prometheus itself, on the cluster's address.
const PORT: u16 = 9090;

/// Whether Prometheus and promtool are installed.
pub fn is_installed() -> bool {
    tool::is_installed("prometheus", &["--version"])
        && tool::is_installed("promtool", &["--version"])
}

pub struct Prometheus {
    child: Child,
    folder: TempDir,
    address: SocketAddr,
}

impl Prometheus {
    /// Starts Prometheus at a loopback address and waits until it answers.
    #[track_caller]
    pub fn start(ip: IpAddr) -> Prometheus {
        let folder = TempDir::new().expect("a folder");
        test_config::write(folder.path());
        let mut command = Command::new("prometheus");
        command.arg(format!(
            "--config.file={}",
            folder.path().join("prometheus.yml").display()
        ));
        Prometheus::run(command, folder, ip)
    }

    /// Starts Prometheus by a command and waits until it answers at an address. `folder` contains
    /// its data and is removed with it.
    #[track_caller]
    pub fn run(mut command: Command, folder: TempDir, ip: IpAddr) -> Prometheus {
        let log = File::create(folder.path().join("log")).expect("a file");
        let address = SocketAddr::new(ip, PORT);
        let child = command
            .arg(format!(
                "--storage.tsdb.path={}",
                folder.path().join("data").display()
            ))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .spawn()
            .expect("prometheus runs");
        let prometheus = Prometheus {
            child,
            folder,
            address,
        };
        wait_until("Prometheus answers", || {
            http::get(address, "/-/ready").is_ok_and(|(status, _)| status.contains(" 200 "))
        });
        prometheus
    }

    /// Replaces the list of scraped nodes. Prometheus notices the change of the file.
    pub fn watch(&self, nodes: &[IpAddr]) {
        let targets: Vec<String> = nodes
            .iter()
            .map(|ip| format!("{ip}:{METRICS_PORT}"))
            .collect();
        let draft = self.folder.path().join("draft");
        let file = self.folder.path().join("targets.json");
        fs::write(&draft, json!([{ "targets": targets }]).to_string()).expect("written");
        fs::rename(draft, file).expect("in its place");
    }

    /// The field `data` of an API reply.
    #[track_caller]
    fn ask(&self, path: &str) -> Value {
        let (status, body) = http::get(self.address, path)
            .unwrap_or_else(|error| panic!("Prometheus: {error}\n{}", self.log()));
        assert!(status.contains(" 200 "), "{path}: {status}\n{body}");
        let mut reply: Value =
            serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}"));
        reply["data"].take()
    }

    /// The health of each target by its instance.
    pub fn targets(&self) -> Vec<(String, String)> {
        let found = self.ask("/api/v1/targets?state=active");
        let active = found["activeTargets"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut targets: Vec<_> = active
            .iter()
            .map(|one| (text(&one["labels"]["instance"]), text(&one["health"])))
            .collect();
        targets.sort();
        targets
    }

    /// The current values of an expression, without NaN.
    #[track_caller]
    pub fn query(&self, expression: &str) -> Vec<f64> {
        let data = self.ask(&format!("/api/v1/query?query={}", http::escape(expression)));
        let series = data["result"].as_array().cloned().unwrap_or_default();
        let numbers = series
            .iter()
            .filter_map(|one| one["value"][1].as_str()?.parse().ok());
        numbers.filter(|number: &f64| !number.is_nan()).collect()
    }

    /// The alerts that fire or are pending.
    #[track_caller]
    fn alerts(&self) -> Vec<Value> {
        self.ask("/api/v1/alerts")["alerts"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    }

    /// The names of all firing alerts.
    #[track_caller]
    pub fn firing(&self) -> BTreeSet<String> {
        let alerts = self.alerts();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        firing
            .map(|alert| {
                alert["labels"]["alertname"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned()
            })
            .collect()
    }

    /// Waits until each of `names` has fired, not necessarily at the same time. Prints the times.
    #[track_caller]
    pub fn wait_for_alerts(&self, names: &[&str]) {
        let began = Instant::now();
        let mut missing: BTreeSet<&str> = names.iter().copied().collect();
        self.wait("the alerts fire", |prometheus| {
            let firing = prometheus.firing();
            for name in &firing {
                if missing.remove(name.as_str()) {
                    println!(
                        "measured: {name} fires after {:.1} s",
                        began.elapsed().as_secs_f64()
                    );
                }
            }
            if missing.is_empty() {
                Ok(())
            } else {
                Err(format!("{missing:?} do not; {firing:?} do"))
            }
        });
    }

    /// Waits until exactly these alerts fire, and no other one is pending. An alert about a node is
    /// given as its name, a space and the name of the node.
    #[track_caller]
    pub fn wait_for_only(&self, expected: &[&str]) {
        let describe = |alert: &Value| {
            let state = Some(&alert["state"]).filter(|state| *state != "firing");
            let parts = [&alert["labels"]["alertname"], &alert["labels"]["node"]]
                .into_iter()
                .chain(state);
            parts
                .filter_map(Value::as_str)
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.wait(&format!("only {expected:?} fire"), |prometheus| {
            let found: Vec<String> = prometheus.alerts().iter().map(describe).collect();
            if found == expected {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        });
    }

    /// Waits until the condition of each of these alerts holds, while another alert silences it.
    #[track_caller]
    pub fn wait_for_silenced(&self, names: &[&str]) {
        let rules = deployed::alerts();
        for name in names {
            let rule = rules
                .iter()
                .find(|rule| rule["alert"] == *name)
                .expect("the alert exists");
            let whole = test_config::with_seconds(deployed::string(rule, "/expr"));
            let (condition, _) = whole
                .split_once("unless on")
                .expect("the alert can be silenced");
            self.wait_for_value(&format!("group({condition}) unless on () ({whole})"), 1.0);
        }
    }

    /// Waits until an expression has this one value.
    #[track_caller]
    pub fn wait_for_value(&self, expression: &str, expected: f64) {
        self.wait(&format!("{expression} is {expected}"), |prometheus| {
            let found = prometheus.query(expression);
            if found == [expected] {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        });
    }

    /// Waits until a condition holds. Its error is part of the panic message.
    #[track_caller]
    pub fn wait(&self, what: &str, mut condition: impl FnMut(&Prometheus) -> Result<(), String>) {
        let deadline = Instant::now() + LIMIT;
        while let Err(why) = condition(self) {
            assert!(
                Instant::now() < deadline,
                "timed out after {LIMIT:?}: {what}: {why}\n{}",
                self.log()
            );
            thread::sleep(PAUSE);
        }
    }

    /// Waits until exactly these nodes are targets and all are up.
    #[track_caller]
    pub fn wait_up(&self, nodes: &[IpAddr]) {
        let mut expected: Vec<_> = nodes
            .iter()
            .map(|ip| (format!("{ip}:{METRICS_PORT}"), "up".to_owned()))
            .collect();
        expected.sort();
        self.wait("all targets are up", |prometheus| {
            let found = prometheus.targets();
            if found == expected {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        });
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
