//! Registration of a database's [observers](crate::key_observers::observers), and the flags of
//! its slots.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::entry_table::EntryTable;
use crate::index::Index;
use crate::key_observers::events::{KeyEvent, KeyEventWithKey, PENDING_EVENTS_MAX};
use crate::key_observers::fill_leases::FillLease;
use crate::key_observers::invalidation::ModifiedKeys;
use crate::key_observers::observers::{
    DIRTY_KEY_SET, HIDDEN, OBSERVED_KEY_BYTES, Observers, PAUSED, REPLICA,
};
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::replication::dirty_keys::{DirtyBatch, DirtyKeys, DirtyKeysId};
use crate::replication::journal::Journals;
use crate::replication::log::ReplicationLog;
use crate::snapshot::open_slot::OpenSlot;
use crate::snapshot::pending_keys::PendingKeys;

/// The observers of one database in one shard. They exist only while one of them is in use.
#[derive(Debug, Default)]
pub struct ObserverRegistry {
    active: Option<Box<Observers>>,
}

impl ObserverRegistry {
    /// Whether there is any observer.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    #[inline]
    pub(crate) fn get(&self) -> Option<&Observers> {
        self.active.as_deref()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self) -> Option<&mut Observers> {
        self.active.as_deref_mut()
    }

    /// The observers, which are created if there are none. Call [`Self::release_if_idle`] after the
    /// end of any.
    pub(crate) fn activate(&mut self) -> &mut Observers {
        self.active.get_or_insert_default()
    }

    /// Drops the observers if none is in use.
    pub(crate) fn release_if_idle(&mut self) {
        if self.get().is_some_and(Observers::is_idle) {
            self.active = None;
        }
    }

    /// Memory of the observers in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.get().map_or(0, Observers::bytes)
    }

    /// The replication log; `None` if no other node replicates a slot.
    #[inline]
    pub(crate) fn log(&self) -> Option<&ReplicationLog> {
        self.get()?.log.as_deref()
    }

    #[inline]
    pub(crate) fn log_mut(&mut self) -> Option<&mut ReplicationLog> {
        self.get_mut()?.log.as_deref_mut()
    }

    #[inline]
    pub(crate) fn journals_mut(&mut self) -> Option<&mut Journals> {
        self.get_mut()?.journals.as_deref_mut()
    }

    #[inline]
    pub(crate) fn has_open_slot(&self) -> bool {
        self.get()
            .is_some_and(|observers| observers.open_slot.is_some())
    }

    /// The slot that a snapshot has saved in part.
    #[inline]
    pub(crate) fn open_slot_mut(&mut self) -> Option<&mut OpenSlot> {
        self.get_mut()?.open_slot.as_deref_mut()
    }

    /// What a Redis that replicates this server lacks.
    #[inline]
    pub(crate) fn changed_keys_mut(&mut self) -> Option<&mut PendingKeys> {
        self.get_mut()?.changed_keys.as_deref_mut()
    }

    /// Sets the slot whose changes are preserved, or none.
    pub(crate) fn set_open_slot(&mut self, open: Option<OpenSlot>) {
        self.activate().open_slot = open.map(Box::new);
        self.release_if_idle();
    }

    /// The last fill lease of a key, which may have ended.
    #[inline]
    pub fn fill_lease(&self, key: &[u8]) -> Option<&FillLease> {
        self.get()?.fill_leases.as_ref()?.get(key)
    }

    /// Sets `flag` when the key next changes (WATCH). Returns false if that was already so.
    pub fn watch(&mut self, key: &[u8], flag: Arc<AtomicBool>) -> bool {
        let observers = self.activate();
        let flags = observers.watched.entry(key.into()).or_default();
        if flags.iter().any(|other| Arc::ptr_eq(other, &flag)) {
            return false;
        }
        if flags.is_empty() {
            observers.observed_bytes += OBSERVED_KEY_BYTES + key.len();
        }
        observers.observed_bytes += size_of_val(&flag);
        flags.push(flag);
        true
    }

    /// Ends the watch of a flag.
    pub fn unwatch(&mut self, key: &[u8], flag: &Arc<AtomicBool>) {
        let Some(observers) = &mut self.active else {
            return;
        };
        if let Some(flags) = observers.watched.get_mut(key) {
            let before = flags.len();
            flags.retain(|other| !Arc::ptr_eq(other, flag));
            observers.observed_bytes -= (before - flags.len()) * size_of_val(flag);
            if flags.is_empty() {
                observers.observed_bytes -= OBSERVED_KEY_BYTES + key.len();
                observers.watched.remove(key);
            }
            self.release_if_idle();
        }
    }

    /// Treats all watched, blocking and cached keys as modified, because the database lost its
    /// entries.
    pub(crate) fn note_loss(&mut self) {
        let Some(observers) = &mut self.active else {
            return;
        };
        observers.invalidate_watched(|_| true);
        observers.wake_blocked_where(|_| true);
        if observers.modified_keys_enabled {
            observers.modified_keys.overflow();
        }
    }

    /// Enables or disables the recording of keyspace events.
    pub(crate) fn set_events_enabled(&mut self, on: bool) {
        let observers = self.activate();
        observers.events_enabled = on;
        observers.events.clear();
        self.release_if_idle();
    }

    /// Enables or disables the recording of modified keys.
    pub(crate) fn set_modified_keys_enabled(&mut self, on: bool) {
        let observers = self.activate();
        observers.modified_keys_enabled = on;
        observers.modified_keys = ModifiedKeys::default();
        self.release_if_idle();
    }

    /// Moves the keys modified since the last call into `into`.
    #[inline]
    pub(crate) fn take_modified_keys(&mut self, into: &mut ModifiedKeys) {
        if let Some(observers) = &mut self.active
            && !observers.modified_keys.is_empty()
        {
            into.append(&mut observers.modified_keys);
        }
    }

    /// Records an event of a key, if events are enabled.
    pub(crate) fn record_event(&mut self, event: KeyEvent, key: &[u8]) {
        if let Some(observers) = &mut self.active
            && observers.events_enabled
        {
            observers.events.push((event, key.into()));
        }
    }

    /// Takes the recorded events.
    pub(crate) fn take_events(&mut self) -> Vec<KeyEventWithKey> {
        self.get_mut()
            .map_or_else(Vec::new, |observers| std::mem::take(&mut observers.events))
    }

    /// Drops the oldest events if there are too many. Returns whether there are any.
    pub(super) fn trim_events(&mut self) -> bool {
        let Some(observers) = &mut self.active else {
            return false;
        };
        if observers.events.len() > PENDING_EVENTS_MAX {
            let surplus = observers.events.len() - PENDING_EVENTS_MAX / 2;
            observers.events.drain(..surplus);
        }
        !observers.events.is_empty()
    }

    /// Registers a client that blocks on a key. `Shard::take_ready_keys` reports the key's changes.
    pub fn add_blocked_client(&mut self, key: &[u8]) {
        let observers = self.activate();
        let blocking = observers.blocking_keys.entry(key.into()).or_default();
        if blocking.clients == 0 {
            observers.observed_bytes += OBSERVED_KEY_BYTES + key.len();
        }
        blocking.clients += 1;
    }

    /// Unregisters a client that blocked on a key.
    pub fn remove_blocked_client(&mut self, key: &[u8]) {
        let Some(observers) = &mut self.active else {
            return;
        };
        let Some(blocking) = observers.blocking_keys.get_mut(key) else {
            return;
        };
        blocking.clients -= 1;
        if blocking.clients == 0 {
            if blocking.has_changed {
                observers.ready_keys.retain(|known| **known != *key);
            }
            observers.observed_bytes -= OBSERVED_KEY_BYTES + key.len();
            observers.blocking_keys.remove(key);
            self.release_if_idle();
        }
    }

    /// Takes the keys on which clients block and that were modified since the last call.
    #[inline]
    pub(crate) fn take_ready_keys(&mut self) -> Vec<Box<[u8]>> {
        let Some(observers) = &mut self.active else {
            return Vec::new();
        };
        let changed = std::mem::take(&mut observers.ready_keys);
        for key in &changed {
            if let Some(blocking) = observers.blocking_keys.get_mut(key) {
                blocking.has_changed = false;
            }
        }
        changed
    }

    /// Detaches the observers, for the database that replaces this one.
    pub(crate) fn take(&mut self) -> Option<Box<Observers>> {
        self.active.take()
    }

    /// Attaches the observers of a replaced database to the one with `table`. Keys count as
    /// modified if they are fresh there or exist in the `other` table. Migrations and hidden slots
    /// learn that their entries are gone.
    pub(crate) fn adopt(
        &mut self,
        mut taken: Box<Observers>,
        table: &EntryTable,
        other: Option<&EntryTable>,
        now_ms: u64,
    ) {
        let exists = |name: &[u8]| {
            let key = table.shard_map.key(name);
            table
                .peek(&key)
                .is_some_and(|handle| table.is_fresh(handle, now_ms))
                || other.is_some_and(|other| other.peek(&key).is_some())
        };
        taken.invalidate_watched(exists);
        taken.wake_blocked_where(exists);

        let empty = table.index.entries() == 0;
        for set in taken
            .dirty_keys
            .iter_mut()
            .flatten()
            .map(Box::as_mut)
            .chain(taken.changed_keys.iter_mut().map(|keys| &mut keys.names))
        {
            if empty {
                set.mark_flushed()
            } else {
                set.mark_replaced()
            }
        }

        if let Some(fill_leases) = &mut taken.fill_leases {
            fill_leases.end_all();
        }
        // A snapshot has saved a part of this slot from the replaced database, and cannot complete
        // it from another one.
        if let Some(open) = &mut taken.open_slot {
            open.is_broken |= open.needs_table();
        }

        // The log can express a flush, but not the arrival of another database's keys. In that case
        // the replicas must copy their slots again.
        if let Some(log) = &mut taken.log {
            if empty {
                log.record_flush(|shard, slot| table.shard_map.slot_at(shard, slot));
            } else {
                log.drop_changesets();
            }
        }
        // A journal must name every key that has changed since its checkpoints, and the replacement
        // names none.
        if let Some(journals) = &mut taken.journals {
            **journals = Journals::new(table.shard_map.slots_per_shard());
        }

        taken.hidden_entries = 0;
        taken.hidden_with_ttl = 0;
        for (&slot, with_ttl) in &mut taken.hidden {
            *with_ttl = table
                .index
                .handles(slot)
                .filter(|&handle| table.expires_at_ms(handle).is_some())
                .count();
            taken.hidden_entries += table.index.slot_len(slot);
            taken.hidden_with_ttl += *with_ttl;
        }

        self.active = Some(taken);
        self.release_if_idle();
    }

    /// Begins to record up to `max_bytes` of dirty keys of slots. `None` if a slot is already
    /// recorded, or if [`crate::replication::dirty_keys::DIRTY_KEY_SETS_MAX`] sets are open.
    pub(crate) fn open_dirty_keys(
        &mut self,
        slots: impl Iterator<Item = LocalSlot> + Clone,
        slot_count: usize,
        max_bytes: usize,
    ) -> Option<DirtyKeysId> {
        let observers = self.activate();
        // Neither refusal can happen while the observers are idle, so none leaves them behind.
        if slots
            .clone()
            .any(|slot| observers.flags_of(slot) & DIRTY_KEY_SET != 0)
        {
            return None;
        }
        let number = observers.dirty_keys.iter().position(Option::is_none)?;
        observers.dirty_keys[number] = Some(Box::new(DirtyKeys::with_limit(max_bytes)));
        for slot in slots {
            *observers.flags_mut(slot, slot_count) |= number as u8 + 1;
        }
        Some(DirtyKeysId(number as u8))
    }

    /// The slots of a dirty-key set, ascending.
    pub(crate) fn dirty_keys_slots(
        &self,
        set: DirtyKeysId,
    ) -> impl Iterator<Item = LocalSlot> + '_ {
        let slot_flags = self
            .get()
            .map_or(&[][..], |observers| &observers.slot_flags);
        let is_member = move |&(_, &flags): &(usize, &u8)| flags & DIRTY_KEY_SET == set.0 + 1;
        slot_flags
            .iter()
            .enumerate()
            .filter(is_member)
            .map(|(index, _)| LocalSlot::from_index(index))
    }

    /// Takes up to `max` dirty keys.
    pub(crate) fn take_dirty_keys(&mut self, set: DirtyKeysId, max: usize) -> DirtyBatch {
        self.dirty_keys_mut(set)
            .map_or_else(DirtyBatch::default, |set| set.take(max))
    }

    /// Adds a key to a set, because the target lacks some of its changes.
    pub(crate) fn put_back_dirty_key(&mut self, set: DirtyKeysId, key: &[u8]) {
        if let Some(set) = self.dirty_keys_mut(set) {
            set.record(key);
        }
    }

    /// Number of dirty keys; at least 1 while a flush or an overflow is unreported.
    pub(crate) fn dirty_keys_len(&self, set: DirtyKeysId) -> usize {
        let sets = self.get().map(|observers| &observers.dirty_keys);
        sets.and_then(|sets| sets.get(usize::from(set.0))?.as_ref())
            .map_or(0, |set| set.len())
    }

    /// Closes a dirty-key set and drops its keys.
    pub(crate) fn close_dirty_keys(&mut self, set: DirtyKeysId) {
        let slots: Vec<LocalSlot> = self.dirty_keys_slots(set).collect();
        let observers = self.activate();
        for slot in slots {
            observers.slot_flags[slot.index()] &= !DIRTY_KEY_SET;
        }
        observers.dirty_keys[usize::from(set.0)] = None;
        self.release_if_idle();
    }

    fn dirty_keys_mut(&mut self, set: DirtyKeysId) -> Option<&mut DirtyKeys> {
        self.get_mut()?
            .dirty_keys
            .get_mut(usize::from(set.0))?
            .as_deref_mut()
    }

    /// Hides a slot in O(1). If the slot is not empty, its number of entries with an expiration is
    /// estimated from `all_with_ttl`, that of the whole table.
    pub(crate) fn hide_slot(&mut self, table: &EntryTable, slot: LocalSlot, all_with_ttl: usize) {
        let slot_count = table.shard_map.slots_per_shard();
        let entries = table.index.slot_len(slot);
        let with_ttl = (entries as u128 * all_with_ttl as u128)
            .checked_div(table.index.entries() as u128)
            .unwrap_or(0) as usize;
        let observers = self.activate();
        if let Some(log) = &mut observers.log {
            log.remove_slot(slot);
        }
        let flags = observers.flags_mut(slot, slot_count);
        if *flags & HIDDEN == 0 {
            *flags |= HIDDEN;
            observers.hidden.insert(slot, with_ttl);
            observers.hidden_entries += entries;
            observers.hidden_with_ttl += with_ttl;
        }
    }

    /// Shows a hidden slot that is not a replica slot and has this number of entries.
    pub(crate) fn show_slot(&mut self, slot: LocalSlot, entries: usize) {
        debug_assert!(
            !self.is_replica_slot(slot),
            "a replica does not show its slots"
        );
        let Some(observers) = &mut self.active else {
            return;
        };
        if let Some(with_ttl) = observers.hidden.remove(&slot) {
            observers.slot_flags[slot.index()] &= !HIDDEN;
            observers.hidden_entries -= entries;
            observers.hidden_with_ttl -= with_ttl;
            self.release_if_idle();
        }
    }

    #[inline]
    fn has_flag(&self, slot: LocalSlot, flag: u8) -> bool {
        self.get()
            .is_some_and(|observers| observers.flags_of(slot) & flag != 0)
    }

    /// Whether a slot is hidden.
    #[inline]
    pub(crate) fn is_hidden(&self, slot: LocalSlot) -> bool {
        self.has_flag(slot, HIDDEN)
    }

    /// Changes whether this node is a replica of a hidden slot, in a shard with `slot_count` slots.
    pub(crate) fn toggle_replica(&mut self, slot: LocalSlot, slot_count: usize) {
        let observers = self.activate();
        *observers.flags_mut(slot, slot_count) ^= REPLICA;
        if observers.flags_of(slot) & REPLICA != 0 {
            observers.replica_slots += 1;
        } else {
            observers.replica_slots -= 1;
        }
    }

    /// Whether this node is a replica of a slot.
    #[inline]
    pub(crate) fn is_replica_slot(&self, slot: LocalSlot) -> bool {
        self.has_flag(slot, REPLICA)
    }

    /// Whether an entry is in a replica slot. The slot is computed only if this node has any.
    #[inline]
    pub(crate) fn is_replica_entry(&self, table: &EntryTable, handle: Handle) -> bool {
        self.has_replica_slots() && self.is_replica_slot(table.slot(handle))
    }

    /// Whether this node is a replica of any slot.
    #[inline]
    pub fn has_replica_slots(&self) -> bool {
        self.replica_slots() > 0
    }

    /// Number of slots of which this node is a replica.
    #[inline]
    pub(crate) fn replica_slots(&self) -> usize {
        self.get().map_or(0, |observers| observers.replica_slots)
    }

    /// Whether a slot in this range is hidden.
    pub fn hides_any(&self, slots: Range<LocalSlot>) -> bool {
        self.get()
            .is_some_and(|observers| observers.hidden.keys().any(|slot| slots.contains(slot)))
    }

    /// Sets whether a logged slot is being handed over, so that none of its keys may be evicted.
    pub(crate) fn set_paused(&mut self, slot: LocalSlot, slot_count: usize, is_paused: bool) {
        if self.is_paused(slot) != is_paused
            && let Some(observers) = &mut self.active
        {
            *observers.flags_mut(slot, slot_count) ^= PAUSED;
            if is_paused {
                observers.paused_slots += 1;
            } else {
                observers.paused_slots -= 1;
            }
        }
    }

    /// Whether an entry is in a paused slot. The slot is computed only if there is any.
    #[inline]
    pub(crate) fn is_paused_entry(&self, table: &EntryTable, handle: Handle) -> bool {
        self.get()
            .is_some_and(|observers| observers.paused_slots > 0)
            && self.is_paused(table.slot(handle))
    }

    #[inline]
    pub(crate) fn is_paused(&self, slot: LocalSlot) -> bool {
        self.has_flag(slot, PAUSED)
    }

    /// Number of entries in hidden slots, and of those with an expiration.
    #[inline]
    pub(crate) fn hidden_counts(&self) -> (usize, usize) {
        let counts = |observers: &Observers| (observers.hidden_entries, observers.hidden_with_ttl);
        self.active.as_deref().map_or((0, 0), counts)
    }

    /// The first visible slot from `slot` on with entries.
    pub(crate) fn next_visible_slot(
        &self,
        index: &Index,
        mut slot: LocalSlot,
    ) -> Option<LocalSlot> {
        loop {
            slot = index.next_occupied(slot)?;
            if !self.is_hidden(slot) {
                return Some(slot);
            }
            slot = slot.next();
        }
    }

    /// Recounts the hidden slots; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, table: &EntryTable) {
        let Some(observers) = self.active.as_deref() else {
            return;
        };
        assert!(!observers.is_idle(), "idle observers are dropped");

        let names = observers
            .watched
            .keys()
            .chain(observers.blocking_keys.keys());
        let flags = observers
            .watched
            .values()
            .map(|flags| size_of_val(&flags[..]))
            .sum::<usize>();
        let names = names
            .map(|key| OBSERVED_KEY_BYTES + key.len())
            .sum::<usize>();
        assert_eq!(observers.observed_bytes, names + flags);

        let hidden = |slot| observers.hidden.contains_key(&slot);
        let replica_slots = observers
            .slot_flags
            .iter()
            .filter(|&flags| flags & REPLICA != 0)
            .count();
        assert_eq!(observers.replica_slots, replica_slots);
        for (slot, flags) in table.shard_map.local_slots().zip(&observers.slot_flags) {
            assert_eq!(flags & HIDDEN != 0, hidden(slot));
            assert!(flags & REPLICA == 0 || hidden(slot));
            let set = usize::from(flags & DIRTY_KEY_SET).checked_sub(1);
            assert!(set.is_none_or(|set| observers.dirty_keys[set].is_some()));
        }

        let entries = observers
            .hidden
            .keys()
            .map(|&slot| table.index.slot_len(slot))
            .sum::<usize>();
        let with_ttl = observers.hidden.values().sum::<usize>();
        assert_eq!(
            (observers.hidden_entries, observers.hidden_with_ttl),
            (entries, with_ttl)
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use crate::db::{Db, ExpiryUpdate, NewString};
    use crate::expiry::active::ActiveExpiry;
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use crate::replication::slots::SlotRole;
    use larder_cache_policy::eviction_policy::Policy;

    /// An outdated copy may have earlier expirations than the present keys at the slot's owner.
    #[test]
    fn hidden_entries_expire_without_an_event() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let mut db = Db::new(ShardMap::seeded(0, 1), Policy::NoEviction, NOW_MS);
        db.observers_mut().set_events_enabled(true);
        let shard_map = db.table.shard_map.clone();
        let key = shard_map.key(b"key");
        for (is_hidden, events) in [(false, 2), (true, 0)] {
            if is_hidden {
                SlotRole::new(&mut db, key.hashed.slot).hide();
            }
            let value = NewString {
                bytes: b"value",
                raw: false,
            };
            db.set_string(&key, None, value, ExpiryUpdate::At(NOW_MS + 1), NOW_MS)
                .expect("room");
            assert_eq!(
                (
                    ActiveExpiry::new(&mut db).expire(NOW_MS + 1, 1),
                    db.observers.take_events().len()
                ),
                (1, events)
            );
        }
    }

    #[test]
    fn watched_and_blocking_keys_count_as_memory() {
        const KEY_BYTES: usize = 100_000;
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, 0, 1, 0);
        keyspace.lock(0).db(1);
        let before = keyspace.used_bytes();
        let name = vec![b'k'; KEY_BYTES];
        let flags = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        for flag in &flags {
            keyspace
                .lock(0)
                .db(0)
                .observers_mut()
                .watch(&name, Arc::clone(flag));
            keyspace
                .lock(0)
                .db(0)
                .observers_mut()
                .add_blocked_client(&name);
            keyspace.lock(0).db(0).validate();
        }
        let held = keyspace.used_bytes() - before;
        assert!(
            (2 * KEY_BYTES as u64..3 * KEY_BYTES as u64).contains(&held),
            "{held} bytes"
        );
        // Observers stay with the database number.
        keyspace.lock(0).swap_dbs(0, 1, 0);
        assert_eq!(keyspace.used_bytes(), before + held);
        for flag in &flags {
            keyspace.lock(0).db(0).observers_mut().unwatch(&name, flag);
            keyspace
                .lock(0)
                .db(0)
                .observers_mut()
                .remove_blocked_client(&name);
            keyspace.lock(0).db(0).validate();
        }
        assert_eq!(keyspace.used_bytes(), before);
    }
}
