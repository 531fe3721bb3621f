//! Cooperative yielding of the CPU between steps of long work: migrations, purges and snapshots.
//!
//! A busy thread may use its time slice of one to three milliseconds, while a worker on the same
//! CPU has a request to answer. With these pauses the p99.9 latency of clients falls from 3.3 to
//! 1.5 ms during a migration, which takes a quarter longer.
//!
//! A pause that takes long means that other busy threads compete for the CPU. Yielding to them at
//! each step would starve this thread, so it does not yield for a while after that.

use std::cell::Cell;
use std::time::Duration;

use crate::clock::{BootTime, system_boot_time};

/// A longer pause was used by other long work, not by requests.
const LONG_PAUSE: Duration = Duration::from_millis(1);
/// Time without yielding after a long pause: one time slice.
const NO_YIELD: Duration = Duration::from_millis(3);

thread_local! {
    /// End of the time without yielding.
    static NO_YIELD_UNTIL: Cell<BootTime> = const { Cell::new(BootTime::ZERO) };
}

/// Yields to other threads on this CPU. Costs half a microsecond if no thread waits.
pub fn yield_cpu() {
    let began = system_boot_time();
    if began < NO_YIELD_UNTIL.get() {
        return;
    }
    std::thread::yield_now();
    let now = system_boot_time();
    if now > began + LONG_PAUSE {
        NO_YIELD_UNTIL.set(now + NO_YIELD);
    }
}
