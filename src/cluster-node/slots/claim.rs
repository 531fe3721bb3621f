//! Claims: a replication thread changes copies while the control thread installs slot tables.
//!
//! A claim checks the copies once, and then keeps their slots from being served, purged or copied
//! again until it ends. So its changes take effect as if they were all applied at its begin, and no
//! lock is held in between.
//!
//! Each message of a stream needs a claim, so that takes no lock while the copies stay as they are.
//! As in Dekker's algorithm, a claim marks its slots and then reads the revision, while the holder
//! of the lock raises the revision and then reads the marks. So one of them sees the other.

use std::time::Duration;

use tokio::time::sleep;

use crate::slots::copies::{CopiesOf, Revision};
use crate::slots::ownership::SlotOwnership;
use larder_base::slot::Slot;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;

/// Time between two checks for the last claims of a node that has stopped.
const STOP_CHECK: Duration = Duration::from_millis(1);

/// The right to change the copies of some slots. When the value is dropped, this node serves those
/// that it has received in the meantime.
pub struct Claim<'a> {
    ownership: &'a SlotOwnership,
    slots: Vec<Slot>,
    /// Revision of the copies at the begin.
    revision: Revision,
    /// Those whose copies clients do not read until its end.
    hidden: Option<Box<SlotSet>>,
}

impl SlotOwnership {
    /// Claims slots of a primary. `None` if `is_valid` rejects the present copies, or another claim
    /// has one of the slots. `copies` keeps those of the primary from one call to the next.
    pub fn claim(
        &self,
        primary: NodeId,
        copies: &mut CopiesOf,
        mut slots: Vec<Slot>,
        is_valid: impl Fn(&CopiesOf, &[Slot]) -> bool,
    ) -> Option<Claim<'_>> {
        slots.sort_unstable();
        slots.dedup();

        if copies.revision == self.copies_revision() && is_valid(copies, &slots) {
            let claim = self.mark(slots, copies.revision)?;
            if copies.revision == self.claims.revision() {
                return Some(claim);
            }
            slots = claim.slots.clone();
        }

        let mut state = self.state.lock();
        *copies = self.present_copies(&mut state, primary);
        is_valid(copies, &slots).then(|| self.mark(slots, copies.revision))?
    }

    /// Marks slots as claimed, unless another claim has one of them.
    fn mark(&self, mut slots: Vec<Slot>, revision: Revision) -> Option<Claim<'_>> {
        let taken = slots
            .iter()
            .position(|slot| !self.claims.slots.insert(*slot));
        slots.truncate(taken.unwrap_or(slots.len()));

        // The drop of an incomplete claim removes its marks.
        let claim = Claim {
            ownership: self,
            slots,
            revision,
            hidden: None,
        };
        taken.is_none().then_some(claim)
    }

    /// Waits until no slot is claimed. A node that has stopped has no copies, so it grants no
    /// further claims.
    pub(super) async fn wait_for_claims(&self) {
        while !self.claims.read(&self.state.lock().copies).is_empty() {
            sleep(STOP_CHECK).await;
        }
    }
}

impl Claim<'_> {
    /// Whether it has this slot.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.slots.binary_search(&slot).is_ok()
    }

    /// Takes over the slots of a later claim.
    pub(crate) fn merge(&mut self, mut later: Self) {
        if !later.slots.is_empty() {
            self.slots.append(&mut later.slots);
            self.slots.sort_unstable();
        }
    }

    /// Keeps clients from reading the copies of some claimed slots, because these will lack changes
    /// for a while. Returns false if this node has stopped: its snapshot will have these copies as
    /// complete ones, so they must never have half of an atomic batch.
    pub fn hide(&mut self, slots: &[Slot]) -> bool {
        let hidden = self.hidden.get_or_insert_default();
        if slots.iter().all(|slot| hidden.contains(*slot)) {
            return true;
        }

        let ownership = self.ownership;
        let mut state = ownership.state.lock();
        if ownership.hub.cluster.router.is_stopped() {
            return false;
        }
        **hidden = hidden.union(&slots.iter().copied().collect());
        state.copies.in_batch = state.copies.in_batch.union(hidden);
        ownership.publish_readable_copies(&state);
        true
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let ownership = self.ownership;
        if let Some(hidden) = self.hidden.as_ref().filter(|hidden| !hidden.is_empty()) {
            let mut state = ownership.state.lock();
            state.copies.in_batch = state.copies.in_batch.without(hidden);
            ownership.publish_readable_copies(&state);
        }

        for slot in &self.slots {
            ownership.claims.slots.remove(*slot);
        }
        // A purge or a take-over can have waited for this claim only if it has read the claims.
        if ownership.claims.revision() == self.revision {
            return;
        }

        let mut state = ownership.state.lock();
        ownership.has_dirty_slots.notify_one();
        if self.slots.iter().any(|slot| state.view.is_local(*slot)) {
            ownership.serve_acquired(&mut state);
            ownership.publish_copies(&mut state);
            drop(state);
            ownership.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        }
    }
}
