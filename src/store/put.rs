//! Writes of whole entries. [`Db::put`] chooses the form of a value, and one function writes its cell and updates
//! the indexes, the eviction queues and the observers.

use std::borrow::Cow;

use bytes::Bytes;

use super::attributes::AttributesBuf;
use super::collections::{PACKED_INLINE_MAX, SCRATCH_MAX_BYTES};
use super::db::{Db, ExpiryUpdate, Found, NewString, StringValue, access_clock, key_in};
use super::entry::{self, EntryContent, EntryKind, INLINE_KEY_MAX, Metadata};
use super::expiry::stale;
use super::key::Key;
use super::value::Value;
use crate::memory::arena::{ArenaFull, CELL_BYTES_MAX, Handle, is_good_fit};
use crate::memory::object::Object;
use crate::observe::change::{Change, Edit, KeyState};

/// A value to be stored.
#[derive(Debug)]
pub enum NewValue<'a> {
    /// The bytes of a string, which are copied.
    String(Cow<'a, [u8]>),
    /// A value of any type, which the store takes over unless it fits into the entry.
    Decoded(Value),
}

impl NewValue<'_> {
    /// Approximate memory of the value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(string) => string.len(),
            Self::Decoded(value) => value.heap_bytes(),
        }
    }
}

impl ExpiryUpdate {
    /// The expiration of a key that now has `current_ms`.
    #[inline]
    pub fn resolve(self, current_ms: impl FnOnce() -> Option<u64>) -> Option<u64> {
        match self {
            Self::Keep => current_ms(),
            Self::Clear => None,
            Self::At(expires_at_ms) => Some(expires_at_ms),
        }
    }
}

impl Db {
    /// Stores a value with its metadata under a key, replacing any present entry. `found` must come from
    /// [`Db::find`] or [`Db::peek`] in the same call.
    pub fn put(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: NewValue<'_>,
        metadata: Metadata<'_>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        match value {
            NewValue::String(bytes) => self.put_string(key, found, &bytes, metadata, now_ms),
            NewValue::Decoded(Value::Str(bytes)) if bytes.len() <= CELL_BYTES_MAX => {
                self.put_string(key, found, &bytes, metadata, now_ms)
            }
            NewValue::Decoded(value @ Value::Str(_)) => self.put_object(key, found, value, metadata, now_ms),
            NewValue::Decoded(value) => {
                self.put_collection(key, found, value, metadata.expires_at_ms, now_ms)
            }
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
        if let Some(found) = found
            && self.overwrite_string(key, found, new, expiry, now_ms)
        {
            return Ok(());
        }
        self.replace_string(key, found, new, expiry, now_ms)
    }

    /// The most common write of a cache: a plain string replaces one of about its size, and the key has a TTL if it had
    /// one. Its cell, queue and indexes then stay, except for the expiry index. Returns false in any other case.
    #[inline(always)]
    fn overwrite_string(
        &mut self,
        key: &Key<'_>,
        found: Found,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> bool {
        let handle = self.handle(found);
        let origin_ms = self.expiry_origin_ms;
        let is_captured = self.has_open_slot();
        let cell = self.arena.cell_mut(handle);
        let old_ms = entry::expires_at_ms(cell, origin_ms);
        let expires_at_ms = expiry.resolve(|| old_ms);
        let metadata = Metadata { expires_at_ms, raw: new.raw, ..Metadata::default() };
        let content = EntryContent { kind: EntryKind::Inline, key: key.bytes, payload: new.bytes, metadata };
        let is_plain = entry::kind(cell) == EntryKind::Inline && !entry::has_attributes(cell);
        let fits =
            old_ms.is_some() == expires_at_ms.is_some() && is_good_fit(cell.len(), content.bytes(origin_ms));
        if !is_plain || !fits || is_captured {
            return false;
        }
        entry::write(cell, &content, origin_ms);
        entry::touch(cell, access_clock(now_ms));
        if old_ms != expires_at_ms {
            self.reschedule_expiry(handle, old_ms, handle, expires_at_ms);
        }
        self.notify_write(key, handle, KeyState::of(old_ms), expires_at_ms, Edit::Whole);
        true
    }

    #[inline(never)]
    fn replace_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        new: NewString<'_>,
        expiry: ExpiryUpdate,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        if expiry == ExpiryUpdate::Keep
            && found.is_some_and(|found| entry::has_attributes(self.arena.cell(found.handle)))
        {
            return self.put_edited(key, found, NewValue::String(new.bytes.into()), new.raw, now_ms);
        }
        let expires_at_ms = expiry.resolve(|| self.expires_at_ms(found?));
        let metadata = Metadata { expires_at_ms, raw: new.raw, ..Metadata::default() };
        self.put_string(key, found, new.bytes, metadata, now_ms)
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
            return self.put_edited(key, found, value, false, now_ms);
        }
        let metadata = Metadata { expires_at_ms: expiry.resolve(|| None), ..Metadata::default() };
        self.put(key, found, value, metadata, now_ms)
    }

    /// Stores the result of an edit. The expiration stays, and so do the attributes except for the cost.
    #[inline(never)]
    pub(super) fn put_edited(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: NewValue<'_>,
        raw: bool,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let old = found.map(|found| self.metadata(found)).unwrap_or_default();
        let kept = AttributesBuf::from(old.attributes).without_cost();
        let metadata = Metadata { expires_at_ms: old.expires_at_ms, raw, attributes: kept.as_attributes() };
        self.put(key, found, value, metadata, now_ms)
    }

    /// Gives a string without an expiration that of a rule, and marks it as such.
    pub fn set_rule_expiry(
        &mut self,
        key: &Key<'_>,
        found: Found,
        expires_at_ms: u64,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let old = self.metadata(found);
        let marked = AttributesBuf::from(old.attributes).with_rule_ttl();
        let metadata =
            Metadata { expires_at_ms: Some(expires_at_ms), raw: old.raw, attributes: marked.as_attributes() };
        let value = match self.string_value(found) {
            Some(StringValue::Shared(bytes)) => bytes.clone(),
            Some(StringValue::Inline(bytes)) => Bytes::copy_from_slice(bytes),
            None => return Ok(()),
        };
        // A new expiration alone would not bring the mark to the replicas.
        self.put(key, Some(found), NewValue::Decoded(Value::Str(value)), metadata, now_ms)
    }

    /// Sets or removes the expiration of an entry. The stale window goes with the expiration.
    pub fn set_expiry(
        &mut self,
        key: &Key<'_>,
        found: Found,
        expires_at_ms: Option<u64>,
    ) -> Result<(), ArenaFull> {
        let cell = self.arena.cell(self.handle(found));
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        scratch.extend_from_slice(entry::payload(cell));
        let kept = entry::has_attributes(cell).then(|| entry::attributes(cell).for_expiration(expires_at_ms));
        let attributes = kept.as_ref().map(AttributesBuf::as_attributes).unwrap_or_default();
        let metadata = Metadata { expires_at_ms, raw: entry::is_raw(cell), attributes };
        let content =
            EntryContent { kind: entry::kind(cell), key: stored_key(key), payload: &scratch, metadata };
        let result = if content.bytes(self.expiry_origin_ms) <= CELL_BYTES_MAX {
            self.write_entry(key, Some(found), &content, None)
        } else {
            // Only a string can fill a cell. Its move into an object is no access.
            let value = Value::Str(Bytes::copy_from_slice(&scratch));
            self.write_object(key, value, metadata, |db, content| {
                db.write_entry(key, Some(found), content, None)
            })
        };
        self.scratch = scratch;
        result
    }

    #[inline(always)]
    fn put_string(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        bytes: &[u8],
        metadata: Metadata<'_>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let content = EntryContent { kind: EntryKind::Inline, key: key.bytes, payload: bytes, metadata };
        if key.bytes.len() <= INLINE_KEY_MAX && content.bytes(self.expiry_origin_ms) <= CELL_BYTES_MAX {
            return self.replace_value(key, found, &content, now_ms);
        }
        self.put_object(key, found, Value::Str(Bytes::copy_from_slice(bytes)), metadata, now_ms)
    }

    /// Stores a collection: in its entry if it is packed and short, otherwise as an object.
    pub(super) fn put_collection(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: Value,
        expires_at_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let metadata = Metadata { expires_at_ms, ..Metadata::default() };
        let fits = key.bytes.len() <= INLINE_KEY_MAX
            && value.packed().is_some_and(|(_, bytes)| bytes.len() < PACKED_INLINE_MAX);
        let encoding = value.packed().map(|(encoding, _)| encoding);
        let Some(encoding) = encoding.filter(|_| fits) else {
            return self.put_object(key, found, value.without_slack(), metadata, now_ms);
        };
        let mut payload = value.into_packed().expect("the value has a packed encoding");
        payload.push(encoding as u8);
        let content = EntryContent { kind: EntryKind::Packed, key: key.bytes, payload: &payload, metadata };
        let result = self.replace_value(key, found, &content, now_ms);
        if payload.capacity() <= SCRATCH_MAX_BYTES {
            self.scratch = payload;
        }
        result
    }

    fn put_object(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: Value,
        metadata: Metadata<'_>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        self.write_object(key, value, metadata, |db, content| db.replace_value(key, found, content, now_ms))
    }

    /// Makes a value an object, and calls `write` with the entry that refers to it.
    fn write_object(
        &mut self,
        key: &Key<'_>,
        value: Value,
        metadata: Metadata<'_>,
        write: impl FnOnce(&mut Self, &EntryContent<'_>) -> Result<(), ArenaFull>,
    ) -> Result<(), ArenaFull> {
        let own_key = (key.bytes.len() > INLINE_KEY_MAX).then(|| key.bytes.into());
        self.has_changed = true;
        let number = self.objects.insert(Object { key: own_key, value, spare_bytes: 0 });
        let payload = number.to_le_bytes();
        let content =
            EntryContent { kind: EntryKind::Object, key: stored_key(key), payload: &payload, metadata };
        let result = write(self, &content);
        if result.is_err() {
            self.objects.remove(number);
        }
        result
    }

    /// Replaces an entry's value. This counts as an access and a change, and the old object becomes garbage.
    #[inline]
    fn replace_value(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        content: &EntryContent<'_>,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let old_object = found.and_then(|found| {
            let cell = self.arena.cell(self.handle(found));
            (entry::kind(cell) == EntryKind::Object).then(|| entry::object_number(cell))
        });
        self.write_entry(key, found, content, Some(access_clock(now_ms)))?;
        if let Some(number) = old_object {
            self.has_changed = true;
            let object = self.objects.remove(number);
            self.garbage.extend(object);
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
        access_clock: Option<u16>,
    ) -> Result<(), ArenaFull> {
        // The lookup has not shown a stale entry of the key.
        self.remove_stale(key);
        self.before_change(key.hashed, None);
        self.has_changed = true;
        let handle = self.arena.allocate(length)?;
        let cell = self.arena.cell_mut(handle);
        entry::reset(cell, access_clock.unwrap_or(0));
        entry::write(cell, content, self.expiry_origin_ms);
        self.link_entry(key, handle, content.metadata.expires_at_ms)?;
        if content.kind != EntryKind::Inline {
            self.reindex_fields(handle, None, handle);
        }
        if !content.metadata.attributes.is_empty() {
            self.link_attributes(key.hashed.slot, handle);
        }
        self.notify_write(key, handle, KeyState::Absent, content.metadata.expires_at_ms, Edit::Whole);
        Ok(())
    }

    /// Writes an entry into its cell, or into a new one if the size no longer fits. Updates the indexes and queues.
    fn write_entry(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        content: &EntryContent<'_>,
        access_clock: Option<u16>,
    ) -> Result<(), ArenaFull> {
        let origin_ms = self.expiry_origin_ms;
        let length = content.bytes(origin_ms);
        let Some(found) = found else {
            return self.insert_entry(key, content, length, access_clock);
        };
        let old = self.handle(found);
        self.before_change(key.hashed, Some(old));
        let mut old_deadline_ms = self.handle_expires_at_ms(old);
        let had_attributes = entry::has_attributes(self.arena.cell(old));
        let old_fields_ms = self.next_field_expiry_ms(old);
        let bytes_before = self.footprint(old);
        let new = if is_good_fit(self.arena.cell(old).len(), length) {
            old
        } else {
            self.arena.allocate(length)?
        };
        if had_attributes {
            old_deadline_ms = self.deadline_ms(old);
            self.unlink_attributes(key.hashed.slot, old);
        }
        if new != old {
            let header = entry::header(self.arena.cell(old));
            entry::copy_access_stats(self.arena.cell_mut(new), &header);
            self.index.replace(key.hashed, old, new);
            self.arena.free(old);
        }
        let cell = self.arena.cell_mut(new);
        entry::write(cell, content, origin_ms);
        if let Some(clock) = access_clock {
            entry::touch(cell, clock);
        }
        let Metadata { expires_at_ms, attributes, .. } = content.metadata;
        if !attributes.is_empty() {
            self.link_attributes(key.hashed.slot, new);
        }
        if (old, old_deadline_ms) != (new, expires_at_ms) {
            self.reschedule_expiry(old, old_deadline_ms, new, expires_at_ms);
        }
        self.reindex_fields(old, old_fields_ms, new);
        let bytes = self.footprint(new);
        if new != old {
            self.queues.relocated(&self.arena, new, bytes_before, bytes);
        } else if bytes != bytes_before {
            self.queues.resized(&self.arena, new, bytes_before, bytes);
        }
        if new != old || old_deadline_ms.is_some() != expires_at_ms.is_some() {
            self.has_changed = true;
            self.update_queue_membership(new, bytes);
        }
        // A new value counts as an access.
        let edit = if access_clock.is_some() { Edit::Whole } else { Edit::Expiry };
        self.notify_write(key, new, KeyState::of(old_deadline_ms), expires_at_ms, edit);
        Ok(())
    }

    #[inline(always)]
    fn notify_write(
        &mut self,
        key: &Key<'_>,
        entry: Handle,
        before: KeyState,
        expires_at_ms: Option<u64>,
        edit: Edit,
    ) {
        if self.observers.is_some() {
            let after = KeyState::of(expires_at_ms);
            self.notify_change(Change {
                slot: key.hashed.slot,
                key: key.bytes,
                before,
                after,
                entry: Some(entry),
                edit,
            });
        }
    }

    /// Moves an entry within the expiry index.
    pub(super) fn reschedule_expiry(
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
            let arena = &self.arena;
            let origin_ms = self.expiry_origin_ms;
            let deadline_of = |handle| stale::deadline_ms(arena.cell(handle), origin_ms).unwrap_or(0);
            self.expiry.insert(deadline_ms, new, deadline_of);
        }
        // Most writes that only move a TTL take no memory, so the shard has no usage to publish.
        self.has_changed |= self.expiry.bytes() != index_bytes;
    }

    fn link_entry(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        expires_at_ms: Option<u64>,
    ) -> Result<(), ArenaFull> {
        let Self { index, arena, objects, shard_map, expiry_origin_ms, .. } = self;
        let hash_of = |handle| shard_map.hash(key_in(arena, objects, handle));
        index.insert(key.hashed, handle, hash_of).inspect_err(|_| arena.free(handle))?;
        if let Some(expires_at_ms) = expires_at_ms {
            let deadline_of = |handle| stale::deadline_ms(arena.cell(handle), *expiry_origin_ms).unwrap_or(0);
            self.expiry.insert(expires_at_ms, handle, deadline_of);
        }
        if self.is_pinned(handle) {
            self.update_queue_membership(handle, self.footprint(handle));
        } else if self.is_evictable(key.hashed.slot, expires_at_ms) {
            let bytes = self.footprint(handle);
            self.queues.admit(&mut self.arena, handle, key.hashed.hash, bytes);
        }
        Ok(())
    }
}

/// The key as its entry holds it: empty if it is so long that the object holds it.
fn stored_key<'a>(key: &Key<'a>) -> &'a [u8] {
    if key.bytes.len() <= INLINE_KEY_MAX { key.bytes } else { &[] }
}
