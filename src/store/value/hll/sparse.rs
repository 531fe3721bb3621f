//! Sparse HyperLogLog registers: run-length encoding with one or two bytes per run.
//!
//! ```text
//! 00xxxxxx           x + 1 registers are 0
//! 01xxxxxx yyyyyyyy  xy + 1 registers are 0
//! 1vvvvvxx           x + 1 registers are v + 1
//! ```
//!
//! Every update produces the same bytes as Redis, so values can move between both.

use super::{CorruptHll, HEADER_BYTES, REGISTERS};
use smallvec::SmallVec;
use std::fmt::Write;

/// Greatest register value of a run.
const VALUE_MAX: u8 = 32;
/// Most registers in a run of a value other than 0.
const VALUE_RUN_MAX: usize = 4;
/// Most registers in a run of zeros that takes one byte.
const ZEROS_MAX: usize = 64;
/// Runs to check for equal neighbours after an update.
const MERGE_RUNS: usize = 5;

/// A run of equal registers.
struct RegisterRun {
    value: u8,
    length: usize,
}

impl RegisterRun {
    /// Decodes a run from its first byte, and asks for a second one if it has that. A missing
    /// second byte reads as 0.
    #[inline(always)]
    fn of<'a>(first: u8, second: impl FnOnce() -> Option<&'a u8>) -> Self {
        let (value, stored) = match first {
            0x00..0x40 => (0, usize::from(first)),
            0x40..0x80 => {
                let second = second().copied().unwrap_or(0);
                (0, usize::from(first & 0x3F) << 8 | usize::from(second))
            }
            _ => ((first >> 2 & 0x1F) + 1, usize::from(first & 3)),
        };
        Self {
            value,
            length: stored + 1,
        }
    }
}

/// Decodes the run at the start of `bytes` and returns it with its encoded length.
#[inline]
fn read(bytes: &[u8]) -> Option<(RegisterRun, usize)> {
    let mut taken = 1;
    let run = RegisterRun::of(*bytes.first()?, || {
        taken = 2;
        bytes.get(1)
    });
    Some((run, taken))
}

fn value_byte(value: u8, length: usize) -> u8 {
    0x80 | (value - 1) << 2 | (length - 1) as u8
}

/// Appends a run, unless it is empty. It has up to 16384 zeros, or up to [`VALUE_RUN_MAX`]
/// registers with another value.
pub(super) fn push_run(bytes: &mut impl Extend<u8>, value: u8, length: usize) {
    let Some(stored) = length.checked_sub(1) else {
        return;
    };
    if value > 0 {
        bytes.extend([value_byte(value, length)]);
    } else if length > ZEROS_MAX {
        bytes.extend([0x40 | (stored >> 8) as u8, stored as u8]);
    } else {
        bytes.extend([stored as u8]);
    }
}

/// Visits the index and the value of every register that is not 0.
///
/// # Errors
/// [`CorruptHll`] if the runs do not cover all registers exactly. Some registers may have been
/// visited, but none beyond the last one.
#[inline]
pub fn walk(bytes: &[u8], mut visit: impl FnMut(usize, u8)) -> Result<(), CorruptHll> {
    let mut rest = bytes.get(HEADER_BYTES..).unwrap_or_default().iter();
    let mut index = 0;
    while let Some(&first) = rest.next() {
        let run = RegisterRun::of(first, || rest.next());
        if run.value == 0 {
            index += run.length;
            continue;
        }

        // With this exit the compiler leaves the loop plain. Most runs have one register.
        for _ in 0..run.length {
            if index >= REGISTERS {
                return Err(CorruptHll);
            }
            visit(index, run.value);
            index += 1;
        }
    }

    if index == REGISTERS {
        Ok(())
    } else {
        Err(CorruptHll)
    }
}

/// Formats the runs as PFDEBUG DECODE does, up to the first invalid byte.
pub fn decode(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut rest = bytes.get(HEADER_BYTES..).unwrap_or_default();
    while let Some((RegisterRun { value, length }, taken)) = read(rest) {
        // Writing to memory cannot fail.
        let _ = match value {
            0 if taken == 1 => write!(text, "z:{length} "),
            0 => write!(text, "Z:{length} "),
            _ => write!(text, "v:{value},{length} "),
        };
        rest = rest.get(taken..).unwrap_or_default();
    }
    text.truncate(text.trim_end().len());
    text
}

/// Result of raising a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaiseOutcome {
    /// The register was high enough.
    Unchanged,
    Changed,
    /// The sparse encoding cannot represent the value, or would become too long.
    NeedsDense,
}

/// Raises a register of a sparse HyperLogLog whose length must not exceed `bytes_max`.
///
/// # Errors
/// [`CorruptHll`] if no run covers the register.
pub fn raise(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    bytes_max: usize,
) -> Result<RaiseOutcome, CorruptHll> {
    if value > VALUE_MAX {
        return Ok(RaiseOutcome::NeedsDense);
    }

    let mut at = HEADER_BYTES;
    let mut before = HEADER_BYTES;
    let mut first = 0;
    let (run, taken) = loop {
        let (run, taken) = bytes.get(at..).and_then(read).ok_or(CorruptHll)?;
        if index < first + run.length {
            break (run, taken);
        }
        before = at;
        at += taken;
        first += run.length;
    };
    if at + taken > bytes.len() {
        return Err(CorruptHll);
    }

    if run.value >= value {
        return Ok(RaiseOutcome::Unchanged);
    }

    // Up to three runs replace this one, with five bytes together.
    let mut runs = SmallVec::<u8, 5>::new();
    push_run(&mut runs, run.value, index - first);
    push_run(&mut runs, value, 1);
    push_run(&mut runs, run.value, first + run.length - 1 - index);

    if runs.len() > taken && bytes.len() + runs.len() - taken > bytes_max {
        return Ok(RaiseOutcome::NeedsDense);
    }
    bytes.splice(at..at + taken, runs);
    // The preceding run may have the new value, so the merge starts there.
    merge_equal_runs(bytes, before);
    Ok(RaiseOutcome::Changed)
}

/// Merges adjacent runs of equal value, starting at the run at `at`.
fn merge_equal_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_RUNS {
        let Some((run, taken)) = bytes.get(at..).and_then(read) else {
            return;
        };
        if let Some((next, _)) = bytes.get(at + taken..).and_then(read)
            && run.value > 0
            && run.value == next.value
            && run.length + next.length <= VALUE_RUN_MAX
        {
            bytes.remove(at);
            bytes[at] = value_byte(run.value, run.length + next.length);
        } else {
            at += taken;
        }
    }
}
