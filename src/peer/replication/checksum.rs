//! Checksums of slots, which a primary and its replicas compute alike.

use tokio::time::sleep;

use crate::base::slot::Slot;
use crate::cluster::id::NodeId;
use crate::cluster::slot_set::SlotSet;
use crate::hub::Hub;
use crate::peer::task_yield::{LOCK_WAIT, yield_to_others};
use crate::store::transfer::digest::SlotChecksum;
use crate::store::transfer::dirty_keys::MIGRATION_DB;
use crate::store::value::digest::of_bytes;

/// Seed of the digests that a primary asks for. It differs between processes, so no collision lasts.
pub fn digest_seed(id: NodeId, incarnation: u64) -> u64 {
    of_bytes(incarnation, 0, &id.0)
}

/// The checksum of each slot. It is meaningless for a slot that changes during the call.
pub async fn checksums(hub: &Hub, slots: &SlotSet, seed: u64) -> Vec<u64> {
    let mut sums = Vec::new();
    for slot in slots.iter().collect::<Vec<Slot>>() {
        sums.push(checksum(hub, slot, seed).await);
    }
    sums
}

async fn checksum(hub: &Hub, slot: Slot, seed: u64) -> u64 {
    let shard_map = hub.keyspace.shard_map();
    let mut checksum = SlotChecksum::new(shard_map.slot_in_shard(slot), seed);
    while !checksum.is_complete() {
        let shard = hub.keyspace.try_lock(shard_map.shard_of(slot));
        let step =
            shard.map(|mut shard| shard.db(MIGRATION_DB).checksum_step(&mut checksum, hub.clock.wall_ms()));
        if step.is_none() {
            sleep(LOCK_WAIT).await;
        }
        if checksum.sum != 0 || !checksum.is_complete() {
            yield_to_others().await;
        }
    }
    checksum.sum
}
