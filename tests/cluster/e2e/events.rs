//! The events of a cluster, in the logs of its nodes and in `larder events`.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;

use larder::hub::events::{Event, EventKind};

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::program::larder_path;
use support::tool::{self, Background};

const NAMED: &[&str] = &["--node-name", "node-{ip}"];
const WITH_DIR: &[&str] = &["--dir", "{dir}"];
const KEYS: usize = 3000;

fn start(flags: &[&[&str]]) -> Cluster {
    let cluster = Cluster::start(3, &[NAMED, &flags.concat()].concat());
    cluster.wait_ok();
    cluster
}

fn name(cluster: &Cluster, number: usize) -> String {
    format!("node-{}", cluster.address(number).ip())
}

fn larder_events(cluster: &Cluster, number: usize, flag: &str) -> Command {
    let address = cluster.address(number);
    let mut command = Command::new(larder_path());
    command.args([
        "events",
        "--host",
        &address.ip().to_string(),
        "--port",
        &address.port().to_string(),
        flag,
    ]);
    command
}

/// Waits until node 0 lists an event of this kind about a node, or about any if `node` is `None`.
/// Returns all of them.
fn wait_for(cluster: &Cluster, kind: EventKind, node: Option<usize>) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    cluster.wait(&format!("{kind:?} of {node:?} is listed"), || {
        let finished = tool::run(&mut larder_events(cluster, 0, "--json"), b"");
        assert!(finished.status.success(), "{}", finished.all());
        events = finished
            .stdout
            .lines()
            .map(|line| serde_json::from_str(line).expect("an event"))
            .collect();
        events.retain(|event| {
            event.kind == kind && node.is_none_or(|node| event.node == name(cluster, node))
        });
        !events.is_empty()
    });
    events
}

#[track_caller]
fn assert_one(events: &[Event], part: &str) {
    assert!(
        events.len() == 1 && events[0].text.contains(part),
        "{part}: {events:#?}"
    );
}

#[track_caller]
fn assert_no_warning(cluster: &Cluster) {
    let log = cluster.output();
    let is_noise = |line: &&str| {
        ["WARN", "ERROR", "lease", " term ", "table version"]
            .iter()
            .any(|word| line.contains(word))
    };
    // On a busy machine, a node may remind of its wait for the first lease.
    let mut lines = log
        .lines()
        .filter(|line| !line.contains("INFO this node does not serve yet"));
    assert_eq!(lines.find(is_noise), None, "{log}");
}

#[test]
fn a_crash_is_one_warning_and_the_return_has_its_downtime() {
    let mut cluster = start(&[SHORT_TIMEOUT, WITH_DIR]);
    cluster.kill(2);
    let failures = wait_for(&cluster, EventKind::Failed, Some(2));
    assert_one(&failures, "; replicas take over 5,46");
    assert!(
        failures[0].is_warning
            && cluster
                .output()
                .contains(&format!("WARN {}", failures[0].text))
    );
    cluster.run(2, 3);
    cluster.wait_ok();
    assert_one(
        &wait_for(&cluster, EventKind::Restarted, Some(2)),
        "after it was declared down",
    );
    assert!(
        !cluster.output().contains("the cluster lost"),
        "{}",
        cluster.output()
    );
}

#[test]
#[ignore = "nightly"]
fn a_failure_without_replicas_names_the_lost_slots() {
    let cluster = start(&[
        SHORT_TIMEOUT,
        &["--cluster-replicas", "0", "--cluster-failure-grace", "1"],
    ]);
    // A port that refuses connections would get no grace.
    cluster.signal(2, "STOP");
    assert_one(
        &wait_for(&cluster, EventKind::Failed, Some(2)),
        "the cluster waits 1 s for its 5,46",
    );
    assert_one(
        &wait_for(&cluster, EventKind::KeysLost, None),
        "the cluster lost 5,46",
    );
}

#[test]
#[ignore = "nightly"]
fn the_loss_of_the_quorum_has_a_begin_and_an_end() {
    let cluster = start(&[SHORT_TIMEOUT]);
    let signal_others = |signal| [1, 2].map(|number| cluster.signal(number, signal));
    signal_others("STOP");
    assert!(wait_for(&cluster, EventKind::QuorumLost, Some(0))[0].is_warning);
    signal_others("CONT");
    assert!(!wait_for(&cluster, EventKind::QuorumBack, Some(0))[0].is_warning);
}

#[test]
fn scaling_out_and_in_is_told_without_a_warning() {
    let mut cluster = start(&[]);
    let new = cluster.join();
    cluster.wait_ok();
    assert_one(
        &wait_for(&cluster, EventKind::Joined, Some(new)),
        "joined; the cluster has 4 nodes",
    );
    assert_one(
        &wait_for(&cluster, EventKind::RebalanceBegan, None),
        "4,096 slots",
    );
    assert_one(
        &wait_for(&cluster, EventKind::RebalanceEnded, None),
        "moved 4,096 slots",
    );
    assert_eq!(cluster.stop(new), Some(0));
    cluster.wait_ok();
    assert_one(
        &wait_for(&cluster, EventKind::Left, Some(new)),
        "left the cluster",
    );
    assert_no_warning(&cluster);
}

#[test]
#[ignore = "nightly"]
fn a_rolling_restart_does_not_warn_and_follow_prints_each_event_once() {
    let mut cluster = start(&[WITH_DIR]);
    let path = cluster.dir(0).join("events");
    let _follow = Background::start(
        larder_events(&cluster, 0, "--follow").stdout(File::create(&path).expect("a file")),
    );
    let printed = || fs::read_to_string(&path).expect("the output");
    cluster.wait("the joins are printed", || {
        printed().matches(" joined; ").count() == 3
    });
    cluster.restart_in_turn();
    cluster.wait("the last restart is printed", || {
        printed().contains(&format!("({}) restarted, ", cluster.address(2).ip()))
    });
    let text = printed();
    for number in 0..3 {
        let count = |what: &str| {
            text.matches(&format!("({}) {what}", cluster.address(number).ip()))
                .count()
        };
        assert!(count("joined") == 1 && count("restarted") <= 1, "{text}");
    }
    assert_no_warning(&cluster);
}

#[test]
#[ignore = "nightly"]
fn a_command_for_all_nodes_is_one_event() {
    let cluster = start(&[&["--gateway-port", "6380"]]);
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "v".to_owned())));
    let mut client =
        Client::connect(SocketAddr::new(cluster.address(1).ip(), 6380)).expect("the gateway");
    client.check_all("PURGE PREFIX key:1 => 1111\nPREFIX SET key: TTL 5 => OK\nFLUSHALL => OK");
    let at = format!("at {}", name(&cluster, 1));
    assert_one(
        &wait_for(&cluster, EventKind::Flushed, None),
        &format!("FLUSHALL {at} removed 1,889 keys in "),
    );
    assert_one(
        &wait_for(&cluster, EventKind::Purged, None),
        &format!("PURGE {at} removed 1,111 keys in "),
    );
    assert_one(
        &wait_for(&cluster, EventKind::Changed, None),
        &format!("PREFIX SET {at} set 1 rule"),
    );
}
