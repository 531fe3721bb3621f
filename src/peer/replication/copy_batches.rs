//! Batches of first copies to one replica: their size, their order, and the backoff after failures.
//!
//! Each of the databases 1 to 15 is a batch of its own, because records name no database. They are
//! copied before the hash slots: the loss of a queue costs more than a miss.

use crate::replication::error::TransferError;
use larder_base::slot::Slot;
use larder_cluster::id::NodeId;
use larder_cluster::slot_set::SlotSet;
use larder_store::keyspace::Keyspace;

/// Bounds of a batch. It takes some 20 ms, and a failure repeats no more than that.
const BATCH_SLOTS_MAX: usize = 4096;
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// Pause after a failed batch. The next one is half as large, so a full replica receives all that
/// fits.
const RETRY_MS: u64 = 20;
/// Pause after a single slot has failed, or an in-sync replica has lost copies.
const BACKOFF_MS: u64 = 1_000;
/// Shortest time between two log lines for one replica.
const LOG_PERIOD_MS: u64 = 60_000;

/// State of the copies to one replica. Times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct CopyBatches {
    current: SlotSet,
    /// Size of the next batch, if one has failed.
    slots_max: Option<usize>,
    /// A slot that failed alone. The slots behind it come first, so that it does not delay them.
    failed: Option<Slot>,
    next_ns: u64,
    log_ns: u64,
}

impl CopyBatches {
    /// The slots that are being copied.
    pub(crate) fn current(&self) -> &SlotSet {
        &self.current
    }

    /// Chooses the next batch among the `missing` slots; `None` if it must wait.
    pub(crate) fn begin(
        &mut self,
        keyspace: &Keyspace,
        missing: &SlotSet,
        now_ns: u64,
    ) -> Option<SlotSet> {
        if now_ns < self.next_ns || !self.current.is_empty() || missing.is_empty() {
            return None;
        }
        let failed = self.failed.map(rank);
        let is_behind = |slot: &Slot| Some(rank(*slot)) > failed;
        let behind: SlotSet = missing.iter().filter(is_behind).collect();
        if behind.is_empty() {
            self.failed = None;
        }
        let candidates = if behind.is_empty() { missing } else { &behind };
        self.current = match candidates.iter().find(|slot| !slot.is_hash_slot()) {
            Some(database) => SlotSet::from_iter([database]),
            None => self.first_that_fit(keyspace, candidates),
        };
        Some(self.current.clone())
    }

    /// The first of some hash slots that fit into a batch.
    fn first_that_fit(&self, keyspace: &Keyspace, slots: &SlotSet) -> SlotSet {
        let mut batch = SlotSet::default();
        let mut bytes = 0;
        for (index, slot) in slots
            .iter()
            .take(self.slots_max.unwrap_or(BATCH_SLOTS_MAX))
            .enumerate()
        {
            bytes += keyspace.plain_slot_bytes(slot);
            // A larger slot is a batch of its own, so that its failure is logged at once and delays
            // no other slot.
            if index > 0 && bytes > BATCH_BYTES_MAX {
                break;
            }
            batch.insert(slot);
        }
        batch
    }

    /// Records the result of the current batch.
    pub(crate) fn end(&mut self, to: NodeId, result: Result<(), TransferError>, now_ns: u64) {
        let slots = std::mem::take(&mut self.current);
        match result {
            Ok(()) => self.slots_max = self.slots_max.map(|max| (2 * max).min(BATCH_SLOTS_MAX)),
            Err(TransferError::Outdated) => self.next_ns = now_ns + RETRY_MS * 1_000_000,
            Err(error) if slots.len() > 1 => {
                tracing::debug!(
                    "cannot copy {} slots to node {}: {error}",
                    slots.len(),
                    to.short()
                );
                self.slots_max = Some(slots.len() / 2);
                self.next_ns = now_ns + RETRY_MS * 1_000_000;
            }
            Err(error) => {
                self.failed = slots.iter().next();
                self.next_ns = now_ns + BACKOFF_MS * 1_000_000;
                if now_ns >= self.log_ns {
                    tracing::info!(
                        "cannot copy slots to their replica on node {}: {error}",
                        to.short()
                    );
                    self.log_ns = now_ns + LOG_PERIOD_MS * 1_000_000;
                }
            }
        }
    }

    /// Records that the replica has lost copies. It may be too slow for the writes, and copies
    /// would not help.
    pub(crate) fn note_loss(&mut self, now_ns: u64) {
        self.next_ns = now_ns + BACKOFF_MS * 1_000_000;
    }
}

/// The place of a slot in the order of the copies.
fn rank(slot: Slot) -> (bool, Slot) {
    (slot.is_hash_slot(), slot)
}
