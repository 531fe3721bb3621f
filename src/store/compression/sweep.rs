//! The sweep: converts the strings of a database that are plain or have an older dictionary, in bounded slices.
//!
//! It goes through the slabs of the arena in order, so that these become free one after the other. A conversion changes
//! only the form of an entry. Observers do not see it, and the entry keeps its place in the eviction queue.
//!
//! A sweep also evicts damaged compressed values, after a reader has found one.

use std::sync::atomic::Ordering;

use super::compressor::SweepCursor;
use crate::db::compress::NewCompressedValue;
use crate::db::{Db, StoredString};
use crate::entry;
use crate::memory::arena::Handle;

/// Plain bytes after which a slice ends. They take about 40 µs.
const SLICE_BYTES: usize = 4096;
/// An entry that needs no conversion counts as this many bytes.
const VISIT_BYTES: usize = 16;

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
        let verifies = self.db.compressor.sweep.is_some_and(|cursor| cursor.verifies);
        self.db.compressor.sweep = Some(SweepCursor { verifies, ..SweepCursor::default() });
    }

    /// Runs one slice, if there is work. Compressed values are kept unless `may_grow` or they become shorter.
    /// Returns whether work remains.
    pub(super) fn slice(&mut self, may_grow: bool) -> bool {
        if self.db.compressor.sweep.is_none()
            && std::mem::take(self.db.table.compressed_values.has_unreadable.get_mut())
        {
            self.db.compressor.sweep = Some(SweepCursor { verifies: true, ..SweepCursor::default() });
        }
        let Some(mut cursor) = self.db.compressor.sweep.take() else { return false };
        cursor.may_grow = may_grow;
        let mut bytes = 0;
        while bytes < SLICE_BYTES {
            if cursor.slab >= self.db.table.arena.slab_count() {
                return self.db.table.compressed_values.has_unreadable.load(Ordering::Relaxed);
            }
            let next = self.db.table.arena.used_cells(cursor.slab, cursor.cell).next();
            bytes += VISIT_BYTES;
            if let Some(handle) = next {
                cursor.cell = handle.cell() + 1;
                bytes += self.convert(handle, cursor.verifies, may_grow);
            } else {
                cursor = SweepCursor { slab: cursor.slab + 1, cell: 0, ..cursor };
            }
        }
        self.db.compressor.sweep = Some(cursor);
        true
    }

    /// Converts an entry that defragmentation has moved, because the sweep may have passed its new slab. Returns the plain
    /// bytes that this has processed.
    pub(crate) fn follow_move(&mut self, handle: Handle) -> usize {
        self.db.compressor.sweep.map_or(0, |cursor| self.convert(handle, cursor.verifies, cursor.may_grow))
    }

    /// Gives an entry the form that a write would give it now. Returns the plain bytes that this has processed.
    fn convert(&mut self, handle: Handle, verifies: bool, may_grow: bool) -> usize {
        let Db { table, compressor, .. } = &mut *self.db;
        let Some(string) = table.string(handle) else { return 0 };
        let cell = table.arena.cell(handle);
        let key = table.key(handle);
        // A stale entry ends soon, and a write would make it fresh.
        let is_stale = entry::is_marked_stale(cell);
        let is_outdated = match (string, compressor.encoder()) {
            (_, None) | (StoredString::Cold(_), _) => false,
            (StoredString::Compressed(compressed), Some(encoder)) => {
                compressed.share().dictionary != encoder.dictionary.number || compressor.is_exempt(key)
            }
            (StoredString::Inline(_) | StoredString::Shared(_), Some(_)) => true,
        };
        let is_compressed = matches!(string, StoredString::Compressed(_));
        if (is_stale || !is_outdated) && !(verifies && is_compressed) {
            return 0;
        }
        let Some(plain) = string.plain() else {
            self.db.evict_unreadable(handle);
            return SLICE_BYTES;
        };
        let length = plain.len();
        if is_stale || !is_outdated {
            return length;
        }
        let candidate = compressor.candidate(key, &plain, entry::is_raw(cell));
        if !is_compressed && candidate.is_none_or(|candidate| compressor.skips(candidate)) {
            return 0;
        }
        let block = candidate.and_then(|candidate| compressor.compress(candidate));
        let new_bytes = block.as_ref().map_or(length, |block| block.content().len());
        let is_allowed = !is_compressed || may_grow || new_bytes < string.stored_bytes();
        // If the arena is full, the entry stays as it is.
        match block {
            Some(block) if is_allowed => {
                _ = self.db.convert_to_compressed(handle, NewCompressedValue { block, plain_bytes: length })
            }
            None if is_allowed && is_compressed => {
                let plain = plain.into_owned();
                _ = self.db.convert_to_plain(handle, &plain, false);
            }
            _ => {}
        }
        length
    }
}
