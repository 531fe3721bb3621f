//! Slab allocator for entries: slabs of 4 to 512 KiB, each divided into cells of one size class.
//!
//! The general allocator's size classes lie up to 25 % apart, which would waste more on entries of
//! 50–400 bytes than all other overhead. Classes here are one byte apart up to 512 bytes, at most
//! 0.8 % up to 4 KiB, and 6.3 % above. A cell is named by a [`Handle`] of four bytes (slab and cell
//! number). Index and expiry index therefore pay four bytes for a reference, and all code
//! is bounds-checked and safe.
//!
//! Free cells in many classes add up in a small cache with mixed sizes. Three rules limit them: a
//! new slab is about an eighth of its class's total size at most, and its cells leave little of it
//! unused. An entry may use a cell that is up to a sixteenth too large ([`is_good_fit`]). It then
//! fills a free cell of a neighbouring class before new memory is touched, and small changes of
//! size need no move. Slabs of the finest classes are allocated only for sizes that are common
//! here. Otherwise sizes up to 6 % apart share a class, because hundreds of half-empty slabs would
//! cost more.
//!
//! Even so, each class costs about a page, and a server has an arena for each database in each
//! shard. So a size gets slabs only once the arena has many entries of it. Until then, its entries
//! lie in [mixed slabs](mixed_slab), which have no free memory, but copy more at each change.
//!
//! Invariants: a slab holds cells of one class, and `live` counts its used cells. Every slab with a
//! free cell is in its class's `partial` list exactly once, except a retired slab, which is being
//! emptied. A class's `free` counts the free cells of the slabs in that list. A cell is free if and
//! only if it has no bytes, or its first byte is 0 (that contains the entry's kind bits).

use std::ops::Range;

use super::mixed_slab;
use super::size_class::size_class;
use crate::cpu;
use crate::value::relocator::{Paused, Relocator};
use larder_base::rng::Rng;

/// Size of the largest slab. Slabs of half this size cost a byte more for each entry of 1 KB, in
/// their unusable ends.
const SLAB_BYTES: usize = 512 * 1024;
/// Size of the smallest slab for entries. Smaller ones would cost more in the eviction queues than
/// they save.
const SLAB_BYTES_MIN: usize = 4096;
/// The same for the buckets of an index, which are in no queue, and never in a mixed slab.
const BUCKET_SLAB_BYTES_MIN: usize = 512;
/// From this number of entries on, a size takes less memory in slabs of its own.
const FREQUENT_CELLS: usize = 128;
/// Mixed slabs among which a new cell chooses.
const MIXED_SLABS_TRIED: usize = 8;
/// A slab with fewer cells, or below `LARGE_SLAB_BYTES`, grows until its unusable end is at most
/// this share of it.
const FEW_CELLS: usize = 8;
const END_SHARE: usize = 32;
/// A new slab has the total size of the class's slabs divided by this.
const CLASS_SHARE: usize = 8;
/// The same for slabs above this size. They must fit into the free cells that a full cache may
/// have, or defragmentation would move entries all the time without releasing a slab.
const LARGE_SLAB_BYTES: usize = 32 * 1024;
const LARGE_SLAB_SHARE: usize = 64;
/// Largest entry in a slab; larger values become objects.
pub const CELL_BYTES_MAX: usize = 16 * 1024;
/// Largest share of its cell that an entry may leave unused.
const SLACK_SHARE: usize = 16;
/// Smallest cell; cell numbers therefore fit into 12 bits.
const CELL_BYTES_MIN: usize = 16;
const CELL_BITS: u32 = 12;
/// Slabs that handles can address: 2^20 − 1, or 64 GiB for each database and shard.
const SLABS_MAX: usize = (1 << 20) - 1;
/// Granularity in which the operating system backs memory.
const PAGE_BYTES: usize = 4096;
/// Neighbouring classes that are searched for a free cell.
const NEIGHBOUR_CLASSES_MAX: usize = 32;
/// A size is common if its class holds at least this share of all memory, or this many bytes.
const COMMON_SHARE: usize = 16;
const COMMON_BYTES: usize = 1024 * 1024;
/// Classes for uncommon sizes in each doubling of the size.
const COARSE_STEPS: usize = 16;
const COARSE_COUNT: usize = coarse_number(CELL_BYTES_MAX) + 1;
/// The class of the mixed slabs.
const MIXED: usize = 0;
/// The cell size of a mixed slab. No cell of this size lies within a slab, so an access finds out
/// that the slab is mixed by the check of bounds that it makes anyway.
const MIXED_CELL_BYTES: u16 = u16::MAX;
const NO_CELL: u16 = u16::MAX;
const NO_CLASS: u16 = u16::MAX;
const NOT_PARTIAL: u32 = u32::MAX;

const _: () = assert!(END_SHARE * CELL_BYTES_MAX <= SLAB_BYTES);
const _: () = assert!(COARSE_STEPS >= SLACK_SHARE);
const _: () = assert!(FREQUENT_CELLS <= u8::MAX as usize);
const _: () = assert!(CLASS_COUNT == class_of(CELL_BYTES_MAX) + 1);

pub(crate) const CLASS_COUNT: usize = 1426;

/// The address of an arena cell: slab number and cell number.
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

    const fn new(slab: u32, cell: u16) -> Self {
        Self((slab << CELL_BITS) | cell as u32)
    }

    /// Number of the slab.
    pub(crate) const fn slab(self) -> usize {
        (self.0 >> CELL_BITS) as usize
    }

    /// Number of the cell within its slab.
    pub const fn cell(self) -> usize {
        (self.0 & ((1 << CELL_BITS) - 1)) as usize
    }
}

/// The size class of an entry of `bytes` (at most [`CELL_BYTES_MAX`]).
const fn class_of(bytes: usize) -> usize {
    if bytes <= CELL_BYTES_MIN {
        1
    } else if bytes <= 512 {
        bytes - (CELL_BYTES_MIN - 1)
    } else if bytes <= 2048 {
        497 + (bytes - 512).div_ceil(2)
    } else if bytes <= 4096 {
        1265 + (bytes - 2048).div_ceil(16)
    } else if bytes <= 8192 {
        1393 + (bytes - 4096).div_ceil(256)
    } else {
        1409 + (bytes - 8192).div_ceil(512)
    }
}

/// The cell size of a class other than [`MIXED`], in bytes.
pub(crate) const fn class_bytes(class: usize) -> usize {
    if class <= 497 {
        (CELL_BYTES_MIN - 1) + class
    } else if class <= 1265 {
        512 + (class - 497) * 2
    } else if class <= 1393 {
        2048 + (class - 1265) * 16
    } else if class <= 1409 {
        4096 + (class - 1393) * 256
    } else {
        8192 + (class - 1409) * 512
    }
}

/// The distance between the coarse classes near `bytes`.
const fn coarse_step(bytes: usize) -> usize {
    (bytes.next_power_of_two() / 2).div_ceil(COARSE_STEPS)
}

/// The coarse class of an entry of `bytes`.
const fn coarse_class(bytes: usize) -> usize {
    class_of(bytes.next_multiple_of(coarse_step(bytes)))
}

/// The position of [`coarse_class`] among all coarse classes.
const fn coarse_number(bytes: usize) -> usize {
    let step = coarse_step(bytes);
    step.ilog2() as usize * COARSE_STEPS + bytes.div_ceil(step) - CELL_BYTES_MIN
}

/// Whether an entry of `bytes` may use a cell of `cell_bytes` without too much waste.
#[inline]
pub(crate) const fn is_good_fit(cell_bytes: usize, bytes: usize) -> bool {
    bytes <= cell_bytes
        && (cell_bytes - bytes <= cell_bytes / SLACK_SHARE || cell_bytes == CELL_BYTES_MIN)
}

/// The larger classes whose cells fit an entry of `bytes`.
fn larger_classes(class: usize, bytes: usize) -> impl Iterator<Item = usize> {
    (class + 1..(class + 1 + NEIGHBOUR_CLASSES_MAX).min(CLASS_COUNT))
        .take_while(move |&class| is_good_fit(class_bytes(class), bytes))
}

/// A slab size near `bytes` that leaves a small unusable end. A small slab grows by the allocator's
/// classes, or by whole pages. A large one shrinks to the best class above half of `bytes`.
fn slab_bytes_for(cell_bytes: usize, mut bytes: usize) -> usize {
    if bytes < LARGE_SLAB_BYTES.max(FEW_CELLS * cell_bytes) {
        // One page holds four cells of 830 bytes, and a fifth of it would be lost.
        while bytes % cell_bytes > bytes / END_SHARE {
            bytes = if bytes < PAGE_BYTES {
                size_class(bytes + 1)
            } else {
                bytes + PAGE_BYTES
            };
        }
        return bytes;
    }
    let step = bytes / 8;
    if !step.is_multiple_of(PAGE_BYTES) {
        return bytes;
    }
    let waste = |bytes: &usize| (bytes % cell_bytes) * SLAB_BYTES / bytes;
    (5..=8)
        .rev()
        .map(|steps| steps * step)
        .min_by_key(waste)
        .unwrap_or(bytes)
}

#[inline(always)]
fn is_used(cell: &[u8]) -> bool {
    cell.first().is_some_and(|&kind| kind != 0)
}

#[derive(Debug, Default)]
struct Slab {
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

impl Slab {
    fn is_full(&self) -> bool {
        self.live == self.cells
    }

    fn is_mixed(&self) -> bool {
        self.cell_bytes == MIXED_CELL_BYTES
    }

    /// The bytes of a cell. It has none if it was never used, or is free in a mixed slab.
    #[inline(always)]
    fn cell(&self, cell: usize) -> &[u8] {
        let at = cell * usize::from(self.cell_bytes);
        match self.data.get(at..at + usize::from(self.cell_bytes)) {
            Some(bytes) => bytes,
            None => self.mixed_cell(cell),
        }
    }

    #[inline(always)]
    fn cell_mut(&mut self, cell: usize) -> &mut [u8] {
        let at = cell * usize::from(self.cell_bytes);
        let end = at + usize::from(self.cell_bytes);
        if end <= self.data.len() {
            &mut self.data[at..end]
        } else {
            self.mixed_cell_mut(cell)
        }
    }

    #[cold]
    #[inline(never)]
    fn mixed_cell(&self, cell: usize) -> &[u8] {
        &self.data[self.mixed_place(cell)]
    }

    #[cold]
    #[inline(never)]
    fn mixed_cell_mut(&mut self, cell: usize) -> &mut [u8] {
        let place = self.mixed_place(cell);
        &mut self.data[place]
    }

    /// The place of a cell; empty if the slab is not mixed, as a stale handle may find it.
    #[inline]
    fn mixed_place(&self, cell: usize) -> Range<usize> {
        if self.is_mixed() && self.is_allocated() {
            mixed_slab::range(&self.data, cell)
        } else {
            0..0
        }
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
        if self.is_mixed() {
            // There is a mixed slab for every few entries, so its record matters.
            return self.data.capacity() + size_of::<Self>();
        }
        let pages = self.data.len().next_multiple_of(PAGE_BYTES);
        pages.min(self.data.capacity())
    }
}

/// The slabs of one size class that have free cells.
#[derive(Debug, Default)]
struct Class {
    partial: Vec<u32>,
    /// Free cells of the slabs in `partial`.
    free: usize,
    /// Total size of the class's slabs; 0 for [`MIXED`].
    bytes: usize,
}

/// The size classes that ever had a slab. Most have none, and a full table would cost as much as a
/// thousand entries.
#[derive(Debug, Default)]
struct Classes {
    /// Position in `used` for each class, or [`NO_CLASS`]. It ends with the last used class.
    index_by_class: Vec<u16>,
    used: Vec<Class>,
}

impl Classes {
    #[inline]
    fn get(&self, class: usize) -> Option<&Class> {
        self.used.get(*self.index_by_class.get(class)? as usize)
    }

    /// Total size of the slabs of a class.
    fn bytes(&self, class: usize) -> usize {
        self.get(class).map_or(0, |class| class.bytes)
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
        if self.index_by_class.len() <= class {
            self.index_by_class.resize(class + 1, NO_CLASS);
        }
        self.index_by_class[class] = self.used.len() as u16;
        self.used.push(Class::default());
        self.index_by_class[class]
    }
}

/// The arena of one database in one shard.
#[derive(Debug, Default)]
pub struct Arena {
    slabs: Vec<Slab>,
    /// Numbers of released slabs.
    vacant: Vec<u32>,
    classes: Classes,
    /// The cells in mixed slabs, by their [`coarse_number`]; empty before the first.
    mixed_cells: Vec<u8>,
    /// Position among the mixed slabs at which the next choice begins.
    mixed_turn: usize,
    touched_bytes: usize,
    /// The part of `touched_bytes` that is not free: used cells, and all of mixed slabs.
    live_bytes: usize,
    live_count: usize,
}

/// All slab numbers are in use, so no slab can be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArenaFull;

impl Arena {
    /// Memory that was ever written to, rounded up to pages: the resident size of the arena.
    pub(crate) fn touched_bytes(&self) -> usize {
        self.touched_bytes
    }

    /// The part of [`Self::touched_bytes`] that is in free cells.
    pub(crate) fn free_bytes(&self) -> usize {
        self.touched_bytes.saturating_sub(self.live_bytes)
    }

    /// Number of used cells.
    #[cfg(test)]
    pub(crate) fn live_count(&self) -> usize {
        self.live_count
    }

    /// Number of slabs that can still be added.
    pub(crate) fn slabs_left(&self) -> usize {
        SLABS_MAX - self.slabs.len() + self.vacant.len()
    }

    /// Uses up all slab numbers, so that only free cells remain.
    #[cfg(any(test, feature = "test-util"))]
    pub fn exhaust(&mut self) {
        self.vacant.clear();
        self.slabs.resize_with(SLABS_MAX, Slab::default);
    }

    /// Allocates a cell for `bytes`, with undefined contents. The caller must set the first byte to
    /// a non-zero value.
    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<Handle, ArenaFull> {
        debug_assert!(bytes <= CELL_BYTES_MAX, "a larger value is an object");
        let number = match self.slab_for(bytes) {
            Some(number) => number,
            None if self.is_rare(bytes) => return self.allocate_mixed(bytes.max(CELL_BYTES_MIN)),
            None => self.add_slab(self.class_to_fill(bytes), SLAB_BYTES_MIN)?,
        };
        Ok(self.take_cell(number, bytes))
    }

    /// As [`Self::allocate`], for a bucket of an index. Buckets have few sizes and change them
    /// often, and a mixed slab would cost each look-up another cache miss.
    pub(crate) fn allocate_bucket(&mut self, bytes: usize) -> Result<Handle, ArenaFull> {
        let number = match self.slab_for(bytes) {
            Some(number) => number,
            None => self.add_slab(self.class_to_fill(bytes), BUCKET_SLAB_BYTES_MIN)?,
        };
        Ok(self.take_cell(number, bytes))
    }

    /// Takes a free cell of a slab that is not mixed.
    #[inline(always)]
    fn take_cell(&mut self, number: u32, bytes: usize) -> Handle {
        let slab = &mut self.slabs[number as usize];
        let cell_bytes = slab.cell_bytes as usize;
        debug_assert!(!slab.is_full() && bytes <= cell_bytes);
        // A freed cell is resident already, while the next untouched one may take a new page.
        let cell = if slab.has_freed_cell() {
            let cell = slab.free;
            let at = cell as usize * cell_bytes;
            slab.free = u16::from_le_bytes([slab.data[at + 1], slab.data[at + 2]]);
            cell
        } else {
            let cell = slab.bump;
            let before = slab.touched_bytes();
            slab.bump += 1;
            // The whole slab was reserved at its start, so this moves no cell.
            slab.data.resize(slab.bump as usize * cell_bytes, 0);
            self.touched_bytes += slab.touched_bytes() - before;
            cell
        };
        self.live_bytes += cell_bytes;
        self.count_taken_cell(number);
        Handle::new(number, cell)
    }

    /// Whether the arena has too few entries of about `bytes` to give them another slab.
    fn is_rare(&self, bytes: usize) -> bool {
        let bytes = bytes.max(CELL_BYTES_MIN);
        let mixed = self.mixed_cells.get(coarse_number(bytes)).copied();
        let held = |class| self.classes.bytes(class);
        let slab_bytes = held(class_of(bytes)).max(held(coarse_class(bytes)));
        usize::from(mixed.unwrap_or(0)) + slab_bytes / bytes < FREQUENT_CELLS
    }

    /// Allocates a cell in the mixed slab that suits it best among a few, or else in a new one.
    #[inline(never)]
    fn allocate_mixed(&mut self, bytes: usize) -> Result<Handle, ArenaFull> {
        let partial = &self.classes.get_mut(MIXED).partial;
        self.mixed_turn = (self.mixed_turn + MIXED_SLABS_TRIED) % partial.len().max(1);
        let (earlier, later) = partial.split_at(self.mixed_turn);
        let best = (later.iter().chain(earlier).take(MIXED_SLABS_TRIED))
            .filter_map(|&number| {
                let fit = mixed_slab::fit(&self.slabs[number as usize].data, bytes)?;
                Some((fit, number))
            })
            .min();
        let number = match best {
            Some((_, number)) => number,
            None => self.add_mixed_slab()?,
        };

        let cell = self.edit_mixed(number, |data| mixed_slab::add(data, bytes));
        self.mixed_cells.resize(COARSE_COUNT, 0);
        self.mixed_cells[coarse_number(bytes)] += 1;
        self.count_taken_cell(number);
        Ok(Handle::new(number, cell as u16))
    }

    /// Changes the data of a mixed slab, and counts the change of its memory.
    fn edit_mixed(&mut self, number: u32, edit: impl FnOnce(&mut Vec<u8>) -> usize) -> usize {
        let slab = &mut self.slabs[number as usize];
        let before = slab.touched_bytes();
        let result = edit(&mut slab.data);

        let after = slab.touched_bytes();
        self.touched_bytes = self.touched_bytes + after - before;
        self.live_bytes = self.live_bytes + after - before;
        result
    }

    #[inline(always)]
    fn count_taken_cell(&mut self, number: u32) {
        let slab = &mut self.slabs[number as usize];
        slab.live += 1;
        let is_full = slab.is_full();
        self.live_count += 1;
        self.classes.get_mut(slab.class as usize).free -= 1;
        if is_full {
            self.leave_partial(number);
        }
    }

    /// The class whose untouched memory an entry of `bytes` may use: its own if the size is common,
    /// else a coarser one.
    fn class_to_fill(&self, bytes: usize) -> usize {
        let own = class_of(bytes);
        let coarse = coarse_class(bytes.max(CELL_BYTES_MIN));
        // The coarse class counts, too, because a size lives there until it is common.
        let held = self.classes.bytes(own).max(self.classes.bytes(coarse));
        let common = held >= COMMON_BYTES.min(self.touched_bytes / COMMON_SHARE);
        if common { own } else { coarse }
    }

    /// A slab with a free cell for `bytes`. Freed cells of the own class and its neighbours come
    /// before untouched memory.
    #[inline(always)]
    fn slab_for(&self, bytes: usize) -> Option<u32> {
        let own_class = class_of(bytes);
        let newest = |class: usize| {
            self.classes
                .get(class)
                .and_then(|class| class.partial.last())
                .copied()
        };
        let own = newest(own_class);
        if own.is_some_and(|number| self.slabs[number as usize].has_freed_cell()) {
            return own;
        }
        let larger = larger_classes(own_class, bytes)
            .take_while(|&class| class < self.classes.index_by_class.len())
            .filter_map(newest)
            .find(|&number| self.slabs[number as usize].has_freed_cell());
        larger.or_else(|| newest(self.class_to_fill(bytes)))
    }

    /// Frees a cell, and the slab's memory if this was its last used cell. Returns whether it was.
    pub(crate) fn free(&mut self, handle: Handle) -> bool {
        let number = handle.slab() as u32;
        let slab = &mut self.slabs[handle.slab()];
        let was_full = slab.is_full();
        if slab.is_mixed() {
            self.free_mixed(handle);
        } else {
            let cell_bytes = slab.cell_bytes as usize;
            let at = handle.cell() * cell_bytes;
            let [low, high] = slab.free.to_le_bytes();
            debug_assert_ne!(slab.data[at], 0, "the cell is free already");
            slab.data[at..at + 3].copy_from_slice(&[0, low, high]);
            slab.free = handle.cell() as u16;
            self.live_bytes -= cell_bytes;
        }

        let slab = &mut self.slabs[handle.slab()];
        slab.live -= 1;
        self.live_count -= 1;
        let empty = slab.live == 0;
        let listed = slab.partial_index != NOT_PARTIAL;
        let class = slab.class as usize;
        // A slab that is neither full nor listed is retired. Its free cells must not count, because
        // no entry may use them.
        if was_full {
            self.enter_partial(number);
        } else if listed {
            self.classes.get_mut(class).free += 1;
        }
        if empty {
            self.release_slab(number);
        }
        empty
    }

    #[inline(never)]
    fn free_mixed(&mut self, handle: Handle) {
        let number = handle.slab() as u32;
        let bytes = self.edit_mixed(number, |data| mixed_slab::remove(data, handle.cell()));
        self.mixed_cells[coarse_number(bytes)] -= 1;
    }

    /// The bytes of a used cell.
    #[inline]
    pub fn cell(&self, handle: Handle) -> &[u8] {
        self.slabs[handle.slab()].cell(handle.cell())
    }

    /// The bytes of a cell whose handle may be stale. The cell may hold another entry by now;
    /// `None` if it is free.
    #[inline]
    pub fn peek(&self, handle: Handle) -> Option<&[u8]> {
        let cell = self.slabs.get(handle.slab())?.cell(handle.cell());
        is_used(cell).then_some(cell)
    }

    /// As [`Arena::peek`], for writing.
    #[inline(always)]
    pub(crate) fn peek_mut(&mut self, handle: Handle) -> Option<&mut [u8]> {
        let cell = self.slabs.get_mut(handle.slab())?.cell_mut(handle.cell());
        is_used(cell).then_some(cell)
    }

    /// Prefetches the start of a cell whose handle may be stale. Unlike [`Arena::peek`], it does
    /// not wait for the cell. In a mixed slab, it would have to wait for the cell's place.
    #[inline]
    pub fn prefetch(&self, handle: Handle) {
        let start = |slab: &Slab| handle.cell() * slab.cell_bytes as usize;
        if let Some(first) = self
            .slabs
            .get(handle.slab())
            .and_then(|slab| slab.data.get(start(slab)))
        {
            cpu::prefetch_start(first);
        }
    }

    /// The bytes of a used cell, for writing.
    #[inline]
    pub(crate) fn cell_mut(&mut self, handle: Handle) -> &mut [u8] {
        self.slabs[handle.slab()].cell_mut(handle.cell())
    }

    /// Upper bound of the slab numbers.
    pub(crate) fn slab_count(&self) -> usize {
        self.slabs.len()
    }

    /// Number of the size classes that ever had a slab.
    pub(crate) fn used_classes(&self) -> usize {
        self.classes.used.len()
    }

    /// Finds the sparsest of up to `looked_at` slabs of the nth used class, starting at a position
    /// given by `turn`. Returns its number, its used cells and its ever used cells. Considers only
    /// slabs whose entries fit into free cells elsewhere, and slabs so sparse that smaller new ones
    /// would save memory.
    pub(crate) fn sparsest(
        &self,
        nth: usize,
        turn: usize,
        looked_at: usize,
    ) -> Option<(usize, usize, usize)> {
        let class = self.classes.used.get(nth).filter(|class| class.free > 0)?;
        (0..looked_at.min(class.partial.len()))
            .map(|step| class.partial[(turn + step) % class.partial.len()] as usize)
            .filter(|&number| self.can_be_emptied(&self.slabs[number]))
            .map(|number| {
                (
                    number,
                    self.slabs[number].live as usize,
                    self.slabs[number].bump as usize,
                )
            })
            .min_by_key(|&(_, live, cells)| live * 1024 / cells)
    }

    fn can_be_emptied(&self, slab: &Slab) -> bool {
        let class = slab.class as usize;
        if class == MIXED {
            return false;
        }

        let live = slab.live as usize;
        // Half of the touched memory is free, so new slabs, which are small, would suffice.
        let sparse = live * 2 < slab.bump as usize;
        // The slab is still being filled, and its untouched cells take no memory.
        if !sparse && slab.bump < slab.cells {
            return false;
        }

        let free = self.classes.get(class).map_or(0, |class| class.free);
        // `free` includes the free cells of this slab. So the other slabs then have room for all of
        // its entries.
        if free >= slab.cells as usize || (sparse && slab.touched_bytes() > 2 * SLAB_BYTES_MIN) {
            return true;
        }

        let holes = larger_classes(class, slab.cell_bytes as usize)
            .filter_map(|class| self.classes.get(class))
            .filter(|class| {
                class
                    .partial
                    .last()
                    .is_some_and(|&number| self.slabs[number as usize].has_freed_cell())
            });
        free + holes.map(|class| class.free).sum::<usize>() >= slab.cells as usize
    }

    /// Allocates the slabs anew that lie in sparse slabs of the general allocator, as mixed and
    /// small ones may. No handle changes.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.items(&mut self.slabs, |slab, relocator| {
            relocator.vec(&mut slab.data)
        })
    }

    /// Retires a slab: it leaves its class's list, so that no new entry is stored there while it is
    /// being emptied.
    pub fn retire(&mut self, slab: usize) {
        if self.slabs[slab].partial_index != NOT_PARTIAL {
            self.leave_partial(slab as u32);
        }
    }

    /// Returns a retired slab to use if it was not emptied.
    pub(crate) fn unretire(&mut self, slab: usize) {
        let own = &self.slabs[slab];
        // The slab may have been released, and its number may belong to a new slab by now.
        if own.is_allocated() && own.partial_index == NOT_PARTIAL && !own.is_full() {
            self.enter_partial(slab as u32);
        }
    }

    /// A random used cell of one of a few random slabs, which count by their used cells. `None` if
    /// these are empty.
    pub fn sample(&self, rng: &mut Rng) -> Option<Handle> {
        const SLABS_DRAWN: usize = 8;
        let mut chosen = None;
        let mut seen = 0;
        for _ in 0..SLABS_DRAWN.min(self.slabs.len() * 2) {
            let slab = rng.below(self.slabs.len() as u64) as usize;
            let live = u64::from(self.slabs[slab].live);
            seen += live;
            if live > 0 && rng.below(seen) < live {
                chosen = Some(slab);
            }
        }
        let slab = chosen?;
        let from = rng.below(u64::from(self.slabs[slab].bump)) as usize;
        self.used_cells(slab, from)
            .chain(self.used_cells(slab, 0))
            .next()
    }

    /// The used cells of `slab` from cell number `from` on, ascending.
    pub(crate) fn used_cells(&self, slab: usize, from: usize) -> impl Iterator<Item = Handle> + '_ {
        let own = &self.slabs[slab];
        (from..own.bump as usize)
            .filter(move |&cell| is_used(own.cell(cell)))
            .map(move |cell| Handle::new(slab as u32, cell as u16))
    }

    /// Number of the cells of a slab, used or not.
    pub(crate) fn slab_cells(&self, slab: usize) -> usize {
        self.slabs[slab].cells.into()
    }

    /// Shows the cells of `slab` with these numbers to `visit`, as far as they have bytes. Free
    /// ones may be among them. They are prefetched together.
    #[inline]
    pub(crate) fn visit_cells(
        &self,
        slab: usize,
        numbers: Range<usize>,
        mut visit: impl FnMut(Handle, &[u8]),
    ) {
        let own = &self.slabs[slab];
        if own.is_mixed() {
            return self.visit_mixed_cells(slab, numbers, &mut visit);
        }

        // This lets the compiler drop the bounds checks within a header.
        let cell_bytes = usize::from(own.cell_bytes).max(CELL_BYTES_MIN);
        let end = own.data.len().min(numbers.end * cell_bytes);
        let cells = own.data[numbers.start * cell_bytes..end].chunks_exact(cell_bytes);
        for cell in cells.clone() {
            cpu::prefetch_start(&cell[0]);
        }
        for (number, cell) in numbers.zip(cells) {
            visit(Handle::new(slab as u32, number as u16), cell);
        }
    }

    #[inline]
    fn visit_mixed_cells(
        &self,
        slab: usize,
        numbers: Range<usize>,
        visit: &mut impl FnMut(Handle, &[u8]),
    ) {
        let data = &self.slabs[slab].data;
        let cells = numbers
            .map(|number| (number, &data[mixed_slab::range(data, number)]))
            .filter(|(_, cell)| !cell.is_empty());
        for (_, cell) in cells.clone() {
            cpu::prefetch_start(&cell[0]);
        }
        for (number, cell) in cells {
            visit(Handle::new(slab as u32, number as u16), cell);
        }
    }

    /// Adds a slab of at least `bytes_min` to a class other than [`MIXED`].
    fn add_slab(&mut self, class: usize, bytes_min: usize) -> Result<u32, ArenaFull> {
        let cell_bytes = class_bytes(class);
        let held = self.classes.bytes(class);
        let share = (held / CLASS_SHARE).min(LARGE_SLAB_BYTES.max(held / LARGE_SLAB_SHARE));
        // A handle has only `CELL_BITS` for the number of a cell.
        let most = SLAB_BYTES.min(cell_bytes << CELL_BITS);
        let slab_bytes = slab_bytes_for(cell_bytes, most.min(1 << share.max(bytes_min).ilog2()));

        let number = self.insert_slab(Slab {
            data: Vec::with_capacity(slab_bytes),
            cell_bytes: cell_bytes as u16,
            class: class as u16,
            cells: (slab_bytes / cell_bytes) as u16,
            live: 0,
            bump: 0,
            free: NO_CELL,
            partial_index: NOT_PARTIAL,
        })?;
        self.classes.get_mut(class).bytes += slab_bytes;
        Ok(number)
    }

    fn add_mixed_slab(&mut self) -> Result<u32, ArenaFull> {
        let number = self.insert_slab(Slab {
            data: mixed_slab::empty(),
            cell_bytes: MIXED_CELL_BYTES,
            class: MIXED as u16,
            cells: mixed_slab::CELLS as u16,
            live: 0,
            bump: mixed_slab::CELLS as u16,
            free: NO_CELL,
            partial_index: NOT_PARTIAL,
        })?;

        let bytes = self.slabs[number as usize].touched_bytes();
        self.touched_bytes += bytes;
        self.live_bytes += bytes;
        Ok(number)
    }

    /// Gives a new slab its number, and lists it in its class.
    fn insert_slab(&mut self, slab: Slab) -> Result<u32, ArenaFull> {
        let number = match self.vacant.pop() {
            Some(number) => {
                self.slabs[number as usize] = slab;
                number
            }
            None if self.slabs.len() < SLABS_MAX => {
                self.slabs.push(slab);
                self.slabs.len() as u32 - 1
            }
            None => return Err(ArenaFull),
        };
        self.enter_partial(number);
        Ok(number)
    }

    fn release_slab(&mut self, number: u32) {
        if self.slabs[number as usize].partial_index != NOT_PARTIAL {
            self.leave_partial(number);
        }
        let slab = &mut self.slabs[number as usize];
        self.touched_bytes -= slab.touched_bytes();
        if slab.is_mixed() {
            self.live_bytes -= slab.touched_bytes();
        } else {
            self.classes.get_mut(slab.class as usize).bytes -= slab.data.capacity();
        }
        slab.data = Vec::new();
        slab.bump = 0;
        slab.free = NO_CELL;
        self.vacant.push(number);
    }

    fn enter_partial(&mut self, number: u32) {
        let slab = &mut self.slabs[number as usize];
        let class = self.classes.get_mut(slab.class as usize);
        slab.partial_index = class.partial.len() as u32;
        class.partial.push(number);
        class.free += slab.free_cells();
    }

    fn leave_partial(&mut self, number: u32) {
        let slab = &mut self.slabs[number as usize];
        let at = std::mem::replace(&mut slab.partial_index, NOT_PARTIAL) as usize;
        let class = self.classes.get_mut(slab.class as usize);
        class.free -= slab.free_cells();
        class.partial.swap_remove(at);
        if let Some(&moved) = class.partial.get(at) {
            self.slabs[moved as usize].partial_index = at as u32;
        }
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub fn validate(&self, retired: Option<usize>) {
        let mut live = 0;
        let mut live_bytes = 0;
        let mut touched = 0;
        let mut mixed_cells = vec![0; self.mixed_cells.len()];

        for (number, slab) in self
            .slabs
            .iter()
            .enumerate()
            .filter(|(_, slab)| slab.is_allocated())
        {
            let used = self.used_cells(number, 0).count();
            assert_eq!(used, slab.live as usize);
            assert!(used > 0, "an empty slab keeps its memory");
            assert!(
                retired == Some(number) || slab.is_full() == (slab.partial_index == NOT_PARTIAL)
            );
            assert!(slab.data.capacity() <= SLAB_BYTES && slab.bump <= slab.cells);

            live += used;
            if slab.is_mixed() {
                assert_eq!(slab.data.capacity(), size_class(slab.data.len()));
                for handle in self.used_cells(number, 0) {
                    mixed_cells[coarse_number(self.cell(handle).len())] += 1;
                }
                live_bytes += slab.touched_bytes();
            } else {
                live_bytes += used * slab.cell_bytes as usize;
            }
            touched += slab.touched_bytes();
        }

        assert_eq!(
            (live, live_bytes, touched),
            (self.live_count, self.live_bytes, self.touched_bytes)
        );
        assert_eq!(mixed_cells, self.mixed_cells);

        for (number, class) in
            (0..CLASS_COUNT).filter_map(|number| Some((number, self.classes.get(number)?)))
        {
            let mut free = 0;
            for (at, &slab) in class.partial.iter().enumerate() {
                let slab = &self.slabs[slab as usize];
                assert_eq!(
                    (slab.class as usize, slab.partial_index as usize),
                    (number, at)
                );
                free += slab.free_cells();
            }
            assert_eq!(free, class.free);

            let own = |slab: &&Slab| slab.class as usize == number && !slab.is_mixed();
            let bytes: usize = self
                .slabs
                .iter()
                .filter(own)
                .map(|slab| slab.data.capacity())
                .sum();
            assert_eq!(bytes, class.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Arena, CELL_BYTES_MAX, CLASS_COUNT, MIXED, SLAB_BYTES, class_bytes, class_of, is_good_fit,
    };
    use larder_base::rng::Rng;

    #[test]
    fn size_classes_cover_every_size_with_little_waste() {
        for bytes in 1..=CELL_BYTES_MAX {
            let class = class_of(bytes);
            assert!(class != MIXED && class < CLASS_COUNT);
            let slack = class_bytes(class) - bytes;
            let share = if bytes > 4096 { 16 } else { 128 };
            assert!(
                bytes <= 16 || slack == 0 || slack * share <= bytes,
                "{bytes} wastes {slack}"
            );
            assert!(
                class == 1 || class_bytes(class - 1) < bytes,
                "{bytes} would fit a smaller class"
            );
        }
    }

    /// A server has hundreds of such arenas if it has many shards and databases.
    #[test]
    fn few_entries_of_many_sizes_take_little_more_than_their_bytes() {
        let mut arena = Arena::default();
        let mut rng = Rng::seeded(7);
        let mut held = Vec::new();
        for _ in 0..10_000 {
            let most = 64 << rng.below(8);
            let bytes = 16 + rng.below(most) as usize;
            let handle = arena.allocate(bytes).unwrap();
            arena.cell_mut(handle).fill(1);
            held.push((handle, bytes));
            if held.len() > 400 {
                let (handle, _) = held.swap_remove(rng.below(400) as usize);
                arena.free(handle);
            }
        }

        arena.validate(None);
        let bytes: usize = held.iter().map(|(_, bytes)| bytes).sum();
        let touched = arena.touched_bytes();
        assert!(touched < bytes + bytes / 16, "{touched} for {bytes}");
    }

    #[test]
    fn random_operations_keep_the_counts() {
        let mut arena = Arena::default();
        let mut rng = Rng::seeded(7);
        let mut held = Vec::new();
        for step in 0..20_000 {
            if rng.below(if step < 10_000 { 3 } else { 1 } + 1) > 0 || held.is_empty() {
                let bytes = 1 + rng.below(if step % 2 == 0 {
                    CELL_BYTES_MAX as u64
                } else {
                    60
                }) as usize;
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
        assert!(arena.slab_count() * SLAB_BYTES > 0);
    }
}
