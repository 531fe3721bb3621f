//! Checksums of slots and keys, which a primary and its replicas compute alike.

use tokio::time::sleep;

use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::task_yield::{LOCK_WAIT, yield_to_others};
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::db::Db;
use larder_store::index::ScanPosition;
use larder_store::replication::digest::{CopyRepair, KEY_BYTES, SlotChecksum};
use larder_store::shard::ONLY_DB;
use larder_store::value::digest::of_bytes;

/// Keys whose checksums begin under one hold of the shard's lock.
const KEYS_PER_STEP: usize = 16;
/// Cost of a slot, in keys, beyond which it is compared in samples.
const SMALL_SLOT_KEYS_MAX: usize = 8_192;
/// Slots of one comparison.
const SLOTS_MAX: usize = 512;

/// The checksums of some slots or keys, in their order.
#[derive(Debug, Default)]
pub struct Checksums {
    pub sums: Vec<u64>,
    /// What they have cost together; see [`SlotChecksum::cost_bytes`].
    pub cost_bytes: usize,
}

impl Checksums {
    /// Runs the remaining steps of a checksum in a slot, and appends it.
    async fn complete(&mut self, hub: &Hub, slot: Slot, mut checksum: SlotChecksum) {
        while !checksum.is_complete() {
            with_db(hub, slot, |db| checksum.step(db, hub.clock.wall_ms())).await;
            if checksum.sum != 0 || !checksum.is_complete() {
                yield_to_others().await;
            }
        }
        self.sums.push(checksum.sum);
        self.cost_bytes += checksum.cost_bytes;
    }
}

/// Seed of the digests that a primary asks for. It differs between processes, so no collision
/// lasts.
pub(crate) fn digest_seed(id: NodeId, incarnation: u64) -> u64 {
    of_bytes(incarnation, 0, &id.0)
}

/// The response to a primary's request for checksums or for a sample; `None` for any other or an
/// invalid request.
pub async fn respond(hub: &Hub, request: &RpcRequest) -> Option<RpcResponse> {
    Some(match request {
        RpcRequest::Checksums { slots, seed } => RpcResponse::Checksums(
            checksums(hub, &SlotSet::from_ranges(slots), *seed)
                .await
                .sums,
        ),
        RpcRequest::KeyChecksums { slot, names, seed } => RpcResponse::Checksums(
            key_checksums(hub, Slot::new(*slot)?, names, *seed)
                .await
                .sums,
        ),
        RpcRequest::SampleKeys { slot, from } => {
            let mut names = Vec::new();
            let next = sample_keys(
                hub,
                Slot::new(*slot)?,
                ScanPosition::from_bits(*from),
                &mut names,
            )
            .await;
            RpcResponse::KeySample {
                names,
                next: next.map(ScanPosition::to_bits),
            }
        }
        _ => return None,
    })
}

/// The slots that are compared in samples.
pub(crate) fn sampled_slots(hub: &Hub, slots: &SlotSet) -> SlotSet {
    slots
        .iter()
        .filter(|slot| !slot.is_hash_slot() || cost(hub, *slot) > SMALL_SLOT_KEYS_MAX)
        .collect()
}

/// The first slots of `left` that fit into one comparison with a cost of about `keys_max`.
pub(crate) fn next_slots(hub: &Hub, left: &SlotSet, keys_max: usize) -> SlotSet {
    let mut slots = SlotSet::default();
    let mut keys = 0;
    for slot in left.iter().take(SLOTS_MAX) {
        slots.insert(slot);
        keys += cost(hub, slot);
        if keys >= keys_max {
            break;
        }
    }
    slots
}

/// The cost of a slot's checksum in keys; 0 while a command holds its shard.
fn cost(hub: &Hub, slot: Slot) -> usize {
    let keyspace = &hub.keyspace;
    let number = keyspace.shard_map().slot_in_shard(slot);
    keyspace
        .try_lock(keyspace.shard_map().shard_of(slot))
        .map_or(0, |mut shard| {
            let db = shard.db(ONLY_DB);
            db.slot_entries(number)
                .max(db.plain_slot_bytes(number) / KEY_BYTES)
        })
}

/// The checksum of each slot. It is meaningless for a slot that changes during the call.
pub(crate) async fn checksums(hub: &Hub, slots: &SlotSet, seed: u64) -> Checksums {
    let mut all = Checksums::default();
    for slot in slots.iter().collect::<Vec<Slot>>() {
        let checksum = SlotChecksum::new(hub.keyspace.shard_map().slot_in_shard(slot), seed);
        all.complete(hub, slot, checksum).await;
    }
    all
}

/// The checksum of each of these keys of a slot. It is meaningless for a key that changes during
/// the call.
pub async fn key_checksums(hub: &Hub, slot: Slot, names: &[Vec<u8>], seed: u64) -> Checksums {
    let mut all = Checksums::default();
    for names in names.chunks(KEYS_PER_STEP) {
        let now_ms = hub.clock.wall_ms();
        let begin = |db: &mut Db| {
            names
                .iter()
                .map(|name| SlotChecksum::of_key(db, name, seed, now_ms))
                .collect()
        };
        let checksums: Vec<SlotChecksum> = with_db(hub, slot, begin).await;
        for checksum in checksums {
            all.complete(hub, slot, checksum).await;
        }
        yield_to_others().await;
    }
    all
}

/// Appends the names of the next keys of a slot. Returns the position of the next sample, or `None`
/// at the slot's end.
pub(crate) async fn sample_keys(
    hub: &Hub,
    slot: Slot,
    from: ScanPosition,
    names: &mut Vec<Vec<u8>>,
) -> Option<ScanPosition> {
    let number = hub.keyspace.shard_map().slot_in_shard(slot);
    with_db(hub, slot, |db| {
        CopyRepair::new(db).sample_keys(number, from, names)
    })
    .await
}

/// Runs `with` under the lock of a slot's shard, once no long command holds it.
pub(crate) async fn with_db<R>(hub: &Hub, slot: Slot, with: impl FnOnce(&mut Db) -> R) -> R {
    loop {
        if let Some(mut shard) = hub
            .keyspace
            .try_lock_for(hub.keyspace.shard_map().shard_of(slot), LOCK_WAIT)
        {
            return with(shard.db(ONLY_DB));
        }
        sleep(LOCK_WAIT).await;
    }
}
