//! Operations on whole slots while their owner changes: count, pause, hide, show and purge.

use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::local_slot::LocalSlot;
use crate::shard::ONLY_DB;
use larder_base::slot::Slot;

/// Entries that one step of a purge removes.
pub const PURGED_PER_STEP: usize = 512;

/// One slot of a locked database, whose role on this node changes.
#[derive(Debug)]
pub struct SlotRole<'a> {
    db: &'a mut Db,
    slot: LocalSlot,
}

impl<'a> SlotRole<'a> {
    /// Borrows a database for one of its slots.
    pub fn new(db: &'a mut Db, slot: LocalSlot) -> Self {
        Self { db, slot }
    }

    /// Hides the slot in O(1).
    pub(crate) fn hide(&mut self) {
        let db = &mut *self.db;
        db.has_changed = true;
        db.observers
            .hide_slot(&db.table, self.slot, db.expiry.entries());
    }

    /// Shows the slot, in O(1). It is no longer a replica slot.
    pub(crate) fn show(&mut self) {
        if self.db.observers.is_hidden(self.slot) {
            self.set_replica(false);
            let entries = self.db.table.index.slot_len(self.slot);
            self.db.observers_mut().show_slot(self.slot, entries);
        }
    }

    /// Sets whether this node is a replica of the hidden slot, whose keys only the primary then
    /// evicts. The rebuild of the eviction queues later visits these keys, and no others.
    pub fn set_replica(&mut self, is_replica: bool) {
        let db = &mut *self.db;
        debug_assert!(
            db.observers.is_hidden(self.slot),
            "a replica does not show its slots"
        );
        if db.observers.is_replica_slot(self.slot) == is_replica {
            return;
        }
        let slot_count = db.table.shard_map.slots_per_shard();
        db.observers_mut().toggle_replica(self.slot, slot_count);
        db.eviction.rebuild_slot(&db.table, self.slot);
    }

    /// Sets whether the logged slot is being handed over, so that none of its keys may be evicted.
    pub fn set_paused(&mut self, is_paused: bool) {
        // Eviction may have postponed some of its keys.
        if !is_paused && self.db.observers.is_paused(self.slot) {
            self.db.has_changed = true;
            self.db.eviction.rebuild_slot(&self.db.table, self.slot);
        }
        self.db.observers.set_paused(
            self.slot,
            self.db.table.shard_map.slots_per_shard(),
            is_paused,
        );
    }
}

impl ShardGuard<'_> {
    /// Removes about `max` entries of a slot, at most [`PURGED_PER_STEP`], and releases the lock.
    /// Returns whether the slot is empty. A large database is emptied at once, and its memory is
    /// freed in the background.
    pub fn purge_slot(mut self, slot: Slot, max: usize) -> bool {
        let keyspace = self.keyspace;
        let local = keyspace.shard_map().slot_in_shard(slot);
        let entries = self.db(ONLY_DB).table.index.slot_len(local);
        let mut purged = None;
        if !slot.is_hash_slot() && entries > PURGED_PER_STEP {
            purged = self.purge_database();
        }
        let is_empty = self.db(ONLY_DB).purge_slot(local, max.min(PURGED_PER_STEP));

        drop(self);
        if let Some(db) = purged {
            keyspace.dropper.drop_db(db);
        }
        is_empty
    }

    /// Replaces the entries of a hidden database slot with none, in O(1), and returns them.
    fn purge_database(&mut self) -> Option<Box<Db>> {
        // A Redis that replicates this node knows no hidden keys, and must not see a flush.
        let changed_keys = self
            .db(ONLY_DB)
            .observers
            .get_mut()
            .and_then(|all| all.changed_keys.take());
        let purged = self.detach_db(ONLY_DB);
        if changed_keys.is_some() {
            self.db(ONLY_DB).observers.activate().changed_keys = changed_keys;
        }
        purged
    }
}

impl Keyspace {
    /// Runs `with` under the lock of a slot's shard.
    pub fn with_slot<R>(&self, slot: Slot, with: impl FnOnce(&mut Db, LocalSlot) -> R) -> R {
        let shard_map = self.shard_map();
        with(
            self.lock(shard_map.shard_of(slot)).db(ONLY_DB),
            shard_map.slot_in_shard(slot),
        )
    }

    /// As [`Self::with_slot`] for each slot, by way of [`Self::with_shards_of`].
    pub fn with_slots(
        &self,
        slots: impl IntoIterator<Item = Slot>,
        mut with: impl FnMut(Slot, &mut Db, LocalSlot),
    ) {
        self.with_shards_of(slots, |slot, shard, local| {
            with(slot, shard.db(ONLY_DB), local);
        });
    }

    /// Runs `with` for each slot under the lock of its shard, and takes each lock only once. On a
    /// busy node, thousands of waits for a lock would add up to more than a lease.
    pub fn with_shards_of(
        &self,
        slots: impl IntoIterator<Item = Slot>,
        mut with: impl FnMut(Slot, &mut ShardGuard<'_>, LocalSlot),
    ) {
        let shard_map = self.shard_map();
        let shard_of = |slot: &Slot| shard_map.shard_of(*slot);
        let mut slots = Vec::from_iter(slots);
        slots.sort_by_key(shard_of);

        for group in slots.chunk_by(|one, other| shard_of(one) == shard_of(other)) {
            let mut shard = self.lock(shard_of(&group[0]));
            for &slot in group {
                with(slot, &mut shard, shard_map.slot_in_shard(slot));
            }
        }
    }

    /// Number of entries of a slot, hidden or not.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.with_slot(slot, |db, local| db.table.index.slot_len(local))
    }

    /// Those of the slots that have entries, hidden or not.
    pub fn slots_with_keys(&self, slots: impl IntoIterator<Item = Slot>) -> Vec<Slot> {
        let mut found = Vec::new();
        self.with_slots(slots, |slot, db, local| {
            if db.table.index.slot_len(local) > 0 {
                found.push(slot);
            }
        });
        found
    }

    /// Memory of slots in bytes, estimated from the mean entries of their shards.
    pub fn slots_bytes(&self, slots: impl IntoIterator<Item = Slot>) -> u64 {
        let mut bytes = 0;
        self.with_slots(slots, |_, db, local| bytes += db.slot_bytes(local) as u64);
        bytes
    }

    /// Locks the shard of a slot for one step of [its purge](ShardGuard::purge_slot).
    pub fn purge_slot(&self, slot: Slot, max: usize) -> bool {
        self.lock(self.shard_map().shard_of(slot))
            .purge_slot(slot, max)
    }

    /// Hides slots, each in O(1): their entries are neither counted nor listed.
    pub fn hide_slots(&self, slots: impl IntoIterator<Item = Slot>) {
        self.with_slots(slots, |_, db, local| SlotRole::new(db, local).hide());
    }

    /// Hides slots, and sets whether only their primaries evict their keys.
    pub fn set_replica_slots(&self, slots: impl IntoIterator<Item = Slot>, is_replica: bool) {
        self.with_slots(slots, |_, db, local| {
            let mut role = SlotRole::new(db, local);
            role.hide();
            role.set_replica(is_replica);
        });
    }

    /// Shows hidden slots, each in O(1).
    pub fn show_slots(&self, slots: impl IntoIterator<Item = Slot>) {
        self.with_slots(slots, |_, db, local| SlotRole::new(db, local).show());
    }
}
