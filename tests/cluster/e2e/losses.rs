//! A loss of slots or databases is reported with its keys: in the events, the status and the
//! metrics.

use larder::base::slot::SpreadDatabase;
use std::net::SocketAddr;

use larder::cluster_rules::slot_set::SlotSet;
use larder::hub::events::EventKind;
use larder::hub::events::key_estimates::KeyEstimates;
use larder::hub::events::losses::LossRecord;
use larder::stored::format::LOSSES;

use crate::e2e::health::{PORTS, gateway, larder};
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::http;
use support::overview::{overview_when, page_overview};

const UNREPLICATED: &[&str] = &["--dir", "{dir}", "--cluster-replicas", "0"];
const KEYS: u64 = 3000;
const DATABASE_KEYS: u64 = 50;

fn saved_record(cluster: &Cluster, number: usize) -> LossRecord {
    let record = LOSSES.read(cluster.dir(number));
    record.expect("a readable file").unwrap_or_default()
}

/// Starts a cluster with keys in database 0, and in database 1 on the last node. Waits until all
/// nodes know their numbers.
fn start_filled(nodes: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(nodes, &[PORTS, UNREPLICATED, flags].concat());
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "v".to_owned())));
    cluster.connect(0).check(
        &format!("CLUSTER MOVE-DATABASE 1 {}", cluster.id(nodes - 1)),
        "OK",
    );
    let mut client = Client::connect(gateway(&cluster, 0)).expect("a gateway");
    client.check("SELECT 1", "OK");
    for number in 0..DATABASE_KEYS {
        client.check(&format!("SET job:{number} v"), "OK");
    }
    let has_saved_counts = |number: usize| {
        let record = saved_record(&cluster, number);
        let keys = KeyEstimates::from_runs(&record.keys);
        // A node does not announce the last percent.
        keys.sum(SlotSet::hash_slots().iter()) >= KEYS * 985 / 1000
            && keys.sum(SpreadDatabase::default().slot_of_database(1).into_iter()) == DATABASE_KEYS
    };
    cluster.wait("all nodes have saved the numbers of keys", || {
        (0..nodes).all(has_saved_counts)
    });
    cluster
}

/// Waits until node 0 reports the loss of the last node's database, and checks the event.
#[track_caller]
fn assert_loss_has_counts(cluster: &Cluster) {
    let mut loss = None;
    cluster.wait("the loss is listed", || {
        let events = larder(cluster.address(0), &["events"]).stdout;
        loss = events
            .lines()
            .find(|line| line.contains(" lost ") && line.contains("database 1"))
            .map(str::to_owned);
        loss.is_some()
    });
    let loss = loss.expect("an event");
    assert!(
        loss.contains(" slots with about ") && loss.contains("database 1 with about 50 keys"),
        "{loss}"
    );
}

fn http_port(cluster: &Cluster) -> SocketAddr {
    SocketAddr::new(cluster.address(0).ip(), 9121)
}

#[track_caller]
fn metric(cluster: &Cluster, name: &str) -> f64 {
    let page = http::get(http_port(cluster), "/metrics")
        .expect("the metrics")
        .1;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {page}"))
}

#[test]
fn a_loss_at_the_start_is_counted_and_stays_in_the_status_over_a_restart() {
    const LOSS: &str =
        "the cluster lost 16,384 slots with about 3,000 keys and database 1 with about 50 keys";
    const LAST_LOSS: &str = "larder_cluster_last_loss_timestamp_seconds";
    let mut cluster = start_filled(1, &[]);
    assert_eq!(
        [LAST_LOSS, "larder_cluster_slots_lost_total"].map(|name| metric(&cluster, name)),
        [0.0; 2]
    );
    cluster.kill(0);
    cluster.run(0, 1);
    cluster.wait_ok();
    let overview = overview_when(&mut cluster.connect(0), "the loss is listed", |overview| {
        overview
            .events
            .iter()
            .any(|event| event.kind == EventKind::KeysLost)
    });
    assert!(
        !overview.checks[0].is_ok && overview.checks[0].finding.contains(LOSS),
        "{:?}",
        overview.checks
    );
    assert_eq!(
        metric(&cluster, "larder_cluster_slots_lost_total"),
        16_384.0
    );
    assert_eq!(metric(&cluster, "larder_cluster_databases_lost_total"), 1.0);
    assert!((3000.0..=3050.0).contains(&metric(&cluster, "larder_cluster_keys_lost_total")));
    let lost_at = metric(&cluster, LAST_LOSS);
    assert!(lost_at > 0.0);

    cluster.wait("the loss is saved", || {
        let losses = saved_record(&cluster, 0).losses;
        losses.iter().any(|loss| loss.text.contains(LOSS))
    });
    assert_eq!(cluster.stop(0), Some(0));
    cluster.run(0, 1);
    cluster.wait_ok();
    let waited = larder(cluster.address(0), &["cluster", "wait"]);
    assert!(waited.status.success(), "{}", waited.all());
    cluster.wait("the node is ready, and its status is ok", || {
        http::get(http_port(&cluster), "/readyz").is_ok_and(|(status, _)| status.contains("200"))
            && larder(cluster.address(0), &["status"]).status.success()
    });
    let status = larder(cluster.address(0), &["status"]).all();
    assert!(
        status.contains("Lost keys: ") && status.contains(LOSS) && !status.contains("more time"),
        "{status}"
    );
    let status = larder(cluster.address(0), &["cluster", "status"]).all();
    assert!(status.contains(LOSS), "{status}");
    assert_eq!(
        page_overview(http_port(&cluster)).checks[0].subject,
        "Lost keys"
    );
    assert_eq!(
        [LAST_LOSS, "larder_cluster_slots_lost_total"].map(|name| metric(&cluster, name)),
        [lost_at, 0.0]
    );
}

#[test]
fn a_restart_before_the_slots_have_owners_is_no_loss() {
    const VOTER_ONLY: &[&str] = &["--cluster-weight", "0"];
    let mut cluster = Cluster::prepare(&[PORTS, UNREPLICATED].concat());
    let voter = cluster.add_address();
    cluster.run_with_flags(voter, 1, VOTER_ONLY);
    let has_lease = |cluster: &Cluster| {
        let left_ms = cluster.info(voter, "cluster_lease_ms");
        left_ms.parse::<u64>().is_ok_and(|left_ms| left_ms > 0)
    };
    cluster.wait("the cluster exists", || has_lease(&cluster));
    assert_eq!(cluster.stop(voter), Some(0));

    cluster.run_with_flags(voter, 1, VOTER_ONLY);
    cluster.wait("the node has joined again", || has_lease(&cluster));
    cluster.join();
    cluster.wait_ok();

    // A node records events in the order of the tables. So once it lists this join, it has dealt
    // with the first placement.
    cluster.join();
    let overview = overview_when(
        &mut cluster.connect(voter),
        "the join is listed",
        |overview| {
            overview
                .events
                .iter()
                .any(|event| event.text.ends_with("joined; the cluster has 3 nodes"))
        },
    );
    assert!(
        overview
            .events
            .iter()
            .all(|event| event.kind != EventKind::KeysLost),
        "{:?}",
        overview.events
    );
}

#[test]
#[ignore = "nightly"]
fn the_keys_of_a_node_that_misses_a_restart_of_all_are_known_from_before() {
    let mut cluster = start_filled(
        3,
        &[SHORT_TIMEOUT, &["--cluster-restart-grace", "1"]].concat(),
    );
    cluster.stop_together(&[0, 1, 2]);
    for number in [0, 1] {
        cluster.run(number, 3);
    }
    assert_loss_has_counts(&cluster);
}

#[test]
#[ignore = "nightly: slow; the test of a restart of all nodes uses the saved numbers, too"]
fn the_keys_that_a_recovery_loses_are_counted() {
    let mut cluster = start_filled(
        3,
        &[SHORT_TIMEOUT, &["--cluster-restart-grace", "1"]].concat(),
    );
    for number in 0..3 {
        cluster.kill(number);
    }
    cluster.run(0, 3);
    cluster.wait("the cluster is recovered", || {
        larder(cluster.address(0), &["cluster", "recover", "--force"])
            .status
            .success()
    });
    assert_loss_has_counts(&cluster);
}
