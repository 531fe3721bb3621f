//! The turn: the right of one script at a time to write, to wait for a shard, and to run for long.
//!
//! A script locks the shards of undeclared keys when it first uses them, in any order. Two scripts could so wait for each
//! other, and after its first write neither can restart. Therefore only the holder of the turn ever waits. All other
//! scripts are read-only and short, and they restart if they meet a reserved shard. Plain commands need no turn.
//!
//! The turn comes before the shards in the order of locks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::Hub;
use larder_base::lock::{Mutex, MutexGuard};

/// Longest time for which a thread waits for the turn. The holder may be within one slow command, and so cannot tell
/// that it runs for long.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// The state of the turn.
#[derive(Default)]
pub struct TurnLock {
    lock: Mutex<()>,
    /// The holder takes long, so other requests are retried later, and their threads do not wait.
    is_long: AtomicBool,
}

impl TurnLock {
    /// Tells other threads not to wait for the present holder.
    pub fn mark_long(&self) {
        self.is_long.store(true, Ordering::Relaxed);
    }
}

/// The turn, which ends with this value.
pub struct Turn<'a> {
    hub: &'a Hub,
    guard: Option<MutexGuard<'a, ()>>,
}

impl<'a> Turn<'a> {
    /// Takes the turn if it is free. The caller may hold shard locks.
    #[inline]
    pub fn try_take(hub: &'a Hub) -> Option<Self> {
        let guard = hub.scripting.turn.lock.try_lock()?;
        Some(Self { hub, guard: Some(guard) })
    }

    /// Waits for the turn while short scripts have it. No shard may be locked.
    ///
    /// After `None`, the request must be retried. The end of the turn wakes its client.
    pub fn wait(hub: &'a Hub) -> Option<Self> {
        let turn = &hub.scripting.turn;
        if turn.is_long.load(Ordering::Relaxed) {
            return Self::try_take(hub);
        }
        let Some(guard) = turn.lock.try_lock_for(WAIT_MAX) else {
            turn.mark_long();
            return None;
        };
        Some(Self { hub, guard: Some(guard) })
    }
}

impl Drop for Turn<'_> {
    #[inline]
    fn drop(&mut self) {
        let is_long = &self.hub.scripting.turn.is_long;
        if is_long.load(Ordering::Relaxed) {
            is_long.store(false, Ordering::Relaxed);
            // The clients must find the turn free.
            drop(self.guard.take());
            self.hub.cluster.wake_waiting_clients();
        }
    }
}
