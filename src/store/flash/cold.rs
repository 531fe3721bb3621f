//! A spilled string, within its entry and apart from it, and the read of its record.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use bytes::Bytes;

use super::stub::{Fingerprint, Place, Stub, Stubs};
use super::tier::Tier;
use crate::compression::codec::Dictionary;
use crate::memory::object::ObjectTable;
use crate::value::Value;
use larder_flash::{Location, PendingRead, ReadError};

/// A spilled string, as the store has it.
#[derive(Clone, Copy, Debug)]
pub struct Cold<'a> {
    pub(crate) payload: &'a [u8],
    pub(crate) stubs: &'a Stubs,
    pub(crate) objects: &'a ObjectTable,
}

impl Cold<'_> {
    #[inline(never)]
    pub(crate) fn stub(self) -> Stub {
        Stub::decode(self.payload).expect("the store has only valid stubs")
    }

    /// The length of the string.
    pub fn plain_bytes(self) -> usize {
        self.stub().string.length as usize
    }

    /// A handle by which the string can be read after the shard's lock is released, until the file overwrites it.
    pub(crate) fn detach(self) -> ColdValue {
        let stub = self.stub();
        let dictionary = stub.dictionary.map(|number| {
            let held = self.stubs.dictionaries.dictionary(number);
            Arc::clone(held.expect("a database keeps the dictionary of each stub"))
        });
        let record = match stub.place {
            Place::Disk(location) => {
                let tier =
                    self.stubs.tier.as_ref().expect("only a database with a tier has records on a disk");
                ColdRecord::Disk(Arc::clone(tier), location)
            }
            Place::Memory(object) => match &self.objects.existing(object).value {
                Value::Str(bytes) => ColdRecord::Memory(bytes.clone()),
                _ => ColdRecord::Lost,
            },
            Place::Lost => ColdRecord::Lost,
        };
        ColdValue { string: stub.string, dictionary, record }
    }

    /// Waits for the disk, and appends the string. If it cannot be read, this appends nothing and returns false.
    ///
    /// The caller holds a lock, so this is only for values that no [reads](super::reads) could fetch before.
    #[cold]
    pub fn read_into(self, out: &mut Vec<u8>) -> bool {
        let value = self.detach();
        if let ColdRecord::Disk(tier, _) = &value.record {
            tier.blocking_reads.fetch_add(1, Ordering::Relaxed);
        }
        value.read().map(|plain| out.extend_from_slice(&plain)).is_ok()
    }
}

/// The record of a [`ColdValue`]; see [`Place`].
#[derive(Clone, Debug)]
pub(crate) enum ColdRecord {
    Disk(Arc<Tier>, Location),
    Memory(Bytes),
    Lost,
}

/// A spilled string, apart from any entry.
#[derive(Clone, Debug)]
pub struct ColdValue {
    pub(crate) string: Fingerprint,
    /// Present if the record is compressed.
    pub(crate) dictionary: Option<Arc<Dictionary>>,
    pub(crate) record: ColdRecord,
}

impl ColdValue {
    /// A string of which only the fingerprint is left.
    pub(crate) fn lost(string: Fingerprint) -> Self {
        Self { string, dictionary: None, record: ColdRecord::Lost }
    }

    /// The place of the record if it is on the disk.
    pub(crate) fn location(&self) -> Option<Location> {
        if let ColdRecord::Disk(_, location) = self.record { Some(location) } else { None }
    }

    /// Whether the record is known to be gone.
    pub(crate) fn is_lost(&self) -> bool {
        match &self.record {
            ColdRecord::Disk(tier, location) => !tier.flash.is_readable(*location),
            ColdRecord::Memory(_) => false,
            ColdRecord::Lost => true,
        }
    }

    /// The stub for a record in this place.
    pub(crate) fn stub(&self, place: Place) -> Stub {
        let dictionary = self.dictionary.as_ref().map(|dictionary| dictionary.number);
        Stub { string: self.string, dictionary, place }
    }

    /// Starts to read the record. The waker is called at the end, unless the read has ended at once or times out.
    pub(crate) fn start_read(&self, waker: &Waker) -> RecordRead {
        match &self.record {
            ColdRecord::Disk(tier, location) => {
                RecordRead::Started(tier.flash.start_read(*location, waker.clone()))
            }
            ColdRecord::Memory(bytes) => RecordRead::Ended(Ok(bytes.to_vec())),
            ColdRecord::Lost => RecordRead::Ended(Err(ReadError::Dropped)),
        }
    }

    /// Waits for the string.
    pub(crate) fn read(&self) -> Result<Vec<u8>, ReadError> {
        self.plain(self.start_read(Waker::noop()).wait()?)
    }

    /// The string that its record has.
    pub(crate) fn plain(&self, record: Vec<u8>) -> Result<Vec<u8>, ReadError> {
        let Some(dictionary) = &self.dictionary else { return Ok(record) };
        let mut plain = Vec::new();
        let is_intact = dictionary.expand(&record, self.string.length as usize, &mut plain);
        if is_intact { Ok(plain) } else { Err(ReadError::Damaged) }
    }
}

/// The read of a record.
#[derive(Debug)]
pub(crate) enum RecordRead {
    Started(PendingRead),
    Ended(Result<Vec<u8>, ReadError>),
}

impl RecordRead {
    /// Whether [`Self::wait`] returns at once.
    pub(crate) fn is_done(&self) -> bool {
        match self {
            Self::Started(read) => read.is_done(),
            Self::Ended(_) => true,
        }
    }

    /// Waits for the record.
    pub(crate) fn wait(self) -> Result<Vec<u8>, ReadError> {
        match self {
            Self::Started(read) => read.wait(),
            Self::Ended(result) => result,
        }
    }
}
