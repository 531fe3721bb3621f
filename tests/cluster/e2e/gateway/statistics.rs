//! Each error that a client of the gateway gets counts once, at the client's node. No other error
//! counts.

use super::{Cluster, GATEWAY_PORT, connect, key_of, metric, start_measured};
use std::net::SocketAddr;
use std::process::Command;
use support::client::Client;
use support::cluster::SHORT_TIMEOUT;
use support::error_stats::{ErrorStats, add_errors, error_stats};
use support::overview::overview_when;
use support::program::larder_path;
use support::tool;

const SENTINEL_PORT: u16 = 26379;

/// Asserts that node 0 has counted `expected`, and the other running nodes nothing.
#[track_caller]
fn assert_counted(cluster: &Cluster, expected: &ErrorStats, what: &str) {
    for number in cluster.running() {
        let expected = if number == 0 {
            expected.clone()
        } else {
            ErrorStats::new()
        };
        assert_eq!(
            error_stats(&mut cluster.connect(number)),
            expected,
            "node {number}: {what}"
        );
    }
}

/// Resets the counts in INFO at all nodes.
fn reset(cluster: &Cluster) {
    for number in cluster.running() {
        cluster.connect(number).check("CONFIG RESETSTAT", "OK");
    }
}

#[test]
fn errors_count_at_the_node_of_the_client() {
    let cluster = start_measured(&["--sentinel-port", &SENTINEL_PORT.to_string()]);
    let [here, there, third] = [0, 1, 2].map(|number| key_of(&cluster, number));
    let mut client = connect(&cluster, 0);
    client.check(
        &format!(r#"MSET {here} a {there} a {third} "a\r\n-FAKE error\r\n""#),
        "OK",
    );
    reset(&cluster);
    let eval = |script: &str| format!("EVAL \"{script}\" 1 {there}");
    let mut received = ErrorStats::new();
    for (requests, errors) in [
        (
            format!("LPOP {here}; LPOP {there}; NOSUCH; SUNION {here} {there}"),
            4,
        ),
        (
            format!("GET {third}; MGET {third} {{{third}}}other; MGET {here} {third}; DBSIZE"),
            0,
        ),
        (
            format!("MULTI; INCR {there}; GET {there}; LPOP {there}; EXEC"),
            2,
        ),
        (
            format!("MULTI; INCR {here}; LPOP {there}; GET {third}; INCR {third}; EXEC"),
            3,
        ),
        (format!("MULTI; GET {there}; GET; EXEC"), 2),
        (format!("BLPOP {there} 0; RENAME {{{there}}}none {here}"), 2),
        (format!("EVALSHA {} 1 {there}", "0".repeat(40)), 1),
        (eval("return redis.call('LPOP', KEYS[1])"), 1),
        (
            eval("return {('x'):rep(100000), {redis.pcall('LPOP', KEYS[1]), {err = 'OWN x'}}}"),
            2,
        ),
    ] {
        let before: u64 = received.values().sum();
        // In a pipeline, the errors of this node wait behind those of others.
        let lines: Vec<&str> = requests.split("; ").collect();
        for line in &lines {
            client.send_line(line);
        }
        for _ in &lines {
            add_errors(&mut received, &client.reply());
        }
        assert_eq!(
            received.values().sum::<u64>() - before,
            errors,
            "{requests}: {received:?}"
        );
        assert_counted(&cluster, &received, &requests);
    }
    client.send_raw(format!("CLIENT REPLY SKIP\r\nLPOP {there}\r\n").as_bytes());
    client.check(&format!("GET {there}"), r#""a""#);
    let mut sentinel =
        Client::connect(SocketAddr::new(cluster.address(0).ip(), SENTINEL_PORT)).expect("a port");
    let reply = sentinel.line("SENTINEL MASTER unknown");
    assert!(reply.is_error(), "{reply}");
    add_errors(&mut received, &reply);
    assert_counted(
        &cluster,
        &received,
        "a dropped reply, and the Sentinel port",
    );
}

#[test]
#[ignore = "nightly"]
fn a_failover_shows_the_errors_that_clients_have_got() {
    let mut cluster = start_measured(SHORT_TIMEOUT);
    let key = key_of(&cluster, 2);
    let id = cluster.id(2);
    let mut client = connect(&cluster, 0);
    client.check(&format!("SET {key} a"), "OK");
    client.check("CONFIG SET gateway-hold-timeout 1", "OK");
    let redirects = metric(&cluster, "larder_cluster_redirects_total");
    reset(&cluster);
    // The owner dies with a read in its socket. So its hold ends, however quick the failover is.
    let forwarded = r#"larder_gateway_requests_total{where="remote"}"#;
    let before = metric(&cluster, forwarded);
    cluster.signal(2, "STOP");
    client.send_line(&format!("GET {key}"));
    cluster.wait("the read is sent", || metric(&cluster, forwarded) > before);
    cluster.kill(2);
    let mut received = ErrorStats::new();
    add_errors(&mut received, &client.reply());
    cluster.wait("another node serves the key", || {
        let reply = client.line(&format!("GET {key}"));
        add_errors(&mut received, &reply);
        !reply.is_error() && cluster.has_failed_over(0, &id)
    });
    let total: u64 = received.values().sum();
    assert!(total > 0);
    assert_counted(&cluster, &received, "after the failover");
    assert_eq!(
        metric(&cluster, "larder_error_replies_total"),
        redirects + total as usize
    );
    let down = metric(
        &cluster,
        r#"larder_cluster_errors_total{code="CLUSTERDOWN"}"#,
    );
    assert_eq!(
        down as u64,
        received.get("CLUSTERDOWN").copied().unwrap_or(0)
    );
    overview_when(&mut client, "the chart has all errors", |overview| {
        overview.recent.errors.iter().sum::<u64>() == total
    });
}

#[test]
#[ignore = "nightly"]
fn the_start_of_a_cluster_and_its_status_cause_no_errors() {
    let mut cluster = Cluster::prepare(&["--gateway-port", &GATEWAY_PORT.to_string()]);
    let numbers = [(); 3].map(|()| cluster.add_address());
    let status = |cluster: &Cluster| {
        let address = cluster.address(0);
        let mut command = Command::new(larder_path());
        command.args([
            "cluster",
            "status",
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        tool::run(&mut command, b"").status.success()
    };
    for number in numbers {
        cluster.run(number, numbers.len());
        cluster.wait("the node listens", || cluster.dial(number).is_ok());
        status(&cluster);
    }
    cluster.wait("the status is ok", || status(&cluster));
    assert_counted(&cluster, &ErrorStats::new(), "after the start");
}

#[test]
#[ignore = "nightly"]
fn a_read_that_the_gateway_repeats_counts_once() {
    let cluster = start_measured(&[
        "--guard",
        "yes",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    for number in cluster.running() {
        cluster.connect(number).advance_clock(0);
    }
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut counts = || {
        let info = owner.line("INFO stats").text();
        ["keyspace_hits:", "keyspace_misses:"].map(|name| {
            info.lines()
                .find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
                .expect("a count")
        })
    };
    let mut loader = connect(&cluster, 0);
    loader.check(&format!("SET {{{key}}}present v"), "OK");
    loader.line(&format!("GETLEASE {key} LEASE 60000"));
    let mut readers = Vec::new();
    for read in [
        format!("GET {key}"),
        format!("MGET {{{key}}}present {key}"),
        format!("GETLEASE {key} WAIT 60000"),
    ] {
        let mut reader = connect(&cluster, 0);
        reader.send_line(&read);
        readers.push(reader);
    }
    cluster.wait("all reads have arrived", || counts()[1] >= 4);
    loader.check(&format!("SET {key} v EX 60"), "OK");
    for mut reader in readers {
        assert!(reader.reply().to_string().contains(r#""v""#));
    }
    assert_eq!(counts(), [1, 4]);
    // The next request on the link is no repetition, although without GUARD it names no client.
    loader.check("PREFIX SET \"\" GUARD no", "OK");
    loader.check(&format!("GET {key}"), r#""v""#);
    assert_eq!(counts(), [2, 4]);
}
