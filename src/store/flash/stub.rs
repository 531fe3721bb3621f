//! The payload of an entry whose string has been spilled, and the stubs of one database in one shard.
//!
//! A stub has the kind of a compressed entry. It begins like the [head of a compressed value](crate::compression::values),
//! and sets a bit that no such head has. All numbers are little-endian.
//!
//! ```text
//! 0–2    head: plain length · number of its dictionary · is an object · is lost · is compressed · 1
//! 3–9    position of the record, or the number of its object
//! 10–12  length of the record
//! 13–20  its hash
//! 21–28  only for a compressed value on the disk: the hash of its string
//! ```
//! The record is the string itself, or its compressed content. If it is not on the disk, length and hash are those of the
//! string. Shutdown snapshots have this format, too.

use std::sync::Arc;

use super::tier::{StubTotals, Tier};
use crate::compression::codec::Dictionary;
use crate::compression::values::{CompressedValues, Head, Share, Totals};
use crate::entry::{self, EntryKind, HEADER_BYTES};
use crate::local_slot::LocalSlot;
use larder_flash::{Location, PendingRead, RECORD_BYTES_MAX, hash_of};

/// Length of the payload, without and with the hash of the plain bytes.
pub(crate) const STUB_BYTES: usize = 21;
const COMPRESSED_STUB_BYTES: usize = 29;
/// Bits of the last byte of the head.
const IS_LOST: u8 = 1 << 5;
const IS_COMPRESSED: u8 = 1 << 6;
const IS_STUB: u8 = 1 << 7;
/// Estimated bytes of an entry in the indexes.
const INDEX_BYTES: usize = 8;

/// The length and the hash of a string. They are the same on all nodes, whatever their dictionaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) length: u32,
    pub(crate) hash: u64,
}

impl Fingerprint {
    /// Length of the encoding.
    const BYTES: usize = 11;

    pub(crate) fn of(plain: &[u8]) -> Self {
        Self { length: plain.len() as u32, hash: hash_of(plain) }
    }

    /// Three bytes for the length, and eight for the hash.
    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..3].copy_from_slice(&self.length.to_le_bytes()[..3]);
        bytes[3..].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    /// `None` if the bytes have another length, or name a string that is too long to be spilled.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (length, hash) = bytes.split_at_checked(3).filter(|_| bytes.len() == Self::BYTES)?;
        let length = Some(number(length)).filter(|&length| length <= RECORD_BYTES_MAX as u64)?;
        Some(Self { length: length as u32, hash: number(hash) })
    }
}

/// The place of a stub's record. Only the copies of other nodes' strings have theirs elsewhere than on the disk, and those
/// of a slot that this node has taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Disk(Location),
    /// The object with this number has it, for as long as memory has room.
    Memory(u32),
    Lost,
}

/// The contents of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stub {
    pub(crate) string: Fingerprint,
    /// The number of the dictionary if the record is compressed; `None` if it is the string itself.
    pub(crate) dictionary: Option<u8>,
    pub(crate) place: Place,
}

/// An encoded stub.
pub(crate) struct Payload {
    bytes: [u8; COMPRESSED_STUB_BYTES],
    length: usize,
}

impl Payload {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Stub {
    pub(crate) fn encode(self) -> Payload {
        let is_object = matches!(self.place, Place::Memory(_));
        let plain_bytes = if self.dictionary.is_some() { self.string.length as usize } else { 0 };
        let head = Head { plain_bytes, dictionary: self.dictionary.unwrap_or(0), is_object };
        let mut bytes = [0; COMPRESSED_STUB_BYTES];
        bytes[..3].copy_from_slice(&head.encode());
        bytes[2] |= if self.dictionary.is_some() { IS_STUB | IS_COMPRESSED } else { IS_STUB };
        let mut record = self.string;
        match self.place {
            Place::Disk(Location { position, length, hash }) => {
                bytes[3..10].copy_from_slice(&position.to_le_bytes()[..7]);
                record = Fingerprint { length, hash };
            }
            Place::Memory(object) => bytes[3..7].copy_from_slice(&object.to_le_bytes()),
            Place::Lost => bytes[2] |= IS_LOST,
        }
        bytes[10..STUB_BYTES].copy_from_slice(&record.encode());
        bytes[STUB_BYTES..].copy_from_slice(&self.string.hash.to_le_bytes());
        Payload { bytes, length: self.payload_bytes() }
    }

    /// `None` if the bytes are no stub.
    #[inline(never)]
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let (fixed, string_hash) =
            payload.split_at_checked(STUB_BYTES).filter(|_| is_stub_payload(payload))?;
        let (head, _) = Head::decode(fixed);
        let dictionary = (fixed[2] & IS_COMPRESSED != 0).then_some(head.dictionary);
        let record = Fingerprint::decode(&fixed[10..])?;
        let place = if fixed[2] & IS_LOST != 0 {
            Place::Lost
        } else if head.is_object {
            Place::Memory(number(&fixed[3..7]) as u32)
        } else {
            Place::Disk(Location {
                position: number(&fixed[3..10]),
                length: record.length,
                hash: record.hash,
            })
        };
        let mut stub = Self { string: record, dictionary, place };
        if payload.len() != stub.payload_bytes() {
            return None;
        }
        if !string_hash.is_empty() {
            stub.string = Fingerprint { length: head.plain_bytes as u32, hash: number(string_hash) };
        }
        Some(stub)
    }

    fn payload_bytes(self) -> usize {
        let is_compressed_on_disk = self.dictionary.is_some() && matches!(self.place, Place::Disk(_));
        if is_compressed_on_disk { COMPRESSED_STUB_BYTES } else { STUB_BYTES }
    }

    /// The part of its database's stubs that this one is, with a key of this length in this slot.
    pub(crate) fn share(self, key_bytes: usize, slot: LocalSlot) -> StubShare {
        let place = match self.place {
            Place::Disk(_) => PlaceKind::Disk,
            Place::Memory(_) => PlaceKind::Memory,
            Place::Lost => PlaceKind::Lost,
        };
        StubShare {
            disk_bytes: if let Place::Disk(location) = self.place { location.length } else { 0 },
            memory_bytes: (HEADER_BYTES + key_bytes + self.payload_bytes() + INDEX_BYTES) as u16,
            slot: slot.index() as u16,
            dictionary: self.dictionary,
            place,
        }
    }
}

/// Reads a number of up to eight bytes.
fn number(stored: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[..stored.len()].copy_from_slice(stored);
    u64::from_le_bytes(bytes)
}

/// Whether the payload of a compressed entry is a stub.
#[inline]
pub(crate) fn is_stub_payload(payload: &[u8]) -> bool {
    payload.get(2).is_some_and(|bits| bits & IS_STUB != 0)
}

/// Whether an entry has a stub.
#[inline]
pub(crate) fn is_stub(cell: &[u8]) -> bool {
    entry::kind(cell) == EntryKind::Compressed && is_stub_payload(entry::payload(cell))
}

/// A [`Place`] without its address, for the counts of stubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlaceKind {
    Disk,
    Memory,
    Lost,
}

/// All that [`Stubs`] counts of one stub.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StubShare {
    disk_bytes: u32,
    memory_bytes: u16,
    slot: u16,
    dictionary: Option<u8>,
    place: PlaceKind,
}

impl StubShare {
    fn totals(self) -> StubTotals {
        StubTotals {
            values: 1,
            kept_values: u64::from(self.place == PlaceKind::Memory),
            lost_values: u64::from(self.place == PlaceKind::Lost),
            record_bytes: u64::from(self.disk_bytes),
            memory_bytes: u64::from(self.memory_bytes),
        }
    }
}

/// The progress of a [scan](super::scan).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanCursor {
    pub(super) slab: usize,
    pub(super) cell: usize,
    /// The ring's floor when the scan began.
    pub(super) floor: u64,
    /// The position of the oldest record so far.
    pub(super) oldest: u64,
}

/// The stubs of one database in one shard.
#[derive(Debug, Default)]
pub(crate) struct Stubs {
    pub(crate) tier: Option<Arc<Tier>>,
    /// Holds each dictionary as long as a record needs it. Its totals stay 0.
    pub(super) dictionaries: CompressedValues,
    pub(crate) totals: StubTotals,
    /// The number of stubs in each slot, negated in a replica slot. It ends with the last slot that has had one.
    by_slot: Vec<i32>,
    /// The stubs in replica slots.
    pub(crate) replica_values: u64,
    /// The policy or the rules may protect the key of a stub, so a scan must recall its value when memory has room.
    pub(crate) has_protected: bool,
    /// Stubs of this node's own may have lost their record, so a scan must begin.
    pub(crate) needs_scan: bool,
    pub(super) cursor: Option<ScanCursor>,
    /// The floor of the last complete scan, and the position of the oldest record that it has left.
    pub(super) scanned_floor: u64,
    pub(super) oldest: u64,
    /// The keys whose values the scan is reading.
    pub(super) recalls: Vec<(Box<[u8]>, PendingRead)>,
}

impl Stubs {
    /// Counts a new stub, whose record needs this dictionary.
    pub(crate) fn add(&mut self, share: StubShare, dictionary: Option<&Arc<Dictionary>>, is_replica: bool) {
        if let Some(dictionary) = dictionary {
            self.dictionaries.add(dictionary, Totals::default());
        }
        let slot = usize::from(share.slot);
        if self.by_slot.len() <= slot {
            self.by_slot.resize(slot + 1, 0);
        }
        debug_assert!(self.by_slot[slot] == 0 || (self.by_slot[slot] < 0) == is_replica);
        self.by_slot[slot] += if is_replica { -1 } else { 1 };
        self.replica_values += u64::from(is_replica);
        self.needs_scan |= !is_replica && share.place == PlaceKind::Lost;
        self.totals.add(share.totals());
    }

    /// Counts a removed stub.
    #[inline(never)]
    pub(crate) fn remove(&mut self, share: StubShare) {
        if let Some(dictionary) = share.dictionary {
            self.dictionaries.remove(Share { dictionary, totals: Totals::default() });
        }
        let count = &mut self.by_slot[usize::from(share.slot)];
        self.replica_values -= u64::from(*count < 0);
        *count -= count.signum();
        self.totals.subtract(share.totals());
    }

    /// Notes that this node has become a replica of a slot, or has ceased to be one.
    pub(crate) fn set_replica(&mut self, slot: LocalSlot, is_replica: bool) {
        let Some(count) = self.by_slot.get_mut(slot.index()).filter(|count| **count != 0) else { return };
        debug_assert!((*count > 0) == is_replica, "the role has changed");
        self.replica_values = self.replica_values.saturating_add_signed(i64::from(*count));
        self.needs_scan |= !is_replica;
        *count = -*count;
    }

    /// Whether a slot has stubs.
    pub(crate) fn has_any_in(&self, slot: LocalSlot) -> bool {
        self.by_slot.get(slot.index()).is_some_and(|count| *count != 0)
    }

    /// The stubs outside the replica slots.
    pub(crate) fn own_values(&self) -> u64 {
        self.totals.values - self.replica_values
    }

    /// Recounts the totals; for tests.
    #[cfg(test)]
    pub(crate) fn validate(
        &self,
        shares: impl Iterator<Item = StubShare>,
        is_replica_slot: impl Fn(LocalSlot) -> bool,
    ) {
        let mut totals = StubTotals::default();
        let mut by_slot = vec![0; self.by_slot.len()];
        let mut replica_values = 0;
        for share in shares {
            totals.add(share.totals());
            assert!(share.dictionary.is_none_or(|number| self.dictionaries.dictionary(number).is_some()));
            let is_replica = is_replica_slot(LocalSlot::from_index(usize::from(share.slot)));
            by_slot[usize::from(share.slot)] += if is_replica { -1 } else { 1 };
            replica_values += u64::from(is_replica);
        }
        assert_eq!((totals, replica_values), (self.totals, self.replica_values));
        assert!(by_slot == self.by_slot, "the stubs of a slot are miscounted");
    }
}

#[cfg(test)]
mod tests {
    use super::{Fingerprint, Location, Place, Stub, is_stub_payload};
    use crate::compression::values::{self, Head};

    #[test]
    fn stubs_round_trip_and_differ_from_compressed_values() {
        let string = Fingerprint { length: (1 << 17) - 1, hash: u64::MAX - 1 };
        let plain = Location { position: (1 << 56) - 1, length: string.length, hash: string.hash };
        let compressed = Location { length: 1 << 20, hash: 7, ..plain };
        for (dictionary, place, object) in [
            (None, Place::Disk(plain), None),
            (Some(7), Place::Disk(compressed), None),
            (None, Place::Memory(u32::MAX), Some(u32::MAX)),
            (Some(0), Place::Memory(1), Some(1)),
            (None, Place::Lost, None),
        ] {
            let stub = Stub { string, dictionary, place };
            let payload = stub.encode();
            let payload = payload.as_bytes();
            assert_eq!(Stub::decode(payload), Some(stub));
            assert_eq!(values::object_number(payload), object);
            assert_eq!(Stub::decode(&payload[..payload.len() - 1]), None);
            assert_eq!(Stub::decode(&[payload, &[0; 9]].concat()), None);
        }
        let head = Head { plain_bytes: (1 << 17) - 1, dictionary: 7, is_object: true };
        assert!(!is_stub_payload(&head.encode()));
    }
}
