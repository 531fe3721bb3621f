//! Changes on their way into the replication log of their database, and the encoding of listed keys when a block
//! is sealed.
//!
//! Order: at a replica, the encoded changes of a block come first, then the listed keys in their latest state. So
//! a key that is listed as a whole needs no other records, and a collection with a tracker only those of its
//! changes.

use std::ops::Range;
use std::sync::Arc;

use crate::db::{Db, Found};
use crate::entry::{self, EntryKind, INLINE_KEY_MAX};
use crate::key::Key;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::observe::change::{Change, Edit};
use crate::transfer::block::{Block, put_frame};
use crate::transfer::log::{ReplicationLog, SealCost, UNIT_BYTES_MAX};
use crate::transfer::record::{LONG_VALUE_BYTES, PART_BYTES, Record};
use crate::transfer::send_buffer::SendBuffer;
use crate::value::Value;
use crate::value::dirty_elements::Tracker;

/// Longest entry that is encoded whenever it changes. Longer ones are listed, which costs about as much as copying
/// this many bytes.
const RECORDED_BYTES_MAX: usize = 4096;
/// The same in a slot that has changed in the open block already. A hot key is then sent twice for each block at most.
const HOT_RECORDED_BYTES_MAX: usize = 256;
/// An edit of a string of this length or more is sent as a patch, if it covers less than half of the string.
const PATCHED_BYTES_MIN: usize = 256;
/// A longer patch could fill the open block, so the string is shared as a whole instead.
const PATCH_BYTES_MAX: usize = UNIT_BYTES_MAX / 2;
/// Approximate bytes that one step of sealing encodes, under one hold of the shard's lock.
const STEP_BYTES: usize = 64 * 1024;
/// Number of steps of one unit to which [`STEP_BYTES`] applies. Clients may change keys as fast as they are encoded,
/// so the step after these encodes all remaining keys.
const UNIT_STEPS_MAX: usize = 16;
/// A longer block drops the log, and replicas copy their slots again. This leaves room for a string of 512 MB.
const BLOCK_BYTES_MAX: usize = 640 << 20;

impl Db {
    pub(super) fn log(&self) -> Option<&ReplicationLog> {
        self.observers.as_ref()?.log.as_deref()
    }

    pub(super) fn log_mut(&mut self) -> Option<&mut ReplicationLog> {
        self.observers.as_mut()?.log.as_deref_mut()
    }

    /// Prefetches the log's state of a slot, which each write reads.
    #[inline]
    pub(crate) fn prefetch_log(&self, slot: LocalSlot) {
        if let Some(log) = self.log() {
            log.prefetch(slot);
        }
    }

    /// Logs only the new bytes if the string that is about to replace an entry merely extends it.
    /// [`Db::end_patch`] must follow the replacement.
    pub(crate) fn announce_patch(&mut self, key: &Key<'_>, found: Found, new: &[u8]) {
        let old = self.string(found);
        if !self.log().is_some_and(|log| log.has_slot(key.hashed.slot)) || !new.starts_with(old) {
            return;
        }
        let offset = old.len();
        if let Some(log) = self.log_mut() {
            log.next_patch = Some((offset, new.len() - offset));
        }
    }

    /// Returns the announced part as an edit, once.
    pub(crate) fn end_patch(&mut self) -> Option<Edit> {
        self.log_mut()?.next_patch.take().map(|(offset, length)| Edit::Range(offset, length))
    }

    /// Adds a change of a logged slot to the log.
    pub(crate) fn log_change(&mut self, change: &Change<'_>) {
        if self.log().is_some_and(ReplicationLog::is_full) {
            self.drop_log_blocks();
        }
        // The release of the lock reports a block's first change to the sender, and publishes any growth of the log.
        let unchanged_bytes = self.log().filter(|log| !log.is_open_block_empty()).map(ReplicationLog::bytes);
        let is_recorded = change.key.len() <= INLINE_KEY_MAX && self.record_change(change);
        if let Some(log) = self.log_mut() {
            log.mark_changed(change.slot);
            if !is_recorded {
                log.list(change.key);
            }
        }
        if !is_recorded || matches!(change.edit, Edit::Elements | Edit::Unwatched) {
            let cost = if is_recorded { SealCost::Unknown } else { SealCost::High };
            if let Some(handle) = change.entry {
                self.raise_seal_cost(handle, cost);
            }
        }
        self.has_changed |= unchanged_bytes != self.log().map(ReplicationLog::bytes);
    }

    /// Raises the cost of the next seal if a listed entry is a large collection.
    fn raise_seal_cost(&mut self, handle: Handle, cost: SealCost) {
        let value = self.object_of(self.arena.cell(handle)).map(|object| &object.value);
        if value
            .is_some_and(|value| !matches!(value, Value::Str(_)) && value.heap_bytes() >= LONG_VALUE_BYTES)
            && let Some(log) = self.log_mut()
        {
            log.seal_cost = log.seal_cost.max(cost);
        }
    }

    /// Replicates the first access to an entry. Replicas see no reads, so a promoted one would otherwise evict hot keys
    /// as if they were cold. This costs at most one record for each inserted key.
    ///
    /// The record is not a write, so no reply waits for its acknowledgement.
    #[inline(never)]
    pub(crate) fn log_first_access(&mut self, handle: Handle) {
        let Some(log) = self.log().filter(|log| !log.is_full()) else { return };
        let key = self.key_of(handle);
        let slot = self.shard_map.slot_in_shard(self.shard_map.slot_of(key));
        // A key that is encoded at the end of the block needs no record: it includes its access statistics.
        if key.len() <= INLINE_KEY_MAX && log.has_slot(slot) && !log.lists(key) {
            self.has_changed = true;
            self.put_record(slot, |db, out| db.encode_expiry(db.key_of(handle), handle, out));
        }
    }

    /// Encodes a change, unless its key is listed anyway. Returns false if the key must be listed.
    fn record_change(&mut self, change: &Change<'_>) -> bool {
        let &Change { slot, key, edit, .. } = change;
        let edit = self.end_patch().unwrap_or(edit);
        let Some(handle) = change.entry else {
            self.put_record(slot, |_, out| Record::Absent { key }.encode_into(out));
            return true;
        };
        match edit {
            Edit::Elements | Edit::Unwatched if self.has_log_tracker(handle) => {}
            // The replica has the key, unless it is listed as a whole.
            Edit::Expiry if self.has_log_tracker(handle) || !self.is_listed(key) => {
                self.put_record(slot, |db, out| db.encode_expiry(key, handle, out));
            }
            Edit::Range(offset, length) if self.is_patched(handle, length) => {
                if !self.is_listed(key) {
                    self.put_patches(slot, key, handle, offset..offset + length);
                }
            }
            _ if self.is_short(slot, handle) => {
                self.put_record(slot, |db, out| db.encode_entry(key, handle, out));
            }
            _ => return false,
        }
        true
    }

    fn is_listed(&self, key: &[u8]) -> bool {
        self.log().is_some_and(|log| log.lists(key))
    }

    /// Whether an entry is encoded whenever it changes.
    fn is_short(&self, slot: LocalSlot, handle: Handle) -> bool {
        let is_hot = || self.log().is_some_and(|log| log.last_change(slot) == Some(log.open_block));
        let bytes = self.arena.cell(handle);
        let length = entry::size(bytes);
        entry::kind(bytes) != EntryKind::Object
            && (length <= HOT_RECORDED_BYTES_MAX || length <= RECORDED_BYTES_MAX && !is_hot())
    }

    /// Whether a change of `length` bytes in a string is sent without the rest of the string.
    fn is_patched(&self, handle: Handle, length: usize) -> bool {
        let string = self.string_at(handle).len();
        string >= PATCHED_BYTES_MIN && (1..PATCH_BYTES_MAX.min(string / 2)).contains(&length)
    }

    /// Whether the log tracks the changed elements of an entry.
    fn has_log_tracker(&mut self, handle: Handle) -> bool {
        let bytes = self.arena.cell(handle);
        if entry::kind(bytes) != EntryKind::Object {
            return false;
        }
        let number = entry::object_number(bytes);
        let edited = self.objects.edit(number, |object| object.value.tracker(Tracker::Log).is_some());
        edited.is_some_and(|(is_tracked, ..)| is_tracked)
    }

    /// Appends the record that `encode` appends.
    fn put_record(&mut self, slot: LocalSlot, encode: impl FnOnce(&Self, &mut Vec<u8>)) {
        let Some(log) = self.log_mut() else { return };
        let mut records = std::mem::take(&mut log.records);
        put_frame(slot, &mut records, |out| encode(self, out));
        if let Some(log) = self.log_mut() {
            log.records = records;
        }
    }

    #[inline]
    fn encode_entry(&self, key: &[u8], handle: Handle, out: &mut Vec<u8>) {
        // At time 0 no entry has expired.
        let entry = self.entry_meta(handle, 0).and_then(|meta| self.inline_value(handle, meta));
        if let Some((meta, value)) = entry {
            Record::Entry { meta, attributes: self.attributes_at(handle), key, value }.encode_into(out);
        }
    }

    fn encode_expiry(&self, key: &[u8], handle: Handle, out: &mut Vec<u8>) {
        Record::Expiry { key, expires_at_ms: self.handle_expires_at_ms(handle) }.encode_into(out);
    }

    fn put_patches(&mut self, slot: LocalSlot, key: &[u8], handle: Handle, changed: Range<usize>) {
        let end = changed.end.min(self.string_at(handle).len());
        for offset in (changed.start..end).step_by(PART_BYTES) {
            self.put_record(slot, |db, out| {
                let bytes = &db.string_at(handle)[offset..end.min(offset + PART_BYTES)];
                Record::Patch { key, offset, bytes }.encode_into(out);
            });
        }
    }

    /// Starts to track the elements of a collection before its first edit in the open block, so that only they are
    /// sent. A collection that is sent as a whole needs no tracker. `found` must be an object.
    pub(crate) fn track_logged_edit(&mut self, key: &Key<'_>, found: Found) {
        let handle = self.handle(found);
        let Self { observers, objects, arena, queues, .. } = self;
        let log = observers.as_mut().and_then(|observers| observers.log.as_mut());
        let Some(log) = log.filter(|log| log.has_slot(key.hashed.slot)) else { return };
        let edited = objects.edit(entry::object_number(arena.cell(handle)), |object| {
            let value = &mut object.value;
            value.packed().is_none()
                && value.tracker(Tracker::Log).is_none()
                && !log.lists(key.bytes)
                && value.track_changes(Tracker::Log).is_some()
        });
        if let Some((true, before, after)) = edited {
            log.list(key.bytes);
            queues.resized(arena, handle, before, after);
            self.has_changed = true;
        }
    }

    /// Ends the tracker of the log on a key's value.
    fn stop_log_tracker(&mut self, key: &Key<'_>) {
        self.with_object(key, 0, |value| value.stop_tracking(Tracker::Log));
    }

    /// Sends a key as a whole in the next block, if its slot is logged.
    pub(crate) fn log_whole_key(&mut self, key: &Key<'_>) {
        let slot = key.hashed.slot;
        if self.log().is_some_and(|log| log.has_slot(slot)) {
            self.stop_log_tracker(key);
            self.has_changed = true;
            if let Some(log) = self.log_mut() {
                log.mark_changed(slot);
                log.list(key.bytes);
            }
            if let Some(found) = self.peek(key) {
                self.raise_seal_cost(self.handle(found), SealCost::High);
            }
        }
    }

    /// Drops all blocks and the listed keys with their trackers. Every replica must copy its slots again.
    pub(super) fn drop_log_blocks(&mut self) {
        let Some(log) = self.log_mut() else { return };
        let listed = log.take_listed();
        log.drop_blocks();
        self.has_changed = true;
        let shard_map = self.shard_map.clone();
        for name in &listed {
            self.stop_log_tracker(&shard_map.key(name));
        }
    }

    /// Seals the open block, and keeps about `sealed_bytes_max` of sealed blocks. `None` if nothing has changed.
    pub(super) fn seal_log(&mut self, sealed_bytes_max: usize) -> Option<Arc<Block>> {
        let log = self.log_mut().filter(|log| !log.is_open_block_empty())?;
        let is_bounded = log.unit_blocks < UNIT_STEPS_MAX;
        let end = if is_bounded { log.unsealed_bytes() + STEP_BYTES } else { usize::MAX };
        let mut listed = log.take_listed().into_iter();
        let shard_map = self.shard_map.clone();
        while self.log().is_some_and(|log| log.unsealed_bytes() < end)
            && let Some(name) = listed.next()
        {
            self.record_listed(&shard_map.key(&name));
            // A full block is dropped only if more keys would follow in it. A bounded step ends before that.
            let is_last = is_bounded || listed.len() == 0;
            if self
                .log()
                .is_some_and(|log| log.unsealed_bytes() > BLOCK_BYTES_MAX || !is_last && log.is_full())
            {
                for name in listed {
                    self.stop_log_tracker(&shard_map.key(&name));
                }
                self.drop_log_blocks();
                return None;
            }
        }
        self.has_changed = true;
        let log = self.log_mut()?;
        for name in listed {
            log.list(&name);
        }
        Some(log.seal(sealed_bytes_max))
    }

    /// Encodes the changed elements of a listed key, or its whole entry, or its absence.
    fn record_listed(&mut self, key: &Key<'_>) {
        let mut out = SendBuffer::default();
        let tracker = self.with_object(key, 0, |value| value.tracker(Tracker::Log)).flatten();
        let mut is_complete = false;
        if let Some(tracker) = tracker {
            // A long key has no records of its own for a new expiration, which a delta without changes contains.
            let least = usize::from(key.bytes.len() <= INLINE_KEY_MAX);
            // `None`: there were too many changes for the tracker.
            while let Some((_, left)) = self.export_delta(key, tracker, least, 0, &mut out) {
                is_complete = left == 0;
                if is_complete {
                    break;
                }
            }
            self.stop_log_tracker(key);
        }
        if !self.log().is_some_and(|log| log.has_slot(key.hashed.slot)) {
            return;
        }
        if !is_complete {
            match self.peek(key) {
                Some(found) => {
                    self.export_whole(key.slot, self.handle(found), 0, &mut out);
                }
                None => out.push_absent(key.bytes, key.slot),
            }
        }
        if let Some(log) = self.log_mut() {
            log.put_listed(key.hashed.slot, out);
        }
    }

    /// Stops tracking the edits of the lists that wait for the next seal, so that it sends their whole values. The
    /// edits would apply only to replicas that have the last sealed block, not to one that has just received a copy.
    pub(super) fn stop_list_trackers(&mut self) {
        let Some(log) = self.log_mut() else { return };
        let listed = log.take_listed();
        let shard_map = self.shard_map.clone();
        for name in listed {
            self.with_object(&shard_map.key(&name), 0, |value| {
                if let Value::List(_) = value {
                    value.stop_tracking(Tracker::Log);
                }
            });
            if let Some(log) = self.log_mut() {
                log.list(&name);
            }
        }
    }
}
