//! The way of a change to the [observers](crate::key_observers) of a database. Every change of a
//! key passes through here.
//!
//! Without observers, a change costs one test.

use super::{Db, Found};
use crate::entry;
use crate::index::KeyHash;
use crate::key::Key;
use crate::key_observers::change::{Cause, Change, Edit, KeyState};
use crate::key_observers::fill_registry::FillRegistry;
use crate::key_observers::observers::Observers;
use crate::key_observers::registry::ObserverRegistry;
use crate::memory::arena::Handle;
use crate::replication::changes::LogWriter;
use crate::replication::encode::EntryEncoder;
use crate::replication::journal::Journals;
use crate::snapshot::collection_edits::TrackedCopy;
use crate::value::edit::EditRecord;
use crate::value::{Value, ValueType};

impl Db {
    /// The observers of this database.
    #[inline]
    pub fn observers(&self) -> &ObserverRegistry {
        &self.observers
    }

    /// The observers, for changes. The release of the lock then publishes their memory.
    #[inline]
    pub fn observers_mut(&mut self) -> &mut ObserverRegistry {
        self.has_changed = true;
        &mut self.observers
    }

    /// The fill leases, for changes.
    #[inline]
    pub fn fill_leases(&mut self) -> FillRegistry<'_> {
        FillRegistry {
            observers: &mut self.observers,
            shard_map: &self.table.shard_map,
            has_changed: &mut self.has_changed,
        }
    }

    /// Encodes entries for another node.
    pub(crate) fn encoder(&mut self) -> EntryEncoder<'_> {
        EntryEncoder {
            table: &mut self.table,
            eviction: &mut self.eviction,
            has_changed: &mut self.has_changed,
        }
    }

    /// Writes to the replication log; `None` if no other node replicates a slot.
    #[inline]
    pub(crate) fn log_writer(&mut self) -> Option<LogWriter<'_>> {
        let log = self.observers.log_mut()?;
        let encoder = EntryEncoder {
            table: &mut self.table,
            eviction: &mut self.eviction,
            has_changed: &mut self.has_changed,
        };
        Some(LogWriter { log, encoder })
    }

    /// The journals, which are created if there are none, with a bound that fits the present data.
    pub(crate) fn begin_journals(&mut self) -> &mut Journals {
        let bytes = self.used_bytes();
        let slots = self.table.shard_map.slots_per_shard();
        let journals = self
            .observers
            .activate()
            .journals
            .get_or_insert_with(|| Box::new(Journals::new(slots)));
        journals.fit_to(bytes);
        journals
    }

    /// Attaches the observers of a replaced database; see [`ObserverRegistry::adopt`].
    pub(crate) fn adopt_observers(
        &mut self,
        taken: Box<Observers>,
        other: Option<&Self>,
        now_ms: u64,
    ) {
        self.has_changed = true;
        self.observers
            .adopt(taken, &self.table, other.map(|db| &db.table), now_ms);
    }

    /// Whether a write of the key should wait for the next steps of a snapshot. Otherwise it would
    /// hold the shard's lock for long, or add to a full buffer.
    pub fn delays_write(&mut self, key: &Key<'_>) -> bool {
        let Some(open) = self.observers.open_slot_mut() else {
            return false;
        };
        open.delays_write(&self.table, key)
    }

    /// About the memory that a snapshot takes for the old state of a key if its write does not
    /// wait. A string or list shares its bytes.
    pub fn old_state_bytes(&self, key: &Key<'_>) -> usize {
        let handle = self.table.peek(key);
        match handle.and_then(|handle| self.table.object_value(handle)) {
            None | Some(Value::Str(_) | Value::List(_)) => 0,
            Some(value) => value.heap_bytes(),
        }
    }

    /// As [`Self::delays_write`], for a write of all keys.
    pub fn delays_flush(&self) -> bool {
        self.observers
            .get()
            .and_then(|observers| observers.open_slot.as_deref())
            .is_some_and(|open| open.is_in_record())
    }

    /// Saves the old state of a key if a snapshot still needs it. Call it before each change of the
    /// key.
    #[inline]
    pub(super) fn before_change(&mut self, hashed: KeyHash, handle: Option<Handle>) {
        if let Some(open) = self.observers.open_slot_mut() {
            open.preserve(&mut self.table, hashed, handle);
        }
    }

    /// Starts to track the changes of a large collection that a Redis replica has, so that it gets
    /// only them. Call it before an edit of the elements or of the expiration.
    #[inline]
    pub(super) fn track_for_redis(&mut self, key: &Key<'_>) {
        let pending = self.observers.changed_keys_mut();
        if pending.is_some_and(|pending| pending.needs_tracker(key.hashed.slot, key.bytes)) {
            self.start_redis_tracker(key);
        }
    }

    #[cold]
    fn start_redis_tracker(&mut self, key: &Key<'_>) {
        let copy = self.encoder().with_object(key, 0, TrackedCopy::of);
        if let Some((copy, pending)) = copy.flatten().zip(self.observers.changed_keys_mut()) {
            pending.add_tracker(key.bytes, copy);
        }
    }

    /// Notifies the observers that a write has created or replaced an entry.
    #[inline(always)]
    pub(super) fn notify_write(
        &mut self,
        key: &Key<'_>,
        entry: Handle,
        before: KeyState,
        expires_at_ms: Option<u64>,
        edit: Edit,
    ) {
        if self.observers.is_active() {
            let after = KeyState::of(expires_at_ms);
            self.notify_observers(&Change {
                slot: key.hashed.slot,
                key: key.bytes,
                before,
                after,
                entry: Some(entry),
                edit,
                cause: Cause::Write,
            });
        }
    }

    /// Notifies the observers that an entry was edited in place. Its expiration is the same as
    /// before.
    #[inline]
    pub(super) fn notify_edit(&mut self, key: &Key<'_>, found: Found, edit: Edit) {
        if self.observers.is_active() {
            self.notify_observed_edit(key, found, edit);
        }
    }

    #[cold]
    fn notify_observed_edit(&mut self, key: &Key<'_>, found: Found, edit: Edit) {
        let state = KeyState::of(self.expires_at_ms(found));
        let slot = key.hashed.slot;
        let entry = Some(self.handle(found));
        self.notify_observers(&Change {
            slot,
            key: key.bytes,
            before: state,
            after: state,
            entry,
            edit,
            cause: Cause::Write,
        });
    }

    /// Notifies the observers of an entry that is about to be removed.
    #[inline(never)]
    pub(super) fn notify_removal(&mut self, hashed: KeyHash, handle: Handle, cause: Cause) {
        if let Some(open) = self.observers.open_slot_mut() {
            open.preserve_removed(&mut self.table, hashed, handle);
        }
        let before = KeyState::of(self.table.expires_at_ms(handle));
        // Clients have seen the end of a stale entry at its TTL.
        let is_stale = entry::is_marked_stale(self.table.arena.cell(handle));
        let key: Box<[u8]> = self.table.key(handle).into();
        self.notify_observers(&Change {
            slot: hashed.slot,
            key: &key,
            before,
            after: KeyState::Absent,
            entry: None,
            edit: if is_stale {
                Edit::Unwatched
            } else {
                Edit::Whole
            },
            cause,
        });
    }

    #[inline(never)]
    pub(super) fn notify_observers(&mut self, change: &Change<'_>) {
        let Some(observers) = self.observers.get_mut() else {
            return;
        };
        self.has_changed |= observers.notify(change);
        // Replicas remove expired keys on their own, but late. One that took over before that would
        // repeat the event.
        let is_published_removal = observers.events_enabled && change.entry.is_none();
        if is_published_removal && let Some(journals) = &mut observers.journals {
            journals.note_other_record(change.slot);
        }
        if (change.cause != Cause::Expiry || is_published_removal)
            && let Some(mut writer) = self.log_writer()
            && writer.log.has_slot(change.slot)
        {
            writer.add_change(change);
        }
    }

    /// See [`LogWriter::add_access`].
    #[inline(never)]
    pub(crate) fn log_access(&mut self, handle: Handle) {
        let slot = self.table.slot(handle);
        if let Some(mut writer) = self.log_writer() {
            writer.add_access(slot, handle);
        }
    }

    /// See [`LogWriter::add_expiry`].
    pub(crate) fn log_expiry(&mut self, handle: Handle) {
        let slot = self.table.slot(handle);
        if let Some(mut writer) = self.log_writer() {
            writer.add_expiry(slot, handle);
        }
        if let Some(journals) = self.observers.journals_mut() {
            journals.note_other_record(slot);
        }
    }

    /// Begins the record of an edit, if replicas need one.
    #[inline]
    pub(super) fn begin_edit(
        &mut self,
        key: &Key<'_>,
        value_type: ValueType,
    ) -> Option<EditRecord> {
        let log = self.observers.log_mut()?;
        log.begin_edit(key.hashed.slot, key.bytes, value_type)
    }

    /// Gives replicas the edit that [`Self::begin_edit`] has begun for an entry, if it `is_edited`.
    /// The entry may have moved since.
    #[inline]
    pub(super) fn end_edit(
        &mut self,
        key: &Key<'_>,
        found: Found,
        edit: Option<EditRecord>,
        is_edited: bool,
    ) {
        if self.observers.log().is_some() {
            self.log_edit(key, found, edit, is_edited);
        }
    }

    #[inline(never)]
    fn log_edit(&mut self, key: &Key<'_>, found: Found, edit: Option<EditRecord>, is_edited: bool) {
        let Some(mut writer) = self.log_writer() else {
            return;
        };

        let slot = key.hashed.slot;
        let key = Key {
            probable_entry: found.handle,
            ..*key
        };
        if is_edited
            && writer.log.has_slot(slot)
            && let Some(handle) = writer.encoder.table.peek(&key)
        {
            writer.add_edit(slot, handle, key.bytes, edit);
        } else if let Some(edit) = edit {
            writer.log.recycle(edit);
        }
    }

    /// Sends a key as a whole in the next changeset, if its slot is logged.
    pub(crate) fn log_whole_key(&mut self, key: &Key<'_>) {
        if let Some(mut writer) = self.log_writer() {
            writer.add_whole_key(key);
        }
    }

    /// Records that a client deletes a key, which revokes its fill lease. The key usually is
    /// missing during a fill, so there is no change that observers could see.
    pub fn record_deletion(&mut self, key: &Key<'_>, now_ms: u64) {
        self.fill_leases().revoke_key(key.bytes);
        // A key expires a little later on a replica. A failover must not bring it back in that
        // time.
        if self.observers.is_active() && self.table.peek_unexpired(key, now_ms).is_none() {
            if let Some(journals) = self.observers.journals_mut() {
                self.has_changed |= journals.record(key.hashed.slot, key.bytes);
            }
            self.log_whole_key(key);
        }
    }
}
