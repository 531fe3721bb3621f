//! Moves values to the [flash tier](crate::flash) and back. Both change only the form of an entry, so no observer sees them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::put::Write;
use super::{Db, Found, StoredString};
use crate::compression::codec::BLOCK_HEADER_BYTES;
use crate::compression::compressor::PLAIN_BYTES_MIN;
use crate::compression::values::Totals;
use crate::entry::{self, EntryContent, EntryKind, INLINE_KEY_MAX, Metadata};
use crate::flash::hand::Obstacle;
use crate::flash::stub::{Cold, ColdValue, Stub, remembered_record};
use crate::key::Key;
use crate::memory::arena::{ArenaFull, Handle};
use crate::memory::object::Object;
use crate::table::EntryTable;
use crate::value::Value;
use larder_flash::{PendingRead, ReadError, Refusal};

impl EntryTable {
    /// The bytes that the record of an entry would have; `None` for a stub or a plain collection.
    fn record(&self, handle: Handle) -> Option<&[u8]> {
        match self.string(handle) {
            Some(StoredString::Inline(bytes)) => Some(bytes),
            Some(StoredString::Shared(bytes)) => Some(bytes),
            _ => self.compressed(handle).map(|compressed| compressed.content()),
        }
    }

    /// As [`Db::is_spillable`], whatever the policy and the rules.
    #[inline(never)]
    pub(crate) fn suits_tier(&self, handle: Handle) -> Result<bool, Obstacle> {
        let Some(tier) = self.stubs.tier.as_ref().filter(|_| self.cold(handle).is_none()) else {
            return Ok(false);
        };
        let record = self.record(handle).ok_or(Obstacle::Collection)?;
        let cell = self.arena.cell(handle);
        // A value that needs no write may leave whatever its TTL.
        let expires_at_ms =
            self.expires_at_ms(handle).filter(|_| remembered_record(cell, record.len()).is_none());
        tier.check(record.len(), expires_at_ms)?;
        // A stub lacks the flag `raw`, which OBJECT ENCODING shows for a short string.
        if entry::is_raw(cell) && record.len() < PLAIN_BYTES_MIN || self.key(handle).len() > INLINE_KEY_MAX {
            Err(Obstacle::Form)
        } else {
            Ok(true)
        }
    }
}

impl Db {
    /// The key's value if it is on the disk, and is fresh or stale.
    #[inline]
    pub fn cold(&self, key: &Key<'_>, now_ms: u64) -> Option<Cold<'_>> {
        if self.table.stubs.totals.values == 0 {
            return None;
        }
        self.table.cold(self.table.peek_unexpired(key, now_ms)?)
    }

    /// Whether an entry's value must stay in memory, because neither the policy nor the rules allow its eviction.
    pub(crate) fn is_protected(&self, handle: Handle) -> bool {
        self.eviction.protects(&self.table, handle)
    }

    /// As [`Db::is_protected`], for a key. It is false if the key does not exist.
    pub fn protects(&self, key: &Key<'_>) -> bool {
        self.table.peek(key).is_some_and(|handle| self.is_protected(handle))
    }

    /// Whether an entry's value may go to the disk; false if it is there, or there is no tier.
    pub(crate) fn is_spillable(&self, handle: Handle) -> Result<bool, Obstacle> {
        if self.is_protected(handle) { Err(Obstacle::Protected) } else { self.table.suits_tier(handle) }
    }

    /// Replaces a value that suits the tier with a stub. An error changes nothing.
    #[inline(never)]
    pub(crate) fn spill(&mut self, handle: Handle) -> Result<(), Refusal> {
        let table = &self.table;
        let (tier, record) = table.stubs.tier.as_ref().zip(table.record(handle)).ok_or(Refusal::Unable)?;
        let location =
            tier.flash.append(record, remembered_record(table.arena.cell(handle), record.len()))?;
        let compressed = table.compressed(handle).map(|compressed| compressed.head());
        let dictionary =
            compressed.and_then(|head| table.compressed_values.dictionary(head.dictionary)).cloned();
        let value = ColdValue { stub: Stub { location, compressed }, dictionary, tier: Arc::clone(tier) };
        let garbage = self.garbage.len();
        let spilled = self.convert(handle, |db, key, found, metadata| {
            db.put_stub(key, found, &value, metadata, Write::Form)
        });
        // A script may read any number of values before it releases its locks.
        self.garbage.truncate(garbage);
        spilled.map_err(|ArenaFull| Refusal::Unable)
    }

    /// Spills the key's value again, if it is unchanged since its promotion. Returns whether it has.
    pub fn undo_promotion(&mut self, key: &Key<'_>) -> bool {
        let Some(handle) = self.table.peek(key) else { return false };
        remembered_record(self.table.arena.cell(handle), 0).is_some() && self.spill(handle).is_ok()
    }

    /// For tests of the tier: spills the key's value at once, if it may go to the disk.
    pub fn spill_for_test(&mut self, key: &Key<'_>) {
        let Some(tier) = self.table.stubs.tier.clone() else { return };
        if let Some(handle) = self.table.peek(key).filter(|&handle| self.is_spillable(handle) == Ok(true)) {
            while self.spill(handle) == Err(Refusal::Behind) {
                tier.flash.wait_for_buffer();
            }
        }
    }

    /// Stores a stub. The key must fit into the entry.
    pub(super) fn put_stub(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        value: &ColdValue,
        metadata: Metadata<'_>,
        write: Write,
    ) -> Result<(), ArenaFull> {
        let payload = value.stub.encode();
        let content =
            EntryContent { kind: EntryKind::Compressed, key: key.bytes, payload: &payload, metadata };
        // The observers of the write may read the value, so it counts before.
        let share = self.table.stubs.add(value);
        self.replace_value(key, found, &content, write).inspect_err(|_| self.table.stubs.remove(share))?;
        self.table.stubs.has_protected |= self.protects(key);
        Ok(())
    }

    /// Waits for a read, and replaces the key's stub with its record. The key is evicted if the read fails. Nothing happens if
    /// the key has no stub of this record any more. Returns whether the value was promoted.
    ///
    /// # Errors
    /// The disk does not answer, and the key may not be evicted. It keeps its stub.
    pub fn promote(&mut self, key: &Key<'_>, read: &PendingRead) -> Result<bool, ReadError> {
        let Some(handle) = self.table.peek(key) else { return Ok(false) };
        let cold = self.table.cold(handle).filter(|cold| cold.stub().location == read.location());
        let Some(value) = cold.map(Cold::detach) else { return Ok(false) };
        match read.wait() {
            Ok(record) => self.put_record(handle, &value, record),
            Err(ReadError::TimedOut) if self.is_protected(handle) => return Err(ReadError::TimedOut),
            Err(error) => {
                // The ring overwrites its oldest records in its ordinary work.
                let is_fault = error != ReadError::Dropped;
                value.tier.unreadable_values.fetch_add(u64::from(is_fault), Ordering::Relaxed);
                self.evict_entry(handle);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The new payload is as long as the stub, so the entry keeps its cell.
    fn put_record(&mut self, handle: Handle, value: &ColdValue, record: Bytes) {
        let table = &mut self.table;
        let bytes_before = table.footprint(handle);
        if let Some((head, dictionary)) = value.stub.compressed.zip(value.dictionary.as_ref()) {
            let stored_bytes = (BLOCK_HEADER_BYTES + record.len()) as u64;
            table
                .compressed_values
                .add(dictionary, Totals { values: 1, plain_bytes: head.plain_bytes as u64, stored_bytes });
        }
        table.stubs.remove(value.stub.share());
        let object = table.objects.insert(Object { key: None, value: Value::Str(record), spare_bytes: 0 });
        let (kind, payload) = value.stub.encode_promoted(object);
        let cell = table.arena.cell_mut(handle);
        entry::set_kind(cell, kind);
        entry::payload_mut(cell).copy_from_slice(&payload);
        self.eviction.queues.resized(&table.arena, handle, bytes_before, table.footprint(handle));
        self.has_changed = true;
    }
}
