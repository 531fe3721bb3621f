//! Steps of the wall clock. Each node removes expired keys by its own clock, so after a step the expirations of its slots
//! differ from those of their replicas, and so do those of its copies.
//!
//! A step is no failure: the replicas stay in sync, because a copy with shifted TTLs is better than none. The node announces
//! the step by gossip, and the primaries repair the copies through their logs:
//! 1. They send each key with a TTL again. The replica converts its times by the present clocks (R10).
//! 2. They compare the replica's keys, because it still has those that the step has ended at the primary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::slot::Slot;
use crate::cluster::id::{NodeId, NodeProcess};
use crate::cluster::slot_set::SlotSet;
use crate::peer::node::Node;
use crate::peer::replication::checksum::{
    checksums, digest_seed, key_checksums, next_slots, sampled_slots, with_db,
};
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::peer::task_yield::yield_to_others;
use crate::peer::tick;
use crate::peer::transport::threads::run_on;
use crate::store::index::ScanPosition;

/// Longest time between two checks.
const CHECK_MS: u64 = tick::TICK_MS;
/// A smaller change against the boot clock is no step. NTP corrects such errors gradually.
const STEP_MIN_MS: i64 = 500;
/// Time for which a step is announced. Slots that change their primary in this time are repaired, too.
const RECENT_MS: u64 = 300_000;
/// Time between two searches for copies to repair, while a step is recent.
const REPAIR_PERIOD_MS: u64 = 250;
/// Cost in keys, about 1 MB, after which the repair waits for the replica. So it adds little to the backlog.
const BATCH_KEYS: usize = 2_048;
/// Time between two checks whether the replica has a batch.
const APPLIED_CHECK_MS: u64 = 5;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Watches the wall clock and repairs copies, as long as the node runs.
pub async fn run(node: Arc<Node>) {
    tokio::join!(biased; announce_steps(&node), repair_copies(&node));
}

/// Whether the copies at a replica may differ from the slots of this node because of a step.
pub fn is_recent(node: &Node, replica: NodeProcess) -> bool {
    recent_steps(node, replica) != [0, 0]
}

/// The numbers of the recent steps of this node and of a replica; 0 for none.
fn recent_steps(node: &Node, replica: NodeProcess) -> [u64; 2] {
    let view = node.gossip().view().borrow().clone();
    let step = |id: NodeId| view.peers.get(&id).and_then(|peer| peer.metadata.clock_step).unwrap_or(0);
    [node.id(), replica.id].map(step)
}

async fn announce_steps(node: &Node) {
    let offset_ms = || node.clock().wall_ms().cast_signed() - node.now_ms().cast_signed();
    let mut known_ms = offset_ms();
    let mut steps = 0;
    let mut recent_until_ms = None;
    loop {
        tick::within_ms(CHECK_MS).await;
        let step_ms = offset_ms() - known_ms;
        known_ms += step_ms;
        if step_ms.abs() >= STEP_MIN_MS {
            tracing::warn!(
                "the clock has changed by {step_ms} ms; the TTLs of the copies are being repaired"
            );
            steps += 1;
            recent_until_ms = Some(node.now_ms() + RECENT_MS);
            node.gossip().update_metadata(|metadata| metadata.clock_step = Some(steps));
        } else if recent_until_ms.take_if(|until_ms| node.now_ms() >= *until_ms).is_some() {
            node.gossip().update_metadata(|metadata| metadata.clock_step = Some(0));
        }
    }
}

async fn repair_copies(node: &Arc<Node>) {
    let mut view = node.gossip().view();
    // For each replica, the steps after which these slots were repaired.
    let mut repaired: BTreeMap<NodeProcess, ([u64; 2], SlotSet)> = BTreeMap::new();
    loop {
        let has_step =
            view.wait_for(|view| view.alive().any(|peer| peer.metadata.clock_step > Some(0))).await.is_ok();
        if !has_step {
            return;
        }
        let replicas = node.streams().replicas();
        repaired.retain(|replica, (steps, _)| {
            replicas.contains(replica) && *steps == recent_steps(node, *replica)
        });
        for replica in replicas.into_iter().filter(|replica| is_recent(node, *replica)) {
            let (_, done) =
                repaired.entry(replica).or_insert((recent_steps(node, replica), SlotSet::default()));
            let slots = node.streams().slots(replica);
            let repair = Repair { node: Arc::clone(node), replica, slots: slots.without(done), cost: 0 };
            if !repair.slots.is_empty()
                && run_on(node.threads().sending(replica.id), repair.run()).await.is_some()
            {
                *done = slots;
            }
        }
        sleep(Duration::from_millis(REPAIR_PERIOD_MS)).await;
    }
}

/// The repair of a replica's copies. Its methods return `None` if the replica does not respond in time.
struct Repair {
    node: Arc<Node>,
    replica: NodeProcess,
    slots: SlotSet,
    /// Cost of the keys that were logged since the last wait for the replica.
    cost: usize,
}

impl Repair {
    async fn run(mut self) -> Option<()> {
        let mut left = self.slots.clone();
        for slot in left.iter().collect::<Vec<Slot>>() {
            self.send_expiring_keys(slot).await?;
        }
        self.wait_for_replica().await?;
        while !left.is_empty() {
            let slots = next_slots(self.node.hub(), &left);
            for slot in self.differing_slots(&slots).await? {
                self.send_differing_keys(slot).await?;
            }
            left = left.without(&slots);
        }
        Some(())
    }

    async fn send_expiring_keys(&mut self, slot: Slot) -> Option<()> {
        let number = self.node.hub().keyspace.shard_map().slot_in_shard(slot);
        let mut next = Some(ScanPosition::default());
        while let Some(from) = next {
            let cost = &mut self.cost;
            next = with_db(self.node.hub(), slot, |db| db.log_expiring_step(number, from, cost)).await;
            if self.cost >= BATCH_KEYS {
                self.wait_for_replica().await?;
            } else if next.is_some() {
                yield_to_others().await;
            }
        }
        Some(())
    }

    /// The slots whose checksums differ, or would take too long. Writes in progress cause differences, too, which only
    /// cost a needless comparison.
    async fn differing_slots(&self, slots: &SlotSet) -> Option<Vec<Slot>> {
        let sampled = sampled_slots(self.node.hub(), slots);
        let small = slots.without(&sampled);
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let theirs =
            self.call_for_checksums(&RpcRequest::Checksums { slots: small.to_ranges(), seed }).await?;
        let own = checksums(self.node.hub(), &small, seed).await;
        let differing =
            small.iter().zip(own.into_iter().zip(theirs)).filter(|(_, (own, theirs))| own != theirs);
        Some(differing.map(|(slot, _)| slot).chain(sampled.iter()).collect())
    }

    async fn send_differing_keys(&mut self, slot: Slot) -> Option<()> {
        let hub = Arc::clone(self.node.hub());
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let mut position = Some(ScanPosition::default().to_bits());
        while let Some(from) = position {
            let sample = self.call(&RpcRequest::SampleKeys { slot: slot.number(), from }).await?;
            let RpcResponse::KeySample { names, next } = sample else { return None };
            let request = RpcRequest::KeyChecksums { slot: slot.number(), names: names.clone(), seed };
            let theirs = self.call_for_checksums(&request).await?;
            let own = key_checksums(&hub, slot, &names, seed).await;
            for (name, (own, theirs)) in names.iter().zip(own.into_iter().zip(theirs)) {
                if own != theirs {
                    self.cost += with_db(&hub, slot, |db| db.log_again(name)).await;
                }
            }
            if self.cost >= BATCH_KEYS {
                self.wait_for_replica().await?;
            }
            position = next;
        }
        Some(())
    }

    /// Waits until the replica has applied the changes until now.
    async fn wait_for_replica(&mut self) -> Option<()> {
        self.cost = 0;
        let streams = self.node.streams();
        let positions = streams.log_positions(&self.slots.intersection(&streams.slots(self.replica)));
        self.node.hub().replication.flush_requests().notify_one();
        let waiting = async {
            while !streams.has_applied(self.replica, &positions) {
                sleep(Duration::from_millis(APPLIED_CHECK_MS)).await;
            }
        };
        timeout(RESPONSE_TIMEOUT, waiting).await.ok()
    }

    async fn call_for_checksums(&self, request: &RpcRequest) -> Option<Vec<u64>> {
        let RpcResponse::Checksums(sums) = self.call(request).await? else { return None };
        Some(sums)
    }

    async fn call(&self, request: &RpcRequest) -> Option<RpcResponse> {
        let reply = self.node.rpc().call_bulk(self.replica.id, request, &[], RESPONSE_TIMEOUT).await;
        reply.ok().map(|reply| reply.response)
    }
}
