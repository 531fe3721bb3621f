//! Writes of [compressed strings](crate::compression), and changes between the forms of a string.

use std::borrow::Cow;

use bytes::Bytes;
use smallvec::SmallVec;

use super::put::Write;
use super::{Db, Found, StoredString};
use crate::attributes::AttributesBuf;
use crate::compression::codec::{BLOCK_HEADER_BYTES, ZstdBlock};
use crate::compression::compressor::PLAIN_BYTES_MIN;
use crate::compression::values::{Head, INLINE_CONTENT_MAX, Totals};
use crate::entry::{EntryContent, EntryKind, INLINE_KEY_MAX, Metadata};
use crate::key::Key;
use crate::memory::arena::{ArenaFull, Handle};
use crate::memory::object::Object;
use crate::observe::change::Cause;
use crate::table::Belongings;
use crate::value::Value;

/// A string that the current dictionary has compressed.
pub(crate) struct NewCompressedValue {
    pub(crate) block: ZstdBlock,
    pub(crate) plain_bytes: usize,
}

impl Db {
    /// Stores a string compressed; `None`, without a change, if it is to stay plain.
    #[inline(never)]
    pub(super) fn put_compressed(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        plain: &[u8],
        metadata: Metadata<'_>,
        write: Write,
    ) -> Option<Result<(), ArenaFull>> {
        let compressor = &mut self.compressor;
        let candidate = compressor.candidate(key.bytes, plain, metadata.raw)?;
        let block = if compressor.skips(candidate) { None } else { compressor.compress(candidate) };
        compressor.count(candidate, block.as_ref().map_or(plain.len(), |block| block.content().len()));
        Some(self.store_compressed(
            key,
            found,
            NewCompressedValue { block: block?, plain_bytes: plain.len() },
            metadata,
            write,
        ))
    }

    /// Replaces a string and keeps its metadata, but only if the new one is stored compressed. Returns whether it was.
    pub fn replace_if_compressible(
        &mut self,
        key: &Key<'_>,
        found: Found,
        plain: &[u8],
        now_ms: u64,
    ) -> bool {
        let Metadata { expires_at_ms, raw, attributes } = self.metadata(found);
        let attributes = AttributesBuf::from(attributes);
        let metadata = Metadata { expires_at_ms, raw, attributes: attributes.as_attributes() };
        matches!(self.put_compressed(key, Some(found), plain, metadata, Write::value(now_ms)), Some(Ok(())))
    }

    fn store_compressed(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        compressed: NewCompressedValue,
        metadata: Metadata<'_>,
        write: Write,
    ) -> Result<(), ArenaFull> {
        let NewCompressedValue { mut block, plain_bytes } = compressed;
        let dictionary = &self.compressor.encoder().expect("a value was just compressed").dictionary;
        let content_bytes = block.content().len();
        let is_object = content_bytes > INLINE_CONTENT_MAX;
        let head = Head { plain_bytes, dictionary: dictionary.number, is_object }.encode();
        let stored_bytes = (BLOCK_HEADER_BYTES + content_bytes) as u64;
        let totals = Totals { values: 1, plain_bytes: plain_bytes as u64, stored_bytes };
        // The observers of the write may expand the compressed value, so it counts before.
        let share = self.table.compressed_values.add(dictionary, totals);
        let mut object = None;
        let reference;
        let payload = if is_object {
            let value = Value::Str(Bytes::copy_from_slice(block.content()));
            let number = self.table.objects.insert(Object { key: None, value, spare_bytes: 0 });
            self.has_changed = true;
            object = Some(number);
            reference = [&head[..], &number.to_le_bytes()].concat();
            &reference
        } else {
            block.with_header(head)
        };
        let content = EntryContent { kind: EntryKind::Compressed, key: key.bytes, payload, metadata };
        let result = self.replace_value(key, found, &content, write);
        // No entry refers to the compressed value, and an old entry is as it was.
        if result.is_err() {
            self.table.release(Belongings { object, compressed: Some(share), stub: None });
        }
        result
    }

    /// Calls `put` with copies of an entry's key and metadata.
    pub(super) fn convert(
        &mut self,
        handle: Handle,
        put: impl FnOnce(&mut Self, &Key<'_>, Option<Found>, Metadata<'_>) -> Result<(), ArenaFull>,
    ) -> Result<(), ArenaFull> {
        let name = SmallVec::<[u8; INLINE_KEY_MAX + 1]>::from_slice(self.table.key(handle));
        let Metadata { expires_at_ms, raw, attributes } = self.table.metadata(handle);
        let copied = (!attributes.is_empty()).then(|| AttributesBuf::from(attributes));
        let attributes = copied.as_ref().map(AttributesBuf::as_attributes).unwrap_or_default();
        let key = self.table.shard_map.key(&name);
        let found = self.found(handle);
        put(self, &key, Some(found), Metadata { expires_at_ms, raw, attributes })
    }

    /// Replaces an entry's string with its compressed value. No observer sees that.
    pub(crate) fn convert_to_compressed(
        &mut self,
        handle: Handle,
        compressed: NewCompressedValue,
    ) -> Result<(), ArenaFull> {
        self.convert(handle, |db, key, found, metadata| {
            db.store_compressed(key, found, compressed, metadata, Write::Form)
        })
    }

    /// Replaces an entry's compressed value with its string. No observer sees that.
    pub(crate) fn convert_to_plain(
        &mut self,
        handle: Handle,
        plain: &[u8],
        raw: bool,
    ) -> Result<(), ArenaFull> {
        self.convert(handle, |db, key, found, metadata| {
            db.put_plain(key, found, plain, Metadata { raw, ..metadata }, Write::Form)
        })
    }

    /// The memory that [`Db::expand`] would add; `None` if the entry is neither compressed nor a stub.
    #[inline]
    pub fn expansion_bytes(&self, found: Found) -> Option<usize> {
        let is_compressed =
            matches!(self.string(found), Some(StoredString::Compressed(_) | StoredString::Cold(_)));
        is_compressed.then(|| self.table.saved_bytes(self.handle(found)))
    }

    /// Makes a string plain until it is replaced, for commands that edit it. No observer sees that. Returns the
    /// key's entry, or `None` if its compressed value was damaged and the key is now evicted.
    #[inline]
    pub fn expand(&mut self, key: &Key<'_>, found: Found) -> Result<Option<Found>, ArenaFull> {
        if self.expansion_bytes(found).is_none() {
            Ok(Some(found))
        } else {
            self.expand_compressed(key, found)
        }
    }

    #[inline(never)]
    fn expand_compressed(&mut self, key: &Key<'_>, found: Found) -> Result<Option<Found>, ArenaFull> {
        let Some(plain) = self.plain_string(found).map(Cow::into_owned) else {
            self.evict_unreadable(found.handle);
            return Ok(None);
        };
        // The entry gets the flag `raw`, so that the sweep does not compress it again. Clients see no change, because
        // OBJECT ENCODING reports `raw` for a string of this length anyway.
        self.convert_to_plain(found.handle, &plain, plain.len() >= PLAIN_BYTES_MIN)?;
        Ok(self.peek(key))
    }

    /// Evicts an entry whose compressed value is damaged or whose record is lost, whatever the policy.
    #[cold]
    pub(crate) fn evict_unreadable(&mut self, handle: Handle) {
        self.remove_entry(self.table.key_hash(handle), handle, Cause::Eviction);
        self.removals.evicted += 1;
    }

    /// Overwrites the compressed value in an entry's cell, so that it does not expand.
    #[cfg(test)]
    pub(crate) fn damage(&mut self, found: Found) {
        assert!(self.expansion_bytes(found).is_some(), "the entry is not compressed");
        let cell = self.table.arena.cell_mut(self.handle(found));
        crate::entry::payload_mut(cell)[BLOCK_HEADER_BYTES..].fill(0xFF);
    }
}
