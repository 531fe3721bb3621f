//! Hash table for sets, large hashes and sorted sets. It grows and shrinks in small steps, so no
//! call stalls.
//!
//! It uses extendible hashing: a directory over the first bits of the hash points to buckets of at
//! most [`BUCKET_MAX`] elements. A full bucket splits, and two small neighbours merge. No call
//! moves more than the elements of one bucket, except that doubling copies the directory (4 bytes
//! for about 250 elements).
//!
//! Overhead is about 5 bytes per element at any size. Open addressing would waste up to the size of
//! the elements themselves. A table of one bucket has no directory.
//!
//! The table neither hashes nor compares. Callers pass the hash, an equality test and, where
//! elements may move, the hash function. Hashes must be uniform in all 64 bits, as those of
//! [`element_hash`] are.

use std::sync::OnceLock;

use ahash::RandomState;

use crate::cpu;
use crate::memory::size_class::size_class;
pub use crate::value::hash_table::bucket::BUCKET_MAX;
use crate::value::hash_table::bucket::{TableBucket, pick};
use crate::value::hash_table::directory::TableDirectory;
use crate::value::relocator::{Paused, Relocator};
use larder_base::rng::Rng;

/// Bits of the hash in the cursor of a scan. Clients get it with further bits, which must fit into
/// a double.
pub const CURSOR_BITS: u32 = 37;

/// Hashes a member or field. The seed is random for each process, so clients cannot construct
/// collisions.
#[inline]
pub fn element_hash(bytes: &[u8]) -> u64 {
    static SEEDS: OnceLock<RandomState> = OnceLock::new();
    SEEDS.get_or_init(RandomState::new).hash_one(bytes)
}

/// A hash table that grows by splitting buckets, so that no insertion moves all elements.
#[derive(Clone, Debug)]
pub(crate) struct ElementTable<T> {
    /// The only bucket; empty if there is a directory.
    single: TableBucket<T>,
    /// Present from the second bucket on.
    directory: Option<Box<TableDirectory<T>>>,
}

impl<T> Default for ElementTable<T> {
    /// Creates an empty table without allocating.
    fn default() -> Self {
        Self {
            single: TableBucket::new(0, 0),
            directory: None,
        }
    }
}

impl<T> ElementTable<T> {
    /// Number of elements.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.directory
            .as_ref()
            .map_or(self.single.items.len(), |directory| directory.len())
    }

    /// Whether the table has no elements.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap memory of the table, without what its elements own.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.directory {
            None => self.single.heap_bytes(),
            Some(directory) => size_class(size_of::<TableDirectory<T>>()) + directory.heap_bytes(),
        }
    }

    /// Prefetches one more level on the path to the element with this hash. Call it with `step` 0,
    /// 1, … until it returns false.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64, step: usize) -> bool {
        match (&self.directory, step) {
            (None, step) => self.single.prefetch(hash, step),
            (Some(directory), 0) => {
                cpu::prefetch_value(&**directory);
                true
            }
            (Some(directory), step) => directory.prefetch(hash, step - 1),
        }
    }

    /// Finds the element with this hash for which `eq` holds.
    #[inline]
    pub(crate) fn get(&self, hash: u64, eq: impl Fn(&T) -> bool) -> Option<&T> {
        match &self.directory {
            None => self.single.items.get(self.single.find(hash, &eq)?.1),
            Some(directory) => directory.get(hash, eq),
        }
    }

    /// Like [`get`](Self::get), but mutable. The hash of the element must not change.
    #[inline]
    pub(crate) fn get_mut(&mut self, hash: u64, eq: impl Fn(&T) -> bool) -> Option<&mut T> {
        match &mut self.directory {
            None => {
                let (_, position) = self.single.find(hash, &eq)?;
                self.single.items.get_mut(position)
            }
            Some(directory) => directory.get_mut(hash, eq),
        }
    }

    /// Adds an element, which must not exist yet.
    pub(crate) fn insert(&mut self, hash: u64, item: T, hasher: impl Fn(&T) -> u64) {
        match &mut self.directory {
            None if self.single.items.len() < BUCKET_MAX => {
                self.single.push(hash, item, &hasher);
            }
            None => {
                let only = std::mem::replace(&mut self.single, TableBucket::new(0, 0));
                self.directory
                    .insert(Box::new(TableDirectory::of(only)))
                    .insert(hash, item, hasher);
            }
            Some(directory) => directory.insert(hash, item, hasher),
        }
    }

    /// Removes and returns the element with this hash for which `eq` holds.
    pub(crate) fn remove(
        &mut self,
        hash: u64,
        eq: impl Fn(&T) -> bool,
        hasher: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let Some(directory) = &mut self.directory else {
            let (slot, position) = self.single.find(hash, &eq)?;
            let (item, _) = self.single.take(slot, position, &hasher);
            if self.single.items.is_empty() {
                self.clear();
            }
            return Some(item);
        };

        let item = directory.remove(hash, eq, hasher);
        if directory.len() == 0 {
            self.clear();
        } else if let Some(only) = directory.take_single() {
            *self = Self {
                single: only,
                directory: None,
            };
        }
        item
    }

    /// All elements in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.single
            .items
            .iter()
            .chain(self.directory.iter().flat_map(|directory| directory.iter()))
    }

    /// Removes all elements and frees all memory.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Picks a random element. Probabilities are equal, unless the table has just lost almost all
    /// elements.
    pub(crate) fn random(&self, rng: &mut Rng) -> Option<&T> {
        match &self.directory {
            None => pick(&self.single.items, rng),
            Some(directory) => directory.random(rng),
        }
    }

    /// One step of a SCAN iteration in the order of hashes. Calls `emit` for `count` elements from
    /// `cursor` on (0 at the start), or for all that are left, and returns the next cursor, 0 at
    /// the end. Only elements whose hashes are almost equal exceed `count`.
    ///
    /// An element that stays in the table during the whole iteration is emitted exactly once, even
    /// if the table is resized.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        hasher: impl Fn(&T) -> u64,
        mut emit: impl FnMut(&T),
    ) -> u64 {
        const SPACE: u64 = 1 << CURSOR_BITS;
        let overflow = self
            .directory
            .as_deref()
            .map_or(&[][..], TableDirectory::overflow);
        let place = |item: &T| hasher(item) >> (u64::BITS - CURSOR_BITS);

        let mut at = cursor;
        let mut left = count.max(1);
        while at < SPACE && left > 0 {
            let Some(bucket) = self.bucket_of(at << (u64::BITS - CURSOR_BITS)) else {
                break;
            };
            let width = SPACE >> bucket.depth;
            let start = u64::from(bucket.prefix) * width;
            let end = start + width;

            if at == start && overflow.is_empty() && bucket.items.len() <= left {
                for item in &bucket.items {
                    emit(item);
                }
                left -= bucket.items.len();
                at = end;
                continue;
            }

            let items = || bucket.items.iter().chain(overflow);
            let mut places: Vec<u64> = items()
                .map(place)
                .filter(|place| (at..end).contains(place))
                .collect();
            // A cursor cannot separate elements with the same place, so the step ends behind all
            // that share the place of the last wanted one.
            let stop = if places.len() > left {
                *places.select_nth_unstable(left - 1).1 + 1
            } else {
                end
            };

            for item in items().filter(|item| (at..stop).contains(&place(item))) {
                emit(item);
            }
            left = left.saturating_sub(places.len());
            at = stop;
        }
        if at < SPACE { at } else { 0 }
    }

    #[inline]
    fn bucket_of(&self, hash: u64) -> Option<&TableBucket<T>> {
        match &self.directory {
            None => Some(&self.single),
            Some(directory) => directory.bucket_of(hash),
        }
    }

    /// Moves the allocations to new memory. `visit` moves those of an element.
    pub(crate) fn relocate(
        &mut self,
        relocator: &mut Relocator<'_>,
        visit: impl Fn(&mut T, &mut Relocator<'_>) + Copy,
    ) -> Result<(), Paused> {
        let Some(directory) = &mut self.directory else {
            return self.single.relocate(relocator, visit);
        };
        relocator.boxed(directory, || {
            Box::new(TableDirectory::of(TableBucket::new(0, 0)))
        });
        directory.relocate(relocator, visit)
    }

    /// Recounts all sums.
    #[cfg(test)]
    pub(crate) fn validate(&self, hasher: impl Fn(&T) -> u64) {
        self.single.validate(&hasher);
        if let Some(directory) = &self.directory {
            assert!(self.single.items.is_empty() && self.single.heap_bytes() == 0);
            directory.validate(hasher);
        }
    }
}

mod bucket;
mod directory;
#[cfg(test)]
mod tests;
