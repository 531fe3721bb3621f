//! Removal of keys and of whole slots, and the end of a key's TTL ([`crate::expiry::stale`]).

use super::{Db, Found};
use crate::entry;
use crate::index::bucket::ShrinkMode;
use crate::index::{KeyHash, ScanPosition};
use crate::key::Key;
use crate::key_observers::change::{Cause, Change, Edit, KeyState};
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::string_attributes::Freshness;
use larder_base::slot::Slot;

impl Db {
    /// Removes an entry, as a command does.
    #[inline]
    pub fn remove(&mut self, hashed: KeyHash, found: Found) {
        self.remove_entry(hashed, self.handle(found), Cause::Write);
    }

    /// Removes an entry, and its expiration from the expiry index.
    pub(crate) fn remove_entry(&mut self, hashed: KeyHash, handle: Handle, cause: Cause) {
        if let Some(deadline_ms) = self.table.deadline_ms(handle) {
            self.expiry.remove(deadline_ms, handle);
        }
        self.remove_unscheduled(hashed, handle, cause, ShrinkMode::Eager);
    }

    /// Removes an entry that is no longer in the expiry index.
    fn remove_unscheduled(
        &mut self,
        hashed: KeyHash,
        handle: Handle,
        cause: Cause,
        mode: ShrinkMode,
    ) {
        self.has_changed = true;
        if self.observers.is_active() {
            self.notify_removal(hashed, handle, cause);
        }
        self.field_expiry.remove(&self.table, handle);
        if entry::has_attributes(self.table.arena.cell(handle)) {
            self.attribute_index
                .unlink(&self.table, hashed.slot, handle);
        }
        let bytes = self.table.footprint(handle);
        self.eviction.remove(&mut self.table.arena, handle, bytes);
        self.table.index.remove(hashed, handle, mode);
        if let Some(object) = self.table.release(self.table.belongings(handle)) {
            self.garbage.push(object);
        }
        // The cell goes last, because all other parts find their references to it by its contents.
        self.eviction.free_cell(&mut self.table.arena, handle);
    }

    /// Removes the stale entry of a key for which [`Db::find`] has returned `None`, if there is
    /// one.
    #[inline]
    pub fn remove_stale(&mut self, key: &Key<'_>) {
        if self.attribute_index.has_stale_entries() {
            self.remove_marked(key);
        }
    }

    #[inline(never)]
    fn remove_marked(&mut self, key: &Key<'_>) {
        if let Some(found) = self.peek(key)
            && entry::is_marked_stale(self.table.arena.cell(found.handle))
        {
            self.remove(key.hashed, found);
        }
    }

    /// Marks or removes an entry that is not fresh, ahead of the active expiry.
    #[cold]
    pub(super) fn expire_found(&mut self, hashed: KeyHash, found: Found, now_ms: u64) {
        // An entry that is marked already stays until the end of its stale window.
        if let Some(deadline_ms) = self.table.deadline_ms(found.handle)
            && deadline_ms <= now_ms
        {
            self.expiry.remove(deadline_ms, found.handle);
            self.pass_deadline(hashed, found.handle, now_ms, ShrinkMode::Eager);
        }
    }

    /// Marks or removes an entry whose deadline has passed, and which is no longer in the expiry
    /// index.
    pub(crate) fn pass_deadline(
        &mut self,
        hashed: KeyHash,
        handle: Handle,
        now_ms: u64,
        mode: ShrinkMode,
    ) {
        debug_assert!(
            self.table
                .deadline_ms(handle)
                .is_some_and(|deadline_ms| deadline_ms <= now_ms)
        );
        let ends_ttl = !entry::is_marked_stale(self.table.arena.cell(handle));
        // In a hidden slot, the slot's owner counts the key.
        self.removals.expired += u64::from(ends_ttl && !self.observers.is_hidden(hashed.slot));
        if ends_ttl && self.table.freshness(handle, now_ms) == Freshness::Stale {
            self.mark_stale(hashed, handle);
        } else {
            self.remove_unscheduled(hashed, handle, Cause::Expiry, mode);
        }
    }

    fn mark_stale(&mut self, hashed: KeyHash, handle: Handle) {
        entry::mark_stale(self.table.arena.cell_mut(handle));
        self.attribute_index.count_stale_mark();
        self.has_changed = true;
        self.reschedule_expiry(handle, None, handle, self.table.deadline_ms(handle));
        if self.observers.is_active() {
            let key: Box<[u8]> = self.table.key(handle).into();
            self.notify_observers(&Change {
                slot: hashed.slot,
                key: &key,
                before: KeyState::Volatile,
                after: KeyState::Volatile,
                entry: Some(handle),
                edit: Edit::Expiry,
                cause: Cause::Expiry,
            });
        }
    }

    /// Removes about `max` entries of a slot. Returns whether it is empty. This
    /// invalidates WATCH, but counts neither as expiry nor as eviction.
    pub fn purge_slot(&mut self, slot: LocalSlot, max: usize) -> bool {
        if let Some(journals) = self.observers.journals_mut() {
            journals.note_purge(slot);
            self.has_changed = true;
        }

        let mut handles = std::mem::take(&mut self.handle_buffer);
        handles.clear();
        self.table
            .index
            .scan(slot, ScanPosition::default(), max.max(1), &mut handles);
        for &handle in &handles {
            self.remove_entry(self.table.key_hash(handle), handle, Cause::Write);
        }
        self.handle_buffer = handles;
        self.table.index.slot_len(slot) == 0
    }

    /// Removes the entries of all visible slots one by one, and keeps the copies of other nodes'
    /// slots. Observers see a flush. Returns the number of removed entries.
    pub fn flush_visible_slots(&mut self) -> usize {
        let entries = self.entries();
        // The caller invalidates all client-side caches, and the log gets one record for each slot.
        let observers = self.observers_mut().activate();
        let mut log = observers.log.take();
        let was_enabled = std::mem::take(&mut observers.modified_keys_enabled);
        let mut next = LocalSlot::FIRST;
        while let Some(slot) = self.observers.next_visible_slot(&self.table.index, next) {
            self.purge_slot(slot, entries);
            next = slot;
        }
        if let Some(log) = &mut log {
            log.record_flush(|shard, slot| self.table.shard_map.slot_at(shard, slot));
        }
        let observers = self.observers.activate();
        for set in observers.dirty_keys.iter_mut().flatten() {
            set.mark_flushed();
        }
        observers.log = log;
        observers.modified_keys_enabled = was_enabled;
        self.observers.release_if_idle();
        entries
    }

    /// Removes the entries of one slot. The log gets one record for all of them.
    pub fn flush_slot(&mut self, slot: Slot) {
        let local = self.table.shard_map.slot_in_shard(slot);
        let log = self
            .observers
            .get_mut()
            .and_then(|observers| observers.log.take());
        while !self.purge_slot(local, self.table.index.slot_len(local)) {}
        if let Some(mut log) = log {
            log.record_clear(local, slot);
            self.observers_mut().activate().log = Some(log);
        }
    }
}
