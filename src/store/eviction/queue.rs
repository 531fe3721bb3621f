//! A priority queue of entries, which has no reference to any of them.
//!
//! An entry's header says whether it is in the queue, and its rank follows from its cell. The queue
//! only keeps a *bound* for each *block* of sixteen neighbouring cells: no entry there has a lower
//! rank. An access raises a rank, and a removal takes one away, so neither has to tell the queue.
//!
//! To find the head, eviction *visits* the block with the lowest bound. An entry with just that
//! rank is the head. If there is none, the block gets its true bound, and the next one is visited.
//! So each access or removal costs at most one visit later, and all of them together one for each
//! block.
//!
//! The order is exact, however the entries have arrived, and takes one byte for each cell. A linked
//! list would take eight, and a read would change three entries.

use super::clock::tick_of;
use super::min_tree::MinTree;
pub(crate) use super::min_tree::{NO_RANK, Rank};
use crate::entry::{self, Queue};
use crate::memory::arena::{Arena, Handle};

/// Cells of a block, about as many as the cache lines that a core can load at once.
pub(super) const BLOCK_CELLS: usize = 16;

/// The highest rank of an entry.
pub(super) const LAST_RANK: Rank = NO_RANK - 1;

/// What becomes of the head of a queue.
pub(super) enum Verdict {
    Stays,
    /// It waits behind all others, until it is [covered](RankedQueue::cover) again.
    Postponed,
    /// The caller removes it from the queue.
    Taken,
}

/// The entries whose header names one [`Queue`]; see the module.
#[derive(Debug)]
pub(super) struct RankedQueue {
    name: Queue,
    /// For each slab, the bounds of its blocks.
    blocks: Vec<MinTree>,
    /// For each slab, the lowest of these.
    slabs: MinTree,
    heap_bytes: usize,
    /// Bytes of the entries' cells and objects, which the owner counts.
    pub(super) entry_bytes: usize,
}

impl RankedQueue {
    pub(super) fn new(name: Queue) -> Self {
        Self {
            name,
            blocks: Vec::new(),
            slabs: MinTree::default(),
            heap_bytes: 0,
            entry_bytes: 0,
        }
    }

    /// Memory of the bounds.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// No entry has a lower rank. It is [`NO_RANK`] if and only if the queue is empty.
    #[inline]
    pub(super) fn bound(&self) -> Rank {
        if self.entry_bytes == 0 {
            NO_RANK
        } else {
            self.slabs.least_rank()
        }
    }

    /// Covers an entry that is new in its cell or in the queue, or whose rank has fallen.
    #[inline]
    pub(super) fn cover(&mut self, arena: &Arena, handle: Handle, rank: Rank) {
        if !self.covers(handle, rank) {
            self.lower_bound(arena, handle, rank);
        }
    }

    /// Whether the bound of a cell's block holds for this rank.
    #[inline]
    pub(super) fn covers(&self, handle: Handle, rank: Rank) -> bool {
        self.blocks
            .get(handle.slab())
            .is_some_and(|blocks| blocks.get(handle.cell() / BLOCK_CELLS) <= rank)
    }

    #[inline(never)]
    fn lower_bound(&mut self, arena: &Arena, handle: Handle, rank: Rank) {
        let slab = handle.slab();
        if slab >= self.blocks.len() {
            let len = (slab + 1).next_power_of_two();
            self.heap_bytes -= self.slabs.bytes() + size_of_val(&*self.blocks);
            self.blocks.resize_with(len, MinTree::default);
            self.slabs.grow(len);
            self.heap_bytes += self.slabs.bytes() + size_of_val(&*self.blocks);
        }

        let blocks = &mut self.blocks[slab];
        if blocks.len() == 0 {
            blocks.grow(arena.slab_cells(slab).div_ceil(BLOCK_CELLS));
            self.heap_bytes += blocks.bytes();
        }

        self.set_bound(slab, handle.cell() / BLOCK_CELLS, rank);
    }

    fn set_bound(&mut self, slab: usize, block: usize, rank: Rank) {
        let blocks = &mut self.blocks[slab];
        blocks.set(block, rank);
        self.slabs.set(slab, blocks.least_rank());
    }

    /// Drops the bounds of a slab that the arena has released.
    pub(super) fn forget_slab(&mut self, slab: usize) {
        if let Some(blocks) = self.blocks.get_mut(slab) {
            self.heap_bytes -= std::mem::take(blocks).bytes();
            self.slabs.set(slab, NO_RANK);
        }
    }

    /// Visits the block with the lowest bound, and lets `decide` say what becomes of each head
    /// there. The queue must not be empty. `now` is the present tick of the access clock.
    #[inline]
    pub(super) fn visit(
        &mut self,
        arena: &Arena,
        now: u64,
        mut decide: impl FnMut(Handle) -> Verdict,
    ) {
        let bound = self.slabs.least_rank();
        let slab = self.slabs.least_index();
        let block = self.blocks[slab].least_index();

        let mut least = NO_RANK;
        let numbers = block * BLOCK_CELLS..(block + 1) * BLOCK_CELLS;
        arena.visit_cells(
            slab,
            numbers,
            #[inline(always)]
            |handle, cell| {
                // A free cell is in no queue.
                if entry::queue(cell) != self.name {
                    return;
                }
                let rank = tick_of(cell, now);
                let verdict = if rank > bound {
                    Verdict::Stays
                } else {
                    decide(handle)
                };
                match verdict {
                    Verdict::Stays => least = least.min(rank),
                    Verdict::Postponed => least = least.min(LAST_RANK),
                    Verdict::Taken => {}
                }
            },
        );

        self.set_bound(slab, block, least);
    }
}
