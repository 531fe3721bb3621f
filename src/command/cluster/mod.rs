//! CLUSTER: the cluster's state for clients and operators.
//!
//! Larder assigns slots automatically, so subcommands that assign them by hand return an error that
//! names the alternative.
//!
//! Without a lease, a node returns neither slots nor keys, which may be outdated; clients then ask
//! another node. It still reports its identity and state. Outside a cluster, every subcommand
//! returns an error.
//!
//! - `specs`: the rows of all subcommands
//! - `topology`: SLOTS, SHARDS and NODES
//! - `state`: INFO, MYID, LINKS and the other reports on this node
//! - `keys`: KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS
//! - `manage`: DRAIN, UNDRAIN, RECOVER and SET-REPLICAS
//! - `databases`: DATABASES and MOVE-DATABASE
//! - `sentinel`: the command SENTINEL
//! - `gateway`: decides which requests of a gateway's client run on this node

mod databases;
pub mod gateway;
mod keys;
mod manage;
pub(crate) mod sentinel;
mod specs;
mod state;
mod topology;

pub use state::{owned_slot_count, reachable_member_count};
pub use topology::{fewest_replicas, own_replicas};

use crate::core::context::Cx;
use crate::core::spec::{CommandGroup, Spec};
use larder_base::wait::Wait;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_hub::Hub;
use larder_hub::cluster::stalls::LeaseState;
use larder_resp::error::Error;

pub const COMMANDS: &[Spec] = &[Spec::container("cluster", specs::SUBCOMMANDS)
    .group(CommandGroup::Cluster)
    .since("3.0.0")
    .summary("Shows and manages the cluster, its slots and its members.")
    .finish()];

/// Returns an error unless this server belongs to a cluster.
fn require_cluster(cx: &Cx<'_>) -> Result<(), Error> {
    if cx.shows_cluster() {
        Ok(())
    } else {
        Err(Error::ClusterDisabled)
    }
}

/// Returns an error unless this node holds a valid lease, or has stopped and redirects its clients.
fn require_lease(cx: &mut Cx<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    await_lease(cx)?;
    if is_leased(cx) || cx.hub.cluster.router.is_stopped() {
        Ok(())
    } else {
        Err(Error::ClusterDown)
    }
}

/// Lets the command wait while the node waits for a lease. A transaction cannot wait.
fn await_lease(cx: &mut Cx<'_>) -> Result<(), Error> {
    let must_wait = cx.hub.lease_state(cx.worker.config().node_timeout()) == LeaseState::Awaited
        && !cx.hub.cluster.router.is_stopped()
        && !cx.data.keeps_locks;
    if must_wait {
        return Err(Error::wait(Wait::Lease));
    }
    Ok(())
}

fn is_leased(cx: &Cx<'_>) -> bool {
    cx.hub.cluster.router.is_leased(cx.worker.clock.boot_time())
}

/// Returns this node's ID from the slot table, or from the node's tasks before the first table
/// arrives.
fn my_id(hub: &Hub, view: &RoutingView) -> NodeId {
    if view.node_id == NodeId::default() {
        hub.cluster.status().node_id
    } else {
        view.node_id
    }
}
