//! The system calls on the open file: aligned for direct I/O, watched for stalls, and with faults for tests.

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::clock::Clock;
use larder_base::lock::{Condvar, Mutex};
use larder_base::os::{OS, OperatingSystem};
use rustix::io::Errno;

/// Direct I/O needs addresses, offsets and lengths that are multiples of this.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The threads that read have the numbers below this one.
pub(crate) const READERS_MAX: usize = 16;
/// The number of the thread that writes.
const WRITER: usize = READERS_MAX;
/// The disk is stalled after this time without progress.
const STALL_NS: u64 = 2_000_000_000;
/// The start time of a thread that is in no system call.
const IDLE: u64 = u64::MAX;

/// A failure of the disk, for tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    /// The disk works.
    #[default]
    None,
    /// Each read and write gets EIO.
    Errors,
    /// Each write gets ENOSPC.
    Full,
    /// Reads and writes hang until the fault changes.
    Stall,
}

/// Bytes whose address is aligned to a block. They take one more block of memory.
pub(crate) struct DiskBlocks {
    bytes: Vec<u8>,
    aligned: Range<usize>,
}

impl DiskBlocks {
    pub(crate) fn new(length: usize) -> Self {
        let bytes = vec![0_u8; length + BLOCK_BYTES];
        let address = bytes.as_ptr().addr();
        let start = address.next_multiple_of(BLOCK_BYTES) - address;
        Self { bytes, aligned: start..start + length }
    }
}

impl Deref for DiskBlocks {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.aligned.clone()]
    }
}

impl DerefMut for DiskBlocks {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.aligned.clone()]
    }
}

pub(crate) struct Disk {
    file: File,
    pub(crate) is_direct: bool,
    pub(crate) clock: Clock,
    fault: Mutex<Fault>,
    fault_changed: Condvar,
    /// The start of each thread's running system call.
    started_ns: [AtomicU64; READERS_MAX + 1],
    /// The end of the last read.
    last_read_ns: AtomicU64,
}

impl Disk {
    pub(crate) fn new(file: File, clock: Clock) -> Self {
        let is_direct = OS.bypass_cache(&file);
        OS.drop_cached_pages(&file);
        Self {
            file,
            is_direct,
            clock,
            fault: Mutex::new(Fault::None),
            fault_changed: Condvar::new(),
            started_ns: std::array::from_fn(|_| AtomicU64::new(IDLE)),
            last_read_ns: AtomicU64::new(0),
        }
    }

    pub(crate) fn set_fault(&self, fault: Fault) {
        *self.fault.lock() = fault;
        self.fault_changed.notify_all();
    }

    /// Whether reads are stalled, or a write has run for [`STALL_NS`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.clock.mono_ns().saturating_sub(self.started_ns[WRITER].load(Ordering::Relaxed)) >= STALL_NS
            || self.are_reads_stalled()
    }

    /// Whether a read has run for [`STALL_NS`], and none has completed in that time.
    pub(crate) fn are_reads_stalled(&self) -> bool {
        // The time is taken first, so that a pause of this thread cannot look like a stall.
        let now_ns = self.clock.mono_ns();
        let oldest_ns =
            self.started_ns[..READERS_MAX].iter().map(|ns| ns.load(Ordering::Relaxed)).min().unwrap_or(IDLE);
        now_ns.saturating_sub(oldest_ns.max(self.last_read_ns.load(Ordering::Relaxed))) >= STALL_NS
    }

    /// Reads the bytes at any offset of the file, and appends `tail`. `reader` is the number of the calling thread.
    pub(crate) fn read(&self, reader: usize, offset: u64, length: usize, tail: &[u8]) -> io::Result<Vec<u8>> {
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        let mut blocks = DiskBlocks::new((skipped + length).next_multiple_of(BLOCK_BYTES));
        let result = self.watch(reader, || {
            self.inject_fault(reader)?;
            self.file.read_exact_at(&mut blocks, offset - skipped as u64)
        });
        self.last_read_ns.fetch_max(self.clock.mono_ns(), Ordering::Relaxed);
        result.map(|()| [&blocks[skipped..skipped + length], tail].concat())
    }

    /// Writes whole blocks. Only the thread that writes may call it.
    pub(crate) fn write(&self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        self.watch(WRITER, || {
            self.inject_fault(WRITER)?;
            self.file.write_all_at(blocks, offset)?;
            // The system drops only the pages that are synced.
            if self.is_direct { Ok(()) } else { self.file.sync_data() }
        })
    }

    /// Only the thread that writes may call it.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.watch(WRITER, || self.file.sync_data())
    }

    /// Frees the file for another process, although threads may still keep it open.
    pub(crate) fn unlock(&self) {
        // After a failure, the lock ends when the file is closed.
        let _ = self.file.unlock();
    }

    fn watch(&self, thread: usize, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.started_ns[thread].store(self.clock.mono_ns(), Ordering::Relaxed);
        let result = call();
        self.started_ns[thread].store(IDLE, Ordering::Relaxed);
        if !self.is_direct {
            OS.drop_cached_pages(&self.file);
        }
        result
    }

    fn inject_fault(&self, thread: usize) -> io::Result<()> {
        let mut fault = self.fault.lock();
        while *fault == Fault::Stall {
            self.fault_changed.wait(&mut fault);
        }
        match *fault {
            Fault::Errors => Err(Errno::IO.into()),
            Fault::Full if thread == WRITER => Err(Errno::NOSPC.into()),
            _ => Ok(()),
        }
    }
}
