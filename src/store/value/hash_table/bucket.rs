//! A bucket of the hash table: the elements of one range of hashes in a dense array, with a compact
//! index.
//!
//! The index takes two bytes per slot: seven bits of the hash and nine bits of position. Up to four
//! elements have no index and are searched linearly.
//!
//! A bucket holds at most [`BUCKET_MAX`] elements; callers check this before [`TableBucket::push`].

use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::relocator::{Paused, Relocator};
use larder_base::rng::Rng;

/// Most elements of a bucket: positions take nine bits, and `VACANT` reserves one value.
pub const BUCKET_MAX: usize = 511;
/// Smaller allocations are never shrunk.
const SHRINK_MIN: usize = 16;
/// Most elements without an index.
const UNINDEXED_MAX: usize = 4;

const POSITION_BITS: u32 = 9;
const POSITION_MASK: u16 = (1 << POSITION_BITS) - 1;
/// An index slot without an element.
const VACANT: u16 = u16::MAX;

/// Allocates an index for `elements`, at least a quarter of its slots vacant. Empty for
/// [`UNINDEXED_MAX`] or fewer.
fn new_index(elements: usize) -> Box<[u16]> {
    if elements <= UNINDEXED_MAX {
        return Box::default();
    }
    vec![VACANT; (elements * 4).div_ceil(3).next_power_of_two()].into_boxed_slice()
}

#[derive(Clone, Debug)]
pub(super) struct TableBucket<T> {
    pub(super) items: Vec<T>,
    /// Each slot holds a tag of the hash and a position in `items`. Linear probing starts at the
    /// lowest bits of the hash. Empty only with at most [`UNINDEXED_MAX`] elements.
    index: Box<[u16]>,
    /// First `depth` bits of the hashes of all elements.
    pub(super) prefix: u32,
    pub(super) depth: u8,
}

impl<T> TableBucket<T> {
    pub(super) fn new(prefix: u32, depth: u8) -> Self {
        Self {
            items: Vec::new(),
            index: Box::default(),
            prefix,
            depth,
        }
    }

    /// Creates a bucket with capacity for `elements`.
    pub(super) fn with_room(prefix: u32, depth: u8, elements: usize) -> Self {
        let mut bucket = Self::new(prefix, depth);
        if elements > 0 {
            bucket.items.reserve_exact(capacity_for::<T>(elements));
            bucket.index = new_index(elements);
        }
        bucket
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        size_class(self.items.capacity() * size_of::<T>()) + size_class(size_of_val(&*self.index))
    }

    /// See [`super::ElementTable::prefetch`].
    #[inline]
    pub(super) fn prefetch(&self, hash: u64, step: usize) -> bool {
        let mask = self.index.len().wrapping_sub(1);
        let home = hash as usize & mask;
        if step == 0 {
            if let Some(slot) = self.index.get(home) {
                cpu::prefetch_start(slot);
            }
            return true;
        }
        let behind = self.index.get(home..).unwrap_or_default();
        let likely = behind
            .iter()
            .take_while(|entry| **entry != VACANT)
            .find(|entry| **entry >> POSITION_BITS == tag(hash))
            .map_or(0, |entry| usize::from(entry & POSITION_MASK));
        if let Some(item) = self.items.get(likely) {
            cpu::prefetch_value(item);
        }
        false
    }

    /// Returns index slot and position of an element.
    #[inline]
    pub(super) fn find(&self, hash: u64, eq: &impl Fn(&T) -> bool) -> Option<(usize, usize)> {
        if self.index.is_empty() {
            return self.items.iter().position(eq).map(|position| (0, position));
        }
        let mask = self.index.len() - 1;
        let mut slot = hash as usize & mask;
        loop {
            let entry = *self.index.get(slot)?;
            if entry == VACANT {
                return None;
            }
            let position = usize::from(entry & POSITION_MASK);
            if entry >> POSITION_BITS == tag(hash) && self.items.get(position).is_some_and(eq) {
                return Some((slot, position));
            }
            slot = (slot + 1) & mask;
        }
    }

    /// Adds an element and returns the heap bytes allocated for it. The bucket must hold fewer than
    /// [`BUCKET_MAX`].
    #[inline]
    pub(super) fn push(&mut self, hash: u64, item: T, hasher: &impl Fn(&T) -> u64) -> usize {
        let len = self.items.len() + 1;
        let has_room = self.is_indexed_for(len) && len <= self.items.capacity();
        let added = if has_room { 0 } else { self.grow(len, hasher) };
        self.link(hash, len - 1);
        self.items.push(item);
        added
    }

    /// Whether the present index is large enough for `len` elements.
    #[inline]
    fn is_indexed_for(&self, len: usize) -> bool {
        len * 4 <= self.index.len() * 3 || (self.index.is_empty() && len <= UNINDEXED_MAX)
    }

    /// Grows index and array for `len` elements. Returns the heap bytes allocated.
    fn grow(&mut self, len: usize, hasher: &impl Fn(&T) -> u64) -> usize {
        let before = self.heap_bytes();
        if !self.is_indexed_for(len) {
            self.reindex(len, hasher);
        }
        if len > self.items.capacity() {
            self.items
                .reserve_exact(capacity_for::<T>(len + len / 8) - self.items.len());
        }
        self.heap_bytes() - before
    }

    /// Enters an element's position into the index, which must have a vacant slot.
    fn link(&mut self, hash: u64, position: usize) {
        let mask = self.index.len().wrapping_sub(1);
        let mut slot = hash as usize & mask;
        while let Some(entry) = self.index.get_mut(slot) {
            if *entry == VACANT {
                *entry = tag(hash) << POSITION_BITS | position as u16;
                return;
            }
            slot = (slot + 1) & mask;
        }
    }

    /// Rebuilds the index for `elements`, which must be at least the present number.
    fn reindex(&mut self, elements: usize, hasher: &impl Fn(&T) -> u64) {
        self.index = new_index(elements);
        for position in 0..self.items.len() {
            self.link(hasher(&self.items[position]), position);
        }
    }

    /// Removes the element at an index slot and position. Returns it and the heap bytes freed.
    pub(super) fn take(
        &mut self,
        slot: usize,
        position: usize,
        hasher: &impl Fn(&T) -> u64,
    ) -> (T, usize) {
        if !self.index.is_empty() {
            self.unlink(slot, hasher);
        }
        let item = self.items.swap_remove(position);
        if let Some(moved) = self.items.get(position) {
            let mask = self.index.len().wrapping_sub(1);
            let old = self.items.len() as u16;
            let mut slot = hasher(moved) as usize & mask;
            while let Some(entry) = self.index.get_mut(slot) {
                if *entry & POSITION_MASK == old {
                    *entry = *entry & !POSITION_MASK | position as u16;
                    break;
                }
                slot = (slot + 1) & mask;
            }
        }
        let len = self.items.len();
        if len * 4 >= self.items.capacity() || self.items.capacity() < SHRINK_MIN {
            return (item, 0);
        }
        let before = self.heap_bytes();
        self.items.shrink_to(capacity_for::<T>(len + len / 2 + 1));
        self.reindex(len + len / 2 + 1, hasher);
        // The new index may be as large as the old one if that had shrunk before, but never larger.
        (item, before.saturating_sub(self.heap_bytes()))
    }

    /// Vacates an index slot and moves later entries up, so that linear probing still finds them.
    fn unlink(&mut self, slot: usize, hasher: &impl Fn(&T) -> u64) {
        let mask = self.index.len().wrapping_sub(1);
        let mut hole = slot;
        let mut at = (slot + 1) & mask;
        while let Some(&entry) = self.index.get(at).filter(|entry| **entry != VACANT) {
            let item = self.items.get(usize::from(entry & POSITION_MASK));
            let home = item.map_or(at, |item| hasher(item) as usize & mask);
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(hole) & mask {
                self.index[hole] = entry;
                hole = at;
            }
            at = (at + 1) & mask;
        }
        self.index[hole] = VACANT;
    }

    /// Moves the allocations to new memory. `visit` moves those of an element.
    pub(super) fn relocate(
        &mut self,
        relocator: &mut Relocator<'_>,
        visit: impl Fn(&mut T, &mut Relocator<'_>) + Copy,
    ) -> Result<(), Paused> {
        relocator.slice(&mut self.index);
        relocator.items(&mut self.items, visit)
    }

    /// Checks that the index finds every element.
    #[cfg(test)]
    pub(super) fn validate(&self, hasher: &impl Fn(&T) -> u64) {
        let indexed = self.index.iter().filter(|&&slot| slot != VACANT).count();
        assert!(
            indexed == self.items.len()
                || self.index.is_empty() && self.items.len() <= UNINDEXED_MAX
        );
        for (position, item) in self.items.iter().enumerate() {
            let found = self.find(hasher(item), &|other| std::ptr::eq(other, item));
            assert_eq!(found.map(|(_, position)| position), Some(position));
        }
    }
}

/// Picks one of the items, with equal probabilities.
pub(super) fn pick<'a, T>(items: &'a [T], rng: &mut Rng) -> Option<&'a T> {
    items.get(rng.below(items.len() as u64) as usize)
}

/// Seven bits of the hash that select neither a bucket nor an index slot.
#[inline]
fn tag(hash: u64) -> u16 {
    (hash >> 16) as u16 & 0x7f
}

/// Capacity of the size class that fits `elements`, at most [`BUCKET_MAX`].
fn capacity_for<T>(elements: usize) -> usize {
    let bytes = size_class(elements.max(1) * size_of::<T>());
    (bytes / size_of::<T>().max(1))
        .min(BUCKET_MAX)
        .max(elements.min(BUCKET_MAX))
}
