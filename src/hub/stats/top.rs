//! The most frequent names of a stream, in fixed memory.
//!
//! The algorithm is Space-Saving (Metwally, Agrawal and El Abbadi, 2005), applied to each bucket of
//! a hash table. A new name replaces the rarest one of its bucket, and inherits its count as a
//! possible error. So a name stays if it has more than a quarter of its bucket's occurrences.

use larder_base::sort::ColdSort;
use smallvec::SmallVec;

/// Names in one bucket.
const WAYS: usize = 4;

/// A key or prefix. Most need no allocation.
pub type Name = SmallVec<u8, 64>;

/// A name in a database, with further numbers about it.
#[derive(Clone, Debug, Default)]
pub struct Counted<T> {
    pub db: usize,
    pub name: Name,
    /// Occurrences since the name has entered the table.
    pub count: u64,
    /// Bound of its occurrences before that.
    inherited: u64,
    pub details: T,
}

impl<T> Counted<T> {
    fn upper_bound(&self) -> u64 {
        self.count + self.inherited
    }
}

/// The table; see the module.
#[derive(Debug)]
pub(crate) struct TopNames<T> {
    buckets: Box<[[Counted<T>; WAYS]]>,
}

impl<T: Clone + Default> TopNames<T> {
    /// Creates a table for this many names, which must be a positive multiple of four.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            buckets: vec![Default::default(); capacity / WAYS].into(),
        }
    }

    /// Counts `weight` occurrences of a name with this hash. Returns its details.
    pub(crate) fn add(&mut self, db: usize, name: &[u8], hash: u64, weight: u64) -> &mut T {
        let bucket = &mut self.buckets[hash.wrapping_add(db as u64) as usize % self.buckets.len()];
        let known = bucket
            .iter()
            .position(|counted| counted.db == db && *counted.name == *name);
        let at = known.unwrap_or_else(|| {
            let rarest = (0..WAYS)
                .min_by_key(|&at| bucket[at].upper_bound())
                .unwrap_or(0);
            let inherited = bucket[rarest].upper_bound();
            bucket[rarest] = Counted {
                db,
                name: Name::from(name),
                count: 0,
                inherited,
                details: T::default(),
            };
            rarest
        });
        bucket[at].count += weight;
        &mut bucket[at].details
    }

    /// Halves all counts this many times.
    pub(crate) fn halve(&mut self, times: u32) {
        for counted in self.buckets.as_flattened_mut() {
            counted.count = counted.count.unbounded_shr(times);
            counted.inherited = counted.inherited.unbounded_shr(times);
        }
    }

    /// All names, the most frequent first.
    pub(crate) fn sorted(&self) -> Vec<Counted<T>> {
        let mut all: Vec<_> = self
            .buckets
            .as_flattened()
            .iter()
            .filter(|counted| counted.count > 0)
            .cloned()
            .collect();
        all.cold_sort_by_key(|counted| std::cmp::Reverse(counted.count));
        all
    }
}
