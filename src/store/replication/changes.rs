//! Changes on their way into the replication log of their database, and the encoding of listed keys
//! when a changeset is sealed. A *listed key* is a changed key that the log has only by name until
//! then.
//!
//! Order: at a replica, the encoded changes of a changeset come first, then the listed keys in
//! their latest state. So a key that is listed as a whole needs no other records, and a collection
//! with a tracker only those of its changes.

use std::ops::Range;
use std::sync::Arc;

use crate::entry::{self, INLINE_KEY_MAX};
use crate::key::Key;
use crate::key_observers::change::{Change, Edit, KeyState};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{CELL_BYTES_MAX, Handle};
use crate::replication::changeset::{Changeset, put_frame};
use crate::replication::encode::EntryEncoder;
use crate::replication::log::{ATOMIC_BATCH_BYTES_MAX, ReplicationLog, SealCost};
use crate::replication::record::{LONG_VALUE_BYTES, PART_BYTES, Record};
use crate::replication::send_buffer::SendBuffer;
use crate::value::Value;
use crate::value::dirty_elements::Tracker;
use crate::value::rdb::needs_parts;

/// Longest entry that is encoded whenever it changes. Longer ones are listed, which costs about as
/// much as copying this many bytes.
const RECORDED_BYTES_MAX: usize = 4096;
/// The same in a slot that has changed in the open changeset already. A hot key is then sent twice
/// for each changeset at most.
const HOT_RECORDED_BYTES_MAX: usize = 256;
/// An edit of a string of this length or more is sent as a patch, if it covers less than half of
/// the string.
const PATCHED_BYTES_MIN: usize = 256;
/// A longer patch could fill the open changeset, so the string is shared as a whole instead.
const PATCH_BYTES_MAX: usize = ATOMIC_BATCH_BYTES_MAX / 2;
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

        // A long key could exceed a record, and only a listed key can be split into several.
        let is_recorded = change.key.len() <= INLINE_KEY_MAX && self.record_change(change);
        self.log
            .mark_changed(change.slot, change.before != KeyState::Absent);
        if !is_recorded {
            self.log.list(change.key);
        }
        if let Some(handle) = change.entry {
            let table = &mut *self.encoder.table;
            let bytes = match change.edit {
                Edit::Whole => table.footprint(handle),
                // Otherwise each edit of one large collection would end an era.
                _ => table.footprint(handle).min(CELL_BYTES_MAX),
            };
            table.clock.count_for_era(bytes);
            if !is_recorded {
                self.raise_seal_cost(handle, SealCost::High);
            } else if matches!(change.edit, Edit::Elements | Edit::Unwatched) {
                self.raise_seal_cost(handle, SealCost::Unknown);
            }
        }
        // The release of the lock announces a changeset's first change to the reader, and publishes
        // any growth of the log.
        *self.encoder.has_changed |= was_empty || self.log.bytes() != bytes_before;
    }

    /// Raises the cost of the next seal if a listed entry is a large collection.
    fn raise_seal_cost(&mut self, handle: Handle, cost: SealCost) {
        // A string is shared with the changeset, so its length costs no time.
        if let Some(value) = self.encoder.table.object_value(handle)
            && !matches!(value, Value::Str(_))
            && value.plain_bytes() >= LONG_VALUE_BYTES
        {
            self.log.seal_cost = self.log.seal_cost.max(cost);
        }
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
            put_frame(slot, &mut self.log.records, |out| {
                Record::Absent { key }.encode_into(out)
            });
            return true;
        };
        match edit {
            // The tracker has the changed elements, and its key was listed when it started.
            Edit::Elements | Edit::Unwatched if self.has_tracker(handle) => {}
            // The replica has the key, unless it is listed as a whole.
            Edit::Expiry if self.has_tracker(handle) || !self.log.lists(key) => {
                self.put_expiry(slot, handle)
            }
            Edit::Range(offset, length) if self.is_patched(handle, length) => {
                // The replica gets a listed string only at the end of the changeset, and could not
                // patch it before.
                if !self.log.lists(key) {
                    self.put_patches(slot, key, handle, offset..offset + length);
                }
            }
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

    /// Whether a change of `length` bytes in a string is sent without the rest of the string.
    fn is_patched(&self, handle: Handle, length: usize) -> bool {
        let Some(string) = self.encoder.table.string(handle) else {
            return false;
        };
        string.len() >= PATCHED_BYTES_MIN
            && (1..PATCH_BYTES_MAX.min(string.len() / 2)).contains(&length)
    }

    /// Whether the log tracks the changed elements of an entry.
    fn has_tracker(&mut self, handle: Handle) -> bool {
        let table = &mut *self.encoder.table;
        let Some(number) = table.object_number(handle) else {
            return false;
        };
        let edited = table.objects.edit(number, |object| {
            object.value.tracker(Tracker::Log).is_some()
        });
        edited.is_some_and(|(is_tracked, ..)| is_tracked)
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

    fn put_patches(&mut self, slot: LocalSlot, key: &[u8], handle: Handle, changed: Range<usize>) {
        let Some(string) = self
            .encoder
            .table
            .string(handle)
            .and_then(|string| string.plain())
        else {
            return;
        };
        let end = changed.end.min(string.len());
        for offset in (changed.start..end).step_by(PART_BYTES) {
            let bytes = &string[offset..end.min(offset + PART_BYTES)];
            put_frame(slot, &mut self.log.records, |out| {
                Record::Patch { key, offset, bytes }.encode_into(out)
            });
        }
    }

    /// Starts to track the elements of a collection before its first edit in the open changeset, so
    /// that only they are sent. The entry must have an object.
    pub(crate) fn track_edit(&mut self, key: &Key<'_>, handle: Handle) {
        if !self.log.has_slot(key.hashed.slot) {
            return;
        }
        let EntryEncoder {
            table,
            eviction,
            has_changed,
        } = &mut self.encoder;
        let edited = table
            .objects
            .edit(entry::object_number(table.arena.cell(handle)), |object| {
                let value = &mut object.value;
                // A listed key without a tracker has changes that no tracker knows, so it must go
                // as a whole.
                if value.packed().is_some()
                    || value.tracker(Tracker::Log).is_some()
                    || self.log.lists(key.bytes)
                {
                    return false;
                }
                value.track_changes(Tracker::Log).is_some()
            });
        if let Some((true, before, after)) = edited {
            self.log.list(key.bytes);
            eviction.resized(&table.arena, handle, before, after);
            **has_changed = true;
        }
    }

    /// Adds the renaming of a large collection, before it happens. Returns false if the new key
    /// must be sent as a whole. Otherwise the value must keep its tracker, whose changes then
    /// follow under the new key.
    pub(crate) fn add_rename(&mut self, key: &Key<'_>, handle: Handle, new_key: &Key<'_>) -> bool {
        let is_large = self
            .encoder
            .table
            .object_value(handle)
            .is_some_and(needs_parts);
        let are_short = key.bytes.len().max(new_key.bytes.len()) <= INLINE_KEY_MAX;
        if !is_large || !are_short || key.slot != new_key.slot {
            return false;
        }
        self.track_edit(key, handle);
        if !self.log.has_slot(key.hashed.slot) || !self.has_tracker(handle) {
            return false;
        }

        let record = Record::Rename {
            key: key.bytes,
            new_key: new_key.bytes,
        };
        put_frame(key.hashed.slot, &mut self.log.records, |out| {
            record.encode_into(out)
        });
        self.log.has_renames = true;
        true
    }

    /// Ends the tracker of the log on a key's value.
    fn stop_tracker(&mut self, name: &[u8]) {
        let key = self.encoder.table.shard_map.key(name);
        self.encoder
            .with_object(&key, 0, |value| value.stop_tracking(Tracker::Log));
    }

    /// Sends a key as a whole in the next changeset, if its slot is logged.
    pub(crate) fn add_whole_key(&mut self, key: &Key<'_>) {
        if !self.log.has_slot(key.hashed.slot) {
            return;
        }
        self.stop_tracker(key.bytes);
        *self.encoder.has_changed = true;
        self.log.mark_changed(key.hashed.slot, true);
        self.log.list(key.bytes);
        if let Some(handle) = self.encoder.table.peek(key) {
            self.raise_seal_cost(handle, SealCost::High);
        }
    }

    /// Drops all changesets and the listed keys with their trackers. Every replica must copy its
    /// slots again.
    pub(super) fn drop_changesets(&mut self) {
        for name in self.log.take_listed() {
            self.stop_tracker(&name);
        }
        self.log.drop_changesets();
        *self.encoder.has_changed = true;
    }

    /// Seals the open changeset, and keeps about `sealed_bytes_max` of sealed changesets. `None` if
    /// nothing has changed, or if the log is dropped.
    ///
    /// Each node holds a changeset in one piece. So a collection that would take more than
    /// `collection_bytes_max` in it drops the log, and replicas copy that key in parts. Until then
    /// its database has no replica, so this bound should be as high as the memory allows.
    pub(super) fn seal(
        &mut self,
        sealed_bytes_max: usize,
        collection_bytes_max: usize,
    ) -> Option<Arc<Changeset>> {
        self.log.has_gap = false;
        if self.log.is_open_changeset_empty() {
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
                for name in listed.chain([name]) {
                    self.stop_tracker(&name);
                }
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
    /// the store, and the trackers of other collections than lists are bounded.
    fn collection_bytes(&mut self, key: &Key<'_>) -> usize {
        let measure = |value: &mut Value| match (value.tracker(Tracker::Log), value) {
            (Some(tracker), Value::List(list)) => list.chunks_mut()?.changed_bytes(tracker),
            (Some(_), _) | (_, Value::Str(_)) => None,
            (None, value) => Some(value.heap_bytes()),
        };
        if !self.log.has_slot(key.hashed.slot) {
            return 0;
        }
        self.encoder
            .with_object(key, 0, measure)
            .flatten()
            .unwrap_or(0)
    }

    /// Encodes the changed elements of a listed key, or its whole entry, or its absence.
    fn record_listed(&mut self, key: &Key<'_>) {
        // It names no dictionary, so each compressed value is a piece of its own for the log.
        let mut out = SendBuffer::default();
        let tracker = self
            .encoder
            .with_object(key, 0, |value| value.tracker(Tracker::Log))
            .flatten();
        let mut is_complete = false;
        if let Some(tracker) = tracker {
            // A long key has no records of its own for a new expiration, which a delta without
            // changes contains.
            let least = usize::from(key.bytes.len() <= INLINE_KEY_MAX);
            // `None`: there were too many changes for the tracker.
            while let Some((_, left)) = self.encoder.export_delta(key, tracker, least, 0, &mut out)
            {
                is_complete = left == 0;
                if is_complete {
                    break;
                }
            }
            self.stop_tracker(key.bytes);
        }
        // The slot may have left the log since the key was listed. Its tracker had to end all the
        // same.
        if !self.log.has_slot(key.hashed.slot) {
            return;
        }
        if !is_complete {
            match self.encoder.table.peek(key) {
                Some(handle) => {
                    self.encoder.export_whole(key.slot, handle, 0, &mut out);
                }
                None => out.push_absent(key.bytes, key.slot),
            }
        }
        self.log.put_listed(key.hashed.slot, out);
    }

    /// Stops tracking the collections that wait for the next seal, so that it sends their whole
    /// values, if their records must not be applied twice: the edits of lists, and any after a
    /// renaming. These apply only to replicas that have the last sealed changeset, not to one that
    /// has just received a copy.
    pub(super) fn stop_unrepeatable_trackers(&mut self) {
        let has_renames = self.log.has_renames;
        for name in self.log.take_listed() {
            let key = self.encoder.table.shard_map.key(&name);
            self.encoder.with_object(&key, 0, |value| {
                if has_renames || matches!(value, Value::List(_)) {
                    value.stop_tracking(Tracker::Log);
                }
            });
            self.log.list(&name);
        }
    }
}
