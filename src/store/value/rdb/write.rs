//! Encodes values. Packed values are copied as they are if the reader supports their encoding.

use super::{Dialect, container, kind, lzf, mark, streams, string};
use crate::value::ValueRef;
use crate::value::hash::HashRef;
use crate::value::list::ListRef;
use crate::value::list::quicklist::ChunkRef;
use crate::value::listpack::Element;
use crate::value::set::SetRef;
use crate::value::zset::SortedSetRef;
use larder_base::num::parse_i64;

/// Longest text to try as a 32-bit integer.
const INTEGER_TEXT_MAX: usize = 11;
/// As in Redis, LZF is tried for longer strings, and must save this much.
const LZF_PLAIN_MAX: usize = 20;
const LZF_GAIN_MIN: usize = 4;

impl Dialect {
    /// The same dialect with LZF, if it has such a form.
    pub fn with_lzf(self) -> Self {
        match self {
            Self::Redis => Self::RedisLzf,
            Self::Valkey => Self::ValkeyLzf,
            other => other,
        }
    }

    /// Whether the reader is Larder.
    pub(super) fn is_internal(self) -> bool {
        matches!(self, Self::Internal | Self::Stored(_))
    }

    fn has_dictionary(self, number: u8) -> bool {
        matches!(self, Self::Stored(bits) if bits & 1 << number != 0)
    }

    pub(crate) fn has_lzf(self) -> bool {
        matches!(self, Self::RedisLzf | Self::ValkeyLzf)
    }

    /// As [`put_string`], with LZF if this dialect has it.
    pub(super) fn put_string(self, out: &mut Vec<u8>, bytes: &[u8]) {
        if !self.has_lzf() || bytes.len() <= LZF_PLAIN_MAX {
            return put_string(out, bytes);
        }
        let start = out.len();
        lzf::compress(bytes, out);
        let end = out.len();
        if put_lzf_head(out, end - start, bytes.len()) {
            out[start..].rotate_left(end - start);
        } else {
            out.truncate(start);
            put_string(out, bytes);
        }
    }

    /// As [`Self::put_string`], for the text of an element.
    pub(super) fn put_element(self, out: &mut Vec<u8>, element: Element<'_>) {
        match element {
            Element::Int(number) if put_integer(out, number) => {}
            Element::Compressed(stored) if self.has_dictionary(stored.dictionary_number()) => {
                out.push(mark::ENCODED | string::STORED);
                put_length(out, stored.content().len() as u64);
                put_length(out, stored.plain_bytes() as u64);
                out.push(stored.dictionary_number());
                out.extend_from_slice(stored.content());
            }
            _ => element.with_bytes(|bytes| self.put_string(out, bytes)),
        }
    }

    /// Encodes a node of a list.
    pub(super) fn put_chunk(self, out: &mut Vec<u8>, chunk: ChunkRef<'_>) {
        if matches!(self, Self::Stored(_)) && chunk.is_converted() {
            put_length(out, container::ELEMENTS);
            put_length(out, chunk.count() as u64);
            for element in chunk.elements() {
                self.put_element(out, element);
            }
        } else {
            put_length(out, container::PACKED);
            self.put_string(out, &chunk.plain_pack());
        }
    }

    /// As [`Self::put_string`], with little memory. The head has the compressed length, so the
    /// string is compressed twice.
    pub(crate) fn write_long_string<E>(
        self,
        bytes: &[u8],
        write: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let blocks = bytes.chunks(lzf::BLOCK_BYTES).map(|block| {
            let mut compressed = Vec::new();
            lzf::compress(block, &mut compressed);
            compressed
        });
        let mut head = Vec::new();
        if !self.has_lzf()
            || !put_lzf_head(
                &mut head,
                blocks.clone().map(|block| block.len()).sum(),
                bytes.len(),
            )
        {
            put_length(&mut head, bytes.len() as u64);
            write(&head)?;
            return write(bytes);
        }
        write(&head)?;
        for block in blocks {
            write(&block)?;
        }
        Ok(())
    }
}

/// Encodes the head of a compressed string. Returns false if that does not shrink enough.
fn put_lzf_head(out: &mut Vec<u8>, compressed_bytes: usize, plain_bytes: usize) -> bool {
    let shrinks = compressed_bytes + LZF_GAIN_MIN <= plain_bytes;
    if shrinks {
        out.push(mark::ENCODED | string::LZF);
        put_length(out, compressed_bytes as u64);
        put_length(out, plain_bytes as u64);
    }
    shrinks
}

/// Encodes a value as type byte and body.
pub fn encode(value: ValueRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match value {
        ValueRef::Str(bytes) => {
            out.push(kind::STRING);
            dialect.put_string(out, bytes);
        }
        ValueRef::List(list) => _ = encode_list(list, dialect, 0, usize::MAX, out),
        ValueRef::Set(set) => encode_set(set, dialect, out),
        ValueRef::SortedSet(SortedSetRef::Packed(pack)) => {
            out.push(kind::ZSET_LISTPACK);
            dialect.put_string(out, pack.bytes());
        }
        ValueRef::SortedSet(set) => {
            out.push(kind::ZSET_2);
            put_length(out, set.len() as u64);
            for (member, score) in set.iter() {
                dialect.put_element(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        ValueRef::Hash(hash) => encode_hash(hash, dialect, out),
        ValueRef::Stream(stream) => streams::encode(stream, dialect, out),
    }
}

/// Encodes about `max_bytes` of a list, from the node with the number `from` on. Returns the number
/// of the next node, or `None` at the end.
pub(super) fn encode_list(
    list: ListRef<'_>,
    dialect: Dialect,
    from: usize,
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Option<usize> {
    let mut plain_bytes = 0;
    if from == 0 {
        out.push(kind::LIST_QUICKLIST_2);
        put_length(out, list.pack_count() as u64);
    }
    for (number, chunk) in (from..).zip(list.chunks_from(from)) {
        dialect.put_chunk(out, chunk);
        plain_bytes += chunk.plain_len();
        if plain_bytes >= max_bytes && number + 1 < list.pack_count() {
            return Some(number + 1);
        }
    }
    None
}

fn encode_set(set: SetRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match (set, dialect) {
        (SetRef::Ints(ints), _) => {
            out.push(kind::SET_INTSET);
            dialect.put_string(out, &ints.to_bytes());
        }
        (SetRef::Packed(pack), Dialect::Internal | Dialect::Stored(_)) => {
            out.push(kind::SET_LISTPACK);
            dialect.put_string(out, pack.bytes());
        }
        (set, _) => {
            out.push(kind::SET);
            put_length(out, set.len() as u64);
            for member in set.iter() {
                dialect.put_element(out, member);
            }
        }
    }
}

fn encode_hash(hash: HashRef<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match (hash, FieldLayout::of(hash, dialect)) {
        (HashRef::Packed(pack), _) => {
            out.push(kind::HASH_LISTPACK);
            dialect.put_string(out, pack.bytes());
        }
        (HashRef::WithTtl(pack), FieldLayout::TtlFirst { first_ms }) => {
            out.push(kind::HASH_LISTPACK_EX);
            out.extend_from_slice(&first_ms.to_le_bytes());
            dialect.put_string(out, pack.bytes());
        }
        (_, layout) => {
            layout.put_head(out);
            let mut count = 0;
            hash.for_each_field(|_, _, _| count += 1);
            put_length(out, count);
            hash.for_each_field(|name, value, expires_at_ms| {
                layout.put_field(dialect, out, name, value, expires_at_ms)
            });
        }
    }
}

/// The encoding of a hash that is written field by field.
#[derive(Clone, Copy)]
pub(super) enum FieldLayout {
    WithoutTtl,
    /// Redis's: each field follows its offset from the first expiration time, plus 1, or 0 without
    /// a TTL.
    TtlFirst {
        first_ms: u64,
    },
    /// Valkey's: the expiration time follows each value, or -1 without a TTL.
    TtlLast,
}

impl FieldLayout {
    pub(super) fn of(hash: HashRef<'_>, dialect: Dialect) -> Self {
        let first_ms = hash.next_expiry_ms();
        first_ms.map_or(Self::WithoutTtl, |first_ms| {
            Self::with_ttls(first_ms, dialect)
        })
    }

    fn with_ttls(first_ms: u64, dialect: Dialect) -> Self {
        match dialect {
            Dialect::Valkey | Dialect::ValkeyLzf => Self::TtlLast,
            _ => Self::TtlFirst { first_ms },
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
        dialect: Dialect,
        out: &mut Vec<u8>,
        name: Element<'_>,
        value: Element<'_>,
        expires_at_ms: Option<u64>,
    ) {
        if let Self::TtlFirst { first_ms } = self {
            put_length(
                out,
                expires_at_ms.map_or(0, |at_ms| at_ms.saturating_sub(first_ms) + 1),
            );
        }
        dialect.put_element(out, name);
        dialect.put_element(out, value);
        if let Self::TtlLast = self {
            out.extend_from_slice(&expires_at_ms.unwrap_or(u64::MAX).to_le_bytes());
        }
    }
}

/// Encodes some fields of a hash that has TTLs. The first of its parts begins with the type byte,
/// and needs the number of `all_fields`.
pub fn encode_fields_with_ttls(
    part: HashRef<'_>,
    all_fields: Option<u64>,
    dialect: Dialect,
    out: &mut Vec<u8>,
) {
    // The first expiration may be in a later part, and any earlier time serves for the offsets.
    let layout = FieldLayout::with_ttls(1, dialect);
    if let Some(all_fields) = all_fields {
        layout.put_head(out);
        put_length(out, all_fields);
    }
    part.for_each_field(|name, value, expires_at_ms| {
        layout.put_field(dialect, out, name, value, expires_at_ms);
    });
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
    let number = if bytes.len() <= INTEGER_TEXT_MAX {
        parse_i64(bytes)
    } else {
        None
    };
    if !number.is_some_and(|number| put_integer(out, number)) {
        put_length(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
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
