//! Inner nodes of the score tree: children with their first entries and counts.

use super::leaf::{LEAF_MAX, LEAF_MIN};
use super::{NodeCounts, ScoreKey, ScoreTreeNode, balance_shift, rank_in};
use crate::value::zset::large::member_pool::MemberPool;

/// Most children of an inner node: 1,000 bytes with its length.
const INNER_MAX: usize = 31;
/// See [`LEAF_MIN`].
pub(super) const INNER_MIN: usize = INNER_MAX / 4;

#[derive(Clone, Debug)]
pub(super) struct Inner {
    /// Score and number of each child's first entry, and the child's number of entries.
    pub(super) scores: [f64; INNER_MAX],
    pub(super) ids: [u32; INNER_MAX],
    pub(super) counts: [u32; INNER_MAX],
    pub(super) len: u32,
    pub(super) children: [ScoreTreeNode; INNER_MAX],
}

impl Inner {
    pub(super) fn boxed() -> Box<Self> {
        Box::new(Self {
            scores: [0.0; INNER_MAX],
            ids: [0; INNER_MAX],
            counts: [0; INNER_MAX],
            len: 0,
            children: [const { ScoreTreeNode::Empty }; INNER_MAX],
        })
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Number of entries in the children before the one at `at`.
    #[inline]
    pub(super) fn count_before(&self, at: usize) -> usize {
        self.counts[..at].iter().map(|count| *count as usize).sum()
    }

    /// The child that `key` belongs to, and whether `key` is before all entries.
    #[inline]
    pub(super) fn child_of(&self, members: &MemberPool, key: ScoreKey<'_>) -> (usize, bool) {
        let len = self.len();
        let rank = rank_in(&self.scores[..len], &self.ids[..len], members, key, true);
        (rank.saturating_sub(1), rank == 0)
    }

    /// Updates the first entry of a child.
    pub(super) fn refresh_first(&mut self, at: usize) {
        let (score, id) = self.children[at].first();
        self.scores[at] = score;
        self.ids[at] = id;
    }

    pub(super) fn put(&mut self, at: usize, child: ScoreTreeNode) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.counts.copy_within(at..len, at + 1);
        self.children[at..=len].rotate_right(1);
        (self.scores[at], self.ids[at]) = child.first();
        self.counts[at] = child.count() as u32;
        self.children[at] = child;
        self.len += 1;
    }

    pub(super) fn take(&mut self, at: usize) -> ScoreTreeNode {
        let len = self.len();
        self.scores.copy_within(at + 1..len, at);
        self.ids.copy_within(at + 1..len, at);
        self.counts.copy_within(at + 1..len, at);
        self.children[at..len].rotate_left(1);
        self.len -= 1;
        std::mem::take(&mut self.children[len - 1])
    }

    /// Inserts a child. Returns the right half if the node was full.
    pub(super) fn add(
        &mut self,
        at: usize,
        child: ScoreTreeNode,
        is_last: bool,
    ) -> Option<Box<Self>> {
        let len = self.len();
        if len < INNER_MAX {
            self.put(at, child);
            return None;
        }
        let mut right = Self::boxed();
        if is_last && at == len {
            right.put(0, child);
            return Some(right);
        }
        self.move_back(&mut right, INNER_MAX / 2);
        match at.checked_sub(self.len()) {
            Some(behind) if behind > 0 => right.put(behind, child),
            _ => self.put(at, child),
        }
        Some(right)
    }

    /// Moves the last `count` children to the front of `right`.
    pub(super) fn move_back(&mut self, right: &mut Self, count: usize) {
        let len = self.len();
        let others = right.len();
        right.scores.copy_within(..others, count);
        right.ids.copy_within(..others, count);
        right.counts.copy_within(..others, count);
        right.children[..others + count].rotate_right(count);
        let from = len - count;
        right.scores[..count].copy_from_slice(&self.scores[from..len]);
        right.ids[..count].copy_from_slice(&self.ids[from..len]);
        right.counts[..count].copy_from_slice(&self.counts[from..len]);
        right.children[..count].swap_with_slice(&mut self.children[from..len]);
        self.len -= count as u32;
        right.len += count as u32;
    }

    /// Moves the first `count` children of `right` to the end of this node.
    pub(super) fn move_front(&mut self, right: &mut Self, count: usize) {
        let len = self.len();
        let others = right.len();
        self.scores[len..len + count].copy_from_slice(&right.scores[..count]);
        self.ids[len..len + count].copy_from_slice(&right.ids[..count]);
        self.counts[len..len + count].copy_from_slice(&right.counts[..count]);
        self.children[len..len + count].swap_with_slice(&mut right.children[..count]);
        right.scores.copy_within(count..others, 0);
        right.ids.copy_within(count..others, 0);
        right.counts.copy_within(count..others, 0);
        right.children[..others].rotate_left(count);
        self.len += count as u32;
        right.len -= count as u32;
    }

    /// Restores the invariants after a removal from a child, which may be empty or sparse.
    pub(super) fn rebalance(&mut self, at: usize, node_counts: &mut NodeCounts) {
        if self.counts[at] == 0 {
            node_counts.drop_node(&self.take(at));
            return;
        }
        if !self.children[at].is_sparse() || self.len() == 1 {
            return;
        }
        let left = at.saturating_sub(1);
        let (head, tail) = self.children.split_at_mut(left + 1);
        match (&mut head[left], &mut tail[0]) {
            (ScoreTreeNode::Leaf(left), ScoreTreeNode::Leaf(right)) => {
                match balance_shift(left.len(), right.len(), LEAF_MAX - LEAF_MIN) {
                    count @ 0.. => left.move_front(right, count as usize),
                    count => left.move_back(right, count.unsigned_abs()),
                }
            }
            (ScoreTreeNode::Inner(left), ScoreTreeNode::Inner(right)) => {
                match balance_shift(left.len(), right.len(), INNER_MAX - INNER_MIN) {
                    count @ 0.. => left.move_front(right, count as usize),
                    count => left.move_back(right, count.unsigned_abs()),
                }
            }
            _ => return,
        }
        self.counts[left] = self.children[left].count() as u32;
        self.counts[left + 1] = self.children[left + 1].count() as u32;
        if self.counts[left + 1] == 0 {
            node_counts.drop_node(&self.take(left + 1));
        } else {
            self.refresh_first(left + 1);
        }
    }
}
