//! INFO at a gateway has the totals of the cluster, and at a node's own port those of the node.

use super::{Cluster, connect, gateway, key_of, start};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use support::client::Client;
use support::cluster::SHORT_TIMEOUT;
use support::http;
use support::server::reserve_port;
use support::tool::{self, Background};

const COUNTERS: [&str; 4] = [
    "keyspace_hits",
    "keyspace_misses",
    "evicted_keys",
    "expired_keys",
];

/// The number after `start`, in the line that begins with it.
fn number_after(text: &str, start: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(start))?;
    Some(value.parse::<f64>().ok()? as u64)
}

fn field(client: &mut Client, name: &str) -> Option<u64> {
    number_after(&client.line("INFO").text(), &format!("{name}:"))
}

/// The sum of a field at the own ports of all running nodes.
fn sum_of_nodes(cluster: &Cluster, name: &str) -> Option<u64> {
    let of_node = |node| field(&mut cluster.connect(node), name);
    cluster.running().into_iter().map(of_node).sum()
}

#[test]
fn each_gateway_shows_the_totals_of_the_cluster() {
    let cluster = start(&["--maxmemory", "64mb"]);
    let mut client = connect(&cluster, 0);
    for number in 0..30 {
        client.check(&format!("HSETEX h{number} EX 900 FIELDS 1 f v"), "1");
        client.check(&format!("SET s{number} v EX 900"), "OK");
        client.check(&format!("MGET s{number} none{number}"), r#"["v", nil]"#);
    }
    client.check_all("SELECT 1 => OK\nSET a 1 => OK\nSET brief 1 PX 1 => OK");

    let has_totals = |info: &str| {
        let spread = info.lines().find(|line| line.starts_with("db0:"));
        let parts = [
            "\nkeyspace_hits:30\r",
            "\nkeyspace_misses:30\r",
            "\nexpired_keys:1\r",
            "\nmaxmemory:201326592\r",
            "\ndb0:keys=60,expires=30,",
            "\ndb1:keys=1,expires=0,",
        ];
        parts.iter().all(|part| info.contains(part))
            && spread.is_some_and(|line| line.ends_with(",subexpiry=30"))
    };
    for node in cluster.running() {
        let mut client = connect(&cluster, node);
        cluster.wait("the gateway has the totals", || {
            let info = client.line("INFO").text();
            has_totals(&info)
                && number_after(&info, "used_memory:") == sum_of_nodes(&cluster, "used_memory")
        });
    }
    assert_eq!(sum_of_nodes(&cluster, "keyspace_hits"), Some(30));
    assert_eq!(sum_of_nodes(&cluster, "maxmemory"), Some(3 * (64 << 20)));

    // The node of the database runs these, and it is another one for two of the gateways.
    for node in cluster.running() {
        let mut client = connect(&cluster, node);
        let exact = client.line("INFO keyspace").text();
        assert!(
            exact.contains("db0:keys=60,") && exact.contains(",subexpiry=30\r"),
            "{exact}"
        );
        client
            .check_all("SELECT 1 => OK\nMULTI => OK\nINFO all => QUEUED\nINFO keyspace => QUEUED");
        let replies = client.line("EXEC");
        assert!(has_totals(&replies.items()[0].text()), "{replies}");
        assert!(
            replies.items()[1].text().contains("db0:keys=60,"),
            "{replies}"
        );
        let info = client.cmd(&["EVAL", "return redis.call('INFO')", "1", "a"]);
        assert!(has_totals(&info.text()), "{info}");
    }

    client.check_all("ACL SETUSER app on >secret ~app:* +info => OK\nCONFIG RESETSTAT => OK");
    client.check("AUTH app secret", "OK");
    let used = field(&mut client, "used_memory").expect("the memory");
    assert!(
        used.is_multiple_of(1 << 20),
        "{used} shows the size of a write"
    );
    assert_eq!(field(&mut client, "keyspace_hits"), Some(0));

    let mut other = connect(&cluster, 1);
    other.check("MGET none0 none1 none2 none3", "[nil, nil, nil, nil]");
    cluster.wait("the reset concerns all gateways", || {
        field(&mut client, "keyspace_misses") == Some(4)
            && field(&mut other, "keyspace_misses") == Some(4)
    });

    cluster.connect(2).check("CONFIG SET maxmemory 0", "OK");
    cluster.wait("the cluster has no limit", || {
        field(&mut client, "maxmemory") == Some(0)
    });
}

#[test]
#[ignore = "nightly"]
fn counters_outlast_a_failover_and_a_restart() {
    let mut cluster = start(SHORT_TIMEOUT);
    let miss_at_each_node = |cluster: &Cluster| {
        for node in cluster.running() {
            connect(cluster, 0).check(&format!("GET {}", key_of(cluster, node)), "nil");
        }
    };
    let misses = |cluster: &Cluster, node| {
        let mut client = Client::connect(gateway(cluster, node)).ok()?;
        field(&mut client, "keyspace_misses")
    };
    // Waits until all gateways agree with the nodes. Meanwhile, none may show less than `least`.
    let settle = |cluster: &Cluster, least: u64, ended: u64| {
        let mut total = 0;
        cluster.wait("all gateways have the total", || {
            let shown = Vec::from_iter(
                cluster
                    .running()
                    .into_iter()
                    .map(|node| misses(cluster, node)),
            );
            assert!(
                shown.iter().flatten().all(|count| *count >= least),
                "{shown:?}"
            );
            if shown.contains(&None) {
                return false;
            }
            total = ended + sum_of_nodes(cluster, "keyspace_misses").expect("a sum");
            shown.iter().all(|count| *count == Some(total))
        });
        total
    };

    miss_at_each_node(&cluster);
    let total = settle(&cluster, 0, 0);
    let ended = field(&mut cluster.connect(2), "keyspace_misses").expect("a count");
    assert!(ended > 0);

    let id = cluster.id(2);
    cluster.kill(2);
    cluster.wait("the failover", || {
        assert_eq!(misses(&cluster, 0), Some(total));
        cluster.has_failed_over(0, &id)
    });
    cluster.wait("the memory of the failed node is gone", || {
        field(&mut connect(&cluster, 0), "maxmemory") == sum_of_nodes(&cluster, "maxmemory")
    });
    settle(&cluster, total, ended);

    cluster.run(2, 3);
    settle(&cluster, total, ended);
    cluster.wait_ok();
    connect(&cluster, 2).check("MGET a b c d", "[nil, nil, nil, nil]");
    assert_eq!(settle(&cluster, total, ended), total + 4);
}

#[test]
#[ignore = "nightly"]
fn redis_exporter_reports_the_cluster_at_each_gateway() {
    if !tool::is_installed("prometheus-redis-exporter", &["--version"]) {
        return;
    }
    let cluster = start(&["--maxmemory", "16mb", "--compression", "no"]);
    let mut client = connect(&cluster, 0);
    let value = "x".repeat(20_000);
    for database in [0, 1] {
        client.check(&format!("SELECT {database}"), "OK");
        for number in 0..2_000 {
            client.check(&format!("SET k{number} {value}"), "OK");
            client.line(&format!("MGET k{number} k{}", number / 2));
        }
    }
    for name in &COUNTERS[..3] {
        assert!(sum_of_nodes(&cluster, name) > Some(0), "{name}");
    }

    for node in cluster.running() {
        let page = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
        let mut exporter = Command::new("prometheus-redis-exporter");
        exporter
            .env("REDIS_ADDR", format!("redis://{}", gateway(&cluster, node)))
            .args(["--web.listen-address", &page.to_string()]);
        let _exporter = Background::start(exporter.stderr(Stdio::null()));
        cluster.wait("the exporter has the totals", || {
            let (_, metrics) = http::get(page, "/metrics").unwrap_or_default();
            COUNTERS.iter().all(|name| {
                number_after(&metrics, &format!("redis_{name}_total "))
                    == sum_of_nodes(&cluster, name)
            }) && number_after(&metrics, "redis_memory_max_bytes ") == Some(3 * (16 << 20))
        });
    }
}
