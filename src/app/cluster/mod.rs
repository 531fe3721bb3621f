//! Starts the cluster node on its own threads, and derives its settings from the configuration.
//!
//! - `losses`: keeps the cluster's losses and numbers of keys in `dir`
//! - `rules`: keeps the cluster's prefix rules in `dir`
//! - `secret`: checks the secrets of the cluster, and reloads them
//! - `snapshot`: reports the progress of a node's snapshot, removes or keeps the file after the
//!   load, and restores lost slots
//! - `users`: keeps the cluster's users in `dir`

mod losses;
mod rules;
mod secret;
pub(crate) mod snapshot;
pub(crate) mod users;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, anyhow, bail};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::cluster::snapshot::LoadedSnapshot;
use larder_base::limits::SENDERS_MAX;
use larder_base::limits::{CLUSTER_NAME_MAX_BYTES, GOSSIP_VALUE_MAX_BYTES};
use larder_base::lock;
use larder_base::rng::Rng;
use larder_cluster_node::control::advertised_address::is_usable_by_others;
use larder_cluster_node::control::data_dir;
use larder_cluster_node::gossip::metadata::is_safe_text;
use larder_cluster_node::node::Node;
use larder_cluster_node::protocol_check::check_protocol;
use larder_cluster_node::start::{NodeConfig, start as start_node};
use larder_cluster_node::tick;
use larder_cluster_node::transport::net::TcpNet;
use larder_cluster_node::transport::threads::NodeThreads;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{ClientAddress, SlotTable};
use larder_config::Config;
use larder_config::types::BindAddress;
use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_hub::memory::allocator;
use larder_persistence::restart::RestoredNode;
use larder_raft::WriteMode;

/// Default `cluster-port` minus `port`, as in Redis.
const PEER_PORT_OFFSET: u16 = 10_000;
/// Maximum length of an announced host name, as in DNS.
const HOST_MAX_BYTES: usize = 253;
/// Weight, in MiB, of a node without a memory limit.
const WEIGHT_UNBOUNDED: u64 = 1024;
/// Workers for each replication thread. Without a pipeline, a write costs its worker several times
/// as much.
const WORKERS_PER_REPLICATION_THREAD: usize = 2;
/// Most replication threads. A primary has no more streams to this node.
const REPLICATION_THREADS_MAX: usize = SENDERS_MAX;

/// The control thread of a running cluster node.
pub(crate) struct NodeThread {
    has_no_clients: oneshot::Sender<()>,
    stopped: mpsc::Receiver<(SavedNode, SlotSet)>,
    thread: thread::JoinHandle<()>,
}

impl NodeThread {
    /// Waits until the node has stopped serving for a shutdown. Returns its state for the next
    /// process, and the slots with its keys.
    pub(crate) fn wait_until_stopped(&self) -> Option<(SavedNode, SlotSet)> {
        self.stopped.recv().ok()
    }

    /// Ends the node after the last client has gone.
    pub(crate) fn end(self) {
        drop(self.has_no_clients);
        // A panic has been printed.
        let _ = self.thread.join();
    }
}

/// A thread beside the control thread. It runs the tasks that it gets until the value is dropped.
struct RuntimeThread {
    runtime: Handle,
    running: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl RuntimeThread {
    /// Starts a thread, which first calls `prepare`.
    fn start(name: &str, prepare: fn()) -> anyhow::Result<Self> {
        let (report, started) = mpsc::sync_channel(1);
        let (is_needed, released) = oneshot::channel();
        let builder = thread::Builder::new().name(name.to_owned());
        let thread = builder.spawn(move || {
            let runtime = match new_runtime() {
                Ok(runtime) => runtime,
                Err(error) => return drop(report.send(Err(error))),
            };
            tick::start();
            prepare();
            drop(report.send(Ok(runtime.handle().clone())));
            // The sender is only ever dropped.
            let _ = runtime.block_on(released);
        });

        let failure = || format!("cannot start the thread {name}");
        let thread = thread.with_context(failure)?;
        Ok(Self {
            runtime: started.recv().with_context(failure)??,
            running: Some((is_needed, thread)),
        })
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        if let Some((is_needed, thread)) = self.running.take() {
            drop(is_needed);
            // A panic has been printed.
            let _ = thread.join();
        }
    }
}

pub(super) fn new_runtime() -> anyhow::Result<Runtime> {
    Builder::new_current_thread()
        .enable_io()
        .enable_time()
        // The threads for blocking work decode large values.
        .on_thread_start(allocator::use_arena_of_values)
        .build()
        .context("cannot start the cluster runtime")
}

/// Checks that a node can start, before the load of its snapshot and before any change in `dir`.
/// Returns its settings. `clients` are the addresses that serve clients, and `saved` is the state
/// in the snapshot.
///
/// # Errors
/// One line for the operator.
pub(crate) fn prepare(
    hub: &Hub,
    config: &Config,
    clients: &[SocketAddr],
    saved: Option<&SavedNode>,
) -> anyhow::Result<NodeConfig> {
    let settings = settings(config, clients)?;
    let mut stored_table = SlotTable::default();
    if let Some(dir) = &settings.dir {
        stored_table = data_dir::check(dir, saved)?;
        hub.process
            .stored_cluster
            .get_or_init(|| stored_table.cluster);
        losses::load(hub, dir)?;
    }

    stored_table.check_spread(config.spread_database())?;
    let protocol = config.protocol_version();
    new_runtime()?.block_on(check_protocol(&settings, protocol, &stored_table, &TcpNet))?;
    Ok(settings)
}

/// Starts the cluster node with the settings of [`prepare`].
///
/// # Errors
/// One line for the operator.
pub(crate) fn start(
    hub: &Arc<Hub>,
    config: &Config,
    settings: NodeConfig,
    restored: Option<RestoredNode>,
) -> anyhow::Result<NodeThread> {
    let saved = restored.as_ref().map(|restored| restored.node.clone());
    let loaded = restored.map(|restored| LoadedSnapshot::new(hub, restored));
    let settings = NodeConfig { saved, ..settings };

    let (has_no_clients, clients_gone) = oneshot::channel();
    let (report_stop, stopped) = mpsc::sync_channel(1);
    let hub = Arc::clone(hub);
    let (report, started) = mpsc::sync_channel(1);

    let count =
        (config.worker_count() / WORKERS_PER_REPLICATION_THREAD).clamp(1, REPLICATION_THREADS_MAX);
    let replication = (0..count)
        .map(|number| {
            RuntimeThread::start(
                &format!("larder-repl-{number}"),
                allocator::use_arena_of_values,
            )
        })
        .collect::<anyhow::Result<Vec<_>>>()?;
    let raft = RuntimeThread::start("larder-raft", || {
        lock::forbid_waiting_for_shards();
        // chitchat allocates 64 KiB for each message. A failure only costs wake-ups.
        let _ = allocator::keep_freed_pages_of_thread();
    })?;

    let run = move || {
        let runtime = match new_runtime() {
            Ok(runtime) => runtime,
            Err(error) => return drop(report.send(Err(error))),
        };
        tick::start();

        runtime.block_on(async {
            let listen = settings.listen.clone();
            let dir = settings.dir.clone();
            let runtimes = replication.iter().map(|thread| thread.runtime.clone());
            let threads = NodeThreads::new(runtimes.collect()).with_raft(raft.runtime.clone());
            let net = Arc::new(TcpNet);
            let rng = Rng::from_entropy();
            let node = match start_node(Arc::clone(&hub), settings, net, threads, rng).await {
                Ok(node) => node,
                Err(why) => return drop(report.send(Err(why.into()))),
            };

            follow_maxmemory(&hub, &node);
            secret::follow_files(&node, listen);
            if let Some(dir) = dir {
                tokio::spawn(users::save_changes(Arc::clone(&node), dir.clone()));
                tokio::spawn(rules::save_changes(Arc::clone(&node)));
                tokio::spawn(snapshot::restore_lost_slots(Arc::clone(&node)));
                tokio::spawn(losses::save_changes(Arc::clone(&hub), dir));
            }
            drop(report.send(Ok(())));
            if let Some(loaded) = loaded {
                tokio::spawn(loaded.release(Arc::clone(&node)));
            }

            if let Some(state) = until_stopped(&node).await {
                drop(report_stop.send(state));
            }
            // The node stays until its last clients have gone, because it still redirects them, and
            // still votes.
            let _ = clients_gone.await;
        })
    };

    let spawned = thread::Builder::new()
        .name("larder-cluster".to_owned())
        .spawn(run);
    let thread = spawned.context("cannot start the cluster thread")?;
    started
        .recv()
        .unwrap_or_else(|_| Err(anyhow!("the cluster thread ended during the start")))?;
    Ok(NodeThread {
        has_no_clients,
        stopped,
        thread,
    })
}

/// Waits until the departure has stopped the node, or stops it at the end of the shutdown.
async fn until_stopped(node: &Node) -> Option<(SavedNode, SlotSet)> {
    tokio::select! {
        _ = node.ownership().stopped() => {}
        () = node.hub().shutdown_signal.wait_requested(ShutdownMode::Immediate) => node.ownership().stop(),
    }
    node.ownership().stopped().await
}

/// Keeps the node's weight equal to its memory limit after CONFIG SET.
fn follow_maxmemory(hub: &Hub, node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    hub.config
        .on_change(Box::new(move |before: &Config, after: &Config| {
            if let Some(node) = node.upgrade().filter(|_| weight(before) != weight(after)) {
                node.set_weight(weight(after));
            }
            Ok(())
        }));
}

fn weight(config: &Config) -> u64 {
    match u64::try_from(config.cluster_weight) {
        Ok(weight) => weight,
        Err(_) => match config.maxmemory.bytes() >> 20 {
            0 => WEIGHT_UNBOUNDED,
            mebibytes => mebibytes,
        },
    }
}

fn client_port(config: &Config, clients: &[SocketAddr]) -> u16 {
    clients.first().map_or(config.port, SocketAddr::port)
}

/// The port for other nodes. Fails if its default is no valid port.
pub(super) fn peer_port(config: &Config, clients: &[SocketAddr]) -> anyhow::Result<u16> {
    let client_port = client_port(config, clients);
    match config.cluster_port {
        0 => client_port.checked_add(PEER_PORT_OFFSET).with_context(|| {
            format!(
                "cluster-port: {client_port} + {PEER_PORT_OFFSET} is not a valid port; set --cluster-port"
            )
        }),
        port => Ok(port),
    }
}

pub(super) fn settings(config: &Config, clients: &[SocketAddr]) -> anyhow::Result<NodeConfig> {
    let client_port = client_port(config, clients);
    let port = peer_port(config, clients)?;
    check_texts(config)?;
    let listen = listen_addresses(config, clients, port)?;
    let (cluster_secret, accepted_secret) = secret::keys(config, &listen)?;

    let peer_ip = announced_ip(config, &listen, clients)?;
    let client_ip = announced_ip(config, clients, &listen)?;
    let announced = |configured: u16, own: u16| if configured == 0 { own } else { configured };
    let outside_port = announced(
        config.cluster_announce_external_port,
        config.cluster_external_port,
    );
    if !config.cluster_announce_external_host.is_empty() && outside_port == 0 {
        bail!("cluster-announce-external-host: requires cluster-external-port");
    }

    Ok(NodeConfig {
        saved: None,
        name: config.own_name(Some(client_port)),
        cluster_name: config.cluster_name.clone(),
        cluster_secret,
        accepted_secret,
        seeds: config.cluster_seeds.clone(),
        expected_nodes: config.cluster_bootstrap_expect as usize,
        node_timeout: config.node_timeout(),
        listen,
        peer_address: SocketAddr::new(peer_ip, announced(config.cluster_announce_bus_port, port)),
        client_address: ClientAddress {
            host: client_ip.to_string(),
            port: announced(config.cluster_announce_port, client_port),
            hostname: config.cluster_announce_hostname.clone(),
            gateway_port: config.gateway_port,
            sentinel_port: config.sentinel_port,
            external_host: config.cluster_announce_external_host.clone(),
            external_port: outside_port,
        },
        zone: config.cluster_zone.clone(),
        weight: weight(config),
        dir: (!config.dir.is_empty()).then(|| PathBuf::from(&config.dir)),
        write_mode: WriteMode::Background,
    })
}

/// Rejects texts that other nodes or clients would ignore, since they would not report the reason.
fn check_texts(config: &Config) -> anyhow::Result<()> {
    check_host(
        "cluster-announce-hostname",
        &config.cluster_announce_hostname,
    )?;
    check_host(
        "cluster-announce-external-host",
        &config.cluster_announce_external_host,
    )?;

    if config.sentinel_master_name.is_empty() || !is_safe_text(&config.sentinel_master_name) {
        bail!(
            "sentinel-master-name: use letters, digits and characters such as - _ . without spaces"
        );
    }
    if !is_safe_text(&config.cluster_zone) {
        bail!(
            "cluster-zone: '{}' is invalid; use up to {GOSSIP_VALUE_MAX_BYTES} letters, digits and characters \
            such as - _ . : /, without spaces",
            config.cluster_zone
        );
    }

    let name_bytes = config.cluster_name.len();
    if name_bytes > CLUSTER_NAME_MAX_BYTES {
        bail!("cluster-name: {name_bytes} bytes exceed the maximum of {CLUSTER_NAME_MAX_BYTES}");
    }
    Ok(())
}

/// Checks that the parameter `name` has a host that is valid in replies and gossip; empty is valid.
fn check_host(name: &str, host: &str) -> anyhow::Result<()> {
    let is_safe =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b':');
    if host.len() > HOST_MAX_BYTES || !host.bytes().all(is_safe) {
        bail!("{name}: '{host}' is neither an IP address nor a host name");
    }
    Ok(())
}

/// Listening addresses for other nodes: those of `cluster-bind` that this machine has, or else
/// those for clients.
fn listen_addresses(
    config: &Config,
    clients: &[SocketAddr],
    port: u16,
) -> anyhow::Result<Vec<SocketAddr>> {
    // Binding is the only test for an address; the port does not matter.
    let is_there =
        |address: &&BindAddress| !address.optional || UdpSocket::bind((address.ip, 0)).is_ok();
    let at_port = |ip| SocketAddr::new(ip, port);
    let mut addresses: Vec<SocketAddr> = match config.cluster_bind.as_slice() {
        [] => clients.iter().map(|client| at_port(client.ip())).collect(),
        configured => configured
            .iter()
            .filter(is_there)
            .map(|address| at_port(address.ip))
            .collect(),
    };

    if addresses.is_empty() {
        bail!("cluster-bind: this machine has none of these addresses");
    }
    addresses.dedup();
    Ok(addresses)
}

/// The address to announce for the listeners `own`: those for nodes, or those for clients.
///
/// It is `cluster-announce-ip`, or else the first of their addresses that other machines can use.
/// So nodes and clients may be in different networks. A wildcard takes such an address of the
/// `other` listeners, or stays for the node to detect one. Loopback is the last choice.
fn announced_ip(
    config: &Config,
    own: &[SocketAddr],
    other: &[SocketAddr],
) -> anyhow::Result<IpAddr> {
    let configured = &config.cluster_announce_ip;
    if !configured.is_empty() {
        let invalid = |_| anyhow!("cluster-announce-ip: '{configured}' is not an IP address");
        return configured.parse().map_err(invalid);
    }

    let own_ips = || own.iter().map(SocketAddr::ip);
    let is_covered = |ip: IpAddr| {
        own_ips().any(|own| own == ip || own.is_unspecified() && own.is_ipv4() == ip.is_ipv4())
    };
    own_ips()
        .chain(other.iter().map(SocketAddr::ip))
        .find(|ip| is_usable_by_others(*ip) && is_covered(*ip))
        .or_else(|| own_ips().find(IpAddr::is_unspecified))
        .or_else(|| own_ips().chain(other.iter().map(SocketAddr::ip)).next())
        .context("the node listens on no address")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{announced_ip, settings};
    use larder_base::limits::CLUSTER_NAME_MAX_BYTES;
    use larder_cluster_node::start::NodeConfig;
    use larder_config::Config;
    use larder_config::types::BindAddress;

    fn of(change: impl FnOnce(&mut Config), client: &str) -> Result<NodeConfig, String> {
        let mut config = Config {
            cluster_enabled: true,
            cluster_port: 9,
            ..Config::default()
        };
        config.cluster_allow_insecure = true;
        change(&mut config);
        settings(&config, &[client.parse().expect("an address")])
            .map_err(|error| format!("{error:#}"))
    }

    fn bound(at: &[&str]) -> Vec<BindAddress> {
        at.iter()
            .map(|text| BindAddress::parse(text).expect("an address"))
            .collect()
    }

    #[test]
    fn announced_addresses_follow_the_listeners() {
        // A wildcard in the result is detected later.
        for (own, other, expected) in [
            ("127.0.0.1 ::1", "10.0.0.1", "127.0.0.1"),
            ("127.0.0.1 10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "10.1.0.1", "10.0.0.1"),
            ("0.0.0.0", "127.0.0.1 10.1.0.1", "10.1.0.1"),
            ("0.0.0.0", "fd00::1", "0.0.0.0"),
            ("0.0.0.0", "127.0.0.1", "0.0.0.0"),
            ("::1 0.0.0.0", "", "0.0.0.0"),
        ] {
            let listeners = |ips: &str| -> Vec<SocketAddr> {
                let at = |ip: &str| SocketAddr::new(ip.parse().expect("an address"), 1);
                ips.split_whitespace().map(at).collect()
            };
            let announced = announced_ip(&Config::default(), &listeners(own), &listeners(other));
            assert_eq!(
                announced.expect("an address").to_string(),
                expected,
                "{own}"
            );
        }
    }

    #[test]
    fn optional_addresses_that_the_machine_lacks_are_left_out() {
        // 192.0.2.0/24 is reserved for documentation.
        let partly = of(
            |config| config.cluster_bind = bound(&["-192.0.2.1", "127.0.0.2"]),
            "127.0.0.1:7",
        );
        assert_eq!(
            partly.expect("settings").peer_address.to_string(),
            "127.0.0.2:9"
        );
        let nowhere = of(
            |config| config.cluster_bind = bound(&["-192.0.2.1"]),
            "127.0.0.1:7",
        );
        assert!(nowhere.is_err_and(|why| why.starts_with("cluster-bind: ")));
    }

    #[test]
    fn invalid_texts_are_rejected() {
        let zone = |zone: &str| {
            of(
                |config| config.cluster_zone = zone.to_owned(),
                "127.0.0.1:7",
            )
            .err()
        };
        assert_eq!(zone("eu-west-1/rack:7"), None);
        assert!(zone("rack 1").is_some_and(|why| why.starts_with("cluster-zone: 'rack 1'")));
        let name = |length: usize| {
            of(
                |config| config.cluster_name = "n".repeat(length),
                "127.0.0.1:7",
            )
            .err()
        };
        assert_eq!(name(CLUSTER_NAME_MAX_BYTES), None);
        assert!(
            name(CLUSTER_NAME_MAX_BYTES + 1).is_some_and(|why| why.starts_with("cluster-name: "))
        );
    }
}
