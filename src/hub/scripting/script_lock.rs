//! The script lock: the right of one script at a time to write, to wait for a shard, and to run for
//! long.
//!
//! A script locks the shards of undeclared keys when it first uses them, in any order. Two scripts
//! could so wait for each other, and after its first write neither can restart. Therefore only the
//! holder of the script lock ever waits. All other scripts are read-only and short, and they
//! restart if they meet a reserved shard. Other commands do not need it.
//!
//! The script lock comes before the shards in the order of locks.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::Hub;
use larder_base::lock::{Mutex, MutexGuard};
use larder_base::wait::WakeEvent;

/// Longest time for which a thread waits for the script lock. The holder may be within one slow
/// command, and so cannot tell that it runs for long.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// The script lock, and whether it is worth waiting for.
#[derive(Default)]
pub struct ScriptLock {
    mutex: Mutex<()>,
    /// The holder takes long, so other requests are retried later, and their threads do not wait.
    is_long: AtomicBool,
    heap_bytes: AtomicUsize,
}

impl ScriptLock {
    /// Records the heap of the holder for the ledger. Other scripts are short, and their
    /// interpreters report after the run.
    #[inline]
    pub fn report_heap(&self, bytes: usize) {
        self.heap_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The last reported heap of the present holder, or 0.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes.load(Ordering::Relaxed)
    }

    /// Tells other threads not to wait for the present holder.
    pub fn mark_long(&self) {
        self.is_long.store(true, Ordering::Relaxed);
    }
}

/// Holds the script lock until it is dropped.
pub struct ScriptLockGuard<'a> {
    hub: &'a Hub,
    guard: Option<MutexGuard<'a, ()>>,
}

impl<'a> ScriptLockGuard<'a> {
    /// Takes the script lock if it is free. The caller may hold shard locks.
    #[inline]
    pub fn try_take(hub: &'a Hub) -> Option<Self> {
        let guard = hub.scripting.script_lock.mutex.try_lock()?;
        Some(Self {
            hub,
            guard: Some(guard),
        })
    }

    /// Waits for the script lock while short scripts have it. No shard may be locked.
    ///
    /// After `None`, the request must be retried. The release of the script lock wakes its client.
    pub fn wait(hub: &'a Hub) -> Option<Self> {
        let script_lock = &hub.scripting.script_lock;
        if script_lock.is_long.load(Ordering::Relaxed) {
            return Self::try_take(hub);
        }
        let Some(guard) = script_lock.mutex.try_lock_for(WAIT_MAX) else {
            script_lock.mark_long();
            return None;
        };
        Some(Self {
            hub,
            guard: Some(guard),
        })
    }
}

impl Drop for ScriptLockGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.hub.scripting.script_lock.report_heap(0);
        let is_long = &self.hub.scripting.script_lock.is_long;
        if is_long.load(Ordering::Relaxed) {
            is_long.store(false, Ordering::Relaxed);
            // The clients must find the script lock free.
            drop(self.guard.take());
            self.hub.clients.sleepers.wake(WakeEvent::ScriptEnded);
        }
    }
}
