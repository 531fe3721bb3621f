//! A hash table of several buckets: the directory that finds them, and how they split and merge.
//!
//! Invariants:
//! - `directory` has `2^depth` entries, or none at depth 0.
//! - A hash belongs to the bucket whose `prefix` equals the first bits of the hash.
//! - `overflow` holds the elements that no allowed split can separate. It is empty unless hundreds
//!   of hashes share their first bits.

use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::hash_table::bucket::{BUCKET_MAX, TableBucket, pick};
use crate::value::relocator::{Paused, Relocator};
use larder_base::rng::Rng;

/// Two neighbours merge if they hold at most this many elements together.
const MERGE_MAX: usize = BUCKET_MAX / 2;
/// Buckets per allocation.
const PAGE_BUCKETS: usize = 512;
/// Most entries of the directory for each element. Beyond that an element goes to `overflow`, so
/// that colliding hashes cannot inflate the directory. The bound is generous, because the elements
/// that a scan of a larger table returns are neighbours, and need its depth from the start.
const NUMBERS_PER_ELEMENT: usize = 16;
/// Random positions to try before choosing an element of the next bucket that has any.
const RANDOM_TRIES: usize = 128;

/// A hash table of several buckets.
#[derive(Debug)]
pub(super) struct TableDirectory<T> {
    /// [`PAGE_BUCKETS`] each, except the last.
    pages: Vec<Vec<TableBucket<T>>>,
    /// Bucket numbers by the first `depth` bits of the hash.
    directory: Vec<u32>,
    overflow: Vec<T>,
    depth: u32,
    /// Buckets whose depth equals that of the directory. The directory is halved when there are
    /// none.
    deepest_buckets: usize,
    buckets: usize,
    len: usize,
    /// Heap memory of the buckets.
    bucket_bytes: usize,
    /// All other heap memory; recounted when it changes, which is rare.
    overhead_bytes: usize,
}

impl<T: Clone> Clone for TableDirectory<T> {
    /// Copies the table without spare capacity.
    fn clone(&self) -> Self {
        let copy = |page: &Vec<TableBucket<T>>| {
            let mut copied = Vec::with_capacity(page.capacity());
            copied.extend(page.iter().cloned());
            copied
        };
        let pages: Vec<Vec<TableBucket<T>>> = self.pages.iter().map(copy).collect();
        let bucket_bytes = pages.iter().flatten().map(TableBucket::heap_bytes).sum();
        let directory = self.directory.clone();
        let overflow = self.overflow.clone();
        let mut copied = Self {
            pages,
            directory,
            overflow,
            bucket_bytes,
            ..*self
        };
        copied.recount_overhead();
        copied
    }
}

impl<T> TableDirectory<T> {
    /// Creates a table from its first bucket, which covers all hashes.
    pub(super) fn of(bucket: TableBucket<T>) -> Self {
        let mut table = Self {
            pages: Vec::new(),
            directory: Vec::new(),
            overflow: Vec::new(),
            depth: 0,
            deepest_buckets: 0,
            buckets: 0,
            len: bucket.items.len(),
            bucket_bytes: 0,
            overhead_bytes: 0,
        };
        table.push_bucket(bucket);
        table.recount_overhead();
        table
    }

    /// Removes and returns the only bucket, if there is one only and no overflow.
    pub(super) fn take_single(&mut self) -> Option<TableBucket<T>> {
        if self.buckets > 1 || !self.overflow.is_empty() {
            None
        } else {
            self.take_bucket(0)
        }
    }

    /// The bucket that a hash belongs to.
    #[inline]
    pub(super) fn bucket_of(&self, hash: u64) -> Option<&TableBucket<T>> {
        self.bucket(self.number(hash))
    }

    /// Elements that no allowed split can separate.
    pub(super) fn overflow(&self) -> &[T] {
        &self.overflow
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Heap memory of the table, without what its elements own.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.bucket_bytes + self.overhead_bytes
    }

    fn recount_overhead(&mut self) {
        self.overhead_bytes = self.measure_overhead();
    }

    fn measure_overhead(&self) -> usize {
        let page =
            |page: &Vec<TableBucket<T>>| size_class(page.capacity() * size_of::<TableBucket<T>>());
        let full = size_class(PAGE_BUCKETS * size_of::<TableBucket<T>>());
        self.pages.last().map_or(0, page)
            + self.pages.len().saturating_sub(1) * full
            + size_class(self.pages.capacity() * size_of::<Vec<TableBucket<T>>>())
            + size_class(self.directory.capacity() * size_of::<u32>())
            + size_class(self.overflow.capacity() * size_of::<T>())
    }

    /// See [`super::ElementTable::prefetch`].
    #[inline]
    pub(super) fn prefetch(&self, hash: u64, step: usize) -> bool {
        let Some(bucket) = self.bucket_of(hash) else {
            return false;
        };
        match step {
            0 => {
                cpu::prefetch_value(bucket);
                true
            }
            step => bucket.prefetch(hash, step - 1),
        }
    }

    /// Finds the element with this hash for which `eq` holds.
    #[inline]
    pub(super) fn get(&self, hash: u64, eq: impl Fn(&T) -> bool) -> Option<&T> {
        let bucket = self.bucket(self.number(hash))?;
        match bucket.find(hash, &eq) {
            Some((_, position)) => bucket.items.get(position),
            None => self.overflow.iter().find(|item| eq(item)),
        }
    }

    /// Like [`get`](Self::get), but mutable. The hash of the element must not change.
    #[inline]
    pub(super) fn get_mut(&mut self, hash: u64, eq: impl Fn(&T) -> bool) -> Option<&mut T> {
        let number = self.number(hash);
        let bucket = self
            .pages
            .get_mut(number / PAGE_BUCKETS)?
            .get_mut(number % PAGE_BUCKETS)?;
        match bucket.find(hash, &eq) {
            Some((_, position)) => bucket.items.get_mut(position),
            None => self.overflow.iter_mut().find(|item| eq(item)),
        }
    }

    /// Adds an element, which must not exist yet. Splits buckets until it fits, or puts it into
    /// `overflow`.
    pub(super) fn insert(&mut self, hash: u64, item: T, hasher: impl Fn(&T) -> u64) {
        let depth = self.depth;
        self.len += 1;
        self.place(hash, item, &hasher);

        if self.depth > depth {
            for item in std::mem::take(&mut self.overflow) {
                self.place(hasher(&item), item, &hasher);
            }
            self.recount_overhead();
        }
    }

    #[inline]
    fn place(&mut self, hash: u64, item: T, hasher: &impl Fn(&T) -> u64) {
        loop {
            let number = self.number(hash);
            if let Some(bucket) = self.bucket_mut(number)
                && bucket.items.len() < BUCKET_MAX
            {
                self.bucket_bytes += bucket.push(hash, item, hasher);
                return;
            }
            if !self.may_split(hash, hasher) {
                self.overflow.push(item);
                return self.recount_overhead();
            }
            self.split(number, hasher);
            self.recount_overhead();
        }
    }

    /// Removes and returns the element with this hash for which `eq` holds.
    pub(super) fn remove(
        &mut self,
        hash: u64,
        eq: impl Fn(&T) -> bool,
        hasher: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let number = self.number(hash);
        let bucket = self.bucket_mut(number)?;
        let Some((slot, position)) = bucket.find(hash, &eq) else {
            let at = self.overflow.iter().position(&eq)?;
            self.len -= 1;
            return Some(self.overflow.swap_remove(at));
        };
        let (item, given_back) = bucket.take(slot, position, &hasher);
        let left = bucket.items.len();
        self.bucket_bytes -= given_back;
        self.len -= 1;
        if left <= MERGE_MAX / 2 {
            self.merge(number, &hasher);
        }
        Some(item)
    }

    /// All elements in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.pages
            .iter()
            .flatten()
            .flat_map(|bucket| bucket.items.iter())
            .chain(&self.overflow)
    }

    /// Picks a random element. Probabilities are equal, unless the table has just lost almost all
    /// elements.
    pub(super) fn random(&self, rng: &mut Rng) -> Option<&T> {
        if !self.overflow.is_empty() && rng.below(self.len as u64) < self.overflow.len() as u64 {
            return pick(&self.overflow, rng);
        }
        // Buckets have equally many positions, so rejecting vacant ones keeps the probabilities
        // equal.
        for _ in 0..RANDOM_TRIES {
            let bucket = self.bucket(rng.below(self.buckets as u64) as usize)?;
            if let Some(item) = bucket.items.get(rng.below(BUCKET_MAX as u64) as usize) {
                return Some(item);
            }
        }
        let start = rng.below(self.buckets as u64) as usize;
        let mut numbers = (start..self.buckets).chain(0..start);
        let bucket =
            numbers.find_map(|number| self.bucket(number).filter(|it| !it.items.is_empty()))?;
        pick(&bucket.items, rng)
    }

    /// The number of the bucket that a hash belongs to.
    #[inline]
    fn number(&self, hash: u64) -> usize {
        let at = (hash >> 1) >> (u64::BITS - 1 - self.depth);
        self.directory
            .get(at as usize)
            .map_or(0, |&number| number as usize)
    }

    #[inline]
    fn bucket(&self, number: usize) -> Option<&TableBucket<T>> {
        self.pages
            .get(number / PAGE_BUCKETS)?
            .get(number % PAGE_BUCKETS)
    }

    #[inline]
    fn bucket_mut(&mut self, number: usize) -> Option<&mut TableBucket<T>> {
        self.pages
            .get_mut(number / PAGE_BUCKETS)?
            .get_mut(number % PAGE_BUCKETS)
    }

    /// Whether splits within the bound of the directory make room for this hash in its bucket.
    fn may_split(&self, hash: u64, hasher: &impl Fn(&T) -> u64) -> bool {
        let depth_max = (self.len * NUMBERS_PER_ELEMENT).ilog2();
        let is_separable = |item: &T| (hasher(item) ^ hash).leading_zeros() < depth_max;
        self.bucket_of(hash)
            .is_some_and(|bucket| bucket.items.iter().any(is_separable))
    }

    /// Adds a bucket and returns its number.
    fn push_bucket(&mut self, bucket: TableBucket<T>) -> u32 {
        let number = self.buckets;
        if number.is_multiple_of(PAGE_BUCKETS) {
            self.pages.push(Vec::new());
        }
        if let Some(page) = self.pages.last_mut() {
            if page.len() == page.capacity() {
                // The first page grows with the table; later pages get their full size at once.
                page.reserve_exact(if number < PAGE_BUCKETS {
                    page.len().max(1)
                } else {
                    PAGE_BUCKETS
                });
            }
            self.bucket_bytes += bucket.heap_bytes();
            self.deepest_buckets += usize::from(u32::from(bucket.depth) == self.depth);
            page.push(bucket);
            self.buckets += 1;
        }
        number as u32
    }

    /// Removes a bucket. The last bucket takes over its number.
    fn take_bucket(&mut self, number: usize) -> Option<TableBucket<T>> {
        let mut taken = self.pages.last_mut()?.pop()?;
        if self.pages.last().is_some_and(Vec::is_empty) {
            self.pages.pop();
        }
        self.buckets -= 1;
        if number < self.buckets {
            self.redirect(taken.prefix, taken.depth, number as u32);
            std::mem::swap(&mut taken, self.bucket_mut(number)?);
        }
        self.bucket_bytes -= taken.heap_bytes();
        self.deepest_buckets -= usize::from(u32::from(taken.depth) == self.depth);
        Some(taken)
    }

    /// Points all directory entries with this prefix to a bucket.
    fn redirect(&mut self, prefix: u32, depth: u8, number: u32) {
        let bits = self.depth - u32::from(depth);
        let start = (prefix as usize) << bits;
        if let Some(part) = self.directory.get_mut(start..start + (1 << bits)) {
            part.fill(number);
        }
    }

    /// Splits a bucket into two with half its range each.
    fn split(&mut self, number: usize, hasher: &impl Fn(&T) -> u64) {
        let Some(bucket) = self.bucket_mut(number) else {
            return;
        };
        let prefix = bucket.prefix;
        let depth = bucket.depth;
        let before = bucket.heap_bytes();
        let items = std::mem::take(&mut bucket.items);

        if u32::from(depth) == self.depth {
            let numbers = if self.directory.is_empty() {
                &[0][..]
            } else {
                &self.directory[..]
            };
            let mut doubled = Vec::with_capacity(numbers.len() * 2);
            doubled.extend(numbers.iter().flat_map(|&number| [number, number]));
            self.directory = doubled;
            self.depth += 1;
            self.deepest_buckets = 0;
        }

        let bit = |hash: u64| hash << depth >> (u64::BITS - 1);
        let highs = items.iter().filter(|item| bit(hasher(item)) == 1).count();
        let mut low = TableBucket::with_room(prefix << 1, depth + 1, items.len() - highs);
        let mut high = TableBucket::with_room(prefix << 1 | 1, depth + 1, highs);
        for item in items {
            let hash = hasher(&item);
            // `with_room` has allocated both, so `push` adds no heap memory.
            if bit(hash) == 1 {
                high.push(hash, item, hasher)
            } else {
                low.push(hash, item, hasher)
            };
        }

        self.bucket_bytes = self.bucket_bytes + low.heap_bytes() - before;
        self.deepest_buckets += usize::from(u32::from(depth) + 1 == self.depth);
        if let Some(bucket) = self.bucket_mut(number) {
            *bucket = low;
        }
        let number = self.push_bucket(high);
        self.redirect(prefix << 1 | 1, depth + 1, number);
    }

    /// Merges a bucket with its neighbour if both together hold few elements.
    fn merge(&mut self, number: usize, hasher: &impl Fn(&T) -> u64) {
        let Some(bucket) = self.bucket(number).filter(|bucket| bucket.depth > 0) else {
            return;
        };
        let prefix = bucket.prefix;
        let depth = bucket.depth;
        let len = bucket.items.len();
        let at = ((prefix ^ 1) as usize) << (self.depth - u32::from(depth));
        let neighbour = self.directory.get(at).map_or(0, |&number| number as usize);
        let fits =
            |other: &TableBucket<T>| other.depth == depth && other.items.len() + len <= MERGE_MAX;
        if !self.bucket(neighbour).is_some_and(fits) {
            return;
        }

        let Some(other) = self.take_bucket(neighbour) else {
            return;
        };
        // `take_bucket` moved the last bucket, which may be this one.
        let number = if number == self.buckets {
            neighbour
        } else {
            number
        };

        let is_deepest = u32::from(depth) == self.depth;
        let Some(bucket) = self.bucket_mut(number) else {
            return;
        };
        let mut added = 0;
        for item in other.items {
            added += bucket.push(hasher(&item), item, hasher);
        }
        bucket.prefix = prefix >> 1;
        bucket.depth = depth - 1;
        self.bucket_bytes += added;
        self.redirect(prefix >> 1, depth - 1, number as u32);

        self.deepest_buckets -= usize::from(is_deepest);
        while self.deepest_buckets == 0 && self.depth > 0 {
            self.halve_directory();
        }
        self.recount_overhead();
    }

    fn halve_directory(&mut self) {
        self.depth -= 1;
        self.directory = if self.depth == 0 {
            Vec::new()
        } else {
            self.directory.iter().step_by(2).copied().collect()
        };
        let depth = self.depth;
        let deepest = |bucket: &&TableBucket<T>| u32::from(bucket.depth) == depth;
        self.deepest_buckets = self.pages.iter().flatten().filter(deepest).count();
    }

    /// Moves the allocations to new memory. `visit` moves those of an element.
    pub(super) fn relocate(
        &mut self,
        relocator: &mut Relocator<'_>,
        visit: impl Fn(&mut T, &mut Relocator<'_>) + Copy,
    ) -> Result<(), Paused> {
        relocator.vec(&mut self.pages);
        relocator.vec(&mut self.directory);
        relocator.each(self.pages.len() + 1, |relocator, number| {
            let Some(page) = self.pages.get_mut(number) else {
                return relocator.items(&mut self.overflow, visit);
            };
            relocator.vec(page);
            relocator.each(page.len(), |relocator, at| {
                page[at].relocate(relocator, visit)
            })
        })
    }

    /// Recounts all sums and checks the directory.
    #[cfg(test)]
    pub(super) fn validate(&self, hasher: impl Fn(&T) -> u64) {
        let buckets: Vec<&TableBucket<T>> = self.pages.iter().flatten().collect();
        assert_eq!(buckets.len(), self.buckets);
        assert_eq!(
            buckets.iter().map(|it| it.items.len()).sum::<usize>() + self.overflow.len(),
            self.len
        );
        assert_eq!(
            buckets.iter().map(|it| it.heap_bytes()).sum::<usize>(),
            self.bucket_bytes
        );
        assert_eq!(self.overhead_bytes, self.measure_overhead());

        assert_eq!(
            buckets
                .iter()
                .filter(|it| u32::from(it.depth) == self.depth)
                .count(),
            self.deepest_buckets
        );
        assert_eq!(
            self.directory.len(),
            if self.depth == 0 { 0 } else { 1 << self.depth }
        );

        for (number, bucket) in buckets.iter().enumerate() {
            bucket.validate(&hasher);
            assert!(
                bucket
                    .items
                    .iter()
                    .all(|item| self.number(hasher(item)) == number)
            );
        }
    }
}
