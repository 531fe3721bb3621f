//! Writes of [compressed values](crate::compression), and changes between the forms of a value.

use std::borrow::Cow;

use bytes::Bytes;
use smallvec::SmallVec;

use super::collections::SCRATCH_MAX_BYTES;
use super::put::{NewValue, Put, Write};
use super::{Db, Found};
use crate::compression::codec::{BLOCK_BYTES_MAX, ZstdBlock};
use crate::compression::compressor::PLAIN_BYTES_MIN;
use crate::compression::values::{CountedValue, DetachedValue, Head, INLINE_CONTENT_MAX};
use crate::entry::{self, EntryKind, INLINE_KEY_MAX, MetadataBuf};
use crate::entry_table::Belongings;
use crate::key::Key;
use crate::key_observers::change::Cause;
use crate::memory::arena::{ArenaFull, Handle};
use crate::value::Value;
use crate::value::compressed::{CompressedTotals, RATIO_MAX};
use crate::value::hash::HashRef;

/// A value that the current dictionary has compressed.
pub(crate) struct NewCompressedValue {
    pub(crate) block: ZstdBlock,
    pub(crate) plain_bytes: usize,
    pub(crate) is_hash: bool,
}

impl Db {
    /// Stores a string compressed; `None`, without a change, if it is to stay plain.
    #[inline(never)]
    pub(super) fn put_compressed(
        &mut self,
        put: &Put<'_>,
        plain: &[u8],
    ) -> Option<Result<(), ArenaFull>> {
        let block = self.compress_new(put.key, plain, put.metadata.raw)?;
        let compressed = NewCompressedValue {
            block,
            plain_bytes: plain.len(),
            is_hash: false,
        };
        Some(self.store_compressed(put, compressed))
    }

    /// As [`Self::put_compressed`], for a hash.
    #[inline(never)]
    pub(super) fn put_compressed_hash(
        &mut self,
        put: &Put<'_>,
        hash: HashRef<'_>,
    ) -> Option<Result<(), ArenaFull>> {
        let mut flat = std::mem::take(&mut self.scratch);
        let block = if hash.flatten(BLOCK_BYTES_MAX, &mut flat) {
            self.compress_new(put.key, &flat, false)
        } else {
            None
        };
        let plain_bytes = flat.len();
        if flat.capacity() <= SCRATCH_MAX_BYTES {
            self.scratch = flat;
        }

        let compressed = NewCompressedValue {
            block: block?,
            plain_bytes,
            is_hash: true,
        };
        Some(self.store_compressed(put, compressed))
    }

    /// Counts the write of a value, and compresses it unless it is to stay plain.
    #[inline(always)]
    fn compress_new(&mut self, key: &Key<'_>, plain: &[u8], is_raw: bool) -> Option<ZstdBlock> {
        let compressor = &mut self.compressor;
        let candidate = compressor.candidate(key.bytes, plain, is_raw)?;
        let block = if compressor.skips(candidate) {
            None
        } else {
            compressor.compress(candidate)
        };
        compressor.count(
            candidate,
            block
                .as_ref()
                .map_or(plain.len(), |block| block.content().len()),
        );
        block
    }

    /// Replaces a string and keeps its metadata, but only if the new one is stored compressed.
    /// Returns whether it was.
    pub fn replace_if_compressible(
        &mut self,
        key: &Key<'_>,
        found: Found,
        plain: &[u8],
        now_ms: u64,
    ) -> bool {
        let kept = MetadataBuf::from(self.metadata(found));
        let put = Put::new(key, Some(found), kept.as_metadata(), self.write_at(now_ms));
        matches!(self.put_compressed(&put, plain), Some(Ok(())))
    }

    fn store_compressed(
        &mut self,
        put: &Put<'_>,
        compressed: NewCompressedValue,
    ) -> Result<(), ArenaFull> {
        let NewCompressedValue {
            mut block,
            plain_bytes,
            is_hash,
        } = compressed;
        let dictionary = &self
            .compressor
            .encoder()
            .expect("a value was just compressed")
            .dictionary;
        let head = Head {
            plain_bytes,
            dictionary: dictionary.number,
            is_object: false,
            is_hash,
        };

        let payload = block.with_head(&head.encode());
        let share = self
            .table
            .compressed_values
            .add(dictionary, CompressedTotals::of(payload));

        self.store_payload(put, payload, share)
    }

    /// The form in which a key takes a compressed value from elsewhere; `None` if that is damaged.
    /// One with an older dictionary is expanded: the sweep may be over, and the value would keep
    /// that dictionary in memory.
    pub(crate) fn new_value_of<'a>(
        &self,
        key: &Key<'_>,
        value: DetachedValue<'a>,
    ) -> Option<NewValue<'a>> {
        if self.compressor.uses(key.bytes, value.dictionary) {
            Some(NewValue::Compressed(value))
        } else {
            value.expand().map(NewValue::Decoded)
        }
    }

    /// Stores a compressed value of a restart file or of another node as it is.
    pub(super) fn put_detached(
        &mut self,
        put: &Put<'_>,
        value: &DetachedValue<'_>,
    ) -> Result<(), ArenaFull> {
        let mut payload = SmallVec::<u8, 256>::from(value.head.encode().as_slice());
        payload.extend_from_slice_copy(value.content);
        let share = self
            .table
            .compressed_values
            .add(value.dictionary, CompressedTotals::of(&payload));
        self.store_payload(put, &payload, share)
    }

    /// Stores a head with its content. The observers of the write may expand it, so the database
    /// has counted it before, as `share`.
    fn store_payload(
        &mut self,
        put: &Put<'_>,
        payload: &[u8],
        share: CountedValue,
    ) -> Result<(), ArenaFull> {
        let (head, block) = Head::decode(payload);
        // A value counts as at least its plain length divided by `RATIO_MAX`. Only an object can be
        // charged for bytes that it does not hold, so a shorter value needs one.
        let spare_bytes = (head.plain_bytes / RATIO_MAX).saturating_sub(payload.len());
        let is_key_long = put.key.bytes.len() > INLINE_KEY_MAX;

        let mut object = None;
        let reference;
        let mut payload = payload;
        if block.len() > INLINE_CONTENT_MAX || is_key_long || spare_bytes > 0 {
            let value = Value::Str(Bytes::copy_from_slice(block));
            let number = self.table.objects.insert(put.object(value, spare_bytes));
            self.has_changed = true;
            object = Some(number);
            let head = Head {
                is_object: true,
                ..head
            };
            reference = [&head.encode()[..], &number.to_le_bytes()].concat();
            payload = &reference;
        }

        let result = self.replace_value(put, EntryKind::Compressed, payload);
        // After an error, no entry refers to the compressed value, and an old entry is as it was.
        if result.is_err() {
            self.table.release(Belongings {
                object,
                compressed: Some(share),
            });
        }
        result
    }

    /// Calls `store` with copies of an entry's key and metadata, for a change of its form.
    fn convert(
        &mut self,
        handle: Handle,
        store: impl FnOnce(&mut Self, Put<'_>) -> Result<(), ArenaFull>,
    ) -> Result<(), ArenaFull> {
        let name = SmallVec::<u8, { INLINE_KEY_MAX + 1 }>::from(self.table.key(handle));
        let kept = MetadataBuf::from(self.table.metadata(handle));

        let key = self.table.shard_map.key(&name);
        let found = Some(self.found(handle));
        store(self, Put::new(&key, found, kept.as_metadata(), Write::Form))
    }

    /// Replaces an entry's value with its compressed form. No observer sees that.
    pub(crate) fn convert_to_compressed(
        &mut self,
        handle: Handle,
        compressed: NewCompressedValue,
    ) -> Result<(), ArenaFull> {
        self.convert(handle, |db, put| db.store_compressed(&put, compressed))
    }

    /// Replaces an entry's compressed value with its string. No observer sees that.
    pub(crate) fn convert_to_plain(
        &mut self,
        handle: Handle,
        plain: &[u8],
        raw: bool,
    ) -> Result<(), ArenaFull> {
        self.convert(handle, |db, mut put| {
            put.metadata.raw = raw;
            db.put_plain(&put, plain)
        })
    }

    /// As [`Self::convert_to_plain`], for a collection that replaces any form of itself.
    pub(crate) fn convert_to_collection(
        &mut self,
        handle: Handle,
        value: Value,
    ) -> Result<(), ArenaFull> {
        self.convert(handle, |db, put| db.put_plain_collection(&put, value))
    }

    /// About the memory that an entry's value would add if it were plain; `None` if the entry is
    /// not compressed.
    #[inline]
    pub fn expansion_bytes(&self, found: Found) -> Option<usize> {
        let is_compressed =
            entry::kind(self.table.arena.cell(self.handle(found))) == EntryKind::Compressed;
        is_compressed.then(|| self.table.saved_bytes(self.handle(found)))
    }

    /// Makes a string plain until it is replaced, for commands that edit it. No observer sees that.
    /// Returns the key's entry, or `None` if its compressed value was damaged and the key is now
    /// evicted.
    #[inline]
    pub fn expand(&mut self, key: &Key<'_>, found: Found) -> Result<Option<Found>, ArenaFull> {
        if self.expansion_bytes(found).is_none() {
            Ok(Some(found))
        } else {
            self.expand_compressed(key, found)
        }
    }

    #[inline(never)]
    fn expand_compressed(
        &mut self,
        key: &Key<'_>,
        found: Found,
    ) -> Result<Option<Found>, ArenaFull> {
        let Some(plain) = self.plain_string(found).map(Cow::into_owned) else {
            self.evict_unreadable(found.handle);
            return Ok(None);
        };
        // The entry gets the flag `raw`, so that the sweep does not compress it again. Clients see
        // no change, because OBJECT ENCODING reports `raw` for a string of this length anyway.
        self.convert_to_plain(found.handle, &plain, plain.len() >= PLAIN_BYTES_MIN)?;
        Ok(self.peek(key))
    }

    /// Evicts an entry whose compressed value is damaged, whatever the policy.
    #[cold]
    pub(crate) fn evict_unreadable(&mut self, handle: Handle) {
        self.remove_entry(self.table.key_hash(handle), handle, Cause::Eviction);
        self.removals.evicted += 1;
    }

    /// Overwrites the compressed value in an entry's cell, so that it does not expand.
    #[cfg(test)]
    pub(crate) fn damage(&mut self, found: Found) {
        assert!(
            self.expansion_bytes(found).is_some(),
            "the entry is not compressed"
        );
        let cell = self.table.arena.cell_mut(self.handle(found));
        entry::payload_mut(cell)[crate::compression::codec::BLOCK_HEADER_BYTES..].fill(0xFF);
    }
}
