//! Typed values in a database: lists, sets, hashes, sorted sets and streams, edited in place with
//! exact accounting.
//!
//! A packed value of at most [`PACKED_INLINE_MAX`] bytes is stored in its key's entry, behind the
//! key. An edit copies it to a buffer and writes it back, which is cheaper than a pointer and an
//! allocation. Larger values, and values that are no longer packed, are objects and are edited in
//! place. An object never returns to its entry.
//!
//! An edit that empties the value removes the key. An edit that reports no change only counts as an
//! access.
//!
//! An edit leaves a hash or the new elements of a list plain and flags the entry as `raw`, because
//! more edits usually follow. A later sweep compresses them.

use super::put::Put;
use super::{Db, Found};
use crate::entry::{self, EntryKind, Metadata};
use crate::expiry::hash_fields::next_field_expiry_ms;
use crate::key::Key;
use crate::key_observers::change::Edit;
use crate::memory::arena::ArenaFull;
use crate::value::edit::{EditRecord, Editable, Editor};
use crate::value::{Value, ValueType};

/// Longest packed value that is stored in its key's entry. Beyond that, an object is cheaper than
/// copying.
pub(crate) const PACKED_INLINE_MAX: usize = 1024;
/// Largest edit buffer that is kept for reuse.
pub(super) const SCRATCH_MAX_BYTES: usize = 64 * 1024;

/// The result of an edit, and whether it changed the value.
#[derive(Clone, Copy, Debug)]
pub struct EditOutcome<R> {
    result: R,
    changed: bool,
    /// The change does not invalidate WATCH.
    preserves_watches: bool,
}

impl<R> EditOutcome<R> {
    /// The edit changed the value.
    pub fn changed(result: R) -> Self {
        Self::changed_if(true, result)
    }

    /// The edit did not change the value.
    pub fn unchanged(result: R) -> Self {
        Self::changed_if(false, result)
    }

    /// The edit changed the value if `changed` is true.
    pub fn changed_if(changed: bool, result: R) -> Self {
        Self {
            result,
            changed,
            preserves_watches: false,
        }
    }

    /// The change concerns nothing that WATCH covers, so watching transactions still succeed. Only
    /// for objects.
    pub fn preserve_watches(self) -> Self {
        Self {
            preserves_watches: true,
            ..self
        }
    }
}

/// The effect of an edit on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    Untouched,
    Changed,
    Created,
    /// The edit emptied the value, so the key was removed.
    Removed,
}

/// Why an edit failed. The value remains unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditError {
    /// The key holds a value of another type.
    WrongType,
    Full,
}

impl From<ArenaFull> for EditError {
    fn from(_: ArenaFull) -> Self {
        Self::Full
    }
}

impl Db {
    /// Copies an entry's value. Strings in objects are shared, and compressed ones are expanded.
    /// `None` if such a one is damaged.
    pub(crate) fn copy_value(&self, found: Found) -> Option<Value> {
        let cell = self.table.arena.cell(self.handle(found));
        Some(match entry::kind(cell) {
            EntryKind::Inline | EntryKind::Compressed => {
                match self.table.compressed_hash(found.handle) {
                    Some(compressed) => Value::Hash(compressed.expand_hash()?),
                    None => Value::Str(self.string(found)?.to_bytes()?),
                }
            }
            EntryKind::Packed => {
                let (encoding, bytes) = entry::packed(cell);
                Value::from_packed(encoding, bytes.to_vec())
            }
            EntryKind::Object => self.table.objects.of_entry(cell).value.clone(),
        })
    }

    /// Moves the value out of an entry's object; `None` if the entry has no object. The caller must
    /// remove the entry next.
    pub(crate) fn take_value(&mut self, found: Found) -> Option<Value> {
        if self.observers.has_open_slot() {
            self.before_change(self.table.key_hash(found.handle), Some(found.handle));
        }
        let number = self.table.object_number(self.handle(found))?;
        self.has_changed = true;
        self.field_expiry.remove(&self.table, self.handle(found));
        let (value, before, after) = self.table.objects.edit(number, |object| {
            object.spare_bytes = 0;
            std::mem::replace(&mut object.value, Value::Str(bytes::Bytes::new()))
        })?;
        self.eviction
            .resized(&self.table.arena, self.handle(found), before, after);
        self.compressor.taken_bytes = before - after;
        Some(value)
    }

    /// Edits the value of type `T` under a key, or creates one if `found` is `None`. `found` must
    /// come from [`Db::find`] in the same call. The expiration is kept.
    pub fn edit_value<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        now_ms: u64,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        let Some(found) = found else {
            return self.edit_new(key, now_ms, edit);
        };
        let mut record = self.begin_edit(key, T::TYPE);
        let kind = entry::kind(self.table.arena.cell(self.handle(found)));
        let (result, outcome) = match kind {
            EntryKind::Compressed if T::TYPE == ValueType::Hash => {
                self.edit_compressed(key, found, now_ms, record.as_mut(), edit)
            }
            EntryKind::Inline | EntryKind::Compressed => Err(EditError::WrongType),
            EntryKind::Packed => self.edit_packed(key, found, now_ms, record.as_mut(), edit),
            EntryKind::Object => self.edit_owned(key, found, now_ms, record.as_mut(), edit),
        }?;

        // An object also keeps what counts as no change, such as the time of a consumer's attempt.
        let is_kept = outcome == KeyOutcome::Untouched && kind == EntryKind::Object;
        let is_edited = outcome == KeyOutcome::Changed
            || is_kept && record.as_ref().is_some_and(EditRecord::has_operations);
        self.end_edit(key, found, record, is_edited);
        Ok((result, outcome))
    }

    #[inline]
    fn edit_new<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        now_ms: u64,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        let mut value = T::default();
        let edited = Editor::run(&mut value, None, edit);
        if !edited.changed || value.is_empty() {
            return Ok((edited.result, KeyOutcome::Untouched));
        }
        // A new hash is usually complete, but the first job of a queue is usually taken at once.
        let metadata = Metadata {
            raw: T::TYPE == ValueType::List,
            ..Metadata::default()
        };
        let put = Put::new(key, None, metadata, self.write_at(now_ms));
        self.put_collection(&put, value.into_value())?;
        Ok((edited.result, KeyOutcome::Created))
    }

    #[inline(never)]
    fn edit_compressed<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        record: Option<&mut EditRecord>,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        let compressed = self
            .table
            .compressed_hash(found.handle)
            .ok_or(EditError::WrongType)?;
        let Some(mut value) = compressed.expand_hash().map(Value::Hash) else {
            self.evict_unreadable(found.handle);
            return self.edit_new(key, now_ms, edit);
        };
        let copy = std::mem::take(T::of(&mut value).ok_or(EditError::WrongType)?);
        self.edit_copy(key, found, now_ms, record, copy, edit)
    }

    fn edit_packed<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        record: Option<&mut EditRecord>,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        let cell = self.table.arena.cell(self.handle(found));
        let (encoding, bytes) = entry::packed(cell);
        if encoding.value_type() != T::TYPE {
            return Err(EditError::WrongType);
        }
        let mut buffer = std::mem::take(&mut self.scratch);
        buffer.clear();
        buffer.extend_from_slice(bytes);
        self.edit_copy(
            key,
            found,
            now_ms,
            record,
            T::from_packed(encoding, buffer),
            edit,
        )
    }

    /// Edits a copy of an entry's value, and stores that if it has changed.
    #[inline(always)]
    fn edit_copy<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        record: Option<&mut EditRecord>,
        mut value: T,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        let edited = Editor::run(&mut value, record, edit);
        if !edited.changed {
            self.touch(found, now_ms);
            self.recycle_buffer(value.into_value());
            return Ok((edited.result, KeyOutcome::Untouched));
        }
        if value.is_empty() {
            self.remove(key.hashed, found);
            self.recycle_buffer(value.into_value());
            return Ok((edited.result, KeyOutcome::Removed));
        }

        let raw = matches!(T::TYPE, ValueType::Hash | ValueType::List);
        let metadata = Metadata {
            expires_at_ms: self.expires_at_ms(found),
            raw,
            ..Metadata::default()
        };
        let put = Put::new(key, Some(found), metadata, self.described_write_at(now_ms));
        self.put_collection(&put, value.into_value())?;
        Ok((edited.result, KeyOutcome::Changed))
    }

    /// Keeps a packed value's buffer for the next edit.
    fn recycle_buffer(&mut self, value: Value) {
        if let Some(buffer) = value.into_packed()
            && buffer.capacity() <= SCRATCH_MAX_BYTES
        {
            self.scratch = buffer;
        }
    }

    fn edit_owned<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        found: Found,
        now_ms: u64,
        record: Option<&mut EditRecord>,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<(R, KeyOutcome), EditError> {
        // A snapshot needs the old value, and the trackers must see the edit. So they come
        // first, although the edit may turn out to change nothing.
        if self.observers.is_active() {
            self.before_change(key.hashed, Some(found.handle));
            self.track_for_redis(key);
        }

        let cell = self.table.arena.cell(self.handle(found));
        let number = entry::object_number(cell);
        let is_hash = T::TYPE == ValueType::Hash;
        let fields_ms = if is_hash {
            next_field_expiry_ms(&self.table, self.handle(found))
        } else {
            None
        };

        let edited = self.table.objects.edit(number, |object| {
            let value = T::of(&mut object.value)?;
            let edited = Editor::run(value, record, edit);
            Some((edited, value.is_empty()))
        });
        let (edited, before, after) = edited.expect("the object of an entry exists");
        let (edited, is_empty) = edited.ok_or(EditError::WrongType)?;

        // A removal finds the entry in the field expiry index and subtracts its size as they are
        // after the edit, so both are updated before it.
        if is_hash
            && self
                .field_expiry
                .update(&self.table, found.handle, fields_ms, found.handle)
        {
            self.has_changed = true;
        }

        // Most edits fit into allocated memory and leave memory usage unchanged. Publishing it
        // would cost as much as the edit of a list.
        if after != before {
            self.has_changed = true;
            self.eviction
                .resized(&self.table.arena, self.handle(found), before, after);
        }

        if !edited.changed {
            self.touch(found, now_ms);
            return Ok((edited.result, KeyOutcome::Untouched));
        }
        if is_empty {
            self.remove(key.hashed, found);
            return Ok((edited.result, KeyOutcome::Removed));
        }

        self.touch(found, now_ms);
        if is_hash || T::TYPE == ValueType::List {
            entry::set_raw(self.table.arena.cell_mut(found.handle));
            if after > before {
                self.compressor.count_edit(before, after);
                self.compressor.note_growth(key.hashed, before, after);
            }
        }

        let part = if edited.preserves_watches {
            Edit::Unwatched
        } else {
            Edit::Described
        };
        self.notify_edit(key, found, part);
        Ok((edited.result, KeyOutcome::Changed))
    }
}
