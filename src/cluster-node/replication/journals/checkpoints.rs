//! Adds checkpoints to the slots of this node.
//!
//! While the cluster is whole, each changed slot gets one every second, and all journals keep only
//! the last two. Otherwise a node may need the earlier ones, so they keep all, and only a slot with
//! a new replica or without a journal gets one. A wrong guess here costs a full copy, and no key.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Node;
use crate::replication::checksum::digest_seed;
use crate::replication::clock_steps;
use crate::task_yield::{LOCK_WAIT, yield_to_others};
use larder_cluster_rules::slot_table::SlotTable;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::replication::journal::Checkpoint;
use larder_store::value::digest::of_bytes;

/// Time between two rounds. A node that returns also gets the keys of the last one before it left.
const PERIOD: Duration = Duration::from_secs(1);
/// A new slot table begins a round after this time, because it may have a new replica that is
/// about to stop.
const AFTER_TABLE: Duration = Duration::from_millis(50);
/// Rounds after the last change, until the task rests. The first may not trim yet.
const QUIET_ROUNDS: u32 = 2;

/// Runs as long as the node.
pub(crate) async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut activity = node.streams().subscribe_to_activity();
    // The positions in the logs after the last round, unless the table has changed since.
    let mut positions: Option<Vec<ChangesetNumber>> = None;
    let mut quiet_rounds = 0;
    loop {
        let next_round = async {
            if quiet_rounds >= QUIET_ROUNDS {
                let _ = activity.clone().changed().await;
            }
            sleep(PERIOD).await;
            while node.hub().process.background_paused.load(Ordering::Relaxed) {
                sleep(PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            changed = tables.changed() => {
                if changed.is_err() {
                    return;
                }
                positions = None;
                sleep(AFTER_TABLE).await;
            }
            () = next_round => {}
        }

        let has_changes = {
            let is_active = activity.borrow_and_update();
            *is_active || is_active.has_changed() || positions.is_none()
        };
        quiet_rounds = if has_changes { 0 } else { quiet_rounds + 1 };

        let table = Arc::clone(&tables.borrow_and_update());
        let trims = positions.is_some_and(|positions| {
            is_whole(&node, &table)
                && node
                    .streams()
                    .counted_have_applied(&table.owned_slots(node.id()), &positions)
        });
        positions = Some(add_checkpoints(&node, trims).await);
    }
}

/// Whether no node is likely to ask for what it has missed.
fn is_whole(node: &Node, table: &SlotTable) -> bool {
    table.is_placed()
        && !table.awaits_node(node.clock().unix_time())
        && table.misplaced_slots().is_empty()
        && table.under_replicated() == 0
        && !node.streams().copy_work().is_planned
}

/// Runs one round. Returns for each shard the changeset that has its checkpoints.
pub(crate) async fn add_checkpoints(node: &Node, trims: bool) -> Vec<ChangesetNumber> {
    let hub = node.hub();
    let mut positions = vec![ChangesetNumber::START; hub.keyspace.shards()];
    // Keys expire at different times then, so the copies are not equal until they are repaired.
    if node
        .streams()
        .replicas()
        .into_iter()
        .any(|replica| clock_steps::is_recent(node, replica))
    {
        return positions;
    }

    let seed = digest_seed(node.id(), node.incarnation());
    let round = node.streams().next_number();
    let id = of_bytes(seed, round, &hub.clock.wall_ms().to_le_bytes());
    for shard in hub
        .keyspace
        .shard_map()
        .shards_of(hub.cluster.router.served().iter())
    {
        // A busy shard gets its checkpoints in the next round.
        if let Some(mut guard) = hub.keyspace.try_lock_for(shard, LOCK_WAIT) {
            let checkpoint = Checkpoint {
                id,
                wall_ms: hub.clock.wall_ms(),
            };
            // A detached copy has missed evictions, and gets the log again before its repair.
            guard.add_checkpoints(checkpoint, trims, |slot| {
                hub.cluster.router.serves(slot) && !hub.replication.is_detached(slot)
            });
            positions[shard] = guard.log_position().unwrap_or_default();
        }
        yield_to_others().await;
    }
    positions
}
