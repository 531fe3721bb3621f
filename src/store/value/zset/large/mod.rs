//! Large sorted sets: a pool of members, a hash table by member, and a B+tree by score.
//!
//! Finding a member is a hash table lookup. Rank, selection by rank and every change follow one
//! path of the tree. No call moves more than one page, one bucket or one path of nodes, so none
//! stalls, however large the set is. Hash table and tree need about 27 bytes per member, in
//! addition to its text (24 bytes if inline) and score.
//!
//! A set holds up to 2^32 members. Scores must not be NaN; callers check this.

mod btree;
mod member_pool;

use crate::value::dirty_elements::DirtyElements;
use crate::value::hash_table::{ElementTable, element_hash};
use crate::value::relocator::{Paused, Relocator};
use crate::value::small_bytes::SmallBytes;

use crate::value::zset::large::btree::ScoreTree;
use crate::value::zset::large::member_pool::MemberPool;

/// Most members to move per removal, so that memory shrinks with the set.
const MOVES_PER_REMOVAL: usize = 2;
/// Members to prefetch ahead of an iteration.
const PREFETCH_DISTANCE: usize = 6;

/// A large sorted set. Cloning copies pages, buckets and nodes. Inserting all members again would
/// take twenty times as long, while COPY holds a lock.
#[derive(Clone, Debug, Default)]
pub struct LargeSortedSet {
    members: MemberPool,
    index: ElementTable<u32>,
    tree: ScoreTree,
    /// Names of changed members, while a migration tracks them.
    pub(crate) dirty_elements: DirtyElements,
}

/// Number of a member. Valid until the set changes.
#[derive(Clone, Copy, Debug)]
pub struct MemberId(u32);

impl LargeSortedSet {
    /// Number of members.
    #[inline]
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap memory, this struct excluded.
    pub fn heap_bytes(&self) -> usize {
        self.members.heap_bytes()
            + self.index.heap_bytes()
            + self.tree.heap_bytes()
            + self.dirty_elements.heap_bytes()
    }

    /// Finds a member by its bytes and their [`element_hash`].
    #[inline]
    pub fn find(&self, hash: u64, member: &[u8]) -> Option<MemberId> {
        self.index
            .get(hash, |id| self.members.text(*id) == member)
            .map(|id| MemberId(*id))
    }

    /// The score of a member.
    #[inline]
    pub fn score(&self, id: MemberId) -> f64 {
        self.members.score(id.0)
    }

    /// Number of members before this one.
    #[inline]
    pub fn rank(&self, id: MemberId) -> usize {
        self.tree.rank(&self.members, id.0)
    }

    /// Sets the score of a member.
    pub(crate) fn set_score(&mut self, id: MemberId, score: f64) {
        self.dirty_elements.mark_dirty(self.members.text(id.0));
        self.tree.rescore(&mut self.members, id.0, score);
    }

    /// Adds a member, which must not exist yet. `hash` is its [`element_hash`].
    pub fn insert(&mut self, hash: u64, member: SmallBytes, score: f64) {
        debug_assert!(!score.is_nan());
        self.dirty_elements.mark_dirty(&member);
        let id = self.members.insert(member, score);
        let members = &self.members;
        self.index
            .insert(hash, id, |id| element_hash(members.text(*id)));
        self.tree.insert(members, id);
    }

    /// Removes a member and returns it with its score.
    pub fn remove(&mut self, id: MemberId) -> Option<(SmallBytes, f64)> {
        let id = id.0;
        self.tree.remove(&self.members, id);
        let members = &self.members;
        let hasher = |id: &u32| element_hash(members.text(*id));
        self.index
            .remove(hasher(&id), |other| *other == id, hasher)?;
        let removed = self.members.remove(id);
        self.dirty_elements.mark_dirty(&removed.0);
        // Moving two members per removal is enough to stop vacant slots from accumulating.
        for _ in 0..MOVES_PER_REMOVAL {
            let Some((last, vacant)) = self.members.next_compaction() else {
                break;
            };
            self.tree.renumber(&self.members, last, vacant);
            let hash = element_hash(self.members.text(last));
            if let Some(number) = self.index.get_mut(hash, |other| *other == last) {
                *number = vacant;
            }
            self.members.move_last(vacant);
        }
        Some(removed)
    }

    /// The member with this rank.
    pub fn select(&self, rank: usize) -> Option<MemberId> {
        let (_, ids, at) = self.tree.select(rank)?;
        ids.get(at).map(|id| MemberId(*id))
    }

    /// Number of members for whose score `before` holds. It must hold for the lowest scores only.
    pub(crate) fn count_scores(&self, before: impl Fn(f64) -> bool) -> usize {
        self.tree.count_before(|score, _| before(score))
    }

    /// Number of members up to this score and member, which need not exist.
    pub(crate) fn count_until(&self, score: f64, member: &[u8]) -> usize {
        let is_before = |other: f64, id: u32| other == score && self.members.text(id) <= member;
        self.tree
            .count_before(|other, id| other < score || is_before(other, id))
    }

    /// Number of members for which `before` holds. It must hold for the first members only.
    pub(crate) fn count_members(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.tree
            .count_before(|_, id| before(self.members.text(id)))
    }

    /// Iterates over up to `count` members from `rank` on, descending if `is_reverse`.
    pub fn range(&self, rank: usize, count: usize, is_reverse: bool) -> LargeSortedSetIter<'_> {
        let len = self.len();
        let left = if rank >= len {
            0
        } else if is_reverse {
            count.min(rank + 1)
        } else {
            count.min(len - rank)
        };
        LargeSortedSetIter {
            set: self,
            scores: &[],
            ids: &[],
            at: 0,
            rank,
            left,
            is_reverse,
        }
    }

    /// The member at `number`, which must be less than [`len`](Self::len), in an arbitrary order.
    /// For random selection.
    pub fn nth_unordered(&self, number: usize) -> Option<(&[u8], f64)> {
        let id = if self.members.is_dense() && number < self.len() {
            number as u32
        } else {
            self.select(number)?.0
        };
        Some((self.members.text(id), self.members.score(id)))
    }

    /// One step of a ZSCAN iteration: calls `emit` for about `count` members from `cursor` on.
    /// Returns the next cursor, 0 at the end. Members that stay in the set are emitted exactly
    /// once.
    pub fn scan(&self, cursor: u64, count: usize, mut emit: impl FnMut(&[u8], f64)) -> u64 {
        let hasher = |id: &u32| element_hash(self.members.text(*id));
        self.index.scan(cursor, count, hasher, |id| {
            emit(self.members.text(*id), self.members.score(*id))
        })
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.each(3, |relocator, part| match part {
            0 => self.members.relocate(relocator),
            1 => self.index.relocate(relocator, |_, _| {}),
            _ => self.tree.relocate(relocator),
        })
    }

    #[cfg(test)]
    fn validate(&self) {
        self.members.validate();
        self.tree.validate(&self.members);
        assert_eq!(
            (self.members.len(), self.index.len()),
            (self.len(), self.len())
        );
        for (text, score) in self.range(0, usize::MAX, false) {
            let place = self.find(element_hash(text), text).expect("a member");
            assert_eq!(self.score(place).to_bits(), score.to_bits());
        }
    }
}

/// Iterates over members in order; see [`LargeSortedSet::range`].
#[derive(Clone, Debug)]
pub struct LargeSortedSetIter<'a> {
    set: &'a LargeSortedSet,
    /// Current leaf.
    scores: &'a [f64],
    ids: &'a [u32],
    /// Index of the next member in the leaf.
    at: usize,
    /// Rank of the next member.
    rank: usize,
    left: usize,
    is_reverse: bool,
}

impl LargeSortedSetIter<'_> {
    /// Loads the leaf of the next member.
    #[cold]
    fn enter_leaf(&mut self) -> Option<()> {
        let (scores, ids, at) = self.set.tree.select(self.rank)?;
        self.scores = scores;
        self.ids = ids;
        self.at = at;
        for ahead in 0..PREFETCH_DISTANCE.min(self.left) {
            self.prefetch(ahead);
        }
        Some(())
    }

    /// Prefetches the member this far ahead, if it is in the same leaf.
    #[inline]
    fn prefetch(&self, ahead: usize) {
        let at = if self.is_reverse {
            self.at.wrapping_sub(ahead)
        } else {
            self.at + ahead
        };
        if let Some(id) = self.ids.get(at) {
            self.set.members.prefetch(*id);
        }
    }
}

impl<'a> Iterator for LargeSortedSetIter<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        if self.at >= self.ids.len() {
            self.enter_leaf()?;
        }
        let id = *self.ids.get(self.at)?;
        let score = *self.scores.get(self.at)?;
        if self.left > PREFETCH_DISTANCE {
            self.prefetch(PREFETCH_DISTANCE);
        }
        self.left -= 1;
        // Wraps around before the first entry. `next` then loads another leaf, as it does behind
        // the last entry.
        let step = if self.is_reverse { -1 } else { 1 };
        self.at = self.at.wrapping_add_signed(step);
        self.rank = self.rank.wrapping_add_signed(step);
        Some((self.set.members.text(id), score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for LargeSortedSetIter<'_> {}

#[cfg(test)]
mod tests {
    use super::{LargeSortedSet, SmallBytes, element_hash};
    use larder_base::rng::Rng;
    use std::collections::{BTreeMap, HashMap};

    /// Members and scores, and the order that follows from them.
    #[derive(Default)]
    struct Model(HashMap<Vec<u8>, f64>);

    impl Model {
        fn sorted(&self) -> Vec<(Vec<u8>, f64)> {
            let mut all: Vec<_> = self
                .0
                .iter()
                .map(|(member, score)| (member.clone(), *score))
                .collect();
            all.sort_by(|a, b| {
                a.1.partial_cmp(&b.1)
                    .expect("no NaN")
                    .then_with(|| a.0.cmp(&b.0))
            });
            all
        }
    }

    fn set(large: &mut LargeSortedSet, member: &[u8], score: f64) {
        let hash = element_hash(member);
        match large.find(hash, member) {
            Some(place) => large.set_score(place, score),
            None => large.insert(hash, SmallBytes::from(member), score),
        }
    }

    fn remove(large: &mut LargeSortedSet, member: &[u8]) -> bool {
        let found = large.find(element_hash(member), member);
        found.is_some_and(|place| {
            large
                .remove(place)
                .is_some_and(|(text, _)| &*text == member)
        })
    }

    fn random_score(rng: &mut Rng, kinds: u64) -> f64 {
        match rng.below(20) {
            0 => f64::INFINITY,
            1 => f64::NEG_INFINITY,
            2 => -0.0,
            3 => 0.0,
            4 => rng.next_u64() as f64 / 3.0,
            _ => rng.below(kinds) as f64 - kinds as f64 / 2.0,
        }
    }

    fn random_member(rng: &mut Rng, count: u64) -> Vec<u8> {
        let number = rng.below(count);
        // Every seventh member is too long to be inline.
        let tail = if number.is_multiple_of(7) {
            "-and-a-tail-that-is-long"
        } else {
            ""
        };
        format!("m{number}{tail}").into_bytes()
    }

    /// Compares all read operations with the model.
    fn compare(large: &LargeSortedSet, model: &Model, rng: &mut Rng) {
        large.validate();
        let sorted = model.sorted();
        let all: Vec<_> = large
            .range(0, usize::MAX, false)
            .map(|(m, s)| (m.to_vec(), s))
            .collect();
        assert_eq!(all, sorted);
        let mut back: Vec<_> = large
            .range(sorted.len().wrapping_sub(1), usize::MAX, true)
            .map(|(m, s)| (m.to_vec(), s))
            .collect();
        back.reverse();
        assert_eq!(back, sorted);
        for _ in 0..20.min(sorted.len()) {
            let rank = rng.below(sorted.len() as u64) as usize;
            let (member, score) = &sorted[rank];
            let place = large.find(element_hash(member), member).expect("a member");
            assert_eq!(
                (large.rank(place), large.score(place).to_bits()),
                (rank, score.to_bits())
            );
            assert_eq!(large.select(rank).map(|found| found.0), Some(place.0));
            let below = sorted.iter().filter(|(_, other)| other < score).count();
            assert_eq!(large.count_scores(|other| other < *score), below);
            let count = rng.below(90) as usize;
            let part: Vec<_> = large
                .range(rank, count, false)
                .map(|(m, _)| m.to_vec())
                .collect();
            let expected: Vec<_> = sorted[rank..]
                .iter()
                .take(count)
                .map(|(m, _)| m.clone())
                .collect();
            assert_eq!(part, expected);
        }
        let mut seen = BTreeMap::new();
        let mut cursor = 0;
        loop {
            cursor = large.scan(cursor, 10, |member, _| {
                *seen.entry(member.to_vec()).or_insert(0) += 1
            });
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(seen.len(), sorted.len());
        assert!(seen.values().all(|times| *times == 1));
    }

    #[test]
    fn random_operations_match_a_model() {
        for (seed, kinds) in [(1, 5), (2, 1_000), (3, 1_000_000)] {
            let mut rng = Rng::seeded(seed);
            let mut large = LargeSortedSet::default();
            let mut model = Model::default();
            let empty = large.heap_bytes();
            // The set grows, keeps its size, and shrinks.
            for (rounds, removals) in [(4, 2), (3, 5), (6, 9)] {
                for _ in 0..rounds {
                    for _ in 0..800 {
                        let member = random_member(&mut rng, 3_000);
                        if rng.below(10) < removals {
                            assert_eq!(
                                remove(&mut large, &member),
                                model.0.remove(&member).is_some()
                            );
                        } else {
                            let score = random_score(&mut rng, kinds);
                            set(&mut large, &member, score);
                            model.0.insert(member, score);
                        }
                    }
                    compare(&large, &model, &mut rng);
                    // Continues with a clone.
                    large = large.clone();
                    compare(&large, &model, &mut rng);
                }
            }
            for (member, _) in model.sorted() {
                assert!(remove(&mut large, &member));
            }
            large.validate();
            assert!(
                large.heap_bytes() <= empty + 1024,
                "{} of {empty}",
                large.heap_bytes()
            );
        }
    }

    #[test]
    fn ascending_insertions_fill_the_leaves() {
        let mut large = LargeSortedSet::default();
        for number in 0..20_000u32 {
            let member = format!("member:{number}");
            large.insert(
                element_hash(member.as_bytes()),
                SmallBytes::from(member.as_bytes()),
                f64::from(number),
            );
        }
        large.validate();
        assert!(
            large.tree.heap_bytes() < 20_000 * 13,
            "{}",
            large.tree.heap_bytes()
        );
        // Redis needs more: a skiplist node of at least 40 bytes, the text, and a slot of the hash
        // table.
        assert!(large.heap_bytes() < 20_000 * 64, "{}", large.heap_bytes());
        for number in 0..20_000usize {
            let place = large.select(0).expect("a member");
            assert_eq!(large.score(place), number as f64);
            large.remove(place);
        }
        assert!(large.is_empty());
        large.validate();
    }

    #[test]
    fn equal_scores_are_ordered_by_bytes() {
        let mut large = LargeSortedSet::default();
        for number in 0..5_000u32 {
            let member = number.wrapping_mul(2_654_435_761).to_be_bytes();
            large.insert(element_hash(&member), SmallBytes::from(&member[..]), 0.0);
        }
        large.validate();
        let bound = 0x8000_0000u32.to_be_bytes();
        let below = large.count_members(|member| member < &bound[..]);
        let walked = large
            .range(0, usize::MAX, false)
            .take_while(|(member, _)| *member < &bound[..])
            .count();
        assert_eq!(below, walked);
        assert!(below > 2_000 && below < 3_000);
    }
}
