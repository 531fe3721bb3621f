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
use tracing::{error, warn};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::budget::{Budget, Worth};
use crate::checkpoint::{Checkpoint, Rebase};
use crate::disk::{BLOCK_BYTES, Disk, Fault};
use crate::file::{HEADER_BYTES, OpenError, Problem, header, new_run_id, prepare};
use crate::read::{PendingRead, Pool, ReadError};
use crate::recent::RecentReads;
use crate::ring::{Buffer, Location, Ring};
use crate::stats::{FlashStats, Trouble};

/// The buffers and the table take this part of maxmemory, within the next two bounds.
const MEMORY_DIVISOR: u64 = 32;
const MEMORY_BYTES_MIN: u64 = 256 << 10;
const MEMORY_BYTES_MAX: u64 = 32 << 20;
/// The table of recent reads takes this part of that memory.
const TABLE_DIVISOR: usize = 8;
/// So many errors without a success between them turn the tier off.
const ERRORS_IN_A_ROW_MAX: u32 = 16;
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
    /// The server's maxmemory. The buffers and the table of recent reads scale with it.
    pub memory_bytes: u64,
    /// The time for the budget, for stalls and for latencies.
    pub clock: Clock,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Opened,
    Started,
    Closed,
}

struct LastError {
    reason: String,
    at_ns: u64,
}

pub(crate) struct State {
    phase: Phase,
    is_off: bool,
    pub(crate) ring: Ring,
    pub(crate) recent: RecentReads,
    budget: Budget,
    pub(crate) stats: FlashStats,
    pub(crate) errors_in_a_row: u32,
    last_error: Option<LastError>,
    has_writer: bool,
    /// The thread that writes leaves it here, once the file is synced.
    checkpoint: Option<Checkpoint>,
}

impl State {
    /// Fails if the record is known to be unreadable.
    pub(crate) fn check(&self, location: Location) -> Result<(), ReadError> {
        if self.is_off { Err(ReadError::Off) } else { self.ring.check(location) }
    }

    fn takes_records(&self) -> bool {
        self.phase == Phase::Started && !self.is_off
    }
}

pub(crate) struct Shared {
    pub(crate) disk: Disk,
    pub(crate) pool: Pool,
    pub(crate) state: Mutex<State>,
    /// Wakes the thread that writes.
    work: Condvar,
    /// Signals that a buffer is free, or that the thread that writes has ended.
    progress: Condvar,
    /// Copies of the ring's positions, for callers without the lock.
    head: AtomicU64,
    floor: AtomicU64,
    ring_bytes: u64,
    /// The id that the header had when the file was opened.
    earlier_run_id: u64,
    hash_seed: u64,
}

impl Shared {
    /// The offset of a position in the file.
    pub(crate) fn offset(&self, position: u64) -> u64 {
        HEADER_BYTES + position % self.ring_bytes
    }

    pub(crate) fn seeded_hash(&self, record: &[u8]) -> u64 {
        xxh3_64_with_seed(record, self.hash_seed)
    }

    /// Counts a fault of the disk towards turning off. It releases the lock, because the log may block.
    pub(crate) fn note_error(&self, mut state: MutexGuard<'_, State>, reason: String) {
        if state.is_off {
            return;
        }
        state.last_error = Some(LastError { reason: reason.clone(), at_ns: self.disk.clock.mono_ns() });
        state.errors_in_a_row += 1;
        if state.errors_in_a_row == ERRORS_IN_A_ROW_MAX {
            self.turn_off(&mut state);
            drop(state);
            error!("{}", Trouble::Off(reason));
        }
    }

    fn lacks_buffers(&self, state: &State, bytes: usize) -> bool {
        state.takes_records() && !state.ring.has_room(bytes) && !self.disk.is_stalled()
    }

    fn turn_off(&self, state: &mut State) {
        state.is_off = true;
        self.publish(state);
        self.work.notify_one();
    }

    fn publish(&self, state: &State) {
        self.head.store(state.ring.head, Ordering::Release);
        self.floor.store(if state.is_off { u64::MAX } else { state.ring.floor }, Ordering::Release);
    }
}

/// A ring of records in a file. Dropping it ends its threads, and frees the file for another process.
pub struct Flash {
    pub(crate) shared: Arc<Shared>,
    kept_bytes: u64,
    memory_bytes: u64,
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
        let recent = RecentReads::new(share / TABLE_DIVISOR);
        let ring = Ring::new(prepared.ring_bytes, share - recent.memory_bytes());
        let memory_bytes = (recent.memory_bytes() + ring.memory_bytes()) as u64;
        let state = State {
            phase: Phase::Opened,
            is_off: false,
            ring,
            recent,
            budget: Budget::default(),
            stats: FlashStats {
                size_bytes: options.size_bytes,
                is_direct: disk.is_direct,
                ..FlashStats::default()
            },
            errors_in_a_row: 0,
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
            head: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            ring_bytes: prepared.ring_bytes,
            earlier_run_id: prepared.run_id,
            hash_seed: Rng::from_entropy().next_u64(),
        });
        let writer = Writer { shared: Arc::clone(&shared), run_id: None };
        let builder = thread::Builder::new().name("larder-flash-w".to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || writer.run()).map_err(|error| fail(Problem::Io(error)))?;
        let flash = Self { shared, kept_bytes: prepared.kept_bytes, memory_bytes };
        flash.set_daily_bytes(options.daily_bytes);
        Ok(flash)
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
        let old = Checkpoint::parse(earlier?).filter(|old| old.run_id == shared.earlier_run_id)?;
        let rebase = Rebase { old, ring_bytes: shared.ring_bytes, kept_bytes: self.kept_bytes };
        state.ring.resume(&rebase);
        shared.publish(&state);
        Some(rebase)
    }

    /// Adds a record, without an allocation or a wait for the disk. An equal record that was read recently and is still
    /// young is reused, so the result may lie below earlier ones.
    /// `None`: the record is too long for the free buffers or the budget, or the tier is not started, closed or off.
    pub fn append(&self, record: &[u8], worth: Worth) -> Option<Location> {
        let shared = &self.shared;
        let hash = xxh3_64(record);
        let seeded_hash = shared.seeded_hash(record);
        let bytes = record.len() as u64;
        let now_ns = shared.disk.clock.mono_ns();

        let mut state = shared.state.lock();
        if let Some(recent) = *state.recent.slot(hash)
            && recent.seeded_hash == seeded_hash
            && recent.location.hash == hash
            && u64::from(recent.location.length) == bytes
            && state.takes_records()
            && state.ring.is_young(recent.location)
            && state.check(recent.location).is_ok()
        {
            state.stats.reused_values += 1;
            return Some(recent.location);
        }
        state.budget.refill(now_ns);
        let is_admitted = state.takes_records() && state.budget.admits(bytes, worth);
        let pushed = if is_admitted { state.ring.push(record) } else { None };
        let Some(position) = pushed else {
            state.stats.refused_values += 1;
            return None;
        };
        state.budget.spend(bytes);
        state.stats.spilled_values += 1;
        state.stats.spilled_bytes += bytes;
        shared.publish(&state);
        if state.ring.has_sealed() {
            shared.work.notify_one();
        }
        Some(Location { position, length: bytes as u32, hash })
    }

    /// Whether [`Self::wait_for_buffers`] would wait.
    pub fn lacks_buffers(&self, bytes: usize) -> bool {
        self.shared.lacks_buffers(&self.shared.state.lock(), bytes)
    }

    /// Waits until so many bytes fit into the buffers, or as many as they hold. It returns early if the tier takes no
    /// records, or if the disk is stalled.
    pub fn wait_for_buffers(&self, bytes: usize) {
        let mut state = self.shared.state.lock();
        while self.shared.lacks_buffers(&state, bytes) {
            self.shared.progress.wait_for(&mut state, STALL_POLL);
        }
    }

    /// The position of the next record, unless that has to start a new lap.
    pub fn head(&self) -> u64 {
        self.shared.head.load(Ordering::Acquire)
    }

    /// Records that begin below this position are to be forgotten. It stays 1/64 to 1/32 of the ring ahead of the writes,
    /// and such records are readable until these reach them. It is `u64::MAX` once the tier is off.
    pub fn floor(&self) -> u64 {
        self.shared.floor.load(Ordering::Acquire)
    }

    /// Raises the floor early: by 1/32 of its distance from the head, at least by 1, and at most to the head.
    pub fn raise_floor(&self) {
        let mut state = self.shared.state.lock();
        state.ring.raise_floor();
        self.shared.publish(&state);
    }

    /// Starts to read a record, and never waits for the disk. The waker is called only if the result is not ready at once.
    pub fn start_read(&self, location: Location, waker: Waker) -> PendingRead {
        PendingRead::start(&self.shared, location, waker)
    }

    /// Reads a record, and waits for it.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn read(&self, location: Location) -> Result<Vec<u8>, ReadError> {
        self.start_read(location, Waker::noop().clone()).wait()
    }

    /// Whether the tier is on, and the record was neither overwritten nor lost in a failed write.
    pub fn is_readable(&self, location: Location) -> bool {
        self.shared.state.lock().check(location).is_ok()
    }

    /// Stops taking records, writes and syncs the buffers, and returns the checkpoint for [`Self::start`]. Reads go on.
    /// The checkpoint does not list failed writes, so a snapshot should have only records that are readable afterwards.
    ///
    /// # Errors
    /// The tier is off, the sync has failed, or the disk is stalled. After a stall, another call may succeed.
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

    /// The memory of the buffers and of the table of recent reads. It never changes.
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
            Some(last) if state.is_off => Some(Trouble::Off(last.reason.clone())),
            _ if self.shared.disk.is_stalled() => Some(Trouble::Slow),
            Some(last) if now_ns < last.at_ns + FAILING_NS => Some(Trouble::Failing(last.reason.clone())),
            _ => None,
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
        self.shared.turn_off(&mut state);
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
        out.debug_struct("Flash")
            .field("head", &self.head())
            .field("floor", &self.floor())
            .finish_non_exhaustive()
    }
}

/// The thread that writes. It ends when the tier is closed or off.
struct Writer {
    shared: Arc<Shared>,
    /// The id of this run, once the header has it.
    run_id: Option<u64>,
}

impl Writer {
    fn run(mut self) {
        while let Some(buffer) = self.next_buffer() {
            let result = self.write(&buffer);
            let bytes = buffer.padded().len() as u64;
            let mut state = self.shared.state.lock();
            state.ring.end_write(buffer, result.is_ok());
            self.shared.progress.notify_all();
            match result {
                Ok(()) => {
                    state.errors_in_a_row = 0;
                    state.stats.written_bytes += bytes;
                }
                Err(error) => self.note_error(state, &error),
            }
        }
        let is_off = self.shared.state.lock().is_off;
        if !is_off {
            self.leave_checkpoint();
        }
        self.shared.state.lock().has_writer = false;
        self.shared.progress.notify_all();
    }

    fn next_buffer(&self) -> Option<Buffer> {
        let mut state = self.shared.state.lock();
        while !state.is_off && state.phase != Phase::Closed && !state.ring.has_sealed() {
            self.shared.work.wait(&mut state);
        }
        if state.is_off { None } else { state.ring.begin_write() }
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
            self.note_error(state, &error);
            return;
        }
        state.checkpoint = Some(Checkpoint {
            run_id: self.run_id.unwrap_or(self.shared.earlier_run_id),
            ring_bytes: self.shared.ring_bytes,
            floor: state.ring.floor,
            head: state.ring.head.next_multiple_of(BLOCK_BYTES as u64),
        });
    }

    fn note_error(&self, mut state: MutexGuard<'_, State>, error: &io::Error) {
        state.stats.write_errors += 1;
        self.shared.note_error(state, format!("write: {error}"));
    }
}
