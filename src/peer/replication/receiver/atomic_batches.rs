//! Applies the atomic batches of a message, in order.
//!
//! A short one takes one hold of a shard's lock. A long one takes several steps, and clients read
//! no copies of its slots in that time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::replication::changesets;
use crate::slots::claim::Claim;
use crate::slots::copies::CopiesOf;
use crate::slots::ownership::SlotOwnership;
use crate::task_yield::{run_blocking, wait_for_shards, yield_to_others};
use larder_base::slot::Slot;
use larder_cluster::id::NodeId;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::memory::clients::ArrivingChange;
use larder_store::compression::Dictionary;
use larder_store::transfer::incoming::{ApplyError, IncomingSlots, LostKey, RECORDS_PER_STEP};
use larder_store::transfer::record::Record;

/// Bytes of changes that are applied without a pause.
const BYTES_PER_TURN: usize = 64 * 1024;
/// A step counts as at least this many bytes, because a short record may remove many keys.
const STEP_BYTES_MIN: usize = BYTES_PER_TURN / 8;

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

/// Why an atomic batch was not applied.
pub(super) enum BatchError {
    Undecodable,
    /// This node has no complete copy of some of these slots, or may not change it now.
    Unclaimed(Vec<Slot>),
    /// The copies of the atomic batch's slots have ended.
    Apply(ApplyError),
}

/// Applies the atomic batches of one message.
pub(super) struct Applier<'a> {
    pub hub: &'a Arc<Hub>,
    pub ownership: &'a SlotOwnership,
    pub primary: NodeId,
    /// See [`SlotOwnership::claim`].
    pub copies: &'a mut CopiesOf,
    pub dictionary: Option<&'a Arc<Dictionary>>,
    pub pace: &'a mut Pace,
    /// For each shard of the primary, the last applied changeset.
    pub applied: &'a mut BTreeMap<u8, u64>,
    /// Keys that the primary must send as a whole.
    pub lost_keys: Vec<LostKey>,
}

impl Applier<'_> {
    /// Applies atomic batches until one fails. Applies none if one has changes of foreign slots.
    pub(super) async fn apply(&mut self, batches: Vec<AtomicBatch>) -> Result<(), BatchError> {
        let slots_by_batch: Option<Vec<Vec<Slot>>> = batches.iter().map(slots_of).collect();
        let slots_by_batch = slots_by_batch.ok_or(BatchError::Undecodable)?;

        // The claim keeps this node from taking the slots over in the middle of an atomic batch. It
        // also checks the sender (R5), because `complete` has only slots that this node's table
        // assigns to that primary.
        let is_complete = |copies: &CopiesOf, slots: &[Slot]| {
            slots.iter().all(|slot| copies.complete.contains(*slot))
        };
        let all_slots = slots_by_batch.concat();
        let claim = self
            .ownership
            .claim(self.primary, self.copies, all_slots, is_complete);
        let claim = claim.ok_or_else(|| BatchError::Unclaimed(slots_by_batch.concat()))?;

        for (batch, slots) in batches.into_iter().zip(slots_by_batch) {
            let AtomicBatch {
                shard, changeset, ..
            } = batch;
            let lost_keys = self.apply_batch(&claim, batch, &slots).await;
            // A part of the atomic batch may be applied, so these copies must never be served.
            if matches!(lost_keys, Err(BatchError::Apply(_))) {
                self.ownership.discard_copies(&SlotSet::from_iter(slots));
            }
            self.lost_keys.extend(lost_keys?);
            self.applied.insert(shard, changeset);
        }
        Ok(())
    }

    /// Applies an atomic batch with changes of these slots, and returns its lost keys. Each chunk
    /// is freed once it is applied.
    async fn apply_batch(
        &mut self,
        claim: &Claim<'_>,
        batch: AtomicBatch,
        slots: &[Slot],
    ) -> Result<Vec<LostKey>, BatchError> {
        let keyspace = &self.hub.keyspace;
        let mut incoming = IncomingSlots::of_hidden(slots.iter().copied());
        incoming.set_clock_offset(batch.primary_ms, batch.received_ms);
        incoming.dictionary = self.dictionary.cloned();

        let shards = keyspace.shard_map().shards_of(slots.iter().copied());
        wait_for_shards(keyspace, shards).await;

        let is_split = batch.chunks.len() > 1;
        let mut chunks = batch.chunks.into_iter();
        let mut in_steps = None;
        while let Some(chunk) = chunks.next() {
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
                self.pace.count(records.len()).await;
                break;
            }

            if in_steps.is_none() {
                // Clients that read from this replica must not see a part of the atomic batch.
                let changed = changed_slots([&chunk].into_iter().chain(chunks.as_slice()));
                let begun = claim.begin_batch(changed);
                in_steps = Some(begun.ok_or_else(|| BatchError::Unclaimed(slots.to_vec()))?);
            }

            let mut records = Bytes::from(records);
            while !records.is_empty() {
                let done = self
                    .apply_step(&mut incoming, &records)
                    .await
                    .map_err(BatchError::Apply)?;
                records.advance(done.min(records.len()));
                if self.pace.count(done.max(STEP_BYTES_MIN)).await {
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
        let hub = Arc::clone(self.hub);
        let mut moved = std::mem::take(incoming);
        let records = records.clone();
        let (result, returned) =
            run_blocking(move || (moved.apply(&hub.keyspace, &records, now_ms), moved)).await;
        *incoming = returned;
        result
    }
}

/// The slots in which these chunks change keys.
fn changed_slots<'a>(chunks: impl Iterator<Item = &'a Bytes>) -> Box<SlotSet> {
    let changes = chunks.flat_map(|chunk| changesets::changes(chunk).flatten());
    let changed = changes.filter(|(_, record)| Record::changes_keys(record));
    Box::new(changed.map(|(slot, _)| slot).collect())
}

/// The slots for which an atomic batch has records, in ascending order; `None` if it is malformed.
fn slots_of(batch: &AtomicBatch) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    for chunk in &batch.chunks {
        for change in changesets::changes(chunk) {
            slots.push(change?.0);
        }
        // A long batch has many more records than there are slots.
        slots.sort_unstable();
        slots.dedup();
    }
    Some(slots)
}

/// The work of a stream since the other tasks of its thread have last run.
#[derive(Default)]
pub(super) struct Pace {
    bytes: usize,
}

impl Pace {
    /// Counts applied bytes, and yields after each turn. Returns whether it has yielded.
    async fn count(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        let ends_turn = self.bytes >= BYTES_PER_TURN;
        if ends_turn {
            self.bytes = 0;
            yield_to_others().await;
        }
        ends_turn
    }
}
