//! Anti-entropy: a primary compares the checksums of its slots with those of its replicas, some slots each second.
//!
//! Only slots without writes during the comparison count. A key expires a little later at a replica, so checksums may
//! differ by chance. A replica has diverged if the *same* difference is still there after two leases. It then leaves
//! the in-sync members, so that it cannot be promoted, and a new first copy repairs the slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::slot::Slot;
use crate::cluster::id::NodeProcess;
use crate::cluster::slot_set::SlotSet;
use crate::hub::cluster::counters::increment;
use crate::peer::node::Node;
use crate::peer::replication::checksum::{checksums, digest_seed};
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::store::transfer::dirty_keys::MIGRATION_DB;

/// Time between two comparisons.
const PERIOD_MS: u64 = 1_000;
/// Bounds of one comparison: about 2 ms of CPU time on each node.
const SLOTS_MAX: usize = 128;
const KEYS_MAX: usize = 8_192;
/// A longer entry counts as several keys.
const KEY_BYTES: usize = 512;
/// Time in which the replica applies the last changes.
const SETTLE_MS: u64 = 20;
const RESPONSE_TIMEOUT_MS: u64 = 30_000;

/// Compares all replicated slots of this node, over and over.
pub async fn run(node: Arc<Node>) {
    loop {
        sleep(Duration::from_millis(PERIOD_MS)).await;
        for replica in node.streams().replicas() {
            let mut left = node.streams().slots(replica);
            while !left.is_empty() {
                let slots = next_slots(&node, &left);
                verify(&node, replica, &slots).await;
                sleep(Duration::from_millis(PERIOD_MS)).await;
                left = left.without(&slots).intersection(&node.streams().slots(replica));
            }
        }
    }
}

fn next_slots(node: &Node, left: &SlotSet) -> SlotSet {
    let keyspace = &node.hub().keyspace;
    let mut keys = 0;
    let fits = |slot: &Slot| {
        let before = keys;
        let shard = keyspace.try_lock(keyspace.shard_map().shard_of(*slot));
        let number = keyspace.shard_map().slot_in_shard(*slot);
        keys += shard.map_or(0, |mut shard| {
            let db = shard.db(MIGRATION_DB);
            db.slot_entries(number).max(db.slot_bytes(number) / KEY_BYTES)
        });
        before < KEYS_MAX
    };
    left.iter().take(SLOTS_MAX).take_while(fits).collect()
}

/// Compares slots with a replica, and ends its copies of those that have diverged.
pub async fn verify(node: &Node, replica: NodeProcess, slots: &SlotSet) {
    let first = differences(node, replica, slots).await;
    if first.is_empty() {
        return;
    }
    sleep(Duration::from_nanos(2 * node.local().lease_ns())).await;
    let second = differences(node, replica, &first.keys().copied().collect()).await;
    let diverged: SlotSet =
        first.keys().copied().filter(|slot| first.get(slot) == second.get(slot)).collect();
    for slot in diverged.iter() {
        increment(&node.hub().cluster.counters.diverged_slots);
        tracing::error!(
            "the copy of slot {} on node {} has diverged and is being replaced; please report this",
            slot.number(),
            replica.id.short()
        );
    }
    node.streams().remove_slots(replica, &diverged);
}

/// The differences between the checksums, for the in-sync slots that have one and were at rest.
async fn differences(node: &Node, replica: NodeProcess, slots: &SlotSet) -> BTreeMap<Slot, u64> {
    let streams = node.streams();
    let seed = digest_seed(node.id(), node.incarnation());
    let in_sync = slots.intersection(&node.ownership().table().in_sync_slots(replica.id));
    let before: Vec<(Slot, u64)> =
        in_sync.iter().filter_map(|slot| Some((slot, last_change(node, slot)?))).collect();
    let at_rest = || -> SlotSet {
        let unchanged = before.iter().filter(|(slot, block)| last_change(node, *slot) == Some(*block));
        unchanged.map(|(slot, _)| *slot).collect()
    };
    let mut positions = vec![0; node.hub().keyspace.shards()];
    for (slot, block) in &before {
        let position = &mut positions[node.hub().keyspace.shard_map().shard_of(*slot)];
        *position = (*block).max(*position);
    }
    sleep(Duration::from_millis(SETTLE_MS)).await;
    // Checksums of slots that have changed since cannot be compared, so a busy node computes few.
    let slots = &at_rest();
    if slots.is_empty() || !streams.has_applied(replica, &positions) {
        return BTreeMap::new();
    }
    let request = RpcRequest::Checksums { slots: slots.to_ranges(), seed };
    let reply = node.rpc().call(replica.id, &request, &[], Duration::from_millis(RESPONSE_TIMEOUT_MS)).await;
    let Ok(RpcResponse::Checksums(theirs)) = reply.map(|reply| reply.response) else {
        return BTreeMap::new();
    };
    let own = checksums(node.hub(), slots, seed).await;
    let valid = at_rest().intersection(&streams.slots(replica));
    let difference = |(slot, (own, theirs)): (Slot, (u64, u64))| {
        (valid.contains(slot) && own != theirs).then(|| (slot, own.wrapping_sub(theirs)))
    };
    slots.iter().zip(own.into_iter().zip(theirs)).filter_map(difference).collect()
}

/// The block with the last change of a slot; `None` while a command holds its shard.
fn last_change(node: &Node, slot: Slot) -> Option<u64> {
    let keyspace = &node.hub().keyspace;
    let shard_map = node.hub().keyspace.shard_map();
    keyspace.try_lock(shard_map.shard_of(slot))?.last_change(shard_map.slot_in_shard(slot))
}
