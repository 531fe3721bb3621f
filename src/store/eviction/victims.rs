//! The choice of the victims within one database, and their removal.

use smallvec::SmallVec;

use super::queue::{BLOCK_CELLS, LAST_RANK, NO_RANK, Rank, Verdict};
use super::s3fifo;
use super::sampling::DrawnEntry;
use crate::db::Db;
use crate::entry::{self, Queue};
use crate::key_observers::change::Cause;
use crate::memory::arena::Handle;
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

/// Cells that one slice examines, apart from those of its last step.
pub(super) const EXAMINED_PER_SLICE: usize = 2048;
/// Victims of one slice.
const VICTIMS_PER_SLICE: usize = 64;
/// Victims that are removed together, about as many as the cache lines that a core can load at
/// once.
const VICTIMS_PER_BATCH: usize = 16;
/// Entries that one step of the rebuild visits.
const REBUILT_PER_STEP: usize = 64;
/// Such an entry counts as this many examined cells, because it has no neighbours in the cache.
pub(super) const REBUILD_COST: usize = 4;

/// The bounds and the progress of one slice of eviction.
#[derive(Debug, Default)]
pub(crate) struct EvictionSlice {
    /// Bytes of cells and objects to free.
    pub(super) wanted_bytes: usize,
    pub(super) freed_bytes: usize,
    pub(super) victims: usize,
    pub(super) examined: usize,
    /// S3-FIFO gives no entry another turn.
    pub(super) is_urgent: bool,
}

impl EvictionSlice {
    /// Whether the slice needs another victim, and may look for it.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.freed_bytes < self.wanted_bytes
            && self.victims < VICTIMS_PER_SLICE
            && self.examined < EXAMINED_PER_SLICE
    }

    #[inline]
    fn count_victim(&mut self, bytes: usize) {
        self.victims += 1;
        self.freed_bytes += bytes;
    }
}

/// The entries that are next in the order over all shards and databases.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    pub(super) queue: Queue,
    /// An entry elsewhere may come before those with a higher rank.
    pub(super) rank_max: Rank,
}

impl Due {
    /// For the policies that draw their victims, and have only the small queue.
    pub(super) const ANY: Self = Self {
        queue: Queue::Small,
        rank_max: NO_RANK,
    };
}

/// An entry that is taken from its queue.
#[derive(Clone, Copy)]
struct Taken {
    handle: Handle,
    /// Bytes of cell and object.
    bytes: usize,
}

type Batch = SmallVec<Taken, VICTIMS_PER_BATCH>;

/// Evicts from a database.
#[derive(Debug)]
pub(crate) struct Evictor<'a> {
    db: &'a mut Db,
}

impl<'a> Evictor<'a> {
    /// Borrows a database for its eviction.
    #[inline]
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Evicts entries that are due, until there are none or the slice ends.
    pub(super) fn evict(&mut self, due: Due, rng: &mut Rng, slice: &mut EvictionSlice) {
        self.db.has_changed = true;
        // Another thread may have changed the policy since the search began.
        if self.rebuild(slice) || self.db.eviction.policy == Policy::NoEviction {
            return;
        }

        let rank_max = due.rank_max.min(LAST_RANK);
        let mut victims = Batch::new();
        while slice.is_open() && self.db.eviction.bound(due.queue) <= rank_max {
            if self.db.eviction.policy.draws_keys()
                && let Some(handle) = self.db.draw_victim(rng)
            {
                victims.push(self.take_drawn(handle, slice));
            } else {
                self.take_heads(due.queue, slice, &mut victims);
            }

            if victims.len() == VICTIMS_PER_BATCH {
                self.remove(due.queue, &victims);
                victims.clear();
            }
        }
        self.remove(due.queue, &victims);
    }

    /// Evicts the entry of a sample, unless it has gone or got another TTL since.
    pub(super) fn evict_sample(&mut self, sample: DrawnEntry, slice: &mut EvictionSlice) {
        if self.db.may_evict_drawn(sample.handle)
            && self.db.table.deadline_ms(sample.handle) == Some(sample.deadline_ms)
        {
            self.db.has_changed = true;
            let victim = self.take_drawn(sample.handle, slice);
            self.remove(Queue::Small, &[victim]);
        }
    }

    /// Takes a victim from any place in its queue.
    fn take_drawn(&mut self, handle: Handle, slice: &mut EvictionSlice) -> Taken {
        let Db {
            table, eviction, ..
        } = &mut *self.db;
        let bytes = table.footprint(handle);
        eviction.remove(&mut table.arena, handle, bytes);
        slice.count_victim(bytes);

        // Draws never meet the head, so its bound would stay, and other nodes read the age from it.
        if eviction.bound(Queue::Small) != NO_RANK {
            eviction.visit(table, Queue::Small, |_| Verdict::Stays);
        }
        Taken { handle, bytes }
    }

    /// Visits one block. Its heads become victims, unless S3-FIFO keeps them.
    #[inline]
    fn take_heads(&mut self, queue: Queue, slice: &mut EvictionSlice, victims: &mut Batch) {
        let Db {
            table,
            eviction,
            observers,
            ..
        } = &mut *self.db;
        let may_keep = eviction.policy.is_lfu() && !slice.is_urgent;
        let earlier_victims = victims.len();
        let mut kept = SmallVec::<(Taken, u8), BLOCK_CELLS>::new();

        eviction.visit(table, queue, |handle| {
            if !slice.is_open() || victims.len() == VICTIMS_PER_BATCH {
                return Verdict::Stays;
            }
            // The slot is being handed over, and a removal now would make its copies differ.
            if observers.is_paused_entry(table, handle) {
                return Verdict::Postponed;
            }

            let bytes = table.footprint(handle);
            if may_keep
                && let Some(frequency) =
                    s3fifo::kept_frequency(queue, entry::frequency(table.arena.cell(handle)))
            {
                kept.push((Taken { handle, bytes }, frequency));
            } else {
                slice.count_victim(bytes);
                victims.push(Taken { handle, bytes });
            }
            Verdict::Taken
        });
        slice.examined += BLOCK_CELLS;

        // The visit borrows the queue and the arena, so the taken entries can leave only after it.
        for victim in &victims[earlier_victims..] {
            eviction.remove(&mut table.arena, victim.handle, victim.bytes);
        }
        for &(taken, frequency) in &kept {
            eviction.remove(&mut table.arena, taken.handle, taken.bytes);
            table.clock.fill(taken.bytes);
            let cell = table.arena.cell_mut(taken.handle);
            entry::set_frequency(cell, frequency);
            entry::set_stamp(cell, table.clock.now() as u32);
            eviction.push(table, Queue::Main, taken.handle, taken.bytes);
        }
    }

    /// Removes entries that have left `queue`. They wait for memory together.
    fn remove(&mut self, queue: Queue, victims: &[Taken]) {
        let hashes = self
            .db
            .table
            .prepare_removals(victims.iter().map(|victim| victim.handle));
        for (&victim, &hashed) in victims.iter().zip(&hashes) {
            self.db
                .eviction
                .record_eviction(&self.db.table, hashed, victim.handle, queue);
            self.db.remove_entry(hashed, victim.handle, Cause::Eviction);
            self.db.removals.evicted += 1;
        }
    }

    /// Continues the [rebuild](super::state) for the rest of a slice. Returns whether work remains.
    pub(crate) fn rebuild(&mut self, slice: &mut EvictionSlice) -> bool {
        let Db {
            table,
            observers,
            eviction,
            handle_buffer: handles,
            has_changed,
            ..
        } = &mut *self.db;
        while slice.examined < EXAMINED_PER_SLICE
            && let Some((slot, from)) = eviction.rebuild.pop_first()
        {
            handles.clear();
            if let Some(next) = table.index.scan(slot, from, REBUILT_PER_STEP, handles) {
                eviction.rebuild.insert(slot, next);
            }

            for &handle in handles.iter() {
                table.arena.prefetch(handle);
            }
            for &handle in handles.iter() {
                eviction.update(table, handle, observers.is_replica_slot(slot));
            }
            slice.examined += REBUILD_COST * handles.len().max(1);
            *has_changed = true;
        }
        !eviction.rebuild.is_empty()
    }
}
