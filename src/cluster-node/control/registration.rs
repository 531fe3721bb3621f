//! Registers this node in the slot table, and follows the addresses and slot tables that other
//! nodes announce.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::control::bootstrap::no_leader_reason;
use crate::control::duplicate_nodes;
use crate::gossip::membership::MembershipView;
use crate::gossip::metadata::PeerMetadata;
use crate::node::Node;
use crate::table_client::SubmitError;
use crate::tick;
use larder_cluster_rules::databases::load::DatabaseLoad;
use larder_cluster_rules::generation::Generation;
use larder_cluster_rules::slot_table::{
    ChangeError, FullVersion, Member, TableChange, TableVersion,
};

/// Maximum time between two checks of this node's entry in the slot table.
const CHECK: Duration = Duration::from_secs(1);

/// Keeps this process and its current properties in the slot table.
pub(crate) async fn register(node: Arc<Node>) {
    let local = node.local();
    let mut load = None;
    loop {
        tick::wait_for(CHECK, local.registration_requested()).await;

        let table = node.ownership().table();
        let is_blocked = duplicate_nodes::other_process(&table, node.process())
            .is_some_and(|other| !local.may_replace(other));
        if !table.cluster.is_bootstrapped() || local.has_left() || is_blocked {
            continue;
        }

        let listed = node.listed();
        let own = local.properties();
        let earlier_weight = table
            .member(own.id)
            .map_or(own.weight, |earlier| earlier.weight);
        let load = load.get_or_insert_with(|| DatabaseLoad::resumed(own.weight, earlier_weight));
        let member = Member {
            state: listed.as_ref().map_or(own.state, |listed| listed.state),
            joined_at: listed
                .as_ref()
                .map_or(TableVersion::NONE, |listed| listed.joined_at),
            sickness: listed.as_ref().and_then(|listed| listed.sickness),
            weight: weight_for_hash_slots(&node, load, own.weight),
            ..own
        };
        if listed.as_ref() == Some(&member) {
            continue;
        }

        let change = match node.ownership().predecessor() {
            Some(predecessor) => TableChange::Resume {
                member,
                predecessor,
            },
            None => TableChange::Join(member),
        };
        match node.tables().submit(change).await {
            Ok(version) => tracing::debug!("registered this node at slot table version {version}"),
            Err(SubmitError::Rejected(ChangeError::NoChange)) => node.tables().refresh().await,
            Err(SubmitError::Rejected(error)) => {
                local.set_status_reason(format!("join rejected: {error}"));
                tracing::warn!("join rejected: {error}");
            }
            Err(SubmitError::NoLeader) => local.set_status_reason(no_leader_reason(table.cluster)),
        }
    }
}

/// Lowers a weight that follows `maxmemory` by the load of the databases. An operator's
/// `cluster-weight` stays as it is.
fn weight_for_hash_slots(node: &Node, load: &mut DatabaseLoad, weight: u64) -> u64 {
    let hub = node.hub();
    load.update(
        hub.keyspace.all_databases_bytes(),
        hub.keyspace.limit_bytes(),
        node.boot_time(),
    );
    if hub.config.load().cluster_weight < 0 {
        load.remaining_weight(weight)
    } else {
        weight
    }
}

/// Takes over the addresses that gossip finds, and fetches a slot table that another node announces
/// as newer.
pub(crate) async fn track_peers(node: Arc<Node>) {
    let mut view = node.gossip().view();
    loop {
        let current = view.borrow_and_update().clone();
        update_addresses(&node, &current).await;
        let table = node.ownership().newest();
        node.rpc()
            .retain_addresses(|id| table.member(*id).is_some() || current.peers.contains_key(id));
        let is_newer = |peer: &&PeerMetadata| {
            table.cluster.is_bootstrapped()
                && peer.metadata.cluster == table.cluster
                && announced_version(peer) > table.full_version()
        };
        let newest = current.alive().max_by_key(|peer| announced_version(peer));
        if let Some(peer) = newest.filter(is_newer) {
            node.tables().fetch(peer.id, table.full_version()).await;
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// Takes over new addresses, except those of duplicate nodes. A node without a slot table may have
/// spread them.
async fn update_addresses(node: &Arc<Node>, view: &MembershipView) {
    let mut checks = JoinSet::new();
    for peer in view
        .alive()
        .filter(|peer| node.rpc().address(peer.id) != Some(peer.peer_addr))
    {
        let node = Arc::clone(node);
        let process = peer.process();
        let address = peer.peer_addr;
        checks.spawn(async move {
            if duplicate_nodes::is_admitted(&node, process).await {
                node.rpc().set_address(process.id, address);
            }
        });
    }
    checks.join_all().await;
}

fn announced_version(peer: &PeerMetadata) -> FullVersion {
    FullVersion {
        generation: Generation(peer.metadata.table_generation as u32),
        version: peer.metadata.table_version,
    }
}
