//! The atomic batches that a stream has accepted, until they are applied in their order.
//!
//! A short one takes one hold of a shard's lock. A long one takes several steps, and clients read
//! no copies of its slots in that time.
//!
//! If a slow command has locked a shard, the batches wait here, and are acknowledged all the same.
//! Until all are applied, their slots are neither read, taken over nor purged, and no copy expires.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};

use crate::replication::changesets;
use crate::rpc::numbers::ChangesetId;
use crate::slots::claim::Claim;
use crate::slots::copies::CopiesOf;
use crate::slots::ownership::SlotOwnership;
use crate::task_yield::{LOCK_WAIT, run_blocking, yield_to_others};
use larder_base::limits::READ_BYTES;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::memory::allocator::with_reused_pages;
use larder_hub::memory::clients::ArrivingChange;
use larder_hub::thresholds::thresholds;
use larder_store::compression::Dictionary;
use larder_store::keyspace::ExpiryPause;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::replication::incoming::{ApplyError, IncomingSlots, LostKey, RECORDS_PER_STEP};
use larder_store::replication::record::Record;
use larder_store::value::Thresholds;

/// Bytes of changes that are applied without a pause.
const BYTES_PER_TURN: usize = 64 * 1024;
/// A step counts as at least this many bytes, because a short record may remove many keys.
const STEP_BYTES_MIN: usize = BYTES_PER_TURN / 8;

/// Changes that are applied together.
pub(super) struct AtomicBatch {
    /// The changeset with which it ends.
    pub last: ChangesetId,
    pub slots: BatchSlots,
    /// Each has whole changes only, and is freed once it is applied.
    pub chunks: VecDeque<Bytes>,
    /// Counts those of a long batch, and of one that waits.
    pub memory: ArrivingChange,
    pub dictionary: Option<Arc<Dictionary>>,
    /// The wall clocks of the primary and of this node at the last message of the atomic batch.
    pub primary_ms: u64,
    pub received_ms: u64,
}

/// Why atomic batches were not applied.
pub(super) enum BatchError {
    /// This node has no complete copy of some of these slots, or may not change it now.
    Unclaimed(Vec<Slot>),
    /// The copies of their slots have ended.
    Apply(ApplyError),
}

/// How far a call of [`BatchQueue::apply`] has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueState {
    Done,
    ShardLocked,
}

/// What a stream keeps of the batches that it has applied.
#[derive(Default)]
pub(super) struct Applied {
    /// For each shard of the primary, the last applied changeset.
    pub changesets: BTreeMap<u8, ChangesetNumber>,
    /// Keys that the primary must send as a whole.
    pub lost_keys: Vec<LostKey>,
    /// The work since the other tasks of the thread have last run.
    turn_bytes: usize,
}

/// See the module.
pub(super) struct BatchQueue<'a> {
    hub: &'a Arc<Hub>,
    ownership: &'a SlotOwnership,
    thresholds: Thresholds,
    batches: VecDeque<AtomicBatch>,
    /// Present once the first batch has begun.
    incoming: Option<IncomingSlots>,
    /// The rest of its present chunk.
    records: Bytes,
    /// It keeps this node from taking the slots over before their batches are applied.
    claim: Option<Claim<'a>>,
    /// The number of batches, from the first on, that may be acknowledged before they are applied.
    committed: usize,
    expiry_pause: Option<ExpiryPause<'a>>,
    /// The last call has found a shard locked.
    is_waiting: bool,
}

impl<'a> BatchQueue<'a> {
    pub(super) fn new(hub: &'a Arc<Hub>, ownership: &'a SlotOwnership) -> Self {
        Self {
            hub,
            ownership,
            thresholds: thresholds(&hub.config.load()),
            batches: VecDeque::new(),
            incoming: None,
            records: Bytes::new(),
            claim: None,
            committed: 0,
            expiry_pause: None,
            is_waiting: false,
        }
    }

    /// Accepts the batches of one message, or none if one has changes of foreign slots. For
    /// `copies`, see [`SlotOwnership::claim`].
    pub(super) fn push(
        &mut self,
        primary: NodeId,
        copies: &mut CopiesOf,
        batches: Vec<AtomicBatch>,
    ) -> Result<(), BatchError> {
        let slots = || batches.iter().flat_map(|batch| &batch.slots.all).copied();
        let is_new = |slot: &Slot| !self.claim.as_ref().is_some_and(|claim| claim.has(*slot));
        let new_slots = slots().filter(is_new).collect();

        // This also checks the sender (R5), because `complete` has only slots that this node's
        // table assigns to that primary.
        let is_complete =
            |copies: &CopiesOf, _: &[Slot]| slots().all(|slot| copies.complete.contains(slot));
        let claim = self
            .ownership
            .claim(primary, copies, new_slots, is_complete);
        let claim = claim.ok_or_else(|| BatchError::Unclaimed(slots().collect()))?;

        match &mut self.claim {
            Some(earlier) => earlier.merge(claim),
            None => self.claim = Some(claim),
        }
        self.batches.extend(batches);
        Ok(())
    }

    /// Lets all batches be acknowledged before they are applied. Returns false if this node has
    /// stopped, so that they may never be.
    pub(super) fn commit(&mut self) -> bool {
        if !(self.committed..self.batches.len()).all(|at| self.hide(at)) {
            return false;
        }
        // A batch may prolong the TTL of any key.
        let keyspace = &self.hub.keyspace;
        self.expiry_pause
            .get_or_insert_with(|| keyspace.pause_expiry_of_copies());

        for batch in self.batches.range_mut(self.committed..) {
            let chunks_bytes: usize = batch.chunks.iter().map(Bytes::len).sum();
            let bytes =
                size_of::<AtomicBatch>() + 2 * size_of_val(&*batch.slots.all) + chunks_bytes;
            batch
                .memory
                .add(self.hub, bytes.saturating_sub(batch.memory.bytes()));
        }
        self.committed = self.batches.len();
        true
    }

    /// Keeps clients from reading the copies that a batch changes. Returns false if this node has
    /// stopped.
    fn hide(&mut self, at: usize) -> bool {
        let changed = &self.batches[at].slots.changed;
        self.claim.as_mut().is_some_and(|claim| claim.hide(changed))
    }

    /// Applies batches until none is left, or a shard is locked. After an error, none is left.
    pub(super) async fn apply(&mut self, applied: &mut Applied) -> Result<QueueState, BatchError> {
        // Other streams share this thread, so it does not wait for a lock again and again.
        if self.is_waiting && self.is_locked(Duration::ZERO) {
            return Ok(QueueState::ShardLocked);
        }
        self.is_waiting = false;

        while !self.batches.is_empty() {
            match self.apply_first(applied).await {
                Ok(QueueState::Done) => self.pop(applied),
                Ok(QueueState::ShardLocked) => {
                    self.is_waiting = true;
                    return Ok(QueueState::ShardLocked);
                }
                Err(error @ BatchError::Unclaimed(_)) => return Err(error),
                Err(error @ BatchError::Apply(_)) => {
                    // A part of this batch may be applied, and the later ones may be acknowledged.
                    // So these copies must never be served, and need none of the batches again.
                    let slots = self.batches.iter().flat_map(|batch| &batch.slots.all);
                    self.ownership
                        .discard_copies(&SlotSet::from_iter(slots.copied()));
                    self.incoming = None;
                    while !self.batches.is_empty() {
                        self.pop(applied);
                    }
                    return Err(error);
                }
            }
        }
        Ok(QueueState::Done)
    }

    fn pop(&mut self, applied: &mut Applied) {
        if let Some(batch) = self.batches.pop_front() {
            applied
                .changesets
                .insert(batch.last.shard, batch.last.number);
        }
        if let Some(mut incoming) = self.incoming.take() {
            applied.lost_keys.extend(incoming.take_lost_keys());
        }
        self.committed = self.committed.saturating_sub(1);
    }

    /// Whether a shard of the first batch stays locked for this time.
    fn is_locked(&self, wait: Duration) -> bool {
        let keyspace = &self.hub.keyspace;
        let slots = self.batches[0].slots.all.iter().copied();
        let mut shards = keyspace.shard_map().shards_of(slots).into_iter();
        shards.any(|shard| keyspace.try_lock_for(shard, wait).is_none())
    }

    /// Begins or continues the first batch.
    async fn apply_first(&mut self, applied: &mut Applied) -> Result<QueueState, BatchError> {
        if self.incoming.is_none()
            && let Some(bytes) = self.begin_first().map_err(BatchError::Apply)?
        {
            applied.count(bytes).await;
            return Ok(QueueState::Done);
        }

        while !self.records.is_empty() || self.take_chunk().is_some() {
            if self.is_locked(LOCK_WAIT) {
                return Ok(QueueState::ShardLocked);
            }
            // Clients that read from this replica must not see a part of the atomic batch.
            if !self.hide(0) {
                return Err(BatchError::Unclaimed(self.batches[0].slots.all.clone()));
            }

            let done = self.apply_step().await.map_err(BatchError::Apply)?;
            self.records.advance(done.min(self.records.len()));
            applied.count(done.max(STEP_BYTES_MIN)).await;
        }
        Ok(QueueState::Done)
    }

    /// Returns the length of the first batch if it was applied at once.
    fn begin_first(&mut self) -> Result<Option<usize>, ApplyError> {
        let changes = self.take_chunk().unwrap_or(0);
        let batch = &mut self.batches[0];
        let incoming = self
            .incoming
            .insert(IncomingSlots::of_hidden(batch.slots.all.iter().copied()));
        incoming.set_clock_offset(batch.primary_ms, batch.received_ms);
        incoming.dictionary = batch.dictionary.take();
        incoming.thresholds = self.thresholds;

        let is_short = batch.chunks.is_empty() && changes <= RECORDS_PER_STEP;
        let now_ms = self.hub.clock.wall_ms();
        let is_applied =
            is_short && incoming.apply_at_once(&self.hub.keyspace, &self.records, now_ms)?;
        Ok(is_applied.then(|| std::mem::take(&mut self.records).len()))
    }

    /// Continues with the next chunk of the first batch, and returns the number of its changes.
    fn take_chunk(&mut self) -> Option<usize> {
        let chunk = self.batches[0].chunks.pop_front()?;
        let changes = Vec::from_iter(changesets::changes(&chunk).flatten().map(|(_, it)| it));
        self.records = match changes[..] {
            [only] => chunk.slice_ref(only),
            _ => changes.concat().into(),
        };

        let resident = &self.hub.process.resident;
        resident.count_incoming(&self.hub.keyspace, self.records.len());
        Some(changes.len())
    }

    /// Applies the first records, and returns their length. A long step runs on another thread.
    async fn apply_step(&mut self) -> Result<usize, ApplyError> {
        let now_ms = self.hub.clock.wall_ms();
        let incoming = self.incoming.get_or_insert_default();
        if self.records.is_empty() {
            return Ok(0);
        }
        if let Ok((Record::FirstPart { value_bytes, .. }, _)) = Record::decode(&self.records)
            && value_bytes > READ_BYTES
        {
            let keyspace = &self.hub.keyspace;
            self.hub
                .process
                .resident
                .count_incoming(keyspace, value_bytes);
            return with_reused_pages(|| incoming.apply(keyspace, &self.records, now_ms));
        }
        if !incoming.is_long_step(&self.records) {
            return incoming.apply(&self.hub.keyspace, &self.records, now_ms);
        }

        let hub = Arc::clone(self.hub);
        let mut moved = std::mem::take(incoming);
        let records = self.records.clone();
        let (result, returned) =
            run_blocking(move || (moved.apply(&hub.keyspace, &records, now_ms), moved)).await;
        *incoming = returned;
        result
    }
}

/// The slots of an atomic batch, in ascending order.
#[derive(Default)]
pub(super) struct BatchSlots {
    /// Those for which it has records.
    all: Vec<Slot>,
    /// Those in which it changes keys. Others have only checkpoints and reads.
    changed: Vec<Slot>,
}

impl BatchSlots {
    /// `None` if the chunks are malformed.
    pub(super) fn of(chunks: &VecDeque<Bytes>) -> Option<Self> {
        let mut slots = Self::default();
        for chunk in chunks {
            for change in changesets::changes(chunk) {
                let (slot, record) = change?;
                slots.all.push(slot);
                if Record::changes_keys(record) {
                    slots.changed.push(slot);
                }
            }
            // A long batch has many more records than there are slots.
            for slots in [&mut slots.all, &mut slots.changed] {
                slots.sort_unstable();
                slots.dedup();
            }
        }
        Some(slots)
    }
}

impl Applied {
    /// Counts applied bytes, and yields after each turn.
    async fn count(&mut self, bytes: usize) {
        self.turn_bytes += bytes;
        if self.turn_bytes >= BYTES_PER_TURN {
            self.turn_bytes = 0;
            yield_to_others().await;
        }
    }
}
