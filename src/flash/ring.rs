//! The positions of the ring, and the buffers with its youngest bytes. This file does no I/O.
//!
//! ```text
//! overwritten       floor                                          head
//!      | to be forgotten | on the disk | sealed buffers | open buffer |
//! ```
//!
//! The *floor* is the position below which the keys of all records are evicted, because the ring overwrites them next.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::checkpoint::Rebase;
use crate::disk::{BLOCK_BYTES, DiskBlocks};
use crate::read::ReadError;

/// The length of the longest record.
pub(crate) const RECORD_BYTES_MAX: usize = 1 << 20;
/// The floor rises in so many steps during a lap.
const FLOOR_STEPS: u64 = 64;
/// A record in use is written again if the head is less than this part of the ring away from it.
const REWRITE_DIVISOR: u64 = 4;
/// The memory is split into about so many buffers, within the next two bounds.
const BUFFERS_WANTED: usize = 16;
const BUFFER_BYTES_MIN: usize = 32 << 10;
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// All buffers together hold at most this part of the ring.
const BUFFERED_DIVISOR: u64 = 4;

/// The place and the identity of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Location {
    /// It is below 2^56, and only grows within a run.
    pub position: u64,
    /// The length in bytes.
    pub length: u32,
    /// The XXH3 hash of the record, with a seed that the file does not have.
    pub hash: u64,
}

impl Location {
    pub(crate) fn end(&self) -> u64 {
        self.position.saturating_add(u64::from(self.length))
    }

    /// Whether a ring of this size and with this head can have such a record.
    pub(crate) fn is_possible(&self, ring_bytes: u64, head: u64) -> bool {
        self.length as usize <= RECORD_BYTES_MAX
            && self.end() <= head
            && u64::from(self.length) <= ring_bytes - self.position % ring_bytes
    }
}

/// Consecutive bytes of one lap. The thread that writes has a clone while the disk works, so reads can go on.
#[derive(Clone)]
pub(crate) struct Buffer {
    /// The position of the first byte; a multiple of the block size.
    pub(crate) start: u64,
    filled: usize,
    blocks: Arc<DiskBlocks>,
}

impl Buffer {
    /// The contents, up to the end of their last block.
    pub(crate) fn padded(&self) -> &[u8] {
        &self.blocks[..self.filled.next_multiple_of(BLOCK_BYTES)]
    }

    fn end(&self) -> u64 {
        self.start + self.filled as u64
    }

    fn unfilled(&mut self) -> &mut [u8] {
        let blocks = Arc::get_mut(&mut self.blocks).expect("only a sealed buffer is shared");
        &mut blocks[self.filled..]
    }
}

pub(crate) struct Ring {
    size_bytes: u64,
    pub(crate) head: u64,
    pub(crate) floor: u64,
    /// Writes have begun to replace the positions below this one.
    overwritten: u64,
    /// The bytes that may be written again. Only new records raise it, so reads alone do not move the ring.
    rewritable_bytes: u64,
    buffer_bytes: usize,
    buffer_count: usize,
    free: Vec<Arc<DiskBlocks>>,
    /// The buffer that ends at the head. Without one, the head is a multiple of the block size.
    open: Option<Buffer>,
    /// The buffers that wait for the disk, oldest first.
    sealed: VecDeque<Buffer>,
}

impl Ring {
    /// An empty ring whose buffers take at most `memory_bytes`.
    pub(crate) fn new(size_bytes: u64, memory_bytes: usize) -> Self {
        let wanted_bytes = (memory_bytes / BUFFERS_WANTED).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let buffer_bytes = wanted_bytes.min((size_bytes / FLOOR_STEPS) as usize) / BLOCK_BYTES * BLOCK_BYTES;
        let total_bytes = memory_bytes.min((size_bytes / BUFFERED_DIVISOR) as usize);
        let buffer_count = total_bytes / (buffer_bytes + BLOCK_BYTES);
        Self {
            size_bytes,
            head: 0,
            floor: 0,
            overwritten: 0,
            rewritable_bytes: 0,
            buffer_bytes,
            buffer_count,
            free: (0..buffer_count).map(|_| Arc::new(DiskBlocks::new(buffer_bytes))).collect(),
            open: None,
            sealed: VecDeque::with_capacity(buffer_count),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.buffer_count * (self.buffer_bytes + BLOCK_BYTES)
    }

    /// Continues the ring of the last run.
    pub(crate) fn resume(&mut self, rebase: &Rebase) {
        self.head = rebase.renumber(rebase.old.head);
        self.floor = rebase.renumber(rebase.old.floor);
        self.overwritten = self.head - self.size_bytes;
        self.keep_floor_ahead();
    }

    /// Keeps the floor one to two steps ahead of the positions that the head replaces.
    fn keep_floor_ahead(&mut self) {
        let step = self.size_bytes / FLOOR_STEPS;
        self.floor = self.floor.max(((self.head / step + 2) * step).saturating_sub(self.size_bytes));
    }

    /// Whether a record that is in use should be written again.
    pub(crate) fn needs_rewrite(&self, location: Location) -> bool {
        location.position + self.size_bytes < self.head + self.size_bytes / REWRITE_DIVISOR
            && u64::from(location.length) <= self.rewritable_bytes
    }

    /// The longest record that fits when no buffer waits for the disk.
    pub(crate) fn record_bytes_max(&self) -> usize {
        RECORD_BYTES_MAX.min((self.buffer_count - 1) * self.buffer_bytes)
    }

    /// Copies a record into the buffers, and returns its position. `None`: it does not fit.
    pub(crate) fn push(&mut self, record: &[u8], is_rewrite: bool) -> Option<u64> {
        let wraps = record.len() as u64 > self.size_bytes - self.head % self.size_bytes;
        let open_bytes = match &self.open {
            Some(open) if !wraps => self.buffer_bytes - open.filled,
            _ => 0,
        };
        if record.len() > open_bytes + self.free.len() * self.buffer_bytes {
            return None;
        }
        self.rewritable_bytes = if is_rewrite {
            self.rewritable_bytes - record.len() as u64
        } else {
            (self.rewritable_bytes + record.len() as u64).min(self.size_bytes / FLOOR_STEPS)
        };
        if wraps {
            self.seal();
            self.head = self.head.next_multiple_of(self.size_bytes);
        }
        let position = self.head;
        let mut rest = record;
        while !rest.is_empty() {
            let open = self.open.get_or_insert_with(|| {
                let blocks = self.free.pop().expect("the free buffers were counted");
                Buffer { start: self.head, filled: 0, blocks }
            });
            let length = rest.len().min(self.buffer_bytes - open.filled);
            open.unfilled()[..length].copy_from_slice(&rest[..length]);
            open.filled += length;
            rest = &rest[length..];
            self.head += length as u64;
            if open.filled == self.buffer_bytes || self.head.is_multiple_of(self.size_bytes) {
                self.seal();
            }
        }
        self.keep_floor_ahead();
        Some(position)
    }

    /// Queues the open buffer for the disk. The next record begins a new block.
    pub(crate) fn seal(&mut self) {
        if let Some(mut open) = self.open.take() {
            let padding = open.padded().len() - open.filled;
            open.unfilled()[..padding].fill(0);
            self.head += padding as u64;
            self.sealed.push_back(open);
        }
    }

    pub(crate) fn has_sealed(&self) -> bool {
        !self.sealed.is_empty()
    }

    /// The oldest sealed buffer. From now on, the records that it replaces count as overwritten.
    pub(crate) fn begin_write(&mut self) -> Option<Buffer> {
        let buffer = self.sealed.front()?.clone();
        self.overwritten = (buffer.start + buffer.padded().len() as u64).saturating_sub(self.size_bytes);
        Some(buffer)
    }

    /// Frees the buffer of [`Self::begin_write`].
    pub(crate) fn end_write(&mut self, buffer: Buffer) {
        self.sealed.pop_front();
        self.free.push(buffer.blocks);
    }

    /// Fails if the record is known to be unreadable.
    pub(crate) fn check(&self, location: Location) -> Result<(), ReadError> {
        if !location.is_possible(self.size_bytes, self.head) {
            return Err(ReadError::Damaged);
        }
        if location.position < self.overwritten { Err(ReadError::Dropped) } else { Ok(()) }
    }

    /// The position below which all bytes are on the disk.
    pub(crate) fn written(&self) -> u64 {
        self.sealed.front().or(self.open.as_ref()).map_or(self.head, |buffer| buffer.start)
    }

    /// The part of a record that is still in buffers. Buffers are written in order, so it is the record's end.
    pub(crate) fn buffered_tail(&self, location: Location) -> Vec<u8> {
        let mut tail = Vec::new();
        for buffer in self.sealed.iter().chain(&self.open) {
            let from = location.position.max(buffer.start);
            let to = location.end().min(buffer.end());
            if from < to {
                tail.reserve_exact((location.end() - from) as usize);
                let part = (from - buffer.start) as usize..(to - buffer.start) as usize;
                tail.extend_from_slice(&buffer.blocks[part]);
            }
        }
        tail
    }
}
