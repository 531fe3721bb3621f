//! Steps of the wall clock. Each node removes expired keys by its own clock, so after a step the
//! expirations of its slots differ from those of their replicas, and so do those of its copies.
//!
//! A step is no failure: the replicas stay in sync, because a copy with shifted TTLs is better than
//! none. The node announces the step by gossip, and the primaries repair the copies through their
//! logs:
//! 1. They send each key with a TTL again. The replica converts its times by the present clocks
//!    (R10).
//! 2. They compare the replica's keys, because it still has those that the step has ended at the
//!    primary.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Node;
use crate::replication::repair::Repair;
use crate::tick;
use crate::transport::threads::run_on;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;

/// Longest time between two checks.
const CHECK: Duration = tick::TICK;
/// A smaller change against the boot clock is no step. NTP corrects such errors gradually.
const STEP_MIN_MS: i64 = 500;
/// Time for which a step is announced. Slots that change their primary in this time are repaired,
/// too.
const RECENT: Duration = Duration::from_secs(300);
/// Time between two searches for copies to repair, while a step is recent.
const REPAIR_PERIOD: Duration = Duration::from_millis(250);

/// Watches the wall clock and repairs copies, as long as the node runs.
pub(crate) async fn run(node: Arc<Node>) {
    tokio::join!(biased; announce_steps(&node), repair_copies(&node));
}

/// Whether the copies at a replica may differ from the slots of this node because of a step.
pub(crate) fn is_recent(node: &Node, replica: NodeProcess) -> bool {
    recent_steps(node, replica) != [None, None]
}

/// The numbers of the recent steps of this node and of a replica, if they have any.
fn recent_steps(node: &Node, replica: NodeProcess) -> [Option<NonZeroU64>; 2] {
    let view = node.gossip().view().borrow().clone();
    let step = |id: NodeId| {
        view.peers
            .get(&id)
            .and_then(|peer| peer.metadata.clock_step)
            .and_then(NonZeroU64::new)
    };
    [node.id(), replica.id].map(step)
}

async fn announce_steps(node: &Node) {
    let boot_ms = || node.boot_time().as_nanos() / 1_000_000;
    let offset_ms = || node.clock().wall_ms().cast_signed() - boot_ms().cast_signed();
    let mut known_ms = offset_ms();
    let mut steps = 0;
    let mut recent_until = None;
    loop {
        tick::within(CHECK).await;
        let step_ms = offset_ms() - known_ms;
        known_ms += step_ms;
        if step_ms.abs() >= STEP_MIN_MS {
            tracing::warn!(
                "the clock has changed by {step_ms} ms; the TTLs of the copies are being repaired"
            );
            // The step may have ended keys, which no journal records.
            node.hub().keyspace.forget_journals(SlotSet::all().iter());
            steps += 1;
            recent_until = Some(node.boot_time() + RECENT);
            node.gossip()
                .update_metadata(|metadata| metadata.clock_step = Some(steps));
        } else if recent_until
            .take_if(|until| node.boot_time() >= *until)
            .is_some()
        {
            node.gossip()
                .update_metadata(|metadata| metadata.clock_step = Some(0));
        }
    }
}

async fn repair_copies(node: &Arc<Node>) {
    let mut view = node.gossip().view();
    // For each replica, the steps after which these slots were repaired.
    let mut repaired: BTreeMap<NodeProcess, ([Option<NonZeroU64>; 2], SlotSet)> = BTreeMap::new();
    loop {
        let has_step = view
            .wait_for(|view| view.alive().any(|peer| peer.metadata.clock_step > Some(0)))
            .await
            .is_ok();
        if !has_step {
            return;
        }
        let replicas = node.streams().replicas();
        repaired.retain(|replica, (steps, _)| {
            replicas.contains(replica) && *steps == recent_steps(node, *replica)
        });
        for replica in replicas
            .into_iter()
            .filter(|replica| is_recent(node, *replica))
        {
            let (_, done) = repaired
                .entry(replica)
                .or_insert((recent_steps(node, replica), SlotSet::default()));
            let slots = node.streams().slots(replica);
            let left = slots.without(done);
            let is_needed = !left.is_empty();
            let repair = Repair::new(Arc::clone(node), replica, left).after_clock_step();
            if is_needed
                && run_on(node.threads().sending(replica.id), repair)
                    .await
                    .is_some()
            {
                *done = slots;
            }
        }
        sleep(REPAIR_PERIOD).await;
    }
}
