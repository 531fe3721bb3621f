//! Claims: a replication thread changes copies while the control thread installs slot tables.
//!
//! A claim checks the copies once, and then keeps their slots from being served, purged or copied
//! again until it ends. So its changes take effect as if they were all applied at its begin, and no
//! lock is held in between.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::slots::copies::CopiesOf;
use crate::slots::ownership::SlotOwnership;
use larder_base::invariant;
use larder_base::slot::Slot;
use larder_cluster::id::NodeId;
use larder_cluster::slot_set::SlotSet;

/// Time between two checks for the last claims of a node that has stopped.
const STOP_CHECK: Duration = Duration::from_millis(1);

/// The right to change the copies of some slots. When the value is dropped, this node serves those
/// that it has received in the meantime.
pub struct Claim {
    ownership: Arc<SlotOwnership>,
    slots: Vec<Slot>,
    /// Revision of the copies at the begin.
    revision: u64,
}

/// An atomic batch that is applied in several steps. Clients read no copies of its slots until the
/// value is dropped.
pub struct BatchInProgress<'a> {
    ownership: &'a SlotOwnership,
    slots: Box<SlotSet>,
}

impl SlotOwnership {
    /// Claims slots of a primary. `None` if `is_valid` rejects the present copies, or another claim
    /// has one of the slots.
    pub fn claim(
        self: &Arc<Self>,
        primary: NodeId,
        slots: Vec<Slot>,
        is_valid: impl FnOnce(&CopiesOf, &[Slot]) -> bool,
    ) -> Option<Claim> {
        let mut state = self.state.lock();
        self.drop_flushed_copies(&mut state);
        // Each message of a stream has a claim, which must not cost operations on whole sets.
        if !state.copies.by_primary.contains_key(&primary) {
            let copies = self.present_copies(&mut state, primary);
            state.copies.by_primary.insert(primary, copies);
        }
        debug_assert!({
            let present = self.present_copies(&mut state, primary);
            let known = state.copies.by_primary.get(&primary);
            known.is_none_or(|known| known.complete == present.complete)
        });

        let is_claimed = slots.iter().any(|slot| state.claimed.contains(*slot));
        if is_claimed || !is_valid(state.copies.by_primary.get(&primary)?, &slots) {
            return None;
        }
        for slot in &slots {
            state.claimed.insert(*slot);
        }
        Some(Claim {
            ownership: Arc::clone(self),
            slots,
            revision: state.copies.revision,
        })
    }

    /// Waits until no slot is claimed. A node that has stopped has no copies, so it grants no
    /// further claims.
    pub(super) async fn wait_for_claims(&self) {
        while !self.state.lock().claimed.is_empty() {
            sleep(STOP_CHECK).await;
        }
    }
}

impl Claim {
    /// Begins an atomic batch in some of the claimed slots. `None` if this node has stopped: its
    /// snapshot will have these copies as complete ones, so they must never have half of an atomic
    /// batch.
    pub fn begin_batch(&self, slots: Box<SlotSet>) -> Option<BatchInProgress<'_>> {
        let ownership = &*self.ownership;
        let mut state = ownership.state.lock();
        if ownership.hub.cluster.router.is_stopped() {
            return None;
        }
        state.copies.in_batch = state.copies.in_batch.union(&slots);
        ownership.publish_readable_copies(&state);
        Some(BatchInProgress { ownership, slots })
    }
}

impl Drop for BatchInProgress<'_> {
    fn drop(&mut self) {
        let mut state = self.ownership.state.lock();
        state.copies.in_batch = state.copies.in_batch.without(&self.slots);
        self.ownership.publish_readable_copies(&state);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let ownership = &*self.ownership;
        let mut state = ownership.state.lock();
        invariant::check(
            self.slots.iter().all(|slot| state.claimed.contains(*slot)),
            "a slot has one claim at a time",
        );
        for slot in &self.slots {
            state.claimed.remove(*slot);
        }
        // A purge or a take-over can have waited for this claim only if the copies or the table
        // have changed.
        if state.copies.revision == self.revision {
            return;
        }
        ownership.has_dirty_slots.notify_one();
        if self.slots.iter().any(|slot| state.view.is_local(*slot)) {
            ownership
                .hub
                .cluster
                .router
                .serve(&ownership.acquire(&mut state));
            ownership.publish_copies(&mut state);
            drop(state);
            ownership.hub.cluster.wake_waiting_clients();
        }
    }
}
