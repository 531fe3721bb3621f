//! Large collections as one RDB value, encoded in several steps. Short steps keep the time under
//! the shard's lock short. The collection must not change between the first step and the last.

use super::chunked::{PART_BYTES, PartStart, encode_elements};
use super::read::RdbReader;
use super::write::{encode_list, put_length};
use super::{Dialect, encode, kind, streams};
use crate::value::{Value, ValueRef};

/// Approximate bytes of one step over a list or stream. Their nodes are only copied.
const NODES_BYTES: usize = 4 * PART_BYTES;

/// Start of a step after the first.
#[derive(Clone, Debug, PartialEq)]
pub enum StepStart {
    /// Number of a node of a list or stream.
    Node(usize),
    /// Position in a set, hash or sorted set.
    Part(PartStart),
}

/// Appends the next bytes of a value; the first step, `None`, begins with the type byte. Returns
/// the start of the next step, or `None` after the last. Call it only for values that
/// [need parts](super::needs_parts).
pub fn encode_step(
    value: &Value,
    dialect: Dialect,
    from: Option<StepStart>,
    out: &mut Vec<u8>,
) -> Option<StepStart> {
    let (node, start) = match from {
        None => (0, None),
        Some(StepStart::Node(node)) => (node, None),
        Some(StepStart::Part(start)) => (0, Some(start)),
    };
    let is_first = start.is_none();

    let elements = match value.as_ref() {
        ValueRef::Set(set) => set.len(),
        // At time 0 no field has expired.
        ValueRef::Hash(hash) => hash.len(0),
        ValueRef::SortedSet(set) => set.len(),
        ValueRef::Stream(stream) => {
            return streams::encode_from(stream, dialect, node, NODES_BYTES, out)
                .map(StepStart::Node);
        }
        ValueRef::List(list) => {
            return encode_list(list, dialect, node, NODES_BYTES, out).map(StepStart::Node);
        }
        string @ ValueRef::Str(_) => {
            encode(string, dialect, out);
            return None;
        }
    };
    let mut part = Vec::new();
    let next = encode_elements(value, dialect, start, &mut part);

    // A part is a small value: the same head as the whole one, its own number of elements, and the
    // elements.
    let head_bytes = if part.first() == Some(&kind::HASH_METADATA) {
        1 + size_of::<u64>()
    } else {
        1
    };

    // The last part of a set or hash may have no bytes at all, and then adds nothing.
    let mut reader = RdbReader::new(&part);
    if let (Ok(head), Ok(_)) = (reader.take(head_bytes), reader.number()) {
        if is_first {
            out.extend_from_slice(head);
            put_length(out, elements as u64);
        }
        out.extend_from_slice(reader.rest());
    }
    next.map(StepStart::Part)
}
