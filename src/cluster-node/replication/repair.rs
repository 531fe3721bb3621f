//! Repair of copies after a restart or a step of a clock, when differences are expected.
//!
//! The primary compares the copies with its slots, and writes the keys that differ to its log. They
//! reach the replica in order with the writes of clients, so the replica stays in sync.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::replication::checksum::{
    checksums, digest_seed, key_checksums, next_slots, sample_keys, sampled_slots, with_db,
};
use crate::replication::journals::differences::Differences;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::task_yield::yield_to_others;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::index::ScanPosition;
use larder_store::replication::digest::{CopyRepair, Resent, SAMPLED_NAME_MAX};

/// Cost in keys, about 1 MB, after which a repair waits for the replica. So it adds little to the
/// backlog.
const REPAIR_BATCH_KEYS: usize = 2_048;
/// Cost in keys, about 16 MB, of the slots that one request compares.
const COMPARED_KEYS: usize = 32_768;
/// Time between two checks whether the replica has a batch.
const APPLIED_CHECK: Duration = Duration::from_millis(5);
/// Longest wait of a repair for the replica.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// The repair of copies that follow the changes. Its methods return `None` if the replica does not
/// respond in time.
pub(crate) struct Repair {
    node: Arc<Node>,
    replica: NodeProcess,
    slots: SlotSet,
    /// Cost of the keys that were logged since the last wait for the replica.
    cost: usize,
    /// Slots that may still differ in a key whose name is too long for a sample.
    unrepaired: SlotSet,
}

impl Repair {
    /// Prepares the repair of some slots of a replica.
    pub(crate) fn new(node: Arc<Node>, replica: NodeProcess, slots: SlotSet) -> Self {
        Self {
            node,
            replica,
            slots,
            cost: 0,
            unrepaired: SlotSet::default(),
        }
    }

    /// Repairs copies in which any key with a TTL may end at any moment.
    pub(crate) async fn after_clock_step(mut self) -> Option<()> {
        self.send_expiring_keys(Resent::WholeKey).await?;
        self.send_differences().await
    }

    /// Repairs copies that were detached. They have every write, but also keys that this node has
    /// evicted, and either clock may have been set. Returns the slots that may still differ.
    pub(crate) async fn after_restart(mut self) -> Option<SlotSet> {
        self.node.hub().keyspace.replicate_next_reads();
        let known = self.send_journaled_keys().await?;
        self.wait_for_replica().await?;

        // The other copies are compared, because they are valid and must be able to take over
        // meanwhile.
        self.slots = self.slots.without(&known);
        for slot in self.slots.iter() {
            self.count_keys(self.node.hub().keyspace.slot_len(slot));
        }
        // The keys come first, because the record of an expiration needs its key at the replica.
        // Checksums do not cover the length of a TTL, so all expirations are sent.
        self.send_differences().await?;
        self.send_expiring_keys(Resent::Expiration).await?;
        // The copies are equal only when the replica has applied the repairs.
        self.wait_for_replica().await?;
        Some(self.unrepaired)
    }

    /// Sends the keys that the journals name. Returns the slots in which no others can differ.
    async fn send_journaled_keys(&mut self) -> Option<SlotSet> {
        let node = Arc::clone(&self.node);
        let mut differences = Differences::find(&node, self.replica, &self.slots)
            .await
            .ok()?;
        while let Some(names) = differences.next_names().await.ok()? {
            self.count_keys(names.len());
            for (slot, name) in names {
                self.cost +=
                    with_db(node.hub(), slot, |db| CopyRepair::new(db).log_again(&name)).await;
                if self.cost >= REPAIR_BATCH_KEYS {
                    self.wait_for_replica().await?;
                }
            }
        }
        Some(differences.known.into_keys().collect())
    }

    fn count_keys(&self, keys: usize) {
        self.node
            .hub()
            .cluster
            .counters
            .migrated_keys
            .fetch_add(keys as u64, Relaxed);
    }

    async fn send_expiring_keys(&mut self, resent: Resent) -> Option<()> {
        let hub = Arc::clone(self.node.hub());
        for slot in self.slots.iter().collect::<Vec<Slot>>() {
            let number = hub.keyspace.shard_map().slot_in_shard(slot);
            let mut next = Some(ScanPosition::default());
            while let Some(from) = next {
                let now_ms = hub.clock.wall_ms();
                let cost = &mut self.cost;
                next = with_db(&hub, slot, |db| {
                    CopyRepair::new(db).log_expiring_step(number, from, resent, now_ms, cost)
                })
                .await;
                if self.cost >= REPAIR_BATCH_KEYS {
                    self.wait_for_replica().await?;
                } else if next.is_some() {
                    yield_to_others().await;
                }
            }
        }
        Some(())
    }

    async fn send_differences(&mut self) -> Option<()> {
        // Changes that are still on their way would show as differences.
        self.wait_for_replica().await?;
        let mut left = self.slots.clone();
        while !left.is_empty() {
            let slots = next_slots(self.node.hub(), &left, COMPARED_KEYS);
            for slot in self.differing_slots(&slots).await? {
                self.compare_slot(slot).await?;
            }
            left = left.without(&slots);
        }
        Some(())
    }

    /// The slots whose checksums differ, or would take too long. Writes in progress cause
    /// differences, too, which only cost a needless comparison.
    async fn differing_slots(&self, slots: &SlotSet) -> Option<Vec<Slot>> {
        let sampled = sampled_slots(self.node.hub(), slots);
        let small = slots.without(&sampled);
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let theirs = self
            .call_for_checksums(&RpcRequest::Checksums {
                slots: small.to_ranges(),
                seed,
            })
            .await?;
        let own = checksums(self.node.hub(), &small, seed).await.sums;
        let differing = small
            .iter()
            .zip(own.into_iter().zip(theirs))
            .filter(|(_, (own, theirs))| own != theirs);
        Some(
            differing
                .map(|(slot, _)| slot)
                .chain(sampled.iter())
                .collect(),
        )
    }

    /// Compares the keys that either node has in a slot, as long as the stream has that slot.
    async fn compare_slot(&mut self, slot: Slot) -> Option<()> {
        let mut own_next = Some(ScanPosition::default());
        let mut replica_next = own_next.map(ScanPosition::to_bits);
        while self.node.streams().slots(self.replica).contains(slot) {
            let mut sample = Vec::new();
            // Only the replica can name the keys that this node has evicted.
            if let Some(from) = replica_next {
                let response = self
                    .call(&RpcRequest::SampleKeys {
                        slot: slot.number(),
                        from,
                    })
                    .await?;
                let RpcResponse::KeySample { names, next } = response else {
                    return None;
                };
                sample = names;
                replica_next = next;
            }
            if let Some(from) = own_next {
                own_next = sample_keys(self.node.hub(), slot, from, &mut sample).await;
            }
            self.send_differing_keys(slot, sample).await?;
            if own_next.is_none() && replica_next.is_none() {
                break;
            }
        }
        Some(())
    }

    async fn send_differing_keys(&mut self, slot: Slot, mut names: Vec<Vec<u8>>) -> Option<()> {
        // A sample has only the start of such a name, so its key can be neither compared nor
        // deleted.
        if names.iter().any(|name| name.len() > SAMPLED_NAME_MAX) {
            self.unrepaired.insert(slot);
            names.retain(|name| name.len() <= SAMPLED_NAME_MAX);
        }
        names.sort_unstable();
        names.dedup();
        let hub = Arc::clone(self.node.hub());
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let request = RpcRequest::KeyChecksums {
            slot: slot.number(),
            names: names.clone(),
            seed,
        };
        let theirs = self.call_for_checksums(&request).await?;
        let own = key_checksums(&hub, slot, &names, seed).await.sums;
        for (name, (own, theirs)) in names.iter().zip(own.into_iter().zip(theirs)) {
            if own != theirs {
                // The log gets the present state of the key, so a write since the checksum does no
                // harm.
                self.cost += with_db(&hub, slot, |db| CopyRepair::new(db).log_again(name)).await;
            }
        }
        if self.cost >= REPAIR_BATCH_KEYS {
            self.wait_for_replica().await?;
        }
        Some(())
    }

    /// Waits until the replica has applied the changes until now.
    async fn wait_for_replica(&mut self) -> Option<()> {
        self.cost = 0;
        let streams = self.node.streams();
        let positions =
            streams.log_positions(&self.slots.intersection(&streams.slots(self.replica)));
        streams.flush();
        let waiting = async {
            while !streams.has_applied(self.replica, &positions) {
                sleep(APPLIED_CHECK).await;
            }
        };
        timeout(REPAIR_TIMEOUT, waiting).await.ok()
    }

    async fn call_for_checksums(&self, request: &RpcRequest) -> Option<Vec<u64>> {
        let RpcResponse::Checksums(sums) = self.call(request).await? else {
            return None;
        };
        Some(sums)
    }

    async fn call(&self, request: &RpcRequest) -> Option<RpcResponse> {
        let reply = self
            .node
            .rpc()
            .call_bulk(self.replica.id, request, &[], REPAIR_TIMEOUT)
            .await;
        reply.ok().map(|reply| reply.response)
    }
}
