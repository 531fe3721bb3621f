//! Encodes values. Packed values are copied as they are if the reader supports their encoding.

use super::{Dialect, container, kind, mark, streams, string};
use crate::value::ValueRef;
use crate::value::hash::HashRef;
use crate::value::listpack::Element;
use crate::value::set::SetRef;
use crate::value::zset::SortedSetRef;
use larder_base::num::parse_i64;

/// Longest text to try as a 32-bit integer.
const INTEGER_TEXT_MAX: usize = 11;

/// Encodes a value as type byte and body.
pub fn encode(value: ValueRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match value {
        ValueRef::Str(bytes) => {
            out.push(kind::STRING);
            put_string(out, bytes);
        }
        ValueRef::List(list) => {
            out.push(kind::LIST_QUICKLIST_2);
            put_length(out, list.packs().count() as u64);
            for pack in list.packs() {
                put_length(out, container::PACKED);
                put_string(out, pack.bytes());
            }
        }
        ValueRef::Set(set) => encode_set(set, dialect, out),
        ValueRef::SortedSet(SortedSetRef::Packed(pack)) => {
            out.push(kind::ZSET_LISTPACK);
            put_string(out, pack.bytes());
        }
        ValueRef::SortedSet(set) => {
            out.push(kind::ZSET_2);
            put_length(out, set.len() as u64);
            for (member, score) in set.iter() {
                put_element(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        ValueRef::Hash(hash) => encode_hash(hash, dialect, out),
        ValueRef::Stream(stream) => streams::encode(stream, dialect, out),
    }
}

fn encode_set(set: SetRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match (set, dialect) {
        (SetRef::Ints(ints), _) => {
            out.push(kind::SET_INTSET);
            put_string(out, &ints.to_bytes());
        }
        (SetRef::Packed(pack), Dialect::Internal) => {
            out.push(kind::SET_LISTPACK);
            put_string(out, pack.bytes());
        }
        (set, _) => {
            out.push(kind::SET);
            put_length(out, set.len() as u64);
            for member in set.iter() {
                put_element(out, member);
            }
        }
    }
}

fn encode_hash(hash: HashRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match (hash, FieldLayout::of(hash, dialect)) {
        (HashRef::Packed(pack), _) => {
            out.push(kind::HASH_LISTPACK);
            put_string(out, pack.bytes());
        }
        (HashRef::WithTtl(pack), FieldLayout::TtlFirst { first_ms }) => {
            out.push(kind::HASH_LISTPACK_EX);
            out.extend_from_slice(&first_ms.to_le_bytes());
            put_string(out, pack.bytes());
        }
        (_, layout) => {
            layout.put_head(out);
            let mut count = 0;
            hash.for_each_field(|_, _, _| count += 1);
            put_length(out, count);
            hash.for_each_field(|name, value, expires_at_ms| {
                layout.put_field(out, name, value, expires_at_ms)
            });
        }
    }
}

/// The encoding of a hash that is written field by field.
#[derive(Clone, Copy)]
pub(super) enum FieldLayout {
    WithoutTtl,
    /// Redis's: each field follows its offset from the first expiration time, plus 1, or 0 without a TTL.
    TtlFirst {
        first_ms: u64,
    },
    /// Valkey's: the expiration time follows each value, or -1 without a TTL.
    TtlLast,
}

impl FieldLayout {
    pub(super) fn of(hash: HashRef<'_>, dialect: Dialect) -> Self {
        match hash.next_expiry_ms() {
            None => Self::WithoutTtl,
            Some(_) if dialect == Dialect::Valkey => Self::TtlLast,
            Some(first_ms) => Self::TtlFirst { first_ms },
        }
    }

    /// Encodes the type byte, and all else before the number of fields.
    pub(super) fn put_head(self, out: &mut Vec<u8>) {
        match self {
            Self::WithoutTtl => out.push(kind::HASH),
            Self::TtlFirst { first_ms } => {
                out.push(kind::HASH_METADATA);
                out.extend_from_slice(&first_ms.to_le_bytes());
            }
            Self::TtlLast => out.push(kind::VALKEY_HASH),
        }
    }

    pub(super) fn put_field(
        self,
        out: &mut Vec<u8>,
        name: Element<'_>,
        value: Element<'_>,
        expires_at_ms: Option<u64>,
    ) {
        if let Self::TtlFirst { first_ms } = self {
            put_length(out, expires_at_ms.map_or(0, |at_ms| at_ms.saturating_sub(first_ms) + 1));
        }
        put_element(out, name);
        put_element(out, value);
        if let Self::TtlLast = self {
            out.extend_from_slice(&expires_at_ms.unwrap_or(u64::MAX).to_le_bytes());
        }
    }
}

/// Encodes a length or another unsigned number.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    if length < 1 << 6 {
        out.push(mark::SIX_BITS | length as u8);
    } else if length < 1 << 14 {
        out.extend_from_slice(&[mark::FOURTEEN_BITS | (length >> 8) as u8, length as u8]);
    } else if let Ok(length) = u32::try_from(length) {
        out.push(mark::FOUR_BYTES);
        out.extend_from_slice(&length.to_be_bytes());
    } else {
        out.push(mark::EIGHT_BYTES);
        out.extend_from_slice(&length.to_be_bytes());
    }
}

/// Encodes a string; the decimal text of a 32-bit integer becomes a binary integer.
pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    let number = if bytes.len() <= INTEGER_TEXT_MAX { parse_i64(bytes) } else { None };
    if !number.is_some_and(|number| put_integer(out, number)) {
        put_length(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

/// Encodes the text of an element.
pub(super) fn put_element(out: &mut Vec<u8>, element: Element<'_>) {
    if !matches!(element, Element::Int(number) if put_integer(out, number)) {
        element.with_bytes(|bytes| put_string(out, bytes));
    }
}

/// Encodes an integer of up to 32 bits. Returns false if it is larger.
fn put_integer(out: &mut Vec<u8>, number: i64) -> bool {
    let (encoding, width) = if i8::try_from(number).is_ok() {
        (string::INT8, 1)
    } else if i16::try_from(number).is_ok() {
        (string::INT16, 2)
    } else if i32::try_from(number).is_ok() {
        (string::INT32, 4)
    } else {
        return false;
    };
    out.push(mark::ENCODED | encoding);
    out.extend_from_slice(&number.to_le_bytes()[..width]);
    true
}
