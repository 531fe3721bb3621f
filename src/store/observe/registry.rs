//! Registration of a database's observers ([`crate::observe::observers`]).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::observe::events::{KeyEvent, KeyEventWithKey, PENDING_EVENTS_MAX};
use crate::observe::invalidation::ModifiedKeys;
use crate::observe::observers::{DIRTY_KEY_SET, FOLLOWED, HIDDEN, OBSERVED_KEY_BYTES, Observers, PAUSED};
use crate::transfer::dirty_keys::{DirtyBatch, DirtyKeys, DirtyKeysId, MIGRATION_DB};
use larder_base::slot::Slot;

impl Db {
    pub(super) fn observers_mut(&mut self) -> &mut Observers {
        self.has_changed = true;
        self.observers.get_or_insert_default()
    }

    /// Drops the observers if none is in use.
    pub(crate) fn release_idle_observers(&mut self) {
        self.has_changed = true;
        if self.observers.as_ref().is_some_and(|observers| observers.is_idle()) {
            self.observers = None;
        }
    }

    /// Memory of the observers in bytes.
    pub(crate) fn observers_bytes(&self) -> usize {
        self.observers.as_ref().map_or(0, |observers| observers.bytes())
    }

    /// Sets `flag` when the key next changes (WATCH). Returns false if that was already so.
    pub fn watch(&mut self, key: &[u8], flag: Arc<AtomicBool>) -> bool {
        let observers = self.observers_mut();
        let flags = observers.watched.entry(key.into()).or_default();
        if flags.iter().any(|other| Arc::ptr_eq(other, &flag)) {
            return false;
        }
        observers.observed_bytes += if flags.is_empty() { OBSERVED_KEY_BYTES + key.len() } else { 0 };
        observers.observed_bytes += size_of_val(&flag);
        flags.push(flag);
        true
    }

    /// Sets the flags of watched keys for which `is_lost` returns true, whether they exist or not.
    fn invalidate_watched(&self, is_lost: impl Fn(&[u8]) -> bool) {
        let watched = self.observers.iter().flat_map(|observers| &observers.watched);
        let lost = watched.filter(|(key, _)| is_lost(key));
        for (_, flags) in lost {
            for flag in flags {
                flag.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Treats all watched, blocking and cached keys as modified, because the database lost its entries.
    pub(crate) fn note_loss(&mut self) {
        self.invalidate_watched(|_| true);
        let Some(observers) = &mut self.observers else { return };
        for (key, blocking) in
            observers.blocking_keys.iter_mut().filter(|(_, blocking)| !blocking.has_changed)
        {
            blocking.has_changed = true;
            observers.ready_keys.push(key.clone());
        }
        if observers.modified_keys_enabled {
            observers.modified_keys.overflow();
        }
    }

    /// Ends the watch of a flag.
    pub fn unwatch(&mut self, key: &[u8], flag: &Arc<AtomicBool>) {
        let Some(observers) = &mut self.observers else { return };
        if let Some(flags) = observers.watched.get_mut(key) {
            let before = flags.len();
            flags.retain(|other| !Arc::ptr_eq(other, flag));
            observers.observed_bytes -= (before - flags.len()) * size_of_val(flag);
            if flags.is_empty() {
                observers.observed_bytes -= OBSERVED_KEY_BYTES + key.len();
                observers.watched.remove(key);
            }
            self.release_idle_observers();
        }
    }

    /// Enables or disables the recording of keyspace events.
    pub fn set_events_enabled(&mut self, on: bool) {
        let observers = self.observers_mut();
        observers.events_enabled = on;
        observers.events.clear();
        self.release_idle_observers();
    }

    /// Enables or disables the recording of modified keys.
    pub(crate) fn set_modified_keys_enabled(&mut self, on: bool) {
        let observers = self.observers_mut();
        observers.modified_keys_enabled = on;
        observers.modified_keys = ModifiedKeys::default();
        self.release_idle_observers();
    }

    /// Moves the keys modified since the last call into `into`.
    #[inline]
    pub(crate) fn take_modified_keys(&mut self, into: &mut ModifiedKeys) {
        if let Some(observers) = &mut self.observers
            && !observers.modified_keys.is_empty()
        {
            into.append(&mut observers.modified_keys);
        }
    }

    /// Sets the cause of the next removal.
    pub(crate) fn set_removal_cause(&mut self, cause: KeyEvent) {
        if let Some(observers) = &mut self.observers {
            observers.removal_cause = Some(cause);
        }
    }

    /// Records an event of a key, if events are enabled.
    pub(crate) fn record_event(&mut self, event: KeyEvent, key: &[u8]) {
        if let Some(observers) = &mut self.observers
            && observers.events_enabled
        {
            observers.events.push((event, key.into()));
        }
    }

    /// Takes the recorded events.
    pub fn take_events(&mut self) -> Vec<KeyEventWithKey> {
        self.observers.as_mut().map_or_else(Vec::new, |observers| std::mem::take(&mut observers.events))
    }

    /// Drops the oldest events if there are too many. Returns whether there are any.
    pub(super) fn trim_events(&mut self) -> bool {
        let Some(observers) = &mut self.observers else { return false };
        if observers.events.len() > PENDING_EVENTS_MAX {
            let surplus = observers.events.len() - PENDING_EVENTS_MAX / 2;
            observers.events.drain(..surplus);
        }
        !observers.events.is_empty()
    }

    /// Registers a client that blocks on a key. [`Db::take_ready_keys`] reports the key's changes.
    pub fn add_blocked_client(&mut self, key: &[u8]) {
        let observers = self.observers_mut();
        let blocking = observers.blocking_keys.entry(key.into()).or_default();
        observers.observed_bytes += if blocking.clients == 0 { OBSERVED_KEY_BYTES + key.len() } else { 0 };
        blocking.clients += 1;
    }

    /// Unregisters a client that blocked on a key.
    pub fn remove_blocked_client(&mut self, key: &[u8]) {
        let Some(observers) = &mut self.observers else { return };
        let Some(blocking) = observers.blocking_keys.get_mut(key) else { return };
        blocking.clients -= 1;
        if blocking.clients == 0 {
            if blocking.has_changed {
                observers.ready_keys.retain(|known| **known != *key);
            }
            observers.observed_bytes -= OBSERVED_KEY_BYTES + key.len();
            observers.blocking_keys.remove(key);
            self.release_idle_observers();
        }
    }

    /// Takes the keys on which clients block and that were modified since the last call.
    pub fn take_ready_keys(&mut self) -> Vec<Box<[u8]>> {
        let Some(observers) = &mut self.observers else { return Vec::new() };
        let changed = std::mem::take(&mut observers.ready_keys);
        for key in &changed {
            if let Some(blocking) = observers.blocking_keys.get_mut(key) {
                blocking.has_changed = false;
            }
        }
        changed
    }

    /// Detaches the observers, for the database that replaces this one.
    pub(crate) fn take_observers(&mut self) -> Option<Box<Observers>> {
        self.has_changed |= self.observers.is_some();
        self.observers.take()
    }

    /// Attaches the observers of a replaced database. Keys that exist in either database and have not expired
    /// count as modified. Migrations and hidden slots learn that their entries are gone.
    pub(crate) fn adopt_observers(&mut self, mut taken: Box<Observers>, other: Option<&Self>, now_ms: u64) {
        let is_live = |found| self.is_fresh(found, now_ms);
        for (key, flags) in &taken.watched {
            let key = self.shard_map.key(key);
            if self.peek(&key).is_some_and(is_live) || other.is_some_and(|db| db.peek(&key).is_some()) {
                for flag in flags {
                    flag.store(true, Ordering::Relaxed);
                }
            }
        }
        let Observers { blocking_keys: blocking, ready_keys: changed, .. } = &mut *taken;
        let exists = |key: &[u8]| {
            let key = self.shard_map.key(key);
            self.peek(&key).is_some_and(is_live) || other.is_some_and(|db| db.peek(&key).is_some())
        };
        for (key, blocking) in
            blocking.iter_mut().filter(|(key, blocking)| !blocking.has_changed && exists(key))
        {
            blocking.has_changed = true;
            changed.push(key.clone());
        }
        let empty = self.index.entries() == 0;
        for set in taken.dirty_keys.iter_mut().chain([&mut taken.changed_keys]).flatten() {
            if empty { set.mark_flushed() } else { set.mark_replaced() }
        }
        if let Some(leases) = &mut taken.fill_leases {
            leases.end_all();
        }
        if let Some(open) = &mut taken.open_slot {
            open.is_broken = true;
        }
        if let Some(log) = &mut taken.log {
            if empty {
                log.record_flush(|shard, slot| self.shard_map.slot_at(shard, slot));
            } else {
                log.drop_blocks();
            }
        }
        taken.hidden_entries = 0;
        taken.hidden_with_ttl = 0;
        for (&slot, with_ttl) in &mut taken.hidden {
            *with_ttl = self
                .index
                .handles(slot)
                .filter(|&handle| self.handle_expires_at_ms(handle).is_some())
                .count();
            taken.hidden_entries += self.index.slot_len(slot);
            taken.hidden_with_ttl += *with_ttl;
        }
        self.observers = Some(taken);
        self.release_idle_observers();
    }

    /// Begins to record up to `max_bytes` of dirty keys of slots. `None` if a slot is already recorded,
    /// or if [`crate::transfer::dirty_keys::DIRTY_KEY_SETS_MAX`] sets are open.
    pub fn open_dirty_keys(
        &mut self,
        slots: impl Iterator<Item = LocalSlot> + Clone,
        max_bytes: usize,
    ) -> Option<DirtyKeysId> {
        let slot_count = self.shard_map.slots_per_shard();
        let observers = self.observers_mut();
        let taken = slots.clone().any(|slot| observers.flags_of(slot) & DIRTY_KEY_SET != 0);
        let number = observers.dirty_keys.iter().position(Option::is_none).filter(|_| !taken);
        if let Some(number) = number {
            observers.dirty_keys[number] = Some(Box::new(DirtyKeys::with_limit(max_bytes)));
            for slot in slots {
                *observers.flags_mut(slot, slot_count) |= number as u8 + 1;
            }
        }
        self.release_idle_observers();
        number.map(|number| DirtyKeysId(number as u8))
    }

    /// The slots of a dirty-key set, ascending.
    pub fn dirty_keys_slots(&self, set: DirtyKeysId) -> impl Iterator<Item = LocalSlot> + '_ {
        let slot_flags = self.observers.as_ref().map_or(&[][..], |observers| &observers.slot_flags);
        let is_member = move |&(_, &flags): &(usize, &u8)| flags & DIRTY_KEY_SET == set.0 + 1;
        slot_flags.iter().enumerate().filter(is_member).map(|(index, _)| LocalSlot::from_index(index))
    }

    /// Takes up to `max` dirty keys.
    pub fn take_dirty_keys(&mut self, set: DirtyKeysId, max: usize) -> DirtyBatch {
        self.has_changed = true;
        self.dirty_keys_mut(set).map_or_else(DirtyBatch::default, |set| set.take(max))
    }

    /// Returns a taken key to its set, because not all of its changes were sent.
    pub fn put_back_dirty_key(&mut self, set: DirtyKeysId, key: &[u8]) {
        if let Some(set) = self.dirty_keys_mut(set) {
            set.record(key);
        }
    }

    /// Number of dirty keys; at least 1 while a flush or an overflow is unreported.
    pub fn dirty_keys_len(&self, set: DirtyKeysId) -> usize {
        let sets = self.observers.as_ref().map(|observers| &observers.dirty_keys);
        sets.and_then(|sets| sets.get(usize::from(set.0))?.as_ref()).map_or(0, |set| set.len())
    }

    /// Closes a dirty-key set and drops its keys.
    pub fn close_dirty_keys(&mut self, set: DirtyKeysId) {
        let slots: Vec<LocalSlot> = self.dirty_keys_slots(set).collect();
        let observers = self.observers_mut();
        for slot in slots {
            observers.slot_flags[slot.index()] &= !DIRTY_KEY_SET;
        }
        observers.dirty_keys[usize::from(set.0)] = None;
        self.release_idle_observers();
    }

    fn dirty_keys_mut(&mut self, set: DirtyKeysId) -> Option<&mut DirtyKeys> {
        self.observers.as_mut()?.dirty_keys.get_mut(usize::from(set.0))?.as_deref_mut()
    }

    /// Hides a slot in O(1). If the slot is not empty, its number of entries with an expiration is estimated.
    pub fn hide_slot(&mut self, slot: LocalSlot) {
        let slot_count = self.shard_map.slots_per_shard();
        let entries = self.index.slot_len(slot);
        let with_ttl = (entries as u128 * self.expiry.entries() as u128)
            .checked_div(self.index.entries() as u128)
            .unwrap_or(0) as usize;
        let observers = self.observers_mut();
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

    /// Shows a hidden slot, in O(1). It is no longer followed.
    pub fn show_slot(&mut self, slot: LocalSlot) {
        if self.is_followed(slot) {
            self.set_followed(slot, false);
        }
        let entries = self.index.slot_len(slot);
        let Some(observers) = &mut self.observers else { return };
        if let Some(with_ttl) = observers.hidden.remove(&slot) {
            observers.slot_flags[slot.index()] &= !HIDDEN;
            observers.hidden_entries -= entries;
            observers.hidden_with_ttl -= with_ttl;
            self.release_idle_observers();
        }
    }

    /// Whether a slot is hidden.
    #[inline]
    pub fn is_hidden(&self, slot: LocalSlot) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.flags_of(slot) & HIDDEN != 0)
    }

    /// Sets whether this node is a replica of a hidden slot, whose keys only the primary then evicts.
    /// [`Db::rebuild_queues_slice`] updates the queues.
    pub fn set_followed(&mut self, slot: LocalSlot, is_followed: bool) {
        debug_assert!(self.is_hidden(slot), "a replica does not show its slots");
        if self.is_followed(slot) == is_followed {
            return;
        }
        let slot_count = self.shard_map.slots_per_shard();
        let observers = self.observers_mut();
        *observers.flags_mut(slot, slot_count) ^= FOLLOWED;
        if is_followed {
            observers.followed_slots += 1;
        } else {
            observers.followed_slots -= 1;
        }
        if self.index.slot_len(slot) > 0 {
            self.queue_rebuild_block = Some(0);
        }
    }

    /// Whether this node is a replica of a slot.
    #[inline]
    pub fn is_followed(&self, slot: LocalSlot) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.flags_of(slot) & FOLLOWED != 0)
    }

    /// Whether this node is a replica of any slot.
    #[inline]
    pub fn follows_any(&self) -> bool {
        self.followed_slots() > 0
    }

    /// Number of slots of which this node is a replica.
    #[inline]
    pub fn followed_slots(&self) -> usize {
        self.observers.as_ref().map_or(0, |observers| observers.followed_slots)
    }

    /// Whether a slot in this range is hidden.
    pub fn hides_any(&self, slots: Range<LocalSlot>) -> bool {
        self.observers
            .as_ref()
            .is_some_and(|observers| observers.hidden.keys().any(|slot| slots.contains(slot)))
    }

    /// Sets whether a logged slot is being handed over, so that none of its keys may be evicted.
    pub fn set_paused(&mut self, slot: LocalSlot, is_paused: bool) {
        if let Some(observers) = &mut self.observers {
            let flags = observers.flags_mut(slot, self.shard_map.slots_per_shard());
            *flags = if is_paused { *flags | PAUSED } else { *flags & !PAUSED };
        }
    }

    pub(crate) fn is_paused(&self, slot: LocalSlot) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.flags_of(slot) & PAUSED != 0)
    }

    /// Removes the entries of all visible slots one by one, and keeps the copies of other nodes' slots. Observers see
    /// a flush. Returns the number of removed entries.
    pub fn flush_visible_slots(&mut self) -> usize {
        let entries = self.entries();
        // The caller invalidates all client-side caches, and the log gets one record for each slot.
        let observers = self.observers_mut();
        let mut log = observers.log.take();
        let was_enabled = std::mem::take(&mut observers.modified_keys_enabled);
        let mut next = LocalSlot::FIRST;
        while let Some(slot) = self.next_visible_slot(next) {
            self.purge_slot(slot, entries);
            next = slot;
        }
        if let Some(log) = &mut log {
            log.record_flush(|shard, slot| self.shard_map.slot_at(shard, slot));
        }
        let observers = self.observers_mut();
        for set in observers.dirty_keys.iter_mut().flatten() {
            set.mark_flushed();
        }
        observers.log = log;
        observers.modified_keys_enabled = was_enabled;
        self.release_idle_observers();
        entries
    }

    /// Removes the entries of one slot. The log gets one record for all of them.
    pub fn flush_slot(&mut self, slot: Slot) {
        let local = self.shard_map.slot_in_shard(slot);
        let log = self.observers.as_mut().and_then(|observers| observers.log.take());
        while !self.purge_slot(local, self.index.slot_len(local)) {}
        if let Some(mut log) = log {
            log.record_clear(local, slot);
            self.observers_mut().log = Some(log);
        }
    }

    /// Number of entries in hidden slots, and of those with an expiration.
    pub(crate) fn hidden_counts(&self) -> (usize, usize) {
        let counts = |observers: &Observers| (observers.hidden_entries, observers.hidden_with_ttl);
        self.observers.as_deref().map_or((0, 0), counts)
    }

    /// The first visible slot from `slot` on with entries.
    pub(crate) fn next_visible_slot(&self, mut slot: LocalSlot) -> Option<LocalSlot> {
        loop {
            slot = self.index.next_occupied(slot)?;
            if !self.is_hidden(slot) {
                return Some(slot);
            }
            slot = slot.next();
        }
    }

    /// Recounts the hidden slots; for tests.
    #[cfg(test)]
    pub(crate) fn validate_observers(&self) {
        let Some(observers) = self.observers.as_deref() else { return };
        assert!(!observers.is_idle(), "idle observers are dropped");
        let names = observers.watched.keys().chain(observers.blocking_keys.keys());
        let flags = observers.watched.values().map(|flags| size_of_val(&flags[..])).sum::<usize>();
        let names = names.map(|key| OBSERVED_KEY_BYTES + key.len()).sum::<usize>();
        assert_eq!(observers.observed_bytes, names + flags);
        let hidden = |slot| observers.hidden.contains_key(&slot);
        let followed = observers.slot_flags.iter().filter(|&flags| flags & FOLLOWED != 0).count();
        assert_eq!(observers.followed_slots, followed);
        for (slot, flags) in self.shard_map.local_slots().zip(&observers.slot_flags) {
            assert_eq!(flags & HIDDEN != 0, hidden(slot));
            assert!(flags & FOLLOWED == 0 || hidden(slot));
            let set = usize::from(flags & DIRTY_KEY_SET).checked_sub(1);
            assert!(set.is_none_or(|set| observers.dirty_keys[set].is_some()));
        }
        let entries = observers.hidden.keys().map(|&slot| self.index.slot_len(slot)).sum::<usize>();
        let with_ttl = observers.hidden.values().sum::<usize>();
        assert_eq!((observers.hidden_entries, observers.hidden_with_ttl), (entries, with_ttl));
    }
}

impl Keyspace {
    /// Invalidates WATCH for the keys of slots that leave this node, since their later changes happen elsewhere.
    pub fn invalidate_watched(&self, is_lost: impl Fn(Slot) -> bool) {
        for number in 0..self.shards() {
            if let Some(db) = self.lock(number).existing_db_mut(MIGRATION_DB) {
                let shard_map = self.shard_map().of_shard(number);
                db.invalidate_watched(|key| is_lost(shard_map.slot_of(key)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use crate::db::{Db, ExpiryUpdate, NewString};
    use crate::eviction::policy::Policy;
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;

    /// An outdated copy may have earlier expirations than the present keys at the slot's owner.
    #[test]
    fn hidden_entries_expire_without_an_event() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let mut db = Db::new(ShardMap::seeded(0, 1), Policy::NoEviction, NOW_MS);
        db.set_events_enabled(true);
        let shard_map = db.shard_map.clone();
        let key = shard_map.key(b"key");
        for (is_hidden, events) in [(false, 2), (true, 0)] {
            if is_hidden {
                db.hide_slot(key.hashed.slot);
            }
            let value = NewString { bytes: b"value", raw: false };
            db.set_string(&key, None, value, ExpiryUpdate::At(NOW_MS + 1), NOW_MS).expect("room");
            assert_eq!((db.expire(NOW_MS + 1, 1), db.take_events().len()), (1, events));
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
            keyspace.lock(0).db(0).watch(&name, Arc::clone(flag));
            keyspace.lock(0).db(0).add_blocked_client(&name);
            keyspace.lock(0).db(0).validate();
        }
        let held = keyspace.used_bytes() - before;
        assert!((2 * KEY_BYTES as u64..3 * KEY_BYTES as u64).contains(&held), "{held} bytes");
        // Observers stay with the database number.
        keyspace.lock(0).swap_dbs(0, 1, 0);
        assert_eq!(keyspace.used_bytes(), before + held);
        for flag in &flags {
            keyspace.lock(0).db(0).unwatch(&name, flag);
            keyspace.lock(0).db(0).remove_blocked_client(&name);
            keyspace.lock(0).db(0).validate();
        }
        assert_eq!(keyspace.used_bytes(), before);
    }
}
