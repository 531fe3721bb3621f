//! Cluster membership: chitchat over the connections between nodes.
//!
//! chitchat would use its own UDP transport; here it uses [`ConnectionPool::notify`]. So a node
//! needs a single open port, all messages are authenticated, and recorded ones cannot be replayed.
//!
//! Gossip is a hint. It discovers nodes and spreads their metadata, and never decides slot
//! ownership. A node is identified by its id. Of two processes with one id, the view shows the
//! latest live one, at any address. Undecodable metadata and nodes of other clusters are counted,
//! logged and ignored. chitchat panics on some invalid messages; that restarts chitchat, not the
//! node.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, FailureDetectorConfig,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use crate::gossip::codec::{self, GOSSIP_TAG, ID_PREFIX_DIGITS};
use crate::gossip::metadata::{self, MetadataError, NodeMetadata, PeerMetadata};
use crate::gossip::seeds::{self, Seeds};
use crate::limits::{
    GOSSIP_DEAD_RETENTION, GOSSIP_FULL_NODES, GOSSIP_INBOX_MAX, GOSSIP_PERIOD, GOSSIP_SEEDS_TRIED,
};
use crate::tick;
use crate::transport::frame::PeerHello;
use crate::transport::peer_error::PeerError;
use crate::transport::pool::ConnectionPool;
use larder_base::limits::{CLUSTER_NODES_MAX, GOSSIP_SEED_PERIOD};
use larder_base::lock::Mutex;
use larder_base::rng::Rng;
use larder_base::sort::ColdSort;
use larder_cluster_rules::id::{ClusterId, NodeId};

/// Maximum number of chitchat restarts in a process. The number of the restart is part of
/// chitchat's generation id.
const RESTARTS_MAX: u64 = 255;
/// A node counts as alive after three heartbeats. A new one contacts the seeds this often within
/// the first period, so that chitchat has them at its end.
const QUICK_ROUNDS: u32 = 6;
const QUICK_ROUND: Duration = GOSSIP_PERIOD.checked_div(QUICK_ROUNDS).unwrap();

/// Start settings of [`Gossip`].
#[derive(Clone, Debug)]
pub struct GossipConfig {
    pub cluster_name: String,
    pub node_id: NodeId,
    /// Higher than at the last start, and below 2^56.
    pub incarnation: u64,
    /// The address at startup, see [`Gossip::change_address`].
    pub peer_addr: SocketAddr,
    /// Seed for the choice of contacts, except those that chitchat chooses.
    pub rng_seed: u64,
}

/// The nodes that gossip knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipView {
    /// All known nodes, including this one. Dead nodes stay for a while.
    pub peers: BTreeMap<NodeId, PeerMetadata>,
    /// Live nodes of other clusters with the same name.
    pub foreign_nodes: usize,
}

impl MembershipView {
    /// The nodes that are considered alive.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &PeerMetadata> {
        self.peers.values().filter(|peer| peer.alive)
    }
}

/// Traffic of gossip. [`PeerErrorCounters`](crate::transport::peer_error::PeerErrorCounters) counts
/// rejected messages.
#[derive(Debug, Default)]
pub struct GossipCounters {
    /// Without the overhead of encryption, like `received_bytes`.
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    pub sent: AtomicU64,
    pub received: AtomicU64,
    /// Restarts of chitchat after a panic.
    pub restarts: AtomicU64,
}

/// Handle to the gossip task; clones share it. [`Gossip::shutdown`] ends the task.
#[derive(Clone)]
pub struct Gossip {
    shared: Arc<SharedGossip>,
    view: watch::Receiver<Arc<MembershipView>>,
}

struct SharedGossip {
    config: GossipConfig,
    pool: ConnectionPool,
    counters: GossipCounters,
    metadata: watch::Sender<NodeMetadata>,
    peer_addr: watch::Sender<SocketAddr>,
    contacts: mpsc::Sender<SocketAddr>,
    stop: watch::Sender<bool>,
    inbox: Mutex<mpsc::Sender<(SocketAddr, ChitchatMessage)>>,
    /// Nodes that messages may mention once the maximum is known.
    known_nodes: Mutex<HashSet<ChitchatId>>,
    known_count: AtomicUsize,
    live_count: AtomicUsize,
    rng: Mutex<Rng>,
}

impl Gossip {
    /// Starts gossip as a task.
    pub fn start(
        config: GossipConfig,
        pool: ConnectionPool,
        member: NodeMetadata,
        seeds: Seeds,
    ) -> Self {
        let (reach, reached) = mpsc::channel(GOSSIP_SEEDS_TRIED);
        let shared = Arc::new(SharedGossip {
            rng: Mutex::new(Rng::seeded(config.rng_seed)),
            peer_addr: watch::Sender::new(config.peer_addr),
            config,
            pool,
            counters: GossipCounters::default(),
            metadata: watch::Sender::new(member),
            contacts: reach,
            stop: watch::Sender::new(false),
            inbox: Mutex::new(mpsc::channel(1).0),
            known_nodes: Mutex::default(),
            known_count: AtomicUsize::new(0),
            live_count: AtomicUsize::new(0),
        });

        let (view_sender, view) = watch::channel(Arc::default());
        let task = GossipTask {
            shared: shared.clone(),
            view: view_sender,
            seeds,
            contacts: reached,
        };
        tokio::spawn(task.run());
        Self { shared, view }
    }

    /// Follows the view of the cluster's nodes.
    pub fn view(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.view.clone()
    }

    /// Changes the metadata of this node. Other nodes receive it within a few rounds.
    pub fn update_metadata(&self, change: impl FnOnce(&mut NodeMetadata)) {
        self.shared.metadata.send_if_modified(|member| {
            let before = member.clone();
            change(member);
            *member != before
        });
    }

    /// Sets a new address for this node. The address is part of its name in gossip, so chitchat
    /// restarts. Restarts are limited to `RESTARTS_MAX`.
    pub(crate) fn change_address(&self, addr: SocketAddr) {
        self.shared
            .peer_addr
            .send_if_modified(|known| std::mem::replace(known, addr) != addr);
    }

    /// Contacts the node at `addr` soon. Dropped when many contacts are queued.
    pub(crate) fn contact(&self, addr: SocketAddr) {
        // A full queue means that enough other nodes are being contacted.
        let _ = self.shared.contacts.try_send(addr);
    }

    /// Handles a message from a peer connection. Returns false if it is not a gossip message.
    pub fn receive(&self, from: &PeerHello, body: &[u8]) -> bool {
        if body.first() != Some(&GOSSIP_TAG) {
            return false;
        }
        let shared = &self.shared;
        shared.counters.received.fetch_add(1, Ordering::Relaxed);
        shared
            .counters
            .received_bytes
            .fetch_add(body.len() as u64, Ordering::Relaxed);
        let error = match codec::decode(body, |id| shared.accepts_node(id)) {
            Ok(message) => {
                let taken = shared.inbox.lock().try_send((from.peer_addr, message));
                taken.err().map(|_| PeerError::GossipOverload)
            }
            Err(_) => Some(PeerError::UndecodableGossip),
        };
        if let Some(error) = error {
            shared.pool.peer_errors().record(error, from.peer_addr);
        }
        true
    }

    /// Traffic since the start.
    pub fn counters(&self) -> &GossipCounters {
        &self.shared.counters
    }

    /// Stops gossip, and waits until its task has ended.
    pub async fn shutdown(&self) {
        self.shared.stop.send_replace(true);
        // The task holds the only sender of the view.
        let mut view = self.view();
        while view.changed().await.is_ok() {}
    }
}

impl SharedGossip {
    /// Whether messages may mention this node: it is known, or there is space for another one.
    fn accepts_node(&self, id: &ChitchatId) -> bool {
        self.known_count.load(Ordering::Relaxed) < CLUSTER_NODES_MAX
            || self.known_nodes.lock().contains(id)
    }

    /// Whether to start an exchange. In a large cluster only some are started, by the number of
    /// live nodes.
    fn should_initiate(&self) -> bool {
        let nodes = self.live_count.load(Ordering::Relaxed) as u64;
        nodes <= GOSSIP_FULL_NODES || self.rng.lock().below(nodes) < GOSSIP_FULL_NODES
    }
}

// ---- transport for chitchat ---------------------------------------------------------------------

#[async_trait]
impl Transport for GossipTask {
    async fn open(&self, _listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (inbox, messages) = mpsc::channel(GOSSIP_INBOX_MAX);
        *self.shared.inbox.lock() = inbox;
        Ok(Box::new(ChitchatSocket {
            shared: self.shared.clone(),
            messages,
        }))
    }
}

struct ChitchatSocket {
    shared: Arc<SharedGossip>,
    messages: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
}

#[async_trait]
impl Socket for ChitchatSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if codec::is_empty_ack(&message)
            || codec::is_syn(&message) && !self.shared.should_initiate()
        {
            return Ok(());
        }
        // Gossip tolerates lost messages.
        if let Some(body) = codec::encode(&message) {
            let bytes = body.len() as u64;
            if self.shared.pool.notify(to, body) {
                self.shared.counters.sent.fetch_add(1, Ordering::Relaxed);
                self.shared
                    .counters
                    .sent_bytes
                    .fetch_add(bytes, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        self.messages
            .recv()
            .await
            .ok_or_else(|| anyhow::anyhow!("gossip was restarted"))
    }
}

// ---- gossip task --------------------------------------------------------------------------------

/// Reason that chitchat stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GossipStopReason {
    Shutdown,
    Failed,
    AddressChanged,
}

struct GossipTask {
    shared: Arc<SharedGossip>,
    view: watch::Sender<Arc<MembershipView>>,
    seeds: Seeds,
    contacts: mpsc::Receiver<SocketAddr>,
}

impl GossipTask {
    async fn run(mut self) {
        let mut stop = self.shared.stop.subscribe();
        let mut moved = self.shared.peer_addr.subscribe();
        for restarts in 0..=RESTARTS_MAX {
            let Some(handle) = self.spawn(restarts).await else {
                return;
            };
            let end = tokio::select! {
                _ = stop.wait_for(|is_stopped| *is_stopped) => GossipStopReason::Shutdown,
                _ = handle.termination_watcher() => GossipStopReason::Failed,
                () = self.run_until_failure(&handle) => GossipStopReason::Failed,
                Ok(()) = moved.changed() => GossipStopReason::AddressChanged,
            };

            if end == GossipStopReason::Shutdown {
                // No cleanup is needed: other nodes detect the end.
                let _ = timeout(Duration::from_secs(1), handle.shutdown()).await;
                return;
            }

            handle.abort();
            if end == GossipStopReason::AddressChanged {
                continue;
            }

            self.shared
                .counters
                .restarts
                .fetch_add(1, Ordering::Relaxed);
            error!(restarts, "gossip panicked on a peer message; restarting");
            sleep(Duration::from_secs(1)).await;
        }
        error!("gossip stopped after too many panics; restart this node");
    }

    async fn spawn(&self, restarts: u64) -> Option<ChitchatHandle> {
        let own = &self.shared.config;
        let peer_addr = *self.shared.peer_addr.borrow();
        let period = GOSSIP_PERIOD;
        let config = ChitchatConfig {
            chitchat_id: ChitchatId {
                node_id: own.node_id.to_string()[..ID_PREFIX_DIGITS].into(),
                generation_id: own.incarnation << 8 | restarts,
                gossip_advertise_addr: peer_addr,
            },
            cluster_id: own.cluster_name.clone(),
            gossip_interval: period,
            listen_addr: peer_addr,
            // chitchat would use the system's resolver. `contact_seeds` takes the place of this
            // list.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                initial_interval: period,
                dead_node_grace_period: GOSSIP_DEAD_RETENTION,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: GOSSIP_DEAD_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };

        let values = self
            .shared
            .metadata
            .borrow()
            .encode(own.node_id, own.incarnation);

        match chitchat::spawn_chitchat(config, values, self).await {
            Ok(handle) => Some(handle),
            Err(error) => {
                error!("cannot start gossip: {error}");
                None
            }
        }
    }

    /// Publishes the metadata, updates the view and contacts other nodes.
    async fn run_until_failure(&mut self, handle: &ChitchatHandle) {
        let mut member = self.shared.metadata.subscribe();
        let mut live = handle
            .with_chitchat(|chitchat| chitchat.live_nodes_watcher())
            .await;
        let mut next_round = pin!(tick::within(Duration::ZERO));
        let mut rounds = 0;
        let mut since_seed = GOSSIP_SEED_PERIOD;

        loop {
            tokio::select! {
                Ok(()) = live.changed() => self.refresh_view(handle).await,
                Ok(()) = member.changed() => {
                    let own = &self.shared.config;
                    let values = member.borrow_and_update().encode(own.node_id, own.incarnation);
                    handle.with_chitchat(|chitchat| publish_metadata(chitchat, &values)).await;
                    self.refresh_view(handle).await;
                }
                Some(addr) = self.contacts.recv() => self.start_exchange(handle, addr),
                () = &mut next_round => {
                    let is_alone = self.view.borrow().alive().count() < 2;
                    let period = if is_alone && rounds < QUICK_ROUNDS { QUICK_ROUND } else { GOSSIP_PERIOD };
                    next_round.set(tick::within(period));
                    rounds += 1;
                    since_seed += period;
                    if is_alone || since_seed >= GOSSIP_SEED_PERIOD {
                        self.contact_seeds(handle, is_alone);
                        since_seed = Duration::ZERO;
                        // No event announces the death of a node.
                        self.refresh_view(handle).await;
                    }
                }
            }
        }
    }

    /// Starts an exchange with one seed, or with several while this node knows no other.
    fn contact_seeds(&self, handle: &ChitchatHandle, is_alone: bool) {
        let own = *self.shared.peer_addr.borrow();
        let mut seeds: Vec<SocketAddr> = seeds::addresses(&self.seeds).into_iter().collect();
        seeds.retain(|seed| *seed != own);
        for _ in 0..if is_alone { GOSSIP_SEEDS_TRIED } else { 1 } {
            if seeds.is_empty() {
                return;
            }
            let at = self.shared.rng.lock().below(seeds.len() as u64) as usize;
            self.start_exchange(handle, seeds.swap_remove(at));
        }
    }

    fn start_exchange(&self, handle: &ChitchatHandle, addr: SocketAddr) {
        // Fails only when chitchat has ended, which `run` detects.
        let _ = handle.gossip(addr);
    }

    async fn refresh_view(&self, handle: &ChitchatHandle) {
        let ChitchatSnapshot {
            view,
            known,
            live,
            malformed,
        } = handle
            .with_chitchat(|chitchat| take_snapshot(chitchat, &self.shared.config))
            .await;

        for addr in malformed {
            self.shared
                .pool
                .peer_errors()
                .record(PeerError::InvalidMetadata, addr);
        }

        self.shared
            .known_count
            .store(known.len(), Ordering::Relaxed);
        self.shared.live_count.store(live, Ordering::Relaxed);
        *self.shared.known_nodes.lock() = known;

        let before = self.view.borrow().foreign_nodes;
        if view.foreign_nodes > before {
            warn!(
                nodes = view.foreign_nodes,
                "ignored nodes of a different cluster with the same name"
            );
        }

        self.view.send_if_modified(|current| {
            let is_new = **current != view;
            if is_new {
                *current = Arc::new(view);
            }
            is_new
        });
    }
}

/// Publishes this node's metadata. chitchat sends only values that have changed.
fn publish_metadata(chitchat: &mut Chitchat, values: &[(String, String)]) {
    let state = chitchat.self_node_state();
    for (key, value) in values {
        state.set(key, value);
    }
}

/// State of chitchat at one moment.
struct ChitchatSnapshot {
    view: MembershipView,
    /// All known nodes, including dead ones.
    known: HashSet<ChitchatId>,
    /// Number of live nodes.
    live: usize,
    /// Addresses of the nodes with undecodable metadata.
    malformed: Vec<SocketAddr>,
}

fn take_snapshot(chitchat: &Chitchat, own: &GossipConfig) -> ChitchatSnapshot {
    let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
    let mut view = MembershipView::default();
    let mut malformed = Vec::new();
    let mut peers = Vec::new();
    for (id, state) in chitchat.node_states() {
        match read_peer(id, state.key_values(), live.contains(id)) {
            Ok(peer) => peers.push((id.generation_id, peer)),
            Err(MetadataError::Incomplete) => {}
            Err(MetadataError::Malformed) => malformed.push(id.gossip_advertise_addr),
        }
    }

    let is_own =
        |peer: &PeerMetadata| peer.id == own.node_id && peer.incarnation == own.incarnation;
    let cluster = peers
        .iter()
        .find(|(_, peer)| is_own(peer))
        .map_or(ClusterId(0), |(_, peer)| peer.metadata.cluster);

    // A process with a new address or restarted gossip appears several times for a while. A
    // duplicate node that has exited must not hide the member.
    peers.cold_sort_by_key(|(generation, peer)| {
        (is_own(peer), peer.alive, peer.incarnation, *generation)
    });
    for (_, peer) in peers {
        let theirs = peer.metadata.cluster;
        if cluster.is_bootstrapped() && theirs.is_bootstrapped() && theirs != cluster {
            view.foreign_nodes += usize::from(peer.alive);
            continue;
        }
        view.peers.insert(peer.id, peer);
    }

    ChitchatSnapshot {
        view,
        known: chitchat.node_states().keys().cloned().collect(),
        live: live.len(),
        malformed,
    }
}

/// Decodes a node. Its metadata must match its name in gossip.
fn read_peer<'a>(
    id: &ChitchatId,
    values: impl Iterator<Item = (&'a str, &'a str)>,
    alive: bool,
) -> Result<PeerMetadata, MetadataError> {
    let (node_id, incarnation, member) = metadata::decode(values)?;
    if node_id.to_string()[..ID_PREFIX_DIGITS] != *id.node_id
        || incarnation != id.generation_id >> 8
    {
        return Err(MetadataError::Malformed);
    }
    Ok(PeerMetadata {
        id: node_id,
        incarnation,
        peer_addr: id.gossip_advertise_addr,
        alive,
        metadata: member,
    })
}
