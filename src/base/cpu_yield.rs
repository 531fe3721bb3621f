//! Cooperative yielding of the CPU between steps of long work: migrations, purges and snapshots.
//!
//! A busy thread may use its time slice of one to three milliseconds, while a worker on the same
//! CPU has a request to answer. With these pauses the p99.9 latency of clients falls from 3.3 to
//! 1.5 ms during a migration, which takes a quarter longer.
//!
//! A pause that takes long means that other busy threads compete for the CPU. Yielding to them at
//! each step would starve this thread, so it does not yield for a while after that.

use std::cell::Cell;

use crate::clock::system_boot_ns;

/// A longer pause was used by other long work, not by requests.
const LONG_PAUSE_NS: u64 = 1_000_000;
/// Time without yielding after a long pause: one time slice.
const NO_YIELD_NS: u64 = 3_000_000;

thread_local! {
    /// End of the time without yielding.
    static NO_YIELD_UNTIL_NS: Cell<u64> = const { Cell::new(0) };
}

/// Yields to other threads on this CPU. Costs half a microsecond if no thread waits.
pub fn yield_cpu() {
    let began_ns = system_boot_ns();
    if began_ns < NO_YIELD_UNTIL_NS.get() {
        return;
    }
    std::thread::yield_now();
    let now_ns = system_boot_ns();
    if now_ns - began_ns > LONG_PAUSE_NS {
        NO_YIELD_UNTIL_NS.set(now_ns + NO_YIELD_NS);
    }
}
