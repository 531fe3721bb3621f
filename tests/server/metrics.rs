//! The metrics page for Prometheus: complete, valid, and without complaints from promtool.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder::base::clock::UnixTime;
use larder::cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder::cluster_rules::rebalance;
use larder::cluster_rules::routing::RoutingView;
use larder::cluster_rules::slot_table::paths::{Diagnosis, NodePath};
use larder::cluster_rules::slot_table::{Member, Sickness, SlotTable, TableChange, TableVersion};
use larder::config::Config;
use larder::hub::Hub;
use larder::hub::cluster::{NodeState, NodeStatus, PeerStatus};
use larder::hub::security::reloads::Reloaded;
use larder::monitor::{Exporter, METRICS};
use larder::resp::args::OwnedArgs;
use support::embedded::EmbeddedServer;
use support::http;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool;

/// A server whose clock stands still. It has keys, a prefix rule, scripts and a tracking client.
fn used_server() -> EmbeddedServer {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    for line in [
        r#"PREFIX SET "a\"\xff:""#,
        "MSET a 1 b 2 c 3",
        "EXPIRE a 100",
        "EVAL 'return 1' 0",
        "EVAL 'return 2' 0",
        "HELLO 3",
        "CLIENT TRACKING ON",
        "GET a",
        "GET b",
        "GET missing",
        "PUBLISH channel message",
    ] {
        assert!(!server.line(line).is_error(), "{line}");
    }
    for line in ["CLIENT ID 1", "AUTH ann wrong"] {
        assert!(server.line(line).is_error(), "{line}");
    }
    let hub = &server.hub;
    hub.rules.load().all()[0].stats.record_cost(200);
    assert!(
        hub.security
            .reloads
            .record(Reloaded::Users, Err::<(), ()>(()))
            .is_err()
    );
    let worker = &hub.stats.workers[0];
    worker.net_input_bytes.add(5_000_000_000);
    worker.connections_opened.add(4);
    worker.connections_closed.add(1);
    worker.busy_ns.add(1_250_000_000);
    worker.query_limit_closed.add(2);
    worker.scripts_out_of_memory.add(3);
    server
}

/// The leader of four nodes with one replica. It does not hear `cache-2`, and cannot reach
/// `cache-3`.
fn cluster_node() -> Arc<Hub> {
    let hub = EmbeddedServer::with_manual_clock(Config {
        cluster_enabled: true,
        ..Config::default()
    })
    .hub;
    let member = |number: u8| Member {
        name: format!("cache-{number}"),
        ..Member::new(
            NodeProcess {
                id: NodeId([number; 20]),
                incarnation: 1,
            },
            (Ipv4Addr::LOCALHOST, number.into()).into(),
        )
    };
    let members: Vec<Member> = (1..=4).map(member).collect();
    let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
    let mut table = SlotTable::default();
    table
        .apply(&TableChange::Bootstrap {
            cluster: ClusterId(1),
            spread: Default::default(),
            members,
            replicas: 1,
        })
        .expect("a new cluster");
    table
        .apply(&TableChange::Place(rebalance::place(&table)))
        .expect("a placement");
    let path = NodePath {
        from: table.members[0].id,
        to: table.members[2].id,
    };
    let diagnosis = Diagnosis {
        sick: [(table.members[2].process(), Sickness::CutOff)].into(),
        broken: [path].into(),
    };
    table
        .apply(&TableChange::Diagnose(diagnosis))
        .expect("a new diagnosis");
    hub.cluster
        .router
        .install_view(Arc::new(RoutingView::new(Arc::new(table), ids[0])));
    hub.cluster
        .router
        .extend_lease(hub.clock.boot_time() + Duration::from_millis(1500));
    let peer = |&id| PeerStatus {
        id,
        alive: true,
        last_heard: UnixTime::ZERO,
        table_version: TableVersion::NONE,
    };
    hub.cluster.set_status(NodeStatus {
        node_id: ids[0],
        incarnation: 1,
        state: NodeState::Serving,
        leader: Some(ids[0]),
        voters: ids[..3].to_vec(),
        term: 7,
        peers: ids[2..].iter().map(peer).collect(),
        reachable: ids[2..].to_vec(),
        replica_lag: Duration::from_millis(250),
        dropped: vec![("wrong_secret", 6), ("unknown_protocol", 0)],
        ..NodeStatus::default()
    });
    for (counter, count) in [
        (&hub.cluster.counters.leases_refused, 4),
        (&hub.cluster.counters.gossip_received_bytes, 5_000_000_001),
        (&hub.cluster.gateway.retries, 19),
        (&hub.cluster.gateway_upstreams, 2),
        (&hub.pubsub.forward.counts.dropped, 12),
    ] {
        counter.store(count, Ordering::Relaxed);
    }
    hub.cluster.record_pause(Duration::from_micros(20));
    hub.stats.workers[0].redirects.add(17);
    hub.stats.workers[0].gateway_remote.add(23);
    hub
}

fn page_of(hub: &Arc<Hub>) -> String {
    Exporter::new(hub).render()
}

/// The values on a metrics page by series.
fn series(page: &str) -> HashMap<String, f64> {
    let lines = page
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, number) = line
                .rsplit_once(' ')
                .unwrap_or_else(|| panic!("no number: {line}"));
            (
                String::from(name),
                number
                    .parse()
                    .unwrap_or_else(|_| panic!("no number: {line}")),
            )
        })
        .collect()
}

#[track_caller]
fn check_values(page: &str, expected: &[(&str, f64)]) {
    let series = series(page);
    for (name, number) in expected {
        assert_eq!(series.get(*name), Some(number), "{name}\n{page}");
    }
}

#[test]
fn the_pages_contain_exactly_the_metrics_of_the_catalogue() {
    let pages = [page_of(&used_server().hub), page_of(&cluster_node())];
    for metric in METRICS {
        let head = format!(
            "# HELP {0} {1}\n# TYPE {0} {2}\n",
            metric.name,
            metric.help,
            metric.kind.name()
        );
        assert_eq!(
            pages.iter().map(|page| page.matches(&head).count()).max(),
            Some(1),
            "{head}"
        );
    }
    for page in &pages {
        let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        assert!(names.is_sorted(), "{page}");
        for name in series(page).keys() {
            let known = METRICS.iter().any(|metric| {
                name.strip_prefix(metric.name).is_some_and(|rest| {
                    ["", "_bucket", "_sum", "_count"]
                        .contains(&rest.split('{').next().unwrap_or(""))
                })
            });
            assert!(known, "{name} is not in the catalogue");
        }
    }
}

#[test]
fn the_page_of_an_idle_server_is_complete() {
    let hub = EmbeddedServer::new(Config::default()).hub;
    let exporter = Exporter::new(&hub);
    hub.config
        .set(&[(b"maxmemory-policy", b"noeviction")])
        .expect("a policy");
    let expected = [
        (
            "larder_evicted_keys_total{policy=\"volatile-or-string-lru\"}",
            0.0,
        ),
        ("larder_evicted_keys_total{policy=\"noeviction\"}", 0.0),
        ("larder_database_keys{db=\"15\"}", 0.0),
        ("larder_connected_clients", 0.0),
        ("larder_connected_clients_limit", 10_000.0),
    ];
    check_values(&exporter.render(), &expected);
}

#[test]
fn the_numbers_of_a_server_appear_as_values() {
    let mut server = used_server();
    let exporter = Exporter::new(&server.hub);
    // The kernel reports CPU time in ticks of 10 ms, and this test may need less than one.
    wait_until("a tick of CPU time", || {
        series(&exporter.render())["process_cpu_seconds_total"] > 0.0
    });
    let page = exporter.render();
    let node_info = format!("larder_node_info{{node=\"{}\"}}", server.hub.node_name());
    let expected = [
        (node_info.as_str(), 1.0),
        ("process_start_time_seconds", 1.8e9),
        ("larder_ready", 1.0),
        ("larder_health{status=\"ok\"}", 1.0),
        ("larder_health{status=\"degraded\"}", 0.0),
        ("larder_keyspace_hits_total", 2.0),
        ("larder_keyspace_misses_total", 1.0),
        ("larder_network_received_bytes_total", 5e9),
        ("larder_connected_clients", 3.0),
        ("larder_connections_accepted_total", 4.0),
        ("larder_clients_disconnected_total{reason=\"query\"}", 2.0),
        ("larder_database_keys{db=\"0\"}", 3.0),
        ("larder_database_expiring_keys{db=\"0\"}", 1.0),
        (
            "larder_memory_used_bytes",
            server.hub.keyspace.used_bytes() as f64,
        ),
        ("larder_commands_total{command=\"get\"}", 3.0),
        ("larder_commands_rejected_total{command=\"client|id\"}", 1.0),
        ("larder_worker_busy_seconds_total{worker=\"0\"}", 1.25),
        (
            "larder_command_duration_seconds_count{command=\"get\"}",
            3.0,
        ),
        ("larder_failed_logins_total", 1.0),
        ("larder_reload_failed{files=\"users\"}", 1.0),
        ("larder_reload_failed{files=\"passwords\"}", 0.0),
        ("larder_scripts_total{kind=\"script\"}", 2.0),
        ("larder_scripts_total{kind=\"function\"}", 0.0),
        ("larder_scripts_aborted_total{reason=\"killed\"}", 0.0),
        ("larder_scripts_aborted_total{reason=\"memory\"}", 3.0),
        ("larder_scripts_cached", 2.0),
        (
            "larder_scripts_memory_bytes{part=\"texts\"}",
            server.hub.scripting.cache.bytes() as f64,
        ),
        ("larder_tracking_clients", 1.0),
        ("larder_tracking_items", 3.0),
        ("larder_pubsub_published_messages_total", 1.0),
        ("larder_pubsub_delivered_messages_total", 0.0),
        (
            r#"larder_prefix_load_duration_seconds_sum{prefix="a\\\"\\xff:",db="all"}"#,
            0.2,
        ),
    ];
    check_values(&page, &expected);
    for name in [
        "process_open_fds",
        "process_max_fds",
        "larder_tracking_bytes",
    ] {
        assert!(series(&page)[name] > 0.0, "{name}");
    }
    assert!(
        !page.contains("command=\"ping\""),
        "unused commands have no series"
    );
    assert!(
        !page.contains("_bucket{command=\"client|id\""),
        "a command that never ran has no durations"
    );
    assert!(
        !page.contains("larder_cluster_"),
        "a standalone server has no cluster metrics"
    );

    assert!(!server.run(&OwnedArgs::from_slices(&["PSUBSCRIBE", "a*", "b*"])));
    let expected = [
        ("larder_pubsub_channels{kind=\"pattern\"}", 2.0),
        ("larder_pubsub_clients", 1.0),
    ];
    check_values(&exporter.render(), &expected);
}

#[test]
fn the_numbers_of_a_cluster_node_appear_as_values() {
    let hub = cluster_node();
    let table = &hub.cluster.router.view().table;
    let page = page_of(&hub);
    let expected = [
        ("larder_health{status=\"ok\"}", 0.0),
        (
            "larder_health_survivable_failures",
            hub.health().survivable_failures as f64,
        ),
        (
            "larder_cluster_link_broken{from=\"cache-1\",to=\"cache-3\"}",
            1.0,
        ),
        ("larder_cluster_node_down{node=\"cache-2\"}", 1.0),
        (
            "larder_cluster_node_sick{node=\"cache-3\",reason=\"cut_off\"}",
            1.0,
        ),
        ("larder_cluster_members", 4.0),
        ("larder_cluster_members_down", 0.0),
        ("larder_cluster_members_alive", 3.0),
        ("larder_cluster_is_leader", 1.0),
        ("larder_cluster_term", 7.0),
        ("larder_cluster_lease_held", 1.0),
        ("larder_cluster_lease_remaining_seconds", 1.5),
        ("larder_cluster_slots_owned", 4096.0),
        (
            "larder_cluster_slots_under_replicated",
            table.under_replicated() as f64,
        ),
        ("larder_cluster_replica_lag_seconds", 0.25),
        (
            "larder_cluster_lease_renewals_total{result=\"refused\"}",
            4.0,
        ),
        ("larder_cluster_redirects_total", 17.0),
        (
            "larder_cluster_gossip_bytes_total{direction=\"received\"}",
            5_000_000_001.0,
        ),
        (
            "larder_cluster_pubsub_forwarded_messages_total{outcome=\"dropped\"}",
            12.0,
        ),
        (
            "larder_cluster_migration_pause_seconds_bucket{le=\"0.000016\"}",
            0.0,
        ),
        (
            "larder_cluster_migration_pause_seconds_bucket{le=\"0.000032\"}",
            1.0,
        ),
        (
            "larder_cluster_peer_errors_total{reason=\"wrong_secret\"}",
            6.0,
        ),
        ("larder_gateway_requests_total{where=\"remote\"}", 23.0),
        ("larder_gateway_retries_total", 19.0),
        ("larder_gateway_upstream_connections", 2.0),
    ];
    check_values(&page, &expected);
    assert_eq!(
        page.matches("\nlarder_cluster_node_down{").count(),
        1,
        "{page}"
    );
}

/// Checks a page with promtool. Does nothing if it is not installed.
fn check_with_promtool(page: &str) {
    if tool::is_installed("promtool", &["--version"]) {
        let finished = tool::run(
            Command::new("promtool").args(["check", "metrics"]),
            page.as_bytes(),
        );
        let silent = finished.stdout.trim().is_empty() && finished.stderr.trim().is_empty();
        assert!(
            finished.status.success() && silent,
            "{}\n{page}",
            finished.all()
        );
    }
}

#[test]
fn promtool_accepts_the_page() {
    check_with_promtool(&page_of(&used_server().hub));
    check_with_promtool(&page_of(&cluster_node()));
}

/// The status line and the body of the reply to a GET.
fn get(port: &str, path: &str) -> (String, String) {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse().expect("a port")));
    // The metrics port opens a moment after the first PONG.
    let mut reply = None;
    wait_until("the HTTP port answers", || {
        reply = http::get(address, path).ok();
        reply.is_some()
    });
    reply.expect("a reply")
}

fn larder(arguments: &[&str]) -> Output {
    Command::new(larder_path())
        .args(arguments)
        .output()
        .expect("the program runs")
}

#[test]
fn a_running_server_exports_its_activity() {
    let http = reserve_port().to_string();
    let server = Server::start_program(larder_path(), &["--metrics-port", &http]);
    let before = series(&get(&http, "/metrics").1);
    let mut client = server.connect();
    client.check("SET k v EX 100", "OK");
    client.check("SELECT 3", "OK");
    client.check("SET k v", "OK");
    for name in ["GET k", "GET missing", "GET missing", "GET", "NOSUCH"] {
        client.line(name);
    }
    let (status, page) = get(&http, "/metrics");
    assert_eq!(status, "HTTP/1.0 200 OK");
    check_with_promtool(&page);
    let after = series(&page);
    let grown = |name: &str| after.get(name).unwrap_or(&0.0) - before.get(name).unwrap_or(&0.0);
    for (name, by) in [
        ("larder_commands_total{command=\"set\"}", 2.0),
        ("larder_commands_total{command=\"get\"}", 3.0),
        ("larder_commands_rejected_total{command=\"get\"}", 1.0),
        (
            "larder_command_duration_seconds_count{command=\"get\"}",
            3.0,
        ),
        ("larder_keyspace_hits_total", 1.0),
        ("larder_keyspace_misses_total", 2.0),
        ("larder_error_replies_total", 2.0),
        ("larder_database_keys{db=\"0\"}", 1.0),
        ("larder_database_expiring_keys{db=\"0\"}", 1.0),
        ("larder_database_keys{db=\"3\"}", 1.0),
        ("larder_database_expiring_keys{db=\"3\"}", 0.0),
    ] {
        assert_eq!(grown(name), by, "{name}\n{page}");
    }
    for name in [
        "larder_network_received_bytes_total",
        "larder_network_sent_bytes_total",
    ] {
        assert!(grown(name) > 0.0, "{name}\n{page}");
    }
    // The connection that waited for the server's start may still be counted.
    assert!(after["larder_connected_clients"] >= 1.0);
    assert!(after["process_resident_memory_bytes"] > 1e6);
}

#[test]
fn the_expiry_of_a_certificate_is_exported() {
    if !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    let [cert, key] = ["cert", "key"].map(|name| dir.path().join(name).display().to_string());
    let request =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -days 30";
    let made = tool::run(
        Command::new("openssl")
            .args(request.split(' '))
            .args(["-out", &cert, "-keyout", &key]),
        b"",
    );
    assert!(made.status.success(), "{}", made.all());
    let http = reserve_port().to_string();
    let tls_port = reserve_port().to_string();
    let files = [
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let flags = [
        &files[..],
        &["--tls-port", &tls_port, "--metrics-port", &http],
    ]
    .concat();
    let _server = Server::start_program(larder_path(), &flags);
    let page = series(&get(&http, "/metrics").1);
    let expiry = page["larder_certificate_expiry_timestamp_seconds{parameter=\"tls-cert-file\"}"];
    assert_eq!(
        ((expiry - page["process_start_time_seconds"]) / 86_400.0).round(),
        30.0
    );
}

#[test]
fn error_counts_of_all_workers_are_summed_and_reset() {
    let server = Server::start(&["--threads", "2"]);
    // A connection goes to the worker with the fewest.
    let mut clients = [server.connect(), server.connect(), server.connect()];
    for client in &mut clients {
        client.line("INCR");
    }
    let counts = clients[0].line("INFO errorstats").text();
    assert!(counts.contains("errorstat_ERR:count=3"), "{counts}");
    clients[0].line("CONFIG RESETSTAT");
    let counts = clients[0].line("INFO errorstats").text();
    assert!(!counts.contains("errorstat_"), "{counts}");
}

#[test]
fn running_killed_and_oversized_scripts_are_counted() {
    let http = reserve_port().to_string();
    let flags = [
        "--metrics-port",
        &http,
        "--busy-reply-threshold",
        "50",
        "--lua-memory-limit",
        "1mb",
    ];
    let server = Server::start_program(larder_path(), &flags);
    let page = || series(&get(&http, "/metrics").1);
    let before = page();
    let mut client = server.connect();
    let mut runner = server.connect();
    let mut waiting = server.connect();
    let digest = client.cmd(&["SCRIPT", "LOAD", "return 1"]).text();
    client.check(&format!("EVALSHA {digest} 0"), "1");
    client.cmd(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=one\nredis.register_function('f', function() return 1 end)",
    ]);
    client.check("FCALL f 0", "1");
    assert!(
        client
            .cmd(&["EVAL", "return #string.rep('x', 50000000)", "0"])
            .is_error()
    );
    waiting.send_line("BLPOP nothing 0");
    runner.send(&["EVAL", "while true do end", "0"]);
    // The client whose script runs counts as blocked, too.
    wait_until(
        "the script exceeds the threshold, and two clients are blocked",
        || {
            let page = page();
            page["larder_scripts_over_threshold"] == 1.0 && page["larder_blocked_clients"] == 2.0
        },
    );
    assert!(page()["larder_scripts_running_max_seconds"] >= 0.05);
    client.check("SCRIPT KILL", "OK");
    assert!(runner.receive().is_error());
    let after = page();
    let grown = |name: &str| after[name] - before[name];
    for (name, by) in [
        ("larder_scripts_total{kind=\"script\"}", 3.0),
        ("larder_scripts_total{kind=\"function\"}", 1.0),
        ("larder_scripts_aborted_total{reason=\"killed\"}", 1.0),
        ("larder_scripts_aborted_total{reason=\"memory\"}", 1.0),
        ("larder_scripts_over_threshold", 0.0),
        ("larder_scripts_running_max_seconds", 0.0),
        ("larder_scripts_cached", 3.0),
        ("larder_functions", 1.0),
    ] {
        assert_eq!(grown(name), by, "{name}");
    }
    assert!(grown("larder_scripts_memory_bytes{part=\"interpreters\"}") > 0.0);
}

#[test]
fn probes_succeed_and_a_used_port_prevents_the_start() {
    let http = reserve_port().to_string();
    let server = Server::start_program(larder_path(), &["--metrics-port", &http]);
    assert_eq!(get(&http, "/healthz").0, "HTTP/1.0 200 OK");
    assert_eq!(
        get(&http, "/readyz"),
        ("HTTP/1.0 200 OK".to_owned(), "ready\n".to_owned())
    );
    let healthy = larder(&["healthcheck", "--port", &server.port()]);
    assert!(
        healthy.status.success() && healthy.stdout.is_empty(),
        "{healthy:?}"
    );

    let second = larder(&[
        "--port",
        &reserve_port().to_string(),
        "--metrics-port",
        &http,
    ]);
    let said = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(
        (second.status.code(), said.lines().count()),
        (Some(1), 1),
        "{said}"
    );
    assert!(
        said.contains(&format!("cannot listen on 127.0.0.1:{http}")),
        "{said}"
    );
}

#[test]
fn unresolved_seeds_are_reported() {
    let http = reserve_port().to_string();
    let peers = reserve_port().to_string();
    // The name is invalid, so that no name server is asked.
    let seeds = [
        "--cluster-enabled",
        "yes",
        "--cluster-bootstrap-expect",
        "2",
        "--cluster-seeds",
        "no..such",
    ];
    let flags = [
        &seeds[..],
        &["--cluster-port", &peers, "--metrics-port", &http],
    ]
    .concat();
    let server = Server::start_program(larder_path(), &flags);
    let mut said = String::new();
    wait_until("the seed is named", || {
        said = get(&http, "/readyz").1;
        said.contains(&format!("cannot resolve the seed no..such:{peers}: "))
    });
    assert!(said.contains("discovering: 1 of 2 nodes seen"), "{said}");
    // The client port reports the same, for users who do not know the metrics port.
    let health = larder(&["healthcheck", "--port", &server.port()]);
    assert_eq!(health.status.code(), Some(1), "{health:?}");
}
