//! Anti-entropy: a primary compares the checksums of its slots with those of its replicas, some
//! slots at a time.
//!
//! Only slots without writes during the comparison count. A key expires a little later at a
//! replica, so checksums may differ by chance. A replica has diverged if the *same* difference is
//! still there after two leases. It then leaves the in-sync members, so that it cannot be promoted,
//! and a new first copy repairs the slot.
//!
//! A database or a large hash slot may never be without writes, and its checksum would take
//! seconds. So it is compared in samples of its keys, one each second. There, only keys without
//! writes during the comparison count.
//!
//! After a restart or a step of a clock, differences are expected. A [repair](super::repair) then
//! sends them through the log, and the replica stays in sync.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Node;
use crate::replication::checksum::{
    checksums, digest_seed, key_checksums, next_slots, sample_keys, sampled_slots, with_db,
};
use crate::replication::clock_steps;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::task_yield::wait_for_shards;
use larder_base::slot::Slot;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_hub::cluster::counters::increment;
use larder_store::index::ScanPosition;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::digest::SAMPLED_NAME_MAX;

/// Time between two samples.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
/// Time between two comparisons of small slots. Each one wakes both nodes, so they are few and
/// large.
const PERIOD: Duration = Duration::from_secs(4);
/// Time between two passes over the slots that are compared in samples.
const BETWEEN_PASSES: Duration = Duration::from_secs(60);
/// Time in which the replica applies the last changes.
const SETTLE: Duration = Duration::from_millis(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Compares all replicated slots of this node, over and over.
pub async fn run(node: Arc<Node>) {
    tokio::join!(compare_small_slots(&node), compare_sampled_slots(&node));
}

async fn compare_small_slots(node: &Node) {
    loop {
        sleep(PERIOD).await;
        for replica in node.streams().replicas() {
            let mut left = node.streams().slots(replica);
            while !left.is_empty() {
                let slots = next_slots(node.hub(), &left);
                verify(
                    node,
                    replica,
                    &slots.without(&sampled_slots(node.hub(), &slots)),
                )
                .await;
                sleep(PERIOD).await;
                left = left
                    .without(&slots)
                    .intersection(&node.streams().slots(replica));
            }
        }
    }
}

async fn compare_sampled_slots(node: &Node) {
    loop {
        sleep(BETWEEN_PASSES).await;
        for replica in node.streams().replicas() {
            for slot in sampled_slots(node.hub(), &node.streams().slots(replica))
                .iter()
                .collect::<Vec<Slot>>()
            {
                let mut sampler = KeySampler::new(node, replica, slot);
                while sampler.verify_next().await {
                    sleep(SAMPLE_PERIOD).await;
                }
            }
        }
    }
}

/// Compares slots with a replica, and ends its copies of those that have diverged.
pub async fn verify(node: &Node, replica: NodeProcess, slots: &SlotSet) {
    let first = differences(node, replica, slots).await;
    if first.is_empty() {
        return;
    }
    // A replica removes expired keys with a delay. A difference that lasts twice as long has
    // another cause.
    sleep(2 * node.local().patience()).await;
    let second = differences(node, replica, &first.keys().copied().collect()).await;
    let diverged: SlotSet = first
        .keys()
        .copied()
        .filter(|slot| first.get(slot) == second.get(slot))
        .collect();
    replace_copies(node, replica, &diverged);
}

/// Reports that copies have diverged, and ends them.
fn replace_copies(node: &Node, replica: NodeProcess, diverged: &SlotSet) {
    // Keys expire at different times then, until they are repaired.
    if clock_steps::is_recent(node, replica) {
        return;
    }
    // This comes first, so that the copies pass no further checkpoint.
    node.streams().remove_slots(replica, diverged);
    for slot in diverged.iter() {
        increment(&node.hub().cluster.counters.diverged_slots);
        // No journal need know of the difference.
        node.hub().keyspace.forget_journals([slot]);
        tracing::error!(
            "the copy of slot {} on node {} has diverged and is being replaced; please report this",
            slot.number(),
            replica.id.short()
        );
    }
}

/// The differences between the checksums, for the in-sync slots that have one and were at rest.
async fn differences(node: &Node, replica: NodeProcess, slots: &SlotSet) -> BTreeMap<Slot, u64> {
    let streams = node.streams();
    let seed = digest_seed(node.id(), node.incarnation());
    let in_sync = slots.intersection(&attached_slots(node, replica));
    let before: Vec<(Slot, u64)> = in_sync
        .iter()
        .filter_map(|slot| Some((slot, last_change(node, slot)?)))
        .collect();
    let at_rest = || -> SlotSet {
        let unchanged = before
            .iter()
            .filter(|(slot, changeset)| last_change(node, *slot) == Some(*changeset));
        unchanged.map(|(slot, _)| *slot).collect()
    };
    let mut positions = vec![0; node.hub().keyspace.shards()];
    for (slot, changeset) in &before {
        let position = &mut positions[node.hub().keyspace.shard_map().shard_of(*slot)];
        *position = (*changeset).max(*position);
    }
    sleep(SETTLE).await;
    // Checksums of slots that have changed since cannot be compared, so a busy node computes few.
    let slots = &at_rest();
    if slots.is_empty() || !streams.has_applied(replica, &positions) {
        return BTreeMap::new();
    }
    let request = RpcRequest::Checksums {
        slots: slots.to_ranges(),
        seed,
    };
    let reply = node
        .rpc()
        .call(replica.id, &request, &[], RESPONSE_TIMEOUT)
        .await;
    let Ok(RpcResponse::Checksums(theirs)) = reply.map(|reply| reply.response) else {
        return BTreeMap::new();
    };
    let own = checksums(node.hub(), slots, seed).await;
    // The two nodes have computed their checksums at different times, so a write or a lost copy in
    // between explains a difference.
    let valid = at_rest().intersection(&streams.slots(replica));
    let difference = |(slot, (own, theirs)): (Slot, (u64, u64))| {
        (valid.contains(slot) && own != theirs).then(|| (slot, own.wrapping_sub(theirs)))
    };
    slots
        .iter()
        .zip(own.into_iter().zip(theirs))
        .filter_map(difference)
        .collect()
}

/// The slots in which a replica is in sync and follows the changes. A detached copy may differ
/// until its repair has ended.
fn attached_slots(node: &Node, replica: NodeProcess) -> SlotSet {
    let streamed = node
        .streams()
        .slots(replica)
        .intersection(&node.streams().counted_slots(replica));
    streamed.intersection(&node.ownership().table().in_sync_slots(replica.id))
}

/// The changeset with the last change of a slot; `None` while a command holds its shard.
fn last_change(node: &Node, slot: Slot) -> Option<u64> {
    let keyspace = &node.hub().keyspace;
    let shard_map = node.hub().keyspace.shard_map();
    keyspace
        .try_lock(shard_map.shard_of(slot))?
        .last_change(shard_map.slot_in_shard(slot))
}

/// One pass over the keys of a slot, in samples. Both nodes contribute names, because either may
/// lack a key.
pub struct KeySampler<'a> {
    node: &'a Node,
    replica: NodeProcess,
    slot: Slot,
    /// Positions of the next sample here and at the replica; `None` after the last one.
    own_next: Option<ScanPosition>,
    replica_next: Option<u64>,
}

/// The checksums that a key has at this node and at the replica.
#[derive(PartialEq, Eq)]
struct KeyDifference {
    name: Vec<u8>,
    own: u64,
    theirs: u64,
}

impl<'a> KeySampler<'a> {
    /// Begins with the first keys.
    pub fn new(node: &'a Node, replica: NodeProcess, slot: Slot) -> Self {
        let first = ScanPosition::default();
        Self {
            node,
            replica,
            slot,
            own_next: Some(first),
            replica_next: Some(first.to_bits()),
        }
    }

    /// Compares the next sample, and ends the replica's copy if it has diverged. Returns whether
    /// samples are left.
    pub async fn verify_next(&mut self) -> bool {
        let names = self.next_names().await;
        let suspects = self.differences(names).await;
        if !suspects.is_empty() && self.is_confirmed(suspects).await {
            replace_copies(self.node, self.replica, &SlotSet::from_iter([self.slot]));
        }
        self.is_in_sync() && (self.own_next.is_some() || self.replica_next.is_some())
    }

    async fn next_names(&mut self) -> Vec<Vec<u8>> {
        let mut sample = Vec::new();
        if let Some(from) = self.replica_next.take()
            && let Some(RpcResponse::KeySample { names, next }) = self
                .call(&RpcRequest::SampleKeys {
                    slot: self.slot.number(),
                    from,
                })
                .await
        {
            sample = names;
            self.replica_next = next;
        }
        if let Some(from) = self.own_next {
            self.own_next = sample_keys(self.node.hub(), self.slot, from, &mut sample).await;
        }
        sample.retain(|name| name.len() <= SAMPLED_NAME_MAX);
        sample.sort_unstable();
        sample.dedup();
        sample
    }

    /// Whether a key keeps its difference for two leases without a write. Equal checksums would not
    /// show that there was no write: a lock has the same value whenever it is taken. So the keys
    /// are watched.
    async fn is_confirmed(&self, suspects: Vec<KeyDifference>) -> bool {
        let hub = self.node.hub();
        let flags: BTreeMap<Vec<u8>, Arc<AtomicBool>> = suspects
            .into_iter()
            .map(|suspect| (suspect.name, Arc::default()))
            .collect();
        for (name, flag) in &flags {
            with_db(hub, self.slot, |db| {
                db.observers_mut().watch(name, Arc::clone(flag))
            })
            .await;
        }
        let is_at_rest = |name: &Vec<u8>| !flags[name].load(Ordering::Relaxed);
        let at_rest = || {
            flags
                .keys()
                .filter(|name| is_at_rest(name))
                .cloned()
                .collect()
        };
        let first = self.differences(at_rest()).await;
        let mut second = Vec::new();
        if first.iter().any(|difference| is_at_rest(&difference.name)) {
            sleep(2 * self.node.local().patience()).await;
            second = self.differences(at_rest()).await;
        }
        for (name, flag) in &flags {
            with_db(hub, self.slot, |db| db.observers_mut().unwatch(name, flag)).await;
        }
        second
            .iter()
            .any(|difference| is_at_rest(&difference.name) && first.contains(difference))
    }

    /// The keys whose checksums differ once the replica has the changes until now; none if the
    /// replica lags.
    async fn differences(&self, names: Vec<Vec<u8>>) -> Vec<KeyDifference> {
        let keyspace = &self.node.hub().keyspace;
        wait_for_shards(
            keyspace,
            ShardSet::of(keyspace.shard_map().shard_of(self.slot)),
        )
        .await;
        let positions = self
            .node
            .streams()
            .log_positions(&SlotSet::from_iter([self.slot]));
        sleep(SETTLE).await;
        if names.is_empty() || !self.node.streams().has_applied(self.replica, &positions) {
            return Vec::new();
        }
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let request = RpcRequest::KeyChecksums {
            slot: self.slot.number(),
            names: names.clone(),
            seed,
        };
        let Some(RpcResponse::Checksums(theirs)) = self.call(&request).await else {
            return Vec::new();
        };
        let own = key_checksums(self.node.hub(), self.slot, &names, seed).await;
        // The replica may have dropped its copy while it computed the checksums.
        if !self.is_in_sync() {
            return Vec::new();
        }
        let compared = names.into_iter().zip(own.into_iter().zip(theirs));
        let different = compared.filter(|(_, (own, theirs))| own != theirs);
        different
            .map(|(name, (own, theirs))| KeyDifference { name, own, theirs })
            .collect()
    }

    fn is_in_sync(&self) -> bool {
        attached_slots(self.node, self.replica).contains(self.slot)
    }

    async fn call(&self, request: &RpcRequest) -> Option<RpcResponse> {
        let reply = self
            .node
            .rpc()
            .call_bulk(self.replica.id, request, &[], RESPONSE_TIMEOUT)
            .await;
        reply.ok().map(|reply| reply.response)
    }
}
