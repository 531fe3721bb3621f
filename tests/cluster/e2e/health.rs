//! The health status of a cluster or a single server, at the command line, in INFO and in the
//! metrics.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::documents::noise;
use support::http;
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool::{self, Finished};

/// Flags for a gateway and the metrics.
pub const PORTS: &[&str] = &[
    "--gateway-port",
    "6380",
    "--metrics-bind",
    "{ip}",
    "--metrics-port",
    "9121",
];

pub fn gateway(cluster: &Cluster, number: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(number).ip(), 6380)
}

/// Runs a subcommand for the server at this address.
pub fn larder(address: SocketAddr, words: &[&str]) -> Finished {
    let mut command = Command::new(larder_path());
    command.args(words).args([
        "--host",
        &address.ip().to_string(),
        "--port",
        &address.port().to_string(),
    ]);
    tool::run(&mut command, b"")
}

/// Runs the first command that an output has in backticks, as it stands there.
fn run_suggestion(finished: &Finished) -> Finished {
    let suggestion = finished.stdout.split('`').nth(1).expect("a command");
    tool::run(
        Command::new(larder_path()).args(suggestion.split(' ').skip(1)),
        b"",
    )
}

fn page(cluster: &Cluster, number: usize, path: &str) -> String {
    http::get(SocketAddr::new(cluster.address(number).ip(), 9121), path)
        .unwrap_or_default()
        .1
}

#[track_caller]
fn check(finished: &Finished, exit_code: i32, start: &str, parts: &[&str]) {
    let has_all = finished.stdout.starts_with(start)
        && parts.iter().all(|part| finished.stdout.contains(part));
    assert!(
        finished.status.code() == Some(exit_code) && has_all,
        "{start} {parts:?}: {}",
        finished.all()
    );
}

/// Waits until `larder status` at node 0 has this text.
#[track_caller]
fn wait_for_status(cluster: &Cluster, text: &str) {
    cluster.wait(text, || {
        larder(cluster.address(0), &["status"])
            .stdout
            .contains(text)
    });
}

#[test]
fn a_failed_node_stays_listed_until_it_is_drained() {
    let mut cluster = Cluster::start(2, &[PORTS, SHORT_TIMEOUT].concat());
    let failing = cluster.join_with(&["--cluster-announce-hostname", "third"]);
    cluster.wait_ok();
    wait_for_status(&cluster, "survives 1 more failure");
    let ports = [cluster.address(0), gateway(&cluster, 0)];
    for port in ports {
        check(
            &larder(port, &["cluster", "status"]),
            0,
            "health   ok: 3 nodes serve all slots\n",
            &["third:"],
        );
    }

    cluster.kill(failing);
    wait_for_status(&cluster, "down since");
    wait_for_status(&cluster, "degraded");
    for port in ports {
        let parts = [
            "\nnext     start the node",
            "\nsurvives 0 more",
            "\ndown     third:",
            "is down since",
            " -p ",
        ];
        for words in [&["cluster", "status"][..], &["status"]] {
            check(
                &larder(port, words),
                2,
                "health   degraded: 2 of 3 nodes serve; third:",
                &parts,
            );
            let parts = [
                r#""health":"degraded""#,
                r#""survivable_failures":0"#,
                r#""state":"down""#,
                r#""down_since_ms":1"#,
            ];
            check(
                &larder(port, &[words, &["--json"]].concat()),
                2,
                "{",
                &parts,
            );
        }
    }
    let metrics = page(&cluster, 0, "/metrics");
    for series in [
        r#"larder_health{status="degraded"} 1"#,
        r#"larder_health{status="ok"} 0"#,
        "larder_cluster_members_down 1",
    ] {
        assert!(
            metrics.lines().any(|line| line == series),
            "{series} not in\n{metrics}"
        );
    }
    check(
        &larder(cluster.address(failing), &["cluster", "status"]),
        1,
        "",
        &[],
    );
    check(
        &larder(ports[0], &["cluster", "wait", "--size", "2"]),
        0,
        "2 nodes serve",
        &[],
    );
    let too_few = larder(
        ports[0],
        &["cluster", "wait", "--size", "3", "--timeout", "1"],
    );
    assert!(too_few.stderr.contains("2 of 3 nodes"), "{}", too_few.all());

    let drained = run_suggestion(&larder(ports[1], &["status"]));
    check(&drained, 0, "", &["the cluster forgets it"]);
    assert!(run_suggestion(&drained).stdout.starts_with("health "));
    wait_for_status(&cluster, "health   ok: 2 nodes");
}

#[test]
#[ignore = "nightly"]
fn a_cluster_without_a_quorum_is_down() {
    let mut cluster = Cluster::start(3, &[PORTS, SHORT_TIMEOUT].concat());
    cluster.wait_ok();
    wait_for_status(&cluster, "survives 1 more failure");
    cluster.kill(1);
    cluster.kill(2);
    wait_for_status(&cluster, "1 of 3 voters");
    let parts = [
        "larder cluster recover",
        "this node is without a quorum",
        " unreachable ",
    ];
    for port in [cluster.address(0), gateway(&cluster, 0)] {
        check(
            &larder(port, &["cluster", "status"]),
            3,
            "health   down: ",
            &parts,
        );
    }
}

#[test]
fn the_status_and_the_advice_name_a_database_that_has_filled_its_node() {
    let flags = ["--maxmemory", "32mb", "--cluster-spread-database", "15"];
    let cluster = Cluster::start(3, &[PORTS, &flags].concat());
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 1)).expect("a gateway");
    for number in 0..400 {
        let reply = client.cmd(&["SET", &format!("page:{number}"), &noise(number, 200_000)]);
        assert!(!reply.is_error(), "{reply}");
    }
    wait_for_status(&cluster, "The keys of database 0 have filled");
    wait_for_status(&cluster, "it is safe to stop one node");

    let parts = [
        "More nodes alone will not help",
        "keep a plain cache in database 15",
        "spread   database 15",
    ];
    let status = larder(cluster.address(0), &["cluster", "status"]);
    check(&status, 0, "health   ok", &parts);
    let advice = larder(cluster.address(0), &["advise"]);
    check(
        &advice,
        0,
        "The keys of database 0 have filled",
        &parts[..1],
    );
    assert!(!advice.stdout.contains("gain nothing"), "{}", advice.stdout);

    client.cmd(&["SELECT", "15"]);
    client.cmd(&["EVAL", "return 1", "2", "a", "b"]);
    wait_for_status(&cluster, "Put /0 at the end");
}

#[test]
fn each_node_names_the_requests_that_a_gateway_has_refused() {
    let cluster = Cluster::start(3, PORTS);
    cluster.wait_ok();
    wait_for_status(&cluster, "it is safe to stop one node");
    let mut client = Client::connect(gateway(&cluster, 1)).expect("a gateway");
    let events_before = larder(cluster.address(0), &["events"]).stdout;

    for _ in 0..600 {
        let reply = client.cmd(&["EVAL", "return 1", "2", "{key:1}:n", "{team:1}:n"]);
        assert!(reply.to_string().starts_with("-CROSSSLOT"), "{reply}");
    }
    wait_for_status(&cluster, "refused 600 requests with keys of several slots");

    // This script hides its error from the client.
    let undeclared = "redis.pcall('INCR', '{team:1}:n') return 1";
    assert_eq!(
        client
            .cmd(&["EVAL", undeclared, "1", "{key:1}:n"])
            .to_string(),
        "1"
    );
    wait_for_status(&cluster, "refused 601 requests");

    let parts = ["Put /1 at the end", "it is safe to stop one node"];
    check(
        &larder(cluster.address(0), &["status"]),
        0,
        "health   ok",
        &parts,
    );
    assert!(
        larder(cluster.address(1), &["healthcheck"])
            .status
            .success()
    );
    assert_eq!(
        larder(cluster.address(0), &["events"]).stdout,
        events_before
    );
    assert!(!cluster.output().contains("CROSSSLOT"));
}

/// The object of `larder cluster status --json`.
#[track_caller]
pub fn status_json(address: SocketAddr) -> Value {
    let finished = larder(address, &["cluster", "status", "--json"]);
    serde_json::from_str(&finished.stdout).unwrap_or_else(|_| panic!("no JSON: {}", finished.all()))
}

#[test]
#[ignore = "nightly"]
fn status_shows_every_node_and_every_migration() {
    let mut cluster = Cluster::start(3, &["--cluster-replicas", "0"]);
    cluster.wait_ok();
    let leader = cluster.leader();
    // This node does not answer, so its part of the new node's share stays on the way.
    let paused = (leader + 1) % 3;
    let source = cluster.id(paused);
    cluster.signal(paused, "STOP");
    let new = cluster.join();
    let mut status = Value::Null;
    cluster.wait(
        "the new node is up, and only the paused one has slots for it",
        || {
            status = status_json(cluster.address(leader));
            let list = |name: &str| status[name].as_array().cloned().unwrap_or_default();
            let migrations = list("migrations");
            list("nodes")
                .iter()
                .filter(|node| node["condition"] == "up")
                .count()
                == 3
                && !migrations.is_empty()
                && migrations
                    .iter()
                    .all(|migration| migration["source"] == source)
        },
    );
    assert_eq!(
        status["migrations"][0]["target"],
        cluster.id(new),
        "{status}"
    );
    let facts = ["node_state", "leader", "notes"].map(|name| status[name].clone());
    assert_eq!(
        facts,
        [json!("serving"), json!(cluster.id(leader)), json!([])],
        "{status}"
    );

    let text = larder(cluster.address(leader), &["cluster", "status"]).stdout;
    for (number, state, id) in [
        (new, " up ", cluster.id(new)),
        (paused, " unreachable ", source),
    ] {
        let cells = [state, &cluster.address(number).to_string(), &id[..8]].map(str::to_owned);
        assert!(
            text.lines()
                .any(|line| cells.iter().all(|cell| line.contains(cell))),
            "{text}"
        );
    }
    assert!(text.contains("\nmoving   1,36"), "{text}");
}

#[test]
#[ignore = "nightly"]
fn a_single_server_has_a_health_status() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&["--dir", &dir.path().to_string_lossy()]);
    let status = || larder(server.address(), &["status"]);
    check(&status(), 0, "health   ok: ", &[]);
    std::fs::remove_dir_all(dir.path()).expect("the directory is removed");
    server.connect().line("BGSAVE");
    wait_until("the snapshot has failed", || !status().status.success());
    check(
        &status(),
        2,
        "health   degraded: the last snapshot of the server failed",
        &["\nnext "],
    );
}

/// No node has the password in its configuration.
#[test]
#[ignore = "nightly"]
fn the_gateways_work_after_a_new_password_and_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3, &[PORTS, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    cluster
        .connect(0)
        .check("ACL SETUSER default >secret", "OK");
    cluster.password = Some("secret".to_owned());
    cluster.wait_ok();
    use_each_gateway(&cluster);
    cluster.stop_together(&[0, 1, 2]);
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    use_each_gateway(&cluster);
}

/// Writes keys of all nodes through each gateway.
fn use_each_gateway(cluster: &Cluster) {
    for node in cluster.running() {
        let mut client = Client::connect(gateway(cluster, node)).expect("a connection");
        client.check("AUTH secret", "OK");
        for number in 0..20 {
            client.check(&format!("SET key:{number} {node}"), "OK");
        }
    }
}
