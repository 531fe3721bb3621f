//! Clusters of server processes in network namespaces, with partitions, delays and packet loss. The
//! simulation has more kinds of partitions, in virtual time.
//!
//! Clients at every node read and write the same keys throughout. Their observations must be
//! linearizable, and no node may answer for a slot that another node has taken over. Standard error
//! shows the measured times, and the nightly run compares them with the documented ones.
//!
//! Needs root, `ip` and Python. Without namespaces the tests are skipped, or fail with `CI=true`.

mod endurance;
mod freezes;
mod gateway_reads;
pub mod history;
mod host_names;
mod locks;
mod paths;
mod pipelines;
mod probe;
mod scale;
mod sick_machines;
mod soak;
mod whole_writes;

use std::env;
use std::io::{Write, stderr};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use history::{NEVER, Observation};
use probe::{KEYS, Watch};
use support::cluster::{Cluster, SECRET, SHORT_TIMEOUT};
use support::namespaces::{self, Network, NetworkFaults};
use support::nightly::assert_within;

/// The same if the leader was cut off.
const PROMISED_LEADER: Duration = Duration::from_secs(6);
/// Documented time until a node that was cut off stops answering.
const PROMISED_SILENCE: Duration = Duration::from_millis(2300);
/// Longest time until all nodes are one cluster again after a partition.
const PROMISED_HEALING: Duration = Duration::from_secs(5);
/// Shortest duration of a fault, during which forbidden events are looked for.
/// LARDER_TEST_FAULT_SECONDS changes it.
const FAULT: Duration = Duration::from_secs(8);
/// Duration of tests on a slow network. LARDER_TEST_SLOW_SECONDS changes it.
const SLOW: Duration = Duration::from_secs(15);
/// Number of processes that keep the processors busy.
const BUSY: usize = 4;
/// Number of slots in a cluster.
const SLOTS: u64 = 16384;

/// The flags of all nodes, followed by `more`. Histories are linearizable only if all replies wait
/// for the replicas.
fn flags<'a>(more: &[&'a str]) -> Vec<&'a str> {
    let common = [
        "--cluster-secret",
        SECRET,
        "--protected-mode",
        "no",
        "--cluster-write-acks",
        "all",
    ];
    [SHORT_TIMEOUT, &common, more].concat()
}

/// Flags with which slots start empty at once if all their copies are cut off, so that the majority
/// serves all slots.
const NO_GRACE: &[&str] = &["--cluster-failure-grace", "0"];

/// Flags for round trips of up to 200 ms, for which the default timeout is too short.
const SLOW_NETWORK_TIMEOUT: &[&str] = &["--cluster-node-timeout", "2000"];

/// Not println!, which the test runner hides for tests that pass.
fn say(text: &str) {
    let _ = writeln!(stderr(), "{text}");
}

/// A duration in seconds from the environment.
fn duration_from_env(name: &str, otherwise: Duration) -> Duration {
    let told = env::var(name).ok().map(|text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number"))
    });
    told.map_or(otherwise, Duration::from_secs)
}

fn fault_duration() -> Duration {
    duration_from_env("LARDER_TEST_FAULT_SECONDS", FAULT)
}

/// A number in CLUSTER INFO.
fn number(cluster: &Cluster, node: usize, field: &str) -> u64 {
    cluster.info(node, field).parse().unwrap_or(0)
}

/// Whether these nodes, and no others, serve all slots.
fn serve_all(cluster: &Cluster, nodes: &[usize]) -> bool {
    nodes
        .iter()
        .map(|node| number(cluster, *node, "cluster_slots_served"))
        .sum::<u64>()
        == SLOTS
}

/// Checks the history of the whole test.
#[track_caller]
fn assert_linearizable(cluster: &Cluster, seen: &[Observation]) {
    let violations = history::violations(seen);
    let shown = &violations[..violations.len().min(3)];
    assert!(
        violations.is_empty(),
        "{} violations: {shown:#?}\n{}",
        violations.len(),
        cluster.output()
    );
}

/// Checks the history of a fault, during which slots leave nodes but do not return to them.
#[track_caller]
fn assert_single_owner(cluster: &Cluster, seen: &[Observation], from_ns: u64, to_ns: u64) {
    let during: Vec<Observation> = seen
        .iter()
        .filter(|one| (from_ns..to_ns).contains(&one.sent_ns))
        .copied()
        .collect();
    let stale_answers = history::stale_answers(&during);
    assert!(
        stale_answers.is_empty(),
        "{stale_answers:#?}\n{}",
        cluster.output()
    );
}

/// The last time at which one of these nodes answered with data, for commands sent before `to_ns`.
fn last_answer(seen: &[Observation], nodes: &[usize], from_ns: u64, to_ns: u64) -> Duration {
    let theirs = seen
        .iter()
        .filter(|one| nodes.contains(&one.node) && one.sent_ns < to_ns);
    let ends = theirs
        .map(|one| one.answered_ns)
        .filter(|end| *end != NEVER);
    Duration::from_nanos(ends.max().unwrap_or(0).saturating_sub(from_ns))
}

/// Two of five nodes are cut off. The others must serve all slots after those have stopped, and all
/// must be one cluster again once the network is healed.
#[test]
fn a_majority_serves_all_slots_without_the_leader() {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::slow(5, NetworkFaults::LOCAL));
    let cluster = Cluster::start_on(&network, 0, 5, &flags(NO_GRACE));
    cluster.wait_ok();
    let lost = with_leader(&cluster);
    let kept: Vec<usize> = (0..5).filter(|node| !lost.contains(node)).collect();
    let watch = Watch::start(&network, &cluster);

    let cut_ns = watch.now_ns();
    let began = Instant::now();
    network.partition(&lost, &kept);
    // Cutting the places takes a while on a busy machine.
    let parted_ns = watch.now_ns();
    let served = cluster.wait("the remaining nodes serve all slots", || {
        serve_all(&cluster, &kept)
    });
    // The behaviour of the lost nodes is observed during this time.
    thread::sleep(fault_duration().saturating_sub(began.elapsed()));
    let mend_ns = watch.now_ns();
    for node in &lost {
        assert_eq!(
            cluster.info(*node, "cluster_state"),
            "fail",
            "node {node} was cut off"
        );
    }
    network.heal();
    let healed = cluster.wait_ok();
    let whole_ns = watch.now_ns();
    cluster.wait("every key is answered for", || {
        watch.answered_since(whole_ns) == KEYS
    });

    let seen = watch.finish();
    let silence = last_answer(&seen, &lost, parted_ns, mend_ns);
    assert_linearizable(&cluster, &seen);
    assert_single_owner(&cluster, &seen, cut_ns, mend_ns);
    assert_within("a majority serves all slots", served, PROMISED_LEADER);
    assert_within(
        "the nodes that were cut off stop answering",
        silence,
        PROMISED_SILENCE,
    );
    assert_within("the nodes are one cluster again", healed, PROMISED_HEALING);
}

/// Two of five nodes, including the leader.
fn with_leader(cluster: &Cluster) -> Vec<usize> {
    let leader = cluster.leader();
    vec![leader, (leader + 1) % 5]
}

/// Longest time without an answer of a node with data.
fn longest_gap(seen: &[Observation], node: usize, from_ns: u64) -> Duration {
    let own = seen
        .iter()
        .filter(|one| one.node == node && one.answered_ns != NEVER);
    let mut ends: Vec<u64> = own
        .map(|one| one.answered_ns)
        .filter(|end| *end >= from_ns)
        .collect();
    ends.sort_unstable();
    Duration::from_nanos(
        ends.windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or(NEVER),
    )
}

/// The reply of the first node to CLUSTER SLOTS, which it gives only while it has a lease.
fn slot_owners(cluster: &Cluster) -> String {
    let mut owners = String::new();
    cluster.wait("the node has a lease", || {
        let reply = cluster.connect(0).line("CLUSTER SLOTS");
        owners = reply.to_string();
        !reply.is_error()
    });
    owners
}

/// Observes five nodes on a slow network. Returns the number of nodes declared dead, and the most
/// leases that one node lost per minute. One pause of the machine can cost each node a lease.
fn run_with_faults(faults: NetworkFaults) -> Option<(f64, f64)> {
    if !namespaces::are_possible() || !support::tool::is_installed("python3", &["--version"]) {
        return None;
    }
    let network = Arc::new(Network::slow(5, faults));
    let cluster = Cluster::start_on(&network, 0, 5, &flags(SLOW_NETWORK_TIMEOUT));
    let formed = cluster.wait_ok();
    let owners = slot_owners(&cluster);
    let version = number(&cluster, 0, "cluster_table_version");
    let expirations = |node| cluster.metric(node, "larder_cluster_lease_expirations_total", "");
    let expired_before = [0, 1, 2, 3, 4].map(expirations);
    let watch = Watch::start(&network, &cluster);
    let from_ns = watch.now_ns();
    let time = duration_from_env("LARDER_TEST_SLOW_SECONDS", SLOW);
    thread::sleep(time);
    let declared_dead: f64 = (0..5)
        .map(|node| cluster.metric(node, "larder_cluster_nodes_failed_total", ""))
        .sum();
    let by_node = [0, 1, 2, 3, 4].map(|node| expirations(node) - expired_before[node]);
    let expired = by_node.iter().sum::<f64>();
    let most_expired = by_node.into_iter().fold(0.0, f64::max);
    let versions = number(&cluster, 0, "cluster_table_version") - version;
    let seen = watch.finish();
    assert_linearizable(&cluster, &seen);
    let gap = (0..5)
        .map(|node| longest_gap(&seen, node, from_ns))
        .max()
        .unwrap_or_default();
    let NetworkFaults {
        delay_ms,
        jitter_ms,
        loss_percent,
        ..
    } = faults;
    say(&format!(
        "{delay_ms} ms ± {jitter_ms} ms and {loss_percent} % lost: formed after {formed:?}; in {time:?} {declared_dead} nodes \
         were declared dead, {versions} new tables, {expired} expired leases, no answer of a node for {gap:?} at most"
    ));
    assert!(
        declared_dead > 0.0 || slot_owners(&cluster) == owners,
        "{}",
        cluster.output()
    );
    Some((
        declared_dead,
        most_expired * 60.0 / time.as_secs_f64().max(60.0),
    ))
}

/// Delays and moderate packet loss must cause no failover, and must rarely let a lease expire.
#[test]
#[ignore = "nightly: a pause of the machine looks like a failover"]
fn a_slow_and_lossy_network_causes_no_failover() {
    let Some((declared_dead, expired)) = run_with_faults(NetworkFaults {
        delay_ms: 50.0,
        jitter_ms: 50,
        loss_percent: 5,
        ..NetworkFaults::default()
    }) else {
        return;
    };
    assert!(
        declared_dead == 0.0,
        "{declared_dead} nodes were declared dead"
    );
    assert!(
        expired <= 1.0,
        "{expired} leases of one node expired in a minute"
    );
}

/// `LARDER_TEST_SLOW_SECONDS=600 cargo test -p larder-system-tests --test system -- --ignored
/// --nocapture fifth`
#[test]
#[ignore = "nightly: the result is a matter of luck, and says most over ten minutes"]
fn losing_a_fifth_of_all_packets_causes_few_failovers() {
    let Some((declared_dead, _)) = run_with_faults(NetworkFaults {
        delay_ms: 50.0,
        jitter_ms: 50,
        loss_percent: 20,
        ..NetworkFaults::default()
    }) else {
        return;
    };
    assert!(
        declared_dead <= 2.0,
        "{declared_dead} nodes were declared dead"
    );
}

/// Four busy processes compete with five nodes for the processors: `LARDER_TEST_SLOW_SECONDS=600
/// cargo test -p larder-system-tests --test system -- --ignored --nocapture busy`
#[test]
#[ignore = "nightly: takes the whole machine"]
fn busy_processors_cause_few_failovers() {
    if !namespaces::are_possible() {
        return;
    }
    for (timeout_ms, most) in [("5000", 0.0), ("700", 2.0)] {
        let network = Arc::new(Network::new(5));
        let flags = flags(&["--cluster-node-timeout", timeout_ms]);
        let cluster = Cluster::start_on(&network, 0, 5, &flags);
        cluster.wait_ok();
        let time = duration_from_env("LARDER_TEST_SLOW_SECONDS", SLOW);
        let until = Instant::now() + time;
        thread::scope(|scope| {
            for _ in 0..BUSY {
                scope.spawn(move || while Instant::now() < until {});
            }
        });
        let declared_dead: f64 = (0..5)
            .map(|node| cluster.metric(node, "larder_cluster_nodes_failed_total", ""))
            .sum();
        let expired: f64 = (0..5)
            .map(|node| cluster.metric(node, "larder_cluster_lease_expirations_total", ""))
            .sum();
        say(&format!(
            "{BUSY} programs that never rest, timeout {timeout_ms} ms: in {time:?} {declared_dead} nodes were declared dead, \
             {expired} leases ran out"
        ));
        assert!(
            declared_dead <= most,
            "{declared_dead} nodes were declared dead\n{}",
            cluster.output()
        );
    }
}

/// Addresses do not identify nodes. A node returns at a new address, and a node of another cluster
/// takes its old one.
#[test]
#[ignore = "nightly"]
fn clusters_stay_separate_when_addresses_are_reused() {
    if !namespaces::are_possible() {
        return;
    }
    // Name and secret are the same, so that only the cluster ids differ.
    let flags = flags(&["--dir", "{dir}"]);
    let network = Arc::new(Network::new(7));
    let mut ours = Cluster::start_on(&network, 0, 3, &flags);
    let mut theirs = Cluster::start_on(&network, 3, 3, &flags);
    ours.wait_ok();
    theirs.wait_ok();
    let id = |cluster: &Cluster| cluster.info(0, "cluster_id");
    let own_id = |cluster: &Cluster| cluster.connect(2).cmd(&["CLUSTER", "MYID"]).text();
    let our_id = id(&ours);
    let their_id = id(&theirs);
    assert_ne!(our_id, their_id);
    let before = (own_id(&ours), own_id(&theirs));
    write(&network, &ours, "ours");
    write(&network, &theirs, "theirs");

    ours.kill(2);
    ours.wait("two nodes serve all slots", || serve_all(&ours, &[0, 1]));
    theirs.kill(2);
    theirs.relocate(2, 2);
    theirs.run(2, 3);
    say(&format!(
        "a node back at the address of another cluster's: recovered after {:?}",
        theirs.wait_ok()
    ));
    let refused = || -> f64 {
        let all = (0..2)
            .map(|node| ours.metric(node, "larder_cluster_peer_errors_total", "wrong_cluster"));
        let all =
            all.chain((0..3).map(|node| {
                theirs.metric(node, "larder_cluster_peer_errors_total", "wrong_cluster")
            }));
        all.sum()
    };
    let noticed = ours.wait("the other cluster is refused", || refused() > 0.0);
    ours.wait("two serve all", || serve_all(&ours, &[0, 1]));
    theirs.wait("three serve all", || serve_all(&theirs, &[0, 1, 2]));

    ours.relocate(2, 6);
    ours.run(2, 3);
    say(&format!(
        "a node back at a new address: recovered after {:?}; the other cluster was refused after {noticed:?}",
        ours.wait_ok()
    ));
    assert_eq!((id(&ours), id(&theirs)), (our_id, their_id));
    assert_eq!(
        (own_id(&ours), own_id(&theirs)),
        before,
        "nodes keep their ids"
    );
    // A slot that migrates to the returned node is paused for a moment.
    ours.wait("all slots of ours are served", || {
        serve_all(&ours, &[0, 1, 2])
    });
    theirs.wait("all slots of theirs are served", || {
        serve_all(&theirs, &[0, 1, 2])
    });
    for (cluster, value) in [(&ours, "ours"), (&theirs, "theirs")] {
        let found = read(&network, cluster);
        assert!(found.iter().all(|one| one == value), "{value}: {found:?}");
        assert_eq!(found.len(), KEYS, "{value}: {found:?}");
    }
}

/// A node must not accept a table of another cluster before it has heard from its own.
#[test]
#[ignore = "nightly"]
fn a_returning_node_does_not_join_another_cluster() {
    if !namespaces::are_possible() {
        return;
    }
    let flags = flags(
        &[
            NO_GRACE,
            &["--dir", "{dir}", "--cluster-restart-grace", "0"],
        ]
        .concat(),
    );
    let network = Arc::new(Network::new(4));
    let mut ours = Cluster::start_on(&network, 0, 3, &flags);
    let strangers = Cluster::start_on(&network, 3, 1, &flags);
    strangers.wait_ok();
    ours.wait_ok();
    for number in 0..3 {
        ours.kill(number);
    }
    ours.add_seeds_of(&strangers);
    ours.run(1, 3);
    let known = || strangers.info(0, "cluster_known_nodes");
    let refused = || strangers.metric(0, "larder_cluster_peer_errors_total", "wrong_cluster");
    strangers.wait("the node has found the other cluster", || {
        refused() > 0.0 || known() != "1"
    });
    assert_eq!(known(), "1", "{}", ours.output());
    ours.wait("the reason names the next step", || {
        ours.info(1, "cluster_node_state_reason")
            .contains("without its data directory")
    });
    ours.run(0, 3);
    ours.wait("two of three nodes serve all slots", || {
        serve_all(&ours, &[0, 1])
    });
    assert_ne!(ours.info(1, "cluster_id"), strangers.info(0, "cluster_id"));
    assert_eq!(known(), "1", "{}", ours.output());
}

/// Writes keys through a client at the first node's place.
fn write(network: &Network, cluster: &Cluster, value: &str) {
    network.at(cluster.place(0), || {
        let mut client = cluster.client();
        for number in 0..KEYS {
            assert_eq!(
                client.cmd(&["SET", &probe::key(number), value]).text(),
                "OK"
            );
        }
    });
}

/// The values of the keys that exist.
fn read(network: &Network, cluster: &Cluster) -> Vec<String> {
    network.at(cluster.place(0), || {
        let mut client = cluster.client();
        let all = (0..KEYS).map(|number| client.cmd(&["GET", &probe::key(number)]));
        all.filter(|frame| *frame != support::frame::Frame::Null)
            .map(|frame| frame.text())
            .collect()
    })
}
