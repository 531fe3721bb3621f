//! The common tick of a node's periodic tasks, so that an idle node wakes once for all of them.
//!
//! tokio keeps its timers in a wheel with slots of 64 ms, counted from the start of the runtime.
//! For a timer in a later slot, the thread wakes at the start of that slot, and again at the
//! deadline. So a tick is the start of every second slot. Only the number of wake-ups depends on
//! that.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Sleep, sleep, timeout_at};

use larder_base::clock::{BootTime, system_boot_time};

/// Time between two ticks, and so the period of the most frequent tasks.
pub(crate) const TICK: Duration = Duration::from_millis(128);
/// tokio rounds a deadline up to a millisecond. A tick is this much early, so that it does not end
/// in the next one.
const LEAD: Duration = Duration::from_micros(900);

thread_local! {
    /// Time of the first tick. A simulated node has no ticks.
    static ORIGIN: Cell<Option<BootTime>> = const { Cell::new(None) };
}

/// Starts the ticks of this thread. Call it right after its runtime was built.
pub fn start() {
    ORIGIN.set(Some(system_boot_time() - LEAD));
}

/// Waits until the last tick within `period`, or for that time if it is shorter than a tick.
pub(crate) fn within(period: Duration) -> Sleep {
    sleep(time_within(period))
}

/// The time for which [`within`] would wait.
pub(crate) fn time_within(period: Duration) -> Duration {
    let early_ns = match ORIGIN.get() {
        Some(origin) if period >= TICK => {
            (system_boot_time() + period).since(origin).as_nanos() % TICK.as_nanos()
        }
        _ => 0,
    };
    period - Duration::from_nanos(early_ns as u64)
}

/// Waits until the tick that is nearest to the end of `period`, or for that time if it is
/// shorter than a tick.
pub(crate) fn about(period: Duration) -> Sleep {
    let has_tick = ORIGIN.get().is_some() && period >= TICK;
    within(if has_tick { period + TICK / 2 } else { period })
}

/// Waits for `event`, at most [`within`]. Returns `None` if it has not happened.
pub async fn wait_for<T>(period: Duration, event: impl Future<Output = T>) -> Option<T> {
    timeout_at(within(period).deadline(), event).await.ok()
}
