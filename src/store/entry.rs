//! The binary format of an entry: header, expiration, key and value in one cell of the
//! [`crate::memory::arena`].
//!
//! ```text
//! 0      kind (2 bits) · form of the expiration (2 bits) · raw encoding · has attributes · queue (2 bits)
//! 1      slack: bytes after the value (6 bits; 63: the cell's last two bytes hold it) · frequency (2 bits)
//! 2      length of the key; a key above 255 bytes is stored in the object
//! 3–6    stamp: the time of the last access (`eviction/clock.rs`)
//! 7–     expiration: none, 4, 5 or 8 bytes; then key; then value or object number
//! then   if there are attributes: their length (15 bits) · stale mark (1 bit) · their bytes
//! ```
//! Kind 0 is a compressed string or hash. It is never raw, and sets that bit only because a first
//! byte of 0 marks a free cell.
//!
//! The [attributes](string_attributes) lie in the slack, so a read of key or value does not look at
//! them.

use std::ops::Range;

use crate::memory::arena::CELL_BYTES_MAX;
use crate::string_attributes::{self, ATTRIBUTES_BYTES_MAX, Attributes, AttributesBuf};
use crate::value::PackedEncoding;
use larder_base::text::same_bytes;

/// Bytes before the expiration.
pub const HEADER_BYTES: usize = 7;
/// Longest key that is stored in the entry itself.
pub(crate) const INLINE_KEY_MAX: usize = 255;
/// Highest access frequency that is counted.
pub(crate) const FREQUENCY_MAX: u8 = 3;

const KIND_MASK: u8 = 0b11;
const RAW: u8 = 1 << 4;
const HAS_ATTRIBUTES: u8 = 1 << 5;
const QUEUE_SHIFT: u8 = 6;
const SLACK_MASK: u8 = 0b11_1111;
const FREQUENCY_SHIFT: u8 = 6;
/// Bytes before the attributes, and the stale mark in them.
const ATTRIBUTES_HEAD_BYTES: usize = size_of::<u16>();
const STALE_MARK: u16 = 1 << 15;

/// 2026-01-01T00:00:00Z in Unix ms.
const EXPIRY_EPOCH_MS: u64 = 1_767_225_600_000;

const _: () = assert!(
    crate::memory::arena::class_bytes(crate::memory::arena::CLASS_COUNT - 1) == CELL_BYTES_MAX
);
const _: () = assert!(CELL_BYTES_MAX <= u16::MAX as usize);
const _: () = assert!(HEADER_BYTES + size_of::<u64>() <= crate::memory::arena::class_bytes(1));
const _: () = assert!(ATTRIBUTES_BYTES_MAX < STALE_MARK as usize);

/// Meaning of the bytes after the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// The string itself.
    Inline = 1,
    /// The number of an object (4 bytes).
    Object = 2,
    /// A packed collection, followed by the number of its encoding.
    Packed = 3,
    /// A [compressed value](crate::compression::values).
    Compressed = RAW,
}

/// The eviction queue that holds an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Queue {
    /// The entry is a copy, which only its primary evicts.
    None = 0,
    /// The queue of new entries under S3-FIFO, and the only one under the other policies.
    Small = 1,
    /// The queue of entries that were accessed again.
    Main = 2,
    /// No node may evict the entry. This queue has no order, and only counts bytes.
    Pinned = 3,
}

/// What eviction knows of an entry, in a form that holds outside this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccessStats {
    pub(crate) queue: Queue,
    pub(crate) frequency: u8,
    /// Unix time.
    pub(crate) accessed_ms: u64,
}

/// The forms of an expiration. Near ones, which are the most frequent, are the shortest.
const EXPIRY_MASK: u8 = 0b11 << 2;
/// 4 bytes: ms since the keyspace's origin, its creation. Covers 49 days.
const EXPIRY_NEAR: u8 = 1 << 2;
/// 5 bytes: ms since 2026. Covers 34 years.
const EXPIRY_FAR: u8 = 1 << 3;
/// 8 bytes: Unix ms.
const EXPIRY_WIDE: u8 = EXPIRY_MASK;

/// Whether an entry has an expiration.
#[inline(always)]
pub(crate) fn has_expiration(cell: &[u8]) -> bool {
    cell[0] & EXPIRY_MASK != 0
}

/// Stored size of an expiration.
#[inline]
fn expiry_bytes(flags: u8) -> usize {
    // In the order of the forms: none, near, far and wide.
    const BYTES: [u8; 4] = [0, 4, 5, 8];
    usize::from(BYTES[usize::from((flags & EXPIRY_MASK) / EXPIRY_NEAR)])
}

/// The form of an expiration, and the number to store.
#[inline(always)]
fn encode_expiry(expires_at_ms: Option<u64>, origin_ms: u64) -> (u8, u64) {
    let Some(expires_at_ms) = expires_at_ms else {
        return (0, 0);
    };
    let near = expires_at_ms.wrapping_sub(origin_ms);
    let far = expires_at_ms.wrapping_sub(EXPIRY_EPOCH_MS);
    if near < 1 << 32 {
        (EXPIRY_NEAR, near)
    } else if far < 1 << 40 {
        (EXPIRY_FAR, far)
    } else {
        (EXPIRY_WIDE, expires_at_ms)
    }
}

/// Bytes that attributes need in a cell.
#[inline]
fn attributes_bytes(attributes: Attributes<'_>) -> usize {
    if attributes.is_empty() {
        return 0;
    }
    let bytes = ATTRIBUTES_HEAD_BYTES + attributes.as_bytes().len();
    // A long slack has its length in the last bytes of the cell, which must not be those of the
    // attributes.
    if bytes + size_of::<u16>() > SLACK_MASK as usize {
        bytes + size_of::<u16>()
    } else {
        bytes
    }
}

/// All that an entry holds besides key, value and access statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata<'a> {
    /// The end of the TTL, in Unix ms.
    pub expires_at_ms: Option<u64>,
    /// The value was edited, and stays plain: a string until it is replaced, and a hash until a
    /// sweep clears the flag. The encoding of such a string is `raw`.
    pub raw: bool,
    /// Only a string has attributes.
    pub attributes: Attributes<'a>,
}

/// [`Metadata`] with its own copy of the attributes, so that it outlasts a change of its entry.
#[derive(Debug)]
pub(crate) struct MetadataBuf {
    pub(crate) expires_at_ms: Option<u64>,
    raw: bool,
    pub(crate) attributes: AttributesBuf,
}

impl From<Metadata<'_>> for MetadataBuf {
    fn from(metadata: Metadata<'_>) -> Self {
        Self {
            expires_at_ms: metadata.expires_at_ms,
            raw: metadata.raw,
            attributes: metadata.attributes.into(),
        }
    }
}

impl MetadataBuf {
    pub(crate) fn as_metadata(&self) -> Metadata<'_> {
        Metadata {
            expires_at_ms: self.expires_at_ms,
            raw: self.raw,
            attributes: self.attributes.as_attributes(),
        }
    }
}

/// The contents that [`write()`] stores in a cell.
#[derive(Clone, Copy, Debug)]
pub struct EntryContent<'a> {
    pub kind: EntryKind,
    /// Empty if the object holds the key.
    pub key: &'a [u8],
    pub payload: &'a [u8],
    pub metadata: Metadata<'a>,
}

impl EntryContent<'_> {
    /// Size of the entry.
    #[inline]
    pub fn bytes(&self, origin_ms: u64) -> usize {
        let expiry_size = expiry_bytes(encode_expiry(self.metadata.expires_at_ms, origin_ms).0);
        HEADER_BYTES
            + expiry_size
            + self.key.len()
            + self.payload.len()
            + attributes_bytes(self.metadata.attributes)
    }
}

/// Writes an entry, without a stale mark. Queue, frequency and stamp remain.
#[inline(always)]
pub fn write(cell: &mut [u8], content: &EntryContent<'_>, origin_ms: u64) {
    let (expiry_flags, stored) = encode_expiry(content.metadata.expires_at_ms, origin_ms);
    let expiry_size = expiry_bytes(expiry_flags);
    let key_at = HEADER_BYTES + expiry_size;
    let payload_at = key_at + content.key.len();
    let end = payload_at + content.payload.len();
    let raw = if content.metadata.raw { RAW } else { 0 };
    cell[0] = (cell[0] & (0b11 << QUEUE_SHIFT)) | content.kind as u8 | expiry_flags | raw;
    cell[2] = content.key.len() as u8;
    // All eight bytes are written at once. Key and value then overwrite the unused ones, or these
    // lie in the slack.
    if expiry_size != 0 {
        cell[HEADER_BYTES..][..8].copy_from_slice(&stored.to_le_bytes());
    }
    cell[key_at..payload_at].copy_from_slice(content.key);
    cell[payload_at..end].copy_from_slice(content.payload);
    set_length(cell, end);
    if !content.metadata.attributes.is_empty() {
        write_attributes(cell, content.metadata.attributes.as_bytes());
    }
}

#[inline(never)]
fn write_attributes(cell: &mut [u8], bytes: &[u8]) {
    cell[0] |= HAS_ATTRIBUTES;
    set_attributes_head(cell, bytes.len() as u16);
    let range = attributes_range(cell);
    cell[range].copy_from_slice(bytes);
}

/// The metadata of an entry. `origin_ms` must be the value passed to [`write()`].
pub fn metadata(cell: &[u8], origin_ms: u64) -> Metadata<'_> {
    Metadata {
        expires_at_ms: expires_at_ms(cell, origin_ms),
        raw: is_raw(cell),
        attributes: attributes(cell),
    }
}

/// Whether the entry has attributes.
#[inline]
pub fn has_attributes(cell: &[u8]) -> bool {
    cell[0] & HAS_ATTRIBUTES != 0
}

/// The entry's attributes.
#[inline(always)]
pub fn attributes(cell: &[u8]) -> Attributes<'_> {
    if has_attributes(cell) {
        Attributes::from_stored(&cell[attributes_range(cell)])
    } else {
        Attributes::default()
    }
}

/// Sets the cost of the load to 0, if the entry has one.
#[inline]
pub(crate) fn clear_cost(cell: &mut [u8]) {
    if has_attributes(cell) {
        let range = attributes_range(cell);
        string_attributes::clear_cost(&mut cell[range]);
    }
}

/// Whether the entry has a stale mark (`expiry/stale.rs`).
#[inline]
pub(crate) fn is_marked_stale(cell: &[u8]) -> bool {
    has_attributes(cell) && attributes_head(cell) & STALE_MARK != 0
}

/// Sets the stale mark of an entry that has attributes.
pub fn mark_stale(cell: &mut [u8]) {
    set_attributes_head(cell, attributes_head(cell) | STALE_MARK);
}

fn attributes_head(cell: &[u8]) -> u16 {
    let at = length(cell);
    u16::from_le_bytes([cell[at], cell[at + 1]])
}

fn set_attributes_head(cell: &mut [u8], head: u16) {
    let at = length(cell);
    cell[at..at + ATTRIBUTES_HEAD_BYTES].copy_from_slice(&head.to_le_bytes());
}

fn attributes_range(cell: &[u8]) -> Range<usize> {
    let start = length(cell) + ATTRIBUTES_HEAD_BYTES;
    start..start + usize::from(attributes_head(cell) & !STALE_MARK)
}

/// Size of the entry: the bytes of the cell that it needs.
#[inline]
pub fn size(cell: &[u8]) -> usize {
    length(cell) + attributes_bytes(attributes(cell))
}

/// Initializes the header of a newly allocated cell.
pub fn reset(cell: &mut [u8], stamp: u32) {
    cell[0] = 0;
    cell[1] = 0;
    set_stamp(cell, stamp);
}

/// Copies queue, frequency and stamp from another entry's header.
pub(crate) fn copy_access_stats(cell: &mut [u8], from: &[u8; HEADER_BYTES]) {
    cell[0] = from[0] & (0b11 << QUEUE_SHIFT);
    cell[1] = from[1] & !SLACK_MASK;
    cell[3..HEADER_BYTES].copy_from_slice(&from[3..HEADER_BYTES]);
}

pub fn header(cell: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header.copy_from_slice(&cell[..HEADER_BYTES]);
    header
}

/// Meaning of the payload.
#[inline]
pub fn kind(cell: &[u8]) -> EntryKind {
    match cell[0] & KIND_MASK {
        1 => EntryKind::Inline,
        2 => EntryKind::Object,
        3 => EntryKind::Packed,
        _ => EntryKind::Compressed,
    }
}

/// The key if the entry holds it. Empty if the object holds it, or if the key is empty.
#[inline]
pub fn key(cell: &[u8]) -> &[u8] {
    let at = HEADER_BYTES + expiry_bytes(cell[0]);
    &cell[at..at + cell[2] as usize]
}

/// Whether the entry itself holds this key. False for the empty key, which also stands for one in
/// the object.
#[inline(always)]
pub(crate) fn holds_key(cell: &[u8], wanted: &[u8]) -> bool {
    !wanted.is_empty() && same_bytes(key(cell), wanted)
}

/// The bytes after the key.
#[inline]
pub(crate) fn payload(cell: &[u8]) -> &[u8] {
    let at = HEADER_BYTES + expiry_bytes(cell[0]) + cell[2] as usize;
    &cell[at..length(cell)]
}

/// Bytes of the cell up to the end of the payload.
#[inline]
pub fn length(cell: &[u8]) -> usize {
    let slack = cell[1] & SLACK_MASK;
    if slack < SLACK_MASK {
        return cell.len() - slack as usize;
    }
    let at = cell.len() - size_of::<u16>();
    cell.len() - u16::from_le_bytes([cell[at], cell[at + 1]]) as usize
}

/// Records where the payload ends.
#[inline]
pub(crate) fn set_length(cell: &mut [u8], bytes: usize) {
    let slack = cell.len() - bytes;
    cell[1] = (cell[1] & !SLACK_MASK) | slack.min(SLACK_MASK as usize) as u8;
    if slack >= SLACK_MASK as usize {
        let at = cell.len() - size_of::<u16>();
        cell[at..].copy_from_slice(&(slack as u16).to_le_bytes());
    }
}

/// The bytes after the key, for changes that keep their length.
#[inline]
pub(crate) fn payload_mut(cell: &mut [u8]) -> &mut [u8] {
    let at = HEADER_BYTES + expiry_bytes(cell[0]) + cell[2] as usize;
    let end = length(cell);
    &mut cell[at..end]
}

/// The object number of an [`EntryKind::Object`] entry.
#[inline]
pub(crate) fn object_number(cell: &[u8]) -> u32 {
    let at = HEADER_BYTES + expiry_bytes(cell[0]) + cell[2] as usize;
    let payload = &cell[at..at + size_of::<u32>()];
    u32::from_le_bytes([payload[0], payload[1], payload[2], payload[3]])
}

/// Encoding and bytes of an [`EntryKind::Packed`] entry. The encoding's number is the last byte.
#[inline]
pub(crate) fn packed(cell: &[u8]) -> (PackedEncoding, &[u8]) {
    let (&encoding, bytes) = payload(cell)
        .split_last()
        .expect("a packed payload is not empty");
    (PackedEncoding::from_number(encoding), bytes)
}

/// The entry's expiration in Unix ms. `origin_ms` must be the value passed to [`write()`].
#[inline(always)]
pub fn expires_at_ms(cell: &[u8], origin_ms: u64) -> Option<u64> {
    let form = cell[0] & EXPIRY_MASK;
    if form == 0 {
        return None;
    }
    // Each form reads a constant length, which needs no call of `memcpy`.
    let stored = &cell[HEADER_BYTES..];
    Some(match form {
        EXPIRY_NEAR => read_number::<4>(stored) + origin_ms,
        EXPIRY_FAR => read_number::<5>(stored) + EXPIRY_EPOCH_MS,
        _ => read_number::<8>(stored),
    })
}

#[inline(always)]
fn read_number<const BYTES: usize>(stored: &[u8]) -> u64 {
    let mut number = [0; 8];
    number[..BYTES].copy_from_slice(&stored[..BYTES]);
    u64::from_le_bytes(number)
}

/// Sets [`Metadata::raw`].
pub(crate) fn set_raw(cell: &mut [u8]) {
    debug_assert_ne!(
        kind(cell),
        EntryKind::Compressed,
        "a value is expanded before its edit"
    );
    cell[0] |= RAW;
}

/// Clears that flag in an entry that is not compressed.
pub(crate) fn clear_raw(cell: &mut [u8]) {
    cell[0] &= !RAW;
}

/// See [`Metadata::raw`].
pub fn is_raw(cell: &[u8]) -> bool {
    cell[0] & RAW != 0 && cell[0] & KIND_MASK != 0
}

/// The queue that holds the entry.
#[inline]
pub fn queue(cell: &[u8]) -> Queue {
    match cell[0] >> QUEUE_SHIFT {
        1 => Queue::Small,
        2 => Queue::Main,
        3 => Queue::Pinned,
        _ => Queue::None,
    }
}

/// Records the queue that holds the entry.
#[inline]
pub(crate) fn set_queue(cell: &mut [u8], queue: Queue) {
    cell[0] = (cell[0] & !(0b11 << QUEUE_SHIFT)) | ((queue as u8) << QUEUE_SHIFT);
}

/// Accesses since eviction last examined the entry, up to [`FREQUENCY_MAX`].
#[inline]
pub fn frequency(cell: &[u8]) -> u8 {
    cell[1] >> FREQUENCY_SHIFT
}

#[inline]
pub(crate) fn set_frequency(cell: &mut [u8], frequency: u8) {
    cell[1] = (cell[1] & SLACK_MASK) | (frequency << FREQUENCY_SHIFT);
}

/// Whether the entry has the highest frequency and this stamp, so that another access changes
/// nothing.
#[inline]
pub(crate) fn is_touched(cell: &[u8], new_stamp: u32) -> bool {
    stamp(cell) == new_stamp && frequency(cell) == FREQUENCY_MAX
}

/// Records an access: raises the frequency, and sets the stamp. Returns whether that has changed
/// the entry.
#[inline(always)]
pub(crate) fn touch(cell: &mut [u8], stamp: u32) -> bool {
    // Without a store, the cores that read a hot key can all keep its cache line.
    if is_touched(cell, stamp) {
        return false;
    }
    if frequency(cell) < FREQUENCY_MAX {
        cell[1] += 1 << FREQUENCY_SHIFT;
    }
    set_stamp(cell, stamp);
    true
}

/// The access clock at the last access. Under S3-FIFO, that when the entry joined its queue.
#[inline(always)]
pub(crate) fn stamp(cell: &[u8]) -> u32 {
    read_number::<4>(&cell[3..HEADER_BYTES]) as u32
}

#[inline(always)]
pub(crate) fn set_stamp(cell: &mut [u8], stamp: u32) {
    cell[3..HEADER_BYTES].copy_from_slice(&stamp.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Db, ExpiryUpdate, NewString};
    use crate::key::ShardMap;
    use crate::string_attributes::{AttributesBuf, CacheTag, TAG_BYTES_MAX};
    use larder_cache_policy::eviction_policy::Policy;

    const ORIGIN_MS: u64 = 1_799_999_000_000;

    #[test]
    fn entries_round_trip() {
        for expiry in [
            None,
            Some(5),
            Some(EXPIRY_EPOCH_MS),
            Some(EXPIRY_EPOCH_MS + (1 << 32)),
            Some(EXPIRY_EPOCH_MS + (1 << 40)),
            Some(1_800_000_000_123),
        ] {
            for slack in [0, 1, 62, 63, 64, 1000] {
                let metadata = Metadata {
                    expires_at_ms: expiry,
                    raw: true,
                    ..Metadata::default()
                };
                let content = EntryContent {
                    kind: EntryKind::Inline,
                    key: b"abc",
                    payload: b"12345",
                    metadata,
                };
                let mut cell = vec![0xAA; content.bytes(ORIGIN_MS) + slack];
                reset(&mut cell, 77);
                set_queue(&mut cell, Queue::Main);
                set_frequency(&mut cell, 2);
                write(&mut cell, &content, ORIGIN_MS);
                let read = (key(&cell), payload(&cell), expires_at_ms(&cell, ORIGIN_MS));
                assert_eq!(read, (&b"abc"[..], &b"12345"[..], expiry));
                assert_eq!(
                    (kind(&cell), queue(&cell), frequency(&cell), is_raw(&cell)),
                    (EntryKind::Inline, Queue::Main, 2, true)
                );
                assert_eq!(stamp(&cell), 77);
                touch(&mut cell, 78);
                touch(&mut cell, 79);
                assert_eq!(
                    (frequency(&cell), stamp(&cell), payload(&cell)),
                    (3, 79, &b"12345"[..])
                );
                assert_eq!(length(&cell), cell.len() - slack);
            }
        }
    }

    /// The lengths include those at which attributes and unused bytes together become a long slack.
    #[test]
    fn attributes_round_trip_with_any_slack() {
        for tag_bytes in 1..=TAG_BYTES_MAX {
            let name = vec![b't'; tag_bytes];
            let encoded = AttributesBuf::new(0, 0, CacheTag::new(&name).into_iter());
            let written = Metadata {
                attributes: encoded.as_attributes(),
                ..Metadata::default()
            };
            let content = EntryContent {
                kind: EntryKind::Inline,
                key: b"k",
                payload: b"v",
                metadata: written,
            };
            for unused in 0..70 {
                let mut cell = vec![0xAA; content.bytes(ORIGIN_MS) + unused];
                write(&mut cell, &content, ORIGIN_MS);
                assert!(!is_marked_stale(&cell));
                mark_stale(&mut cell);
                assert!(is_marked_stale(&cell));
                assert_eq!(
                    (payload(&cell), metadata(&cell, ORIGIN_MS)),
                    (&b"v"[..], written)
                );
                assert_eq!(size(&cell), cell.len() - unused);
            }
        }
    }

    /// Every database resolves short expirations with its own origin.
    #[test]
    fn databases_of_different_origins_keep_their_expirations() {
        let shard_map = ShardMap::seeded(0, 1);
        let key = shard_map.key(b"key");
        let written = [ORIGIN_MS, ORIGIN_MS + (1 << 33)].map(|origin_ms| {
            let mut db = Db::new(shard_map.clone(), Policy::AllkeysLru, origin_ms);
            let value = NewString {
                bytes: b"value",
                raw: false,
            };
            db.set_string(
                &key,
                None,
                value,
                ExpiryUpdate::At(origin_ms + 5),
                origin_ms,
            )
            .expect("room");
            (db, origin_ms)
        });
        for (db, origin_ms) in &written {
            let found = db.peek(&key).expect("it was stored");
            assert_eq!(db.expires_at_ms(found), Some(origin_ms + 5));
            assert_eq!(
                db.table.arena.cell(found.handle)[0] & EXPIRY_MASK,
                EXPIRY_NEAR
            );
        }
    }
}
