//! The reads for which a request waits, without a lock.
//!
//! A read belongs to a record, not to a key. So if a key has changed during the wait, its read is simply not used.

use std::collections::HashMap;
use std::task::Waker;

use ahash::RandomState;

use super::stub::Cold;
use larder_flash::{Location, PendingRead, ReadError};

#[derive(Debug)]
enum Read {
    Started(PendingRead),
    /// The result stays, because equal values may share a record.
    Ended(Result<Vec<u8>, ReadError>),
}

/// The reads of one client. Dropping them cancels those that have not ended.
#[derive(Debug, Default)]
pub struct ColdReads {
    reads: HashMap<Location, Read, RandomState>,
    bytes: usize,
}

impl ColdReads {
    /// Starts to read a string, unless that has happened already. Returns whether the read has ended. Otherwise the waker
    /// that started it is called at its end. A timeout calls no waker, so the caller must also ask from time to time.
    pub fn start(&mut self, cold: Cold<'_>, waker: &Waker) -> bool {
        let Some(tier) = &cold.stubs.tier else { return true };
        let location = cold.stub().location;
        let read = self.reads.entry(location).or_insert_with(|| {
            self.bytes += location.length as usize;
            Read::Started(tier.flash.start_read(location, waker.clone()))
        });
        match read {
            Read::Started(read) => read.is_done(),
            Read::Ended(_) => true,
        }
    }

    /// The length of all records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Waits for a record; `None` if its read was not started.
    pub(crate) fn wait(&mut self, location: Location) -> Option<Result<Vec<u8>, ReadError>> {
        let result = match self.reads.remove(&location)? {
            Read::Started(read) => read.wait(),
            Read::Ended(result) => result,
        };
        self.reads.insert(location, Read::Ended(result.clone()));
        Some(result)
    }
}
