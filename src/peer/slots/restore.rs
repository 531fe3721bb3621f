//! Saves the state of the slots at a shutdown, and restores it in the next process (R17).
//!
//! The restored process installs the saved table first, and later ones as its predecessor would have. It gets no lease
//! before a table lists it, and that table says which of its keys are still valid.

use std::sync::Arc;

use crate::base::slot::Slot;
use crate::cluster::id::NodeProcess;
use crate::cluster::saved_node::SavedNode;
use crate::cluster::slot_set::SlotSet;
use crate::peer::slots::ownership::{OwnershipState, SlotOwnership, all_slots};

impl SlotOwnership {
    /// The state for the next process, and the slots whose keys belong to it. Call it when no task of the node will
    /// run again, and no client is connected any more.
    pub fn save(&self) -> (SavedNode, SlotSet) {
        let mut state = self.state.lock();
        self.drop_flushed_copies(&mut state);
        let table = &state.view.table;
        let copies = &state.copies;
        let is_owned = |slot: &Slot| state.epochs[usize::from(slot.number())] != 0;
        let kept: Vec<(u16, u64)> =
            (0..).zip(state.kept.iter().copied()).filter(|(_, epoch)| *epoch != 0).collect();
        let kept_slots: SlotSet = kept.iter().filter_map(|(number, _)| Slot::new(*number)).collect();
        // A copy with half of a unit is like one that has missed changes.
        let complete = copies.complete.without(&copies.in_unit).without(&table.owned_slots(self.process.id));
        let others = copies.followed.union(&copies.outdated).without(&table.owned_slots(self.process.id));
        let outdated = others.without(&complete).without(&kept_slots);
        let slots = all_slots().filter(is_owned).collect::<SlotSet>().union(&kept_slots).union(&others);
        let (recording, removals) = self.hub.keyspace.recorded_removals();
        let node = SavedNode {
            id: self.process.id,
            incarnation: state.predecessor.unwrap_or(self.process.incarnation),
            table: (**table).clone(),
            kept,
            complete: complete.to_ranges(),
            outdated: outdated.to_ranges(),
            recording: SlotSet::from_iter(recording).to_ranges(),
            removals,
        };
        (node, slots)
    }

    /// Takes over the state of an earlier process whose keys are loaded. Call it before any other table is installed.
    /// If the state is that of another node or cluster, it purges the keys and returns false.
    pub fn restore(&self, saved: &SavedNode) -> bool {
        let keyspace = &self.hub.keyspace;
        let owned = saved.table.owned_slots(saved.id);
        let is_own = saved.id == self.process.id && saved.incarnation < self.process.incarnation;
        let is_restored = is_own && self.install(Arc::new(saved.table.clone()));
        let mut state = self.state.lock();
        let others = if is_restored { SlotSet::all().without(&owned) } else { SlotSet::all() };
        for slot in others.iter().filter(|slot| keyspace.slot_len(*slot) > 0) {
            keyspace.hide_slot(slot);
            state.dirty.insert(slot);
        }
        self.has_dirty_slots.notify_one();
        if !is_restored {
            return false;
        }
        state.predecessor = Some(saved.incarnation);
        for (slot, epoch) in
            saved.kept.iter().filter_map(|(number, epoch)| Some((Slot::new(*number)?, *epoch)))
        {
            if others.contains(slot) {
                keyspace.hide_slot(slot);
                state.kept[usize::from(slot.number())] = epoch;
                state.dirty.remove(slot);
            }
        }
        let [complete, outdated] =
            [&saved.complete, &saved.outdated].map(|slots| SlotSet::from_ranges(slots).intersection(&others));
        let copies = complete.union(&outdated);
        for slot in copies.iter() {
            keyspace.follow_slot(slot, true);
        }
        state.dirty = state.dirty.without(&copies);
        state.copies.followed = complete.clone();
        state.copies.complete = complete;
        state.copies.outdated = outdated;
        self.publish_copies(&mut state);
        self.restore_removals(saved);
        true
    }

    /// The saved table has begun a new record in each slot with an old copy. Only a saved record is complete.
    fn restore_removals(&self, saved: &SavedNode) {
        let keyspace = &self.hub.keyspace;
        let recording = SlotSet::from_ranges(&saved.recording);
        keyspace.retain_removals(|slot| recording.contains(slot));
        for key in saved.removals.iter().map(|name| keyspace.shard_map().key(name)) {
            keyspace.lock(key.shard).note_missed_delete(&key, 0);
        }
    }

    /// The incarnation whose snapshot this process has restored; `None` once the slot table lists this process.
    pub fn predecessor(&self) -> Option<u64> {
        self.state.lock().predecessor
    }

    /// Ends the restored copies when a table lists this process. No primary sends their changes.
    pub(super) fn end_restore(&self, state: &mut OwnershipState) {
        let NodeProcess { id, incarnation } = self.process;
        let table = &state.view.table;
        let is_listed = table.current_member(id, incarnation).is_some()
            || table.absent.iter().any(|absent| absent.process() == self.process);
        if state.predecessor.take_if(|_| is_listed).is_some() {
            let followed = state.copies.followed.clone();
            self.retire(state, &followed);
        }
    }

    /// Makes commands on these slots wait even after the slots are lost, or ends that with an empty set. The new owners
    /// would otherwise redirect the clients back until they get the table.
    pub fn set_announcing(&self, slots: SlotSet) {
        let mut state = self.state.lock();
        state.announcing = slots;
        self.publish_copies(&mut state);
    }
}
