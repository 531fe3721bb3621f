//! The cluster as commands and metrics see it: slot routing, node status, counters, and requests of
//! operators.
//!
//! The tasks in the crate `cluster-node` publish the status and execute the requests. Without
//! cluster support all of it is empty.
//!
//! - `counters`: the counters of the cluster and of the gateway
//! - `forecast`: the inputs of the forecast for a drain or a stop
//! - `settings`: the submission and the installation of the settings that all nodes share
//! - `sentinel`: the gateway that the Sentinel port names as the master
//! - `links`: the gateway's links, on their way to the workers
//! - `fencing`: ends the links and the gateway's connections of a node that was declared dead
//! - `reservations`: the slots that gateways have reserved for requests over several slots
//! - `outages`: the nodes for which the gateway has just waited without an answer
//! - `stalls`: the time for which this node has stood still, and the wait for a lease

pub mod counters;
pub mod fencing;
mod forecast;
pub mod links;
pub(crate) mod outages;
pub mod reservations;
pub mod sentinel;
pub mod settings;
pub mod stalls;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot};

use crate::cluster::counters::{ClusterCounters, GatewayCounters};
use crate::cluster::fencing::Fences;
use crate::cluster::links::GatewayLinks;
use crate::cluster::outages::Outages;
use crate::cluster::reservations::SlotReservations;
use crate::cluster::settings::Submissions;
use crate::stats::histogram::{Distribution, Histogram};
use larder_base::clock::{Clock, UnixTime};
use larder_base::lock::{Mutex, RwLock};
use larder_base::slot::Slot;
use larder_cluster_rules::health::TimeoutAdvice;
use larder_cluster_rules::id::{ClusterId, NodeId};
use larder_cluster_rules::node_removal::{Awaited, CopyProgress, NodeMemory, NodeSize};
use larder_cluster_rules::routing::{RoutingView, SlotRouter};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::settings::SettingChanges;
use larder_cluster_rules::slot_table::{ChangeError, MembershipState, TableVersion};
use larder_store::keyspace::Keyspace;

/// Queued administrative requests to the cluster.
const ADMIN_REQUESTS_MAX: usize = 16;

/// State of a node in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// Cluster support is disabled.
    #[default]
    Standalone,
    /// Searches for other nodes of its cluster.
    Discovering,
    /// Knows the cluster and has asked to join.
    Joining,
    /// Member with a lease.
    Serving,
    /// Member without a lease; rejects commands on keys.
    LeaseExpired,
    /// Gives its slots away, before it leaves or restarts.
    Draining,
    Left,
    /// Serves no more, and is about to end. It is still a member.
    Stopped,
}

impl NodeState {
    /// The name in CLUSTER INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Discovering => "discovering",
            Self::Joining => "joining",
            Self::Serving => "serving",
            Self::LeaseExpired => "lease_expired",
            Self::Draining => "draining",
            Self::Left => "left",
            Self::Stopped => "stopped",
        }
    }
}

/// Another node as this one sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: NodeId,
    /// Whether gossip reports it as alive.
    pub alive: bool,
    pub last_heard: UnixTime,
    /// The slot table version that it announces.
    pub table_version: TableVersion,
}

/// A connection to or from another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConnectionStatus {
    pub node: NodeId,
    /// Whether this node opened it.
    pub outgoing: bool,
    pub opened: UnixTime,
    pub queued_bytes: u64,
    /// Memory of the queued messages, including spare capacity.
    pub allocated_bytes: u64,
}

/// Status of this node. Its tasks always replace it as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    pub node_id: NodeId,
    /// Identifies the process; a restarted node has a new one.
    pub incarnation: u64,
    /// Zero before the cluster is known.
    pub cluster_id: ClusterId,
    pub state: NodeState,
    /// Reason for the state, for operators; may be empty.
    pub reason: String,
    /// The part of `reason` that says why this node cannot vote; empty if it can. It holds with and
    /// without a lease.
    pub vote_failure: String,
    pub leader: Option<NodeId>,
    pub voters: Vec<NodeId>,
    /// A change of the voters has begun, and is not committed yet.
    pub are_voters_changing: bool,
    pub term: u64,
    /// Without this node.
    pub peers: Vec<PeerStatus>,
    /// The announced size of each node that gossip knows, this one included.
    pub sizes: BTreeMap<NodeId, NodeSize>,
    pub connections: Vec<PeerConnectionStatus>,
    /// The reason why the node is not ready although it may serve.
    pub awaited: Option<Awaited>,
    /// The other nodes that this one hears.
    pub reachable: Vec<NodeId>,
    /// The live nodes, this one included, that cannot write their state file.
    pub unable_to_vote: Vec<NodeId>,
    /// The voters that the leader finds too far away for a quorum.
    pub distant_voters: Vec<NodeId>,
    /// Whether the policy of this node allows evictions.
    pub evicts: bool,
    /// The name and the advice of the live node that needs the longest timeout.
    pub timeout_advice: Option<(String, TimeoutAdvice)>,
    /// Longest time for which a replica of this node has made no progress although there are
    /// changes.
    pub replica_lag: Duration,
    /// Rejected connections and messages of other nodes, by reason; the list of reasons is
    /// constant.
    pub dropped: Vec<(&'static str, u64)>,
}

impl NodeStatus {
    /// Whether this process serves, and has received its first share of the slots.
    pub fn has_first_share(&self) -> bool {
        self.state == NodeState::Serving && self.awaited.is_none()
    }

    /// The state and its reason, corrected by whether the node holds a lease now: the lease may
    /// have changed since this status was published.
    pub fn state(&self, is_leased: bool) -> (NodeState, &str) {
        match self.state {
            NodeState::Discovering | NodeState::Joining | NodeState::LeaseExpired if is_leased => {
                (NodeState::Serving, &self.vote_failure)
            }
            NodeState::Serving | NodeState::Draining if !is_leased => {
                (NodeState::LeaseExpired, &self.vote_failure)
            }
            state => (state, &self.reason),
        }
    }
}

/// An operator's request to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminRequest {
    /// Migrates a node's slots away, after which it leaves. `None` for this node.
    Drain(Option<NodeId>),
    /// Cancels a drain; a node that has left joins again. `None` for this node.
    Undrain(Option<NodeId>),
    /// Gives this node's slots away for the requested shutdown, by a drain or for a restart.
    ShutDown(MembershipState),
    /// Continues with this node's slot table after quorum loss.
    Recover,
    /// Sets the number of replicas of each slot.
    SetReplicas(u8),
    /// Makes a member the target of the database with this slot.
    MoveDatabase { slot: Slot, to: NodeId },
    /// Changes agreed settings; see [`ClusterHandle::begin_submission`]. The node has the result
    /// when the request ends.
    SetSettings(Arc<SettingChanges>),
}

impl fmt::Display for AdminRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Drain(_) => "CLUSTER DRAIN",
            Self::Undrain(_) => "CLUSTER UNDRAIN",
            Self::ShutDown(_) => "SHUTDOWN",
            Self::SetSettings(_) => "a change of the agreed settings",
            Self::Recover => "CLUSTER RECOVER",
            Self::SetReplicas(_) => "CLUSTER SET-REPLICAS",
            Self::MoveDatabase { .. } => "CLUSTER MOVE-DATABASE",
        })
    }
}

/// The outcome of a request, for a command that polls it.
#[derive(Debug)]
pub struct AdminOutcome(pub oneshot::Receiver<Result<(), AdminError>>);

impl AdminOutcome {
    /// The outcome; `None` while the request runs.
    pub fn poll(&mut self) -> Option<Result<(), AdminError>> {
        match self.0.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            outcome => Some(outcome.unwrap_or(Err(AdminError::Stopping))),
        }
    }
}

/// Reason why an operator's request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    #[error("the node is not a member of the cluster")]
    NotAMember,
    /// No other node can own the slots.
    #[error("no other node can take the slots")]
    NoDrainTarget,
    /// No leader responded in time.
    #[error("no leader responded; the change may still be applied")]
    NoLeader,
    /// The slot table does not allow the change.
    #[error("{0}")]
    Rejected(ChangeError),
    /// A leader grants leases, so there is nothing to recover from.
    #[error("the cluster has a leader, so there is nothing to recover from")]
    HasLeader,
    /// The Raft state could not be replaced.
    #[error("{0}")]
    Recovery(String),
    #[error("the node is shutting down")]
    Stopping,
}

/// A request and the channel for its result.
pub type PendingAdminRequest = (AdminRequest, oneshot::Sender<Result<(), AdminError>>);

/// The cluster, as commands, connections and metrics see it.
#[derive(Debug)]
pub struct ClusterHandle {
    /// Decides whether this node serves a slot, and names the owner otherwise.
    pub router: Arc<SlotRouter>,
    pub reservations: Arc<SlotReservations>,
    pub counters: ClusterCounters,
    pub gateway: GatewayCounters,
    /// Open connections of the gateway to other nodes.
    pub gateway_upstreams: AtomicU64,
    pub gateway_links: GatewayLinks,
    pub fences: Fences,
    pub gateway_outages: Outages,
    pub stalls: stalls::Stalls,
    /// Durations of the final pauses of migrations.
    pause_times: Mutex<Histogram>,
    status: RwLock<Arc<NodeStatus>>,
    copy_progress: Mutex<CopyProgress>,
    /// Unused databases for which commands wait.
    requested_placements: Mutex<SlotSet>,
    placement_requested: Notify,
    submissions: Mutex<Submissions>,
    request_sender: mpsc::Sender<PendingAdminRequest>,
    request_receiver: Mutex<Option<mpsc::Receiver<PendingAdminRequest>>>,
}

impl ClusterHandle {
    /// A handle without a cluster.
    pub fn new(router: SlotRouter, clock: Clock) -> Self {
        let (request_sender, request_receiver) = mpsc::channel(ADMIN_REQUESTS_MAX);
        Self {
            reservations: Arc::new(SlotReservations::new(clock, router.is_clustered())),
            router: Arc::new(router),
            counters: ClusterCounters::default(),
            gateway: GatewayCounters::default(),
            gateway_upstreams: AtomicU64::new(0),
            gateway_links: GatewayLinks::default(),
            fences: Fences::default(),
            gateway_outages: Outages::default(),
            stalls: stalls::Stalls::default(),
            pause_times: Mutex::default(),
            status: RwLock::default(),
            copy_progress: Mutex::default(),
            requested_placements: Mutex::default(),
            placement_requested: Notify::new(),
            submissions: Mutex::default(),
            request_sender,
            request_receiver: Mutex::new(Some(request_receiver)),
        }
    }

    /// Whether cluster support is enabled.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.router.is_clustered()
    }

    /// The latest status of this node.
    pub fn status(&self) -> Arc<NodeStatus> {
        Arc::clone(&self.status.read())
    }

    /// Whether this node has a gateway that cannot serve all slots, because its path to a running
    /// owner is broken.
    pub fn is_gateway_cut_off(&self) -> bool {
        let view = self.router.view();
        view.table.is_gateway_cut_off(view.node_id)
    }

    /// Replaces the status of this node.
    pub fn set_status(&self, status: NodeStatus) {
        *self.status.write() = Arc::new(status);
    }

    /// Records a slot table installed at `now`.
    pub fn record_table(&self, view: &RoutingView, now: UnixTime) {
        self.copy_progress.lock().record(&view.table, now);
    }

    /// The progress of the current or last copies in the whole cluster.
    pub fn copy_progress(&self) -> CopyProgress {
        let status = self.status();
        let progress = self.copy_progress.lock().clone();
        progress.with_room(&status.situation(&self.router.view().table), status.evicts)
    }

    /// Records the duration of a migration's final pause.
    pub fn record_pause(&self, pause: Duration) {
        self.pause_times.lock().record(pause.as_nanos() as u64);
    }

    /// Distribution of the final pauses since the start.
    pub fn pause_times(&self) -> Distribution {
        let mut times = Distribution::default();
        self.pause_times.lock().add_to(&mut times);
        times
    }

    /// Asks the node's tasks to place the database with this slot, if it is unused. The attempt may
    /// fail, so call it before each retry of a command.
    #[cold]
    pub fn request_placement(&self, slot: Slot) {
        if self.router.view().table.is_unused_database(slot) {
            self.requested_placements.lock().insert(slot);
            self.placement_requested.notify_one();
        }
    }

    /// Waits for calls of [`Self::request_placement`], and returns their slots.
    pub async fn requested_placements(&self) -> SlotSet {
        self.placement_requested.notified().await;
        std::mem::take(&mut *self.requested_placements.lock())
    }

    /// Sends an operator's request to the node's tasks. The receiver gets its result.
    ///
    /// # Errors
    /// Too many requests are pending, or cluster support is disabled.
    pub fn request(
        &self,
        request: AdminRequest,
    ) -> Result<oneshot::Receiver<Result<(), AdminError>>, &'static str> {
        let (outcome, receiver) = oneshot::channel();
        match self.request_sender.try_send((request, outcome)) {
            Ok(()) => Ok(receiver),
            Err(_) => Err("too many cluster requests are pending; try again later"),
        }
    }

    /// The receiver of the requests; `None` after the first call.
    pub fn take_requests(&self) -> Option<mpsc::Receiver<PendingAdminRequest>> {
        self.request_receiver.lock().take()
    }
}

/// The memory of this node, for the forecast of a drain. Reusable memory counts as free: new keys
/// fill it first.
pub fn node_memory(keyspace: &Keyspace) -> NodeMemory {
    NodeMemory {
        used_bytes: keyspace
            .used_bytes()
            .saturating_sub(keyspace.reusable_bytes()),
        limit_bytes: keyspace.limit_bytes(),
    }
}
