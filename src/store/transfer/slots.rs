//! Operations on whole slots while their owner changes: count, pause, hide, show and purge.

use crate::db::Db;
use crate::index::ScanPosition;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::transfer::dirty_keys::MIGRATION_DB;
use larder_base::slot::Slot;

/// Entries that one step of a purge removes.
pub const PURGED_PER_STEP: usize = 512;

impl Db {
    /// Removes about `max` entries of a slot. Returns whether it is empty. This
    /// invalidates WATCH, but counts neither as expiry nor as eviction.
    pub fn purge_slot(&mut self, slot: LocalSlot, max: usize) -> bool {
        let mut handles = std::mem::take(&mut self.handle_buffer);
        handles.clear();
        self.index.scan(slot, ScanPosition::default(), max.max(1), &mut handles);
        for &handle in &handles {
            if let Some((hashed, found)) = self.find_by_handle(handle) {
                self.remove(hashed, found);
            }
        }
        self.handle_buffer = handles;
        self.index.slot_len(slot) == 0
    }
}

impl Keyspace {
    /// Runs `with` under the lock of a slot's shard.
    pub fn with_slot<R>(&self, slot: Slot, with: impl FnOnce(&mut Db, LocalSlot) -> R) -> R {
        let shard_map = self.shard_map();
        with(self.lock(shard_map.shard_of(slot)).db(MIGRATION_DB), shard_map.slot_in_shard(slot))
    }

    /// Number of entries of a slot, hidden or not.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.with_slot(slot, |db, local| db.index.slot_len(local))
    }

    /// Memory of a slot in bytes, estimated from the mean entry of its shard.
    pub fn slot_bytes(&self, slot: Slot) -> u64 {
        self.with_slot(slot, |db, local| db.slot_bytes(local) as u64)
    }

    /// Removes about `max` entries of a slot, at most [`PURGED_PER_STEP`], under one hold of its shard's lock.
    /// Returns whether the slot is empty. A large database is emptied at once, and its memory is freed in the background.
    pub fn purge_slot(&self, slot: Slot, max: usize) -> bool {
        if !slot.is_hash_slot() && self.slot_len(slot) > PURGED_PER_STEP {
            self.purge_database(slot);
        }
        self.with_slot(slot, |db, local| db.purge_slot(local, max.min(PURGED_PER_STEP)))
    }

    /// Replaces the entries of a hidden database slot with none, in O(1).
    fn purge_database(&self, slot: Slot) {
        let mut shard = self.lock(self.shard_map().shard_of(slot));
        // A Redis that replicates this node knows no hidden keys, and must not see a flush.
        let changed_keys = shard.db(MIGRATION_DB).observers.as_mut().and_then(|all| all.changed_keys.take());
        let purged = shard.detach_db(MIGRATION_DB);
        if changed_keys.is_some() {
            shard.db(MIGRATION_DB).observers.get_or_insert_default().changed_keys = changed_keys;
        }
        drop(shard);
        if let Some(db) = purged {
            self.drop_db(db);
        }
    }

    /// Hides a slot in O(1): its entries are neither counted nor listed.
    pub fn hide_slot(&self, slot: Slot) {
        self.with_slot(slot, Db::hide_slot);
    }

    /// Hides a slot, and sets whether only its primary evicts its keys.
    pub fn follow_slot(&self, slot: Slot, is_followed: bool) {
        self.with_slot(slot, |db, local| {
            db.hide_slot(local);
            db.set_followed(local, is_followed);
            if is_followed {
                self.roles.note_copies(self.shard_map().shard_of(slot));
            }
        });
    }

    /// Shows a hidden slot, in O(1).
    pub fn show_slot(&self, slot: Slot) {
        self.with_slot(slot, Db::show_slot);
    }
}
