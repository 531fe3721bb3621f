//! Tells the workers which replication logs have changes.
//!
//! The shards are divided into *shares*. Each share has a signal of its own, so writes to different
//! shares have no cache line in common here.
//!
//! One worker at a time serves a share. An idle share goes to the next worker that writes to it, so
//! that a lone write wakes no other worker.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::task::Waker;

use crate::shard_set::{AtomicShardSet, ShardSet};
use larder_base::limits::SENDERS_MAX;
use larder_base::lock::Mutex;

const _: () = assert!(SENDERS_MAX <= u32::BITS as usize);

thread_local! {
    /// The number of the worker that this thread is, if it serves shares.
    static WORKER: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The signals of all shares. As many workers serve them as there are shares.
#[derive(Debug)]
pub struct LogSignals {
    signals: Box<[LogSignal; SENDERS_MAX]>,
    workers: Box<[Worker; SENDERS_MAX]>,
    shares: AtomicUsize,
}

/// The signal of one share.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct LogSignal {
    /// Shards with changes that no worker has taken.
    changed: AtomicShardSet,
    /// A worker has been woken for these changes.
    is_announced: AtomicBool,
    /// Somebody waits until the replicas have these changes.
    is_urgent: AtomicBool,
    /// The number of the worker that serves the share.
    worker: AtomicUsize,
    is_idle: AtomicBool,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Worker {
    /// One bit for each share that needs a turn.
    due: AtomicU32,
    waker: Mutex<Option<Waker>>,
}

impl Default for LogSignals {
    /// The signal of one share with all shards.
    fn default() -> Self {
        Self {
            signals: Box::default(),
            workers: Box::default(),
            shares: AtomicUsize::new(1),
        }
    }
}

impl LogSignals {
    /// Divides the shards into 1 to [`SENDERS_MAX`] shares. Call it before any log begins.
    pub fn set_shares(&self, shares: usize) {
        debug_assert!((1..=SENDERS_MAX).contains(&shares));
        self.shares.store(shares, Ordering::Relaxed);
        for share in 0..shares {
            self.send_home(share);
        }
    }

    /// The number of the share of a shard, from 0.
    #[inline]
    pub fn share_of(&self, shard: usize) -> usize {
        shard % self.shares.load(Ordering::Relaxed)
    }

    /// The signal of the share with this number.
    #[inline]
    pub fn of_share(&self, share: usize) -> &LogSignal {
        &self.signals[share]
    }

    /// Reports that the open changeset of a locked shard has changes.
    #[inline]
    pub(super) fn announce(&self, shard: usize) {
        let share = self.share_of(shard);
        let signal = self.of_share(share);
        // If the shard is in the set, the worker that takes it has yet to lock the shard.
        if signal.changed.insert(shard) && !signal.is_announced.swap(true, Ordering::AcqRel) {
            self.wake_for_changes(share);
        }
    }

    #[inline(never)]
    fn wake_for_changes(&self, share: usize) {
        let signal = self.of_share(share);
        // Tests run several nodes on one thread, so the number may be that of another node's worker.
        if let Some(worker) = WORKER.get()
            && worker < self.shares.load(Ordering::Relaxed)
            && match *MODE {
                0 => false,
                1 => signal.is_idle.load(Ordering::Relaxed),
                _ => true,
            }
        {
            signal.worker.store(worker, Ordering::Relaxed);
        }
        self.wake(share);
    }

    /// Asks for the changes of a shard to be sent at once, because somebody waits for them.
    pub fn hurry(&self, shard: usize) {
        let share = self.share_of(shard);
        let signal = self.of_share(share);
        // Changes that a worker has taken are on their way already.
        if signal.changed.contains(shard) && !signal.is_urgent.swap(true, Ordering::AcqRel) {
            self.wake(share);
        }
    }

    /// Asks the worker of a share for a turn.
    pub fn wake(&self, share: usize) {
        let worker = &self.workers[self.signals[share].worker.load(Ordering::Relaxed)];
        if worker.due.fetch_or(1 << share, Ordering::AcqRel) == 0
            && let Some(waker) = &*worker.waker.lock()
        {
            waker.wake_by_ref();
        }
    }

    /// Gives a share back to the worker with its number, from its next turn on.
    pub fn send_home(&self, share: usize) {
        self.signals[share].worker.store(share, Ordering::Relaxed);
    }

    /// Makes the calling thread a worker that serves shares, in the task of `waker`. The task must
    /// then call [`Self::take_due`].
    pub fn register(&self, worker: usize, waker: &Waker) {
        WORKER.set(Some(worker));
        *self.workers[worker].waker.lock() = Some(waker.clone());

        // An earlier thread of this worker may have left any share in the middle of its work.
        for share in 0..self.shares.load(Ordering::Relaxed) {
            self.wake(share);
        }
    }

    /// Takes the numbers of the shares that ask a worker for a turn.
    pub fn take_due(&self, worker: usize) -> impl Iterator<Item = usize> + use<> {
        let due = self.workers[worker].due.swap(0, Ordering::AcqRel);
        (0..SENDERS_MAX).filter(move |share| due >> share & 1 != 0)
    }
}

static MODE: std::sync::LazyLock<u8> =
    std::sync::LazyLock::new(|| std::env::var("XMODE").map_or(1, |v| v.parse().unwrap_or(1)));

impl LogSignal {
    /// Whether there are changes since the last call of [`Self::take_changed`].
    pub fn has_changes(&self) -> bool {
        self.is_announced.load(Ordering::Acquire)
    }

    /// Whether somebody waits for these changes.
    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Ordering::Acquire)
    }

    /// Takes the shards whose logs have new changes. The next change wakes a worker again.
    pub fn take_changed(&self) -> ShardSet {
        // The flags are cleared first. A change that the result lacks then sets them again.
        self.is_urgent.swap(false, Ordering::AcqRel);
        self.is_announced.swap(false, Ordering::AcqRel);
        self.changed.take(ShardSet::ALL)
    }

    /// Sets whether the share waits for nothing, so that another worker may take it.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
    }
}
