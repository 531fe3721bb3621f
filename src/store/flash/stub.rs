//! The payload of an entry whose string is on the disk, and the stubs of one database in one shard.
//!
//! A stub has the kind of a compressed entry. It begins like the [head of a compressed value](crate::compression::values),
//! and sets a bit that no such head has. All numbers are little-endian.
//!
//! ```text
//! 0–2    head: plain length and number of its dictionary, if compressed · 0 (2 bits) · is compressed · 1
//! 3–5    length of the record
//! 6–12   its position
//! 13–20  its hash
//! ```
//! The record is the string itself, or its compressed content. Shutdown snapshots have this format, too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use super::tier::{StubTotals, Tier};
use crate::compression::codec::Dictionary;
use crate::compression::values::{CompressedValues, Head, Share, Totals};
use crate::entry::{self, EntryKind, HEADER_BYTES};
use larder_flash::{Location, PendingRead, ReadError};

/// Length of the payload.
pub(crate) const STUB_BYTES: usize = 21;
/// Bits of the last byte of the head.
const IS_COMPRESSED: u8 = 1 << 6;
const IS_STUB: u8 = 1 << 7;
/// Estimated bytes of an entry in the indexes.
const INDEX_BYTES: usize = 8;

/// The head of a compressed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompressedHead {
    pub(crate) plain_bytes: u32,
    pub(crate) dictionary: u8,
}

/// The contents of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stub {
    pub(crate) location: Location,
    /// `None` if the record is the string itself.
    pub(crate) compressed: Option<CompressedHead>,
}

impl Stub {
    pub(crate) fn encode(self) -> [u8; STUB_BYTES] {
        let mut payload = [0; STUB_BYTES];
        if let Some(CompressedHead { plain_bytes, dictionary }) = self.compressed {
            let head =
                Head { plain_bytes: plain_bytes as usize, dictionary, is_object: false, is_hash: false };
            payload[..3].copy_from_slice(&head.encode());
            payload[2] |= IS_COMPRESSED;
        }
        payload[2] |= IS_STUB;
        payload[3..6].copy_from_slice(&self.location.length.to_le_bytes()[..3]);
        payload[6..13].copy_from_slice(&self.location.position.to_le_bytes()[..7]);
        payload[13..].copy_from_slice(&self.location.hash.to_le_bytes());
        payload
    }

    pub(crate) fn decode(payload: &[u8; STUB_BYTES]) -> Self {
        let (head, _) = Head::decode(payload);
        let compressed = CompressedHead { plain_bytes: head.plain_bytes as u32, dictionary: head.dictionary };
        let location = Location {
            length: number(&payload[3..6]) as u32,
            position: number(&payload[6..13]),
            hash: number(&payload[13..]),
        };
        Self { location, compressed: (payload[2] & IS_COMPRESSED != 0).then_some(compressed) }
    }

    fn plain_bytes(self) -> usize {
        self.compressed.map_or(self.location.length, |compressed| compressed.plain_bytes) as usize
    }

    /// The part of its database's stubs that this one is, with a key of this length.
    pub(crate) fn share(self, key_bytes: usize) -> StubShare {
        StubShare {
            record_bytes: self.location.length,
            key_bytes: key_bytes as u8,
            dictionary: self.compressed.map(|compressed| compressed.dictionary),
        }
    }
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

/// A string on the disk, as the store has it.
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

    /// The length of the string.
    pub fn plain_bytes(self) -> usize {
        self.stub().plain_bytes()
    }

    /// A handle by which the string can be read after the shard's lock is released, until the file overwrites it.
    pub(crate) fn detach(self) -> ColdValue {
        let stub = self.stub();
        let dictionary = stub.compressed.map(|compressed| {
            let held = self.stubs.dictionaries.dictionary(compressed.dictionary);
            Arc::clone(held.expect("a database keeps the dictionary of each stub"))
        });
        let tier = Arc::clone(self.stubs.tier.as_ref().expect("only a database with a tier has stubs"));
        ColdValue { stub, dictionary, tier }
    }

    /// Waits for the disk, and appends the string. If it cannot be read, this appends nothing and returns false.
    ///
    /// The caller holds a lock, so this is only for values that no [reads](super::reads) could fetch before.
    #[cold]
    pub fn read_into(self, out: &mut Vec<u8>) -> bool {
        let value = self.detach();
        value.tier.blocking_reads.fetch_add(1, Ordering::Relaxed);
        value.read().map(|plain| out.extend_from_slice(&plain)).is_ok()
    }
}

/// A string on the disk, apart from any entry.
#[derive(Clone, Debug)]
pub struct ColdValue {
    pub(crate) stub: Stub,
    /// Present if the record is compressed.
    pub(crate) dictionary: Option<Arc<Dictionary>>,
    pub(crate) tier: Arc<Tier>,
}

impl ColdValue {
    /// Starts to read the record, for a thread that will wait for it.
    pub(crate) fn start_read(&self) -> PendingRead {
        self.tier.flash.start_read(self.stub.location, Waker::noop().clone())
    }

    /// Waits for the string.
    pub(crate) fn read(&self) -> Result<Vec<u8>, ReadError> {
        self.plain(self.start_read().wait()?)
    }

    /// The string that its record has.
    pub(crate) fn plain(&self, record: Vec<u8>) -> Result<Vec<u8>, ReadError> {
        let Some(dictionary) = &self.dictionary else { return Ok(record) };
        let mut plain = Vec::new();
        let is_intact = dictionary.expand(&record, self.stub.plain_bytes(), &mut plain);
        if is_intact { Ok(plain) } else { Err(ReadError::Damaged) }
    }
}

/// All that [`Stubs`] counts of one stub.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StubShare {
    record_bytes: u32,
    key_bytes: u8,
    dictionary: Option<u8>,
}

impl StubShare {
    fn totals(self) -> StubTotals {
        let memory_bytes = (HEADER_BYTES + usize::from(self.key_bytes) + STUB_BYTES + INDEX_BYTES) as u64;
        StubTotals { values: 1, record_bytes: u64::from(self.record_bytes), memory_bytes }
    }
}

/// The progress of a [scan](super::scan).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanCursor {
    pub(super) slab: usize,
    pub(super) cell: usize,
    /// The ring's floor when the scan began.
    pub(super) floor: u64,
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
    pub(super) cursor: Option<ScanCursor>,
    /// The floor of the last complete scan.
    pub(super) scanned_floor: u64,
    /// The keys whose values the scan is reading.
    pub(super) promotions: Vec<(Box<[u8]>, PendingRead)>,
}

impl Stubs {
    /// Counts a new stub, with a key of this length.
    pub(crate) fn add(&mut self, value: &ColdValue, key_bytes: usize) -> StubShare {
        if let Some(dictionary) = &value.dictionary {
            self.dictionaries.add(dictionary, Totals::default());
        }
        let share = value.stub.share(key_bytes);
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
    use super::{CompressedHead, Location, Stub, as_stub};
    use crate::compression::values::{self, Head};

    #[test]
    fn stubs_round_trip_and_differ_from_compressed_values() {
        let location = Location { position: (1 << 56) - 1, length: 1 << 20, hash: u64::MAX - 1 };
        for compressed in [None, Some(CompressedHead { plain_bytes: (1 << 17) - 1, dictionary: 7 })] {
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
