//! The metrics page for Prometheus: complete, valid, and without complaints from promtool.

use crate::support::server::{Server, reserve_port, wait_until};
use crate::support::{http, tool};
use larder::base::os::CpuSeconds;
use larder::base::rules::counts::{COST_BUCKETS, RuleCounts};
use larder::base::rules::definition::RuleScope;
use larder::hub::cluster::counters::{ClusterCounters, GatewayCounters};
use larder::hub::pubsub::forward::ForwardCounts;
use larder::metrics::catalog::METRICS;
use larder::metrics::counters::CounterSample;
use larder::metrics::exporter::{
    ClusterSample, DatabaseSample, Exporter, MetricsSample, PubSubSample, ScriptSample, SecuritySample,
    TrackingSample, WorkerSample,
};
use larder::metrics::prefixes::PrefixSample;
use larder::metrics::workers::{Totals, WorkerStats};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A sample with a different number in every field.
fn sample() -> MetricsSample {
    let worker = WorkerStats::new(3);
    worker.keyspace_hits.add(11);
    worker.net_input_bytes.add(5_000_000_000);
    worker.connections_opened.add(4);
    worker.connections_closed.add(1);
    worker.redirects.add(17);
    worker.gateway_remote.add(23);
    worker.busy_ns.add(1_250_000_000);
    worker.query_limit_closed.add(2);
    worker.scripts_out_of_memory.add(3);
    for ns in [800, 20_000, 7_000_000] {
        worker.command(1).expect("a row").record(ns, true);
    }
    worker.command(2).expect("a row").reject();
    MetricsSample {
        snapshots: Default::default(),
        node_name: "cache-1".to_owned(),
        security: SecuritySample {
            failed_logins: 13,
            certificate_expiries: vec![("tls-cert-file", 1_900_000_000)],
            failed_reloads: vec![("users", true)],
        },
        start_time_seconds: 12.5,
        ready: true,
        verdicts: vec![("ok", false), ("degraded", true)],
        survivable_failures: 2,
        command_names: Arc::from(["ping", "get", "client|list"].map(String::from)),
        workers: vec![WorkerSample::of(&worker)],
        totals: Totals::of([&worker]),
        databases: vec![DatabaseSample { number: 0, keys: 7, expiring: 3 }],
        evicted: vec![("allkeys-lru", 9), ("volatile-ttl", 0)],
        expired: 6,
        purged: 8,
        prefixes: vec![PrefixSample {
            scope: RuleScope { prefix: b"a\"\xff:"[..].into(), db: None },
            counts: RuleCounts { costs: [1; COST_BUCKETS], cost_sum_ms: 200_000, ..RuleCounts::default() },
            keys: 4,
            bytes: 400,
        }],
        memory_used_bytes: 123_456_789,
        memory_pinned_bytes: 3_000,
        memory_databases_bytes: 4_000,
        memory_limit_bytes: 1 << 30,
        memory_reserved_bytes: 1_000_000,
        memory_resident_bytes: 200_000_000,
        cpu: CpuSeconds { user: 1.5, system: 0.25 },
        open_fds: 17,
        max_fds: 1024,
        clients_max: 10_000,
        clients_blocked: 6,
        clients_evicted: 0,
        slowlog_len: 5,
        tracking: TrackingSample { clients: 31, keys: 32, items: 33, prefixes: 34, bytes: 35 },
        scripts: ScriptSample {
            scripts: 41,
            functions: 42,
            over_threshold: 1,
            longest_seconds: 7.5,
            cached: 43,
            loaded: 44,
            interpreter_bytes: 45,
            text_bytes: 46,
        },
        pubsub: PubSubSample { names: [3, 2, 1], clients: 4, published: 9, delivered: 21, dropped: 8 },
        cluster: Some(ClusterSample {
            members: 3,
            members_down: 1,
            down_names: ["cache-2".to_owned()].into(),
            broken_links: [["cache-1".to_owned(), "cache-3".to_owned()]].into(),
            members_alive: 2,
            serving: true,
            is_leader: true,
            slots_owned: 5461,
            slots_to_move: 96,
            slots_copied: 5460,
            slots_under_replicated: 32,
            replicas: 2,
            pressure_bytes: 4096,
            replica_lag_seconds: 0.25,
            lease_seconds: 1.5,
            counters: counter_samples(),
            gateway_upstreams: 2,
            dropped: vec![("wrong_secret", 6), ("unknown_protocol", 0)],
            ..ClusterSample::default()
        }),
    }
}

fn counter_samples() -> Vec<CounterSample> {
    let cluster = ClusterCounters::default();
    let gateway = GatewayCounters::default();
    let forward = ForwardCounts::default();
    for (counter, count) in [
        (&cluster.leases_refused, 4),
        (&cluster.gossip_received_bytes, 5_000_000_001),
        (&gateway.retries, 19),
        (&forward.dropped, 12),
    ] {
        counter.store(count, Ordering::Relaxed);
    }
    [cluster.samples(), gateway.samples(), forward.samples()].concat()
}

/// The values on a metrics page by series.
fn series(page: &str) -> HashMap<String, f64> {
    let lines = page.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, number) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no number: {line}"));
            (String::from(name), number.parse().unwrap_or_else(|_| panic!("no number: {line}")))
        })
        .collect()
}

#[test]
fn the_page_contains_exactly_the_metrics_of_the_catalogue() {
    let page = Exporter::new().render(&sample());
    for metric in METRICS {
        let help = format!("# HELP {} {}", metric.name, metric.help);
        let kind = format!("# TYPE {} {}", metric.name, metric.kind.name());
        for wanted in [help, kind] {
            assert_eq!(page.lines().filter(|line| *line == wanted).count(), 1, "{wanted}\n{page}");
        }
    }
    for name in series(&page).keys() {
        let known = METRICS.iter().any(|metric| {
            name.strip_prefix(metric.name).is_some_and(|rest| {
                ["", "_bucket", "_sum", "_count"].contains(&rest.split('{').next().unwrap_or(""))
            })
        });
        assert!(known, "{name} is not in the catalogue");
    }
}

#[test]
fn samples_appear_as_values() {
    let exporter = Exporter::new();
    exporter.render(&sample());
    let page = exporter.render(&sample());
    let series = series(&page);
    for (name, number) in [
        ("larder_keyspace_hits_total", 11.0),
        ("larder_network_received_bytes_total", 5e9),
        ("larder_connected_clients", 3.0),
        ("larder_connections_accepted_total", 4.0),
        ("larder_clients_disconnected_total{reason=\"query\"}", 2.0),
        ("larder_evicted_keys_total{policy=\"allkeys-lru\"}", 9.0),
        ("larder_database_keys{db=\"0\"}", 7.0),
        ("larder_memory_used_bytes", 123_456_789.0),
        ("larder_commands_total{command=\"get\"}", 3.0),
        ("larder_commands_rejected_total{command=\"client|list\"}", 1.0),
        ("larder_worker_busy_seconds_total{worker=\"0\"}", 1.25),
        ("larder_command_duration_seconds_count{command=\"get\"}", 3.0),
        ("larder_command_duration_seconds_bucket{command=\"get\",le=\"0.000032\"}", 2.0),
        ("process_start_time_seconds", 12.5),
        ("larder_ready", 1.0),
        ("larder_node_info{node=\"cache-1\"}", 1.0),
        ("larder_cluster_link_broken{from=\"cache-1\",to=\"cache-3\"}", 1.0),
        ("larder_cluster_node_down{node=\"cache-2\"}", 1.0),
        ("larder_failed_logins_total", 13.0),
        ("larder_certificate_expiry_timestamp_seconds{parameter=\"tls-cert-file\"}", 1.9e9),
        ("larder_reload_failed{files=\"users\"}", 1.0),
        ("process_cpu_seconds_total", 1.75),
        ("process_open_fds", 17.0),
        ("process_max_fds", 1024.0),
        ("larder_blocked_clients", 6.0),
        ("larder_scripts_total{kind=\"script\"}", 41.0),
        ("larder_scripts_total{kind=\"function\"}", 42.0),
        ("larder_scripts_aborted_total{reason=\"killed\"}", 0.0),
        ("larder_scripts_aborted_total{reason=\"memory\"}", 3.0),
        ("larder_scripts_over_threshold", 1.0),
        ("larder_scripts_running_max_seconds", 7.5),
        ("larder_scripts_cached", 43.0),
        ("larder_functions", 44.0),
        ("larder_scripts_memory_bytes{part=\"interpreters\"}", 45.0),
        ("larder_scripts_memory_bytes{part=\"texts\"}", 46.0),
        ("larder_cluster_pubsub_forwarded_messages_total{outcome=\"dropped\"}", 12.0),
        ("larder_tracking_clients", 31.0),
        ("larder_tracking_items", 33.0),
        ("larder_tracking_bytes", 35.0),
        ("larder_pubsub_channels{kind=\"pattern\"}", 2.0),
        ("larder_pubsub_clients", 4.0),
        ("larder_pubsub_published_messages_total", 9.0),
        ("larder_pubsub_delivered_messages_total", 21.0),
        ("larder_pubsub_dropped_clients_total", 8.0),
        ("larder_health{verdict=\"ok\"}", 0.0),
        ("larder_health{verdict=\"degraded\"}", 1.0),
        ("larder_health_survivable_failures", 2.0),
        ("larder_cluster_members_down", 1.0),
        ("larder_cluster_members_alive", 2.0),
        ("larder_cluster_lease_held", 1.0),
        ("larder_cluster_slots_owned", 5461.0),
        ("larder_cluster_slots_misplaced", 96.0),
        ("larder_cluster_slots_copied", 5460.0),
        ("larder_cluster_slots_under_replicated", 32.0),
        ("larder_cluster_replicas", 2.0),
        ("larder_cluster_replica_pressure_bytes", 4096.0),
        ("larder_cluster_replica_lag_seconds", 0.25),
        ("larder_cluster_lease_remaining_seconds", 1.5),
        ("larder_cluster_lease_renewals_total{result=\"refused\"}", 4.0),
        ("larder_cluster_redirects_total", 17.0),
        ("larder_cluster_gossip_bytes_total{direction=\"received\"}", 5_000_000_001.0),
        ("larder_gateway_requests_total{where=\"remote\"}", 23.0),
        ("larder_gateway_upstream_connections", 2.0),
        ("larder_cluster_peer_errors_total{reason=\"wrong_secret\"}", 6.0),
    ] {
        assert_eq!(series.get(name), Some(&number), "{name}\n{page}");
    }
    assert!(!page.contains("command=\"ping\""), "unused commands have no series");
    let alone = Exporter::new().render(&MetricsSample { cluster: None, ..sample() });
    assert!(!alone.contains("larder_cluster_"), "a standalone server has no cluster metrics");
}

/// Checks a page with promtool. Does nothing if it is not installed.
fn check_with_promtool(page: &str) {
    if tool::is_installed("promtool", &["--version"]) {
        let finished = tool::run(Command::new("promtool").args(["check", "metrics"]), page.as_bytes());
        let silent = finished.stdout.trim().is_empty() && finished.stderr.trim().is_empty();
        assert!(finished.status.success() && silent, "{}\n{page}", finished.all());
    }
}

#[test]
fn promtool_accepts_the_page() {
    check_with_promtool(&Exporter::new().render(&sample()));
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
    Command::new(env!("CARGO_BIN_EXE_larder")).args(arguments).output().expect("the program runs")
}

#[test]
fn a_running_server_exports_its_activity() {
    let http = reserve_port().to_string();
    let server = Server::start_program(env!("CARGO_BIN_EXE_larder"), &["--metrics-port", &http]);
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
        ("larder_command_duration_seconds_count{command=\"get\"}", 3.0),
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
    for name in ["larder_network_received_bytes_total", "larder_network_sent_bytes_total"] {
        assert!(grown(name) > 0.0, "{name}\n{page}");
    }
    // The connection that waited for the server's start may still be counted.
    assert!(after["larder_connected_clients"] >= 1.0);
    assert!(after["process_resident_memory_bytes"] > 1e6);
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
    let flags = ["--metrics-port", &http, "--busy-reply-threshold", "50", "--lua-memory-limit", "1mb"];
    let server = Server::start_program(env!("CARGO_BIN_EXE_larder"), &flags);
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
    assert!(client.cmd(&["EVAL", "return #string.rep('x', 50000000)", "0"]).is_error());
    waiting.send_line("BLPOP nothing 0");
    runner.send(&["EVAL", "while true do end", "0"]);
    // The client whose script runs counts as blocked, too.
    wait_until("the script exceeds the threshold, and two clients are blocked", || {
        let page = page();
        page["larder_scripts_over_threshold"] == 1.0 && page["larder_blocked_clients"] == 2.0
    });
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
    let server = Server::start_program(env!("CARGO_BIN_EXE_larder"), &["--metrics-port", &http]);
    assert_eq!(get(&http, "/healthz").0, "HTTP/1.0 200 OK");
    assert_eq!(get(&http, "/readyz"), ("HTTP/1.0 200 OK".to_owned(), "ready\n".to_owned()));
    let healthy = larder(&["healthcheck", "--port", &server.port()]);
    assert!(healthy.status.success() && healthy.stdout.is_empty(), "{healthy:?}");

    let second = larder(&["--port", &reserve_port().to_string(), "--metrics-port", &http]);
    let said = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!((second.status.code(), said.lines().count()), (Some(1), 1), "{said}");
    assert!(said.contains(&format!("cannot listen on 127.0.0.1:{http}")), "{said}");
}

#[test]
fn unresolved_seeds_are_reported() {
    let http = reserve_port().to_string();
    let peers = reserve_port().to_string();
    // The name is invalid, so that no name server is asked.
    let seeds =
        ["--cluster-enabled", "yes", "--cluster-bootstrap-expect", "2", "--cluster-seeds", "no..such"];
    let flags = [&seeds[..], &["--cluster-port", &peers, "--metrics-port", &http]].concat();
    let server = Server::start_program(env!("CARGO_BIN_EXE_larder"), &flags);
    let mut said = String::new();
    wait_until("the seed is named", || {
        said = get(&http, "/readyz").1;
        said.contains(&format!("cannot resolve seeds: no..such:{peers}: "))
    });
    assert!(said.contains("discovering: 1 of 2 nodes seen"), "{said}");
    // The client port reports the same, for users who do not know the metrics port.
    let health = larder(&["healthcheck", "--port", &server.port()]);
    assert_eq!(health.status.code(), Some(1), "{health:?}");
}
