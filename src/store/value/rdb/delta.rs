//! Changes of a collection since another node received it: names of removed elements, and a small
//! collection of the same type with the present ones. Lists and streams have formats of their own.
//!
//! ```text
//! delta   number of names · names · type byte and body, if any element is present
//!       | LIST_EDIT … | STREAM_PART …   (a number never begins with these bytes)
//! ```

use super::read::{RdbReader, require};
use super::write::{put_length, put_string};
use super::{Dialect, KnownDictionaries, MalformedValue, decode, kind};
use crate::value::ExpiryUpdate;
use crate::value::dirty_elements::TrackerId;
use crate::value::hash::Hash;
use crate::value::rdb::chunked::{BOUNDS, PART_BYTES, PART_ELEMENTS, apply_delta, merge};
use crate::value::rdb::{list_delta, stream_delta};
use crate::value::set::Set;
use crate::value::zset::{AddOptions, SortedSet};
use crate::value::{Thresholds, Typed, Value, ValueRef};

/// Changes of a large collection since the last delta, checked but not yet applied.
#[derive(Debug)]
pub enum CollectionDelta<'a> {
    /// For a set, hash or sorted set.
    Elements {
        /// Names of the elements to remove.
        removed: Vec<Box<[u8]>>,
        /// Elements to add or replace.
        present: Option<Value>,
    },
    /// For a list or stream, not decoded yet.
    Chunked(&'a [u8]),
}

/// Size of a delta. The limits are those of a part.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartSize {
    /// Removed elements included.
    pub elements: usize,
    /// Length of names, values and scores.
    pub bytes: usize,
}

impl PartSize {
    /// Whether the size has reached the limit of a part.
    pub fn is_full(self) -> bool {
        self.elements >= PART_ELEMENTS || self.bytes >= PART_BYTES
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            elements: self.elements + other.elements,
            bytes: self.bytes + other.bytes,
        }
    }
}

/// Thresholds that never pack a collection, so that looking up an element takes constant time.
fn unpacked_thresholds() -> Thresholds {
    Thresholds {
        hash_max_listpack_entries: 0,
        set_max_intset_entries: 0,
        set_max_listpack_entries: 0,
        zset_max_listpack_entries: 0,
        ..Thresholds::default()
    }
}

/// Encodes the next changes of a tracked collection, up to the size of a part. Only lists use
/// `dialect`. Encodes nothing for strings.
pub fn encode_delta(value: &mut Value, tracker: TrackerId, dialect: Dialect, out: &mut Vec<u8>) {
    match value {
        Value::List(list) => list_delta::encode_edit(list, tracker, dialect, out),
        Value::Stream(stream) => stream_delta::encode_delta(stream, tracker, BOUNDS, out),
        Value::Set(_) => encode_elements(value, tracker, Set::new().into_value(), out),
        Value::Hash(_) => encode_elements(value, tracker, Hash::new().into_value(), out),
        Value::SortedSet(_) => encode_elements(value, tracker, SortedSet::new().into_value(), out),
        Value::Str(_) => {}
    }
}

/// Encodes changed elements. `present` is an empty collection of the same type.
fn encode_elements(value: &mut Value, tracker: TrackerId, mut present: Value, out: &mut Vec<u8>) {
    let mut removed = Vec::new();
    let mut removed_count = 0;
    let mut taken = PartSize::default();
    let thresholds = unpacked_thresholds();
    while !taken.is_full() {
        let Some(name) = value.dirty_elements().and_then(|dirty| dirty.take(tracker)) else {
            break;
        };
        let length = copy_element(value, &name, &mut present, &thresholds);
        if length.is_none() {
            removed_count += 1;
            put_string(&mut removed, &name);
        }
        taken.elements += 1;
        taken.bytes += name.len() + length.unwrap_or(0);
    }
    put_length(out, removed_count);
    out.extend_from_slice(&removed);
    if !present.is_empty() {
        out.extend_from_slice(&present.encode());
    }
}

/// Copies an element to a collection of the same type. Returns the length of its value or score, or
/// `None` if it does not exist.
fn copy_element(
    from: &Value,
    name: &[u8],
    to: &mut Value,
    thresholds: &Thresholds,
) -> Option<usize> {
    match (from.as_ref(), to) {
        (ValueRef::Set(from), Value::Set(to)) if from.contains(name) => {
            to.add(name, thresholds);
            Some(0)
        }
        (ValueRef::SortedSet(from), Value::SortedSet(to)) => {
            to.add(name, from.score(name)?, AddOptions::default(), thresholds);
            Some(size_of::<f64>())
        }
        (ValueRef::Hash(from), Value::Hash(to)) => {
            // At time 0 no field has expired.
            let value = from.get(name, 0)?;
            let expires_at_ms = from.expires_at_ms(name, 0)?;
            let expiry = expires_at_ms.map_or(ExpiryUpdate::Clear, ExpiryUpdate::At);
            value.with_bytes(|value| to.set(name, value, expiry, thresholds, 0));
            Some(value.len())
        }
        _ => None,
    }
}

impl<'a> CollectionDelta<'a> {
    /// Decodes what [`encode_delta`] produced.
    ///
    /// # Errors
    /// [`MalformedValue`] if the bytes are invalid.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, MalformedValue> {
        if let Some(&(kind::LIST_EDIT | kind::STREAM_PART)) = bytes.first() {
            return Ok(Self::Chunked(bytes));
        }
        let mut reader = RdbReader::new(bytes);
        let removed = (0..reader.count()?)
            .map(|_| Ok(reader.string()?.into()))
            .collect::<Result<_, _>>()?;
        let present = if reader.is_empty() {
            None
        } else {
            Some(decode(reader.rest(), &unpacked_thresholds())?)
        };
        Ok(Self::Elements { removed, present })
    }

    /// Applies the changes to `whole`, with `clock_offset_ms` added to their times. Returns false
    /// if the delta does not match the collection. The collection is then inconsistent: discard it.
    ///
    /// # Errors
    /// [`MalformedValue`] if the delta is invalid or of another type. The collection may be changed
    /// partly.
    pub fn apply(
        self,
        whole: &mut Value,
        dictionaries: KnownDictionaries<'_>,
        clock_offset_ms: i64,
    ) -> Result<bool, MalformedValue> {
        let (removed, present) = match self {
            Self::Elements { removed, present } => (
                removed,
                present.map(|present| present.with_clock_offset(clock_offset_ms)),
            ),
            Self::Chunked(bytes) => {
                return apply_delta(whole, bytes, dictionaries, clock_offset_ms);
            }
        };
        require(!matches!(whole, Value::List(_)))?;
        for name in &removed {
            match whole {
                Value::Set(whole) => whole.remove(name),
                Value::SortedSet(whole) => whole.remove(name),
                Value::Hash(whole) => whole.remove(name, 0).is_some(),
                Value::Str(_) | Value::List(_) | Value::Stream(_) => return Err(MalformedValue),
            };
        }
        let is_merged = present.is_none_or(|present| merge(whole, present, &Thresholds::default()));
        require(is_merged)?;
        Ok(true)
    }
}
