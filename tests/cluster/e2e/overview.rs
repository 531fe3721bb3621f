//! The overview of a cluster is the same at each node and at the gateway, and needs no leader.

use std::net::SocketAddr;

use larder::cluster_rules::health::HealthStatus;
use larder::hub::events::EventKind;
use larder::hub::overview::model::{Condition, NodeRow, Overview};

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::overview::{overview, overview_when};

const KEYS: u64 = 3000;

fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(
        3,
        &[&["--node-name", "at-{ip}", "--gateway-port", "6380"], flags].concat(),
    );
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("item:{number}"), "v".repeat(100))));
    cluster
}

fn row<'a>(seen: &'a Overview, cluster: &Cluster, number: usize) -> &'a NodeRow {
    let name = format!("at-{}", cluster.address(number).ip());
    seen.nodes
        .iter()
        .find(|node| node.name == name)
        .unwrap_or_else(|| panic!("{name} in {:?}", seen.nodes))
}

#[test]
fn each_node_and_the_gateway_show_the_whole_cluster() {
    let cluster = start(&["--maxmemory", "256mb"]);
    let mut gateway =
        Client::connect(SocketAddr::new(cluster.address(0).ip(), 6380)).expect("the gateway");
    gateway.check_all("SELECT 3 => OK\nSET other v => OK");
    for client in &mut [gateway, cluster.connect(1), cluster.connect(2)] {
        let is_complete =
            |seen: &Overview| seen.total.keys == KEYS + 1 && seen.stop_obstacle.is_none();
        let seen = overview_when(client, "all nodes report", is_complete);
        assert!(
            seen.nodes
                .iter()
                .all(|node| node.condition == Condition::Up && !node.version.is_empty())
        );
        assert_eq!(seen.nodes.iter().filter(|node| node.is_leader).count(), 1);
        assert_eq!(
            seen.nodes
                .iter()
                .map(|node| node.replica_slots)
                .sum::<u32>(),
            16_384
        );
        for (at, node) in seen.nodes.iter().enumerate() {
            let runs = seen.slots.iter().filter(|run| run.owner == Some(at));
            assert_eq!(
                runs.map(|run| u32::from(run.end - run.start) + 1)
                    .sum::<u32>(),
                node.slots
            );
        }
        assert_eq!(
            seen.databases.iter().map(|row| row.db).collect::<Vec<_>>(),
            [3]
        );
        assert_eq!(
            (seen.prefixes[0].prefix.as_str(), seen.prefixes[0].keys),
            ("item:", KEYS),
            "no replica counts"
        );
        assert_eq!(seen.total.limit_bytes, 3 * (256 << 20));
    }
}

#[test]
#[ignore = "nightly"]
fn dead_nodes_stay_listed_also_without_a_leader() {
    let mut cluster = start(SHORT_TIMEOUT);
    let mut viewer = cluster.connect(0);
    let requests = |seen: &Overview| seen.recent.requests.iter().sum::<u64>();
    overview_when(&mut viewer, "the history has the writes", |seen| {
        requests(seen) >= KEYS
    });
    cluster.kill(2);
    let has_failed_over = |seen: &Overview| {
        row(seen, &cluster, 2).condition == Condition::Down && seen.total.keys == KEYS
    };
    let seen = overview_when(&mut viewer, "the node is down", has_failed_over);
    let dead = row(&seen, &cluster, 2);
    assert!(
        dead.down_since_ms.is_some() && dead.load.is_none() && !dead.version.is_empty(),
        "{dead:?}"
    );
    assert!(
        seen.stop_obstacle.is_some() && seen.reason.contains(&dead.name),
        "{seen:?}"
    );
    assert!(
        requests(&seen) >= KEYS,
        "the history of the dead node stays"
    );

    // A node that accepts connections and never answers must not stall the overview.
    cluster.signal(1, "STOP");
    let has_no_quorum = |seen: &Overview| {
        seen.next_step.contains("recover") && row(seen, &cluster, 0).condition == Condition::Waiting
    };
    let seen = overview_when(&mut viewer, "the quorum is lost", has_no_quorum);
    assert_eq!((seen.health, seen.nodes.len()), (HealthStatus::Down, 3));
    assert_eq!(row(&seen, &cluster, 1).condition, Condition::Unreachable);
    assert!(
        row(&seen, &cluster, 0).waits_for.starts_with("a lease"),
        "{:?}",
        seen.nodes
    );
    cluster.signal(1, "CONT");
}

#[test]
#[ignore = "nightly"]
fn the_next_node_of_a_rollout_may_stop_only_when_the_last_one_is_back() {
    let mut cluster = start(&["--dir", "{dir}"]);
    for stopped in 0..3 {
        let mut viewer = cluster.connect((stopped + 1) % 3);
        overview_when(&mut viewer, "the next node may stop", |seen| {
            seen.stop_obstacle.is_none()
        });
        assert_eq!(cluster.stop(stopped), Some(0));
        let seen = overview_when(&mut viewer, "the node is awaited", |seen| {
            assert!(seen.stop_obstacle.is_some(), "{seen:?}");
            row(seen, &cluster, stopped).condition == Condition::Restarting
        });
        assert_eq!(row(&seen, &cluster, stopped).waits_for, "its restart");
        cluster.run(stopped, 3);
        cluster.wait("the node answers", || cluster.dial(stopped).is_ok());
    }
    overview_when(&mut cluster.connect(0), "no key is lost", |seen| {
        seen.total.keys == KEYS
    });
}

#[test]
#[ignore = "nightly"]
fn a_restart_without_replicas_is_not_called_safe() {
    let cluster = start(&["--dir", "{dir}", "--cluster-replicas", "0"]);
    let names_replicas = |seen: &Overview| {
        seen.stop_obstacle
            .iter()
            .any(|why| why.starts_with("without replicas"))
    };
    overview_when(
        &mut cluster.connect(0),
        "the obstacle is named",
        names_replicas,
    );
}

#[test]
#[ignore = "nightly"]
fn the_problem_of_one_node_is_seen_at_another_without_its_path() {
    let cluster = start(&["--dir", "{dir}"]);
    // A snapshot cannot replace a directory.
    std::fs::create_dir_all(cluster.dir(1).join("dump.rdb/occupied")).expect("a directory");
    cluster.connect(1).line("BGSAVE");
    let seen = overview_when(&mut cluster.connect(0), "the failure is seen", |seen| {
        seen.reason.contains("snapshot")
    });
    assert_eq!(seen.health, HealthStatus::Degraded);
    assert_eq!(
        seen.reason,
        format!(
            "the last snapshot of {} failed",
            row(&seen, &cluster, 1).name
        )
    );
}

#[test]
#[ignore = "nightly"]
fn the_flush_of_a_database_names_the_client_of_the_gateway() {
    let cluster = start(&[]);
    for number in 0..3 {
        let address = SocketAddr::new(cluster.address(number).ip(), 6380);
        let mut gateway = Client::connect(address).expect("the gateway");
        gateway.check_all("SELECT 1 => OK\nSET k v => OK\nFLUSHDB => OK");
        gateway.check_all("MULTI => OK\nFLUSHDB => QUEUED\nEXEC => [OK]");
    }
    let flushes = |seen: &Overview| -> Vec<String> {
        let flushed = seen
            .events
            .iter()
            .filter(|event| event.kind == EventKind::Flushed);
        flushed.map(|event| event.details.clone()).collect()
    };
    let seen = overview_when(&mut cluster.connect(0), "all are listed", |seen| {
        flushes(seen).len() == 6
    });
    assert!(
        flushes(&seen)
            .iter()
            .all(|details| details.contains("by the user default from")),
        "{:?}",
        seen.events
    );
}

#[test]
#[ignore = "nightly"]
fn a_node_without_a_cluster_says_what_it_waits_for() {
    let mut cluster = Cluster::prepare(&[]);
    let number = cluster.join();
    cluster.wait("the node answers", || cluster.dial(number).is_ok());
    let seen = overview(&mut cluster.connect(number));
    assert_eq!(
        (seen.health, seen.nodes[0].condition),
        (HealthStatus::Down, Condition::Starting)
    );
    assert!(!seen.has_names, "it does not know the users yet");
    assert!(
        seen.nodes[0].waits_for.starts_with("its cluster"),
        "{:?}",
        seen.nodes
    );
}
