//! Sorted sets: a listpack of members and scores while small, a [`LargeSortedSet`] beyond the
//! thresholds.
//!
//! Scores are never NaN; members with equal scores are ordered by their bytes.
//!
//! ```text
//! read    members, ranks, ranges and scans in both encodings
//! range   ranges by score and by member
//! packed  the listpack encoding
//! large   the encoding of large sets
//! ```

use std::cmp::Ordering;
use std::ops::Range;

pub use crate::value::zset::range::{LexBound, LexRange, ScoreBound, ScoreRange};
pub use crate::value::zset::read::{SortedSetIter, SortedSetRef};

pub(super) use crate::value::zset::packed::is_sorted_set;

use super::listpack::{Element, Pack, PackBuf};
use super::{Collection, PackedEncoding, Thresholds, ValueType};
use crate::memory::size_class::size_class;
use crate::value::hash_table::element_hash;
use crate::value::relocator::{Paused, Relocator};
use crate::value::small_bytes::SmallBytes;
use crate::value::zset::large::LargeSortedSet;
use crate::value::zset::packed::{insert_packed, score_of, with_score};

/// An owned sorted set, for writing.
#[derive(Clone, Debug)]
pub enum SortedSet {
    /// Listpack of member, score, in order.
    Packed(PackBuf),
    Large(Box<LargeSortedSet>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddOptions {
    /// Only add new members.
    pub nx: bool,
    /// Only update existing members.
    pub xx: bool,
    /// Update existing members only to a greater score. New members are still added.
    pub gt: bool,
    /// Update existing members only to a lower score. New members are still added.
    pub lt: bool,
    /// Add to the present score.
    pub incr: bool,
}

/// Result of [`SortedSet::add`], with the member's score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ZaddOutcome {
    New(f64),
    /// The score has changed.
    Updated(f64),
    /// The member had this score.
    Unchanged(f64),
    /// The options prevented the change.
    Skipped,
    /// The sum is not a number; nothing has changed.
    NotANumber,
}

/// Compares two members by score, then by bytes.
#[inline]
fn order(score: f64, member: Element<'_>, other_score: f64, other: &[u8]) -> Ordering {
    match score.partial_cmp(&other_score) {
        Some(Ordering::Equal) | None => member.with_bytes(|bytes| bytes.cmp(other)),
        Some(ordering) => ordering,
    }
}

/// Sorts members by score, then by bytes.
pub fn sort(members: &mut [(SmallBytes, f64)]) {
    members.sort_unstable_by(|(member, score), (other, other_score)| {
        order(*score, Element::Bytes(member), *other_score, other)
    });
}

impl Default for SortedSet {
    fn default() -> Self {
        Self::new()
    }
}

impl SortedSet {
    pub fn new() -> Self {
        Self::Packed(PackBuf::new())
    }

    /// Creates a set from distinct members, in the encoding for its size.
    pub fn from_members(mut members: Vec<(SmallBytes, f64)>, thresholds: &Thresholds) -> Self {
        sort(&mut members);
        let is_short = |member: &[u8]| member.len() <= thresholds.zset_max_listpack_value;
        if members.len() <= thresholds.zset_max_listpack_entries
            && members.iter().all(|(member, _)| is_short(member))
        {
            let mut pack = PackBuf::new();
            for (member, score) in &members {
                pack.push_back(member);
                with_score(*score, |score| pack.push_back_element(score));
            }
            return Self::Packed(pack);
        }
        let mut large = Box::<LargeSortedSet>::default();
        for (member, score) in members {
            large.insert(element_hash(&member), member, score);
        }
        Self::Large(large)
    }

    /// Borrows the set for reading.
    #[inline]
    pub fn as_ref(&self) -> SortedSetRef<'_> {
        match self {
            Self::Packed(pack) => SortedSetRef::Packed(pack.as_pack()),
            Self::Large(large) => SortedSetRef::Large(large),
        }
    }

    /// Number of members.
    #[inline]
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    /// Whether there are no members.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    /// Adds a member or changes its score, subject to `options`.
    pub fn add(
        &mut self,
        member: &[u8],
        score: f64,
        options: AddOptions,
        thresholds: &Thresholds,
    ) -> ZaddOutcome {
        match self {
            Self::Large(large) => add_large(large, member, score, options),
            Self::Packed(pack) => {
                let found = pack.as_pack().find(member, 1);
                let present = found.and_then(|at| pack.as_pack().next(at));
                let present = present.map(|at| score_of(pack.as_pack().get(at)));
                let added = resolve_add(present, score, options);

                match (added, found) {
                    (ZaddOutcome::Updated(score), Some(at)) => {
                        // The listpack is sorted by score, so the member may have to move.
                        pack.remove(at, 2);
                        insert_packed(pack, member, score);
                    }
                    (ZaddOutcome::New(score), _) => {
                        let fits = pack.as_pack().len() / 2 < thresholds.zset_max_listpack_entries
                            && member.len() <= thresholds.zset_max_listpack_value
                            && pack.has_room(member.len());
                        if fits {
                            insert_packed(pack, member, score);
                        } else {
                            let mut large = to_large(pack.as_pack());
                            large.insert(element_hash(member), SmallBytes::from(member), score);
                            *self = Self::Large(large);
                        }
                    }
                    _ => {}
                }
                added
            }
        }
    }

    /// Removes a member. Returns false if it does not exist.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Packed(pack) => {
                let Some(at) = pack.as_pack().find(member, 1) else {
                    return false;
                };
                pack.remove(at, 2);
                true
            }
            Self::Large(large) => {
                let found = large.find(element_hash(member), member);
                found.is_some_and(|place| large.remove(place).is_some())
            }
        }
    }

    /// Removes the members in a range of ranks. Returns their number.
    pub fn remove_ranks(&mut self, span: Range<usize>) -> usize {
        let before = self.len();
        let count = span.end.min(before).saturating_sub(span.start);
        match self {
            _ if count == 0 => {}
            Self::Packed(pack) => {
                if let Some(at) = pack.as_pack().seek(span.start as i64 * 2) {
                    pack.remove(at, count * 2);
                }
            }
            Self::Large(large) if count == before => **large = LargeSortedSet::default(),
            Self::Large(large) => {
                for _ in 0..count {
                    if let Some(place) = large.select(span.start) {
                        large.remove(place);
                    }
                }
            }
        }
        count
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        match self {
            Self::Packed(buf) => buf.relocate(relocator),
            Self::Large(large) => {
                relocator.boxed(large, Box::default);
                large.relocate(relocator)?;
            }
        }
        Ok(())
    }
}

/// Converts a listpack to a large set.
fn to_large(pack: Pack<'_>) -> Box<LargeSortedSet> {
    let mut large = Box::<LargeSortedSet>::default();
    for (member, score) in SortedSetRef::Packed(pack).iter() {
        member
            .with_bytes(|bytes| large.insert(element_hash(bytes), SmallBytes::from(bytes), score));
    }
    large
}

impl Collection for SortedSet {
    type Ref<'a> = SortedSetRef<'a>;
    const TYPE: ValueType = ValueType::SortedSet;

    fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(pack) => pack.capacity_bytes(),
            Self::Large(large) => size_class(size_of::<LargeSortedSet>()) + large.heap_bytes(),
        }
    }

    fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
        match self {
            Self::Packed(pack) => Some((PackedEncoding::SortedSet, pack.as_pack().bytes())),
            Self::Large(_) => None,
        }
    }

    fn into_packed(self) -> Option<Vec<u8>> {
        match self {
            Self::Packed(pack) => Some(pack.into_vec()),
            Self::Large(_) => None,
        }
    }

    fn from_packed(_: PackedEncoding, bytes: Vec<u8>) -> Self {
        Self::Packed(PackBuf::from_vec(bytes))
    }

    fn shrink(&mut self) {
        if let Self::Packed(pack) = self
            && pack.capacity_bytes() > size_class(pack.bytes_len())
        {
            *pack = PackBuf::from_pack(pack.as_pack());
        }
    }

    fn encoding(reference: SortedSetRef<'_>) -> &'static str {
        match reference {
            SortedSetRef::Packed(_) => "listpack",
            SortedSetRef::Large(_) => "skiplist",
        }
    }
}

/// Determines the effect of ZADD on a member with the score `present`, or on a new one.
fn resolve_add(present: Option<f64>, score: f64, options: AddOptions) -> ZaddOutcome {
    let Some(present) = present else {
        return if options.xx {
            ZaddOutcome::Skipped
        } else {
            ZaddOutcome::New(score)
        };
    };
    if options.nx {
        return ZaddOutcome::Skipped;
    }
    let score = if options.incr { present + score } else { score };
    if score.is_nan() {
        return ZaddOutcome::NotANumber;
    }
    if options.lt && score >= present || options.gt && score <= present {
        return ZaddOutcome::Skipped;
    }
    if score == present {
        ZaddOutcome::Unchanged(score)
    } else {
        ZaddOutcome::Updated(score)
    }
}

fn add_large(
    large: &mut LargeSortedSet,
    member: &[u8],
    score: f64,
    options: AddOptions,
) -> ZaddOutcome {
    let hash = element_hash(member);
    let found = large.find(hash, member);
    let added = resolve_add(found.map(|place| large.score(place)), score, options);
    match (added, found) {
        (ZaddOutcome::Updated(score), Some(place)) => large.set_score(place, score),
        (ZaddOutcome::New(score), _) => large.insert(hash, SmallBytes::from(member), score),
        _ => {}
    }
    added
}

pub(crate) mod large;
mod packed;
mod range;
mod read;
#[cfg(test)]
mod tests;
