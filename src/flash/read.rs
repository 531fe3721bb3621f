//! Reads: from the buffers at once, or from the disk by a pool of threads.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::thread;

use larder_base::lock::{Condvar, Mutex};
use xxhash_rust::xxh3::xxh3_64;

use crate::disk::READERS_MAX;
use crate::recent::Recent;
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
    /// The read has failed, or the write of the record had.
    #[error("the flash disk has an I/O error")]
    Io,
    /// The disk is stalled. The record may be readable later.
    #[error("the flash disk does not answer")]
    TimedOut,
    /// The tier has turned off for good.
    #[error("the flash tier is off")]
    Off,
}

type Outcome = Result<Vec<u8>, ReadError>;

struct Request {
    location: Location,
    /// The end of the record, if that was still in a buffer.
    tail: Vec<u8>,
    waker: Waker,
    outcome: Mutex<Option<Outcome>>,
    finished: Condvar,
}

/// A read that has started. Dropping it cancels the read.
pub struct PendingRead {
    shared: Arc<Shared>,
    request: Arc<Request>,
}

impl PendingRead {
    pub(crate) fn start(shared: &Arc<Shared>, location: Location, waker: Waker) -> Self {
        let buffered = {
            let state = shared.state.lock();
            state.check(location).map(|()| state.ring.buffered_tail(location))
        };
        let mut tail = Vec::new();
        let outcome = match buffered {
            Err(error) => Some(Err(error)),
            Ok(record) if record.len() == location.length as usize => {
                shared.state.lock().stats.buffer_reads += 1;
                Some(verify(shared, location, record))
            }
            Ok(_) if shared.disk.is_stalled() => Some(Err(ReadError::TimedOut)),
            Ok(part) => {
                tail = part;
                None
            }
        };
        let needs_disk = outcome.is_none();
        let outcome = Mutex::new(outcome);
        let request = Arc::new(Request { location, tail, waker, outcome, finished: Condvar::new() });
        if needs_disk {
            enqueue(shared, &request);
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
    pub fn wait(self) -> Result<Vec<u8>, ReadError> {
        let mut outcome = self.request.outcome.lock();
        loop {
            self.notice_timeout(&mut outcome);
            if let Some(outcome) = outcome.take() {
                return outcome;
            }
            self.request.finished.wait_for(&mut outcome, STALL_POLL);
        }
    }

    fn notice_timeout(&self, outcome: &mut Option<Outcome>) {
        if outcome.is_none() && self.shared.disk.is_stalled() {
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

#[derive(Default)]
struct Queue {
    /// One for each [`PendingRead`]. Those of dropped ones are skipped, and a stalled disk gets no more.
    requests: VecDeque<Weak<Request>>,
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

    fn next(&self) -> Option<Weak<Request>> {
        let mut queue = self.queue.lock();
        while queue.requests.is_empty() && !queue.is_stopped {
            queue.idle_threads += 1;
            self.changed.wait(&mut queue);
            queue.idle_threads -= 1;
        }
        queue.requests.pop_front()
    }
}

fn enqueue(shared: &Arc<Shared>, request: &Arc<Request>) {
    let mut queue = shared.pool.queue.lock();
    if queue.requests.len() >= queue.idle_threads && queue.threads < READERS_MAX {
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
    queue.requests.push_back(Arc::downgrade(request));
    drop(queue);
    shared.pool.changed.notify_one();
}

fn serve(shared: &Shared, reader: usize) {
    while let Some(queued) = shared.pool.next() {
        let Some(request) = queued.upgrade() else { continue };
        let has_timed_out = request.outcome.lock().is_some();
        if !has_timed_out {
            let outcome = read_from_disk(shared, reader, &request);
            request.outcome.lock().get_or_insert(outcome);
        }
        request.finished.notify_one();
        request.waker.wake_by_ref();
    }
}

fn read_from_disk(shared: &Shared, reader: usize, request: &Request) -> Outcome {
    let location = request.location;
    shared.state.lock().check(location)?;
    let length = location.length as usize - request.tail.len();
    let started_ns = shared.disk.clock.mono_ns();
    let read = shared.disk.read(reader, shared.offset(location.position), length, &request.tail);
    let duration_ns = shared.disk.clock.mono_ns().saturating_sub(started_ns);
    let verified = read.map(|record| verify(shared, location, record));

    let mut state = shared.state.lock();
    state.stats.count_read(duration_ns);
    let (error, reason) = match verified {
        Ok(Ok(record)) => {
            state.errors_in_a_row = 0;
            return Ok(record);
        }
        Ok(Err(error)) => (error, "a value is damaged".to_owned()),
        Err(error) => (ReadError::Io, format!("read: {error}")),
    };
    // A write may have replaced the record during the read, which is no fault.
    state.check(location)?;
    state.stats.read_errors += 1;
    *state.recent.slot(location.hash) = None;
    shared.note_error(state, reason);
    Err(error)
}

/// Checks the hash, and remembers a good record as recently read.
fn verify(shared: &Shared, location: Location, record: Vec<u8>) -> Outcome {
    if xxh3_64(&record) != location.hash {
        return Err(ReadError::Damaged);
    }
    let recent = Recent { location, seeded_hash: shared.seeded_hash(&record) };
    *shared.state.lock().recent.slot(location.hash) = Some(recent);
    Ok(record)
}
