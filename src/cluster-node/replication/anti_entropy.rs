//! Anti-entropy: a primary compares the checksums of its slots with those of its replicas, some
//! slots at a time.
//!
//! Only slots without writes during the comparison count. A key expires a little later at a
//! replica, so checksums may differ by chance. A replica has diverged if the *same* difference is
//! still there after two leases. It then leaves the in-sync members, so that it cannot be promoted,
//! and a new first copy repairs the slot.
//!
//! A database or a large hash slot may never be without writes, and its checksum would take
//! seconds. So it is compared in samples of its keys. There, only keys without writes during the
//! comparison count.
//!
//! All this takes at most 0.5 % of a core on each node: half as a primary, and half as a replica.
//! In a *round*, the primary compares one *portion* with each replica, either some slots or one
//! sample. It then pauses in proportion to the [cost](larder_store::replication::digest). The cost
//! is counted and not timed, so a stall does not stretch the pause, and a simulation repeats it.
//!
//! After a restart or a step of a clock, differences are expected. A [repair](super::repair) then
//! sends them through the log, and the replica stays in sync. A repair makes no pauses.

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
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::Member;
use larder_hub::cluster::counters::increment;
use larder_store::index::ScanPosition;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::replication::digest::SAMPLED_NAME_MAX;
use larder_store::shard_set::ShardSet;

/// Pause for each byte of cost, for each other member. Such a byte counts as 8 ns on either node:
/// compressed text, the dearest measured, takes 5. Each of a node's two roles may have 1/400 of a
/// core.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(8 * 400);
/// Shortest pause. A round wakes the replicas, so a small cache does not use its whole budget.
const PAUSE_MIN: Duration = Duration::from_secs(4);
/// Cost in keys, about 1 MB, of the slots in a portion. Larger ones would keep the budget only
/// over minutes, and delay the replicas' changes in between.
const PORTION_KEYS: usize = 2_048;
/// Cost of a portion beyond its checksums: the choice of the slots, the requests and the wake-ups.
const PORTION_COST_BYTES: usize = 256 * 1024;
/// A name of a sample is listed, sorted and sent twice. That costs this much, and this many times
/// its length.
const NAME_COST_BYTES: usize = 256;
const NAME_COST_FACTOR: usize = 4;
/// Time in which the replica applies the last changes.
const SETTLE: Duration = Duration::from_millis(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Compares all replicated slots of this node, over and over.
pub async fn run(node: Arc<Node>) {
    let mut rounds = Rounds::new(&node);
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        pause = rounds.run_next().await;
    }
}

/// The comparisons of a primary with all its replicas.
pub struct Rounds<'a> {
    node: &'a Node,
    passes: BTreeMap<NodeProcess, Pass<'a>>,
}

impl<'a> Rounds<'a> {
    /// Begins with the first slots.
    pub fn new(node: &'a Node) -> Self {
        Self {
            node,
            passes: BTreeMap::new(),
        }
    }

    /// Compares one portion with each replica. Returns the pause that must follow.
    pub async fn run_next(&mut self) -> Duration {
        let node = self.node;
        let replicas = node.streams().replicas();
        self.passes.retain(|replica, _| replicas.contains(replica));

        let table = node.ownership().table();
        let mut pairs = replicas.len();
        let mut highest_cost_bytes = 0;
        for replica in replicas {
            let copies = table.in_sync_slots(replica.id);
            let is_primary = |member: &&Member| table.owned_slots(member.id).intersects(&copies);
            pairs = pairs.max(table.present().filter(is_primary).count());

            let pass = self.passes.entry(replica).or_default();
            highest_cost_bytes = highest_cost_bytes.max(pass.verify_next(node, replica).await);
        }
        pause_after(highest_cost_bytes, pairs)
    }
}

/// The pause after a round whose dearest portion had this cost. `pairs` is the number of this
/// node's replicas, or of a replica's primaries if that is higher. These know nothing of each
/// other's rounds, so each has an equal share.
fn pause_after(cost_bytes: usize, pairs: usize) -> Duration {
    let pairs = pairs.max(1);
    PAUSE_MIN.max(PAUSE_PER_BYTE.mul_f64((PORTION_COST_BYTES + cost_bytes) as f64 * pairs as f64))
}

/// The progress of the comparison with one replica.
#[derive(Default)]
struct Pass<'a> {
    /// The slots that it has yet to reach.
    left: SlotSet,
    /// The slots that it has reached, and whose samples come before the further slots.
    samplers: Vec<KeySampler<'a>>,
}

impl<'a> Pass<'a> {
    /// Compares the next portion, and begins again after the last one. Returns the cost in bytes.
    async fn verify_next(&mut self, node: &'a Node, replica: NodeProcess) -> usize {
        if let Some(mut sampler) = self.samplers.pop() {
            let has_more = sampler.verify_next().await;
            let cost_bytes = std::mem::take(&mut sampler.cost_bytes);
            if has_more {
                self.samplers.push(sampler);
            }
            return cost_bytes;
        }

        let replicated = node.streams().slots(replica);
        self.left = self.left.intersection(&replicated);
        if self.left.is_empty() {
            self.left = replicated;
        }

        let slots = next_slots(node.hub(), &self.left, PORTION_KEYS);
        self.left = self.left.without(&slots);
        let sampled = sampled_slots(node.hub(), &slots);
        for slot in sampled.iter() {
            self.samplers.push(KeySampler::new(node, replica, slot));
        }
        verify(node, replica, &slots.without(&sampled)).await
    }
}

/// Compares slots with a replica, and ends its copies of those that have diverged. Returns the cost
/// in bytes.
pub async fn verify(node: &Node, replica: NodeProcess, slots: &SlotSet) -> usize {
    let mut cost_bytes = 0;
    let first = differences(node, replica, slots, &mut cost_bytes).await;
    if first.is_empty() {
        return cost_bytes;
    }

    // A replica removes expired keys with a delay. A difference that lasts twice as long has
    // another cause.
    sleep(2 * node.local().patience()).await;
    let suspects = first.keys().copied().collect();
    let second = differences(node, replica, &suspects, &mut cost_bytes).await;
    let diverged: SlotSet = first
        .keys()
        .copied()
        .filter(|slot| first.get(slot) == second.get(slot))
        .collect();
    replace_copies(node, replica, &diverged);
    cost_bytes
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
/// Adds their cost to `cost_bytes`.
async fn differences(
    node: &Node,
    replica: NodeProcess,
    slots: &SlotSet,
    cost_bytes: &mut usize,
) -> BTreeMap<Slot, u64> {
    let streams = node.streams();
    let seed = digest_seed(node.id(), node.incarnation());
    let in_sync = slots.intersection(&attached_slots(node, replica));

    // The checksums of a slot are comparable only if it does not change in between, so its last
    // change is noted first.
    let before: Vec<(Slot, ChangesetNumber)> = in_sync
        .iter()
        .filter_map(|slot| Some((slot, last_change(node, slot)?)))
        .collect();
    let at_rest = || -> SlotSet {
        let unchanged = before
            .iter()
            .filter(|(slot, changeset)| last_change(node, *slot) == Some(*changeset));
        unchanged.map(|(slot, _)| *slot).collect()
    };

    // Changes that are still on their way would show as differences, so the replica must have
    // applied them before it computes its checksums.
    let mut positions = vec![ChangesetNumber::START; node.hub().keyspace.shards()];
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
    let response = node.rpc().ask(replica.id, &request, RESPONSE_TIMEOUT).await;

    // Without a response, the replica may have done its work all the same, and only the own
    // checksums tell the cost.
    let own = checksums(node.hub(), slots, seed).await;
    *cost_bytes += own.cost_bytes;
    let Ok(RpcResponse::Checksums(theirs)) = response else {
        return BTreeMap::new();
    };

    // The two nodes have computed their checksums at different times, so a write or a lost copy in
    // between explains a difference.
    let valid = at_rest().intersection(&streams.slots(replica));
    let difference = |(slot, (own, theirs)): (Slot, (u64, u64))| {
        (valid.contains(slot) && own != theirs).then(|| (slot, own.wrapping_sub(theirs)))
    };
    slots
        .iter()
        .zip(own.sums.into_iter().zip(theirs))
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
fn last_change(node: &Node, slot: Slot) -> Option<ChangesetNumber> {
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
    /// The cost of the samples for which no pause has been made yet.
    cost_bytes: usize,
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
            cost_bytes: 0,
        }
    }

    /// Compares the next sample, and ends the replica's copy if it has diverged. Returns whether
    /// samples are left.
    pub async fn verify_next(&mut self) -> bool {
        let names = self.next_names().await;
        let suspects = self.differences(names).await;
        if !suspects.is_empty() && self.confirm(suspects).await {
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
        for name in &sample {
            self.cost_bytes += NAME_COST_BYTES + NAME_COST_FACTOR * name.len();
        }

        sample.retain(|name| name.len() <= SAMPLED_NAME_MAX);
        sample.sort_unstable();
        sample.dedup();
        sample
    }

    /// Whether a key keeps its difference for two leases without a write. Equal checksums would not
    /// show that there was no write: a lock has the same value whenever it is taken. So the keys
    /// are watched.
    async fn confirm(&mut self, suspects: Vec<KeyDifference>) -> bool {
        let hub = self.node.hub();
        let flags: BTreeMap<Vec<u8>, Arc<AtomicBool>> = suspects
            .into_iter()
            .map(|suspect| (suspect.name, Arc::default()))
            .collect();

        // A write explains a difference, so the keys are watched before they are compared.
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
    async fn differences(&mut self, names: Vec<Vec<u8>>) -> Vec<KeyDifference> {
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
        let response = self.call(&request).await;
        let own = key_checksums(self.node.hub(), self.slot, &names, seed).await;
        self.cost_bytes += own.cost_bytes;
        let Some(RpcResponse::Checksums(theirs)) = response else {
            return Vec::new();
        };

        // The replica may have dropped its copy while it computed the checksums.
        if !self.is_in_sync() {
            return Vec::new();
        }
        let compared = names.into_iter().zip(own.sums.into_iter().zip(theirs));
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::pause_after;

    #[test]
    fn a_replica_of_all_other_members_stays_within_its_budget() {
        for members in [2, 3, 16, 1_000] {
            for cost_bytes in [0, 1 << 20, 512 << 20] {
                let work = Duration::from_nanos(8 * cost_bytes as u64 * (members as u64 - 1));
                assert!(
                    work <= pause_after(cost_bytes, members - 1) / 400,
                    "{members} members, {cost_bytes} bytes"
                );
            }
        }
    }
}
