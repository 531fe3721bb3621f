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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterRun {
    /// Length of a run of zeros.
    Zeros(usize),
    /// Value and length.
    Value(u8, usize),
}

impl RegisterRun {
    fn length(self) -> usize {
        match self {
            Self::Zeros(length) | Self::Value(_, length) => length,
        }
    }
}

/// Decodes the run at the start of `bytes` and returns it with its encoded length. A missing second
/// byte reads as 0.
#[inline]
fn read(bytes: &[u8]) -> Option<(RegisterRun, usize)> {
    let first = *bytes.first()?;
    Some(match first {
        0x00..0x40 => (RegisterRun::Zeros(usize::from(first) + 1), 1),
        0x40..0x80 => {
            let second = bytes.get(1).copied().unwrap_or(0);
            (
                RegisterRun::Zeros((usize::from(first & 0x3F) << 8 | usize::from(second)) + 1),
                2,
            )
        }
        _ => (
            RegisterRun::Value((first >> 2 & 0x1F) + 1, usize::from(first & 3) + 1),
            1,
        ),
    })
}

fn value_byte(value: u8, length: usize) -> u8 {
    0x80 | (value - 1) << 2 | (length - 1) as u8
}

/// Appends a run of 1 to 16384 zeros.
pub(crate) fn push_zeros(bytes: &mut impl Extend<u8>, length: usize) {
    let stored = length - 1;
    if length > ZEROS_MAX {
        bytes.extend([0x40 | (stored >> 8) as u8, stored as u8]);
    } else {
        bytes.extend([stored as u8]);
    }
}

/// Visits every run with the index of its first register.
///
/// # Errors
/// [`CorruptHll`] if the runs do not cover all registers exactly. Some runs may have been visited,
/// but none beyond the last register.
pub fn walk(bytes: &[u8], mut visit: impl FnMut(RegisterRun, usize)) -> Result<(), CorruptHll> {
    let mut rest = bytes.get(HEADER_BYTES..).unwrap_or_default();
    let mut index = 0;
    while let Some((run, taken)) = read(rest) {
        if index + run.length() > REGISTERS {
            return Err(CorruptHll);
        }
        visit(run, index);
        index += run.length();
        rest = rest.get(taken..).unwrap_or_default();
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
    while let Some((run, taken)) = read(rest) {
        // Writing to memory cannot fail.
        let _ = match run {
            RegisterRun::Zeros(length) if taken == 1 => write!(text, "z:{length} "),
            RegisterRun::Zeros(length) => write!(text, "Z:{length} "),
            RegisterRun::Value(value, length) => write!(text, "v:{value},{length} "),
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
        if index < first + run.length() {
            break (run, taken);
        }
        before = at;
        at += taken;
        first += run.length();
    };
    if at + taken > bytes.len() {
        return Err(CorruptHll);
    }

    let left = index - first;
    let right = first + run.length() - 1 - index;
    let mut runs = RunBytes::default();
    match run {
        RegisterRun::Value(present, _) if present >= value => return Ok(RaiseOutcome::Unchanged),
        RegisterRun::Value(present, _) => {
            runs.push_value(present, left);
            runs.push_value(value, 1);
            runs.push_value(present, right);
        }
        RegisterRun::Zeros(_) => {
            runs.push_zeros(left);
            runs.push_value(value, 1);
            runs.push_zeros(right);
        }
    }

    if runs.len > taken && bytes.len() + runs.len - taken > bytes_max {
        return Ok(RaiseOutcome::NeedsDense);
    }
    bytes.splice(at..at + taken, runs.bytes.into_iter().take(runs.len));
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
        let next = bytes.get(at + taken..).and_then(read);
        match (run, next) {
            (RegisterRun::Value(value, length), Some((RegisterRun::Value(other, more), _)))
                if value == other && length + more <= VALUE_RUN_MAX =>
            {
                bytes.remove(at);
                bytes[at] = value_byte(value, length + more);
            }
            _ => at += taken,
        }
    }
}

/// Replacement for one run: up to three runs, five bytes.
#[derive(Default)]
struct RunBytes {
    bytes: [u8; 5],
    len: usize,
}

impl RunBytes {
    fn push_value(&mut self, value: u8, length: usize) {
        if length > 0 {
            self.extend([value_byte(value, length)]);
        }
    }

    fn push_zeros(&mut self, length: usize) {
        if length > 0 {
            push_zeros(self, length);
        }
    }
}

impl Extend<u8> for RunBytes {
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        for byte in bytes {
            if let Some(place) = self.bytes.get_mut(self.len) {
                *place = byte;
                self.len += 1;
            }
        }
    }
}
