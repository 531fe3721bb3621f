//! The wire format of migrated and replicated entries: a sequence of self-contained records.
//!
//! ```text
//! record    version (high 4 bits of a byte) · kind (low 4 bits), then
//!   1 entry   metadata · key bytes · value bytes · key · value
//!   2 absent  key bytes · key                               the key does not exist
//!   3 clear   slot (2 bytes, little-endian)                 the slot is empty
//!   4 first   metadata · slot (2 bytes) · key bytes · value bytes · part bytes · part
//!   5 part    part bytes · part
//!   6 copy    key bytes · key · key bytes · new key · memory of the entry   both keys have the same slot
//!   7 expiry  key bytes · key · expiration (0: none) · last access
//!   8 checkpoint  slot (2 bytes) · id (8 bytes) · time (8 bytes) · 1 if it trims the journal, else 0
//!   9 access  key bytes · key · last access
//!  10 rename  key bytes · key · key bytes · new key         both keys have the same slot
//! metadata  flags (bit 0 raw · bit 1 expires · bits 2–3 queue · bits 4–5 frequency · bit 6 attributes)
//!           · body (0 string · 1 to 6 packed encoding · 16 value in DUMP's format · 17 compressed ·
//!           32 a part of a collection, plus 1 for the first and 2 for the last · 36 changed elements of one ·
//!           37 an [edit](crate::value::edit) · 38 an edit that is slow to apply)
//!           · last access (8 bytes, little-endian) · expiration, if flagged
//!           · bytes of the attributes · attributes, if flagged
//! ```
//! Numbers without a given width are LEB128 in their shortest form. An entry of more than
//! [`PART_BYTES`] is split: the bytes of key and value are sent in consecutive parts, without other
//! records in between. A large collection is sent as several entries of the same key, each with
//! some of its elements. The removal of a key of more than [`PART_BYTES`] is sent as an entry that
//! expired at time 0.
//!
//! Expirations are in Unix ms, and all times are the source's. A message says when it was sent, so
//! the receiver can convert them to its own clock. Records therefore stay valid when they are sent
//! again, and a key may live longer by the transmission time, never shorter. Last access, queue and
//! frequency preserve the entry's standing for eviction.
//!
//! Decoding never panics, allocates nothing, and rejects keys, values and parts longer than
//! [`PART_BYTES`]. Every accepted record encodes to the same bytes.

use crate::entry::{FREQUENCY_MAX, Queue};
use crate::replication::journal::Checkpoint;
use crate::string_attributes::{ATTRIBUTES_BYTES_MAX, Attributes};
use crate::value::PackedEncoding;
use larder_base::slot::Slot;

/// Longest key and value together in one record, and the longest part of a split entry.
pub const PART_BYTES: usize = 256 * 1024;
/// Values from this size on take more than some milliseconds to copy, encode or decode. A
/// replication thread leaves that work to another thread, because it must renew the node's lease in
/// time.
pub(crate) const LONG_VALUE_BYTES: usize = 8 << 20;
/// Longest key, and longest value: as long as a request may be.
const BODY_BYTES_MAX: u64 = u32::MAX as u64;

const VERSION: u8 = 2;
const KIND_BITS: u32 = 4;
const ENTRY: u8 = 1;
const ABSENT: u8 = 2;
const CLEAR: u8 = 3;
const FIRST: u8 = 4;
const PART: u8 = 5;
const COPY: u8 = 6;
const EXPIRY: u8 = 7;
const CHECKPOINT: u8 = 8;
const ACCESS: u8 = 9;
const RENAME: u8 = 10;

const RAW: u8 = 1;
const HAS_EXPIRY: u8 = 1 << 1;
const QUEUE_SHIFT: u32 = 2;
const FREQUENCY_SHIFT: u32 = 4;
const HAS_ATTRIBUTES: u8 = 1 << 6;
const FLAGS: u8 = 0b111_1111;
const STRING: u8 = 0;
const ENCODED: u8 = 16;
const COMPRESSED: u8 = 17;
const PART_OF: u8 = 32;
const IS_FIRST: u8 = 1;
const IS_LAST: u8 = 1 << 1;
const PART_OF_MAX: u8 = PART_OF | IS_FIRST | IS_LAST;
const DELTA_OF: u8 = PART_OF_MAX + 1;
const EDIT: u8 = DELTA_OF + 1;
const SLOW_EDIT: u8 = EDIT + 1;

/// The format of a value's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    String,
    Packed(PackedEncoding),
    /// A collection in DUMP's format, without version and checksum.
    Encoded,
    /// The stored bytes of a compressed string or hash. Both nodes have its dictionary, which the
    /// record does not name.
    Compressed,
    /// Some elements of a large collection, in DUMP's format.
    PartOf {
        /// The first part of the collection.
        is_first: bool,
        /// The last part of the collection.
        is_last: bool,
    },
    /// Changed elements of a collection that was sent in parts, or is being sent.
    DeltaOf,
    /// An [edit](crate::value::edit) of the key's present value.
    Edit {
        /// It may take some milliseconds.
        is_slow: bool,
    },
}

impl BodyKind {
    /// Whether the bytes belong to the first copy of a large collection.
    pub fn is_of_copy(self) -> bool {
        matches!(self, Self::PartOf { .. } | Self::DeltaOf)
    }

    fn number(self) -> u8 {
        match self {
            Self::String => STRING,
            Self::Packed(encoding) => encoding as u8,
            Self::Encoded => ENCODED,
            Self::Compressed => COMPRESSED,
            Self::DeltaOf => DELTA_OF,
            Self::Edit { is_slow } => EDIT + u8::from(is_slow),
            Self::PartOf { is_first, is_last } => {
                PART_OF | flag_if(is_first, IS_FIRST) | flag_if(is_last, IS_LAST)
            }
        }
    }

    fn from_number(number: u8) -> Result<Self, RecordError> {
        match number {
            STRING => Ok(Self::String),
            ENCODED => Ok(Self::Encoded),
            COMPRESSED => Ok(Self::Compressed),
            DELTA_OF => Ok(Self::DeltaOf),
            EDIT | SLOW_EDIT => Ok(Self::Edit {
                is_slow: number == SLOW_EDIT,
            }),
            PART_OF..=PART_OF_MAX => {
                let has = |flag: u8| number & flag != 0;
                Ok(Self::PartOf {
                    is_first: has(IS_FIRST),
                    is_last: has(IS_LAST),
                })
            }
            number => PackedEncoding::try_from_number(number)
                .map(Self::Packed)
                .ok_or(RecordError::Unknown),
        }
    }
}

/// The metadata that is sent with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryMeta {
    pub body: BodyKind,
    /// OBJECT ENCODING reports `raw`.
    pub raw: bool,
    pub expires_at_ms: Option<u64>,
    pub queue: Queue,
    /// Accesses since eviction last examined the entry, up to [`FREQUENCY_MAX`].
    pub frequency: u8,
    /// Unix time of the last access.
    pub accessed_ms: u64,
}

/// An item of the stream to another node, which applies each as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The complete entry of a key.
    Entry {
        meta: EntryMeta,
        attributes: Attributes<'a>,
        key: &'a [u8],
        value: &'a [u8],
    },
    /// The key does not exist.
    Absent { key: &'a [u8] },
    /// The slot is empty.
    Clear { slot: Slot },
    /// The first part of a split entry.
    FirstPart {
        meta: EntryMeta,
        attributes: Attributes<'a>,
        slot: Slot,
        key_bytes: usize,
        value_bytes: usize,
        /// The first bytes of key and value.
        part: &'a [u8],
    },
    /// Further bytes of a split entry.
    Part { part: &'a [u8] },
    /// A copy of a key's entry, which takes about this memory, replaces that of another key in the
    /// same slot.
    Copy {
        key: &'a [u8],
        new_key: &'a [u8],
        bytes: usize,
    },
    /// A key was accessed, and has this expiration or none. Time 0 is none.
    Expiry {
        key: &'a [u8],
        expires_at_ms: Option<u64>,
        accessed_ms: u64,
    },
    /// A checkpoint for the slot's [journal](super::journal). It changes no key.
    Checkpoint {
        slot: Slot,
        checkpoint: Checkpoint,
        trims: bool,
    },
    /// A key was read at this time. The record may arrive after later changes of the key.
    Access { key: &'a [u8], accessed_ms: u64 },
    /// The entry of a key replaces that of another one in the same slot.
    Rename { key: &'a [u8], new_key: &'a [u8] },
}

/// Why bytes are no valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// The bytes end within the record.
    Truncated,
    /// The record has another version.
    UnsupportedVersion,
    /// Unknown kind, flag, queue, encoding or slot.
    Unknown,
    /// A number is not in its shortest form, or exceeds 64 bits.
    BadNumber,
    /// A length exceeds its bound.
    TooLong,
}

impl Record<'_> {
    /// Whether these bytes begin with a record that changes what clients can read. A checkpoint or
    /// an access does not.
    #[inline]
    pub fn changes_keys(encoded: &[u8]) -> bool {
        let is_kind = |kind: u8| encoded.first() == Some(&(VERSION << KIND_BITS | kind));
        !is_kind(CHECKPOINT) && !is_kind(ACCESS)
    }

    /// Appends the encoded record.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let head = |kind: u8| VERSION << KIND_BITS | kind;
        match self {
            Self::Entry {
                meta,
                attributes,
                key,
                value,
            } => {
                meta.begin_entry(*attributes, key, value.len(), out);
                out.extend_from_slice(value);
            }
            Self::Absent { key } => {
                out.push(head(ABSENT));
                put_bytes(out, key);
            }
            Self::Clear { slot } => {
                out.push(head(CLEAR));
                out.extend_from_slice(&slot.number().to_le_bytes());
            }
            Self::FirstPart {
                meta,
                attributes,
                slot,
                key_bytes,
                value_bytes,
                part,
            } => {
                out.push(head(FIRST));
                meta.encode_into(*attributes, out);
                out.extend_from_slice(&slot.number().to_le_bytes());
                put_varint(out, *key_bytes as u64);
                put_varint(out, *value_bytes as u64);
                put_bytes(out, part);
            }
            Self::Checkpoint {
                slot,
                checkpoint,
                trims,
            } => {
                out.push(head(CHECKPOINT));
                out.extend_from_slice(&slot.number().to_le_bytes());
                out.extend_from_slice(&checkpoint.id.to_le_bytes());
                out.extend_from_slice(&checkpoint.wall_ms.to_le_bytes());
                out.push(u8::from(*trims));
            }
            Self::Part { part } => {
                out.push(head(PART));
                put_bytes(out, part);
            }
            Self::Copy {
                key,
                new_key,
                bytes,
            } => {
                out.push(head(COPY));
                put_bytes(out, key);
                put_bytes(out, new_key);
                put_varint(out, *bytes as u64);
            }
            Self::Expiry {
                key,
                expires_at_ms,
                accessed_ms,
            } => {
                out.push(head(EXPIRY));
                put_bytes(out, key);
                put_varint(out, expires_at_ms.unwrap_or(0));
                out.extend_from_slice(&accessed_ms.to_le_bytes());
            }
            Self::Rename { key, new_key } => {
                out.push(head(RENAME));
                put_bytes(out, key);
                put_bytes(out, new_key);
            }
            Self::Access { key, accessed_ms } => {
                out.push(head(ACCESS));
                put_bytes(out, key);
                out.extend_from_slice(&accessed_ms.to_le_bytes());
            }
        }
    }
}

impl<'a> Record<'a> {
    /// Decodes the record at the start of `bytes`, and returns its length.
    pub fn decode(bytes: &'a [u8]) -> Result<(Self, usize), RecordError> {
        let mut input = RecordReader { rest: bytes };
        let head = input.byte()?;
        if head >> KIND_BITS != VERSION {
            return Err(RecordError::UnsupportedVersion);
        }

        let record = match head & ((1 << KIND_BITS) - 1) {
            ENTRY => {
                let (meta, attributes) = EntryMeta::decode(&mut input)?;
                let key = input.length(PART_BYTES as u64)?;
                let value = input.length(PART_BYTES as u64)?;
                if key + value > PART_BYTES {
                    return Err(RecordError::TooLong);
                }
                Self::Entry {
                    meta,
                    attributes,
                    key: input.take(key)?,
                    value: input.take(value)?,
                }
            }
            ABSENT => Self::Absent {
                key: input.bytes(PART_BYTES)?,
            },
            CLEAR => Self::Clear {
                slot: input.slot()?,
            },
            FIRST => {
                let (meta, attributes) = EntryMeta::decode(&mut input)?;
                let slot = input.slot()?;
                let key_bytes = input.length(BODY_BYTES_MAX)?;
                let value_bytes = input.length(BODY_BYTES_MAX)?;
                let part = input.bytes(PART_BYTES)?;
                // The sum of two 32-bit lengths fits into 64 bits.
                if part.len() as u64 > key_bytes as u64 + value_bytes as u64 {
                    return Err(RecordError::TooLong);
                }
                Self::FirstPart {
                    meta,
                    attributes,
                    slot,
                    key_bytes,
                    value_bytes,
                    part,
                }
            }
            CHECKPOINT => Self::Checkpoint {
                slot: input.slot()?,
                checkpoint: Checkpoint {
                    id: input.eight_bytes()?,
                    wall_ms: input.eight_bytes()?,
                },
                trims: input.length(1)? == 1,
            },
            PART => Self::Part {
                part: input.bytes(PART_BYTES)?,
            },
            COPY => Self::Copy {
                key: input.bytes(PART_BYTES)?,
                new_key: input.bytes(PART_BYTES)?,
                bytes: input.length(i64::MAX.cast_unsigned() / 2)?,
            },
            EXPIRY => {
                let key = input.bytes(PART_BYTES)?;
                let expires_at_ms = input.varint()?;
                Self::Expiry {
                    key,
                    expires_at_ms: Some(expires_at_ms).filter(|&ms| ms > 0),
                    accessed_ms: input.eight_bytes()?,
                }
            }
            RENAME => Self::Rename {
                key: input.bytes(PART_BYTES)?,
                new_key: input.bytes(PART_BYTES)?,
            },
            ACCESS => Self::Access {
                key: input.bytes(PART_BYTES)?,
                accessed_ms: input.eight_bytes()?,
            },
            _ => return Err(RecordError::Unknown),
        };

        Ok((record, bytes.len() - input.rest.len()))
    }
}

impl EntryMeta {
    /// Appends a [`Record::Entry`] up to its value. The caller appends these `value_bytes`.
    #[inline]
    pub(super) fn begin_entry(
        &self,
        attributes: Attributes<'_>,
        key: &[u8],
        value_bytes: usize,
        out: &mut Vec<u8>,
    ) {
        out.push(VERSION << KIND_BITS | ENTRY);
        self.encode_into(attributes, out);
        put_varint(out, key.len() as u64);
        put_varint(out, value_bytes as u64);
        out.extend_from_slice(key);
    }

    #[inline]
    fn encode_into(&self, attributes: Attributes<'_>, out: &mut Vec<u8>) {
        let has_attributes = flag_if(!attributes.is_empty(), HAS_ATTRIBUTES);
        let expiry = flag_if(self.expires_at_ms.is_some(), HAS_EXPIRY);
        // The rules of the receiver decide whether an entry is pinned.
        let queue = if self.queue == Queue::Pinned {
            Queue::None
        } else {
            self.queue
        };
        let queue = (queue as u8) << QUEUE_SHIFT;
        let frequency = self.frequency.min(FREQUENCY_MAX) << FREQUENCY_SHIFT;

        out.extend_from_slice(&[
            u8::from(self.raw) | expiry | queue | frequency | has_attributes,
            self.body.number(),
        ]);
        out.extend_from_slice(&self.accessed_ms.to_le_bytes());
        if let Some(expires_at_ms) = self.expires_at_ms {
            put_varint(out, expires_at_ms);
        }
        if !attributes.is_empty() {
            put_bytes(out, attributes.as_bytes());
        }
    }

    fn decode<'a>(input: &mut RecordReader<'a>) -> Result<(Self, Attributes<'a>), RecordError> {
        let flags = input.byte()?;
        let body = BodyKind::from_number(input.byte()?)?;
        let queue = match flags >> QUEUE_SHIFT & 0b11 {
            0 => Queue::None,
            1 => Queue::Small,
            2 => Queue::Main,
            _ => return Err(RecordError::Unknown),
        };
        if flags & !FLAGS != 0 {
            return Err(RecordError::Unknown);
        }

        let accessed_ms = input.eight_bytes()?;
        let expires_at_ms = if flags & HAS_EXPIRY != 0 {
            Some(input.varint()?)
        } else {
            None
        };
        let mut attributes = Attributes::default();
        if flags & HAS_ATTRIBUTES != 0 {
            attributes = Attributes::parse(input.bytes(ATTRIBUTES_BYTES_MAX)?)
                .ok_or(RecordError::Unknown)?;
        }

        let frequency = flags >> FREQUENCY_SHIFT & 0b11;
        Ok((
            Self {
                body,
                raw: flags & RAW != 0,
                expires_at_ms,
                queue,
                frequency,
                accessed_ms,
            },
            attributes,
        ))
    }
}

#[inline]
fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

struct RecordReader<'a> {
    rest: &'a [u8],
}

impl<'a> RecordReader<'a> {
    fn byte(&mut self) -> Result<u8, RecordError> {
        let byte = self.rest.split_off_first();
        byte.copied().ok_or(RecordError::Truncated)
    }

    fn eight_bytes(&mut self) -> Result<u64, RecordError> {
        let (&bytes, rest) = self
            .rest
            .split_first_chunk()
            .ok_or(RecordError::Truncated)?;
        self.rest = rest;
        Ok(u64::from_le_bytes(bytes))
    }

    fn varint(&mut self) -> Result<u64, RecordError> {
        let mut number = 0u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7F);
            if bits << shift >> shift != bits || (byte == 0 && shift > 0) {
                return Err(RecordError::BadNumber);
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(RecordError::BadNumber)
    }

    fn length(&mut self, max: u64) -> Result<usize, RecordError> {
        let length = self.varint()?;
        if length > max {
            return Err(RecordError::TooLong);
        }
        usize::try_from(length).map_err(|_| RecordError::TooLong)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], RecordError> {
        self.rest.split_off(..length).ok_or(RecordError::Truncated)
    }

    fn bytes(&mut self, max: usize) -> Result<&'a [u8], RecordError> {
        let length = self.length(max as u64)?;
        self.take(length)
    }

    fn slot(&mut self) -> Result<Slot, RecordError> {
        let number = u16::from_le_bytes([self.byte()?, self.byte()?]);
        Slot::new(number).ok_or(RecordError::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_oneof};
    use proptest::{collection, option, prop_assert_eq, proptest};

    use super::{BodyKind, EntryMeta, PART_BYTES, Record, RecordError};
    use crate::entry::Queue;
    use crate::string_attributes::Attributes;
    use crate::value::PackedEncoding;
    use larder_base::slot::Slot;

    fn meta() -> impl Strategy<Value = EntryMeta> {
        let queue = prop_oneof![Just(Queue::None), Just(Queue::Small), Just(Queue::Main)];
        let body = prop_oneof![
            Just(BodyKind::String),
            Just(BodyKind::Encoded),
            Just(BodyKind::Compressed),
            (1..=6u8).prop_map(|number| BodyKind::Packed(PackedEncoding::from_number(number))),
            any::<[bool; 2]>()
                .prop_map(|[is_first, is_last]| BodyKind::PartOf { is_first, is_last }),
        ];
        (
            body,
            any::<bool>(),
            option::of(any::<u64>()),
            queue,
            0..=3u8,
            any::<u64>(),
        )
            .prop_map(
                |(body, raw, expires_at_ms, queue, frequency, accessed_ms)| EntryMeta {
                    body,
                    raw,
                    expires_at_ms,
                    queue,
                    frequency,
                    accessed_ms,
                },
            )
    }

    /// One record of each kind with the same contents.
    fn all<'a>(meta: EntryMeta, slot: Slot, key: &'a [u8], value: &'a [u8]) -> [Record<'a>; 8] {
        let value_bytes = value.len().max(PART_BYTES) * 3;
        let attributes = if meta.raw {
            Attributes::default()
        } else {
            Attributes::parse(b"\0\x03tag").expect("a tag")
        };
        [
            Record::Entry {
                meta,
                attributes,
                key,
                value,
            },
            Record::Absent { key },
            Record::Clear { slot },
            Record::FirstPart {
                meta,
                attributes,
                slot,
                key_bytes: key.len(),
                value_bytes,
                part: value,
            },
            Record::Part { part: value },
            Record::Copy {
                key,
                new_key: value,
                bytes: value_bytes,
            },
            Record::Expiry {
                key,
                expires_at_ms: meta.expires_at_ms.filter(|&ms| ms > 0),
                accessed_ms: meta.accessed_ms,
            },
            Record::Access {
                key,
                accessed_ms: meta.accessed_ms,
            },
        ]
    }

    proptest! {
        #[test]
        fn records_round_trip(
            meta in meta(),
            slot in 0..16_384u16,
            key in collection::vec(any::<u8>(), 0..600),
            value in collection::vec(any::<u8>(), 0..600),
        ) {
            let slot = Slot::new(slot).expect("a slot");
            for record in all(meta, slot, &key, &value) {
                let mut bytes = Vec::new();
                record.encode_into(&mut bytes);
                for end in 0..bytes.len() {
                    prop_assert_eq!(Record::decode(&bytes[..end]), Err(RecordError::Truncated));
                }
                let length = bytes.len();
                bytes.extend_from_slice(b"what follows");
                prop_assert_eq!(Record::decode(&bytes), Ok((record, length)));
            }
        }

        #[test]
        fn decoded_records_encode_to_the_same_bytes(
            head in prop_oneof![0x21..=0x27u8, any::<u8>()],
            rest in collection::vec(prop_oneof![0..6u8, any::<u8>()], 0..64),
        ) {
            let mut bytes = vec![head];
            bytes.extend(rest);
            if let Ok((record, length)) = Record::decode(&bytes) {
                let mut again = Vec::new();
                record.encode_into(&mut again);
                prop_assert_eq!(&bytes[..length], &again[..]);
            }
        }
    }

    #[test]
    fn overlong_and_unknown_records_are_rejected() {
        let refused = |bytes: &[u8]| Record::decode(bytes).expect_err("it is no record");
        assert_eq!(refused(&[0x31]), RecordError::UnsupportedVersion);
        assert_eq!(refused(&[0x2B]), RecordError::Unknown);
        assert_eq!(
            refused(&[0x23, 0x00, 0x50]),
            RecordError::Unknown,
            "a slot beyond the last"
        );
        assert_eq!(
            refused(&[0x25, 0x81, 0x80, 0x10]),
            RecordError::TooLong,
            "a part beyond its bound"
        );
        assert_eq!(
            refused(&[0x25, 0x81, 0x00]),
            RecordError::BadNumber,
            "a byte too many"
        );
        assert_eq!(
            refused(&[&[0x25][..], &[0xFF; 10]].concat()),
            RecordError::BadNumber
        );
        assert_eq!(
            refused(&[0x21, 0x0C, 0, 0, 0]),
            RecordError::Unknown,
            "a queue"
        );
        assert_eq!(
            refused(&[0x21, 0x00, 7, 0, 0]),
            RecordError::Unknown,
            "a type"
        );
        assert_eq!(
            refused(&[0x21, 0x80, 0, 0, 0]),
            RecordError::Unknown,
            "a flag"
        );
        assert_eq!(
            refused(&[0x21, 0x40, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0]),
            RecordError::Unknown,
            "an empty tag"
        );
        // A part longer than key and value together.
        assert_eq!(
            refused(&[0x24, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 3, 1, 2, 3]),
            RecordError::TooLong
        );
    }
}
