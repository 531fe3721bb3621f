//! The sweep: converts the values of a database that are plain or have an older dictionary, in
//! bounded slices.
//!
//! It goes through the slabs of the arena in order, so that these become free one after the other.
//! A conversion changes only the form of an entry. Observers do not see it, and the entry keeps its
//! place in the eviction queue.
//!
//! Edited hashes and new elements are plain. While there are some and memory is short, a sweep
//! begins whenever a part of the memory has been written. As in the CLOCK algorithm, it spares a
//! small hash that was edited since the last one. Edits that add memory run its slices. It stays at
//! a large collection for as many slices as its elements need.
//!
//! A sweep also evicts damaged compressed values, after a reader has found one.

use std::sync::atomic::Ordering;

use super::codec::BLOCK_BYTES_MAX;
use super::compressor::{SweepCursor, SweepScope, Unswept, goes_by_elements};
use super::elements::converter::{ElementConverter, PACE, VISIT_BYTES};
use crate::db::Db;
use crate::db::compress::NewCompressedValue;
use crate::entry;
use crate::entry_table::EntryTable;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::value::hash::{Hash, HashRef};
use crate::value::list::ListRef;
use crate::value::{Value, ValueRef};

/// Plain bytes after which a slice ends. They take about 40 µs.
const SLICE_BYTES: usize = 4096;
/// The part of a database's memory that is written between two sweeps of its edits. Up to twice as
/// much is plain because of them.
pub(super) const TURNOVER_SHARE: usize = 16;

/// The plain bytes of an entry's string or hash. `None` if it has another type, is too long or is
/// damaged.
pub(super) fn plain_bytes<'a>(
    table: &'a EntryTable,
    handle: Handle,
    buffer: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    if let Some(compressed) = table.compressed(handle) {
        return compressed.expand_into(buffer).then_some(buffer);
    }
    match table.collection(handle) {
        Some(ValueRef::Hash(hash)) => hash.flatten(BLOCK_BYTES_MAX, buffer).then_some(buffer),
        _ => table.string(handle)?.plain_in(buffer),
    }
}

impl Db {
    /// Sweeps in proportion to the memory that edits have added. Any entry may move.
    #[inline]
    pub fn sweep_after_edit(&mut self) {
        if self.compressor.owed_bytes * PACE >= SLICE_BYTES {
            Sweeper::new(self).pay();
        }
    }

    /// Converts one key out of turn. Its entry may move.
    pub(crate) fn convert_key(&mut self, key: &Key<'_>, may_grow: bool) {
        let mut cursor = SweepCursor {
            may_grow,
            ..SweepCursor::default()
        };
        if let Some(handle) = self.table.peek(key) {
            Sweeper::new(self).convert(handle, &mut cursor);
        }
    }

    /// Compresses a hash that has just been edited, because there is no room to leave it plain. Its
    /// entry may move. Returns false if it stays plain.
    pub fn compress_edited(&mut self, key: &Key<'_>) -> bool {
        self.convert_key(key, false);
        self.table
            .peek(key)
            .is_none_or(|handle| self.table.compressed(handle).is_some())
    }
}

/// Sweeps a database.
pub(crate) struct Sweeper<'a> {
    db: &'a mut Db,
}

impl<'a> Sweeper<'a> {
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Begins a sweep, in place of one that is under way.
    pub(super) fn restart(&mut self) {
        let verifies = self
            .db
            .compressor
            .sweep
            .is_some_and(|cursor| cursor.verifies);
        self.begin(SweepCursor {
            verifies,
            ..SweepCursor::default()
        });
    }

    fn begin(&mut self, cursor: SweepCursor) {
        let compressor = &mut self.db.compressor;
        let before = std::mem::take(&mut compressor.unswept);
        if cursor.scope == SweepScope::Edits {
            compressor.unswept.lacking_bytes = before.lacking_bytes;
        }
        compressor.sweep = Some(cursor);
    }

    /// Begins a sweep that spares no hash, if the edited ones take more than one part in `share`.
    /// Returns whether it has.
    pub(super) fn hurry(&mut self, share: usize) -> bool {
        let compressor = &self.db.compressor;
        let edited_bytes = compressor
            .unswept
            .edited_bytes
            .max(compressor.sweep.map_or(0, |cursor| cursor.edited_bytes));
        let has_work = edited_bytes > self.db.used_bytes() / share;
        let is_worthwhile = has_work && compressor.is_on();
        if is_worthwhile {
            self.restart();
        }
        is_worthwhile
    }

    #[inline(never)]
    fn pay(&mut self) {
        let owed_bytes = std::mem::take(&mut self.db.compressor.owed_bytes).min(BLOCK_BYTES_MAX);
        let mut bytes = 0;
        // Only maintenance knows whether there is room to grow.
        while bytes < owed_bytes * PACE && self.slice_counting(false, &mut bytes) {}
    }

    fn begin_if_due(&mut self) {
        let Unswept {
            edited_bytes,
            added_bytes,
            futile_bytes,
            lacking_bytes,
            has_outdated,
        } = self.db.compressor.unswept;
        if std::mem::take(self.db.table.compressed_values.has_unreadable.get_mut()) {
            self.begin(SweepCursor {
                verifies: true,
                ..SweepCursor::default()
            });
        } else if has_outdated && lacking_bytes == 0 {
            // With lacking bytes, a sweep begins as soon as there is room.
            self.restart();
        } else if edited_bytes > 0
            && !self.db.compressor.has_room
            && added_bytes > self.db.used_bytes() / TURNOVER_SHARE + futile_bytes / PACE
            && self.db.compressor.is_on()
        {
            self.begin(SweepCursor {
                scope: SweepScope::Edits,
                edited_bytes,
                ..SweepCursor::default()
            });
        }
    }

    /// Runs one slice, if there is work. Compressed values are kept unless `may_grow` or they
    /// become shorter. Returns whether work remains.
    pub(super) fn slice(&mut self, may_grow: bool) -> bool {
        self.slice_counting(may_grow, &mut 0)
    }

    /// As [`Self::slice`], and adds its work to `bytes`.
    fn slice_counting(&mut self, may_grow: bool, bytes: &mut usize) -> bool {
        if self.db.compressor.sweep.is_none() {
            self.begin_if_due();
        }
        let Some(mut cursor) = self.db.compressor.sweep.take() else {
            return false;
        };

        cursor.may_grow = may_grow;
        let end_bytes = *bytes + SLICE_BYTES;
        while *bytes < end_bytes {
            if cursor.slab >= self.db.table.arena.slab_count() {
                return self
                    .db
                    .table
                    .compressed_values
                    .has_unreadable
                    .load(Ordering::Relaxed);
            }
            let next = self
                .db
                .table
                .arena
                .used_cells(cursor.slab, cursor.cell)
                .next();
            *bytes += VISIT_BYTES;
            if let Some(handle) = next {
                cursor.is_within &= cursor.cell == handle.cell();
                *bytes += self.convert(handle, &mut cursor);
                cursor.cell = handle.cell() + usize::from(!cursor.is_within);
            } else {
                cursor = SweepCursor {
                    slab: cursor.slab + 1,
                    cell: 0,
                    is_within: false,
                    ..cursor
                };
            }
        }
        self.db.compressor.sweep = Some(cursor);
        true
    }

    /// Converts an entry that defragmentation has moved, because the sweep may have passed its new
    /// slab. Returns the plain bytes that this has processed.
    pub(crate) fn follow_move(&mut self, handle: Handle) -> usize {
        let sweep = self.db.compressor.sweep;
        let Some(mut cursor) = sweep.filter(|cursor| cursor.scope == SweepScope::All) else {
            return 0;
        };
        cursor.is_within = false;
        self.convert(handle, &mut cursor)
    }

    /// Gives an entry the form that a write would give it now. Returns the plain bytes that this
    /// has processed. The cursor is within the entry afterwards if elements are left.
    fn convert(&mut self, handle: Handle, cursor: &mut SweepCursor) -> usize {
        let table = &self.db.table;
        let was_within = std::mem::take(&mut cursor.is_within);
        match table.collection(handle) {
            Some(value) if goes_by_elements(value) => {
                self.convert_elements(handle, was_within, cursor)
            }
            Some(ValueRef::Hash(hash)) => {
                // The changes that a replica has yet to get are recorded in the table.
                let is_in_use =
                    matches!(hash, HashRef::Table(fields) if fields.dirty_elements.is_tracked());
                let is_edited = entry::is_raw(table.arena.cell(handle));
                if is_in_use || is_edited && cursor.scope == SweepScope::Edits {
                    if hash.may_flatten() {
                        self.db.compressor.unswept.edited_bytes +=
                            table.footprint(handle).min(BLOCK_BYTES_MAX);
                    }
                    entry::clear_raw(self.db.table.arena.cell_mut(handle));
                    return 0;
                }
                self.compress(handle, true)
            }
            Some(_) => 0,
            None if cursor.scope == SweepScope::Edits => 0,
            None if table.compressed(handle).is_some() => self.renew(handle, *cursor),
            None => self.compress(handle, false),
        }
    }

    /// Converts a short list, or the next elements of a larger collection.
    fn convert_elements(
        &mut self,
        handle: Handle,
        was_within: bool,
        cursor: &mut SweepCursor,
    ) -> usize {
        let Db {
            table,
            compressor,
            eviction,
            has_changed,
            ..
        } = &mut *self.db;
        entry::clear_raw(table.arena.cell_mut(handle));
        let mut converter = ElementConverter::new(compressor, table.key(handle));
        converter.may_grow = cursor.may_grow;
        converter.counts_writes = cursor.scope == SweepScope::Edits;

        if let Some(ValueRef::List(ListRef::Packed(pack))) = table.collection(handle) {
            let list = converter.short_list(pack);
            let work_bytes = converter.work_bytes();
            if let Some(list) = list {
                // If the arena is full, the entry stays as it is.
                _ = self.db.convert_to_collection(handle, Value::List(list));
            }
            return work_bytes;
        }

        let number = entry::object_number(table.arena.cell(handle));
        let edited = table.objects.edit(number, |object| {
            if let Some(collection) = object.value.compressible_mut() {
                if !was_within {
                    collection.restart_pass();
                }
                cursor.is_within = !converter.run(collection, SLICE_BYTES);
            }
        });
        if let Some(((), before, after)) = edited
            && before != after
        {
            *has_changed = true;
            eviction.resized(&table.arena, handle, before, after);
        }
        converter.work_bytes()
    }

    /// Compresses a plain entry, if it shrinks.
    fn compress(&mut self, handle: Handle, is_hash: bool) -> usize {
        let Db {
            table, compressor, ..
        } = &mut *self.db;
        let cell = table.arena.cell(handle);
        // A stale entry ends soon, and a write would make it fresh.
        if !compressor.is_on() || entry::is_marked_stale(cell) {
            return 0;
        }

        let mut buffer = Vec::new();
        let plain = plain_bytes(table, handle, &mut buffer);
        let candidate = plain
            .and_then(|plain| {
                compressor.candidate(table.key(handle), plain, !is_hash && entry::is_raw(cell))
            })
            .filter(|candidate| !compressor.skips(*candidate));
        let plain_bytes = candidate.and(plain).map_or(0, <[u8]>::len);

        match candidate.and_then(|candidate| compressor.compress(candidate)) {
            // If the arena is full, the entry stays as it is.
            Some(block) => {
                _ = self.db.convert_to_compressed(
                    handle,
                    NewCompressedValue {
                        block,
                        plain_bytes,
                        is_hash,
                    },
                )
            }
            None => compressor.unswept.futile_bytes += buffer.len(),
        }
        plain_bytes.max(buffer.len())
    }

    /// Converts a compressed entry if it has an older dictionary, or has become exempt.
    fn renew(&mut self, handle: Handle, cursor: SweepCursor) -> usize {
        let Db {
            table, compressor, ..
        } = &mut *self.db;
        let Some(compressed) = table.compressed(handle) else {
            return 0;
        };

        let key = table.key(handle);
        let is_hash = compressed.is_hash;
        let is_exempt = compressor.is_exempt(key);
        let is_outdated = !entry::is_marked_stale(table.arena.cell(handle))
            && compressor.encoder().is_some_and(|encoder| {
                is_exempt || compressed.share().dictionary != encoder.dictionary.number
            });
        if !is_outdated && !cursor.verifies {
            return 0;
        }

        let mut plain = Vec::new();
        if !compressed.expand_into(&mut plain)
            || cursor.verifies && is_hash && Hash::from_flat(&plain).is_none()
        {
            self.db.evict_unreadable(handle);
            return SLICE_BYTES;
        }
        let plain_bytes = plain.len();
        if !is_outdated {
            return plain_bytes;
        }

        let block = compressor
            .candidate(key, &plain, false)
            .and_then(|candidate| compressor.compress(candidate));
        let new_bytes = block
            .as_ref()
            .map_or(plain_bytes, |block| block.content().len());
        let growth_bytes = new_bytes.saturating_sub(compressed.content().len());

        // A value that may not grow yet keeps its form. Its bytes are noted, so that another sweep
        // begins once there is room. If the arena is full, a conversion fails, and the entry stays
        // as it is, too.
        if growth_bytes > 0 && !cursor.may_grow {
            compressor.unswept.lacking_bytes += growth_bytes;
        } else if let Some(block) = block {
            _ = self.db.convert_to_compressed(
                handle,
                NewCompressedValue {
                    block,
                    plain_bytes,
                    is_hash,
                },
            );
        } else if !is_hash {
            _ = self.db.convert_to_plain(handle, &plain, false);
        } else if let Some(hash) = Hash::from_flat(&plain) {
            _ = self.db.convert_to_collection(handle, Value::Hash(hash));
        }
        plain_bytes
    }
}
