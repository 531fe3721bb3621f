//! The server's threads: their failures, and the wait for their end.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tracing::error;

use larder_base::lock::Mutex;
use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_hub::memory::allocator;

/// Time between two looks at threads that should end.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Threads of a server, including those that they start.
pub struct Threads {
    hub: Arc<Hub>,
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// No thread is running.
    pub fn new(hub: Arc<Hub>) -> Self {
        Self {
            hub,
            handles: Mutex::new(Vec::new()),
        }
    }

    /// Starts a thread. If `run` fails, the server shuts down.
    pub fn spawn(
        &self,
        name: String,
        run: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let hub = Arc::clone(&self.hub);
        let thread = thread::Builder::new().name(name.clone()).spawn(move || {
            allocator::use_arena_of_values();
            if let Err(error) = run() {
                error!("thread {name}: {error}");
                hub.shutdown_signal
                    .request(ShutdownMode::Immediate, format!("error in thread {name}"));
            }
        })?;
        let mut handles = self.handles.lock();
        handles.retain(|handle| !handle.is_finished());
        handles.push(thread);
        Ok(())
    }

    /// Whether [`Self::join`] has nothing to wait for.
    pub fn is_empty(&self) -> bool {
        self.handles.lock().is_empty()
    }

    /// Waits until all threads have ended, at most for `limit`. Returns the names of the others,
    /// which run on detached.
    pub(crate) fn join_within(&self, limit: Duration) -> Vec<String> {
        // The pauses are counted, so a suspended process does not use up the time.
        let mut left = limit;
        while !left.is_zero() && !self.handles.lock().iter().all(JoinHandle::is_finished) {
            thread::sleep(POLL_INTERVAL);
            left = left.saturating_sub(POLL_INTERVAL);
        }
        let handles = std::mem::take(&mut *self.handles.lock());
        let running = handles.iter().filter(|handle| !handle.is_finished());
        running
            .map(|handle| handle.thread().name().unwrap_or_default().to_owned())
            .collect()
    }

    /// Waits until all threads have ended.
    pub fn join(&self) {
        loop {
            // The threads may start others in the meantime, so the lock is not held while waiting.
            let Some(thread) = self.handles.lock().pop() else {
                return;
            };
            // A panic was already reported by its thread.
            drop(thread.join());
        }
    }
}
