//! Edits of strings (APPEND, SETRANGE, SETBIT), in place where possible, and access statistics
//! (RESTORE).
//!
//! An edited string is `raw` to OBJECT ENCODING. It keeps its expiration and attributes, except for
//! the cost.

use std::ops::{Deref, DerefMut, Range};

use bytes::{Bytes, BytesMut};

use super::put::{NewValue, Write};
use super::{Db, ExpiryUpdate, Found, NewString, StoredString};
use crate::entry::{self, EntryKind};
use crate::key::Key;
use crate::key_observers::change::Edit;
use crate::memory::arena::{ArenaFull, CELL_BYTES_MAX};
use crate::value::edit::Editor;
use crate::value::{Value, ValueType};

/// The buffer of a string that is being edited.
pub trait StringBuffer: DerefMut<Target = [u8]> {
    /// Appends `bytes` at the end.
    fn append(&mut self, bytes: &[u8]);

    /// Appends zero bytes up to a total length of `length`.
    fn pad(&mut self, length: usize);

    /// Writes `bytes` at `offset`. A shorter string is first padded with zero bytes.
    fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.len() < end {
            self.pad(end);
        }
        self[offset..end].copy_from_slice(bytes);
    }
}

impl StringBuffer for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn pad(&mut self, length: usize) {
        self.resize(length, 0);
    }
}

/// A long string that is being edited in place.
struct LongString {
    bytes: BytesMut,
    /// The part that may have changed.
    changed: Option<Range<usize>>,
}

impl LongString {
    fn new(bytes: BytesMut) -> Self {
        Self {
            bytes,
            changed: None,
        }
    }

    fn mark_changed(&mut self, part: Range<usize>) {
        let both = |earlier: Range<usize>| earlier.start.min(part.start)..earlier.end.max(part.end);
        self.changed = Some(self.changed.take().map_or(part.clone(), both));
    }
}

impl Deref for LongString {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl DerefMut for LongString {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.mark_changed(0..self.bytes.len());
        &mut self.bytes
    }
}

impl StringBuffer for LongString {
    fn append(&mut self, bytes: &[u8]) {
        self.mark_changed(self.bytes.len()..self.bytes.len() + bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    fn pad(&mut self, length: usize) {
        self.mark_changed(self.bytes.len()..length);
        self.bytes.resize(length, 0);
    }

    fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        let part = offset..offset + bytes.len();
        if self.bytes.len() < part.end {
            self.pad(part.end);
        }
        self.mark_changed(part.clone());
        self.bytes[part].copy_from_slice(bytes);
    }
}

impl Db {
    /// The memory that [`Db::edit_string`] adds for a string of at least `length` bytes. A long
    /// string that outgrows its buffer doubles it.
    #[inline]
    pub fn string_growth_bytes(&self, found: Option<Found>, length: usize) -> usize {
        let Some(found) = found else { return length };
        let Some(string) = self.string(found) else {
            return length;
        };
        let present_bytes = string.len();
        if let StoredString::Compressed(_) = string {
            // The buffer of the plain string has no room to spare.
            let is_doubled = length > present_bytes && present_bytes > CELL_BYTES_MAX;
            let capacity = present_bytes * if is_doubled { 2 } else { 1 };
            return length.max(capacity).saturating_sub(string.stored_bytes());
        }

        let cell = self.table.arena.cell(self.handle(found));
        if length <= present_bytes || entry::kind(cell) != EntryKind::Object {
            return length.saturating_sub(present_bytes);
        }
        let capacity = present_bytes + self.table.objects.of_entry(cell).spare_bytes;
        if length <= capacity {
            0
        } else {
            capacity.max(length - capacity)
        }
    }

    /// Edits the key's string, whose length may grow. `edit` receives the present bytes, or none if
    /// the key does not exist. The expiration is kept. Long strings are edited in place unless a
    /// reply shares them. Returns the new length.
    pub fn edit_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        now_ms: u64,
        edit: impl FnOnce(&mut dyn StringBuffer),
    ) -> Result<usize, ArenaFull> {
        let found = match found {
            Some(found) => self.expand(key, found)?,
            None => None,
        };
        if let Some(found) = found
            && let EntryKind::Object = entry::kind(self.table.arena.cell(self.handle(found)))
        {
            return self.edit_object(key, found, now_ms, edit);
        }

        let mut buffer = std::mem::take(&mut self.scratch);
        buffer.clear();
        if let Some(old) = found.and_then(|found| self.plain_string(found)) {
            buffer.extend_from_slice(&old);
        }
        edit(&mut buffer);
        let length = buffer.len();

        if length > CELL_BYTES_MAX {
            // Too long for any entry: the buffer itself becomes the value.
            let value = NewValue::Decoded(Value::Str(Bytes::from(buffer.into_boxed_slice())));
            return self
                .put_edited(key, found, value, true, self.write_at(now_ms))
                .map(|()| length);
        }

        let mut write = self.write_at(now_ms);
        // Only the log gains from knowing that the old bytes stay, so no other write pays for the
        // comparison.
        if let Some(found) = found
            && self
                .observers
                .log()
                .is_some_and(|log| log.has_slot(key.hashed.slot))
            && let Some(old) = self.plain_string(found)
            && let Some(added) = buffer.strip_prefix(&*old)
        {
            const { assert!(CELL_BYTES_MAX <= u16::MAX as usize) };
            let offset = (length - added.len()) as u16;
            write = Write::Appended {
                offset,
                length: added.len() as u16,
            };
        }

        let result = self.write_string(
            key,
            found,
            NewString {
                bytes: &buffer,
                raw: true,
            },
            ExpiryUpdate::Keep,
            write,
        );
        if buffer.capacity() <= CELL_BYTES_MAX * 2 {
            self.scratch = buffer;
        }
        result.map(|()| length)
    }

    fn edit_object(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        edit: impl FnOnce(&mut dyn StringBuffer),
    ) -> Result<usize, ArenaFull> {
        self.before_change(key.hashed, Some(found.handle));
        self.has_changed = true;
        let number = entry::object_number(self.table.arena.cell(self.handle(found)));
        let before = self.table.footprint(self.handle(found));

        let edited = self.table.objects.edit(number, |object| {
            let Value::Str(bytes) = &mut object.value else {
                return None;
            };

            let buffer = std::mem::take(bytes)
                .try_into_mut()
                .unwrap_or_else(|shared| BytesMut::from(&shared[..]));
            let mut string = LongString::new(buffer);
            edit(&mut string);

            object.spare_bytes = string.bytes.capacity() - string.bytes.len();
            *bytes = string.bytes.freeze();
            Some((bytes.len(), string.changed.unwrap_or_default()))
        });
        let (length, changed) = edited.and_then(|(edited, ..)| edited).ok_or(ArenaFull)?;

        let cell = self.table.arena.cell_mut(self.handle(found));
        entry::set_raw(cell);
        entry::clear_cost(cell);
        self.table.clock.follow(now_ms);
        self.table.clock.touch(cell);

        let after = self.table.footprint(self.handle(found));
        self.eviction
            .resized(&self.table.arena, self.handle(found), before, after);
        self.follow_value(key, found.handle);
        self.notify_edit(key, found, Edit::Range(changed.start, changed.len()));
        Ok(length)
    }

    /// Overwrites the whole string with one of the same length. Returns false if the length differs
    /// or the string is an object or compressed.
    pub fn overwrite(&mut self, key: &Key<'_>, found: Found, value: &[u8], now_ms: u64) -> bool {
        self.before_change(key.hashed, Some(found.handle));
        let cell = self.table.arena.cell_mut(self.handle(found));
        if entry::kind(cell) != EntryKind::Inline || entry::payload(cell).len() != value.len() {
            return false;
        }
        entry::payload_mut(cell).copy_from_slice(value);
        entry::clear_cost(cell);
        self.table.clock.follow(now_ms);
        self.table.clock.touch(cell);
        self.follow_value(key, found.handle);
        self.notify_edit(key, found, Edit::Whole);
        true
    }

    /// Overwrites bytes of the key's string from `offset` on. Returns false, without any change, if
    /// the range exceeds the string, or if that is compressed or shared with a reply. Use
    /// [`Db::edit_string`] then.
    pub fn write_range(
        &mut self,
        key: &Key<'_>,
        found: Found,
        offset: usize,
        bytes: &[u8],
        now_ms: u64,
    ) -> bool {
        let patched = self.edit_in_place(key, found, now_ms, |string| {
            let fits = offset.saturating_add(bytes.len()) <= string.len();
            if fits {
                string.write(offset, bytes);
            }
            u64::from(fits)
        });
        patched.is_some_and(|changes| changes > 0)
    }

    /// Runs `edit` on the bytes of the key's string and returns its number of changes. `None`,
    /// without a call, if the string is compressed or shared with a reply.
    pub fn edit_in_place(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        edit: impl FnOnce(&mut Editor<'_, [u8]>) -> u64,
    ) -> Option<u64> {
        let mut record = self.begin_edit(key, ValueType::String);
        let edit = |bytes: &mut [u8]| edit(&mut Editor::of_string(bytes, record.as_mut()));

        self.before_change(key.hashed, Some(found.handle));
        let cell = self.table.arena.cell_mut(self.handle(found));
        let changes = match entry::kind(cell) {
            EntryKind::Inline => edit(entry::payload_mut(cell)),
            EntryKind::Object => {
                let number = entry::object_number(cell);
                self.table
                    .objects
                    .edit(number, |object| edit_unshared(&mut object.value, edit))?
                    .0?
            }
            EntryKind::Packed | EntryKind::Compressed => return None,
        };

        let cell = self.table.arena.cell_mut(self.handle(found));
        self.table.clock.follow(now_ms);
        self.table.clock.touch(cell);
        if changes > 0 {
            entry::set_raw(cell);
            entry::clear_cost(cell);
            self.follow_value(key, found.handle);
            self.notify_edit(key, found, Edit::Described);
        }
        self.end_edit(key, found, record, changes > 0);
        Some(changes)
    }

    /// Marks a plain string as `raw` for OBJECT ENCODING, even if an edit left it unchanged.
    pub fn mark_raw(&mut self, found: Found) {
        entry::set_raw(self.table.arena.cell_mut(self.handle(found)));
    }

    /// Sets the idle time and the access frequency, the latter on Redis's scale from 0 to 255.
    pub fn set_access_stats(
        &mut self,
        key: &Key<'_>,
        idle_seconds: Option<i64>,
        freq: Option<i64>,
        now_ms: u64,
    ) {
        let Some(found) = self.peek(key) else { return };
        // As in Redis, the LFU policies have no idle time.
        if let Some(seconds) = idle_seconds
            && !self.eviction.policy.is_lfu()
        {
            let idle_ms = seconds.unsigned_abs().saturating_mul(1000);
            self.set_stamp(
                found.handle,
                self.table
                    .clock
                    .stamp_at(now_ms.saturating_sub(idle_ms), now_ms),
            );
            self.log_access(found.handle);
        }

        let cell = self.table.arena.cell_mut(self.handle(found));
        if let Some(freq) = freq {
            // In Redis a new entry starts at 5, and each further step takes more accesses.
            entry::set_frequency(
                cell,
                match freq {
                    0..=5 => 0,
                    6..=10 => 1,
                    11..=20 => 2,
                    _ => entry::FREQUENCY_MAX,
                },
            );
        }
    }
}

/// Edits a string in place; `None` if its bytes are shared.
fn edit_unshared(value: &mut Value, edit: impl FnOnce(&mut [u8]) -> u64) -> Option<u64> {
    let Value::Str(bytes) = value else {
        return None;
    };
    match std::mem::take(bytes).try_into_mut() {
        Ok(mut alone) => {
            let changes = edit(&mut alone);
            *bytes = alone.freeze();
            Some(changes)
        }
        Err(shared) => {
            *bytes = shared;
            None
        }
    }
}
