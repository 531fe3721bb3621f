//! Batching: the worker reads short requests of several connections before it executes the first of
//! them.
//!
//! Without pipelining, each request alone would wait for the two or three cache lines that lead to
//! its entry. So the worker copies each request to a shared buffer and hashes its key. It executes
//! the request in the connection's next poll, when all ready connections have been read, and first
//! prefetches for the next ones. The wait for memory was 1.1 of 7.3 µs per request, with a million
//! keys and 50 connections.
//!
//! Bounds: a batch has at most [`BATCHING_BYTES`], with at most [`BATCHING_REQUEST_MAX_BYTES`] for
//! each connection. Other input is executed at once, and so are the next [`BATCHING_RETRY_READS`]
//! reads after a batch of fewer than [`BATCHING_REQUESTS_MIN`]. A request waits for others to be
//! read, never for others to arrive.
//!
//! Invariant: `pending` is the number of connections with a [`BatchedInput`]. At 0 the buffer is
//! free.

use std::cell::{Cell, Ref, RefCell};

use crate::limits::{
    BATCHING_BYTES, BATCHING_REQUEST_MAX_BYTES, BATCHING_REQUESTS_MIN, BATCHING_RETRY_READS,
};
use larder_store::index::prefetch::{PREFETCHED_KEYS_MAX, PrefetchTarget};

/// Range of a connection's input in the shared buffer.
#[derive(Debug)]
pub(crate) struct BatchedInput {
    start: usize,
    end: usize,
    /// Position of its key in the batch.
    number: usize,
}

/// Input of several connections that waits for execution.
#[derive(Debug)]
pub struct ReadBatch {
    /// Borrowed while one of the inputs is executed.
    bytes: RefCell<Box<[u8]>>,
    used: Cell<usize>,
    /// The key of each input's first request, and the number of those that were prefetched.
    keys: RefCell<Vec<PrefetchTarget>>,
    prefetched: Cell<usize>,
    pending: Cell<usize>,
    /// The first input of this batch has been executed.
    is_executing: Cell<bool>,
    /// Number of next reads to execute at once, because the last batch was too small.
    unbatched_reads: Cell<u32>,
}

impl Default for ReadBatch {
    fn default() -> Self {
        Self {
            bytes: RefCell::new(vec![0; BATCHING_BYTES].into_boxed_slice()),
            used: Cell::new(0),
            keys: RefCell::default(),
            prefetched: Cell::new(0),
            pending: Cell::new(0),
            is_executing: Cell::new(false),
            unbatched_reads: Cell::new(0),
        }
    }
}

impl ReadBatch {
    /// Adds a connection's input, or returns `None` if it must be executed at once. [`Self::take`]
    /// or [`Self::release`] must follow. `key_of` finds the key in the copy of the input.
    #[inline]
    pub(super) fn add(
        &self,
        input: &[u8],
        key_of: impl FnOnce(&[u8]) -> PrefetchTarget,
    ) -> Option<BatchedInput> {
        if input.len() > BATCHING_REQUEST_MAX_BYTES {
            return None;
        }
        if self.unbatched_reads.get() > 0 {
            self.unbatched_reads.set(self.unbatched_reads.get() - 1);
            return None;
        }
        let start = self.used.get();
        let end = self.used.get() + input.len();
        let mut bytes = self.bytes.borrow_mut();
        let copy = bytes.get_mut(start..end)?;
        copy.copy_from_slice(input);
        let mut keys = self.keys.borrow_mut();
        keys.push(key_of(copy));
        self.used.set(end);
        self.pending.set(self.pending.get() + 1);
        Some(BatchedInput {
            start,
            end,
            number: keys.len() - 1,
        })
    }

    /// Returns the key of an input. If it has not been prefetched, `prefetch` gets it with the
    /// following ones.
    #[inline]
    pub(super) fn key(
        &self,
        batched: &BatchedInput,
        prefetch: impl FnOnce(&mut [PrefetchTarget]),
    ) -> PrefetchTarget {
        let mut keys = self.keys.borrow_mut();
        if batched.number >= self.prefetched.get() {
            let end = keys.len().min(batched.number + PREFETCHED_KEYS_MAX);
            prefetch(&mut keys[batched.number..end]);
            self.prefetched.set(end);
        }
        keys[batched.number]
    }

    /// Returns the input for execution. Its bytes are not overwritten before the borrow ends.
    #[inline]
    pub(super) fn take(&self, batched: BatchedInput) -> Ref<'_, [u8]> {
        if !self.is_executing.get() {
            self.is_executing.set(true);
            if self.pending.get() < BATCHING_REQUESTS_MIN {
                self.unbatched_reads.set(BATCHING_RETRY_READS);
            }
        }
        self.release();
        Ref::map(self.bytes.borrow(), |bytes| {
            &bytes[batched.start..batched.end]
        })
    }

    /// Removes one connection from the batch.
    #[inline]
    pub(super) fn release(&self) {
        self.pending.set(self.pending.get() - 1);
        if self.pending.get() == 0 {
            self.used.set(0);
            self.keys.borrow_mut().clear();
            self.prefetched.set(0);
            self.is_executing.set(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BatchedInput, PrefetchTarget, ReadBatch};
    use crate::limits::{BATCHING_BYTES, BATCHING_REQUEST_MAX_BYTES, BATCHING_RETRY_READS};

    fn add(batch: &ReadBatch, input: &[u8]) -> Option<BatchedInput> {
        batch.add(input, |_| PrefetchTarget::NONE)
    }

    #[test]
    fn inputs_are_unchanged_until_they_are_taken() {
        let batch = ReadBatch::default();
        for _ in 0..3 {
            let texts: Vec<Vec<u8>> = (0..50_u8)
                .map(|number| vec![number; usize::from(number) + 1])
                .collect();
            let joined: Vec<_> = texts
                .iter()
                .map(|text| add(&batch, text).expect("free space"))
                .collect();
            for (text, batched) in texts.iter().zip(joined) {
                assert_eq!(*batch.take(batched), *text);
            }
        }
    }

    #[test]
    fn input_without_room_is_not_batched() {
        let batch = ReadBatch::default();
        assert!(add(&batch, &[1; BATCHING_REQUEST_MAX_BYTES + 1]).is_none());
        let limit = BATCHING_BYTES / BATCHING_REQUEST_MAX_BYTES;
        for _ in 0..limit {
            assert!(add(&batch, &[1; BATCHING_REQUEST_MAX_BYTES]).is_some());
        }
        assert!(add(&batch, &[1; BATCHING_REQUEST_MAX_BYTES]).is_none());
        for _ in 0..limit {
            batch.release();
        }
        assert!(add(&batch, &[1]).is_some(), "the buffer is free again");
    }

    #[test]
    fn a_small_batch_disables_batching_for_a_while() {
        let batch = ReadBatch::default();
        let first = add(&batch, b"one").expect("free space");
        assert_eq!(*batch.take(first), *b"one");
        for _ in 0..BATCHING_RETRY_READS {
            assert!(add(&batch, b"next").is_none());
        }
        assert!(add(&batch, b"again").is_some());
    }
}
