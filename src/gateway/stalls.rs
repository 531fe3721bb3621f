//! Notices when a worker has stood still, because its process was suspended or a command took long.
//!
//! The input that it reads next may have been in its socket all that time, and its client may have
//! gone on at another node.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use larder_base::clock::Clock;
use larder_base::limits::{GATEWAY_IDLE_MS, GATEWAY_TICK_MS};

/// The times are in ms on the monotonic clock.
#[derive(Default)]
pub(crate) struct StallWatch {
    /// The last tick; `None` while the watch rests, so that an idle worker can sleep.
    tick_ms: Cell<Option<u64>>,
    /// The beginning of a stall that has ended at the last tick.
    ended_stall_ms: Cell<Option<u64>>,
    input_ms: Cell<u64>,
    has_input: Notify,
}

impl StallWatch {
    /// Ticks from any input until [`GATEWAY_IDLE_MS`] after the last.
    pub(crate) async fn run(&self, clock: &Clock) {
        loop {
            self.has_input.notified().await;
            while clock.mono_ms() < self.input_ms.get() + GATEWAY_IDLE_MS {
                let now_ms = clock.mono_ms();
                self.ended_stall_ms.set(self.missed_tick(now_ms));
                self.tick_ms.set(Some(now_ms));
                sleep(Duration::from_millis(GATEWAY_TICK_MS)).await;
            }
            self.tick_ms.set(None);
            self.ended_stall_ms.set(None);
        }
    }

    /// Records input of a client, and returns [`Self::stalled_since`].
    #[inline]
    pub(crate) fn record_input(&self, now_ms: u64) -> Option<u64> {
        self.input_ms.set(now_ms);
        if self.tick_ms.get().is_none() {
            self.has_input.notify_one();
        }
        self.stalled_since(now_ms)
    }

    /// The beginning of a stall that has just ended.
    #[inline]
    pub(crate) fn stalled_since(&self, now_ms: u64) -> Option<u64> {
        self.ended_stall_ms
            .get()
            .or_else(|| self.missed_tick(now_ms))
    }

    #[inline]
    fn missed_tick(&self, now_ms: u64) -> Option<u64> {
        self.tick_ms
            .get()
            .filter(|tick_ms| now_ms > tick_ms + 2 * GATEWAY_TICK_MS)
    }
}
