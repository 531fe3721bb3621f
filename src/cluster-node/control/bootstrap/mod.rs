//! Cluster bootstrap: performs the actions of [`larder_cluster_rules::bootstrap`] until this node
//! has the slot table of a cluster.
//!
//! With a data directory, a promise is on disk before it is sent.
//!
//! - `occupants`: finds out which node answers at each seed

pub(crate) mod occupants;

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use self::occupants::Occupants;
use crate::control::data_dir;
use crate::gossip::metadata::PeerMetadata;
use crate::gossip::seeds::Seeds;
use crate::node::Node;
use crate::rpc::message::RpcRequest;
use crate::table_client::SubmitError;
use crate::transport::frame::PeerHello;
use crate::transport::threads::run_on;
use larder_base::clock::BootTime;
use larder_base::rng::Rng;
use larder_base::text::counted;
use larder_cluster_rules::bootstrap::seeds::ResolvedSeed;
use larder_cluster_rules::bootstrap::{
    self, Bootstrap, BootstrapAction, BootstrapMessage, BootstrapView, DISCOVERY,
    MISSING_NODES_TIMEOUT, RETRY, SenderIdentity, find_cluster,
};
use larder_cluster_rules::id::{ClusterId, NodeId};
use larder_cluster_rules::slot_table::{
    ChangeError, ClientAddress, FullVersion, Member, TableChange,
};
use larder_raft::ConsensusError;
use larder_stored::file::FileError;

/// Period of the bootstrap's ticks.
const TICK: Duration = Duration::from_millis(100);

/// A bootstrap message with its sender.
pub(crate) type ReceivedBootstrapMessage = (SenderIdentity, BootstrapMessage);

/// Identity of a message's sender, as its connection has proved it.
pub(crate) fn sender_identity(from: &PeerHello) -> SenderIdentity {
    SenderIdentity {
        id: from.node_id,
        incarnation: from.incarnation,
        address: from.peer_addr,
    }
}

/// Arguments of [`run`].
pub(crate) struct BootstrapContext {
    pub node: Arc<Node>,
    /// The cluster of an earlier process of this node.
    pub known_cluster: Option<ClusterId>,
    pub seeds: Seeds,
    pub occupants: Occupants,
    /// Number of nodes that create a cluster.
    pub expected_nodes: usize,
    /// Data directory for the promise and the cluster id.
    pub dir: Option<PathBuf>,
    pub messages: mpsc::Receiver<ReceivedBootstrapMessage>,
}

/// Reason that a node cannot continue its bootstrap.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error("cannot bootstrap the cluster: {0}")]
    File(#[from] FileError),
    #[error("cannot bootstrap the cluster: {0}")]
    Consensus(#[from] ConsensusError),
}

/// Runs until this node has the slot table of its cluster.
///
/// # Errors
/// A file in the data directory cannot be read or written.
pub(crate) async fn run(mut context: BootstrapContext) -> Result<(), BootstrapError> {
    let node = Arc::clone(&context.node);
    let member = node.local().properties();
    let settings = bootstrap::BootstrapConfig {
        id: node.id(),
        incarnation: node.incarnation(),
        address: member.peer_address,
        durable: context.dir.is_some(),
        expected_nodes: context.expected_nodes,
        missing_nodes_timeout: MISSING_NODES_TIMEOUT,
        discovery: DISCOVERY,
        retry: RETRY,
    };

    let dir = context.dir.clone();
    if let Some(cluster) = context.known_cluster {
        // A former member never creates another cluster, whichever nodes it finds.
        join_cluster(&context, cluster).await;
        return Ok(());
    }

    let promise = data_dir::load_promise(dir.as_deref())?;
    let mut bootstrap_state = Bootstrap::new(settings, promise, node.boot_time());
    let mut tick_at = BootTime::ZERO;
    while !node.ownership().table().cluster.is_bootstrapped() {
        let received = timeout(TICK, context.messages.recv()).await;
        // Read after the wait, during which seeds may have resolved and nodes may have appeared.
        let view = &observe(&context);
        bootstrap_state.set_address(node.local().peer_address());

        let mut actions = match received {
            Ok(Some((from, message))) => {
                bootstrap_state.receive(node.boot_time(), view, from, message)
            }
            Ok(None) | Err(_) => Vec::new(),
        };
        // Ticks keep their period under any load of messages, so that requests are repeated.
        if node.boot_time() >= tick_at {
            actions.extend(bootstrap_state.tick(node.boot_time(), view));
            tick_at = node.boot_time() + TICK;
        }

        node.local()
            .set_status_reason(bootstrap_state.describe_progress(view));
        for action in actions {
            execute(&context, &mut bootstrap_state, action).await?;
        }
    }

    let cluster = node.ownership().table().cluster;
    Ok(data_dir::save_cluster_id(dir.as_deref(), cluster)?)
}

async fn execute(
    context: &BootstrapContext,
    bootstrap_state: &mut Bootstrap,
    action: BootstrapAction,
) -> Result<(), BootstrapError> {
    let node = &context.node;
    match action {
        BootstrapAction::CreateCluster {
            voters,
            members,
            all_present,
        } => {
            if all_present && has_lost_former_voters(node, &members) {
                reset_consensus(node).await?;
            }
            for action in create_cluster(context, bootstrap_state, &voters, &members).await? {
                persist_or_send(context, action)?;
            }
            Ok(())
        }
        BootstrapAction::Join { cluster } => {
            tracing::info!("joining the cluster {cluster}");
            join_cluster(context, cluster).await;
            Ok(())
        }
        action => persist_or_send(context, action),
    }
}

/// Saves the promise or sends a message.
fn persist_or_send(
    context: &BootstrapContext,
    action: BootstrapAction,
) -> Result<(), BootstrapError> {
    match action {
        BootstrapAction::Persist(promise) => {
            Ok(data_dir::save_promise(context.dir.as_deref(), promise)?)
        }
        BootstrapAction::Send {
            to,
            address,
            message,
        } => {
            context.node.rpc().set_address(to, address);
            context
                .node
                .rpc()
                .notify(to, &RpcRequest::Bootstrap(message), &[]);
            Ok(())
        }
        BootstrapAction::CreateCluster { .. } | BootstrapAction::Join { .. } => Ok(()),
    }
}

/// Whether the Raft log belongs to an earlier bootstrap and most of its voters are not among
/// `members`.
fn has_lost_former_voters(node: &Arc<Node>, members: &[NodeId]) -> bool {
    let voters = node.consensus().status().borrow().voters.clone();
    let remaining = voters.iter().filter(|id| members.contains(id)).count();
    !voters.is_empty() && 2 * remaining <= voters.len()
}

/// Discards an unfinished bootstrap whose voters are gone.
async fn reset_consensus(node: &Arc<Node>) -> Result<(), BootstrapError> {
    tracing::warn!("lost most voters before the cluster was created; restarting the bootstrap");
    // Raft starts anew on the thread of this call.
    let consensus = node.consensus().clone();
    let resetting = async move { consensus.reset().await };
    Ok(run_on(node.threads().raft(), resetting).await?)
}

/// Creates the cluster. All voters have promised this node, so no other node can create it.
///
/// Retries until it succeeds, or until another node reports a cluster. If most voters are gone for
/// good, returns the actions that start over.
async fn create_cluster(
    context: &BootstrapContext,
    bootstrap_state: &mut Bootstrap,
    voters: &[NodeId],
    members: &[NodeId],
) -> Result<Vec<BootstrapAction>, BootstrapError> {
    let node = &context.node;
    let cluster = ClusterId::random(&mut Rng::from_entropy());
    tracing::info!(
        "creating the cluster {cluster} with {} and {}",
        counted(members.len() as u64, "node"),
        counted(voters.len() as u64, "voter")
    );

    let mut last_reason = String::new();
    loop {
        let view = node.gossip().view().borrow().clone();
        let known = |id: &NodeId| view.peers.get(id).map(to_member);
        let mut new_members: Vec<Member> = members
            .iter()
            .filter(|id| **id != node.id())
            .filter_map(known)
            .collect();
        new_members.push(node.local().properties());

        match propose_cluster(node, voters, cluster, new_members).await {
            Ok(()) => return Ok(Vec::new()),
            Err(reason) => {
                let reason = format!("cannot create the cluster yet: {reason}");
                if reason != last_reason {
                    tracing::warn!("{reason}");
                    node.local().set_status_reason(reason.clone());
                    last_reason = reason;
                }
            }
        }

        let view = &observe(context);
        if let Some(cluster) = find_cluster(view) {
            // The voters have committed the bootstrap, and this node did not hear of it.
            join_cluster(context, cluster).await;
            return Ok(Vec::new());
        }
        if let Some(actions) = bootstrap_state.abort_if_voters_lost(view) {
            reset_consensus(node).await?;
            return Ok(actions);
        }

        // Some errors are immediate and would repeat at once.
        tokio::time::sleep(TICK).await;
    }
}

/// Commits the bootstrap through the leader of the voters.
async fn propose_cluster(
    node: &Arc<Node>,
    voters: &[NodeId],
    cluster: ClusterId,
    members: Vec<Member>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // The value cannot change later, so it must not depend on which node creates the cluster.
    let spread = node.hub().keyspace.spread();
    let view = node.gossip().view().borrow().clone();
    let is_member = |id| members.iter().any(|member| member.id == id);
    if let Some(other) = view
        .alive()
        .find(|peer| is_member(peer.id) && peer.metadata.spread != spread)
    {
        let reason = format!(
            "cluster-spread-database is {} on this node, but {} on {}; give all nodes the same value",
            spread.number(),
            other.metadata.spread.number(),
            other.metadata.name
        );
        return Err(reason.into());
    }

    node.consensus().initialize(voters).await?;
    let replicas = node.hub().config.load().cluster_replicas as u8;
    let change = TableChange::Bootstrap {
        cluster,
        members,
        replicas,
        spread,
    };
    match node.tables().submit(change).await {
        Ok(_) | Err(SubmitError::Rejected(ChangeError::AlreadyBootstrapped)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// End of the reason of a restarted node that does not find its cluster.
const KNOWN_CLUSTER_HINT: &str = "; without its data directory this node would join any cluster";

/// Reason of a node that knows its cluster and reaches no leader.
pub(crate) fn no_leader_reason(cluster: ClusterId) -> String {
    format!("looking for the leader of the cluster {cluster}{KNOWN_CLUSTER_HINT}")
}

/// Fetches the slot table of an existing cluster from any of its nodes.
async fn join_cluster(context: &BootstrapContext, cluster: ClusterId) {
    let node = &context.node;
    let hint = context.known_cluster.map_or("", |_| KNOWN_CLUSTER_HINT);
    while !node.ownership().table().cluster.is_bootstrapped() {
        let mut reason = format!("looking for nodes of the cluster {cluster}{hint}");
        for failure in context
            .seeds
            .borrow()
            .iter()
            .filter_map(ResolvedSeed::describe_failure)
        {
            reason = format!("{reason}; {failure}");
        }
        node.local().set_status_reason(reason);

        let view = node.gossip().view().borrow().clone();
        for peer in view.alive().filter(|peer| peer.metadata.cluster == cluster) {
            node.rpc().set_address(peer.id, peer.peer_addr);
            node.tables().fetch(peer.id, FullVersion::default()).await;
            node.ownership().install_newest();
            if node.ownership().table().cluster.is_bootstrapped() {
                return;
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Converts gossip metadata to a member of the slot table.
fn to_member(peer: &PeerMetadata) -> Member {
    Member {
        name: peer.metadata.name.clone(),
        client_address: ClientAddress {
            host: peer.client_addr().ip().to_string(),
            port: peer.metadata.client_port,
            hostname: peer.metadata.client_hostname.clone(),
            gateway_port: peer.metadata.gateway_port,
            sentinel_port: peer.metadata.sentinel_port,
            external_host: peer.metadata.external_host.clone(),
            external_port: peer.metadata.external_port,
        },
        zone: peer.metadata.zone.clone(),
        weight: peer.metadata.weight,
        lease_ms: peer.metadata.lease_ms,
        has_dir: peer.metadata.has_dir,
        ..Member::new(peer.process(), peer.peer_addr)
    }
}

fn observe(context: &BootstrapContext) -> BootstrapView {
    let node = &context.node;
    let view = node.gossip().view().borrow().clone();
    let peer = |peer: &PeerMetadata| bootstrap::BootstrapPeer {
        id: peer.id,
        incarnation: peer.incarnation,
        address: peer.peer_addr,
        cluster: peer
            .metadata
            .cluster
            .is_bootstrapped()
            .then_some(peer.metadata.cluster),
    };

    let peers = view
        .alive()
        .filter(|peer| peer.id != node.id())
        .map(peer)
        .collect();

    BootstrapView {
        peers,
        seeds: context.seeds.borrow().clone(),
        occupants: context.occupants.borrow().clone(),
    }
}
