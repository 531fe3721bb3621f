//! The migration's queue of encoded records: small entries as bytes, long values shared with the
//! store.
//!
//! Long values are copied on output, outside all locks, in records of at most [`PART_BYTES`].

use std::collections::VecDeque;

use bytes::Bytes;

use crate::attributes::{Attributes, AttributesBuf};
use crate::compression::DictionaryName;
use crate::entry::Queue;
use crate::transfer::record::{BodyKind, EntryMeta, PART_BYTES, Record};
use crate::value::Value;
use larder_base::slot::Slot;

/// Records to send, in order.
#[derive(Debug, Default)]
pub struct SendBuffer {
    pieces: VecDeque<Piece>,
    /// A buffer for reuse.
    spare_buffer: Vec<u8>,
    pub(crate) entries: u64,
    /// Values with this dictionary are added as their stored bytes, and all others plain.
    pub dictionary: Option<DictionaryName>,
    /// Keys of large collections that the scan found.
    pub(crate) large_keys: VecDeque<Box<[u8]>>,
}

/// A part of a [`SendBuffer`].
#[derive(Debug)]
pub(crate) enum Piece {
    Records(Vec<u8>),
    /// An entry, and the bytes of its key and value that were sent.
    Shared(SharedEntry, usize),
}

/// An entry whose value is shared with the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedEntry {
    meta: EntryMeta,
    attributes: AttributesBuf,
    slot: Slot,
    key: Box<[u8]>,
    value: Bytes,
}

impl SharedEntry {
    /// Bytes of key and value.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// The bytes that the store has allocated and counted already. Collections are encoded into a
    /// new buffer.
    pub(crate) fn shared_bytes(&self) -> usize {
        if self.meta.body == BodyKind::String {
            self.value.len()
        } else {
            0
        }
    }

    /// Appends the record that follows `sent` bytes of key and value. Returns the bytes sent after
    /// it, or `None` if it was the last record.
    pub(crate) fn encode_into(&self, sent: usize, out: &mut Vec<u8>) -> Option<usize> {
        let Self {
            meta,
            attributes,
            slot,
            key,
            value,
        } = self;
        let attributes = attributes.as_attributes();
        let total = self.bytes();
        if total <= PART_BYTES {
            Record::Entry {
                meta: *meta,
                attributes,
                key,
                value,
            }
            .encode_into(out);
            return None;
        }
        // Only a part that contains the end of the key and the start of the value must be joined.
        let end = total.min(sent + PART_BYTES);
        let joined;
        let part = if sent >= key.len() {
            &value[sent - key.len()..end - key.len()]
        } else if end <= key.len() {
            &key[sent..end]
        } else {
            joined = [&key[sent..], &value[..end - key.len()]].concat();
            &joined[..]
        };
        let record = if sent == 0 {
            let key_bytes = key.len();
            let value_bytes = value.len();
            Record::FirstPart {
                meta: *meta,
                attributes,
                slot: *slot,
                key_bytes,
                value_bytes,
                part,
            }
        } else {
            Record::Part { part }
        };
        record.encode_into(out);
        (end < total).then_some(end)
    }
}

impl SendBuffer {
    /// Appends the removal of all keys of a slot.
    pub fn push_clear(&mut self, slot: Slot) {
        Record::Clear { slot }.encode_into(self.records_mut());
    }

    /// Whether all records were sent.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Number of entries added so far. An entry that was added twice counts twice.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Appends whole records to `out` until it holds about `bytes`; it may exceed them by the bytes
    /// of one step. Returns whether records remain. Long values are copied here, outside all locks.
    pub fn fill(&mut self, out: &mut Vec<u8>, bytes: usize) -> bool {
        while out.len() < bytes {
            match self.pieces.front_mut() {
                None => return false,
                Some(Piece::Records(records)) => {
                    if out.is_empty() {
                        std::mem::swap(out, records);
                    } else {
                        out.extend_from_slice(records);
                        records.clear();
                    }
                    self.spare_buffer = std::mem::take(records);
                    self.pieces.pop_front();
                }
                Some(Piece::Shared(entry, sent)) => match entry.encode_into(*sent, out) {
                    Some(next) => *sent = next,
                    None => drop(self.pieces.pop_front()),
                },
            }
        }
        !self.pieces.is_empty()
    }

    /// The pieces in order, without a copy of long values. No record may have been sent.
    pub(crate) fn into_pieces(self) -> impl Iterator<Item = Piece> {
        self.pieces.into_iter()
    }

    /// Appends an entry with a whole plain value. Returns the size of that.
    pub(crate) fn push_value(
        &mut self,
        key: &[u8],
        slot: Slot,
        meta: EntryMeta,
        attributes: Attributes<'_>,
        value: &Value,
    ) -> usize {
        let (body, value) = match (value, value.packed()) {
            (Value::Str(value), _) => (BodyKind::String, value.clone()),
            (_, Some((encoding, bytes))) => (BodyKind::Packed(encoding), bytes.to_vec().into()),
            (value, None) => (BodyKind::Encoded, value.encode().into()),
        };

        let bytes = value.len();
        self.push_shared(key, slot, EntryMeta { body, ..meta }, attributes, value);
        bytes
    }

    /// Appends an entry whose value is copied only on output.
    pub(crate) fn push_shared(
        &mut self,
        key: &[u8],
        slot: Slot,
        meta: EntryMeta,
        attributes: Attributes<'_>,
        value: Bytes,
    ) {
        let entry = SharedEntry {
            meta,
            attributes: attributes.into(),
            slot,
            key: key.into(),
            value,
        };
        self.pieces.push_back(Piece::Shared(entry, 0));
    }

    /// Appends the removal of a key. A key that is too long for one record is sent as an expired
    /// entry.
    pub(crate) fn push_absent(&mut self, key: &[u8], slot: Slot) {
        if key.len() <= PART_BYTES {
            return Record::Absent { key }.encode_into(self.records_mut());
        }
        let meta = EntryMeta {
            body: BodyKind::String,
            raw: false,
            expires_at_ms: Some(0),
            queue: Queue::None,
            frequency: 0,
            accessed_ms: 0,
        };
        self.push_shared(key, slot, meta, Attributes::default(), Bytes::new());
    }

    /// The buffer for the records of small entries, at the end of the queue.
    pub(crate) fn records_mut(&mut self) -> &mut Vec<u8> {
        if !matches!(self.pieces.back(), Some(Piece::Records(_))) {
            self.pieces
                .push_back(Piece::Records(std::mem::take(&mut self.spare_buffer)));
        }
        match self.pieces.back_mut() {
            Some(Piece::Records(records)) => records,
            // Unreachable: the last piece is a record buffer.
            _ => &mut self.spare_buffer,
        }
    }
}
