//! Creates a node and starts its tasks, on any runtime and network: those of the machine, or
//! simulated ones.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::sync::{mpsc, watch};

use super::node::{Node, NodeParts};
use crate::control::bootstrap::{self, BootstrapContext, occupants};
use crate::control::{
    admin, advertised_address, cleanup, controller, data_dir, databases, departure,
    duplicate_nodes, reconnect, recovery, registration, status,
};
use crate::dispatch::RpcServer;
use crate::events;
use crate::gossip::membership::{Gossip, GossipConfig};
use crate::gossip::metadata::NodeMetadata;
use crate::gossip::seeds::{self, Seed, SeedError, Seeds};
use crate::lease::grantor::LeaseGrantor;
use crate::lease::{expiry, holder};
use crate::limits::BOOTSTRAP_MESSAGES_MAX;
use crate::probes;
use crate::pubsub::state::PeerQueues;
use crate::pubsub::{event_demand, forwarding, subscriber_counts};
use crate::replication::journals::checkpoints;
use crate::replication::{anti_entropy, clock_steps, handover, in_sync, sender};
use crate::reports;
use crate::rpc::client::RpcClient;
use crate::rpc::message::RpcRequest;
use crate::slots::client_notices;
use crate::slots::ownership::SlotOwnership;
use crate::transport::net::{Net, PeerListener};
use crate::transport::noise::Secrets;
use crate::transport::pool::{ConnectionPool, Identity};
use crate::transport::threads::{NodeThreads, run_on};
use larder_base::clock::millis;
use larder_base::rng::Rng;
use larder_base::slot::SpreadDatabase;
use larder_base::sort::ColdSort;
use larder_cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_table::{ClientAddress, Member};
use larder_hub::Hub;
use larder_hub::cluster::PendingAdminRequest;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_raft::node_identity;
use larder_raft::{
    Consensus, ConsensusError, RaftTransport, StateFileError, Timing, TransportFuture, WriteMode,
};
use larder_stored::file::FileError;

/// Settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// See [`Member::name`].
    pub name: String,
    pub cluster_name: String,
    /// Shared by all nodes of the cluster.
    pub cluster_secret: Vec<u8>,
    /// A second secret that is accepted from other nodes.
    pub accepted_secret: Option<Vec<u8>>,
    /// Addresses and names where other nodes may be.
    pub seeds: Vec<String>,
    /// Number of nodes that create a cluster.
    pub expected_nodes: usize,
    /// Length of a lease: `cluster-node-timeout`.
    pub node_timeout: Duration,
    /// Addresses on which the node accepts other nodes.
    pub listen: Vec<SocketAddr>,
    /// The advertised address for other nodes. In place of a wildcard, the node advertises the
    /// address of this machine, and follows its changes.
    pub peer_address: SocketAddr,
    /// The advertised address for clients. Its host may be a wildcard, too.
    pub client_address: ClientAddress,
    /// Failure domain, over which the voters are spread.
    pub zone: String,
    /// Share of the slots relative to other nodes.
    pub weight: u64,
    /// Data directory for the node's identity and Raft state.
    pub dir: Option<PathBuf>,
    pub write_mode: WriteMode,
    /// The state that an earlier process has saved with the keys that are loaded now.
    pub saved: Option<SavedNode>,
}

impl NodeConfig {
    pub(crate) fn secrets(&self) -> Secrets<'_> {
        Secrets {
            own: &self.cluster_secret,
            accepted: self.accepted_secret.as_deref(),
        }
    }

    /// Replaces the wildcards in the advertised addresses by an address of this machine.
    async fn detect_addresses(&mut self, net: &dyn Net, seeds: &Seeds) {
        let client_ip = self.client_address.host.parse().ok();
        let client_wildcard = client_ip.filter(IpAddr::is_unspecified);
        let listening = self.listen.iter().map(SocketAddr::ip);
        let mut wildcards: Vec<IpAddr> = match client_wildcard {
            _ if self.peer_address.ip().is_unspecified() => {
                listening.filter(IpAddr::is_unspecified).collect()
            }
            Some(wildcard) => vec![wildcard],
            None => return,
        };
        // More clients know IPv4.
        wildcards.cold_sort_by_key(IpAddr::is_ipv6);

        let ip = advertised_address::detect(net, &wildcards, seeds.clone()).await;
        if self.peer_address.ip().is_unspecified() {
            self.peer_address.set_ip(ip);
        }
        if client_wildcard.is_some() {
            self.client_address.host = ip.to_string();
        }
    }

    /// The properties that the node registers in the slot table.
    fn member(&self, id: NodeId, incarnation: u64) -> Member {
        Member {
            name: self.name.clone(),
            client_address: self.client_address.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
            lease_ms: u32::try_from(self.node_timeout.as_millis()).unwrap_or(u32::MAX),
            has_dir: self.dir.is_some(),
            ..Member::new(NodeProcess { id, incarnation }, self.peer_address)
        }
    }

    fn identity(&self, member: &Member, cluster: ClusterId, protocol: u16) -> Identity {
        Identity {
            cluster_name: self.cluster_name.clone(),
            node_id: member.id,
            incarnation: member.incarnation,
            cluster,
            peer_addr: self.peer_address,
            protocol,
        }
    }
}

/// Reason that a node cannot start, in one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error("cannot listen for other nodes at {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("cluster-seeds: {0}")]
    InvalidSeed(SeedError),
    /// The hub belongs to another node already.
    #[error("the cluster node was started twice")]
    AlreadyStarted,
}

/// Sends Raft messages as RPC requests.
struct RpcRaftTransport {
    rpc: Arc<RpcClient>,
}

impl RaftTransport for RpcRaftTransport {
    fn call(&self, to: NodeId, body: Vec<u8>, timeout: Duration) -> TransportFuture {
        let rpc = Arc::clone(&self.rpc);
        Box::pin(async move {
            let reply = rpc.call(to, &RpcRequest::Raft, &body, timeout).await;
            Ok(reply?.payload)
        })
    }
}

/// The metadata that a node publishes by gossip.
fn metadata_of(member: &Member, spread: SpreadDatabase) -> NodeMetadata {
    NodeMetadata {
        client_ip: member.client_address.host.parse().ok(),
        client_port: member.client_address.port,
        client_hostname: member.client_address.hostname.clone(),
        gateway_port: member.client_address.gateway_port,
        sentinel_port: member.client_address.sentinel_port,
        external_host: member.client_address.external_host.clone(),
        external_port: member.client_address.external_port,
        zone: member.zone.clone(),
        weight: member.weight,
        lease_ms: member.lease_ms,
        name: member.name.clone(),
        has_dir: member.has_dir,
        spread,
        ..Default::default()
    }
}

/// Starts a node. Call it on the control thread. The tasks run until the runtimes of `threads` end.
///
/// # Errors
/// The node cannot listen, or its data directory cannot be used. The text is one line for the
/// operator.
pub fn start(
    hub: Arc<Hub>,
    config: NodeConfig,
    net: Arc<dyn Net>,
    threads: NodeThreads,
    rng: Rng,
) -> LocalBoxFuture<'static, Result<Arc<Node>, StartError>> {
    // The body of an `async fn` is compiled in the crate that awaits it. The box keeps the node's
    // tasks in this crate.
    Box::pin(start_tasks(hub, config, net, threads, rng))
}

async fn start_tasks(
    hub: Arc<Hub>,
    mut config: NodeConfig,
    net: Arc<dyn Net>,
    threads: NodeThreads,
    mut rng: Rng,
) -> Result<Arc<Node>, StartError> {
    let (joined, has_joined) = watch::channel(false);
    let seeds = start_seeds(&config, &has_joined)?;
    let follows_address = config.peer_address.ip().is_unspecified();
    config.detect_addresses(&*net, &seeds).await;
    tracing::info!(
        "announcing {} to other nodes, and {} to clients",
        config.peer_address,
        config.client_address.host
    );

    let dir = config.dir.as_deref();
    let known_cluster = data_dir::recover_cluster_id(dir, config.saved.as_ref())?;
    if let Some((dir, saved)) = dir.zip(config.saved.as_ref())
        && known_cluster == Some(saved.table.cluster)
    {
        node_identity::restore_only_member(dir, saved)?;
    }

    let storage = node_identity::open(
        dir,
        config.write_mode.clone(),
        hub.clock.unix_time(),
        &mut rng,
    )?;
    let (id, incarnation) = storage.identity();

    // Sockets and tasks belong to the runtime in which they are created.
    let raft = threads.raft().clone();
    let listeners = run_on(&raft, listen(Arc::clone(&net), config.listen.clone())).await?;

    let member = config.member(id, incarnation);
    let cluster = known_cluster.unwrap_or_default();
    let protocol = hub.config.load().protocol_version();
    let (identity, identity_changes) = watch::channel(config.identity(&member, cluster, protocol));
    let pool = ConnectionPool::new(
        Arc::clone(&net),
        identity_changes,
        config.secrets(),
        hub.clock.clone(),
        threads,
    );
    let rpc = Arc::new(RpcClient::new(pool.clone()));

    let gossip_config = GossipConfig {
        cluster_name: config.cluster_name.clone(),
        node_id: id,
        incarnation,
        peer_addr: config.peer_address,
        rng_seed: rng.next_u64(),
    };
    let gossip = {
        let _runtime = raft.enter();
        Gossip::start(
            gossip_config,
            pool.clone(),
            metadata_of(&member, hub.keyspace.spread()),
            seeds.clone(),
        )
    };

    let timing = Timing {
        node_timeout: config.node_timeout,
        align_pause: crate::tick::time_within,
    };
    let transport = Arc::new(RpcRaftTransport {
        rpc: Arc::clone(&rpc),
    });
    let opening = Consensus::open(
        storage,
        transport,
        timing,
        hub.clock.clone(),
        Rng::seeded(rng.next_u64()),
    );
    let consensus = run_on(&raft, opening).await?;
    let lease_grantor = {
        let _runtime = raft.enter();
        LeaseGrantor::start(Arc::clone(&hub), consensus.clone(), member.lease())
    };

    let ownership = Arc::new(SlotOwnership::new(
        Arc::clone(&hub),
        NodeProcess { id, incarnation },
        cluster,
    ));
    // The table of the snapshot must be the first one to be installed, so this comes before the
    // stored table and before any peer is served.
    if let Some(saved) = &config.saved {
        ownership.restore(saved);
    }

    let requests = hub
        .cluster
        .take_requests()
        .ok_or(StartError::AlreadyStarted)?;
    let dial_requests = hub
        .cluster
        .gateway_links
        .take_dial_requests()
        .ok_or(StartError::AlreadyStarted)?;
    raft.spawn(pool.clone().dial_links(dial_requests));

    let node = Node::new(NodeParts {
        hub: Arc::clone(&hub),
        member,
        identity,
        rpc,
        gossip,
        consensus,
        lease_grantor,
        ownership,
        rng,
    });

    // A restarted voter has the slot table on disk, and looks for no other cluster.
    let stored_table = node.consensus().table().borrow().clone();
    node.tables().receive(&stored_table);
    node.ownership().install_newest();

    let (bootstrap_messages, messages) = mpsc::channel(BOOTSTRAP_MESSAGES_MAX);
    let server = Arc::new(RpcServer::new(Arc::clone(&node), bootstrap_messages));
    for listener in listeners {
        let pool = pool.clone();
        let server = Arc::clone(&server);
        raft.spawn(async move { pool.serve(listener, server).await });
    }

    let occupants = occupants::watch(Arc::clone(&node), Arc::clone(&net), seeds.clone());
    let context = BootstrapContext {
        node: Arc::clone(&node),
        known_cluster,
        seeds: seeds.clone(),
        occupants,
        expected_nodes: config.expected_nodes,
        dir: config.dir,
        messages,
    };
    tokio::spawn(run_bootstrap(hub, context));
    if follows_address {
        tokio::spawn(advertised_address::track_changes(
            Arc::clone(&node),
            net,
            seeds,
        ));
    }
    raft.spawn(follow_cluster(Arc::clone(&node), joined));
    spawn_tasks(&node, requests);
    Ok(node)
}

fn start_seeds(
    config: &NodeConfig,
    has_joined: &watch::Receiver<bool>,
) -> Result<Seeds, StartError> {
    let seeds = config
        .seeds
        .iter()
        .map(|seed| Seed::parse(seed, config.peer_address.port()));
    let seeds = seeds
        .collect::<Result<Vec<_>, _>>()
        .map_err(StartError::InvalidSeed)?;
    Ok(seeds::resolve_repeatedly(seeds, has_joined))
}

async fn listen(
    net: Arc<dyn Net>,
    addresses: Vec<SocketAddr>,
) -> Result<Vec<Box<dyn PeerListener>>, StartError> {
    let mut listeners = Vec::new();
    for address in addresses {
        let listener = net.listen(address).await;
        listeners.push(listener.map_err(|error| StartError::Listen(address, error))?);
    }
    Ok(listeners)
}

/// Starts the tasks that run as long as the node.
fn spawn_tasks(node: &Arc<Node>, requests: mpsc::Receiver<PendingAdminRequest>) {
    let hub = Arc::clone(node.hub());
    let ownership = Arc::clone(node.ownership());
    hub.keyspace
        .set_expiry_delay_ms(millis(node.local().patience()));

    // The node has the hub, so the hub must not keep the node.
    let weak = Arc::downgrade(node);
    hub.replication.start_senders(Box::new(move |worker| {
        let node = weak.upgrade();
        Box::pin(async move {
            if let Some(node) = node {
                sender::send_changes(node, worker).await;
            }
        })
    }));

    let threads = node.threads();
    let background = threads.replication(1);
    background.spawn(anti_entropy::run(Arc::clone(node)));
    background.spawn(checkpoints::run(Arc::clone(node)));
    background.spawn(cleanup::purge_dirty_slots(Arc::clone(&ownership)));
    background.spawn(client_notices::run(
        Arc::clone(&hub),
        Arc::clone(ownership.loss_notifier()),
    ));
    let queues = Arc::new(PeerQueues::default());
    background.spawn(forwarding::forward(Arc::clone(node), Arc::clone(&queues)));

    let raft = threads.raft();
    raft.spawn(controller::broadcast_table(Arc::clone(node)));
    raft.spawn(controller::run(Arc::clone(node)));
    raft.spawn(Arc::clone(&node.tables().batches).run(node.consensus().clone()));
    raft.spawn(reconnect::run(Arc::clone(node)));
    raft.spawn(probes::run(Arc::clone(node)));
    raft.spawn(probes::diagnose(Arc::clone(node)));
    raft.spawn(recovery::fence_old_generation(
        node.consensus().clone(),
        Arc::clone(&ownership),
    ));
    raft.spawn(holder::renew_forever(Arc::clone(node)));
    raft.spawn(expiry::watch(hub, Arc::clone(&ownership), node.process()));
    raft.spawn(registration::track_peers(Arc::clone(node)));
    raft.spawn(publish_vote_failure(
        node.consensus().clone(),
        node.gossip().clone(),
    ));

    tokio::spawn(Arc::clone(&ownership).install_forever());
    tokio::spawn(in_sync::run(Arc::clone(node)));
    tokio::spawn(handover::run(Arc::clone(node)));
    tokio::spawn(handover::give_back(Arc::clone(node)));
    tokio::spawn(databases::place_requested(Arc::clone(node)));
    tokio::spawn(clock_steps::run(Arc::clone(node)));
    tokio::spawn(duplicate_nodes::watch(Arc::clone(node)));
    tokio::spawn(registration::register(Arc::clone(node)));
    tokio::spawn(departure::leave_when_drained(Arc::clone(node)));
    tokio::spawn(status::publish_status(Arc::clone(node), queues));
    tokio::spawn(event_demand::announce(Arc::clone(node)));
    tokio::spawn(subscriber_counts::announce(Arc::clone(node)));
    tokio::spawn(reports::fetch_when_wanted(Arc::clone(node)));
    tokio::spawn(events::follow_tables(Arc::clone(node)));
    tokio::spawn(events::follow_state(Arc::clone(node)));
    tokio::spawn(admin::run_requests(Arc::clone(node), requests));
}

/// Creates or finds the cluster. A node that cannot save a promise stops, as it might break the
/// promise.
async fn run_bootstrap(hub: Arc<Hub>, context: BootstrapContext) {
    if let Err(error) = bootstrap::run(context).await {
        tracing::error!("{error}");
        hub.shutdown_signal
            .request(ShutdownMode::Immediate, "failed cluster start");
    }
}

/// Adds the cluster's id to the identity for peers, once the node has one.
async fn follow_cluster(node: Arc<Node>, joined: watch::Sender<bool>) {
    let mut tables = node.ownership().subscribe_to_newest();
    let first = tables
        .wait_for(|table| table.cluster.is_bootstrapped())
        .await;
    let Ok(cluster) = first.map(|table| table.cluster) else {
        return;
    };

    joined.send_replace(true);
    node.identity()
        .send_if_modified(|identity| std::mem::replace(&mut identity.cluster, cluster) != cluster);
}

/// Announces that this node cannot vote at present. It still looks alive, so the leader would keep
/// it as a voter.
async fn publish_vote_failure(consensus: Consensus, gossip: Gossip) {
    let mut status = consensus.status();
    loop {
        let has_failed = status.borrow_and_update().failure.is_some();
        gossip.update_metadata(|metadata| metadata.cannot_vote = has_failed);
        if status.changed().await.is_err() {
            return;
        }
    }
}
