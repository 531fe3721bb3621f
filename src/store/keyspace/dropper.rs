//! The thread that frees large values and flushed databases, so that no command waits for that.
//!
//! Their memory has left the ledger, but is still resident. So a large write that needs this memory
//! waits for the thread: on a busy machine, it may not run for a long time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::mpsc::{SyncSender, sync_channel};

use crate::db::Db;
use crate::memory::object::Object;
use crate::value::Value;

/// Larger values are dropped by the thread, not by the command that removes them.
const BACKGROUND_DROP_BYTES: usize = 1024 * 1024;
/// Databases and objects that may wait for the thread.
const QUEUE_MAX: usize = 1024;

/// The handle of the thread; see the module.
#[derive(Debug)]
pub struct Dropper {
    queue: SyncSender<Box<dyn Send>>,
    pending: Arc<Pending>,
}

/// The databases and objects that are not freed yet.
#[derive(Debug, Default)]
struct Pending {
    values: AtomicUsize,
    bytes: AtomicUsize,
}

/// Counts a value as pending until it is dropped.
struct PendingGuard {
    pending: Arc<Pending>,
    bytes: usize,
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.pending.values.fetch_sub(1, Relaxed);
        self.pending.bytes.fetch_sub(self.bytes, Release);
    }
}

impl Dropper {
    pub(super) fn spawn() -> Self {
        let (queue, receiver) = sync_channel::<Box<dyn Send>>(QUEUE_MAX);
        let spawned = std::thread::Builder::new()
            .name("larder-drop".into())
            .spawn(move || {
                for value in receiver {
                    drop(value);
                }
            });
        // If the thread cannot start, the receiver is gone, and callers drop values themselves.
        drop(spawned);

        Self {
            queue,
            pending: Arc::default(),
        }
    }

    /// The number of databases and large values that are not freed yet.
    pub fn pending(&self) -> usize {
        self.pending.values.load(Relaxed)
    }

    /// Hands a removed database to the thread.
    pub fn drop_db(&self, db: Box<Db>) {
        let bytes = db.used_bytes();
        self.drop_later(db, bytes);
    }

    /// Drops a removed value, on the thread if it is large.
    pub(crate) fn drop_object(&self, object: Object) {
        // Writes can evict large strings faster than a busy machine runs that thread, and one
        // allocation is freed quickly.
        let is_urgent = matches!(object.value, Value::Str(_)) && self.pending() > 0;
        let bytes = object.heap_bytes();
        if bytes > BACKGROUND_DROP_BYTES && !is_urgent {
            self.drop_later(object, bytes);
        }
    }

    fn drop_later(&self, value: impl Send + 'static, bytes: usize) {
        self.pending.values.fetch_add(1, Relaxed);
        self.pending.bytes.fetch_add(bytes, Relaxed);
        let guard = PendingGuard {
            pending: Arc::clone(&self.pending),
            bytes,
        };

        // A tuple drops its fields in order. If the queue is full, the calling thread does that.
        drop(self.queue.try_send(Box::new((value, guard))));
    }

    /// Waits until the pending values are freed, unless they take more than `bytes_max`. The thread
    /// takes no lock of a shard, so the caller may hold some.
    pub fn wait(&self, bytes_max: usize) {
        if !(1..=bytes_max).contains(&self.pending.bytes.load(Acquire)) {
            return;
        }

        // The wait ends when the thread drops the sender, behind all earlier values.
        let (sender, receiver) = sync_channel::<()>(0);
        drop(self.queue.send(Box::new(sender)));
        let _ = receiver.recv();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::Dropper;

    /// A value whose drop lasts until the test lets it end.
    struct Slow(Receiver<()>);

    impl Drop for Slow {
        fn drop(&mut self) {
            let _ = self.0.recv();
        }
    }

    #[test]
    fn a_writer_waits_only_for_drops_in_proportion_to_its_size() {
        let dropper = Dropper::spawn();
        let (release, released) = channel();
        dropper.drop_later(Slow(released), 1000);
        dropper.wait(999);
        assert_eq!(dropper.pending(), 1);

        drop(release);
        dropper.wait(1000);
        assert_eq!(dropper.pending(), 0);
    }
}
