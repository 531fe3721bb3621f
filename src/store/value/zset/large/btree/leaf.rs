//! Leaves of the score tree: sorted arrays of scores and member numbers.

use super::{ScoreChange, ScoreKey, rank_in};
use crate::value::zset::large::member_pool::MemberPool;

/// Most entries of a leaf: 760 bytes with its length.
pub(super) const LEAF_MAX: usize = 63;
/// A node with fewer entries after a removal takes some from a neighbour, or merges with it.
pub(super) const LEAF_MIN: usize = LEAF_MAX / 4;

#[derive(Clone, Debug)]
pub(super) struct Leaf {
    pub(super) scores: [f64; LEAF_MAX],
    pub(super) ids: [u32; LEAF_MAX],
    pub(super) len: u32,
}

impl Leaf {
    pub(super) fn boxed() -> Box<Self> {
        Box::new(Self {
            scores: [0.0; LEAF_MAX],
            ids: [0; LEAF_MAX],
            len: 0,
        })
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn put(&mut self, at: usize, score: f64, id: u32) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.scores[at] = score;
        self.ids[at] = id;
        self.len += 1;
    }

    pub(super) fn take(&mut self, at: usize) {
        let len = self.len();
        self.scores.copy_within(at + 1..len, at);
        self.ids.copy_within(at + 1..len, at);
        self.len -= 1;
    }

    /// Position of an entry with this score and number.
    #[inline]
    pub(super) fn find(&self, score: f64, id: u32) -> Option<usize> {
        let low = self.scores[..self.len()].partition_point(|other| *other < score);
        self.ids[low..self.len()]
            .iter()
            .position(|other| *other == id)
            .map(|behind| low + behind)
    }

    /// Inserts an entry. Returns the right half if the leaf was full. Appending to the last leaf
    /// starts a new one instead of splitting, so ascending insertions fill the leaves.
    pub(super) fn insert(
        &mut self,
        members: &MemberPool,
        key: ScoreKey<'_>,
        id: u32,
        is_last: bool,
    ) -> Option<Box<Self>> {
        let len = self.len();
        let at = rank_in(&self.scores[..len], &self.ids[..len], members, key, false);
        if len < LEAF_MAX {
            self.put(at, key.score, id);
            return None;
        }
        let mut right = Self::boxed();
        if is_last && at == len {
            right.put(0, key.score, id);
            return Some(right);
        }
        // Descending members, as in the files of Redis, leave full leaves behind, too.
        self.move_back(&mut right, if at == 0 { LEAF_MAX } else { LEAF_MAX / 2 });
        match at.checked_sub(self.len()) {
            Some(behind) if behind > 0 => right.put(behind, key.score, id),
            _ => self.put(at, key.score, id),
        }
        Some(right)
    }

    /// Moves the last `count` entries to the front of `right`.
    pub(super) fn move_back(&mut self, right: &mut Self, count: usize) {
        let len = self.len();
        let others = right.len();
        right.scores.copy_within(..others, count);
        right.ids.copy_within(..others, count);
        right.scores[..count].copy_from_slice(&self.scores[len - count..len]);
        right.ids[..count].copy_from_slice(&self.ids[len - count..len]);
        self.len -= count as u32;
        right.len += count as u32;
    }

    /// Moves the first `count` entries of `right` to the end of this leaf.
    pub(super) fn move_front(&mut self, right: &mut Self, count: usize) {
        let len = self.len();
        let others = right.len();
        self.scores[len..len + count].copy_from_slice(&right.scores[..count]);
        self.ids[len..len + count].copy_from_slice(&right.ids[..count]);
        right.scores.copy_within(count..others, 0);
        right.ids.copy_within(count..others, 0);
        self.len += count as u32;
        right.len -= count as u32;
    }

    /// Removes an entry, or replaces its score by `new` if the order stays the same.
    pub(super) fn remove(&mut self, key: ScoreKey<'_>, id: u32, new: Option<f64>) -> ScoreChange {
        let Some(at) = self.find(key.score, id) else {
            return ScoreChange::Absent;
        };
        // Parents know the first entry, so it cannot change in place.
        if let Some(score) = new
            && at > 0
            && at + 1 < self.len()
            && self.scores[at - 1] < score
            && score < self.scores[at + 1]
        {
            self.scores[at] = score;
            return ScoreChange::InPlace;
        }
        self.take(at);
        ScoreChange::Removed
    }
}
