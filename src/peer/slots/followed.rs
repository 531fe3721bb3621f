//! Followed slots: the hidden copies that this node has as a replica.
//!
//! A copy belongs to one epoch of one primary's ownership. It ends when the slot table shows another owner or
//! epoch (R5), and its keys are purged. If the table then names this node as the owner, and says that it
//! continues with the keys of that epoch, this node serves the slot with them.

use std::sync::Arc;

use crate::base::slot::Slot;
use crate::cluster::id::NodeId;
use crate::cluster::routing::SlotSet;
use crate::peer::slots::ownership::{FollowedCopy, OwnershipState, SlotOwnership, migrates_to};
use crate::store::migration::export::PURGED_PER_STEP;

impl OwnershipState {
    /// Whether this node has a copy of a slot from its present primary.
    fn follows(&self, primary: NodeId, slot: Slot) -> bool {
        self.followed[usize::from(slot.number())].epoch != 0
            && self.view.owner(slot).is_some_and(|owner| owner.id == primary)
    }

    fn end_copy(&mut self, slot: Slot) {
        self.followed[usize::from(slot.number())] = FollowedCopy::default();
        self.dirty.insert(slot);
    }
}

impl SlotOwnership {
    /// Begins copies of slots as a replica of their primary. Returns false if the current table names another
    /// primary for a slot, or if this node serves or imports it. [`Self::purge_copies_some`] must empty the
    /// slots next.
    pub fn begin_copies(&self, primary: NodeId, slots: &[Slot]) -> bool {
        let mut state = self.state.lock();
        let view = &state.view;
        let is_possible = |slot: &Slot| {
            view.owner(*slot).is_some_and(|owner| owner.id == primary && owner.id != view.node_id)
                && !migrates_to(&view.table, view.node_id, *slot)
                && !state.is_importing(*slot)
                && !state.in_unit.contains(*slot)
        };
        if !slots.iter().all(is_possible) {
            return false;
        }
        let table = Arc::clone(&view.table);
        for slot in slots {
            let (number, range) = (usize::from(slot.number()), table.range_containing(slot.number()));
            // From here on the copy purges the slot.
            state.dirty.remove(*slot);
            state.kept[number] = 0;
            let epoch = range.map_or(0, |range| range.epoch);
            state.followed[number] = FollowedCopy { epoch, is_complete: false };
        }
        self.update_copy_reads(&state);
        true
    }

    /// Purges some stale keys from slots with incomplete copies. Returns whether the slots are empty and
    /// visible, or `None` if a copy has ended.
    pub fn purge_copies_some(&self, primary: NodeId, slots: &[Slot]) -> Option<bool> {
        let state = self.state.lock();
        let is_incomplete = |slot: &Slot| {
            state.follows(primary, *slot) && !state.followed[usize::from(slot.number())].is_complete
        };
        if !slots.iter().all(is_incomplete) {
            return None;
        }
        let keyspace = &self.hub.keyspace;
        let is_empty = slots.iter().all(|&slot| keyspace.purge_slot(slot, PURGED_PER_STEP));
        if is_empty {
            slots.iter().for_each(|&slot| keyspace.show_slot(slot));
        }
        Some(is_empty)
    }

    /// Whether the copies of all these slots still belong to the primary and epoch with which they began.
    pub fn has_copies(&self, primary: NodeId, slots: &[Slot]) -> bool {
        let state = self.state.lock();
        slots.iter().all(|slot| state.follows(primary, *slot))
    }

    /// Marks copies as complete: from now on, this node can take the slots over with these keys. Returns false,
    /// and changes nothing, if a copy has ended.
    pub fn complete_copies(&self, primary: NodeId, slots: &[Slot]) -> bool {
        let mut state = self.state.lock();
        let is_valid = slots.iter().all(|slot| state.follows(primary, *slot));
        if is_valid {
            slots.iter().for_each(|slot| state.followed[usize::from(slot.number())].is_complete = true);
        }
        is_valid
    }

    /// The slots of a primary of which this node has a complete copy.
    pub fn complete_copies_of(&self, primary: NodeId) -> SlotSet {
        let (state, mut complete) = (self.state.lock(), SlotSet::default());
        let numbers = (0..).zip(&state.followed).filter(|(_, copy)| copy.is_complete);
        let slots = numbers.filter_map(|(number, _)| Slot::new(number));
        slots.filter(|slot| state.follows(primary, *slot)).for_each(|slot| complete.insert(slot));
        complete
    }

    /// Ends the copies of a primary's slots for which `is_ended` returns true. It also gets whether the copy is
    /// complete. The keys are purged.
    pub fn end_copies(&self, primary: NodeId, is_ended: impl Fn(Slot, bool) -> bool) {
        let mut state = self.state.lock();
        for slot in (0..state.followed.len() as u16).filter_map(Slot::new) {
            let is_complete = state.followed[usize::from(slot.number())].is_complete;
            if state.follows(primary, slot) && is_ended(slot, is_complete) {
                state.end_copy(slot);
            }
        }
        self.update_copy_reads(&state);
        self.has_dirty_slots.notify_one();
    }

    /// Ends the copies of a primary's slots of which this node is no in-sync member, because the primary does
    /// not send their changes any more.
    pub fn end_idle_copies(&self, primary: NodeId) {
        let (table, own) = (self.table(), self.process.0);
        self.end_copies(primary, |slot, _| table.in_sync(slot.number()).all(|member| member.id != own));
    }

    /// Begins a unit of changes that is applied in several steps. This node does not serve the slots before
    /// [`Self::end_unit`], because clients would see half of the changes.
    pub fn begin_unit(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        slots.iter().for_each(|slot| state.in_unit.insert(slot));
        self.update_copy_reads(&state);
    }

    /// Ends a unit, and serves the slots that this node has received since its begin.
    pub fn end_unit(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        slots.iter().for_each(|slot| state.in_unit.remove(slot));
        self.update_copy_reads(&state);
        let has_own = slots.iter().any(|slot| state.view.is_local(slot));
        if has_own {
            self.hub.cluster.router.serve(&self.acquire(&mut state));
        }
        drop(state);
        self.has_dirty_slots.notify_one();
        if has_own {
            self.hub.cluster.wake_waiting_clients();
        }
    }
}
