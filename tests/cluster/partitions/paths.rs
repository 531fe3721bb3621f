//! Broken paths between running nodes: a cut, and a closed `cluster-port`.

use std::fs;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use larder::cluster_rules::health::HealthStatus;
use larder::hub::events::EventKind;
use larder::hub::overview::model::Overview;

use crate::partitions::{flags, number, say, serve_all};
use support::client::Client;
use support::cluster::{Cluster, PATIENT_TIMEOUT_MS, PEER_PORT};
use support::frame::Frame;
use support::namespaces::{self, Network};
use support::overview::overview;
use support::{http, tool};

const GATEWAY_PORT: u16 = 6380;
const ALL: [usize; 3] = [0, 1, 2];
const KEYS: usize = 100;
const METRIC: &str = "larder_cluster_link_broken";
/// Size of the function library whose traffic is counted.
const LIBRARY_BYTES: usize = 300_000;

/// Three nodes with gateways, and with keys in the databases 0 and 1.
struct Nodes {
    cluster: Cluster,
    network: Arc<Network>,
}

impl Nodes {
    fn start() -> Option<Self> {
        if !namespaces::are_possible() {
            return None;
        }
        let network = Arc::new(Network::new(ALL.len()));
        // A pause of the machine must not cost the keys that have no replica for a moment.
        let more = [
            "--gateway-port",
            "6380",
            "--node-name",
            "node-{ip}",
            "--cluster-failure-grace",
            "600",
        ];
        let cluster = Cluster::start_on(&network, 0, ALL.len(), &flags(&more));
        cluster.wait_ok();
        let nodes = Self { cluster, network };
        nodes.cluster.wait("the keys are written", || {
            nodes.all_keys_give(0, "SET {} kept", "OK")
        });
        nodes.cluster.wait_ok();
        Some(nodes)
    }

    fn name(&self, node: usize) -> String {
        format!("node-{}", self.network.address(node))
    }

    fn gateway(&self, node: usize) -> Client {
        let address = SocketAddr::from((self.network.address(node), GATEWAY_PORT));
        let client = self
            .network
            .at(node, || Client::connect(address))
            .expect("the gateway accepts");
        client.limit_reading(Duration::from_secs(90));
        client
    }

    /// Whether a command has this reply for each key at a node's gateway.
    fn all_keys_give(&self, node: usize, command: &str, expected: &str) -> bool {
        let mut client = self.gateway(node);
        ["SELECT 0", "SELECT 1"].into_iter().all(|select| {
            let mut commands = (0..KEYS).map(|key| command.replace("{}", &format!("key:{key}")));
            !client.line(select).is_error()
                && commands.all(|line| {
                    client.send_line(&line);
                    client
                        .reply_or_close()
                        .is_some_and(|reply| !reply.is_error() && reply.text() == expected)
                })
        })
    }

    /// Whether `/readyz` succeeds, and whether the gateway answers PING.
    fn readiness(&self, node: usize) -> [bool; 2] {
        let page = self
            .network
            .at(node, || http::get(([127, 0, 0, 1], 9121).into(), "/readyz"));
        [
            page.expect("the HTTP port answers").0.contains(" 200 "),
            !self.gateway(node).line("PING").is_error(),
        ]
    }

    /// The overview of a node, which may call only an absent member down.
    fn overview(&self, node: usize) -> Overview {
        let seen = overview(&mut self.cluster.connect(node));
        let has_failed = |kind| matches!(kind, EventKind::Failed | EventKind::Restarted);
        let may_be_down = seen.nodes.iter().any(|row| row.down_since_ms.is_some())
            || seen.events.iter().any(|event| has_failed(event.kind));
        assert!(
            may_be_down || !seen.reason.contains("went down"),
            "{}",
            seen.reason
        );
        seen
    }

    /// A script on a key that this node owns.
    fn script_at(&self, owner: usize, body: &str) -> Vec<String> {
        let mut client = self.cluster.connect(owner);
        let mut keys = (0..).map(|number| format!("script:{}", number % KEYS));
        let mut key = String::new();
        self.cluster.wait("the node owns a key", || {
            key = keys.next().expect("endless");
            !client.cmd(&["EXISTS", &key]).is_error()
        });
        ["EVAL", body, "1", &key].map(str::to_owned).into()
    }

    /// The first reply to a read at a node's gateway that is no error.
    fn read(&self, node: usize, words: &[&str]) -> Frame {
        let mut reply = Frame::Null;
        self.cluster.wait("the gateway answers", || {
            reply = self.gateway(node).cmd(words);
            !reply.is_error()
        });
        reply
    }

    /// Waits until one of the `suspects` has stepped aside, and all nodes name the path. Returns
    /// that node.
    fn wait_until_healed(&self, suspects: &[usize], path: &str) -> usize {
        let mut aside = 0;
        let took = self
            .cluster
            .wait("two nodes have all slots and their replicas", || {
                let reasons = ALL.map(|node| self.overview(node).reason);
                suspects.iter().any(|suspect| {
                    aside = *suspect;
                    let others: Vec<usize> =
                        ALL.into_iter().filter(|node| node != suspect).collect();
                    let lacks = |field| {
                        others
                            .iter()
                            .any(|node| number(&self.cluster, *node, field) > 0)
                    };
                    serve_all(&self.cluster, &others)
                        && !lacks("cluster_slots_misplaced")
                        && !lacks("cluster_slots_under_replicated")
                        && reasons.iter().all(|reason| reason.contains(path))
                })
            });
        say(&format!("{path}: healed after {took:?}"));
        for node in ALL.into_iter().filter(|node| *node != aside) {
            self.cluster
                .wait("the gateway is ready", || self.readiness(node) == [true; 2]);
            self.cluster.wait("the gateway has all keys", || {
                self.all_keys_give(node, "GET {}", "kept")
            });
            self.cluster.wait(
                "the health status has the advice, and an event and a metric name the path",
                || {
                    let seen = self.overview(node);
                    seen.health == HealthStatus::Degraded
                        && seen.next_step.starts_with("open the cluster-port of")
                        && seen.next_step.contains(&self.name(aside))
                        && seen
                            .events
                            .iter()
                            .any(|event| event.kind == EventKind::PathBroken && event.is_warning)
                        && self.cluster.metric(
                            node,
                            METRIC,
                            &format!("to=\"{}\"", self.name(aside)),
                        ) > 0.0
                },
            );
        }
        aside
    }

    /// Waits until the node that has stepped aside is back after a repair.
    fn wait_for_return(&self, aside: usize) {
        let has_slots = || number(&self.cluster, aside, "cluster_slots_served") > 0;
        let took = self.cluster.wait("the node has slots again", has_slots);
        say(&format!("back after {took:?}"));
        self.cluster.wait_ok();
        for node in ALL {
            self.cluster.wait("the node is well", || {
                let seen = self.overview(node);
                seen.health == HealthStatus::Ok
                    && seen
                        .events
                        .iter()
                        .any(|event| event.kind == EventKind::PathRestored)
                    && self.readiness(node) == [true; 2]
                    && self.cluster.metric(node, METRIC, "") == 0.0
            });
            self.cluster.wait("the gateway has all keys", || {
                self.all_keys_give(node, "GET {}", "kept")
            });
        }
    }
}

/// The values that a counter may have after this reply to an increment; `None` for a closed
/// connection.
fn possible_counts(before: i64, reply: Option<Frame>) -> RangeInclusive<i64> {
    let Some(reply) = reply else {
        return before..=before + 1;
    };
    match &reply {
        Frame::Integer(count) if *count == before + 1 => *count..=*count,
        Frame::Error(text) if text.starts_with("CLUSTERDOWN ") => before..=before,
        _ => panic!("the counter was {before}, and the reply is {reply}"),
    }
}

/// Cuts the path between the leader and another node, and sends a script and a purge into it.
///
/// Either end may step aside. If it is not the node of the purge's gateway, the purge is repeated
/// at the new owners, and succeeds unless its hold ends first.
#[test]
#[ignore = "nightly"]
fn one_end_of_a_cut_steps_aside_until_the_repair() {
    let Some(nodes) = Nodes::start() else { return };
    let leader = nodes.cluster.leader();
    let mut ends = [leader, (leader + 1) % ALL.len()];
    ends.sort_unstable();
    let [one, other] = ends;
    let script = nodes.script_at(other, "return redis.call('INCR', KEYS[1])");
    let mut scripting = nodes.gateway(one);
    let mut purging = nodes.gateway(other);
    nodes.cluster.wait("the keys of the purge are written", || {
        nodes.all_keys_give(0, "SET old:{} v", "OK")
    });
    // The links are open when they fall silent.
    let mut count = Frame::Null;
    nodes.cluster.wait("the script runs", || {
        count = scripting.cmd(&script);
        !count.is_error()
    });
    nodes.cluster.wait("PURGE runs", || {
        !purging.line("PURGE PREFIX none:").is_error()
    });

    nodes.network.partition(&[one], &[other]);
    scripting.send(&script);
    purging.send_line("PURGE PREFIX old:");
    let path = format!(
        "{} and {} cannot reach each other",
        nodes.name(one),
        nodes.name(other)
    );
    let aside = nodes.wait_until_healed(&ends, &path);
    let counts = possible_counts(count.integer(), scripting.reply_or_close());
    let purge = purging.receive();
    say(&format!(
        "{} has stepped aside, and the purge has the reply {purge}",
        nodes.name(aside)
    ));
    let is_purged = match &purge {
        Frame::Integer(keys) if *keys <= KEYS as i64 => true,
        Frame::Error(text) if text.starts_with("CLUSTERDOWN ") => false,
        _ => panic!("the reply to the purge is {purge}"),
    };
    let check_effects = |node: usize| {
        let count: i64 = nodes
            .read(node, &["GET", &script[3]])
            .text()
            .parse()
            .expect("a number");
        assert!(
            counts.contains(&count),
            "the counter is {count}, and not in {counts:?}"
        );
        let left = nodes.read(node, &["KEYS", "old:*"]);
        assert!(
            !is_purged || left.items().is_empty(),
            "the purge has left {left}"
        );
    };
    check_effects((aside + 1) % ALL.len());
    nodes
        .cluster
        .wait("the node that has stepped aside is not ready", || {
            nodes.readiness(aside) == [false; 2]
                && nodes.overview(aside).health == HealthStatus::Down
        });

    nodes.network.heal();
    nodes.wait_for_return(aside);
    // The old copies of that node must bring no key back.
    check_effects(aside);
}

/// After an ordinary close, the kernel would keep the write, and deliver it when the path is
/// repaired.
#[test]
#[ignore = "nightly"]
fn a_write_that_was_given_up_is_neither_repeated_nor_kept_in_the_kernel() {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::new(ALL.len()));
    let timeout = PATIENT_TIMEOUT_MS.to_string();
    let cluster = Cluster::start_on(
        &network,
        0,
        ALL.len(),
        &flags(&[
            "--gateway-port",
            "6380",
            "--cluster-write-acks",
            "auto",
            "--cluster-node-timeout",
            &timeout,
        ]),
    );
    cluster.wait_ok();
    let nodes = Nodes { cluster, network };
    let key = &nodes.script_at(1, "")[3];
    let mut client = nodes.gateway(0);
    // This opens the link for writes.
    client.check(&format!("DEL {key}"), "0");
    let clients = nodes.cluster.connect(1).line("CLIENT LIST").text();
    let links = clients
        .lines()
        .filter(|line| line.contains(" name=larder-gateway "));
    let addresses: Vec<&str> = links
        .filter_map(|line| {
            line.split(' ')
                .find_map(|field| field.strip_prefix("addr="))
        })
        .collect();
    let has_unsent_bytes = || {
        let sockets = nodes
            .network
            .command(0, "ss")
            .arg("-Htn")
            .output()
            .expect("iproute2 has ss");
        String::from_utf8_lossy(&sockets.stdout).lines().any(|line| {
            matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, _, unsent, local, ..] if unsent != "0" && addresses.contains(&local))
        })
    };
    nodes.network.drop_frames(&[0], &[1]);
    client.send(&["SET", key, "old"]);
    nodes
        .cluster
        .wait("the write is in the socket", has_unsent_bytes);
    assert_eq!(client.reply_or_close(), None);
    nodes
        .cluster
        .wait("the write is discarded", || !has_unsent_bytes());
}

/// Raft still works for such a leader, but no lease request reaches it.
#[test]
#[ignore = "nightly"]
fn a_leader_with_a_closed_port_resigns_and_hands_its_slots_over() {
    if !tool::is_installed("iptables", &["--version"]) {
        return;
    }
    let Some(nodes) = Nodes::start() else { return };
    let closed = nodes.cluster.leader();
    let firewall = |action: &str| {
        let rule = format!("--wait {action} INPUT -p tcp --dport {PEER_PORT} -j DROP");
        let status = nodes
            .network
            .command(closed, "iptables")
            .args(rule.split(' '))
            .status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "iptables {rule}"
        );
    };
    firewall("--append");
    nodes.wait_until_healed(&[closed], &format!("cannot reach {}", nodes.name(closed)));
    // Its own connections work.
    nodes.cluster.wait("the gateway is ready", || {
        nodes.readiness(closed) == [true; 2]
    });
    nodes.cluster.wait("the gateway has all keys", || {
        nodes.all_keys_give(closed, "GET {}", "kept")
    });
    firewall("--delete");
    nodes.wait_for_return(closed);
}

#[test]
#[ignore = "nightly: a script takes a processor until the cut is reported"]
fn a_long_script_on_a_healthy_link_is_not_cut_off() {
    let Some(nodes) = Nodes::start() else { return };
    let mut client = nodes.gateway(0);
    client.send(&nodes.script_at(2, "while true do end"));
    nodes.network.partition(&[0], &[1]);
    nodes.cluster.wait("both ends report the path", || {
        nodes.cluster.metric(0, METRIC, "") == 2.0
    });
    nodes.cluster.connect(2).check("SCRIPT KILL", "OK");
    let reply = client.receive().to_string();
    assert!(reply.contains("killed"), "{reply}");
}

/// Bytes that a node has received from the network.
fn received_bytes(cluster: &Cluster, node: usize) -> usize {
    let devices =
        fs::read_to_string(format!("/proc/{}/net/dev", cluster.pid(node))).expect("a process");
    let counters = devices
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("eth0:"));
    counters
        .and_then(|counters| counters.split_whitespace().next()?.parse().ok())
        .expect("a counter")
}

#[test]
#[ignore = "nightly"]
fn function_libraries_do_not_travel_with_each_slot_table() {
    if !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::new(4));
    let mut cluster = Cluster::start_on(
        &network,
        0,
        3,
        &flags(&["--cluster-node-timeout", PATIENT_TIMEOUT_MS]),
    );
    cluster.wait_ok();
    let padding = "x".repeat(LIBRARY_BYTES);
    let library = format!(
        "#!lua name=big\nredis.register_function('f', function() return 7 end)\n--{padding}"
    );
    assert_eq!(
        cluster
            .connect(0)
            .cmd(&["FUNCTION", "LOAD", &library])
            .text(),
        "big"
    );
    let received = |cluster: &Cluster| {
        ALL.map(|node| received_bytes(cluster, node))
            .iter()
            .sum::<usize>()
    };
    let bytes_before = received(&cluster);
    let version_before = number(&cluster, 0, "cluster_table_version");

    let new = cluster.join();
    cluster.wait_ok();
    assert_eq!(cluster.connect(new).line("FCALL f 0").integer(), 7);
    let bytes = received(&cluster) - bytes_before;
    let versions = (number(&cluster, 0, "cluster_table_version") - version_before) as usize;
    say(&format!(
        "three nodes received {bytes} bytes during {versions} versions of the slot table"
    ));
    // With whole tables, each of the two followers receives the library for each version.
    assert!(
        bytes < versions * LIBRARY_BYTES / 2,
        "{bytes} bytes for {versions} versions"
    );
}
