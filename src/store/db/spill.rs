//! Moves strings to the [flash tier](crate::flash) and back. Both change only the form of an entry, so no observer sees them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::put::Write;
use super::{Db, Found, StoredString};
use crate::entry::{self, EntryContent, EntryKind, INLINE_KEY_MAX, Metadata, Queue};
use crate::flash::reads::ColdReads;
use crate::flash::stub::{Cold, ColdValue, CompressedHead, Stub};
use crate::key::Key;
use crate::memory::arena::{ArenaFull, Handle};
use larder_flash::{ReadError, Worth};

impl Db {
    /// The key's string if it is on the disk, and is fresh or stale.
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

    /// Replaces the string of an entry that may be evicted with a stub. `queue` is the one that the entry was in.
    /// Returns false, without a change, if the value does not suit the tier or the tier has no room for it.
    #[inline(never)]
    pub(crate) fn spill(&mut self, handle: Handle, queue: Queue) -> bool {
        let Some(value) = self.append_record(handle, queue) else { return false };
        let spilled = self.convert(handle, |db, key, found, metadata| {
            db.put_stub(key, found, &value, metadata, Write::Form)
        });
        self.removals.spilled += u64::from(spilled.is_ok());
        spilled.is_ok()
    }

    fn append_record(&self, handle: Handle, queue: Queue) -> Option<ColdValue> {
        let table = &self.table;
        let tier = table.stubs.tier.as_ref()?;
        let cell = table.arena.cell(handle);
        // An edited string would probably be edited again, and a stale one ends soon.
        if entry::is_raw(cell) || entry::is_marked_stale(cell) || table.key(handle).len() > INLINE_KEY_MAX {
            return None;
        }
        let (record, compressed) = match table.string(handle)? {
            StoredString::Inline(bytes) => (bytes, None),
            StoredString::Shared(bytes) => (&bytes[..], None),
            StoredString::Compressed(compressed) => {
                let dictionary = compressed.share().dictionary;
                (
                    compressed.content(),
                    Some(CompressedHead { plain_bytes: compressed.plain_bytes() as u32, dictionary }),
                )
            }
            StoredString::Cold(_) => return None,
        };
        if !tier.wants(record.len(), table.expires_at_ms(handle)) {
            return None;
        }
        let is_read = queue == Queue::Main || entry::frequency(cell) > 0;
        let location = tier.flash.append(record, if is_read { Worth::Read } else { Worth::Unread })?;
        let dictionary = compressed
            .and_then(|compressed| table.compressed_values.dictionary(compressed.dictionary))
            .cloned();
        Some(ColdValue { stub: Stub { location, compressed }, dictionary, tier: Arc::clone(tier) })
    }

    /// For tests of the tier: spills the key's string at once, if the tier is set to that and the key may be evicted.
    pub fn spill_for_test(&mut self, key: &Key<'_>) {
        if self.table.stubs.tier.as_ref().is_some_and(|tier| tier.spills_all)
            && let Some(handle) = self.table.peek(key).filter(|&handle| !self.is_protected(handle))
        {
            self.spill(handle, Queue::Main);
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
        let share = self.table.stubs.add(value, key.bytes.len());
        let result = self.replace_value(key, found, &content, write);
        match result {
            Ok(()) => self.requeue(key),
            Err(ArenaFull) => self.table.stubs.remove(share),
        }
        result
    }

    /// Corrects the queue of an entry that has got or lost its stub. A write does that only if it changes the cell.
    #[inline(never)]
    pub(super) fn requeue(&mut self, key: &Key<'_>) {
        let Some(handle) = self.table.peek(key) else { return };
        let bytes = self.table.footprint(handle);
        self.has_changed = true;
        self.eviction.update_queue(&mut self.table, &self.observers, handle, bytes, Queue::Small);
    }

    /// Brings the key's string back into memory if it is on the disk, and waits for its read if that has not ended. The key
    /// is evicted if the read fails.
    ///
    /// # Errors
    /// The disk does not answer, and the key may not be evicted. It keeps its stub.
    pub fn promote(&mut self, key: &Key<'_>, now_ms: u64, reads: &mut ColdReads) -> Result<(), ReadError> {
        let Some(value) = self.cold(key, now_ms).map(Cold::detach) else { return Ok(()) };
        let Some(handle) = self.table.peek(key) else { return Ok(()) };
        let record = reads.wait(value.stub.location).unwrap_or_else(|| value.start_read().wait());
        value.tier.hits.fetch_add(u64::from(record.is_ok()), Ordering::Relaxed);
        self.end_read(handle, &value, record)
    }

    /// As [`Db::promote`], with the result of the read of an entry's `value`.
    pub(crate) fn end_read(
        &mut self,
        handle: Handle,
        value: &ColdValue,
        record: Result<Vec<u8>, ReadError>,
    ) -> Result<(), ReadError> {
        match record.and_then(|record| value.plain(record)) {
            Ok(plain) => {
                // If the arena is full, the entry keeps its stub.
                let _ =
                    self.convert(handle, |db, key, _, metadata| db.put_read(key, handle, &plain, metadata));
            }
            Err(ReadError::TimedOut) if self.is_protected(handle) => return Err(ReadError::TimedOut),
            Err(error) => {
                // The ring overwrites its oldest records in its ordinary work.
                let is_fault = error != ReadError::Dropped;
                value.tier.unreadable_values.fetch_add(u64::from(is_fault), Ordering::Relaxed);
                self.evict_unreadable(handle);
            }
        }
        Ok(())
    }

    /// Replaces an entry's stub with its string, in the form that a write would give it now.
    fn put_read(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        plain: &[u8],
        metadata: Metadata<'_>,
    ) -> Result<(), ArenaFull> {
        let is_stale = entry::is_marked_stale(self.table.arena.cell(handle));
        self.put_string(key, Some(self.found(handle)), plain, metadata, Write::Form)?;
        // The write has removed the mark. Without it, the observers would see the end of the TTL again.
        if is_stale && let Some(new) = self.table.peek(key) {
            self.set_stale_mark(new, metadata.expires_at_ms);
        }
        Ok(())
    }
}
