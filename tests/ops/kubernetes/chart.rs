//! The Helm chart in docker/helm is valid and matches the program: its parameters, ports, probes
//! and shutdown time.
//!
//! These tests need `helm`, and one of them the schemas in the Python package kubernetes-validate.
//! `.ci/run` installs both. The script `run` beside this file tests the chart on a real Kubernetes.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::deployed::{self, list, string};
use support::pages;
use support::program::larder_path;
use support::tool::{self, Finished};

const GUIDE: &str = "docs/guides/kubernetes.md";
/// Supported Kubernetes releases: the oldest one, and a recent one.
const RELEASES: [&str; 2] = ["1.30.0", "1.34.0"];
/// Seconds of the grace period for a drain or a save that makes progress.
const RESERVE_S: i64 = 7200;

/// Values that switch everything on.
const ALL_ON: &str = r#"
replicas: 8
config: {maxclients: 1000000, guard: yes, maxmemory: 50%, cluster-drain-timeout: 600, cluster-spread-database: 15}
rules: ["session: EVICT no", '"" DB 1 EVICT no']
users: {acl: ["user shop on >hush ~cart:* +@all"]}
tls: {existingSecret: certificates, clientCertificates: true}
persistence: {storageClass: fast}
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
monitoring: {podMonitor: true, alerts: true, labels: {release: prometheus}}
imagePullSecrets: [{name: registry}]
nodeSelector: {pool: cache}
tolerations: [{operator: Exists}]
priorityClassName: high
podLabels: {team: shop}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
"#;
/// Values that switch everything off, and take all secrets from elsewhere.
const ALL_OFF: &str = "
replicas: 1
auth: {existingSecret: own}
users: {existingSecret: own-users}
persistence: {enabled: false}
networkPolicy: {enabled: false}
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
";

fn has_helm() -> bool {
    tool::is_installed("helm", &["version"])
}

/// Runs a command of Helm on the chart, with these values in YAML.
fn helm(arguments: &[&str], values: &str) -> Finished {
    let mut command = Command::new("helm");
    command.args(arguments).arg(deployed::path("helm"));
    command.args([
        "--kube-version",
        RELEASES[0],
        "--set",
        "image.repository=larder",
        "--values",
        "-",
    ]);
    tool::run(&mut command, values.as_bytes())
}

/// The resources of the release `shop`.
struct Release(Vec<Value>);

impl Release {
    #[track_caller]
    fn render(values: &str) -> Release {
        let rendered = helm(&["template", "shop"], values);
        assert!(rendered.status.success(), "{values}\n{}", rendered.all());
        let documents =
            serde_yaml_ng::Deserializer::from_str(&rendered.stdout).map(Value::deserialize);
        Release(documents.collect::<Result<_, _>>().expect("YAML"))
    }

    fn all(&self, kind: &str) -> Vec<&Value> {
        self.0
            .iter()
            .filter(|resource| resource["kind"] == kind)
            .collect()
    }

    #[track_caller]
    fn get(&self, kind: &str, name: &str) -> &Value {
        let found = self
            .all(kind)
            .into_iter()
            .find(|resource| resource["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("no {kind} {name}"))
    }

    fn pod(&self) -> &Value {
        &self.get("StatefulSet", "shop-larder")["spec"]["template"]
    }

    fn container(&self) -> &Value {
        &self.pod()["spec"]["containers"][0]
    }

    /// The variables of the container, as the kubelet would set them.
    fn environment(&self) -> BTreeMap<&str, &str> {
        let mut variables = BTreeMap::new();
        for variable in list(self.container(), "/env") {
            let entry = &variable["valueFrom"]["configMapKeyRef"];
            let value = match string(variable, "/valueFrom/fieldRef/fieldPath") {
                "metadata.name" => Some("shop-larder-0"),
                "status.podIP" => Some("10.1.2.3"),
                "metadata.labels['topology.kubernetes.io/zone']" => Some("zone-a"),
                _ if entry.is_null() => variable["value"].as_str(),
                _ => self.get("ConfigMap", string(entry, "/name"))["data"][string(entry, "/key")]
                    .as_str(),
            };
            let value = value.unwrap_or_else(|| panic!("no value: {variable}"));
            assert_eq!(
                variables.insert(string(variable, "/name"), value),
                None,
                "twice: {variable}"
            );
        }
        variables
    }

    /// The parameters that the program prints with this environment. Each mounted Secret is a copy
    /// of `secrets`.
    #[track_caller]
    fn parameters(&self, secrets: &Path) -> BTreeMap<String, String> {
        let mut command = Command::new(larder_path());
        command.arg("--print-config").env_clear();
        let mounts = list(self.container(), "/volumeMounts");
        for (name, value) in self.environment() {
            let file = mounts
                .iter()
                .find_map(|mount| value.strip_prefix(string(mount, "/mountPath")));
            command.env(
                name,
                file.map_or(value.to_owned(), |file| {
                    format!("{}{file}", secrets.display())
                }),
            );
        }
        let printed = tool::run(&mut command, b"");
        assert!(
            printed.status.success() && printed.stderr.is_empty(),
            "{}",
            printed.all()
        );
        let lines = printed
            .stdout
            .lines()
            // A default is a comment without a space.
            .map(|line| line.strip_prefix('#').unwrap_or(line))
            .filter_map(|line| line.split_once(" = "));
        lines
            .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
            .collect()
    }
}

/// Whether an example of the guide is a resource of Kubernetes, and not a set of values.
fn is_resource(example: &str) -> bool {
    example.starts_with("apiVersion:")
}

/// The resources that the guide shows beside the chart.
fn resources_of_the_guide() -> Vec<Value> {
    let guide = pages::read(GUIDE);
    let examples = pages::blocks(&guide, "yaml").into_iter();
    examples
        .filter(|example| is_resource(example))
        .map(|example| serde_yaml_ng::from_str(example).expect("YAML"))
        .collect()
}

/// The sets of values to check: the defaults, the two extremes, and the examples of the guide.
fn value_sets() -> Vec<String> {
    let guide = pages::read(GUIDE);
    let mut examples = pages::blocks(&guide, "yaml");
    examples.retain(|example| !is_resource(example));
    assert!(!examples.is_empty());
    ["", ALL_ON, ALL_OFF]
        .into_iter()
        .chain(examples)
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_chart_is_valid_by_helm_and_by_the_schemas() {
    let python = env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    if !has_helm() || !tool::is_installed(&python, &["-c", "import kubernetes_validate"]) {
        return;
    }
    let linted = helm(&["lint", "--strict"], ALL_ON);
    assert!(linted.status.success(), "{}", linted.all());
    let chart = deployed::document("helm/Chart.yaml");
    assert_eq!(
        [&chart["version"], &chart["appVersion"]],
        [env!("CARGO_PKG_VERSION"); 2]
    );

    let folder = tempfile::tempdir().expect("a folder");
    let validate = |text: &str| {
        let file = folder.path().join("resources.yaml");
        fs::write(&file, text).expect("written");
        let mut command = Command::new(&python);
        command.args(["-m", "kubernetes_validate", "--strict"]);
        command.args(RELEASES.iter().flat_map(|release| ["-k", *release]));
        tool::run(command.arg(file), b"")
    };
    // The package has no schemas of the Prometheus Operator. Each check is slow, so equal resources
    // count once.
    let resources = [ALL_ON, ALL_OFF, ""]
        .into_iter()
        .flat_map(|values| Release::render(values).0)
        .chain(resources_of_the_guide());
    let resources =
        resources.filter(|resource| resource["apiVersion"] != "monitoring.coreos.com/v1");
    let mut documents: Vec<String> = resources
        .map(|resource| format!("---\n{resource}\n"))
        .collect();
    documents.sort();
    documents.dedup();
    let checked = validate(&documents.concat());
    assert!(
        checked.status.success() && !checked.all().contains("WARN"),
        "{}",
        checked.all()
    );
    assert_eq!(
        checked.all().matches(" passed for resource ").count(),
        documents.len() * RELEASES.len()
    );

    let set = documents
        .iter()
        .find(|document| document.contains("readinessProbe"))
        .expect("a StatefulSet");
    assert!(
        !validate(&set.replace("readinessProbe", "readynessProbe"))
            .status
            .success()
    );
}

#[test]
fn the_program_accepts_the_environment_and_listens_where_the_chart_expects() {
    if !has_helm() {
        return;
    }
    let secrets = tempfile::tempdir().expect("a folder");
    for key in ["cluster-secret", "cluster-secret-accepted", "requirepass"] {
        fs::write(secrets.path().join(key), "sixteen or more characters").expect("a file");
    }
    for values in value_sets() {
        let release = Release::render(&values);
        let parameters = release.parameters(secrets.path());
        assert_eq!(parameters["cluster-zone"], "zone-a");
        let spread = if values == ALL_ON { "15" } else { "0" };
        assert_eq!(parameters["cluster-spread-database"], spread);
        let clients = if parameters["tls-cluster"] == "true" {
            "tls-port"
        } else {
            "port"
        };
        let ports = list(release.container(), "/ports");
        for port in ports {
            let name = string(port, "/name");
            let parameter = if name == "redis" {
                clients.to_owned()
            } else {
                format!("{name}-port")
            };
            assert_eq!(
                parameters[&parameter],
                port["containerPort"].to_string(),
                "{values}"
            );
        }
        for port in release
            .all("Service")
            .iter()
            .flat_map(|service| list(service, "/spec/ports"))
        {
            assert!(
                ports.iter().any(|own| own["name"] == port["targetPort"]),
                "{port}"
            );
        }
        let scheme = if parameters["tls-metrics"] == "true" {
            "HTTPS"
        } else {
            "HTTP"
        };
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert_eq!(
                release.container()[probe]["httpGet"]["scheme"],
                scheme,
                "{values}"
            );
        }
        let seeds = release.get("Service", release.environment()["LARDER_CLUSTER_SEEDS"]);
        assert_eq!(seeds["spec"]["publishNotReadyAddresses"], true);

        let seconds = |name: &str| parameters[name].parse::<i64>().expect("seconds");
        let before = release.container()["lifecycle"]["preStop"]["sleep"]["seconds"]
            .as_i64()
            .expect("seconds");
        let longest = before + seconds("cluster-drain-timeout") + seconds("shutdown-timeout");
        assert_eq!(
            release.pod()["spec"]["terminationGracePeriodSeconds"],
            longest + RESERVE_S
        );
        if values == ALL_ON {
            assert_eq!(
                [&parameters["maxclients"], &parameters["guard"]],
                ["1000000", "true"]
            );
            assert_eq!(
                [&parameters["tls-cluster"], &parameters["tls-metrics"]],
                ["true"; 2]
            );
        }
    }
}

#[test]
fn scaling_replaces_no_pod_and_deletes_no_volume() {
    if !has_helm() {
        return;
    }
    let first = Release::render("");
    assert_eq!(
        first.get("StatefulSet", "shop-larder")["spec"].get("persistentVolumeClaimRetentionPolicy"),
        None
    );
    // The bootstrap needs more than half of the pods, and no more than there are.
    for (replicas, expect) in [(0, "3"), (1, "1"), (2, "2"), (5, "3"), (8, "5")] {
        let scaled = Release::render(&format!("replicas: {replicas}"));
        assert_eq!(scaled.pod(), first.pod());
        assert_eq!(
            scaled.environment()["LARDER_CLUSTER_BOOTSTRAP_EXPECT"],
            expect
        );
    }
}

#[test]
fn the_defaults_are_safe() {
    if !has_helm() {
        return;
    }
    let release = Release::render("networkPolicy: {metrics: []}");
    let pod = &release.pod()["spec"];
    assert_eq!(
        [
            &pod["enableServiceLinks"],
            &pod["automountServiceAccountToken"]
        ],
        [false; 2]
    );
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(
        release.container()["securityContext"]["readOnlyRootFilesystem"],
        true
    );
    // A rule without peers would admit all.
    let rules = list(release.get("NetworkPolicy", "shop-larder"), "/spec/ingress");
    assert!(
        rules.len() == 2 && rules.iter().all(|rule| !list(rule, "/from").is_empty()),
        "{rules:?}"
    );
    let secret = |release: &Release| release.get("Secret", "shop-larder")["data"].clone();
    for key in ["requirepass", "cluster-secret"] {
        assert_ne!(secret(&release)[key], secret(&Release::render(""))[key]);
    }
    assert!(Release::render(ALL_OFF).all("Secret").is_empty());
}

#[test]
fn prometheus_gets_the_shipped_rules_and_a_job_that_they_match() {
    if !has_helm() {
        return;
    }
    let release = Release::render(ALL_ON);
    let files = [deployed::ALERTS, "prometheus/rules/larder-recorded.yml"].map(deployed::document);
    let shipped: Vec<Value> = files
        .iter()
        .flat_map(|file| list(file, "/groups"))
        .cloned()
        .collect();
    assert_eq!(
        list(release.get("PrometheusRule", "shop-larder"), "/spec/groups"),
        shipped
    );
    let monitor = release.get("PodMonitor", "shop-larder");
    assert_eq!(monitor["metadata"]["labels"]["release"], "prometheus");
    let job = &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0];
    assert!(
        job["targetLabel"] == "job" && string(job, "/replacement").starts_with("larder"),
        "{job}"
    );
}

#[test]
fn wrong_values_are_refused_by_name() {
    if !has_helm() {
        return;
    }
    for (values, message) in [
        ("replica: 3", "replica"),
        (
            "config: {port: 7000}",
            "config.port: the chart sets this parameter",
        ),
        (
            "config: {requirepass: hush}",
            "config.requirepass: the chart sets this parameter",
        ),
        (
            "config: {cluster-spread-database: 16}",
            "cluster-spread-database",
        ),
        ("users: {acl: [user a], existingSecret: b}", "are both set"),
    ] {
        let refused = helm(&["template"], values);
        assert!(
            !refused.status.success() && refused.stderr.contains(message),
            "{values}: {}",
            refused.all()
        );
    }
}
