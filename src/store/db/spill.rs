//! Moves strings to the [flash tier](crate::flash) and back. Both change only the form of an entry, so only
//! replicas see them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use super::put::Write;
use super::{Db, Found, StoredString};
use crate::entry::{self, EntryContent, EntryKind, INLINE_KEY_MAX, Metadata, Queue};
use crate::flash::cold::{Cold, ColdRecord, ColdValue};
use crate::flash::reads::ColdReads;
use crate::flash::stub::{Fingerprint, Place};
use crate::key::Key;
use crate::memory::arena::{ArenaFull, Handle};
use crate::memory::object::Object;
use crate::table::Belongings;
use crate::value::Value;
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

    /// Whether this node may evict an entry or change its form now. A replica may not, and nor may a node that is handing the
    /// slot over: the copies would differ.
    pub(crate) fn may_change(&self, handle: Handle) -> bool {
        if !self.observers.is_active() {
            return true;
        }
        let slot = self.table.slot(handle);
        !self.observers.is_replica_slot(slot) && !self.observers.is_paused(slot)
    }

    /// Whether this node has a key only as a replica.
    pub fn is_replica_key(&self, key: &Key<'_>) -> bool {
        self.observers.is_replica_slot(key.hashed.slot)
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
        if let Some(mut writer) = self.log_writer() {
            writer.add_listed_string(handle);
        }
        let spilled = self.convert(handle, |db, key, found, metadata| {
            db.put_stub(key, found, &value, metadata, Write::Form)?;
            db.notify_replicas(key);
            Ok(())
        });
        self.removals.spilled += u64::from(spilled.is_ok());
        spilled.is_ok()
    }

    /// Gives a stub another record. No observer sees that. If the arena is full, the stub stays as it is.
    pub(crate) fn replace_record(&mut self, handle: Handle, value: &ColdValue) {
        let is_stale = entry::is_marked_stale(self.table.arena.cell(handle));
        let _ = self.convert(handle, |db, key, found, metadata| {
            db.put_stub(key, found, value, metadata, Write::Form)?;
            db.restore_stale_mark(key, is_stale, metadata);
            Ok(())
        });
    }

    fn append_record(&self, handle: Handle, queue: Queue) -> Option<ColdValue> {
        let table = &self.table;
        let tier = table.stubs.tier.as_ref()?;
        let cell = table.arena.cell(handle);
        // An edited string would probably be edited again, and a stale one ends soon.
        if entry::is_raw(cell) || entry::is_marked_stale(cell) || table.key(handle).len() > INLINE_KEY_MAX {
            return None;
        }
        let stored = table.string(handle)?;
        let (record, dictionary) = table.record_of(stored)?;
        if !tier.wants(record.len(), table.expires_at_ms(handle)) {
            return None;
        }
        let is_read = queue == Queue::Main || entry::frequency(cell) > 0;
        let location = tier.flash.append(record, if is_read { Worth::Read } else { Worth::Unread })?;
        let string = match stored {
            StoredString::Compressed(_) => Fingerprint::of(&stored.plain()?),
            _ => Fingerprint { length: location.length, hash: location.hash },
        };
        let record = ColdRecord::Disk(Arc::clone(tier), location);
        Some(ColdValue { string, dictionary: dictionary.cloned(), record })
    }

    /// For tests of the tier: spills the key's string at once, if the tier is set to that and the key may be evicted.
    pub fn spill_for_test(&mut self, key: &Key<'_>) {
        if self.table.stubs.tier.as_ref().is_some_and(|tier| tier.spills_all)
            && let Some(handle) = self.table.peek(key)
            && !self.is_protected(handle)
            && self.may_change(handle)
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
        let mut object = None;
        let place = match &value.record {
            ColdRecord::Disk(_, location) => Place::Disk(*location),
            ColdRecord::Memory(record) => {
                let value = Value::Str(record.clone());
                self.has_changed = true;
                Place::Memory(*object.insert(self.table.objects.insert(Object {
                    key: None,
                    value,
                    spare_bytes: 0,
                })))
            }
            ColdRecord::Lost => Place::Lost,
        };
        let stub = value.stub(place);
        let payload = stub.encode();
        let content = EntryContent {
            kind: EntryKind::Compressed,
            key: key.bytes,
            payload: payload.as_bytes(),
            metadata,
        };
        // The observers of the write may read the value, so it counts before.
        let share = stub.share(key.bytes.len(), key.hashed.slot);
        let is_replica = self.is_replica_key(key);
        self.table.stubs.add(share, value.dictionary.as_ref(), is_replica);
        let result = self.replace_value(key, found, &content, write);
        match result {
            Ok(()) => self.requeue(key),
            Err(ArenaFull) => {
                drop(self.table.release(Belongings { object, compressed: None, stub: Some(share) }))
            }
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
    pub fn install(&mut self, key: &Key<'_>, now_ms: u64, reads: &mut ColdReads) -> Result<(), ReadError> {
        let Some(value) = self.cold(key, now_ms).map(Cold::detach) else { return Ok(()) };
        let Some(handle) = self.table.peek(key) else { return Ok(()) };
        let started = value.location().and_then(|location| reads.wait(location));
        let record = started.unwrap_or_else(|| value.start_read(Waker::noop()).wait());
        if let ColdRecord::Disk(tier, _) = &value.record {
            tier.hits.fetch_add(u64::from(record.is_ok()), Ordering::Relaxed);
        }
        self.end_read(handle, &value, record)
    }

    /// As [`Db::install`], with the result of the read of an entry's `value`.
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
                if let Some(tier) = self.table.stubs.tier.as_ref().filter(|_| error != ReadError::Dropped) {
                    tier.unreadable_values.fetch_add(1, Ordering::Relaxed);
                }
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
        self.restore_stale_mark(key, is_stale, metadata);
        self.notify_replicas(key);
        Ok(())
    }

    /// Marks an entry again that `was_stale` before a change of its form. Otherwise the observers would see the end of its TTL twice.
    fn restore_stale_mark(&mut self, key: &Key<'_>, was_stale: bool, metadata: Metadata<'_>) {
        if was_stale && let Some(handle) = self.table.peek(key) {
            self.set_stale_mark(handle, metadata.expires_at_ms);
        }
    }
}
