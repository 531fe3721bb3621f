//! Outbox: frames that other threads queue for one client, and its output buffer limit.
//!
//! Any thread adds frames under a short lock; the client's task removes them. Each frame counts in
//! full for the client's limit. As memory, only a short frame belongs to the client, whose output
//! will copy it. A long one stays shared, and counts once for all its recipients.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use larder_base::clock::UnixTime;
use larder_base::limits::SHARED_REPLY_MIN;
use larder_base::lock::Mutex;
use larder_config::types;

/// Unsent bytes that `client-output-buffer-limit` does not count: the size of Redis's static reply
/// buffer. So an operator can undo a limit that is too low.
pub(crate) const OUTPUT_UNCOUNTED_BYTES: u64 = 16 * 1024;
/// Capacity in frames that a client's empty outbox keeps.
const OUTBOX_RETAINED_FRAMES: usize = 16;
/// Outbox size that wakes the owning connection at once.
const OUTBOX_WAKE_BYTES: usize = 16 * 1024;

/// An output buffer limit: exceeded above `hard_bytes`, or after `soft_period` above `soft_bytes`.
/// 0 disables a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputBufferLimit {
    pub hard_bytes: u64,
    pub soft_bytes: u64,
    pub soft_period: Duration,
}

impl From<types::OutputLimit> for OutputBufferLimit {
    /// Adds the [`OUTPUT_UNCOUNTED_BYTES`] that are always allowed.
    fn from(limit: types::OutputLimit) -> Self {
        let total = |counted_bytes: u64| match counted_bytes {
            0 => 0,
            _ => counted_bytes.saturating_add(OUTPUT_UNCOUNTED_BYTES),
        };
        Self {
            hard_bytes: total(limit.hard_bytes),
            soft_bytes: total(limit.soft_bytes),
            soft_period: Duration::from_secs(limit.soft_seconds),
        }
    }
}

/// Result of adding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The outbox was empty; the owner must be woken.
    First,
    /// The outbox had frames, so a wake is already pending.
    Appended,
    /// The outbox has just exceeded [`OUTBOX_WAKE_BYTES`]; the owner must be woken immediately.
    AboveWakeThreshold,
    /// The limit is exceeded; all frames were dropped.
    LimitExceeded,
}

/// An encoded message. Its `tail` follows its `head`, and is queued as a frame of its own.
pub(crate) struct Frame {
    pub(crate) head: Bytes,
    /// A long part that other messages have, too.
    pub(crate) tail: Option<Bytes>,
}

impl From<Bytes> for Frame {
    fn from(head: Bytes) -> Self {
        Self { head, tail: None }
    }
}

/// The queued frames and their size.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    frames: Mutex<VecDeque<Bytes>>,
    bytes: AtomicUsize,
    /// The part of `bytes` that is in long frames.
    shared_bytes: AtomicUsize,
    soft_since_ms: AtomicU64,
}

impl Outbox {
    /// Adds the frame that `frame` returns; it is called under the lock. `unsent_bytes` count
    /// towards the limit.
    pub(crate) fn push<F: Into<Frame>>(
        &self,
        frame: impl FnOnce() -> F,
        unsent_bytes: usize,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> EnqueueOutcome {
        let mut frames = self.frames.lock();
        let Frame { head, tail } = frame().into();
        let size = |part: &Bytes| part.len() + size_of::<Bytes>();
        let before = self.bytes.load(Ordering::Relaxed);
        let queued = before + size(&head) + tail.as_ref().map_or(0, size);
        if self.exceeds((queued + unsent_bytes) as u64, limit, now) {
            self.clear_sizes();
            *frames = VecDeque::new();
            return EnqueueOutcome::LimitExceeded;
        }

        let mut add = |part: Bytes| {
            if part.len() >= SHARED_REPLY_MIN {
                self.shared_bytes.fetch_add(part.len(), Ordering::Relaxed);
            }
            frames.push_back(part);
        };
        add(head);
        if let Some(tail) = tail {
            add(tail);
        }
        self.bytes.store(queued, Ordering::Relaxed);

        if before == 0 {
            EnqueueOutcome::First
        } else if before < OUTBOX_WAKE_BYTES && queued >= OUTBOX_WAKE_BYTES {
            EnqueueOutcome::AboveWakeThreshold
        } else {
            EnqueueOutcome::Appended
        }
    }

    /// Passes all frames to `sink`, in order, then calls `end` before another frame can be added.
    pub(crate) fn drain(&self, mut sink: impl FnMut(Bytes), end: impl FnOnce()) {
        let mut frames = self.frames.lock();
        self.clear_sizes();
        for frame in frames.drain(..) {
            sink(frame);
        }
        if frames.capacity() > OUTBOX_RETAINED_FRAMES {
            *frames = VecDeque::new();
        }
        end();
    }

    fn clear_sizes(&self) {
        self.bytes.store(0, Ordering::Relaxed);
        self.shared_bytes.store(0, Ordering::Relaxed);
    }

    /// Runs `change` while no frame can be added.
    pub(crate) fn with_lock<R>(&self, change: impl FnOnce() -> R) -> R {
        let _frames = self.frames.lock();
        change()
    }

    /// Number of queued frames: `oll` in CLIENT LIST.
    pub(crate) fn frames(&self) -> usize {
        self.frames.lock().len()
    }

    /// Size of the frames, including their handles.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// As [`Self::bytes`], without the long frames.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.bytes() == 0 {
            return 0;
        }
        // Without the lock, the two sizes could belong to different moments, and a long frame would
        // count for this client.
        let _frames = self.frames.lock();
        self.bytes() - self.shared_bytes.load(Ordering::Relaxed)
    }

    /// Whether `total_bytes` of output exceed `limit`. Keeps the time since the soft limit was
    /// exceeded.
    pub(crate) fn exceeds(
        &self,
        total_bytes: u64,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> bool {
        if limit.hard_bytes != 0 && total_bytes > limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || total_bytes <= limit.soft_bytes {
            if self.soft_since_ms.load(Ordering::Relaxed) != 0 {
                self.soft_since_ms.store(0, Ordering::Relaxed);
            }
            return false;
        }
        let since_ms = self.soft_since_ms.load(Ordering::Relaxed);
        if since_ms == 0 {
            self.soft_since_ms
                .store(now.as_millis().max(1), Ordering::Relaxed);
            return false;
        }
        now > UnixTime::from_millis(since_ms) + limit.soft_period
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::OUTBOX_RETAINED_FRAMES;
    use super::{EnqueueOutcome, Outbox, OutputBufferLimit};
    use bytes::Bytes;
    use larder_base::clock::UnixTime;

    const NO_LIMIT: OutputBufferLimit = OutputBufferLimit {
        hard_bytes: 0,
        soft_bytes: 0,
        soft_period: Duration::ZERO,
    };

    fn push(outbox: &Outbox, text: &'static [u8]) -> EnqueueOutcome {
        outbox.push(|| Bytes::from_static(text), 0, NO_LIMIT, UnixTime::ZERO)
    }

    #[test]
    fn frames_keep_their_order_and_wake_the_owner_once() {
        let outbox = Outbox::default();
        assert_eq!(push(&outbox, b"a"), EnqueueOutcome::First);
        assert_eq!(push(&outbox, b"b"), EnqueueOutcome::Appended);
        assert_eq!(
            (outbox.frames(), outbox.bytes()),
            (2, 2 + 2 * size_of::<Bytes>())
        );
        let mut text = Vec::new();
        let mut ended = false;
        outbox.drain(|frame| text.extend_from_slice(&frame), || ended = true);
        assert!(text == b"ab" && ended);
        assert_eq!((outbox.frames(), outbox.bytes()), (0, 0));
        assert_eq!(push(&outbox, b"c"), EnqueueOutcome::First);
    }

    #[test]
    fn a_drained_outbox_keeps_little_capacity() {
        let outbox = Outbox::default();
        for _ in 0..4 * OUTBOX_RETAINED_FRAMES {
            push(&outbox, b"x");
        }
        outbox.drain(drop, || {});
        assert_eq!(outbox.frames.lock().capacity(), 0);
        push(&outbox, b"x");
        outbox.drain(drop, || {});
        assert!((1..=OUTBOX_RETAINED_FRAMES).contains(&outbox.frames.lock().capacity()));
    }

    #[test]
    fn unsent_replies_count_towards_the_limit() {
        let outbox = Outbox::default();
        let limit = OutputBufferLimit {
            hard_bytes: 200,
            ..NO_LIMIT
        };
        let frame = || Bytes::from_static(&[b'x'; 50]);
        assert_eq!(
            outbox.push(frame, 100, limit, UnixTime::ZERO),
            EnqueueOutcome::First
        );
        assert_eq!(
            outbox.push(frame, 100, limit, UnixTime::ZERO),
            EnqueueOutcome::LimitExceeded
        );
        assert_eq!((outbox.frames(), outbox.bytes()), (0, 0));
    }

    #[test]
    fn the_soft_limit_needs_uninterrupted_time() {
        let outbox = Outbox::default();
        let limit = OutputBufferLimit {
            hard_bytes: 0,
            soft_bytes: 10,
            soft_period: Duration::from_secs(1),
        };
        let at = UnixTime::from_millis;
        assert!(!outbox.exceeds(50, limit, at(5_000)));
        assert!(!outbox.exceeds(50, limit, at(6_000)));
        assert!(!outbox.exceeds(5, limit, at(6_500)));
        assert!(!outbox.exceeds(50, limit, at(7_000)));
        assert!(outbox.exceeds(50, limit, at(8_001)));
    }
}
