//! Defragmentation of a database: moves entries and index buckets out of sparse slabs, in bounded
//! slices.

use crate::compression::sweep::Sweeper;
use crate::db::Db;
use crate::entry;
use crate::expiry::hash_fields::next_field_expiry_ms;
use crate::memory::arena::Handle;

/// During a sweep, a slice ends when it has converted strings of this many bytes.
const CONVERTED_BYTES_MAX: usize = 16 * 1024;

/// Defragments a database.
pub(crate) struct Defragmenter<'a> {
    db: &'a mut Db,
}

impl<'a> Defragmenter<'a> {
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Moves a bounded number of entries or index buckets out of a sparse slab, whose memory is
    /// then released or serves another size class. Entries are included only if `entries` is true.
    /// Returns whether there was anything worth moving. Both kinds take turns, so neither waits for
    /// the end of the other.
    pub(crate) fn defrag_slice(&mut self, entries: bool) -> bool {
        self.db.defrag_index_next = !self.db.defrag_index_next;
        let index = self.db.table.index.is_sparse();
        let worthwhile = (index && self.db.defrag_index_next && self.db.table.index.defrag_slice())
            || (entries && self.defrag_entries())
            || (index && !self.db.defrag_index_next && self.db.table.index.defrag_slice());
        self.db.has_changed |= worthwhile;
        worthwhile
    }

    fn defrag_entries(&mut self) -> bool {
        let mut moves = std::mem::take(&mut self.db.handle_buffer);
        let worthwhile = self
            .db
            .defrag
            .next_moves(&mut self.db.table.arena, &mut moves);
        let mut moved_all = true;
        let mut converted_bytes = 0;
        for &handle in &moves {
            let moved = if converted_bytes < CONVERTED_BYTES_MAX {
                self.relocate(handle)
            } else {
                None
            };
            let Some(new) = moved else {
                moved_all = false;
                break;
            };
            converted_bytes += Sweeper::new(self.db).follow_move(new);
        }
        self.db
            .defrag
            .finish_slice(&mut self.db.table.arena, moved_all);
        self.db.handle_buffer = moves;
        worthwhile
    }

    /// Moves an entry to another cell, and returns that; `None` if no cell is free.
    fn relocate(&mut self, old: Handle) -> Option<Handle> {
        let db = &mut *self.db;
        let hashed = db.table.key_hash(old);
        let bytes = entry::size(db.table.arena.cell(old));
        let length = entry::length(db.table.arena.cell(old));
        let new = db.table.arena.allocate(bytes).ok()?;
        db.has_changed = true;
        let footprint_before = db.table.footprint(old);
        let fields_ms = next_field_expiry_ms(&db.table, old);
        let mut copied = std::mem::take(&mut db.scratch);
        copied.clear();
        copied.extend_from_slice(&db.table.arena.cell(old)[..bytes]);
        let cell = db.table.arena.cell_mut(new);
        cell[..bytes].copy_from_slice(&copied);
        entry::set_length(cell, length);
        db.scratch = copied;
        let deadline_ms = db.table.deadline_ms(new);
        db.reschedule_expiry(old, deadline_ms, new, deadline_ms);
        db.attribute_index.unlink(&db.table, hashed.slot, old);
        db.attribute_index.link(&db.table, hashed.slot, new);
        db.field_expiry.update(&db.table, old, fields_ms, new);
        db.table.index.replace(hashed, old, new);
        let footprint = db.table.footprint(new);
        db.eviction
            .resized(&db.table.arena, new, footprint_before, footprint);
        db.eviction.cover(&db.table, new);
        db.eviction.free_cell(&mut db.table.arena, old);
        Some(new)
    }
}
