//! Defragmentation of a database: moves entries and index buckets out of sparse blocks, in bounded slices.

use crate::db::Db;
use crate::entry;
use crate::memory::arena::Handle;

impl Db {
    /// Moves a bounded number of entries or index buckets out of a sparse block, whose memory is then released or
    /// serves another size class. Entries are included only if `entries` is true. Returns whether there was
    /// anything worth moving. Both kinds take turns, so neither waits for the end of the other.
    pub fn defrag_slice(&mut self, entries: bool) -> bool {
        self.defrag_index_next = !self.defrag_index_next;
        let index = self.index.is_sparse();
        let worthwhile = (index && self.defrag_index_next && self.index.defrag_slice())
            || (entries && self.defrag_entries())
            || (index && !self.defrag_index_next && self.index.defrag_slice());
        self.has_changed |= worthwhile;
        worthwhile
    }

    fn defrag_entries(&mut self) -> bool {
        let mut moves = std::mem::take(&mut self.handle_buffer);
        let worthwhile = self.defrag.next_moves(&mut self.arena, &mut moves);
        let moved_all = moves.iter().all(|&handle| self.relocate(handle));
        self.defrag.finish_slice(&mut self.arena, moved_all);
        self.handle_buffer = moves;
        worthwhile
    }

    /// Moves an entry to another cell; false if no cell is free.
    fn relocate(&mut self, old: Handle) -> bool {
        let hashed = self.key_hash(old);
        let bytes = entry::size(self.arena.cell(old));
        let length = entry::length(self.arena.cell(old));
        let Ok(new) = self.arena.allocate(bytes) else { return false };
        self.has_changed = true;
        let footprint_before = self.footprint(old);
        let fields_ms = self.next_field_expiry_ms(old);
        let mut copied = std::mem::take(&mut self.scratch);
        copied.clear();
        copied.extend_from_slice(&self.arena.cell(old)[..bytes]);
        let cell = self.arena.cell_mut(new);
        cell[..bytes].copy_from_slice(&copied);
        entry::set_length(cell, length);
        self.scratch = copied;
        let deadline_ms = self.deadline_ms(new);
        self.reschedule_expiry(old, deadline_ms, new, deadline_ms);
        self.unlink_attributes(hashed.slot, old);
        self.link_attributes(hashed.slot, new);
        self.reindex_fields(old, fields_ms, new);
        self.index.replace(hashed, old, new);
        let footprint = self.footprint(new);
        self.queues.relocated(&self.arena, new, footprint_before, footprint);
        // A queue rebuild may already have passed the entry's new block.
        self.update_queue_membership(new, footprint);
        self.arena.free(old);
        true
    }
}
