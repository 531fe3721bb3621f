//! The payload of an entry whose value has a record on the disk, and the stubs of one database in one shard.
//!
//! A stub has the kind of a compressed entry. It begins like the [head of a compressed value](crate::compression::values),
//! and sets a bit that no such head has. All numbers are little-endian.
//!
//! ```text
//! 0–2    the head of the value, if it is compressed (22 bits) · is compressed · 1
//! 3–6    length of the record
//! 7–13   its position
//! 14–21  its hash
//! ```
//! The record is the string itself, or the compressed content of a string or hash. Restart files have this format, too.
//!
//! A promoted value is in an object. Its payload is the stub, with the usual reference to that object in place of the first bytes.
//! So the entry keeps its cell and remembers its record, and any write of a new value forgets it.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;

use super::tier::{StubTotals, Tier};
use crate::compression::codec::Dictionary;
use crate::compression::values::{self, CompressedValues, DetachedValue, Head, Share, Totals};
use crate::entry::{self, EntryKind};
use crate::memory::arena::{Arena, Handle};
use crate::value::Value;
use larder_flash::{Location, PendingRead, ReadError};

/// Length of the payload.
pub(crate) const STUB_BYTES: usize = 22;
/// Bits of the last byte of the head.
const IS_COMPRESSED: u8 = 1 << 6;
const IS_STUB: u8 = 1 << 7;
/// The memory of a read beside its record.
const READ_OVERHEAD_BYTES: usize = 512;

/// The contents of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stub {
    pub(crate) location: Location,
    /// `None` if the record is the string itself.
    pub(crate) compressed: Option<Head>,
}

impl Stub {
    pub(crate) fn encode(self) -> [u8; STUB_BYTES] {
        let mut payload = [0; STUB_BYTES];
        if let Some(head) = self.compressed {
            payload[..3].copy_from_slice(&head.encode());
            payload[2] |= IS_COMPRESSED;
        }
        payload[2] |= IS_STUB;
        payload[3..7].copy_from_slice(&self.location.length.to_le_bytes());
        payload[7..14].copy_from_slice(&self.location.position.to_le_bytes()[..7]);
        payload[14..].copy_from_slice(&self.location.hash.to_le_bytes());
        payload
    }

    pub(crate) fn decode(payload: &[u8; STUB_BYTES]) -> Self {
        let head = Head { is_object: false, ..Head::decode(payload).0 };
        let location = Location {
            length: number(&payload[3..7]) as u32,
            position: number(&payload[7..14]),
            hash: number(&payload[14..]),
        };
        Self { location, compressed: (payload[2] & IS_COMPRESSED != 0).then_some(head) }
    }

    /// The kind and payload of the entry once its record is in the object with this number.
    pub(crate) fn encode_promoted(self, object: u32) -> (EntryKind, [u8; STUB_BYTES]) {
        let mut payload = self.encode();
        let Some(head) = self.compressed else {
            payload[..4].copy_from_slice(&object.to_le_bytes());
            return (EntryKind::Object, payload);
        };
        payload[..3].copy_from_slice(&Head { is_object: true, ..head }.encode());
        payload[3..7].copy_from_slice(&object.to_le_bytes());
        (EntryKind::Compressed, payload)
    }

    /// The part of its database's stubs that this one is.
    pub(crate) fn share(self) -> StubShare {
        StubShare {
            record_bytes: self.location.length,
            plain_bytes: self.compressed.map_or(self.location.length, |head| head.plain_bytes as u32),
            dictionary: self.compressed.map(|head| head.dictionary),
        }
    }
}

/// The record from which an entry's value of `stored_bytes` was promoted, unless the value has changed since.
pub(crate) fn remembered_record(cell: &[u8], stored_bytes: usize) -> Option<Location> {
    let payload: &[u8; STUB_BYTES] = entry::payload(cell).try_into().ok()?;
    let is_promoted = match entry::kind(cell) {
        EntryKind::Object => !entry::is_raw(cell),
        EntryKind::Compressed => values::object_number(payload).is_some(),
        EntryKind::Inline | EntryKind::Packed => false,
    };
    is_promoted.then(|| Location { length: stored_bytes as u32, ..Stub::decode(payload).location })
}

/// Reads a number of up to eight bytes.
fn number(stored: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[..stored.len()].copy_from_slice(stored);
    u64::from_le_bytes(bytes)
}

/// The payload of a compressed entry, if it is a stub.
#[inline]
pub(crate) fn as_stub(payload: &[u8]) -> Option<&[u8; STUB_BYTES]> {
    let stub: &[u8; STUB_BYTES] = payload.try_into().ok()?;
    (stub[2] & IS_STUB != 0).then_some(stub)
}

/// Whether an entry has a stub.
#[inline]
pub(crate) fn is_stub(cell: &[u8]) -> bool {
    entry::kind(cell) == EntryKind::Compressed && as_stub(entry::payload(cell)).is_some()
}

/// A value on the disk, as the store has it.
#[derive(Clone, Copy, Debug)]
pub struct Cold<'a> {
    pub(crate) payload: &'a [u8; STUB_BYTES],
    pub(crate) stubs: &'a Stubs,
}

impl Cold<'_> {
    #[inline(never)]
    pub(crate) fn stub(self) -> Stub {
        Stub::decode(self.payload)
    }

    /// The length of the string, or of the flat hash.
    pub fn plain_bytes(self) -> usize {
        self.stub().share().plain_bytes as usize
    }

    /// Whether it is a hash, and no string.
    #[inline]
    pub fn is_hash(self) -> bool {
        Head::decode(self.payload).0.is_hash
    }

    /// A handle by which the value can be read after the shard's lock is released, until the file overwrites it.
    pub fn detach(self) -> ColdValue {
        let stub = self.stub();
        let dictionary = stub.compressed.map(|compressed| {
            let held = self.stubs.dictionaries.dictionary(compressed.dictionary);
            Arc::clone(held.expect("a database keeps the dictionary of each stub"))
        });
        let tier = Arc::clone(self.stubs.tier.as_ref().expect("only a database with a tier has stubs"));
        ColdValue { stub, dictionary, tier }
    }
}

/// A value on the disk, apart from any entry.
#[derive(Clone, Debug)]
pub struct ColdValue {
    pub(crate) stub: Stub,
    /// Present if the record is compressed.
    pub(crate) dictionary: Option<Arc<Dictionary>>,
    pub(crate) tier: Arc<Tier>,
}

impl ColdValue {
    /// The memory that its read takes.
    pub fn read_bytes(&self) -> usize {
        self.stub.location.length as usize + READ_OVERHEAD_BYTES
    }

    /// Starts to read the record, for a thread that will wait for it.
    pub fn start_read(&self) -> PendingRead {
        self.tier.flash.start_read(self.stub.location, 0, Waker::noop())
    }

    /// Waits for the plain value.
    pub(crate) fn read(&self) -> Result<Value, ReadError> {
        self.plain(self.start_read().wait()?)
    }

    /// The plain value that its record has.
    pub(crate) fn plain(&self, record: Bytes) -> Result<Value, ReadError> {
        let Some((head, dictionary)) = self.stub.compressed.zip(self.dictionary.as_ref()) else {
            return Ok(Value::Str(record));
        };
        DetachedValue { head, content: &record, dictionary }.expand().ok_or(ReadError::Damaged)
    }

    /// Converts the stub to or from that of a restart file. There its hash also covers the dictionary, because another
    /// dictionary would expand the record to other bytes.
    pub(crate) fn stub_across_restart(&self) -> Stub {
        let mut stub = self.stub;
        stub.location.hash ^= self.dictionary.as_ref().map_or(0, |dictionary| dictionary.checksum);
        stub
    }
}

/// All that [`Stubs`] counts of one stub.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StubShare {
    record_bytes: u32,
    plain_bytes: u32,
    dictionary: Option<u8>,
}

impl StubShare {
    fn totals(self) -> StubTotals {
        StubTotals {
            values: 1,
            record_bytes: u64::from(self.record_bytes),
            plain_bytes: u64::from(self.plain_bytes),
        }
    }
}

/// A place in a walk through an arena.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    slab: usize,
    cell: usize,
}

impl Position {
    /// Passes the next entry of its slab, or else goes to the next slab.
    pub(super) fn step(&mut self, arena: &Arena) -> Option<Handle> {
        let next =
            if self.slab < arena.slab_count() { arena.used_cells(self.slab, self.cell).next() } else { None };
        match next {
            Some(handle) => self.cell = handle.cell() + 1,
            None => *self = Self { slab: self.slab + 1, cell: 0 },
        }
        next
    }

    /// Returns to the start if the walk is complete. Returns whether it was.
    pub(super) fn wrap(&mut self, arena: &Arena) -> bool {
        let is_complete = self.slab >= arena.slab_count();
        if is_complete {
            *self = Self::default();
        }
        is_complete
    }
}

/// The stubs of one database in one shard.
#[derive(Debug, Default)]
pub(crate) struct Stubs {
    pub(crate) tier: Option<Arc<Tier>>,
    /// Holds each dictionary as long as a record needs it. Its totals stay 0.
    pub(super) dictionaries: CompressedValues,
    pub(crate) totals: StubTotals,
    /// The policy or the rules may protect the key of a stub, so the next scan must promote its value.
    pub(crate) has_protected: bool,
    /// The place of the [hand](super::hand), and the first lap that it has not completed here.
    pub(super) hand: Position,
    pub(super) next_lap: u64,
    /// The place of the [scan](super::scan), if one is under way.
    pub(super) scan: Option<Position>,
    /// The ring's floor when the last scan began.
    pub(super) scanned_floor: u64,
    /// The keys whose values the scan is reading.
    pub(super) promotions: Vec<(Box<[u8]>, PendingRead)>,
}

impl Stubs {
    /// Counts a new stub.
    pub(crate) fn add(&mut self, value: &ColdValue) -> StubShare {
        if let Some(dictionary) = &value.dictionary {
            self.dictionaries.add(dictionary, Totals::default());
        }
        let share = value.stub.share();
        self.totals.add(share.totals());
        share
    }

    /// Counts a removed stub.
    #[inline(never)]
    pub(crate) fn remove(&mut self, share: StubShare) {
        if let Some(dictionary) = share.dictionary {
            self.dictionaries.remove(Share { dictionary, totals: Totals::default() });
        }
        self.totals.subtract(share.totals());
    }

    /// Recounts the totals; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, shares: impl Iterator<Item = StubShare>) {
        let mut totals = StubTotals::default();
        for share in shares {
            totals.add(share.totals());
            assert!(share.dictionary.is_none_or(|number| self.dictionaries.dictionary(number).is_some()));
        }
        assert_eq!(totals, self.totals);
    }
}

#[cfg(test)]
mod tests {
    use super::{Location, Stub, as_stub};
    use crate::compression::values::{self, Head};

    #[test]
    fn stubs_round_trip_and_differ_from_compressed_values() {
        let location = Location { position: (1 << 56) - 1, length: 1 << 20, hash: u64::MAX - 1 };
        for compressed in
            [None, Some(Head { plain_bytes: (1 << 17) - 1, dictionary: 7, is_object: false, is_hash: true })]
        {
            let stub = Stub { location, compressed };
            let mut payload = stub.encode();
            assert_eq!(as_stub(&payload).map(Stub::decode), Some(stub));
            assert_eq!(values::object_number(&payload), None);
            let head = Head { plain_bytes: (1 << 17) - 1, dictionary: 7, is_object: true, is_hash: true };
            payload[..3].copy_from_slice(&head.encode());
            assert_eq!(as_stub(&payload), None);
        }
    }
}
