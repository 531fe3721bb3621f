//! Alerts in real clusters. The tests cause each condition, and Prometheus evaluates the shipped rules with
//! seconds instead of minutes.

use super::prometheus::{self, METRICS_PORT, Prometheus};
use super::support::client::{Client, encode};
use super::support::cluster::{Cluster, ClusterClient, SECRET, SHORT_TIMEOUT};
use super::support::http;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The gateway port of all nodes.
const GATEWAY_PORT: u16 = 6380;
/// Pause between two commands of a load.
const PACE: Duration = Duration::from_millis(4);
/// Number of permanent keys, so that a migration has data to transfer.
const KEYS: usize = 3000;

/// Alerts for overloaded nodes.
const UNDER_PRESSURE: &[&str] = &[
    "LarderClientsClosed",
    "LarderClientsNearLimit",
    "LarderClusterSplit",
    "LarderConnectionsRejected",
    "LarderEvictionsLowerHitRatio",
    "LarderHitRatioLow",
    "LarderLatencyHigh",
    "LarderMembershipMismatch",
    "LarderMemoryAboveLimit",
    "LarderMemoryResident",
    "LarderPeerConnectionsRejected",
    "LarderSlotTableStale",
    "LarderWorkerBusy",
];
/// The alert for a script that does not end.
const LATE: &[&str] = &["LarderScriptLate"];
/// Alerts for a node that is suspended for longer than its lease, while clients of another node publish.
const PAUSED: &[&str] = &["LarderLeaseExpired", "LarderMessagesDropped", "LarderNodeFailed"];
/// Alerts after the loss of most voters during a migration.
const WITHOUT_MAJORITY: &[&str] = &[
    "LarderClusterdownReplies",
    "LarderGatewayErrors",
    "LarderHealthDown",
    "LarderLeaderMissing",
    "LarderLeaseRenewalFailing",
    "LarderMembersMissing",
    "LarderMigrationStuck",
    "LarderNodeDown",
    "LarderNotReady",
    "LarderSlotsUnserved",
];
/// The alert for frequent leader changes.
const UNSTABLE: &[&str] = &["LarderLeaderUnstable"];
/// Alerts for slots without enough replicas.
const UNREPLICATED: &[&str] = &["LarderHealthDegraded", "LarderReplicasMissing"];
/// The alert for a database that fills its node.
const OUTGROWN: &[&str] = &["LarderDatabasesLarge"];
/// The alert for missing targets, which the dashboard's test causes.
pub const ALONE: &[&str] = &["LarderNoTargets"];
/// Alerts whose condition is caused in a real cluster.
pub const CAUSED: [&[&str]; 8] =
    [UNDER_PRESSURE, LATE, PAUSED, WITHOUT_MAJORITY, UNSTABLE, UNREPLICATED, OUTGROWN, ALONE];

/// Flags of all nodes. The rules assume the product's node timeout.
pub fn flags() -> Vec<&'static str> {
    let common = [
        "--metrics-bind",
        "{ip}",
        "--metrics-port",
        "9121",
        "--gateway-port",
        "6380",
        "--cluster-secret",
        SECRET,
        "--enable-debug-command",
        "yes",
    ];
    [SHORT_TIMEOUT, &common].concat()
}

/// The addresses of a cluster's running nodes.
pub fn ips(cluster: &Cluster) -> Vec<IpAddr> {
    cluster.running().into_iter().map(|number| cluster.address(number).ip()).collect()
}

/// Repeated actions on their own threads, until the value is dropped.
#[derive(Default)]
struct Background {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    fn repeat(&mut self, mut action: impl FnMut() + Send + 'static) {
        let stop = Arc::clone(&self.stop);
        self.threads.push(thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                action();
                thread::sleep(PACE);
            }
        }));
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The panic has already been printed.
            drop(thread.join());
        }
    }
}

/// Clients of a whole cluster, one of which uses the gateways. Their commands have every kind of result.
pub struct Load {
    _background: Background,
}

impl Load {
    /// Writes the permanent keys, then sends commands until the value is dropped.
    #[track_caller]
    pub fn start(cluster: &Cluster) -> Load {
        let mut client = cluster.client();
        for number in 0..KEYS {
            client.cmd(&["SET", &format!("key:{number}"), "a value of some length"]);
        }
        let mut background = Background::default();
        let mut turn = 0;
        background.repeat(move || {
            turn += 1;
            mixed(&mut client, turn);
        });
        let gateways: Vec<SocketAddr> =
            ips(cluster).into_iter().map(|ip| SocketAddr::new(ip, GATEWAY_PORT)).collect();
        let mut links: Vec<Option<Client>> = gateways.iter().map(|_| None).collect();
        let mut turn = 0;
        background.repeat(move || {
            turn += 1;
            let place = turn % gateways.len();
            if links[place].is_none() {
                links[place] = Client::connect(gateways[place]).ok();
            }
            let Some(link) = &mut links[place] else { return };
            let command = encode(&["GET", &format!("key:{}", turn % KEYS)]);
            // If the node is down, the next round connects to another one.
            if link.try_send_raw(&command).and_then(|()| link.try_receive()).is_err() {
                links[place] = None;
            }
        });
        Load { _background: background }
    }
}

/// Sends one command. Most read an existing key; some miss, write, expire soon or fail. The reply does not
/// matter.
fn mixed(client: &mut ClusterClient, turn: usize) {
    let key = format!("key:{}", turn % KEYS);
    // A miss and then a write of this key are a fill under GUARD.
    let short = format!("short:{}", turn / 16);
    let words: &[&str] = match turn % 16 {
        0 => &["GET", &short],
        1 | 2 => &["SET", &key, "another value"],
        3 => &["SET", &short, "1", "PX", "50"],
        4 => &["INCR", &key],
        5 => &["MGET", &key, "elsewhere"],
        6 => &["EVAL", "return 1", "0"],
        7 => &["PUBLISH", "news", "a message"],
        _ => &["GET", &key],
    };
    drop(client.try_cmd(words));
}

/// A hash tag in a slot of a node.
#[track_caller]
fn tag_of(cluster: &Cluster, number: usize) -> String {
    let mut client = cluster.connect(number);
    let mut tags = (0..1000).map(|index| format!("{{tag{index}}}"));
    tags.find(|tag| !client.cmd(&["GET", tag]).is_error()).expect("every node has slots")
}

#[track_caller]
fn set(client: &mut Client, parameter: &str, value: &str) {
    client.check(&format!("CONFIG SET {parameter} {value}"), "OK");
}

/// Fills a node far above its memory limit and disables eviction.
fn fill(cluster: &Cluster, number: usize) {
    let mut client = cluster.connect(number);
    let tag = tag_of(cluster, number);
    let value = "x".repeat(1 << 20);
    for index in 0..120 {
        assert!(!client.cmd(&["SET", &format!("{tag}:{index}"), &value]).is_error());
    }
    set(&mut client, "maxmemory-policy", "noeviction");
    set(&mut client, "maxmemory", "16mb");
}

/// Reads an existing key for eight seconds. Then it floods the node, which evicts keys, so that reads miss.
fn flood(cluster: &Cluster, number: usize, background: &mut Background) {
    let mut client = cluster.connect(number);
    let tag = tag_of(cluster, number);
    client.cmd(&["SET", &tag, "here"]);
    let floods_at = Instant::now() + Duration::from_secs(8);
    let mut turn = 0;
    let value = "x".repeat(100_000);
    background.repeat(move || {
        if Instant::now() < floods_at {
            client.cmd(&["GET", &tag]);
            return;
        }
        if turn == 0 {
            set(&mut client, "maxmemory", "8mb");
        }
        turn += 1;
        client.cmd(&["SET", &format!("{tag}:{turn}"), &value]);
        client.cmd(&["GET", &format!("{tag}:none")]);
    });
}

/// Fills a node with clients up to its limit, lets more of them try, and keeps a worker busy with slow
/// commands.
fn connect_many(cluster: &Cluster, number: usize, background: &mut Background) -> Vec<Client> {
    let address = cluster.address(number);
    let mut sleeper = cluster.connect(number);
    let mut clients: Vec<Client> = (0..28).map(|_| cluster.connect(number)).collect();
    for client in &mut clients {
        client.check("PING", "PONG");
    }
    set(&mut clients[0], "maxclients", "30");
    background.repeat(move || {
        sleeper.cmd(&["DEBUG", "SLEEP", "0.5"]);
    });
    background.repeat(move || {
        // Some are accepted for a moment, the others are rejected.
        let tries: Vec<_> = (0..4).map(|_| Client::connect(address)).collect();
        drop(tries);
        thread::sleep(Duration::from_millis(200));
    });
    clients
}

/// Sends an endless request that exceeds the query buffer limit.
fn send_endless_request(cluster: &Cluster, number: usize, background: &mut Background) {
    let address = cluster.address(number);
    set(&mut cluster.connect(number), "client-query-buffer-limit", "1mb");
    let mut request = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000000\r\n".to_vec();
    request.resize(4 << 20, b'x');
    background.repeat(move || {
        if let Ok(mut client) = Client::connect(address) {
            // The server closes the connection during the write, as intended.
            drop(client.try_send_raw(&request));
        }
        thread::sleep(Duration::from_secs(1));
    });
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn alerts_for_overloaded_nodes_fire() {
    if !prometheus::is_installed() {
        return;
    }
    // Equal weights: the shares of slots would follow `maxmemory`, which the load below changes, and the slots of
    // an overloaded node would migrate away. No replicas: the keys of one overloaded node would fill another one.
    let mut cluster =
        Cluster::start(3, &[&flags()[..], &["--cluster-weight", "1", "--cluster-replicas", "0"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    // A further node joins, so that this slot table is newer than that of the second cluster below.
    cluster.join();
    cluster.wait_ok();
    // The load below needs slots that stay on their nodes.
    cluster.wait("rebalancing ends", || {
        cluster.info(0, "cluster_slots_misplaced") == "0" && cluster.nodes_agree()
    });
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));
    let mut runner = cluster.connect(0);
    set(&mut runner, "busy-reply-threshold", "100");
    runner.send(&["EVAL", "while true do end", "0"]);
    prometheus.wait_for_alerts(LATE);
    cluster.connect(0).check("SCRIPT KILL", "OK");
    assert!(runner.receive().is_error());
    let mut background = Background::default();
    flood(&cluster, 1, &mut background);
    send_endless_request(&cluster, 1, &mut background);
    fill(&cluster, 0);
    let clients = connect_many(&cluster, 2, &mut background);
    // A joining node with another secret, and a node without seeds that creates its own cluster.
    cluster.join_with(&["--cluster-secret", "two"]);
    let stray = Cluster::start(1, &flags());
    prometheus.watch(&[ips(&cluster), ips(&stray)].concat());
    prometheus.wait_for_alerts(UNDER_PRESSURE);
    drop(background);
    drop(clients);
}

/// The leader among these nodes, according to their metrics.
#[track_caller]
fn leader(cluster: &Cluster, among: &[usize]) -> usize {
    let leads = |number: &usize| {
        let address = SocketAddr::new(cluster.address(*number).ip(), METRICS_PORT);
        http::get(address, "/metrics")
            .is_ok_and(|(_, page)| page.lines().any(|line| line == "larder_cluster_is_leader 1"))
    };
    let mut found = None;
    cluster.wait("there is a leader", || {
        found = among.iter().copied().find(leads);
        found.is_some()
    });
    found.unwrap_or_default()
}

/// Adds a node, and suspends two others while slots migrate to it. Some megabytes of large values make the migration
/// last. Many small keys would take longer to write. With replicas, a migration copies nothing and ends at once.
fn suspend_during_migration(cluster: &mut Cluster, victims: [usize; 2]) {
    cluster.connect(0).check("CLUSTER SET-REPLICAS 0", "OK");
    let mut client = cluster.client();
    let value = "x".repeat(1 << 20);
    for index in 0..240 {
        client.cmd(&["SET", &format!("big:{index}"), &value]);
    }
    cluster.join();
    let migrates =
        |node| cluster.info(node, "cluster_migrations_active").parse().is_ok_and(|moves: u32| moves > 0);
    let signal = |name| {
        for victim in victims {
            cluster.signal(victim, name);
        }
    };
    cluster.wait("a migration is stuck", || {
        if !migrates(0) {
            return false;
        }
        signal("STOP");
        // The slot table has no migration between the end of one and the start of the next.
        let is_stuck = (0..cluster.len()).filter(|node| !victims.contains(node)).all(migrates);
        if !is_stuck {
            signal("CONT");
        }
        is_stuck
    });
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn alerts_for_failed_nodes_fire() {
    if !prometheus::is_installed() {
        return;
    }
    let mut cluster = Cluster::start(3, &flags());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));

    // The first PUBLISH must follow the pause. An established link would accept messages into its socket buffer.
    let leading = leader(&cluster, &[0, 1, 2]);
    let paused = (leading + 1) % 3;
    cluster.signal(paused, "STOP");
    let mut publishing = Background::default();
    let mut publisher = cluster.connect(leading);
    publishing.repeat(move || drop(publisher.cmd(&["PUBLISH", "news", "a message"])));
    prometheus.wait_for_alerts(&["LarderMessagesDropped", "LarderNodeFailed"]);
    drop(publishing);
    cluster.signal(paused, "CONT");
    prometheus.wait_for_alerts(PAUSED);
    cluster.wait_ok();

    let load = Load::start(&cluster);
    let first = leader(&cluster, &[0, 1, 2]);
    // One of three voters remains, so that no migration can be committed.
    let victims = [first, (first + 1) % 3];
    suspend_during_migration(&mut cluster, victims);
    prometheus.watch(&ips(&cluster));
    for victim in victims {
        cluster.kill(victim);
    }
    prometheus.wait_for_alerts(WITHOUT_MAJORITY);
    drop(load);
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_frequent_elections_fires() {
    if !prometheus::is_installed() {
        return;
    }
    // A short timeout, so that four elections take less than fifteen seconds.
    let cluster = Cluster::start(3, &[&flags()[..], &["--cluster-node-timeout", "1000"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));
    prometheus.wait(UNSTABLE[0], |prometheus| {
        let fallen = leader(&cluster, &[0, 1, 2]);
        cluster.signal(fallen, "STOP");
        leader(&cluster, &[(fallen + 1) % 3, (fallen + 2) % 3]);
        cluster.signal(fallen, "CONT");
        let firing = prometheus.firing();
        if firing.contains(UNSTABLE[0]) { Ok(()) } else { Err(format!("{firing:?}")) }
    });
}

#[test]
fn the_alert_for_missing_replicas_fires() {
    if !prometheus::is_installed() {
        return;
    }
    let cluster =
        Cluster::start(2, &[&flags()[..], &["--maxmemory", "16mb", "--cluster-replicas", "0"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    // Full nodes have no room for copies.
    let mut client = cluster.client();
    let value = "x".repeat(100_000);
    for number in 0..500 {
        client.cmd(&["SET", &format!("key:{number}"), &value]);
    }
    cluster.connect(0).check("CLUSTER SET-REPLICAS 1", "OK");
    prometheus.watch(&ips(&cluster));
    prometheus.wait_for_alerts(UNREPLICATED);
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_a_large_database_fires_before_its_keys_are_evicted() {
    if !prometheus::is_installed() {
        return;
    }
    let cluster = Cluster::start(1, &[&flags()[..], &["--maxmemory", "64mb"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    let mut client =
        Client::connect(SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT)).expect("a gateway");
    client.check("SELECT 1", "OK");
    let value = "x".repeat(100_000);
    for number in 0..280 {
        assert!(!client.cmd(&["SET", &format!("job:{number}"), &value]).is_error());
    }
    prometheus.watch(&ips(&cluster));
    prometheus.wait_for_alerts(OUTGROWN);
    client.check("DBSIZE", "280");
}
