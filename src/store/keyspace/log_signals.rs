//! Tells the readers of the replication logs which shards have changes.
//!
//! Each shard has one reader. Each reader has a signal of its own, so writes to the shards of
//! different readers share no cache line here.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;

use crate::shard_set::{AtomicShardSet, ShardSet};
use larder_base::limits::SENDERS_MAX;
use larder_base::lock::Mutex;

/// The signals of all readers.
#[derive(Debug)]
pub struct LogSignals {
    signals: Box<[LogSignal; SENDERS_MAX]>,
    readers: AtomicUsize,
}

/// The signal of one reader.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct LogSignal {
    /// Shards with changes that the reader has not taken.
    changed: AtomicShardSet,
    /// The reader has been woken for these changes.
    is_announced: AtomicBool,
    /// Somebody waits until the replicas have these changes.
    is_urgent: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Default for LogSignals {
    /// The signal of one reader for all shards.
    fn default() -> Self {
        Self {
            signals: Box::default(),
            readers: AtomicUsize::new(1),
        }
    }
}

impl LogSignals {
    /// Divides the shards among 1 to [`SENDERS_MAX`] readers. Call it before any log begins.
    pub fn set_readers(&self, readers: usize) {
        debug_assert!((1..=SENDERS_MAX).contains(&readers));
        self.readers.store(readers, Ordering::Relaxed);
    }

    /// The number of the reader of a shard, from 0.
    #[inline]
    pub fn reader_of(&self, shard: usize) -> usize {
        shard % self.readers.load(Ordering::Relaxed)
    }

    /// The signal of the reader with this number.
    #[inline]
    pub fn of_reader(&self, reader: usize) -> &LogSignal {
        &self.signals[reader]
    }

    /// Reports that the open changeset of a locked shard has changes.
    #[inline]
    pub(super) fn announce(&self, shard: usize) {
        let signal = self.of_reader(self.reader_of(shard));
        // If the shard is in the set, the reader that takes it has yet to lock the shard.
        if signal.changed.insert(shard) && !signal.is_announced.swap(true, Ordering::AcqRel) {
            signal.wake();
        }
    }

    /// Asks for the changes of a shard to be sent at once, because somebody waits for them.
    pub fn hurry(&self, shard: usize) {
        let signal = self.of_reader(self.reader_of(shard));
        // Changes that the reader has taken are on their way already.
        if signal.changed.contains(shard) && !signal.is_urgent.swap(true, Ordering::AcqRel) {
            signal.wake();
        }
    }
}

impl LogSignal {
    /// Names the reader's task. It is woken by the first change after [`Self::take_changed`], and
    /// when the changes become urgent.
    pub fn register(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Wakes the reader's task, if it has one.
    pub fn wake(&self) {
        if let Some(waker) = &*self.waker.lock() {
            waker.wake_by_ref();
        }
    }

    /// Whether there are changes since the last call of [`Self::take_changed`].
    pub fn has_changes(&self) -> bool {
        self.is_announced.load(Ordering::Acquire)
    }

    /// Whether somebody waits for these changes.
    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Ordering::Acquire)
    }

    /// Takes the shards whose logs have new changes.
    pub fn take_changed(&self) -> ShardSet {
        // The flags are cleared first. A change that the result lacks then sets them again.
        self.is_urgent.swap(false, Ordering::AcqRel);
        self.is_announced.swap(false, Ordering::AcqRel);
        self.changed.take(ShardSet::ALL)
    }
}
