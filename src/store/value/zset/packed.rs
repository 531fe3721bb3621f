//! Sorted sets as a listpack of members and scores, in the order of the set.
//!
//! Bytes match Redis's: whole scores are stored as integers, others as text.

use std::collections::BTreeSet;

use super::order;
use crate::value::listpack::{Element, Pack, PackBuf, PackOffset};
use larder_base::num::DoubleText;

/// Decodes a score in a listpack. Invalid text reads as 0.
#[inline]
pub(super) fn score_of(element: Element<'_>) -> f64 {
    element.as_f64().unwrap_or_default()
}

/// Passes the listpack element for a score to `then`. Like Redis, stores -0 as 0.
pub(super) fn with_score<R>(score: f64, then: impl FnOnce(Element<'_>) -> R) -> R {
    /// Larger whole numbers are stored as text.
    const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;
    if score.abs() <= INTEGER_MAX && score.trunc() == score {
        then(Element::Int(score as i64))
    } else {
        then(Element::Bytes(DoubleText::new().format(score)))
    }
}

/// Inserts a new member into a listpack.
pub(super) fn insert_packed(pack: &mut PackBuf, member: &[u8], score: f64) {
    match insertion_point(pack.as_pack(), member, score) {
        Some(at) => {
            with_score(score, |score| pack.insert_before_element(at, score));
            pack.insert_before(at, member);
        }
        None => {
            pack.push_back(member);
            with_score(score, |score| pack.push_back_element(score));
        }
    }
}

/// Position of the first member greater than this one; `None` if there is none.
pub(super) fn insertion_point(pack: Pack<'_>, member: &[u8], score: f64) -> Option<PackOffset> {
    let is_before = |other, text| order(score_of(text), other, score, member).is_le();

    // Members are often added in ascending order.
    let last_score = pack.last()?;
    if is_before(pack.get(pack.prev(last_score)?), pack.get(last_score)) {
        return None;
    }
    pack.partition_pairs(pack.first(), is_before).1
}

/// Validates a listpack as a sorted set: distinct members with valid scores, in order.
pub(in crate::value) fn is_sorted_set(pack: Pack<'_>) -> bool {
    let mut elements = pack.iter();
    let mut members = BTreeSet::new();
    let mut last: Option<(Vec<u8>, f64)> = None;
    while let Some(member) = elements.next() {
        let Some(score) = elements.next().and_then(Element::as_f64) else {
            return false;
        };
        let ascends =
            last.is_none_or(|(last, last_score)| order(score, member, last_score, &last).is_gt());
        let text = member.to_vec();
        last = Some((text.clone(), score));
        if !ascends || !members.insert(text) {
            return false;
        }
    }
    !members.is_empty()
}
