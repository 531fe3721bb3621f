//! A part of a large collection: a value of the same type with some of its elements.
//!
//! The elements of a list or stream are its nodes here. The last part of a stream has none, but it
//! has the metadata and the consumer groups.

use crate::item::KeyRecord;
use crate::skip;
use larder_store::staging::PartNumber;
use larder_store::value::rdb::{MalformedValue, RdbReader, put_length};

/// How a part relates to its collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub number: PartNumber,
    pub elements: u64,
    pub all_elements: u64,
    pub(super) stream_end: Option<StreamEnd>,
}

/// What follows the nodes in a part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// Bytes that the whole stream does not have.
    Added { bytes: usize },
    /// The end of the whole stream, with 0 in place of its number of entries.
    Original { entries: u64 },
}

impl Part {
    /// The bytes of a value before its number of elements; `None` if its type is never split.
    pub(super) fn bytes_before_count(kind: u8) -> Option<usize> {
        skip::bytes_before_count(kind).or(skip::is_divisible_stream(kind).then_some(0))
    }

    /// Appends the bytes of the whole value for which this part stands. `key` is its item.
    ///
    /// # Errors
    /// The item is that of no part.
    pub fn rejoin(&self, key: &KeyRecord<'_>, out: &mut Vec<u8>) -> Result<(), MalformedValue> {
        let mut body = RdbReader::new(key.body);
        let prefix_bytes = Self::bytes_before_count(key.kind).ok_or(MalformedValue)?;
        body.skip(prefix_bytes)?;
        body.number()?;
        if self.number.index == 0 {
            out.push(key.kind);
            out.extend_from_slice(&key.body[..prefix_bytes]);
            put_length(out, self.all_elements);
        }

        let mut added_bytes = 0;
        match self.stream_end {
            None => {}
            Some(StreamEnd::Added { bytes }) => added_bytes = bytes,
            Some(StreamEnd::Original { entries }) => {
                body.number()?;
                put_length(out, entries);
            }
        }

        let rest = body.rest();
        let length = rest.len().checked_sub(added_bytes).ok_or(MalformedValue)?;
        out.extend_from_slice(&rest[..length]);
        Ok(())
    }
}
