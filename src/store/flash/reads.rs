//! The reads for which a request waits, without a lock.
//!
//! A read belongs to a record, not to a key. So if a key has changed during the wait, its read is simply not used.

use std::collections::HashMap;
use std::task::Waker;

use ahash::RandomState;

use super::stub::ColdValue;
use larder_flash::{Location, PendingRead};

#[derive(Debug)]
struct Read {
    pending: PendingRead,
    bytes: usize,
    /// It is for a later request of the pipeline.
    is_ahead: bool,
}

/// The reads of one client. Dropping them cancels those that have not ended.
#[derive(Debug, Default)]
pub struct ColdReads {
    reads: HashMap<Location, Read, RandomState>,
    bytes: usize,
}

impl ColdReads {
    /// The read of a value, if it has been started.
    pub fn get(&self, value: &ColdValue) -> Option<&PendingRead> {
        self.reads.get(&value.stub.location).map(|read| &read.pending)
    }

    /// Starts to read a value, unless that has happened already. The waker that has started a read is woken at its end.
    pub fn start(&mut self, value: &ColdValue, is_ahead: bool, waker: &Waker) -> &PendingRead {
        let location = value.stub.location;
        let earlier_reads = self.reads.len();
        let read = self.reads.entry(location).or_insert_with(|| {
            let bytes = value.read_bytes();
            self.bytes += bytes;
            Read { pending: value.tier.flash.start_read(location, earlier_reads, waker), bytes, is_ahead }
        });
        read.is_ahead &= is_ahead;
        &read.pending
    }

    /// Whether a read of the present request has not ended yet.
    pub fn are_pending(&self) -> bool {
        self.reads.values().any(|read| !read.is_ahead && !read.pending.is_done())
    }

    /// Drops the read of a value. Returns its memory, or 0 if there was none.
    pub fn remove(&mut self, value: &ColdValue) -> usize {
        let bytes = self.reads.remove(&value.stub.location).map_or(0, |read| read.bytes);
        self.bytes -= bytes;
        bytes
    }

    /// Drops the reads of the present request.
    pub fn end_request(&mut self) {
        self.reads.retain(|_, read| read.is_ahead);
        self.bytes = self.reads.values().map(|read| read.bytes).sum();
    }

    /// The memory of all reads, including the records that have not arrived yet.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
