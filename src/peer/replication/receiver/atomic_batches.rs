//! Applies the atomic batches of a primary, on several threads if they are long.
//!
//! Only the atomic batches of one shard of the primary have an order, and no batch spans two of its
//! shards. So the batches are grouped by that shard, and the groups run side by side.
//! The numbers of shards and threads may differ between nodes.

use std::slice;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::replication::changesets;
use crate::slots::claim::Claim;
use crate::slots::ownership::SlotOwnership;
use crate::task_yield::{run_blocking, wait_for_shards, wait_for_training, yield_to_others};
use crate::transport::threads::{NodeThreads, task_result};
use larder_cluster::id::NodeId;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::memory::clients::ArrivingChange;
use larder_store::transfer::incoming::{ApplyError, IncomingSlots, LostKey, RECORDS_PER_STEP};
use larder_store::transfer::record::Record;

/// Bytes of changes that are worth a further thread: some 50 µs of work.
const BYTES_PER_GROUP_MIN: usize = 4 * 1024;
/// Steps that run without a pause. Each holds the lock of one shard, for some 20 µs.
const STEPS_PER_TURN: usize = 8;

/// Changes that are applied together.
pub(super) struct AtomicBatch {
    /// The shard of the primary, and the number of the atomic batch's last changeset there.
    pub shard: u8,
    pub changeset: u64,
    /// Each has whole changes only.
    pub chunks: Vec<Bytes>,
    /// Counts those of a long batch until it is applied.
    pub _memory: ArrivingChange,
    /// The wall clocks of the primary and of this node at the last message of the atomic batch.
    pub primary_ms: u64,
    pub received_ms: u64,
}

/// The result of a group of atomic batches.
#[derive(Default)]
pub(super) struct Outcome {
    /// The atomic batches that were applied, in order: shards and changesets.
    pub applied: Vec<(u8, u64)>,
    /// Keys that the primary must send as a whole.
    pub lost_keys: Vec<LostKey>,
    /// Why the other atomic batches were not applied.
    pub error: Option<BatchError>,
}

/// Why an atomic batch was not applied.
pub(super) enum BatchError {
    Undecodable,
    /// This node has no complete copy of some of these slots, or may not change it now.
    Unclaimed(Box<SlotSet>),
    /// The copies of the atomic batch's slots have ended.
    Apply(ApplyError),
}

/// Applies the atomic batches of one primary.
#[derive(Clone)]
pub(super) struct Applier {
    pub hub: Arc<Hub>,
    pub ownership: Arc<SlotOwnership>,
    pub primary: NodeId,
}

impl Applier {
    /// Applies atomic batches, and returns the outcome of each group when all have ended.
    pub(crate) async fn apply(
        &self,
        threads: &NodeThreads,
        batches: Vec<AtomicBatch>,
    ) -> Vec<Outcome> {
        let bytes: usize = batches
            .iter()
            .flat_map(|batch| &batch.chunks)
            .map(Bytes::len)
            .sum();
        let count = (bytes / BYTES_PER_GROUP_MIN).clamp(1, threads.count());
        // All batches of a shard go to the same group, which keeps their order.
        let mut groups: Vec<Vec<AtomicBatch>> = (0..count).map(|_| Vec::new()).collect();
        for batch in batches {
            groups[usize::from(batch.shard) % count].push(batch);
        }

        let mut outcomes = Vec::new();
        let mut tasks = Vec::new();
        for (number, group) in groups
            .into_iter()
            .enumerate()
            .filter(|(_, group)| !group.is_empty())
        {
            let applying = self.clone().apply_group(group);
            if count == 1 {
                outcomes.push(applying.await);
            } else {
                // The first thread also seals, so it is the last one to get a group.
                tasks.push(threads.replication(number + 1).spawn(applying));
            }
        }

        for task in tasks {
            outcomes.push(task_result(task.await).await);
        }
        outcomes
    }

    async fn apply_group(self, batches: Vec<AtomicBatch>) -> Outcome {
        let mut outcome = Outcome::default();
        outcome.error = self.apply_in_order(batches, &mut outcome).await.err();
        outcome
    }

    /// Applies atomic batches until one fails. Applies none if one has changes of foreign slots.
    async fn apply_in_order(
        &self,
        batches: Vec<AtomicBatch>,
        outcome: &mut Outcome,
    ) -> Result<(), BatchError> {
        let all = slots_of(&batches)?;
        // The claim keeps this node from taking the slots over in the middle of an atomic batch.
        let claim = self
            .ownership
            .claim(self.primary, &all, |copies| all.is_subset(&copies.complete));
        let claim = claim.ok_or_else(|| BatchError::Unclaimed(Box::new(all)))?;

        let mut pace = Pace::default();
        for batch in batches {
            let slots = slots_of(slice::from_ref(&batch))?;
            let position = (batch.shard, batch.changeset);
            let lost_keys = self.apply_batch(&claim, batch, &slots, &mut pace).await;
            // A part of the atomic batch may be applied, so these copies must never be served.
            if matches!(lost_keys, Err(BatchError::Apply(_))) {
                self.ownership.discard_copies(&slots);
            }
            outcome.lost_keys.extend(lost_keys?);
            outcome.applied.push(position);
        }
        Ok(())
    }

    /// Applies an atomic batch with changes of these slots, and returns its lost keys. Each chunk
    /// is freed once it is applied.
    async fn apply_batch(
        &self,
        claim: &Claim,
        batch: AtomicBatch,
        slots: &SlotSet,
        pace: &mut Pace,
    ) -> Result<Vec<LostKey>, BatchError> {
        let keyspace = &self.hub.keyspace;
        let mut incoming = IncomingSlots::of_hidden(slots.iter());
        incoming.set_clock_offset(batch.primary_ms, batch.received_ms);

        let shards = keyspace.shard_map().shards_of(slots.iter());
        wait_for_training(keyspace).await;
        wait_for_shards(keyspace, shards).await;
        let changed = changed_slots(&batch);

        let is_split = batch.chunks.len() > 1;
        let mut in_steps = None;
        for chunk in batch.chunks {
            let mut records = Vec::with_capacity(chunk.len());
            let mut changes = 0;
            for (_, change) in changesets::changes(&chunk).flatten() {
                records.extend_from_slice(change);
                changes += 1;
            }
            self.hub
                .process
                .resident
                .count_incoming(keyspace, records.len());

            let is_short = !is_split && changes <= RECORDS_PER_STEP;
            let now_ms = self.hub.clock.wall_ms();
            if is_short
                && incoming
                    .apply_at_once(keyspace, &records, now_ms)
                    .map_err(BatchError::Apply)?
            {
                pace.step().await;
                break;
            }

            if in_steps.is_none() {
                // Clients that read from this replica must not see a part of the atomic batch.
                let begun = claim.begin_batch(&changed);
                in_steps =
                    Some(begun.ok_or_else(|| BatchError::Unclaimed(Box::new(slots.clone())))?);
            }

            let mut records = Bytes::from(records);
            while !records.is_empty() {
                wait_for_training(keyspace).await;
                let done = self
                    .apply_step(&mut incoming, &records)
                    .await
                    .map_err(BatchError::Apply)?;
                records.advance(done.min(records.len()));
                if pace.step().await {
                    wait_for_shards(keyspace, shards).await;
                }
            }
        }

        Ok(incoming.take_lost_keys())
    }

    /// Applies the first records, and returns their length. A long step runs on another thread.
    async fn apply_step(
        &self,
        incoming: &mut IncomingSlots,
        records: &Bytes,
    ) -> Result<usize, ApplyError> {
        let now_ms = self.hub.clock.wall_ms();
        if !incoming.is_long_step(records) {
            return incoming.apply(&self.hub.keyspace, records, now_ms);
        }
        let hub = Arc::clone(&self.hub);
        let mut moved = std::mem::take(incoming);
        let records = records.clone();
        let (result, returned) =
            run_blocking(move || (moved.apply(&hub.keyspace, &records, now_ms), moved)).await;
        *incoming = returned;
        result
    }
}

/// The slots that have more than a checkpoint in an atomic batch.
fn changed_slots(batch: &AtomicBatch) -> SlotSet {
    let changes = batch
        .chunks
        .iter()
        .flat_map(|chunk| changesets::changes(chunk).flatten());
    changes
        .filter(|(_, record)| !Record::is_checkpoint(record))
        .map(|(slot, _)| slot)
        .collect()
}

/// The slots for which atomic batches have records.
fn slots_of(batches: &[AtomicBatch]) -> Result<SlotSet, BatchError> {
    let mut slots = SlotSet::default();
    for chunk in batches.iter().flat_map(|batch| &batch.chunks) {
        for change in changesets::changes(chunk) {
            slots.insert(change.ok_or(BatchError::Undecodable)?.0);
        }
    }
    Ok(slots)
}

/// The steps of a group, between which the other tasks of its thread run.
#[derive(Default)]
struct Pace {
    steps: usize,
}

impl Pace {
    /// Counts a step, and yields after each turn. Returns whether it has yielded.
    async fn step(&mut self) -> bool {
        self.steps += 1;
        let ends_turn = self.steps.is_multiple_of(STEPS_PER_TURN);
        if ends_turn {
            yield_to_others().await;
        }
        ends_turn
    }
}
