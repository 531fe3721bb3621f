//! Decides how often Lua's instruction hook runs, and which of its calls check for SCRIPT KILL and
//! the time limits.
//!
//! Lua calls the hook after a number of instructions, the stride. That is no measure of time: an
//! addition of two long strings of digits takes a tenth of a second. So the stride is short, and
//! the hook mostly reads only the clock. A slow stride leads to a checkpoint at once, and to a
//! stride of one instruction, which then doubles while the script is fast.

use std::cell::Cell;
use std::ffi::c_int;

/// Instructions between two checkpoints of a fast script.
const CHECKPOINT_INSTRUCTIONS: c_int = 200;
/// The longest stride, and so the most slow instructions in a row that pass without a checkpoint.
pub(crate) const STRIDE_MAX: c_int = 20;
/// Time from which a stride is slow.
const SLOW_NS: u64 = 10_000_000;

thread_local! {
    /// The time at which the present stride of this thread's script began.
    static STRIDE_START_NS: Cell<u64> = const { Cell::new(0) };
    /// Instructions since the hook's last checkpoint.
    static INSTRUCTIONS: Cell<c_int> = const { Cell::new(0) };
}

/// The hook's next actions.
pub(crate) struct Step {
    pub is_checkpoint: bool,
    /// Instructions until the next call of the hook.
    pub stride: c_int,
}

/// Begins a run on this thread.
pub(crate) fn start(now_ns: u64) {
    STRIDE_START_NS.set(now_ns);
    INSTRUCTIONS.set(0);
}

/// Counts a stride that has ended now.
#[inline]
pub(crate) fn advance(stride: c_int, now_ns: u64) -> Step {
    let is_slow = now_ns.saturating_sub(STRIDE_START_NS.replace(now_ns)) >= SLOW_NS;
    let instructions = INSTRUCTIONS.get() + stride;
    let is_checkpoint = is_slow || instructions >= CHECKPOINT_INSTRUCTIONS;
    INSTRUCTIONS.set(if is_checkpoint { 0 } else { instructions });
    Step {
        is_checkpoint,
        stride: if is_slow {
            1
        } else {
            (2 * stride).min(STRIDE_MAX)
        },
    }
}
