//! Sets of shards, with one bit for each.

use std::ops::{BitAnd, BitOr, BitOrAssign, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::limits::SHARDS_MAX;

const WORD_BITS: usize = u64::BITS as usize;
const WORDS: usize = SHARDS_MAX / WORD_BITS;

/// The word of a shard, and its bit in that word.
#[inline(always)]
fn place(shard: usize) -> (usize, u64) {
    debug_assert!(shard < SHARDS_MAX);
    (shard / WORD_BITS % WORDS, 1 << (shard % WORD_BITS))
}

/// A set of shard numbers below [`SHARDS_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSet([u64; WORDS]);

impl ShardSet {
    pub const EMPTY: Self = Self([0; WORDS]);
    /// Every possible shard, also those that a keyspace does not have.
    pub const ALL: Self = Self([u64::MAX; WORDS]);

    /// The set of one shard.
    #[inline]
    pub fn of(shard: usize) -> Self {
        let mut set = Self::EMPTY;
        set.insert(shard);
        set
    }

    /// The set of consecutive shards.
    pub fn of_range(shards: Range<usize>) -> Self {
        Self::below(shards.end).without(Self::below(shards.start))
    }

    fn below(end: usize) -> Self {
        Self(std::array::from_fn(|word| {
            match end.saturating_sub(word * WORD_BITS) {
                bits @ ..WORD_BITS => (1 << bits) - 1,
                _ => u64::MAX,
            }
        }))
    }

    #[inline]
    pub fn insert(&mut self, shard: usize) {
        let (word, bit) = place(shard);
        self.0[word] |= bit;
    }

    #[inline]
    pub fn remove(&mut self, shard: usize) {
        let (word, bit) = place(shard);
        self.0[word] &= !bit;
    }

    #[inline]
    pub fn contains(&self, shard: usize) -> bool {
        let (word, bit) = place(shard);
        self.0[word] & bit != 0
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |any, word| any | word) == 0
    }

    /// Whether the sets have a shard in common.
    #[inline]
    pub fn intersects(self, other: Self) -> bool {
        !(self & other).is_empty()
    }

    /// The shards that are not in `other`.
    #[inline]
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }

    /// The first shard from `start` on, or else the first of all.
    pub(crate) fn next_from(self, start: usize) -> Option<usize> {
        self.without(Self::below(start))
            .into_iter()
            .next()
            .or_else(|| self.into_iter().next())
    }
}

impl BitOr for ShardSet {
    type Output = Self;

    #[inline]
    fn bitor(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}

impl BitOrAssign for ShardSet {
    #[inline]
    fn bitor_assign(&mut self, other: Self) {
        *self = *self | other;
    }
}

impl BitAnd for ShardSet {
    type Output = Self;

    #[inline]
    fn bitand(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }
}

impl FromIterator<usize> for ShardSet {
    fn from_iter<I: IntoIterator<Item = usize>>(shards: I) -> Self {
        let mut set = Self::EMPTY;
        for shard in shards {
            set.insert(shard);
        }
        set
    }
}

impl IntoIterator for ShardSet {
    type Item = usize;
    type IntoIter = Shards;

    #[inline]
    fn into_iter(self) -> Shards {
        Shards {
            set: self,
            word: 0,
            bits: self.0[0],
        }
    }
}

/// The shards of a set in ascending order, which is also the order of locking.
#[derive(Clone, Debug)]
pub struct Shards {
    set: ShardSet,
    word: usize,
    /// The shards of that word that are left.
    bits: u64,
}

impl Iterator for Shards {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        while self.bits == 0 {
            self.bits = *self.set.0.get(self.word + 1)?;
            self.word += 1;
        }
        let bit = self.bits.trailing_zeros() as usize;
        self.bits &= self.bits - 1;
        Some(self.word * WORD_BITS + bit)
    }
}

/// A set that threads share. Each shard enters and leaves it atomically, but a change of several is
/// not seen as a whole.
#[derive(Debug, Default)]
pub struct AtomicShardSet([AtomicU64; WORDS]);

impl AtomicShardSet {
    #[inline]
    pub fn load(&self) -> ShardSet {
        ShardSet(std::array::from_fn(|word| {
            self.0[word].load(Ordering::Relaxed)
        }))
    }

    #[inline]
    pub fn contains(&self, shard: usize) -> bool {
        let (word, bit) = place(shard);
        self.0[word].load(Ordering::Relaxed) & bit != 0
    }

    /// Adds a shard, and returns whether it is new. It writes no memory otherwise, so other cores
    /// keep their cache line.
    #[inline]
    pub fn insert(&self, shard: usize) -> bool {
        let (word, bit) = place(shard);
        !self.contains(shard) && self.0[word].fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    /// Adds several shards.
    pub fn add(&self, shards: ShardSet) {
        for (word, bits) in self.0.iter().zip(shards.0).filter(|(_, bits)| *bits != 0) {
            word.fetch_or(bits, Ordering::Relaxed);
        }
    }

    /// Removes some shards, and returns those of them that were in the set.
    pub fn take(&self, shards: ShardSet) -> ShardSet {
        let present = self.load() & shards;
        ShardSet(std::array::from_fn(|word| match present.0[word] {
            0 => 0,
            bits => self.0[word].fetch_and(!bits, Ordering::Relaxed) & bits,
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::{AtomicShardSet, ShardSet};
    use larder_base::limits::SHARDS_MAX;

    fn listed(set: ShardSet) -> BTreeSet<usize> {
        assert!(set.into_iter().is_sorted());
        set.into_iter().collect()
    }

    proptest! {
        #[test]
        fn sets_behave_as_those_of_the_standard_library(
            left in btree_set(0..SHARDS_MAX, 0..40),
            right in btree_set(0..SHARDS_MAX, 0..40),
            start in 0..SHARDS_MAX,
            end in 0..=SHARDS_MAX,
        ) {
            let own: ShardSet = left.iter().copied().collect();
            let other: ShardSet = right.iter().copied().collect();
            assert_eq!(listed(own | other), &left | &right);
            assert_eq!(listed(own.without(other)), &left - &right);
            assert_eq!(own.intersects(other), !left.is_disjoint(&right));
            assert_eq!(own.contains(start), left.contains(&start));
            assert_eq!(own.next_from(start), left.range(start..).chain(&left).next().copied());
            assert_eq!(listed(ShardSet::of_range(start..end)), (start..end).collect());

            let shared = AtomicShardSet::default();
            shared.add(own);
            assert_eq!(listed(shared.take(other)), &left & &right);
            assert_eq!(listed(shared.load()), &left - &right);
            assert_eq!(shared.insert(start), !(&left - &right).contains(&start));
            assert!(shared.contains(start));
        }
    }
}
