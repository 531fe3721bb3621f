//! Applies the units of a primary, on several threads if they are long.
//!
//! Only the units of one shard of the primary have an order, and no unit spans two of its shards. So the units are
//! grouped by that shard, and the groups run side by side. The numbers of shards and threads may differ between nodes.

use std::slice;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::replication::blocks;
use crate::slots::claim::Claim;
use crate::slots::ownership::SlotOwnership;
use crate::task_yield::{FlashAllowance, run_blocking, wait_for_shards, wait_for_training, yield_to_others};
use crate::transport::threads::{NodeThreads, task_result};
use larder_cluster::id::NodeId;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::transfer::import::{ImportError, LostKey, RECORDS_PER_STEP, SlotImport};

/// Bytes of changes that are worth a further thread: some 50 µs of work.
const BYTES_PER_GROUP_MIN: usize = 4 * 1024;
/// Steps that run without a pause. Each holds the lock of one shard, for some 20 µs.
const STEPS_PER_TURN: usize = 8;

/// Changes that are applied together.
pub(super) struct Unit {
    /// The shard of the primary, and the number of the unit's last block there.
    pub shard: u8,
    pub block: u64,
    /// Each has whole changes only.
    pub chunks: Vec<Bytes>,
    /// The wall clocks of the primary and of this node at the last message of the unit.
    pub sent_ms: u64,
    pub received_ms: u64,
}

/// The result of a group of units.
#[derive(Default)]
pub(super) struct Outcome {
    /// The units that were applied, in order: shards and blocks.
    pub applied: Vec<(u8, u64)>,
    /// Keys that the primary must send as a whole.
    pub lost_keys: Vec<LostKey>,
    /// Why the other units were not applied.
    pub error: Option<UnitError>,
}

/// Why a unit was not applied.
pub(super) enum UnitError {
    Undecodable,
    /// This node has no complete copy of some of these slots, or may not change it now.
    Unclaimed(Box<SlotSet>),
    /// The copies of the unit's slots have ended.
    Import(ImportError),
}

/// Applies the units of one primary.
#[derive(Clone)]
pub(super) struct Applier {
    pub hub: Arc<Hub>,
    pub ownership: Arc<SlotOwnership>,
    pub primary: NodeId,
    pub flash_allowance: Arc<FlashAllowance>,
}

impl Applier {
    /// Applies units, and returns the outcome of each group when all have ended.
    pub(crate) async fn apply(&self, threads: &NodeThreads, units: Vec<Unit>) -> Vec<Outcome> {
        let bytes: usize = units.iter().flat_map(|unit| &unit.chunks).map(Bytes::len).sum();
        let count = (bytes / BYTES_PER_GROUP_MIN).clamp(1, threads.count());
        let mut groups: Vec<Vec<Unit>> = (0..count).map(|_| Vec::new()).collect();
        for unit in units {
            groups[usize::from(unit.shard) % count].push(unit);
        }
        let mut outcomes = Vec::new();
        let mut tasks = Vec::new();
        for (number, group) in groups.into_iter().enumerate().filter(|(_, group)| !group.is_empty()) {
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

    async fn apply_group(self, units: Vec<Unit>) -> Outcome {
        let mut outcome = Outcome::default();
        outcome.error = self.apply_in_order(units, &mut outcome).await.err();
        outcome
    }

    /// Applies units until one fails. Applies none if one has changes of foreign slots.
    async fn apply_in_order(&self, units: Vec<Unit>, outcome: &mut Outcome) -> Result<(), UnitError> {
        let all = slots_of(&units)?;
        // The claim keeps this node from taking the slots over in the middle of a unit.
        let claim = self.ownership.claim(self.primary, &all, |copies| all.is_subset(&copies.complete));
        let claim = claim.ok_or_else(|| UnitError::Unclaimed(Box::new(all)))?;
        let mut pace = Pace::default();
        for unit in units {
            let slots = slots_of(slice::from_ref(&unit))?;
            let position = (unit.shard, unit.block);
            let lost_keys = self.apply_unit(&claim, unit, &slots, &mut pace).await;
            // A part of the unit may be applied, so these copies must never be served.
            if matches!(lost_keys, Err(UnitError::Import(_))) {
                self.ownership.discard_copies(&slots);
            }
            outcome.lost_keys.extend(lost_keys?);
            outcome.applied.push(position);
        }
        Ok(())
    }

    /// Applies a unit with changes of these slots, and returns its lost keys. Each chunk is freed once it is applied.
    async fn apply_unit(
        &self,
        claim: &Claim,
        unit: Unit,
        slots: &SlotSet,
        pace: &mut Pace,
    ) -> Result<Vec<LostKey>, UnitError> {
        let keyspace = &self.hub.keyspace;
        let mut import = SlotImport::of_hidden(slots.iter());
        import.set_clock_offset(unit.sent_ms, unit.received_ms);
        let shards = keyspace.shard_map().shards_of(slots.iter());
        self.wait_for_room().await;
        wait_for_shards(keyspace, shards).await;
        let is_split = unit.chunks.len() > 1;
        let mut in_steps = None;
        for chunk in unit.chunks {
            let mut records = Vec::with_capacity(chunk.len());
            let mut changes = 0;
            for (_, change) in blocks::changes(&chunk).flatten() {
                records.extend_from_slice(change);
                changes += 1;
            }
            let is_short = !is_split && changes <= RECORDS_PER_STEP;
            let now_ms = self.hub.clock.wall_ms();
            if is_short && import.apply_at_once(keyspace, &records, now_ms).map_err(UnitError::Import)? {
                pace.step().await;
                break;
            }
            if in_steps.is_none() {
                // Clients that read from this replica must not see a part of the unit.
                let begun = claim.begin_unit(slots);
                in_steps = Some(begun.ok_or_else(|| UnitError::Unclaimed(Box::new(slots.clone())))?);
            }
            let mut records = Bytes::from(records);
            while !records.is_empty() {
                self.wait_for_room().await;
                let done = self.apply_step(&mut import, &records).await.map_err(UnitError::Import)?;
                records.advance(done.min(records.len()));
                if pace.step().await {
                    wait_for_shards(keyspace, shards).await;
                }
            }
        }
        Ok(import.take_lost_keys())
    }

    /// Waits while the next records would cost values that a training or the flash tier is about to save.
    async fn wait_for_room(&self) {
        wait_for_training(&self.hub.keyspace).await;
        self.flash_allowance.wait(&self.hub).await;
    }

    /// Applies the first records, and returns their length. A long step runs on another thread.
    async fn apply_step(&self, import: &mut SlotImport, records: &Bytes) -> Result<usize, ImportError> {
        let now_ms = self.hub.clock.wall_ms();
        if !import.is_long_step(records) {
            return import.apply(&self.hub.keyspace, records, now_ms);
        }
        let hub = Arc::clone(&self.hub);
        let mut moved = std::mem::take(import);
        let records = records.clone();
        let (result, returned) =
            run_blocking(move || (moved.apply(&hub.keyspace, &records, now_ms), moved)).await;
        *import = returned;
        result
    }
}

/// The slots that units change.
fn slots_of(units: &[Unit]) -> Result<SlotSet, UnitError> {
    let mut slots = SlotSet::default();
    for chunk in units.iter().flat_map(|unit| &unit.chunks) {
        for change in blocks::changes(chunk) {
            slots.insert(change.ok_or(UnitError::Undecodable)?.0);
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
