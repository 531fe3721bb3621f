//! Large collections in parts, for slot migration. Short parts keep the time under the shard's lock
//! short.
//!
//! A part is the RDB body of a small collection of the same type. Streams have a format of their
//! own ([`stream_delta`]), and lists arrive mostly as edits between their parts ([`list_delta`]).
//!
//! If the collection does not change, its parts hold each element once. If it does, they hold the
//! elements that stayed, and [`delta`](super::delta) sends the rest.

use super::write::{FieldLayout, put_length};
use super::{Dialect, KnownDictionaries, MalformedValue, decode_stored, kind};
use crate::value::ExpiryUpdate;
use crate::value::listpack::{Element, PackBuf};
use crate::value::rdb::list_delta;
use crate::value::rdb::stream_delta::{self, PartBounds};
use crate::value::stream::Stream;
use crate::value::zset::{AddOptions, SortedSetRef};
use crate::value::{Thresholds, Typed, Value, ValueRef};

/// Collections with more plain bytes than this are sent in parts.
pub(crate) const LARGE_BYTES: usize = 256 * 1024;
/// Approximate size of a part. An element is never split.
pub(crate) const PART_BYTES: usize = 64 * 1024;
/// Approximate number of elements in a part.
pub(crate) const PART_ELEMENTS: usize = 1_000;

/// A list that changes while it is sent may take this many times its usual number of parts.
const LIST_PARTS_FACTOR: usize = 2;
/// Limits for one part of a stream.
pub(super) const BOUNDS: PartBounds = PartBounds {
    bytes: PART_BYTES,
    elements: PART_ELEMENTS,
};

/// Start of a part.
#[derive(Clone, Debug, PartialEq)]
pub enum PartStart {
    /// SCAN cursor of a hash table.
    Element(u64),
    /// In a list: how many more parts may follow. The limit ends the first pass over a list that
    /// changes all the time; the rest is sent as changes.
    Chunks(usize),
    /// After this score and member.
    After(f64, Box<[u8]>),
    Stream(stream_delta::StreamPartStart),
}

/// Whether a value must be sent in parts.
pub fn needs_parts(value: &Value) -> bool {
    let is_able = !matches!(value, Value::Str(_)) && value.packed().is_none();
    is_able && value.plain_bytes() > LARGE_BYTES
}

/// Encodes the part that begins at `from`, or the first part for `None`, as type byte and body.
/// Returns the start of the next part, or `None` after the last.
///
/// Call it only if [`needs_parts`]. The last part of a set or hash may be empty, without any bytes.
/// So are all parts of a list after the first: the caller must send a [delta](super::delta) before
/// each of them.
pub fn encode_part(
    value: &mut Value,
    dialect: Dialect,
    from: Option<PartStart>,
    out: &mut Vec<u8>,
) -> Option<PartStart> {
    if let Value::Stream(stream) = value {
        let from = if let Some(PartStart::Stream(from)) = from {
            from
        } else {
            stream_delta::StreamPartStart::default()
        };
        return stream_delta::encode(stream, from, BOUNDS, out).map(PartStart::Stream);
    }

    let plain_bytes = value.plain_bytes();
    if let Value::List(list) = value {
        let left = if let Some(PartStart::Chunks(left)) = from {
            left
        } else {
            list_delta::encode_first_part(list, dialect, out);
            LIST_PARTS_FACTOR * plain_bytes / PART_BYTES
        };
        if left == 0 || !list_delta::is_copy_behind(list) {
            return None;
        }
        return Some(PartStart::Chunks(left - 1));
    }

    encode_elements(value, dialect, from, out)
}

/// As [`encode_part`], for a set, hash or sorted set.
pub(super) fn encode_elements(
    value: &Value,
    dialect: Dialect,
    from: Option<PartStart>,
    out: &mut Vec<u8>,
) -> Option<PartStart> {
    if let ValueRef::SortedSet(set) = value.as_ref() {
        return encode_members(set, dialect, from, out);
    }
    let mut cursor = if let Some(PartStart::Element(from)) = from {
        from
    } else {
        0
    };

    // The number of elements precedes them, but is known only after the scan. So they are collected
    // outside of `out`.
    let mut body = Vec::new();
    let mut count = 0;
    loop {
        cursor = match value.as_ref() {
            ValueRef::Set(set) => set.scan(cursor, elements_per_step(value, set.len()), |member| {
                dialect.put_element(&mut body, member);
                count += 1;
            }),
            ValueRef::Hash(hash) => {
                let layout = FieldLayout::of(hash, dialect);
                // At time 0 no field has expired.
                let fields = elements_per_step(value, hash.len(0));
                hash.scan_fields(cursor, fields, |name, value, expires_at_ms| {
                    layout.put_field(dialect, &mut body, name, value, expires_at_ms);
                    count += 1;
                })
            }
            _ => return None,
        };
        if cursor == 0 || count >= PART_ELEMENTS || body.len() >= PART_BYTES {
            break;
        }
    }

    if count > 0 {
        match value.as_ref() {
            ValueRef::Hash(hash) => FieldLayout::of(hash, dialect).put_head(out),
            _ => out.push(kind::SET),
        }
        put_length(out, count as u64);
        out.extend_from_slice(&body);
    }
    (cursor != 0).then_some(PartStart::Element(cursor))
}

/// Encodes members in ascending order, which is the fastest order for the target to insert.
fn encode_members(
    set: SortedSetRef<'_>,
    dialect: Dialect,
    from: Option<PartStart>,
    out: &mut Vec<u8>,
) -> Option<PartStart> {
    let rank = if let Some(PartStart::After(score, member)) = &from {
        set.count_until(*score, member)
    } else {
        0
    };

    let mut members = set.range(rank, PART_ELEMENTS, false);
    let mut body = Vec::new();
    let mut count = 0;
    let mut last = None;
    while body.len() < PART_BYTES
        && let Some((member, score)) = members.next()
    {
        dialect.put_element(&mut body, member);
        body.extend_from_slice(&score.to_le_bytes());
        last = Some((score, member));
        count += 1;
    }

    let (score, member) = last?;
    out.push(kind::ZSET_2);
    put_length(out, count);
    out.extend_from_slice(&body);
    (rank + (count as usize) < set.len()).then(|| PartStart::After(score, member.to_vec().into()))
}

/// Elements to request per SCAN step: about one part, by the average element size.
fn elements_per_step(value: &Value, elements: usize) -> usize {
    let element_bytes = value.plain_bytes() / elements.max(1);
    (PART_BYTES / element_bytes.max(1)).clamp(1, PART_ELEMENTS)
}

/// The plain form of a value, a part or an edit of a list, for a reader that lacks its dictionary.
pub(crate) fn expand(
    bytes: &[u8],
    dictionaries: KnownDictionaries<'_>,
) -> Result<Vec<u8>, MalformedValue> {
    match bytes.first() {
        None => Ok(Vec::new()),
        Some(&kind::LIST_EDIT) => list_delta::expand(bytes, dictionaries),
        Some(_) => Ok(decode_stored(bytes, &Thresholds::default(), dictionaries)?.encode()),
    }
}

/// Appends a part to the elements received so far, with `clock_offset_ms` added to its times.
/// Returns `None` if the part is invalid or of another type.
pub fn append_part(
    whole: Option<Value>,
    part: &[u8],
    dictionaries: KnownDictionaries<'_>,
    clock_offset_ms: i64,
) -> Option<Value> {
    let thresholds = &Thresholds::default();
    match part.first() {
        None => whole,
        Some(&kind::STREAM_PART) => {
            let mut whole = whole.unwrap_or_else(|| Box::<Stream>::default().into_value());
            apply_delta(&mut whole, part, None, clock_offset_ms)
                .is_ok_and(|fits| fits)
                .then_some(whole)
        }
        Some(_) => {
            let part = decode_stored(part, thresholds, dictionaries)
                .ok()?
                .with_clock_offset(clock_offset_ms);
            let Some(mut whole) = whole else {
                return Some(part);
            };
            merge(&mut whole, part, thresholds).then_some(whole)
        }
    }
}

/// Applies a delta to the copy of a list or stream. Returns false if it does not match the copy,
/// which may then be incomplete.
///
/// # Errors
/// [`MalformedValue`] if the bytes are not a delta for this type.
pub(super) fn apply_delta(
    copy: &mut Value,
    bytes: &[u8],
    dictionaries: KnownDictionaries<'_>,
    clock_offset_ms: i64,
) -> Result<bool, MalformedValue> {
    match (copy, bytes.first()) {
        (Value::List(list), Some(&kind::LIST_EDIT)) => list_delta::apply(list, bytes, dictionaries),
        (Value::Stream(stream), Some(&kind::STREAM_PART)) => {
            stream_delta::apply(stream, bytes, clock_offset_ms).map(|()| true)
        }
        _ => Err(MalformedValue),
    }
}

/// Adds the elements of `part` to `whole`. Returns false if they do not fit together.
pub(crate) fn merge(whole: &mut Value, part: Value, thresholds: &Thresholds) -> bool {
    match (whole, part) {
        (Value::List(whole), Value::List(part)) => whole.edit_chunks(|chunks| {
            for chunk in part.as_ref().chunks_from(0) {
                chunks.push_chunk(PackBuf::from_vec(chunk.plain_pack().into_owned()));
            }
        }),
        (Value::Set(whole), Value::Set(part)) => {
            for member in part.as_ref().iter() {
                whole.add_element(member, thresholds);
            }
        }
        (Value::SortedSet(whole), Value::SortedSet(part)) => {
            for (member, score) in part.as_ref().iter() {
                member.with_bytes(|member| {
                    whole.add(member, score, AddOptions::default(), thresholds)
                });
            }
        }
        (Value::Hash(whole), Value::Hash(part)) => {
            part.as_ref().for_each_field(|name, value, expires_at_ms| {
                let expiry = expires_at_ms.map_or(ExpiryUpdate::Clear, ExpiryUpdate::At);
                name.with_bytes(|name| {
                    value.with_bytes(|value| whole.set(name, value, expiry, thresholds, 0));
                    if let Element::Compressed(compressed) = value {
                        whole.set_form(name, compressed.to_form());
                    }
                });
            })
        }
        (Value::Stream(whole), Value::Stream(part)) => return whole.append(*part),
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::{PART_BYTES, append_part, apply_delta, encode_part, needs_parts};
    use crate::value::ExpiryUpdate;
    use crate::value::dirty_elements::Tracker;
    use crate::value::hash::Hash;
    use crate::value::list::{List, ListEnd};
    use crate::value::rdb::{Dialect, decode, encode, encode_delta};
    use crate::value::set::Set;
    use crate::value::zset::{AddOptions, SortedSet};
    use crate::value::{Thresholds, Typed, Value};

    /// Large collections with their names: small elements, and a few long ones.
    fn large() -> Vec<(&'static str, Value)> {
        let thresholds = Thresholds::default();
        let mut list = List::new();
        let mut set = Set::new();
        let mut hash = Hash::new();
        let mut with_ttl = Hash::new();
        let mut sorted = SortedSet::new();
        let mut long = Hash::new();
        for number in 0..20_000_u64 {
            let name = format!("element:{number}");
            list.push(
                ListEnd::Right,
                std::iter::once(name.as_bytes()),
                &thresholds,
            );
            set.add(name.as_bytes(), &thresholds);
            hash.set(
                name.as_bytes(),
                &number.to_le_bytes(),
                ExpiryUpdate::Clear,
                &thresholds,
                0,
            );
            let expiry = if number % 3 == 0 {
                ExpiryUpdate::At(5_000 + number)
            } else {
                ExpiryUpdate::Clear
            };
            with_ttl.set(name.as_bytes(), b"v", expiry, &thresholds, 0);
            sorted.add(
                name.as_bytes(),
                (number % 700) as f64,
                AddOptions::default(),
                &thresholds,
            );
            if number < 40 {
                long.set(
                    name.as_bytes(),
                    &vec![b'x'; 50_000],
                    ExpiryUpdate::Clear,
                    &thresholds,
                    0,
                );
            }
        }
        vec![
            ("list", list.into_value()),
            ("set", set.into_value()),
            ("hash", hash.into_value()),
            ("with_ttl hash", with_ttl.into_value()),
            ("sorted set", sorted.into_value()),
            ("long fields", long.into_value()),
        ]
    }

    /// The elements of a value in a canonical order.
    fn content(value: &Value) -> Vec<String> {
        let mut all = Vec::new();
        let mut push = |parts: &[&dyn std::fmt::Debug]| all.push(format!("{parts:?}"));
        match value {
            Value::List(list) => {
                for element in list.as_ref().iter() {
                    push(&[&element]);
                }
            }
            Value::Set(set) => {
                for element in set.as_ref().iter() {
                    push(&[&element]);
                }
            }
            Value::SortedSet(set) => {
                for (member, score) in set.as_ref().iter() {
                    push(&[&member, &score]);
                }
            }
            Value::Hash(hash) => hash
                .as_ref()
                .for_each_field(|name, value, expiry| push(&[&name, &value, &expiry])),
            _ => {}
        }
        if !matches!(value, Value::List(_) | Value::SortedSet(_)) {
            all.sort();
        }
        all
    }

    #[test]
    fn parts_are_small_and_complete() {
        for (name, mut value) in large() {
            assert!(needs_parts(&value), "{name}");
            let tracker = value.track_changes(Tracker::Copy).expect(name);
            let mut at = None;
            let mut parts = 0;
            let mut whole = None;
            loop {
                if let Some(whole @ Value::List(_)) = &mut whole {
                    let mut edit = Vec::new();
                    encode_delta(&mut value, tracker, Dialect::Internal, &mut edit);
                    assert!(edit.len() < 2 * PART_BYTES, "{} bytes", edit.len());
                    assert_eq!(apply_delta(whole, &edit, None, 0), Ok(true));
                }
                let mut bytes = Vec::new();
                let next = encode_part(&mut value, Dialect::Internal, at.take(), &mut bytes);
                assert!(bytes.len() < 400_000, "{name}: {} bytes", bytes.len());
                whole = append_part(whole, &bytes, None, 0);
                assert!(whole.is_some(), "{name}");
                parts += 1;
                at = next;
                if at.is_none() {
                    break;
                }
            }
            let whole = whole.expect("a part");
            assert!(parts > 3, "{name}: {parts} parts");
            assert_eq!(content(&whole), content(&value), "{name}");
            let mut again = Vec::new();
            encode(whole.as_ref(), Dialect::Internal, &mut again);
            assert_eq!(
                content(&decode(&again, &Thresholds::default()).expect("a body")),
                content(&value)
            );
        }
    }

    #[test]
    fn parts_of_different_types_are_rejected() {
        let parts = large().into_iter().map(|(_, mut value)| {
            let mut part = Vec::new();
            value.track_changes(Tracker::Copy);
            encode_part(&mut value, Dialect::Internal, None, &mut part);
            part
        });
        let [list, set, hash]: [_; 3] = parts
            .take(3)
            .collect::<Vec<_>>()
            .try_into()
            .expect("collections");
        let join = |whole, part: &[u8]| append_part(whole, part, None, 0);
        for (one, other) in [(&list, &set), (&set, &list), (&set, &hash)] {
            let whole = join(None, one).expect("a part");
            assert!(
                join(Some(whole.clone()), other).is_none()
                    && join(Some(whole), b"\xFFgarbage").is_none()
            );
        }
    }
}
