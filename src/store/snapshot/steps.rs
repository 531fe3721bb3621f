//! The steps of a snapshot over one slot of one database, and copy-before-write between them.
//!
//! A step encodes about [`STEP_BYTES`] or [`STEP_ENTRIES`], which takes 20 to 100 µs. A large
//! collection takes several steps, in which it must not change. Commands that write it
//! [wait](crate::db::Db::delays_write). A write that cannot wait, as in a script, saves the rest
//! itself.

use crate::entry;
use crate::entry_table::{EntryTable, ValueBuffer};
use crate::index::KeyHash;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::memory::object::Object;
use crate::snapshot::open_slot::{OpenSlot, PRESERVED_WAIT_BYTES};
use crate::snapshot::records::{KeyMeta, RecordBuffer};
use crate::value::Value;
use crate::value::list::List;
use crate::value::rdb::{self, Dialect, StepStart, kind};

const STEP_BYTES: usize = 128 * 1024;
const LZF_STEP_BYTES: usize = 16 * 1024;
/// A step ends with a bucket of the index, so most steps take one bucket.
const STEP_ENTRIES: usize = 32;

/// The state of a slot after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotProgress {
    /// The last record is incomplete.
    InRecord,
    BetweenRecords,
    Done,
}

/// Most bytes of a begun record that are kept when its key is flushed.
const FLUSHED_REST_MAX_BYTES: usize = 1 << 20;

impl OpenSlot {
    /// Saves the old state of a key that is about to change, if the snapshot still needs it. A new
    /// key has no `handle`.
    #[cold]
    pub(crate) fn preserve(
        &mut self,
        table: &mut EntryTable,
        hashed: KeyHash,
        handle: Option<Handle>,
    ) {
        if self.slot != hashed.slot || self.is_broken {
            return;
        }
        if let Some(handle) = handle
            && let Some((name, from)) = self
                .current
                .take_if(|(name, _)| **name == *table.key(handle))
        {
            // The beginning of its record is written already, so the rest must come before all
            // preserved keys.
            self.is_broken = !push_rest(table, handle, self.dialect, from, &mut self.rest);
            self.kept_keys.push(name);
        } else if self.needs(hashed.hash) {
            // The bound is checked before the value is added, so one value of any size can be
            // saved.
            self.is_broken = self.preserved.bytes() > self.preserved_max_bytes;
            // A new key is listed, too: it did not exist when the slot was opened, so the walk must
            // skip it.
            self.handled.insert(hashed.hash);
            let Some(handle) = handle else { return };
            let mut preserved = std::mem::take(&mut self.preserved);
            let next = begin_record(self, table, handle, &mut preserved);
            self.preserved = preserved;
            if let Some(from) = next {
                self.is_broken |=
                    !push_rest(table, handle, self.dialect, from, &mut self.preserved);
                self.kept_keys.push(table.key(handle).into());
            }
        }
    }

    /// Leaves out the keys that the walk has not reached, because their database is flushed. Only a
    /// script's flush cannot wait for a long record. The snapshot then starts over, because the
    /// rest of that record might not fit into the memory.
    pub(crate) fn end_early(&mut self, table: &EntryTable) {
        let mut rest = std::mem::take(&mut self.rest);
        while rest.bytes() <= FLUSHED_REST_MAX_BYTES && self.continue_record(table, &mut rest) {}
        self.rest = rest;
        self.next_hash = None;
    }

    /// As [`Self::preserve`], for the removal of a key.
    #[cold]
    pub(crate) fn preserve_removed(
        &mut self,
        table: &mut EntryTable,
        hashed: KeyHash,
        handle: Handle,
    ) {
        self.preserve(table, hashed, Some(handle));
        // The walk cannot meet the key any more. If a write creates it again, it is listed again.
        if self.slot == hashed.slot {
            self.handled.remove(&hashed.hash);
        }
    }

    /// Whether a write of the key should wait for the next steps.
    pub(crate) fn delays_write(&mut self, table: &EntryTable, key: &Key<'_>) -> bool {
        if self.is_broken {
            return false;
        }
        // A key whose record has begun counts as handled, but a write would have to encode all the
        // rest.
        if self.slot != key.hashed.slot || !self.needs(key.hashed.hash) {
            return self.is_current(key.bytes);
        }
        let is_large = table
            .peek(key)
            .and_then(|handle| table.object_value(handle))
            .is_some_and(rdb::needs_parts);
        // The walk takes this key next, so the writer does not wait for all keys before it.
        if is_large && self.wanted.is_none() {
            self.wanted = Some(key.bytes.into());
        }
        is_large || self.preserved.bytes() > PRESERVED_WAIT_BYTES
    }

    /// Appends the next records of a slot.
    pub(super) fn step(&mut self, table: &mut EntryTable, out: &mut RecordBuffer) -> SlotProgress {
        debug_assert!(!self.is_broken);
        // The caller has written the old states that the last step gave it.
        if self.rest.bytes() + self.preserved.bytes() == 0 {
            for name in self.kept_keys.drain(..) {
                reclaim_chunks(table, &name);
            }
        }

        out.append(std::mem::take(&mut self.rest));
        if self.current.is_some() {
            // The bytes of a record are contiguous in the file, so the preserved keys wait for its
            // end.
            self.continue_record(table, out);
        } else {
            out.append(std::mem::take(&mut self.preserved));
            if !self.begin_wanted(table, out) {
                self.capture_buckets(table, out);
            }
        }

        if self.is_in_record() {
            SlotProgress::InRecord
        } else if self.next_hash.is_none() && self.preserved.keys == 0 && self.kept_keys.is_empty()
        {
            SlotProgress::Done
        } else {
            SlotProgress::BetweenRecords
        }
    }

    /// Begins the record of the collection for which a writer waits. Returns whether there is one.
    fn begin_wanted(&mut self, table: &EntryTable, out: &mut RecordBuffer) -> bool {
        let Some(name) = self.wanted.take() else {
            return false;
        };
        let key = table.shard_map.key(&name);
        // The walk or a write that could not wait may have saved the key since.
        if !self.needs(key.hashed.hash) {
            return false;
        }
        let Some(handle) = table.peek(&key) else {
            return false;
        };
        self.handled.insert(key.hashed.hash);
        self.current = begin_record(self, table, handle, out).map(|next| (name.clone(), next));
        true
    }

    /// Appends the next bytes of the incomplete record. Returns whether it is still incomplete.
    fn continue_record(&mut self, table: &EntryTable, out: &mut RecordBuffer) -> bool {
        let Some((name, from)) = self.current.take() else {
            return false;
        };
        // Each change of the key completes its record first, so the key is gone only with its whole
        // database.
        let Some(value) = table
            .peek(&table.shard_map.key(&name))
            .and_then(|handle| table.object_value(handle))
        else {
            self.is_broken = true;
            return false;
        };
        let next = rdb::encode_step(value, self.dialect, Some(from), &mut out.tail);
        self.current = next.map(|next| (name, next));
        self.current.is_some()
    }

    fn capture_buckets(&mut self, table: &EntryTable, out: &mut RecordBuffer) {
        let hash_of = |handle: &Handle| table.shard_map.hash(table.key(*handle));
        // LZF takes longer for a byte, and its output is shorter.
        let end_bytes = out.bytes()
            + if self.dialect.has_lzf() {
                LZF_STEP_BYTES
            } else {
                STEP_BYTES
            };

        let mut handles = Vec::new();
        let mut entries = 0;
        while entries < STEP_ENTRIES
            && let Some(from) = self.next_hash
        {
            handles.clear();
            let next = table.index.scan_whole_bucket(self.slot, from, &mut handles);
            for &handle in &handles {
                table.prefetch_entry(handle);
            }

            for (at, &handle) in handles.iter().enumerate() {
                // After a merge, the bucket may also have keys that the walk has passed.
                if !self.needs(hash_of(&handle)) {
                    continue;
                }

                let next = begin_record(self, table, handle, out);
                self.current = next.map(|next| (table.key(handle).into(), next));
                if self.current.is_some() || out.bytes() >= end_bytes {
                    // A bucket has no order, so the next step reads it again and skips these keys.
                    self.handled.extend(handles[..=at].iter().map(hash_of));
                    return;
                }
            }

            // From now on `next_hash` covers the keys of this bucket, which keeps the set small.
            if !self.handled.is_empty() {
                for handle in &handles {
                    self.handled.remove(&hash_of(handle));
                }
            }

            self.next_hash = next;
            entries += handles.len().max(1);
        }
    }
}

/// Completes the record of an entry. Returns false if that has no large collection.
fn push_rest(
    table: &mut EntryTable,
    handle: Handle,
    dialect: Dialect,
    from: StepStart,
    out: &mut RecordBuffer,
) -> bool {
    let number = table.object_number(handle);
    let push = |object: &mut Object| out.push_rest(&mut object.value, dialect, from);
    number.is_some_and(|number| table.objects.edit(number, push).is_some())
}

/// Lets a list own the chunks again that it has shared with the snapshot.
fn reclaim_chunks(table: &mut EntryTable, name: &[u8]) {
    let handle = table.peek(&table.shard_map.key(name));
    if let Some(number) = handle.and_then(|handle| table.object_number(handle)) {
        table.objects.edit(number, |object| {
            if let Value::List(List::Chunks(chunks)) = &mut object.value {
                chunks.reclaim_chunks();
            }
        });
    }
}

/// Appends the record of an entry, unless it has expired. Returns the start of the next step if the
/// value is a large collection.
fn begin_record(
    open: &OpenSlot,
    table: &EntryTable,
    handle: Handle,
    out: &mut RecordBuffer,
) -> Option<StepStart> {
    let cell = table.arena.cell(handle);
    let OpenSlot {
        dialect, now_ms, ..
    } = *open;

    let metadata = table.metadata(handle);
    let idle_seconds = table.idle_seconds(handle, now_ms);
    let counter = KeyMeta::counter_of(entry::queue(cell), entry::frequency(cell));
    let meta = KeyMeta {
        expires_at_ms: metadata.expires_at_ms,
        attributes: metadata.attributes,
        idle_seconds,
        accessed_ms: open
            .dictionaries
            .is_some()
            .then(|| table.accessed_ms(handle)),
        // RESTORE takes a counter or an idle time, but not both. So under LRU a counter would cost
        // an imported key its idle time.
        counter: counter.filter(|_| table.clock.is_lfu),
        raw: metadata.raw && open.dictionaries.is_some(),
    };
    if meta.has_expired(now_ms) {
        return None;
    }

    let key = table.key(handle);
    if let Some(dictionaries) = &open.dictionaries
        && let Some(compressed) = table.compressed(handle)
        && dictionaries.get(compressed.head().dictionary).is_some()
    {
        out.push(meta, key, |out| {
            let head = compressed.head().encode();
            out.push(kind::COMPRESSED);
            rdb::put_length(out, (head.len() + compressed.content().len()) as u64);
            out.extend_from_slice(&head);
            out.extend_from_slice(compressed.content());
        });
        return None;
    }

    // A long string is encoded after the release of the lock. A damaged value is left out, as if it
    // had been evicted.
    if let Some(string) = table.string(handle)
        && string.len() >= STEP_BYTES
    {
        out.push_shared(meta, key, string.to_bytes()?, dialect);
        return None;
    }

    match table.object_value(handle) {
        Some(value) if rdb::needs_parts(value) => {
            return out.push(meta, key, |out| rdb::encode_step(value, dialect, None, out));
        }
        _ => {
            let mut buffer = ValueBuffer::default();
            let value = table.plain_value(handle, &mut buffer)?;
            out.push(meta, key, |out| rdb::encode(value, dialect, out));
        }
    }
    None
}
