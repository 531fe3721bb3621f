//! Slab allocator for entries: blocks of 4 to 512 KiB, each divided into cells of one size class.
//!
//! The general allocator's size classes lie up to 25 % apart, which would waste more on entries of 50–400 bytes
//! than all other overhead. Classes here are one byte apart up to 512 bytes, at most 0.8 % up to 4 KiB, and 6.3 %
//! above. A cell is named by a [`Handle`] of four bytes (block and cell number). Index, queues and expiry index
//! therefore pay four bytes for a reference, and all code is bounds-checked and safe.
//!
//! Free cells in many classes add up in a small cache with mixed sizes. Three rules limit them: a new block is
//! about an eighth of its class's total size at most, and its cells leave little of it unused. An entry may use a cell
//! that is up to a sixteenth too large ([`is_good_fit`]). It then fills a free cell of a neighbouring class before new
//! memory is touched, and small changes of size need no move. Blocks of the finest classes are allocated only for sizes
//! that are common here. Otherwise sizes up to 6 % apart share a class, because hundreds of half-empty blocks would cost more.
//!
//! Invariants: a block holds cells of one class, and `live` counts its used cells. Every block with a free cell is
//! in its class's `partial` list exactly once, except a retired block, which is being emptied. A class's `free`
//! counts the free cells of the blocks in that list. The first byte of a cell is 0 if and only if the cell is free
//! (it contains the entry's kind bits).

use crate::cpu;
use larder_base::rng::Rng;

/// Size of the largest block. Blocks of half this size cost a byte more for each entry of 1 KB, in their unusable ends.
const BLOCK_BYTES: usize = 512 * 1024;
/// Size of the smallest block. Smaller ones would only move the waste into the general allocator's pages.
const BLOCK_BYTES_MIN: usize = 4096;
/// A block with fewer cells, or below `LARGE_BLOCK_BYTES`, grows until its unusable end is at most this share of it.
const FEW_CELLS: usize = 8;
const END_SHARE: usize = 32;
/// A new block has the total size of the class's blocks divided by this.
const CLASS_SHARE: usize = 8;
/// The same for blocks above this size. They must fit into the free cells that a full cache may have, or defragmentation
/// would move entries all the time without releasing a block.
const LARGE_BLOCK_BYTES: usize = 32 * 1024;
const LARGE_BLOCK_SHARE: usize = 64;
/// Largest entry in a block; larger values become objects.
pub const CELL_BYTES_MAX: usize = 16 * 1024;
/// Largest share of its cell that an entry may leave unused.
const SLACK_SHARE: usize = 16;
/// Smallest cell; cell numbers therefore fit into 12 bits.
const CELL_BYTES_MIN: usize = 16;
const CELL_BITS: u32 = 12;
/// Blocks that handles can address: 2^20 − 1, or 64 GiB for each database and shard.
const BLOCKS_MAX: usize = (1 << 20) - 1;
/// Granularity in which the operating system backs memory.
const PAGE_BYTES: usize = 4096;
/// Neighbouring classes that are searched for a free cell.
const NEIGHBOUR_CLASSES_MAX: usize = 32;
/// A size is common if its class holds at least this share of all memory, or this many bytes.
const COMMON_SHARE: usize = 16;
const COMMON_BYTES: usize = 1024 * 1024;
/// Classes for uncommon sizes in each doubling of the size.
const COARSE_STEPS: usize = 16;
const NO_CELL: u16 = u16::MAX;
const NO_CLASS: u16 = u16::MAX;
const NOT_PARTIAL: u32 = u32::MAX;

const _: () = assert!(END_SHARE * CELL_BYTES_MAX <= BLOCK_BYTES);
const _: () = assert!(COARSE_STEPS >= SLACK_SHARE);
const _: () = assert!(CLASS_COUNT == class_of(CELL_BYTES_MAX) + 1);

pub(crate) const CLASS_COUNT: usize = 1425;

/// The address of an arena cell: block number and cell number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(u32);

impl Handle {
    /// Refers to no cell.
    pub const NONE: Self = Self(u32::MAX);

    /// Restores a handle from [`Handle::bits`].
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// The handle as 32 bits.
    pub const fn bits(self) -> u32 {
        self.0
    }

    const fn new(block: u32, cell: u16) -> Self {
        Self((block << CELL_BITS) | cell as u32)
    }

    const fn block(self) -> usize {
        (self.0 >> CELL_BITS) as usize
    }

    /// Number of the cell within its block.
    pub const fn cell(self) -> usize {
        (self.0 & ((1 << CELL_BITS) - 1)) as usize
    }
}

/// The size class of an entry of `bytes` (at most [`CELL_BYTES_MAX`]).
const fn class_of(bytes: usize) -> usize {
    if bytes <= CELL_BYTES_MIN {
        0
    } else if bytes <= 512 {
        bytes - CELL_BYTES_MIN
    } else if bytes <= 2048 {
        496 + (bytes - 512).div_ceil(2)
    } else if bytes <= 4096 {
        1264 + (bytes - 2048).div_ceil(16)
    } else if bytes <= 8192 {
        1392 + (bytes - 4096).div_ceil(256)
    } else {
        1408 + (bytes - 8192).div_ceil(512)
    }
}

/// The cell size of a class in bytes.
pub(crate) const fn class_bytes(class: usize) -> usize {
    if class <= 496 {
        CELL_BYTES_MIN + class
    } else if class <= 1264 {
        512 + (class - 496) * 2
    } else if class <= 1392 {
        2048 + (class - 1264) * 16
    } else if class <= 1408 {
        4096 + (class - 1392) * 256
    } else {
        8192 + (class - 1408) * 512
    }
}

/// Whether an entry of `bytes` may use a cell of `cell_bytes` without too much waste.
#[inline]
pub(crate) const fn is_good_fit(cell_bytes: usize, bytes: usize) -> bool {
    bytes <= cell_bytes && (cell_bytes - bytes <= cell_bytes / SLACK_SHARE || cell_bytes == CELL_BYTES_MIN)
}

/// The larger classes whose cells fit an entry of `bytes`.
fn larger_classes(class: usize, bytes: usize) -> impl Iterator<Item = usize> {
    (class + 1..(class + 1 + NEIGHBOUR_CLASSES_MAX).min(CLASS_COUNT))
        .take_while(move |&class| is_good_fit(class_bytes(class), bytes))
}

/// A block size near `bytes` that leaves a small unusable end. A small block grows by whole pages. A large one shrinks
/// to the best allocator class above half of `bytes`.
fn block_bytes_for(cell_bytes: usize, mut bytes: usize) -> usize {
    if bytes < LARGE_BLOCK_BYTES.max(FEW_CELLS * cell_bytes) {
        // One page holds four cells of 830 bytes, and a fifth of it would be lost.
        while bytes % cell_bytes > bytes / END_SHARE {
            bytes += PAGE_BYTES;
        }
        return bytes;
    }
    let step = bytes / 8;
    if !step.is_multiple_of(PAGE_BYTES) {
        return bytes;
    }
    let waste = |bytes: &usize| (bytes % cell_bytes) * BLOCK_BYTES / bytes;
    (5..=8).rev().map(|steps| steps * step).min_by_key(waste).unwrap_or(bytes)
}

#[derive(Debug, Default)]
struct Block {
    /// The cells that were ever used. Memory beyond them is reserved but untouched.
    data: Vec<u8>,
    cell_bytes: u16,
    class: u16,
    /// Number of all cells, of used cells, and of cells that were ever used.
    cells: u16,
    live: u16,
    bump: u16,
    /// Head of the free list, which is linked through bytes 1–2 of the free cells.
    free: u16,
    /// Position in the class's `partial` list.
    partial_index: u32,
}

impl Block {
    fn is_full(&self) -> bool {
        self.free == NO_CELL && self.bump == self.cells
    }

    fn has_freed_cell(&self) -> bool {
        self.free != NO_CELL
    }

    fn is_allocated(&self) -> bool {
        self.data.capacity() > 0
    }

    fn free_cells(&self) -> usize {
        (self.cells - self.live) as usize
    }

    fn touched_bytes(&self) -> usize {
        (self.bump as usize * self.cell_bytes as usize).next_multiple_of(PAGE_BYTES)
    }
}

/// The blocks of one size class that have free cells.
#[derive(Debug, Default)]
struct Class {
    partial: Vec<u32>,
    /// Free cells of the blocks in `partial`.
    free: usize,
    /// Total size of the class's blocks.
    bytes: usize,
}

/// The size classes that ever had a block. Most have none, and a full table would cost as much as a thousand
/// entries.
#[derive(Debug, Default)]
struct Classes {
    /// Position in `used` for each class, or [`NO_CLASS`]; empty before the first block.
    index_by_class: Vec<u16>,
    used: Vec<Class>,
}

impl Classes {
    #[inline]
    fn get(&self, class: usize) -> Option<&Class> {
        self.used.get(*self.index_by_class.get(class)? as usize)
    }

    /// A size class, created on first use.
    #[inline(always)]
    fn get_mut(&mut self, class: usize) -> &mut Class {
        let index = match self.index_by_class.get(class) {
            Some(&index) if index != NO_CLASS => index,
            _ => self.add(class),
        };
        &mut self.used[usize::from(index)]
    }

    #[cold]
    fn add(&mut self, class: usize) -> u16 {
        self.index_by_class.resize(CLASS_COUNT, NO_CLASS);
        self.index_by_class[class] = self.used.len() as u16;
        self.used.push(Class::default());
        self.index_by_class[class]
    }
}

/// The arena of one database in one shard.
#[derive(Debug, Default)]
pub struct Arena {
    blocks: Vec<Block>,
    /// Numbers of released blocks.
    vacant: Vec<u32>,
    classes: Classes,
    touched_bytes: usize,
    live_bytes: usize,
    live_count: usize,
}

/// All block numbers are in use, so no block can be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArenaFull;

impl Arena {
    /// Memory that was ever written to, rounded up to pages: the resident size of the arena.
    pub(crate) fn touched_bytes(&self) -> usize {
        self.touched_bytes
    }

    /// Total size of the used cells.
    pub(crate) fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    /// Number of used cells.
    #[cfg(test)]
    pub(crate) fn live_count(&self) -> usize {
        self.live_count
    }

    /// Number of blocks that can still be added.
    pub(crate) fn blocks_left(&self) -> usize {
        BLOCKS_MAX - self.blocks.len() + self.vacant.len()
    }

    /// Uses up all block numbers, so that only free cells remain.
    #[cfg(any(test, feature = "test-util"))]
    pub fn exhaust(&mut self) {
        self.vacant.clear();
        self.blocks.resize_with(BLOCKS_MAX, Block::default);
    }

    /// Allocates a cell for `bytes`, with undefined contents. The caller must set the first byte to a non-zero
    /// value.
    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<Handle, ArenaFull> {
        debug_assert!(bytes <= CELL_BYTES_MAX, "a larger value is an object");
        let number = match self.block_for(bytes) {
            Some(number) => number,
            None => self.add_block(self.class_to_fill(bytes))?,
        };
        let block = &mut self.blocks[number as usize];
        let cell_bytes = block.cell_bytes as usize;
        debug_assert!(!block.is_full() && bytes <= cell_bytes);
        // A freed cell is resident already, while the next untouched one may take a new page.
        let cell = if block.has_freed_cell() {
            let cell = block.free;
            let at = cell as usize * cell_bytes;
            block.free = u16::from_le_bytes([block.data[at + 1], block.data[at + 2]]);
            cell
        } else {
            let cell = block.bump;
            let before = block.touched_bytes();
            block.bump += 1;
            // The whole block was reserved at its start, so this moves no cell.
            block.data.resize(block.bump as usize * cell_bytes, 0);
            self.touched_bytes += block.touched_bytes() - before;
            cell
        };
        block.live += 1;
        let full = block.is_full();
        let class = block.class as usize;
        self.live_bytes += cell_bytes;
        self.live_count += 1;
        self.classes.get_mut(class).free -= 1;
        if full {
            self.leave_partial(number);
        }
        Ok(Handle::new(number, cell))
    }

    /// The class whose untouched memory an entry of `bytes` may use: its own if the size is common, else a coarser
    /// one.
    fn class_to_fill(&self, bytes: usize) -> usize {
        let own = class_of(bytes);
        let step = (bytes.next_power_of_two() / 2 / COARSE_STEPS).max(1);
        let coarse = class_of(bytes.next_multiple_of(step));
        let held = |class: usize| self.classes.get(class).map_or(0, |class| class.bytes);
        // The coarse class counts, too, because a size lives there until it is common.
        let common = held(own).max(held(coarse)) >= COMMON_BYTES.min(self.touched_bytes / COMMON_SHARE);
        if common { own } else { coarse }
    }

    /// A block with a free cell for `bytes`. Freed cells of the own class and its neighbours come before untouched
    /// memory.
    #[inline]
    fn block_for(&self, bytes: usize) -> Option<u32> {
        let own_class = class_of(bytes);
        let newest = |class: usize| self.classes.get(class).and_then(|class| class.partial.last()).copied();
        let own = newest(own_class);
        if own.is_some_and(|number| self.blocks[number as usize].has_freed_cell()) {
            return own;
        }
        let larger = larger_classes(own_class, bytes)
            .filter_map(newest)
            .find(|&number| self.blocks[number as usize].has_freed_cell());
        larger.or_else(|| newest(self.class_to_fill(bytes)))
    }

    /// Frees a cell, and the block's memory if this was its last used cell.
    pub(crate) fn free(&mut self, handle: Handle) {
        let number = handle.block() as u32;
        let block = &mut self.blocks[handle.block()];
        let cell_bytes = block.cell_bytes as usize;
        let was_full = block.is_full();
        let at = handle.cell() * cell_bytes;
        let [low, high] = block.free.to_le_bytes();
        debug_assert_ne!(block.data[at], 0, "the cell is free already");
        block.data[at] = 0;
        block.data[at + 1] = low;
        block.data[at + 2] = high;
        block.free = handle.cell() as u16;
        block.live -= 1;
        self.live_bytes -= cell_bytes;
        self.live_count -= 1;
        let empty = block.live == 0;
        let listed = block.partial_index != NOT_PARTIAL;
        let class = block.class as usize;
        // A block that is neither full nor listed is retired. Its free cells must not count, because no entry may use them.
        if was_full {
            self.enter_partial(number);
        } else if listed {
            self.classes.get_mut(class).free += 1;
        }
        if empty {
            self.release_block(number);
        }
    }

    /// The bytes of a used cell.
    #[inline]
    pub fn cell(&self, handle: Handle) -> &[u8] {
        let block = &self.blocks[handle.block()];
        let cell_bytes = block.cell_bytes as usize;
        let at = handle.cell() * cell_bytes;
        &block.data[at..at + cell_bytes]
    }

    /// The bytes of a cell whose handle may be stale. The cell may hold another entry by now; `None` if it is
    /// free.
    #[inline]
    pub fn peek(&self, handle: Handle) -> Option<&[u8]> {
        let block = self.blocks.get(handle.block())?;
        let cell_bytes = block.cell_bytes as usize;
        let at = handle.cell() * cell_bytes;
        block.data.get(at..at + cell_bytes).filter(|cell| cell[0] != 0)
    }

    /// As [`Arena::peek`], for writing.
    #[inline(always)]
    pub(crate) fn peek_mut(&mut self, handle: Handle) -> Option<&mut [u8]> {
        let block = self.blocks.get_mut(handle.block())?;
        let cell_bytes = block.cell_bytes as usize;
        let at = handle.cell() * cell_bytes;
        block.data.get_mut(at..at + cell_bytes).filter(|cell| cell[0] != 0)
    }

    /// Prefetches the start of a cell whose handle may be stale. Unlike [`Arena::peek`], it does not wait for the cell.
    #[inline]
    pub fn prefetch(&self, handle: Handle) {
        let start = |block: &Block| handle.cell() * block.cell_bytes as usize;
        if let Some(first) = self.blocks.get(handle.block()).and_then(|block| block.data.get(start(block))) {
            cpu::prefetch_start(first);
        }
    }

    /// The bytes of a used cell, for writing.
    #[inline]
    pub(crate) fn cell_mut(&mut self, handle: Handle) -> &mut [u8] {
        let block = &mut self.blocks[handle.block()];
        let cell_bytes = block.cell_bytes as usize;
        let at = handle.cell() * cell_bytes;
        &mut block.data[at..at + cell_bytes]
    }

    /// Upper bound of the block numbers.
    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Number of the size classes that ever had a block.
    pub(crate) fn used_classes(&self) -> usize {
        self.classes.used.len()
    }

    /// Finds the sparsest of up to `looked_at` blocks of the nth used class, starting at a position given by `turn`. Returns
    /// its number, its used cells and its ever used cells. Considers only blocks whose entries fit into free cells
    /// elsewhere, and blocks so sparse that smaller new ones would save memory.
    pub(crate) fn sparsest(
        &self,
        nth: usize,
        turn: usize,
        looked_at: usize,
    ) -> Option<(usize, usize, usize)> {
        let class = self.classes.used.get(nth).filter(|class| class.free > 0)?;
        (0..looked_at.min(class.partial.len()))
            .map(|step| class.partial[(turn + step) % class.partial.len()] as usize)
            .filter(|&number| self.can_be_emptied(&self.blocks[number]))
            .map(|number| (number, self.blocks[number].live as usize, self.blocks[number].bump as usize))
            .min_by_key(|&(_, live, cells)| live * 1024 / cells)
    }

    fn can_be_emptied(&self, block: &Block) -> bool {
        let class = block.class as usize;
        let live = block.live as usize;
        // Half of the touched memory is free, so new blocks, which are small, would suffice.
        let sparse = live * 2 < block.bump as usize;
        // The block is still being filled, and its untouched cells take no memory.
        if !sparse && block.bump < block.cells {
            return false;
        }
        let free = self.classes.get(class).map_or(0, |class| class.free);
        // `free` includes the free cells of this block. So the other blocks then have room for all of its entries.
        if free >= block.cells as usize || (sparse && block.touched_bytes() > 2 * BLOCK_BYTES_MIN) {
            return true;
        }
        let holes = larger_classes(class, block.cell_bytes as usize)
            .filter_map(|class| self.classes.get(class))
            .filter(|class| {
                class.partial.last().is_some_and(|&number| self.blocks[number as usize].has_freed_cell())
            });
        free + holes.map(|class| class.free).sum::<usize>() >= block.cells as usize
    }

    /// Retires a block: it leaves its class's list, so that no new entry is stored there while it is being
    /// emptied.
    pub fn retire(&mut self, block: usize) {
        if self.blocks[block].partial_index != NOT_PARTIAL {
            self.leave_partial(block as u32);
        }
    }

    /// Returns a retired block to use if it was not emptied.
    pub(crate) fn unretire(&mut self, block: usize) {
        let own = &self.blocks[block];
        // The block may have been released, and its number may belong to a new block by now.
        if own.is_allocated() && own.partial_index == NOT_PARTIAL && !own.is_full() {
            self.enter_partial(block as u32);
        }
    }

    /// A random used cell of one of a few random blocks, which count by their used cells. `None` if these are empty.
    pub fn sample(&self, rng: &mut Rng) -> Option<Handle> {
        const BLOCKS_DRAWN: usize = 8;
        let mut chosen = None;
        let mut seen = 0;
        for _ in 0..BLOCKS_DRAWN.min(self.blocks.len() * 2) {
            let block = rng.below(self.blocks.len() as u64) as usize;
            let live = u64::from(self.blocks[block].live);
            seen += live;
            if live > 0 && rng.below(seen) < live {
                chosen = Some(block);
            }
        }
        let block = chosen?;
        let from = rng.below(u64::from(self.blocks[block].bump)) as usize;
        self.used_cells(block, from).chain(self.used_cells(block, 0)).next()
    }

    /// The used cells of `block` from cell number `from` on, ascending.
    pub(crate) fn used_cells(&self, block: usize, from: usize) -> impl Iterator<Item = Handle> + '_ {
        let own = &self.blocks[block];
        let cell_bytes = own.cell_bytes as usize;
        (from..own.bump as usize)
            .filter(move |cell| own.data.get(cell * cell_bytes).is_some_and(|&kind| kind != 0))
            .map(move |cell| Handle::new(block as u32, cell as u16))
    }

    fn add_block(&mut self, class: usize) -> Result<u32, ArenaFull> {
        let cell_bytes = class_bytes(class);
        let held = self.classes.get(class).map_or(0, |class| class.bytes);
        let share = (held / CLASS_SHARE).min(LARGE_BLOCK_BYTES.max(held / LARGE_BLOCK_SHARE));
        // A handle has only `CELL_BITS` for the number of a cell.
        let most = BLOCK_BYTES.min(cell_bytes << CELL_BITS);
        let block_bytes = block_bytes_for(cell_bytes, most.min(1 << share.max(BLOCK_BYTES_MIN).ilog2()));
        let block = Block {
            data: Vec::with_capacity(block_bytes),
            cell_bytes: cell_bytes as u16,
            class: class as u16,
            cells: (block_bytes / cell_bytes) as u16,
            live: 0,
            bump: 0,
            free: NO_CELL,
            partial_index: NOT_PARTIAL,
        };
        let number = match self.vacant.pop() {
            Some(number) => {
                self.blocks[number as usize] = block;
                number
            }
            None if self.blocks.len() < BLOCKS_MAX => {
                self.blocks.push(block);
                self.blocks.len() as u32 - 1
            }
            None => return Err(ArenaFull),
        };
        self.classes.get_mut(class).bytes += block_bytes;
        self.enter_partial(number);
        Ok(number)
    }

    fn release_block(&mut self, number: u32) {
        if self.blocks[number as usize].partial_index != NOT_PARTIAL {
            self.leave_partial(number);
        }
        let block = &mut self.blocks[number as usize];
        self.touched_bytes -= block.touched_bytes();
        self.classes.get_mut(block.class as usize).bytes -= block.data.capacity();
        block.data = Vec::new();
        block.bump = 0;
        block.free = NO_CELL;
        self.vacant.push(number);
    }

    fn enter_partial(&mut self, number: u32) {
        let block = &mut self.blocks[number as usize];
        let class = self.classes.get_mut(block.class as usize);
        block.partial_index = class.partial.len() as u32;
        class.partial.push(number);
        class.free += block.free_cells();
    }

    fn leave_partial(&mut self, number: u32) {
        let block = &mut self.blocks[number as usize];
        let at = std::mem::replace(&mut block.partial_index, NOT_PARTIAL) as usize;
        let class = self.classes.get_mut(block.class as usize);
        class.free -= block.free_cells();
        class.partial.swap_remove(at);
        if let Some(&moved) = class.partial.get(at) {
            self.blocks[moved as usize].partial_index = at as u32;
        }
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub fn validate(&self, retired: Option<usize>) {
        let mut live = 0;
        let mut live_bytes = 0;
        let mut touched = 0;
        for (number, block) in self.blocks.iter().enumerate().filter(|(_, block)| block.is_allocated()) {
            let used = self.used_cells(number, 0).count();
            assert_eq!(used, block.live as usize);
            assert!(used > 0, "an empty block keeps its memory");
            assert!(retired == Some(number) || block.is_full() == (block.partial_index == NOT_PARTIAL));
            assert!(block.data.capacity() <= BLOCK_BYTES && block.bump <= block.cells);
            live += used;
            live_bytes += used * block.cell_bytes as usize;
            touched += block.touched_bytes();
        }
        assert_eq!((live, live_bytes, touched), (self.live_count, self.live_bytes, self.touched_bytes));
        for (number, class) in (0..CLASS_COUNT).filter_map(|number| Some((number, self.classes.get(number)?)))
        {
            let mut free = 0;
            for (at, &block) in class.partial.iter().enumerate() {
                let block = &self.blocks[block as usize];
                assert_eq!((block.class as usize, block.partial_index as usize), (number, at));
                free += block.free_cells();
            }
            assert_eq!(free, class.free);
            let own = |block: &&Block| block.class as usize == number && block.is_allocated();
            let bytes: usize = self.blocks.iter().filter(own).map(|block| block.data.capacity()).sum();
            assert_eq!(bytes, class.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Arena, BLOCK_BYTES, CELL_BYTES_MAX, CLASS_COUNT, class_bytes, class_of, is_good_fit};
    use larder_base::rng::Rng;

    #[test]
    fn size_classes_cover_every_size_with_little_waste() {
        for bytes in 1..=CELL_BYTES_MAX {
            let class = class_of(bytes);
            assert!(class < CLASS_COUNT);
            let slack = class_bytes(class) - bytes;
            let share = if bytes > 4096 { 16 } else { 128 };
            assert!(bytes <= 16 || slack == 0 || slack * share <= bytes, "{bytes} wastes {slack}");
            assert!(class == 0 || class_bytes(class - 1) < bytes, "{bytes} would fit a smaller class");
        }
    }

    #[test]
    fn random_operations_keep_the_counts() {
        let mut arena = Arena::default();
        let mut rng = Rng::seeded(7);
        let mut held = Vec::new();
        for step in 0..20_000 {
            if rng.below(if step < 10_000 { 3 } else { 1 } + 1) > 0 || held.is_empty() {
                let bytes = 1 + rng.below(if step % 2 == 0 { CELL_BYTES_MAX as u64 } else { 60 }) as usize;
                let handle = arena.allocate(bytes).unwrap();
                assert!(
                    is_good_fit(arena.cell(handle).len(), bytes),
                    "{bytes} in {}",
                    arena.cell(handle).len()
                );
                arena.cell_mut(handle).fill(1 + (step % 250) as u8);
                held.push((handle, 1 + (step % 250) as u8));
            } else {
                let (handle, byte) = held.swap_remove(rng.below(held.len() as u64) as usize);
                assert!(arena.cell(handle).iter().all(|&found| found == byte));
                arena.free(handle);
            }
        }
        arena.validate(None);
        for (handle, _) in held {
            arena.free(handle);
        }
        arena.validate(None);
        assert_eq!((arena.touched_bytes(), arena.live_count()), (0, 0));
        assert!(arena.block_count() * BLOCK_BYTES > 0);
    }
}
