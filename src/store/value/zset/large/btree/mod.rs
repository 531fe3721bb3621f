//! Order of a large sorted set: a B+tree over (score, member) with a count for each subtree.
//!
//! A leaf stores scores and member numbers in two arrays, so comparing scores follows no pointer.
//! Only members with equal scores are compared by their bytes, which are in the [`MemberPool`]. An
//! inner node repeats the first score and number of each child. Each node is a separate allocation,
//! and no call changes more than one path of nodes.
//!
//! Invariants:
//! - Entries ascend by score, then by member.
//! - An inner node has the exact first entry and count of each child.
//! - No node is empty.
//! - Scores are never NaN; -0 and 0 are equal.

mod inner;
mod leaf;

use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::relocator::{Paused, Relocator};
use crate::value::zset::large::btree::inner::{INNER_MIN, Inner};
use crate::value::zset::large::btree::leaf::{LEAF_MIN, Leaf};
use crate::value::zset::large::member_pool::MemberPool;

/// Elements per cache line.
const LINE_SCORES: usize = 8;
const LINE_NUMBERS: usize = 16;

/// Position in the order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoreKey<'a> {
    pub score: f64,
    pub member: &'a [u8],
}

impl<'a> ScoreKey<'a> {
    /// The position of member `id`.
    #[inline]
    fn of(members: &'a MemberPool, id: u32) -> Self {
        Self {
            score: members.score(id),
            member: members.text(id),
        }
    }
}

/// Result of [`ScoreTree::remove_or_update`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScoreChange {
    Absent,
    Removed,
    /// The new score replaced the old one without moving the entry.
    InPlace,
}

#[derive(Clone, Debug, Default)]
enum ScoreTreeNode {
    /// An empty tree, or an unused slot of an inner node.
    #[default]
    Empty,
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

/// The order of a large sorted set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScoreTree {
    root: ScoreTreeNode,
    len: usize,
    node_counts: NodeCounts,
}

/// Number of nodes of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct NodeCounts {
    leaves: usize,
    inners: usize,
}

/// Number of entries before `key`; with `or_equal`, of those not after it.
#[inline]
fn rank_in(
    scores: &[f64],
    ids: &[u32],
    members: &MemberPool,
    key: ScoreKey<'_>,
    or_equal: bool,
) -> usize {
    let low = scores.partition_point(|score| *score < key.score);
    let equal = match scores.get(low) {
        Some(score) if *score == key.score => {
            scores[low..].partition_point(|score| *score == key.score)
        }
        _ => return low,
    };
    let before = |id: &u32| {
        let member = members.text(*id);
        if or_equal {
            member <= key.member
        } else {
            member < key.member
        }
    };
    low + ids[low..low + equal].partition_point(before)
}

/// Binary search: the number of indexes below `len` for which `before` holds. It must hold for the
/// first ones only.
#[inline]
fn partition(len: usize, before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low + (high - low) / 2;
        if before(middle) {
            low = middle + 1
        } else {
            high = middle
        }
    }
    low
}

/// Number of entries to move from the right of two neighbours to the left, negative for the other
/// direction. Moves all if the result has room to spare, otherwise balances both.
fn balance_shift(left: usize, right: usize, joined_max: usize) -> isize {
    if left + right <= joined_max {
        right as isize
    } else {
        (right as isize - left as isize) / 2
    }
}

impl NodeCounts {
    fn drop_node(&mut self, node: &ScoreTreeNode) {
        match node {
            ScoreTreeNode::Empty => {}
            ScoreTreeNode::Leaf(_) => self.leaves -= 1,
            ScoreTreeNode::Inner(_) => self.inners -= 1,
        }
    }
}

impl ScoreTreeNode {
    /// Prefetches all cache lines that a search in this node reads. Without this, it would wait for
    /// them one by one.
    #[inline]
    fn prefetch(&self) {
        match self {
            Self::Empty => {}
            Self::Leaf(leaf) => {
                for score in leaf.scores.iter().step_by(LINE_SCORES) {
                    cpu::prefetch_start(score);
                }
                for number in leaf.ids.iter().step_by(LINE_NUMBERS) {
                    cpu::prefetch_start(number);
                }
                cpu::prefetch_start(&leaf.len);
            }
            Self::Inner(inner) => {
                for score in inner.scores.iter().step_by(LINE_SCORES) {
                    cpu::prefetch_start(score);
                }
                for number in inner.counts.iter().step_by(LINE_NUMBERS) {
                    cpu::prefetch_start(number);
                }
                cpu::prefetch_start(&inner.len);
            }
        }
    }

    #[inline]
    fn first(&self) -> (f64, u32) {
        match self {
            Self::Empty => (0.0, 0),
            Self::Leaf(leaf) => (leaf.scores[0], leaf.ids[0]),
            Self::Inner(inner) => (inner.scores[0], inner.ids[0]),
        }
    }

    fn count(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Leaf(leaf) => leaf.len(),
            Self::Inner(inner) => inner.count_before(inner.len()),
        }
    }

    fn is_sparse(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Leaf(leaf) => leaf.len() < LEAF_MIN,
            Self::Inner(inner) => inner.len() < INNER_MIN,
        }
    }

    /// Inserts an entry. Returns the node split off at the right, if any.
    fn insert(
        &mut self,
        members: &MemberPool,
        key: ScoreKey<'_>,
        id: u32,
        is_last: bool,
        node_counts: &mut NodeCounts,
    ) -> Option<Self> {
        match self {
            Self::Empty => {
                let mut leaf = Leaf::boxed();
                leaf.put(0, key.score, id);
                node_counts.leaves += 1;
                *self = Self::Leaf(leaf);
                None
            }
            Self::Leaf(leaf) => {
                let right = leaf.insert(members, key, id, is_last)?;
                node_counts.leaves += 1;
                Some(Self::Leaf(right))
            }
            Self::Inner(inner) => {
                let (at, is_first) = inner.child_of(members, key);
                let is_last = is_last && at + 1 == inner.len();
                inner.children[at].prefetch();
                let split = inner.children[at].insert(members, key, id, is_last, node_counts);
                if is_first {
                    inner.refresh_first(at);
                }

                let Some(right) = split else {
                    inner.counts[at] += 1;
                    return None;
                };
                inner.counts[at] = inner.children[at].count() as u32;
                let right = inner.add(at + 1, right, is_last)?;
                node_counts.inners += 1;
                Some(Self::Inner(right))
            }
        }
    }

    /// Removes an entry, or replaces its score by `new` if the order stays the same.
    fn remove(
        &mut self,
        members: &MemberPool,
        key: ScoreKey<'_>,
        id: u32,
        new: Option<f64>,
        node_counts: &mut NodeCounts,
    ) -> ScoreChange {
        match self {
            Self::Empty => ScoreChange::Absent,
            Self::Leaf(leaf) => leaf.remove(key, id, new),
            Self::Inner(inner) => {
                let (at, _) = inner.child_of(members, key);
                inner.children[at].prefetch();
                let change = inner.children[at].remove(members, key, id, new, node_counts);
                if change == ScoreChange::Removed {
                    inner.counts[at] -= 1;
                    if inner.ids[at] == id && inner.counts[at] > 0 {
                        inner.refresh_first(at);
                    }
                    inner.rebalance(at, node_counts);
                }
                change
            }
        }
    }

    /// Moves the subtree to new memory.
    fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        match self {
            Self::Empty => {}
            Self::Leaf(leaf) => relocator.boxed(leaf, Leaf::boxed),
            Self::Inner(inner) => {
                relocator.boxed(inner, Inner::boxed);
                relocator.each(inner.len(), |relocator, at| {
                    inner.children[at].relocate(relocator)
                })?;
            }
        }
        Ok(())
    }
}

impl ScoreTree {
    /// Number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Heap memory of the nodes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.node_counts.leaves * size_class(size_of::<Leaf>())
            + self.node_counts.inners * size_class(size_of::<Inner>())
    }

    /// Inserts member `id`, which must be in `members` and not in the tree.
    pub(crate) fn insert(&mut self, members: &MemberPool, id: u32) {
        let key = ScoreKey::of(members, id);
        if let Some(right) = self
            .root
            .insert(members, key, id, true, &mut self.node_counts)
        {
            let mut top = Inner::boxed();
            top.put(0, std::mem::take(&mut self.root));
            top.put(1, right);
            self.node_counts.inners += 1;
            self.root = ScoreTreeNode::Inner(top);
        }
        self.len += 1;
    }

    /// Removes member `id`, whose score in `members` must be the one in the tree.
    pub(crate) fn remove(&mut self, members: &MemberPool, id: u32) {
        self.remove_or_update(members, id, None);
    }

    fn remove_or_update(&mut self, members: &MemberPool, id: u32, new: Option<f64>) -> ScoreChange {
        let key = ScoreKey::of(members, id);
        let change = self
            .root
            .remove(members, key, id, new, &mut self.node_counts);
        if change == ScoreChange::Removed {
            self.len -= 1;
            self.shrink_root();
        }
        change
    }

    /// Removes roots with a single child, and an empty root.
    fn shrink_root(&mut self) {
        loop {
            match &mut self.root {
                ScoreTreeNode::Inner(inner) if inner.len() == 1 => {
                    let child = inner.take(0);
                    self.node_counts
                        .drop_node(&std::mem::replace(&mut self.root, child));
                }
                ScoreTreeNode::Inner(_) | ScoreTreeNode::Leaf(_) if self.len == 0 => {
                    self.node_counts.drop_node(&std::mem::take(&mut self.root));
                }
                _ => return,
            }
        }
    }

    /// Sets the score of member `id`, both in the tree and in `members`.
    pub(crate) fn rescore(&mut self, members: &mut MemberPool, id: u32, score: f64) {
        let change = self.remove_or_update(members, id, Some(score));
        members.set_score(id, score);
        if change == ScoreChange::Removed {
            self.insert(members, id);
        }
    }

    /// Replaces the number `old` of a member by `new`. `members` must still have it at `old`.
    pub(crate) fn renumber(&mut self, members: &MemberPool, old: u32, new: u32) {
        let key = ScoreKey::of(members, old);

        let mut node = &mut self.root;
        loop {
            match node {
                ScoreTreeNode::Empty => return,
                ScoreTreeNode::Leaf(leaf) => {
                    if let Some(at) = leaf.find(key.score, old) {
                        leaf.ids[at] = new;
                    }
                    return;
                }
                ScoreTreeNode::Inner(inner) => {
                    let (at, _) = inner.child_of(members, key);
                    if inner.ids[at] == old {
                        inner.ids[at] = new;
                    }
                    inner.children[at].prefetch();
                    node = &mut inner.children[at];
                }
            }
        }
    }

    /// Number of entries before member `id`.
    pub(crate) fn rank(&self, members: &MemberPool, id: u32) -> usize {
        let key = ScoreKey::of(members, id);
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                ScoreTreeNode::Empty => return rank,
                ScoreTreeNode::Leaf(leaf) => {
                    return rank
                        + leaf
                            .find(key.score, id)
                            .expect("each member is in the tree");
                }
                ScoreTreeNode::Inner(inner) => {
                    let (at, _) = inner.child_of(members, key);
                    inner.children[at].prefetch();
                    rank += inner.count_before(at);
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Number of entries for which `before` holds. It must hold for the first ones only.
    pub(crate) fn count_before(&self, before: impl Fn(f64, u32) -> bool) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                ScoreTreeNode::Empty => return rank,
                ScoreTreeNode::Leaf(leaf) => {
                    return rank
                        + partition(leaf.len(), |at| before(leaf.scores[at], leaf.ids[at]));
                }
                ScoreTreeNode::Inner(inner) => {
                    let firsts =
                        partition(inner.len(), |at| before(inner.scores[at], inner.ids[at]));
                    let Some(at) = firsts.checked_sub(1) else {
                        return rank;
                    };
                    inner.children[at].prefetch();
                    rank += inner.count_before(at);
                    node = &inner.children[at];
                }
            }
        }
    }

    /// The leaf that holds the entry of this rank, as scores and numbers, and the entry's index
    /// there.
    #[inline]
    pub(crate) fn select(&self, mut rank: usize) -> Option<(&[f64], &[u32], usize)> {
        let mut node = &self.root;
        loop {
            match node {
                ScoreTreeNode::Empty => return None,
                ScoreTreeNode::Leaf(leaf) => {
                    let len = leaf.len();
                    return (rank < len).then_some((&leaf.scores[..len], &leaf.ids[..len], rank));
                }
                ScoreTreeNode::Inner(inner) => {
                    let mut at = 0;
                    for count in &inner.counts[..inner.len()] {
                        let count = *count as usize;
                        if rank < count {
                            break;
                        }
                        rank -= count;
                        at += 1;
                    }
                    node = inner.children.get(at)?;
                    node.prefetch();
                }
            }
        }
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        self.root.relocate(relocator)
    }

    #[cfg(test)]
    pub(crate) fn validate(&self, members: &MemberPool) {
        let mut entries = Vec::new();
        let mut node_counts = NodeCounts::default();
        let count = self.root.validate(&mut entries, &mut node_counts);
        assert_eq!(
            (count, entries.len(), node_counts),
            (self.len, self.len, self.node_counts)
        );
        for pair in entries.windows(2) {
            let (low, low_id) = pair[0];
            let (high, high_id) = pair[1];
            let ascends = low < high || low == high && members.text(low_id) < members.text(high_id);
            assert!(ascends, "{pair:?}");
        }
        for (score, id) in entries {
            assert_eq!(score.to_bits(), members.score(id).to_bits());
        }
    }
}

#[cfg(test)]
impl ScoreTreeNode {
    fn validate(&self, entries: &mut Vec<(f64, u32)>, node_counts: &mut NodeCounts) -> usize {
        match self {
            Self::Empty => 0,
            Self::Leaf(leaf) => {
                node_counts.leaves += 1;
                assert!(leaf.len() > 0);
                entries.extend((0..leaf.len()).map(|at| (leaf.scores[at], leaf.ids[at])));
                leaf.len()
            }
            Self::Inner(inner) => {
                node_counts.inners += 1;
                assert!(inner.len() > 0);
                for at in 0..inner.len() {
                    let before = entries.len();
                    let count = inner.children[at].validate(entries, node_counts);
                    assert_eq!(count, inner.counts[at] as usize);
                    assert_eq!((inner.scores[at], inner.ids[at]), entries[before]);
                }
                assert!(
                    inner.children[inner.len()..]
                        .iter()
                        .all(|child| matches!(child, Self::Empty))
                );
                inner.count_before(inner.len())
            }
        }
    }
}
