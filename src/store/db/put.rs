//! Writes of whole entries. [`Db::put`] chooses the form of a value, and one function writes its
//! cell and updates the indexes, the eviction queues and the observers.

use std::borrow::Cow;

use bytes::Bytes;

use super::collections::{PACKED_INLINE_MAX, SCRATCH_MAX_BYTES};
use super::{Db, ExpiryUpdate, Found, NewString};
use crate::compression::DetachedValue;
use crate::compression::codec::BLOCK_BYTES_MAX;
use crate::compression::compressor::goes_by_elements;
use crate::entry::{self, AccessStats, EntryContent, EntryKind, INLINE_KEY_MAX, Metadata, Queue};
use crate::eviction::state::is_counter;
use crate::expiry::hash_fields::next_field_expiry_ms;
use crate::key::Key;
use crate::key_observers::change::{Edit, KeyState};
use crate::memory::arena::{ArenaFull, CELL_BYTES_MAX, Handle, is_good_fit};
use crate::memory::object::Object;
use crate::string_attributes::{Attributes, AttributesBuf};
use crate::value::Value;

/// The part of an entry that a write makes new. A new value counts as an access.
#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    Value,
    /// A value from a file or from another node, which brings its own [`AccessStats`].
    Transferred,
    /// The value is the old string and `length` more bytes from `offset` on, so replicas need only
    /// those.
    Appended {
        offset: u16,
        length: u16,
    },
    /// As `Value`, but the caller gives the replication log its record.
    Described,
    /// Only the expiration is new.
    Expiry,
    /// The same value is compressed or expanded. That is no change for any observer.
    Form,
}

impl Write {
    #[inline(always)]
    fn is_access(self) -> bool {
        matches!(self, Self::Value | Self::Described | Self::Appended { .. })
    }

    #[inline(always)]
    fn edit(self) -> Option<Edit> {
        match self {
            Self::Value | Self::Transferred => Some(Edit::Whole),
            Self::Appended { offset, length, .. } => {
                Some(Edit::Range(offset.into(), length.into()))
            }
            Self::Described => Some(Edit::Described),
            Self::Expiry => Some(Edit::Expiry),
            Self::Form => None,
        }
    }
}

/// All that a write of a whole entry needs besides the value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put<'a> {
    pub(super) key: &'a Key<'a>,
    /// The entry that is replaced.
    found: Option<Found>,
    pub(super) metadata: Metadata<'a>,
    write: Write,
}

impl<'a> Put<'a> {
    #[inline(always)]
    pub(super) fn new(
        key: &'a Key<'a>,
        found: Option<Found>,
        metadata: Metadata<'a>,
        write: Write,
    ) -> Self {
        Self {
            key,
            found,
            metadata,
            write,
        }
    }

    /// The entry with this payload. Its key is empty if that is so long that the object holds it.
    #[inline(always)]
    fn content(&self, kind: EntryKind, payload: &'a [u8]) -> EntryContent<'a> {
        let key = self.key.bytes;
        EntryContent {
            kind,
            key: if key.len() <= INLINE_KEY_MAX {
                key
            } else {
                &[]
            },
            payload,
            metadata: self.metadata,
        }
    }

    /// The object for a value, which holds the key if the entry cannot.
    pub(super) fn object(&self, value: Value, spare_bytes: usize) -> Object {
        let key = self.key.bytes;
        Object {
            key: (key.len() > INLINE_KEY_MAX).then(|| key.into()),
            value,
            spare_bytes,
        }
    }
}

/// A value to be stored.
#[derive(Debug)]
pub enum NewValue<'a> {
    /// The bytes of a string, which are copied.
    String(Cow<'a, [u8]>),
    /// A value of any type, which the store takes over unless it fits into the entry.
    Decoded(Value),
    /// A value that was compressed before a restart, or by another node.
    Compressed(DetachedValue<'a>),
}

impl NewValue<'_> {
    /// Approximate memory of the value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(string) => string.len(),
            Self::Decoded(value) => value.heap_bytes(),
            Self::Compressed(value) => value.content.len(),
        }
    }
}

impl Db {
    /// The write of a new value at this Unix time.
    #[inline(always)]
    pub(super) fn write_at(&self, now_ms: u64) -> Write {
        self.table.clock.follow(now_ms);
        Write::Value
    }

    /// As [`Self::write_at`], for a write whose record the caller gives to the replication log.
    #[inline(always)]
    pub(super) fn described_write_at(&self, now_ms: u64) -> Write {
        self.write_at(now_ms);
        Write::Described
    }

    /// Stores a value with its metadata under a key, replacing any present entry. `found` must come
    /// from [`Db::find`] or [`Db::peek`] in the same call.
    pub fn put(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: NewValue<'_>,
        metadata: Metadata<'_>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let put = Put::new(key, found, metadata, self.write_at(now_ms));
        self.put_value(&put, value)
    }

    #[inline]
    pub(super) fn put_value(
        &mut self,
        put: &Put<'_>,
        value: NewValue<'_>,
    ) -> Result<(), ArenaFull> {
        match value {
            NewValue::String(bytes) => self.put_string(put, &bytes),
            NewValue::Decoded(Value::Str(bytes)) if bytes.len() <= CELL_BYTES_MAX => {
                self.put_string(put, &bytes)
            }
            NewValue::Decoded(Value::Str(bytes)) => match self.put_compressed(put, &bytes) {
                Some(result) => result,
                None => self.put_object(put, Value::Str(bytes)),
            },
            NewValue::Decoded(value) => self.put_collection(put, value),
            NewValue::Compressed(value) => self.put_detached(put, &value),
        }
    }

    /// As [`Db::put`], for a string whose metadata follows from `expiry`.
    #[inline(always)]
    pub fn set_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        self.write_string(key, found, new, expiry, self.write_at(now_ms))
    }

    #[inline(always)]
    pub(super) fn write_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        write: Write,
    ) -> Result<(), ArenaFull> {
        if let Some(found) = found
            && self.overwrite_string(key, found, new, expiry, write)
        {
            return Ok(());
        }
        self.replace_string(key, found, new, expiry, write)
    }

    /// The most common write of a cache: a plain string replaces one of about its size, and the key
    /// has a TTL if it had one. Its cell, queue and indexes then stay, except for the expiry index.
    /// Returns false in any other case.
    #[inline(always)]
    fn overwrite_string(
        &mut self,
        key: &Key<'_>,
        found: Found,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        write: Write,
    ) -> bool {
        let handle = self.handle(found);
        let origin_ms = self.table.expiry_origin_ms;
        // The general path first saves the old value for a snapshot.
        let is_captured = self.observers.has_open_slot();
        let cell = self.table.arena.cell_mut(handle);
        let old_ms = entry::expires_at_ms(cell, origin_ms);
        let expires_at_ms = expiry.resolve(|| old_ms);

        let metadata = Metadata {
            expires_at_ms,
            raw: new.raw,
            ..Metadata::default()
        };
        let content = EntryContent {
            kind: EntryKind::Inline,
            key: key.bytes,
            payload: new.bytes,
            metadata,
        };

        let is_simple = entry::kind(cell) == EntryKind::Inline && !entry::has_attributes(cell);
        let fits = old_ms.is_some() == expires_at_ms.is_some()
            && is_good_fit(cell.len(), content.bytes(origin_ms));
        if !is_simple || !fits || is_captured {
            return false;
        }
        if self.compressor.concerns(new.bytes.len())
            && !self.compressor.leaves_plain(key.bytes, new.bytes, new.raw)
        {
            return false;
        }

        entry::write(cell, &content, origin_ms);
        if write.is_access() {
            self.table.clock.touch(cell);
        }

        if is_counter(new.bytes) != (entry::queue(cell) == Queue::Pinned) {
            self.follow_value(key, handle);
        }
        if old_ms != expires_at_ms {
            self.reschedule_expiry(handle, old_ms, handle, expires_at_ms);
        }
        if let Some(edit) = write.edit() {
            self.notify_write(key, handle, KeyState::of(old_ms), expires_at_ms, edit);
        }
        true
    }

    #[inline(never)]
    fn replace_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        write: Write,
    ) -> Result<(), ArenaFull> {
        // KEEPTTL keeps the attributes, too. Most strings have none, and need not copy them.
        if expiry == ExpiryUpdate::Keep
            && found.is_some_and(|found| entry::has_attributes(self.table.arena.cell(found.handle)))
        {
            let value = NewValue::String(new.bytes.into());
            return self.put_edited(key, found, value, new.raw, write);
        }

        let expires_at_ms = expiry.resolve(|| self.expires_at_ms(found?));
        let metadata = Metadata {
            expires_at_ms,
            raw: new.raw,
            ..Metadata::default()
        };
        self.put_string(&Put::new(key, found, metadata, write), new.bytes)
    }

    /// As [`Db::put`], for a value whose metadata follows from `expiry`.
    pub fn set_value(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: Value,
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let value = NewValue::Decoded(value);
        if expiry == ExpiryUpdate::Keep {
            return self.put_edited(key, found, value, false, self.write_at(now_ms));
        }
        let metadata = Metadata {
            expires_at_ms: expiry.resolve(|| None),
            ..Metadata::default()
        };
        self.put(key, found, value, metadata, now_ms)
    }

    /// Stores the result of an edit. The expiration stays, and so do the attributes except for the
    /// cost.
    #[inline(never)]
    pub(super) fn put_edited(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: NewValue<'_>,
        raw: bool,
        write: Write,
    ) -> Result<(), ArenaFull> {
        let old = found.map(|found| self.metadata(found)).unwrap_or_default();
        let kept = AttributesBuf::from(old.attributes).without_cost();
        let metadata = Metadata {
            expires_at_ms: old.expires_at_ms,
            raw,
            attributes: kept.as_attributes(),
        };
        self.put_value(&Put::new(key, found, metadata, write), value)
    }

    /// Sets or removes the expiration of an entry. The stale window goes with the expiration.
    pub fn set_expiry(
        &mut self,
        key: &Key<'_>,
        found: Found,
        expires_at_ms: Option<u64>,
    ) -> Result<(), ArenaFull> {
        self.track_for_redis(key);

        let cell = self.table.arena.cell(self.handle(found));
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        scratch.extend_from_slice(entry::payload(cell));

        let kept = entry::has_attributes(cell)
            .then(|| entry::attributes(cell).for_expiration(expires_at_ms));
        let attributes = kept
            .as_ref()
            .map(AttributesBuf::as_attributes)
            .unwrap_or_default();
        let metadata = Metadata {
            expires_at_ms,
            raw: entry::is_raw(cell),
            attributes,
        };
        let put = Put::new(key, Some(found), metadata, Write::Expiry);
        let content = put.content(entry::kind(cell), &scratch);

        let result = if content.bytes(self.table.expiry_origin_ms) <= CELL_BYTES_MAX {
            self.write_entry(key, Some(found), &content, Write::Expiry)
        } else {
            // Only a plain string can fill a cell. Its move into an object is no access.
            self.put_object(&put, Value::Str(Bytes::copy_from_slice(&scratch)))
        };
        self.scratch = scratch;
        result
    }

    #[inline(always)]
    fn put_string(&mut self, put: &Put<'_>, bytes: &[u8]) -> Result<(), ArenaFull> {
        if self.compressor.concerns(bytes.len())
            && let Some(result) = self.put_compressed(put, bytes)
        {
            return result;
        }
        self.put_plain(put, bytes)
    }

    #[inline(always)]
    pub(super) fn put_plain(&mut self, put: &Put<'_>, bytes: &[u8]) -> Result<(), ArenaFull> {
        let content = put.content(EntryKind::Inline, bytes);
        if put.key.bytes.len() <= INLINE_KEY_MAX
            && content.bytes(self.table.expiry_origin_ms) <= CELL_BYTES_MAX
        {
            return self.replace_value(put, EntryKind::Inline, bytes);
        }

        self.put_object(put, Value::Str(Bytes::copy_from_slice(bytes)))
    }

    /// Stores a collection. A hash or list is compressed, unless it comes from an edit.
    #[inline]
    pub(super) fn put_collection(
        &mut self,
        put: &Put<'_>,
        mut value: Value,
    ) -> Result<(), ArenaFull> {
        let mut put = *put;
        put.metadata.attributes = Attributes::default();
        if !matches!(value, Value::Hash(_) | Value::List(_)) {
            return self.put_plain_collection(&put, value);
        }

        if self.compressor.concerns(BLOCK_BYTES_MAX) {
            let Put { key, found, .. } = put;
            let mut is_left_plain = put.metadata.raw;
            if !is_left_plain && goes_by_elements(value.as_ref()) {
                is_left_plain = !self.convert_elements(key, &mut value);
            }

            if is_left_plain {
                let before = found.map_or(0, |found| self.table.footprint(found.handle));
                let bytes = value.packed().map_or_else(
                    || value.heap_bytes(),
                    |(_, packed)| packed.len() + key.bytes.len(),
                );
                self.compressor.count_edit(before, bytes);
            } else if let Value::Hash(hash) = &value
                && let Some(result) = self.put_compressed_hash(&put, hash.as_ref())
            {
                return result;
            }
        }

        self.put_plain_collection(&put, value)
    }

    /// Stores a collection: in its entry if it is packed and short, otherwise as an object.
    pub(super) fn put_plain_collection(
        &mut self,
        put: &Put<'_>,
        value: Value,
    ) -> Result<(), ArenaFull> {
        let key = put.key;
        let encoding = match value.packed() {
            Some((encoding, bytes))
                if key.bytes.len() <= INLINE_KEY_MAX && bytes.len() < PACKED_INLINE_MAX =>
            {
                encoding
            }
            _ => {
                if let Some(collection) = value.as_ref().compressible() {
                    self.compressor
                        .note_growth(key.hashed, 0, collection.plain_bytes());
                }
                return self.put_object(put, value.without_slack());
            }
        };

        let mut payload = value
            .into_packed()
            .expect("the value has a packed encoding");
        payload.push(encoding as u8);
        let result = self.replace_value(put, EntryKind::Packed, &payload);
        if payload.capacity() <= SCRATCH_MAX_BYTES {
            self.scratch = payload;
        }
        result
    }

    /// Makes a value an object, and stores the entry that refers to it.
    fn put_object(&mut self, put: &Put<'_>, value: Value) -> Result<(), ArenaFull> {
        self.has_changed = true;
        let number = self.table.objects.insert(put.object(value, 0));
        let result = self.replace_value(put, EntryKind::Object, &number.to_le_bytes());
        // No entry refers to the object, and an old entry is as it was.
        if result.is_err() {
            self.table.objects.remove(number);
        }
        result
    }

    /// Replaces an entry's value. This counts as an access and a change, and the old object becomes
    /// garbage.
    #[inline]
    pub(super) fn replace_value(
        &mut self,
        put: &Put<'_>,
        kind: EntryKind,
        payload: &[u8],
    ) -> Result<(), ArenaFull> {
        let content = put.content(kind, payload);
        let Some(old) = put.found else {
            return self.write_entry(put.key, None, &content, put.write);
        };
        let belongings = self.table.belongings(self.handle(old));
        self.write_entry(put.key, put.found, &content, put.write)?;
        // Only now is it certain that no entry refers to the old object.
        if let Some(object) = self.table.release(belongings) {
            self.has_changed = true;
            self.garbage.push(object);
        }
        Ok(())
    }

    /// Writes a new entry of this length.
    #[inline]
    fn insert_entry(
        &mut self,
        key: &Key<'_>,
        content: &EntryContent<'_>,
        length: usize,
        write: Write,
    ) -> Result<(), ArenaFull> {
        // The lookup has not shown a stale entry of the key.
        self.remove_stale(key);
        self.before_change(key.hashed, None);
        self.has_changed = true;

        let handle = self.table.arena.allocate(length)?;
        let cell = self.table.arena.cell_mut(handle);
        entry::reset(cell, self.table.clock.now() as u32);
        entry::write(cell, content, self.table.expiry_origin_ms);
        self.table.link(key.hashed, handle)?;

        let expires_at_ms = content.metadata.expires_at_ms;
        if let Some(expires_at_ms) = expires_at_ms {
            self.expiry.insert(expires_at_ms, handle, |other| {
                self.table.deadline_ms(other).unwrap_or(0)
            });
        }

        let bytes = self.table.footprint(handle);
        let is_copy = self.observers.is_replica_slot(key.hashed.slot);
        self.eviction
            .admit(&mut self.table, key.hashed, handle, bytes, is_copy);
        // If the clock gained during a load, the later keys would seem younger.
        if write.is_access() {
            self.eviction.needs_report |= self.table.clock.fill(bytes);
        }

        if matches!(content.kind, EntryKind::Packed | EntryKind::Object) {
            self.field_expiry.update(&self.table, handle, None, handle);
        }
        if !content.metadata.attributes.is_empty() {
            self.attribute_index
                .link(&self.table, key.hashed.slot, handle);
        }

        let edit = match write {
            Write::Described => Edit::Described,
            _ => Edit::Whole,
        };
        self.notify_write(key, handle, KeyState::Absent, expires_at_ms, edit);
        Ok(())
    }

    /// Writes an entry into its cell, or into a new one if the size no longer fits. Updates the
    /// indexes and queues.
    fn write_entry(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        content: &EntryContent<'_>,
        write: Write,
    ) -> Result<(), ArenaFull> {
        let origin_ms = self.table.expiry_origin_ms;
        let length = content.bytes(origin_ms);
        let Some(found) = found else {
            return self.insert_entry(key, content, length, write);
        };

        let old = self.handle(found);
        let edit = write.edit();
        if edit.is_some() {
            self.before_change(key.hashed, Some(old));
        }

        // The old cell is overwritten or freed below, but the indexes and queues still know the
        // entry by its old times and size.
        let mut old_deadline_ms = self.table.expires_at_ms(old);
        let had_attributes = entry::has_attributes(self.table.arena.cell(old));
        let old_fields_ms = next_field_expiry_ms(&self.table, old);
        let bytes_before = self.table.footprint(old);

        // This is the last step that can fail, so an error leaves the old entry in all indexes.
        let new = if is_good_fit(self.table.arena.cell(old).len(), length) {
            old
        } else {
            self.table.arena.allocate(length)?
        };

        // Only an entry with attributes can be marked as stale. Its deadline is then later than its
        // expiration.
        if had_attributes {
            old_deadline_ms = self.table.deadline_ms(old);
            self.has_changed = true;
            self.attribute_index
                .unlink(&self.table, key.hashed.slot, old);
        }

        if new != old {
            let header = entry::header(self.table.arena.cell(old));
            entry::copy_access_stats(self.table.arena.cell_mut(new), &header);
            self.table.index.replace(key.hashed, old, new);
            self.eviction.free_cell(&mut self.table.arena, old);
        }

        let cell = self.table.arena.cell_mut(new);
        entry::write(cell, content, origin_ms);
        if write.is_access() {
            self.table.clock.touch(cell);
        }

        let expires_at_ms = content.metadata.expires_at_ms;
        if !content.metadata.attributes.is_empty() {
            self.has_changed = true;
            self.attribute_index.link(&self.table, key.hashed.slot, new);
        }
        // The expiry index is ordered by time and handle, so a move to another cell counts like a
        // new time.
        if (old, old_deadline_ms) != (new, expires_at_ms) {
            self.reschedule_expiry(old, old_deadline_ms, new, expires_at_ms);
        }
        if self
            .field_expiry
            .update(&self.table, old, old_fields_ms, new)
        {
            self.has_changed = true;
        }

        let bytes = self.table.footprint(new);
        if bytes != bytes_before {
            self.eviction
                .resized(&self.table.arena, new, bytes_before, bytes);
        }
        // The policy may keep the keys without a TTL.
        if new != old || old_deadline_ms.is_some() != expires_at_ms.is_some() {
            self.requeue(key, new);
        } else {
            self.follow_value(key, new);
        }

        if let Some(edit) = edit {
            self.notify_write(key, new, KeyState::of(old_deadline_ms), expires_at_ms, edit);
        }
        Ok(())
    }

    /// Follows a new value in the same cell, by which the policy may keep an entry or not.
    #[inline(always)]
    pub(super) fn follow_value(&mut self, key: &Key<'_>, handle: Handle) {
        if self.eviction.is_misplaced(&self.table, handle) {
            self.requeue(key, handle);
        }
    }

    fn requeue(&mut self, key: &Key<'_>, handle: Handle) {
        let is_copy = self.observers.is_replica_slot(key.hashed.slot);
        self.has_changed = true;
        self.eviction.update(&mut self.table, handle, is_copy);
    }

    /// Moves an entry within the expiry index.
    pub(crate) fn reschedule_expiry(
        &mut self,
        old: Handle,
        old_deadline_ms: Option<u64>,
        new: Handle,
        deadline_ms: Option<u64>,
    ) {
        let index_bytes = self.expiry.bytes();
        if let Some(deadline_ms) = old_deadline_ms {
            self.expiry.remove(deadline_ms, old);
        }
        if let Some(deadline_ms) = deadline_ms {
            self.expiry.insert(deadline_ms, new, |handle| {
                self.table.deadline_ms(handle).unwrap_or(0)
            });
        }
        // Most writes that only move a TTL take no memory, so the shard has no usage to publish.
        self.has_changed |= self.expiry.bytes() != index_bytes;
    }

    /// Gives an entry a stamp that may be older than its present one.
    pub(crate) fn set_stamp(&mut self, handle: Handle, stamp: u32) {
        entry::set_stamp(self.table.arena.cell_mut(handle), stamp);
        self.has_changed = true;
        self.eviction.cover(&self.table, handle);
    }

    /// As [`Db::put`], for an entry that keeps the place in the order of eviction that it had in
    /// another process.
    pub(crate) fn put_transferred(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: NewValue<'_>,
        metadata: Metadata<'_>,
        stats: AccessStats,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        self.put_value(&Put::new(key, found, metadata, Write::Transferred), value)?;
        let Some(handle) = self.table.peek(key) else {
            return Ok(());
        };

        let cell = self.table.arena.cell_mut(handle);
        entry::set_stamp(cell, self.table.clock.stamp_at(stats.accessed_ms, now_ms));
        entry::set_frequency(cell, stats.frequency);

        let queue = if stats.queue == Queue::Main {
            Queue::Main
        } else {
            Queue::Small
        };
        let is_copy = self.observers.is_replica_slot(key.hashed.slot);
        self.has_changed |= !is_copy;
        self.eviction
            .move_to(&mut self.table, handle, is_copy, queue);
        Ok(())
    }
}
