//! Batches of first copies to one replica: their size, their order, and the backoff after failures.
//!
//! Each whole database is a batch of its own, because records name no database. They are
//! copied before the hash slots: the loss of a queue costs more than a miss.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::node::Node;
use crate::replication::copy_source::FirstCopy;
use crate::replication::error::TransferError;
use crate::replication::journals::differences::Differences;
use larder_base::clock::MonoTime;
use larder_base::slot::Slot;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;

/// Bounds of a batch. It takes some 50 ms, and a failure repeats no more than that.
const BATCH_SLOTS_MAX: usize = 4096;
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// A changed key counts as this many times its name.
const BYTES_PER_NAME_BYTE: u64 = 16;
/// Pause after a failed batch. The next one is half as large, so a full replica receives all that
/// fits.
const RETRY: Duration = Duration::from_millis(20);
/// Pause after a single slot has failed, or an in-sync replica has lost copies.
const BACKOFF: Duration = Duration::from_secs(1);
/// Shortest time between two log lines for one replica.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// State of the copies to one replica.
#[derive(Default)]
pub(crate) struct CopyBatches {
    current: SlotSet,
    /// Dropping it cancels the current batch.
    wanted: Option<oneshot::Sender<()>>,
    /// Candidates for the next batch, once one has failed or has had too many.
    slots_max: Option<usize>,
    /// A slot that failed alone. The slots behind it come first, so that it does not delay them.
    failed: Option<Slot>,
    next_at: MonoTime,
    log_at: MonoTime,
}

impl CopyBatches {
    /// The slots that are being copied.
    pub(crate) fn current(&self) -> &SlotSet {
        &self.current
    }

    /// Chooses the candidates for the next batch among the `missing` slots; `None` if it must wait.
    pub(crate) fn begin(&mut self, missing: &SlotSet, now: MonoTime) -> Option<SlotSet> {
        if now < self.next_at || !self.current.is_empty() || missing.is_empty() {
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
            None => candidates
                .iter()
                .take(self.slots_max.unwrap_or(BATCH_SLOTS_MAX))
                .collect(),
        };
        Some(self.current.clone())
    }

    /// The work of the batch that has begun.
    pub(crate) fn run(
        &mut self,
        node: Arc<Node>,
        to: NodeProcess,
    ) -> impl Future<Output = EndedBatch> + use<> {
        let (wanted, cancelled) = oneshot::channel();
        self.wanted = Some(wanted);
        let candidates = self.current.clone();
        async move {
            tokio::select! {
                biased;
                batch = copy_batch(&node, to, candidates.clone()) => batch,
                _ = cancelled => EndedBatch::failed(candidates, TransferError::Outdated),
            }
        }
    }

    /// Cancels the current batch unless it has a `planned` slot. The copy of a large database would
    /// otherwise delay a node that has returned with its keys.
    pub(crate) fn cancel_unless(&mut self, planned: &SlotSet) {
        if !self.current.intersects(planned) {
            self.wanted = None;
        }
    }

    /// Records the result of the current batch.
    pub(crate) fn end(&mut self, to: NodeId, batch: EndedBatch, now: MonoTime) {
        let EndedBatch {
            slots,
            has_unknown_copy,
            result,
        } = batch;

        // No other replica gets the candidates of a running batch. So if only some of them have
        // fitted, the size of the next batch follows their number.
        if std::mem::take(&mut self.current) != slots {
            self.slots_max = Some(slots.len());
        }

        if has_unknown_copy && result.is_ok() && self.take_log_turn(now) {
            tracing::info!(
                "node {} gets some slots anew, because it is not certain what it has missed: \
                 there was a flush, a step of a clock, an incomplete copy, or more writes than the journals hold",
                to.short()
            );
        }

        match result {
            Ok(()) => self.slots_max = self.slots_max.map(|max| (2 * max).min(BATCH_SLOTS_MAX)),
            Err(TransferError::Outdated) => self.next_at = now + RETRY,
            // A smaller batch may still succeed, as at a node with little room. So only the failure
            // of a single slot causes the long pause.
            Err(error) if slots.len() > 1 => {
                tracing::debug!(
                    "cannot copy {} slots to node {}: {error}",
                    slots.len(),
                    to.short()
                );
                self.slots_max = Some(slots.len() / 2);
                self.next_at = now + RETRY;
            }
            Err(error) => {
                self.failed = slots.iter().next();
                self.next_at = now + BACKOFF;
                if self.take_log_turn(now) {
                    tracing::info!(
                        "cannot copy slots to their replica on node {}: {error}",
                        to.short()
                    );
                }
            }
        }
    }

    fn take_log_turn(&mut self, now: MonoTime) -> bool {
        let is_due = now >= self.log_at;
        if is_due {
            self.log_at = now + LOG_PERIOD;
        }
        is_due
    }

    /// Records that the replica has lost copies. It may be too slow for the writes, and copies
    /// would not help.
    pub(crate) fn note_loss(&mut self, now: MonoTime) {
        self.next_at = now + BACKOFF;
    }
}

/// The outcome of [`copy_batch`].
pub(crate) struct EndedBatch {
    pub(crate) slots: SlotSet,
    /// The node had old keys that no journal explains.
    has_unknown_copy: bool,
    pub(crate) result: Result<(), TransferError>,
}

impl EndedBatch {
    fn failed(slots: SlotSet, error: TransferError) -> Self {
        Self {
            slots,
            has_unknown_copy: false,
            result: Err(error),
        }
    }
}

/// Copies the first of the `candidates`, as many as fit into a batch. A slot counts with what the
/// node lacks of it.
async fn copy_batch(node: &Node, to: NodeProcess, candidates: SlotSet) -> EndedBatch {
    // No changes are recorded yet, so this is only an estimate, for the size and the room of the
    // batch. `FirstCopy::begin` asks again.
    let differences = match Differences::find(node, to, &candidates).await {
        Ok(differences) => differences,
        Err(error) => return EndedBatch::failed(candidates, error),
    };

    let keyspace = &node.hub().keyspace;
    let mut slots = SlotSet::default();
    let mut sent_bytes: u64 = 0;
    let mut needs_room = false;
    for (index, slot) in candidates.iter().enumerate() {
        let name_bytes = differences.known.get(&slot);
        let bytes = name_bytes.map_or_else(
            || keyspace.slots_bytes([slot]),
            |bytes| bytes.saturating_mul(BYTES_PER_NAME_BYTE),
        );
        sent_bytes = sent_bytes.saturating_add(bytes);
        // A larger slot is a batch of its own, so that its failure is logged at once and delays no
        // other slot.
        if index > 0 && sent_bytes > BATCH_BYTES_MAX {
            break;
        }
        needs_room |= name_bytes.is_none() && bytes > 0;
        slots.insert(slot);
    }

    // If the journals cover all slots that have keys, the node gets only the differences, and is
    // not asked for room.
    let bytes = if needs_room {
        keyspace.slots_bytes(slots.iter())
    } else {
        0
    };

    let copying = async {
        FirstCopy::begin(node, to, slots.clone(), bytes)
            .await?
            .send()
            .await
    };
    let result = copying.await;
    EndedBatch {
        has_unknown_copy: differences.unknown.intersects(&slots),
        slots,
        result,
    }
}

/// The place of a slot in the order of the copies.
fn rank(slot: Slot) -> (bool, Slot) {
    (slot.is_hash_slot(), slot)
}
