//! Encoding of entries as records: whole, in parts, or by their changed elements.

use std::sync::Arc;

use bytes::Bytes;

use crate::compression::{Dictionary, DictionaryName};
use crate::entry::{self, EntryKind};
use crate::entry_table::EntryTable;
use crate::eviction::state::EvictionState;
use crate::index::ScanPosition;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::replication::record::{BodyKind, EntryMeta};
use crate::replication::send_buffer::{EntryHeader, SendBuffer, SharedEntry};
use crate::string_attributes::{Attributes, Freshness};
use crate::value::Value;
use crate::value::dirty_elements::{Tracker, TrackerId};
use crate::value::rdb::{self, PartSize};
use larder_base::slot::Slot;

/// Approximate entries of one step of the scan.
pub(crate) const ENTRIES_PER_STEP: usize = 256;
/// Approximate bytes of one step of the scan.
pub(crate) const BYTES_PER_STEP: usize = 256 * 1024;
/// Entries that are located together, so that their cache misses overlap.
const ENTRIES_PER_SCAN: usize = 32;

/// Encodes the entries of a database, and tracks the changed elements of its collections. It
/// changes no key.
pub(crate) struct EntryEncoder<'a> {
    pub(crate) table: &'a mut EntryTable,
    /// It counts the bytes of a value, which a tracker changes.
    pub(crate) eviction: &'a mut EvictionState,
    /// The database's flag that its memory usage may have changed.
    pub(crate) has_changed: &'a mut bool,
}

impl EntryEncoder<'_> {
    /// Sends about [`ENTRIES_PER_STEP`] entries of a slot from `from` on. Returns the next
    /// position, or `None` at the slot's end.
    pub(super) fn export_step(
        &self,
        slot: Slot,
        mut from: ScanPosition,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<ScanPosition> {
        let local = self.table.shard_map.slot_in_shard(slot);
        let mut handles = Vec::with_capacity(2 * ENTRIES_PER_SCAN);
        let mut entries = 0;
        let mut bytes = 0;
        loop {
            handles.clear();
            let next = self
                .table
                .index
                .scan(local, from, ENTRIES_PER_SCAN, &mut handles);
            for &handle in &handles {
                self.table.prefetch_entry(handle);
            }
            for &handle in &handles {
                bytes += self.export_entry(slot, handle, now_ms, out);
            }

            entries += handles.len();
            match next {
                Some(position) if entries < ENTRIES_PER_STEP && bytes < BYTES_PER_STEP => {
                    from = position
                }
                next => return next,
            }
        }
    }

    /// Sends one entry, or its absence if it has expired: the target may have an older value. A
    /// large collection is only queued. Returns the size of the value.
    fn export_entry(&self, slot: Slot, handle: Handle, now_ms: u64, out: &mut SendBuffer) -> usize {
        if !self
            .table
            .object_value(handle)
            .is_some_and(rdb::needs_parts)
        {
            return self.export_whole(slot, handle, now_ms, out);
        }
        out.entries += 1;
        let key = self.table.key(handle);
        if !out.large_keys.iter().any(|known| **known == *key) {
            out.large_keys.push_back(key.into());
        }
        key.len()
    }

    /// Sends one entry, or its absence if it has expired. Returns the size of the value.
    pub(super) fn export_whole(
        &self,
        slot: Slot,
        handle: Handle,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let key = self.table.key(handle);
        let Some(meta) = self.entry_meta(handle, now_ms) else {
            out.push_absent(key, slot);
            return 0;
        };
        out.entries += 1;

        if let Some(bytes) = self.verbatim_bytes(handle, out.dictionary) {
            self.encode_verbatim(handle, meta, out.records_mut());
            return bytes;
        }

        let header = EntryHeader {
            key,
            slot,
            meta,
            attributes: self.table.attributes(handle),
        };
        let entry = if let Some(value) = self.table.compressed(handle) {
            let content = match self.table.compressed_object(handle) {
                Some(content) => content.clone(),
                None => Bytes::copy_from_slice(value.content()),
            };
            SharedEntry::compressed(header, &value.detached(), content)
        } else {
            let value = self.table.object_value(handle);
            SharedEntry::stored(header, value.expect("all other entries are sent verbatim"))
        };

        let bytes = entry.bytes();
        out.push_shared(entry);
        bytes
    }

    /// About the length of an entry's record, if that is a copy of what its cell has. A compressed
    /// value must have this dictionary.
    #[inline]
    pub(super) fn verbatim_bytes(
        &self,
        handle: Handle,
        dictionary: Option<DictionaryName>,
    ) -> Option<usize> {
        let cell = self.table.arena.cell(handle);
        let is_verbatim = match entry::kind(cell) {
            EntryKind::Inline | EntryKind::Packed => true,
            EntryKind::Compressed => {
                let name = self.table.compressed(handle)?.dictionary().name;
                dictionary == Some(name) && self.table.compressed_object(handle).is_none()
            }
            EntryKind::Object => false,
        };
        is_verbatim.then(|| entry::size(cell))
    }

    /// Appends the record of an entry that has [`Self::verbatim_bytes`].
    #[inline]
    pub(super) fn encode_verbatim(&self, handle: Handle, mut meta: EntryMeta, out: &mut Vec<u8>) {
        let cell = self.table.arena.cell(handle);
        let mut value = entry::payload(cell);
        match entry::kind(cell) {
            EntryKind::Packed => {
                let encoding;
                (encoding, value) = entry::packed(cell);
                meta.body = BodyKind::Packed(encoding);
            }
            EntryKind::Compressed => meta.body = BodyKind::Compressed,
            EntryKind::Inline | EntryKind::Object => {}
        }

        meta.begin_entry(entry::attributes(cell), entry::key(cell), value.len(), out);
        out.extend_from_slice(value);
    }

    /// The metadata that is sent with an entry; `None` if it has expired by `now_ms`.
    #[inline]
    pub(super) fn entry_meta(&self, handle: Handle, now_ms: u64) -> Option<EntryMeta> {
        let bytes = self.table.arena.cell(handle);
        let expires_at_ms = self.table.expires_at_ms(handle);
        if self.table.freshness(handle, now_ms) == Freshness::Expired {
            return None;
        }
        Some(EntryMeta {
            body: BodyKind::String,
            raw: entry::is_raw(bytes),
            expires_at_ms,
            queue: entry::queue(bytes),
            frequency: entry::frequency(bytes),
            accessed_ms: self.table.clock.accessed_ms(bytes),
        })
    }

    /// Sends the next part of a large collection. Returns the start of the following part, or
    /// `None` after the last. A key that is no large collection any more is sent whole.
    pub(super) fn export_part(
        &mut self,
        key: &Key<'_>,
        from: Option<rdb::PartStart>,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<rdb::PartStart> {
        let meta = self
            .table
            .peek(key)
            .and_then(|handle| self.entry_meta(handle, now_ms));

        let mut part = Vec::new();
        let mut dictionary = None;
        let is_first = from.is_none();
        let encode = |value: &mut Value| {
            // A collection that has shrunk since its first part is completed in parts all the same.
            let is_in_parts = !is_first && value.packed().is_none() || rdb::needs_parts(value);
            if is_in_parts {
                dictionary = Dictionary::of_elements(value);
                let dialect = Dictionary::dialect(dictionary.as_deref());
                Some(rdb::encode_part(value, dialect, from, &mut part))
            } else {
                None
            }
        };
        let next = self.with_object(key, now_ms, encode).flatten();
        let (Some(meta), Some(next)) = (meta, next) else {
            self.export_key(key, now_ms, out);
            return None;
        };

        let body = BodyKind::PartOf {
            is_first,
            is_last: next.is_none(),
        };
        out.push_shared(elements_of(
            key,
            EntryMeta { body, ..meta },
            part,
            dictionary,
        ));
        next
    }

    /// Runs `with` on the value of a key if it is an object.
    pub(crate) fn with_object<R>(
        &mut self,
        key: &Key<'_>,
        now_ms: u64,
        with: impl FnOnce(&mut Value) -> R,
    ) -> Option<R> {
        let handle = self.table.peek_unexpired(key, now_ms)?;
        let number = self.table.object_number(handle)?;
        let (result, before, after) = self
            .table
            .objects
            .edit(number, |object| with(&mut object.value))?;
        // The names that a tracker records count as memory of the value.
        if before != after {
            *self.has_changed = true;
            self.eviction
                .resized(&self.table.arena, handle, before, after);
        }
        Some(result)
    }

    /// Starts to track the changes of a large collection; `None` if the key holds none.
    pub(super) fn track_changes(&mut self, key: &Key<'_>, now_ms: u64) -> Option<TrackerId> {
        let track = |value: &mut Value| {
            if rdb::needs_parts(value) {
                value.track_changes(Tracker::Copy)
            } else {
                None
            }
        };
        self.with_object(key, now_ms, track)?
    }

    /// Stops tracking a collection's changes.
    pub(super) fn stop_tracking(&mut self, key: &Key<'_>, tracker: TrackerId) {
        self.with_object(key, 0, |value| {
            // The value may have been replaced, and a later copy may track the new one.
            if value.changed_len(tracker).is_some() {
                value.stop_tracking(Tracker::Copy);
            }
        });
    }

    /// Number of changed elements of a tracked collection; `None` if it is no longer tracked.
    pub(super) fn changed_elements(
        &mut self,
        key: &Key<'_>,
        tracker: TrackerId,
        now_ms: u64,
    ) -> Option<usize> {
        self.with_object(key, now_ms, |value| value.changed_len(tracker))?
    }

    /// Sends changed elements of a tracked collection if there are at least `least`. Returns the
    /// amount sent and the number of changes left; `None` if the collection is no longer tracked.
    pub(super) fn export_delta(
        &mut self,
        key: &Key<'_>,
        tracker: TrackerId,
        least: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<(PartSize, usize)> {
        let changed = self.changed_elements(key, tracker, now_ms)?;
        if changed < least {
            return Some((PartSize::default(), changed));
        }

        let mut changes = Vec::new();
        let dictionary = self.with_object(key, now_ms, |value| {
            let is_list = matches!(value, Value::List(_));
            let dictionary = Dictionary::of_elements(value).filter(|_| is_list);
            let dialect = Dictionary::dialect(dictionary.as_deref());
            rdb::encode_delta(value, tracker, dialect, &mut changes);
            dictionary
        })?;

        let handle = self.table.peek_unexpired(key, now_ms)?;
        let meta = self.entry_meta(handle, now_ms)?;
        let meta = EntryMeta {
            body: BodyKind::DeltaOf,
            ..meta
        };
        let bytes = changes.len();
        out.push_shared(elements_of(key, meta, changes, dictionary));

        // Encoding may have ended the tracking.
        let left = self.changed_elements(key, tracker, now_ms)?;
        Some((
            PartSize {
                elements: changed.saturating_sub(left),
                bytes,
            },
            left,
        ))
    }

    /// Sends the current state of a key: its entry, or its absence.
    pub(super) fn export_key(&self, key: &Key<'_>, now_ms: u64, out: &mut SendBuffer) {
        match self.table.peek_unexpired(key, now_ms) {
            Some(handle) => {
                self.export_entry(key.slot, handle, now_ms, out);
            }
            None => out.push_absent(key.bytes, key.slot),
        }
    }
}

/// An entry with some elements of a collection.
fn elements_of(
    key: &Key<'_>,
    meta: EntryMeta,
    elements: Vec<u8>,
    dictionary: Option<Arc<Dictionary>>,
) -> SharedEntry {
    let header = EntryHeader {
        key: key.bytes,
        slot: key.slot,
        meta,
        attributes: Attributes::default(),
    };
    SharedEntry::of_elements(header, elements, dictionary)
}
