//! The steps of a snapshot over one slot of one database, and copy-before-write between them.
//!
//! A step encodes about [`STEP_BYTES`] or [`STEP_ENTRIES`], which takes 20 to 100 µs. A large collection takes several
//! steps, in which it must not change. Commands that write it [wait](Db::delays_write). A write that cannot wait, as
//! in a script, encodes the rest itself.

use crate::capture::open_slot::{OpenSlot, PRESERVED_WAIT_BYTES};
use crate::capture::records::{KeyMeta, RecordBuffer};
use crate::cpu;
use crate::db::Db;
use crate::entry::{self, Metadata};
use crate::index::KeyHash;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::value::Value;
use crate::value::rdb::{self, Dialect, StepStart};

const STEP_BYTES: usize = 128 * 1024;
/// A step ends with a bucket of the index, so most steps take one bucket.
const STEP_ENTRIES: usize = 32;
/// Leading bytes of an entry that are prefetched.
const PREFETCH_BYTES: usize = 256;

/// The state of a slot after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotProgress {
    /// The last record is incomplete.
    InRecord,
    BetweenRecords,
    Done,
}

impl Db {
    /// Saves the old state of a key if a snapshot still needs it. Call it before each change of the key.
    #[inline]
    pub(crate) fn before_change(&mut self, hashed: KeyHash, handle: Option<Handle>) {
        if self.has_open_slot() {
            self.preserve(hashed, handle);
        }
    }

    /// As [`Self::before_change`], for the removal of a key.
    #[inline]
    pub(crate) fn before_removal(&mut self, hashed: KeyHash, handle: Handle) {
        if self.has_open_slot() {
            self.preserve_removed(hashed, handle);
        }
    }

    #[cold]
    fn preserve_removed(&mut self, hashed: KeyHash, handle: Handle) {
        self.preserve(hashed, Some(handle));
        // The walk cannot meet the key any more. If a write creates it again, it is listed again.
        self.with_open_slot(|_, open| open.slot == hashed.slot && open.handled.remove(&hashed.hash));
    }

    #[inline]
    pub(crate) fn has_open_slot(&self) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.open_slot.is_some())
    }

    #[cold]
    fn preserve(&mut self, hashed: KeyHash, handle: Option<Handle>) {
        self.with_open_slot(|db, open| {
            if open.slot != hashed.slot || open.is_broken {
                return;
            }
            if handle.is_some_and(|handle| open.is_current(db.key_of(handle))) {
                let mut rest = RecordBuffer::default();
                while db.continue_record(open, &mut rest) {}
                open.rest = rest;
            } else if open.needs(hashed.hash) {
                open.is_broken = open.preserved.bytes() > open.preserved_max_bytes;
                open.handled.insert(hashed.hash);
                let begun = handle.and_then(|handle| {
                    db.begin_record(handle, open.dialect, open.now_ms, &mut open.preserved)
                });
                let mut next = begun;
                let value = handle.and_then(|handle| db.large_value(handle));
                while let (Some(from), Some(value)) = (next, value) {
                    next = rdb::encode_step(value, open.dialect, Some(from), &mut open.preserved.tail);
                }
            }
        });
    }

    /// Whether a write of the key should wait for the next steps of a snapshot. Otherwise it would hold the shard's
    /// lock for long, or add to a full buffer.
    pub fn delays_write(&mut self, key: &Key<'_>) -> bool {
        let delays = self.with_open_slot(|db, open| {
            if open.slot != key.hashed.slot || open.is_broken || !open.needs(key.hashed.hash) {
                return open.is_current(key.bytes) && !open.is_broken;
            }
            let is_large = db.peek(key).is_some_and(|found| db.large_value(db.handle(found)).is_some());
            if is_large {
                open.wanted.get_or_insert_with(|| key.bytes.into());
            }
            is_large || open.preserved.bytes() > PRESERVED_WAIT_BYTES
        });
        delays.unwrap_or(false)
    }

    /// Runs `with` on the open slot; `None` if there is none.
    pub(super) fn with_open_slot<R>(
        &mut self,
        with: impl FnOnce(&mut Self, &mut OpenSlot) -> R,
    ) -> Option<R> {
        let mut open = self.observers.as_mut()?.open_slot.take()?;
        let result = with(self, &mut open);
        self.observers.get_or_insert_default().open_slot = Some(open);
        Some(result)
    }

    /// Sets the slot whose changes are preserved, or none.
    pub(super) fn set_open_slot(&mut self, open: Option<OpenSlot>) {
        self.observers.get_or_insert_default().open_slot = open.map(Box::new);
        self.release_idle_observers();
    }

    /// Appends the next records of a slot.
    pub(super) fn capture_step(&mut self, open: &mut OpenSlot, out: &mut RecordBuffer) -> SlotProgress {
        out.append(std::mem::take(&mut open.rest));
        if open.current.is_some() {
            self.continue_record(open, out);
        } else {
            out.append(std::mem::take(&mut open.preserved));
            if !self.begin_wanted(open, out) {
                self.capture_buckets(open, out);
            }
        }
        match open {
            OpenSlot { current: Some(_), .. } => SlotProgress::InRecord,
            OpenSlot { next_hash: None, preserved, .. } if preserved.keys == 0 => SlotProgress::Done,
            _ => SlotProgress::BetweenRecords,
        }
    }

    /// Begins the record of the collection for which a writer waits. Returns whether there is one.
    fn begin_wanted(&self, open: &mut OpenSlot, out: &mut RecordBuffer) -> bool {
        let Some(name) = open.wanted.take() else { return false };
        let key = self.shard_map.key(&name);
        let Some(found) = self.peek(&key).filter(|_| open.needs(key.hashed.hash)) else { return false };
        open.handled.insert(key.hashed.hash);
        open.current = self
            .begin_record(self.handle(found), open.dialect, open.now_ms, out)
            .map(|next| (name.clone(), next));
        true
    }

    fn capture_buckets(&mut self, open: &mut OpenSlot, out: &mut RecordBuffer) {
        let mut handles = std::mem::take(&mut self.handle_buffer);
        let end_bytes = out.bytes() + STEP_BYTES;
        let mut entries = 0;
        while let Some(from) = open.next_hash.filter(|_| entries < STEP_ENTRIES) {
            handles.clear();
            let next = self.index.scan_whole_bucket(open.slot, from, &mut handles);
            for &handle in &handles {
                let cell = self.arena.cell(handle);
                cpu::prefetch(&cell[..cell.len().min(PREFETCH_BYTES)]);
            }
            let hash_of = |handle: &Handle| self.shard_map.hash(self.key_of(*handle));
            let last = handles.iter().position(|handle| {
                if !open.needs(hash_of(handle)) {
                    return false;
                }
                let next = self.begin_record(*handle, open.dialect, open.now_ms, out);
                open.current = next.map(|next| (self.key_of(*handle).into(), next));
                open.current.is_some() || out.bytes() >= end_bytes
            });
            if let Some(last) = last {
                // The next step reads the same bucket again.
                open.handled.extend(handles[..=last].iter().map(hash_of));
                break;
            }
            if !open.handled.is_empty() {
                for handle in &handles {
                    open.handled.remove(&hash_of(handle));
                }
            }
            open.next_hash = next;
            entries += handles.len().max(1);
        }
        self.handle_buffer = handles;
    }

    /// Appends the record of an entry, unless it has expired. Returns the start of the next step if the value is a
    /// large collection.
    fn begin_record(
        &self,
        handle: Handle,
        dialect: Dialect,
        now_ms: u64,
        out: &mut RecordBuffer,
    ) -> Option<StepStart> {
        let cell = self.arena.cell(handle);
        let Metadata { expires_at_ms, attributes, .. } = entry::metadata(cell, self.expiry_origin_ms);
        let idle_seconds = self.idle_seconds_at(handle, now_ms);
        let counter = KeyMeta::counter_of(entry::queue(cell), entry::frequency(cell));
        let meta = KeyMeta { expires_at_ms, attributes, idle_seconds, counter };
        if meta.has_expired(now_ms) {
            return None;
        }
        let key = self.key_of(handle);
        match self.object_of(cell).map(|object| &object.value) {
            Some(Value::Str(string)) if string.len() >= STEP_BYTES => {
                out.push_shared(meta, key, string.clone())
            }
            Some(value) if rdb::needs_parts(value) => {
                return out.push(meta, key, |out| rdb::encode_step(value, dialect, None, out));
            }
            _ => out.push(meta, key, |out| rdb::encode(self.value_at(handle), dialect, out)),
        }
        None
    }

    /// Appends the next bytes of the incomplete record. Returns whether it is still incomplete.
    fn continue_record(&self, open: &mut OpenSlot, out: &mut RecordBuffer) -> bool {
        let Some((name, from)) = open.current.take() else { return false };
        let found = self.peek(&self.shard_map.key(&name));
        let object = found.and_then(|found| self.object_of(self.arena.cell(self.handle(found))));
        open.is_broken |= object.is_none();
        let next = object
            .and_then(|object| rdb::encode_step(&object.value, open.dialect, Some(from), &mut out.tail));
        open.current = next.map(|next| (name, next));
        open.current.is_some()
    }

    fn large_value(&self, handle: Handle) -> Option<&Value> {
        let value = self.object_of(self.arena.cell(handle)).map(|object| &object.value);
        value.filter(|value| rdb::needs_parts(value))
    }
}
