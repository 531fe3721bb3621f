//! Changes on their way into the replication log of their database.
//!
//! The log has a record for each change, in the order of the changes, and a replica repeats them:
//!
//! | change | record |
//! |---|---|
//! | a value of any type and size is edited | the [edit](crate::value::edit) |
//! | a key gets a new value, or is removed | its entry, or its absence |
//! | a key gets a new expiration | that time |
//! | a key is renamed or copied within its slot | both names |
//!
//! A long new value is not copied while its command runs. Its key is *listed* instead, and its
//! latest entry follows all other records when the changeset is sealed. Until then the key needs no
//! records. A key is also listed to repair a replica, and if its name or its edits are too long.

use std::sync::Arc;

use crate::entry::INLINE_KEY_MAX;
use crate::key::Key;
use crate::key_observers::change::{Cause, Change, Edit, KeyState};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{CELL_BYTES_MAX, Handle};
use crate::replication::changeset::{Changeset, put_frame};
use crate::replication::encode::EntryEncoder;
use crate::replication::log::{RECORDED_KEY_BYTES_MAX, ReplicationLog};
use crate::replication::record::{BodyKind, EntryMeta, LONG_VALUE_BYTES, Record};
use crate::replication::send_buffer::{EntryHeader, SLICE_BYTES, SendBuffer, SharedEntry};
use crate::string_attributes::Attributes;
use crate::value::edit::EditRecord;
use crate::value::{Value, ValueType};

/// Longest entry that is encoded whenever it changes. Longer ones are listed, which costs about as
/// much as copying this many bytes.
const RECORDED_BYTES_MAX: usize = 4096;
/// The same in a slot that has changed in the open changeset already. A hot key is then sent twice
/// for each changeset at most.
const HOT_RECORDED_BYTES_MAX: usize = 256;
/// Approximate bytes that one step of sealing encodes, under one hold of the shard's lock.
const STEP_BYTES: usize = 64 * 1024;
/// Number of steps of one atomic batch to which [`STEP_BYTES`] applies. Clients may change keys as
/// fast as they are encoded, so the step after these encodes all remaining keys.
const BATCH_STEPS_MAX: usize = 16;
/// A longer changeset drops the log, and replicas copy their slots again. This leaves room for a
/// string of 512 MB.
const CHANGESET_BYTES_MAX: usize = 640 << 20;

/// Writes the changes of a database to its log.
pub(crate) struct LogWriter<'a> {
    pub(crate) log: &'a mut ReplicationLog,
    pub(crate) encoder: EntryEncoder<'a>,
}

impl LogWriter<'_> {
    /// Adds a change of a logged slot.
    pub(crate) fn add_change(&mut self, change: &Change<'_>) {
        // A full log must not block a write, so a log that is not sealed in time ends here.
        if self.log.is_full() {
            self.drop_changesets();
        }
        let was_empty = self.log.is_open_changeset_empty();
        let bytes_before = self.log.bytes();
        if self.log.dictionary.is_none()
            && let Some(handle) = change.entry
            && let Some(value) = self.encoder.table.compressed(handle)
        {
            self.log.dictionary = Some(Arc::clone(value.dictionary()));
        }

        let is_recorded = change.key.len() <= RECORDED_KEY_BYTES_MAX && self.record_change(change);
        self.log
            .mark_changed(change.slot, change.before != KeyState::Absent);
        if !is_recorded {
            self.list(change.key, change.entry);
        }

        if let Some(handle) = change.entry {
            let table = &mut *self.encoder.table;
            let bytes = match change.edit {
                Edit::Whole => table.footprint(handle),
                // Otherwise each edit of one large collection would end an era.
                _ => table.footprint(handle).min(CELL_BYTES_MAX),
            };
            table.clock.count_for_era(bytes);
        }

        self.note_growth(was_empty, bytes_before);
    }

    /// The release of the lock announces a changeset's first change to the reader, and publishes
    /// any growth of the log.
    fn note_growth(&mut self, was_empty: bool, bytes_before: usize) {
        *self.encoder.has_changed |= was_empty || self.log.bytes() != bytes_before;
    }

    /// Lists a key, which has this entry.
    fn list(&mut self, key: &[u8], entry: Option<Handle>) {
        self.log.list(key);

        // A string is shared with the changeset, so its length costs no time.
        let value = entry.and_then(|handle| self.encoder.table.object_value(handle));
        self.log.is_slow_to_seal |= value.is_some_and(|value| {
            !matches!(value, Value::Str(_)) && value.plain_bytes() >= LONG_VALUE_BYTES
        });
    }

    /// Adds an edit of an entry in a logged slot. Without a complete record, it lists the key.
    pub(crate) fn add_edit(
        &mut self,
        slot: LocalSlot,
        handle: Handle,
        key: &[u8],
        edit: Option<EditRecord>,
    ) {
        let was_empty = self.log.is_open_changeset_empty();
        let bytes_before = self.log.bytes();
        if !edit.is_some_and(|edit| self.put_edit(slot, handle, key, edit)) {
            self.list(key, Some(handle));
        }
        self.note_growth(was_empty, bytes_before);
    }

    /// Adds the record of a key that has got the entry of another one, which replicas have.
    pub(crate) fn add_transfer(&mut self, new_key: &Key<'_>, record: &Record<'_>) {
        *self.encoder.has_changed = true;
        self.log.unlist(new_key.bytes);
        put_frame(new_key.hashed.slot, &mut self.log.records, |out| {
            record.encode_into(out)
        });
    }

    /// Replicates an access to an entry: its first one, and the first in each era of the
    /// [access clock](crate::eviction::clock). Replicas see no reads, so a promoted one would
    /// otherwise evict hot keys as if they were cold.
    ///
    /// The record is not a write, so no reply waits for its acknowledgement.
    pub(crate) fn add_access(&mut self, slot: LocalSlot, handle: Handle) {
        let table = &*self.encoder.table;
        let key = table.key(handle);
        if key.len() <= INLINE_KEY_MAX && self.log.has_slot(slot) {
            *self.encoder.has_changed |= self.log.put_access(slot, key, table.accessed_ms(handle));
        }
    }

    /// Sends the expiration of an entry with a short key again.
    pub(crate) fn add_expiry(&mut self, slot: LocalSlot, handle: Handle) {
        // A key that is encoded at the end of the changeset includes its expiration.
        if self.log.has_slot(slot) && !self.log.lists(self.encoder.table.key(handle)) {
            *self.encoder.has_changed = true;
            self.put_expiry(slot, handle);
        }
    }

    /// Encodes a change, unless its key is listed anyway. Returns false if the key must be listed.
    fn record_change(&mut self, change: &Change<'_>) -> bool {
        let &Change {
            slot, key, edit, ..
        } = change;
        let Some(handle) = change.entry else {
            if change.cause != Cause::Rename {
                put_frame(slot, &mut self.log.records, |out| {
                    Record::Absent { key }.encode_into(out)
                });
            }
            return true;
        };

        match edit {
            Edit::Described | Edit::Unwatched => {}
            Edit::Expiry if self.log.has_sent(slot, key) => self.put_expiry(slot, handle),
            Edit::Range(offset, length) => return self.put_write(change, handle, offset, length),
            _ if self.is_short(slot, handle) => self.put_entry(slot, handle),
            _ => return false,
        }
        true
    }

    /// Whether an entry is encoded whenever it changes.
    fn is_short(&self, slot: LocalSlot, handle: Handle) -> bool {
        let is_hot = || self.log.last_change(slot) == Some(self.log.open_changeset);
        let Some(length) = self
            .encoder
            .verbatim_bytes(handle, self.log.dictionary_name())
        else {
            return false;
        };
        length <= HOT_RECORDED_BYTES_MAX || length <= RECORDED_BYTES_MAX && !is_hot()
    }

    #[inline]
    fn put_entry(&mut self, slot: LocalSlot, handle: Handle) {
        // At time 0 no entry has expired.
        let Some(meta) = self.encoder.entry_meta(handle, 0) else {
            return;
        };
        if self.log.dictionary.is_some() {
            self.log.saved_bytes += self.encoder.table.saved_bytes(handle);
        }
        put_frame(slot, &mut self.log.records, |out| {
            self.encoder.encode_verbatim(handle, meta, out)
        });
    }

    fn put_expiry(&mut self, slot: LocalSlot, handle: Handle) {
        let table = &*self.encoder.table;
        let record = Record::Expiry {
            key: table.key(handle),
            expires_at_ms: table.expires_at_ms(handle),
            accessed_ms: table.accessed_ms(handle),
        };
        put_frame(slot, &mut self.log.records, |out| record.encode_into(out));
    }

    /// Encodes the change of a part of a string. Returns false if the key must be listed.
    fn put_write(
        &mut self,
        change: &Change<'_>,
        handle: Handle,
        offset: usize,
        length: usize,
    ) -> bool {
        let &Change { slot, key, .. } = change;
        // A listed string is shared with its changeset, which is cheaper than a copy of all of it.
        let string = self.encoder.table.string(handle).and_then(|it| it.plain());
        let Some(string) = string.filter(|string| length < string.len()) else {
            return false;
        };
        let Some(mut edit) = self.log.begin_edit(slot, key, ValueType::String) else {
            return false;
        };

        edit.put_write(&string, offset..offset + length);
        self.put_edit(slot, handle, key, edit)
    }

    /// Encodes an edit. Returns false if it is too long.
    fn put_edit(
        &mut self,
        slot: LocalSlot,
        handle: Handle,
        key: &[u8],
        mut edit: EditRecord,
    ) -> bool {
        let body = BodyKind::Edit {
            is_slow: edit.is_slow,
        };
        // At time 0 no entry has expired.
        let (Some(bytes), Some(meta)) = (edit.finish(), self.encoder.entry_meta(handle, 0)) else {
            return false;
        };
        let meta = EntryMeta { body, ..meta };

        if key.len() + bytes.len() <= SLICE_BYTES {
            put_frame(slot, &mut self.log.records, |out| {
                meta.begin_entry(Attributes::default(), key, bytes.len(), out);
                out.extend_from_slice(bytes);
            });
            self.log.recycle(edit);
            return true;
        }

        let header = EntryHeader {
            key,
            slot: self.encoder.table.shard_map.slot_of(key),
            meta,
            attributes: Attributes::default(),
        };
        let mut pieces = SendBuffer::default();
        pieces.push_shared(SharedEntry::new(
            header,
            edit.into_buffer().into_boxed_slice().into(),
        ));
        self.log.put_pieces(slot, pieces);
        true
    }

    /// Sends a key as a whole in the next changeset, if its slot is logged.
    pub(crate) fn add_whole_key(&mut self, key: &Key<'_>) {
        if !self.log.has_slot(key.hashed.slot) {
            return;
        }
        *self.encoder.has_changed = true;
        self.log.mark_changed(key.hashed.slot, true);
        self.list(key.bytes, self.encoder.table.peek(key));
    }

    /// Drops all changesets and the listed keys. Every replica must copy its slots again.
    pub(super) fn drop_changesets(&mut self) {
        self.log.drop_changesets();
        *self.encoder.has_changed = true;
    }

    /// Seals the open changeset, and keeps about `sealed_bytes_max` of sealed changesets. `None` if
    /// nothing has changed, or if the log is dropped.
    ///
    /// Each node holds a changeset in one piece. So a collection or its edits that would take more
    /// than `collection_bytes_max` in it drops the log, and replicas copy that key in parts. Until
    /// then its database has no replica, so this bound should be as high as the memory allows.
    pub(super) fn seal(
        &mut self,
        sealed_bytes_max: usize,
        collection_bytes_max: usize,
    ) -> Option<Arc<Changeset>> {
        self.log.has_gap = false;
        if self.log.is_open_changeset_empty() {
            return None;
        }
        if self.log.segment_bytes > collection_bytes_max {
            self.drop_changesets();
            return None;
        }

        let is_bounded = self.log.batch_changesets < BATCH_STEPS_MAX;
        let end = if is_bounded {
            self.log.unsealed_bytes() + STEP_BYTES
        } else {
            usize::MAX
        };
        let mut listed = self.log.take_listed().into_iter();
        while self.log.unsealed_bytes() < end
            && let Some(name) = listed.next()
        {
            let key = self.encoder.table.shard_map.key(&name);
            let fits = self.collection_bytes(&key) <= collection_bytes_max;
            if fits {
                self.record_listed(&key);
            }

            // A full changeset is dropped only if more keys would follow in it. A bounded step ends
            // before that.
            let is_last = is_bounded || listed.len() == 0;
            let is_too_long = !fits || self.log.unsealed_bytes() > CHANGESET_BYTES_MAX;
            if is_too_long || !is_last && self.log.is_full() {
                self.drop_changesets();
                return None;
            }
        }
        *self.encoder.has_changed = true;
        // With keys left over, the changeset does not end its atomic batch, and replicas wait for
        // the next one.
        for name in listed {
            self.log.list(&name);
        }
        Some(self.log.seal(sealed_bytes_max))
    }

    /// Approximate bytes that the records of a listed collection will take. Strings are shared with
    /// the store.
    fn collection_bytes(&self, key: &Key<'_>) -> usize {
        let table = &*self.encoder.table;
        let handle = table
            .peek(key)
            .filter(|_| self.log.has_slot(key.hashed.slot));
        match handle.and_then(|handle| table.object_value(handle)) {
            None | Some(Value::Str(_)) => 0,
            Some(collection) => collection.heap_bytes(),
        }
    }

    /// Encodes the whole entry of a listed key, or its absence.
    fn record_listed(&mut self, key: &Key<'_>) {
        // The slot may have left the log since the key was listed.
        if !self.log.has_slot(key.hashed.slot) {
            return;
        }

        // It names no dictionary, so each compressed value is a piece of its own for the log.
        let mut out = SendBuffer::default();
        match self.encoder.table.peek(key) {
            Some(handle) => _ = self.encoder.export_whole(key.slot, handle, 0, &mut out),
            None => out.push_absent(key.bytes, key.slot),
        }
        self.log.put_pieces(key.hashed.slot, out);
    }
}
