//! State of the copies that this node has of other nodes' slots.
//! [`replica_slots`](super::replica_slots) reports the events to it.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_copy_states::{CopyStates, ForbiddenTransition, LocalCopy};
use larder_cluster_rules::slot_set::{SharedSlotSet, SlotSet};
use larder_store::number_type;

number_type! {
    /// A version of the copies of this node. It means nothing to other nodes.
    Revision
}

/// The copies of this node.
#[derive(Default)]
pub(super) struct Copies {
    pub states: CopyStates<LocalCopy>,
    /// Slots in which an atomic batch was applied in part, or was acknowledged and waits. Clients
    /// do not read them before its end.
    pub in_batch: SlotSet,
    /// Slots of which this node should be a replica.
    pub planned: SlotSet,
}

/// The [claims](super::claim) of a node. The methods that take the copies are for the holder of the
/// ownership's lock.
#[derive(Default)]
pub(super) struct Claims {
    /// They are neither served nor purged before the end of their claim.
    pub slots: SharedSlotSet,
    revision: AtomicU64,
}

impl Claims {
    /// Grows with each change of the copies or of the slot table, and with each [`Self::read`].
    pub(super) fn revision(&self) -> Revision {
        fence(Ordering::SeqCst);
        Revision(self.revision.load(Ordering::Relaxed))
    }

    /// Makes the next claim of each thread check the copies again, under the lock.
    pub(super) fn invalidate(&self, _locked: &Copies) {
        self.revision.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// The claimed slots. No further claim begins until the caller releases the lock.
    pub(super) fn read(&self, locked: &Copies) -> SlotSet {
        self.invalidate(locked);
        self.slots.load()
    }
}

/// The copies that this node has of one primary's slots.
#[derive(Default)]
pub struct CopiesOf {
    /// The [revision](super::ownership::SlotOwnership::copies_revision) at the time of the call.
    pub revision: Revision,
    pub replica_slots: SlotSet,
    pub complete: SlotSet,
}

/// Logs the transitions that the copies on a node must not make. A test fails on them.
pub(crate) fn report_forbidden(node: NodeId, transitions: &[ForbiddenTransition<impl Display>]) {
    for ForbiddenTransition { from, to } in transitions {
        let message = format!(
            "a copy on node {} must not change from {from} to {to}",
            node.short()
        );
        tracing::error!("{message}, so it is made anew; please report this");
        debug_assert!(false, "{message}");
    }
}
