//! Reads: from the buffers at once, or from the disk by a pool of threads.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::thread;

use bytes::Bytes;
use larder_base::lock::{Condvar, Mutex};

use crate::disk::READERS_MAX;
use crate::ring::Location;
use crate::tier::{STACK_BYTES, STALL_POLL, Shared};

/// The reason why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The ring has overwritten the record. This is no fault.
    #[error("the flash tier has overwritten the value")]
    Dropped,
    /// The bytes have another hash, or the location is invalid.
    #[error("the value is damaged on the flash disk")]
    Damaged,
    /// The read has failed.
    #[error("the flash disk has an I/O error")]
    Io,
    /// The disk is stalled. The record may be readable later.
    #[error("the flash disk does not answer")]
    TimedOut,
}

type Outcome = Result<Bytes, ReadError>;

struct Request {
    location: Location,
    outcome: Mutex<Option<Outcome>>,
    finished: Condvar,
}

/// A read that has started. Dropping its last clone cancels the read.
#[derive(Clone)]
pub struct PendingRead {
    shared: Arc<Shared>,
    request: Arc<Request>,
}

impl PendingRead {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        location: Location,
        earlier_reads: usize,
        waker: &Waker,
    ) -> Self {
        let mut state = shared.state.lock();
        let outcome = match state.ring.check(location) {
            Err(error) => Some(Err(error)),
            Ok(()) if location.position >= state.ring.written() && !shared.bypasses_buffers => {
                state.stats.buffer_reads += 1;
                Some(verify(shared, location, state.ring.buffered_tail(location)))
            }
            Ok(()) => shared.disk.are_reads_stalled().then_some(Err(ReadError::TimedOut)),
        };
        drop(state);
        let needs_disk = outcome.is_none();
        let request = Arc::new(Request { location, outcome: Mutex::new(outcome), finished: Condvar::new() });
        if needs_disk {
            enqueue(shared, &request, earlier_reads, waker);
        }
        Self { shared: Arc::clone(shared), request }
    }

    /// The record that is read.
    pub fn location(&self) -> Location {
        self.request.location
    }

    /// Whether [`Self::wait`] returns at once. A timeout calls no waker, so the caller must also ask from time to time.
    pub fn is_done(&self) -> bool {
        let mut outcome = self.request.outcome.lock();
        self.notice_timeout(&mut outcome);
        outcome.is_some()
    }

    /// Waits for the record.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn wait(&self) -> Result<Bytes, ReadError> {
        let mut outcome = self.request.outcome.lock();
        loop {
            self.notice_timeout(&mut outcome);
            if let Some(outcome) = outcome.clone() {
                return outcome;
            }
            self.request.finished.wait_for(&mut outcome, STALL_POLL);
        }
    }

    fn notice_timeout(&self, outcome: &mut Option<Outcome>) {
        if outcome.is_none() && self.shared.disk.are_reads_stalled() {
            *outcome = Some(Err(ReadError::TimedOut));
        }
    }
}

impl fmt::Debug for PendingRead {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PendingRead").field("location", &self.location()).finish_non_exhaustive()
    }
}

/// The threads that read, and their work.
#[derive(Default)]
pub(crate) struct Pool {
    queue: Mutex<Queue>,
    changed: Condvar,
}

struct Job {
    request: Weak<Request>,
    waker: Waker,
}

/// Callers take turns: the n-th read of each one is in the n-th round from its arrival.
#[derive(Default)]
struct Queue {
    /// One for each [`PendingRead`], by round and arrival. Those of dropped ones are skipped, and a stalled disk gets no more.
    jobs: BTreeMap<(usize, u64), Job>,
    round: usize,
    arrivals: u64,
    threads: usize,
    idle_threads: usize,
    is_stopped: bool,
}

impl Pool {
    /// The threads end when the queue is empty.
    pub(crate) fn stop(&self) {
        self.queue.lock().is_stopped = true;
        self.changed.notify_all();
    }

    fn next(&self) -> Option<Job> {
        let mut queue = self.queue.lock();
        while queue.jobs.is_empty() && !queue.is_stopped {
            queue.idle_threads += 1;
            self.changed.wait(&mut queue);
            queue.idle_threads -= 1;
        }
        let ((round, _), job) = queue.jobs.pop_first()?;
        queue.round = round;
        Some(job)
    }
}

fn enqueue(shared: &Arc<Shared>, request: &Arc<Request>, earlier_reads: usize, waker: &Waker) {
    let mut queue = shared.pool.queue.lock();
    if queue.jobs.len() >= queue.idle_threads && queue.threads < READERS_MAX {
        let reader = queue.threads;
        let own = Arc::clone(shared);
        let builder = thread::Builder::new().name(format!("larder-flash-{reader}")).stack_size(STACK_BYTES);
        if builder.spawn(move || serve(&own, reader)).is_ok() {
            queue.threads += 1;
        }
    }
    if queue.threads == 0 {
        *request.outcome.lock() = Some(Err(ReadError::Io));
        return;
    }
    queue.arrivals += 1;
    let place = (queue.round + 1 + earlier_reads, queue.arrivals);
    queue.jobs.insert(place, Job { request: Arc::downgrade(request), waker: waker.clone() });
    drop(queue);
    shared.pool.changed.notify_one();
}

fn serve(shared: &Shared, reader: usize) {
    while let Some(Job { request, waker }) = shared.pool.next() {
        if let Some(request) = request.upgrade().filter(|request| request.outcome.lock().is_none()) {
            let outcome = read_from_disk(shared, reader, request.location);
            request.outcome.lock().get_or_insert(outcome);
            request.finished.notify_one();
        }
        waker.wake();
    }
}

fn read_from_disk(shared: &Shared, reader: usize, location: Location) -> Outcome {
    if shared.bypasses_buffers {
        shared.write_up_to(location.end());
    }
    let tail = shared.state.lock().ring.buffered_tail(location);
    let length = location.length as usize - tail.len();
    let started_ns = shared.disk.clock.mono_ns();
    let read = shared.disk.read(reader, shared.offset(location.position), length, &tail);
    let duration_ns = shared.disk.clock.mono_ns().saturating_sub(started_ns);
    let verified = read.map(|record| verify(shared, location, record));

    let mut state = shared.state.lock();
    state.stats.count_read(duration_ns);
    let (error, reason) = match verified {
        Ok(Ok(record)) => return Ok(record),
        Ok(Err(error)) => (error, "a value is damaged".to_owned()),
        Err(error) => (ReadError::Io, format!("read: {error}")),
    };
    // A write may have replaced the record during the read, which is no fault.
    state.ring.check(location)?;
    state.stats.read_errors += 1;
    shared.note_error(&mut state, reason);
    Err(error)
}

fn verify(shared: &Shared, location: Location, record: Vec<u8>) -> Outcome {
    if shared.hash(&record) == location.hash { Ok(record.into()) } else { Err(ReadError::Damaged) }
}
