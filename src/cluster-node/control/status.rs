//! Status of this node: published for `CLUSTER INFO` and metrics, announced to other nodes by
//! gossip, and logged when the state changes. It only reports. [`crate::lease::expiry`] acts when
//! the lease expires.
//!
//! It is published periodically, not computed on request: commands and metrics do not depend on
//! this crate, and run on other threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::control::bootstrap::no_leader_reason;
use crate::gossip::membership::MembershipView;
use crate::gossip::metadata::PeerMetadata;
use crate::limits::{GOSSIP_FULL_NODES, GOSSIP_PERIOD};
use crate::node::Node;
use crate::pubsub::state::PeerQueues;
use crate::tick;
use crate::transport::connections::PeerConnectionState;
use crate::transport::frame::LinkClass;
use crate::transport::peer_error::PeerError;
use larder_base::clock::{BootTime, RunTime, UnixTime};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::{Awaited, NodeSize, Obstacle, Step};
use larder_cluster_rules::slot_table::{FullVersion, MembershipState};
use larder_hub::cluster::{NodeState, NodeStatus, PeerConnectionStatus, PeerStatus, node_memory};
use larder_raft::RaftStatus;

/// Longest time between two updates of the status.
const PERIOD: Duration = tick::TICK;
/// Time without progress after which unfinished work no longer keeps a node unready: the cluster
/// may be full.
const STALL: Duration = Duration::from_secs(30);
/// Minimum time between two announcements of this node's memory.
const MEMORY_PERIOD: Duration = Duration::from_secs(1);
/// Time after a stall of this node in which gossip may still take the others for dead.
const GOSSIP_RECOVERY: Duration = GOSSIP_PERIOD.saturating_mul(5);

/// Updates the status periodically. `queues` hold published messages that wait for their
/// connection.
pub(crate) async fn publish_status(node: Arc<Node>, queues: Arc<PeerQueues>) {
    let mut before = NodeState::Discovering;
    let mut memory_at = BootTime::ZERO;
    let mut readiness = Readiness::default();
    let mut stalled_for = Duration::ZERO;
    let mut gossip_recovers_at = RunTime::ZERO;
    loop {
        if node.stalled_for() > stalled_for {
            stalled_for = node.stalled_for();
            gossip_recovers_at = node.run_time() + GOSSIP_RECOVERY;
        }

        let mut status = node_status(&node, &queues, node.run_time() < gossip_recovers_at);
        status.awaited = readiness.awaited(&node, &status);
        if status.state == NodeState::Serving {
            // The reason is outdated, and must not explain a later state.
            node.local().set_status_reason(String::new());
        }
        if status.state != before {
            let version = node.ownership().table().version;
            tracing::debug!(
                version = version.0,
                reason = status.reason,
                "the state is now {}",
                status.state.name()
            );
            before = status.state;
        }
        announce_status(&node, &status);
        if node.boot_time() >= memory_at {
            announce_memory(&node);
            memory_at = node.boot_time() + MEMORY_PERIOD;
        }
        copy_gossip_counters(&node);
        node.hub().cluster.set_status(status);
        tick::within(PERIOD).await;
    }
}

/// Progress of this process towards the moment at which a rollout may go on.
#[derive(Default)]
struct Readiness {
    /// It stays true. When a node leaves, all others are about to receive slots, and must not
    /// become unready together.
    is_reached: bool,
    /// The forecast and the number of slots that lack replicas, and the time of their last change.
    progress: (Option<Obstacle>, usize),
    changed_at: BootTime,
    /// Progress within the copy of a slot. That of a large database may take longer than
    /// `STALL`.
    copy_progress: u64,
}

impl Readiness {
    /// The reason why a node that serves is not ready yet.
    fn awaited(&mut self, node: &Node, status: &NodeStatus) -> Option<Awaited> {
        if self.is_reached {
            return None;
        }

        let table = node.ownership().table();
        let situation = status.situation(&table);
        let obstacle = situation.forecast(Step::Proceed(Some(node.id())));
        let awaited = obstacle.as_ref().and_then(|obstacle| obstacle.awaited);
        let progress = (obstacle, table.under_replicated());

        let copy_progress = node.receiver().copy_progress();
        let is_copying = std::mem::replace(&mut self.copy_progress, copy_progress) < copy_progress;
        let serves = status.state == NodeState::Serving && table.is_placed();
        if !serves || progress != self.progress || is_copying {
            self.progress = progress;
            self.changed_at = node.boot_time();
        }

        let join_delay = Duration::from_secs(node.hub().config.load().cluster_join_delay);
        let is_stalled = node.boot_time() >= self.changed_at + STALL + join_delay;
        // Without this node's vote, the next step of a rollout could end the quorum, so that wait
        // has no limit. It has one for the nodes that vote, so some nodes always become ready.
        let voters: Vec<NodeId> = situation.working_voters().map(|voter| voter.id).collect();
        let owes_vote =
            awaited == Some(Awaited::Voters) && !voters.is_empty() && !voters.contains(&node.id());
        self.is_reached = serves && (awaited.is_none() || is_stalled && !owes_vote);
        (!self.is_reached).then(|| awaited.unwrap_or(Awaited::Slots))
    }
}

fn copy_gossip_counters(node: &Arc<Node>) {
    let from = node.gossip().counters();
    let to = &node.hub().cluster.counters;
    for (from, to) in [
        (&from.sent, &to.gossip_sent_messages),
        (&from.received, &to.gossip_received_messages),
        (&from.sent_bytes, &to.gossip_sent_bytes),
        (&from.received_bytes, &to.gossip_received_bytes),
    ] {
        to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

fn peer_error_counts(node: &Arc<Node>) -> Vec<(&'static str, u64)> {
    let errors = node.rpc().pool().peer_errors();
    PeerError::ALL
        .into_iter()
        .map(|error| (error.name(), errors.get(error)))
        .collect()
}

fn announce_status(node: &Arc<Node>, status: &NodeStatus) {
    let FullVersion {
        generation,
        version,
    } = node.ownership().table().full_version();
    let timeout_advice = node.consensus().timeout_advice();
    let distant_voters = node.consensus().distant_voters();
    node.gossip().update_metadata(|metadata| {
        metadata.cluster = status.cluster_id;
        metadata.table_generation = u64::from(generation.0);
        metadata.table_version = version;
        metadata.timeout_advice = timeout_advice;
        metadata.distant_voters = distant_voters;
    });
}

/// Announces the memory of this node, from which others forecast a drain. Small changes are not
/// worth a message.
fn announce_memory(node: &Arc<Node>) {
    let memory = node_memory(&node.hub().keyspace);
    node.gossip().update_metadata(|metadata| {
        if memory.has_changed_since(metadata.memory) {
            metadata.memory = memory;
        }
    });
}

fn node_status(node: &Arc<Node>, queues: &PeerQueues, has_just_stalled: bool) -> NodeStatus {
    let table = node.ownership().table();
    let raft = node.consensus().status().borrow().clone();
    let mut view = node.gossip().view().borrow().clone();
    if has_just_stalled {
        // Gossip takes a stall of this node for the silence of all others, so the leases decide.
        for peer in Arc::make_mut(&mut view).peers.values_mut() {
            peer.alive |= table.is_current(peer.process());
        }
    }

    let state = match table.current_member(node.id(), node.incarnation()) {
        _ if node.hub().cluster.router.is_stopped() => NodeState::Stopped,
        _ if node.local().has_left() => NodeState::Left,
        None if table.cluster.is_bootstrapped() => NodeState::Joining,
        None => NodeState::Discovering,
        Some(_) if !node.is_leased() => NodeState::LeaseExpired,
        Some(member) if member.state != MembershipState::Active => NodeState::Draining,
        Some(_) => NodeState::Serving,
    };

    let now = node.clock().unix_time();
    let peers = view
        .peers
        .values()
        .filter(|peer| peer.id != node.id())
        .map(|peer| PeerStatus {
            id: peer.id,
            alive: peer.alive,
            last_heard: if peer.alive { now } else { UnixTime::ZERO },
            table_version: peer.metadata.table_version,
        });

    let connections = connection_status(node, queues);
    // In a small cluster each node gossips with all others. A lost connection shows a crash seconds
    // before gossip does.
    let is_connected = |id: &NodeId| {
        table.members.len() as u64 > GOSSIP_FULL_NODES
            || connections.iter().any(|connection| connection.node == *id)
    };
    let reachable = view
        .alive()
        .map(|peer| peer.id)
        .filter(|id| *id != node.id())
        .filter(is_connected)
        .collect();

    NodeStatus {
        node_id: node.id(),
        incarnation: node.incarnation(),
        cluster_id: table.cluster,
        state,
        reason: status_reason(node, state, &raft, &view),
        vote_failure: vote_failure(&raft).unwrap_or_default(),
        leader: known_leader(node, &raft),
        voters: known_voters(node, &raft),
        are_voters_changing: is_voter(node, &raft) && (raft.is_joint || raft.is_leaving_joint),
        term: raft.term.0,
        peers: peers.collect(),
        sizes: view
            .peers
            .values()
            .map(|peer| (peer.id, announced_size(peer)))
            .collect(),
        connections,
        reachable,
        replica_lag: node.streams().measure_lag(),
        dropped: peer_error_counts(node),
        unable_to_vote: view
            .alive()
            .filter(|peer| peer.metadata.cannot_vote)
            .map(|peer| peer.id)
            .collect(),
        distant_voters: known_leader(node, &raft)
            .and_then(|leader| view.peers.get(&leader))
            .map(|leader| leader.metadata.distant_voters.clone())
            .unwrap_or_default(),
        evicts: node.hub().keyspace.evicts(),
        timeout_advice: view
            .alive()
            // All is slow on a sick node, and another timeout would not cure it.
            .filter(|peer| !table.member(peer.id).is_some_and(|member| member.is_sick()))
            .filter_map(|peer| {
                peer.metadata
                    .timeout_advice
                    .map(|advice| (peer.metadata.name.clone(), advice))
            })
            .max_by_key(|(_, advice)| advice.timeout_ms),
        awaited: None,
    }
}

fn announced_size(peer: &PeerMetadata) -> NodeSize {
    NodeSize {
        memory: peer.metadata.memory,
        key_count: peer.metadata.key_count,
    }
}

fn known_leader(node: &Arc<Node>, raft: &RaftStatus) -> Option<NodeId> {
    raft.leader.or_else(|| node.tables().leader_hint.leader())
}

/// A voter that was removed while it was unreachable never receives that entry of the log. So the
/// voters that the leader names with each lease take precedence if they exclude this node.
fn is_voter(node: &Arc<Node>, raft: &RaftStatus) -> bool {
    let named = node.tables().leader_hint.voters();
    let is_removed =
        !named.is_empty() && !named.contains(&node.id()) && raft.leader != Some(node.id());
    raft.is_voter && !is_removed
}

fn known_voters(node: &Arc<Node>, raft: &RaftStatus) -> Vec<NodeId> {
    if is_voter(node, raft) {
        raft.voters.clone()
    } else {
        node.tables().leader_hint.voters()
    }
}

/// The reason that the node does not serve, and a failure of Raft, which does not keep it from
/// serving.
fn status_reason(
    node: &Arc<Node>,
    state: NodeState,
    raft: &RaftStatus,
    view: &MembershipView,
) -> String {
    let reason = match state {
        NodeState::Serving => String::new(),
        NodeState::LeaseExpired => missing_lease_reason(node, raft, view),
        NodeState::Discovering | NodeState::Joining => not_joined_reason(node),
        _ => node.local().status_reason(),
    };
    let reasons = [
        Some(reason).filter(|reason| !reason.is_empty()),
        vote_failure(raft),
    ];
    reasons.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn vote_failure(raft: &RaftStatus) -> Option<String> {
    raft.failure
        .as_ref()
        .map(|failure| format!("this node cannot vote: {failure}"))
}

/// The reason that the node has not joined, with a misconfiguration that keeps it apart from other
/// nodes.
fn not_joined_reason(node: &Arc<Node>) -> String {
    let mut reason = node.local().status_reason();
    let cluster = node.ownership().table().cluster;
    if reason.is_empty()
        && cluster.is_bootstrapped()
        && node.consensus().status().borrow().leader.is_none()
    {
        // The slot table comes from the node's own Raft state.
        reason = no_leader_reason(cluster);
    }
    match node.rpc().pool().peer_errors().misconfigured() {
        None => reason,
        Some(error) if reason.is_empty() => format!("other nodes are rejected: {error}"),
        Some(error) => format!("other nodes are rejected: {error}; {reason}"),
    }
}

/// The reason that a member has no lease, by the reachable voters.
fn missing_lease_reason(node: &Arc<Node>, raft: &RaftStatus, view: &MembershipView) -> String {
    let voters = known_voters(node, raft);
    let is_alive =
        |id: &&NodeId| **id == node.id() || view.peers.get(id).is_some_and(|peer| peer.alive);
    let alive = voters.iter().filter(is_alive).count();
    match known_leader(node, raft) {
        _ if !voters.is_empty() && 2 * alive <= voters.len() => {
            format!(
                "{alive} of {} voters are reachable, too few for a leader",
                voters.len()
            )
        }
        Some(leader) => format!("the leader {} has not granted a lease yet", leader.short()),
        None => "no leader is known".to_owned(),
    }
}

/// The established connections. Published messages that wait for a connection count as queued
/// there.
fn connection_status(node: &Arc<Node>, queues: &PeerQueues) -> Vec<PeerConnectionStatus> {
    let to_status = |connection: PeerConnectionState| {
        let has_queue = connection.outgoing && connection.class == LinkClass::Publish;
        let waiting_bytes = if has_queue {
            queues.queued_bytes(connection.node)
        } else {
            0
        };
        PeerConnectionStatus {
            node: connection.node,
            outgoing: connection.outgoing,
            opened: connection.since,
            queued_bytes: connection.used_bytes + waiting_bytes,
            allocated_bytes: connection.allocated_bytes + waiting_bytes,
        }
    };
    node.rpc()
        .pool()
        .connections()
        .into_iter()
        .map(to_status)
        .collect()
}
