//! Decides how often Lua's instruction hook runs, and which of its calls check for SCRIPT KILL and
//! the time limits.
//!
//! Lua calls the hook after a number of instructions, the stride. That is no measure of time: an
//! addition of two long strings of digits takes a tenth of a second. But an instruction is only
//! slow on a large string or table. So the stride is long while the heap has no large block, and
//! most scripts end before the hook's first call. The allocation of such a block shortens the
//! stride at once. A slow stride is followed by one of a single instruction, which then doubles
//! while the script is fast.
//!
//! The steps of library functions count as instructions do.

use std::cell::Cell;
use std::ffi::c_int;

/// Instructions between two checkpoints of a fast script, and the longest stride.
const CHECKPOINT_INSTRUCTIONS: c_int = 1000;
/// The longest stride beside the largest blocks, and in a coroutine, which the allocator cannot
/// reach.
pub(crate) const SHORT_STRIDE: c_int = 20;
/// Most bytes that the instructions of a longer stride may work on.
const STRIDE_BYTES: usize = 32 << 20;
/// Time without a checkpoint from which a script is slow.
const SLOW_NS: u64 = 1_000_000;

/// The longest stride in a heap with blocks up to this size.
pub(super) fn stride_max(block_max_bytes: usize) -> c_int {
    ((STRIDE_BYTES / block_max_bytes) as c_int).clamp(SHORT_STRIDE, CHECKPOINT_INSTRUCTIONS)
}

/// The progress of a run since its last checkpoint.
#[derive(Default)]
pub(super) struct Pace {
    checkpoint_ns: Cell<u64>,
    instructions: Cell<c_int>,
}

/// What follows a stride.
pub(super) struct StrideOutcome {
    pub is_checkpoint: bool,
    pub is_slow: bool,
}

impl Pace {
    /// Begins a run, or the way to its next checkpoint.
    pub(super) fn start(&self, now_ns: u64) {
        self.checkpoint_ns.set(now_ns);
        self.instructions.set(0);
    }

    /// Counts a stride that has ended now.
    #[inline]
    pub(super) fn advance(&self, stride: c_int, now_ns: u64) -> StrideOutcome {
        self.instructions.update(|count| count + stride);
        let is_slow = now_ns.saturating_sub(self.checkpoint_ns.get()) >= SLOW_NS;
        let is_checkpoint = is_slow || self.instructions.get() >= CHECKPOINT_INSTRUCTIONS;
        if is_checkpoint {
            self.start(now_ns);
        }
        StrideOutcome {
            is_checkpoint,
            is_slow,
        }
    }
}
