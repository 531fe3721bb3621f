//! Followed slots: the hidden copies that this node has as a replica, or as the target of a migration.
//!
//! A copy belongs to one epoch of one primary's ownership (R5). It passes into the next epoch if the slot table says
//! that the new owner continues with those keys, and names this node as the owner or as in sync. Otherwise it ends.
//!
//! An ended copy stays as long as this node is likely to replicate the slot again. Then its keys are purged.

use std::sync::Arc;

use crate::base::cpu_yield::suspend_yielding;
use crate::cluster::id::NodeId;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::{MembershipState, SlotTable};
use crate::peer::slots::ownership::{OwnershipState, SlotOwnership};

/// Primary and replica estimate the size of a slot independently, so a difference of up to 1/128 is treated as noise.
/// This margin must be smaller than the 1/64 by which a replica may exceed `maxmemory`.
const ESTIMATE_ERROR_DIVISOR: u64 = 128;
/// Each refusal purges 1/64 of the planned outdated copies. The primary retries up to a dozen times in quick succession.
const PURGED_DIVISOR: usize = 64;

/// The copies that this node has of one primary's slots.
#[derive(Default)]
pub struct CopiesOf {
    /// [`SlotOwnership::copies_revision`] at the time of the call.
    pub revision: u64,
    pub followed: SlotSet,
    pub complete: SlotSet,
}

impl SlotOwnership {
    /// Adjusts the copies to a new slot table. This node has owned the `lost` slots, and the keys of the `stale` ones
    /// belong to no ownership any more.
    pub(super) fn carry_copies_over(
        &self,
        state: &mut OwnershipState,
        before: &SlotTable,
        lost: &SlotSet,
        stale: &SlotSet,
    ) {
        let table = Arc::clone(&state.view.table);
        let id = self.process.id;
        let mut unchanged = SlotSet::default();
        let mut continued = SlotSet::default();
        // A recovery may continue from an older table, which does not know all later owners.
        for range in table.ranges.iter().filter(|_| table.generation == before.generation) {
            let earlier = &before.ranges[before.ranges.partition_point(|old| old.end < range.start)..];
            for old in earlier.iter().take_while(|old| old.start <= range.end) {
                let start = old.start.max(range.start);
                let end = old.end.min(range.end);
                if old.epoch == range.epoch {
                    unchanged.insert_range(start, end);
                } else if range.continues != 0 {
                    // This node may have missed a hand-over, so the epoch of its copy may be an earlier one.
                    continued.insert_range(start, end);
                }
            }
        }
        let owned = table.owned_slots(id);
        let in_sync = table.in_sync_slots(id);
        let copies = &mut state.copies;
        let continued = continued.intersection(&owned.union(&in_sync));
        let demoted = lost.intersection(&continued);
        for slot in demoted.iter() {
            self.hub.keyspace.follow_slot(slot, true);
        }
        copies.followed = copies.followed.union(&demoted);
        copies.complete = copies.complete.union(&demoted);
        let carried = copies.complete.intersection(&continued);
        let valid = copies.followed.intersection(&unchanged).union(&carried);
        let expected = expected_slots(&table, id).intersection(&unchanged);
        copies.arriving = copies.arriving.intersection(&expected);
        let ended = copies.followed.union(stale).without(&valid);
        self.retire(state, &ended);
        self.purge_outdated(state, &owned);
    }

    /// Ends copies. They become outdated, unless they are valid old copies.
    pub(super) fn retire(&self, state: &mut OwnershipState, slots: &SlotSet) {
        for slot in slots.iter() {
            state.copies.take(slot);
            match state.kept[usize::from(slot.number())] {
                0 => state.copies.outdated.insert(slot),
                _ => self.hub.keyspace.follow_slot(slot, false),
            }
        }
        if state.view.table.replicas == 0 {
            self.purge_outdated(state, &SlotSet::all());
        }
    }

    fn purge_outdated(&self, state: &mut OwnershipState, slots: &SlotSet) {
        let purged = state.copies.outdated.intersection(slots);
        if !purged.is_empty() {
            state.copies.outdated = state.copies.outdated.without(&purged);
            state.dirty = state.dirty.union(&purged);
            self.has_dirty_slots.notify_one();
        }
    }

    /// Tells the router which copies clients may read, and which slots are about to be served here. Call it after
    /// each change of the copies.
    pub(super) fn publish_copies(&self, state: &mut OwnershipState) {
        let router = &self.hub.cluster.router;
        let copies = &mut state.copies;
        copies.revision += 1;
        let in_sync = state.view.table.in_sync_slots(self.process.id);
        router.set_copies(&copies.complete.intersection(&in_sync).without(&copies.in_unit));
        // FLUSHALL waits for these slots: their replicas would miss it.
        let arriving = copies.arriving.union(&state.unlogged.all).union(&state.announcing);
        router.set_importing(&arriving, true);
        router.set_importing(&SlotSet::all().without(&arriving), false);
    }

    /// Ends all copies if the store has dropped some of their keys.
    pub(super) fn drop_flushed_copies(&self, state: &mut OwnershipState) {
        let losses = self.hub.keyspace.copy_losses();
        if std::mem::replace(&mut state.copies.losses, losses) != losses {
            let followed = state.copies.followed.clone();
            self.discard(state, &followed);
        }
    }

    fn discard(&self, state: &mut OwnershipState, slots: &SlotSet) {
        self.retire(state, slots);
        self.purge_outdated(state, slots);
        self.publish_copies(state);
    }

    /// Sets the slots of which this node should be a replica, and purges the outdated copies of others. A node that
    /// was declared dead keeps them all until its slots are back, because the plan has no replicas for it before.
    pub fn set_planned_copies(&self, planned: &SlotSet) {
        let mut state = self.state.lock();
        state.copies.planned = planned.clone();
        let is_absent = state.view.table.absent.iter().any(|absent| absent.process() == self.process);
        if !is_absent && state.predecessor.is_none() {
            self.purge_outdated(&mut state, &SlotSet::all().without(planned));
        }
    }

    /// Additional memory for copies of slots with about `bytes`. They replace the keys that this node has there.
    pub fn copy_growth_bytes(&self, slots: &SlotSet, bytes: u64) -> u64 {
        let present: u64 = slots.iter().map(|slot| self.hub.keyspace.slot_bytes(slot)).sum();
        bytes.saturating_sub(present + present / ESTIMATE_ERROR_DIVISOR)
    }

    /// Whether there is room for copies of slots that need `growth_bytes`. If not, some outdated copies of other slots
    /// are purged. Outdated copies only speed up a later transfer, so they must not block this one.
    pub fn admits_copies(&self, slots: &SlotSet, growth_bytes: u64) -> bool {
        let mut state = self.state.lock();
        let keyspace = &self.hub.keyspace;
        let copies = &state.copies;
        let stored = copies.followed.union(&copies.outdated).len() as u64;
        let missing = (copies.planned.len() as u64).saturating_sub(stored);
        let owned = state.view.table.owned_slots(self.process.id).len() as u64;
        let planned_bytes = keyspace.counted_bytes() / (stored + owned).max(1) * missing;
        let has_room = keyspace.admits_copies(growth_bytes, planned_bytes, self.hub.clock.wall_ms());
        if !has_room {
            let others = copies.outdated.without(slots);
            let mut purged = others.without(&copies.planned);
            if purged.is_empty() {
                purged = others.iter().take(others.len().div_ceil(PURGED_DIVISOR)).collect();
            }
            self.purge_outdated(&mut state, &purged);
        }
        has_room
    }

    /// Begins copies of a primary's slots. Returns the slots whose present keys the primary must check. With
    /// `completes_copy`, the keys of valid old copies stay unchecked.
    ///
    /// `None` if the current table names another primary for a slot, or lists this node as in sync.
    pub fn begin_copies(&self, primary: NodeId, slots: &SlotSet, completes_copy: bool) -> Option<SlotSet> {
        let mut state = self.state.lock();
        self.drop_flushed_copies(&mut state);
        let table = &state.view.table;
        let keyspace = &self.hub.keyspace;
        let busy = table.in_sync_slots(self.process.id).union(&state.copies.in_unit);
        if primary == self.process.id || !slots.is_subset(&table.owned_slots(primary).without(&busy)) {
            return None;
        }
        let mut unchecked = SlotSet::default();
        for slot in slots.iter() {
            keyspace.follow_slot(slot, true);
            state.copies.take(slot);
            let kept = &mut state.kept[usize::from(slot.number())];
            *kept = if completes_copy { *kept } else { 0 };
            if *kept == 0 && keyspace.slot_len(slot) > 0 {
                unchecked.insert(slot);
            }
        }
        state.dirty = state.dirty.without(slots);
        state.copies.outdated = state.copies.outdated.without(slots);
        state.copies.followed = state.copies.followed.union(slots);
        self.publish_copies(&mut state);
        Some(unchecked)
    }

    /// A number that changes whenever the result of [`Self::copies_of`] may.
    pub fn copies_revision(&self) -> u64 {
        let mut state = self.state.lock();
        self.drop_flushed_copies(&mut state);
        state.copies.revision
    }

    /// The copies of the slots that a node owns by the current table.
    pub fn copies_of(&self, primary: NodeId) -> CopiesOf {
        let revision = self.copies_revision();
        let state = self.state.lock();
        let followed = state.copies.followed.intersection(&state.view.table.owned_slots(primary));
        CopiesOf { revision, complete: state.copies.complete.intersection(&followed), followed }
    }

    /// Marks copies as complete: from now on, this node can take the slots over with these keys.
    pub fn complete_copies(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        state.copies.complete = state.copies.complete.union(slots).intersection(&state.copies.followed);
        self.publish_copies(&mut state);
    }

    /// Ends the copies of a primary's slots except the `kept` ones, because it does not send their changes any more.
    /// Copies also stay while this node may still become their owner.
    pub fn release_copies(&self, primary: NodeId, kept: &SlotSet) {
        let followed = self.copies_of(primary).followed;
        let mut state = self.state.lock();
        let needed = state.view.table.in_sync_slots(self.process.id).union(&state.copies.arriving);
        self.retire(&mut state, &followed.without(kept).without(&needed));
        self.publish_copies(&mut state);
    }

    /// Ends copies that are damaged or do not fit, and purges their keys.
    pub fn discard_copies(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        let followed = state.copies.followed.intersection(slots);
        self.discard(&mut state, &followed);
    }

    /// Prepares to take slots over from their primary: commands on them wait here, and so does FLUSHALL. Returns false
    /// if this node lacks a complete copy, or if the current table gives no reason for the hand-over.
    pub fn expect_hand_over(&self, primary: NodeId, slots: &SlotSet) -> bool {
        let has_copies = || slots.is_subset(&self.copies_of(primary).complete);
        if !has_copies() || !slots.is_subset(&expected_slots(&self.table(), self.process.id)) {
            return false;
        }
        suspend_yielding();
        let mut state = self.state.lock();
        state.copies.arriving = state.copies.arriving.union(slots);
        self.publish_copies(&mut state);
        drop(state);
        // Waits for a FLUSHALL that has begun.
        self.stop_serving(slots);
        has_copies()
    }

    /// Begins a unit of changes that is applied in several steps. This node does not serve the slots before
    /// [`Self::end_unit`], because clients would see half of the changes.
    pub fn begin_unit(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        state.copies.in_unit = state.copies.in_unit.union(slots);
        self.publish_copies(&mut state);
    }

    /// Ends a unit, and serves the slots that this node has received since its begin.
    pub fn end_unit(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        state.copies.in_unit = state.copies.in_unit.without(slots);
        let has_own = slots.iter().any(|slot| state.view.is_local(slot));
        if has_own {
            self.hub.cluster.router.serve(&self.acquire(&mut state));
        }
        self.publish_copies(&mut state);
        drop(state);
        self.has_dirty_slots.notify_one();
        if has_own {
            self.hub.cluster.wake_waiting_clients();
        }
    }
}

/// Slots that may be handed over to a node: those that migrate to it, and those of draining members.
fn expected_slots(table: &SlotTable, id: NodeId) -> SlotSet {
    let drains = |slot: u16| table.owner(slot).is_some_and(|owner| owner.state == MembershipState::Draining);
    let draining = table.slots_where(|range| drains(range.start)).intersection(&table.in_sync_slots(id));
    table.migrating_slots(|migration| migration.target == id).union(&draining)
}
