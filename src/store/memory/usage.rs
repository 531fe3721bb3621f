//! Memory usage of a database: sums of its parts' counters, without iteration over entries.

use crate::db::Db;
use crate::local_slot::LocalSlot;

/// Free cells of an index that count as used. They are spread over its size classes, where no defragmentation recovers
/// them. In a small shard they would take the whole allowance for free cells, and each write would move an entry.
const INDEX_SLACK_BYTES: usize = 64 * 1024;

impl Db {
    /// Resident memory of this database in bytes, including free cells.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.arena.touched_bytes() + self.overhead_bytes() + self.objects.bytes()
    }

    /// Bytes of the indexes, eviction queues and observers: everything except entries and objects.
    #[inline]
    pub fn overhead_bytes(&self) -> usize {
        let indexes = self.index.bytes() + self.expiry_index_bytes() + self.tags.bytes();
        indexes + self.queues.bytes() + self.observers_bytes()
    }

    /// The part of [`Db::overhead_bytes`] that expirations take.
    pub fn expiry_index_bytes(&self) -> usize {
        self.expiry.bytes() + self.field_expiry.bytes()
    }

    /// The part of [`Db::overhead_bytes`] that eviction queues and ghosts take.
    pub fn ghost_bytes(&self) -> usize {
        self.queues.bytes()
    }

    /// Bytes of free cells: resident memory that new entries fill first.
    pub fn reusable_bytes(&self) -> usize {
        let in_index = self.index.reusable_bytes().saturating_sub(INDEX_SLACK_BYTES);
        in_index + self.arena.touched_bytes().saturating_sub(self.arena.live_bytes())
    }

    /// Memory of a slot in bytes, estimated from the mean entry.
    pub fn slot_bytes(&self, slot: LocalSlot) -> usize {
        (self.used_bytes() - self.reusable_bytes()) / self.index.entries().max(1) * self.index.slot_len(slot)
    }

    /// Whether defragmenting the index would release memory.
    pub fn index_is_sparse(&self) -> bool {
        self.index.is_sparse()
    }
}
