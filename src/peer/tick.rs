//! The common tick of a node's periodic tasks, so that an idle node wakes once for all of them.
//!
//! tokio keeps its timers in a wheel with slots of 64 ms, counted from the start of the runtime.
//! For a timer in a later slot, the thread wakes at the start of that slot, and again at the
//! deadline. So a tick is the start of every second slot. Only the number of wake-ups depends on
//! that.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Sleep, sleep, timeout_at};

use larder_base::clock::system_boot_ns;

/// Time between two ticks, and so the period of the most frequent tasks.
pub(crate) const TICK_MS: u64 = 128;
const TICK_NS: u64 = TICK_MS * 1_000_000;
/// tokio rounds a deadline up to a millisecond. A tick is this much early, so that it does not end
/// in the next one.
const LEAD_NS: u64 = 900_000;

thread_local! {
    /// Boot time of the first tick. A simulated node has no ticks.
    static ORIGIN_NS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Starts the ticks of this thread. Call it right after its runtime was built.
pub fn start() {
    ORIGIN_NS.set(Some(system_boot_ns().saturating_sub(LEAD_NS)));
}

/// Waits until the last tick within `period_ms`, or for that time if it is shorter than a tick.
pub(crate) fn within_ms(period_ms: u64) -> Sleep {
    sleep(time_within_ms(period_ms))
}

/// The time for which [`within_ms`] would wait.
pub(crate) fn time_within_ms(period_ms: u64) -> Duration {
    let period_ns = period_ms * 1_000_000;
    let early_ns = match ORIGIN_NS.get() {
        Some(origin_ns) if period_ns >= TICK_NS => {
            (system_boot_ns() + period_ns - origin_ns) % TICK_NS
        }
        _ => 0,
    };
    Duration::from_nanos(period_ns - early_ns)
}

/// Waits until the tick that is nearest to the end of `period_ms`, or for that time if it is
/// shorter than a tick.
pub(crate) fn about_ms(period_ms: u64) -> Sleep {
    let has_tick = ORIGIN_NS.get().is_some() && period_ms >= TICK_MS;
    within_ms(if has_tick {
        period_ms + TICK_MS / 2
    } else {
        period_ms
    })
}

/// Waits for `event`, at most [`within_ms`]. Returns `None` if it has not happened.
pub async fn wait_for<T>(period_ms: u64, event: impl Future<Output = T>) -> Option<T> {
    timeout_at(within_ms(period_ms).deadline(), event)
        .await
        .ok()
}
