//! A node of the cluster: the handles that its tasks share.
//!
//! The tasks run on the [`NodeThreads`]. Worker threads see only [`larder_hub::cluster`]. `Node`
//! makes no decisions: [`Consensus`] commits slot tables, [`LeaseGrantor`] grants leases, and
//! [`SlotOwnership`] serves slots.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::gossip::membership::Gossip;
use crate::leader_hint::LeaderHint;
use crate::lease::grantor::LeaseGrantor;
use crate::lease::second_opinion::SignsOfLife;
use crate::local_member::LocalMember;
use crate::pubsub::state::EventReceivers;
use crate::replication::primary::ReplicaStreams;
use crate::replication::replica::ReplicaReceiver;
use crate::rpc::abridged;
use crate::rpc::client::RpcClient;
use crate::rpc::message::{LeaseRequest, RpcResponse};
use crate::slots::ownership::SlotOwnership;
use crate::suspicions::Suspicions;
use crate::table_client::TableClient;
use crate::transport::pool::Identity;
use crate::transport::threads::NodeThreads;
use larder_base::clock::{BootTime, Clock, RunTime};
use larder_base::lock::{Mutex, OuterMutex};
use larder_base::rng::Rng;
use larder_cluster_rules::absences::SnapshotProgress;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::sickness::{Judge, Limits};
use larder_cluster_rules::slot_table::Member;
use larder_hub::Hub;
use larder_raft::Consensus;

/// Arguments of [`Node::new`].
pub struct NodeParts {
    pub hub: Arc<Hub>,
    /// The properties that the node registers.
    pub member: Member,
    pub identity: watch::Sender<Identity>,
    pub rpc: Arc<RpcClient>,
    pub gossip: Gossip,
    pub consensus: Consensus,
    pub lease_grantor: Arc<LeaseGrantor>,
    pub ownership: Arc<SlotOwnership>,
    pub rng: Rng,
}

/// The handles of a node; see the module.
pub struct Node {
    hub: Arc<Hub>,
    process: NodeProcess,
    local: LocalMember,
    identity: watch::Sender<Identity>,
    rpc: Arc<RpcClient>,
    gossip: Gossip,
    consensus: Consensus,
    /// Leases for members, while this node leads.
    pub(crate) lease_grantor: Arc<LeaseGrantor>,
    ownership: Arc<SlotOwnership>,
    tables: TableClient,
    streams: ReplicaStreams,
    receiver: Arc<ReplicaReceiver>,
    /// The reports of members that the control loop has not read.
    progress: Mutex<BTreeMap<NodeProcess, SnapshotProgress>>,
    /// The gateways that want the keyspace events of this node.
    pub(crate) event_receivers: OuterMutex<EventReceivers>,
    /// The members to probe.
    pub(crate) suspicions: Suspicions,
    pub(crate) signs_of_life: SignsOfLife,
    /// The judgement on sick members, while this node leads.
    pub(crate) judge: Mutex<Judge>,
}

impl Node {
    /// Connects the parts. It starts no task.
    pub fn new(parts: NodeParts) -> Arc<Self> {
        let tables = TableClient {
            batches: Arc::default(),
            own_id: parts.member.id,
            hub: Arc::clone(&parts.hub),
            rpc: Arc::clone(&parts.rpc),
            gossip: parts.gossip.clone(),
            consensus: parts.consensus.clone(),
            ownership: Arc::clone(&parts.ownership),
            leader_hint: LeaderHint::new(parts.member.id, parts.rng),
        };
        let streams = ReplicaStreams::new(Arc::clone(&parts.hub));
        let receiver = ReplicaReceiver::new(
            Arc::clone(&parts.hub),
            Arc::clone(&parts.ownership),
            Arc::clone(&parts.rpc),
        );

        Arc::new(Self {
            hub: parts.hub,
            process: parts.member.process(),
            local: LocalMember::new(parts.member),
            identity: parts.identity,
            rpc: parts.rpc,
            gossip: parts.gossip,
            consensus: parts.consensus,
            lease_grantor: parts.lease_grantor,
            ownership: parts.ownership,
            tables,
            streams,
            receiver: Arc::new(receiver),
            progress: Mutex::default(),
            event_receivers: OuterMutex::default(),
            suspicions: Suspicions::default(),
            signs_of_life: SignsOfLife::default(),
            judge: Mutex::default(),
        })
    }

    /// Records the report of a process that saves or loads its snapshot, if the slot table lists
    /// it.
    pub(crate) fn note_progress(&self, process: NodeProcess, progress: SnapshotProgress) {
        if self.ownership.newest().lists(process) {
            self.progress.lock().insert(process, progress);
        }
    }

    /// The latest reports of [progress](Self::note_progress) since the last call.
    pub(crate) fn take_progress(&self) -> BTreeMap<NodeProcess, SnapshotProgress> {
        std::mem::take(&mut *self.progress.lock())
    }

    /// The limits for slow and stalled streams.
    pub(crate) fn limits(&self) -> Limits {
        Limits::of(self.local.lease())
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.process.id
    }

    /// Increases with each start of the node.
    pub fn incarnation(&self) -> u64 {
        self.process.incarnation
    }

    /// This process of the node.
    pub fn process(&self) -> NodeProcess {
        self.process
    }

    /// State that is shared with the workers.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    /// The clock that simulations control.
    pub fn clock(&self) -> &Clock {
        &self.hub.clock
    }

    /// This node as a member of the cluster.
    pub fn local(&self) -> &LocalMember {
        &self.local
    }

    /// The identity that peers get. A change is sent to all of them.
    pub fn identity(&self) -> &watch::Sender<Identity> {
        &self.identity
    }

    /// Requests to other nodes.
    pub fn rpc(&self) -> &Arc<RpcClient> {
        &self.rpc
    }

    /// The threads on which the tasks run.
    pub fn threads(&self) -> &NodeThreads {
        self.rpc.pool().threads()
    }

    /// Discovery of other nodes.
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Raft, which commits slot tables.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// The current slot table and the slots that this node serves.
    pub fn ownership(&self) -> &Arc<SlotOwnership> {
        &self.ownership
    }

    /// Changes and updates of the slot table.
    pub fn tables(&self) -> &TableClient {
        &self.tables
    }

    /// Streams of changes to the replicas of this node's slots.
    pub fn streams(&self) -> &ReplicaStreams {
        &self.streams
    }

    /// Copies of slots that this node has as a replica.
    pub fn receiver(&self) -> &Arc<ReplicaReceiver> {
        &self.receiver
    }

    /// This process as a present member of the current slot table.
    pub(crate) fn listed(&self) -> Option<Member> {
        self.ownership
            .table()
            .current_member(self.id(), self.incarnation())
            .cloned()
    }

    /// Whether this node has a valid lease.
    pub fn is_leased(&self) -> bool {
        self.hub.cluster.router.is_leased(self.boot_time())
    }

    /// Waits for the response of another process; `None` once the slot table no longer lists that
    /// as present. A dead node does not respond, and the work may be needed for another one.
    pub(crate) async fn while_member<R>(
        &self,
        other: NodeProcess,
        responding: impl Future<Output = R>,
    ) -> Option<R> {
        let mut tables = self.ownership().subscribe();
        tokio::select! {
            biased;
            response = responding => Some(response),
            _ = tables.wait_for(|table| !table.is_current(other)) => None,
        }
    }

    /// Monotonic time that includes suspension.
    pub fn boot_time(&self) -> BootTime {
        self.clock().boot_time()
    }

    /// The time by which peers are judged. It stops while this node stands still.
    pub(crate) fn run_time(&self) -> RunTime {
        self.hub.run_time()
    }

    /// The time for which this node has stood still since its start.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.hub.cluster.stalls.total(self.boot_time())
    }

    /// Changes the share of the slots relative to other nodes.
    pub fn set_weight(&self, weight: u64) {
        self.local.set_weight(weight);
        self.gossip
            .update_metadata(|metadata| metadata.weight = weight);
        self.local.request_registration();
    }

    /// Changes the advertised address of this node.
    pub(crate) fn change_address(&self, ip: IpAddr) {
        let address = self.local.set_ip(ip);
        self.identity
            .send_modify(|identity| identity.peer_addr = address);
        self.gossip
            .update_metadata(|metadata| metadata.client_ip = Some(ip));
        self.gossip.change_address(address);
        self.local.request_registration();
    }

    /// Grants or refuses a lease. Returns the payload of the response as well. A leader that knows
    /// a later generation than the requester, or the reverse, grants nothing.
    pub(crate) async fn handle_lease_request(
        &self,
        request: LeaseRequest,
    ) -> (RpcResponse, Vec<u8>) {
        let (mut response, mut table) = self.lease_grantor.grant(request).await;
        let newest = self.ownership.newest();
        if newest.generation > request.table_version.generation {
            response = RpcResponse::StaleTable;
            table = Some(newest);
        } else if newest.generation < request.table_version.generation {
            self.tables.fetch(request.id, newest.full_version()).await;
            response = RpcResponse::NotLeader(None);
            table = None;
        }
        let known = Some(request.table_version);
        (
            response,
            table
                .map(|table| abridged::encode(&table, known))
                .unwrap_or_default(),
        )
    }
}
