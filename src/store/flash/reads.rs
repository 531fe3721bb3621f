//! The reads for which a request waits, without a lock.
//!
//! A read belongs to a record, not to a key. So if a key has changed during the wait, its read is simply not used.

use std::collections::HashMap;
use std::task::Waker;

use ahash::RandomState;

use super::cold::{Cold, RecordRead};
use super::stub::Place;
use larder_flash::{Location, ReadError};

/// The reads of one client. Dropping them cancels those that have not ended.
#[derive(Debug, Default)]
pub struct ColdReads {
    reads: HashMap<Location, RecordRead, RandomState>,
    bytes: usize,
}

impl ColdReads {
    /// Starts to read a string, unless that has happened already. Returns whether the read has ended. Otherwise the waker
    /// that started it is called at its end. A timeout calls no waker, so the caller must also ask from time to time.
    pub fn start(&mut self, cold: Cold<'_>, waker: &Waker) -> bool {
        let Place::Disk(location) = cold.stub().place else { return true };
        let read = self.reads.entry(location).or_insert_with(|| {
            self.bytes += location.length as usize;
            cold.detach().start_read(waker)
        });
        read.is_done()
    }

    /// The length of all records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Waits for a record; `None` if its read was not started.
    pub(crate) fn wait(&mut self, location: Location) -> Option<Result<Vec<u8>, ReadError>> {
        let result = self.reads.remove(&location)?.wait();
        // The result stays, because equal values may share a record.
        self.reads.insert(location, RecordRead::Ended(result.clone()));
        Some(result)
    }
}
