//! Shutdown signal: a command, a signal or an error requests a shutdown, and the tasks that perform
//! it wait here.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use larder_base::clock::BootTime;
use larder_base::lock::Mutex;
use larder_config::Config;

/// Mode of a shutdown. Later variants are faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownMode {
    /// Pauses writes and saves the keys. The shutdown goes on only if that succeeds.
    Saving,
    /// Finishes the current requests, within `shutdown-timeout`.
    Graceful,
    /// Closes all connections immediately.
    Immediate,
}

/// Levels of the signal, which only an abort lowers.
const NONE: u8 = 0;
const SAVING: u8 = 1;
const GRACEFUL: u8 = 2;
const IRREVOCABLE: u8 = 3;
const IMMEDIATE: u8 = 4;

/// The requested shutdown, if any.
#[derive(Debug, Default)]
pub struct ShutdownSignal {
    level: AtomicU8,
    /// Source of the request, for the log.
    source: Mutex<String>,
    /// See [`Self::fail`].
    failure: Mutex<Option<String>>,
    changed: Notify,
    /// Boot time at which the hand-over of this node's slots began or last made progress.
    progress_ns: AtomicU64,
    /// The most bytes that one copy of slots has sent, since the hand-over last cleared this. It
    /// grows during the copy of a large slot, but not if that copy fails again and again.
    pub longest_copy_bytes: AtomicU64,
}

impl ShutdownSignal {
    /// Requests a shutdown. A repeated request can only make it faster. `source` is for the log: a
    /// signal, a client or an error.
    pub fn request(&self, mode: ShutdownMode, source: impl Into<String>) {
        if self.requested().is_none() {
            *self.source.lock() = source.into();
        }
        let level = match mode {
            ShutdownMode::Saving => SAVING,
            ShutdownMode::Graceful => GRACEFUL,
            ShutdownMode::Immediate => IMMEDIATE,
        };
        self.level.fetch_max(level, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Requests an immediate shutdown, after which the process exits with this error.
    pub fn fail(&self, reason: String) {
        *self.failure.lock() = Some(reason);
        self.request(ShutdownMode::Immediate, "error");
    }

    /// Records that the hand-over of this node's slots begins or makes progress.
    pub fn record_progress(&self, now: BootTime) {
        self.progress_ns.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Time of the last [`Self::record_progress`]; zero before the first.
    pub fn last_progress(&self) -> BootTime {
        BootTime::from_nanos(self.progress_ns.load(Ordering::Relaxed))
    }

    /// Time at which the hand-over is given up, unless it makes progress before.
    pub fn drain_deadline(&self, config: &Config) -> BootTime {
        self.last_progress() + Duration::from_secs(config.cluster_drain_timeout)
    }

    /// The reason given to [`Self::fail`].
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Aborts a shutdown. False if none is requested, or if it can no longer be aborted.
    pub fn abort(&self) -> bool {
        self.change_level(|level| matches!(level, SAVING | GRACEFUL).then_some(NONE))
    }

    /// Makes the shutdown irrevocable, without making it faster. False if it was aborted before.
    pub fn forbid_abort(&self) -> bool {
        self.raise(IRREVOCABLE)
    }

    /// Makes the shutdown irrevocable and immediate. False if it was aborted before.
    pub fn commit(&self) -> bool {
        self.raise(IMMEDIATE)
    }

    fn raise(&self, least: u8) -> bool {
        self.change_level(|level| (level != NONE).then_some(level.max(least)))
    }

    /// Replaces the level, unless `change` returns `None`. Returns whether it has done so.
    fn change_level(&self, change: impl Fn(u8) -> Option<u8>) -> bool {
        let result = self
            .level
            .try_update(Ordering::AcqRel, Ordering::Acquire, change);
        self.changed.notify_waiters();
        result.is_ok()
    }

    /// The mode of the requested shutdown.
    pub fn requested(&self) -> Option<ShutdownMode> {
        match self.level.load(Ordering::Acquire) {
            NONE => None,
            SAVING => Some(ShutdownMode::Saving),
            GRACEFUL | IRREVOCABLE => Some(ShutdownMode::Graceful),
            _ => Some(ShutdownMode::Immediate),
        }
    }

    /// Whether the shutdown waits for its snapshot, so that the server may yet go on serving.
    pub fn is_saving(&self) -> bool {
        self.requested() == Some(ShutdownMode::Saving)
    }

    /// Whether a shutdown is requested that no longer depends on a snapshot.
    pub fn is_closing(&self) -> bool {
        self.requested() >= Some(ShutdownMode::Graceful)
    }

    /// The source of the last request.
    pub fn source(&self) -> String {
        self.source.lock().clone()
    }

    /// Waits for a request that is at least as fast as `least`.
    pub async fn wait_requested(&self, least: ShutdownMode) {
        self.wait_until(|mode| mode >= Some(least)).await;
    }

    /// Waits until no shutdown is requested.
    pub async fn wait_aborted(&self) {
        self.wait_until(|mode| mode.is_none()).await;
    }

    async fn wait_until(&self, is_awaited: impl Fn(Option<ShutdownMode>) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_awaited(self.requested()) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ShutdownMode, ShutdownSignal};

    #[test]
    fn a_repeated_request_is_never_slower() {
        let orders = ShutdownSignal::default();
        assert_eq!(orders.requested(), None);
        orders.request(ShutdownMode::Immediate, "SIGTERM");
        orders.request(ShutdownMode::Graceful, "SIGINT");
        assert_eq!(orders.requested(), Some(ShutdownMode::Immediate));
        assert_eq!(orders.source(), "SIGTERM");
    }

    #[test]
    fn a_shutdown_can_be_aborted_until_it_is_committed() {
        let orders = ShutdownSignal::default();
        assert!(!orders.abort() && !orders.commit());
        orders.request(ShutdownMode::Graceful, "SIGINT");
        assert!(orders.abort());
        assert_eq!(orders.requested(), None);
        orders.request(ShutdownMode::Graceful, "SIGINT");
        assert!(orders.commit() && !orders.abort());
        assert_eq!(orders.requested(), Some(ShutdownMode::Immediate));
    }
}
