//! The migration's queue of encoded records: small entries as bytes, long values shared with the
//! store.
//!
//! Long values are copied on output, outside all locks, in records of at most [`SLICE_BYTES`]. That
//! is also when a compressed value is expanded, if the receiver lacks its dictionary.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::compression::values::Head;
use crate::compression::{DetachedValue, Dictionary, DictionaryName};
use crate::entry::Queue;
use crate::replication::record::{BodyKind, EntryMeta, PART_BYTES, Record};
use crate::string_attributes::{Attributes, AttributesBuf};
use crate::value::{Value, rdb};
use larder_base::slot::Slot;

/// A longer entry leaves in parts of this length. Each buffer on their way then stays in the
/// processor's cache, and below the size from which a full node returns freed pages at once.
pub(crate) const SLICE_BYTES: usize = 48 * 1024;

/// Records to send, in order.
#[derive(Debug, Default)]
pub struct SendBuffer {
    pieces: VecDeque<Piece>,
    /// A buffer for reuse.
    spare_buffer: Vec<u8>,
    pub(crate) entries: u64,
    /// Values with this dictionary leave as their stored bytes, and all others plain.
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
    /// The key, and then the head of a compressed value.
    start: Box<[u8]>,
    key_bytes: usize,
    /// The value, or the content of a compressed one.
    rest: Bytes,
    /// That of a compressed value, or of compressed elements.
    dictionary: Option<Arc<Dictionary>>,
    /// The bytes that the plain form would have in addition. They are known for whole values only.
    saved_bytes: usize,
}

/// All of an entry but its value.
#[derive(Clone, Copy)]
pub(crate) struct EntryHeader<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) slot: Slot,
    pub(crate) meta: EntryMeta,
    pub(crate) attributes: Attributes<'a>,
}

impl SharedEntry {
    /// An entry whose value has the format that the header names.
    pub(crate) fn new(header: EntryHeader<'_>, value: Bytes) -> Self {
        Self {
            meta: header.meta,
            attributes: header.attributes.into(),
            slot: header.slot,
            start: header.key.into(),
            key_bytes: header.key.len(),
            rest: value,
            dictionary: None,
            saved_bytes: 0,
        }
    }

    /// An entry with encoded elements, which may be compressed with a dictionary.
    pub(crate) fn of_elements(
        header: EntryHeader<'_>,
        elements: Vec<u8>,
        dictionary: Option<Arc<Dictionary>>,
    ) -> Self {
        Self {
            dictionary,
            ..Self::new(header, elements.into())
        }
    }

    /// An entry with a whole value. The elements of a large collection stay compressed.
    pub(crate) fn stored(mut header: EntryHeader<'_>, value: &Value) -> Self {
        let dictionary = Dictionary::of_elements(value);
        if dictionary.is_none() || !rdb::needs_parts(value) {
            return Self::plain(header, value);
        }

        let mut elements = Vec::with_capacity(value.heap_bytes());
        let dialect = Dictionary::dialect(dictionary.as_deref());
        rdb::encode(value.as_ref(), dialect, &mut elements);
        header.meta.body = BodyKind::Encoded;
        Self {
            saved_bytes: value.plain_bytes().saturating_sub(elements.len()),
            ..Self::of_elements(header, elements, dictionary)
        }
    }

    /// An entry with a whole plain value.
    fn plain(mut header: EntryHeader<'_>, value: &Value) -> Self {
        let bytes;
        (header.meta.body, bytes) = match (value, value.packed()) {
            (Value::Str(value), _) => (BodyKind::String, value.clone()),
            (_, Some((encoding, bytes))) => (BodyKind::Packed(encoding), bytes.to_vec().into()),
            (value, None) => (BodyKind::Encoded, value.encode().into()),
        };
        Self::new(header, bytes)
    }

    /// An entry with the stored bytes of a value. `content` has the same bytes as that of `value`.
    pub(crate) fn compressed(
        mut header: EntryHeader<'_>,
        value: &DetachedValue<'_>,
        content: Bytes,
    ) -> Self {
        header.meta.body = BodyKind::Compressed;
        Self {
            start: [header.key, &value.head.encode()].concat().into(),
            dictionary: Some(Arc::clone(value.dictionary)),
            saved_bytes: value.head.plain_bytes.saturating_sub(content.len()),
            ..Self::new(header, content)
        }
    }

    /// The plain form of a compressed value, or the removal of its key if it is damaged.
    pub(crate) fn expanded(header: EntryHeader<'_>, value: &DetachedValue<'_>) -> Self {
        match value.expand() {
            Some(value) => Self::plain(header, &value),
            None => Self::expired(header.key, header.slot),
        }
    }

    /// The removal of a key of any length.
    fn expired(key: &[u8], slot: Slot) -> Self {
        let meta = EntryMeta {
            body: BodyKind::String,
            raw: false,
            expires_at_ms: Some(0),
            queue: Queue::None,
            frequency: 0,
            accessed_ms: 0,
        };
        let header = EntryHeader {
            key,
            slot,
            meta,
            attributes: Attributes::default(),
        };
        Self::new(header, Bytes::new())
    }

    /// Whether it has compressed elements.
    pub(crate) fn has_stored_elements(&self) -> bool {
        self.dictionary.is_some() && self.meta.body != BodyKind::Compressed
    }

    /// Whether a receiver that takes the stored bytes of this dictionary needs the entry expanded.
    pub(crate) fn needs_expansion(&self, taken: Option<DictionaryName>) -> bool {
        let own = self.dictionary.as_ref();
        own.is_some_and(|own| Some(own.name) != taken)
    }

    /// The entry for a receiver that [needs](Self::needs_expansion) its plain form; else `None`.
    pub(crate) fn expanded_for(&self, taken: Option<DictionaryName>) -> Option<Self> {
        let dictionary = self
            .dictionary
            .as_ref()
            .filter(|_| self.needs_expansion(taken))?;
        let header = EntryHeader {
            key: &self.start[..self.key_bytes],
            slot: self.slot,
            meta: self.meta,
            attributes: self.attributes.as_attributes(),
        };

        if self.has_stored_elements() {
            let plain = rdb::expand(&self.rest, Some(dictionary));
            return Some(match plain {
                Ok(plain) => Self::new(header, plain.into()),
                Err(_) => Self::expired(header.key, header.slot),
            });
        }

        let value = DetachedValue {
            head: Head::decode(&self.start[self.key_bytes..]).0,
            content: &self.rest,
            dictionary,
        };
        Some(Self::expanded(header, &value))
    }

    /// Bytes of key and value.
    pub(crate) fn bytes(&self) -> usize {
        self.start.len() + self.rest.len()
    }

    pub(crate) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// The bytes that the store has allocated and counted already. Collections are encoded into a
    /// new buffer.
    pub(crate) fn shared_bytes(&self) -> usize {
        if matches!(self.meta.body, BodyKind::String | BodyKind::Compressed) {
            self.rest.len()
        } else {
            0
        }
    }

    /// Appends the record that follows `sent` bytes of key and value. Returns the bytes sent after
    /// it, or `None` if it was the last record.
    pub(crate) fn encode_into(&self, sent: usize, out: &mut Vec<u8>) -> Option<usize> {
        let Self {
            meta, start, rest, ..
        } = self;
        let attributes = self.attributes.as_attributes();
        let total = self.bytes();
        let value_bytes = total - self.key_bytes;

        if total <= SLICE_BYTES {
            let (key, head) = start.split_at(self.key_bytes);
            meta.begin_entry(attributes, key, value_bytes, out);
            out.extend_from_slice(head);
            out.extend_from_slice(rest);
            return None;
        }

        // Only a part that has bytes of both buffers must be joined.
        let end = total.min(sent + SLICE_BYTES);
        let joined;
        let part = if sent >= start.len() {
            &rest[sent - start.len()..end - start.len()]
        } else if end <= start.len() {
            &start[sent..end]
        } else {
            joined = [&start[sent..], &rest[..end - start.len()]].concat();
            &joined[..]
        };

        let record = if sent == 0 {
            Record::FirstPart {
                meta: *meta,
                attributes,
                slot: self.slot,
                key_bytes: self.key_bytes,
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
                Some(Piece::Shared(entry, sent)) => {
                    if let Some(plain) = entry.expanded_for(self.dictionary) {
                        *entry = plain;
                    }
                    match entry.encode_into(*sent, out) {
                        Some(next) => *sent = next,
                        None => drop(self.pieces.pop_front()),
                    }
                }
            }
        }
        !self.pieces.is_empty()
    }

    /// The pieces in order, without a copy of long values. No record may have been sent.
    pub(crate) fn into_pieces(self) -> impl Iterator<Item = Piece> {
        self.pieces.into_iter()
    }

    /// Appends an entry whose value is copied only on output.
    pub(crate) fn push_shared(&mut self, entry: SharedEntry) {
        self.pieces.push_back(Piece::Shared(entry, 0));
    }

    /// Appends the removal of a key. A key that is too long for one record is sent as an expired
    /// entry.
    pub(crate) fn push_absent(&mut self, key: &[u8], slot: Slot) {
        if key.len() <= PART_BYTES {
            Record::Absent { key }.encode_into(self.records_mut());
        } else {
            self.push_shared(SharedEntry::expired(key, slot));
        }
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
