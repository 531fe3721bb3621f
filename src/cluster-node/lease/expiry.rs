//! Expiry of this node's lease: notifies the clients that depend on its slots.
//!
//! Commands wait from the moment of the expiry, without this task. But another node may own the
//! slots soon, and clients that block, subscribe or cache here would miss all changes there.

use std::sync::Arc;

use crate::slots::ownership::SlotOwnership;
use crate::tick;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::stalls::{LeaseState, STEP_MAX};

const _: () = assert!(STEP_MAX.as_nanos() == 2 * tick::TICK.as_nanos());

/// Notifies clients each time that the lease of `process` expires while it is a member. A gap
/// between two checks needs no notice: if another node has taken over slots, the next slot table
/// shows it. This task also drives the count of the node's stalls.
pub(crate) async fn watch(hub: Arc<Hub>, ownership: Arc<SlotOwnership>, process: NodeProcess) {
    let is_member = || ownership.table().lists(process) && !hub.cluster.router.is_stopped();

    let mut before = LeaseState::GivenUp;
    loop {
        hub.cluster.stalls.tick(hub.clock.boot_time());
        let state = hub.lease_state(hub.config.load().node_timeout());

        // An invalidation costs a client only misses, so it does not wait.
        if before == LeaseState::Valid && state != before && is_member() {
            increment(&hub.cluster.counters.leases_expired);
            hub.invalidate_all_caches();
            hub.replication.wake_all();
        }
        if state == LeaseState::GivenUp && state != before && is_member() {
            ownership.loss_notifier().notify_lost(&SlotSet::all());
        }
        before = state;

        // Replies that wait for a lease have no timer.
        hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        tick::within(tick::TICK).await;
    }
}
