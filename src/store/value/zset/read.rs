//! Read access to sorted sets in both encodings: members, ranks, ranges and scans.
//!
//! Ranges by score or by member are first converted to a range of ranks. Counting, limits and
//! direction then work the same for all three.

use std::ops::Range;

use super::large::{LargeSortedSet, LargeSortedSetIter};
use super::order;
use super::packed::score_of;
use super::range::{LexRange, ScoreRange};
use crate::value::hash_table::element_hash;
use crate::value::listpack::{self, Element, Pack};

/// A borrowed sorted set, for reading.
#[derive(Clone, Copy, Debug)]
pub enum SortedSetRef<'a> {
    Packed(Pack<'a>),
    Large(&'a LargeSortedSet),
}

impl<'a> SortedSetRef<'a> {
    /// Number of members.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(pack) => pack.len() / 2,
            Self::Large(large) => large.len(),
        }
    }

    /// Whether there are no members.
    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Packed(pack) => pack.is_empty(),
            Self::Large(large) => large.is_empty(),
        }
    }

    /// The score of a member.
    #[inline]
    pub fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Packed(pack) => {
                let at = pack.find(member, 1)?;
                Some(score_of(pack.get(pack.next(at)?)))
            }
            Self::Large(large) => large
                .find(element_hash(member), member)
                .map(|place| large.score(place)),
        }
    }

    /// The rank and the score of a member.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        match self {
            Self::Packed(pack) => {
                let (rank, at) = pack.position(member, 1)?;
                Some((rank, score_of(pack.get(pack.next(at)?))))
            }
            Self::Large(large) => {
                let place = large.find(element_hash(member), member)?;
                Some((large.rank(place), large.score(place)))
            }
        }
    }

    /// Ranks of the members whose scores are in `range`.
    pub fn ranks_by_score(self, range: &ScoreRange) -> Range<usize> {
        let is_below = |score| range.starts_above(score);
        let is_reached = |score| range.reaches_to(score);
        let (start, end) = match self {
            Self::Packed(pack) => {
                let (start, at) =
                    pack.partition_pairs(pack.first(), |_, text| is_below(score_of(text)));
                // Many ranges are open at the end.
                if is_reached(f64::INFINITY) {
                    return start..self.len();
                }
                let (inside, _) = pack.partition_pairs(at, |_, text| is_reached(score_of(text)));
                (start, start + inside)
            }
            Self::Large(large) => (large.count_scores(is_below), large.count_scores(is_reached)),
        };
        start..end.max(start)
    }

    /// Ranks of the members in `range`. Unspecified unless all scores are equal, as in Redis.
    pub fn ranks_by_lex(self, range: &LexRange<'_>) -> Range<usize> {
        let (start, end) = match self {
            Self::Packed(pack) => {
                let members = || pack.iter().step_by(2);
                let is_below =
                    |member: &Element<'_>| member.with_bytes(|text| range.starts_above(text));
                let is_inside =
                    |member: &Element<'_>| member.with_bytes(|text| range.reaches_to(text));
                let start = members().take_while(is_below).count();
                (
                    start,
                    start + members().skip(start).take_while(is_inside).count(),
                )
            }
            Self::Large(large) => {
                let start = large.count_members(|member| range.starts_above(member));
                (
                    start,
                    large.count_members(|member| range.reaches_to(member)),
                )
            }
        };
        start..end.max(start)
    }

    /// Number of members up to this score and member, which need not exist.
    pub(crate) fn count_until(self, score: f64, member: &[u8]) -> usize {
        match self {
            Self::Packed(pack) => {
                pack.partition_pairs(pack.first(), |other, text| {
                    order(score_of(text), other, score, member).is_le()
                })
                .0
            }
            Self::Large(large) => large.count_until(score, member),
        }
    }

    /// Iterates over up to `count` members from `rank` on, descending if `is_reverse`.
    pub fn range(self, rank: usize, count: usize, is_reverse: bool) -> SortedSetIter<'a> {
        let pack = match self {
            Self::Large(large) => {
                return SortedSetIter::Large(large.range(rank, count, is_reverse));
            }
            Self::Packed(pack) => pack,
        };

        let len = self.len();
        let mut iter = pack.iter();
        let room = if rank >= len {
            0
        } else if is_reverse {
            // Skips the members with greater ranks.
            for _ in 0..(len - 1 - rank) * 2 {
                iter.next_back();
            }
            rank + 1
        } else if rank == 0 {
            len
        } else if let Some(at) = pack.seek(rank as i64 * 2) {
            iter = pack.iter_from(at);
            len - rank
        } else {
            0
        };
        SortedSetIter::Packed {
            iter,
            left: count.min(room),
            is_reverse,
        }
    }

    /// Iterates over the members in a range of ranks, descending if `is_reverse`.
    pub fn range_of_ranks(self, span: Range<usize>, is_reverse: bool) -> SortedSetIter<'a> {
        let rank = if is_reverse {
            span.end.saturating_sub(1)
        } else {
            span.start
        };
        self.range(rank, span.len(), is_reverse)
    }

    /// All members in ascending order.
    pub fn iter(self) -> SortedSetIter<'a> {
        self.range(0, usize::MAX, false)
    }

    /// The member at `number`, which must be less than [`len`](Self::len), in an arbitrary order.
    /// For random selection; O(1) in a large set.
    pub fn nth_unordered(self, number: usize) -> Option<(Element<'a>, f64)> {
        match self {
            Self::Packed(_) => self.range(number, 1, false).next(),
            Self::Large(large) => large
                .nth_unordered(number)
                .map(|(member, score)| (Element::Bytes(member), score)),
        }
    }

    /// One step of a ZSCAN iteration: calls `emit` for about `count` members from `cursor` on.
    /// Returns the next cursor, 0 at the end. Members that stay in the set are emitted exactly
    /// once. A listpack is returned in one step.
    pub fn scan(self, cursor: u64, count: usize, mut emit: impl FnMut(Element<'_>, f64)) -> u64 {
        match self {
            Self::Packed(_) => {
                for (member, score) in self.iter() {
                    emit(member, score);
                }
                0
            }
            Self::Large(large) => large.scan(cursor, count, |member, score| {
                emit(Element::Bytes(member), score)
            }),
        }
    }
}

/// Iterates over members in order, with their scores.
#[derive(Clone, Debug)]
pub enum SortedSetIter<'a> {
    /// Over a listpack.
    Packed {
        iter: listpack::PackIter<'a>,
        /// Members still to return.
        left: usize,
        is_reverse: bool,
    },
    Large(LargeSortedSetIter<'a>),
}

impl<'a> Iterator for SortedSetIter<'a> {
    type Item = (Element<'a>, f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed {
                iter,
                left,
                is_reverse,
            } => {
                *left = left.checked_sub(1)?;
                if *is_reverse {
                    let score = score_of(iter.next_back()?);
                    Some((iter.next_back()?, score))
                } else {
                    let member = iter.next()?;
                    Some((member, score_of(iter.next()?)))
                }
            }
            Self::Large(iter) => iter
                .next()
                .map(|(member, score)| (Element::Bytes(member), score)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Packed { left, .. } => (*left, Some(*left)),
            Self::Large(iter) => iter.size_hint(),
        }
    }
}

impl ExactSizeIterator for SortedSetIter<'_> {}
