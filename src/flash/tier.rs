//! The interface of the tier, the state that its threads share, and the thread that writes.
//!
//! One lock guards the state. No thread holds it during a call to the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io, thread};

use larder_base::clock::Clock;
use larder_base::lock::{Condvar, Mutex, MutexGuard};
use larder_base::rng::Rng;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::budget::Budget;
use crate::checkpoint::{Checkpoint, Rebase};
use crate::disk::{Disk, Fault};
use crate::file::{HEADER_BYTES, OpenError, Problem, header, new_run_id, prepare};
use crate::read::{PendingRead, Pool};
use crate::ring::{Buffer, Location, Ring};
use crate::stats::{FlashStats, Trouble};

/// The buffers take this part of maxmemory, within the next two bounds.
const MEMORY_DIVISOR: u64 = 32;
const MEMORY_BYTES_MIN: u64 = 256 << 10;
const MEMORY_BYTES_MAX: u64 = 32 << 20;
/// A write that has failed is repeated after this time.
const RETRY_WAIT: Duration = Duration::from_millis(250);
/// An error is reported as trouble for this long.
const FAILING_NS: u64 = 60_000_000_000;
/// The longest wait for the last writes and their sync.
const CLOSE_WAIT: Duration = Duration::from_secs(10);
/// The longest wait for a running write when the tier is dropped.
const DROP_WAIT: Duration = Duration::from_secs(1);
/// A waiting thread looks for a stall this often.
pub(crate) const STALL_POLL: Duration = Duration::from_millis(50);
pub(crate) const STACK_BYTES: usize = 256 << 10;

/// The settings of a tier.
#[derive(Clone, Debug)]
pub struct Options {
    /// The file, in a directory that exists.
    pub path: PathBuf,
    /// The size of the whole file.
    pub size_bytes: u64,
    /// The bytes that may be written in a day; 0 for no limit.
    pub daily_bytes: u64,
    /// The server's maxmemory. The buffers scale with it.
    pub memory_bytes: u64,
    /// The time for the budget, for stalls and for latencies.
    pub clock: Clock,
    /// For tests: a read of a record in the buffers waits for its write, and then reads the disk.
    pub bypasses_buffers: bool,
}

/// The reason why a record was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The buffers are full, and the disk is writing them.
    Behind,
    /// Waiting would not help: the record is too long, the budget is spent, the disk fails, or the tier is not running.
    Unable,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Opened,
    Started,
    Closed,
    Dropped,
}

struct LastError {
    reason: String,
    at_ns: u64,
}

pub(crate) struct State {
    phase: Phase,
    pub(crate) ring: Ring,
    budget: Budget,
    pub(crate) stats: FlashStats,
    /// The buffers have refused a record since the last write.
    lacks_buffers: bool,
    /// Those who wait for the end of that. A stalled disk gets no more.
    wakers: Vec<Waker>,
    has_write_failed: bool,
    last_error: Option<LastError>,
    has_writer: bool,
    /// The thread that writes leaves it here, once the file is synced.
    checkpoint: Option<Checkpoint>,
}

pub(crate) struct Shared {
    pub(crate) disk: Disk,
    pub(crate) pool: Pool,
    pub(crate) state: Mutex<State>,
    /// Wakes the thread that writes.
    work: Condvar,
    /// Signals that a buffer is free, or that the thread that writes has ended.
    progress: Condvar,
    /// A copy of the ring's floor, for callers without the lock.
    floor: AtomicU64,
    ring_bytes: u64,
    /// The id that the header had when the file was opened.
    earlier_run_id: u64,
    /// It changes only at the start.
    hash_seed: AtomicU64,
    pub(crate) bypasses_buffers: bool,
}

impl Shared {
    /// The offset of a position in the file.
    pub(crate) fn offset(&self, position: u64) -> u64 {
        HEADER_BYTES + position % self.ring_bytes
    }

    pub(crate) fn hash(&self, record: &[u8]) -> u64 {
        xxh3_64_with_seed(record, self.hash_seed.load(Ordering::Relaxed))
    }

    pub(crate) fn note_error(&self, state: &mut State, reason: String) {
        state.last_error = Some(LastError { reason, at_ns: self.disk.clock.mono_ns() });
    }

    /// Whether full buffers will become free.
    fn is_writing(&self, state: &State) -> bool {
        state.phase == Phase::Started && !state.has_write_failed && !self.disk.is_stalled()
    }

    fn is_behind(&self, state: &State) -> bool {
        state.lacks_buffers && self.is_writing(state)
    }

    /// Waits until the bytes below a position are on the disk, unless that fails.
    pub(crate) fn write_up_to(&self, position: u64) {
        let mut state = self.state.lock();
        while state.ring.written() < position && self.is_writing(&state) {
            if !state.ring.has_sealed() {
                state.ring.seal();
                self.work.notify_one();
            }
            self.progress.wait_for(&mut state, STALL_POLL);
        }
    }
}

/// A ring of records in a file. Dropping it ends its threads, and frees the file for another process.
pub struct Flash {
    pub(crate) shared: Arc<Shared>,
    kept_bytes: u64,
    memory_bytes: u64,
    record_bytes_max: usize,
}

impl Flash {
    /// Opens or creates the file, locks it, and gives it its size. The records of the last run stay in it.
    ///
    /// # Errors
    /// The file is in use, is not Larder's, or cannot be allocated. A new file is then removed, and an old one keeps its size.
    pub fn open(options: Options) -> Result<Self, OpenError> {
        let fail = |problem: Problem| OpenError { path: options.path.clone(), problem };
        let prepared = prepare(&options.path, options.size_bytes).map_err(fail)?;
        let disk = Disk::new(prepared.file, options.clock.clone());
        if !disk.is_direct {
            warn!(
                "the file system of {} has no direct I/O, so the flash tier is slower",
                options.path.display()
            );
        }
        let share =
            (options.memory_bytes / MEMORY_DIVISOR).clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_MAX) as usize;
        let ring = Ring::new(prepared.ring_bytes, share);
        let memory_bytes = ring.memory_bytes() as u64;
        let record_bytes_max = ring.record_bytes_max();
        let state = State {
            phase: Phase::Opened,
            ring,
            budget: Budget::default(),
            stats: FlashStats {
                size_bytes: options.size_bytes,
                is_direct: disk.is_direct,
                ..FlashStats::default()
            },
            lacks_buffers: false,
            wakers: Vec::new(),
            has_write_failed: false,
            last_error: None,
            has_writer: true,
            checkpoint: None,
        };
        let shared = Arc::new(Shared {
            disk,
            pool: Pool::default(),
            state: Mutex::new(state),
            work: Condvar::new(),
            progress: Condvar::new(),
            floor: AtomicU64::new(0),
            ring_bytes: prepared.ring_bytes,
            earlier_run_id: prepared.run_id,
            hash_seed: AtomicU64::new(Rng::from_entropy().next_u64()),
            bypasses_buffers: options.bypasses_buffers,
        });
        let writer = Writer { shared: Arc::clone(&shared), run_id: None };
        let builder = thread::Builder::new().name("larder-flash-w".to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || writer.run()).map_err(|error| fail(Problem::Io(error)))?;
        let flash = Self { shared, kept_bytes: prepared.kept_bytes, memory_bytes, record_bytes_max };
        flash.set_daily_bytes(options.daily_bytes);
        Ok(flash)
    }

    /// Whether the file is as it was when [`Self::close`] returned this text to an earlier run.
    pub fn matches(&self, checkpoint: &str) -> bool {
        Checkpoint::parse(checkpoint).is_some_and(|old| old.run_id == self.shared.earlier_run_id)
    }

    /// Begins to take records; only the first call counts. `earlier` is the text of [`Self::close`] from a snapshot.
    /// Returns the translation of that snapshot's locations, if no run has written to the file since.
    pub fn start(&self, earlier: Option<&str>) -> Option<Rebase> {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        if state.phase != Phase::Opened {
            return None;
        }
        state.phase = Phase::Started;
        let old = Checkpoint::parse(earlier.filter(|text| self.matches(text))?)?;
        let rebase = Rebase { old, ring_bytes: shared.ring_bytes, kept_bytes: self.kept_bytes };
        state.ring.resume(&rebase);
        shared.floor.store(state.ring.floor, Ordering::Release);
        shared.hash_seed.store(old.hash_seed, Ordering::Relaxed);
        Some(rebase)
    }

    /// Adds a record, without an allocation or a wait for the disk. If it was read from an `earlier` location, that is the
    /// result, unless the ring is about to overwrite it.
    ///
    /// # Errors
    /// The record is not in the ring, and cannot be added now.
    pub fn append(&self, record: &[u8], earlier: Option<Location>) -> Result<Location, Refusal> {
        let hash = self.shared.hash(record);
        let mut state = self.shared.state.lock();
        let earlier = earlier.filter(|old| old.hash == hash && old.position >= state.ring.floor);
        if earlier.is_none_or(|old| state.ring.needs_rewrite(old)) {
            match self.push(&mut state, record, earlier.is_some()) {
                Ok(position) => return Ok(Location { position, length: record.len() as u32, hash }),
                Err(Refusal::Behind) if earlier.is_none() => return Err(Refusal::Behind),
                Err(_) => {}
            }
        }
        state.stats.reused_values += u64::from(earlier.is_some());
        state.stats.refused_values += u64::from(earlier.is_none());
        earlier.ok_or(Refusal::Unable)
    }

    fn push(&self, state: &mut State, record: &[u8], is_rewrite: bool) -> Result<u64, Refusal> {
        let shared = &self.shared;
        let bytes = record.len() as u64;
        state.budget.refill(shared.disk.clock.mono_ns());
        if state.phase != Phase::Started
            || record.len() > self.record_bytes_max
            || !state.budget.admits(bytes)
        {
            return Err(Refusal::Unable);
        }
        let Some(position) = state.ring.push(record, is_rewrite) else {
            state.lacks_buffers = true;
            return Err(if shared.is_writing(state) { Refusal::Behind } else { Refusal::Unable });
        };
        state.budget.spend(bytes);
        state.stats.spilled_values += 1;
        state.stats.spilled_bytes += bytes;
        shared.floor.store(state.ring.floor, Ordering::Release);
        if state.ring.has_sealed() && !state.has_write_failed {
            shared.work.notify_one();
        }
        Ok(position)
    }

    /// The length of the longest record: 1 MB, or less if the buffers are small.
    pub fn record_bytes_max(&self) -> usize {
        self.record_bytes_max
    }

    /// Whether the disk and the budget will take new records of so many bytes.
    pub fn will_take(&self, bytes: usize) -> bool {
        let state = self.shared.state.lock();
        self.shared.is_writing(&state) && !state.budget.is_spent_after(bytes as u64)
    }

    /// Whether a record has got [`Refusal::Behind`], and no buffer has become free since. If so, the waker is called when one
    /// does. A stall calls no waker, so the caller must also ask from time to time.
    pub fn is_behind(&self, waker: Option<Waker>) -> bool {
        let mut state = self.shared.state.lock();
        let is_behind = self.shared.is_behind(&state);
        state.wakers.extend(waker.filter(|_| is_behind));
        is_behind
    }

    /// Waits while the disk [is behind](Self::is_behind), at most for one write.
    pub fn wait_for_buffer(&self) {
        let mut state = self.shared.state.lock();
        let written = state.ring.written();
        while self.shared.is_behind(&state) && state.ring.written() == written {
            self.shared.progress.wait_for(&mut state, STALL_POLL);
        }
    }

    /// Records that begin below this position are to be forgotten. It stays 1/64 to 1/32 of the ring ahead of the writes,
    /// and such records are readable until these reach them.
    pub fn floor(&self) -> u64 {
        self.shared.floor.load(Ordering::Acquire)
    }

    /// Starts to read a record, and never waits for the disk. A clone of the waker is woken by value, unless the result is ready
    /// at once. Other callers may pass the read as often as this one has `earlier_reads` under way.
    pub fn start_read(&self, location: Location, earlier_reads: usize, waker: &Waker) -> PendingRead {
        PendingRead::start(&self.shared, location, earlier_reads, waker)
    }

    /// Stops taking records, writes and syncs the buffers, and returns the checkpoint for [`Self::start`]. Reads go on.
    /// The records of a buffer that cannot be written are damaged from then on.
    ///
    /// # Errors
    /// The sync has failed, or the disk is stalled. After a stall, another call may succeed.
    pub fn close(&self) -> io::Result<String> {
        let mut state = self.shared.state.lock();
        state.phase = Phase::Closed;
        state.ring.seal();
        self.shared.work.notify_one();
        self.wait_for_writer(&mut state, CLOSE_WAIT);
        match state.checkpoint {
            Some(checkpoint) => Ok(checkpoint.to_string()),
            None => Err(io::Error::other(self.trouble(&state).unwrap_or(Trouble::Slow))),
        }
    }

    /// Makes the disk fail, for tests.
    pub fn set_fault(&self, fault: Fault) {
        self.shared.disk.set_fault(fault);
    }

    /// Changes the bytes that may be written in a day; 0 for no limit. Spent bytes stay spent.
    pub fn set_daily_bytes(&self, bytes: u64) {
        self.shared.state.lock().budget.set_daily_bytes(bytes, self.shared.disk.clock.mono_ns());
    }

    /// The memory of the buffers. It never changes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The counters of reads and writes, the rest of the daily budget, and the present trouble of the disk, if any.
    pub fn stats(&self) -> FlashStats {
        let mut state = self.shared.state.lock();
        state.budget.refill(self.shared.disk.clock.mono_ns());
        FlashStats {
            daily_bytes: state.budget.daily_bytes(),
            budget_left_bytes: state.budget.left_bytes(),
            trouble: self.trouble(&state),
            ..state.stats.clone()
        }
    }

    fn trouble(&self, state: &State) -> Option<Trouble> {
        let now_ns = self.shared.disk.clock.mono_ns();
        match &state.last_error {
            _ if self.shared.disk.is_stalled() => Some(Trouble::Slow),
            Some(last) if now_ns < last.at_ns + FAILING_NS => Some(Trouble::Failing(last.reason.clone())),
            _ => state.budget.is_spent_after(0).then_some(Trouble::Spent),
        }
    }

    fn wait_for_writer(&self, state: &mut MutexGuard<'_, State>, limit: Duration) {
        if !self.shared.disk.is_stalled() {
            self.shared.progress.wait_while_for(state, |state| state.has_writer, limit);
        }
    }
}

impl Drop for Flash {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.phase = Phase::Dropped;
        self.shared.work.notify_one();
        // This ends an injected stall, and keeps further writes from the file.
        self.set_fault(Fault::Errors);
        self.shared.pool.stop();
        // A running write could damage the records of the file's next owner.
        self.wait_for_writer(&mut state, DROP_WAIT);
        self.shared.disk.unlock();
    }
}

impl fmt::Debug for Flash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Flash").field("floor", &self.floor()).finish_non_exhaustive()
    }
}

/// The thread that writes. It ends when the tier is closed or dropped.
struct Writer {
    shared: Arc<Shared>,
    /// The id of this run, once the header has it.
    run_id: Option<u64>,
}

impl Writer {
    fn run(mut self) {
        while let Some(buffer) = self.next_buffer() {
            let result = self.write(&buffer);
            self.end_write(buffer, &result);
        }
        let is_closed = self.shared.state.lock().phase == Phase::Closed;
        if is_closed {
            self.leave_checkpoint();
        }
        self.shared.state.lock().has_writer = false;
        self.shared.progress.notify_all();
    }

    fn next_buffer(&self) -> Option<Buffer> {
        let mut state = self.shared.state.lock();
        if state.has_write_failed && state.phase == Phase::Started {
            self.shared.work.wait_for(&mut state, RETRY_WAIT);
        }
        while matches!(state.phase, Phase::Opened | Phase::Started) && !state.ring.has_sealed() {
            self.shared.work.wait(&mut state);
        }
        if state.phase == Phase::Dropped { None } else { state.ring.begin_write() }
    }

    fn end_write(&self, buffer: Buffer, result: &io::Result<()>) {
        let mut state = self.shared.state.lock();
        match result {
            Ok(()) => state.stats.written_bytes += buffer.padded().len() as u64,
            Err(error) => self.note_error(&mut state, error),
        }
        state.has_write_failed = result.is_err();
        // After a failure, the records stay readable in their buffer, and the ring does not move over older ones.
        if result.is_ok() || state.phase == Phase::Closed {
            state.ring.end_write(buffer);
        }
        state.lacks_buffers = false;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        self.shared.progress.notify_all();
        for waker in wakers {
            waker.wake();
        }
    }

    fn write(&mut self, buffer: &Buffer) -> io::Result<()> {
        let disk = &self.shared.disk;
        // Earlier checkpoints must stop matching before any of their records changes.
        if self.run_id.is_none() {
            let run_id = new_run_id();
            disk.write(0, &header(run_id))?;
            disk.sync()?;
            self.run_id = Some(run_id);
        }
        disk.write(self.shared.offset(buffer.start), buffer.padded())
    }

    fn leave_checkpoint(&self) {
        let synced = if self.run_id.is_some() { self.shared.disk.sync() } else { Ok(()) };
        let mut state = self.shared.state.lock();
        if let Err(error) = synced {
            self.note_error(&mut state, &error);
            return;
        }
        state.checkpoint = Some(Checkpoint {
            run_id: self.run_id.unwrap_or(self.shared.earlier_run_id),
            hash_seed: self.shared.hash_seed.load(Ordering::Relaxed),
            ring_bytes: self.shared.ring_bytes,
            floor: state.ring.floor,
            head: state.ring.head,
        });
    }

    fn note_error(&self, state: &mut State, error: &io::Error) {
        state.stats.write_errors += 1;
        self.shared.note_error(state, format!("write: {error}"));
    }
}
