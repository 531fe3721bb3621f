//! Alerts in real clusters. The tests cause each condition, and Prometheus evaluates the shipped
//! rules with seconds instead of minutes.

use super::prometheus::{self, METRICS_PORT, Prometheus};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use support::client::{Client, encode};
use support::cluster::{Cluster, ClusterClient, SECRET, SHORT_TIMEOUT};
use support::documents::noise;
use support::namespaces::{self, Network, NetworkFaults};
use support::{http, tool};
use tempfile::TempDir;

/// The gateway port of all nodes.
const GATEWAY_PORT: u16 = 6380;
/// Pause between two commands of a load.
const PACE: Duration = Duration::from_millis(4);
/// Number of permanent keys, so that a migration has data to transfer.
const KEYS: usize = 3000;
/// Flags of nodes that keep their leases and slots during a test, although they are overloaded or
/// dead.
const LONG_TIMEOUT: &[&str] = &["--cluster-node-timeout", "60000"];

/// The alert for a cache that has become too small.
const EVICTING: &[&str] = &["LarderEvictionsLowerHitRatio"];
/// Alerts for overloaded nodes.
const UNDER_PRESSURE: &[&str] = &[
    "LarderClientsClosed",
    "LarderConnectionsRejected",
    "LarderMemoryAboveLimit",
    "LarderWorkerBusy",
];
/// Alerts for the lesser symptoms of the same nodes.
const PRESSURE_EFFECTS: &[&str] = &[
    "LarderClientsNearLimit",
    "LarderLatencyHigh",
    "LarderMemoryResident",
];
/// Alerts for nodes that do not join.
const STRAY: &[&str] = &["LarderClusterSplit", "LarderNotReady"];
const STRAY_EFFECTS: &[&str] = &["LarderPeerConnectionsRejected"];
/// The alert for a script that does not end.
const LATE: &[&str] = &["LarderScriptLate"];
/// The alert for a node that has crashed or is suspended.
const NODE_DOWN: &[&str] = &["LarderNodeDown"];
const SUSPENSION_EFFECTS: &[&str] = &["LarderMessagesDropped"];
const CRASH_EFFECTS: &[&str] = &["LarderCommandsFailing"];
/// The alert after the loss of most voters during a migration.
const WITHOUT_MAJORITY: &[&str] = &["LarderHealthDown"];
const MAJORITY_EFFECTS: &[&str] = &["LarderMigrationStuck"];
/// The alert for two running nodes that cannot reach each other.
const CUT: &[&str] = &["LarderLinkBroken"];
/// The alert for a node that is much slower than the others.
const SICK: &[&str] = &["LarderNodeSick"];
/// The alert for frequent leader changes.
const UNSTABLE: &[&str] = &["LarderLeaderUnstable"];
/// The alert for a node that loses its lease again and again.
const FLAPPING: &[&str] = &["LarderNodeUnstable"];
/// The alert for slots without enough replicas.
const UNREPLICATED: &[&str] = &["LarderHealthDegraded"];
/// The alert for slots that have started empty.
const LOST: &[&str] = &["LarderKeysLost"];
/// The alert for a database that fills its node.
const OUTGROWN: &[&str] = &["LarderDatabasesLarge"];
/// The alert for keys of the spread database that are never evicted.
const PINNED: &[&str] = &["LarderPinnedKeysLarge"];
/// The alert for an application that needs a whole database.
const MISPLACED: &[&str] = &["LarderCrossSlotRequests"];
/// Alerts for certificates, files and logins.
const INSECURE: &[&str] = &[
    "LarderCertificateExpiring",
    "LarderLoginsFailing",
    "LarderReloadFailed",
];
/// The alert for missing targets, which the dashboard's test causes.
pub const ALONE: &[&str] = &["LarderNoTargets"];
/// Alerts whose condition is caused in a real cluster. The alerts for effects are silenced by that
/// for their cause.
pub const CAUSED: &[&[&str]] = &[
    EVICTING,
    UNDER_PRESSURE,
    PRESSURE_EFFECTS,
    STRAY,
    STRAY_EFFECTS,
    LATE,
    NODE_DOWN,
    SUSPENSION_EFFECTS,
    CRASH_EFFECTS,
    WITHOUT_MAJORITY,
    MAJORITY_EFFECTS,
    CUT,
    SICK,
    UNSTABLE,
    FLAPPING,
    UNREPLICATED,
    LOST,
    OUTGROWN,
    PINNED,
    MISPLACED,
    INSECURE,
    ALONE,
];

/// Flags of all nodes. The rules assume the product's node timeout.
pub fn flags() -> Vec<&'static str> {
    let common = [
        "--node-name",
        "node-{ip}",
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
    cluster
        .running()
        .into_iter()
        .map(|number| cluster.address(number).ip())
        .collect()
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

/// Clients of a whole cluster, one of which uses the gateways. Their commands have every kind of
/// result.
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
        let gateways: Vec<SocketAddr> = ips(cluster)
            .into_iter()
            .map(|ip| SocketAddr::new(ip, GATEWAY_PORT))
            .collect();
        let mut links: Vec<Option<Client>> = gateways.iter().map(|_| None).collect();
        let mut turn = 0;
        background.repeat(move || {
            turn += 1;
            let place = turn % gateways.len();
            if links[place].is_none() {
                links[place] = Client::connect(gateways[place]).ok();
            }
            let Some(link) = &mut links[place] else {
                return;
            };
            let command = encode(&["GET", &format!("key:{}", turn % KEYS)]);
            // If the node is down, the next round connects to another one.
            if link
                .try_send_raw(&command)
                .and_then(|()| link.try_receive())
                .is_err()
            {
                links[place] = None;
            }
        });
        Load {
            _background: background,
        }
    }
}

/// Sends one command. Most read an existing key; some miss, write, expire soon or fail. The reply
/// does not matter.
fn mixed(client: &mut ClusterClient, turn: usize) {
    let key = format!("key:{}", turn % KEYS);
    // A miss and then a write of this key are a fill under GUARD.
    let short = format!("short:{}", turn / 16);
    // With keys of two slots, the load would rightly cause an alert.
    let neighbour = format!("{{{key}}}:missing");
    let words: &[&str] = match turn % 16 {
        0 => &["GET", &short],
        1 | 2 => &["SET", &key, "another value"],
        3 => &["SET", &short, "1", "PX", "50"],
        4 => &["INCR", &key],
        5 => &["MGET", &key, &neighbour],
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
    tags.find(|tag| !client.cmd(&["GET", tag]).is_error())
        .expect("every node has slots")
}

#[track_caller]
fn set(client: &mut Client, parameter: &str, value: &str) {
    client.check(&format!("CONFIG SET {parameter} {value}"), "OK");
}

/// Fills a node far above its memory limit and disables eviction.
fn fill(cluster: &Cluster, number: usize) {
    let mut client = cluster.connect(number);
    let tag = tag_of(cluster, number);
    let value = noise(0, 1 << 20);
    for index in 0..120 {
        assert!(
            !client
                .cmd(&["SET", &format!("{tag}:{index}"), &value])
                .is_error()
        );
    }
    set(&mut client, "maxmemory-policy", "noeviction");
    set(&mut client, "maxmemory", "16mb");
}

/// Reads an existing key for eight seconds. Then it floods the node, which evicts keys, so that
/// reads miss.
fn flood(cluster: &Cluster, number: usize, background: &mut Background) {
    let mut client = cluster.connect(number);
    let tag = tag_of(cluster, number);
    client.cmd(&["SET", &tag, "here"]);
    let floods_at = Instant::now() + Duration::from_secs(8);
    let mut turn = 0;
    background.repeat(move || {
        if Instant::now() < floods_at {
            client.cmd(&["GET", &tag]);
            return;
        }
        if turn == 0 {
            set(&mut client, "maxmemory", "8mb");
        }
        turn += 1;
        client.cmd(&["SET", &format!("{tag}:{turn}"), &noise(turn, 100_000)]);
        client.cmd(&["GET", &format!("{tag}:none")]);
    });
}

/// Fills a node with clients up to its limit, lets more of them try, and keeps a worker busy with
/// slow commands.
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
    set(
        &mut cluster.connect(number),
        "client-query-buffer-limit",
        "1mb",
    );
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
    // Equal weights: the shares of slots would follow `maxmemory`, which the load below changes,
    // and the slots of an overloaded node would migrate away. No replicas: the keys of one
    // overloaded node would fill another one.
    let steady = ["--cluster-weight", "1", "--cluster-replicas", "0"];
    // The load is made to overwhelm nodes of this size.
    let small = ["--threads", "1", "--maxmemory", "256mb"];
    let mut cluster = Cluster::start(3, &[&flags()[..], &steady, &small, LONG_TIMEOUT].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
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
    // This comes before `fill`, whose policy applies to all nodes.
    prometheus.wait_for_alerts(EVICTING);
    send_endless_request(&cluster, 1, &mut background);
    fill(&cluster, 0);
    let clients = connect_many(&cluster, 2, &mut background);
    prometheus.wait_for_alerts(UNDER_PRESSURE);
    prometheus.wait_for_silenced(PRESSURE_EFFECTS);
    // A joining node with another secret, and a node without seeds that creates its own cluster.
    cluster.join_with(&["--cluster-secret", "two"]);
    let stray = Cluster::start(1, &flags());
    prometheus.watch(&[ips(&cluster), ips(&stray)].concat());
    prometheus.wait_for_alerts(STRAY);
    prometheus.wait_for_silenced(STRAY_EFFECTS);
    drop(background);
    drop(clients);
}

/// The leader among these nodes, according to their metrics.
#[track_caller]
fn leader(cluster: &Cluster, among: &[usize]) -> usize {
    let leads = |number: &usize| {
        let address = SocketAddr::new(cluster.address(*number).ip(), METRICS_PORT);
        http::get(address, "/metrics").is_ok_and(|(_, page)| {
            page.lines()
                .any(|line| line == "larder_cluster_is_leader 1")
        })
    };
    let mut found = None;
    cluster.wait("there is a leader", || {
        found = among.iter().copied().find(leads);
        found.is_some()
    });
    found.unwrap_or_default()
}

/// Adds a node, and suspends two others while slots migrate to it. Some megabytes of large values
/// make the migration last. Many small keys would take longer to write. With replicas, a migration
/// copies nothing and ends at once.
fn suspend_during_migration(cluster: &mut Cluster, victims: [usize; 2]) {
    cluster.connect(0).check("CLUSTER SET-REPLICAS 0", "OK");
    let mut client = cluster.client();
    let value = noise(0, 1 << 20);
    for index in 0..240 {
        client.cmd(&["SET", &format!("big:{index}"), &value]);
    }
    cluster.join();
    let migrates = |node| {
        cluster
            .info(node, "cluster_migrations_active")
            .parse()
            .is_ok_and(|moves: u32| moves > 0)
    };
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
        let is_stuck = (0..cluster.len())
            .filter(|node| !victims.contains(node))
            .all(migrates);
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

    // The first PUBLISH must follow the pause. An established link would accept messages into its
    // socket buffer.
    let leading = leader(&cluster, &[0, 1, 2]);
    let paused = (leading + 1) % 3;
    cluster.signal(paused, "STOP");
    let mut publishing = Background::default();
    let mut publisher = cluster.connect(leading);
    publishing.repeat(move || drop(publisher.cmd(&["PUBLISH", "news", "a message"])));
    prometheus.wait_for_alerts(NODE_DOWN);
    prometheus.wait_for_silenced(SUSPENSION_EFFECTS);
    drop(publishing);
    cluster.signal(paused, "CONT");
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
    prometheus.wait_for_only(WITHOUT_MAJORITY);
    prometheus.wait_for_silenced(MAJORITY_EFFECTS);
    drop(load);
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_frequent_elections_fires() {
    if !prometheus::is_installed() {
        return;
    }
    // A short timeout, so that four elections take less than fifteen seconds.
    let cluster = Cluster::start(
        3,
        &[&flags()[..], &["--cluster-node-timeout", "1000"]].concat(),
    );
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
        if firing.contains(UNSTABLE[0]) {
            Ok(())
        } else {
            Err(format!("{firing:?}"))
        }
    });
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_a_node_that_keeps_losing_its_lease_fires() {
    if !prometheus::is_installed() {
        return;
    }
    // A short timeout, so that four failures take less than fifteen seconds.
    let cluster = Cluster::start(
        3,
        &[&flags()[..], &["--cluster-node-timeout", "1000"]].concat(),
    );
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));
    let witness = leader(&cluster, &[0, 1, 2]);
    let victim = (witness + 1) % 3;
    prometheus.wait(FLAPPING[0], |prometheus| {
        cluster.signal(victim, "STOP");
        cluster.wait("the node is absent", || cluster.present_count(witness) == 2);
        cluster.signal(victim, "CONT");
        cluster.wait("the node is back", || cluster.present_count(witness) == 3);
        let firing = prometheus.firing();
        if firing.contains(FLAPPING[0]) {
            Ok(())
        } else {
            Err(format!("{firing:?}"))
        }
    });
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn a_cut_path_gives_one_alert() {
    if !prometheus::is_installed() || !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::new(3));
    let cluster = Cluster::start_on(
        &network,
        0,
        3,
        &[&flags()[..], &["--protected-mode", "no"]].concat(),
    );
    cluster.wait_ok();
    network.partition(&[0], &[1]);
    network.at(2, || {
        let prometheus = Prometheus::start(cluster.address(2).ip());
        prometheus.watch(&ips(&cluster));
        prometheus.wait_for_alerts(CUT);
        prometheus.wait_for_silenced(&["LarderNotReady"]);
    });
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn a_slow_node_gives_an_alert() {
    if !prometheus::is_installed() || !namespaces::are_possible() {
        return;
    }
    let network = Arc::new(Network::slow(3, NetworkFaults::LOCAL));
    let flags = [&flags()[..], &["--protected-mode", "no"]].concat();
    let cluster = Cluster::start_on(&network, 0, 3, &flags);
    cluster.wait_ok();

    let delay = NetworkFaults {
        delay_ms: 50.0,
        ..NetworkFaults::default()
    };
    network.spoil_network(0, delay);
    network.at(2, || {
        let prometheus = Prometheus::start(cluster.address(2).ip());
        prometheus.watch(&ips(&cluster));
        let _load = Load::start(&cluster);
        prometheus.wait_for_alerts(SICK);
    });
}

#[test]
#[ignore = "nightly"]
fn a_crash_gives_one_alert_with_the_name_of_the_node_until_it_returns() {
    if !prometheus::is_installed() {
        return;
    }
    let mut cluster = Cluster::start(3, &[&flags()[..], &["--dir", "{dir}"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    let all = ips(&cluster);
    prometheus.watch(&all);
    let load = Load::start(&cluster);
    prometheus.wait_up(&all);
    let victim = leader(&cluster, &[0, 1, 2]);
    let alert = format!("LarderNodeDown node-{}", all[victim]);
    cluster.kill(victim);
    prometheus.wait_for_only(&[&alert]);
    // DNS drops the address of a dead container, and then only the other nodes know its name.
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));
    prometheus.wait_for_value("count(instance:larder_node:info)", 2.0);
    prometheus.wait_for_only(&[&alert]);
    cluster.run(victim, 3);
    prometheus.watch(&all);
    prometheus.wait_up(&all);
    prometheus.wait_for_only(&[]);
    drop(load);
}

#[test]
#[ignore = "nightly"]
fn the_clusterdown_replies_of_a_gateway_are_counted() {
    if !prometheus::is_installed() {
        return;
    }
    let short_hold = ["--gateway-hold-timeout", "500"];
    let mut cluster = Cluster::start(3, &[&flags()[..], LONG_TIMEOUT, &short_hold].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    prometheus.wait_up(&ips(&cluster));
    let survivor = leader(&cluster, &[0, 1, 2]);
    let victim = (survivor + 1) % 3;
    let key = tag_of(&cluster, victim);
    cluster.kill(victim);
    let mut client = Client::connect(SocketAddr::new(
        cluster.address(survivor).ip(),
        GATEWAY_PORT,
    ))
    .expect("a gateway");
    let reply = client.cmd(&["DEL", &key]).to_string();
    assert!(reply.starts_with("-CLUSTERDOWN Slot "), "{reply}");
    prometheus.wait_for_value(
        "sum(larder_cluster_errors_total{code=\"CLUSTERDOWN\"})",
        1.0,
    );
    let mut background = Background::default();
    background.repeat(move || drop(client.cmd(&["DEL", &key])));
    prometheus.wait_for_silenced(CRASH_EFFECTS);
}

#[test]
#[ignore = "nightly"]
fn alerts_for_certificates_files_and_logins_fire() {
    if !prometheus::is_installed() || !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let folder = TempDir::new().expect("a folder");
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -days 3 \
        -keyout tls-key-file -out tls-cert-file";
    let made = tool::run(
        Command::new("openssl")
            .args(request.split(' '))
            .current_dir(&folder),
        b"",
    );
    assert!(made.status.success(), "{}", made.all());
    let path = |parameter: &str| folder.path().join(parameter);
    let files = [
        (
            "tls-cert-file",
            fs::read_to_string(path("tls-cert-file")).expect("a certificate"),
        ),
        ("masterauth-file", "a password".to_owned()),
        ("cluster-secret-accepted-file", "another secret".to_owned()),
        ("aclfile", "user default on nopass ~* &* +@all".to_owned()),
    ];
    let mut line = format!(
        "--tls-port 6390 --tls-auth-clients no --tls-key-file {}",
        path("tls-key-file").display()
    );
    for (parameter, text) in &files {
        fs::write(path(parameter), text).expect("written");
        line += &format!(" --{parameter} {}", path(parameter).display());
    }
    let cluster = Cluster::start(1, &[flags(), line.split(' ').collect()].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    assert!(
        cluster
            .output()
            .contains("the certificate of tls-cert-file expires in "),
        "{}",
        cluster.output()
    );

    for (parameter, _) in &files {
        fs::remove_file(path(parameter)).expect("removed");
    }
    cluster.signal(0, "HUP");
    let mut background = Background::default();
    let mut guesser = cluster.connect(0);
    background.repeat(move || drop(guesser.cmd(&["AUTH", "admin", "guess"])));
    prometheus.wait_for_alerts(INSECURE);
    prometheus.wait_for_value("sum(larder_reload_failed)", 4.0);

    drop(background);
    for (parameter, text) in &files {
        fs::write(path(parameter), text).expect("written");
    }
    cluster.signal(0, "HUP");
    prometheus.wait_for_only(&["LarderCertificateExpiring"]);
}

#[test]
#[ignore = "nightly"]
fn the_alert_for_missing_replicas_fires() {
    if !prometheus::is_installed() {
        return;
    }
    let cluster = Cluster::start(
        2,
        &[
            &flags()[..],
            &["--maxmemory", "16mb", "--cluster-replicas", "0"],
        ]
        .concat(),
    );
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    // Full nodes have no room for copies.
    let mut client = cluster.client();
    for number in 0..500 {
        client.cmd(&["SET", &format!("key:{number}"), &noise(number, 100_000)]);
    }
    cluster.connect(0).check("CLUSTER SET-REPLICAS 1", "OK");
    prometheus.watch(&ips(&cluster));
    prometheus.wait_for_alerts(UNREPLICATED);
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_a_large_database_fires_before_its_writes_fail() {
    fill_with_kept_keys(1, OUTGROWN);
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_pinned_keys_fires_before_their_writes_fail() {
    fill_with_kept_keys(0, PINNED);
}

fn fill_with_kept_keys(db: usize, alerts: &[&str]) {
    if !prometheus::is_installed() {
        return;
    }
    let cluster = Cluster::start(1, &[&flags()[..], &["--maxmemory", "64mb"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    let mut client =
        Client::connect(SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT)).expect("a gateway");
    client.check("CONFIG SET maxmemory-policy volatile-lru", "OK");
    client.check(&format!("SELECT {db}"), "OK");
    for number in 0..500 {
        assert!(
            !client
                .cmd(&["SET", &format!("job:{number}"), &noise(number, 100_000)])
                .is_error()
        );
    }
    prometheus.watch(&ips(&cluster));
    prometheus.wait_for_alerts(alerts);
    client.check("DBSIZE", "500");
}

#[test]
#[ignore = "nightly: slow; rules.rs tests each alert with promtool"]
fn the_alert_for_scripts_with_keys_of_several_slots_fires() {
    if !prometheus::is_installed() {
        return;
    }
    let cluster = Cluster::start(1, &flags());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));

    let mut client =
        Client::connect(SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT)).expect("a gateway");
    let mut background = Background::default();
    background.repeat(move || drop(client.cmd(&["EVAL", "return 1", "2", "a", "b"])));
    prometheus.wait_for_alerts(MISPLACED);
}

#[test]
#[ignore = "nightly"]
fn the_alert_for_lost_keys_fires_for_a_loss_before_the_first_scrape() {
    if !prometheus::is_installed() {
        return;
    }
    let mut cluster = Cluster::start(1, &[&flags()[..], &["--dir", "{dir}"]].concat());
    let prometheus = Prometheus::start(cluster.address(0).ip());
    cluster.wait_ok();
    cluster.kill(0);
    cluster.run(0, 1);
    cluster.wait_ok();
    prometheus.watch(&ips(&cluster));
    prometheus.wait_for_alerts(LOST);
}
